//! `cairn-sim ci`: runs the fixed set of seeds that every change must pass.

use std::io::Write as _;

use scenarios::coverage::census::{self, CI, reason_for_missing};
use scenarios::sweep::Sweep;

use super::{shared, sweep};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of parallel runs [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
}

/// Returns whether all invariants held. Fails if a request or record type went unused and `UNREACHED` gives
/// no reason.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    let mut all_passed = true;
    for &(profile, first, seeds) in CI {
        let settings = Sweep { first, seeds, jobs: shared::jobs(args.jobs), profile, feature: None };
        all_passed &= sweep::run_and_report(settings)?;
    }
    let use_counts = census::use_counts();
    let missed = census::missed(&use_counts);
    let (kinds, marks): (Vec<&str>, Vec<&str>) =
        missed.iter().partition(|name| name.starts_with("request.") || name.starts_with("record."));
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{} of {} requests, records and coverage marks reached",
        use_counts.len() - missed.len(),
        use_counts.len()
    )?;
    for name in &kinds {
        writeln!(out, "  not reached: {name}: {}", reason_for_missing(name).unwrap_or("no reason given"))?;
    }
    writeln!(out, "  coverage marks not reached by these few runs: {}", marks.join(", "))?;
    let unexplained: Vec<&str> =
        kinds.into_iter().filter(|name| reason_for_missing(name).is_none()).collect();
    if !unexplained.is_empty() {
        anyhow::bail!(
            "no run uses {}: add it to the workload, or give a reason in scenarios/src/coverage/census.rs",
            unexplained.join(", ")
        );
    }
    Ok(all_passed)
}
