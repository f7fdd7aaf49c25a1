//! `cairn-sim sweep`: runs many seeds and prints a summary.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use cairn_core::coverage::DIRECTED;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use scenarios::coverage::census;
use scenarios::plan::Feature;
use scenarios::plan::profile::Profile;
use scenarios::sweep::shard::Shard;
use scenarios::sweep::{LONG_RUN, Summary, Sweep, junit, sweep_until};

use super::interrupt::Interrupt;
use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Run only part I of N equal parts of the seeds, to spread a sweep over N machines.
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    shard: Shard,
    /// Also write the results to this file as JUnit XML, with one test case per seed.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Number of parallel runs [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// The fault profile: calm, crashes, power, partitions, late, flips, disk, operators, masters, old-disks,
    /// slow, cold, small (or short), hosts, space, kept or all.
    #[arg(long, default_value_t)]
    profile: Profile,
    /// Of these seeds, run only those that use this feature, such as mirror or quotas.
    #[arg(long, value_name = "NAME", value_parser = feature)]
    feature: Option<Feature>,
    /// Print the summary as JSON.
    #[arg(long)]
    json: bool,
    /// Print the counts of all coverage marks, not only the rarest.
    #[arg(long)]
    marks: bool,
    /// Fail if a coverage mark is not reached.
    #[arg(long)]
    require_marks: bool,
}

fn feature(name: &str) -> Result<Feature, String> {
    let found = Feature::EACH.iter().find(|(_, known)| *known == name).map(|(feature, _)| *feature);
    found.ok_or_else(|| format!("choose one of {}", Feature::EACH.map(|(_, name)| name).join(", ")))
}

/// The number of least-reached coverage marks that the summary lists.
const RAREST_MARKS_SHOWN: usize = 12;

/// Without a progress bar, a sweep of at least `MIN_SEEDS_FOR_PROGRESS_LINES` seeds logs its progress after
/// each of `PROGRESS_LINES` equal fractions.
const MIN_SEEDS_FOR_PROGRESS_LINES: u64 = 100;
const PROGRESS_LINES: u64 = 10;

/// Returns whether all invariants held.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    shared::check_seed_range(args.first, args.seeds)?;
    let (offset, seeds) = args.shard.of(args.seeds);
    let settings = Sweep {
        first: args.first + offset,
        seeds,
        jobs: shared::jobs(args.jobs),
        profile: args.profile,
        feature: args.feature,
    };
    anyhow::ensure!(
        seeds == 0 || settings.selected().next().is_some(),
        "none of these seeds uses the feature"
    );
    // Created first, so that a wrong path does not waste the sweep.
    let create =
        |path: &PathBuf| File::create(path).with_context(|| format!("cannot create {}", path.display()));
    let junit_file = args.junit.as_ref().map(create).transpose()?;
    let interrupt = Interrupt::install().context("cannot handle signals")?;
    let summary = with_progress_bar(settings, || interrupt.is_received());
    let interruption_message = interruption(settings, &summary);
    let mut error = interruption_message.clone();
    if error.is_none() && args.require_marks {
        error = missed_marks(&summary);
    }
    // If one output fails, the other still gets the results.
    let junit_result = junit_file
        .map_or(Ok(()), |file| junit::write(BufWriter::new(file), &summary, args.profile, error.as_deref()));
    let print_result = if args.json {
        shared::print_json(&summary)
    } else {
        print_summary(&summary, args.profile, if args.marks { usize::MAX } else { RAREST_MARKS_SHOWN })
    };
    junit_result.context("cannot write the JUnit report")?;
    if let Some(message) = interruption_message {
        drop(writeln!(std::io::stderr(), "cairn-sim: {message}"));
    }
    interrupt.raise_again()?;
    print_result?;
    error.map_or(Ok(summary.failing.is_empty()), |message| Err(anyhow::anyhow!(message)))
}

fn interruption(settings: Sweep, summary: &Summary) -> Option<String> {
    let next = settings.selected().nth(summary.runs as usize)?;
    let remaining = settings.seeds - (next - settings.first);
    Some(format!("interrupted: continue with --first {next} --seeds {remaining}, without --shard"))
}

fn missed_marks(summary: &Summary) -> Option<String> {
    let mut missed = census::missed(&summary.marks);
    missed.retain(|name| census::reason_for_missing(name).is_none());
    (!missed.is_empty()).then(|| {
        format!(
            "{} runs never reached {}: extend the simulation to reach them, or write a directed \
            test and list them in mark::DIRECTED",
            summary.runs,
            missed.join(", ")
        )
    })
}

/// Runs a sweep, prints its summary, and returns whether all invariants held.
pub(crate) fn run_and_report(settings: Sweep) -> anyhow::Result<bool> {
    let summary = with_progress_bar(settings, || false);
    print_summary(&summary, settings.profile, RAREST_MARKS_SHOWN)?;
    Ok(summary.failing.is_empty())
}

