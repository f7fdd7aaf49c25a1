//! Mounts a directory of a Cairn cluster through FUSE.
//!
//! The caches and logic are in [`cairn_core_mount`]. `fuse` handles the FUSE protocol and is the only
//! module that depends on `fuser`.

mod delegations;
mod file_mutex;
mod files;
mod fuse;
mod handover;
mod holds;
mod locks;
mod log_file;
mod mappings;
mod namespace;
mod owners;
mod process;
mod rescue;
mod rescuer;
mod spill;
pub mod table;
mod write_path;

pub use handover::{
    Connection, MAX_SAVED_BYTES, Negotiated, Predecessor, SavedMount, SavedMountError, Takeover, take_over,
};
pub use log_file::LogFile;
pub use namespace::{MountNamespace, mount_table};

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client::{ClientError, Cluster, FileId, FileStatus, MasterError};
use cairn_core_mount::Addressing;
use cairn_core_types::levels;
use cairn_core_types::path::numbered;
use tokio::runtime::Handle;
use tokio::sync::watch;

use fuse::{FileSystem, Immutable, Unmounter};
use rescuer::Rescuer;
use write_path::Writes;

/// The prefix of Cairn's sources in the mount table. The file system type cannot identify them, because it is
/// plain `fuse` for the mounts of earlier releases.
pub const SCHEME: &str = "cairn://";

/// Returns the mount table's name for a cluster and path. Shell metacharacters are percent-encoded, because
/// `mount -o remount` passes the name to a shell.
pub fn source(masters: &[String], path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/.,:-_[]".contains(&byte);
    let unescaped = format!("{}{path}", masters.join(","));
    let escape =
        |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    unescaped.bytes().map(escape).collect()
}

/// The extended attribute of a mount's root directory that describes an unacknowledged loss. Removing it
/// acknowledges the loss.
pub const LOSS_ATTRIBUTE: &str = "system.cairn.loss";

/// The extended attribute of a mount's root directory that holds [`MountOptions::as_given`].
pub const OPTIONS_ATTRIBUTE: &str = "system.cairn.options";

/// When a mount commits the changes that programs make.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// Namespace changes before their calls return, and file data on `close` or `fsync`.
    #[default]
    OnClose,
    /// Shortly after their calls return, in order, in directories for which the mount holds a delegation.
    WriteBack,
    /// Every `write` before it returns.
    Sync,
}

/// How long the kernel may use what it has learned without asking again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheTimeouts {
    /// For the attributes of a file.
    pub attributes: Duration,
    /// For the file that a name refers to.
    pub entries: Duration,
}

impl Default for CacheTimeouts {
    fn default() -> CacheTimeouts {
        CacheTimeouts { attributes: Duration::from_secs(1), entries: Duration::from_secs(1) }
    }
}

/// The options of a mount.
#[derive(Clone, Debug, Default)]
pub struct MountOptions {
    /// The cluster directory to mount; the root if empty.
    pub path: String,
    /// The source shown in the mount table, after [`SCHEME`]; see [`source`].
    pub source: String,
    /// Serve every local user, each under their own identity.
    pub everybody: bool,
    /// Do not allow executing programs (`noexec`).
    pub no_programs: bool,
    /// Honour the set-user-ID and set-group-ID bits of programs (`suid`).
    pub allows_set_id: bool,
    /// Allow device nodes to be opened (`dev`).
    pub allows_devices: bool,
    /// Whether a shared mount of root supports ID-mapped mounts. The kernel then omits the caller from most
    /// requests, so by default it does only if it can look up every process of the machine.
    pub allows_id_mapping: Option<bool>,
    /// Mount read-only.
    pub read_only: bool,
    /// The path is in a snapshot, so the kernel caches everything without a timeout. Implies `read_only`.
    pub is_immutable: bool,
    /// Move deleted and replaced files to the trash, as the other interfaces do, instead of deleting them
    /// permanently.
    pub uses_trash: bool,
    /// When changes are committed.
    pub mode: CommitMode,
    /// Where the mount saves changes that it cannot store; by default in the user's state directory.
    pub rescue_dir: Option<PathBuf>,
    /// How long names and attributes are cached.
    pub timeouts: CacheTimeouts,
    /// The namespace that has the mount point.
    pub namespace: MountNamespace,
    /// The options as the user wrote them, separated by commas. A remount may repeat these.
    pub as_given: String,
}

