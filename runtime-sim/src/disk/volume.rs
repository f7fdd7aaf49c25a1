//! One simulated volume: its cached and durable names, and the operations of `cairn_core::disk`.

mod external;
mod files;
mod fork;
mod names;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::disk::{DiskError, DiskOk, DiskRequest, DiskResult, Entry};
use cairn_core::message::Medium;
use cairn_core::rng::Rng;

use self::files::{FileId, Files};
use self::names::{ByPath, NameChange, NameOp, Names, Node, parent};
use super::inode::{Inode, SECTOR};
use super::pieces::Pieces;
use crate::options::DiskFaults;
use crate::outcome::FaultCounts;

/// The contents of a volume. The root directory always exists.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    files: Files,
    names: Arc<Names>,
    durable: Arc<Names>,
    unsynced: VecDeque<NameChange>,
    /// A superset of the directories with unsynced name changes. It lets most directory syncs return
    /// immediately.
    dirty_directories: BTreeSet<Arc<str>>,
    /// The value of `completed` at the last change in each directory.
    stamps: ByPath<u64>,
    /// The number of completed changes. A sync covers those that had completed when it was issued.
    completed: u64,
    used_bytes: u64,
    /// The last name change for which a sync failure was injected.
    last_failed_rename: u64,
    /// Whether the pending errors of earlier volume syncs are suppressed.
    ignores_pending_errors: bool,
    /// Whether any file was ever damaged. It may have been removed or repaired since.
    was_damaged: bool,
    pub(crate) faults: DiskFaults,
    pub(crate) medium: Option<Medium>,
}

fn io_error(text: &str) -> DiskError {
    DiskError::Io(text.into())
}

/// The context and side results of executing an operation.
pub(crate) struct ExecContext<'a> {
    pub(crate) rng: &'a mut Rng,
    pub(crate) counts: &'a mut FaultCounts,
    /// Set if a failed sync may have lost writes permanently.
    pub(crate) sync_lost_writes: bool,
    /// The operation, if it failed by injection.
    pub(crate) failed: Option<DiskRequest>,
}

impl<'a> ExecContext<'a> {
    pub(crate) fn new(rng: &'a mut Rng, counts: &'a mut FaultCounts) -> Self {
        ExecContext { rng, counts, sync_lost_writes: false, failed: None }
    }
}

impl Volume {
    /// Creates an empty volume.
    pub(crate) fn new(faults: DiskFaults, medium: Option<Medium>) -> Volume {
        Volume { faults, medium, ..Volume::default() }
    }

    /// Returns the mark up to which a sync issued now covers changes.
    pub(crate) fn sync_horizon(&self) -> u64 {
        self.completed
    }

    /// Executes an operation. `sync_horizon` was taken when it was issued.
    pub(crate) fn execute(
        &mut self,
        request: DiskRequest,
        sync_horizon: u64,
        context: &mut ExecContext<'_>,
    ) -> DiskResult {
        if self.faults.locked {
            return Err(DiskError::Locked);
        }
        if let Some(error) = self.draw_error(&request, sync_horizon, context) {
            context.counts.io_errors += 1;
            context.failed = Some(request);
            return Err(error);
        }
        match request {
            DiskRequest::MakeDir(path) => self.make_dir(&path.name),
            DiskRequest::List(path) => self.list(&path.name, context.rng),
            DiskRequest::DirectoryStamp(path) => self.stamp(&path.name),
            DiskRequest::Read { path, offset, length } => self.read(&path.name, offset, length),
            DiskRequest::Write { path, offset, data, create } => self.write(&path.name, offset, data, create),
            DiskRequest::Sync(path) => {
                let file = self.file(&path.name)?;
                if self.files.get(file).has_pending_error {
                    self.files.get_mut(file).has_pending_error = false;
                    if !self.ignores_pending_errors {
                        return Err(io_error("a sync of the volume could not write it"));
                    }
                }
                if self.files.get(file).is_unsynced() {
                    self.files.get_mut(file).sync(sync_horizon);
                }
                Ok(DiskOk::Done)
            }
            DiskRequest::Truncate { path, length } => self.truncate(&path.name, length),
            DiskRequest::Rename { from, to } => self.rename(&from.name, &to.name),
            DiskRequest::Remove(path) => self.remove(&path.name),
            DiskRequest::SyncDir(path) => self.sync_dir(&path.name, sync_horizon),
            DiskRequest::SyncAll { .. } => self.sync_all(sync_horizon),
            DiskRequest::Space { .. } => Ok(DiskOk::Space {
                total: self.faults.capacity_bytes,
                free: self.faults.capacity_bytes.saturating_sub(self.used_bytes),
                files: u64::MAX,
            }),
        }
    }

