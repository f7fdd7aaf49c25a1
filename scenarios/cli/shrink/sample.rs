//! Draws small random samples from a large plan. When steps are removed one by one, a failure that needs luck
//! can be lost at every step. A few steps alone often need less luck than the whole plan, and a hundred short
//! runs take as long as one long run.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;

use super::edit;
use scenarios::plan::{Injection, Plan};
use scenarios::workload::generate::Step;
use scenarios::workload::operation::Operation;

/// The approximate duration of an operation, in milliseconds.
const OPERATION_MS: u64 = 100;

/// Returns a plan with a few of `plan`'s steps and a new seed.
pub(super) fn sample(plan: &Plan, rng: &mut Rng) -> Plan {
    let mut small = plan.clone();
    small.seed = rng.u64() >> 16;
    let longest_ms = keep_few_operations(&mut small.users, rng);
    // Schedule the remaining faults during the remaining operations.
    if rng.chance(1, 2) {
        keep_adjacent_faults(&mut small.injections, longest_ms, rng);
    } else {
        keep_random_faults(&mut small.injections, longest_ms, rng);
    }
    let end = small
        .injections
        .iter()
        .map(|injection| injection.at_ms + injection.for_ms + 1_100)
        .max()
        .unwrap_or(0);
    small.chaos_ms = end.min(plan.chaos_ms);
    small
}

/// Reduces the workload to a few steps of one or two users, and returns its approximate duration in
/// milliseconds.
fn keep_few_operations(users: &mut [Vec<Step>], rng: &mut Rng) -> u64 {
    let busy: Vec<usize> = (0..users.len()).filter(|user| !users[*user].is_empty()).collect();
    let mut chosen = BTreeSet::new();
    for _ in 0..if rng.chance(1, 3) { 2 } else { 1 } {
        chosen.extend(rng.pick(&busy).copied());
    }
    let mut longest_ms = 0;
    for (user, steps) in users.iter_mut().enumerate() {
        *steps = if chosen.contains(&user) { pick_steps(steps, rng) } else { Vec::new() };
        let pauses: u64 = steps.iter().map(|step| step.pause_ms).sum();
        longest_ms = longest_ms.max(pauses + OPERATION_MS * steps.len() as u64);
    }
    longest_ms
}

/// Returns a user's initial steps, which create directories, and a few more that are consecutive or concern
/// one path.
fn pick_steps(steps: &[Step], rng: &mut Rng) -> Vec<Step> {
    let mkdir_count =
        steps.iter().take_while(|step| matches!(step.operation, Operation::Mkdir { .. })).count();
    let (mkdirs, rest) = steps.split_at(mkdir_count);
    let mut rest = rest.to_vec();
    if rng.chance(1, 2)
        && let Some(mut step) = rng.pick(&rest).cloned()
    {
        let paths: Vec<String> = step.operation.paths_mut().into_iter().map(|path| path.clone()).collect();
        rest.retain_mut(|other| other.operation.paths_mut().into_iter().any(|path| paths.contains(path)));
    }
    let count = (1 + rng.below(8) as usize).min(rest.len());
    let from = rng.below((rest.len() - count) as u64 + 1) as usize;
    let mut picked = mkdirs.to_vec();
    picked.extend_from_slice(&rest[from..from + count]);
    picked
}

/// Keeps a few random faults, each at a new random time.
fn keep_random_faults(injections: &mut Vec<Injection>, longest_ms: u64, rng: &mut Rng) {
    let keep = rng.below(5);
    while injections.len() as u64 > keep {
        injections.remove(rng.below(injections.len() as u64) as usize);
    }
    let mut times: Vec<u64> = injections.iter().map(|_| rng.below(longest_ms + 200)).collect();
    times.sort_unstable();
    for (injection, at_ms) in injections.iter_mut().zip(times) {
        injection.at_ms = at_ms;
    }
}

/// Keeps a few consecutive faults with their spacing, because they may belong to one pattern.
fn keep_adjacent_faults(injections: &mut Vec<Injection>, longest_ms: u64, rng: &mut Rng) {
    let count = (1 + rng.below(6) as usize).min(injections.len());
    let from = rng.below((injections.len() - count) as u64 + 1) as usize;
    *injections = injections[from..from + count].to_vec();
    if count > 2 && rng.chance(1, 2) {
        injections.remove(rng.below(count as u64) as usize);
    }
    let first = injections.first().map_or(0, |injection| injection.at_ms);
    let begin = rng.below(longest_ms / 2 + 200);
    for injection in injections {
        injection.at_ms = injection.at_ms - first + begin;
    }
}

/// Returns the plan with a new seed and a uniformly random subset of its steps removed.
pub(super) fn thinned(plan: &Plan, rng: &mut Rng) -> Plan {
    let one_in = 2 + rng.below(7);
    let injections = plan.injections.len();
    let operations = edit::operations(plan);
    let mut thin = Plan { seed: rng.u64() >> 16, ..plan.clone() };
    // Iterate backwards, because a removal shifts the later indexes.
    for i in (0..injections).rev().filter(|_| rng.chance(1, one_in)).collect::<Vec<_>>() {
        thin = edit::without_faults(&thin, i..i + 1);
    }
    for i in (0..operations).rev().filter(|_| rng.chance(1, one_in)).collect::<Vec<_>>() {
        thin = edit::without_operations(&thin, i..i + 1);
    }
    thin
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use scenarios::plan::profile::Profile;

    #[test]
    fn samples_are_small_plans() {
        let plan = Plan::draw(1, Profile::All);
        let mut rng = Rng::stream(1, "samples");
        let sizes: Vec<usize> = (0..200)
            .map(|_| {
                let small = sample(&plan, &mut rng);
                assert_eq!(small.check(), Ok(()));
                small.steps()
            })
            .collect();
        assert!(sizes.iter().all(|size| *size <= 28), "{sizes:?}");
        assert!(sizes.iter().collect::<BTreeSet<_>>().len() > 5, "{sizes:?}");
    }

    #[test]
    fn thinned_plan_is_a_subset_of_the_original() {
        let plan = Plan::draw(1, Profile::All);
        let mut rng = Rng::stream(1, "samples");
        for _ in 0..20 {
            let thin = thinned(&plan, &mut rng);
            assert_eq!(thin.check(), Ok(()));
            assert!(thin.steps() < plan.steps(), "{} of {}", thin.steps(), plan.steps());
            assert!(thin.injections.iter().all(|injection| plan.injections.contains(injection)));
        }
    }

    #[test]
    fn sample_of_empty_plan_is_empty() {
        let empty = Plan { users: vec![Vec::new()], injections: Vec::new(), ..Plan::tiny(1) };
        assert_eq!(sample(&empty, &mut Rng::stream(1, "samples")).steps(), 0);
    }
}
