//! Jobs: operations on one chunk that take several disk operations. Each chunk runs one job at a time, and
//! further orders for it are queued.
//!
//! This module has what all kinds of jobs share. If a volume fails during a job, the job's order is
//! restarted. It then finds the volume or the replica unusable and responds accordingly.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::{Deref, DerefMut};

use super::complete::Completing;
use super::copy::{Copying, Origin};
use super::derive::{Sum, Trying};
use super::fence::{Fencing, Granted};
use super::flush::Flushing;
use super::pull::Pull;
use super::quarantine::Dropping;
use super::seal::Sealing;
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::Waiter;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::Replica;
use crate::chunkserver::volume::script::Script;
use crate::disk::{DiskError, DiskRequest, DiskResult};
use crate::id::ChunkId;
use crate::machine::Level;
use crate::message::{FromServer, ToServer};
use crate::time::Time;

/// The maximum number of queued orders per chunk. Further orders are dropped, and the master repeats those
/// that it still needs.
const WAITING_MAX: usize = 16;

/// The state common to all kinds of jobs.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Job {
    pub(in crate::chunkserver) id: u64,
    pub(in crate::chunkserver) chunk: ChunkId,
    /// Kept to restart the job if the volume fails, and to ignore duplicates of the order.
    order: ToServer,
    /// The index of the volume that the job works on.
    pub(in crate::chunkserver) volume: u16,
    pub(in crate::chunkserver) script: Script,
}

impl Job {
    /// Returns a journal waiter that resumes this job.
    pub(in crate::chunkserver) fn waiter(&self) -> Waiter {
        Waiter::Job { chunk: self.chunk, job: self.id }
    }
}

/// An event that resumes a job.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) enum Event {
    Quiet,
    Journalled,
    Disk {
        result: DiskResult,
    },
    /// A fetch made progress, or one of its sources failed.
    Pull,
}

/// Signals that a job is waiting for an event. A step returns `None` instead when the job ends.
pub(in crate::chunkserver) struct Waits;

/// The behavior of one kind of job.
pub(in crate::chunkserver) trait Work {
    /// Runs the next step.
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits>;

    /// Returns whether the job is waiting for the chunk's stream to become idle.
    fn is_quieting(&self) -> bool {
        false
    }

    /// Returns the deadline if the job is waiting for committed data from the pipeline.
    fn follows_until(&self) -> Option<Time> {
        None
    }

    /// Returns the job's active fetches from other servers.
    fn pulls(&mut self) -> &mut [Pull] {
        &mut []
    }

    /// Returns the size of the copy that the job is writing to its volume.
    fn copied_bytes(&self) -> u64 {
        0
    }

    /// Returns whether the replica's files are being replaced or moved to the quarantine.
    fn is_moving(&self) -> bool {
        false
    }

    /// Returns whether the replica is being dropped, and so must no longer be relied on.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Returns whether the journal has forgotten the replica or is about to.
    fn is_forgotten(&self, _replica: &Replica) -> bool {
        false
    }

    /// Returns whether the job is waiting for the journal of the replica's current volume, which may differ
    /// from the job's.
    fn is_releasing(&self) -> bool {
        false
    }
}

macro_rules! tasks {
    ($($task:ident),*) => {
        /// A job together with the state of its kind.
        #[derive(Clone, Debug, Hash)]
        pub(in crate::chunkserver) enum Task {
            $($task($task)),*
        }

        impl Task {
            pub(in crate::chunkserver) fn job(&self) -> &Job {
                match self {
                    $(Task::$task(task) => &task.job),*
                }
            }
        }

        impl Deref for Task {
            type Target = dyn Work;

            fn deref(&self) -> &Self::Target {
                match self {
                    $(Task::$task(task) => task),*
                }
            }
        }

        impl DerefMut for Task {
            fn deref_mut(&mut self) -> &mut Self::Target {
                match self {
                    $(Task::$task(task) => task),*
                }
            }
        }
    };
}

tasks!(Fencing, Completing, Sealing, Copying, Dropping, Flushing, Trying);

/// The running job and the queued orders of each chunk.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Jobs {
    /// `None` while the job's event is being handled.
    running: BTreeMap<ChunkId, Option<Task>>,
    waiting: BTreeMap<ChunkId, VecDeque<ToServer>>,
    /// The id of the most recent job.
    last: u64,
}

/// Omits the id counter, which does not affect behavior.
impl Hash for Jobs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.running, &self.waiting).hash(state);
    }
}

impl Jobs {
    pub(in crate::chunkserver) fn is_running(&self, chunk: ChunkId) -> bool {
        self.running.contains_key(&chunk)
    }

