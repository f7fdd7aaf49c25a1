//! A read-only view of the leader's background work, for the simulator's checkers.
//!
//! The view reports facts and makes no scheduling decision, so that a checker can work out independently what
//! the master should do next.

use alloc::vec::Vec;

use crate::Master;
use crate::context::Phase;
use crate::locations::Quality;
use crate::stripes::select;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, Peer, ServerId, VolumeId};
use cairn_core_types::message::{ClusterStatus, Finding, MasterReply, VolumeStatus};
use cairn_core_types::stats::Metrics;
use cairn_core_types::time::Time;

/// A copy or reconstruction in flight.
#[derive(Clone, Copy, Debug)]
pub struct CopyView<'a> {
    pub chunk: ChunkId,
    pub target: ServerId,
    /// The preferred source of a copy, or the k sources of a reconstruction.
    pub sources: &'a [ServerId],
    /// Whether the copy replaces another replica instead of repairing the chunk.
    pub is_move: bool,
}

/// A live chunkserver.
#[derive(Clone, Copy, Debug)]
pub struct ServerView<'a> {
    pub id: ServerId,
    pub rack: &'a str,
    pub is_connected: bool,
    pub is_draining: bool,
    /// Whether it has sent a complete block report in its current session.
    pub has_reported: bool,
    /// Its volumes, with the space that the master has reserved already subtracted.
    pub volumes: &'a [VolumeStatus],
}

/// A replica that a live chunkserver has reported.
#[derive(Clone, Copy, Debug)]
pub struct ReportedReplica {
    pub server: ServerId,
    pub volume: VolumeId,
    /// Whether it has the sealed bytes, although it may not be sealed yet.
    pub is_readable: bool,
    /// Whether it is readable, and stored where it counts towards the replication target.
    pub counts: bool,
    /// Whether its server has reported it in the current session, and no other process claims that server's
    /// id.
    pub is_confirmed: bool,
    /// Whether it is sealed with the logged version, length and checksum.
    pub is_good: bool,
}

/// What a master knows about its background work.
#[derive(Clone, Copy, Debug)]
pub struct Background<'a>(pub &'a Master);

impl<'a> Background<'a> {
    /// The master's monotonic clock at its last input.
    pub fn now(self) -> Time {
        self.0.cx.now
    }

    /// When the master began to serve, if it does.
    pub fn serving_since(self) -> Option<Time> {
        if let Phase::Ready { since } = self.0.cx.phase { Some(since) } else { None }
    }

    /// When the next background step is due. Every step changes this.
    pub fn next_step(self) -> Time {
        self.0.next_tick
    }

    /// What `cairn status` would be told now.
    pub fn status(self) -> ClusterStatus {
        self.0.report().cluster_status()
    }

    /// What `cairn fsck` would list now.
    pub fn findings(self) -> Vec<Finding> {
        let mut all = Vec::new();
        let mut after = None;
        while let MasterReply::Findings { findings, next } = self.0.report().fsck(after, u32::MAX) {
            all.extend(findings);
            after = next;
            if after.is_none() {
                break;
            }
        }
        all
    }

    pub fn metrics(self) -> Metrics {
        self.0.report().metrics()
    }