    fn draw_error(
        &mut self,
        request: &DiskRequest,
        sync_horizon: u64,
        context: &mut ExecContext<'_>,
    ) -> Option<DiskError> {
        if let (DiskRequest::SyncDir(_), Some(suffix)) = (request, self.faults.unsynced_suffix) {
            let renames = self.unsynced.iter().filter(|change| change.op.renames_to(suffix));
            let last = renames.map(|change| change.order).max().unwrap_or(0);
            if last > self.last_failed_rename {
                self.last_failed_rename = last;
                return Some(io_error("injected"));
            }
        }
        let errors_per_million = match request {
            DiskRequest::Read { .. } | DiskRequest::List(_) | DiskRequest::DirectoryStamp(_) => {
                self.faults.read_errors_per_million
            }
            DiskRequest::Sync(_) | DiskRequest::SyncDir(_) | DiskRequest::SyncAll { .. } => {
                self.faults.sync_errors_per_million
            }
            DiskRequest::Space { .. } => 0,
            _ => self.faults.write_errors_per_million,
        };
        let is_below = |directory: &str| {
            let rest = request.path().and_then(|path| path.name.strip_prefix(directory));
            rest.is_some_and(|rest| rest.starts_with('/'))
        };
        let fails_volume_sync =
            self.faults.failing_volume_syncs && matches!(request, DiskRequest::SyncAll { .. });
        let is_fault_injected = fails_volume_sync
            || errors_per_million > 0
                && self.faults.errors_below.is_none_or(is_below)
                && context.rng.chance(u64::from(errors_per_million), 1_000_000);
        if !is_fault_injected {
            return None;
        }
        if let DiskRequest::Sync(path) = request
            && let Ok(file) = self.file(&path.name)
        {
            context.sync_lost_writes |= self.files.get_mut(file).fail_sync(sync_horizon, context.rng);
        }
        if matches!(request, DiskRequest::SyncAll { .. }) {
            for (_, file) in self.unsynced_files() {
                let file = self.files.get_mut(file);
                file.has_pending_error |= file.fail_sync(sync_horizon, context.rng);
                context.sync_lost_writes |= file.has_pending_error;
            }
        }
        // With delayed allocation, a sync can be the first to run out of space. Names need space too.
        let may_need_room =
            matches!(request, DiskRequest::Sync(_) | DiskRequest::SyncDir(_) | DiskRequest::Rename { .. });
        if may_need_room && context.rng.chance(1, 4) {
            return Some(DiskError::NoSpace);
        }
        Some(io_error("injected"))
    }

    fn file(&self, name: &str) -> Result<FileId, DiskError> {
        match self.names.get(name) {
            Some(Node::File(file)) => Ok(file),
            Some(Node::Directory) => Err(io_error("is a directory")),
            None => Err(DiskError::NotFound),
        }
    }

    fn inode(&self, name: &str) -> Result<&Inode, DiskError> {
        Ok(self.files.get(self.file(name)?))
    }

    fn length(&self, file: FileId) -> u64 {
        self.files.get(file).cached.len()
    }

    /// Adds a file that has no name yet.
    fn add(&mut self, inode: Inode) -> FileId {
        let named = self.names.nodes().chain(self.durable.nodes());
        let unsynced = self.unsynced.iter().map(|change| change.op.node());
        self.files.add(inode, named.chain(unsynced).filter_map(Node::file))
    }

    fn is_dir(&self, name: &str) -> bool {
        name.is_empty() || matches!(self.names.get(name), Some(Node::Directory))
    }

    /// Changes the cached names.
    fn change(&mut self, op: NameOp) {
        self.completed += 1;
        op.apply(Arc::make_mut(&mut self.names));
        op.touched_directories().for_each(|directory| self.update_stamp(directory));
        for directory in op.touched_directories() {
            if !self.dirty_directories.contains(directory) {
                self.dirty_directories.insert(Arc::from(directory));
            }
        }
        self.unsynced.push_back(NameChange::new(self.completed, op));
    }

