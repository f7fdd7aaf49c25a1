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

/// Each chunk counts at least so much, so that tiny ones don't make the queue long.
const COST_MIN: u64 = 1024 * 1024;
/// When a chunk is looked at again whose flush was put off.
const AGAIN: Span = Span::from_ms(1_000);
const AGAIN_IF_DAMAGED: Span = Span::from_ms(10_000);

#[derive(Clone, Copy, Debug, Hash)]
struct Waiting {
    due: Time,
    chunk: ChunkId,
    cost: u64,
}

/// One volume's chunks that wait to be made durable.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Flusher {
    queue: VecDeque<Waiting>,
    under_way: Option<Waiting>,
    /// Of all that wait or are under way.
    cost: u64,
}

impl Flusher {
    fn push(&mut self, waiting: Waiting) {
        self.cost += waiting.cost;
        self.queue.push_back(waiting);
    }

    /// When the next one may start.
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

    /// What was under way is done with, or is looked at again at `again`.
    fn end(&mut self, again: Option<Time>) {
        let Some(waiting) = self.under_way.take() else { return };
        match again {
            Some(due) => self.queue.push_back(Waiting { due, ..waiting }),
            None => self.cost -= waiting.cost,
        }
    }

    /// Bytes that wait, tiny chunks counting more than they have.
    pub(in crate::chunkserver) fn cost(&self) -> u64 {
        self.cost
    }
}

/// A sealed replica that is being made durable.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Flushing {
    pub(in crate::chunkserver) job: Job,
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
                    // The page cache may call clean what the disk never got: no read can tell.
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
    /// Whether a chunk of this length may be sealed in the page cache: what a power cut would leave to be read stays bounded.
    pub(super) fn may_flush_later(&self, volume: u16, length: u64) -> bool {
        let config = &self.setup.config;
        let waits = self.volume(volume).flusher.cost();
        if waits.saturating_add(cost_of(length)) > config.lazy_sync_bytes {
            reached!("flush.full");
            return false;
        }
        config.lazy_sync_ms > 0
    }

    /// How files are kept that a start found, and whose sidecar says this.
    pub(in crate::chunkserver) fn stored(&self, unsynced: Option<BootId>) -> Stored {
        match unsynced {
            Some(boot) if boot == self.setup.boot => Stored::Inherited,
            Some(_) => Stored::Recovered,
            None => Stored::Durable,
        }
    }

    /// The replica is sealed in the page cache, or came back from a power cut: its files are made durable later.
    pub(in crate::chunkserver) fn flush_later(&mut self, chunk: ChunkId) {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.stored.is_flushed_alone()) else { return };
        let due = self.now + ms(self.setup.config.lazy_sync_ms);
        let (volume, cost) = (replica.volume, cost_of(replica.length));
        let flusher = &mut self.volume_mut(volume).flusher;
        if !flusher.has(chunk) {
            flusher.push(Waiting { due, chunk, cost });
        }
    }

    /// When the next chunk may be made durable. Not while a volume is still being looked at, where a better replica may be: the
    /// one under way would be put aside, and the error laid to the other's charge.
    pub(in crate::chunkserver) fn flush_wake(&self) -> Option<Time> {
        if !self.has_recovered() {
            return None;
        }
        let volumes = self.volumes.iter().filter(|volume| volume.is_ready());
        volumes.filter_map(|volume| volume.flusher.wake()).min()
    }

    /// Whatever is due.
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
            // It was dropped or replaced meanwhile.
            return self.volume_mut(index).flusher.end(None);
        };
        if self.orders.jobs.is_running(chunk) {
            let again = self.now + AGAIN;
            return self.volume_mut(index).flusher.end(Some(again));
        }
        let (version, length, crc) = (replica.version, replica.length, replica.crc);
        let base = ChunkVersion(version.0.saturating_sub(1));
        // The second half of the seal that the master ordered.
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

    /// Reads the next piece of a doubtful replica; behind the last one everything is synced.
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
        // A cut may be lost like any other change.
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
            // It was taken for damaged, and is; or nobody knew.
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
                // Some file systems leave a name that is being replaced out of their lists.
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

    /// Bytes that were synced stay so: only the rest is done again.
    fn flush_put_off(&mut self, job: &Job, why: &str) -> Option<Waits> {
        reached!("flush.put_off");
        self.out.note(Level::Warn, format!("{} can't be made durable yet: {why}", job.chunk));
        self.end_flush(job, true)
    }

    /// Always ends the job.
    fn end_flush(&mut self, job: &Job, again: bool) -> Option<Waits> {
        let sealed = self.replicas.get(&job.chunk).is_some_and(|r| r.state == ReplicaState::Sealed);
        // One that was found damaged can only count again once it is durable.
        let again = again.then_some(self.now + if sealed { AGAIN } else { AGAIN_IF_DAMAGED });
        self.volume_mut(job.volume).flusher.end(again);
        None
    }
}
