//! Draws small random samples from a large plan. When steps are removed one by one, a failure that needs luck
//! can be lost at every step. A few steps alone often need less luck than the whole plan, and a hundred short
//! runs take as long as one long run.

use cairn_core::rng::Rng;

use super::edit;
use crate::plan::{Injection, Plan, short};

/// Returns a plan with a few of `plan`'s steps and a new seed.
pub(super) fn sample(plan: &Plan, rng: &mut Rng) -> Plan {
    let mut small = plan.clone();
    small.seed = rng.u64() >> 16;
    let longest_ms = short::keep_few(&mut small.users, rng);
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
    let part = 2 + rng.below(7);
    let (injections, operations) = (plan.injections.len(), edit::operations(plan));
    let mut thin = Plan { seed: rng.u64() >> 16, ..plan.clone() };
    // Iterate backwards, because a removal shifts the later indexes.
    for i in (0..injections).rev().filter(|_| rng.chance(1, part)).collect::<Vec<_>>() {
        thin = edit::without_faults(&thin, i..i + 1);
    }
    for i in (0..operations).rev().filter(|_| rng.chance(1, part)).collect::<Vec<_>>() {
        thin = edit::without_operations(&thin, i..i + 1);
    }
    thin
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::profile::Profile;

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
