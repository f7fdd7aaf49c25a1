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

use super::job::{Job, JobContext, JobEvent, JobKind, ReplicaStage, Suspended};
use super::pull::{Pull, RemoteChunk, Sink, drive_pull};
use super::reconstruct::ShardComputation;
use crate::out::SyncMode;
use crate::quarantine::{quarantine_steps, sidecar_steps};
use crate::replica::blocks::read_step;
use crate::replica::sidecar::{Sidecar, whole_crc};
use crate::replica::{Replica, Stored};
use crate::volume::script::Script;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::VolumeId;
use cairn_core_types::invariant_violated;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{FromServer, SealedChunk};
use cairn_core_types::payload::BLOCK_BYTES;
use cairn_core_types::reached;

/// A job that creates a sealed replica from data on other servers.
#[derive(Clone, Debug, Hash)]
pub(super) struct Copying {
    pub(super) job: Job,
    sealed: SealedChunk,
    origin: Origin,
    /// The block checksums of the received data.
    checksums: Vec<u32>,
    phase: Phase,
    /// The first failed write of fetched data. The copy fails with it once the other writes have ended.
    write_error: Option<String>,
    /// The order moves an existing replica to another volume of this server.
    moves: bool,
    /// The old replica is removed only after the new files are in place.
    keeps_old: bool,
    /// The old replica was on a volume that hung when the job started, so the job must not wait for its
    /// files.
    avoids_old: bool,
}

/// The volume that an order names for a new replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub(super) volume: VolumeId,
    /// See [`Copying::moves`]. No other volume may then be used instead.
    pub(super) moves: bool,
}

/// The source of a new replica's data.
#[derive(Clone, Debug, Hash)]
pub(super) enum Origin {
    Replicas(RemoteChunk),
    /// Computed from other shards of a stripe. With `is_new` (new parity) there is no expected checksum, and
    /// the computed one is reported.
    ShardComputation {
        computation: ShardComputation,
        is_new: bool,
    },
}

#[derive(Clone, Debug, Hash)]
enum Phase {
    /// Creating the staging file.
    Preparing,
    /// Fetching the data from another server.
    Pulling(Pull),
    /// Computing the data from other shards.
    Computing,
    /// Syncing the staging file.
    Syncing,
    /// Reading the staging file back to verify it.
    ReadingBack { offset: u64 },
    /// Writing the sidecar to staging.
    StagingSidecar,
    /// Waiting for the in-flight disk operations of the old replica's stream.
    AwaitingStreamIdle,
    /// Moving the stray sidecar of an old, unsealed replica, which is on volume `old`.
    MovingSidecar { old: u16 },
    /// Waiting for the journal of an old, unsealed replica to forget it.
    ForgettingOld,
    /// Moving the old replica to the quarantine.
    QuarantiningOld,
    /// Waiting for the target volume's journal to forget the chunk.
    Forgetting,
    /// Renaming the new files into place.
    Finishing,
    /// Removing the staging files of a failed copy.
    Cleaning,
}

