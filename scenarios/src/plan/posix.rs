//! Adds users of the POSIX workload, which work on files as applications on a mount do. They are generated
//! last, from their own random streams, so the rest of the plan is unaffected.

use cairn_core::rng::Rng;

use super::Injection;
use crate::profile::Profile;
use crate::workload::generate::{Habits, Step};
use crate::workload::posix::generate::steps;

/// Adds two such users to most `all` and `masters` runs, and one to some `cold` and `short` runs.
pub(super) fn draw(
    seed: u64,
    profile: Profile,
    habits: &Habits,
    injections: &[Injection],
    users: &mut Vec<Vec<Step>>,
) {
    let mut rng = Rng::stream(seed, "desks");
    let (editors, operations, pause_ms) = match profile {
        Profile::All | Profile::Masters if rng.chance(4, 5) => (2, 80 + rng.below(40), 50 + rng.below(250)),
        Profile::Cold if rng.chance(1, 2) => (1, 30 + rng.below(30), 100),
        Profile::Short if rng.chance(1, 4) => (1, 5 + rng.below(20), 20),
        _ => return,
    };
    if injections.iter().any(|injection| injection.fault.may_fork_history()) {
        return;
    }
    let habits = Habits { operations: operations as u32, pause_ms, ..habits.clone() };
    for editor in 0..editors {
        let rng = &mut Rng::stream(seed, &format!("editor{editor}"));
        users.push(steps(rng, &habits, users.len()));
    }
}
