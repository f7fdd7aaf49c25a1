//! Opens and locks data directories. A directory must exist, be writable, belong to this process and kind of
//! daemon, and stay the same directory while it is in use.

use cairn_core::chunkserver::VOLUME_IDENTITY;
use std::fs::{DirEntry, File, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use cairn_core::disk::DiskError;
use cairn_core::master::checkpoint;
use cairn_core::message::{KeyId, Medium};

use crate::daemon::StartError;
use crate::encryption::fscrypt;
use crate::held::HeldFiles;

/// The kind of daemon that a directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Master,
    /// One of a chunkserver's data directories.
    Volume,
}

impl Kind {
    /// Returns the name of the identity file, which marks a directory as formatted for this kind.
    pub(crate) fn identity(self) -> &'static str {
        match self {
            Kind::Master => "cairn-master",
            Kind::Volume => VOLUME_IDENTITY,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Kind::Master => "a master's directory",
            Kind::Volume => "a chunkserver's volume",
        }
    }

    fn owner(self) -> &'static str {
        match self {
            Kind::Master => "the master",
            Kind::Volume => "the chunkserver",
        }
    }

    /// Whether an entry is allowed in an unformatted directory: remains of an interrupted format or
    /// checkpoint transfer, or the `lost+found` that mkfs creates.
    fn may_precede(self, name: &str) -> bool {
        let own_prefixes: &[&str] = match self {
            Kind::Master => &["cairn-master", "master-", checkpoint::COPY],
            Kind::Volume => &[VOLUME_IDENTITY, "journal-", "chunks", "staging", "quarantine"],
        };
        name == "lost+found" || own_prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// Whether a master has stopped while it installed a received checkpoint. It removes its identity file first,
/// and completes the installation at its next start.
fn is_installing(path: &Path, kind: Kind) -> bool {
    let is_received =
        |entry: DirEntry| checkpoint::received_index(&entry.file_name().to_string_lossy()).is_some();
    kind == Kind::Master && std::fs::read_dir(path).is_ok_and(|entries| entries.flatten().any(is_received))
}

/// Returns whether a daemon of this kind has used a directory.
pub(crate) fn has_data(path: &Path, kind: Kind) -> bool {
    path.join(kind.identity()).exists() || is_installing(path, kind)
}

/// Rejects a directory of the other kind of daemon, or one that contains unrelated files.
fn check_kind(path: &Path, kind: Kind) -> Result<(), String> {
    let mut foreign_entry = None;
    for entry in std::fs::read_dir(path).map_err(|error| format!("can't be listed ({error})"))? {
        let name = entry.map_err(|error| format!("can't be listed ({error})"))?.file_name();
        let name = name.to_string_lossy();
        if name == kind.identity() {
            return Ok(());
        }
        if let Some(other) = [Kind::Master, Kind::Volume].iter().find(|other| name == other.identity()) {
            return Err(format!("is {}; give {} a directory of its own", other.name(), kind.owner()));
        }
        if !kind.may_precede(&name) {
            foreign_entry = Some(name.into_owned());
        }
    }
    match foreign_entry {
        Some(_) if kind == Kind::Volume && path.join("master-position").exists() => Err(format!(
            "has a volume's files but no {VOLUME_IDENTITY} file; restore it, or use an empty directory"
        )),
        Some(name) if !is_installing(path, kind) => {
            Err(format!("contains {name:?}, which is not Cairn's; use an empty directory"))
        }
        _ => Ok(()),
    }
}

/// A data directory, locked until this is dropped. The lock is on the directory itself, so it leaves no file
/// behind and ends with the process.
///
/// All operations are relative to the directory's descriptor, never to its path. If the file system were
/// unmounted, the path would lead to the empty mount point, and writes to that would succeed and be
/// acknowledged.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    kind: Kind,
    opened: File,
    /// The identifier of its fscrypt key.
    key: Option<KeyId>,
    /// Whether its disk does not complete operations, so that a shutdown must not wait for it.
    pub(crate) is_hung: AtomicBool,
    held: Arc<HeldFiles>,
}

impl DataDir {
    #[cfg(test)]
    pub(crate) fn unlocked(path: &Path) -> Arc<DataDir> {
        Arc::new(DataDir::open(path, Kind::Volume).unwrap())
    }

    /// Opens a directory without locking it.
    pub(crate) fn open(path: &Path, kind: Kind) -> io::Result<DataDir> {
        let opened = File::open(path)?;
        Ok(DataDir {
            path: path.to_owned(),
            kind,
            key: fscrypt::policy(opened.as_fd()).and_then(|policy| policy.key),
            opened,
            is_hung: false.into(),
            held: Arc::default(),
        })
    }

