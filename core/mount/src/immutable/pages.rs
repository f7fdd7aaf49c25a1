//! Directory entries with their attributes, cached by the page.
//!
//! A snapshot's listing never changes, so page `n` of a directory always has the same entries. The name at
//! which a page begins outlives the page, which can therefore be fetched again alone. A cached page also
//! proves that the names between its entries do not exist.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use cairn_core_types::message::{NodeAcls, SmallFiles};

use super::Node;

/// The number of entries in each page but the last. One request can locate the small files of a page.
pub(super) const PAGE_ENTRIES: usize = SmallFiles::MAX_ENTRIES as usize;
/// In a full cache, a page is fetched once it has had one miss for this many entries. Random access to a
/// large data set then spends little on pages that are evicted before their next use.
const ENTRIES_PER_MISS: u64 = 8;
/// Two misses in a row on one page suggest a scan, so the second counts this many times.
const REPEATED_MISS_WEIGHT: u64 = 8;
/// An estimate of what the allocator adds to an allocation.
const ALLOCATION_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageId {
    pub(super) directory: u64,
    pub(super) index: u32,
}

#[derive(Debug)]
pub(super) struct Page {
    /// The last name of the previous page.
    pub(super) after: Option<Box<str>>,
    pub(super) entries: Vec<(Box<str>, Node)>,
    pub(super) is_last: bool,
}

impl Page {
    pub(super) fn find(&self, name: &str) -> Option<&Node> {
        let position = self.entries.binary_search_by(|(other, _)| (**other).cmp(name)).ok()?;
        Some(&self.entries[position].1)
    }

    pub(super) fn position(&self, number: u64) -> Option<usize> {
        self.entries.iter().position(|(_, node)| node.number == number)
    }

    /// Returns the entries whose small files fit into one batch with that at `position`, and their bytes.
    pub(super) fn batch_around(&self, position: usize) -> (Range<usize>, u64) {
        let mut start = 0;
        let mut bytes = 0;
        for (index, (_, node)) in self.entries.iter().enumerate().filter(|(_, (_, node))| node.is_small()) {
            if bytes + node.known.length > SmallFiles::MAX_BYTES {
                if index > position {
                    return (start..index, bytes);
                }
                start = index;
                bytes = 0;
            }
            bytes += node.known.length;
        }
        (start..self.entries.len(), bytes)
    }

    /// Returns the name that precedes the entry at `position`.
    pub(super) fn name_before(&self, position: usize) -> Option<&str> {
        position.checked_sub(1).map_or(self.after.as_deref(), |previous| Some(&self.entries[previous].0))
    }

    fn bytes(&self) -> usize {
        let mut bytes = size_of::<Page>() + self.entries.capacity() * size_of::<(Box<str>, Node)>();
        let mut previous_acls = None;
        for (name, node) in &self.entries {
            bytes += name.len() + ALLOCATION_BYTES;
            bytes += node.target.as_ref().map_or(0, |target| target.len() + ALLOCATION_BYTES);
            if let Some(acls) = &node.acls
                && previous_acls.replace(acls).is_none_or(|previous| !Arc::ptr_eq(previous, acls))
            {
                bytes += acl_bytes(acls);
            }
        }
        bytes
    }
}

fn acl_bytes(acls: &NodeAcls) -> usize {
    // An ACL has two maps, and a map's smallest node has room for eleven entries.
    const MAP_BYTES: usize = 320;
    const ENTRY_BYTES: usize = 80;
    let extended = [&acls.access].into_iter().chain(&acls.default).filter_map(|acl| acl.extended.as_ref());
    let maps = extended.flat_map(|acl| [&acl.users, &acl.groups]);
    size_of::<NodeAcls>() + maps.map(|map| MAP_BYTES + map.len() * ENTRY_BYTES).sum::<usize>()
}

/// A page whose beginning is known.
#[derive(Debug, Default)]
struct Slot {
    after: Option<Box<str>>,
    /// The page and its key in [`Pages::by_last_use`].
    cached: Option<(Arc<Page>, u64)>,
    misses: u64,
}

#[derive(Debug)]
struct Directory {
    node: Node,
    /// The pages that were ever fetched, and the next one if there is more.
    slots: Vec<Slot>,
}

