//! Adds users of the POSIX workload, which work on files as applications on a mount do.

use cairn_core::rng::Rng;

use super::Feature;
use super::weights::Choices;
use crate::profile::Profile;
use crate::workload::generate::{Habits, Step};
use crate::workload::operation::Operation;
use crate::workload::posix::PosixOp;
use crate::workload::posix::generate::steps;

/// Adds two such users, or one to a `short` run.
pub(super) fn draw(
    seed: u64,
    profile: Profile,
    choices: &Choices,
    habits: &Habits,
    users: &mut Vec<Vec<Step>>,
) {
    let mut rng = Rng::stream(seed, "desks");
    let (editors, operations, pause_ms) = match profile {
        Profile::Short => (1, 5 + rng.below(20), 20),
        _ => (2, (80 + rng.below(40)) * choices.length_percent() / 100, 50 + rng.below(250)),
    };
    let habits = Habits { operations: operations as u32, pause_ms, ..habits.clone() };
    for editor in 0..editors {
        let rng = &mut Rng::stream(seed, &format!("editor{editor}"));
        let mut steps = steps(rng, &habits, users.len(), choices.has(Feature::Quotas));
        if choices.has(Feature::OrdinaryUsers) {
            for step in &mut steps {
                if let Operation::PosixOp(posix_op) = &mut step.operation {
                    keep_owner_access(posix_op);
                }
            }
        }
        users.push(steps);
    }
}

/// The workload's model has no permissions, so an ordinary user must not lock itself out of its own files.
fn keep_owner_access(posix_op: &mut PosixOp) {
    match posix_op {
        PosixOp::Mode { mode, .. } => *mode |= 0o700,
        PosixOp::Open { then, .. } => then.iter_mut().for_each(keep_owner_access),
        _ => {}
    }
}
