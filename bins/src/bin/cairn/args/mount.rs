//! Arguments of `mount` and `umount`.

use std::path::PathBuf;

use clap::Args;

use super::values::name_text;

#[derive(Debug, Args)]
pub(crate) struct MountArgs {
    /// Mount point: a local directory.
    #[arg(value_name = "AT")]
    pub(crate) mount_point: PathBuf,
    /// Cluster directory to mount.
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = name_text())]
    pub(crate) path: String,
    /// Allow access by all users of this machine, identified by name. In a secure cluster, this requires
    /// root's identity.
    #[arg(long)]
    pub(crate) allow_other: bool,
    /// Mount read-only.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Mount in another mount namespace, given as a process id or a file such as /proc/PID/ns/mnt. Requires
    /// root.
    #[arg(short = 'N', long, value_name = "NAMESPACE")]
    pub(crate) namespace: Option<PathBuf>,
    /// Stay in the foreground until unmounted or terminated.
    #[arg(short, long)]
    pub(crate) foreground: bool,
    /// Append log messages to FILE while running in the background.
    #[arg(long, value_name = "FILE", conflicts_with = "foreground")]
    pub(crate) log: Option<PathBuf>,
    /// Mount options, as for mount(8). By default, `close` and every change of a name return only once the
    /// change is committed.
    ///
    /// `writeback`: return first and commit moments later, in order. Much faster with many small files. A
    /// crash can lose the latest changes that were not fsynced, and lock files are not safe across hosts.
    ///
    /// `sync`: commit every `write` before it returns.
    ///
    /// `immutable`: mount a directory in a snapshot, such as `--path /data/.snapshot/v1`, read-only and cached
    /// without a timeout. Repeated reads are about as fast as from a local disk.
    ///
    /// `rescue=DIR`: where the mount saves changes that it cannot store (default: ~/.local/state/cairn).
    ///
    /// `trash`: move deleted files to the trash, where they can be restored.
    ///
    /// `attr_timeout=SECONDS`, `entry_timeout=SECONDS`: how long attributes and names are cached (default:
    /// 1). `actimeo=SECONDS` sets both.
    ///
    /// `suid`, `dev`: honour set-ID bits, and allow device nodes to be opened. They take effect only for
    /// root.
    ///
    /// `idmap`, `noidmap`: support ID-mapped mounts, or do not (default: only in the host's PID namespace).
    ///
    /// `remount`: change `ro`, `rw`, `suid`, `dev`, `exec` or their opposites on an existing mount. Requires
    /// root.
    ///
    /// Also `ro`, `noexec`, `allow_other`, and `nodeleg` or `noloans` (no directory delegations, which is the
    /// default).
    #[arg(short, value_name = "OPTION[,OPTION…]", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
    /// Do not mount: show what the mount at this directory has lost, and let it accept changes again.
    #[arg(long, conflicts_with_all = ["path", "allow_other", "read_only", "foreground", "log", "options", "namespace"])]
    pub(crate) acknowledge_loss: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UmountArgs {
    /// Mount points to unmount.
    #[arg(required = true, value_name = "AT")]
    pub(crate) mount_points: Vec<PathBuf>,
    /// Detach the mount immediately, even if it is in use.
    #[arg(short, long)]
    pub(crate) lazy: bool,
}
