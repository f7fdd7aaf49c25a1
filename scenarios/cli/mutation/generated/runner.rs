//! Tests whether the state machines' unit tests or simulation runs detect each generated mutant.

use serde::Serialize;

use super::programs::{Run, UnitTests, run};
use super::{GeneratedMutant, MutantBuild};
use crate::mutation::copy::REPORT_ENTRIES;
use scenarios::plan::profile::Profile;
use scenarios::sweep::parallel;

/// A mutant is abandoned if this many runs execute its function and none of their traces differs.
const MAX_UNCHANGED_RUNS: u64 = 16;

/// Settings for testing mutants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MutantTestSettings {
    pub(crate) first: u64,
    /// Maximum number of runs per mutant.
    pub(crate) seeds: u64,
    /// The fault profile. `None` means `masters` for consensus code, `cold` for erasure coding, and otherwise
    /// `all`.
    pub(crate) profile: Option<Profile>,
    /// The number of mutants tested in parallel.
    pub(crate) jobs: usize,
}

/// The result for one mutant.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    pub(crate) mistake: GeneratedMutant,
    /// The test that failed.
    pub(crate) test: Option<String>,
    /// The seed that violated an invariant, and the checker that found it.
    #[serde(rename = "storm")]
    pub(crate) chaos: Option<(u64, String)>,
    /// The number of runs.
    pub(crate) runs: u64,
    /// The number of runs whose trace differed from the unmutated one.
    pub(crate) differed: u64,
}

impl Verdict {
    /// Returns whether a test or a run detected the mutant.
    pub(crate) fn is_caught(&self) -> bool {
        self.test.is_some() || self.chaos.is_some()
    }

    /// Returns whether the mutant was observed to change behavior.
    pub(crate) fn is_effective(&self) -> bool {
        self.is_caught() || self.differed > 0
    }
}

impl MutantTestSettings {
    /// Tests all mutants of a copy, and calls `progress` with each verdict.
    ///
    /// # Errors
    /// A test or run fails without any mutant, or cannot be started.
    pub(crate) fn test_all(
        self,
        copy: &MutantBuild,
        progress: impl Fn(&Verdict) + Sync,
    ) -> anyhow::Result<Vec<Verdict>> {
        let tests = UnitTests::with_coverage(copy)?;
        let mut profiles: Vec<Profile> = copy.mutants.iter().map(|mutant| self.profile_of(mutant)).collect();
        profiles.sort_unstable();
        profiles.dedup();
        let seeds: Vec<(Profile, u64)> = profiles
            .into_iter()
            .flat_map(|profile| (self.first..self.first + self.seeds).map(move |seed| (profile, seed)))
            .collect();
        let unmutated =
            parallel::each(&seeds, self.jobs, |&(profile, seed)| run(copy, REPORT_ENTRIES, profile, seed));
        let unmutated: Vec<Run> = unmutated.into_iter().collect::<Result<_, _>>()?;
        let numbered: Vec<(u32, &GeneratedMutant)> = (1..).zip(&copy.mutants).collect();
        let verdicts = parallel::each(&numbered, self.jobs, |(number, mutant)| {
            let test = tests.first_failure(*number)?;
            let mut verdict = Verdict { mistake: (*mutant).clone(), test, chaos: None, runs: 0, differed: 0 };
            let own_profile = self.profile_of(mutant);
            let relevant = seeds.iter().zip(&unmutated).filter(|((profile, _), baseline)| {
                *profile == own_profile && baseline.violated.is_none() && baseline.entered.contains(number)
            });
            for (&(profile, seed), baseline) in relevant {
                if verdict.is_caught() || verdict.differed == 0 && verdict.runs == MAX_UNCHANGED_RUNS {
                    break;
                }
                let Run { hash, violated, .. } = run(copy, *number, profile, seed)?;
                verdict.runs += 1;
                verdict.differed += u64::from(hash != baseline.hash);
                verdict.chaos = violated.map(|checker| (seed, checker));
            }
            progress(&verdict);
            Ok(verdict)
        });
        verdicts.into_iter().collect()
    }

    fn profile_of(self, mutant: &GeneratedMutant) -> Profile {
        self.profile.unwrap_or(match &mutant.file {
            file if file.contains("/raft/") || file.contains("/consensus/") => Profile::Masters,
            file if ["/groups", "/stripes", "/sum.rs"].iter().any(|name| file.contains(name)) => {
                Profile::Cold
            }
            _ => Profile::All,
        })
    }
}
