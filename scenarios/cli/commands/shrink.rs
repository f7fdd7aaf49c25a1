//! `cairn-sim shrink`: reduces a failing run to a minimal plan.

use std::cell::Cell;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::mutation::verdicts::find_detecting_seed;
use crate::shrink::{Limits, Progress, ShrinkError, Shrunk, shrink};
use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressStyle};
use scenarios::defects::Defect;
use scenarios::plan::FINAL_PLAN_WORLDS;
use scenarios::plan::{Plan, PlanFile};

use super::shared::{self, RunSelection};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    selection: RunSelection,
    /// Find a failing seed for each of these mutants (or `all`) within --seeds runs, and shrink it.
    #[arg(long, value_delimiter = ',', value_name = "DEFECTS", conflicts_with_all = ["seed", "plan", "defect"])]
    mutants: Vec<String>,
    /// Maximum number of seeds per mutant, with --mutants.
    #[arg(long, default_value_t = 40)]
    seeds: u64,
    /// Maximum number of runs; the result depends on this number, never on --jobs.
    #[arg(long, default_value_t = 2_000)]
    runs: u64,
    /// Time limit in minutes; the result then depends on the machine's speed.
    #[arg(long)]
    minutes: Option<f64>,
    /// Number of parallel runs [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// Write the minimal plan here [default: shrunk-SEED.json, with the mutant's name if there is one]; with
    /// --mutants, the directory for all plans.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Returns whether a minimal plan was written.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    let limits = args.limits()?;
    if !args.mutants.is_empty() {
        return shrink_mutants(&args, limits);
    }
    let file = args.selection.load()?;
    shared::ensure_mutant_build(file.defect())?;
    let mut shrunk = with_progress_bar(&file, limits)?;
    shrunk.file.about = format!("{} shrunk from {}", shrunk.violation.checker, args.selection.to_arguments());
    let path = args.output.unwrap_or_else(|| {
        let defect = file.defect.as_ref().map(|name| format!("-{name}")).unwrap_or_default();
        format!("shrunk-{}{defect}.json", file.plan.seed).into()
    });
    shared::write_file(&path, &shrunk.file.to_json())?;
    print(&shrunk, &file.plan, &path)?;
    Ok(true)
}

impl Arguments {
    fn limits(&self) -> anyhow::Result<Limits> {
        let time_limit = match self.minutes {
            Some(minutes) => Some(
                Duration::try_from_secs_f64(minutes * 60.0).context("--minutes takes a positive number")?,
            ),
            None => None,
        };
        Ok(Limits { runs: self.runs, within: time_limit, jobs: shared::jobs(self.jobs) })
    }
}

fn with_progress_bar(file: &PlanFile, limits: Limits) -> Result<Shrunk, ShrinkError> {
    let bar = ProgressBar::new(limits.runs);
    if let Ok(style) = ProgressStyle::with_template("{bar:20} {pos}/{len} runs  {msg}  {elapsed}") {
        bar.set_style(style);
    }
    let last_logged = Cell::new(None);
    let shrunk = shrink(&file.plan, file.defect(), limits, |progress| {
        let Progress { runs, injections, operations, servers, trying } = progress;
        let message =
            format!("{injections} faults, {operations} operations, {servers} servers; trying {trying}");
        // Without a terminal the bar is hidden. Log each smaller plan instead, and each tenth of the budget.
        let milestone = Some((injections, operations, servers, runs * 10 / limits.runs.max(1)));
        if bar.is_hidden() && last_logged.replace(milestone) != milestone {
            drop(writeln!(std::io::stderr(), "{runs} of {} runs, {message}", limits.runs));
        }
        bar.set_position(runs);
        bar.set_message(message);
    });
    bar.finish_and_clear();
    shrunk
}

