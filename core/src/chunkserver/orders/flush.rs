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

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::job::{Event, Job, Task, Waits, Work};
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::replica::Stored;
use crate::chunkserver::replica::read::first_bad_block;
use crate::chunkserver::replica::sidecar::Sidecar;
use crate::chunkserver::volume::{data_of, names};
use crate::config::ms;
use crate::disk::{DiskRequest, DiskResult};
use crate::id::{BootId, ChunkId, ChunkVersion};
use crate::limits::FILE_PIECE;
use crate::machine::Level;
use crate::message::{ReplicaState, SealedChunk, ToServer};
use crate::payload::MAX_PAYLOAD;
use crate::reached;
use crate::time::{Span, Time};

/// The minimum cost of a chunk in bytes, so that tiny chunks cannot make the queue long.
const COST_MIN: u64 = 1024 * 1024;
/// The delay before a postponed flush is retried.
const AGAIN: Span = Span::from_ms(1_000);
const AGAIN_IF_DAMAGED: Span = Span::from_ms(10_000);

#[derive(Clone, Copy, Debug, Hash)]
struct Waiting {
    due: Time,
    chunk: ChunkId,
    cost: u64,
}

/// The flush queue of one volume.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Flusher {
    queue: VecDeque<Waiting>,
    under_way: Option<Waiting>,
    /// The total cost of the queued and in-flight chunks.
    cost: u64,
}

impl Flusher {
    fn push(&mut self, waiting: Waiting) {
        self.cost += waiting.cost;
        self.queue.push_back(waiting);
    }

    /// Returns when the next flush may start.
    pub(in crate::chunkserver) fn wake(&self) -> Option<Time> {
        self.queue.front().filter(|_| self.under_way.is_none()).map(|waiting| waiting.due)
    }

    fn start(&mut self, now: Time) -> Option<ChunkId> {
        if self.wake().is_none_or(|due| due > now) {
            return None;
        }
        self.under_way = self.queue.pop_front();
        self.under_way.map(|waiting| waiting.chunk)
    }

    fn has(&self, chunk: ChunkId) -> bool {
        self.queue.iter().chain(&self.under_way).any(|waiting| waiting.chunk == chunk)
    }

    /// Ends the in-flight flush. If `again` is set, queues it for a retry at that time.
    fn end(&mut self, again: Option<Time>) {
        let Some(waiting) = self.under_way.take() else { return };
        match again {
            Some(due) => self.queue.push_back(Waiting { due, ..waiting }),
            None => self.cost -= waiting.cost,
        }
    }

    /// Returns the number of bytes awaiting a flush, with tiny chunks rounded up.
    pub(in crate::chunkserver) fn cost(&self) -> u64 {
        self.cost
    }
}

/// A job that makes a sealed replica durable.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Flushing {
    pub(in crate::chunkserver) job: Job,
    sealed: SealedChunk,
    /// Block checksums, from the provisional sidecar.
    table: Vec<u32>,
    /// Whether every byte was read, verified and rewritten.
    verified: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Hash)]
enum Phase {
    /// Reading the provisional sidecar.
    Reading,
    /// Reading a piece of a chunk file whose earlier sync may have failed.
    ReadingAgain { offset: u64 },
    /// Rewriting that piece, which ends at `offset`.
    WritingAgain { offset: u64 },
    /// Syncing the chunk file.
    Syncing,
    /// Installing the final sidecar.
    Finishing,
}

impl Work for Flushing {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        let Event::Disk { result } = event else { return Some(Waits) };
        match self.phase {
            Phase::Reading => server.flush_data(self, result),
            Phase::ReadingAgain { offset } => server.flush_write_again(self, offset, result),
            Phase::WritingAgain { offset } => match result {
                Ok(_) => server.flush_read_again(self, offset),
                Err(error) => server.flush_put_off(&self.job, &error.to_string()),
            },
            Phase::Syncing => match result {
                Ok(_) => server.flush_sidecar(self),
                Err(error) => {
                    // Pages that never reached the disk may now be marked clean, and no read can detect that.
                    reached!("flush.sync_failed");
                    server.mark_damaged(self.job.chunk, &format!("its bytes can't be synced: {error}"));
                    server.end_flush(&self.job, false)
                }
            },
            Phase::Finishing => server.flush_script(self, Some(result)),
        }
    }
}

fn cost_of(length: u64) -> u64 {
    length.max(COST_MIN)
}

