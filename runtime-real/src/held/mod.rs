//! Keeps the files at the top of a data directory open, and puts back those that are removed or replaced.
//!
//! A descriptor outlives its name, so writes to a removed log would succeed and be lost at the next start.
//! The same descriptor is also the last way to reach the data. Disk operations only record here what they
//! have done, in memory. The [`Watcher`] compares that with the directory. See `docs/internals/disk-io.md`.

mod file;
mod watcher;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use cairn_core::disk::DiskRequest;
use cairn_core::master::checkpoint;

use self::file::HeldFile;
pub(crate) use self::file::{is_same_file, put_back};
pub(crate) use self::watcher::{Watcher, inspect_all};

/// The maximum number of files that are held. Only a master that writes no checkpoints has that many.
const MAX_HELD: usize = 256;

/// The held files of one data directory. There are none until a [`Watcher`] starts.
#[derive(Debug, Default)]
pub(crate) struct HeldFiles {
    state: Mutex<State>,
    /// Operations that change a file or a name share this lock, and a repair takes it for itself.
    changes: RwLock<()>,
}

#[derive(Debug, Default)]
struct State {
    is_watched: bool,
    files: BTreeMap<Arc<str>, HeldFile>,
    /// Why the next start would miss data. No write may succeed meanwhile.
    fault: Option<io::Error>,
}

impl HeldFiles {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the changes in progress, and delays others until the result is dropped.
    pub(crate) fn pause_changes(&self) -> RwLockWriteGuard<'_, ()> {
        self.changes.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `request` may run. The caller keeps the result until it has called [`HeldFiles::record`].
    pub(crate) fn admit(&self, request: &DiskRequest) -> io::Result<Option<RwLockReadGuard<'_, ()>>> {
        use DiskRequest::{Remove, Rename, Truncate, Write};
        if !matches!(request, Write { .. } | Truncate { .. } | Rename { .. } | Remove(_)) {
            return Ok(None);
        }
        let permit = self.changes.read().unwrap_or_else(PoisonError::into_inner);
        match (&self.lock().fault, request) {
            (Some(fault), Write { .. }) => Err(match fault.raw_os_error() {
                Some(code) => io::Error::from_raw_os_error(code),
                None => io::Error::new(fault.kind(), fault.to_string()),
            }),
            _ => Ok(Some(permit)),
        }
    }

    /// Returns the descriptor of a held file, if it is open for writing.
    pub(crate) fn descriptor(&self, name: &str) -> Option<Arc<File>> {
        let state = (!name.contains('/')).then(|| self.lock())?;
        state.files.get(name).filter(|held| held.is_writable).map(|held| held.file.clone())
    }

    /// Holds a file that a disk operation has created. Returns false if it is not one to hold.
    pub(crate) fn adopt(&self, name: &Arc<str>, file: &Arc<File>) -> io::Result<bool> {
        if name.contains('/') || !self.lock().is_watched {
            return Ok(false);
        }
        self.insert(name.clone(), HeldFile::new(file.clone(), true)?);
        Ok(true)
    }

    fn insert(&self, name: Arc<str>, held: HeldFile) {
        let mut state = self.lock();
        let replaced = state.files.insert(name, held);
        let is_over_limit = state.files.len() > MAX_HELD.min(crate::descriptors::limit() / 8).max(16);
        let is_log = |name: &&Arc<str>| name.ends_with(".log") || checkpoint::index(name).is_some();
        let oldest = is_over_limit.then(|| state.files.keys().find(is_log).cloned()).flatten();
        let released = oldest.and_then(|name| state.files.remove(&name));
        // Closing a removed file's last descriptor frees its blocks, which takes time.
        drop((state, replaced, released));
    }

    /// Records the outcome of an operation that was admitted.
    pub(crate) fn record<T>(&self, request: &DiskRequest, outcome: &io::Result<T>) {
        let Some(name) = request.path().map(|path| &path.name).filter(|name| !name.contains('/')) else {
            return;
        };
        let mut state = self.lock();
        match (request, outcome) {
            (DiskRequest::Rename { from, .. }, Ok(_)) => {
                let replaced = match state.files.remove(&from.name) {
                    Some(held) => state.files.insert(name.clone(), held),
                    None => state.files.remove(name),
                };
                drop((state, replaced));
            }
            (DiskRequest::Remove(_), _)
                if outcome.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) =>
            {
                let removed = state.files.remove(name);
                drop((state, removed));
            }
            (DiskRequest::Write { offset, data, .. }, _) => {
                if let Some(held) = state.files.get_mut(name) {
                    held.on_write(*offset, data, outcome.is_ok());
                }
            }
            (DiskRequest::Truncate { length, .. }, Ok(_)) => {
                if let Some(held) = state.files.get_mut(name) {
                    held.on_truncate(*length);
                }
            }
            _ => {}
        }
    }
}
