//! Copying a sealed chunk from other servers (chunk protocol, rule 16).
//!
//! The copy is built in `staging/`: fetched, verified against the sealed checksum, synced and read back. Only
//! then is an old replica moved to the quarantine, and only when that is durable does the journal forget it.
//! Both happen before the new data file is renamed into place, and that rename is durable before the
//! sidecar's. A sidecar or a journaled damage record therefore never refers to the wrong data file. A crash
//! leaves the old replica, the complete new one, or none (a data file without a sidecar is not a replica).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::derive::Sum;
use super::job::{Event, Job, Waits, Work};
use super::pull::{Pull, Sink, read_step};
use crate::access::Tokens;
use crate::chunkserver::Chunkserver;
use crate::chunkserver::replica::sidecar::{Sidecar, whole_crc};
use crate::chunkserver::replica::{Replica, Stored};
use crate::chunkserver::volume::script::Script;
use crate::chunkserver::volume::{data_of, names};
use crate::disk::{DiskPath, DiskRequest, DiskResult};
use crate::id::{Address, VolumeId};
use crate::machine::Level;
use crate::message::{FromServer, ReplicaState, SealedChunk};
use crate::payload::BLOCK_BYTES;
use crate::reached;

/// A job that creates a sealed replica from data on other servers.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Copying {
    pub(in crate::chunkserver) job: Job,
    sealed: SealedChunk,
    origin: Origin,
    /// The block checksums of the received data.
    table: Vec<u32>,
    phase: Phase,
    /// The order moves an existing replica to another volume of this server.
    moves: bool,
    /// The old replica is removed only after the new files are in place.
    keeps_old: bool,
}

/// The source of a new replica's data.
#[derive(Clone, Debug, Hash)]
pub(super) enum Origin {
    /// The servers that hold the chunk, and the read tokens for them.
    Replicas(Vec<Address>, Tokens),
    /// Computed from other shards of a stripe. With `is_new` (new parity) there is no expected checksum, and
    /// the computed one is reported.
    Sum { sum: Sum, is_new: bool },
}

#[derive(Clone, Debug, Hash)]
enum Phase {
    /// Creating the staging file.
    Preparing,
    /// Fetching the data from another server.
    Pulling(Pull),
    /// Computing the data from other shards.
    Summing,
    /// Syncing the staging file.
    Syncing,
    /// Reading the staging file back to verify it.
    ReadingBack { offset: u64 },
    /// Writing the sidecar to staging.
    Describing,
    /// Waiting for the in-flight disk operations of the old replica's stream.
    Quieting,
    /// Waiting for the journal of an old, unsealed replica to forget it.
    Releasing,
    /// Moving the old replica to the quarantine.
    Clearing,
    /// Waiting for the target volume's journal to forget the chunk.
    Forgetting,
    /// Renaming the new files into place.
    Finishing,
    /// Removing the staging files of a failed copy.
    Cleaning,
}

impl Work for Copying {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        match (&mut self.phase, event) {
            (Phase::Pulling(pull), event) => {
                if let Event::Disk { result } = event {
                    pull.writing -= 1;
                    if let Err(error) = result {
                        reached!("copy.write_failed");
                        pull.give_up();
                        server.note_job_error(&self.job, "can't be copied", &error);
                    }
                }
                server.drive_pull(self.job.chunk, pull);
                if pull.is_done() {
                    self.table = pull.join(Vec::new());
                    server.copy_pulled(self)
                } else if pull.is_over() {
                    server.copy_failed(self, "no source could be read".into())
                } else {
                    Some(Waits)
                }
            }
            (Phase::Summing, event) => server.sum_copy(self, event),
            (Phase::ReadingBack { offset }, Event::Disk { result }) => {
                let offset = *offset;
                server.read_back(self, offset, result)
            }
            (Phase::Quieting, _) => server.adopt_copy(self),
            (Phase::Releasing, Event::Journalled) => server.clear_names(self),
            (Phase::Forgetting, Event::Journalled) => server.name_copy(self),
            (Phase::Cleaning, _) => server.copy_script(self, None),
            (_, Event::Disk { result }) => server.copy_script(self, Some(result)),
            _ => Some(Waits),
        }
    }

    fn is_quieting(&self) -> bool {
        matches!(self.phase, Phase::Quieting)
    }

    fn pulls(&mut self) -> &mut [Pull] {
        match (&mut self.phase, &mut self.origin) {
            (Phase::Pulling(pull), _) => core::slice::from_mut(pull),
            (Phase::Summing, Origin::Sum { sum, .. }) => &mut sum.pulls,
            _ => &mut [],
        }
    }

    fn copied_bytes(&self) -> u64 {
        self.sealed.length
    }

    fn is_moving(&self) -> bool {
        true
    }

    fn is_forgotten(&self, replica: &Replica) -> bool {
        match self.phase {
            Phase::Releasing | Phase::Clearing | Phase::Forgetting => replica.unsealed.is_some(),
            // An intact replica that is being moved stays valid until the move completes.
            Phase::Finishing => !self.keeps_old,
            _ => false,
        }
    }

    fn is_releasing(&self) -> bool {
        matches!(self.phase, Phase::Releasing)
    }
}

