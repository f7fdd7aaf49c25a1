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
    /// Mount options, as for mount(8). By default, `close` and every change of a name return only once the change is committed.
    ///
    /// `writeback`: return first and commit moments later, in order. Much faster with many small files. A crash can lose the latest changes that
    /// were not fsynced, and lock files are not safe across hosts.
    ///
    /// `sync`: commit every `write` before it returns.
    ///
    /// `rescue=DIR`: where a write-back mount saves changes that it cannot store (default: ~/.local/state/cairn).
    ///
    /// `trash`: move deleted files to the trash, where they can be restored.
    ///
    /// Also `ro`, `noexec`, `allow_other`, and `nodeleg` or `noloans` (no directory delegations, which is the default).
    #[arg(short, value_name = "OPTION[,OPTION…]", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
    /// Do not mount: let the write-back mount at this directory accept changes again after it has lost some.
    #[arg(long, conflicts_with_all = ["path", "allow_other", "read_only", "foreground", "log", "options"])]
    pub(crate) acknowledge_loss: bool,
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
