//! `cairn-sim failovers`: measures how long writes are unavailable after the leader fails.

use std::io::Write as _;

use scenarios::failovers::{Death, measure};

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of leader failures of each kind.
    #[arg(long, default_value_t = 1_000)]
    deaths: u64,
    /// Number of masters.
    #[arg(long, default_value_t = 3, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(3..=9))]
    masters: usize,
    /// Number of parallel simulations [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

/// Always returns true, because this is a measurement and not a test.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    let mut results = Vec::new();
    for death in Death::EACH {
        let gaps =
            measure(args.masters, death, args.deaths, shared::jobs(args.jobs)).map_err(anyhow::Error::msg)?;
        if !args.json {
            let description = match death {
                Death::Process => "leader's process crashes",
                Death::Machine => "leader loses power",
                Death::Disk => "leader's disk hangs",
                Death::Servers => "cut off from chunkservers",
                Death::Clients => "cut off from clients",
            };
            writeln!(
                std::io::stdout(),
                "{description:26} {} times: writes unavailable for {} ms (median), {} ms (p99), {} ms (max)",
                gaps.deaths,
                gaps.median_ms,
                gaps.p99_ms,
                gaps.longest_ms
            )?;
        }
        results.push(gaps);
    }
    if args.json {
        shared::print_json(&results)?;
    }
    Ok(true)
}
