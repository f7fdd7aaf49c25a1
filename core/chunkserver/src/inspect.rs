//! Read-only views of a chunkserver's state, for the hosting process and the simulator's checkers.

use alloc::format;
use alloc::vec::Vec;

use super::Chunkserver;
use super::journal::Journal;
use super::replica::Replica;
use super::volume::{Volume, VolumeState};
use cairn_core_types::id::{ChunkId, ChunkVersion, ClusterId, Durability, Incarnation, ServerId, VolumeId};
use cairn_core_types::message::ReplicaState;
use cairn_core_types::time::Time;

/// The state of one replica, for checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaView {
    pub chunk: ChunkId,
    pub version: ChunkVersion,
    pub state: ReplicaState,
    /// The number of bytes received.
    pub staged: u64,
    /// The acknowledged (READY) length, or the sealed length.
    pub ready: u64,
    /// The length known to be committed. For a sealed replica, its full length.
    pub committed: u64,
    /// The length that may have been reported to other nodes. For a sealed replica, its full length. It is 0
    /// for an unsealed replica without a stream while a job for the chunk is running.
    pub promised: u64,
    /// The fenced version at which the replica voted.
    pub fence: Option<ChunkVersion>,
    /// Whether the acknowledged bytes would survive a power loss.
    pub is_durable: bool,
    /// Whether the replica's files are being replaced or moved to the quarantine.
    pub is_moving: bool,
    /// Whether it counts as damaged only until the next startup, which reads it or writes it from the journal
    /// again.
    pub damage_is_transient: bool,
    /// CRC32 of a sealed replica.
    pub crc: u32,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The volume's index on this server.
    pub volume_index: u16,
}

/// A replica that has a stream, for checkers that run after every change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenReplica {
    pub chunk: ChunkId,
    pub version: ChunkVersion,
    pub state: ReplicaState,
    /// The length known to be committed.
    pub committed: u64,
}

/// While this summary is unchanged, so are each replica's version, state, lengths and volume, the set of
/// failed volumes, the lease, and whether the server is ready. A replica's in-flight operations and the
/// session id may still change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSummary {
    /// The chunkserver's id, or 0 until the volumes' identities have been read.
    pub server: ServerId,
    /// Every volume has either recovered or failed.
    pub has_recovered: bool,
    /// The server is registered and all its volumes are ready.
    pub is_ready: bool,
    /// No journal has queued or in-flight records.
    pub is_journaled: bool,
    /// The end of the lease, by the server's own clock.
    pub lease_until: Option<Time>,
    /// The number of failed volumes.
    pub failed_volumes: usize,
    /// How often damage was found.
    pub damage_found: u64,
    /// The number of journals found damaged.
    pub damaged_journals: u64,
    /// Increases whenever a replica may have changed.
    pub touched: u64,
}

impl Chunkserver {
    /// Returns whether all volumes are ready and the server is registered with a master.
    pub fn is_ready(&self) -> bool {
        self.store.volumes.iter().all(Volume::is_ready) && self.cx.session_id().is_some()
    }

    /// Returns whether every volume has either recovered or failed.
    pub fn has_recovered(&self) -> bool {
        self.started && self.recoveries.has_recovered()
    }

    /// Returns the cluster that the volumes belong to, or 0 if that is not known yet.
    pub fn cluster(&self) -> ClusterId {
        self.cx.cluster
    }

    /// Returns the server id, or 0 before the volumes' identities are read.
    pub fn server(&self) -> ServerId {
        self.cx.server
    }

