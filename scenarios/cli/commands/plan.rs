//! `cairn-sim plan`: writes the plan of a seed as JSON.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Context as _;
use scenarios::plan::profile::Profile;
use scenarios::plan::{Plan, PlanFile};

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The seed that generates the plan.
    #[arg(long)]
    seed: u64,
    /// The fault profile.
    #[arg(long, default_value_t)]
    profile: Profile,
    /// Enable this mutant when the plan is replayed.
    #[arg(long)]
    defect: Option<String>,
    /// Write the plan to this file.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Always returns true, because the plan is not run.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    if let Some(name) = &args.defect {
        shared::defect_by_name(name)?;
    }
    let file = PlanFile { defect: args.defect, ..PlanFile::new(Plan::draw(args.seed, args.profile)) };
    match &args.output {
        Some(path) => shared::write_file(path, &file.to_json())?,
        None => std::io::stdout().write_all(file.to_json().as_bytes()).context("writing the plan")?,
    }
    Ok(true)
}
