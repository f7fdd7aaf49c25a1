//! `cairn-sim mutants`: mutation testing with the hand-written mutants.

use std::io::Write as _;

use crate::mutation::verdicts::{Verdict, median_runs, test_all_mutants};
use crate::mutation::{cargo, definition_errors};
use scenarios::defects::Defect;
use scenarios::plan::profile::Profile;
use scenarios::workload::printable::printable;
use serde::Serialize;

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Maximum number of seeds per mutant.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of mutants to test in parallel [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// Test only these mutants.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Use only this fault profile [default: the mutant's own profile for half of the seeds, then `all`].
    #[arg(long)]
    profile: Option<Profile>,
    /// Print the verdicts as JSON.
    #[arg(long)]
    json: bool,
    /// List the mutants, and report those that no longer apply to the sources.
    #[arg(long)]
    list: bool,
    /// Only build the copy of the sources that contains the mutants.
    #[arg(long, conflicts_with = "list")]
    build: bool,
    /// Run the unit tests that mutants name and, without --only, all other tests that need mutants.
    #[arg(long, conflicts_with_all = ["list", "build"])]
    tests: bool,
}

#[derive(Serialize)]
struct Summary {
    verdicts: Vec<Verdict>,
    caught: usize,
    median_runs: u64,
}

/// Returns whether every mutant was detected.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    shared::check_seed_range(args.first, args.seeds)?;
    if args.list {
        return list();
    }
    if args.build {
        writeln!(std::io::stdout(), "{}", cargo::build_program()?.display())?;
        return Ok(true);
    }
    let mut defects = Vec::new();
    for name in &args.only {
        defects.push(shared::defect_by_name(name)?);
    }
    if args.tests {
        return run_named_tests(defects);
    }
    if defects.is_empty() {
        defects = Defect::for_simulation().collect();
    }
    shared::switch_to_mutant_build()?;
    if !args.json {
        writeln!(
            std::io::stdout(),
            "{:24} {:>5} {:>5} {:11} caught by",
            "mutant",
            "runs",
            "seed",
            "profile"
        )?;
    }
    let verdicts = test_all_mutants(
        &defects,
        args.profile,
        args.first,
        args.seeds,
        shared::jobs(args.jobs),
        |verdict| {
            if !args.json {
                // A closed pipe is reported when the summary is printed.
                let _ = print_verdict(verdict);
            }
        },
    );
    let caught = verdicts.iter().filter(|v| v.caught.is_some()).count();
    let summary = Summary { caught, median_runs: median_runs(&verdicts), verdicts };
    if args.json {
        shared::print_json(&summary)?;
    } else {
        print_summary(&summary)?;
    }
    Ok(caught == defects.len())
}

/// Returns whether each mutant makes its named test fail. If `only` is empty, checks every mutant that names
/// a test and then runs the simulator's tests.
fn run_named_tests(only: Vec<Defect>) -> anyhow::Result<bool> {
    let mutants_with_tests: Vec<Defect> = Defect::all().filter(|defect| defect.test().is_some()).collect();
    let defects = if only.is_empty() { &mutants_with_tests } else { &only };
    let caught = cargo::try_named_tests(defects)?;
    for (defect, is_caught) in defects.iter().zip(&caught) {
        let verdict = if *is_caught { "caught by" } else { "NOT CAUGHT by" };
        writeln!(std::io::stdout(), "{:26} {verdict} {}", defect.name(), defect.test().unwrap_or_default())?;
    }
    match caught.iter().all(|is_caught| *is_caught) {
        true if only.is_empty() => Err(cargo::test()),
        are_all_caught => Ok(are_all_caught),
    }
}

/// Lists the mutants and returns whether all of them apply to the sources.
fn list() -> anyhow::Result<bool> {
    let mut out = std::io::stdout().lock();
    for defect in Defect::all() {
        let detected_by = if defect.test().is_some() { "a test" } else { defect.profile().name() };
        writeln!(out, "{:26} {detected_by:10} {}", defect.name(), defect.about())?;
    }
    let definition_errors = definition_errors();
    definition_errors.iter().try_for_each(|error| writeln!(out, "{error}"))?;
    Ok(definition_errors.is_empty())
}

fn print_verdict(verdict: &Verdict) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    write!(out, "{:24} {:>5} ", verdict.defect, verdict.runs)?;
    match &verdict.caught {
        Some(catch) => {
            let mut description =
                format!("{}: {}", catch.violation.checker, printable(&catch.violation.text));
            description.truncate(description.floor_char_boundary(100));
            writeln!(out, "{:>5} {:11} {}", catch.seed, catch.profile.name(), description.replace('\n', " "))
        }
        None => writeln!(out, "{:>5} {:11} NOT CAUGHT", "-", "-"),
    }
}

fn print_summary(summary: &Summary) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    let survivors: Vec<_> =
        summary.verdicts.iter().filter(|v| v.caught.is_none()).map(|v| v.defect.as_str()).collect();
    writeln!(
        out,
        "{} of {} mutants caught (median {} runs)",
        summary.caught,
        summary.verdicts.len(),
        summary.median_runs
    )?;
    if !survivors.is_empty() {
        writeln!(out, "survived: {}", survivors.join(", "))?;
    }
    Ok(())
}