impl Chunkserver {
    pub(super) fn start_copy(
        &mut self,
        mut job: Job,
        sealed: SealedChunk,
        origin: Origin,
        (volume, moves): (VolumeId, bool),
    ) -> Option<Copying> {
        let here =
            self.replicas.get(&sealed.chunk).map(|replica| self.volume(replica.volume).identity.volume);
        if self.has_good(&sealed) && (!moves || here == Some(volume)) {
            // The master may not know which volume holds it.
            reached!("copy.here_already");
            self.tell_changed(sealed.chunk);
            self.copy_done(&sealed, None);
            return None;
        }
        let is_synced = |r: &Replica| r.stored == Stored::Durable;
        if self.has_good(&sealed) && !self.replicas.get(&sealed.chunk).is_some_and(is_synced) {
            self.copy_done(&sealed, Some("the replica here is still being synced".into()));
            return None;
        }
        if self.is_losing(sealed.chunk) {
            // The duplicate may be on the target volume, and the new copy must not be quarantined with it.
            reached!("copy.refused");
            self.copy_done(&sealed, Some("a duplicate replica on this server is still being quarantined".into()));
            return None;
        }
        if sealed.length > crate::config::MAX_CHUNK_BYTES {
            self.copy_done(&sealed, Some("the chunk exceeds the maximum chunk size".into()));
            return None;
        }
        let newer = self.replicas.get(&sealed.chunk).is_some_and(|r| {
            r.version > sealed.version || (self.is_open(sealed.chunk) && r.version.next() > sealed.version)
        });
        if newer {
            reached!("copy.refused");
            self.copy_done(&sealed, Some("the replica on this server has a newer version".into()));
            return None;
        }
        let chosen = self.volume_for_copy(volume, sealed.length);
        let Some(index) = chosen.filter(|index| !moves || self.volume_index(volume) == Some(*index)) else {
            reached!("copy.no_room");
            self.copy_done(&sealed, Some("no volume has enough free space".into()));
            return None;
        };
        job.volume = index;
        let chunk = sealed.chunk;
        let path = names::staged_data(index, self.cluster, chunk);
        job.script.attempt(DiskRequest::Remove(path.clone()));
        job.script.step(DiskRequest::Write { path, offset: 0, data: Vec::new(), create: true });
        let (table, phase, keeps_old) = (Vec::new(), Phase::Preparing, false);
        let mut copy = Copying { job, sealed, origin, table, phase, moves, keeps_old };
        self.copy_script(&mut copy, None)?;
        Some(copy)
    }

    pub(super) fn has_good(&self, sealed: &SealedChunk) -> bool {
        self.replicas.get(&sealed.chunk).is_some_and(|r| {
            r.state == ReplicaState::Sealed
                && r.version == sealed.version
                && r.length == sealed.length
                && r.crc == sealed.crc
        })
    }

    fn volume_for_copy(&self, wanted: VolumeId, length: u64) -> Option<u16> {
        let fits = |index: &u16| self.volume(*index).accepts() && self.room(*index) > length;
        let wanted = self.volume_index(wanted).filter(fits);
        // Prefer disks: a memory volume is no substitute for the requested one.
        let rank = |index: &u16| (!self.is_memory(*index), self.room(*index));
        wanted.or_else(|| (0..self.setup.volumes).filter(fits).max_by_key(rank))
    }

