//! Tests whether the state machines' unit tests or simulation runs detect each generated mutant.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, bail};
use serde::Serialize;

use super::{Copy, Mistake};
use crate::defects::copy::workspace;
use crate::parallel;
use crate::profile::Profile;

/// Limits on the CPU time, in seconds, and the memory, in KiB, of one test program or run. A mutant may loop
/// forever.
const MAX_CPU_SECONDS: u32 = 90;
const MAX_MEMORY_KIB: u64 = 8 << 20;

/// Settings for testing mutants.
#[derive(Clone, Copy, Debug)]
pub struct MutantTestSettings {
    pub first: u64,
    /// Maximum number of runs per mutant.
    pub seeds: u64,
    /// The fault profile. `None` means `masters` for consensus code, `cold` for erasure coding, and otherwise
    /// `all`.
    pub profile: Option<Profile>,
    /// The number of mutants tested in parallel.
    pub jobs: usize,
}

/// The result for one mutant.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    pub mistake: Mistake,
    /// The test that failed.
    pub test: Option<String>,
    /// The seed that violated an invariant, and the checker that found it.
    #[serde(rename = "storm")]
    pub chaos: Option<(u64, String)>,
    /// The number of runs.
    pub runs: u64,
    /// The number of runs whose trace differed from the unmutated one.
    pub differed: u64,
}

impl Verdict {
    /// Returns whether a test or a run detected the mutant.
    pub fn is_caught(&self) -> bool {
        self.test.is_some() || self.chaos.is_some()
    }

    /// Returns whether the mutant was observed to change behavior.
    pub fn matters(&self) -> bool {
        self.is_caught() || self.differed > 0
    }
}

/// The result of one run: its trace hash, and the checker that failed.
type Run = (String, Option<String>);

impl MutantTestSettings {
    /// Tests all mutants of a copy, and calls `progress` with each verdict.
    ///
    /// # Errors
    /// A test or run fails without any mutant, or cannot be started.
    pub fn of(self, copy: &Copy, progress: impl Fn(&Verdict) + Sync) -> anyhow::Result<Vec<Verdict>> {
        let mut profiles: Vec<Profile> =
            copy.mistakes.iter().map(|mistake| self.profile_of(mistake)).collect();
        profiles.sort_unstable();
        profiles.dedup();
        let chaos_runs: Vec<(Profile, u64)> = profiles
            .into_iter()
            .flat_map(|profile| (self.first..self.first + self.seeds).map(move |seed| (profile, seed)))
            .collect();
        let right = parallel::each(&chaos_runs, self.jobs, |chaos| run(copy, 0, *chaos));
        let right: Vec<Run> = right.into_iter().collect::<Result<_, _>>()?;
        for place in copy.mistakes.iter().map(|mistake| place_of(&mistake.file)).collect::<BTreeSet<_>>() {
            if let Some(text) = failing_test(copy, 0, place)? {
                bail!("{text} fails without any mutant; fix that first");
            }
        }
        let numbered: Vec<(u32, &Mistake)> = (1..).zip(&copy.mistakes).collect();
        let verdicts = parallel::each(&numbered, self.jobs, |(number, mistake)| {
            let test = failing_test(copy, *number, place_of(&mistake.file))?;
            let mut verdict =
                Verdict { mistake: (*mistake).clone(), test, chaos: None, runs: 0, differed: 0 };
            let own = self.profile_of(mistake);
            // Skip the runs that violate an invariant even without a mutant.
            let clean = chaos_runs
                .iter()
                .zip(&right)
                .filter(|((profile, _), (_, broken))| *profile == own && broken.is_none());
            for ((profile, seed), (hash, _)) in clean {
                let (now, broken) = run(copy, *number, (*profile, *seed))?;
                verdict.runs += 1;
                verdict.differed += u64::from(now != *hash);
                if let Some(broken) = broken {
                    verdict.chaos = Some((*seed, broken));
                    break;
                }
            }
            progress(&verdict);
            Ok(verdict)
        });
        verdicts.into_iter().collect()
    }

    fn profile_of(self, mistake: &Mistake) -> Profile {
        self.profile.unwrap_or(match &mistake.file {
            file if is_consensus_source(file) => Profile::Masters,
            file if ["/groups", "/stripes", "/sum.rs"].iter().any(|name| file.contains(name)) => {
                Profile::Cold
            }
            _ => Profile::All,
        })
    }
}

/// Returns the tests for a source file: the module of `core`, and whether the consensus tests apply too.
fn place_of(file: &str) -> (&str, bool) {
    let within = file.strip_prefix("core/src/").and_then(|rest| rest.split_once('/'));
    (within.map_or("", |(folder, _)| folder), is_consensus_source(file))
}

/// Returns whether a source file is consensus code.
fn is_consensus_source(file: &str) -> bool {
    file.contains("/raft/") || file.contains("/consensus/")
}

/// Runs a program of the copy with a mutant enabled, under CPU and memory limits.
fn ask(copy: &Copy, program: &Path, number: u32, arguments: &[&str]) -> anyhow::Result<Output> {
    let limited = format!("ulimit -t {MAX_CPU_SECONDS}; ulimit -v {MAX_MEMORY_KIB}; exec \"$0\" \"$@\"");
    Command::new("sh")
        .args(["-c", &limited])
        .arg(program)
        .args(arguments)
        .current_dir(copy.directory().join("core"))
        .env("CAIRN_PLANTED", number.to_string())
        .envs([
            ("PROPTEST_CASES", "64"),
            ("PROPTEST_MAX_SHRINK_ITERS", "0"),
            ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "true"),
        ])
        .output()
        .with_context(|| format!("starting {}", program.display()))
}

/// Executes one simulation run.
fn run(copy: &Copy, number: u32, (profile, seed): (Profile, u64)) -> anyhow::Result<Run> {
    let seed = seed.to_string();
    let arguments = ["hashes", "--first", &seed, "--seeds", "1", "--jobs", "1", "--profile", profile.name()];
    let output = ask(copy, copy.program("cairn-sim")?, number, &arguments)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.split_whitespace().skip(1);
    Ok(match words.next() {
        Some(hash) => (hash.to_owned(), words.next().map(str::to_owned)),
        None if number == 0 => {
            bail!("seed {seed} does not finish: {}", String::from_utf8_lossy(&output.stderr))
        }
        None => (String::new(), Some("did not finish".into())),
    })
}

/// Returns the first failing test among those selected by `place_of`.
fn failing_test(
    copy: &Copy,
    number: u32,
    (module, with_consensus): (&str, bool),
) -> anyhow::Result<Option<String>> {
    for (name, program) in copy.tests() {
        let is_core = name == "cairn_core";
        if !is_core && !with_consensus {
            continue;
        }
        let output = ask(copy, program, number, &[if is_core { module } else { "" }, "--test-threads", "1"])?;
        let text = String::from_utf8_lossy(&output.stdout);
        let failed = text.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
        if !output.status.success() {
            return Ok(Some(failed.unwrap_or("a test does not finish").to_owned()));
        }
    }
    Ok(None)
}

impl Copy {
    fn directory(&self) -> std::path::PathBuf {
        workspace().join("target/planted/mistakes")
    }

    fn program(&self, name: &str) -> anyhow::Result<&Path> {
        let found = self.built.executables.iter().find(|(its, _)| its == name);
        found.map(|(_, path)| &**path).with_context(|| format!("{name} was not built"))
    }

    fn tests(&self) -> impl Iterator<Item = (&str, &Path)> {
        let tests = self.built.executables.iter().filter(|(name, _)| name != "cairn-sim");
        tests.map(|(name, path)| (&**name, &**path))
    }
}
