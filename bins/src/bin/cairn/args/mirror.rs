//! Arguments of `cairn mirror`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args, Subcommand};

use super::path_completion::remote_completer;
use super::values::remote_path;

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Keep DIR, a read-only standby in this cluster, up to date with SOURCE in another. Requires root in
    /// both.
    Run(MirrorRunArgs),
    /// Compare the snapshot that DIR publishes with SOURCE, byte by byte. Requires root in both clusters.
    Verify(MirrorPair),
    /// Show the published snapshot, lag and progress of each standby.
    Status,
    /// Make the published state of a standby writable. This neither contacts nor stops the source.
    Promote {
        /// The standby.
        #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Promote it even if it has lost data, or its first copy is unfinished, and list what is missing.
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
pub(crate) struct MirrorPair {
    /// Directory in the source cluster.
    #[arg(value_name = "SOURCE", value_parser = remote_path())]
    pub(crate) source: String,
    /// Standby in this cluster. `mirror run` creates it if it is missing.
    #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
    pub(crate) target: String,
    /// Master addresses of the source cluster.
    #[arg(long, required = true, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    pub(crate) source_master: Vec<String>,
    /// Identity file of root in the source cluster, or `none` if that cluster is insecure.
    #[arg(long, value_name = "FILE", default_value = "none")]
    pub(crate) source_identity: PathBuf,
    /// Leave out matching names, such as `*.tmp`, `cache/` or `/logs/**/*.gz`. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) exclude: Vec<String>,
    /// Read at most this much file data per second from the source, such as 20MB.
    #[arg(long, visible_alias = "bwlimit", value_name = "RATE", value_parser = rate)]
    pub(crate) bandwidth_limit: Option<NonZeroU64>,
}

#[derive(Debug, Args)]
pub(crate) struct MirrorRunArgs {
    #[command(flatten)]
    pub(crate) pair: MirrorPair,
    /// Time from the start of one cycle to the start of the next.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = interval, conflicts_with = "once")]
    pub(crate) every: Duration,
    /// Exit once the standby has the source's present state, or at the first error.
    #[arg(long)]
    pub(crate) once: bool,
    /// Number of the mirror's snapshots that the standby keeps, from 1 to 200. The default is 12, or with
    /// `--once` as many as it has, if that is more.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=200))]
    pub(crate) keep: Option<u8>,
    /// If the standby has changes that the source lacks, keep them in a snapshot `diverged-TIME` and
    /// continue.
    #[arg(long)]
    pub(crate) rewind: bool,
    /// In the first cycle, compare the whole standby with the source and send what differs. Needs no common
    /// snapshot.
    #[arg(long)]
    pub(crate) resync: bool,
    /// Mirror a source that has no entries.
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Discard an unfinished cycle instead of resuming it.
    #[arg(long, requires = "once")]
    pub(crate) restart: bool,
}

/// Requires a unit, because a plain number would mean milliseconds.
fn interval(text: &str) -> Result<Duration, String> {
    let ms = runtime_real::config::milliseconds(text).ok();
    let ms = ms.filter(|ms| *ms > 0 && text.contains(char::is_alphabetic));
    ms.map(Duration::from_millis).ok_or_else(|| "specify a time with a unit, such as 30s or 5m".to_owned())
}

/// Requires a unit, because other tools read a plain number as KiB.
fn rate(text: &str) -> Result<NonZeroU64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    let is_bits = size.ends_with('b') && size.contains(char::is_uppercase);
    let size = size.parse::<ByteSize>().ok().filter(|_| size.contains(char::is_alphabetic) && !is_bits);
    size.and_then(|size| NonZeroU64::new(size.0))
        .ok_or_else(|| "specify bytes per second with a unit, such as 500KB or 20MiB".to_owned())
}
