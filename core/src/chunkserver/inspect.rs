//! Read-only views of a chunkserver's state, for the hosting process and the simulator's checkers.

use alloc::format;
use alloc::vec::Vec;

use super::Chunkserver;
use super::journal::Journal;
use super::replica::Replica;
use super::volume::{Volume, VolumeState};
use crate::id::{ChunkId, ChunkVersion, ClusterId, Durability, Incarnation, ServerId, VolumeId};
use crate::message::ReplicaState;
use crate::time::Time;

/// One replica, for checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaView {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// Its state.
    pub state: ReplicaState,
    /// Bytes that arrived.
    pub staged: u64,
    /// Bytes promised: READY, or sealed.
    pub ready: u64,
    /// Bytes known to be committed; of a sealed replica all.
    pub committed: u64,
    /// Bytes of which others may have been told that they are here; of a sealed replica all, of an unsealed one none while an
    /// order about it is being carried out.
    pub promised: u64,
    /// The fence under which it voted.
    pub fence: Option<ChunkVersion>,
    /// Whether a power cut takes nothing of what is promised.
    pub is_durable: bool,
    /// Whether its files are being replaced or moved away.
    pub is_moving: bool,
    /// CRC32 of a sealed replica.
    pub crc: u32,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The volume's number on this server.
    pub volume_index: u16,
}

/// A replica with a stream, for checkers that look at it after each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenReplica {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// Its state.
    pub state: ReplicaState,
    /// Bytes known to be committed.
    pub committed: u64,
}

/// As long as this stays the same, so do each replica's version, state, lengths and volume, which volumes are out of use, the
/// lease, and whether the server serves. What is under way with a replica may change, and so may the session's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Glance {
    /// 0 before the volumes' identities are read.
    pub server: ServerId,
    /// All volumes are recovered or failed.
    pub has_recovered: bool,
    /// It serves, on all its volumes.
    pub is_ready: bool,
    /// Nothing is on its way into its journals.
    pub is_journaled: bool,
    /// Until when it believes to have a lease.
    pub lease_until: Option<Time>,
    /// Volumes out of use.
    pub failed_volumes: usize,
    /// How often damage was found.
    pub damage_found: u64,
    /// Journals that were found damaged.
    pub damaged_journals: u64,
    /// How often a replica may have changed.
    pub touched: u64,
}

impl Chunkserver {
    /// Whether it recovered and is registered with a master.
    pub fn is_ready(&self) -> bool {
        self.store.volumes.iter().all(Volume::is_ready) && self.cx.session_id().is_some()
    }

    /// Whether all its volumes are recovered or failed.
    pub fn has_recovered(&self) -> bool {
        self.started && self.recoveries.has_recovered()
    }

    /// The cluster that its volumes belong to; 0 before that is known.
    pub fn cluster(&self) -> ClusterId {
        self.cx.cluster
    }

    /// Its id; 0 before the volumes' identities are read.
    pub fn server(&self) -> ServerId {
        self.cx.server
    }

