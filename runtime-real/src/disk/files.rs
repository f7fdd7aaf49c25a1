//! Opens files by name, confined to the data directory, and caches the most recently used descriptors.

mod stale;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use super::direct::Direct;
use crate::descriptors::Share;
use crate::directory::DataDir;

/// The maximum number of cached descriptors per data directory.
const MAX_CACHED: usize = 512;

/// The files of one data directory.
pub(crate) struct Files {
    directory: Arc<DataDir>,
    cache: Mutex<Cache>,
    share: Share,
    direct: Direct,
}

#[derive(Default)]
struct Cache {
    open: HashMap<Arc<str>, OpenFile>,
    clock: u64,
    /// Incremented by every rename and removal. A file whose opening overlapped with one is not cached.
    changes: u64,
}

#[derive(Clone)]
struct OpenFile {
    file: Arc<File>,
    last_used: u64,
    /// The end of the bytes that were written through this descriptor.
    written_end: u64,
    /// Whether its name leads to fewer bytes than that.
    is_truncated: bool,
}

impl Files {
    pub(crate) fn new(directory: Arc<DataDir>) -> Files {
        let direct = Direct::new(directory.clone());
        Files { directory, cache: Mutex::default(), share: Share::of_directory(), direct }
    }

    /// Returns the access to these files that bypasses the page cache.
    pub(super) fn direct(&self) -> &Direct {
        &self.direct
    }

    /// Returns the directory that all names are relative to.
    pub(crate) fn directory(&self) -> &DataDir {
        &self.directory
    }

    /// Opens the subdirectory `name`.
    pub(crate) fn open_directory(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(openat(self.directory.fd(), checked_path(name)?, flags, Mode::empty())?.into())
    }

    /// Returns the descriptor of `name` if it is open.
    pub(super) fn cached(&self, name: &str) -> Option<Arc<File>> {
        let cache = &mut *self.lock();
        cache.clock += 1;
        let cached = cache.open.get_mut(name)?;
        cached.last_used = cache.clock;
        Some(cached.file.clone())
    }

    /// Opens `name` for reading and writing. Creates a missing file if `create` is set.
    pub(crate) fn open(&self, name: &Arc<str>, create: bool) -> io::Result<Arc<File>> {
        if let Some(file) = self.directory.held().descriptor(name).or_else(|| self.cached(name)) {
            return Ok(file);
        }
        let changes_before = self.lock().changes;
        let path = checked_path(name)?;
        let open = |flags| {
            let open = |flags| {
                openat(self.directory.fd(), path, flags | OFlags::CLOEXEC, Mode::from_raw_mode(0o666))
            };
            // Updating the access time could make a read of cached pages wait for the disk. Only the owner
            // may opt out.
            match open(flags | OFlags::NOATIME) {
                Err(Errno::PERM) => open(flags),
                opened => opened,
            }
        };
        let file = match open(if create { OFlags::RDWR | OFlags::CREATE } else { OFlags::RDWR }) {
            // On a read-only file system, reads still work, and writes fail with their own error.
            Err(Errno::ROFS) if !create => open(OFlags::RDONLY)?,
            opened => opened?,
        };
        let file = Arc::new(File::from(file));
        if create && self.directory.held().adopt(name, &file)? {
            return Ok(file);
        }
        let mut cache = self.lock();
        if cache.changes == changes_before {
            if cache.open.len() >= self.share.size().min(MAX_CACHED) {
                cache.evict_oldest();
            }
            let last_used = cache.clock;
            let opened = OpenFile { file: file.clone(), last_used, written_end: 0, is_truncated: false };
            return Ok(cache.open.entry(name.clone()).or_insert(opened).file.clone());
        }
        Ok(file)
    }

    /// Opens `name` for an operation that does not change it, even if it is write-protected.
    pub(crate) fn open_existing(&self, name: &Arc<str>) -> io::Result<Arc<File>> {
        match self.open(name, false) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let flags = OFlags::RDONLY | OFlags::CLOEXEC;
                Ok(Arc::new(openat(self.directory.fd(), checked_path(name)?, flags, Mode::empty())?.into()))
            }
            opened => opened,
        }
    }

    /// Closes all cached descriptors.
    pub(crate) fn close_cached(&self) {
        let cached = std::mem::take(&mut self.lock().open);
        drop(cached); // outside the lock
    }

    /// Runs `change`, a rename or removal, and invalidates the cached descriptors of `names`.
    pub(crate) fn changing<T>(&self, names: &[&Arc<str>], change: impl FnOnce() -> T) -> T {
        let forget = || {
            let mut cache = self.lock();
            cache.changes += 1;
            let evicted: Vec<_> = names.iter().filter_map(|name| cache.open.remove(*name)).collect();
            drop(cache);
            drop(evicted); // outside the lock: closing a removed file's last descriptor frees its blocks
        };
        forget();
        let result = change();
        forget();
        result
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns `name` as a path relative to the data directory. Fails if it would lead outside.
pub(crate) fn checked_path(name: &str) -> io::Result<&Path> {
    let relative = Path::new(name);
    if name.contains('\0') || !relative.components().all(|part| matches!(part, Component::Normal(_))) {
        let text = format!("{name:?} is not a path within a data directory");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(if name.is_empty() { Path::new(".") } else { relative })
}

impl Cache {
    /// Evicts the least recently used quarter of the cache.
    fn evict_oldest(&mut self) {
        let mut last_used: Vec<u64> = self.open.values().map(|cached| cached.last_used).collect();
        if last_used.is_empty() {
            return;
        }
        let quarter = last_used.len() / 4;
        let (_, oldest, _) = last_used.select_nth_unstable(quarter);
        let oldest = *oldest;
        self.open.retain(|_, cached| cached.last_used > oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_within_the_directory() {
        assert_eq!(checked_path("chunks/00/chunk-1").unwrap(), Path::new("chunks/00/chunk-1"));
        assert_eq!(checked_path("").unwrap(), Path::new("."));
        for outside in ["..", "a/../b", "/etc/passwd", "./a", "a\0b", "a/.."] {
            assert!(checked_path(outside).is_err(), "{outside}");
        }
    }

    #[test]
    fn descriptor_cache_is_bounded_and_evicts_least_recently_used() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(DataDir::unlocked(directory.path()));
        for number in 0..MAX_CACHED + 10 {
            files.open(&Arc::from(format!("f{number}")), true).unwrap();
        }
        let cache = files.lock();
        assert!(cache.open.len() <= MAX_CACHED);
        assert!(cache.open.contains_key(format!("f{}", MAX_CACHED + 9).as_str()));
        assert!(!cache.open.contains_key("f0"));
    }
}
