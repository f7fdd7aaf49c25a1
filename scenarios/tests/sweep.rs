//! Sweeps over many seeds, in which no invariant may be violated. `SEEDS` is the total number: half use the
//! profile `all`, and the rest are spread over the other profiles.

use std::io::Write as _;

use scenarios::sweep::{Summary, explain_command, replay_command};
use scenarios::workload::file_system::requests::{Generator, REQUESTS};

use super::*;

/// A failing `SEED` prints this many lines from the end of its trace.
const TRACE_LINES: usize = 200;

fn number_from_env(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Returns a profile's share of all seeds.
fn share(profile: Profile, total: u64) -> u64 {
    let kinds = Profile::EACH.len() as u64 - 1;
    if profile == Profile::All { total.div_ceil(2) } else { (total / 2).div_ceil(kinds) }
}

/// Returns the summary, unless the environment has selected other seeds.
fn run_profile(profile: Profile, seeds: u64) -> Option<Summary> {
    if let Some(seed) = number_from_env("SEED") {
        let report = run(&Plan::draw(seed, profile), None, TraceMode::Full);
        let violations: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        let lines: Vec<&str> = report.trace.lines().collect();
        assert!(
            violations.is_empty(),
            "{}\nseed {seed}, commit {}:\n{}\n{} --full\n{}",
            lines[lines.len().saturating_sub(TRACE_LINES)..].join("\n"),
            commit(),
            violations.join("\n"),
            replay_command(seed, profile),
            explain_command(&format!("--seed {seed} --profile {profile}"))
        );
        return None;
    }
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let settings = Sweep {
        first: 1,
        seeds: number_from_env("SEEDS").map_or(seeds, |total| share(profile, total)),
        jobs,
        profile,
        feature: None,
    };
    let summary = sweep(settings, |_| {});
    let count = |fault: &str| summary.faults[fault];
    // The test harness would capture `eprintln!`.
    let line = format!(
        "profile {profile}: {} seeds, {} partitions, {} crashes, {} power cuts, {} bit flips, {} checks skipped\n",
        summary.runs,
        count("partitions"),
        count("kills"),
        count("power cuts"),
        count("bit flips"),
        summary.exemptions.values().sum::<u64>()
    );
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    let failing: Vec<String> = summary
        .failing
        .iter()
        .map(|f| {
            let violations: Vec<String> = f.violations.iter().map(ToString::to_string).collect();
            format!(
                "seed {}, commit {}:\n  {}\n  {}\n  {}",
                f.seed,
                summary.commit,
                violations.join("\n  "),
                f.replay,
                f.explain
            )
        })
        .collect();
    assert!(failing.is_empty(), "{} of {} seeds failed\n{}", failing.len(), summary.runs, failing.join("\n"));
    assert!(summary.done > 0, "no operation succeeded in {} runs", summary.runs);
    (summary.runs == seeds).then_some(summary)
}

#[test]
fn calm() {
    run_profile(Profile::Calm, 1);
}

#[test]
fn crashes() {
    run_profile(Profile::Crashes, 1);
}

#[test]
fn power() {
    run_profile(Profile::Power, 1);
}

#[test]
fn partitions() {
    run_profile(Profile::Partitions, 1);
}

#[test]
fn late() {
    run_profile(Profile::Late, 1);
}

#[test]
fn flips() {
    run_profile(Profile::Flips, 1);
}

#[test]
fn disk() {
    run_profile(Profile::Disk, 1);
}

#[test]
fn operators() {
    run_profile(Profile::Operators, 1);
}

#[test]
fn masters() {
    run_profile(Profile::Masters, 1);
}

#[test]
fn old_disks() {
    run_profile(Profile::OldDisks, 2);
}

#[test]
fn short() {
    if let Some(summary) = run_profile(Profile::Small, 3_000) {
        let problems = coverage_gate::problems(&summary.seeds_by_mark, coverage_gate::RARE_MARKS);
        assert!(problems.is_empty(), "{}", problems.join("\n"));
        let of_model = REQUESTS.iter().filter(|(_, generator)| matches!(generator, Generator::Model(_)));
        let is_unsent = |name: &&&str| summary.marks[&format!("request.{name}")] == 0;
        let unsent = Vec::from_iter(of_model.flat_map(|(names, _)| *names).filter(is_unsent));
        assert!(unsent.is_empty(), "the model never sends {unsent:?}");
    }
}

#[test]
fn hosts() {
    run_profile(Profile::Hosts, 2);
}

#[test]
fn space() {
    run_profile(Profile::Space, 4);
}

#[test]
fn kept() {
    run_profile(Profile::Regressions, 10);
}

#[test]
fn everything() {
    run_profile(Profile::All, 10);
}

#[test]
fn cold() {
    run_profile(Profile::Cold, 2);
}
