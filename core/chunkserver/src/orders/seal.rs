//! Sealing (chunk protocol, rules 8 and 9): makes an unsealed replica immutable.
//!
//! With `sync` durability the order is: data synced → sidecar written, synced and renamed into place,
//! directory synced → surplus bytes truncated and synced → the journal forgets the replica. The sidecar's
//! rename is the commit point. Until it is durable, the replica is the unsealed one that voted, and nothing
//! has been truncated. Afterwards the replica is sealed, and recovery truncates what the sidecar does not
//! cover.
//!
//! With `async` durability the same steps run without syncs, the sidecar is provisional, and a later flush
//! makes both files durable. A replica whose data is in the journal is also sealed without syncing its files,
//! and the journal forgets it once a volume sync has made them durable.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

use super::job::{Job, JobContext, JobEvent, JobKind, Suspended};
use crate::event::Waiter;
use crate::journal::Record;
use crate::out::SyncMode;
use crate::replica::Stored;
use crate::replica::records::Logged;
use crate::replica::sidecar::{Sidecar, whole_crc};
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult, PREALLOCATED_FROM};
use cairn_core_types::id::{ChunkId, ChunkVersion};
use cairn_core_types::invariant_violated;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ReplicaState, SealedChunk};
use cairn_core_types::payload::BLOCK_BYTES;
use cairn_core_types::reached;

/// A job that seals a replica.
#[derive(Clone, Debug, Hash)]
pub(super) struct Sealing {
    pub(super) job: Job,
    sealed: SealedChunk,
    /// The replica is sealed in the page cache and flushed later.
    lazy: bool,
    /// The journal holds the replica's data and seal until its files are durable.
    logged: bool,
    /// Block checksums of the sidecar.
    checksums: Vec<u32>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the stream's in-flight disk operations.
    AwaitingStreamIdle,
    /// Syncing the chunk file, if needed.
    Syncing,
    /// Reading the block that the seal truncates, to compute its checksum.
    ReadingTruncatedBlock,
    /// Writing the sidecar and truncating the file.
    Finishing,
    /// Journaling the seal of a replica whose data is in the journal.
    Logging,
}

impl JobKind for Sealing {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let sealed = self.sealed;
        if env.store.replicas.require(env.cx, chunk)?.state() == ReplicaState::Damaged {
            return None;
        }
        match (self.phase, event) {
            (Phase::AwaitingStreamIdle, _) => self.sync_data(env),
            (Phase::ReadingTruncatedBlock, JobEvent::Disk { result }) => match read_payload(result) {
                Ok(payload) if payload.len() == sealed.length % BLOCK_BYTES => {
                    self.write_sidecar(env, Some(payload.crc()))
                }
                Ok(_) => {
                    reached!("seal.file_cut_short");
                    seal_failed(env, chunk, "its file is shorter than the acknowledged length")
                }
                Err(DiskError::NotFound) => seal_file_gone(env, chunk),
                Err(error) => postpone_seal(env, chunk, &error.to_string()),
            },
            (Phase::Logging, JobEvent::Journaled) => self.finish_seal(env),
            (_, JobEvent::Disk { result }) => self.run_script(env, Some(result)),
            _ => Some(Suspended),
        }
    }

    fn awaits_stream_idle(&self) -> bool {
        self.phase == Phase::AwaitingStreamIdle
    }
}

impl Sealing {
    pub(super) fn start_seal(
        env: &mut JobContext,
        mut job: Job,
        base: ChunkVersion,
        sealed: SealedChunk,
    ) -> Option<Sealing> {
        let chunk = sealed.chunk;
        let Some(replica) = env.store.replicas.get(&chunk) else {
            reached!("seal.absent");
            env.store.report_replica_gone(env.cx, chunk, sealed.version, None);
            return None;
        };
        job.volume = replica.volume;
        let fence = replica.unsealed.as_ref().and_then(|unsealed| unsealed.fence);
        let unsealed_at_base = replica.unsealed.is_some() && replica.version == base;
        if !unsealed_at_base
            || fence.is_some_and(|f| f > base)
            || replica.state() == ReplicaState::Damaged
            || !env.store.volumes[job.volume].is_ready()
        {
            // The replica is already sealed (perhaps differently), newer than the order, or unusable. The
            // report says which.
            reached!("seal.not_at_base");
            env.store.report_replica_state(env.cx, chunk);
            return None;
        }
        let mut seal = Sealing {
            job,
            sealed,
            lazy: false,
            logged: false,
            checksums: Vec::new(),
            phase: Phase::AwaitingStreamIdle,
        };
        if env.store.fence_in_memory(env.cx, chunk, base) {
            seal.on_event(env, JobEvent::StreamIdle)?;
        } else {
            reached!("seal.waits_for_stream");
        }
        Some(seal)
    }

