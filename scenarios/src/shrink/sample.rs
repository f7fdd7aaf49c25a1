//! Draws small random samples from a large plan. When steps are removed one by one, a failure that needs luck
//! can be lost at every step. A few steps alone often need less luck than the whole plan, and a hundred short
//! runs take as long as one long run.

use cairn_core::rng::Rng;

use super::edit;
use crate::plan::{Plan, Strike, short};

/// Returns a plan with a few of `plan`'s steps and a new seed.
pub(super) fn sample(plan: &Plan, rng: &mut Rng) -> Plan {
    let mut small = plan.clone();
    small.seed = rng.u64() >> 16;
    let longest_ms = short::keep_few(&mut small.users, rng);
    // Schedule the remaining faults during the remaining operations.
    if rng.chance(1, 2) {
        neighbours(&mut small.strikes, longest_ms, rng);
    } else {
        strangers(&mut small.strikes, longest_ms, rng);
    }
    let end = small.strikes.iter().map(|strike| strike.at_ms + strike.for_ms + 1_100).max().unwrap_or(0);
    small.chaos_ms = end.min(plan.chaos_ms);
    small
}

/// Keeps a few random faults, each at a new random time.
fn strangers(strikes: &mut Vec<Strike>, longest_ms: u64, rng: &mut Rng) {
    let keep = rng.below(5);
    while strikes.len() as u64 > keep {
        strikes.remove(rng.below(strikes.len() as u64) as usize);
    }
    let mut times: Vec<u64> = strikes.iter().map(|_| rng.below(longest_ms + 200)).collect();
    times.sort_unstable();
    for (strike, at_ms) in strikes.iter_mut().zip(times) {
        strike.at_ms = at_ms;
    }
}

/// Keeps a few consecutive faults with their spacing, because they may belong to one pattern.
fn neighbours(strikes: &mut Vec<Strike>, longest_ms: u64, rng: &mut Rng) {
    let count = (1 + rng.below(6) as usize).min(strikes.len());
    let from = rng.below((strikes.len() - count) as u64 + 1) as usize;
    *strikes = strikes[from..from + count].to_vec();
    if count > 2 && rng.chance(1, 2) {
        strikes.remove(rng.below(count as u64) as usize);
    }
    let first = strikes.first().map_or(0, |strike| strike.at_ms);
    let begin = rng.below(longest_ms / 2 + 200);
    for strike in strikes {
        strike.at_ms = strike.at_ms - first + begin;
    }
}

/// Returns the plan with a new seed and a uniformly random subset of its steps removed.
pub(super) fn thinned(plan: &Plan, rng: &mut Rng) -> Plan {
    let part = 2 + rng.below(7);
    let (strikes, operations) = (plan.strikes.len(), edit::operations(plan));
    let mut thin = Plan { seed: rng.u64() >> 16, ..plan.clone() };
    // Iterate backwards, because a removal shifts the later indexes.
    for i in (0..strikes).rev().filter(|_| rng.chance(1, part)).collect::<Vec<_>>() {
        thin = edit::without_strikes(&thin, i..i + 1);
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
    fn a_thinned_plan_has_only_what_was_there() {
        let plan = Plan::draw(1, Profile::All);
        let mut rng = Rng::stream(1, "samples");
        for _ in 0..20 {
            let thin = thinned(&plan, &mut rng);
            assert_eq!(thin.check(), Ok(()));
            assert!(thin.steps() < plan.steps(), "{} of {}", thin.steps(), plan.steps());
            assert!(thin.strikes.iter().all(|strike| plan.strikes.contains(strike)));
        }
    }

    #[test]
    fn a_plan_without_steps_gives_one_without_steps() {
        let empty = Plan { users: vec![Vec::new()], strikes: Vec::new(), ..Plan::tiny(1) };
        assert_eq!(sample(&empty, &mut Rng::stream(1, "samples")).steps(), 0);
    }
}
