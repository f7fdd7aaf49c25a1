//! `cairn-sim ci`: runs the fixed set of seeds that every change must pass.

use std::io::Write as _;

use scenarios::census::{self, CI, reason_for_missing};
use scenarios::sweep::Sweep;

use crate::{shared, sweep};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of parallel runs [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
}

/// Returns whether all invariants held. Fails if a request or record type went unused and `UNREACHED` gives
/// no reason.
pub(crate) fn execute(a: Arguments) -> anyhow::Result<bool> {
    let mut held = true;
    for &(profile, first, seeds) in CI {
        let what = Sweep { first, seeds, jobs: shared::jobs(a.jobs), profile };
        held &= sweep::run_and_report(what)?;
    }
    let used = census::all();
    let missed = census::missed(&used);
    let (kinds, marks): (Vec<&str>, Vec<&str>) =
        missed.iter().partition(|name| name.starts_with("request.") || name.starts_with("record."));
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{} of {} requests, records and coverage marks reached",
        used.len() - missed.len(),
        used.len()
    )?;
    for name in &kinds {
        writeln!(out, "  not reached: {name}: {}", reason_for_missing(name).unwrap_or("no reason given"))?;
    }
    writeln!(out, "  coverage marks not reached by these few runs: {}", marks.join(", "))?;
    let unknown: Vec<&str> = kinds.into_iter().filter(|name| reason_for_missing(name).is_none()).collect();
    if !unknown.is_empty() {
        anyhow::bail!(
            "no run uses {}: add it to the workload, or give a reason in scenarios/src/census.rs",
            unknown.join(", ")
        );
    }
    Ok(held)
}