    fn make_dir(&mut self, name: &str) -> DiskResult {
        let ends = name.match_indices('/').map(|(at, _)| at).chain((!name.is_empty()).then_some(name.len()));
        for end in ends {
            let part = &name[..end];
            match self.names.get(part) {
                Some(Node::Directory) => {}
                Some(Node::File(_)) => return Err(io_error("not a directory")),
                None => self.change(NameOp::Make { name: Arc::from(part), node: Node::Directory }),
            }
        }
        Ok(DiskOk::Done)
    }

    fn list(&self, name: &str, rng: &mut Rng) -> DiskResult {
        if !self.is_dir(name) {
            return Err(DiskError::NotFound);
        }
        let mut entries = self.children(name);
        rng.shuffle(&mut entries);
        Ok(DiskOk::Entries(entries))
    }

    fn update_stamp(&mut self, directory: &str) {
        match self.stamps.get_mut(directory) {
            Some(stamp) => *stamp = self.completed,
            None => {
                self.stamps.insert(Arc::from(directory), self.completed);
            }
        }
    }

    fn stamp(&self, name: &str) -> DiskResult {
        if !self.is_dir(name) {
            return Err(DiskError::NotFound);
        }
        Ok(DiskOk::DirectoryStamp(Some(self.stamps.get(name).copied().unwrap_or(0))))
    }