impl Chunkserver {
    /// Returns whether a chunk of this length may be sealed in the page cache. The limit bounds the data that
    /// recovery must verify after a power loss.
    pub(super) fn may_flush_later(&self, volume: u16, length: u64) -> bool {
        let config = &self.setup.config;
        let waits = self.volume(volume).flusher.cost();
        if waits.saturating_add(cost_of(length)) > config.lazy_sync_bytes {
            reached!("flush.full");
            return false;
        }
        config.lazy_sync_ms > 0
    }

    /// Returns the durability of a replica found at startup, given the boot in its sidecar.
    pub(in crate::chunkserver) fn stored(&self, unsynced: Option<BootId>) -> Stored {
        match unsynced {
            Some(boot) if boot == self.setup.boot => Stored::Inherited,
            Some(_) => Stored::Recovered,
            None => Stored::Durable,
        }
    }

    /// Queues a flush if the replica is sealed only in the page cache, or was recovered with a provisional
    /// sidecar.
    pub(in crate::chunkserver) fn flush_later(&mut self, chunk: ChunkId) {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.stored.is_flushed_alone()) else { return };
        let due = self.now + ms(self.setup.config.lazy_sync_ms);
        let (volume, cost) = (replica.volume, cost_of(replica.length));
        let flusher = &mut self.volume_mut(volume).flusher;
        if !flusher.has(chunk) {
            flusher.push(Waiting { due, chunk, cost });
        }
    }

    /// Returns when the next flush may start. No flush starts while a volume is still recovering: that volume
    /// may hold a better replica, in which case the one being flushed would be quarantined and the resulting
    /// error attributed to the better one.
    pub(in crate::chunkserver) fn flush_wake(&self) -> Option<Time> {
        if !self.has_recovered() {
            return None;
        }
        let volumes = self.volumes.iter().filter(|volume| volume.is_ready());
        volumes.filter_map(|volume| volume.flusher.wake()).min()
    }

    /// Starts the flushes that are due.
    pub(in crate::chunkserver) fn flush_due(&mut self) {
        let now = self.now;
        if self.flush_wake().is_none_or(|due| due > now) {
            return;
        }
        for index in 0..self.setup.volumes {
            while self.volume(index).is_ready()
                && let Some(chunk) = self.volume_mut(index).flusher.start(now)
            {
                self.start_flush(index, chunk);
            }
        }
    }

    fn start_flush(&mut self, index: u16, chunk: ChunkId) {
        let replica = self.replicas.get(&chunk).filter(|r| r.volume == index && r.stored.is_flushed_alone());
        let Some(replica) = replica.filter(|r| r.unsealed.is_none()) else {
            // The replica was dropped or replaced in the meantime.
            return self.volume_mut(index).flusher.end(None);
        };
        if self.orders.jobs.is_running(chunk) {
            let again = self.now + AGAIN;
            return self.volume_mut(index).flusher.end(Some(again));
        }
        let (version, length, crc) = (replica.version, replica.length, replica.crc);
        let base = ChunkVersion(version.0.saturating_sub(1));
        // A flush is the second half of the master's seal order.
        let sealed = SealedChunk { chunk, version, length, crc };
        let path = names::meta(index, self.cluster, chunk);
        self.start_job(chunk, ToServer::Seal { base, sealed }, |server, mut job| {
            job.volume = index;
            server.job_disk(&job, DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD })?;
            let (table, phase) = (Vec::new(), Phase::Reading);
            Some(Task::Flushing(Flushing { job, sealed, table, verified: false, phase }))
        });
    }

    /// Takes the checksums from the provisional sidecar, then syncs the bytes.
    fn flush_data(&mut self, flush: &mut Flushing, result: DiskResult) -> Option<Waits> {
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error) => return self.flush_put_off(&flush.job, &error.to_string()),
        };
        let replica = self.replicas.get(&flush.job.chunk);
        match Sidecar::decode(&payload.bytes) {
            Ok(sidecar) if replica.is_some_and(|r| r.is_described_by(&sidecar)) => {
                flush.table = sidecar.blocks
            }
            _ => {
                self.mark_damaged(flush.job.chunk, "its sidecar is damaged");
                return self.end_flush(&flush.job, false);
            }
        }
        let inherited = replica.is_some_and(|r| r.stored == Stored::Inherited);
        if inherited {
            reached!("flush.inherited");
        }
        if inherited || replica.is_some_and(|r| r.state == ReplicaState::Damaged) {
            return self.flush_read_again(flush, 0);
        }
        self.flush_sync(flush)
    }

    /// Reads the next piece of a replica that must be rewritten. After the last piece, truncates and syncs
    /// the file.
    fn flush_read_again(&mut self, flush: &mut Flushing, offset: u64) -> Option<Waits> {
        let Job { chunk, volume, .. } = flush.job;
        let length = self.replicas.get(&chunk)?.length;
        let path = names::data(volume, self.cluster, chunk);
        if offset < length {
            flush.phase = Phase::ReadingAgain { offset };
            let length = FILE_PIECE.min((length - offset) as u32);
            return self.job_disk(&flush.job, DiskRequest::Read { path, offset, length });
        }
        if flush.verified {
            return self.flush_sync(flush);
        }
        // The truncation may have been lost like any other write.
        flush.verified = true;
        flush.phase = Phase::WritingAgain { offset };
        self.job_disk(&flush.job, DiskRequest::Truncate { path, length })
    }

    fn flush_write_again(&mut self, flush: &mut Flushing, offset: u64, result: DiskResult) -> Option<Waits> {
        let Job { chunk, volume, .. } = flush.job;
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error) => return self.flush_put_off(&flush.job, &error.to_string()),
        };
        let expected = u64::from(FILE_PIECE).min(self.replicas.get(&chunk)?.length - offset);
        if first_bad_block(&payload, expected, &flush.table).is_some() {
            // The replica is corrupt, whether or not it was marked as damaged before.
            self.mark_damaged(chunk, &format!("a block after offset {offset} fails its checksum"));
            return self.end_flush(&flush.job, false);
        }
        flush.phase = Phase::WritingAgain { offset: offset + expected };
        let path = names::data(volume, self.cluster, chunk);
        let data = alloc::vec![payload.bytes];
        self.job_disk(&flush.job, DiskRequest::Write { path, offset, data, create: false })
    }

    fn flush_sync(&mut self, flush: &mut Flushing) -> Option<Waits> {
        flush.phase = Phase::Syncing;
        let Job { chunk, volume, .. } = flush.job;
        self.job_disk(&flush.job, DiskRequest::Sync(names::data(volume, self.cluster, chunk)))
    }

    fn flush_sidecar(&mut self, flush: &mut Flushing) -> Option<Waits> {
        let Flushing { job: Job { chunk, volume, ref mut script, .. }, sealed, .. } = *flush;
        let (cluster, blocks) = (self.cluster, core::mem::take(&mut flush.table));
        let new =
            Sidecar { cluster, sealed, blocks, unsynced: None, journaled: false }.stage(script, volume, true);
        script.step(DiskRequest::Rename { from: new, to: names::meta(volume, cluster, chunk) });
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        flush.phase = Phase::Finishing;
        self.flush_script(flush, None)
    }

    fn flush_script(&mut self, flush: &mut Flushing, result: Option<DiskResult>) -> Option<Waits> {
        let chunk = flush.job.chunk;
        match self.run_script(&mut flush.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) => {
                let (mut damaged, mut was_logged) = (false, false);
                if let Some(replica) = self.replicas.get_mut(&chunk) {
                    replica.stored = Stored::Durable;
                    damaged = replica.state == ReplicaState::Damaged;
                    was_logged = replica.logged.take().is_some();
                }
                if was_logged {
                    self.log(flush.job.volume, alloc::vec![Record::Forget { chunk }], Waiter::Nobody, false);
                }
                self.upkeep.flushed += 1;
                // Some file systems omit a name from a directory listing while it is being replaced.
                self.touch(chunk);
                if flush.verified && damaged {
                    reached!("flush.written_again");
                    self.take_back(chunk);
                    self.tell_changed(chunk);
                }
                self.end_flush(&flush.job, false)
            }
            Err(error) => self.flush_put_off(&flush.job, &error.to_string()),
        }
    }

    /// Postpones a flush after a disk error. Data that was synced stays durable.
    fn flush_put_off(&mut self, job: &Job, why: &str) -> Option<Waits> {
        reached!("flush.put_off");
        self.out.note(Level::Warn, format!("{} can't be made durable yet: {why}", job.chunk));
        self.end_flush(job, true)
    }

    /// Ends the job, and queues a retry if `again` is set.
    fn end_flush(&mut self, job: &Job, again: bool) -> Option<Waits> {
        let sealed = self.replicas.get(&job.chunk).is_some_and(|r| r.state == ReplicaState::Sealed);
        // A damaged replica is retried too, because it can return to service only once it is durable.
        let again = again.then_some(self.now + if sealed { AGAIN } else { AGAIN_IF_DAMAGED });
        self.volume_mut(job.volume).flusher.end(again);
        None
    }
}
