//! An in-memory disk for unit tests. A crash loses everything that is not synced: a file's data since its
//! last sync, and names since the last sync of their directory.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core_types::payload::Payload;

#[derive(Clone, Debug, Default)]
struct File {
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// Ranges that a failed sync marked clean. No later sync persists them.
    lost: Vec<(usize, usize)>,
    /// Whether a sync failure has not been reported yet. The next sync reports it.
    has_unreported_error: bool,
}

impl File {
    fn fail_sync(&mut self) {
        self.lost.push((self.durable.len(), self.cached.len()));
    }

    fn sync(&mut self) {
        let mut durable = self.cached.clone();
        for (from, to) in &self.lost {
            for at in *from..(*to).min(durable.len()) {
                durable[at] = self.durable.get(at).copied().unwrap_or(0);
            }
        }
        self.durable = durable;
    }
}

/// All volumes of one server, or the directory of a master, which is volume 0.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    files: BTreeMap<u64, File>,
    names: BTreeMap<(u16, String), u64>,
    durable_names: BTreeMap<(u16, String), u64>,
    last_file_id: u64,
    /// Operations on paths that contain this fail.
    pub failing: Option<(&'static str, DiskError)>,
    /// Whether writes that extend a file fail with `NoSpace`.
    pub full: bool,
    pub free: u64,
    /// Names that contain this are left out of lists.
    pub unlisted: Option<&'static str>,
    /// The number of free inodes to report.
    pub free_inodes: u64,
    pub syncs: u64,
}

fn key(path: &DiskPath) -> (u16, String) {
    (path.volume, path.name.to_string())
}

fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(parent, _)| parent)
}

impl MemoryDisk {
    pub fn new() -> MemoryDisk {
        MemoryDisk { free: 100 << 30, free_inodes: u64::MAX, ..MemoryDisk::default() }
    }

    fn file(&mut self, path: &DiskPath) -> Result<&mut File, DiskError> {
        let id = self.names.get(&key(path)).ok_or(DiskError::NotFound)?;
        self.files.get_mut(id).ok_or(DiskError::NotFound)
    }

    pub fn perform(&mut self, request: &DiskRequest) -> DiskResult {
        if let Some((pattern, error)) = &self.failing
            && alloc::format!("{request:?}").contains(pattern)
        {
            let error = error.clone();
            if let DiskRequest::Sync(path) = request
                && let Ok(file) = self.file(path)
            {
                file.fail_sync();
            }
            return Err(error);
        }
        match request {
            DiskRequest::MakeDir(path) => {
                self.names.entry((path.volume, alloc::format!("{}/", path.name))).or_insert(0);
            }
            DiskRequest::List(path) => return Ok(DiskOk::Entries(self.list(path))),
            DiskRequest::DirectoryStamp(_) => return Ok(DiskOk::DirectoryStamp(None)),
            DiskRequest::Read { path, offset, length } => {
                let file = self.file(path)?;
                let start = (*offset as usize).min(file.cached.len());
                let end = (start + *length as usize).min(file.cached.len());
                return Ok(DiskOk::Data(Payload::new(
                    *offset,
                    Bytes::copy_from_slice(&file.cached[start..end]),
                )));
            }
            DiskRequest::Write { path, offset, data, create } => {
                let bytes = data.concat();
                let end = *offset as usize + bytes.len();
                if self.full && self.file(path).map_or(0, |file| file.cached.len()) < end {
                    return Err(DiskError::NoSpace);
                }
                if *create && !self.names.contains_key(&key(path)) {
                    self.last_file_id += 1;
                    self.names.insert(key(path), self.last_file_id);
                    self.files.insert(self.last_file_id, File::default());
                }
                let file = self.file(path)?;
                // Rewritten bytes are dirty again.
                let start = *offset as usize;
                let outside_write =
                    |(from, to): &(usize, usize)| [(*from, start.min(*to)), (end.max(*from), *to)];
                file.lost = file.lost.iter().flat_map(outside_write).filter(|(from, to)| from < to).collect();
                file.cached.resize(file.cached.len().max(end), 0);
                file.cached[*offset as usize..end].copy_from_slice(&bytes);
            }
            DiskRequest::Sync(path) => {
                self.syncs += 1;
                let file = self.file(path)?;
                if core::mem::take(&mut file.has_unreported_error) {
                    return Err(DiskError::Io("an earlier sync failed".into()));
                }
                file.sync();
            }
            DiskRequest::Truncate { path, length } => self.file(path)?.cached.resize(*length as usize, 0),
            DiskRequest::Rename { from, to } => {
                let id = self.names.remove(&key(from)).ok_or(DiskError::NotFound)?;
                self.names.insert(key(to), id);
            }
            DiskRequest::Remove(path) => {
                self.names.remove(&key(path)).ok_or(DiskError::NotFound)?;
            }
            DiskRequest::SyncDir(path) => self.sync_dir(path),
            DiskRequest::SyncAll { volume } => {
                self.syncs += 1;
                self.files.values_mut().for_each(File::sync);
                self.durable_names.retain(|key, _| key.0 != *volume);
                let names = self.names.iter().filter(|(key, _)| key.0 == *volume);
                self.durable_names.extend(names.map(|(key, id)| (key.clone(), *id)));
            }
            DiskRequest::Space { .. } => {
                return Ok(DiskOk::Space { total: self.free * 2, free: self.free, files: self.free_inodes });
            }
        }
        Ok(DiskOk::Done)
    }

