//! A volume (one data directory): its identity, its state and the accounting of its free space.

pub(super) mod identity;
pub(super) mod names;
pub(super) mod script;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use self::identity::Identity;
use self::script::Script;
use super::Chunkserver;
use super::journal::write_back::WriteBack;
use super::journal::{End, Journal};
use super::orders::flush::Flusher;
use super::out::Then;
use crate::disk::{DiskError, DiskOk, DiskRequest, DiskResult};
use crate::id::{Incarnation, VolumeId};
use crate::message::{Medium, VolumeCondition, VolumeStatus};
use crate::payload::Payload;

/// Whether a volume can be used.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum VolumeState {
    /// Recovery is in progress.
    Starting,
    Ready,
    /// The file system is read-only. Durable sealed replicas are served, and the rest is out of service until
    /// the process restarts.
    ReadOnly(String),
    /// Out of service until the process restarts.
    Failed(String),
}

/// The progress of a journal's final sync at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Closing {
    #[default]
    No,
    Wanted,
    Syncing,
    Done,
}

/// A volume with fewer free inodes than this counts as full, because writes in progress still need some.
const LEAST_FILES: u64 = 32;
/// The inodes that a new chunk may need: its directory, data file and sidecar, and one temporary file.
const FILES_OF_CHUNK: u64 = 4;

/// The number and append position of a rewritten journal.
pub(super) type Successor = (u64, End);

/// One data directory.
#[derive(Clone, Debug, Hash)]
pub(super) struct Volume {
    pub(super) identity: Identity,
    pub(super) state: VolumeState,
    pub(super) journal: Journal,
    /// The remaining steps of a journal rewrite, and the new journal. The latter is `None` if the rewrite
    /// failed and the old journal stays.
    pub(super) switch: Option<(Script, Option<Successor>)>,
    /// The remaining steps of writing the cluster id to the identity file.
    pub(super) adopting: Option<Script>,
    /// The condition to report once the volume has failed.
    pub(super) fault: VolumeCondition,
    /// Total and free bytes of the file system, once known.
    pub(super) space: Option<(u64, u64)>,
    /// Free inodes at the last measurement. `made` estimates the inodes used since, and `made_at_poll` is its
    /// value when the in-flight measurement started.
    pub(super) files: u64,
    pub(super) made: u64,
    pub(super) made_at_poll: u64,
    /// Bytes written since the last measurement. `written_at_poll` is its value when the in-flight
    /// measurement started.
    pub(super) written: u64,
    pub(super) written_at_poll: u64,
    /// Chunk directories that exist durably.
    pub(super) dirs: BTreeSet<u8>,
    /// Quarantined bytes that await purging.
    pub(super) quarantined: u64,
    /// The number for the next quarantined file name.
    pub(super) quarantine_number: u64,
    pub(super) flusher: Flusher,
    pub(super) write_back: WriteBack,
    pub(super) closing: Closing,
}

impl Volume {
    pub(super) fn starting() -> Volume {
        Volume {
            identity: Identity::default(),
            state: VolumeState::Starting,
            journal: Journal::new(0, End { offset: 0, next_index: 0, marked: true }, 0),
            switch: None,
            adopting: None,
            fault: VolumeCondition::Failed,
            space: None,
            files: u64::MAX,
            made: 0,
            made_at_poll: 0,
            written: 0,
            written_at_poll: 0,
            dirs: BTreeSet::new(),
            quarantined: 0,
            quarantine_number: 1,
            flusher: Flusher::default(),
            write_back: WriteBack::default(),
            closing: Closing::No,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.state == VolumeState::Ready
    }

    pub(super) fn is_starting(&self) -> bool {
        self.state == VolumeState::Starting
    }

    /// Returns whether the volume's sealed replicas can be read.
    pub(super) fn serves(&self) -> bool {
        matches!(self.state, VolumeState::Ready | VolumeState::ReadOnly(_))
    }

    /// Returns whether the file system has too few free inodes for another chunk.
    fn lacks_files(&self) -> bool {
        self.files.saturating_sub(self.made) < LEAST_FILES
    }

    /// Returns the condition to report, given `room` available bytes.
    fn condition(&self, room: u64) -> VolumeCondition {
        match self.state {
            VolumeState::Starting => VolumeCondition::Starting,
            VolumeState::ReadOnly(_) => VolumeCondition::ReadOnly,
            VolumeState::Failed(_) => self.fault,
            VolumeState::Ready if self.lacks_files() => VolumeCondition::NoInodes,
            VolumeState::Ready if room == 0 => VolumeCondition::Full,
            VolumeState::Ready => VolumeCondition::Good,
        }
    }

    /// Returns whether the volume accepts chunks: it is ready and belongs to a cluster.
    pub(super) fn accepts(&self) -> bool {
        self.is_ready() && self.identity.cluster.0 != 0
    }
}

impl Chunkserver {
    /// Returns the index of the volume with this id, if it is ready.
    pub(super) fn volume_index(&self, id: VolumeId) -> Option<u16> {
        self.volumes.iter().position(|v| v.is_ready() && v.identity.volume == id).map(|i| i as u16)
    }

