//! External access to a volume: inspection by checkers, and edits and damage by fault injection.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Inode, Node, Pieces, SECTOR, Volume, parent};

fn clipped_range(bytes: &Pieces, Range { start, end }: Range<u64>) -> Bytes {
    let end = end.min(bytes.len());
    bytes.read(start.min(end)..end)
}

impl Volume {
    /// Returns the paths and lengths of all files, as processes see them.
    pub(crate) fn list_all(&self) -> Vec<(String, u64)> {
        self.list_where(&|_| true)
    }

    /// Like `list_all`, for the paths that `filter` accepts.
    pub(crate) fn list_where(&self, filter: &dyn Fn(&str) -> bool) -> Vec<(String, u64)> {
        self.names.filter_map_paths(|path, file| filter(path).then(|| self.length(file)))
    }

    /// Like `list_all`, for the files directly in `directory`.
    pub(crate) fn list_in(&self, directory: &str) -> Vec<(String, u64)> {
        let file = |(path, node): (&str, Node)| Some((path.to_owned(), self.length(node.file()?)));
        self.names.paths_in(directory).filter_map(file).collect()
    }

    /// Calls `inspect` with a file's bytes, as processes see them.
    pub(crate) fn with_cached<R>(&self, name: &str, inspect: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.inode(name).ok().map(|file| inspect(&file.cached.whole()))
    }

    /// Returns the file at `name` if its whole path is durable.
    fn durable_inode(&self, name: &str) -> Option<&Inode> {
        let mut ancestor = parent(name);
        while !ancestor.is_empty() {
            if !matches!(self.durable.get(ancestor), Some(Node::Directory)) {
                return None;
            }
            ancestor = parent(ancestor);
        }
        Some(self.files.get(self.durable.get(name)?.file()?))
    }

    /// Returns the durable length of a file whose path is durable.
    pub(crate) fn durable_length(&self, name: &str) -> Option<u64> {
        self.durable_inode(name).map(|file| file.durable.len())
    }

    /// Returns the length of the synced prefix of a file whose path is durable.
    pub(crate) fn synced_end(&self, name: &str) -> Option<u64> {
        self.durable_inode(name).map(|file| file.synced_end())
    }

    /// Returns the durable bytes of a file whose path is durable.
    pub(crate) fn durable(&self, name: &str) -> Option<Bytes> {
        self.durable_inode(name).map(|file| file.durable.whole())
    }

    /// Returns a range of a file as processes see it, clipped to the file's length.
    pub(crate) fn cached_range(&self, name: &str, range: Range<u64>) -> Option<Bytes> {
        self.inode(name).ok().map(|file| clipped_range(&file.cached, range))
    }

    /// Like `cached_range`, for the durable bytes.
    pub(crate) fn durable_range(&self, name: &str, range: Range<u64>) -> Option<Bytes> {
        self.durable_inode(name).map(|file| clipped_range(&file.durable, range))
    }

    /// Returns the length and CRC32 of a file as processes see it.
    pub(crate) fn cached_checksum(&self, name: &str) -> Option<(u64, u32)> {
        let file = &self.inode(name).ok()?.cached;
        Some((file.len(), file.crc(file.len())))
    }

    /// Returns the length and CRC32 of up to the first `length` durable bytes of a file.
    pub(crate) fn durable_checksum(&self, name: &str, length: u64) -> Option<(u64, u32)> {
        let file = &self.durable_inode(name)?.durable;
        let length = length.min(file.len());
        Some((length, file.crc(length)))
    }

    /// Returns the paths whose name or content a power cut may change.
    pub(crate) fn unsynced_names(&self) -> BTreeSet<Arc<str>> {
        let unsynced = self.names.filter_map_files(|file| self.files.get(file).is_unsynced().then_some(()));
        let unsynced = unsynced.into_iter().map(|(name, ())| Arc::from(name));
        unsynced.chain(self.unsynced.iter().map(|change| change.op.name().clone())).collect()
    }

