//! A disk model that can be forked. It tracks both what processes see and what a power loss leaves.
//!
//! Each file and directory has a cached state and a durable state. A sync makes durable what existed *when it
//! was issued*. A process crash leaves the cached state. A power loss leaves either state, independently for
//! each file and directory. Writes are never torn, because those in a model are smaller than a sector.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::disk::{DiskError, DiskOk, DiskRequest, DiskResult, Entry};
use cairn_core::payload::Payload;

/// The free space, in bytes, that every volume reports.
const FREE_BYTES: u64 = 1 << 40;

/// The target of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Directory,
    File(u32),
}

type Names = BTreeMap<Arc<str>, Name>;

#[derive(Clone, Debug, Default)]
struct File {
    cached: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
}

/// A node's single volume.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    files: BTreeMap<u32, File>,
    names: Names,
    durable: Names,
    last_inode: u32,
}

/// The state that a sync captured when it was issued.
#[derive(Clone, Debug)]
pub(super) enum Snapshot {
    Nothing,
    File(u32, Arc<Vec<u8>>),
    Names(Names),
    All(Names, Vec<(u32, Arc<Vec<u8>>)>),
}

impl Hash for Snapshot {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Snapshot::Nothing => 0_u8.hash(state),
            Snapshot::File(_, bytes) => bytes.hash(state),
            Snapshot::Names(names) => names.keys().for_each(|name| name.hash(state)),
            Snapshot::All(names, files) => {
                names.keys().for_each(|name| name.hash(state));
                files.hash(state);
            }
        }
    }
}

/// A unit that a power loss keeps or loses atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    File(u32),
    Names(Arc<str>),
}

fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn entries_in(names: &Names, directory: &str) -> Names {
    let inside = names.iter().filter(|(name, _)| !name.is_empty() && parent(name) == directory);
    inside.map(|(name, target)| (name.clone(), target.clone())).collect()
}

impl Disk {
    fn id(&self, name: &str) -> Result<u32, DiskError> {
        match self.names.get(name) {
            Some(Name::File(id)) => Ok(*id),
            _ => Err(DiskError::NotFound),
        }
    }

    fn file(&mut self, name: &str) -> Result<&mut File, DiskError> {
        let id = self.id(name)?;
        self.files.get_mut(&id).ok_or(DiskError::NotFound)
    }

    /// Returns a file's contents as processes see them.
    pub(super) fn contents(&self, name: &str) -> Option<&[u8]> {
        let id = self.id(name).ok()?;
        self.files.get(&id).map(|file| file.cached.as_slice())
    }

    /// Returns the names of all files that start with `prefix`.
    pub(super) fn find(&self, prefix: &str) -> Vec<Arc<str>> {
        let files = self
            .names
            .iter()
            .filter(|(name, target)| matches!(target, Name::File(_)) && name.starts_with(prefix));
        files.map(|(name, _)| name.clone()).collect()
    }

    /// Captures what a sync issued now will make durable.
    pub(super) fn snapshot(&self, request: &DiskRequest) -> Snapshot {
        match request {
            DiskRequest::Sync(path) => match self.id(&path.name) {
                Ok(id) => Snapshot::File(id, self.files[&id].cached.clone()),
                Err(_) => Snapshot::Nothing,
            },
            DiskRequest::SyncDir(path) => Snapshot::Names(entries_in(&self.names, &path.name)),
            DiskRequest::SyncAll { .. } => {
                let files = self.files.iter().map(|(id, file)| (*id, file.cached.clone()));
                Snapshot::All(self.names.clone(), files.collect())
            }
            _ => Snapshot::Nothing,
        }
    }

    /// Returns whether a request changes nothing, so that its order relative to other operations need not be
    /// explored.
    pub(super) fn is_read_only(&self, request: &DiskRequest) -> bool {
        match request {
            DiskRequest::Read { .. }
            | DiskRequest::List(_)
            | DiskRequest::DirectoryStamp(_)
            | DiskRequest::Space { .. } => true,
            DiskRequest::MakeDir(path) => self.names.contains_key(&path.name),
            DiskRequest::Remove(path) => self.id(&path.name).is_err(),
            _ => false,
        }
    }

