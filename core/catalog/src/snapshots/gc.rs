//! The mark phase of garbage collection: finds which bytes of each chunk are live, and whether files or only
//! snapshots need them.
//!
//! The chunk table cannot provide this. It only sums references, which counts the bytes that copies share
//! more than once, and snapshots hold no references at all.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::extent_scan::{LOOKUP_COST, Place, Places, Ranges, Visited};
use crate::Catalog;
use crate::files::chunks::Parts;
use crate::files::file::Extent;
use crate::tree::Tree;
use cairn_core_types::id::ChunkId;

/// Which snapshots need a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Need {
    One(u16),
    Several,
}

/// The live bytes of a chunk: those that the primary versions need, and those that any version needs.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Needed {
    first: u64,
    all: u64,
}

/// An extent that is being looked up in one version after another.
#[derive(Clone, Copy, Debug, Hash)]
struct Lookup {
    place: Place,
    next_version: usize,
    is_counted: bool,
}

/// A garbage collection pass in progress. Some versions of the files are *primary*, normally only the live
/// state. They are checked first, and bytes that they need are not attributed to the others.
#[derive(Clone, Debug)]
pub struct GcPass {
    /// The record index at which the pass began. Only chunks that have been snapshot-only since then are
    /// freed, so it is safe to copy a file out of a snapshot meanwhile.
    pub since: u64,
    places: Places,
    visited: Visited,
    /// The number of primary versions.
    first: usize,
    /// The chunk table at the start of the pass.
    chunks: Tree,
    /// The index of the version that has the last scanned page.
    whose: usize,
    found: Vec<Lookup>,
    /// Extents that only non-primary versions need. They are counted at the end.
    later: Vec<Extent>,
    ranges: Ranges,
    bytes: BTreeMap<ChunkId, Needed>,
    needs: BTreeMap<ChunkId, Need>,
}

/// Hashes the progress and results, which determine all later steps.
impl Hash for GcPass {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, self.places.all.len(), &self.found, &self.bytes, &self.needs).hash(state);
    }
}

/// The results of a pass for partially referenced chunks.
#[derive(Clone, Debug, Default, Hash)]
pub struct Uses {
    /// For each chunk, the referenced bytes that the table had, and the live bytes.
    chunks: BTreeMap<ChunkId, (u64, u64)>,
    /// Signed corrections to the chunk table's figures for disk space that is shared by copies, needed only
    /// by snapshots, and dead.
    pub shared: i64,
    pub kept: i64,
    pub dead: i64,
    /// The dead and the live bytes of the replicated ones, before replication.
    pub replicated_dead: u64,
    pub replicated_live: u64,
    /// The dead bytes, by the number of whole tenths of their chunk that are dead.
    dead_by_tenths: [u64; 11],
}

impl Uses {
    /// Returns the dead bytes of the chunks that are at least `percent` dead, which is a multiple of ten.
    pub fn compactable(&self, percent: u8) -> u64 {
        self.dead_by_tenths.iter().skip(usize::from(percent / 10)).sum()
    }
}

#[cfg(test)]
impl Uses {
    pub(crate) fn needed(&self) -> impl Iterator<Item = (ChunkId, u64)> + '_ {
        self.chunks.iter().map(|(chunk, (_, needed))| (*chunk, *needed))
    }
}

impl GcPass {
    /// Starts a pass that measures what files need, and what snapshots need in addition.
    pub fn new(catalog: &Catalog) -> GcPass {
        GcPass::with(catalog, 1, Places::of(catalog, &|_, _| 0))
    }

    /// Starts a pass that measures what the snapshots `numbers` need in addition to files and all other
    /// snapshots.
    pub fn of_snapshots(catalog: &Catalog, numbers: &[u16]) -> GcPass {
        let places = Places::of(catalog, &|number, _| numbers.contains(&number).into());
        GcPass::with(catalog, places.all.len() - numbers.len(), places)
    }

    fn with(catalog: &Catalog, first: usize, places: Places) -> GcPass {
        GcPass {
            since: catalog.applied(),
            places,
            visited: Visited::default(),
            first,
            chunks: catalog.chunks.chunks.clone(),
            whose: 0,
            found: Vec::new(),
            later: Vec::new(),
            ranges: Ranges::default(),
            bytes: BTreeMap::new(),
            needs: BTreeMap::new(),
        }
    }

    /// Continues for about `budget` rows. Returns whether the pass is finished.
    pub fn step(&mut self, catalog: &Catalog, budget: usize) -> bool {
        let mut looks = 0;
        while looks < budget {
            looks += LOOKUP_COST;
            if let Some(found) = self.found.pop() {
                self.ask(catalog, found);
                continue;
            }
            let GcPass { places, visited, chunks, found, ranges, bytes, whose: at, .. } = self;
            // Consecutive extents are usually in the same chunk.
            let mut last_chunk = ChunkId(0);
            let mut is_snapshot_only = false;
            let mut is_partial = false;
            let page = places.next_page(|version, place| {
                *at = version;
                let chunk = place.extent.chunk;
                if chunk != last_chunk {
                    last_chunk = chunk;
                    is_snapshot_only = catalog.is_snapshot_only(chunk);
                    is_partial = Parts::of(chunks, chunk).is_some();
                }
                // A snapshot-only chunk is attributed to its snapshots. For other chunks it only matters
                // whether a byte is live, and most are found in the live state.
                if !is_snapshot_only && (!is_partial || ranges.has(place.extent)) {
                    return;
                }
                if version == 0 {
                    // Every extent on a page of the live state is live.
                    count(ranges, bytes, place.extent, true);
                } else if visited.is_new(version, place) {
                    found.push(Lookup { place, next_version: 0, is_counted: false });
                }
            });
            if let Some(entries) = page {
                looks += entries;
            } else if let Some(extent) = self.later.pop() {
                count(&mut self.ranges, &mut self.bytes, extent, false);
            } else {
                return true;
            }
        }
        false
    }

