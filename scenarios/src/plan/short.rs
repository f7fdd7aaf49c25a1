//! Short plans: a few steps by one or two users during two or three faults. A thousand of them take as long
//! as a dozen full runs. Because little happens in each, the crash-recovery check
//! (`checker/servers/comeback`) runs more often. They find bugs that need one rare coincidence sooner, but
//! not bugs that need many steps.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;

use crate::workload::generate::Step;
use crate::workload::operation::Operation;

/// The approximate duration of an operation, in milliseconds.
const OPERATION_MS: u64 = 100;

/// Reduces the workload to a few steps of one or two users, and returns its approximate duration in
/// milliseconds.
pub(crate) fn keep_few(users: &mut [Vec<Step>], rng: &mut Rng) -> u64 {
    let busy: Vec<usize> = (0..users.len()).filter(|user| !users[*user].is_empty()).collect();
    let mut chosen = BTreeSet::new();
    for _ in 0..if rng.chance(1, 3) { 2 } else { 1 } {
        chosen.extend(rng.pick(&busy).copied());
    }
    let mut longest_ms = 0;
    for (user, steps) in users.iter_mut().enumerate() {
        *steps = if chosen.contains(&user) { few(steps, rng) } else { Vec::new() };
        let pauses: u64 = steps.iter().map(|step| step.pause_ms).sum();
        longest_ms = longest_ms.max(pauses + OPERATION_MS * steps.len() as u64);
    }
    longest_ms
}

/// Returns a user's initial steps, which create directories, and a few more that are consecutive or concern
/// one path.
fn few(steps: &[Step], rng: &mut Rng) -> Vec<Step> {
    let making = steps.iter().take_while(|step| matches!(step.operation, Operation::Mkdir { .. })).count();
    let (start, rest) = steps.split_at(making);
    let mut rest = rest.to_vec();
    if rng.chance(1, 2)
        && let Some(mut step) = rng.pick(&rest).cloned()
    {
        let named: Vec<String> = step.operation.paths_mut().into_iter().map(|path| path.clone()).collect();
        rest.retain_mut(|other| other.operation.paths_mut().into_iter().any(|path| named.contains(path)));
    }
    let count = (1 + rng.below(8) as usize).min(rest.len());
    let from = rng.below((rest.len() - count) as u64 + 1) as usize;
    let mut few = start.to_vec();
    few.extend_from_slice(&rest[from..from + count]);
    few
}
