//! Free space, and the state of volumes and replicas as it is reported to the master.

use alloc::string::String;
use alloc::vec::Vec;

use super::Store;
use crate::context::Context;
use crate::replica::Replica;
use crate::volume::Volume;
use cairn_core_types::id::{ChunkId, ChunkVersion, VolumeId};
use cairn_core_types::message::{
    FromServer, ReplicaReport, ReplicaState, SealedChunk, VolumeCondition, VolumeStatus,
};
use cairn_core_types::reached;

impl Store {
    /// Returns the bytes available for a new chunk: the measured free space, less the reserve, the bytes
    /// written since the measurement, and the space set aside for open chunks and running copies.
    pub(crate) fn available_bytes(&self, cx: &Context, index: u16) -> u64 {
        let Some(free) = self.volumes[index].usable_bytes() else {
            return 0;
        };
        let unmeasured_bytes = self.volumes[index].written().saturating_add(self.locks.copying_to(index));
        let granted_bytes: u64 = self
            .replicas
            .open()
            .iter()
            .filter_map(|chunk| self.replicas.get(chunk))
            .filter(|r| r.volume == index)
            .filter_map(|r| {
                r.unsealed.as_ref().map(|unsealed| unsealed.grant.capacity.saturating_sub(r.length))
            })
            .sum();
        free.saturating_sub(granted_bytes)
            .saturating_sub(unmeasured_bytes)
            .saturating_sub(cx.setup.config.reserve_bytes)
    }

    /// Returns a volume's current condition.
    pub(crate) fn condition(&self, cx: &Context, index: u16) -> VolumeCondition {
        self.condition_with(cx, index, self.available_bytes(cx, index))
    }

    fn condition_with(&self, cx: &Context, index: u16, available_bytes: u64) -> VolumeCondition {
        match self.volumes[index].condition(available_bytes) {
            VolumeCondition::Hung if cx.out.locks.is_locked(index) => VolumeCondition::Locked,
            condition => condition,
        }
    }

    /// Returns a lower bound of the space that a volume's file system saves by compressing the replicas.
    pub(crate) fn compression_saved_bytes(&self, index: u16) -> u64 {
        let volume = &self.volumes[index];
        let Some((total, free)) = volume.space().filter(|_| volume.serves_reads()) else { return 0 };
        let stored = self.replicas.totals().intact_bytes(index).saturating_add(volume.quarantined());
        stored.saturating_sub(total.saturating_sub(free)).saturating_sub(volume.written())
    }

    /// Returns the status of each volume for the master. A volume whose identity could not be read has no id.
    pub(crate) fn volume_statuses(&self, cx: &Context) -> Vec<VolumeStatus> {
        (0..cx.setup.volumes)
            .map(|index| {
                let volume = &self.volumes[index];
                let free_bytes = if volume.is_in_service() { self.available_bytes(cx, index) } else { 0 };
                VolumeStatus {
                    volume: volume.identity().volume,
                    total_bytes: volume.space().map_or(0, |(total, _)| total),
                    free_bytes,
                    writable: volume.accepts_chunks() && free_bytes > 0,
                    condition: Some(self.condition_with(cx, index, free_bytes)),
                    quarantine_bytes: volume.quarantined(),
                    medium: cx.setup.media.get(usize::from(index)).copied().flatten(),
                    encryption: cx.encryption(index),
                    compression_saved_bytes: self.compression_saved_bytes(index),
                }
            })
            .collect()
    }

    /// Returns whether the chunk's replica is on a volume that hangs. The master must not count on it, so it
    /// is not reported.
    pub(crate) fn is_on_hung_volume(&self, chunk: ChunkId) -> bool {
        // A block report asks about every replica, so avoid the lookup.
        self.volumes.iter().any(Volume::is_hung)
            && self.replicas.get(&chunk).is_some_and(|replica| self.volumes[replica.volume].is_hung())
    }

    /// Reports a replica's current state to the master.
    pub(crate) fn report_replica_state(&mut self, cx: &mut Context, chunk: ChunkId) {
        let leaving = self.locks.is_leaving(chunk);
        self.changes.touch(chunk);
        if self.is_on_hung_volume(chunk) {
            return;
        }
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            if leaving && replica.state() == ReplicaState::Sealed {
                reached!("chunkserver.sealed_while_leaving");
                return;
            }
            let volume = self.volumes[replica.volume].identity().volume;
            let report = replica_report(chunk, replica, volume);
            cx.send_to_master(FromServer::ReplicaChanged(report));
        }
    }

    /// Reports to the master that this server does not have the replica.
    pub(crate) fn report_replica_gone(
        &mut self,
        cx: &mut Context,
        chunk: ChunkId,
        version: ChunkVersion,
        volume: Option<u16>,
    ) {
        let volume = volume.map_or_else(Default::default, |index| self.volumes[index].identity().volume);
        let state = ReplicaState::Gone;
        let report = ReplicaReport { chunk, volume, version, length: 0, crc: 0, state };
        cx.send_to_master(FromServer::ReplicaChanged(report));
    }

    /// Handles [`cairn_core_types::message::ToServer::Confirm`]: reports whether this server holds the shard
    /// durably.
    pub(crate) fn on_confirm(&mut self, cx: &mut Context, group: ChunkId, sealed: SealedChunk) {
        let chunk = sealed.chunk;
        let error = match self.replicas.get(&chunk) {
            _ if !self.replicas.has_intact(&sealed) => Some("there is no such replica"),
            _ if self.is_on_hung_volume(chunk) => Some("the replica's disk hangs"),
            Some(replica) if replica.stored().is_at_risk() => Some("the replica is still being synced"),
            _ => None,
        };
        cx.send_to_master(FromServer::Checked { group, chunk, error: error.map(String::from) });
    }
}

/// Builds the report entry for a replica.
pub(crate) fn replica_report(chunk: ChunkId, replica: &Replica, volume: VolumeId) -> ReplicaReport {
    let sealed = replica.unsealed.is_none();
    ReplicaReport {
        chunk,
        volume,
        version: replica.version,
        length: if sealed { replica.length } else { replica.staged() },
        crc: if sealed { replica.crc } else { 0 },
        state: replica.state(),
    }
}
