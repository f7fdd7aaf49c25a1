//! What takes several disk operations about one chunk: one job at a time for each chunk, further orders wait in line.
//!
//! Each kind of job has a state of its own, in the file of its mechanism; here is what they have in common. When the volume
//! fails under a job, its order is simply looked at again: it then finds the volume or the replica unusable and answers
//! accordingly.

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

/// Orders that wait behind one chunk's job; more are dropped, the master repeats what it still wants.
const WAITING_MAX: usize = 16;

/// What all kinds of jobs have.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Job {
    pub(in crate::chunkserver) id: u64,
    pub(in crate::chunkserver) chunk: ChunkId,
    /// Looked at again when the volume fails; the same order is not taken twice.
    order: ToServer,
    /// The volume that it works on.
    pub(in crate::chunkserver) volume: u16,
    pub(in crate::chunkserver) script: Script,
}

impl Job {
    /// For the journal: the job goes on when it has what was logged.
    pub(in crate::chunkserver) fn waiter(&self) -> Waiter {
        Waiter::Job { chunk: self.chunk, job: self.id }
    }
}

/// What a job waited for.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) enum Event {
    Quiet,
    Journalled,
    Disk {
        result: DiskResult,
    },
    /// The pull got on, or a source failed.
    Pull,
}

/// The job has started something and goes on when that has happened. Steps return `None` where the job ends.
pub(in crate::chunkserver) struct Waits;

/// What a kind of job does, and what it tells others about itself.
pub(in crate::chunkserver) trait Work {
    /// Takes the next step.
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits>;

    /// Whether operations of the chunk's stream have to end first.
    fn is_quieting(&self) -> bool {
        false
    }

    /// Until when it waits for what is on its way down the pipeline, if it does.
    fn follows_until(&self) -> Option<Time> {
        None
    }

    /// The bytes that come from other servers now.
    fn pulls(&mut self) -> &mut [Pull] {
        &mut []
    }

    /// Bytes of a copy that is on its way to the job's volume.
    fn copied_bytes(&self) -> u64 {
        0
    }

    /// Whether the files of the replica are being replaced or moved away.
    fn is_moving(&self) -> bool {
        false
    }

    /// Whether the replica is to be dropped: nobody may count on it any more.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Whether the journal has nothing to say about the replica any more, or is about to forget it.
    fn is_forgotten(&self, _replica: &Replica) -> bool {
        false
    }

    /// Whether it waits for the journal of the volume that has the replica now, which need not be the job's.
    fn is_releasing(&self) -> bool {
        false
    }
}

macro_rules! tasks {
    ($($task:ident),*) => {
        /// A job with its own state.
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

/// All jobs.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Jobs {
    /// `None` while the job's event is being handled.
    running: BTreeMap<ChunkId, Option<Task>>,
    waiting: BTreeMap<ChunkId, VecDeque<ToServer>>,
    /// The number of the last one.
    last: u64,
}

/// What the next one is called decides nothing.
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

    /// The chunk's job, unless its event is being handled.
    pub(in crate::chunkserver) fn get(&self, chunk: ChunkId) -> Option<&Task> {
        self.running.get(&chunk)?.as_ref()
    }

    pub(in crate::chunkserver) fn get_mut(&mut self, chunk: ChunkId) -> Option<&mut Task> {
        self.running.get_mut(&chunk)?.as_mut()
    }

    /// Whether a chunk's fence waits for what is still to come.
    pub(in crate::chunkserver) fn follows(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|task| task.follows_until().is_some())
    }

    /// Chunks whose job has waited for long enough for what is on its way to them.
    pub(super) fn followers(&self, now: Time) -> Vec<ChunkId> {
        let is_over = |task: &&Task| task.follows_until().is_some_and(|until| until <= now);
        self.iter().filter(is_over).map(|task| task.job().chunk).collect()
    }

    /// Bytes of the copies that are on their way to a volume.
    pub(in crate::chunkserver) fn copying_to(&self, volume: u16) -> u64 {
        let copies = self.iter().filter(|task| task.job().volume == volume);
        copies.map(|task| task.copied_bytes()).fold(0, u64::saturating_add)
    }

    /// Whether the replica of a chunk is to be dropped, now or when its turn comes.
    pub(in crate::chunkserver) fn is_leaving(&self, chunk: ChunkId) -> bool {
        let drops = |order: &ToServer| matches!(order, ToServer::Drop { .. });
        self.get(chunk).is_some_and(|task| task.is_leaving())
            || self.waiting.get(&chunk).is_some_and(|orders| orders.iter().any(drops))
    }
}

/// The chunk that an order is about.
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
    /// An order about one chunk.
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
            // Tokens run out while they wait: in a queue that is never empty every order would fail.
            waiting.retain(|older| core::mem::discriminant(older) != core::mem::discriminant(&order));
        }
        if waiting.len() < WAITING_MAX {
            waiting.push_back(order);
        } else if let ToServer::Drop { chunk, version, .. } = order {
            // The master does not count the replica until it is answered.
            self.tell_master(FromServer::DropDone { chunk, version, dropped: false });
        }
    }

    /// Takes an order apart, once: jobs keep what they need of it.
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

    /// Makes a job; `start` takes its first step.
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

    /// Something that the chunk's job waited for has happened. Events of earlier jobs are ignored.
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

    /// The chunk's stream has no operation under way any more.
    pub(in crate::chunkserver) fn on_quiet(&mut self, chunk: ChunkId) {
        if let Some(task) = self.orders.jobs.get(chunk).filter(|task| task.is_quieting()) {
            self.on_job_event(chunk, task.job().id, Event::Quiet);
        }
    }

    /// The volume failed: the order is looked at again.
    pub(in crate::chunkserver) fn abort_job_on(&mut self, chunk: ChunkId, volume: u16) {
        let waits = |task: &&Task| task.job().volume == volume || task.is_releasing();
        if let Some(task) = self.orders.jobs.get(chunk).filter(waits) {
            self.start_order(chunk, task.job().order.clone());
        }
    }

    /// The same for jobs whose chunk has no replica there (copies, tombstones).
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

    /// Goes on with the script. `Ok(true)` at its end.
    pub(super) fn run_script(
        &mut self,
        job: &mut Job,
        result: Option<DiskResult>,
    ) -> Result<bool, DiskError> {
        if let Some(Err(error)) = result.map(|result| job.script.check(&result)) {
            // What a failed sync was about may be marked as clean, so that no later one writes it: the journal must keep it.
            self.doubt(job.volume, job.chunk, &alloc::format!("{error}"));
            return Err(error);
        }
        let Some(request) = job.script.next() else { return Ok(true) };
        self.schedule_purge(&request);
        self.job_disk(job, request);
        Ok(false)
    }

    /// A disk failed a job in a way that has no other answer.
    pub(super) fn note_job_error(&mut self, job: &Job, what: &str, error: &DiskError) {
        self.out.note(Level::Warn, alloc::format!("{}: {what}: {error}", job.chunk));
    }
}