/// The reason why mounting failed.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The cluster rejected a request or did not respond.
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// The masters do not support mounts.
    #[error("the masters run an earlier release that does not support mounts; upgrade them first")]
    Outdated,
    /// The path to mount is not a directory.
    #[error("{0} is not a directory in the cluster")]
    NotADirectory(String),
    /// An immutable mount was requested of a directory in the live tree.
    #[error(
        "-o immutable needs a directory in a snapshot, and {0} is not in one. Create a snapshot and mount that:\n  \
        cairn snapshot create {quoted} NAME\n  \
        cairn mount --path {snapshots}/NAME -o immutable DIR\n\
        Inside a standby, go through the standby's own .snapshot directory instead.",
        quoted = shell_word(.0),
        snapshots = shell_word(&format!("{}/.snapshot", .0.trim_end_matches('/')))
    )]
    NotInSnapshot(String),
    /// An immutable mount was requested of a `.snapshot` directory.
    #[error(
        "-o immutable needs a directory in a snapshot, and {0} is the list of snapshots, which can change. Mount one of them:\n  \
        cairn ls {quoted}\n  \
        cairn mount --path {quoted}/NAME -o immutable DIR",
        quoted = shell_word(.0.trim_end_matches('/'))
    )]
    SnapshotList(String),
    /// An immutable mount for all users was requested with the identity of this user.
    #[error(
        "-o immutable with allow_other reads on behalf of all users, so it needs root's identity and not that of {0}; \
        use root's identity, or leave out allow_other"
    )]
    SharedWithoutRoot(String),
    /// The masters do not support immutable mounts.
    #[error("the masters run an earlier release that does not support -o immutable; upgrade them first")]
    ImmutableUnsupported,
    /// The kernel rejected the mount.
    #[error("{}: {error}{hint}", .at.display())]
    Kernel {
        at: PathBuf,
        error: std::io::Error,
        /// A suggested remedy, or an empty string.
        hint: &'static str,
    },
}

