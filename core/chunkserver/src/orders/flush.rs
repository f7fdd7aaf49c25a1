//! Flushing: a chunk written with `async` durability is sealed in the page cache at once and made durable a
//! few seconds later, one chunk at a time on each volume.
//!
//! Its first sidecar is provisional and names the boot whose page cache holds the data. The flush syncs the
//! chunk file, writes and syncs the final sidecar, renames it over the provisional one, and syncs the
//! directory. A final sidecar therefore never describes data that a power loss could destroy. A crash before
//! the rename leaves the provisional sidecar. If only the process died, the page cache is intact and the
//! chunk is flushed again. After a power loss the boot differs, and recovery verifies every byte before it
//! accepts the replica.
//!
//! A replica that was marked damaged while it was only in the page cache may be the last good one. But after
//! a failed sync, the kernel marks pages as clean although they never reached the disk, so another sync would
//! guarantee nothing. The flush therefore reads, verifies and rewrites the data in place, which dirties the
//! pages again, before it syncs. It does the same for data that an earlier process of this boot left in the
//! page cache, because a sync of it may have failed without a surviving record.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::Jobs;
use super::job::{Job, JobContext, JobEvent, JobKind, Suspended, Task};
use crate::out::SyncMode;
use crate::replica::blocks::first_bad_block;
use crate::replica::sidecar::Sidecar;
use crate::replica::{Replica, Stored};
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ChunkVersion};
use cairn_core_types::limits::SCAN_READ_BYTES;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ReplicaState, SealedChunk, ToServer};
use cairn_core_types::payload::MAX_PAYLOAD;
use cairn_core_types::reached;
use cairn_core_types::time::Span;

/// The delay before a postponed flush is retried.
const RETRY_INTERVAL: Span = Span::from_ms(1_000);
const DAMAGED_RETRY_INTERVAL: Span = Span::from_ms(10_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterFlush {
    Retry,
    Done,
}

/// A job that makes a sealed replica durable.
#[derive(Clone, Debug, Hash)]
pub(super) struct Flushing {
    pub(super) job: Job,
    sealed: SealedChunk,
    /// Block checksums, from the provisional sidecar.
    checksums: Vec<u32>,
    /// Whether every byte was read, verified and rewritten.
    is_rewritten: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Hash)]
enum Phase {
    /// Reading the provisional sidecar.
    ReadingSidecar,
    /// Reading a piece of a chunk file whose earlier sync may have failed.
    ReadingData { offset: u64 },
    /// Rewriting that piece, which ends at `offset`.
    RewritingData { offset: u64 },
    /// Syncing the chunk file.
    Syncing,
    /// Installing the final sidecar.
    Finishing,
}

impl JobKind for Flushing {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        let JobEvent::Disk { result } = event else { return Some(Suspended) };
        match self.phase {
            Phase::ReadingSidecar => self.on_sidecar_read(env, result),
            Phase::ReadingData { offset } => self.verify_and_rewrite(env, offset, result),
            Phase::RewritingData { offset } => match result {
                Ok(_) => self.read_for_rewrite(env, offset),
                Err(error) => postpone_flush(env, &self.job, &error.to_string()),
            },
            Phase::Syncing => match result {
                Ok(_) => self.replace_sidecar(env),
                Err(error) => {
                    // Pages that never reached the disk may now be marked clean, and no read can detect that.
                    reached!("flush.sync_failed");
                    env.store.mark_damaged(
                        env.cx,
                        self.job.chunk,
                        &format!("its bytes can't be synced: {error}"),
                    );
                    end_flush(env, &self.job, AfterFlush::Done)
                }
            },
            Phase::Finishing => self.run_script(env, Some(result)),
        }
    }
}

impl Jobs {
    /// Starts the flushes that are due.
    pub(crate) fn flush_due(&mut self, env: &mut JobContext) {
        let now = env.cx.now;
        for index in 0..env.cx.setup.volumes {
            while env.store.volumes[index].is_ready()
                && let Some(chunk) = env.store.flushers[index].start(now)
            {
                self.start_flush(env, index, chunk);
            }
        }
    }

    fn start_flush(&mut self, env: &mut JobContext, index: u16, chunk: ChunkId) {
        let replica =
            env.store.replicas.get(&chunk).filter(|r| r.volume == index && r.stored().needs_own_flush());
        let Some(replica) = replica.filter(|r| r.unsealed.is_none()) else {
            // The replica was dropped or replaced in the meantime.
            return env.store.flushers[index].end(None);
        };
        if env.store.locks.is_locked(chunk) {
            let retry = env.cx.now + RETRY_INTERVAL;
            return env.store.flushers[index].end(Some(retry));
        }
        let Replica { version, length, crc, .. } = *replica;
        let base = ChunkVersion(version.0.saturating_sub(1));
        // A flush is the second half of the master's seal order.
        let sealed = SealedChunk { chunk, version, length, crc };
        let path = names::meta(index, env.cx.cluster, chunk);
        self.start_job(env, chunk, ToServer::Seal { base, sealed }, |env, mut job| {
            job.volume = index;
            job.start_disk_op(env, DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD })?;
            Some(Task::Flushing(Flushing {
                job,
                sealed,
                checksums: Vec::new(),
                is_rewritten: false,
                phase: Phase::ReadingSidecar,
            }))
        });
    }
}

