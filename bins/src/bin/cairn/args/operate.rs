//! Arguments of the commands for operators, such as `status`, `fsck`, `drain` and `admin`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use runtime_real::status::MINUTES;

use crate::operate::masters::MastersCommand;

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Wait until all chunks are fully replicated and no chunkserver is silent, for at most `--timeout`.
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
    let known = text.parse().ok().filter(|minutes| MINUTES.contains(minutes));
    known.ok_or_else(|| format!("must be one of {MINUTES:?}"))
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
    /// Continue although the remaining chunkservers or racks cannot hold the stripes of cold data, which then takes more space.
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) force: bool,
    /// Wait until the chunkserver can be removed, for at most `--timeout`.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// List, add or remove masters.
    #[command(args_conflicts_with_subcommands = true)]
    Masters {
        #[command(subcommand)]
        command: Option<MastersCommand>,
    },
    /// Create, list and revoke S3 access keys.
    S3Key {
        #[command(subcommand)]
        command: S3KeyCommand,
    },
    /// Allow anonymous reads of a bucket.
    S3Public(PublicArgs),
}

/// The directory that holds the gateways' buckets.
#[derive(Debug, Args)]
pub(crate) struct RootArgs {
    /// The root directory that the gateways were started with.
    #[arg(long, default_value = "/", value_name = "DIR")]
    pub(crate) root: String,
}

#[derive(Debug, Args)]
pub(crate) struct PublicArgs {
    /// Name of the bucket.
    pub(crate) bucket: String,
    /// Disable anonymous reads.
    #[arg(long)]
    pub(crate) off: bool,
    #[command(flatten)]
    pub(crate) root: RootArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyOwner {
    /// User that requests signed with the key act as.
    #[arg(value_name = "USER")]
    pub(crate) owner: String,
    /// The user's groups; the first owns new objects [default: one group named after the user].
    #[arg(long = "group", value_name = "NAME[,NAME…]", value_delimiter = ',')]
    pub(crate) of_groups: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum S3KeyCommand {
    /// Create an access key and print it. The secret is shown only once.
    Create {
        #[command(flatten)]
        of: KeyOwner,
        #[command(flatten)]
        root: RootArgs,
    },
    /// List access keys.
    List {
        #[command(flatten)]
        root: RootArgs,
    },
    /// Revoke an access key.
    Revoke {
        /// The access key, as `list` shows it.
        key: String,
        #[command(flatten)]
        root: RootArgs,
    },
}
