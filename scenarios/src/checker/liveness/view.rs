//! The servers and copies that a leader knows after one input, and what they allow it to do.

use cairn_core::config::MasterConfig;
use cairn_core::id::{ChunkId, ServerId};
use cairn_core::master::{Background, CopyView, ReportedReplica, ServerView};
use cairn_core::message::{Medium, VolumeStatus};

/// The documented limit on repairs that does not grow with the cluster. It also limits encodings.
pub(super) fn base_limit(config: &MasterConfig) -> usize {
    match config.repair_streams {
        0 => 16,
        limit => limit as usize,
    }
}

pub(super) struct View<'a> {
    pub(super) leader: Background<'a>,
    pub(super) config: &'a MasterConfig,
    pub(super) servers: Vec<ServerView<'a>>,
    pub(super) copies: Vec<CopyView<'a>>,
}

/// A sealed, non-empty chunk.
pub(super) struct ChunkView {
    pub(super) id: ChunkId,
    pub(super) length: u64,
    pub(super) target: usize,
    pub(super) stripe: Option<ChunkId>,
    pub(super) replicas: Vec<ReportedReplica>,
}

impl ChunkView {
    pub(super) fn of(leader: Background<'_>, id: ChunkId) -> Option<ChunkView> {
        let entry = leader.0.catalog().chunk(id)?;
        let length = entry.sealed(id).map(|sealed| sealed.length).filter(|length| *length > 0)?;
        let target = entry.replicas().into();
        let stripe = entry.group.map(|(name, _)| name);
        Some(ChunkView { id, length, target, stripe, replicas: leader.replicas(id) })
    }

    pub(super) fn sources(&self) -> impl Iterator<Item = ServerId> {
        self.replicas.iter().filter(|replica| replica.is_readable).map(|replica| replica.server)
    }

    pub(super) fn is_on(&self, server: ServerId) -> bool {
        self.replicas.iter().any(|replica| replica.server == server)
    }

    /// Whether the chunk is in no stripe, and all its replicas count, are confirmed and are on distinct
    /// servers.
    pub(super) fn is_plain(&self) -> bool {
        let is_plain = |(index, replica): (usize, &ReportedReplica)| {
            let is_first = self.replicas[..index].iter().all(|other| other.server != replica.server);
            replica.is_good && replica.counts && replica.is_confirmed && is_first
        };
        self.stripe.is_none() && self.replicas.iter().enumerate().all(is_plain)
    }
}

impl<'a> View<'a> {
    pub(super) fn new(leader: Background<'a>) -> View<'a> {
        View { leader, config: leader.config(), servers: leader.servers(), copies: leader.copies() }
    }

    pub(super) fn server(&self, id: ServerId) -> Option<&ServerView<'a>> {
        self.servers.iter().find(|server| server.id == id)
    }

    /// Returns the connected servers that are not draining.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &ServerView<'a>> {
        self.servers.iter().filter(|server| server.is_connected && !server.is_draining)
    }

    /// Whether a server can write `bytes` to a disk. Memory suits only some chunks, so it does not count.
    pub(super) fn has_room(&self, server: &ServerView<'_>, bytes: u64) -> bool {
        let floor = self.config.min_free_bytes.saturating_add(bytes);
        let fits = |volume: &VolumeStatus| {
            volume.writable && volume.free_bytes >= floor && volume.medium != Some(Medium::Ram)
        };
        server.volumes.iter().any(fits)
    }

    /// Returns the copies in flight to or from a server.
    pub(super) fn streams(&self, server: ServerId) -> impl Iterator<Item = &CopyView<'a>> {
        self.copies.iter().filter(move |copy| copy.target == server || copy.sources.contains(&server))
    }

    /// Whether a server is connected and below `repair_streams_per_server`.
    pub(super) fn is_available(&self, id: ServerId) -> bool {
        self.server(id).is_some_and(|server| server.is_connected)
            && self.streams(id).count() < self.config.repair_streams_per_server as usize
    }

    /// Returns the number of repairs in flight, which `repair_streams` limits.
    pub(super) fn repairs(&self) -> usize {
        self.copies.iter().filter(|copy| !copy.is_move).count()
    }

    /// Returns the documented maximum of [`View::repairs`].
    pub(super) fn max_repairs(&self) -> usize {
        let streams = self.servers.len() * self.config.repair_streams_per_server as usize;
        base_limit(self.config).max(if self.config.repair_streams == 0 { streams / 4 } else { 0 })
    }

    pub(super) fn receivers(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.copies.iter().filter(move |copy| copy.chunk == chunk).map(|copy| copy.target)
    }

    /// Returns the number of servers that will count towards a chunk's target when its copies have finished.
    pub(super) fn expected_holders(&self, chunk: &ChunkView) -> usize {
        let stays = |id: &ServerId| self.server(*id).is_some_and(|server| !server.is_draining);
        let holders = chunk.replicas.iter().filter(|replica| replica.counts).map(|replica| replica.server);
        let mut servers: Vec<ServerId> = holders.chain(self.receivers(chunk.id).filter(stays)).collect();
        servers.sort_unstable();
        servers.dedup();
        servers.len()
    }

    /// Whether a chunk has a source and a target that are both available.
    pub(super) fn can_copy(&self, chunk: &ChunkView) -> bool {
        let is_target = |server: &ServerView<'_>| {
            chunk.sources().chain(self.receivers(chunk.id)).all(|holder| holder != server.id)
                && self.has_room(server, chunk.length)
                && self.is_available(server.id)
        };
        self.hosts().any(is_target) && chunk.sources().any(|source| self.is_available(source))
    }
}