fn with_progress_bar(settings: Sweep, is_stopped: impl Fn() -> bool + Sync) -> Summary {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds  {msg}  {elapsed}, {eta} to go");
    let seeds = settings.runs();
    let bar = ProgressBar::new(seeds);
    if let Ok(style) = style {
        bar.set_style(style);
    }
    let done = AtomicU64::new(0);
    let failing = AtomicU64::new(0);
    let summary = sweep_until(settings, is_stopped, |report| {
        if !report.violations.is_empty() {
            failing.fetch_add(1, Ordering::Relaxed);
            let checker =
                report.violations.first().map_or("an invariant", |violation| violation.checker.as_str());
            // Without a terminal the progress bar discards lines, but a log should show failures while the
            // sweep is running.
            bar.suspend(|| drop(writeln!(std::io::stderr(), "seed {} violated {checker}", report.seed)));
        }
        let failing = failing.load(Ordering::Relaxed);
        bar.set_message(format!("{failing} failing"));
        bar.inc(1);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        let is_milestone = done * PROGRESS_LINES / seeds > (done - 1) * PROGRESS_LINES / seeds;
        if bar.is_hidden() && is_milestone && done < seeds && seeds >= MIN_SEEDS_FOR_PROGRESS_LINES {
            let elapsed = HumanDuration(bar.elapsed());
            drop(writeln!(std::io::stderr(), "{done} of {seeds} seeds, {failing} failing, {elapsed}"));
        }
    });
    bar.finish_and_clear();
    summary
}

fn print_summary(summary: &Summary, profile: Profile, marks: usize) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{} runs of profile {profile}, commit {}, {:.1} s",
        summary.runs,
        summary.commit,
        summary.wall_ms as f64 / 1e3
    )?;
    let fewest_inputs = summary.smallest.first().map_or(0, |(_, inputs)| *inputs);
    writeln!(out, "  machine inputs   {} ({fewest_inputs} at least in each run)", summary.inputs)?;
    writeln!(
        out,
        "  inputs/CPU-s     {} (median of {} runs with at least {LONG_RUN} inputs)",
        summary.inputs_per_cpu_second, summary.long_runs
    )?;
    writeln!(
        out,
        "  simulated        {:.1} cluster-hours in {:.1} s of processor time: {} times as fast",
        summary.simulated_seconds as f64 / 3600.0,
        summary.cpu_ms as f64 / 1e3,
        summary.cluster_hours_per_cpu_hour
    )?;
    writeln!(
        out,
        "  under faults     {}% of the simulated time, {}% of the inputs",
        summary.fault_time_percent, summary.fault_inputs_percent
    )?;
    let slowest: Vec<_> = summary.slowest.iter().map(|(seed, ms)| format!("{seed} ({ms} ms)")).collect();
    writeln!(out, "  slowest seeds    {}", slowest.join(", "))?;
    let smallest: Vec<_> =
        summary.smallest.iter().map(|(seed, inputs)| format!("{seed} ({inputs} inputs)")).collect();
    writeln!(out, "  smallest seeds   {}", smallest.join(", "))?;
    let memory: Vec<_> = summary.memory_mib.iter().map(u64::to_string).collect();
    writeln!(
        out,
        "  memory           {} MiB peak; after each tenth of the runs {}",
        summary.peak_memory_mib,
        memory.join(", ")
    )?;
    writeln!(
        out,
        "  operations       {} done, {} failed, {} with unknown outcome",
        summary.done, summary.failed, summary.unknown
    )?;
    writeln!(
        out,
        "  shared names     {} calls linearized, {} histories inconclusive",
        summary.ordered, summary.undecided
    )?;
    writeln!(out, "  logs             {} records, each at its acknowledged offset", summary.records)?;
    let faults: Vec<_> = summary.faults.iter().map(|(name, n)| format!("{n} {name}")).collect();
    writeln!(out, "  faults           {}", faults.join(", "))?;
    let skipped: Vec<_> = summary.exemptions.iter().map(|(name, n)| format!("{n} ({name})")).collect();
    writeln!(
        out,
        "  checks skipped   {}",
        if skipped.is_empty() { "none".into() } else { skipped.join(", ") }
    )?;
    write!(out, "{}", summary.combinations)?;
    let missed = census::missed(&summary.marks);
    let reachable = summary.marks.len() - DIRECTED.len();
    writeln!(out, "  marks            {} of {reachable} reached", reachable - missed.len())?;
    let mut reached: Vec<_> = summary.marks.iter().filter(|(_, count)| **count > 0).collect();
    reached.sort_by_key(|(_, count)| **count);
    let counts: Vec<_> = reached.iter().take(marks).map(|(name, count)| format!("{name} {count}")).collect();
    writeln!(out, "  how often        {}", counts.join(", "))?;
    if !missed.is_empty() {
        writeln!(out, "  marks missed     {}", missed.join(", "))?;
    }
    for failing in &summary.failing {
        writeln!(out, "\nseed {} violated an invariant (commit {}):", failing.seed, summary.commit)?;
        for violation in &failing.violations {
            writeln!(out, "  {violation}")?;
        }
        writeln!(out, "  replay: {}", failing.replay)?;
        writeln!(out, "  watch:  {}", failing.explain)?;
    }
    if !summary.failing.is_empty() {
        writeln!(out, "\n{} of {} seeds violated an invariant", summary.failing.len(), summary.runs)?;
    } else if summary.skipped > 0 {
        writeln!(out, "{} seeds passed, and {} were not run", summary.runs, summary.skipped)?;
    } else if summary.runs == 0 {
        writeln!(out, "no seed was run, because the shard is empty")?;
    } else {
        writeln!(out, "all invariants held")?;
    }
    Ok(())
}
