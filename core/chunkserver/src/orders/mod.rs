//! Executes the master's orders, one job at a time for each chunk. [`Jobs`] queues orders and passes events
//! to the jobs. `job` has what all jobs share, and each kind of job has its own file.

mod complete;
mod copy;
mod drop;
mod fence;
mod flush;
mod hung;
pub(super) mod job;
mod pull;
mod reconstruct;
mod restore;
mod seal;

pub(super) use self::pull::Pulls;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::complete::{Completing, LongerPrefix};
use self::copy::{Copying, Destination, Origin};
use self::drop::Dropping;
use self::fence::{Fencing, VoteSubject};
use self::hung::Parked;
use self::job::{Job, JobContext, JobEvent, ReplicaStage, Suspended, Task};
use self::pull::RemoteChunk;
use self::reconstruct::{ShardComputation, VerifyingParity};
use self::restore::Restoring;
use self::seal::Sealing;
use super::replica::locks::{Lock, Locks};
use super::volume::script::Script;
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{FromServer, ToServer};
use cairn_core_types::time::Time;

/// The maximum number of queued orders per chunk. Further orders are dropped, and the master repeats those
/// that it still needs.
const MAX_QUEUED_ORDERS: Limit<usize> = Limit::new("orders.queued", 16, 1);

/// The running job and the queued orders of each chunk.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    /// `None` while the job's event is being handled.
    running: BTreeMap<ChunkId, Option<Task>>,
    waiting: BTreeMap<ChunkId, VecDeque<ToServer>>,
    parked: BTreeMap<ChunkId, Parked>,
    /// The id of the most recent job.
    last_id: u64,
}

/// Omits the id counter, which does not affect behavior.
impl Hash for Jobs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.running, &self.waiting, &self.parked).hash(state);
    }
}

impl Jobs {
    pub(super) fn is_running(&self, chunk: ChunkId) -> bool {
        self.running.contains_key(&chunk)
    }

    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    fn iter(&self) -> impl Iterator<Item = &Task> {
        self.running.values().flatten()
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.running.values_mut().flatten()
    }

    /// Returns the chunk's job, unless its event is being handled.
    fn get(&self, chunk: ChunkId) -> Option<&Task> {
        self.running.get(&chunk)?.as_ref()
    }

