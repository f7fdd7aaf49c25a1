//! Options of commands for operators.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use runtime_real::status::MINUTES;

use crate::operate::masters::MastersCommand;

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Wait until every chunk is at its replication factor and no chunkserver is silent; at the most `--timeout`.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Time between two looks.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) interval: u64,
    /// Look once and end, as without a terminal.
    #[arg(long)]
    pub(crate) once: bool,
    /// The span of time that is shown: 15, 180 or 1440 minutes.
    #[arg(long, default_value = "15", value_parser = minutes)]
    pub(crate) minutes: u32,
    /// Write the master's page with all its data into a file, for sending to somebody; `-` is standard output.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["interval", "once", "minutes"])]
    pub(crate) html: Option<PathBuf>,
    /// Overwrite that file.
    #[arg(short, long, requires = "html")]
    pub(crate) force: bool,
}

fn minutes(text: &str) -> Result<u32, String> {
    let known = text.parse().ok().filter(|minutes| MINUTES.contains(minutes));
    known.ok_or_else(|| format!("it is one of {MINUTES:?}"))
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// The master's settings [default: /etc/cairn/master.yaml, if it is there].
    #[arg(long, value_name = "FILE")]
    pub(crate) master_settings: Option<PathBuf>,
    /// The chunkserver's settings [default: /etc/cairn/chunkserver.yaml, if it is there].
    #[arg(long, value_name = "FILE")]
    pub(crate) chunkserver_settings: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct FsckArgs {
    /// List instead what chunkservers have and the master does not know: it was stored after the backup from which the cluster
    /// went on.
    #[arg(long)]
    pub(crate) strays: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The chunkserver's address, as `cairn status` shows it.
    #[arg(value_name = "ADDRESS")]
    pub(crate) server: String,
    /// Keep it after all.
    #[arg(long, conflicts_with = "wait")]
    pub(crate) cancel: bool,
    /// Continue although the remaining chunkservers or racks cannot hold the stripes of cold data, which then takes more space.
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) force: bool,
    /// Wait until it can be taken away; at the most `--timeout`.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// List the masters, take one in, or take one out.
    #[command(args_conflicts_with_subcommands = true)]
    Masters {
        #[command(subcommand)]
        command: Option<MastersCommand>,
    },
    /// Make, list and end the keys with which the S3 gateways are used.
    S3Key {
        #[command(subcommand)]
        command: S3KeyCommand,
    },
    /// Let everybody read a bucket, who has no key too.
    S3Public(PublicArgs),
}

/// Where the gateways have their buckets.
#[derive(Debug, Args)]
pub(crate) struct RootArgs {
    /// What the gateways were started with.
    #[arg(long, default_value = "/", value_name = "DIR")]
    pub(crate) root: String,
}

#[derive(Debug, Args)]
pub(crate) struct PublicArgs {
    /// The bucket.
    pub(crate) bucket: String,
    /// End that.
    #[arg(long)]
    pub(crate) off: bool,
    #[command(flatten)]
    pub(crate) root: RootArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyOwner {
    /// Whose it is: what is done with it is done by this user.
    #[arg(value_name = "USER")]
    pub(crate) owner: String,
    /// The user's groups; the first owns what is stored [default: one with the user's name].
    #[arg(long = "group", value_name = "NAME[,NAME…]", value_delimiter = ',')]
    pub(crate) of_groups: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum S3KeyCommand {
    /// Make a key, and print it: the secret is not shown again.
    Create {
        #[command(flatten)]
        of: KeyOwner,
        #[command(flatten)]
        root: RootArgs,
    },
    /// List the keys.
    List {
        #[command(flatten)]
        root: RootArgs,
    },
    /// End a key.
    Revoke {
        /// The access key, as `list` shows it.
        key: String,
        #[command(flatten)]
        root: RootArgs,
    },
}