    fn ask(&mut self, catalog: &Catalog, lookup: Lookup) {
        let Lookup { place, next_version: next, is_counted } = lookup;
        let chunk = place.extent.chunk;
        let need = self.needs.get(&chunk).copied();
        let Some(past) = self.places.all.get(next) else { return };
        // A counted extent needs further checks only to attribute a snapshot-only chunk to a single snapshot.
        if is_counted && (need == Some(Need::Several) || !catalog.is_snapshot_only(chunk)) {
            return;
        }
        let is_new = !is_counted || need != Some(Need::One(past.number));
        let has = is_new && past.has(&place);
        if has && past.number > 0 {
            let one = Need::One(past.number);
            self.needs.insert(chunk, if need.is_none_or(|need| need == one) { one } else { Need::Several });
        }
        if has && !is_counted {
            match next < self.first {
                // Pages of primary versions may still be unscanned.
                false if self.whose < self.first => self.later.push(place.extent),
                is_first => count(&mut self.ranges, &mut self.bytes, place.extent, is_first),
            }
        }
        self.found.push(Lookup { place, next_version: next + 1, is_counted: is_counted || has });
    }

    /// Returns the snapshot-only chunks that no snapshot needs. The pass must be finished.
    pub fn unneeded(&self, catalog: &Catalog) -> Vec<ChunkId> {
        let nobody = |(chunk, at): &(ChunkId, u64)| *at <= self.since && !self.needs.contains_key(chunk);
        catalog.snapshot_only_chunks().filter(nobody).map(|(chunk, _)| chunk).collect()
    }

    /// Returns for each snapshot the disk space of the snapshot-only chunks that it alone needs.
    pub fn alone(&self, catalog: &Catalog) -> BTreeMap<u16, u64> {
        let mut frees = BTreeMap::new();
        for (chunk, need) in self.needs.iter().filter(|(chunk, _)| catalog.is_snapshot_only(**chunk)) {
            if let Need::One(number) = need {
                *frees.entry(*number).or_default() += catalog.chunk(*chunk).map_or(0, |chunk| chunk.bytes());
            }
        }
        frees
    }

    /// Returns the disk space that only the non-primary versions need.
    pub fn rest(&self, catalog: &Catalog) -> u64 {
        let goal = |chunk| catalog.chunk(chunk).map_or(0, |chunk| u64::from(chunk.goal));
        self.bytes.iter().map(|(chunk, Needed { first, all })| (all - first) * goal(*chunk)).sum()
    }

    /// Returns the results for partially referenced chunks.
    pub fn uses(&self, catalog: &Catalog) -> Uses {
        let mut uses = Uses::default();
        for (chunk, Needed { first, all }) in &self.bytes {
            let Some(Parts { refs, length, goal, owner }) = Parts::of(&self.chunks, *chunk) else { continue };
            // A live pack refers to all of its chunks, but is not counted as usage.
            if catalog.packs.contains(&owner) {
                continue;
            }
            uses.chunks.insert(*chunk, (refs, *all));
            let dead = length.saturating_sub(*all);
            uses.dead_by_tenths[(dead * 10 / length.max(1)) as usize] += dead;
            if !catalog.chunk(*chunk).is_some_and(|entry| entry.is_encoded()) {
                uses.replicated_dead += dead;
                uses.replicated_live += all;
            }
            let on_disks = |more: u64, less: u64| (more as i64 - less as i64) * i64::from(goal);
            if catalog.is_snapshot_only(*chunk) {
                // The table attributes the whole chunk to snapshots.
                uses.kept -= on_disks(length, *all);
                uses.dead += on_disks(length, *all);
                continue;
            }
            uses.shared += on_disks(refs, *first);
            uses.kept += on_disks(*all, *first);
            uses.dead += on_disks(length.saturating_sub(*all), length.saturating_sub(refs));
        }
        uses
    }

    /// Returns the number of extents and chunks that the pass is tracking.
    pub fn entry_count(&self) -> usize {
        self.bytes.len() + self.needs.len() + self.found.len() + self.later.len()
    }
}

fn count(ranges: &mut Ranges, bytes: &mut BTreeMap<ChunkId, Needed>, extent: Extent, is_first: bool) {
    let new = ranges.add(extent);
    let needed = bytes.entry(extent.chunk).or_default();
    needed.all += new;
    needed.first += if is_first { new } else { 0 };
}

impl Catalog {
    /// Returns the percentage of a partially referenced chunk that is known to be dead.
    pub fn dead_percent(&self, chunk: ChunkId, uses: &Uses) -> u64 {
        let Some(Parts { refs, length, .. }) = Parts::of(&self.chunks.chunks, chunk) else { return 0 };
        let needed = match uses.chunks.get(&chunk) {
            Some((before, needed)) if *before == refs => *needed,
            // The chunk's references have changed since the last pass, and snapshots may need the released
            // bytes.
            _ if !self.is_after_snapshots(chunk) => length,
            _ => refs,
        };
        length.saturating_sub(needed) * 100 / length.max(1)
    }

    /// Returns the chunks from the last pass that are at least `percent` dead, each with its dead percentage.
    pub fn mostly_dead(&self, uses: &Uses, percent: u8) -> BTreeMap<ChunkId, u8> {
        let may_move = |chunk: &&ChunkId| self.has_joined_level() || self.is_after_snapshots(**chunk);
        let dead =
            uses.chunks.keys().filter(may_move).map(|chunk| (*chunk, self.dead_percent(*chunk, uses) as u8));
        dead.filter(|(_, dead)| *dead >= percent.max(1)).collect()
    }
}
