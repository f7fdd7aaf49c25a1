//! Executes the master's orders, one job at a time for each chunk. [`Jobs`] queues orders and passes events to the jobs. `job` has what all
//! jobs share, and each kind of job has its own file.

mod complete;
mod copy;
mod drop;
mod fence;
mod flush;
pub(super) mod job;
mod pull;
mod reconstruct;
mod restore;
mod seal;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::complete::Completing;
use self::copy::{Copying, Origin};
use self::drop::Dropping;
use self::fence::{Fencing, Granted};
use self::job::{Job, JobContext, JobEvent, Task, Waits};
use self::pull::Pulls;
use self::reconstruct::{ShardComputation, VerifyingParity};
use self::restore::Restoring;
use self::seal::Sealing;
use super::context::Context;
use super::quarantine::Quarantine;
use super::replica::locks::{Lock, Locks};
use super::store::Store;
use super::volume::script::Script;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{FromServer, ToServer};
use cairn_core_types::time::Time;

/// The maximum number of queued orders per chunk. Further orders are dropped, and the master repeats those
/// that it still needs.
const MAX_QUEUED_ORDERS: usize = 16;

/// The running job and the queued orders of each chunk.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    /// `None` while the job's event is being handled.
    running: BTreeMap<ChunkId, Option<Task>>,
    waiting: BTreeMap<ChunkId, VecDeque<ToServer>>,
    /// The id of the most recent job.
    last: u64,
    pulls: Pulls,
}