    /// Opens this directory again, for a thread that may outlive the lock.
    pub(crate) fn without_lock(&self) -> io::Result<DataDir> {
        let flags = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::CLOEXEC;
        let opened = rustix::fs::openat(self.fd(), ".", flags, rustix::fs::Mode::empty())?.into();
        Ok(DataDir {
            path: self.path.clone(),
            kind: self.kind,
            key: self.key,
            opened,
            is_hung: false.into(),
            held: self.held.clone(),
        })
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn key(&self) -> Option<KeyId> {
        self.key
    }

    /// Whether the directory is encrypted, and the kernel lacks its key.
    pub(crate) fn is_locked(&self) -> bool {
        self.key.is_some_and(|key| fscrypt::has_key(self.fd(), key).is_ok_and(|has_key| !has_key))
    }

    /// Returns the files that are put back if they are removed.
    pub(crate) fn held(&self) -> &HeldFiles {
        &self.held
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the descriptor that all names are resolved against.
    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.opened.as_fd()
    }

    /// Whether the directory has an identity file.
    pub(crate) fn is_formatted(&self) -> bool {
        self.probe_identity_file().is_ok()
    }

    fn probe_identity_file(&self) -> rustix::io::Result<()> {
        rustix::fs::statat(self.fd(), self.kind.identity(), rustix::fs::AtFlags::empty()).map(drop)
    }

    /// Fails if the directory has no identity file, and would therefore be formatted.
    pub(crate) fn require_formatted(&self) -> Result<(), StartError> {
        if is_installing(&self.path, self.kind) {
            return Ok(());
        }
        let identity = self.kind.identity();
        self.probe_identity_file().map_err(|error| {
            let what = format!(
                "has no {identity} in it ({error}), and require_formatted is set; mount the correct \
            disk, or start once without require_formatted to make it {}",
                self.kind.name()
            );
            StartError::Directory { path: self.path.clone(), what }
        })
    }

    /// Fails if the path no longer leads to this directory, because the next start would not find the data.
    pub(crate) fn check(&self) -> io::Result<()> {
        let opened = self.opened.metadata()?;
        let is_same_directory =
            |current: std::fs::Metadata| (current.dev(), current.ino()) == (opened.dev(), opened.ino());
        match std::fs::metadata(&self.path).map(is_same_directory) {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.gone("another directory is in its place")),
            Err(error) => Err(self.gone(&error.to_string())),
        }
    }

    fn gone(&self, what: &str) -> io::Error {
        let path = self.path.display();
        io::Error::other(format!("{path} was unmounted or replaced ({what}); restore the original directory"))
    }
}

/// The `statfs` types of tmpfs and ramfs.
const RAM_FILE_SYSTEM_TYPES: [i64; 2] = [0x0102_1994, 0x8584_58f6];
pub(crate) const BTRFS: i64 = 0x9123_683e;
pub(crate) const ZFS: i64 = 0x2fc1_2fc1;

/// Returns the `statfs` type of a file's file system.
pub(crate) fn file_system_type(file: BorrowedFd<'_>) -> Option<i64> {
    Some(rustix::fs::fstatfs(file).ok()?.f_type as i64)
}

/// Returns whether a file is on a file system without a device.
pub(crate) fn is_in_memory(file: BorrowedFd<'_>) -> bool {
    file_system_type(file).is_some_and(|kind| RAM_FILE_SYSTEM_TYPES.contains(&kind))
}

/// Detects the storage medium of a directory, if the system reports it.
pub(crate) fn medium(path: &Path) -> Option<Medium> {
    let kind = rustix::fs::statfs(path).ok()?.f_type as i64;
    if RAM_FILE_SYSTEM_TYPES.contains(&kind) {
        return Some(Medium::Ram);
    }
    let device = std::fs::metadata(path).ok()?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let device = std::fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    // For a partition, the queue attributes are in the parent directory, that of the disk.
    let disk = [device.as_path(), device.parent()?].into_iter().find(|disk| disk.join("queue").is_dir())?;
    let name = disk.file_name()?.to_str()?;
    if name.starts_with("ram") || name.starts_with("zram") {
        return Some(Medium::Ram);
    }
    match std::fs::read_to_string(disk.join("queue/rotational")).ok()?.trim() {
        "0" => Some(Medium::Ssd),
        _ => Some(Medium::Hdd),
    }
}

/// Returns the error if a disk is missing or unreadable. Unlike a configuration error, this does not stop the
/// other volumes.
pub(crate) fn absence(path: &Path) -> Option<DiskError> {
    let text = |error: &dyn std::fmt::Display| format!("{}: {error}; is its disk mounted?", path.display());
    match std::fs::metadata(path) {
        Err(error) => Some(DiskError::Gone(text(&error))),
        Ok(metadata) if metadata.is_dir() => {
            std::fs::read_dir(path).err().map(|error| DiskError::Gone(text(&error)))
        }
        Ok(_) => None,
    }
}

