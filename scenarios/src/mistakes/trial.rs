//! Whether anybody notices a mistake: the machines' own tests, or storms.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, bail};
use serde::Serialize;

use super::{Copy, Mistake};
use crate::defects::copy::workspace;
use crate::parallel;
use crate::profile::Profile;

/// Processor time of one test program or storm, in seconds, and memory of a process, in KiB: a mistake may lead in circles.
const SECONDS_MAX: u32 = 90;
const MEMORY_MAX: u64 = 8 << 20;

/// How mistakes are tried.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// The first seed.
    pub first: u64,
    /// Storms for each mistake at the most.
    pub seeds: u64,
    /// Which storms; `None`: several masters for what they decide on, `cold` for parity, else the general ones.
    pub profile: Option<Profile>,
    /// Mistakes at once.
    pub jobs: usize,
}

/// What became of a mistake.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The mistake.
    pub mistake: Mistake,
    /// The test that failed.
    pub test: Option<String>,
    /// The seed that broke a promise, and which.
    pub storm: Option<(u64, String)>,
    /// Storms that were run.
    pub runs: u64,
    /// How many of them went otherwise than without the mistake.
    pub differed: u64,
}

impl Verdict {
    /// Whether anybody noticed it.
    pub fn is_caught(&self) -> bool {
        self.test.is_some() || self.storm.is_some()
    }

    /// Whether it makes any difference, as far as that was seen.
    pub fn matters(&self) -> bool {
        self.is_caught() || self.differed > 0
    }
}

/// What one storm comes to: its hash, and the promise that it broke.
type Run = (String, Option<String>);

impl Trial {
    /// Tries all mistakes of a copy; `progress` is told of each verdict as it comes.
    ///
    /// # Errors
    /// Something is wrong without any mistake, or can't be started.
    pub fn of(self, copy: &Copy, progress: impl Fn(&Verdict) + Sync) -> anyhow::Result<Vec<Verdict>> {
        let mut profiles: Vec<Profile> =
            copy.mistakes.iter().map(|mistake| self.profile_of(mistake)).collect();
        profiles.sort_unstable();
        profiles.dedup();
        let storms: Vec<(Profile, u64)> = profiles
            .into_iter()
            .flat_map(|profile| (self.first..self.first + self.seeds).map(move |seed| (profile, seed)))
            .collect();
        let right = parallel::each(&storms, self.jobs, |storm| run(copy, 0, *storm));
        let right: Vec<Run> = right.into_iter().collect::<Result<_, _>>()?;
        for place in copy.mistakes.iter().map(|mistake| place_of(&mistake.file)).collect::<BTreeSet<_>>() {
            if let Some(text) = failing_test(copy, 0, place)? {
                bail!("{text} fails without any mistake; mend that first");
            }
        }
        let numbered: Vec<(u32, &Mistake)> = (1..).zip(&copy.mistakes).collect();
        let verdicts = parallel::each(&numbered, self.jobs, |(number, mistake)| {
            let test = failing_test(copy, *number, place_of(&mistake.file))?;
            let mut verdict =
                Verdict { mistake: (*mistake).clone(), test, storm: None, runs: 0, differed: 0 };
            let own = self.profile_of(mistake);
            // A storm that breaks a promise anyway tells nothing.
            let clean = storms
                .iter()
                .zip(&right)
                .filter(|((profile, _), (_, broken))| *profile == own && broken.is_none());
            for ((profile, seed), (hash, _)) in clean {
                let (now, broken) = run(copy, *number, (*profile, *seed))?;
                verdict.runs += 1;
                verdict.differed += u64::from(now != *hash);
                if let Some(broken) = broken {
                    verdict.storm = Some((*seed, broken));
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
            file if is_of_masters(file) => Profile::Masters,
            file if ["/groups", "/stripes", "/sum.rs"].iter().any(|name| file.contains(name)) => {
                Profile::Cold
            }
            _ => Profile::All,
        })
    }
}

/// Which tests are meant for a source: those of which part of the core, and whether those of consensus, too.
fn place_of(file: &str) -> (&str, bool) {
    let within = file.strip_prefix("core/src/").and_then(|rest| rest.split_once('/'));
    (within.map_or("", |(folder, _)| folder), is_of_masters(file))
}

/// Whether a source has to do with what several masters decide on.
fn is_of_masters(file: &str) -> bool {
    file.contains("/raft/") || file.contains("/consensus/")
}

/// Runs a program of the copy with a mistake switched on, and no longer than it may take.
fn ask(copy: &Copy, program: &Path, number: u32, arguments: &[&str]) -> anyhow::Result<Output> {
    let limited = format!("ulimit -t {SECONDS_MAX}; ulimit -v {MEMORY_MAX}; exec \"$0\" \"$@\"");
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

/// One storm.
fn run(copy: &Copy, number: u32, (profile, seed): (Profile, u64)) -> anyhow::Result<Run> {
    let seed = seed.to_string();
    let arguments = ["hashes", "--first", &seed, "--seeds", "1", "--jobs", "1", "--profile", profile.name()];
    let output = ask(copy, copy.program("cairn-sim")?, number, &arguments)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.split_whitespace().skip(1);
    Ok(match words.next() {
        Some(hash) => (hash.to_owned(), words.next().map(str::to_owned)),
        None if number == 0 => {
            bail!("seed {seed} does not end: {}", String::from_utf8_lossy(&output.stderr))
        }
        None => (String::new(), Some("no end".into())),
    })
}

/// The first test that fails, of those that are meant for a place.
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
            return Ok(Some(failed.unwrap_or("a test does not end").to_owned()));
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