    fn sync_dir(&mut self, path: &DiskPath) {
        let is_in_directory =
            |key: &(u16, String)| key.0 == path.volume && parent(key.1.trim_end_matches('/')) == &*path.name;
        self.durable_names.retain(|key, _| !is_in_directory(key));
        let synced =
            self.names.iter().filter(|(key, _)| is_in_directory(key)).map(|(key, id)| (key.clone(), *id));
        self.durable_names.extend(synced);
    }

    fn list(&self, path: &DiskPath) -> Vec<Entry> {
        let prefix = if path.name.is_empty() { String::new() } else { alloc::format!("{}/", path.name) };
        let mut entries: BTreeMap<String, Entry> = BTreeMap::new();
        for ((volume, name), id) in &self.names {
            let Some(rest) = name.strip_prefix(&prefix).filter(|r| *volume == path.volume && !r.is_empty())
            else {
                continue;
            };
            let (name, directory) = match rest.split_once('/') {
                Some((dir, _)) => (dir.to_string(), true),
                None => (rest.to_string(), false),
            };
            if self.unlisted.is_some_and(|pattern| name.contains(pattern)) {
                continue;
            }
            let length = self.files.get(id).filter(|_| !directory).map_or(0, |f| f.cached.len() as u64);
            entries.insert(name.clone(), Entry { name, length, directory });
        }
        entries.into_values().collect()
    }

    /// Simulates a power loss that leaves only synced data.
    pub fn crash(&mut self) {
        self.names = self.durable_names.clone();
        for file in self.files.values_mut() {
            file.cached = file.durable.clone();
        }
    }

    /// Simulates a power loss that preserves all names and the first `surviving_bytes` unsynced bytes of each
    /// file.
    pub fn tear(&mut self, surviving_bytes: usize) {
        for file in self.files.values_mut() {
            file.cached.truncate(file.durable.len() + surviving_bytes);
            for (from, to) in file.lost.drain(..) {
                let to = to.min(file.cached.len());
                file.cached[from.min(to)..to].fill(0);
            }
        }
    }

    /// Simulates a failed sync, which marks the unsynced data of all files clean without persisting it.
    pub fn fail_sync(&mut self) {
        self.files.values_mut().for_each(File::fail_sync);
    }

    /// Makes the matching files and their names survive the next power loss, although they were not synced.
    pub fn keep(&mut self, survives: impl Fn(&str) -> bool) {
        for (key, id) in self.names.iter().filter(|(key, _)| survives(&key.1)) {
            self.durable_names.insert(key.clone(), *id);
            if let Some(file) = self.files.get_mut(id) {
                file.sync();
            }
        }
    }

    /// Makes the unsynced removal of the matching names survive the next power loss.
    pub fn lose(&mut self, is_removed: impl Fn(&str) -> bool) {
        let names = &self.names;
        self.durable_names.retain(|key, _| names.contains_key(key) || !is_removed(&key.1));
    }

    /// Simulates a failed volume sync whose process died before it saw the error. The kernel treats the
    /// unwritten data of the matching files as clean.
    pub fn fail_sync_unreported(&mut self, pattern: &str) {
        for path in self.find(pattern) {
            let file = self.file(&path).unwrap();
            file.fail_sync();
            file.has_unreported_error = true;
        }
    }

    /// Zeroes a range of a file, as if it had never reached the disk.
    pub fn zero(&mut self, path: &DiskPath, range: core::ops::Range<usize>) {
        let file = self.file(path).unwrap();
        file.durable[range.clone()].fill(0);
        file.cached[range].fill(0);
    }

    /// Names of files that contain `pattern`.
    pub fn find(&self, pattern: &str) -> Vec<DiskPath> {
        let matching = self.names.keys().filter(|(_, name)| name.contains(pattern) && !name.ends_with('/'));
        matching.map(|(volume, name)| DiskPath { volume: *volume, name: Arc::from(name.as_str()) }).collect()
    }

    /// Flips a bit of the stored byte at `at`.
    pub fn flip(&mut self, path: &DiskPath, at: usize) {
        let file = self.file(path).unwrap();
        file.cached[at] ^= 1;
        if at < file.durable.len() {
            file.durable[at] ^= 1;
        }
    }

    /// Deletes a file without the state machine's knowledge.
    pub fn delete(&mut self, path: &DiskPath) {
        self.names.remove(&key(path));
        self.durable_names.remove(&key(path));
    }

    pub fn contents(&self, path: &DiskPath) -> Vec<u8> {
        self.files[&self.names[&key(path)]].cached.clone()
    }

    /// Returns the first file whose name contains `pattern`. For a chunk, this is the data file, not the
    /// sidecar.
    pub fn first(&self, pattern: &str) -> DiskPath {
        self.find(pattern).remove(0)
    }

    /// Returns the contents of the first file whose name contains `pattern`, for modification.
    pub fn edit(&mut self, pattern: &str) -> &mut Vec<u8> {
        &mut self.file(&self.first(pattern)).unwrap().cached
    }

    /// Writes to a file, creating it if necessary, without syncing.
    pub fn write(&mut self, path: &DiskPath, offset: u64, bytes: &[u8]) {
        let data = Vec::from([Bytes::copy_from_slice(bytes)]);
        self.perform(&DiskRequest::Write { path: path.clone(), offset, data, create: true }).unwrap();
    }
}