/// Quotes a path for a command that the user may paste into a shell.
fn shell_word(path: &str) -> String {
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/.,:-_+=@".contains(c));
    if is_plain { path.to_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

/// Receives the mount's final result once it has ended.
type Ended = watch::Receiver<Option<Result<(), String>>>;

/// Reports that result.
type OnExit = Box<dyn FnOnce(Result<(), String>) + Send>;

/// A mount, which is served for as long as this value exists.
#[derive(Debug)]
pub struct Mounted {
    unmounter: Unmounter,
    at: PathBuf,
    ended: Ended,
    /// An immutable mount has none.
    changes: Option<Changes>,
}

/// The parts of a mount that hold changes which are not stored yet.
#[derive(Debug)]
struct Changes {
    file_system: Arc<FileSystem>,
    writes: Arc<Writes>,
    rescuer: Arc<Rescuer>,
    cluster: Cluster,
}

/// How long to keep serving a mount that is still in use after it was unmounted.
const UNMOUNT_GRACE: Duration = Duration::from_secs(3);
/// How long such a mount then waits for the dirty pages of its programs' mappings.
const MAPPINGS_TIMEOUT: Duration = Duration::from_secs(20);

/// Mounts a directory of the cluster at `at`, a directory that exists.
pub async fn mount(cluster: Cluster, at: &Path, options: MountOptions) -> Result<Mounted, MountError> {
    let root = mounted_directory(&cluster, &options.path).await?;
    let mount_point = at.to_owned();
    if options.is_immutable {
        let file_system = Immutable::new(cluster, &root, &options).await?;
        let attach = move |runtime, on_exit| file_system.mount(&mount_point, &options, runtime, on_exit);
        let (unmounter, ended) = connect_to_kernel(at, attach).await?;
        return Ok(Mounted { unmounter, at: at.to_owned(), ended, changes: None });
    }
    let starting = Starting::new(cluster, &root, at, &options, Vec::new()).await?;
    let attach = move |file_system: Arc<FileSystem>, runtime, on_exit| {
        Ok((file_system.mount(&mount_point, &options, runtime, on_exit)?, ()))
    };
    Ok(starting.serve(at, attach).await?.0)
}

/// Runs `attach`, which mounts a file system and starts serving it.
async fn connect_to_kernel<T: Send + 'static>(
    at: &Path,
    attach: impl FnOnce(Handle, OnExit) -> std::io::Result<T> + Send + 'static,
) -> Result<(T, Ended), MountError> {
    let (exit_tx, ended) = watch::channel(None);
    let runtime = Handle::current();
    // Mounting waits for the runtime, so it must not block one of its worker threads.
    let mounting = move || attach(runtime, Box::new(move |outcome| drop(exit_tx.send(Some(outcome)))));
    let mounted =
        tokio::task::spawn_blocking(mounting).await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let result =
        mounted.map_err(|error| MountError::Kernel { at: at.to_owned(), hint: hint(&error), error })?;
    Ok((result, ended))
}

async fn mounted_directory(cluster: &Cluster, path: &str) -> Result<FileStatus, MountError> {
    cluster.enable_precise_times();
    let path = if path.is_empty() { "/" } else { path };
    match cluster.stat(path).await? {
        root if !root.directory => Err(MountError::NotADirectory(path.to_owned())),
        root if root.node.non_zero().is_none() => Err(MountError::Outdated),
        root => Ok(root),
    }
}

/// A file system that is ready for the kernel's requests.
struct Starting {
    file_system: Arc<FileSystem>,
    masters: Arc<Masters>,
}

impl Starting {
    async fn new(
        cluster: Cluster,
        root: &FileStatus,
        at: &Path,
        options: &MountOptions,
        extra_groups: Vec<String>,
    ) -> Result<Starting, MountError> {
        let is_write_back = options.mode == CommitMode::WriteBack && !options.read_only;
        let masters = Arc::new(Masters {
            writes: Writes::start(
                cluster.clone(),
                is_write_back,
                rescue::parents(options.rescue_dir.as_deref(), at),
            ),
            cluster: cluster.clone(),
            root: root.node,
            support_file_numbers: false.into(),
            level: 0.into(),
        });
        masters.refresh_features().await?;
        let file_system = FileSystem::new(masters.clone(), root, at, options, extra_groups).await;
        if is_write_back {
            delegations::begin(&cluster).await?;
        }
        Ok(Starting { file_system, masters })
    }

    /// Connects the file system to the kernel with `attach`, and starts the background work.
    async fn serve<T: Send + 'static>(
        self,
        at: &Path,
        attach: impl FnOnce(Arc<FileSystem>, Handle, OnExit) -> std::io::Result<(Unmounter, T)> + Send + 'static,
    ) -> Result<(Mounted, T), MountError> {
        let Starting { file_system, masters } = self;
        let rescuer = file_system.rescuer();
        let served = file_system.clone();
        let ((unmounter, result), ended) =
            connect_to_kernel(at, move |runtime, on_exit| attach(served, runtime, on_exit)).await?;
        tokio::spawn(file_system.clone().watch_losses(ended.clone()));
        let cluster = masters.cluster.clone();
        let writes = masters.writes.clone();
        let at = at.to_owned();
        tokio::spawn(file_system.holds().maintain(masters.clone(), ended.clone()));
        tokio::spawn(masters.await_upgrade(ended.clone()));
        let changes = Some(Changes { file_system, writes, rescuer, cluster });
        Ok((Mounted { unmounter, at, ended, changes }, result))
    }
}

/// The cluster, and the features that its masters support.
#[derive(Debug)]
struct Masters {
    cluster: Cluster,
    /// The cluster's id of the mounted directory.
    root: FileId,
    support_file_numbers: AtomicBool,
    level: AtomicU32,
    writes: Arc<Writes>,
}

impl Masters {
    /// Returns whether the masters accept numbered paths and the timestamps of writes. Earlier releases need
    /// full paths.
    fn support_file_numbers(&self) -> bool {
        self.support_file_numbers.load(Ordering::Relaxed)
    }

    /// Returns whether the masters support precise times, holes, held and unnamed files, quotas and ACLs.
    fn support_all_features(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= levels::QUOTAS
    }

    /// Returns whether the masters support privileges, whiteouts, and `security` and `trusted` attributes.
    fn support_containers(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= levels::DURABILITY
    }

    fn naming(&self) -> Addressing {
        Addressing { root: self.root, by_number: self.support_file_numbers() }
    }

    async fn refresh_features(&self) -> Result<(), ClientError> {
        match self.cluster.stat(numbered(self.root)).await {
            Ok(_) => self.support_file_numbers.store(true, Ordering::Relaxed),
            Err(ClientError::Master(MasterError::InvalidPath { .. })) => {}
            Err(error) => return Err(error),
        }
        // Masters that cannot report their level count as `ERASURE_CODING`, although they may be older.
        let level =
            if self.support_file_numbers() { self.cluster.feature_level().await? } else { levels::MOUNTS };
        self.writes.step(|path| path.set_level(level));
        self.level.store(level, Ordering::Relaxed);
        Ok(())
    }