    fn copy_script(&mut self, copy: &mut Copying, result: Option<DiskResult>) -> Option<Waits> {
        match self.run_script(&mut copy.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) => match copy.phase {
                Phase::Preparing => self.pull_copy(copy),
                Phase::Syncing => self.next_read_back(copy, 0),
                Phase::Describing => self.copy_is_whole(copy),
                // The journal must forget the chunk exactly here. Any earlier, a crash would bring back a
                // damaged replica as an intact one. Any later, the damage record would apply to the new
                // replica. Such a record may exist without a replica, because dropping a sealed replica does
                // not wait for the journal.
                Phase::Clearing => {
                    copy.phase = Phase::Forgetting;
                    self.forget_first(copy.job.volume, &copy.job)
                }
                Phase::Cleaning => None,
                _ => self.finish_copy(copy),
            },
            Err(error) => self.copy_failed(copy, error.to_string()),
        }
    }

    fn pull_copy(&mut self, copy: &mut Copying) -> Option<Waits> {
        let sealed = copy.sealed;
        let path = names::staged_data(copy.job.volume, self.cluster, sealed.chunk);
        let (what, range) = ((sealed.chunk, sealed.version), (0, sealed.length));
        copy.phase = match &mut copy.origin {
            Origin::Replicas(sources, tokens) => {
                let sources = (core::mem::take(sources), core::mem::take(tokens));
                Phase::Pulling(Pull::new(&self.setup.config, Sink::File(path), what, range, sources))
            }
            Origin::Sum { .. } => Phase::Summing,
        };
        copy.on_event(self, Event::Pull)
    }

    fn sum_copy(&mut self, copy: &mut Copying, event: Event) -> Option<Waits> {
        let Origin::Sum { sum, is_new } = &mut copy.origin else { return Some(Waits) };
        let path = names::staged_data(copy.job.volume, self.cluster, copy.job.chunk);
        match sum.on_event(self, (&copy.job, Some(&path)), event) {
            None => Some(Waits),
            Some(Err(error)) => self.copy_failed(copy, error),
            Some(Ok(table)) => {
                if *is_new {
                    copy.sealed.crc = whole_crc(&table, copy.sealed.length).unwrap_or(0);
                }
                copy.table = table;
                self.copy_pulled(copy)
            }
        }
    }

    /// Verifies the received data against the sealed checksum, and then syncs it.
    fn copy_pulled(&mut self, copy: &mut Copying) -> Option<Waits> {
        let sealed = copy.sealed;
        if whole_crc(&copy.table, sealed.length) != Some(sealed.crc) {
            reached!("copy.other_bytes");
            return self.copy_failed(copy, "the data from the sources does not match the sealed checksum".into());
        }
        let path = names::staged_data(copy.job.volume, self.cluster, sealed.chunk);
        copy.phase = Phase::Syncing;
        copy.job.script.step(DiskRequest::Sync(path));
        self.copy_script(copy, None)
    }

    fn next_read_back(&mut self, copy: &mut Copying, offset: u64) -> Option<Waits> {
        let sealed = copy.sealed;
        if offset >= sealed.length {
            return self.copy_verified(copy);
        }
        copy.phase = Phase::ReadingBack { offset };
        let path = names::staged_data(copy.job.volume, self.cluster, sealed.chunk);
        let length = read_step(self.setup.config.copy_read_bytes).min(sealed.length - offset) as u32;
        self.job_disk(&copy.job, DiskRequest::Read { path, offset, length })
    }

    fn read_back(&mut self, copy: &mut Copying, offset: u64, result: DiskResult) -> Option<Waits> {
        let expected = read_step(self.setup.config.copy_read_bytes).min(copy.sealed.length - offset);
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error) => {
                reached!("copy.unreadable");
                return self.copy_failed(copy, error.to_string());
            }
        };
        let first = (offset / BLOCK_BYTES) as usize;
        let same = copy.table.get(first..first + payload.crcs.len()) == Some(&payload.crcs[..]);
        if payload.len() != expected || !same {
            reached!("copy.read_back_differs");
            return self.copy_failed(copy, "the written data reads back differently".into());
        }
        self.next_read_back(copy, offset + expected)
    }

    fn copy_verified(&mut self, copy: &mut Copying) -> Option<Waits> {
        let (cluster, sealed, script) = (self.cluster, copy.sealed, &mut copy.job.script);
        let sidecar =
            Sidecar { cluster, sealed, blocks: copy.table.clone(), unsynced: None, journaled: false };
        sidecar.stage(script, copy.job.volume, true);
        copy.phase = Phase::Describing;
        self.copy_script(copy, None)
    }

    /// Continues once the copy is complete in staging. An old replica's disk operations must finish before
    /// its files are replaced.
    fn copy_is_whole(&mut self, copy: &mut Copying) -> Option<Waits> {
        let chunk = copy.job.chunk;
        self.spend(copy.job.volume, copy.sealed.length);
        let is_elsewhere = |r: &Replica| r.volume != copy.job.volume && r.stored == Stored::Durable;
        if copy.moves && self.has_good(&copy.sealed) && self.replicas.get(&chunk).is_some_and(is_elsewhere) {
            // The new files go to another volume, so the old replica can stay in service until they are
            // durable.
            reached!("copy.moves");
            copy.keeps_old = true;
            return self.name_copy(copy);
        }
        let old = self.replicas.get(&chunk).map(|r| r.version);
        copy.phase = Phase::Quieting;
        match old {
            Some(version) if !self.stop_for_good(chunk, version) => Some(Waits),
            _ => self.adopt_copy(copy),
        }
    }

    fn adopt_copy(&mut self, copy: &mut Copying) -> Option<Waits> {
        let old = self.replicas.get_mut(&copy.job.chunk).map(|replica| {
            // In-flight reads of the old files must not be mistaken for reads of the new ones.
            replica.state = ReplicaState::Damaged;
            (replica.volume, replica.unsealed.is_some())
        });
        if let Some((old, true)) = old
            && self.volume(old).is_ready()
        {
            // Forget first: recovery treats an acknowledged length without a file as damage, but simply
            // quarantines a file without journal records.
            copy.phase = Phase::Releasing;
            return self.forget_first(old, &copy.job);
        }
        self.clear_names(copy)
    }

    fn clear_names(&mut self, copy: &mut Copying) -> Option<Waits> {
        let chunk = copy.job.chunk;
        if let Some(old) = self.replicas.get(&chunk).map(|replica| replica.volume) {
            self.renew(chunk);
            if self.volume(old).is_ready() {
                reached!("copy.replaces_replica");
                let quarantine = self.quarantine_steps(chunk, old, false);
                copy.job.script.append(quarantine);
            }
        }
        copy.phase = Phase::Clearing;
        self.copy_script(copy, None)
    }

    fn name_copy(&mut self, copy: &mut Copying) -> Option<Waits> {
        let Job { chunk, volume, ref mut script, .. } = copy.job;
        let cluster = self.cluster;
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        let (from, to) = (names::staged_data(volume, cluster, chunk), names::data(volume, cluster, chunk));
        script.step(DiskRequest::Rename { from, to });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        let (from, to) = (names::staged_meta(volume, cluster, chunk), names::meta(volume, cluster, chunk));
        script.step(DiskRequest::Rename { from, to });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        copy.phase = Phase::Finishing;
        self.copy_script(copy, None)
    }

    fn finish_copy(&mut self, copy: &mut Copying) -> Option<Waits> {
        let (chunk, volume) = (copy.job.chunk, copy.job.volume);
        let old = self.replicas.get(&chunk).map(|r| r.volume).filter(|old| *old != volume);
        if let Some(old) = old.filter(|old| self.volume(*old).is_ready()) {
            match copy.keeps_old {
                // Treat the old replica like a duplicate found at startup.
                true => self.quarantine_duplicate(chunk, old, false, false),
                false => self.forget_in_journal(old, chunk),
            }
        }
        if copy.keeps_old {
            self.tell_gone(chunk, copy.sealed.version, old);
        }
        self.become_sealed(volume, &copy.sealed, core::mem::take(&mut copy.table), Stored::Durable);
        self.start_duplicates();
        self.copy_done(&copy.sealed, None);
        None
    }

    /// Reports a failed copy. The job ends only after staging is cleaned up, because the chunk's next order
    /// may use the same file names.
    fn copy_failed(&mut self, copy: &mut Copying, error: String) -> Option<Waits> {
        let Job { chunk, volume, .. } = copy.job;
        self.out.note(Level::Warn, format!("{chunk} could not be copied: {error}"));
        if matches!(copy.phase, Phase::Clearing | Phase::Finishing) {
            reached!("copy.failed_late");
            self.tell_changed(chunk);
        }
        self.copy_done(&copy.sealed, Some(error));
        let mut script = Script::default();
        script.attempt(DiskRequest::Remove(names::staged_data(volume, self.cluster, chunk)));
        script.attempt(DiskRequest::Remove(names::staged_meta(volume, self.cluster, chunk)));
        copy.job.script = script;
        copy.phase = Phase::Cleaning;
        self.copy_script(copy, None)
    }

    fn copy_done(&mut self, target: &SealedChunk, error: Option<String>) {
        self.tell_master(FromServer::CopyDone { target: *target, error });
    }
}
