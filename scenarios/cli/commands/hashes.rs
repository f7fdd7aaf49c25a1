//! `cairn-sim hashes`: prints trace hashes, for comparing builds or machines.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

use runtime_sim::TraceMode;
use scenarios::plan::profile::Profile;
use scenarios::sweep::{Sweep, sweep_traced};

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 20)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of parallel runs [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// The fault profile.
    #[arg(long, default_value_t)]
    profile: Profile,
}

/// Always returns true; the caller compares the hashes.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    shared::check_seed_range(args.first, args.seeds)?;
    let settings = Sweep {
        first: args.first,
        seeds: args.seeds,
        jobs: shared::jobs(args.jobs),
        profile: args.profile,
        feature: None,
    };
    let hashes = Mutex::new(BTreeMap::new());
    sweep_traced(settings, TraceMode::Hash, |report| {
        let failed_checker = report.violations.first().map(|violation| format!(" {}", violation.checker));
        let entry = (report.trace_hash, failed_checker.unwrap_or_default());
        hashes.lock().unwrap_or_else(PoisonError::into_inner).insert(report.seed, entry);
    });
    let mut out = std::io::stdout().lock();
    for (seed, (hash, failed_checker)) in hashes.into_inner().unwrap_or_else(PoisonError::into_inner) {
        writeln!(out, "{seed} {hash:016x}{failed_checker}")?;
    }
    Ok(true)
}
