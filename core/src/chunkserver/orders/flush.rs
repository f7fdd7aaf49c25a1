//! Flushing: a chunk written under `async` is sealed in the page cache at once and made durable some seconds later, one
//! chunk at a time on each volume.
//!
//! Its first sidecar is provisional: it names the boot whose page cache holds what it describes. Order: chunk file synced →
//! final sidecar written, synced, renamed over the provisional one, directory synced. So a final sidecar never stands
//! beside bytes that a power cut can take. A crash before the rename leaves the provisional one: after the death of the
//! process its boot goes on, the page cache is there and the chunk is flushed again; after a power cut the boot is another
//! one, and recovery reads every byte before the replica counts.
//!
//! A replica that was taken for damaged while it was in the page cache only may be the last good one. A sync of it may have
//! failed, though, after which the kernel calls clean what the disk never got, and another sync would promise nothing. So
//! its bytes are read, verified and written again where they are, which makes them dirty anew, before they are synced. So is
//! whatever an earlier process of this boot left in the page cache: a sync of that may have failed, and the note of it been lost.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::Jobs;
use super::job::{Job, JobContext, JobEvent, Task, Waits, Work};
use crate::chunkserver::context::Context;
use crate::chunkserver::event::Waiter;
use crate::chunkserver::journal::Record;
use crate::chunkserver::quarantine::Quarantine;
use crate::chunkserver::replica::Stored;
use crate::chunkserver::replica::blocks::first_bad_block;
use crate::chunkserver::replica::sidecar::Sidecar;
use crate::chunkserver::store::Store;
use crate::chunkserver::volume::{data_of, names};
use crate::disk::{DiskRequest, DiskResult};
use crate::id::{ChunkId, ChunkVersion};
use crate::limits::FILE_PIECE;
use crate::machine::Level;
use crate::message::{ReplicaState, SealedChunk, ToServer};
use crate::payload::MAX_PAYLOAD;
use crate::reached;
use crate::time::Span;

/// When a chunk is looked at again whose flush was put off.
const AGAIN: Span = Span::from_ms(1_000);
const AGAIN_IF_DAMAGED: Span = Span::from_ms(10_000);

/// A sealed replica that is being made durable.
#[derive(Clone, Debug, Hash)]
pub(super) struct Flushing {
    pub(super) job: Job,
    sealed: SealedChunk,
    /// Block checksums, from the provisional sidecar.
    table: Vec<u32>,
    /// Every byte was read and written again.
    verified: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Hash)]
enum Phase {
    /// The provisional sidecar is being read,
    Reading,
    /// a doubtful chunk file read
    ReadingAgain { offset: u64 },
    /// and written again, up to here,
    WritingAgain { offset: u64 },
    /// the chunk file synced,
    Syncing,
    /// the final sidecar put in its place.
    Finishing,
}

impl Work for Flushing {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Waits> {
        let JobEvent::Disk { result } = event else { return Some(Waits) };
        match self.phase {
            Phase::Reading => self.flush_data(env, result),
            Phase::ReadingAgain { offset } => self.flush_write_again(env, offset, result),
            Phase::WritingAgain { offset } => match result {
                Ok(_) => self.flush_read_again(env, offset),
                Err(error) => flush_put_off(env, &self.job, &error.to_string()),
            },
            Phase::Syncing => match result {
                Ok(_) => self.flush_sidecar(env),
                Err(error) => {
                    // The page cache may call clean what the disk never got: no read can tell.
                    reached!("flush.sync_failed");
                    env.store.mark_damaged(
                        env.cx,
                        self.job.chunk,
                        &format!("its bytes can't be synced: {error}"),
                    );
                    end_flush(env, &self.job, false)
                }
            },
            Phase::Finishing => self.flush_script(env, Some(result)),
        }
    }
}

impl Jobs {
    /// Whatever is due.
    pub(in crate::chunkserver) fn flush_due(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
    ) {
        let now = cx.now;
        for index in 0..cx.setup.volumes {
            while store.volumes[index].is_ready()
                && let Some(chunk) = store.flushers[index].start(now)
            {
                self.start_flush(cx, store, quarantine, index, chunk);
            }
        }
    }

    fn start_flush(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
        chunk: ChunkId,
    ) {
        let replica = store.replicas.get(&chunk).filter(|r| r.volume == index && r.stored.is_flushed_alone());
        let Some(replica) = replica.filter(|r| r.unsealed.is_none()) else {
            // It was dropped or replaced meanwhile.
            return store.flushers[index].end(None);
        };
        if store.locks.is_locked(chunk) {
            let again = cx.now + AGAIN;
            return store.flushers[index].end(Some(again));
        }
        let (version, length, crc) = (replica.version, replica.length, replica.crc);
        let base = ChunkVersion(version.0.saturating_sub(1));
        // The second half of the seal that the master ordered.
        let sealed = SealedChunk { chunk, version, length, crc };
        let path = names::meta(index, cx.cluster, chunk);
        self.start_job(cx, store, quarantine, chunk, ToServer::Seal { base, sealed }, |env, mut job| {
            job.volume = index;
            job.job_disk(env, DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD })?;
            let (table, phase) = (Vec::new(), Phase::Reading);
            Some(Task::Flushing(Flushing { job, sealed, table, verified: false, phase }))
        });
    }
}

