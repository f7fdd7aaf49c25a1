//! Performs one user's steps, and checks each result against the user's models.

use cairn_core::client::ClientRequest;
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, World};

use super::Figures;
use crate::checker::progress::Progress;
use crate::checker::{early_deletion, logs, open_files};
use crate::user::Account;
use crate::violation::Violations;
use crate::workload::access::{self, execute::AccessWorkload};
use crate::workload::appending::is_log;
use crate::workload::checker::logs::Ledger;
use crate::workload::generate::Step;
use crate::workload::linearizability::history::Recorder;
use crate::workload::model::Model;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::perform;
use crate::workload::posix::{self, PosixOp, execute::PosixUser};
use crate::workload::shared;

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
    /// Storage options for the files of the POSIX workload.
    pub(super) storage: Storage,
    /// The POSIX workload stops at this time, to leave time for the rest of the run.
    pub(super) quiescent_from: Time,
}

/// The models of a user's possible files: in the home directory, and in the POSIX and access workloads.
pub(super) type Models = (Model, PosixUser, AccessWorkload);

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
        storage,
        quiescent_from,
    } = context;
    let client = &account.client;
    let caller = format!("user{user}@{}", client.name());
    let mut model = Model::default();
    let mut editor = PosixUser::new(format!("/desk{user}"), storage, keeps_trash);
    let mut team = AccessWorkload::new(format!("/team{user}"));
    let mut figures = Figures::default();
    let sets_times = |step: &Step| matches!(step.operation, Operation::PosixOp(PosixOp::Touch { .. }));
    let has_precise_clock = steps.iter().any(sets_times);
    for step in steps {
        world.sleep(Span::from_ms(step.pause_ms)).await;
        while !world.is_up(client.name()) {
            world.sleep(Span::from_ms(20)).await;
        }
        // The checker of a workload that has its own model.
        let checker = match step.operation {
            Operation::PosixOp(_) => Some(posix::NAME),
            Operation::Access(_) => Some(access::NAME),
            _ => None,
        };
        if violations.any() || checker.is_some() && world.now() > quiescent_from {
            break;
        }
        if step.operation.is_change() && model.is_at_pending_limit() {
            continue;
        }
        if has_precise_clock {
            set_clock(&world, client).await;
        }
        let shared = shared::is_shared(&step.operation);
        progress.on_start(user, step.operation.brief(), world.now());
        let recorded_call = shared.then(|| recorder.record_invocation(&caller, &step.operation, world.now()));
        let min_length = ledger.begin(&step.operation);
        let purged_before = purged.count();
        let outcome = match &step.operation {
            Operation::PosixOp(posix_op) => editor.perform(&account, posix_op).await,
            Operation::Access(access_op) => team.perform(&account, access_op).await,
            operation => perform(&account, operation).await,
        };
        progress.on_end(user);
        violations.add_err(logs::NAME, ledger.record_outcome(&step.operation, &outcome, min_length));
        match &outcome {
            Outcome::Refused(_) => figures.refused += 1,
            Outcome::Failed(_) => figures.failed += 1,
            Outcome::Unknown(_) => figures.unknown += 1,
            _ => figures.done += 1,
        }
        if keeps_trash && purged.count() == purged_before {
            open_files::check(&step.operation, &outcome, &violations);
        }
        if let Some(recorded_call) = recorded_call {
            recorder.record_response(recorded_call, &outcome);
        }
        match outcome {
            Outcome::Broken(text) => violations.add(checker.unwrap_or("no-wrong-bytes"), text),
            _ if checker.is_some() => {}
            Outcome::Refused(_) if purged.is_restored_by(&step.operation) => {}
            // A single user's model cannot know about concurrent changes by others.
            _ if shared || is_log(&step.operation) => {}
            outcome => {
                violations.add_err("namespace", model.record_outcome(&step.operation, &outcome));
            }
        }
    }
    editor.forget_lease();
    ((model, editor, team), figures)
}

/// Makes a client stamp its requests with nanoseconds, as a mount does. A restarted client has forgotten that.
async fn set_clock(world: &World, client: &ClientHandle) {
    let at_zero = world.wall_clock(client.name()).at_zero.into();
    // This fails only if the client is down.
    let _ = client.call(ClientRequest::SetClock { at_zero, is_precise: true }).await;
}