    /// Polls older masters until they are upgraded, so that the mount starts using the new features.
    async fn await_upgrade(self: Arc<Self>, mut ended: Ended) {
        while self.level.load(Ordering::Relaxed) < levels::LATEST
            && tokio::time::timeout(locks::KEEPALIVE_INTERVAL, ended.wait_for(Option::is_some)).await.is_err()
        {
            let _ = self.refresh_features().await;
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hint(error: &std::io::Error) -> &'static str {
    let has_device = Path::new("/dev/fuse").exists();
    match error.kind() {
        _ if !has_device => {
            "; /dev/fuse is missing: run `modprobe fuse`, or start the container with \
            `--device /dev/fuse`"
        }
        std::io::ErrorKind::NotFound | std::io::ErrorKind::PermissionDenied => {
            "; non-root users need `fusermount3` from the package fuse3, and a container needs \
            `--device /dev/fuse --cap-add SYS_ADMIN`"
        }
        _ => "",
    }
}

impl Mounted {
    /// Waits until another process unmounts it. Changes may still be unsent then: call [`Mounted::finish`].
    pub async fn unmounted(&self) -> Result<(), String> {
        match self.ended.clone().wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().unwrap_or(Ok(())),
            Err(_) => Err("the FUSE thread exited unexpectedly".to_owned()),
        }
    }

    /// Returns a function for a process that must exit at once. It saves the unstored changes in a rescue
    /// directory, and blocks until then, so it must not run on the runtime.
    pub fn emergency_save(&self) -> impl FnOnce() + Send + use<> {
        let rescuer = self.changes.as_ref().map(|changes| Arc::downgrade(&changes.rescuer));
        let runtime = Handle::current();
        move || {
            if let Some(rescuer) = rescuer.and_then(|rescuer| rescuer.upgrade()) {
                runtime.block_on(rescuer.save_all());
            }
        }
    }

    /// Stores all remaining changes of a mount that is no longer in the mount table.
    pub async fn finish(self) -> Result<(), String> {
        let Some(changes) = &self.changes else { return Ok(()) };
        changes.stop(changes.flush()).await
    }

    /// Unmounts it and stores all remaining changes. Programs that still have files open can use them for a
    /// few more seconds.
    pub async fn unmount(self) -> Result<(), String> {
        let unmounting = async {
            let unmounter = self.unmounter.clone();
            let joined = tokio::task::spawn_blocking(move || unmounter.unmount()).await;
            let mut ended = joined
                .map_err(|join_error| join_error.to_string())
                .and_then(|result| result.map_err(|error| error.to_string()));
            if ended.is_ok() {
                let in_use =
                    || Err("the mount is still in use; programs that use it lose access now".to_owned());
                ended =
                    tokio::time::timeout(UNMOUNT_GRACE, self.unmounted()).await.unwrap_or_else(|_| in_use());
            }
            ended
        };
        let Some(changes) = &self.changes else { return unmounting.await };
        let storing = async {
            let mut ended = unmounting.await;
            if ended.is_err() && !changes.file_system.write_back_mappings(MAPPINGS_TIMEOUT).await {
                ended =
                    ended.map_err(|reason| format!("{reason}; unsynced changes to mapped files may be lost"));
            }
            changes.flush().await.and(ended)
        };
        changes.stop(storing).await
    }
}

impl Changes {
    async fn stop(&self, flush: impl Future<Output = Result<(), String>>) -> Result<(), String> {
        let stopped = self.rescuer.stop(flush).await;
        self.rescuer.describe_losses().await.map_or(stopped, Err)
    }

    async fn flush(&self) -> Result<(), String> {
        self.writes.step(|path| path.set_synchronous(true));
        // Both wait for the same cluster, so they share one timeout.
        let (written, queued) = tokio::join!(self.writes.flush_all(), delegations::end(&self.cluster));
        queued.and(written).map_err(|error| format!("not all changes are stored: {error}"))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn mount_source_escapes_shell_metacharacters() {
        let masters = ["m1:7400".to_owned(), "[::1]:7400".to_owned()];
        assert_eq!(
            super::source(&masters, "/a b/$(x);'ö"),
            "m1:7400,[::1]:7400/a%20b/%24%28x%29%3B%27%C3%B6"
        );
    }
}