    /// Creates a file that is immediately durable.
    pub(crate) fn put_durable_file(&mut self, name: &str, bytes: &[u8]) {
        let mut inode = Inode::default();
        inode.cached = Pieces::from(bytes);
        inode.make_durable();
        let file = Node::File(self.add(inode));
        let names = Arc::make_mut(&mut self.names);
        let durable = Arc::make_mut(&mut self.durable);
        let mut ancestor = parent(name);
        let mut insert = |name: &str, node| {
            let name = Arc::from(name);
            names.insert(&name, node);
            durable.insert(&name, node);
        };
        while !ancestor.is_empty() {
            insert(ancestor, Node::Directory);
            ancestor = parent(ancestor);
        }
        insert(name, file);
        self.completed += 1;
        self.update_stamp(parent(name));
        self.used_bytes = self.count_used_bytes();
    }

    /// Removes a file durably, and cancels its unsynced name changes.
    pub(crate) fn remove_externally(&mut self, name: &str) -> bool {
        let Ok(file) = self.file(name) else { return false };
        Arc::make_mut(&mut self.names).remove(name);
        self.completed += 1;
        self.update_stamp(parent(name));
        let durable = Arc::make_mut(&mut self.durable);
        durable.remove(name);
        durable.remove_names_of(file);
        self.unsynced.retain(|change| change.op.node() != Node::File(file));
        self.used_bytes = self.count_used_bytes();
        true
    }

    /// Removes a directory durably, with everything below it. Returns false if it does not exist.
    pub(crate) fn remove_directory_externally(&mut self, name: &str) -> bool {
        if self.names.get(name) != Some(Node::Directory) {
            return false;
        }
        let is_inside =
            |path: &str| path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        for (path, _) in self.list_where(&is_inside) {
            self.remove_externally(&path);
        }
        self.unsynced.retain(|change| !is_inside(change.op.name()));
        for names in [&mut self.names, &mut self.durable].map(Arc::make_mut) {
            names.remove(name);
            names.drop_unreachable();
        }
        self.completed += 1;
        self.update_stamp(parent(name));
        true
    }

    /// Truncates or extends a file durably.
    pub(crate) fn resize_externally(&mut self, name: &str, length: u64) -> bool {
        let Ok(file) = self.file(name) else { return false };
        let file = self.files.get_mut(file);
        file.resize(self.completed, length);
        file.make_durable();
        self.used_bytes = self.count_used_bytes();
        true
    }

    /// Flips a bit at rest.
    pub(crate) fn flip(&mut self, name: &str, bit: u64) -> bool {
        self.was_damaged = true;
        self.file(name).is_ok_and(|file| self.files.get_mut(file).flip(bit))
    }

    /// Simulates a write of the sector `intended` that landed on the sector `victim`. Returns false if either
    /// is not at rest.
    pub(crate) fn misdirect(&mut self, intended: (&str, u64), victim: (&str, u64)) -> bool {
        let (Ok(from), Ok(to)) = (self.file(intended.0), self.file(victim.0)) else { return false };
        let Some(bytes) = self.files.get(from).sector_at_rest(intended.1) else { return false };
        let changes_nothing = intended == victim || bytes.iter().all(|byte| *byte == 0);
        if changes_nothing || self.files.get(to).sector_at_rest(victim.1).is_none() {
            return false;
        }
        self.was_damaged = true;
        self.files.get_mut(to).corrupt_sector(victim.1, &bytes);
        self.files.get_mut(from).corrupt_sector(intended.1, &[0; SECTOR as usize]);
        true
    }

    /// Restores all corrupted bytes.
    pub(crate) fn repair(&mut self) {
        for file in self.names.nodes().filter_map(Node::file) {
            self.files.get_mut(file).repair();
        }
    }

    /// Makes the sector that contains `offset` unreadable.
    pub(crate) fn make_unreadable(&mut self, name: &str, offset: u64) -> bool {
        self.was_damaged = true;
        self.file(name).is_ok_and(|file| self.files.get_mut(file).make_unreadable(offset))
    }

    /// Returns the remaining damage as (path, offset, whether it is corruption rather than a bad sector).
    pub(crate) fn remaining_damage(&self) -> Vec<(String, u64, bool)> {
        if !self.was_damaged {
            return Vec::new();
        }
        let damaged =
            self.names.filter_map_files(|file| Some(self.files.get(file)).filter(|file| file.is_damaged()));
        let locations = damaged.into_iter().flat_map(|(name, file)| {
            let corrupted = file.corrupted().map(|at| (at, true));
            corrupted
                .chain(file.unreadable().map(|at| (at, false)))
                .map(move |(at, is_flipped)| (name.clone(), at, is_flipped))
        });
        locations.collect()
    }
}
