//! Paces the reassessment of chunks and stripes after a chunkserver changes, so that requests are served in
//! between.

use core::hash::Hash;

use super::{Stripes, health};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::repair::Repair;
use cairn_core_types::id::ChunkId;
use cairn_core_types::time::{Span, Time};

/// The interval between reindexing steps after an event that affected a whole server. Other requests are
/// served in between.
const REINDEX_INTERVAL: Span = Span::from_ms(2);

/// When the next steps of the reassessment are due.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Assessment {
    /// When to reindex the next batch of chunks after an event that affected a whole server.
    next_reindex: Time,
    /// When to assess the next batch of stripes, if any are queued.
    next_stripe_assessment: Option<Time>,
    /// Whether the last batch has left work for the next.
    is_unfinished: bool,
    had_hints: bool,
}

impl Assessment {
    pub(crate) fn next_chunks(&self) -> Time {
        self.next_reindex
    }

    pub(crate) fn next_stripes(&self) -> Option<Time> {
        self.next_stripe_assessment
    }

    /// Whether further batches must wait for the timer. If each input paid for one that took longer than the
    /// interval, the mailbox would grow until the leader lost its majority.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    /// Ends the pause before the next step for chunks.
    pub(crate) fn prioritize(&mut self, now: Time) {
        self.next_reindex = now;
    }

    /// Reindexes a batch of chunks after an event that affected a whole server, and assesses the affected
    /// stripes. Other requests are served between batches.
    pub(crate) fn reindex_replicas(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &Repair,
        stripes: &mut Stripes,
    ) {
        let has_hints = cluster.locations.has_hints();
        if core::mem::replace(&mut self.had_hints, has_hints) && !has_hints && cx.is_ready() {
            // Confirming a hint queues no stripe.
            stripes.health.rescan = (!cx.catalog.stripe_codes().is_empty()).then_some(ChunkId::MIN);
        }
        if self.next_stripe_assessment.is_some_and(|at| cx.now < at) {
            self.next_reindex = self.next_reindex.max(self.next_stripe_assessment.unwrap_or(cx.now));
            return;
        }
        if cluster.locations.needs_reindex() && cx.now >= self.next_reindex {
            // A lost shard counts as missing until its stripe is assessed, so assessment must keep up.
            let has_stripes = !cx.catalog.stripe_codes().is_empty();
            let budget =
                if has_stripes { health::stripes_per_step(cx) } else { cx.config.step_budget as usize };
            cluster.locations.reindex_some(budget, |chunk| cx.expected(chunk));
            self.next_reindex = cx.now + REINDEX_INTERVAL;
        }
        stripes.assess_stripes(cx, cluster, repair);
        self.next_stripe_assessment =
            stripes.should_assess_stripes(cx, cluster).then(|| cx.now + REINDEX_INTERVAL);
        self.is_unfinished = cluster.locations.needs_reindex() || self.next_stripe_assessment.is_some();
    }
}