    /// Executes a request.
    pub(super) fn perform(&mut self, request: &DiskRequest, snapshot: &Snapshot) -> DiskResult {
        match request {
            DiskRequest::MakeDir(path) => self.make_directory(&path.name),
            DiskRequest::List(path) => return self.list(&path.name),
            DiskRequest::DirectoryStamp(_) => return Ok(DiskOk::DirectoryStamp(None)),
            DiskRequest::Read { path, offset, length } => {
                let file = self.file(&path.name)?;
                let start = (*offset as usize).min(file.cached.len());
                let end = (start + *length as usize).min(file.cached.len());
                let bytes = Bytes::copy_from_slice(&file.cached[start..end]);
                return Ok(DiskOk::Data(Payload::new(*offset, bytes)));
            }
            DiskRequest::Write { path, offset, data, create } => {
                if *create && self.id(&path.name).is_err() {
                    self.last_inode += 1;
                    self.names.insert(path.name.clone(), Name::File(self.last_inode));
                    self.files.insert(self.last_inode, File::default());
                }
                let file = Arc::make_mut(&mut self.file(&path.name)?.cached);
                let bytes = data.concat();
                let end = *offset as usize + bytes.len();
                file.resize(file.len().max(end), 0);
                file[*offset as usize..end].copy_from_slice(&bytes);
            }
            DiskRequest::Sync(path) => {
                self.id(&path.name)?;
                if let Snapshot::File(id, bytes) = snapshot
                    && let Some(file) = self.files.get_mut(id)
                {
                    file.durable = bytes.clone();
                }
            }
            DiskRequest::Truncate { path, length } => {
                Arc::make_mut(&mut self.file(&path.name)?.cached).resize(*length as usize, 0);
            }
            DiskRequest::Rename { from, to } => {
                let file = self.names.remove(&from.name).ok_or(DiskError::NotFound)?;
                self.names.insert(to.name.clone(), file);
            }
            DiskRequest::Remove(path) => {
                self.id(&path.name)?;
                self.names.remove(&path.name);
            }
            DiskRequest::SyncDir(path) => {
                if let Snapshot::Names(names) = snapshot {
                    self.durable.retain(|name, _| name.is_empty() || parent(name) != &*path.name);
                    self.durable.extend(names.clone());
                }
            }
            DiskRequest::SyncAll { .. } => {
                if let Snapshot::All(names, files) = snapshot {
                    self.durable = names.clone();
                    for (id, bytes) in files {
                        if let Some(file) = self.files.get_mut(id) {
                            file.durable = bytes.clone();
                        }
                    }
                }
            }
            DiskRequest::Space { .. } => {
                return Ok(DiskOk::Space { total: FREE_BYTES * 2, free: FREE_BYTES, files: u64::MAX });
            }
        }
        self.drop_unlinked_inodes();
        Ok(DiskOk::Done)
    }

    fn make_directory(&mut self, name: &str) {
        let mut end = 0;
        while end < name.len() {
            end = name[end..].find('/').map_or(name.len(), |at| end + at);
            self.names.entry(Arc::from(&name[..end])).or_insert(Name::Directory);
            end += 1;
        }
    }

    fn list(&self, directory: &str) -> DiskResult {
        if !directory.is_empty() && !self.names.contains_key(directory) {
            return Err(DiskError::NotFound);
        }
        let entry = |(name, target): (Arc<str>, Name)| {
            let name = name.rsplit('/').next().unwrap_or_default().to_owned();
            match target {
                Name::Directory => Entry { name, length: 0, directory: true },
                Name::File(id) => {
                    Entry { name, length: self.files[&id].cached.len() as u64, directory: false }
                }
            }
        };
        Ok(DiskOk::Entries(entries_in(&self.names, directory).into_iter().map(entry).collect()))
    }

    fn drop_unlinked_inodes(&mut self) {
        let named = |names: &Names, id: u32| names.values().any(|target| *target == Name::File(id));
        let names = &self.names;
        let durable = &self.durable;
        self.files.retain(|id, _| named(names, *id) || named(durable, *id));
    }

    /// Returns the units that a power loss may keep or lose.
    pub(super) fn unsynced(&self) -> Vec<Unit> {
        let files = self.files.iter().filter(|(_, file)| file.cached != file.durable);
        let mut units: Vec<Unit> = files.map(|(id, _)| Unit::File(*id)).collect();
        let mut directories: Vec<&str> =
            self.names.keys().chain(self.durable.keys()).map(|name| parent(name)).collect();
        directories.sort_unstable();
        directories.dedup();
        let differs =
            |directory: &&str| entries_in(&self.names, directory) != entries_in(&self.durable, directory);
        units.extend(
            directories.into_iter().filter(differs).map(|directory| Unit::Names(Arc::from(directory))),
        );
        units
    }

    /// Simulates a power loss. Of the unsynced state, only `surviving` survives.
    pub(super) fn lose_power(&mut self, surviving: &[Unit]) {
        for (id, file) in &mut self.files {
            if surviving.contains(&Unit::File(*id)) {
                file.durable = file.cached.clone();
            } else {
                file.cached = file.durable.clone();
            }
        }
        for unit in surviving {
            if let Unit::Names(directory) = unit {
                let names = entries_in(&self.names, directory);
                self.durable.retain(|name, _| parent(name) != &**directory);
                self.durable.extend(names);
            }
        }
        self.names = self.durable.clone();
        self.drop_unlinked_inodes();
    }

    /// Makes everything durable.
    pub(super) fn make_durable(&mut self) {
        let all = self.unsynced();
        self.lose_power(&all);
    }

    /// Corrupts the first byte of a file. Returns false if the file is missing or empty.
    pub(super) fn corrupt(&mut self, name: &str) -> bool {
        let Ok(file) = self.file(name) else { return false };
        for contents in [&mut file.cached, &mut file.durable] {
            if let Some(byte) = Arc::make_mut(contents).first_mut() {
                *byte ^= 1;
            }
        }
        !file.cached.is_empty()
    }
}

/// Identifies files by their names and contents, not by their order of creation.
impl Hash for Disk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut labels: BTreeMap<u32, usize> = BTreeMap::new();
        for names in [&self.names, &self.durable] {
            names.len().hash(state);
            for (name, target) in names {
                name.hash(state);
                let Name::File(id) = target else { continue };
                let fresh = labels.len();
                let label = *labels.entry(*id).or_insert(fresh);
                label.hash(state);
                if label == fresh {
                    let file = &self.files[id];
                    (&file.cached, file.cached == file.durable).hash(state);
                    if file.cached != file.durable {
                        file.durable.hash(state);
                    }
                }
            }
        }
    }
}