impl Flushing {
    /// Takes the checksums from the provisional sidecar, then syncs the bytes.
    fn on_sidecar_read(&mut self, env: &mut JobContext, result: DiskResult) -> Option<Suspended> {
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => return postpone_flush(env, &self.job, &error.to_string()),
        };
        let replica = env.store.replicas.get(&self.job.chunk);
        match Sidecar::decode(&payload.bytes) {
            Ok(sidecar) if replica.is_some_and(|r| r.is_described_by(&sidecar)) => {
                self.checksums = sidecar.blocks
            }
            _ => {
                env.store.mark_damaged(env.cx, self.job.chunk, "its sidecar is damaged");
                return end_flush(env, &self.job, AfterFlush::Done);
            }
        }
        let inherited = replica.is_some_and(|r| r.stored() == Stored::Inherited);
        if inherited {
            reached!("flush.inherited");
        }
        if inherited || replica.is_some_and(|r| r.state() == ReplicaState::Damaged) {
            return self.read_for_rewrite(env, 0);
        }
        self.sync_data(env)
    }

    /// Reads the next piece of a replica that must be rewritten. After the last piece, truncates and syncs
    /// the file.
    fn read_for_rewrite(&mut self, env: &mut JobContext, offset: u64) -> Option<Suspended> {
        let Job { chunk, volume, .. } = self.job;
        let length = env.store.replicas.require(env.cx, chunk)?.length;
        let path = names::data(volume, env.cx.cluster, chunk);
        if offset < length {
            self.phase = Phase::ReadingData { offset };
            let length = SCAN_READ_BYTES.get().min((length - offset) as u32);
            return self.job.start_disk_op(env, DiskRequest::Read { path, offset, length });
        }
        if self.is_rewritten {
            return self.sync_data(env);
        }
        // The truncation may have been lost like any other write.
        self.is_rewritten = true;
        self.phase = Phase::RewritingData { offset };
        self.job.start_disk_op(env, DiskRequest::Truncate { path, length })
    }

    fn verify_and_rewrite(
        &mut self,
        env: &mut JobContext,
        offset: u64,
        result: DiskResult,
    ) -> Option<Suspended> {
        let Job { chunk, volume, .. } = self.job;
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => return postpone_flush(env, &self.job, &error.to_string()),
        };
        let expected =
            u64::from(SCAN_READ_BYTES.get()).min(env.store.replicas.require(env.cx, chunk)?.length - offset);
        if first_bad_block(&payload, expected, &self.checksums).is_some() {
            // The replica is corrupt, whether or not it was marked as damaged before.
            env.store.mark_damaged(
                env.cx,
                chunk,
                &format!("a block after offset {offset} fails its checksum"),
            );
            return end_flush(env, &self.job, AfterFlush::Done);
        }
        self.phase = Phase::RewritingData { offset: offset + expected };
        let path = names::data(volume, env.cx.cluster, chunk);
        let data = alloc::vec![payload.bytes];
        self.job.start_disk_op(env, DiskRequest::Write { path, offset, data, create: false })
    }

    fn sync_data(&mut self, env: &mut JobContext) -> Option<Suspended> {
        self.phase = Phase::Syncing;
        let Job { chunk, volume, .. } = self.job;
        self.job.start_disk_op(env, DiskRequest::Sync(names::data(volume, env.cx.cluster, chunk)))
    }

    fn replace_sidecar(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let Flushing { job: Job { chunk, volume, ref mut script, .. }, sealed, .. } = *self;
        let cluster = env.cx.cluster;
        let blocks = core::mem::take(&mut self.checksums);
        let staged = Sidecar { cluster, sealed, blocks, unsynced: None, journaled: false }.stage(
            script,
            volume,
            SyncMode::Sync,
        );
        script.step(DiskRequest::Rename { from: staged, to: names::meta(volume, cluster, chunk) });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        self.phase = Phase::Finishing;
        self.run_script(env, None)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        let chunk = self.job.chunk;
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) => {
                let replica = env.store.replicas.require_mut(env.cx, chunk)?;
                let damaged = replica.state() == ReplicaState::Damaged;
                let was_logged = replica.logged.is_some();
                if let Err(violation) = replica.mark_durable(chunk) {
                    env.cx.report_violation(violation);
                    return end_flush(env, &self.job, AfterFlush::Done);
                }
                if was_logged {
                    env.store.forget_journaled_data(env.cx, self.job.volume, chunk, SyncMode::NoSync);
                }
                env.cx.counters.flushed += 1;
                // Some file systems omit a name from a directory listing while it is being replaced.
                env.store.changes.touch(chunk);
                if self.is_rewritten && damaged {
                    reached!("flush.written_again");
                    env.store.reinstate(env.cx, chunk);
                    env.store.report_replica_state(env.cx, chunk);
                }
                end_flush(env, &self.job, AfterFlush::Done)
            }
            Err(error) => postpone_flush(env, &self.job, &error.to_string()),
        }
    }
}

/// Postpones a flush after a disk error. Data that was synced stays durable.
fn postpone_flush(env: &mut JobContext, job: &Job, reason: &str) -> Option<Suspended> {
    reached!("flush.put_off");
    env.cx.out.note(Level::Warn, format!("{} can't be made durable yet: {reason}", job.chunk));
    end_flush(env, job, AfterFlush::Retry)
}

/// Ends the job, and queues a retry if `next` is `Retry`.
fn end_flush(env: &mut JobContext, job: &Job, next: AfterFlush) -> Option<Suspended> {
    let sealed = env.store.replicas.get(&job.chunk).is_some_and(|r| r.state() == ReplicaState::Sealed);
    // A damaged replica is retried too, because it can return to service only once it is durable.
    let delay = if sealed { RETRY_INTERVAL } else { DAMAGED_RETRY_INTERVAL };
    env.store.flushers[job.volume].end((next == AfterFlush::Retry).then_some(env.cx.now + delay));
    None
}