    /// Returns all replicas, ordered by chunk id.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> + '_ {
        self.store.replicas.iter().map(|(chunk, replica)| self.view(*chunk, replica))
    }

    /// Returns this server's replica of a chunk.
    pub fn replica(&self, chunk: ChunkId) -> Option<ReplicaView> {
        Some(self.view(chunk, self.store.replicas.get(&chunk)?))
    }

    /// Returns the replicas that have a stream. The cost does not depend on the total number of replicas.
    pub fn open_replicas(&self) -> impl Iterator<Item = OpenReplica> + '_ {
        self.store.replicas.open().iter().filter_map(|chunk| {
            let replica = self.store.replicas.get(chunk)?;
            let stream = replica.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
            let committed = stream.map_or(0, |stream| stream.committed);
            Some(OpenReplica { chunk: *chunk, version: replica.version, state: replica.state(), committed })
        })
    }

    fn view(&self, chunk: ChunkId, replica: &Replica) -> ReplicaView {
        let stream = replica.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
        let committed = if replica.unsealed.is_none() {
            replica.length
        } else {
            stream.map_or(0, |stream| stream.committed)
        };
        let fence = replica
            .unsealed
            .as_ref()
            .filter(|unsealed| unsealed.fence_logged)
            .and_then(|unsealed| unsealed.fence);
        ReplicaView {
            chunk,
            version: replica.version,
            state: replica.state(),
            staged: replica.staged(),
            ready: replica.length,
            committed,
            promised: replica.reported_length(self.jobs.is_running(chunk)),
            fence,
            is_durable: match &replica.unsealed {
                Some(unsealed) => unsealed.grant.durability == Durability::Sync,
                None => !replica.stored().is_at_risk(),
            },
            is_moving: self.jobs.is_moving(chunk),
            damage_is_transient: replica.damage_is_transient,
            crc: replica.crc,
            volume: self.store.volumes[replica.volume].identity().volume,
            volume_index: replica.volume,
        }
    }

    /// Returns how often damage was found since startup.
    pub fn damage_found(&self) -> u64 {
        self.cx.counters.damage_found
    }

    /// Returns the index of each failed volume and the reason for its failure.
    pub fn failed_volumes(&self) -> impl Iterator<Item = (u16, &str)> {
        self.store.volumes.failures()
    }

    /// Returns whether the disk of a volume does not complete operations.
    pub fn is_volume_hung(&self, index: u16) -> bool {
        self.store.volumes[index].is_hung()
    }

    /// Returns whether the chunkserver has stopped unasked, and is to be started again.
    pub fn wants_restart(&self) -> bool {
        self.cx.restarts
    }

    /// Returns the number of journals found damaged at startup.
    pub fn damaged_journals(&self) -> u64 {
        self.cx.counters.damaged_journals
    }

    /// Returns the number of replicas made durable after being sealed in the page cache.
    pub fn flushed(&self) -> u64 {
        self.cx.counters.flushed
    }

    /// Returns the number of replicas quarantined because another volume held an equal or better one.
    pub fn duplicate_replicas(&self) -> u64 {
        self.quarantine.duplicates_found()
    }

    /// Returns whether no journal has queued or in-flight records, so that every requested sync has
    /// completed.
    pub fn is_journaled(&self) -> bool {
        self.store.journals.iter().all(Journal::is_drained)
    }

    /// Returns the size of each in-memory table, so that tests can check that none grows without bound.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = Vec::from([
            ("replicas", self.store.replicas.len()),
            ("open replicas", self.store.replicas.open().len()),
            ("tombstones", self.store.tombstones.len()),
            ("tails", self.pipelines.tail_count()),
            ("upload chunks", self.pipelines.upload_count()),
            ("orders", self.jobs.len()),
            ("reads of other servers", self.pulls.len()),
            ("reads", self.reads.len()),
            ("readers", self.reads.readers()),
            ("block checksums", self.store.checksum_cache.len()),
            ("checks", self.scrubs.checks()),
            ("scrubs that have ended", self.scrubs.stalled_scrubbers()),
            ("changes", self.store.changes.len()),
            ("quarantine", self.quarantine.len()),
            ("lesser replicas", self.quarantine.duplicates_left()),
        ]);
        sizes.extend(self.guard.table_sizes());
        sizes.extend(self.decodes.table_sizes());
        sizes
    }

    /// Returns a volume's current incarnation, on which the validity of its grants and votes depends.
    pub fn incarnation(&self, index: u16) -> Incarnation {
        self.store.volumes.incarnation(&self.cx, index)
    }

    /// Returns the position of each volume's scrubber, or `None` for one that has not started.
    pub fn scrub_positions(&self) -> impl Iterator<Item = Option<crate::ScrubPosition>> {
        (0..self.cx.setup.volumes).map(|volume| self.scrubs.position(volume))
    }

    /// Returns the chunks that are being scrubbed.
    pub fn scrubbed(&self) -> impl Iterator<Item = ChunkId> {
        self.scrubs.scrubbed()
    }

    /// Returns whether a duplicate of the chunk still awaits its move to the quarantine.
    pub fn has_pending_duplicate(&self, chunk: ChunkId) -> bool {
        self.quarantine.has_pending_duplicate(chunk)
    }

    /// Returns the end of the lease, until which this server may commit as a primary.
    pub fn lease_until(&self) -> Option<Time> {
        self.cx.lease()
    }

    /// Returns the summary. It is cheap enough to call after every input.
    pub fn state_summary(&self) -> StateSummary {
        let is_failed = |volume: &&Volume| matches!(volume.state(), VolumeState::Failed(_));
        StateSummary {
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

    /// Returns `Ok` if the server is ready, and otherwise the reason why it is not.
    pub(super) fn readiness(&self) -> Result<(), alloc::string::String> {
        if let Some(index) = (0..self.cx.setup.volumes).find(|index| self.is_volume_hung(*index)) {
            return Err(self.describe_hang(index));
        }
        if self.is_ready() {
            return Ok(());
        }
        if self.store.volumes.iter().any(|v| v.is_starting()) {
            return Err("recovering its volumes".into());
        }
        let fault = self.store.volumes.iter().find_map(|volume| match volume.state() {
            VolumeState::Failed(reason) | VolumeState::ReadOnly(reason) => Some(reason.clone()),
            VolumeState::Starting | VolumeState::Ready => None,
        });
        if let Some(reason) = fault {
            return Err(reason);
        }
        match self.session.declined() {
            Some(reason) => Err(format!("not taking orders from the master: {reason}")),
            None => Err("not registered with a master".into()),
        }
    }
}
