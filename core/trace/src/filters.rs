//! The flags that select lines of a trace.

use cairn_core::time::Time;

/// Filters for the trace. Injected faults and alarms are always printed.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct TraceFilters {
    /// Print only the events of this node and the messages to or from it.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Print only the lines about this chunk.
    #[arg(long, value_name = "NUMBER")]
    pub chunk: Option<u64>,
    /// Print only the lines about this file or directory.
    #[arg(long, value_name = "PATH")]
    pub file: Option<String>,
    /// Print only the events of this client and the messages to or from it.
    #[arg(long, value_name = "NUMBER")]
    pub client: Option<usize>,
    /// Print only the lines from this second of the run on.
    #[arg(long, value_name = "SECOND")]
    pub from: Option<f64>,
    /// Print only the lines up to this second of the run.
    #[arg(long, value_name = "SECOND")]
    pub to: Option<f64>,
}

/// The filters select no time at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--from is later than --to: swap them")]
pub struct ReversedTimes;

impl TraceFilters {
    pub fn validate(&self) -> Result<(), ReversedTimes> {
        if self.from.zip(self.to).is_none_or(|(from, to)| from <= to) { Ok(()) } else { Err(ReversedTimes) }
    }
}

/// Returns whether `at` lies between the seconds of `--from` and `--to`.
pub fn is_between(at: Time, from: Option<f64>, to: Option<f64>) -> bool {
    let seconds = at.0 as f64 / 1e9;
    from.is_none_or(|from| seconds >= from) && to.is_none_or(|to| seconds <= to)
}
