//! Executes the unit tests and the simulator of a copy, with one mutant enabled.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

use super::MutantBuild;
use crate::mutation::copy::{REPORT_ENTRIES, workspace};
use scenarios::plan::profile::Profile;

/// Limits on the CPU time, in seconds, and the memory, in KiB, of one test program or run. A mutant may loop
/// forever.
const MAX_TEST_SECONDS: u32 = 200;
const MAX_RUN_SECONDS: u32 = 60;
const MAX_MEMORY_KIB: u64 = 8 << 20;

const SIMULATOR: &str = "cairn-sim";

/// The result of one simulation run.
pub(super) struct Run {
    /// The hash of its trace.
    pub(super) hash: String,
    /// The checker that failed.
    pub(super) violated: Option<String>,
    /// With [`REPORT_ENTRIES`], the mutants whose functions it executed.
    pub(super) entered: BTreeSet<u32>,
}

pub(super) fn run(copy: &MutantBuild, number: u32, profile: Profile, seed: u64) -> anyhow::Result<Run> {
    let simulator = copy.built.executables.iter().find(|(name, _)| name == SIMULATOR);
    let (_, program) = simulator.context("the simulator was not built")?;
    let output = command(program, number, MAX_RUN_SECONDS)
        .args(["hashes", "--first", &seed.to_string(), "--seeds", "1", "--jobs", "1"])
        .args(["--profile", profile.name()])
        .output()
        .context("starting the simulator")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    let entered = entries(&errors).map(|(number, _)| number).collect();
    let mut words = text.split_whitespace().skip(1).map(str::to_owned);
    Ok(match words.next() {
        Some(hash) => Run { hash, violated: words.next(), entered },
        None if number == REPORT_ENTRIES => bail!("seed {seed} does not finish: {errors}"),
        None => Run { hash: String::new(), violated: Some("did not finish".into()), entered },
    })
}

/// For each test program and each mutant, the tests that execute the mutant's function. No others can detect
/// it.
pub(super) struct UnitTests<'a>(Vec<(&'a Path, BTreeMap<u32, Vec<String>>)>);

impl<'a> UnitTests<'a> {
    /// Runs all tests without a mutant, and records which mutated functions each executes.
    pub(super) fn with_coverage(copy: &'a MutantBuild) -> anyhow::Result<UnitTests<'a>> {
        let mut programs = Vec::new();
        for (name, program) in copy.built.executables.iter().filter(|(name, _)| name != SIMULATOR) {
            // With more than one thread, each test runs on a thread that has its name.
            let output = command(program, REPORT_ENTRIES, MAX_TEST_SECONDS)
                .args(["--test-threads", "2"])
                .output()
                .with_context(|| format!("starting the tests of {name}"))?;
            if !output.status.success() {
                let text = String::from_utf8_lossy(&output.stdout);
                let test = text.lines().find_map(failed_test).unwrap_or(name);
                bail!("{test} fails without any mutant; fix that first");
            }
            let mut tests: BTreeMap<u32, Vec<String>> = BTreeMap::new();
            for (number, test) in entries(&String::from_utf8_lossy(&output.stderr)) {
                tests.entry(number).or_default().push(test.to_owned());
            }
            programs.push((program.as_path(), tests));
        }
        Ok(UnitTests(programs))
    }

    /// Returns the first test that fails with a mutant.
    pub(super) fn first_failure(&self, number: u32) -> anyhow::Result<Option<String>> {
        for (program, tests) in &self.0 {
            let Some(tests) = tests.get(&number) else { continue };
            let mut child = command(program, number, MAX_TEST_SECONDS)
                .args(["--test-threads", "1", "--exact"])
                .args(tests)
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .with_context(|| format!("starting {}", program.display()))?;
            let output = BufReader::new(child.stdout.take().context("the tests have no output")?);
            let failed =
                output.lines().map_while(Result::ok).find_map(|line| failed_test(&line).map(str::to_owned));
            if failed.is_some() {
                child.kill()?;
            }
            if !child.wait()?.success() {
                return Ok(Some(failed.unwrap_or_else(|| "a test does not finish".to_owned())));
            }
        }
        Ok(None)
    }
}

fn failed_test(line: &str) -> Option<&str> {
    line.strip_prefix("test ")?.strip_suffix(" ... FAILED")
}

/// Parses the output of [`REPORT_ENTRIES`] into mutants and thread names.
fn entries(output: &str) -> impl Iterator<Item = (u32, &str)> {
    output.lines().filter_map(|line| {
        let (number, thread) = line.strip_prefix("entered ")?.split_once(' ')?;
        Some((number.parse().ok()?, thread))
    })
}

/// Returns a command that runs a program of the copy with a mutant enabled, under CPU and memory limits.
fn command(program: &Path, number: u32, seconds: u32) -> Command {
    let limited = format!("ulimit -t {seconds}; ulimit -v {MAX_MEMORY_KIB}; exec \"$0\" \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &limited]).arg(program).current_dir(workspace().join("target/planted/mistakes/core"));
    command.envs([
        ("CAIRN_PLANTED", number.to_string().as_str()),
        // Pending snapshots in the sources would cause a rebuild.
        ("INSTA_UPDATE", "no"),
        ("PROPTEST_CASES", "64"),
        ("PROPTEST_MAX_SHRINK_ITERS", "0"),
        ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "true"),
    ]);
    command
}
