//! The shared-directory workload: several users operate on the same names while faults are injected, and the
//! history must be linearizable (invariant 18). It uses the simulator's steps and checker.

use std::time::Instant;

use cairn_core::time::Time;
use runtime_real::client::Cluster;
use workload::generate::Step;
use workload::linearizability::history::Recorder;
use workload::linearizability::objects::check_history;
use workload::linearizability::search::MAX_SEARCH_STEPS;
use workload::operation::{Operation, Outcome};
use workload::perform::perform;
use workload::shared::{ROOT, Sharing, final_reads, names, steps};
use workload::violation::Violations;

use super::team::{Round, Team};
use super::users::USERS;
use crate::chaos::cluster::client;

/// Number of users in this workload.
const USER_COUNT: usize = 3;

/// The running shared-directory workload.
pub(in crate::chaos) struct SharedDirWorkload {
    team: Team<()>,
    history: SharedDirHistory,
}

/// The history of requests and responses, which is checked after the faults are healed.
#[derive(Clone)]
pub(in crate::chaos) struct SharedDirHistory {
    recorder: Recorder,
    names: Vec<String>,
    started: Instant,
}

impl SharedDirHistory {
    async fn perform_and_record(&self, client: &Cluster, caller: &str, operation: &Operation) -> Outcome {
        let now = Time(self.started.elapsed().as_nanos() as u64);
        let call = self.recorder.record_invocation(caller, operation, now);
        let outcome = perform(client, operation).await;
        self.recorder.record_response(call, &outcome);
        outcome
    }

    /// Reads every name once more, checks the history for linearizability, and deletes the directory. Returns
    /// the number of calls linearized.
    pub(in crate::chaos) async fn verify(self, client: &Cluster, violations: &Violations) -> usize {
        for read in final_reads(&self.names) {
            self.perform_and_record(client, "judge", &read).await;
        }
        let judgement =
            tokio::task::block_in_place(|| check_history(&self.recorder.history(), ROOT, MAX_SEARCH_STEPS));
        for text in &judgement.contradictions {
            violations.add("linearizability", text);
        }
        let delete_root = Operation::Delete { path: ROOT.to_owned(), recursive: true };
        let outcome = perform(client, &delete_root).await;
        if let Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) = outcome {
            violations
                .add("progress", format!("cannot delete {ROOT} with no fault active: {}", outcome.brief()));
        }
        judgement.calls
    }
}

impl SharedDirWorkload {
    /// Creates the directory, which must not exist, and starts the round's users.
    pub(in crate::chaos) async fn start(round: &Round<'_>) -> SharedDirWorkload {
        round.mkdir(ROOT).await;
        let mut rng = round.rng(&format!("meeting {}", round.number));
        let workload_params = round.workload_params;
        let chunk_bytes = workload_params.storages.iter().map(|storage| storage.chunk_bytes).min();
        let sharing = Sharing::draw(&mut rng, chunk_bytes.unwrap_or(65_536));
        let first = (round.number + 1) * USERS;
        let plans: Vec<Vec<Step>> =
            (0..USER_COUNT).map(|user| steps(&mut rng, &sharing, workload_params, first + user)).collect();
        let history = SharedDirHistory {
            recorder: Recorder::default(),
            names: names(plans.iter().flatten()),
            started: Instant::now(),
        };
        let mut team = Team::new();
        for (user, plan) in plans.into_iter().enumerate() {
            let history = history.clone();
            let client = client(&round.access);
            team.spawn_worker(round, |mut worker| async move {
                let caller = format!("guest{user}");
                for step in plan {
                    if !worker.should_continue(step.pause_ms).await {
                        break;
                    }
                    if let Outcome::Broken(text) =
                        history.perform_and_record(&client, &caller, &step.operation).await
                    {
                        worker.violations.add("no-wrong-bytes", text);
                    }
                }
            });
        }
        SharedDirWorkload { team, history }
    }

    /// Stops the users after their current operations.
    pub(in crate::chaos) async fn stop(mut self, violations: &Violations) -> SharedDirHistory {
        self.team.stop(violations).await;
        self.history
    }
}