impl JobKind for Copying {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        match (&mut self.phase, event) {
            (Phase::Pulling(pull), event) => {
                if let JobEvent::Disk { result } = event {
                    pull.pending_writes -= 1;
                    if let Err(error) = result {
                        reached!("copy.write_failed");
                        pull.give_up();
                        self.job.log_job_error(env, "can't be copied", &error);
                        self.write_error.get_or_insert_with(|| format!("its data can't be written: {error}"));
                    }
                }
                drive_pull(env, self.job.chunk, pull);
                if pull.is_done() && self.write_error.is_none() {
                    self.checksums = pull.extend_checksums(Vec::new());
                    self.verify_and_sync(env)
                } else if pull.has_ended_in_failure() {
                    let error = self.write_error.take().unwrap_or_else(|| "no source could be read".into());
                    self.copy_failed(env, error)
                } else {
                    Some(Suspended)
                }
            }
            (Phase::Computing, event) => self.compute_copy(env, event),
            (Phase::ReadingBack { offset }, JobEvent::Disk { result }) => {
                let offset = *offset;
                self.read_back(env, offset, result)
            }
            (Phase::AwaitingStreamIdle, _) => self.retire_old_replica(env),
            (Phase::ForgettingOld, JobEvent::Journaled) => self.quarantine_old_replica(env),
            (Phase::Forgetting, JobEvent::Journaled) => self.install_files(env),
            (Phase::Cleaning, _) => self.run_script(env, None),
            (_, JobEvent::Disk { result }) => self.run_script(env, Some(result)),
            _ => Some(Suspended),
        }
    }

    fn awaits_stream_idle(&self) -> bool {
        matches!(self.phase, Phase::AwaitingStreamIdle)
    }

    fn pulls(&mut self) -> &mut [Pull] {
        match (&mut self.phase, &mut self.origin) {
            (Phase::Pulling(pull), _) => core::slice::from_mut(pull),
            (Phase::Computing, Origin::ShardComputation { computation, .. }) => &mut computation.pulls,
            _ => &mut [],
        }
    }

    fn copied_bytes(&self) -> u64 {
        self.sealed.length
    }

    fn is_moving(&self) -> bool {
        true
    }

    fn is_forgotten(&self, stage: ReplicaStage) -> bool {
        match self.phase {
            _ if self.avoids_old => false,
            Phase::ForgettingOld | Phase::QuarantiningOld | Phase::Forgetting => {
                stage == ReplicaStage::Unsealed
            }
            // An intact replica that is being moved stays valid until the move completes.
            Phase::Finishing => !self.keeps_old,
            _ => false,
        }
    }

    fn may_be_overtaken(&self) -> bool {
        // Until then, the job has changed only its staging files.
        use Phase::{Cleaning, Computing, Preparing, Pulling, ReadingBack, StagingSidecar, Syncing};
        matches!(
            self.phase,
            Preparing | Pulling(_) | Computing | Syncing | ReadingBack { .. } | StagingSidecar | Cleaning
        )
    }

    fn awaits_old_volume(&self) -> bool {
        use Phase::{AwaitingStreamIdle, ForgettingOld, MovingSidecar, QuarantiningOld};
        !self.keeps_old
            && matches!(
                self.phase,
                AwaitingStreamIdle | MovingSidecar { .. } | ForgettingOld | QuarantiningOld
            )
    }

    fn awaits_old_journal(&self) -> bool {
        matches!(self.phase, Phase::ForgettingOld)
    }
}