    pub(super) fn volume(&self, index: u16) -> &Volume {
        &self.volumes[usize::from(index)]
    }

    pub(super) fn volume_mut(&mut self, index: u16) -> &mut Volume {
        &mut self.volumes[usize::from(index)]
    }

    /// Returns a volume's current incarnation, on which the validity of its grants and votes depends.
    pub fn incarnation(&self, index: u16) -> Incarnation {
        Incarnation {
            volume: self.volume(index).identity.volume,
            boot: self.setup.boot,
            process: self.setup.process,
        }
    }

    /// Returns the bytes available for a new chunk: the measured free space, less the reserve, the bytes
    /// written since the measurement, and the space set aside for open chunks and running copies.
    pub(super) fn room(&self, index: u16) -> u64 {
        let Some((_, free)) = self.volume(index).space.filter(|_| !self.volume(index).lacks_files()) else {
            return 0;
        };
        let taken = self.volume(index).written.saturating_add(self.orders.jobs.copying_to(index));
        let promised: u64 = self
            .openings
            .open
            .iter()
            .filter_map(|chunk| self.replicas.get(chunk))
            .filter(|r| r.volume == index)
            .filter_map(|r| r.unsealed.as_ref().map(|u| u.grant.capacity.saturating_sub(r.length)))
            .sum();
        free.saturating_sub(promised).saturating_sub(taken).saturating_sub(self.setup.config.reserve_bytes)
    }

    /// Accounts for `bytes` written since the free space was measured.
    pub(super) fn spend(&mut self, index: u16, bytes: u64) {
        let volume = self.volume_mut(index);
        volume.written = volume.written.saturating_add(bytes);
    }

    /// Returns a volume's current condition.
    pub(super) fn condition(&self, index: usize) -> VolumeCondition {
        self.volumes[index].condition(self.room(index as u16))
    }

    /// Accounts for the inodes of a new chunk.
    pub(super) fn spend_files(&mut self, index: u16) {
        self.volume_mut(index).made += FILES_OF_CHUNK;
    }

    /// Returns whether a volume is backed by RAM.
    pub(super) fn is_memory(&self, index: u16) -> bool {
        self.setup.media.get(usize::from(index)) == Some(&Some(Medium::Ram))
    }

    /// Returns the status of each volume for the master. A volume whose identity could not be read has no id.
    pub(super) fn volume_statuses(&self) -> Vec<VolumeStatus> {
        (0..self.setup.volumes)
            .map(|index| {
                let volume = self.volume(index);
                let free_bytes = if volume.is_ready() { self.room(index) } else { 0 };
                VolumeStatus {
                    volume: volume.identity.volume,
                    total_bytes: volume.space.map_or(0, |(total, _)| total),
                    free_bytes,
                    writable: volume.accepts() && free_bytes > 0,
                    condition: Some(volume.condition(free_bytes)),
                    quarantine_bytes: volume.quarantined,
                    medium: self.setup.media.get(usize::from(index)).copied().flatten(),
                }
            })
            .collect()
    }

    /// Starts measuring the free space of every usable volume.
    pub(super) fn poll_space(&mut self) {
        for volume in 0..self.setup.volumes {
            if self.volume(volume).serves() {
                self.volume_mut(volume).written_at_poll = self.volume(volume).written;
                self.volume_mut(volume).made_at_poll = self.volume(volume).made;
                self.out.disk(DiskRequest::Space { volume }, Then::Space { volume });
            }
        }
    }

    pub(super) fn on_space(&mut self, volume: u16, result: DiskResult) {
        match result {
            Ok(DiskOk::Space { total, free, files }) => {
                let volume = self.volume_mut(volume);
                volume.space = Some((total, free));
                volume.files = files;
                volume.made = volume.made.saturating_sub(core::mem::take(&mut volume.made_at_poll));
                volume.written = volume.written.saturating_sub(core::mem::take(&mut volume.written_at_poll));
            }
            Ok(_) => {}
            // The file system, or the directory itself, is gone.
            Err(error) => self.fail_volume(volume, "its space can't be measured", &error),
        }
    }
}

/// Extracts the data from the result of a disk read.
pub(super) fn data_of(result: DiskResult) -> Result<Payload, DiskError> {
    match result {
        Ok(DiskOk::Data(payload)) => Ok(payload),
        Ok(_) => Err(DiskError::Io("unexpected result of a disk read".into())),
        Err(error) => Err(error),
    }
}
