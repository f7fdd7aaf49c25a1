//! Arguments of the commands for operators, such as `status`, `fsck`, `drain` and `admin`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use runtime_real::status::MINUTES;

use super::s3::{LifecycleArgs, PublicArgs, S3KeyCommand, VersioningArgs};

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Wait until all chunks are fully replicated and no daemon or key is missing, for at most `--timeout`.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Refresh interval.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) interval: u64,
    /// Print once and exit (the default without a terminal).
    #[arg(long)]
    pub(crate) once: bool,
    /// Time span to show: 15, 180 or 1440 minutes.
    #[arg(long, default_value = "15", value_parser = minutes)]
    pub(crate) minutes: u32,
    /// Save the master's status page as a self-contained HTML file; `-` is standard output.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["interval", "once", "minutes"])]
    pub(crate) html: Option<PathBuf>,
    /// Overwrite the HTML file if it exists.
    #[arg(short, long, requires = "html")]
    pub(crate) force: bool,
}

fn minutes(text: &str) -> Result<u32, String> {
    let valid = text.parse().ok().filter(|minutes| MINUTES.contains(minutes));
    valid.ok_or_else(|| format!("must be one of {MINUTES:?}"))
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// The master's configuration file [default: /etc/cairn/master.yaml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub(crate) master_settings: Option<PathBuf>,
    /// The chunkserver's configuration file [default: /etc/cairn/chunkserver.yaml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub(crate) chunkserver_settings: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct FsckArgs {
    /// List stray chunks instead: chunks that the master does not know, because they were written after the
    /// backup that it was restored from.
    #[arg(long)]
    pub(crate) strays: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The chunkserver's address, as `cairn status` shows it.
    #[arg(value_name = "ADDRESS")]
    pub(crate) server: String,
    /// Cancel the drain and keep the chunkserver.
    #[arg(long, conflicts_with = "wait")]
    pub(crate) cancel: bool,
    /// Continue although the remaining chunkservers or racks cannot hold the stripes of cold data, which then
    /// takes more space.
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) force: bool,
    /// Wait until the chunkserver can be removed, for at most `--timeout`.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverLogArgs {
    /// The path of the log, or a chunk that `cairn status` lists as stuck, such as `chunk-17`.
    pub(crate) path: String,
    /// Show the replicas, and seal the chunk only if that is safe.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Continue although no intact replica has any data, which discards the whole chunk.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// List, add or remove masters.
    Masters {
        #[command(subcommand)]
        command: Option<MastersCommand>,
    },
    /// After `--accept-backup`, confirm that every chunkserver has connected or is permanently lost.
    ///
    /// Append logs whose last chunk is on none of them then continue without the records in that chunk. Check
    /// first that `cairn status` lists the chunkservers that were added after the backup.
    FinishRestore,
    /// Make an append log usable again whose last chunk cannot be sealed safely.
    ///
    /// Shows the verified length of each replica of that chunk, and seals it at the longest. Records that
    /// only lost or unreachable replicas hold are discarded permanently, so first start every chunkserver
    /// that can return. `cairn status` lists the logs that need this. Only root may run it.
    RecoverLog(RecoverLogArgs),
    /// Create, import, list and revoke S3 access keys.
    S3Key {
        #[command(subcommand)]
        command: S3KeyCommand,
    },
    /// Allow anonymous reads of a bucket.
    S3Public(PublicArgs),
    /// Show the last pass of a bucket's lifecycle rules, or preview the next.
    S3Lifecycle(LifecycleArgs),
    /// Show a bucket's versioning, its object lock and the size of its history.
    ///
    /// S3 clients enable versioning and object lock. Only root may use the options that change something.
    S3Versioning(VersioningArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum MastersCommand {
    /// List the masters, showing the leader and the lag of each follower.
    List,
    /// Add a master that was started on an empty directory, and wait until it has caught up.
    Add {
        /// Address at which the other masters reach it, as `host:port`.
        address: String,
        /// Add it as a non-voting learner. Add it again without this option to make it a voter.
        #[arg(long)]
        copy_only: bool,
    },
    /// Remove a master. Its process exits.
    Remove {
        /// Its address, as `cairn admin masters` lists it.
        address: String,
    },
}