    pub fn config(self) -> &'a MasterConfig {
        &self.0.cx.config
    }

    /// Whether the master takes its log to be the authoritative one.
    pub fn is_trusted(self) -> bool {
        self.0.is_trusted()
    }

    /// Whether the log has space, and every proposed change is applied.
    pub fn is_log_idle(self) -> bool {
        !self.0.cx.log.is_full() && self.0.raft.backlog() == 0
    }

    /// Whether the index of chunks that need attention reflects all reports.
    pub fn is_indexed(self) -> bool {
        self.0.cluster.locations.is_indexed()
    }

    /// An upper bound of the number of hints that no chunkserver has confirmed.
    pub fn hints(self) -> u64 {
        self.0.cluster.locations.hint_count()
    }

    pub fn servers(self) -> Vec<ServerView<'a>> {
        let cluster = &self.0.cluster;
        let live = cluster.servers.iter().filter(|(_, server)| server.live);
        live.map(|(id, server)| ServerView {
            id,
            rack: &server.rack,
            is_connected: server.peer.is_some(),
            is_draining: !cluster.remains_in_cluster(id),
            has_reported: cluster.locations.has_reported_all(id),
            volumes: &server.volumes,
        })
        .collect()
    }

    /// The chunkserver whose session a connection carries.
    pub fn server_at(self, peer: &Peer) -> Option<ServerId> {
        self.0.cluster.servers.by_peer(peer)
    }

    pub fn replicas(self, chunk: ChunkId) -> Vec<ReportedReplica> {
        let cluster = &self.0.cluster;
        let expected = self.0.cx.expected(chunk);
        let replicas = cluster.locations.replicas(chunk, expected).into_iter();
        replicas
            .map(|(quality, replica)| ReportedReplica {
                server: replica.server,
                volume: replica.report.volume,
                is_readable: quality != Quality::Bad,
                counts: quality != Quality::Bad
                    && expected.is_some_and(|(_, goal)| cluster.counts_towards_target(&replica, goal)),
                is_confirmed: replica.is_confirmed() && cluster.servers.has_trusted_reports(replica.server),
                is_good: quality == Quality::Good,
            })
            .collect()
    }

    /// The chunks after `after` that have reported replicas, whether or not the catalog has them.
    pub fn reported_after(self, after: ChunkId) -> impl Iterator<Item = ChunkId> + 'a {
        self.0.cluster.locations.chunks_after(Some(after))
    }

    /// The number of chunks that have reported replicas.
    pub fn reported_count(self) -> u64 {
        self.0.cluster.locations.len() as u64
    }

    /// The readable chunks that need a copy, most endangered first.
    pub fn endangered(self) -> impl Iterator<Item = ChunkId> + 'a {
        self.0.cluster.locations.index().endangered()
    }

    pub fn endangered_count(self) -> u64 {
        self.0.cluster.locations.index().to_copy()
    }

    pub fn over_replicated(self) -> impl Iterator<Item = ChunkId> + 'a {
        self.0.cluster.locations.index().over_replicated_after(None)
    }

    pub fn over_replicated_count(self) -> u64 {
        self.0.cluster.replica_counts(&self.0.cx).2
    }

    pub fn copies(self) -> Vec<CopyView<'a>> {
        let view = |(chunk, target, sources, is_move)| CopyView { chunk, target, sources, is_move };
        self.0.leader.repair.copies().map(view).collect()
    }

    /// Whether the chunk's repair is postponed, after its seal or after a failed copy.
    pub fn is_delayed(self, chunk: ChunkId) -> bool {
        self.0.leader.repair.is_delayed(chunk)
    }

    /// The server whose replica is dropped when the chunk's move ends.
    pub fn moving_from(self, chunk: ChunkId) -> Option<ServerId> {
        self.0.leader.repair.moves().source(chunk).map(|(server, _)| server)
    }

    /// Whether any replica is waiting to be dropped at the end of a move.
    pub fn has_moves(self) -> bool {
        self.0.leader.repair.moves().count() > 0
    }

    /// Whether any chunkserver has been charged for bandwidth that it has not used up yet.
    pub fn is_throttling(self) -> bool {
        self.0.leader.repair.moves().is_throttling()
    }

    pub fn has_expired_trash(self) -> bool {
        let cx = &self.0.cx;
        !cx.catalog.expired_trash(cx.wall.at(cx.now), cx.config.undelete_ms, 1).is_empty()
    }

    /// The code for new stripes, if the cluster can encode any.
    pub fn code(self) -> Option<Code> {
        select::code(&self.0.cx, &self.0.cluster).ok()
    }

    /// Whether the chunk belongs to a stripe that is being encoded.
    pub fn is_encoding(self, chunk: ChunkId) -> bool {
        self.0.leader.stripes.is_encoding(chunk)
    }

    /// The number of stripes that are being encoded.
    pub fn encodings(self) -> u64 {
        self.0.leader.stripes.cold_status(&self.0.cx, &self.0.cluster, &self.0.leader.repair).making
    }
}
