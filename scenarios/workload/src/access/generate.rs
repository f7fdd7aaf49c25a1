//! Generates the operations of the access workload.

use cairn_core::rng::Rng;

use super::model::{Acl, SET_GROUP_ID, STICKY};
use super::{AccessOp, Action, Creation, GROUPS, USERS, Use};
use crate::generate::{Step, WorkloadParams};
use crate::mix::Mix;
use crate::operation::Operation;

pub fn steps(rng: &mut Rng, workload_params: &WorkloadParams) -> Vec<Step> {
    let step = |_| {
        let action = action(rng, workload_params.mix);
        // Only the owner and root may change rights, and the owner is not known yet.
        let changes_rights = matches!(
            action,
            Action::SetAccess(_) | Action::SetDefault(_) | Action::Chmod { .. } | Action::Chown { .. }
        );
        let user = if changes_rights && rng.chance(1, 2) { "root" } else { user(rng) };
        let access_op = AccessOp { user: user.into(), target: rng.below(1_000) as u32, action };
        Step { pause_ms: rng.below(workload_params.pause_ms + 1), operation: Operation::Access(access_op) }
    };
    (0..workload_params.operations).map(step).collect()
}

fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Returns a user other than root.
fn user(rng: &mut Rng) -> &'static str {
    one_of(rng, &USERS[1..]).0
}

fn acl(rng: &mut Rng) -> Acl {
    Acl::draw(rng, &USERS.map(|(user, _)| user)[1..], &GROUPS)
}

fn mode(rng: &mut Rng) -> u16 {
    if rng.chance(1, 2) { 0o777 } else { rng.below(0o1000) as u16 }
}

fn action(rng: &mut Rng, mix: Mix) -> Action {
    use Creation::*;
    match mix.roll(rng, 100) {
        0..26 => {
            let how = one_of(
                rng,
                &[Mkdir, Mkdir, MakeNode, Symlink, CreateFile, Upload, Packed, Concat, Publish, Unnamed],
            );
            Action::Create { how, mode: mode(rng), umask: one_of(rng, &[0, 0o002, 0o022, 0o077]) }
        }
        26..38 => Action::SetAccess(acl(rng)),
        38..48 => Action::SetDefault(rng.chance(5, 6).then(|| acl(rng))),
        48..55 => {
            let special = one_of(rng, &[0, SET_GROUP_ID, SET_GROUP_ID, STICKY]);
            Action::Chmod { mode: mode(rng) | special, by_id: rng.chance(1, 2) }
        }
        55..58 => Action::Chown { owner: user(rng).into(), group: one_of(rng, &GROUPS).into() },
        58..62 => Action::Rename { into: rng.below(1_000) as u32 },
        62..65 => Action::Delete,
        65..69 => Action::Snapshot,
        69..72 => Action::RestoreSnapshot,
        72..76 => Action::Hold { is_writable: rng.chance(1, 2) },
        _ => {
            let how = one_of(
                rng,
                &[Use::Stat, Use::List, Use::Usage, Use::Read, Use::Read, Use::Write, Use::Append],
            );
            let only_reads = matches!(how, Use::Stat | Use::List | Use::Read);
            Action::Use { how, in_snapshot: only_reads && rng.chance(1, 3) }
        }
    }
}
