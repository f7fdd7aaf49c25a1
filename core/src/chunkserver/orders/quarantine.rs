//! Dropped and replaced replicas are renamed into `quarantine/`, and purged after a delay or as soon as the
//! space is needed.
//!
//! The sidecar is moved first, durably. A power loss after that leaves a data file without a sidecar, which
//! recovery quarantines too. In the other order, a sidecar without its data would look like damage. The delay
//! restarts with each process, so a file may stay longer than configured. Files that end in `.keep` are never
//! purged.

use alloc::format;
use alloc::vec::Vec;

use super::job::{Event, Job, Waits, Work};
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::Replica;
use crate::chunkserver::volume::names;
use crate::chunkserver::volume::script::Script;
use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use crate::id::{ChunkId, ChunkVersion, VolumeId};
use crate::machine::Level;
use crate::message::{DropReason, FromServer};
use crate::reached;
use crate::time::{Span, Time};

/// The maximum number of files purged in one step. It must cover everything that the master drops at once: if
/// purging fell behind, the quarantine would hold the space that was meant to be freed.
const PURGE_BATCH: usize = 512;
/// The delay before a postponed or failed purge is retried.
const PURGE_AGAIN: Span = Span::from_ms(1_000);

/// A quarantined file that awaits purging.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::chunkserver) struct Purge {
    pub(in crate::chunkserver) due: Time,
    pub(in crate::chunkserver) path: DiskPath,
    pub(in crate::chunkserver) bytes: u64,
}

/// A job that moves a replica to the quarantine.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Dropping {
    pub(in crate::chunkserver) job: Job,
    /// The highest version that may be dropped.
    version: ChunkVersion,
    reason: DropReason,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the stream's in-flight disk operations.
    Quieting,
    /// Waiting for the journal to forget an unsealed replica.
    Forgetting,
    /// Moving the files.
    Finishing,
}

impl Work for Dropping {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        match (self.phase, event) {
            (Phase::Quieting, _) => server.drop_quiet(self),
            (Phase::Forgetting, Event::Journalled) => {
                self.phase = Phase::Finishing;
                server.drop_script(self, None)
            }
            (_, Event::Disk { result }) => server.drop_script(self, Some(result)),
            _ => Some(Waits),
        }
    }

    fn is_quieting(&self) -> bool {
        self.phase == Phase::Quieting
    }

    fn is_moving(&self) -> bool {
        true
    }

    fn is_leaving(&self) -> bool {
        true
    }

    fn is_forgotten(&self, replica: &Replica) -> bool {
        self.phase != Phase::Quieting && replica.unsealed.is_some()
    }
}

