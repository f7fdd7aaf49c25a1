//! Runs many seeds in parallel, each on its own thread, and aggregates the results.

pub mod junit;
pub mod parallel;
pub mod shard;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use cairn_core::coverage::{COVERAGE_MARKS, Mark};
use runtime_sim::{FaultCounts, TraceMode};
use serde::Serialize;

use crate::cluster::lock;
use crate::coverage::census;
use crate::coverage::combinations::{Combinations, Gaps};
use crate::plan::profile::Profile;
use crate::plan::{Feature, Plan};
use crate::run::{Report, run};
use crate::violation::Violation;

/// The parameters of a sweep.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    pub first: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of parallel runs.
    pub jobs: usize,
    pub profile: Profile,
    /// Only the seeds whose plans have this feature are run.
    pub feature: Option<Feature>,
}

impl Sweep {
    /// Returns the seeds to run, in order.
    pub fn selected(self) -> impl Iterator<Item = u64> {
        let is_selected = move |seed: &u64| {
            self.feature.is_none_or(|feature| Plan::draw(*seed, self.profile).features().contains(&feature))
        };
        (0..self.seeds).map(move |offset| self.first + offset).filter(is_selected)
    }

    /// Returns the number of seeds to run.
    pub fn runs(self) -> u64 {
        if self.feature.is_some() { self.selected().count() as u64 } else { self.seeds }
    }
}

/// A seed that violated an invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failing {
    pub seed: u64,
    pub violations: Vec<Violation>,
    /// The command that replays the run.
    pub replay: String,
    /// The command that writes the run's page.
    #[serde(skip)]
    pub explain: String,
}

/// The results of a sweep.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Seeds that were run.
    pub runs: u64,
    /// Seeds at the end of the range that were not run, because the sweep was stopped.
    pub skipped: u64,
    /// The failing seeds, in order.
    pub failing: Vec<Failing>,
    /// Inputs handled by the state machines.
    pub inputs: u64,
    /// The seeds with the fewest inputs, and how many they have.
    pub smallest: Vec<(u64, u64)>,
    /// The number of runs long enough that startup does not distort their speed.
    pub long_runs: u64,
    /// Median over the long runs of inputs for each second of processor time.
    pub inputs_per_cpu_second: u64,
    /// Users' operations that succeeded.
    pub done: u64,
    /// Users' operations that failed without effect.
    pub failed: u64,
    /// Changes with an unknown outcome.
    pub unknown: u64,
    /// Calls on shared names that were linearized.
    pub ordered: u64,
    /// Records in files with concurrent appenders.
    pub records: u64,
    /// Histories of shared names that were too large to check.
    pub undecided: u64,
    /// The fault phases' share of the simulated time, in percent.
    pub fault_time_percent: u64,
    /// The fault phases' share of the inputs, in percent.
    pub fault_inputs_percent: u64,
    /// Total simulated time, in seconds.
    pub simulated_seconds: u64,
    /// Processor time in milliseconds.
    pub cpu_ms: u64,
    /// The same for each seed.
    #[serde(skip)]
    pub cpu_ms_by_seed: BTreeMap<u64, u64>,
    /// Simulated cluster-hours per CPU hour.
    pub cluster_hours_per_cpu_hour: u64,
    /// The seeds that took longest, with their processor time in milliseconds.
    pub slowest: Vec<(u64, u64)>,
    /// The process's peak memory use, in MiB.
    pub peak_memory_mib: u64,
    /// Memory use after each tenth of the runs, in MiB. Growth indicates a leak between runs.
    pub memory_mib: Vec<u64>,
    /// Counts of the injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// The number of checks that each exemption skipped.
    pub exemptions: BTreeMap<String, u64>,
    /// Requests, records and rare branches, and how often each was reached in this process.
    pub marks: BTreeMap<String, u64>,
    /// The number of runs that reached each coverage mark.
    pub seeds_by_mark: BTreeMap<String, u64>,
    /// The pairs of feature and fault that no run combined.
    pub combinations: Gaps,
    /// Wall time in milliseconds.
    pub wall_ms: u64,
    /// The commit that was run.
    pub commit: String,
}

/// Runs all seeds, and calls `progress` with each report.
pub fn sweep(settings: Sweep, progress: impl Fn(&Report) + Sync) -> Summary {
    sweep_traced(settings, TraceMode::Off, progress)
}

/// Like [`sweep`], but starts no more seeds once `is_stopped` returns true.
pub fn sweep_until(
    settings: Sweep,
    is_stopped: impl Fn() -> bool + Sync,
    progress: impl Fn(&Report) + Sync,
) -> Summary {
    run_seeds(settings, TraceMode::Off, is_stopped, progress)
}

/// Runs all seeds with their traces hashed or recorded, and calls `progress` with each report.
pub fn sweep_traced(settings: Sweep, trace: TraceMode, progress: impl Fn(&Report) + Sync) -> Summary {
    run_seeds(settings, trace, || false, progress)
}

fn run_seeds(
    settings: Sweep,
    trace: TraceMode,
    is_stopped: impl Fn() -> bool + Sync,
    progress: impl Fn(&Report) + Sync,
) -> Summary {
    let started = Instant::now();
    let totals = Mutex::new(Totals { seeds: settings.runs(), ..Totals::default() });
    parallel::each(settings.selected().take_while(|_| !is_stopped()), settings.jobs, |seed| {
        let report = run(&Plan::draw(seed, settings.profile), None, trace);
        progress(&report);
        lock(&totals).add(report, settings.profile);
    });
    totals.into_inner().unwrap_or_else(PoisonError::into_inner).finish(started.elapsed())
}