    fn sync_data(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let length = self.sealed.length;
        self.phase = Phase::Syncing;
        // Data acknowledged with `sync` durability is already durable, so another sync would only add a
        // chance to fail.
        let is_async = env.store.replicas.is_async(chunk);
        self.lazy = is_async
            && (env.store.replicas.is_inherited(chunk) || env.store.may_flush_later(env.cx, volume, length));
        if length == 0 {
            // The replica may have been fenced before its file was created.
            reached!("seal.empty");
            self.job.create_empty_file(env, if self.lazy { SyncMode::NoSync } else { SyncMode::Sync });
        }
        self.logged = env.store.replicas.is_fully_journaled(chunk, length);
        if !self.logged {
            self.job.write_back_replica(env);
        }
        if !self.job.sync_written_data(env) && is_async && !self.lazy {
            self.job.script.step(DiskRequest::Sync(names::data(volume, env.cx.cluster, chunk)));
        }
        self.run_script(env, None)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let is_syncing = self.phase == Phase::Syncing;
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) if is_syncing => self.on_data_synced(env),
            Ok(true) if self.logged => {
                self.phase = Phase::Logging;
                let records = alloc::vec![Record::Sealed { sealed: self.sealed }];
                env.store.log(env.cx, volume, records, self.job.waiter(), SyncMode::Sync);
                Some(Suspended)
            }
            Ok(true) => self.finish_seal(env),
            // A retry would fail again, and the running job would keep every block report from checking the
            // file.
            Err(DiskError::NotFound)
                if self.job.script.is_running_on(&names::data(volume, env.cx.cluster, chunk)) =>
            {
                seal_file_gone(env, chunk)
            }
            Err(error) if is_syncing && !self.lazy && env.store.replicas.is_async(chunk) => {
                reached!("seal.sync_failed");
                seal_failed(env, chunk, &format!("its bytes can't be synced: {error}"))
            }
            Err(error) => {
                self.shorten_to_sealed_length(env);
                postpone_seal(env, chunk, &error.to_string())
            }
        }
    }

    /// Shortens the replica after a failed seal. The sidecar may be in place and the file truncated, so bytes
    /// beyond the sealed length may be gone.
    fn shorten_to_sealed_length(&mut self, env: &mut JobContext) {
        if self.phase != Phase::Finishing {
            return;
        }
        let Some(replica) = env.store.replicas.require_mut(env.cx, self.job.chunk) else { return };
        replica.length = self.sealed.length;
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.crcs = core::mem::take(&mut self.checksums);
        }
    }

    /// Continues after any required sync by comparing the replica with the sealed length.
    fn on_data_synced(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let sealed = self.sealed;
        if !self.logged {
            env.store.replicas.on_replica_written_back(chunk);
        }
        // The sidecar is about to supersede these records, so nothing waits for them. They are logged in case
        // writing the sidecar fails.
        let records = env.store.end_stream(env.cx, chunk);
        env.store.log(env.cx, volume, records, Waiter::None, SyncMode::NoSync);
        let replica = env.store.replicas.require(env.cx, chunk)?;
        if replica.length < sealed.length {
            reached!("seal.short_replica");
            env.store.mark_too_short(env.cx, chunk, sealed.length);
            return None;
        }
        if replica.length > sealed.length && !sealed.length.is_multiple_of(BLOCK_BYTES) {
            reached!("seal.cut_in_block");
            let path = names::data(volume, env.cx.cluster, chunk);
            let offset = sealed.length / BLOCK_BYTES * BLOCK_BYTES;
            let length = (sealed.length - offset) as u32;
            self.phase = Phase::ReadingTruncatedBlock;
            return self.job.start_disk_op(env, DiskRequest::Read { path, offset, length });
        }
        self.write_sidecar(env, None)
    }

    fn write_sidecar(&mut self, env: &mut JobContext, last_block_crc: Option<u32>) -> Option<Suspended> {
        let Sealing { job: Job { chunk, volume, ref mut script, .. }, sealed, lazy, logged, .. } = *self;
        let is_synced = !lazy && !logged;
        let mut blocks = env.store.replicas.require_unsealed(env.cx, chunk)?.crcs.clone();
        match last_block_crc {
            Some(crc) => {
                blocks.truncate((sealed.length / BLOCK_BYTES) as usize);
                blocks.push(crc);
            }
            None => blocks.truncate(sealed.length.div_ceil(BLOCK_BYTES) as usize),
        }
        if whole_crc(&blocks, sealed.length) != Some(sealed.crc) {
            reached!("seal.other_bytes");
            return seal_failed(env, chunk, "its data does not match the sealed checksum");
        }
        env.store.replicas.require_unsealed_mut(env.cx, chunk)?.may_have_sidecar = true;
        let cluster = env.cx.cluster;
        let unsynced = (!is_synced).then_some(env.cx.setup.boot);
        let sidecar = Sidecar { cluster, sealed, blocks, unsynced, journaled: logged };
        let path = names::data(volume, cluster, chunk);
        if logged {
            // Write the sidecar in place: the journal can restore a torn one.
            let path = names::meta(volume, cluster, chunk);
            let data = alloc::vec![Bytes::from(sidecar.encode())];
            script.step(DiskRequest::Write { path, offset: 0, data, create: true });
            if env.store.replicas.require_unsealed(env.cx, chunk)?.has_surplus
                || sealed.length > PREALLOCATED_FROM
            {
                script.step(DiskRequest::Truncate {
                    path: names::data(volume, cluster, chunk),
                    length: sealed.length,
                });
            }
            self.checksums = sidecar.blocks;
            self.phase = Phase::Finishing;
            return self.run_script(env, None);
        }
        let staged = sidecar.stage(script, volume, if is_synced { SyncMode::Sync } else { SyncMode::NoSync });
        script.step(DiskRequest::Rename { from: staged, to: names::meta(volume, cluster, chunk) });
        if is_synced {
            script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        script.step(DiskRequest::Truncate { path: path.clone(), length: sealed.length });
        if is_synced {
            script.step(DiskRequest::Sync(path));
        }
        self.checksums = sidecar.blocks;
        self.phase = Phase::Finishing;
        self.run_script(env, None)
    }

    fn finish_seal(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let replica = env.store.replicas.require(env.cx, chunk)?;
        if replica.length < self.sealed.length || replica.has_stream() {
            invariant_violated!(env.cx.out, "{chunk} would be sealed while it is too short or still open");
            return None;
        }
        let may_be_unsynced = self.logged && replica.stored() == Stored::Cached;
        let stored = if self.lazy && env.store.replicas.is_inherited(chunk) {
            Stored::Inherited
        } else if self.lazy || may_be_unsynced {
            Stored::Cached
        } else if self.logged {
            Stored::Logged
        } else {
            Stored::Durable
        };
        let mut records = if self.logged { replica.snapshot(chunk) } else { Vec::new() };
        env.store.become_sealed(env.cx, volume, &self.sealed, core::mem::take(&mut self.checksums), stored);
        if self.logged {
            records.push(Record::Sealed { sealed: self.sealed });
            reached!("seal.journaled");
            if let Some(replica) = env.store.replicas.get_mut(&chunk) {
                replica.logged = Some(Box::new(Logged::Sealed(records)));
            }
            env.store.write_back_later(env.cx, volume, chunk, 0);
            return None;
        }
        // No sync is needed: the sidecar already supersedes the journal's records of the unsealed replica.
        env.store.log(env.cx, volume, alloc::vec![Record::Forget { chunk }], Waiter::None, SyncMode::NoSync);
        None
    }
}