/// Omits the id counter, which does not affect behavior.
impl Hash for Jobs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.running, &self.waiting, &self.pulls).hash(state);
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
    fn followers(&self, now: Time) -> Vec<ChunkId> {
        let is_over = |task: &&Task| task.catch_up_deadline().is_some_and(|until| until <= now);
        self.iter().filter(is_over).map(|task| task.job().chunk).collect()
    }

    /// Whether a job is replacing or moving the files of the chunk's replica.
    pub(super) fn is_moving(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|task| task.is_moving())
    }

    /// The number of reads from other chunkservers that are in flight.
    pub(super) fn pull_count(&self) -> usize {
        self.pulls.len()
    }

    /// Updates the chunk's lock, through which other components see its job. Every change of `running` or `waiting` is followed by this.
    fn publish(&self, locks: &mut Locks, chunk: ChunkId) {
        let Some(task) = self.running.get(&chunk) else { return locks.unlock(chunk) };
        let drops = |order: &ToServer| matches!(order, ToServer::Drop { .. });
        let is_drop_queued = self.waiting.get(&chunk).is_some_and(|orders| orders.iter().any(drops));
        let task = task.as_ref();
        locks.lock(
            chunk,
            Lock {
                is_leaving: is_drop_queued || task.is_some_and(|task| task.is_leaving()),
                forgets_sealed: task.is_some_and(|task| task.is_forgotten(false)),
                forgets_unsealed: task.is_some_and(|task| task.is_forgotten(true)),
                incoming: task.map(|task| (task.job().volume, task.copied_bytes())),
            },
        );
    }

    /// Starts an order, or queues it if a job for its chunk is running.
    pub(super) fn on_order(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        order: ToServer,
    ) {
        let Some(chunk) = subject(&order) else { return };
        if !self.is_running(chunk) {
            return self.start_order(cx, store, quarantine, chunk, order);
        }
        let same = self.get(chunk).is_some_and(|task| task.job().order == order);
        let kind = core::mem::discriminant(&order);
        let replaces = self.get(chunk).is_some_and(|task| core::mem::discriminant(&task.job().order) == kind);
        let waiting = self.waiting.entry(chunk).or_default();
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
            waiting.retain(|older| core::mem::discriminant(older) != kind);
        }
        if waiting.len() < MAX_QUEUED_ORDERS {
            waiting.push_back(order);
            self.publish(&mut store.locks, chunk);
            if replaces {
                self.abandon_refused_pull(cx, store, quarantine, chunk);
            }
        } else if let ToServer::Drop { chunk, version, .. } = order {
            // The master does not count the replica until it gets a response.
            cx.send_to_master(FromServer::DropDone { chunk, version, dropped: false });
        }
    }

    /// Starts the job for an order.
    fn start_order(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
        order: ToServer,
    ) {
        self.start_job(cx, store, quarantine, chunk, order.clone(), |env, job| match order {
            ToServer::Fence { version, incarnation, durability, awaits, .. } => {
                let granted = Granted { chunk, version, incarnation };
                Fencing::start_fence(env, job, granted, durability, awaits).map(Task::Fencing)
            }
            ToServer::Complete { version, incarnation, length, crc, sources, tokens, marks, .. } => {
                let granted = Granted { chunk, version, incarnation };
                if let Some(volume) = restore::damaged_volume(env, granted) {
                    return Restoring::start(env, Job { volume, ..job }, granted, length, (sources, tokens))
                        .map(Task::Restoring);
                }
                Completing::start_complete(env, job, granted, length, crc, ((sources, tokens), marks))
                    .map(Task::Completing)
            }
            ToServer::Seal { base, sealed } => Sealing::start_seal(env, job, base, sealed).map(Task::Sealing),
            ToServer::Copy { sealed, sources, tokens, volume, moves } => {
                Copying::start_copy(env, job, sealed, Origin::Replicas(sources, tokens), (volume, moves))
                    .map(Task::Copying)
            }
            ToServer::Derive { sealed, is_new, terms, trailer, volume } => {
                let sum = ShardComputation::new(&env.cx.setup.config, terms, sealed.length, trailer);
                Copying::start_copy(
                    env,
                    job,
                    sealed,
                    Origin::ShardComputation { sum, is_new },
                    (volume, false),
                )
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
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
        order: ToServer,
        start: impl FnOnce(&mut JobContext, Job) -> Option<Task>,
    ) {
        self.last += 1;
        let job = Job { id: self.last, chunk, order, volume: u16::MAX, script: Script::default() };
        self.running.insert(chunk, None);
        self.publish(&mut store.locks, chunk);
        let mut env = JobContext { cx, store, quarantine, pulls: &mut self.pulls };
        let task = start(&mut env, job);
        self.put_back(cx, store, quarantine, chunk, task);
    }

    /// Resumes the chunk's job with an event. Events of earlier jobs are ignored.
    pub(super) fn on_job_event(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
        id: u64,
        event: JobEvent,
    ) {
        let Some(slot) = self.running.get_mut(&chunk) else { return };
        let Some(mut task) = slot.take_if(|task| task.job().id == id) else { return };
        self.publish(&mut store.locks, chunk);
        let mut env = JobContext { cx, store, quarantine, pulls: &mut self.pulls };
        let waits = task.on_event(&mut env, event);
        self.put_back(cx, store, quarantine, chunk, waits.map(|Waits| task));
    }

    fn put_back(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
        task: Option<Task>,
    ) {
        if task.is_some() {
            self.running.insert(chunk, task);
            return self.publish(&mut store.locks, chunk);
        }
        self.running.remove(&chunk);
        self.publish(&mut store.locks, chunk);
        let Some(waiting) = self.waiting.get_mut(&chunk) else { return };
        let next = waiting.pop_front();
        if waiting.is_empty() {
            self.waiting.remove(&chunk);
        }
        if let Some(order) = next {
            self.start_order(cx, store, quarantine, chunk, order);
        }
    }

    /// Resumes a job that was waiting for the chunk's stream to become idle.
    pub(super) fn on_quiet(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
    ) {
        if let Some(task) = self.get(chunk).filter(|task| task.awaits_stream_idle()) {
            self.on_job_event(cx, store, quarantine, chunk, task.job().id, JobEvent::Quiet);
        }
    }

    /// Restarts the chunk's order if its job depends on the failed `volume`.
    pub(super) fn abort_job_on(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        chunk: ChunkId,
        volume: u16,
    ) {
        let waits = |task: &&Task| task.job().volume == volume || task.is_releasing();
        if let Some(task) = self.get(chunk).filter(waits) {
            self.start_order(cx, store, quarantine, chunk, task.job().order.clone());
        }
    }

    /// Restarts all jobs on a failed volume, including those without a replica on it (copies, tombstones).
    pub(super) fn abort_jobs_of_volume(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        volume: u16,
    ) {
        let jobs = self.iter().map(Task::job).filter(|job| job.volume == volume);
        let chunks: Vec<ChunkId> = jobs.map(|job| job.chunk).collect();
        for chunk in chunks {
            self.abort_job_on(cx, store, quarantine, chunk, volume);
        }
    }

    /// Resumes the fence jobs whose wait for committed data has timed out.
    pub(super) fn expire_catch_ups(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
    ) {
        for chunk in self.followers(cx.now) {
            self.on_quiet(cx, store, quarantine, chunk);
        }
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
