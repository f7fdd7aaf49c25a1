//! Scans the extents of the live state and of all snapshots. A shared page is visited only once, so the
//! number of rows depends on the number of files and changes, not on the number of snapshots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Snapshots;
use crate::Catalog;
use crate::files::file::{self, Extent};
use crate::names::namespace::{NOWHERE, Namespace};
use crate::names::node::Node;
use crate::tree::Walk;
use crate::tree::number::take_key;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;

/// The cost of looking up one extent in one snapshot, in rows scanned.
pub(super) const LOOKUP_COST: usize = 16;
/// The most extents that [`Visited`] remembers, which takes about 10 MB.
const MAX_VISITED: Limit<usize> = Limit::new("extent_scan.visited", 100_000, 1);

/// One version of the files: the whole live state, or one snapshot's directory tree.
#[derive(Clone, Debug)]
pub(super) struct Version {
    /// The snapshot number, or 0 for the live state.
    pub(super) number: u16,
    pub(super) directory: FileId,
    /// Chunks from this id on are not in this version.
    next_chunk: ChunkId,
    pub(super) namespace: Arc<Namespace>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ExtentLocation {
    pub(super) file: FileId,
    /// The offset in the file, or `None` for the inline extent of a single-extent file.
    pub(super) offset: Option<u64>,
    pub(super) extent: Extent,
}

impl Version {
    /// Whether this version has the extent at that location.
    pub(super) fn contains(&self, ExtentLocation { file, offset, extent }: &ExtentLocation) -> bool {
        if extent.chunk >= self.next_chunk {
            return false;
        }
        let stored = match offset {
            Some(offset) => self.namespace.extents.at(*file, *offset),
            None => self.namespace.node(*file).and_then(|node| node.file()?.inline_extent()),
        };
        stored == Some(*extent) && self.namespace.is_below(*file, self.directory)
    }
}

/// A resumable scan of the extents of all versions.
#[derive(Clone, Debug)]
pub(super) struct ExtentScan {
    pub(super) versions: Vec<Version>,
    walk: Walk,
}

impl ExtentScan {
    /// Starts a scan. The live state comes first, followed by the snapshots in order of `key` and then of
    /// their numbers.
    pub(super) fn of(catalog: &Catalog, key: &dyn Fn(u16, FileId) -> u64) -> ExtentScan {
        let namespace = Arc::new(catalog.namespace.clone());
        let live = Version { number: 0, directory: NOWHERE, next_chunk: ChunkId::MAX, namespace };
        let Snapshots { all, .. } = &catalog.snapshots;
        let mut versions: Vec<Version> = all
            .iter()
            .filter_map(|(number, snapshot)| {
                let directory = snapshot.directory;
                let next_chunk = snapshot.next_chunk;
                Some(Version {
                    number: *number,
                    directory,
                    next_chunk,
                    namespace: snapshot.namespace.clone()?,
                })
            })
            .collect();
        versions.sort_by_key(|version| key(version.number, version.directory));
        versions.insert(0, live);
        // Each version has two trees: the nodes hold inline extents, and the extent rows hold all others.
        let trees = versions
            .iter()
            .flat_map(|version| [version.namespace.nodes.clone(), version.namespace.extents.rows.clone()]);
        ExtentScan { walk: Walk::through(trees.collect::<Vec<_>>().into_iter()), versions }
    }

    /// Calls `each` for every extent on the next page, with the index in `all` of the version that has the
    /// page. Returns the page's number of rows, or `None` at the end.
    pub(super) fn next_page(&mut self, mut each: impl FnMut(usize, ExtentLocation)) -> Option<usize> {
        let mut entries = 0;
        let has_page = self.walk.next_page(|tree, mut key, row| {
            entries += 1;
            let location = match tree % 2 {
                0 => Node::read(row).and_then(|node| {
                    let extent = node.file()?.inline_extent()?;
                    Some(ExtentLocation { file: FileId(take_key(&mut key)?), offset: None, extent })
                }),
                _ => file::extent_of_row(key, row).map(|(file, offset, extent)| ExtentLocation {
                    file,
                    offset: Some(offset),
                    extent,
                }),
            };
            location.into_iter().for_each(|location| each(tree / 2, location));
        });
        has_page.then_some(entries)
    }
}

/// The extents on pages of snapshots that a scan has already looked up.
///
/// A change copies a whole page, so the other extents on it recur in many snapshots. Each lookup can check
/// all snapshots, so repeating it would make an extent cost the square of their number.
#[derive(Clone, Debug, Default)]
pub(super) struct Visited(BTreeSet<ExtentLocation>);

impl Visited {
    /// Records an extent on a page of `version`, and returns whether it must be looked up. Extents of the
    /// live state are not recorded, because most of them do not recur.
    pub(super) fn is_new(&mut self, version: usize, location: ExtentLocation) -> bool {
        if version > 0 && self.0.len() < MAX_VISITED.get() {
            self.0.insert(location)
        } else {
            !self.0.contains(&location)
        }
    }
}

/// A set of bytes of chunks, stored as disjoint ranges that map start to end.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Ranges(BTreeMap<(ChunkId, u32), u32>);

impl Ranges {
    /// Whether the set contains the whole extent.
    pub(super) fn contains(&self, Extent { chunk, offset, length, .. }: Extent) -> bool {
        let before = self.0.range((chunk, 0)..=(chunk, offset)).next_back();
        before.is_some_and(|(_, end)| *end >= offset + length)
    }

    /// Removes a range. Returns whether there was one.
    pub(super) fn discard_one(&mut self) -> bool {
        self.0.pop_first().is_some()
    }

    pub(super) fn has_any_of(&self, chunk: ChunkId) -> bool {
        self.0.range((chunk, 0)..=(chunk, u32::MAX)).next().is_some()
    }

    /// Adds an extent, and returns the number of bytes that were new.
    pub(super) fn add(&mut self, Extent { chunk, offset, length, .. }: Extent) -> u64 {
        let mut from = offset;
        let mut to = offset + length;
        let mut overlap = 0;
        loop {
            let before = self.0.range((chunk, 0)..=(chunk, to)).next_back();
            let Some((start, end)) =
                before.map(|((_, start), end)| (*start, *end)).filter(|(_, end)| *end >= from)
            else {
                break;
            };
            overlap += end.min(offset + length).saturating_sub(start.max(offset));
            from = from.min(start);
            to = to.max(end);
            self.0.remove(&(chunk, start));
        }
        self.0.insert((chunk, from), to);
        u64::from(length - overlap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use proptest::prelude::*;

    proptest! {
            #[test]
            fn overlapping_ranges_count_each_byte_once(parts in proptest::collection::vec((1_u64..3, 0_u32..40, 1_u32..12), 0..60)) {
                let mut ranges = Ranges::default();
    let mut bytes = BTreeSet::new();
                for (chunk, offset, length) in parts {
                    let before = bytes.len();
                    let contains = (offset..offset + length).all(|byte| bytes.contains(&(chunk, byte)));
                    prop_assert_eq!(ranges.contains(Extent::new(ChunkId(chunk), offset, length)), contains);
                    bytes.extend((offset..offset + length).map(|byte| (chunk, byte)));
                    let new = ranges.add(Extent::new(ChunkId(chunk), offset, length));
                    prop_assert_eq!(new, (bytes.len() - before) as u64);
                }
            }
        }
}
