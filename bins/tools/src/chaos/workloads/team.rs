//! Task management shared by the workloads: starting users, killing their clients, and stopping them.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::rng::Rng;
use runtime_real::client::Cluster;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use workload::generate::WorkloadParams;
use workload::operation::{Operation, Outcome};
use workload::perform::perform;
use workload::violation::Violations;

use crate::chaos::cluster::client;
use crate::secure::ClusterAccess;

/// Time allowed for an operation to finish after the faults are healed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters of one round.
pub(in crate::chaos) struct Round<'a> {
    pub(in crate::chaos) access: ClusterAccess,
    pub(in crate::chaos) seed: u64,
    pub(in crate::chaos) number: usize,
    pub(in crate::chaos) workload_params: &'a WorkloadParams,
    pub(in crate::chaos) violations: &'a Violations,
}

impl Round<'_> {
    pub(super) fn rng(&self, stream: &str) -> Rng {
        Rng::stream(self.seed, stream)
    }

    /// Creates a directory, which must not exist, before faults are injected.
    pub(super) async fn mkdir(&self, dir: &str) {
        let mkdir = Operation::Mkdir { path: dir.to_owned(), parents: false };
        let outcome = perform(&client(&self.access), &mkdir).await;
        if outcome != Outcome::Done {
            self.violations
                .add("progress", format!("cannot create {dir} with no fault active: {}", outcome.brief()));
        }
    }
}

/// A set of user tasks, each of which returns a `T`. Dropping it aborts them.
pub(in crate::chaos) struct Team<T> {
    tasks: JoinSet<T>,
    /// One per user. A notification simulates the death of the user's client, and the user continues with a
    /// new one.
    pub(in crate::chaos) kill_switches: Vec<Arc<Notify>>,
    stop: watch::Sender<bool>,
}

/// The context of one user task.
pub(super) struct Worker {
    pub(super) access: ClusterAccess,
    pub(super) killed: Arc<Notify>,
    stopped: watch::Receiver<bool>,
    pub(super) violations: Violations,
}

impl<T: Send + 'static> Team<T> {
    pub(super) fn new() -> Team<T> {
        Team { tasks: JoinSet::new(), kill_switches: Vec::new(), stop: watch::Sender::new(false) }
    }

    /// Spawns a user task.
    pub(super) fn spawn_worker<F>(&mut self, round: &Round<'_>, new_task: impl FnOnce(Worker) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        let access = round.access.clone();
        let violations = round.violations.clone();
        let worker = Worker { access, killed: Arc::default(), stopped: self.stop.subscribe(), violations };
        self.kill_switches.push(worker.killed.clone());
        self.tasks.spawn(new_task(worker));
    }

    /// Stops all users and returns their results. A user that does not finish in time is a violation.
    pub(super) async fn stop(&mut self, violations: &Violations) -> Vec<T> {
        self.stop.send_replace(true);
        let mut results = Vec::new();
        let join_workers = async {
            while let Some(joined) = self.tasks.join_next().await {
                match joined {
                    Ok(result) => results.push(result),
                    Err(error) => violations.add("user", format!("a user task failed: {error}")),
                }
            }
        };
        if tokio::time::timeout(STOP_TIMEOUT, join_workers).await.is_err() {
            let seconds = STOP_TIMEOUT.as_secs();
            violations.add(
                "progress",
                format!("an operation did not finish within {seconds} s after the faults ended"),
            );
        }
        results
    }
}

impl Worker {
    /// Pauses before a step, and returns whether the user was told to stop.
    pub(super) async fn pause_unless_stopped(&mut self, pause_ms: u64) -> bool {
        let pause = Duration::from_millis(pause_ms);
        tokio::time::timeout(pause, self.stopped.wait_for(|stop| *stop)).await.is_ok()
    }

    /// Pauses before a step, and returns whether to take it: not after a stop request or a violation.
    pub(super) async fn should_continue(&mut self, pause_ms: u64) -> bool {
        !self.pause_unless_stopped(pause_ms).await && !self.violations.any()
    }

    /// Performs an operation. If the client is killed first, replaces `cluster` with a new client and returns
    /// `None`.
    pub(super) async fn attempt(&self, cluster: &mut Cluster, operation: &Operation) -> Option<Outcome> {
        tokio::select! {
            biased;
            () = self.killed.notified() => {}
            outcome = perform(cluster, operation) => return Some(outcome),
        }
        *cluster = client(&self.access);
        None
    }
}
