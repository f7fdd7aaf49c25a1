//! The append workload: users append to a few shared files while followers read them and faults are injected
//! (invariant 46). It uses the simulator's steps and ledger.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use runtime_real::client::Cluster;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use workload::appending::{follow, read_log, steps};
use workload::checker::logs::{Ledger, NAME};
use workload::generate::Step;
use workload::operation::{Operation, Outcome};
use workload::perform::perform;
use workload::violation::Violations;

use super::team::{Round, Team, Worker};
use crate::chaos::check::{self, CheckStats};
use crate::chaos::cluster::{ChaosCluster, client};
use crate::chaos::deadline::Deadline;

/// Number of appending users.
pub(in crate::chaos) const WRITERS: usize = 3;
/// A follower must read all acknowledged records within this time after healing. It retries a silent server
/// only after 30 s.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(40);
/// Interval at which a follower retries a missing file, and at which its progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Statistics of the append workload.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::chaos) struct AppendStats {
    /// Records whose offsets were returned to the writer.
    pub(in crate::chaos) acknowledged: u64,
    /// Records with an unknown outcome, which may be present at most once.
    pub(in crate::chaos) unknown: u64,
    /// Bytes that followers read.
    pub(in crate::chaos) followed_bytes: u64,
    /// Records found in the files afterwards, summed over all checks.
    pub(in crate::chaos) found: u64,
}

impl AppendStats {
    fn count(&mut self, outcome: &Outcome) {
        if let Outcome::Appended(offsets) | Outcome::AppendedExclusively(_, offsets) = outcome {
            let acknowledged = offsets.iter().flatten().count();
            self.acknowledged += acknowledged as u64;
            self.unknown += (offsets.len() - acknowledged) as u64;
        }
    }

    pub(in crate::chaos) fn add(&mut self, other: AppendStats) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.followed_bytes += other.followed_bytes;
        self.found += other.found;
    }
}

/// The running append workload.
pub(in crate::chaos) struct Writers {
    team: Team<AppendStats>,
    followers: JoinSet<()>,
    logs: Logs,
}

impl Writers {
    /// Starts the writers of a round, and one follower per file.
    pub(in crate::chaos) fn start(round: &Round<'_>) -> Writers {
        let mut team = Team::new();
        let mut followers = JoinSet::new();
        let ledger = Ledger::default();
        let mut paths = BTreeSet::new();
        for writer in 0..WRITERS {
            let rng = &mut round.rng(&format!("writer{writer} of round {}", round.number));
            let mut steps = steps(rng, round.workload_params, writer);
            for path in steps.iter_mut().flat_map(|step| step.operation.paths_mut()) {
                // Each round has its own files, so that no file grows for the whole run.
                path.push_str(&format!("-{}", round.number));
                paths.insert(path.clone());
            }
            team.spawn_worker(round, |worker| run_writer(worker, ledger.clone(), steps));
        }
        for path in paths {
            let client = client(&round.access);
            let ledger = ledger.clone();
            followers.spawn(async move {
                loop {
                    // If the file does not exist yet or was unreachable for too long, the follower starts
                    // again.
                    let _ = follow(&client, &path, &ledger).await;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            });
        }
        Writers { team, followers, logs: Logs { ledger } }
    }

    /// See [`Team::kill_switches`].
    pub(in crate::chaos) fn kill_switches(&self) -> &[Arc<Notify>] {
        &self.team.kill_switches
    }

    /// Stops the writers, and waits until the followers have read all acknowledged records.
    pub(in crate::chaos) async fn stop(mut self, violations: &Violations) -> (Logs, AppendStats) {
        let mut records = AppendStats::default();
        for stats in self.team.stop(violations).await {
            records.add(stats);
        }
        let deadline = Deadline::after(FOLLOW_TIMEOUT);
        while let Some((path, read, end)) = self.logs.ledger.lagging() {
            if deadline.has_passed() {
                violations.add(NAME, format!("{path}: a follower has {read} of {end} acknowledged bytes"));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.followers.shutdown().await;
        records.followed_bytes = self.logs.ledger.followed();
        (self.logs, records)
    }
}

async fn run_writer(mut worker: Worker, ledger: Ledger, steps: Vec<Step>) -> AppendStats {
    let mut records = AppendStats::default();
    let mut client = client(&worker.access);
    for step in steps {
        if !worker.should_continue(step.pause_ms).await {
            break;
        }
        let operation = step.operation;
        let min_length = ledger.begin(&operation);
        let Some(outcome) = worker.attempt(&mut client, &operation).await else {
            // The ledger already treats the begun operation as possibly applied.
            continue;
        };
        records.count(&outcome);
        if let Outcome::Broken(text) = &outcome {
            worker.violations.add("no-wrong-bytes", text);
        }
        if let Err(text) = ledger.record_outcome(&operation, &outcome, min_length) {
            worker.violations.add(NAME, text);
        }
    }
    records
}

/// The files of one round and their ledger.
pub(in crate::chaos) struct Logs {
    ledger: Ledger,
}

impl Logs {
    /// Checks each file against the ledger and verifies every replica. Call this after the cluster has
    /// converged. Also returns the number of records.
    pub(in crate::chaos) async fn check(
        &self,
        cluster: &ChaosCluster,
        start: Instant,
        violations: &Violations,
    ) -> (CheckStats, u64) {
        let client = cluster.client();
        let mut files = Vec::new();
        let mut records = 0;
        for path in self.ledger.paths() {
            let result = match read_log(&client, &path).await {
                Ok((_, bytes)) => {
                    let result = tokio::task::block_in_place(|| self.ledger.check_file(&path, &bytes));
                    files.push((path, Bytes::from(bytes)));
                    result
                }
                // The file may never have been created.
                Err(_) if self.ledger.is_blank(&path) => Ok(0),
                Err(error) => Err(format!("cannot read {path}: {error}")),
            };
            match result {
                Ok(found) => records += found,
                Err(text) => violations.add(NAME, text),
            }
        }
        (check::verify_replicas(cluster, start, &files, violations).await, records)
    }

    pub(in crate::chaos) async fn delete(self, client: &Cluster, violations: &Violations) {
        for path in self.ledger.paths() {
            let outcome = perform(client, &Operation::Delete { path, recursive: false }).await;
            if let Outcome::Failed(error) | Outcome::Unknown(error) = outcome {
                violations.add("progress", format!("cannot delete a log with no fault active: {error}"));
            }
        }
    }
}