/// The command that runs one seed again.
pub fn replay_command(seed: u64, profile: Profile) -> String {
    format!("cargo run --release -p scenarios --bin cairn-sim -- replay --seed {seed} --profile {profile}")
}

/// The command that writes a page on which to watch a run. `selection` is the run's arguments.
pub fn explain_command(selection: &str) -> String {
    format!("cargo run --release -p scenarios --bin cairn-sim -- explain {selection}")
}

/// Returns the commit of the sources that this program was built from, as they are now, or "unknown" outside
/// a repository.
pub fn commit() -> String {
    let result = std::process::Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "--short=12", "HEAD"])
        .output();
    match result {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => "unknown".to_owned(),
    }
}

/// Minimum number of inputs of a long run.
pub const LONG_RUN: u64 = 30_000;

/// The number of slowest and of smallest seeds to report.
const EXTREMES: usize = 5;

/// The number of memory samples per sweep.
const MEMORY_SAMPLES: u64 = 10;

/// Returns a memory statistic of this process in MiB (`VmHWM`: peak, `VmRSS`: current), or 0 if the kernel
/// does not report it.
fn memory_mib(figure: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(figure)?.strip_prefix(':'));
    line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}

#[derive(Default)]
struct Totals {
    summary: Summary,
    /// The total number of runs.
    seeds: u64,
    simulated_ms: u64,
    fault_ms: u64,
    fault_inputs: u64,
    cpu: Duration,
    faults: FaultCounts,
    combinations: Combinations,
    speeds: Vec<u64>,
    seeds_by_mark: BTreeMap<Mark, u64>,
}

impl Totals {
    fn add(&mut self, report: Report, profile: Profile) {
        let summary = &mut self.summary;
        let figures = report.figures;
        summary.smallest.push((report.seed, figures.inputs));
        summary.smallest.sort_by_key(|(seed, inputs)| (*inputs, *seed));
        summary.smallest.truncate(EXTREMES);
        summary.runs += 1;
        if summary.runs * MEMORY_SAMPLES / self.seeds > (summary.runs - 1) * MEMORY_SAMPLES / self.seeds {
            summary.memory_mib.push(memory_mib("VmRSS"));
        }
        summary.inputs += figures.inputs;
        summary.done += figures.done + figures.refused;
        summary.failed += figures.failed;
        summary.unknown += figures.unknown;
        summary.ordered += figures.ordered;
        summary.records += figures.records;
        summary.undecided += figures.undecided;
        for (name, count) in report.exemptions {
            *summary.exemptions.entry(name).or_default() += count;
        }
        for mark in report.marks {
            *self.seeds_by_mark.entry(mark).or_default() += 1;
        }
        self.faults += report.faults;
        self.combinations.add(&report.features, &report.injected);
        self.simulated_ms += figures.simulated_ms;
        self.fault_ms += figures.fault_ms;
        self.fault_inputs += figures.fault_inputs;
        self.cpu += report.cpu;
        summary.cpu_ms_by_seed.insert(report.seed, report.cpu.as_millis() as u64);
        summary.slowest.push((report.seed, report.cpu.as_millis() as u64));
        summary.slowest.sort_by_key(|(seed, ms)| (std::cmp::Reverse(*ms), *seed));
        summary.slowest.truncate(EXTREMES);
        if figures.inputs >= LONG_RUN {
            self.speeds.push((figures.inputs as f64 / report.cpu.as_secs_f64().max(1e-6)) as u64);
        }
        if !report.violations.is_empty() {
            summary.failing.push(Failing {
                seed: report.seed,
                violations: report.violations,
                replay: replay_command(report.seed, profile),
                explain: explain_command(&format!("--seed {} --profile {profile}", report.seed)),
            });
        }
    }

    fn finish(mut self, wall: Duration) -> Summary {
        self.summary.skipped = self.seeds - self.summary.runs;
        self.speeds.sort_unstable();
        self.summary.long_runs = self.speeds.len() as u64;
        self.summary.inputs_per_cpu_second = self.speeds.get(self.speeds.len() / 2).copied().unwrap_or(0);
        self.summary.failing.sort_by_key(|f| f.seed);
        self.summary.faults = self.faults.list().into_iter().map(|(name, n)| (name.to_owned(), n)).collect();
        self.summary.combinations = self.combinations.gaps();
        self.summary.marks = census::use_counts();
        let seeds_of = |name| self.seeds_by_mark.get(&Mark::new(name)).copied().unwrap_or(0);
        self.summary.seeds_by_mark =
            COVERAGE_MARKS.iter().map(|name| ((*name).to_owned(), seeds_of(name))).collect();
        self.summary.simulated_seconds = self.simulated_ms / 1000;
        self.summary.fault_time_percent = self.fault_ms * 100 / self.simulated_ms.max(1);
        self.summary.fault_inputs_percent = self.fault_inputs * 100 / self.summary.inputs.max(1);
        self.summary.cpu_ms = self.cpu.as_millis() as u64;
        self.summary.cluster_hours_per_cpu_hour = self.simulated_ms / self.summary.cpu_ms.max(1);
        self.summary.peak_memory_mib = memory_mib("VmHWM");
        self.summary.wall_ms = wall.as_millis() as u64;
        self.summary.commit = commit();
        self.summary
    }
}