fn seal_failed(env: &mut JobContext, chunk: ChunkId, reason: &str) -> Option<Suspended> {
    env.store.mark_damaged(env.cx, chunk, reason);
    None
}

/// Marks the replica as damaged because its file was removed from outside while the server was running.
fn seal_file_gone(env: &mut JobContext, chunk: ChunkId) -> Option<Suspended> {
    reached!("seal.file_gone");
    seal_failed(env, chunk, "its file is gone")
}

/// Abandons the seal after a disk error. The acknowledged data is unaffected, so the replica stays fenced and
/// the master repeats the order. Unacknowledged data may be lost and is discarded.
fn postpone_seal(env: &mut JobContext, chunk: ChunkId, reason: &str) -> Option<Suspended> {
    reached!("seal.put_off");
    if let Some(stream) = env.store.replicas.get_mut(&chunk).and_then(|r| r.stream())
        && !stream.queue.is_empty()
    {
        reached!("seal.lets_go");
        stream.queue.clear();
    }
    env.store.end_stream(env.cx, chunk);
    if let Some(replica) = env.store.replicas.get_mut(&chunk).filter(|r| r.logged.is_some()) {
        // After a failed sync, a later volume sync would find no dirty pages and falsely succeed.
        replica.mark_cached();
    }
    env.cx.out.note(Level::Warn, format!("{chunk} can't be sealed yet: {reason}"));
    None
}
