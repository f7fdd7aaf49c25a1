//! The directory on the node that successive plugins, their mount processes and the keeper share.
//!
//! Nothing in it is synced, because no mount survives a restart of the node.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_mount::Negotiated;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Volume;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The prefix of the names of a volume's files.
const VOLUME_PREFIX: &str = "volume-";

/// A staged volume. Later releases read it, so new fields need defaults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) volume: Volume,
    /// The mount's device number.
    pub(super) device: String,
    /// `None` until the first process has initialized the connection.
    pub(super) negotiated: Option<Negotiated>,
}

/// Returns the name of a volume's files, and of its descriptor at the keeper. An id may be any text.
pub(super) fn name_of(id: &str) -> String {
    let digits: String = Sha256::digest(id).iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    format!("{VOLUME_PREFIX}{digits}")
}

/// Replaces a file, so that a reader sees all of it or none.
pub(super) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let partial = path.with_extension("partial");
    fs::write(&partial, contents)
        .and_then(|()| fs::rename(&partial, path))
        .inspect_err(|_| drop(remove(&partial)))
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[derive(Debug)]
pub(crate) struct StateDir {
    path: PathBuf,
    open: File,
}

impl StateDir {
    /// Creates the directory if necessary, and closes it to other users.
    pub(crate) fn open(path: &Path) -> io::Result<StateDir> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        Ok(StateDir { path: path.canonicalize()?, open: File::open(path)? })
    }

    /// Returns a path for a socket that is short enough, wherever the directory is.
    pub(crate) fn socket(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.open.as_raw_fd()).into()
    }

    /// Waits for a lock, which lasts until every process that has the returned file has closed it.
    pub(crate) async fn lock(&self, name: &str) -> io::Result<File> {
        let file = File::options().create(true).append(true).open(self.path.join(format!("{name}.lock")))?;
        let mut is_first = true;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if std::mem::take(&mut is_first) => {
                    tracing::info!("waiting for the previous process to release {name}.lock");
                }
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the file in which a mount process leaves its state.
    pub(super) fn saved_state(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.state"))
    }

    /// Returns where write-back mounts save changes that they cannot store.
    pub(super) fn rescue(&self) -> PathBuf {
        self.path.join("rescue")
    }

    fn record(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.json"))
    }

    pub(super) fn write_record(&self, name: &str, record: &Record) -> io::Result<()> {
        replace(&self.record(name), &serde_json::to_vec_pretty(record)?)
    }

    pub(super) fn read_record(&self, name: &str) -> io::Result<Record> {
        Ok(serde_json::from_slice(&fs::read(self.record(name))?)?)
    }

    /// Returns the names of all volumes that have any file.
    pub(super) fn names(&self) -> io::Result<std::collections::BTreeSet<String>> {
        let files = fs::read_dir(&self.path)?.collect::<io::Result<Vec<_>>>()?;
        let names = files.iter().filter_map(|file| Some(file.path().file_stem()?.to_str()?.to_owned()));
        Ok(names.filter(|name| name.starts_with(VOLUME_PREFIX)).collect())
    }

    /// Removes all files of a volume.
    pub(super) fn forget(&self, name: &str) -> io::Result<()> {
        let extensions = ["state", "partial", "lock", "json"];
        extensions.iter().try_for_each(|extension| remove(&self.path.join(format!("{name}.{extension}"))))
    }
}