    /// Returns whether the chunk's fence job is waiting for committed data from the pipeline.
    pub(super) fn is_catching_up(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|task| task.catch_up_deadline().is_some())
    }

    /// Returns the chunks whose wait for committed data has timed out.
    fn expired_catch_ups(&self, now: Time) -> Vec<ChunkId> {
        let has_expired = |task: &&Task| task.catch_up_deadline().is_some_and(|until| until <= now);
        self.iter().filter(has_expired).map(|task| task.job().chunk).collect()
    }

    /// Whether a job is replacing or moving the files of the chunk's replica.
    pub(super) fn is_moving(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|task| task.is_moving())
    }

    pub(super) fn check_invariants(&self, locks: &Locks) {
        assert_eq!(self.running.len(), locks.len(), "each job must hold one lock");
        assert!(self.running.values().all(Option::is_some), "a job was not put back after its step");
        assert!(self.waiting.keys().all(|chunk| self.is_running(*chunk)), "an order waits for no job");
        assert!(self.parked.keys().all(|chunk| self.is_running(*chunk)), "a job is parked for no copy");
    }

    /// Updates the chunk's lock, through which other components see its job. Every change of `running` or
    /// `waiting` is followed by this.
    fn update_lock(&self, locks: &mut Locks, chunk: ChunkId) {
        let Some(task) = self.running.get(&chunk) else { return locks.unlock(chunk) };
        let is_drop = |order: &ToServer| matches!(order, ToServer::Drop { .. });
        let is_drop_queued = self.waiting.get(&chunk).is_some_and(|orders| orders.iter().any(is_drop));
        let task = task.as_ref();
        let parked = self.parked.get(&chunk).map(|parked| &parked.task);
        let is_forgotten = |stage| task.into_iter().chain(parked).any(|task| task.is_forgotten(stage));
        locks.lock(
            chunk,
            Lock {
                is_leaving: is_drop_queued || task.is_some_and(|task| task.is_leaving()),
                forgets_sealed: is_forgotten(ReplicaStage::Sealed),
                forgets_unsealed: is_forgotten(ReplicaStage::Unsealed),
                incoming: task.map(|task| (task.job().volume, task.copied_bytes())),
            },
        );
    }

    /// Starts an order, or queues it if a job for its chunk is running.
    pub(super) fn on_order(&mut self, env: &mut JobContext, order: ToServer) {
        let Some(chunk) = chunk_of(&order) else { return };
        if !self.is_running(chunk) {
            return self.start_order(env, chunk, order);
        }
        if self.bypass_stuck_job(env, chunk, &order) {
            return;
        }
        let is_duplicate = self.get(chunk).is_some_and(|task| task.job().order == order);
        let kind = core::mem::discriminant(&order);
        let supersedes_running =
            self.get(chunk).is_some_and(|task| core::mem::discriminant(&task.job().order) == kind);
        let waiting = self.waiting.entry(chunk).or_default();
        if is_duplicate || waiting.contains(&order) {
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
            waiting.retain(|older| core::mem::discriminant(older) != kind);
        }
        if waiting.len() < MAX_QUEUED_ORDERS.get() {
            waiting.push_back(order);
            self.update_lock(&mut env.store.locks, chunk);
            if supersedes_running {
                self.abandon_refused_pull(env, chunk);
            }
        } else if let ToServer::Drop { chunk, version, .. } = order {
            // The master does not count the replica until it gets a response.
            env.cx.send_to_master(FromServer::DropDone { chunk, version, dropped: false });
        }
    }

    /// Starts the job for an order.
    fn start_order(&mut self, env: &mut JobContext, chunk: ChunkId, order: ToServer) {
        self.start_job(env, chunk, order.clone(), |env, job| match order {
            ToServer::Fence { version, incarnation, durability, awaits, .. } => {
                let subject = VoteSubject { chunk, version, incarnation };
                Fencing::start_fence(env, job, subject, durability, awaits).map(Task::Fencing)
            }
            ToServer::Complete { version, incarnation, length, crc, sources, tokens, marks, .. } => {
                let subject = VoteSubject { chunk, version, incarnation };
                let source = RemoteChunk { chunk, version, addresses: sources, tokens };
                if let Some(volume) = restore::damaged_volume(env, subject) {
                    return Restoring::start(env, Job { volume, ..job }, subject, length, source)
                        .map(Task::Restoring);
                }
                Completing::start_complete(env, job, subject, LongerPrefix { length, crc, source, marks })
                    .map(Task::Completing)
            }
            ToServer::Seal { base, sealed } => Sealing::start_seal(env, job, base, sealed).map(Task::Sealing),
            ToServer::Copy { sealed, sources, tokens, volume, moves } => {
                let source = RemoteChunk { chunk, version: sealed.version, addresses: sources, tokens };
                Copying::start_copy(env, job, sealed, Origin::Replicas(source), Destination { volume, moves })
                    .map(Task::Copying)
            }
            ToServer::Derive { sealed, is_new, terms, trailer, volume } => {
                let computation = ShardComputation::new(&env.cx.setup.config, terms, sealed.length, trailer);
                let origin = Origin::ShardComputation { computation, is_new };
                Copying::start_copy(env, job, sealed, origin, Destination { volume, moves: false })
                    .map(Task::Copying)
            }
            ToServer::Try { group, sealed, terms } => {
                VerifyingParity::start_parity_verification(env, job, group, sealed, terms)
                    .map(Task::VerifyingParity)
            }
            ToServer::Drop { version, volume, reason, .. } => {
                Dropping::start_drop(env, job, version, volume, reason).map(Task::Dropping)
            }
            _ => None,
        });
    }

    /// Creates a job. `start` runs its first step.
    fn start_job(
        &mut self,
        env: &mut JobContext,
        chunk: ChunkId,
        order: ToServer,
        start: impl FnOnce(&mut JobContext, Job) -> Option<Task>,
    ) {
        self.last_id += 1;
        let job = Job { id: self.last_id, chunk, order, volume: u16::MAX, script: Script::default() };
        self.running.insert(chunk, None);
        self.update_lock(&mut env.store.locks, chunk);
        let task = start(env, job);
        self.suspend_or_finish(env, chunk, task);
    }

    /// Resumes the chunk's job with an event. Events of earlier jobs are ignored.
    pub(super) fn on_job_event(&mut self, env: &mut JobContext, chunk: ChunkId, id: u64, event: JobEvent) {
        if let Some(parked) = self.parked.get_mut(&chunk).filter(|parked| parked.task.job().id == id) {
            return parked.events.push(event);
        }
        let Some(slot) = self.running.get_mut(&chunk) else { return };
        let Some(mut task) = slot.take_if(|task| task.job().id == id) else { return };
        self.update_lock(&mut env.store.locks, chunk);
        let outcome = task.on_event(env, event);
        self.suspend_or_finish(env, chunk, outcome.map(|Suspended| task));
    }

    fn suspend_or_finish(&mut self, env: &mut JobContext, chunk: ChunkId, task: Option<Task>) {
        if task.is_some() {
            self.running.insert(chunk, task);
            return self.update_lock(&mut env.store.locks, chunk);
        }
        self.running.remove(&chunk);
        if self.unpark(env, chunk) {
            return;
        }
        self.update_lock(&mut env.store.locks, chunk);
        let Some(waiting) = self.waiting.get_mut(&chunk) else { return };
        let next = waiting.pop_front();
        if waiting.is_empty() {
            self.waiting.remove(&chunk);
        }
        if let Some(order) = next {
            self.start_order(env, chunk, order);
        }
    }

    /// Resumes a job that was waiting for the chunk's stream to become idle.
    pub(super) fn on_stream_idle(&mut self, env: &mut JobContext, chunk: ChunkId) {
        if let Some(task) = self.get(chunk).filter(|task| task.awaits_stream_idle()) {
            self.on_job_event(env, chunk, task.job().id, JobEvent::StreamIdle);
        }
    }

    /// Restarts the chunk's order if its job depends on the failed `volume`.
    pub(super) fn abort_job_on(&mut self, env: &mut JobContext, chunk: ChunkId, volume: u16) {
        let depends_on_volume = |task: &&Task| task.job().volume == volume || task.awaits_old_journal();
        if let Some(task) = self.get(chunk).filter(depends_on_volume) {
            if self.parked.contains_key(&chunk) {
                // The old replica's volume may respond by now, and a new copy would then change the files of
                // the parked job.
                hung::reject(env, &task.job().order, "the volume has failed");
                return self.suspend_or_finish(env, chunk, None);
            }
            self.start_order(env, chunk, task.job().order.clone());
        }
    }

    /// Restarts all jobs on a failed volume, including those without a replica on it (copies, tombstones).
    pub(super) fn abort_jobs_of_volume(&mut self, env: &mut JobContext, volume: u16) {
        let jobs = self.iter().map(Task::job).filter(|job| job.volume == volume);
        let chunks: Vec<ChunkId> = jobs.map(|job| job.chunk).collect();
        for chunk in chunks {
            self.abort_job_on(env, chunk, volume);
        }
    }

    /// Resumes the fence jobs whose wait for committed data has timed out.
    pub(super) fn expire_catch_ups(&mut self, env: &mut JobContext) {
        for chunk in self.expired_catch_ups(env.cx.now) {
            self.on_stream_idle(env, chunk);
        }
    }
}

/// Returns the chunk that an order applies to.
fn chunk_of(order: &ToServer) -> Option<ChunkId> {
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