/// Validates and locks a data directory.
pub(crate) fn lock(path: &Path, kind: Kind) -> Result<Arc<DataDir>, StartError> {
    let unusable = |what: String| StartError::Directory { path: path.to_owned(), what };
    let metadata = std::fs::metadata(path).map_err(|error| {
        unusable(format!(
            "{error}; mount the disk that belongs there, or name an existing directory with `data`"
        ))
    })?;
    if !metadata.is_dir() {
        return Err(unusable("is not a directory".into()));
    }
    match rustix::fs::access(path, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK) {
        // A read-only volume can still serve reads.
        Err(rustix::io::Errno::ROFS) if kind == Kind::Volume => {}
        Err(error) => {
            let text = format!("can't be written ({error}); check its owner, its mode and how it is mounted");
            return Err(unusable(text));
        }
        Ok(()) => {}
    }
    check_kind(path, kind).map_err(unusable)?;
    let directory = DataDir::open(path, kind).map_err(|error| unusable(error.to_string()))?;
    match directory.opened.try_lock() {
        Ok(()) => Ok(Arc::new(directory)),
        Err(TryLockError::WouldBlock) => Err(StartError::Locked { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(unusable(format!("can't be locked: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_directory_cannot_be_locked_again() {
        let directory = tempfile::tempdir().unwrap();
        let held = lock(directory.path(), Kind::Volume).unwrap();
        let second = lock(directory.path(), Kind::Volume).unwrap_err().to_string();
        assert!(second.contains("in use by another process"), "{second}");
        drop(held);
        lock(directory.path(), Kind::Volume).unwrap();
    }

    #[test]
    fn replaced_directory_is_detected() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("volume");
        let away = home.path().join("away");
        std::fs::create_dir(&path).unwrap();
        let held = lock(&path, Kind::Volume).unwrap();
        held.check().unwrap();
        std::fs::rename(&path, &away).unwrap();
        let missing = held.check().unwrap_err().to_string();
        assert!(missing.contains("unmounted or replaced"), "{missing}");
        std::fs::create_dir(&path).unwrap();
        let replaced = held.check().unwrap_err().to_string();
        assert!(replaced.contains("unmounted or replaced"), "{replaced}");
        std::fs::remove_dir(&path).unwrap();
        std::fs::rename(&away, &path).unwrap();
        held.check().unwrap();
    }

    #[test]
    fn missing_path_and_non_directory_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let missing = lock(&directory.path().join("gone"), Kind::Volume).unwrap_err().to_string();
        assert!(missing.contains("gone") && missing.contains("mount the disk"), "{missing}");
        std::fs::write(directory.path().join("file"), "").unwrap();
        let file = lock(&directory.path().join("file"), Kind::Master).unwrap_err().to_string();
        assert!(file.contains("is not a directory"), "{file}");
    }

    #[test]
    fn tmpfs_is_detected_as_ram() {
        let shared = Path::new("/dev/shm");
        if let Ok(mounts) = std::fs::read_to_string("/proc/self/mounts")
            && mounts.lines().any(|line| line.split(' ').take(3).skip(1).eq(["/dev/shm", "tmpfs"]))
        {
            assert_eq!(medium(shared), Some(Medium::Ram));
        }
        assert_eq!(medium(Path::new("/proc")), None);
        assert_eq!(medium(Path::new("/nowhere")), None);
    }

    #[test]
    fn interrupted_checkpoint_transfer_does_not_prevent_a_start() {
        let directory = tempfile::tempdir().unwrap();
        let lock_with = |name: &str| {
            std::fs::write(directory.path().join(name), "").unwrap();
            lock(directory.path(), Kind::Master)
        };
        assert!(lock_with("checkpoint.copy").unwrap().require_formatted().is_err());
        // By itself, this is what remains of a cluster that has lost its log. It must not be formatted.
        assert!(lock_with("checkpoint-00000000000000000005.tree").is_err());
        lock_with("checkpoint-00000000000000000009.taken").unwrap().require_formatted().unwrap();
    }

    #[test]
    fn directories_of_another_kind_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let error_of = |kind| lock(directory.path(), kind).unwrap_err().to_string();
        std::fs::create_dir(directory.path().join("lost+found")).unwrap();
        std::fs::create_dir(directory.path().join("chunks")).unwrap();
        drop(lock(directory.path(), Kind::Volume).unwrap());
        assert!(error_of(Kind::Master).contains("\"chunks\""), "{}", error_of(Kind::Master));
        std::fs::write(directory.path().join("cairn-volume"), "").unwrap();
        assert!(error_of(Kind::Master).contains("a chunkserver's volume"), "{}", error_of(Kind::Master));
        std::fs::write(directory.path().join("photograph"), "").unwrap();
        drop(lock(directory.path(), Kind::Volume).unwrap());
    }
}