    pub(in crate::chunkserver) fn len(&self) -> usize {
        self.running.len()
    }

    fn iter(&self) -> impl Iterator<Item = &Task> {
        self.running.values().flatten()
    }

    pub(in crate::chunkserver) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.running.values_mut().flatten()
    }

    /// Returns the chunk's job, unless its event is being handled.
    pub(in crate::chunkserver) fn get(&self, chunk: ChunkId) -> Option<&Task> {
        self.running.get(&chunk)?.as_ref()
    }

    pub(in crate::chunkserver) fn get_mut(&mut self, chunk: ChunkId) -> Option<&mut Task> {
        self.running.get_mut(&chunk)?.as_mut()
    }

    /// Returns whether the chunk's fence job is waiting for committed data from the pipeline.
    pub(in crate::chunkserver) fn follows(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|task| task.follows_until().is_some())
    }

    /// Returns the chunks whose wait for committed data has timed out.
    pub(super) fn followers(&self, now: Time) -> Vec<ChunkId> {
        let is_over = |task: &&Task| task.follows_until().is_some_and(|until| until <= now);
        self.iter().filter(is_over).map(|task| task.job().chunk).collect()
    }

    /// Returns the total size of the copies being written to a volume.
    pub(in crate::chunkserver) fn copying_to(&self, volume: u16) -> u64 {
        let copies = self.iter().filter(|task| task.job().volume == volume);
        copies.map(|task| task.copied_bytes()).fold(0, u64::saturating_add)
    }

    /// Returns whether a drop of the chunk's replica is running or queued.
    pub(in crate::chunkserver) fn is_leaving(&self, chunk: ChunkId) -> bool {
        let drops = |order: &ToServer| matches!(order, ToServer::Drop { .. });
        self.get(chunk).is_some_and(|task| task.is_leaving())
            || self.waiting.get(&chunk).is_some_and(|orders| orders.iter().any(drops))
    }
}

/// Returns the chunk that an order applies to.
fn subject(order: &ToServer) -> Option<ChunkId> {
    match order {
        ToServer::Fence { chunk, .. } | ToServer::Complete { chunk, .. } | ToServer::Drop { chunk, .. } => {
            Some(*chunk)
        }
        ToServer::Seal { sealed, .. }
        | ToServer::Copy { sealed, .. }
        | ToServer::Derive { sealed, .. }
        | ToServer::Try { sealed, .. } => Some(sealed.chunk),
        _ => None,
    }
}

impl Chunkserver {
    /// Starts an order, or queues it if a job for its chunk is running.
    pub(in crate::chunkserver) fn on_order(&mut self, order: ToServer) {
        let Some(chunk) = subject(&order) else { return };
        if !self.orders.jobs.is_running(chunk) {
            return self.start_order(chunk, order);
        }
        let same = self.orders.jobs.get(chunk).is_some_and(|task| task.job().order == order);
        let waiting = self.orders.jobs.waiting.entry(chunk).or_default();
        if same || waiting.contains(&order) {
            return;
        }
        if matches!(
            order,
            ToServer::Copy { .. }
                | ToServer::Complete { .. }
                | ToServer::Derive { .. }
                | ToServer::Try { .. }
        ) {
            // Keep only the newest order of this kind. Tokens expire in the queue, so if it never drained,
            // every order would fail.
            waiting.retain(|older| core::mem::discriminant(older) != core::mem::discriminant(&order));
        }
        if waiting.len() < WAITING_MAX {
            waiting.push_back(order);
        } else if let ToServer::Drop { chunk, version, .. } = order {
            // The master does not count the replica until it gets a response.
            self.tell_master(FromServer::DropDone { chunk, version, dropped: false });
        }
    }

    /// Starts the job for an order.
    fn start_order(&mut self, chunk: ChunkId, order: ToServer) {
        self.start_job(chunk, order.clone(), |server, job| match order {
            ToServer::Fence { version, incarnation, durability, awaits, .. } => {
                let granted = Granted { chunk, version, incarnation };
                server.start_fence(job, granted, durability, awaits).map(Task::Fencing)
            }
            ToServer::Complete { version, incarnation, length, crc, sources, tokens, marks, .. } => {
                let granted = Granted { chunk, version, incarnation };
                server
                    .start_complete(job, granted, length, crc, ((sources, tokens), marks))
                    .map(Task::Completing)
            }
            ToServer::Seal { base, sealed } => server.start_seal(job, base, sealed).map(Task::Sealing),
            ToServer::Copy { sealed, sources, tokens, volume, moves } => server
                .start_copy(job, sealed, Origin::Replicas(sources, tokens), (volume, moves))
                .map(Task::Copying),
            ToServer::Derive { sealed, is_new, terms, trailer, volume } => {
                let sum = Sum::new(&server.setup.config, terms, sealed.length, trailer);
                server
                    .start_copy(job, sealed, Origin::Sum { sum, is_new }, (volume, false))
                    .map(Task::Copying)
            }
            ToServer::Try { group, sealed, terms } => {
                server.start_trial(job, group, sealed, terms).map(Task::Trying)
            }
            ToServer::Drop { version, volume, reason, .. } => {
                server.start_drop(job, version, volume, reason).map(Task::Dropping)
            }
            _ => None,
        });
    }

