//! Arguments of the mount.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct MountArgs {
    /// Where: a directory of this machine.
    pub(crate) at: PathBuf,
    /// The directory of the cluster that appears there.
    #[arg(long, value_name = "PATH", default_value = "/")]
    pub(crate) path: String,
    /// Serve every user of this machine, each by name; else only you. In a closed cluster this takes root's identity.
    #[arg(long)]
    pub(crate) allow_other: bool,
    /// Change nothing.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Stay until it is unmounted or ended, instead of going on in the background.
    #[arg(short, long)]
    pub(crate) foreground: bool,
    /// Append to this file what the mount has to say once it is in the background.
    #[arg(long, value_name = "FILE", conflicts_with = "foreground")]
    pub(crate) log: Option<PathBuf>,
    /// Options as for mount(8). With `trash` what programs delete there can be restored for a while, as everywhere else. With `noloans` what is closed
    /// outlives this machine at once, not a moment later, and work with many files is slower.
    #[arg(short, value_name = "OPTION[,OPTION…]", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UmountArgs {
    /// Where it is mounted.
    #[arg(required = true)]
    pub(crate) at: Vec<PathBuf>,
    /// Take it out of sight at once, although programs still use it.
    #[arg(short, long)]
    pub(crate) lazy: bool,
}
