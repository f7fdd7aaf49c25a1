//! Adds users of the POSIX workload, which work on files as applications on a mount do.

use cairn_core::rng::Rng;

use super::Feature;
use super::weights::Choices;
use crate::workload::generate::{Step, WorkloadParams};
use crate::workload::operation::Operation;
use crate::workload::posix::PosixOp;
use crate::workload::posix::generate::{Focus, focused_steps};

/// Adds one such user for each focus.
pub(super) fn draw(
    seed: u64,
    focuses: &[Focus],
    choices: &Choices,
    workload_params: &WorkloadParams,
    users: &mut Vec<Vec<Step>>,
) {
    for (editor, focus) in focuses.iter().enumerate() {
        let rng = &mut Rng::stream(seed, &format!("editor{editor}"));
        let mut steps =
            focused_steps(rng, workload_params, users.len(), choices.has(Feature::Quotas), *focus);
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