    /// Creates a job. `start` runs its first step.
    pub(super) fn start_job(
        &mut self,
        chunk: ChunkId,
        order: ToServer,
        start: impl FnOnce(&mut Chunkserver, Job) -> Option<Task>,
    ) {
        self.orders.jobs.last += 1;
        let job =
            Job { id: self.orders.jobs.last, chunk, order, volume: u16::MAX, script: Script::default() };
        self.orders.jobs.running.insert(chunk, None);
        let task = start(self, job);
        self.put_back(chunk, task);
    }

    /// Resumes the chunk's job with an event. Events of earlier jobs are ignored.
    pub(in crate::chunkserver) fn on_job_event(&mut self, chunk: ChunkId, id: u64, event: Event) {
        let Some(slot) = self.orders.jobs.running.get_mut(&chunk) else { return };
        let Some(mut task) = slot.take_if(|task| task.job().id == id) else { return };
        let waits = task.on_event(self, event);
        self.put_back(chunk, waits.map(|Waits| task));
    }

    fn put_back(&mut self, chunk: ChunkId, task: Option<Task>) {
        if task.is_some() {
            self.orders.jobs.running.insert(chunk, task);
            return;
        }
        self.orders.jobs.running.remove(&chunk);
        let Some(waiting) = self.orders.jobs.waiting.get_mut(&chunk) else { return };
        let next = waiting.pop_front();
        if waiting.is_empty() {
            self.orders.jobs.waiting.remove(&chunk);
        }
        if let Some(order) = next {
            self.start_order(chunk, order);
        }
    }

    /// Resumes a job that was waiting for the chunk's stream to become idle.
    pub(in crate::chunkserver) fn on_quiet(&mut self, chunk: ChunkId) {
        if let Some(task) = self.orders.jobs.get(chunk).filter(|task| task.is_quieting()) {
            self.on_job_event(chunk, task.job().id, Event::Quiet);
        }
    }

    /// Restarts the chunk's order if its job depends on the failed `volume`.
    pub(in crate::chunkserver) fn abort_job_on(&mut self, chunk: ChunkId, volume: u16) {
        let waits = |task: &&Task| task.job().volume == volume || task.is_releasing();
        if let Some(task) = self.orders.jobs.get(chunk).filter(waits) {
            self.start_order(chunk, task.job().order.clone());
        }
    }

    /// Restarts all jobs on a failed volume, including those without a replica on it (copies, tombstones).
    pub(in crate::chunkserver) fn abort_jobs_of_volume(&mut self, volume: u16) {
        let jobs = self.orders.jobs.iter().map(Task::job).filter(|job| job.volume == volume);
        let chunks: Vec<ChunkId> = jobs.map(|job| job.chunk).collect();
        for chunk in chunks {
            self.abort_job_on(chunk, volume);
        }
    }

    /// Starts a disk operation, for which the job then waits.
    pub(super) fn job_disk(&mut self, job: &Job, request: DiskRequest) -> Option<Waits> {
        self.out.disk(request, Then::Job { chunk: job.chunk, job: job.id });
        Some(Waits)
    }

    /// Checks `result` and starts the next step of the job's script. Returns `Ok(true)` when the script is
    /// finished.
    pub(super) fn run_script(
        &mut self,
        job: &mut Job,
        result: Option<DiskResult>,
    ) -> Result<bool, DiskError> {
        if let Some(Err(error)) = result.map(|result| job.script.check(&result)) {
            // A failed sync may leave pages marked clean, so that no later sync writes them. The journal must
            // keep the data.
            self.doubt(job.volume, job.chunk, &alloc::format!("{error}"));
            return Err(error);
        }
        let Some(request) = job.script.next() else { return Ok(true) };
        self.schedule_purge(&request);
        self.job_disk(job, request);
        Ok(false)
    }

    /// Logs a job's disk error that is not reported in any other way.
    pub(super) fn note_job_error(&mut self, job: &Job, what: &str, error: &DiskError) {
        self.out.note(Level::Warn, alloc::format!("{}: {what}: {error}", job.chunk));
    }
}