    /// Its replicas, in order of chunk ids.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> + '_ {
        self.store.replicas.iter().map(|(chunk, replica)| self.view(*chunk, replica))
    }

    /// Its replica of a chunk.
    pub fn replica(&self, chunk: ChunkId) -> Option<ReplicaView> {
        Some(self.view(chunk, self.store.replicas.get(&chunk)?))
    }

    /// Those with a stream: few, however many there are in all.
    pub fn open_replicas(&self) -> impl Iterator<Item = OpenReplica> + '_ {
        self.store.replicas.open().iter().filter_map(|chunk| {
            let replica = self.store.replicas.get(chunk)?;
            let stream = replica.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
            let committed = stream.map_or(0, |stream| stream.committed);
            Some(OpenReplica { chunk: *chunk, version: replica.version, state: replica.state, committed })
        })
    }

    fn view(&self, chunk: ChunkId, r: &Replica) -> ReplicaView {
        let stream = r.unsealed.as_ref().and_then(|u| u.stream.as_ref());
        let committed = if r.unsealed.is_none() { r.length } else { stream.map_or(0, |s| s.committed) };
        let fence = r.unsealed.as_ref().filter(|u| u.fence_logged).and_then(|u| u.fence);
        // While an order is being carried out, what it took in last may not be promised yet.
        let settling = r.unsealed.is_some() && self.jobs.is_running(chunk);
        let promised = match (stream, &r.unsealed) {
            (Some(stream), Some(unsealed)) => stream.ends[usize::from(unsealed.position)],
            _ if settling => 0,
            _ => r.length,
        };
        ReplicaView {
            chunk,
            version: r.version,
            state: r.state,
            staged: r.staged(),
            ready: r.length,
            committed,
            promised,
            fence,
            is_durable: match &r.unsealed {
                Some(unsealed) => unsealed.grant.durability == Durability::Sync,
                None => !r.stored.is_at_risk(),
            },
            is_moving: self.jobs.is_moving(chunk),
            crc: r.crc,
            volume: self.store.volumes[r.volume].identity().volume,
            volume_index: r.volume,
        }
    }

    /// How often damage was found since the start.
    pub fn damage_found(&self) -> u64 {
        self.cx.counters.damage_found
    }

    /// Which volumes are out of use, and why.
    pub fn failed_volumes(&self) -> impl Iterator<Item = (u16, &str)> {
        self.store.volumes.failures()
    }

    /// How many journals were found damaged at the start of this process.
    pub fn damaged_journals(&self) -> u64 {
        self.cx.counters.damaged_journals
    }

    /// How many replicas were made durable after they had been sealed in the page cache.
    pub fn flushed(&self) -> u64 {
        self.cx.counters.flushed
    }

    /// How many replicas were moved away because a start found a better one, or an equal one, on another volume.
    pub fn second_replicas(&self) -> u64 {
        self.quarantine.duplicates_found()
    }

    /// Whether nothing is on its way into its journals: what had to be on stable storage is.
    pub fn is_journaled(&self) -> bool {
        self.store.journals.iter().all(Journal::is_quiet)
    }

    /// Entries of its tables: what must be bounded by what there is.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = Vec::from([
            ("replicas", self.store.replicas.len()),
            ("open replicas", self.store.replicas.open().len()),
            ("tombstones", self.store.tombstones.len()),
            ("tails", self.pipelines.tail_count()),
            ("orders", self.jobs.len()),
            ("reads of other servers", self.jobs.pull_count()),
            ("reads", self.reads.len()),
            ("readers", self.reads.readers()),
            ("block checksums", self.store.tables.len()),
            ("checks", self.scrubs.checks()),
            ("scrubs that have ended", self.scrubs.ended_scrubs()),
            ("changes", self.store.changes.len()),
            ("quarantine", self.quarantine.len()),
            ("lesser replicas", self.quarantine.duplicates_left()),
        ]);
        sizes.extend(self.guard.table_sizes());
        sizes.extend(self.decodes.table_sizes());
        sizes
    }

    /// What this server's promises on a volume hang on now.
    pub fn incarnation(&self, index: u16) -> Incarnation {
        self.store.volumes.incarnation(&self.cx, index)
    }

    /// Chunks that scrubbers are looking at.
    pub fn scrubbed(&self) -> impl Iterator<Item = ChunkId> {
        self.scrubs.scrubbed()
    }

    /// Whether a chunk's names on some volume are still those of a replica that lost.
    pub fn is_losing(&self, chunk: ChunkId) -> bool {
        self.quarantine.is_losing(chunk)
    }

    /// Until when this server may commit as a primary.
    pub fn lease_until(&self) -> Option<Time> {
        self.cx.lease()
    }

    /// Cheap enough for every input.
    pub fn glance(&self) -> Glance {
        let is_failed = |volume: &&Volume| matches!(volume.state(), VolumeState::Failed(_));
        Glance {
            server: self.cx.server,
            has_recovered: self.has_recovered(),
            is_ready: self.is_ready(),
            is_journaled: self.is_journaled(),
            lease_until: self.lease_until(),
            failed_volumes: self.store.volumes.iter().filter(is_failed).count(),
            damage_found: self.cx.counters.damage_found,
            damaged_journals: self.cx.counters.damaged_journals,
            touched: self.store.replicas.touched(),
        }
    }

    /// Why this server does not serve, if it does not.
    pub(super) fn readiness(&self) -> Result<(), alloc::string::String> {
        if self.is_ready() {
            return Ok(());
        }
        if self.store.volumes.iter().any(|v| v.is_starting()) {
            return Err("recovering its volumes".into());
        }
        let fault = self.store.volumes.iter().find_map(|volume| match volume.state() {
            VolumeState::Failed(why) | VolumeState::ReadOnly(why) => Some(why.clone()),
            VolumeState::Starting | VolumeState::Ready => None,
        });
        if let Some(why) = fault {
            return Err(why);
        }
        match self.session.declined() {
            Some(reason) => Err(format!("the master is not obeyed: {reason}")),
            None => Err("not registered with a master".into()),
        }
    }
}
