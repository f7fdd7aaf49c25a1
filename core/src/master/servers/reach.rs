//! Checks whether the leader reaches enough chunkservers for the writes that clients request. If it does not,
//! the Raft component transfers leadership.

use alloc::collections::BTreeMap;

use super::{Server, Servers};
use crate::config::ms;
use crate::id::{ClusterId, Peer, ServerId};
use crate::master::Master;
use crate::master::catalog::resolve_options;
use crate::master::machine::Fx;
use crate::message::StorageOptions;
use crate::time::{Span, Time};

/// A chunkserver whose heartbeat is this late does not count as one that reaches this master.
const LATE_MS: u64 = 500;
/// How long a quorum that a client requested counts as needed.
const DEMAND_TTL: Span = Span::from_ms(60_000);

/// When a chunk with each quorum was last requested. Directories and clients can ask for another quorum than the default.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Demand(BTreeMap<u8, Time>);

impl Servers {
    /// Records that a client requested a chunk with this quorum.
    pub(in crate::master) fn note_demand(&mut self, now: Time, quorum: u8) {
        self.demand.0.insert(quorum, now);
    }
}

impl Master {
    /// Reports to the Raft group how many chunkservers are connected and, if they are too few for some write,
    /// how many a leader must reach.
    pub(in crate::master) fn count_reach(&mut self, now: Time) {
        let heartbeat = self.config.heartbeat_ms;
        let lately = ms(heartbeat + (heartbeat * 2).min(LATE_MS));
        let is_there = |server: &Server| server.peer.is_some() && now < server.last_heard + lately;
        let (mut connected, mut writable) = (0, 0);
        for (id, server) in self.servers.iter().filter(|(_, server)| is_there(server)) {
            let floor = self.config.min_free_bytes;
            let has_room = server.volumes.iter().any(|volume| volume.writable && volume.free_bytes >= floor);
            connected += 1;
            writable += u32::from(has_room && !self.catalog.is_draining(id));
        }
        let requested = self.servers.demand.0.iter().filter(|(_, at)| now < **at + DEMAND_TTL);
        let default = resolve_options(StorageOptions::default(), &self.config).quorum;
        let quorums = requested.map(|(quorum, _)| *quorum).chain([default]).map(u32::from);
        // Full and draining servers are of no use to another leader either.
        let needed =
            quorums.filter(|quorum| *quorum > writable).min().map(|quorum| quorum + connected - writable);
        let exist = |needed: &u32| *needed as usize <= self.catalog.places().count();
        let needed = needed.filter(|_| self.is_ready()).filter(exist);
        self.group.callers.set_connected(connected);
        self.group.callers.set_needed(now, needed);
    }

    /// Handles a probe, by which a chunkserver that has a session with the leader shows that it also reaches
    /// this master.
    pub(super) fn on_probe(
        &mut self,
        now: Time,
        from: Peer,
        server: ServerId,
        cluster: Option<ClusterId>,
        fx: &mut Fx,
    ) {
        // The leader is probed by servers that know it under another address, and counts them as connected already.
        if self.group.leads_in.is_none() && cluster == Some(self.catalog.cluster()) {
            self.group.callers.on_server(now, server);
        }
        self.on_peer_lost(now, &from, fx);
        self.hang_up(from, fx);
    }
}
