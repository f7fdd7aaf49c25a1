//! Verifies the checkers: they must detect every hand-written mutant.

use runtime_sim::TraceMode;
use serde::Serialize;

use scenarios::defects::Defect;
use scenarios::plan::Plan;
use scenarios::plan::profile::Profile;
use scenarios::run::run;
use scenarios::sweep::parallel;
use scenarios::violation::Violation;

/// The result for one mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Verdict {
    /// The mutant's name.
    pub(crate) defect: String,
    /// The run that detected the mutant; `None` if it survived.
    pub(crate) caught: Option<Catch>,
    /// The number of runs needed.
    pub(crate) runs: u64,
}

/// The run that detected a mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Catch {
    pub(crate) seed: u64,
    pub(crate) profile: Profile,
    /// The first violation.
    pub(crate) violation: Violation,
}

/// Runs up to `seeds` seeds in sequence until one detects the mutant. A run that also fails without the
/// mutant does not count. If a profile is passed, it replaces the mutant's own and is the only one used.
pub(crate) fn find_detecting_seed(
    defect: Defect,
    only_profile: Option<Profile>,
    first: u64,
    seeds: u64,
) -> Verdict {
    let own_profile = only_profile.unwrap_or_else(|| defect.profile());
    let mut verdict = Verdict { defect: defect.name().into(), caught: None, runs: 0 };
    // Use half of the seeds for the mutant's own profile and the rest for `all`, except that `all` hardly
    // ever hits what only regression plans expose.
    let is_single_profile =
        matches!(own_profile, Profile::All | Profile::Regressions) || only_profile.is_some();
    let own_seeds = if is_single_profile { seeds } else { seeds.div_ceil(2) };
    let runs = (first..first + own_seeds)
        .map(|seed| (own_profile, seed))
        .chain((first..first + seeds - own_seeds).map(|seed| (Profile::All, seed)));
    for (profile, seed) in runs {
        let plan = Plan::draw(seed, profile);
        let report = run(&plan, Some(defect), TraceMode::Off);
        verdict.runs += 1;
        if let Some(violation) = report.violations.into_iter().next()
            && run(&plan, None, TraceMode::Off).violations.is_empty()
        {
            verdict.caught = Some(Catch { seed, profile, violation });
            break;
        }
    }
    verdict
}

/// Tests `defects`, `jobs` at a time, and calls `progress` with each verdict. The verdicts are in the order
/// of the mutants, and depend neither on the number of jobs nor on each other.
pub(crate) fn test_all_mutants(
    defects: &[Defect],
    only_profile: Option<Profile>,
    first: u64,
    seeds: u64,
    jobs: usize,
    progress: impl Fn(&Verdict) + Sync,
) -> Vec<Verdict> {
    parallel::each(defects, jobs, |defect| {
        let verdict = find_detecting_seed(*defect, only_profile, first, seeds);
        progress(&verdict);
        verdict
    })
}

/// Returns the median number of runs needed for the detected mutants, or 0 if none was detected.
pub(crate) fn median_runs(verdicts: &[Verdict]) -> u64 {
    let mut runs: Vec<u64> = verdicts.iter().filter(|v| v.caught.is_some()).map(|v| v.runs).collect();
    runs.sort_unstable();
    runs.get(runs.len() / 2).copied().unwrap_or(0)
}

#[cfg(all(test, feature = "planted"))]
mod tests {
    use super::*;

    #[test]
    fn verdicts_do_not_depend_on_the_number_of_jobs() {
        let defects = ["read-off-by-one", "rename-keeps-source"].map(|name| Defect::by_name(name).unwrap());
        let sequential = test_all_mutants(&defects, None, 1, 4, 1, |_| {});
        assert_eq!(sequential, test_all_mutants(&defects, None, 1, 4, 2, |_| {}));
        assert!(sequential.iter().all(|verdict| verdict.caught.is_some()), "{sequential:?}");
    }
}
