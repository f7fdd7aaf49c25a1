//! Sweeps over many seeds, in which no invariant may be violated. `SEEDS` is the total number: half use the
//! profile `all`, and the rest are spread over the other profiles.

use super::*;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Returns a profile's share of all seeds.
fn share(profile: Profile, all: u64) -> u64 {
    let kinds = Profile::EACH.len() as u64 - 1;
    if profile == Profile::All { all.div_ceil(2) } else { (all / 2).div_ceil(kinds) }
}

fn storm(profile: Profile, seeds: u64) {
    if let Some(seed) = number("SEED") {
        let report = run(&Plan::draw(seed, profile), None, TraceMode::Full);
        let broken: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        assert!(
            broken.is_empty(),
            "{}\nseed {seed}, commit {}:\n{}",
            report.trace,
            commit(),
            broken.join("\n")
        );
        return;
    }
    let what =
        Sweep { first: 1, seeds: number("SEEDS").map_or(seeds, |all| share(profile, all)), jobs: 1, profile };
    let summary = sweep(what, |_| {});
    let failing: Vec<String> = summary
        .failing
        .iter()
        .map(|f| {
            let broken: Vec<String> = f.violations.iter().map(ToString::to_string).collect();
            format!("seed {}, commit {}:\n  {}\n  {}", f.seed, summary.commit, broken.join("\n  "), f.replay)
        })
        .collect();
    assert!(failing.is_empty(), "{} of {} seeds failed\n{}", failing.len(), summary.runs, failing.join("\n"));
    assert!(summary.done > 0, "no operation succeeded in {} runs", summary.runs);
}

#[test]
fn calm() {
    storm(Profile::Calm, 1);
}

#[test]
fn crashes() {
    storm(Profile::Crashes, 1);
}

#[test]
fn power() {
    storm(Profile::Power, 1);
}

#[test]
fn partitions() {
    storm(Profile::Partitions, 1);
}

#[test]
fn late() {
    storm(Profile::Late, 1);
}

#[test]
fn flips() {
    storm(Profile::Flips, 1);
}

#[test]
fn disk() {
    storm(Profile::Disk, 1);
}

#[test]
fn operators() {
    storm(Profile::Operators, 1);
}

#[test]
fn masters() {
    storm(Profile::Masters, 1);
}

#[test]
fn old_disks() {
    storm(Profile::OldDisks, 2);
}

#[test]
fn short() {
    storm(Profile::Short, 10);
}

#[test]
fn hosts() {
    storm(Profile::Hosts, 2);
}

#[test]
fn kept() {
    storm(Profile::Kept, 10);
}

#[test]
fn everything() {
    storm(Profile::All, 4);
}

#[test]
fn cold() {
    storm(Profile::Cold, 2);
}