impl Flushing {
    /// Takes the checksums from the provisional sidecar, then syncs the bytes.
    fn flush_data(&mut self, env: &mut JobContext, result: DiskResult) -> Option<Waits> {
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error) => return flush_put_off(env, &self.job, &error.to_string()),
        };
        let replica = env.store.replicas.get(&self.job.chunk);
        match Sidecar::decode(&payload.bytes) {
            Ok(sidecar) if replica.is_some_and(|r| r.is_described_by(&sidecar)) => {
                self.table = sidecar.blocks
            }
            _ => {
                env.store.mark_damaged(env.cx, self.job.chunk, "its sidecar is damaged");
                return end_flush(env, &self.job, false);
            }
        }
        let inherited = replica.is_some_and(|r| r.stored == Stored::Inherited);
        if inherited {
            reached!("flush.inherited");
        }
        if inherited || replica.is_some_and(|r| r.state == ReplicaState::Damaged) {
            return self.flush_read_again(env, 0);
        }
        self.flush_sync(env)
    }

    /// Reads the next piece of a doubtful replica; behind the last one everything is synced.
    fn flush_read_again(&mut self, env: &mut JobContext, offset: u64) -> Option<Waits> {
        let Job { chunk, volume, .. } = self.job;
        let length = env.store.replicas.get(&chunk)?.length;
        let path = names::data(volume, env.cx.cluster, chunk);
        if offset < length {
            self.phase = Phase::ReadingAgain { offset };
            let length = FILE_PIECE.min((length - offset) as u32);
            return self.job.job_disk(env, DiskRequest::Read { path, offset, length });
        }
        if self.verified {
            return self.flush_sync(env);
        }
        // A cut may be lost like any other change.
        self.verified = true;
        self.phase = Phase::WritingAgain { offset };
        self.job.job_disk(env, DiskRequest::Truncate { path, length })
    }

    fn flush_write_again(&mut self, env: &mut JobContext, offset: u64, result: DiskResult) -> Option<Waits> {
        let Job { chunk, volume, .. } = self.job;
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error) => return flush_put_off(env, &self.job, &error.to_string()),
        };
        let expected = u64::from(FILE_PIECE).min(env.store.replicas.get(&chunk)?.length - offset);
        if first_bad_block(&payload, expected, &self.table).is_some() {
            // It was taken for damaged, and is; or nobody knew.
            env.store.mark_damaged(
                env.cx,
                chunk,
                &format!("a block after offset {offset} fails its checksum"),
            );
            return end_flush(env, &self.job, false);
        }
        self.phase = Phase::WritingAgain { offset: offset + expected };
        let path = names::data(volume, env.cx.cluster, chunk);
        let data = alloc::vec![payload.bytes];
        self.job.job_disk(env, DiskRequest::Write { path, offset, data, create: false })
    }

    fn flush_sync(&mut self, env: &mut JobContext) -> Option<Waits> {
        self.phase = Phase::Syncing;
        let Job { chunk, volume, .. } = self.job;
        self.job.job_disk(env, DiskRequest::Sync(names::data(volume, env.cx.cluster, chunk)))
    }

    fn flush_sidecar(&mut self, env: &mut JobContext) -> Option<Waits> {
        let Flushing { job: Job { chunk, volume, ref mut script, .. }, sealed, .. } = *self;
        let (cluster, blocks) = (env.cx.cluster, core::mem::take(&mut self.table));
        let new =
            Sidecar { cluster, sealed, blocks, unsynced: None, journaled: false }.stage(script, volume, true);
        script.step(DiskRequest::Rename { from: new, to: names::meta(volume, cluster, chunk) });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        self.phase = Phase::Finishing;
        self.flush_script(env, None)
    }

    fn flush_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Waits> {
        let chunk = self.job.chunk;
        match self.job.run_script(env, result) {
            Ok(false) => Some(Waits),
            Ok(true) => {
                let (mut damaged, mut was_logged) = (false, false);
                if let Some(replica) = env.store.replicas.get_mut(&chunk) {
                    replica.stored = Stored::Durable;
                    damaged = replica.state == ReplicaState::Damaged;
                    was_logged = replica.logged.take().is_some();
                }
                if was_logged {
                    env.store.log(
                        env.cx,
                        self.job.volume,
                        alloc::vec![Record::Forget { chunk }],
                        Waiter::Nobody,
                        false,
                    );
                }
                env.cx.counters.flushed += 1;
                // Some file systems leave a name that is being replaced out of their lists.
                env.store.changes.touch(chunk);
                if self.verified && damaged {
                    reached!("flush.written_again");
                    env.store.take_back(env.cx, chunk);
                    env.store.tell_changed(env.cx, chunk);
                }
                end_flush(env, &self.job, false)
            }
            Err(error) => flush_put_off(env, &self.job, &error.to_string()),
        }
    }
}

/// Bytes that were synced stay so: only the rest is done again.
fn flush_put_off(env: &mut JobContext, job: &Job, why: &str) -> Option<Waits> {
    reached!("flush.put_off");
    env.cx.out.note(Level::Warn, format!("{} can't be made durable yet: {why}", job.chunk));
    end_flush(env, job, true)
}

/// Always ends the job.
fn end_flush(env: &mut JobContext, job: &Job, again: bool) -> Option<Waits> {
    let sealed = env.store.replicas.get(&job.chunk).is_some_and(|r| r.state == ReplicaState::Sealed);
    // One that was found damaged can only count again once it is durable.
    let again = again.then_some(env.cx.now + if sealed { AGAIN } else { AGAIN_IF_DAMAGED });
    env.store.flushers[job.volume].end(again);
    None
}
