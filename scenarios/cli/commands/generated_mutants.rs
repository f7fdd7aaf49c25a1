//! `cairn-sim mistakes`: mutation testing with generated one-line mutants.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::mutation::generated::{MutantBuild, MutantTestSettings, Verdict, draw};
use scenarios::plan::profile::Profile;

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Source files and folders to mutate, such as core/client/src.
    #[arg(required = true)]
    places: Vec<PathBuf>,
    /// Number of mutants.
    #[arg(long, default_value_t = 100)]
    count: usize,
    /// Seed that selects the sample of mutants.
    #[arg(long, default_value_t = 1)]
    draw: u64,
    /// Maximum number of simulation runs per mutant.
    #[arg(long, default_value_t = 16)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// The fault profile [default: `masters` for consensus code, `cold` for erasure coding, otherwise `all`].
    #[arg(long)]
    profile: Option<Profile>,
    /// Number of mutants to test in parallel [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// Print the verdicts as JSON.
    #[arg(long)]
    json: bool,
    /// Only list the mutants.
    #[arg(long)]
    list: bool,
}

/// Always returns true, because the detection rate is a measurement.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    shared::check_seed_range(args.first, args.seeds)?;
    // Draw extra mutants, because some will not compile.
    let mutants = draw(&args.places, args.count.saturating_mul(3).div_ceil(2), args.draw)?;
    let mut out = std::io::stdout();
    if args.list {
        for mutant in mutants.iter().take(args.count) {
            let new = mutant.new.as_deref().unwrap_or("(removed)");
            writeln!(out, "{}:{}: {}\n    {new}", mutant.file, mutant.line, mutant.old)?;
        }
        return Ok(true);
    }
    let log = |text: &str| drop(writeln!(std::io::stderr(), "{text}"));
    let copy = MutantBuild::build(mutants, args.count, log)?;
    let settings = MutantTestSettings {
        first: args.first,
        seeds: args.seeds,
        profile: args.profile,
        jobs: shared::jobs(args.jobs),
    };
    let verdicts = settings.test_all(&copy, |verdict| {
        if !args.json {
            // A closed pipe is reported when the table is printed.
            let _ = print_verdict(verdict);
        }
    })?;
    if args.json {
        shared::print_json(&verdicts)?;
    } else {
        print_table(&args.places, &verdicts)?;
    }
    Ok(true)
}

fn print_verdict(verdict: &Verdict) -> std::io::Result<()> {
    let Verdict { mistake: mutant, test, chaos, runs, differed } = verdict;
    let mut out = std::io::stdout().lock();
    let detection = match (test, chaos) {
        (None, None) if *differed == 0 => "no difference".to_owned(),
        (None, None) => "NOT DETECTED".to_owned(),
        (test, chaos) => {
            let chaos = chaos.as_ref().map(|(seed, checker)| format!("seed {seed}: {checker}"));
            test.iter().cloned().chain(chaos).collect::<Vec<_>>().join(", ")
        }
    };
    writeln!(out, "{}:{}: {detection}; {differed} of {runs} runs differed", mutant.file, mutant.line)?;
    writeln!(out, "    - {}", mutant.old)?;
    if let Some(new) = &mutant.new {
        writeln!(out, "    + {new}")?;
    }
    Ok(())
}

fn print_table(source_paths: &[PathBuf], verdicts: &[Verdict]) -> std::io::Result<()> {
    let mut folders: BTreeMap<&Path, Vec<&Verdict>> = BTreeMap::new();
    for verdict in verdicts {
        let file = Path::new(&verdict.mistake.file);
        let source_path = source_paths.iter().find(|source_path| file.starts_with(source_path));
        folders.entry(source_path.map_or(file, PathBuf::as_path)).or_default().push(verdict);
    }
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "\n{:36} {:>8} {:>10} {:>11} {:>11} {:>9}",
        "folder", "mutants", "effective", "unit tests", "simulation", "detected"
    )?;
    let all = verdicts.iter().collect();
    for (folder, verdicts) in folders.into_iter().chain([(Path::new("all"), all)]) {
        let count =
            |predicate: fn(&Verdict) -> bool| verdicts.iter().filter(|verdict| predicate(verdict)).count();
        let effective = count(Verdict::is_effective);
        let detected = count(Verdict::is_caught);
        writeln!(
            out,
            "{:36} {:>8} {effective:>10} {:>11} {:>11} {:>7} %",
            folder.display(),
            verdicts.len(),
            count(|verdict| verdict.test.is_some()),
            count(|verdict| verdict.chaos.is_some()),
            (detected * 100).checked_div(effective).unwrap_or(100),
        )?;
    }
    Ok(())
}
