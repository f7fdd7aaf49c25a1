//! `cairn-sim hashes`: prints trace hashes, for comparing builds or machines.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

use runtime_sim::TraceMode;
use scenarios::profile::Profile;
use scenarios::sweep::{Sweep, sweep_traced};

use crate::shared;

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
pub(crate) fn execute(a: Arguments) -> anyhow::Result<bool> {
    shared::check_seed_range(a.first, a.seeds)?;
    let what = Sweep { first: a.first, seeds: a.seeds, jobs: shared::jobs(a.jobs), profile: a.profile };
    let hashes = Mutex::new(BTreeMap::new());
    sweep_traced(what, TraceMode::Hash, |report| {
        let broken = report.violations.first().map(|violation| format!(" {}", violation.checker));
        let told = (report.trace_hash, broken.unwrap_or_default());
        hashes.lock().unwrap_or_else(PoisonError::into_inner).insert(report.seed, told);
    });
    let mut out = std::io::stdout().lock();
    for (seed, (hash, broken)) in hashes.into_inner().unwrap_or_else(PoisonError::into_inner) {
        writeln!(out, "{seed} {hash:016x}{broken}")?;
    }
    Ok(true)
}
