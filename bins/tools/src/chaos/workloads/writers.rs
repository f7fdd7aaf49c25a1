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
use crate::chaos::check::{self, Checked};
use crate::chaos::cluster::{Processes, client};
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
pub(in crate::chaos) struct Records {
    /// Records whose offsets were returned to the writer.
    pub(in crate::chaos) acknowledged: u64,
    /// Records with an unknown outcome, which may be present at most once.
    pub(in crate::chaos) doubtful: u64,
    /// Bytes that followers read.
    pub(in crate::chaos) followed_bytes: u64,
    /// Records found in the files afterwards, summed over all checks.
    pub(in crate::chaos) found: u64,
}

impl Records {
    fn count(&mut self, outcome: &Outcome) {
        if let Outcome::Appended(offsets) | Outcome::AppendedExclusively(_, offsets) = outcome {
            let placed = offsets.iter().flatten().count();
            self.acknowledged += placed as u64;
            self.doubtful += (offsets.len() - placed) as u64;
        }
    }

    pub(in crate::chaos) fn add(&mut self, other: Records) {
        self.acknowledged += other.acknowledged;
        self.doubtful += other.doubtful;
        self.followed_bytes += other.followed_bytes;
        self.found += other.found;
    }
}

/// The running append workload.
pub(in crate::chaos) struct Writers {
    team: Team<Records>,
    followers: JoinSet<()>,
    logs: Logs,
}

impl Writers {
    /// Starts the writers of a round, and one follower per file.
    pub(in crate::chaos) fn start(round: &Round<'_>) -> Writers {
        let (mut team, mut followers, ledger) = (Team::new(), JoinSet::new(), Ledger::default());
        let mut paths = BTreeSet::new();
        for writer in 0..WRITERS {
            let rng = &mut round.rng(&format!("writer{writer} of round {}", round.number));
            let mut steps = steps(rng, round.habits, writer);
            for path in steps.iter_mut().flat_map(|step| step.operation.paths_mut()) {
                // Each round has its own files, so that no file grows for the whole run.
                path.push_str(&format!("-{}", round.number));
                paths.insert(path.clone());
            }
            team.send(round, |worker| run_writer(worker, ledger.clone(), steps));
        }
        for path in paths {
            let (client, ledger) = (client(&round.entry), ledger.clone());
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

    /// See [`Team::killers`].
    pub(in crate::chaos) fn killers(&self) -> &[Arc<Notify>] {
        &self.team.killers
    }

    /// Stops the writers, and waits until the followers have read all acknowledged records.
    pub(in crate::chaos) async fn stop(mut self, violations: &Violations) -> (Logs, Records) {
        let mut records = Records::default();
        for told in self.team.stop(violations).await {
            records.add(told);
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

async fn run_writer(mut worker: Worker, ledger: Ledger, steps: Vec<Step>) -> Records {
    let mut records = Records::default();
    let mut client = client(&worker.entry);
    for step in steps {
        if !worker.should_continue(step.pause_ms).await {
            break;
        }
        let operation = step.operation;
        let min = ledger.begin(&operation);
        let Some(outcome) = worker.attempt(&mut client, &operation).await else {
            // The ledger already treats the begun operation as possibly applied.
            continue;
        };
        records.count(&outcome);
        if let Outcome::Broken(text) = &outcome {
            worker.violations.add("no-wrong-bytes", text);
        }
        if let Err(text) = ledger.learn(&operation, &outcome, min) {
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
        cluster: &Processes,
        start: Instant,
        violations: &Violations,
    ) -> (Checked, u64) {
        let client = cluster.client();
        let (mut files, mut records) = (Vec::new(), 0);
        for path in self.ledger.paths() {
            let judged = match read_log(&client, &path).await {
                Ok((_, bytes)) => {
                    let judged = tokio::task::block_in_place(|| self.ledger.judge(&path, &bytes));
                    files.push((path, Bytes::from(bytes)));
                    judged
                }
                // The file may never have been created.
                Err(_) if self.ledger.is_blank(&path) => Ok(0),
                Err(error) => Err(format!("cannot read {path}: {error}")),
            };
            match judged {
                Ok(found) => records += found,
                Err(text) => violations.add(NAME, text),
            }
        }
        (check::on_disks(cluster, start, &files, violations).await, records)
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
