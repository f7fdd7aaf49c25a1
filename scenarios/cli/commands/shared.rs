//! Helpers and arguments shared by several subcommands.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::mutation::cargo;
use anyhow::Context as _;
use scenarios::defects::{Defect, HAS_MUTANTS};
use scenarios::plan::profile::Profile;
use scenarios::plan::{Plan, PlanFile};

/// Returns the requested number of parallel jobs, or by default one per CPU.
pub(crate) fn jobs(requested: Option<usize>) -> usize {
    requested.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Rejects a range of seeds that overflows.
pub(crate) fn check_seed_range(first: u64, seeds: u64) -> anyhow::Result<()> {
    first.checked_add(seeds).map(drop).context("the range of seeds is too large: lower --first or --seeds")
}

/// Prints a result as JSON.
pub(crate) fn print_json<T: serde::Serialize>(value: &T) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    serde_json::to_writer_pretty(&mut out, value).context("writing the result")?;
    writeln!(out).context("writing the result")
}

/// Looks up a mutant by name.
pub(crate) fn defect_by_name(name: &str) -> anyhow::Result<Defect> {
    Defect::by_name(name).with_context(|| {
        let names: Vec<_> = Defect::all().map(|d| d.name()).collect();
        format!("unknown mutant {name}; choose one of {}", names.join(", "))
    })
}

/// Returns `defect`, after switching to the build that contains the mutants if one is requested.
pub(crate) fn ensure_mutant_build(defect: Option<Defect>) -> anyhow::Result<Option<Defect>> {
    if defect.is_some() {
        switch_to_mutant_build()?;
    }
    Ok(defect)
}

/// Re-executes the command in the build that contains the mutants, unless this is that build.
pub(crate) fn switch_to_mutant_build() -> anyhow::Result<()> {
    if HAS_MUTANTS { Ok(()) } else { Err(cargo::exec_mutant_build()) }
}

pub(crate) fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

/// Selects a run, either by seed or by plan file.
#[derive(clap::Args)]
pub(crate) struct RunSelection {
    /// The seed that generates the run.
    #[arg(long)]
    seed: Option<u64>,
    /// The fault profile.
    #[arg(long, default_value_t)]
    profile: Profile,
    /// Run the plan in this file, with the mutant that it names.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "profile"])]
    plan: Option<PathBuf>,
    /// Enable this mutant; `none` disables the mutant that the plan file names.
    #[arg(long)]
    defect: Option<String>,
    /// Run the same plan in another world, which has different latencies and other random details. Failure
    /// rates refer to worlds 0 to 19.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    world: u64,
}

impl RunSelection {
    /// Loads or generates the plan, together with the name of its mutant.
    pub(crate) fn load(&self) -> anyhow::Result<PlanFile> {
        let mut file = match (&self.plan, self.seed) {
            (Some(path), _) => PlanFile::load(path)?,
            (None, Some(seed)) => PlanFile::new(Plan::draw(seed, self.profile)),
            (None, None) => anyhow::bail!("no run selected: pass --seed N or --plan FILE"),
        };
        match self.defect.as_deref() {
            Some("none") => file.defect = None,
            Some(name) => file.defect = Some(defect_by_name(name)?.name().to_owned()),
            None => {}
        }
        file.plan.seed = file.plan.seed.wrapping_add(self.world);
        Ok(file)
    }

    /// Formats the selection as command-line arguments.
    pub(crate) fn to_arguments(&self) -> String {
        let mut text = match (&self.plan, self.seed) {
            (Some(path), _) => format!("--plan {}", path.display()),
            (None, seed) => format!("--seed {} --profile {}", seed.unwrap_or_default(), self.profile),
        };
        if let Some(name) = &self.defect {
            text += &format!(" --defect {name}");
        }
        if self.world > 0 {
            text += &format!(" --world {}", self.world);
        }
        text
    }
}
