//! Tracks which features the runs of a sweep have combined with which faults. A bug that needs a pair that
//! no run combined cannot have been found.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::plan::Feature;

/// Faults that need a single master.
const ONE_MASTER_FAULTS: &str = "checkpoint-rot log-rot";

/// Faults that need several masters.
const SEVERAL_MASTERS_FAULTS: &str =
    "accept-backup blank-founder given-up master-rot old-disks stop stuck-copy unnamed-copy";

/// All other faults: those of plans, of hosts, and of final phases.
const GENERAL_FAULTS: &str = "add-server bad-link bad-sector block-data-port change-rack complaint crash-point cut \
    disk-errors drain drift failed-volume-sync flip full-disk garble hung-disk intruder isolate jump kill \
    locked-disk \
    long-pause-client long-pause-master long-pause-server lose-server misdirect omits outage pause \
    pause-all-masters power-cut remove repeat-call repeats replay reset slow-disk slow-node split stall \
    stuck-list stuck-sync volume-away wipe wrong-time zombie \
    host-crash host-partition long-pause-host mount-stop shrinking slow-server stripe-losses";

fn all_faults() -> BTreeSet<&'static str> {
    [ONE_MASTER_FAULTS, SEVERAL_MASTERS_FAULTS, GENERAL_FAULTS]
        .into_iter()
        .flat_map(str::split_whitespace)
        .collect()
}

fn is_possible(feature: Feature, fault: &str) -> bool {
    let excluded = match feature {
        Feature::OneMaster => SEVERAL_MASTERS_FAULTS,
        Feature::ThreeMasters | Feature::FiveMasters => ONE_MASTER_FAULTS,
        _ => "",
    };
    excluded.split_whitespace().all(|other| other != fault)
}

/// The faults that were injected into runs with each feature.
#[derive(Clone, Debug, Default)]
pub struct Combinations(BTreeMap<Feature, BTreeSet<String>>);

/// What a sweep has not tested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Gaps {
    /// The number of possible pairs of a feature and a fault.
    pub pairs: usize,
    /// The number of pairs that occurred in some run.
    pub combined: usize,
    pub unused_features: Vec<&'static str>,
    pub uninjected_faults: Vec<&'static str>,
    /// For each feature that was used, the faults that were injected only into runs without it.
    pub never_combined: BTreeMap<&'static str, Vec<&'static str>>,
}

impl Combinations {
    /// Adds one run.
    pub fn add(&mut self, features: &BTreeSet<Feature>, injected: &BTreeSet<String>) {
        for feature in features {
            self.0.entry(*feature).or_default().extend(injected.iter().cloned());
        }
    }

    pub fn gaps(&self) -> Gaps {
        let is_injected = |fault: &&str| self.0.values().any(|faults| faults.contains(*fault));
        let uninjected_faults = all_faults().into_iter().filter(|fault| !is_injected(fault)).collect();
        let mut gaps = Gaps { uninjected_faults, ..Gaps::default() };
        for (feature, name) in Feature::EACH {
            let possible: Vec<&str> =
                all_faults().into_iter().filter(|fault| is_possible(feature, fault)).collect();
            gaps.pairs += possible.len();
            let Some(injected) = self.0.get(&feature) else {
                gaps.unused_features.push(name);
                continue;
            };
            let (combined, mut missing): (Vec<&str>, _) =
                possible.into_iter().partition(|fault| injected.contains(*fault));
            gaps.combined += combined.len();
            missing.retain(is_injected);
            if !missing.is_empty() {
                gaps.never_combined.insert(name, missing);
            }
        }
        gaps
    }
}

/// Formats lines for the summary of a sweep.
impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  combinations     {} of {} pairs of feature and fault", self.combined, self.pairs)?;
        for (label, names) in
            [("never used", &self.unused_features), ("never injected", &self.uninjected_faults)]
        {
            if !names.is_empty() {
                writeln!(f, "  {label:16} {}", names.join(", "))?;
            }
        }
        for (feature, faults) in &self.never_combined {
            writeln!(f, "  never combined   {feature} with {}", faults.join(", "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::plan::profile::Profile;

    #[test]
    fn gaps_list_possible_pairs_that_no_run_combined() {
        let mut combinations = Combinations::default();
        combinations.add(&[Feature::OneMaster, Feature::Secure].into(), &["kill".to_owned()].into());
        let faults = ["kill", "wipe", "master-rot"].map(str::to_owned);
        combinations.add(&[Feature::ThreeMasters].into(), &faults.into());
        let gaps = combinations.gaps();
        assert_eq!(gaps.combined, 5);
        let expected = [("one-master", vec!["wipe"]), ("secure", vec!["master-rot", "wipe"])];
        assert_eq!(gaps.never_combined, BTreeMap::from(expected));
        assert!(gaps.unused_features.contains(&"locks") && !gaps.unused_features.contains(&"secure"));
        assert!(gaps.uninjected_faults.contains(&"flip") && !gaps.uninjected_faults.contains(&"wipe"));
        assert!(gaps.to_string().contains("  never combined   secure with master-rot, wipe\n"), "{gaps}");
    }

    #[test]
    fn every_generated_fault_is_listed_as_possible_with_its_plans_features() {
        let all = all_faults();
        for (seed, profile) in (0..40).flat_map(|seed| Profile::EACH.map(|profile| (seed, profile))) {
            let plan = Plan::draw(seed, profile);
            let features = plan.features();
            for fault in plan.injections.iter().filter_map(|injection| injection.fault.counted_as()) {
                assert!(all.contains(fault.as_str()), "{fault}");
                let is_expected = features.iter().all(|feature| is_possible(*feature, &fault));
                assert!(
                    is_expected || profile == Profile::Regressions,
                    "{fault} in seed {seed} of {profile}"
                );
            }
        }
    }
}
