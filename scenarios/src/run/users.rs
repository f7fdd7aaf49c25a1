//! Performs one user's steps, and checks each result against the user's models.

use std::sync::Arc;

use cairn_core::time::{Span, Time};
use runtime_sim::World;

use super::Figures;
use crate::checker::progress::Progress;
use crate::checker::{early_deletion, logs, open_files};
use crate::cluster::MODEL_HOME;
use crate::cluster::user::Account;
use crate::violation::Violations;
use crate::workload::appending::is_log;
use crate::workload::checker::logs::{Appender, Ledger};
use crate::workload::file_system::{self, Session};
use crate::workload::generate::Step;
use crate::workload::linearizability::history::Recorder;
use crate::workload::model::Model;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::perform;
use crate::workload::shared;
use crate::workloads::file_system::SimEnvironment;

/// The observers and settings of one user.
pub(super) struct UserContext {
    pub(super) user: usize,
    pub(super) recorder: Recorder,
    pub(super) progress: Progress,
    pub(super) ledger: Ledger,
    pub(super) violations: Violations,
    /// Whether deleted files stay in the trash until the end of the run.
    pub(super) keeps_trash: bool,
    pub(super) purged: early_deletion::PurgedPaths,
    pub(super) environment: Arc<SimEnvironment>,
    /// The attempts stop at this time, to leave time for the rest of the run.
    pub(super) quiescent_from: Time,
}

/// What a user's files may be.
pub(super) struct Models {
    /// Those in its home directory.
    pub(super) home: Model,
    /// Those of its attempts.
    pub(super) session: Session,
    environment: Arc<SimEnvironment>,
}

impl Models {
    /// Stops the mounts, after the faults have ended.
    pub(super) async fn finish(&mut self) {
        self.environment.stop_mounts().await;
        self.session.finish();
        self.environment.end_mounts();
    }
}

/// Runs one user's steps, and returns the models of the resulting files.
pub(super) async fn user(
    world: World,
    account: Account,
    steps: Vec<Step>,
    context: UserContext,
) -> (Models, Figures) {
    let UserContext {
        user,
        recorder,
        progress,
        ledger,
        violations,
        keeps_trash,
        purged,
        environment,
        quiescent_from,
    } = context;
    let client = &account.client;
    let caller = format!("user{user}@{}", client.name());
    let mut model = Model::default();
    let mut session = Session::new(environment.clone(), format!("{MODEL_HOME}{user}"), environment.storage());
    let mut figures = Figures::default();
    for step in steps {
        world.sleep(Span::from_ms(step.pause_ms)).await;
        while !world.is_up(client.name()) {
            world.sleep(Span::from_ms(20)).await;
        }
        let attempt = step.operation.attempt();
        if violations.any() || attempt.is_some() && world.now() > quiescent_from {
            break;
        }
        if step.operation.is_change() && model.is_at_pending_limit() {
            continue;
        }
        let shared = shared::is_shared(&step.operation);
        progress.on_start(user, step.operation.brief(), world.now());
        let recorded_call = shared.then(|| recorder.record_invocation(&caller, &step.operation, world.now()));
        let min_length = ledger.begin(&step.operation);
        let purged_before = purged.count();
        let outcome = match &attempt {
            Some(attempt) => {
                environment.set_clocks().await;
                session.perform(attempt).await
            }
            None => match &step.operation {
                Operation::Append { path, .. } => {
                    perform(&Appender { client: &account, ledger: &ledger, path }, &step.operation).await
                }
                operation => perform(&account, operation).await,
            },
        };
        progress.on_end(user);
        violations.add_err(logs::NAME, ledger.record_outcome(&step.operation, &outcome, min_length));
        match &outcome {
            Outcome::Refused(_) => figures.refused += 1,
            Outcome::Failed(_) => figures.failed += 1,
            Outcome::Unknown(_) => figures.unknown += 1,
            _ => figures.done += 1,
        }
        if attempt.is_none() && keeps_trash && purged.count() == purged_before {
            open_files::check(&step.operation, &outcome, &violations);
        }
        if let Some(recorded_call) = recorded_call {
            recorder.record_response(recorded_call, &outcome);
        }
        match outcome {
            Outcome::Broken(text) if attempt.is_some() => violations.add(file_system::NAME, text),
            Outcome::Broken(text) => violations.add("no-wrong-bytes", text),
            _ if attempt.is_some() => {}
            Outcome::Refused(_) if purged.is_restored_by(&step.operation) => {}
            // A single user's model cannot know about concurrent changes by others.
            _ if shared || is_log(&step.operation) => {}
            outcome => {
                violations.add_err("namespace", model.record_outcome(&step.operation, &outcome));
            }
        }
    }
    (Models { home: model, session, environment }, figures)
}