    /// Returns the entries of a directory, in order.
    fn children(&self, directory: &str) -> Vec<Entry> {
        let entry = |(name, node): (&str, Node)| Entry {
            name: name.into(),
            length: node.file().map_or(0, |file| self.length(file)),
            directory: node == Node::Directory,
        };
        self.names.entries(directory).map(entry).collect()
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> DiskResult {
        let file = self.inode(name)?;
        let end = file.cached.len();
        let start = offset.min(end);
        let stop = offset.saturating_add(u64::from(length)).min(end);
        if file.is_unreadable(start, stop - start) {
            return Err(io_error("bad sector"));
        }
        let mut data = file.cached.payload(start..stop);
        // Report the requested offset, even for an empty read beyond the end.
        data.offset = offset;
        Ok(DiskOk::Data(data))
    }

    fn write(&mut self, name: &str, offset: u64, data: Vec<Bytes>, create: bool) -> DiskResult {
        let file = match self.file(name) {
            Ok(file) => Some(file),
            Err(DiskError::NotFound) if create && self.is_dir(parent(name)) => None,
            Err(error) => return Err(error),
        };
        let old = file.map_or(0, |file| self.length(file));
        let end = offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let growth = end.saturating_sub(old);
        if growth > 0 && self.used_bytes + growth > self.faults.capacity_bytes {
            return Err(DiskError::NoSpace);
        }
        let file = file.unwrap_or_else(|| {
            let file = self.add(Inode::default());
            self.change(NameOp::Make { name: Arc::from(name), node: Node::File(file) });
            file
        });
        self.completed += 1;
        self.used_bytes += growth;
        self.files.get_mut(file).write(self.completed, offset, data);
        Ok(DiskOk::Done)
    }

    fn truncate(&mut self, name: &str, length: u64) -> DiskResult {
        let file = self.file(name)?;
        let old = self.length(file);
        let used_bytes = self.used_bytes - old + length;
        if length > old && used_bytes > self.faults.capacity_bytes {
            return Err(DiskError::NoSpace);
        }
        self.used_bytes = used_bytes;
        self.completed += 1;
        self.files.get_mut(file).resize(self.completed, length);
        Ok(DiskOk::Done)
    }

    fn rename(&mut self, from: &str, to: &str) -> DiskResult {
        let node = Node::File(self.file(from)?);
        match self.names.get(to) {
            Some(Node::Directory) => return Err(io_error("is a directory")),
            Some(Node::File(_)) if from == to => return Ok(DiskOk::Done),
            Some(Node::File(file)) => self.used_bytes -= self.length(file),
            None if self.is_dir(parent(to)) => {}
            None => return Err(DiskError::NotFound),
        }
        self.change(NameOp::Rename { from: Arc::from(from), to: Arc::from(to), node });
        Ok(DiskOk::Done)
    }

    fn remove(&mut self, name: &str) -> DiskResult {
        let file = self.file(name)?;
        self.used_bytes -= self.length(file);
        self.change(NameOp::Remove { name: Arc::from(name), node: Node::File(file) });
        Ok(DiskOk::Done)
    }

    fn unsynced_files(&self) -> Vec<(String, FileId)> {
        self.names.filter_map_files(|file| self.files.get(file).is_unsynced().then_some(file))
    }

    fn sync_all(&mut self, sync_horizon: u64) -> DiskResult {
        for (_, file) in self.unsynced_files() {
            self.files.get_mut(file).sync(sync_horizon);
        }
        for directory in self.dirty_directories.clone() {
            // A removed directory has nothing to sync.
            let _ = self.sync_dir(&directory, sync_horizon);
        }
        Ok(DiskOk::Done)
    }

    fn sync_dir(&mut self, name: &str, sync_horizon: u64) -> DiskResult {
        if !self.is_dir(name) {
            return Err(DiskError::NotFound);
        }
        if !self.dirty_directories.contains(name) {
            return Ok(DiskOk::Done);
        }
        let filter_bit = names::filter_bit(name);
        let mut covered = Vec::new();
        self.unsynced.retain(|change| {
            let is_covered = change.order <= sync_horizon && change.touches(name, filter_bit);
            if is_covered {
                covered.push(change.clone());
            }
            !is_covered
        });
        let durable = Arc::make_mut(&mut self.durable);
        for change in covered {
            // Earlier changes that gave one of its names to any file may still be unsynced. Neutralize them,
            // so that a later sync does not bring such a file back.
            for earlier in self.unsynced.iter_mut().take_while(|earlier| earlier.order < change.order) {
                let is_superseded = |added_name: &&Arc<str>| change.op.involves(added_name);
                if let Some(added_name) = earlier.op.added_name().filter(is_superseded) {
                    // The earlier change replaced whatever durably has that name.
                    durable.remove(added_name);
                    earlier.op.cancel_addition();
                }
            }
            // Likewise, an earlier change must not take away the name that this one gives.
            self.unsynced.retain_mut(|earlier| {
                let is_superseded = earlier.order < change.order
                    && earlier
                        .op
                        .removed_name()
                        .is_some_and(|removed_name| change.op.added_name() == Some(removed_name));
                !is_superseded || earlier.op.cancel_removal()
            });
            change.op.apply(durable);
        }
        if !self.unsynced.iter().any(|change| change.touches(name, filter_bit)) {
            self.dirty_directories.remove(name);
        }
        Ok(DiskOk::Done)
    }

    /// Simulates a power cut. No operation may be in flight.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng, counts: &mut FaultCounts) {
        if self.medium == Some(Medium::Ram) {
            *self = Volume::new(self.faults, self.medium);
            return;
        }
        let in_order = rng.chance(1, 2);
        let surviving_count = rng.below(self.unsynced.len() as u64 + 1);
        let mut lost_directory = false;
        for (at, change) in std::mem::take(&mut self.unsynced).into_iter().enumerate() {
            let survives = if in_order { (at as u64) < surviving_count } else { rng.chance(1, 2) };
            if survives {
                change.op.apply(Arc::make_mut(&mut self.durable));
            } else {
                counts.names_lost += 1;
                lost_directory |= matches!(change.op, NameOp::Make { node: Node::Directory, .. });
            }
        }
        self.dirty_directories.clear();
        if lost_directory {
            Arc::make_mut(&mut self.durable).drop_unreachable();
        }
        self.names = self.durable.clone();
        for (_, file) in self.unsynced_files() {
            self.files.get_mut(file).cut_power(rng, counts);
        }
        self.used_bytes = self.count_used_bytes();
    }

    fn count_used_bytes(&self) -> u64 {
        self.names.nodes().filter_map(Node::file).map(|file| self.length(file)).sum()
    }

    /// Applies a random prefix of the sectors of a write that was in flight when its process died.
    pub(crate) fn apply_torn_write(&mut self, request: DiskRequest, rng: &mut Rng) {
        let DiskRequest::Write { path, offset, data, create } = request else { return };
        let whole = data.concat();
        let sectors = rng.below(whole.len() as u64 / SECTOR + 1);
        let first = SECTOR - offset % SECTOR;
        let length = (sectors * SECTOR + first).min(whole.len() as u64) as usize;
        // If the disk is full, nothing is written, which is also a valid outcome.
        let _ = self.write(&path.name, offset, vec![Bytes::from(whole).slice(..length)], create);
    }
}

#[cfg(test)]
mod tests;