/// The directories that the kernel has, and the most recently used of their pages.
#[derive(Debug)]
pub(super) struct Pages {
    limit: usize,
    bytes: usize,
    /// A page was evicted, and the kernel has not forgotten most of the directories since.
    is_full: bool,
    directories: BTreeMap<u64, Directory>,
    by_last_use: BTreeMap<u64, PageId>,
    clock: u64,
    last_miss: Option<PageId>,
}

impl Pages {
    pub(super) fn new(limit: usize) -> Pages {
        let (directories, by_last_use) = Default::default();
        Pages { limit, bytes: 0, is_full: false, directories, by_last_use, clock: 0, last_miss: None }
    }

    pub(super) fn clear(&mut self) {
        *self = Pages::new(self.limit);
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn directory(&self, number: u64) -> Option<&Node> {
        Some(&self.directories.get(&number)?.node)
    }

    pub(super) fn add_directory(&mut self, node: &Node) {
        let new = || Directory { node: node.clone(), slots: Vec::from([Slot::default()]) };
        self.directories.entry(node.number).or_insert_with(new);
    }

    pub(super) fn remove_directory(&mut self, number: u64) {
        let slots = self.directories.remove(&number).into_iter().flat_map(|directory| directory.slots);
        for (page, last_use) in slots.filter_map(|slot| slot.cached) {
            self.by_last_use.remove(&last_use);
            self.bytes -= page.bytes();
        }
        self.is_full &= self.bytes > self.limit / 2;
    }

    /// Returns the page that would have a name, or the first one that was never fetched.
    pub(super) fn page_of(&self, directory: u64, name: &str) -> PageId {
        let slots = self.directories.get(&directory).map_or(&[][..], |directory| &directory.slots);
        let following = slots.partition_point(|slot| slot.after.as_deref() < Some(name));
        PageId { directory, index: following.saturating_sub(1) as u32 }
    }

    /// Returns the page with this index, or the last one before it whose beginning is known.
    pub(super) fn nearest(&self, directory: u64, index: u64) -> PageId {
        let last = self.directories.get(&directory).map_or(0, |directory| directory.slots.len() - 1);
        PageId { directory, index: index.min(last as u64) as u32 }
    }

    /// Returns the name after which a page begins, if the page is known.
    pub(super) fn beginning(&mut self, id: PageId) -> Option<Option<Box<str>>> {
        Some(self.slot(id)?.after.clone())
    }

    fn slot(&mut self, id: PageId) -> Option<&mut Slot> {
        self.directories.get_mut(&id.directory)?.slots.get_mut(id.index as usize)
    }

    pub(super) fn get(&mut self, id: PageId) -> Option<Arc<Page>> {
        self.clock += 1;
        let now = self.clock;
        let (page, last_use) = self.slot(id)?.cached.as_mut()?;
        let page = page.clone();
        let last_use = core::mem::replace(last_use, now);
        self.by_last_use.remove(&last_use);
        self.by_last_use.insert(now, id);
        Some(page)
    }

    /// Records that one entry of a page is needed. Returns whether to fetch the whole page.
    pub(super) fn on_miss(&mut self, id: PageId) -> bool {
        let has_room = !self.is_full;
        let weight = if self.last_miss.replace(id) == Some(id) { REPEATED_MISS_WEIGHT } else { 1 };
        let entries = self.directory(id.directory).map_or(0, |node| node.known.length);
        let Some(slot) = self.slot(id) else { return false };
        slot.misses += weight;
        has_room || slot.misses * ENTRIES_PER_MISS >= entries.min(PAGE_ENTRIES as u64)
    }

    pub(super) fn insert(&mut self, id: PageId, page: Arc<Page>) {
        let Some(Directory { slots, .. }) = self.directories.get_mut(&id.directory) else { return };
        let index = id.index as usize;
        if index + 1 == slots.len() && !page.is_last {
            let after = page.name_before(page.entries.len()).map(Box::from);
            slots.push(Slot { after, ..Slot::default() });
        }
        let Some(slot) = slots.get_mut(index).filter(|slot| slot.cached.is_none()) else { return };
        self.clock += 1;
        self.bytes += page.bytes();
        self.by_last_use.insert(self.clock, id);
        slot.cached = Some((page, self.clock));
        slot.misses = 0;
        while self.bytes > self.limit
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.is_full = true;
            let evicted = self.slot(oldest).and_then(|slot| slot.cached.take());
            self.bytes -= evicted.map_or(0, |(page, _)| page.bytes());
        }
    }
}