impl Copying {
    pub(super) fn start_copy(
        env: &mut JobContext,
        mut job: Job,
        sealed: SealedChunk,
        origin: Origin,
        destination: Destination,
    ) -> Option<Copying> {
        let Destination { volume, moves } = destination;
        let current_volume = env
            .store
            .replicas
            .get(&sealed.chunk)
            .map(|replica| env.store.volumes[replica.volume].identity().volume);
        let avoids_old = env.store.is_on_hung_volume(sealed.chunk);
        let has_intact = env.store.replicas.has_intact(&sealed) && !avoids_old;
        if has_intact && (!moves || current_volume == Some(volume)) {
            // The master may not know which volume holds it.
            reached!("copy.here_already");
            env.store.report_replica_state(env.cx, sealed.chunk);
            report_copy(env, &sealed, None);
            return None;
        }
        let is_synced = |r: &Replica| r.stored() == Stored::Durable;
        if has_intact && !env.store.replicas.get(&sealed.chunk).is_some_and(is_synced) {
            report_copy(env, &sealed, Some("the replica here is still being synced".into()));
            return None;
        }
        if env.quarantine.has_pending_duplicate(sealed.chunk) {
            // The duplicate may be on the target volume, and the new copy must not be quarantined with it.
            reached!("copy.refused");
            report_copy(
                env,
                &sealed,
                Some("a duplicate replica on this server is still being quarantined".into()),
            );
            return None;
        }
        if sealed.length > cairn_core_types::config::MAX_CHUNK_BYTES {
            report_copy(env, &sealed, Some("the chunk exceeds the maximum chunk size".into()));
            return None;
        }
        let has_newer = env.store.replicas.get(&sealed.chunk).is_some_and(|r| {
            r.version > sealed.version
                || (env.store.replicas.is_open(sealed.chunk) && r.version.next() > sealed.version)
        });
        if has_newer {
            reached!("copy.refused");
            report_copy(env, &sealed, Some("the replica on this server has a newer version".into()));
            return None;
        }
        let chosen = volume_for_copy(env, volume, sealed.length);
        let Some(index) =
            chosen.filter(|index| !moves || env.store.volumes.volume_index(volume) == Some(*index))
        else {
            reached!("copy.no_room");
            report_copy(env, &sealed, Some("no volume has enough free space".into()));
            return None;
        };
        job.volume = index;
        let chunk = sealed.chunk;
        let path = names::staged_data(index, env.cx.cluster, chunk);
        job.script.step_if_present(DiskRequest::Remove(path.clone()));
        job.script.step(DiskRequest::Write { path, offset: 0, data: Vec::new(), create: true });
        let mut copy = Copying {
            job,
            sealed,
            origin,
            checksums: Vec::new(),
            phase: Phase::Preparing,
            write_error: None,
            moves,
            keeps_old: false,
            avoids_old,
        };
        copy.run_script(env, None)?;
        Some(copy)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) => match self.phase {
                Phase::Preparing => self.pull_copy(env),
                Phase::Syncing => self.next_read_back(env, 0),
                Phase::StagingSidecar => self.on_staged(env),
                Phase::MovingSidecar { old } => self.forget_old_replica(env, old),
                // The journal must forget the chunk exactly here. Any earlier, a crash would bring back a
                // damaged replica as an intact one. Any later, the damage record would apply to the new
                // replica. Such a record may exist without a replica, because dropping a sealed replica does
                // not wait for the journal.
                Phase::QuarantiningOld => {
                    self.phase = Phase::Forgetting;
                    self.job.log_forget(env, self.job.volume)
                }
                Phase::Cleaning => None,
                _ => self.finish_copy(env),
            },
            Err(error) => self.copy_failed(env, error.to_string()),
        }
    }

    fn pull_copy(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let sealed = self.sealed;
        let path = names::staged_data(self.job.volume, env.cx.cluster, sealed.chunk);
        self.phase = match &mut self.origin {
            Origin::Replicas(source) => {
                let source = core::mem::take(source);
                Phase::Pulling(Pull::new(&env.cx.setup.config, Sink::File(path), source, 0..sealed.length))
            }
            Origin::ShardComputation { .. } => Phase::Computing,
        };
        self.on_event(env, JobEvent::Pull)
    }

    fn compute_copy(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        let Origin::ShardComputation { computation, is_new } = &mut self.origin else {
            invariant_violated!(env.cx.out, "the copy of {} has nothing to compute", self.job.chunk);
            return None;
        };
        let path = names::staged_data(self.job.volume, env.cx.cluster, self.job.chunk);
        match computation.on_event(env, &self.job, Some(&path), event) {
            None => Some(Suspended),
            Some(Err(error)) => self.copy_failed(env, error),
            Some(Ok(checksums)) => {
                if *is_new {
                    self.sealed.crc = whole_crc(&checksums, self.sealed.length).unwrap_or(0);
                }
                self.checksums = checksums;
                self.verify_and_sync(env)
            }
        }
    }

    /// Verifies the received data against the sealed checksum, and then syncs it.
    fn verify_and_sync(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let sealed = self.sealed;
        if whole_crc(&self.checksums, sealed.length) != Some(sealed.crc) {
            reached!("copy.other_bytes");
            return self
                .copy_failed(env, "the data from the sources does not match the sealed checksum".into());
        }
        let path = names::staged_data(self.job.volume, env.cx.cluster, sealed.chunk);
        self.phase = Phase::Syncing;
        self.job.script.step(DiskRequest::Sync(path));
        self.run_script(env, None)
    }

    fn next_read_back(&mut self, env: &mut JobContext, offset: u64) -> Option<Suspended> {
        let sealed = self.sealed;
        if offset >= sealed.length {
            return self.stage_sidecar(env);
        }
        self.phase = Phase::ReadingBack { offset };
        let path = names::staged_data(self.job.volume, env.cx.cluster, sealed.chunk);
        let length = read_step(env.cx.setup.config.copy_read_bytes).min(sealed.length - offset) as u32;
        self.job.start_disk_op(env, DiskRequest::Read { path, offset, length })
    }

    fn read_back(&mut self, env: &mut JobContext, offset: u64, result: DiskResult) -> Option<Suspended> {
        let expected = read_step(env.cx.setup.config.copy_read_bytes).min(self.sealed.length - offset);
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => {
                reached!("copy.unreadable");
                return self.copy_failed(env, error.to_string());
            }
        };
        let first = (offset / BLOCK_BYTES) as usize;
        let has_same_checksums =
            self.checksums.get(first..first + payload.crcs.len()) == Some(&payload.crcs[..]);
        if payload.len() != expected || !has_same_checksums {
            reached!("copy.read_back_differs");
            return self.copy_failed(env, "the written data reads back differently".into());
        }
        self.next_read_back(env, offset + expected)
    }

    fn stage_sidecar(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let cluster = env.cx.cluster;
        let sealed = self.sealed;
        let script = &mut self.job.script;
        let sidecar =
            Sidecar { cluster, sealed, blocks: self.checksums.clone(), unsynced: None, journaled: false };
        sidecar.stage(script, self.job.volume, SyncMode::Sync);
        self.phase = Phase::StagingSidecar;
        self.run_script(env, None)
    }

    /// Continues once the copy is complete in staging. An old replica's disk operations must finish before
    /// its files are replaced.
    fn on_staged(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        env.store.volumes.charge_bytes(self.job.volume, self.sealed.length);
        let is_on_target = env.store.replicas.get(&chunk).is_some_and(|r| r.volume == self.job.volume);
        self.avoids_old |= env.store.is_on_hung_volume(chunk) && !is_on_target;
        if self.avoids_old {
            reached!("copy.avoids_hung_volume");
            self.keeps_old = true;
            return self.clear_target(env);
        }
        let is_elsewhere = |r: &Replica| r.volume != self.job.volume && r.stored() == Stored::Durable;
        if self.moves
            && env.store.replicas.has_intact(&self.sealed)
            && env.store.replicas.get(&chunk).is_some_and(is_elsewhere)
        {
            // The new files go to another volume, so the old replica can stay in service until they are
            // durable.
            reached!("copy.moves");
            self.keeps_old = true;
            if env.store.has_duplicate(self.job.volume, chunk) {
                return self.clear_target(env);
            }
            return self.install_files(env);
        }
        let old = env.store.replicas.get(&chunk).map(|r| r.version);
        self.phase = Phase::AwaitingStreamIdle;
        match old {
            Some(version) if !env.store.fence_in_memory(env.cx, chunk, version) => Some(Suspended),
            _ => self.retire_old_replica(env),
        }
    }

    fn retire_old_replica(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let Some(replica) = env.store.replicas.get_mut(&chunk) else {
            return self.quarantine_old_replica(env);
        };
        if !replica.is_quiesced() {
            invariant_violated!(env.cx.out, "{chunk} would be replaced while it is being written");
            return self.copy_failed(env, "the old replica is still being written".into());
        }
        replica.mark_being_replaced();
        let old = replica.volume;
        if !env.store.volumes[old].is_ready() {
            return self.quarantine_old_replica(env);
        }
        if replica.may_have_stray_sidecar() {
            self.phase = Phase::MovingSidecar { old };
            self.job.script = sidecar_steps(env.cx, env.store, chunk, old);
            return self.run_script(env, None);
        }
        if replica.unsealed.is_some() {
            return self.forget_old_replica(env, old);
        }
        self.quarantine_old_replica(env)
    }

    /// Has the journal forget an unsealed replica before its data file is moved. Recovery treats an
    /// acknowledged length without a file as damage, but simply quarantines a file without journal records.
    fn forget_old_replica(&mut self, env: &mut JobContext, old: u16) -> Option<Suspended> {
        if !env.store.volumes[old].is_ready() {
            return self.quarantine_old_replica(env);
        }
        self.phase = Phase::ForgettingOld;
        self.job.log_forget(env, old)
    }

    fn quarantine_old_replica(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        if let Some(old) = env.store.replicas.get(&chunk).map(|replica| replica.volume) {
            env.store.renew_generation(chunk);
            if env.store.volumes[old].is_ready() {
                reached!("copy.replaces_replica");
                self.job.script.append(quarantine_steps(env.cx, env.store, chunk, old));
            }
        }
        self.clear_target(env)
    }

    /// Runs the queued moves, and also quarantines a duplicate that was left on the target volume.
    fn clear_target(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let Job { chunk, volume, .. } = self.job;
        // The copy overwrites the file of a duplicate that the journal must forget first.
        if env.store.duplicate_records.get(&(volume, chunk)).is_some_and(|duplicate| !duplicate.forgets_first)
        {
            self.job.script.append(quarantine_steps(env.cx, env.store, chunk, volume));
        }
        self.phase = Phase::QuarantiningOld;
        self.run_script(env, None)
    }

    fn install_files(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let Job { chunk, volume, ref mut script, .. } = self.job;
        let cluster = env.cx.cluster;
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        let from = names::staged_data(volume, cluster, chunk);
        let to = names::data(volume, cluster, chunk);
        script.step(DiskRequest::Rename { from, to });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        let from = names::staged_meta(volume, cluster, chunk);
        let to = names::meta(volume, cluster, chunk);
        script.step(DiskRequest::Rename { from, to });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        self.phase = Phase::Finishing;
        self.run_script(env, None)
    }

    fn finish_copy(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let old = env.store.replicas.get(&chunk).map(|r| r.volume).filter(|old| *old != volume);
        if let Some(old) = old.filter(|old| env.store.volumes[*old].is_ready()) {
            if self.keeps_old {
                // Treat the old replica like a duplicate found at startup.
                let duplicate = env.store.replicas.require(env.cx, chunk)?.clone();
                env.quarantine.add_duplicate(env.cx, env.store, chunk, &duplicate);
            } else {
                env.store.forget_in_journal(env.cx, old, chunk);
            }
        }
        if self.keeps_old {
            env.store.report_replica_gone(env.cx, chunk, self.sealed.version, old);
            // Its stream may still have operations in flight, whose results are then ignored.
            env.store.replicas.remove(&chunk);
        }
        env.store.become_sealed(
            env.cx,
            volume,
            &self.sealed,
            core::mem::take(&mut self.checksums),
            Stored::Durable,
        );
        env.quarantine.release_duplicates(env.cx, env.store, chunk);
        report_copy(env, &self.sealed, None);
        None
    }

    /// Reports a failed copy. The job ends only after staging is cleaned up, because the chunk's next order
    /// may use the same file names.
    fn copy_failed(&mut self, env: &mut JobContext, error: String) -> Option<Suspended> {
        let Job { chunk, volume, .. } = self.job;
        env.cx.out.note(Level::Warn, format!("{chunk} could not be copied: {error}"));
        if matches!(self.phase, Phase::MovingSidecar { .. } | Phase::QuarantiningOld | Phase::Finishing) {
            reached!("copy.failed_late");
            env.store.report_replica_state(env.cx, chunk);
        }
        report_copy(env, &self.sealed, Some(error));
        let mut script = Script::default();
        script.step_if_present(DiskRequest::Remove(names::staged_data(volume, env.cx.cluster, chunk)));
        script.step_if_present(DiskRequest::Remove(names::staged_meta(volume, env.cx.cluster, chunk)));
        self.job.script = script;
        self.phase = Phase::Cleaning;
        self.run_script(env, None)
    }
}

fn volume_for_copy(env: &JobContext, wanted: VolumeId, length: u64) -> Option<u16> {
    let fits = |index: &u16| {
        env.store.volumes[*index].accepts_chunks() && env.store.available_bytes(env.cx, *index) > length
    };
    let wanted = env.store.volumes.volume_index(wanted).filter(fits);
    // Prefer disks: a memory volume is no substitute for the requested one.
    let rank = |index: &u16| (!env.cx.is_memory(*index), env.store.available_bytes(env.cx, *index));
    wanted.or_else(|| (0..env.cx.setup.volumes).filter(fits).max_by_key(rank))
}

fn report_copy(env: &mut JobContext, target: &SealedChunk, error: Option<String>) {
    env.cx.send_to_master(FromServer::CopyDone { target: *target, error });
}
