//! Asks chunkservers for the chunks that readers need, while their first block reports are outstanding. A new
//! leader needs minutes for the reports of a large cluster, and a reader need not wait for them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::Quality;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{FilePlan, ToServer};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The minimum time between two batches, each of which costs one message per chunkserver.
pub(crate) const BATCH_INTERVAL: Span = Span::from_ms(250);
/// The maximum number of chunks in a batch. A reader whose chunk does not fit retries anyway.
const MAX_BATCH: usize = 1_024;
/// The later extents of a read plan join only a smaller batch, so that they leave room for readers that are
/// waiting.
const MAX_BATCH_FOR_LATER_EXTENTS: Limit<usize> = Limit::new("lookups.later_extents", 256, 1);
const SERVERS_PER_STEP: Limit<usize> = Limit::new("lookups.servers_per_step", 128, 1);

/// A batch that is being sent.
#[derive(Clone, Debug, Hash)]
struct Batch {
    chunks: Vec<ChunkId>,
    /// The last server that it was sent to.
    sent_to: Option<ServerId>,
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Lookups {
    /// The connected servers that answer lookups and whose replicas are not all known.
    unreported: BTreeSet<ServerId>,
    /// The chunks of the next batch.
    wanted: BTreeSet<ChunkId>,
    sending: Option<Batch>,
    next_batch: Time,
}

impl Lookups {
    /// Records whether a server is to be asked.
    pub(crate) fn set_unreported(&mut self, server: ServerId, is_unreported: bool) {
        if is_unreported {
            self.unreported.insert(server)
        } else {
            self.unreported.remove(&server)
        };
    }

    /// Queues the chunks of a read plan that may have replicas which the leader does not know yet.
    pub(crate) fn want(&mut self, cx: &Context, cluster: &Cluster, plan: &FilePlan) {
        if self.unreported.is_empty() {
            return;
        }
        for (index, extent) in plan.extents.iter().enumerate() {
            let limit = if index == 0 { MAX_BATCH } else { MAX_BATCH_FOR_LATER_EXTENTS.get() };
            if self.wanted.len() >= limit {
                return;
            }
            let chunk = extent.chunk.chunk;
            let expected = cx.expected(chunk);
            let Some((_, target)) = expected else { continue };
            let replicas = cluster.locations.replicas(chunk, expected);
            let readable = replicas.iter().filter(|(quality, _)| *quality != Quality::Bad).count();
            if readable < usize::from(target.replicas.max(1)) {
                self.wanted.insert(chunk);
            }
            // The reader needs the other shards if this one is lost.
            if readable == 0
                && let Some(name) = target.group
                && let Some(stripe) = cx.catalog.group(name)
            {
                self.wanted.extend(stripe.members(name).take(MAX_BATCH - self.wanted.len()));
            }
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        match self.sending {
            Some(_) => Some(Time::ZERO),
            None => (!self.wanted.is_empty()).then_some(self.next_batch),
        }
    }

    /// Sends the current batch to some more servers.
    pub(crate) fn send_batch(&mut self, now: Time, cluster: &Cluster, out: &mut Outbox) {
        if self.next_wake().is_none_or(|at| now < at) {
            return;
        }
        let Batch { chunks, sent_to } = self.sending.take().unwrap_or_else(|| {
            reached!("reports.lookup");
            self.next_batch = now + BATCH_INTERVAL;
            Batch { chunks: core::mem::take(&mut self.wanted).into_iter().collect(), sent_to: None }
        });
        let mut servers = self.unreported.range((sent_to.map_or(Unbounded, Excluded), Unbounded));
        let mut last = None;
        for &server in servers.by_ref().take(SERVERS_PER_STEP.get()) {
            cluster.servers.send(server, ToServer::FindReplicas { chunks: chunks.clone() }, out);
            last = Some(server);
        }
        self.sending = servers.next().map(|_| Batch { chunks, sent_to: last });
    }
}