/// Returns whether every mutant was detected and its run shrunk.
fn shrink_mutants(args: &Arguments, limits: Limits) -> anyhow::Result<bool> {
    let directory = args.output.clone().unwrap_or_else(|| "shrunk".into());
    std::fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
    let mut defects = Vec::new();
    for name in &args.mutants {
        if name == "all" {
            defects.extend(Defect::for_simulation());
        } else {
            defects.push(shared::defect_by_name(name)?);
        }
    }
    shared::switch_to_mutant_build()?;
    let mut out = std::io::stdout();
    let mut step_counts = Vec::new();
    for defect in &defects {
        let name = defect.name();
        let verdict = find_detecting_seed(*defect, None, 1, args.seeds);
        let Some(catch) = verdict.caught else {
            writeln!(out, "{name:26} not caught in {} runs", verdict.runs)?;
            continue;
        };
        let plan = Plan::draw(catch.seed, catch.profile);
        let steps = plan.steps();
        let file = PlanFile { defect: Some(name.into()), ..PlanFile::new(plan) };
        match with_progress_bar(&file, limits) {
            Ok(mut shrunk) => {
                let plan = &shrunk.file.plan;
                writeln!(
                    out,
                    "{name:26} {steps:4} steps -> {:2} ({} faults) in {:4} runs, fails in {:2} of {FINAL_PLAN_WORLDS} worlds, {}{}",
                    plan.steps(),
                    plan.injections.len(),
                    shrunk.runs,
                    shrunk.fails_in,
                    shrunk.violation.checker,
                    if shrunk.suspects.is_empty() {
                        ""
                    } else {
                        "; some candidates also fail without the mutant"
                    }
                )?;
                step_counts.push(plan.steps());
                shrunk.file.about = format!("shrunk from --seed {} --profile {}", catch.seed, catch.profile);
                shared::write_file(&directory.join(format!("{name}.json")), &shrunk.file.to_json())?;
                save_suspect(&shrunk, &directory.join(format!("{name}.suspect")))?;
            }
            Err(error) => writeln!(out, "{name:26} seed {} ({}): {error}", catch.seed, catch.profile)?,
        }
    }
    step_counts.sort_unstable();
    if let Some(median) = step_counts.get(step_counts.len() / 2) {
        writeln!(out, "{} of {} shrunk, median {median} steps", step_counts.len(), defects.len())?;
    }
    Ok(step_counts.len() == defects.len())
}

/// Saves the first candidate plan that also violated an invariant without the mutant.
fn save_suspect(shrunk: &Shrunk, path: &Path) -> anyhow::Result<()> {
    let Some((plan, violation)) = shrunk.suspects.first() else { return Ok(()) };
    let mut file = PlanFile::new(plan.clone());
    file.checker = Some(violation.checker.clone());
    file.about = format!("fails without any mutant: {violation}");
    shared::write_file(path, &file.to_json())
}

fn print(shrunk: &Shrunk, original: &Plan, path: &Path) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    let plan = &shrunk.file.plan;
    let operations = plan.steps() - plan.injections.len();
    writeln!(
        out,
        "reduced {} faults and {} operations to {} and {operations} ({} steps) in {} runs{}",
        original.injections.len(),
        original.steps() - original.injections.len(),
        plan.injections.len(),
        plan.steps(),
        shrunk.runs,
        match (shrunk.is_minimal, shrunk.out_of_time) {
            (true, _) => "; no step can be removed",
            (false, true) => "; a smaller plan may exist: the time limit was reached (--minutes)",
            (false, false) => "; a smaller plan may exist: the run limit was reached (--runs)",
        }
    )?;
    for injection in &plan.injections {
        let cue = injection
            .cue
            .map(|moment| format!(", {} µs after {:?}", moment.after_us, moment.what))
            .unwrap_or_default();
        writeln!(out, "  at {} ms{cue}: {:?} for {} ms", injection.at_ms, injection.fault, injection.for_ms)?;
    }
    for (user, steps) in plan.users.iter().enumerate() {
        for step in steps {
            writeln!(out, "  user {user}, after {} ms: {:?}", step.pause_ms, step.operation)?;
        }
    }
    writeln!(out, "{}", shrunk.violation)?;
    writeln!(out, "fails in {} of {FINAL_PLAN_WORLDS} worlds", shrunk.fails_in)?;
    for (i, (_, violation)) in shrunk.suspects.iter().enumerate() {
        writeln!(out, "note: candidate {i} also violated an invariant without the mutant: {violation}")?;
    }
    if !shrunk.suspects.is_empty() {
        let suspect = path.with_extension("suspect");
        save_suspect(shrunk, &suspect)?;
        writeln!(out, "      saved the first as {}: check whether it shows a real bug", suspect.display())?;
    }
    writeln!(out, "replay: cairn-sim replay --plan {}", path.display())?;
    Ok(())
}
