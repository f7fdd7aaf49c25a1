//! Arguments of `cairn mirror`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::path_completion::remote_completer;
use super::values::remote_path;

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Keep DIR, a read-only standby in this cluster, up to date with SOURCE in another. Requires root in both.
    Run(MirrorRunArgs),
    /// Show the published snapshot, lag and progress of each standby.
    Status,
    /// Make the published state of a standby writable. This neither contacts nor stops the source.
    Promote {
        /// The standby.
        #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Promote it even if its first copy is unfinished, which leaves it empty.
        #[arg(long)]
        force: bool,
    },
    /// Make a directory a read-only standby that publishes its present state.
    Demote {
        /// Directory in Cairn.
        #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
        path: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MirrorRunArgs {
    /// Directory in the source cluster.
    #[arg(value_name = "SOURCE", value_parser = remote_path())]
    pub(crate) source: String,
    /// Standby in this cluster. It is created if it is missing.
    #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
    pub(crate) target: String,
    /// Master addresses of the source cluster.
    #[arg(long, required = true, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    pub(crate) source_master: Vec<String>,
    /// Identity file of root in the source cluster, or `none` if that cluster is insecure.
    #[arg(long, value_name = "FILE", default_value = "none")]
    pub(crate) source_identity: PathBuf,
    /// Time from the start of one cycle to the start of the next.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = interval, conflicts_with = "once")]
    pub(crate) every: Duration,
    /// Exit once the standby has the source's present state, or at the first error.
    #[arg(long)]
    pub(crate) once: bool,
    /// Number of the mirror's snapshots that the standby keeps, from 1 to 200.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u8).range(1..=200))]
    pub(crate) keep: u8,
    /// If the standby has changes that the source lacks, keep them in a snapshot `diverged-TIME` and continue.
    #[arg(long)]
    pub(crate) rewind: bool,
    /// Mirror a source that has no entries.
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Discard an unfinished cycle instead of resuming it, after repairing the source.
    #[arg(long, requires = "once")]
    pub(crate) restart: bool,
}

/// Requires a unit, because a plain number would mean milliseconds.
fn interval(text: &str) -> Result<Duration, String> {
    let ms = runtime_real::config::milliseconds(text).ok();
    let ms = ms.filter(|ms| *ms > 0 && text.contains(char::is_alphabetic));
    ms.map(Duration::from_millis).ok_or_else(|| "specify a time with a unit, such as 30s or 5m".to_owned())
}
