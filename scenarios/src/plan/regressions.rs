//! Generates variations of the regression plans in `scenarios/regressions/`: in another world, and possibly
//! with other timing, slower disks or one more fault. Bugs tend to cluster.

use std::path::Path;
use std::sync::LazyLock;

use cairn_core::rng::Rng;

use super::{Plan, PlanFile};
use crate::plan::profile::{Profile, extra_pattern};

/// The number of worlds in which a shrunk plan is tried.
pub const FINAL_PLAN_WORLDS: u64 = 20;

include!(concat!(env!("OUT_DIR"), "/kept.rs"));

/// The regression plans, each repeated according to its weight.
static WEIGHTED_PLANS: LazyLock<Vec<Plan>> = LazyLock::new(|| {
    let files = FILES.iter().filter_map(|text| PlanFile::parse(Path::new("a regression plan"), text).ok());
    files.flat_map(|file| vec![file.plan; weight_of(file.fails_in)]).collect()
});

/// The maximum weight of a rarely failing plan. A higher one would take too many runs from the other plans.
const MAX_WEIGHT: usize = 5;

/// Returns a plan's weight, relative to a plan that fails in every world.
fn weight_of(fails_in: Option<u64>) -> usize {
    fails_in.map_or(1, |worlds| (FINAL_PLAN_WORLDS.div_ceil(worlds.max(1)) as usize).min(MAX_WEIGHT))
}

/// The plan of `seed`.
pub(super) fn draw(seed: u64) -> Plan {
    let mut rng = Rng::stream(seed, "kept");
    let Some(plan_template) = rng.pick(&WEIGHTED_PLANS) else { return Plan::tiny(seed) };
    let mut plan = Plan { seed, profile: Profile::Regressions, ..plan_template.clone() };
    for _ in 0..rng.below(3) {
        let changed = vary(&plan, &mut rng);
        if changed.check().is_ok() && changed.is_survivable() {
            plan = changed;
        }
    }
    plan
}

/// Applies one random change.
fn vary(plan: &Plan, rng: &mut Rng) -> Plan {
    let mut plan = plan.clone();
    match rng.below(5) {
        0 => {
            // Scale all fault times.
            let percent = 50 + rng.below(150);
            plan.injections
                .iter_mut()
                .for_each(|injection| injection.at_ms = injection.at_ms * percent / 100);
        }
        1 => {
            // Lengthen or shorten one fault.
            let index = rng.below(plan.injections.len().max(1) as u64) as usize;
            if let Some(injection) = plan.injections.get_mut(index) {
                injection.for_ms = injection.for_ms * rng.below(300) / 100 + 1;
            }
        }
        2 => {
            // Shift one fault slightly relative to its cue.
            let index = rng.below(plan.injections.len().max(1) as u64) as usize;
            if let Some(moment) = plan.injections.get_mut(index).and_then(|injection| injection.cue.as_mut())
            {
                moment.after_us = moment.after_us * rng.below(300) / 100;
            }
        }
        3 => plan.shape.disk_slow_factor = [1, 8, 40][rng.below(3) as usize],
        _ => {
            let within_ms = plan.chaos_ms;
            plan.injections.extend(extra_pattern(rng, &plan.shape, within_ms));
            plan.injections.sort_by_key(|injection| injection.at_ms);
        }
    }
    plan.chaos_ms = plan.chaos_ms.max(plan.faults_end_ms());
    plan
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn regression_plans_have_valid_settings_and_are_survivable() {
        for text in FILES {
            let file = PlanFile::parse(Path::new("a regression plan"), text).unwrap();
            let shape = &file.plan.shape;
            let validations = [
                shape.master.validate(),
                shape.chunkserver.validate(shape.client.frame_bytes),
                shape.client.validate(),
            ];
            assert!(validations.iter().all(Result::is_ok), "{}: {validations:?}", file.about);
            assert!(file.plan.is_survivable(), "{}", file.about);
        }
    }

    #[test]
    fn variations_cover_most_regression_plans_and_differ() {
        let plans: Vec<Plan> = (0..1_000).map(draw).collect();
        assert!(plans.iter().all(|plan| plan.check() == Ok(()) && plan.is_survivable()));
        // Several regression plans have the same users.
        let workloads =
            |plans: &[Plan]| BTreeSet::from_iter(plans.iter().map(|plan| format!("{:?}", plan.users)));
        let stored = workloads(&WEIGHTED_PLANS);
        let drawn = workloads(&plans).intersection(&stored).count();
        assert!(drawn * 10 > stored.len() * 9, "{drawn} of {}", stored.len());
        let injections: BTreeSet<String> =
            plans.iter().map(|plan| format!("{:?}", plan.injections)).collect();
        assert!(injections.len() > 150, "{}", injections.len());
    }
}
