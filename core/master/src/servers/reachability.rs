//! Checks whether the leader reaches enough chunkservers for the writes that clients request. If it does not,
//! the Raft component transfers leadership.

use alloc::collections::BTreeMap;

use super::{Server, Servers};
use crate::context::Context;
use crate::raft::RaftNode;
use cairn_core_catalog::resolve_options;
use cairn_core_types::config::ms;
use cairn_core_types::message::StorageOptions;
use cairn_core_types::time::{Span, Time};

/// A chunkserver whose heartbeat is this late does not count as one that reaches this master.
const MAX_HEARTBEAT_DELAY_MS: u64 = 500;
/// How long a quorum that a client requested counts as needed.
const DEMAND_TTL: Span = Span::from_ms(60_000);

/// When a chunk with each quorum was last requested. Directories and clients can ask for another quorum than
/// the default.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct QuorumDemand(BTreeMap<u8, Time>);

impl Servers {
    /// Records that a client requested a chunk with this quorum.
    pub(crate) fn record_quorum_demand(&mut self, now: Time, quorum: u8) {
        self.demand.0.insert(quorum, now);
    }

    /// Reports to the Raft group how many chunkservers are connected and, if they are too few for some write,
    /// how many a leader must reach.
    pub(crate) fn report_reachable_servers(&self, cx: &Context, raft: &mut RaftNode) {
        let heartbeat = cx.config.heartbeat_ms;
        let max_silence = ms(heartbeat + (heartbeat * 2).min(MAX_HEARTBEAT_DELAY_MS));
        let is_responsive =
            |server: &Server| server.peer.is_some() && cx.now < server.last_heard + max_silence;
        let mut connected = 0;
        let mut writable = 0;
        for (id, server) in self.iter().filter(|(_, server)| is_responsive(server)) {
            let floor = cx.config.min_free_bytes;
            let has_room = server.volumes.iter().any(|volume| volume.writable && volume.free_bytes >= floor);
            connected += 1;
            writable += u32::from(has_room && !cx.catalog.is_draining(id));
        }
        let requested = self.demand.0.iter().filter(|(_, at)| cx.now < **at + DEMAND_TTL);
        let default = resolve_options(StorageOptions::default(), &cx.config).quorum;
        let quorums = requested.map(|(quorum, _)| *quorum).chain([default]).map(u32::from);
        // Full and draining servers are of no use to another leader either.
        let needed =
            quorums.filter(|quorum| *quorum > writable).min().map(|quorum| quorum + connected - writable);
        let is_attainable = |needed: &u32| *needed as usize <= cx.catalog.places().count();
        let needed = if cx.is_ready() { needed.filter(is_attainable) } else { None };
        raft.callers.set_connected(connected);
        raft.callers.set_needed(cx.now, needed);
    }
}