impl Chunkserver {
    /// Returns the steps that move a chunk's files on `volume` to the quarantine.
    pub(in crate::chunkserver) fn quarantine_steps(
        &mut self,
        chunk: ChunkId,
        volume: u16,
        keep: bool,
    ) -> Script {
        let number = self.volume(volume).quarantine_number;
        self.volume_mut(volume).quarantine_number += 1;
        let cluster = self.cluster;
        let data = names::file_name(cluster, chunk);
        let meta = format!("{data}.meta");
        let mut script = Script::default();
        for (from, file) in
            [(names::meta(volume, cluster, chunk), meta), (names::data(volume, cluster, chunk), data)]
        {
            let to = names::quarantined(volume, &file, number, keep);
            script.attempt(DiskRequest::Rename { from, to });
            script.attempt(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "quarantine")));
        script
    }

    /// Schedules a purge if `request` moves a file to the quarantine. The delay thus starts with the move
    /// itself, however long that was held up.
    pub(in crate::chunkserver) fn schedule_purge(&mut self, request: &DiskRequest) {
        if let DiskRequest::Rename { to, .. } = request
            && names::is_purged(to)
        {
            let data = names::quarantined_chunk(to).filter(|(_, meta)| !meta);
            let bytes = data.and_then(|(chunk, _)| Some(self.replicas.get(&chunk)?.length)).unwrap_or(0);
            let due = self.purge_due();
            self.put_aside(Purge { due, path: to.clone(), bytes });
        }
    }

    /// Queues the purge of a file that is in the quarantine or is being moved there.
    pub(in crate::chunkserver) fn put_aside(&mut self, purge: Purge) {
        self.volume_mut(purge.path.volume).quarantined += purge.bytes;
        self.orders.purges.push_back(purge);
    }

    /// Makes all quarantined files due for purging now, because the space is needed.
    pub(in crate::chunkserver) fn empty_quarantine(&mut self) {
        let now = self.now;
        self.orders.purges.iter_mut().for_each(|purge| purge.due = now);
        self.purge();
    }

    /// Makes the just-dropped files of one chunk due for purging now.
    fn purge_now(&mut self, chunk: ChunkId) {
        let is_its = |purge: &Purge| names::quarantined_chunk(&purge.path).is_some_and(|(id, _)| id == chunk);
        // Both files are at or near the back of the queue.
        for _ in 0..2 {
            let Some(at) = self.orders.purges.iter().rposition(|purge| is_its(purge) && purge.due > self.now)
            else {
                return;
            };
            if let Some(purge) = self.orders.purges.remove(at) {
                self.orders.purges.push_front(Purge { due: self.now, ..purge });
            }
        }
    }

    /// Returns the purge time for a file that is quarantined now.
    pub(in crate::chunkserver) fn purge_due(&self) -> Time {
        self.now + crate::config::ms(self.setup.config.quarantine_ms)
    }

    pub(super) fn start_drop(
        &mut self,
        mut job: Job,
        version: ChunkVersion,
        volume: VolumeId,
        reason: DropReason,
    ) -> Option<Dropping> {
        let chunk = job.chunk;
        if reason == DropReason::Unknown {
            // Only masters of earlier releases send this reason, and they do so even when it is their own log
            // that is wrong.
            return self.drop_done(chunk, version, false);
        }
        let Some(replica) = self.replicas.get(&chunk) else {
            reached!("drop.absent");
            return self.drop_done(chunk, version, true);
        };
        job.volume = replica.volume;
        // Rule 14: the order names a version and a volume, and the replica may have advanced since.
        let here = self.volume(job.volume);
        let other = here.identity.volume != volume || replica.version > version;
        if !here.is_ready() || other {
            reached!("drop.refused");
            return self.drop_done(chunk, version, false);
        }
        let fence = replica.version;
        let mut drop = Dropping { job, version, reason, phase: Phase::Quieting };
        if self.stop_for_good(chunk, fence) {
            drop.on_event(self, Event::Quiet)?;
        } else {
            reached!("drop.waits_for_stream");
        }
        Some(drop)
    }

    fn drop_quiet(&mut self, drop: &mut Dropping) -> Option<Waits> {
        let (chunk, volume) = (drop.job.chunk, drop.job.volume);
        self.out.note(Level::Info, format!("dropping {chunk}: {:?}", drop.reason));
        self.renew(chunk);
        drop.job.script = self.quarantine_steps(chunk, volume, false);
        if self.replicas.get(&chunk).is_some_and(|replica| replica.unsealed.is_some()) {
            // Forget first: recovery treats an acknowledged length without a file as damage.
            drop.phase = Phase::Forgetting;
            return self.forget_first(volume, &drop.job);
        }
        drop.phase = Phase::Finishing;
        self.drop_script(drop, None)
    }

    fn drop_script(&mut self, drop: &mut Dropping, result: Option<DiskResult>) -> Option<Waits> {
        let (chunk, version) = (drop.job.chunk, drop.version);
        match self.run_script(&mut drop.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) => {
                self.replicas.remove(&chunk);
                self.openings.open.remove(&chunk);
                self.tables.forget(chunk);
                self.touch(chunk);
                self.forget_in_journal(drop.job.volume, chunk);
                if drop.reason == DropReason::SpaceNeeded {
                    self.purge_now(chunk);
                }
                self.drop_done(chunk, version, true)
            }
            Err(error) => {
                reached!("drop.failed");
                self.mark_damaged(chunk, &format!("it could not be moved to the quarantine: {error}"));
                self.drop_done(chunk, version, false)
            }
        }
    }

    /// Logs that a volume's journal forgets the job's chunk, and resumes the job once that is durable.
    pub(super) fn forget_first(&mut self, volume: u16, job: &Job) -> Option<Waits> {
        self.log(volume, alloc::vec![Record::Forget { chunk: job.chunk }], job.waiter(), true);
        Some(Waits)
    }

    /// Logs durably that a volume's journal forgets a chunk, without waiting for it.
    pub(in crate::chunkserver) fn forget_in_journal(&mut self, volume: u16, chunk: ChunkId) {
        self.log(volume, alloc::vec![Record::Forget { chunk }], Waiter::Nobody, true);
    }

    /// Responds to the master and ends the job.
    fn drop_done<T>(&mut self, chunk: ChunkId, version: ChunkVersion, dropped: bool) -> Option<T> {
        self.tell_master(FromServer::DropDone { chunk, version, dropped });
        None
    }

    /// Removes the quarantined files that are due, a bounded number at a time.
    pub(in crate::chunkserver) fn purge(&mut self) {
        let now = self.now;
        let mut due = Vec::new();
        while due.len() < PURGE_BATCH {
            let Some(purge) = self.orders.purges.pop_front_if(|purge| purge.due <= now) else { break };
            due.push(purge);
        }
        for Purge { path, bytes, .. } in due {
            let again = Purge { due: now + PURGE_AGAIN, path: path.clone(), bytes };
            let volume = self.volume(path.volume);
            if volume.is_starting() {
                reached!("quarantine.volume_starts");
                self.orders.purges.push_back(again);
                continue;
            }
            // Until the journal has durably forgotten the chunk, the quarantined sidecar is the only evidence
            // of the drop, and while files are being moved, the `Forget` is not even logged yet. If a new
            // replica has arrived since, it has its own sidecar, and may have a damage record that must stay.
            let is_moving = |chunk: ChunkId| self.orders.jobs.is_running(chunk);
            let needed = |chunk: ChunkId| {
                is_moving(chunk) || !(volume.journal.is_durable() || self.replicas.contains_key(&chunk))
            };
            let sidecar = names::quarantined_chunk(&path).filter(|(chunk, meta)| *meta && needed(*chunk));
            if let Some((chunk, _)) = sidecar {
                reached!("quarantine.sidecar_needed");
                if volume.journal.is_idle() && !volume.journal.has_pending() && !is_moving(chunk) {
                    self.forget_in_journal(path.volume, chunk);
                }
                self.orders.purges.push_back(again);
            } else if volume.is_ready() {
                reached!("quarantine.purged");
                self.out.disk(DiskRequest::Remove(path.clone()), Then::Purged { path, bytes });
            }
        }
    }

    /// Handles the result of a purge. A failed one is retried for as long as the volume is in service.
    pub(in crate::chunkserver) fn on_purged(&mut self, path: DiskPath, bytes: u64, result: &DiskResult) {
        // After a clock jump, the purge may be due before the file has been moved.
        let is_moving =
            || names::quarantined_chunk(&path).is_some_and(|(chunk, _)| self.orders.jobs.is_running(chunk));
        let is_left = result.as_ref().is_err_and(|error| *error != DiskError::NotFound || is_moving());
        if is_left && self.volume(path.volume).is_ready() {
            reached!("quarantine.not_purged");
            self.orders.purges.push_back(Purge { due: self.now + PURGE_AGAIN, path, bytes });
        } else {
            let volume = self.volume_mut(path.volume);
            volume.quarantined = volume.quarantined.saturating_sub(bytes);
        }
    }
}
