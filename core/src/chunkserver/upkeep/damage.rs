//! Marks replicas as damaged, and takes failed volumes out of service.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::write_back::WriteBack;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::orders::flush::Flusher;
use crate::chunkserver::replica::Replica;
use crate::chunkserver::volume::VolumeState;
use crate::disk::DiskError;
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion};
use crate::machine::Level;
use crate::message::{ReplicaState, VolumeCondition};
use crate::reached;

impl Chunkserver {
    /// Takes a volume out of service after a disk error, as when its journal can no longer be trusted. Its
    /// replicas count as damaged until a restart recovers them, except that a read-only volume keeps serving
    /// its durable sealed replicas. Other volumes are unaffected.
    pub(in crate::chunkserver) fn fail_volume(&mut self, index: u16, what: &str, error: &DiskError) {
        let state = &self.volume(index).state;
        let is_read_only = matches!(error, DiskError::ReadOnly(_));
        if matches!(state, VolumeState::Failed(_))
            || is_read_only && matches!(state, VolumeState::ReadOnly(_))
        {
            return;
        }
        let serves_on = is_read_only && *state == VolumeState::Ready;
        let (state, reason): (fn(String) -> VolumeState, _) = if serves_on {
            let text = format!(
                "volume {index}: {what}: {error}; its sealed replicas are still served. Check the \
            disk, mount it read-write, and restart the chunkserver"
            );
            (VolumeState::ReadOnly, text)
        } else {
            reached!("chunkserver.volume_failed");
            let text =
                format!("volume {index}: {what}: {error}; it is out of use until the chunkserver restarts");
            (VolumeState::Failed, text)
        };
        self.out.note(Level::Alarm, reason.clone());
        self.volume_mut(index).state = state(reason);
        self.volume_mut(index).fault = match error {
            DiskError::ReadOnly(_) => VolumeCondition::ReadOnly,
            DiskError::Gone(_) => VolumeCondition::Missing,
            _ => VolumeCondition::Failed,
        };
        self.volume_mut(index).flusher = Flusher::default();
        self.volume_mut(index).write_back = WriteBack::default();
        let is_kept = |r: &Replica| {
            serves_on && r.unsealed.is_none() && r.state == ReplicaState::Sealed && !r.stored.is_at_risk()
        };
        let lost: Vec<ChunkId> = self
            .replicas
            .iter()
            .filter(|(_, r)| r.volume == index && !is_kept(r))
            .map(|(chunk, _)| *chunk)
            .collect();
        for chunk in lost {
            let disk = ChunkError::Disk { chunk, error: error.to_string() };
            self.fail_stream(chunk, disk);
            self.upkeep.damage_found += 1;
            self.mark_damaged_unlogged(chunk);
            self.abort_job_on(chunk, index);
        }
        self.abort_jobs_of_volume(index);
        self.abandon_duplicates(index);
        self.end_if_closed();
    }

    /// Marks a replica as damaged in memory and in the journal, and reports it to the master.
    pub(in crate::chunkserver) fn mark_damaged(&mut self, chunk: ChunkId, why: &str) {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.state != ReplicaState::Damaged) else {
            return;
        };
        let (volume, version) = (replica.volume, replica.version);
        self.out.note(Level::Alarm, format!("{chunk} {version} on volume {volume} is damaged: {why}"));
        self.upkeep.damage_found += 1;
        self.write_off(chunk, volume, version);
    }

    /// Marks a replica as damaged because the chunk was sealed at a greater length. No acknowledged data is
    /// lost, so this raises no alarm.
    pub(in crate::chunkserver) fn mark_behind(&mut self, chunk: ChunkId, sealed: u64) {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.state != ReplicaState::Damaged) else {
            return;
        };
        let (volume, version, length) = (replica.volume, replica.version, replica.length);
        let text = format!(
            "{chunk} {version} on volume {volume} fell behind: {length} of {sealed} bytes; it \
            will be replaced by a copy"
        );
        self.out.note(Level::Info, text);
        self.write_off(chunk, volume, version);
    }

    fn write_off(&mut self, chunk: ChunkId, volume: u16, version: ChunkVersion) {
        self.mark_damaged_unlogged(chunk);
        if self.volume(volume).is_ready() {
            let records = alloc::vec![Record::Damaged { chunk, version }];
            self.log(volume, records, Waiter::Nobody, true);
        }
    }

    fn mark_damaged_unlogged(&mut self, chunk: ChunkId) {
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            replica.state = ReplicaState::Damaged;
            self.tables.forget(chunk);
            self.tell_changed(chunk);
        }
    }
}
