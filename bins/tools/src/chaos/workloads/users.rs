//! The file and namespace workload: the simulator's steps, performed by real clients and checked against the
//! simulator's model.

use std::time::Instant;

use cairn_core::error::ClientError;
use cairn_core::rng::Rng;
use runtime_real::client::Cluster;
use workload::checker::namespace;
use workload::content::Content;
use workload::generate::{Step, WorkloadParams, home, steps};
use workload::mix::Mix;
use workload::model::Model;
use workload::operation::{Operation, Outcome, Storage};
use workload::perform::perform;
use workload::violation::Violations;

use super::team::{Round, Team, Worker};
use crate::chaos::check::{CheckStats, check_health, retry_until_converged, verify_replicas};
use crate::chaos::cluster::{ChaosCluster, client};

/// Number of concurrent users.
pub(in crate::chaos) const USERS: usize = 4;

/// Counts of operation outcomes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::chaos) struct OperationStats {
    pub(in crate::chaos) done: u64,
    pub(in crate::chaos) refused: u64,
    pub(in crate::chaos) failed: u64,
    pub(in crate::chaos) unknown: u64,
    pub(in crate::chaos) stored_bytes: u64,
    pub(in crate::chaos) read_bytes: u64,
}

impl OperationStats {
    fn count(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Refused(_) => self.refused += 1,
            Outcome::Failed(_) => self.failed += 1,
            Outcome::Unknown(_) => self.unknown += 1,
            Outcome::Stored { length, .. } => {
                self.done += 1;
                self.stored_bytes += length;
            }
            Outcome::Read { length, .. } => {
                self.done += 1;
                self.read_bytes += length;
            }
            _ => self.done += 1,
        }
    }

    pub(in crate::chaos) fn add(&mut self, other: OperationStats) {
        self.done += other.done;
        self.refused += other.refused;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.stored_bytes += other.stored_bytes;
        self.read_bytes += other.read_bytes;
    }
}

/// A user and the model of its possible files.
pub(in crate::chaos) struct User {
    /// Unique within a run, and part of the name of the user's directory.
    pub(in crate::chaos) number: usize,
    pub(in crate::chaos) model: Model,
}

/// Derives the workload parameters of a run from its seed.
pub(in crate::chaos) fn workload_params(seed: u64, servers: u16, restores: bool) -> WorkloadParams {
    let mut rng = Rng::stream(seed, "habits");
    let storages = (0..3)
        .map(|_| {
            let replication = (2 + rng.below(3) as u8).min(servers as u8);
            // The quorum is at least two, because a single replica could be on the disk that is wiped.
            let quorum = if rng.chance(1, 4) { replication } else { replication / 2 + 1 };
            let chunk_bytes = 65_536 * (1 + rng.below(32));
            Storage { replication, quorum, chunk_bytes, relaxed: rng.chance(1, 3) }
        })
        .collect();
    WorkloadParams {
        operations: 2_000,
        mix: Mix::default(),
        pause_ms: 50 + rng.below(250),
        file_bytes: (1 << 20) + rng.below(3 << 20) as u32,
        storages,
        piece: 256 * 1024,
        restores,
    }
}

/// The running file and namespace workload.
pub(in crate::chaos) type FileWorkload = Team<(User, OperationStats)>;

impl FileWorkload {
    /// Starts the users of a round.
    pub(in crate::chaos) fn start(round: &Round<'_>) -> FileWorkload {
        let mut team = Team::new();
        let first = round.number * USERS;
        let end = (round.number + 1) * USERS;
        for number in first..end {
            let steps = steps(&mut round.rng(&format!("user{number}")), round.workload_params, number, end);
            team.spawn_worker(round, |worker| run_user(worker, number, steps));
        }
        team
    }

    /// Stops the users after their current operations, and drops their clients so that no more requests are
    /// sent.
    pub(in crate::chaos) async fn stop_users(
        mut self,
        violations: &Violations,
    ) -> (Vec<User>, OperationStats) {
        let mut stats = OperationStats::default();
        let mut users = Vec::new();
        for (user, user_stats) in self.stop(violations).await {
            users.push(user);
            stats.add(user_stats);
        }
        users.sort_by_key(|user| user.number);
        (users, stats)
    }
}

async fn run_user(mut worker: Worker, number: usize, steps: Vec<Step>) -> (User, OperationStats) {
    let mut user = User { number, model: Model::default() };
    let mut stats = OperationStats::default();
    let mut client = client(&worker.access);
    for step in steps {
        if !worker.should_continue(step.pause_ms).await {
            break;
        }
        let operation = step.operation;
        if operation.is_change() && user.model.is_at_pending_limit() {
            continue;
        }
        let outcome =
            worker.attempt(&mut client, &operation).await.unwrap_or_else(|| interrupted_outcome(&operation));
        stats.count(&outcome);
        if let Err(text) = user.model.record_outcome(&operation, &outcome) {
            let checker = if matches!(outcome, Outcome::Broken(_)) { "no-wrong-bytes" } else { "namespace" };
            worker.violations.add(checker, text);
        }
    }
    (user, stats)
}

/// Returns the outcome of an operation during which the client died.
fn interrupted_outcome(operation: &Operation) -> Outcome {
    if operation.is_change() {
        Outcome::Unknown(ClientError::Closed)
    } else {
        Outcome::Failed(ClientError::Closed)
    }
}

/// Waits until the master reports every chunk at its replication target, compares each user's files with the
/// model, and verifies every replica on disk. The timeout counts from `start`.
pub(in crate::chaos) async fn verify_cluster(
    cluster: &ChaosCluster,
    start: Instant,
    users: &mut [User],
    violations: &Violations,
) -> CheckStats {
    let client = cluster.client();
    let operator = cluster.root_client();
    let servers = cluster.volumes().len();
    if let Err(text) = retry_until_converged(start, || check_health(&operator, servers)).await {
        violations.add("convergence", text);
        return CheckStats::default();
    }
    for user in &mut *users {
        namespace::check(&client, user.number, &mut user.model, violations).await;
        user.model.discard_pending();
    }
    let files: Vec<(String, Content)> = users.iter().flat_map(|user| user.model.certain_files()).collect();
    verify_replicas(cluster, start, &files, violations).await
}

/// Deletes a user's home directory.
pub(in crate::chaos) async fn delete_home(client: &Cluster, user: &mut User, violations: &Violations) {
    let operation = Operation::Delete { path: home(user.number), recursive: true };
    let outcome = perform(client, &operation).await;
    if let Outcome::Failed(error) | Outcome::Unknown(error) = &outcome {
        violations.add("progress", format!("{operation:?} failed with no fault active: {error}"));
    }
    if let Err(text) = user.model.record_outcome(&operation, &outcome) {
        violations.add("namespace", text);
    }
}
