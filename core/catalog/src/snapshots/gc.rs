//! The mark phase of garbage collection: finds which bytes of each chunk are live, and whether files or only
//! snapshots need them.
//!
//! The chunk table cannot provide this. It only sums references, which counts the bytes that copies share
//! more than once, and snapshots hold no references at all.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Bound;

use super::extent_scan::{ExtentLocation, ExtentScan, LOOKUP_COST, Ranges, Visited};
use crate::files::chunks::PartialChunk;
use crate::files::file::Extent;
use crate::names::namespace::Namespace;
use crate::shared_map::SharedMap;
use crate::tree::Tree;
use crate::{Catalog, Space};
use cairn_core_types::id::ChunkId;
use cairn_core_types::levels;
use cairn_core_types::reached;

/// The cost of adding one chunk to the results, in rows scanned.
const CHUNK_COST: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LiveReference {
    Primary,
    Secondary,
}

/// Which snapshots need a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Dependents {
    One(u16),
    Several,
}

/// The live bytes of a chunk: those that the primary versions need, and those that any version needs.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct LiveBytes {
    primary: u64,
    total: u64,
}

/// An extent that is being looked up in one version after another.
#[derive(Clone, Copy, Debug, Hash)]
struct Lookup {
    location: ExtentLocation,
    next_version: usize,
    is_counted: bool,
}

/// What a pass is doing. After the first phase it empties its tables into the results, entry by entry.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Phase {
    Marking,
    CountingLiveBytes,
    FindingUnneeded { after: ChunkId },
    AttributingToSnapshots,
}

/// The results of a pass, which are complete when it is finished.
#[derive(Clone, Debug, Default, Hash)]
pub struct GcResults {
    /// The snapshot-only chunks that no snapshot needs. Each may be freed as soon as it appears here.
    pub unneeded: Vec<ChunkId>,
    /// For each snapshot, the disk space of the snapshot-only chunks that it alone needs.
    pub alone: BTreeMap<u16, u64>,
    /// The disk space that only the non-primary versions need.
    pub non_primary_bytes: u64,
    pub uses: Uses,
}

/// A garbage collection pass in progress. Some versions of the files are *primary*, normally only the live
/// state. They are checked first, and bytes that they need are not attributed to the others.
#[derive(Clone, Debug)]
pub struct GcPass {
    /// The record index at which the pass began. Only chunks that have been snapshot-only since then are
    /// freed, so it is safe to copy a file out of a snapshot meanwhile.
    pub since: u64,
    pub results: GcResults,
    phase: Phase,
    scan: ExtentScan,
    visited: Visited,
    primary_versions: usize,
    /// The chunk table at the start of the pass.
    chunks: Tree,
    /// The index of the version that has the last scanned page.
    page_version: usize,
    lookups: Vec<Lookup>,
    /// Extents that only non-primary versions need. They are counted at the end.
    deferred: Vec<Extent>,
    ranges: Ranges,
    bytes: BTreeMap<ChunkId, LiveBytes>,
    dependents: BTreeMap<ChunkId, Dependents>,
}

/// Hashes the progress and results, which determine all later steps.
impl Hash for GcPass {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, self.scan.versions.len(), &self.lookups, &self.bytes, &self.dependents).hash(state);
        (self.phase, &self.results).hash(state);
    }
}

/// What a pass found out about a partially referenced chunk.
#[derive(Clone, Copy, Debug, Hash)]
struct ChunkUse {
    /// The referenced bytes that the table had.
    refs: u64,
    live: u64,
    dead_percent: u8,
}

/// The results of a pass for partially referenced chunks.
#[derive(Clone, Debug, Default, Hash)]
pub struct Uses {
    chunks: SharedMap<ChunkId, ChunkUse>,
    /// Signed corrections to the chunk table's figures for disk space that is shared by copies, needed only
    /// by snapshots, and dead.
    pub shared: i64,
    pub kept: i64,
    pub dead: i64,
    /// The disk space that the totals counted when the pass began, and how much of it was holes.
    counted: u64,
    holes: u64,
    /// The dead and the live bytes of the replicated ones, before replication.
    pub replicated_dead: u64,
    pub replicated_live: u64,
    /// The dead bytes, by the number of whole tenths of their chunk that are dead.
    dead_by_tenths: [u64; 11],
}

impl Uses {
    /// The totals count a hole at its full length, but the chunk table only knows the zeros that it repeats.
    fn count_hole(&mut self, namespace: &Namespace, ExtentLocation { file, extent, .. }: ExtentLocation) {
        let replicas = namespace.node(file).and_then(|node| Some(node.file()?.options.replication));
        let repeated = (extent.span - u64::from(extent.length)) * u64::from(replicas.unwrap_or(0));
        self.holes = self.holes.saturating_add(repeated);
    }

    /// Returns the part of `space` that is known to be holes. Whatever was freed since the pass may have been
    /// a hole, and must not be subtracted twice.
    pub fn holes_in(&self, space: &Space) -> u64 {
        self.holes.saturating_sub(self.counted.saturating_sub(space.files.saturating_add(space.trash)))
    }

    /// Returns the dead bytes of the chunks that are at least `percent` dead, which is a multiple of ten.
    pub fn compactable(&self, percent: u8) -> u64 {
        self.dead_by_tenths.iter().skip(usize::from(percent / 10)).sum()
    }
}

#[cfg(test)]
impl Uses {
    pub(crate) fn needed(&self) -> impl Iterator<Item = (ChunkId, u64)> + '_ {
        self.chunks.iter().map(|(chunk, found)| (*chunk, found.live))
    }
}

impl GcPass {
    /// Starts a pass that measures what files need, and what snapshots need in addition.
    pub fn new(catalog: &Catalog) -> GcPass {
        GcPass::with(catalog, 1, ExtentScan::of(catalog, &|_, _| 0))
    }

    /// Starts a pass that measures what the snapshots `numbers` need in addition to files and all other
    /// snapshots.
    pub fn of_snapshots(catalog: &Catalog, numbers: &[u16]) -> GcPass {
        let scan = ExtentScan::of(catalog, &|number, _| numbers.contains(&number).into());
        GcPass::with(catalog, scan.versions.len() - numbers.len(), scan)
    }

    fn with(catalog: &Catalog, primary_versions: usize, scan: ExtentScan) -> GcPass {
        let Space { files, trash, .. } = catalog.space();
        let uses = Uses { counted: files.saturating_add(trash), ..Uses::default() };
        GcPass {
            since: catalog.applied(),
            results: GcResults { uses, ..GcResults::default() },
            phase: Phase::Marking,
            scan,
            visited: Visited::default(),
            primary_versions,
            chunks: catalog.chunks.chunks.clone(),
            page_version: 0,
            lookups: Vec::new(),
            deferred: Vec::new(),
            ranges: Ranges::default(),
            bytes: BTreeMap::new(),
            dependents: BTreeMap::new(),
        }
    }

    /// Continues for about `budget` rows. Returns whether the pass is finished.
    pub fn step(&mut self, catalog: &Catalog, budget: usize) -> bool {
        let mut cost = 0;
        if self.phase == Phase::Marking {
            if !self.mark(catalog, budget) {
                return false;
            }
            self.phase = Phase::CountingLiveBytes;
        }
        while cost < budget {
            let Some(spent) = self.evaluate_next(catalog) else { return true };
            cost += spent;
        }
        false
    }

    /// Scans about `budget` rows. Returns whether all are scanned.
    fn mark(&mut self, catalog: &Catalog, budget: usize) -> bool {
        let mut cost = 0;
        while cost < budget {
            cost += LOOKUP_COST;
            if let Some(lookup) = self.lookups.pop() {
                self.look_up(catalog, lookup);
                continue;
            }
            let GcPass {
                scan,
                visited,
                chunks,
                lookups,
                ranges,
                bytes,
                results,
                page_version: current_version,
                ..
            } = self;
            let live_state = scan.versions[0].namespace.clone();
            // Consecutive extents are usually in the same chunk.
            let mut last_chunk = None;
            let mut is_snapshot_only = false;
            let mut is_partial = false;
            let page = scan.next_page(|version, location| {
                *current_version = version;
                if version == 0 && location.extent.repeats() {
                    results.uses.count_hole(&live_state, location);
                }
                let chunk = location.extent.chunk;
                if last_chunk.replace(chunk) != Some(chunk) {
                    is_snapshot_only = catalog.is_snapshot_only(chunk);
                    is_partial = PartialChunk::of(chunks, chunk).is_some();
                }
                // A snapshot-only chunk is attributed to its snapshots. For other chunks it only matters
                // whether a byte is live, and most are found in the live state.
                if !is_snapshot_only && (!is_partial || ranges.contains(location.extent)) {
                    return;
                }
                if version == 0 {
                    // Every extent on a page of the live state is live.
                    count_live(ranges, bytes, location.extent, LiveReference::Primary);
                } else if visited.is_new(version, location) {
                    lookups.push(Lookup { location, next_version: 0, is_counted: false });
                }
            });
            if let Some(entries) = page {
                cost += entries;
            } else if let Some(extent) = self.deferred.pop() {
                count_live(&mut self.ranges, &mut self.bytes, extent, LiveReference::Secondary);
            } else {
                return true;
            }
        }
        false
    }

    fn look_up(&mut self, catalog: &Catalog, lookup: Lookup) {
        let Lookup { location, next_version: next, is_counted } = lookup;
        let chunk = location.extent.chunk;
        let known = self.dependents.get(&chunk).copied();
        let Some(version) = self.scan.versions.get(next) else { return };
        // A counted extent needs further checks only to attribute a snapshot-only chunk to a single snapshot.
        if is_counted && (known == Some(Dependents::Several) || !catalog.is_snapshot_only(chunk)) {
            return;
        }
        let is_new = !is_counted || known != Some(Dependents::One(version.number));
        let is_match = is_new && version.contains(&location);
        if is_match && version.number > 0 {
            let only_this = Dependents::One(version.number);
            self.dependents.insert(
                chunk,
                if known.is_none_or(|known| known == only_this) { only_this } else { Dependents::Several },
            );
        }
        if is_match && !is_counted {
            match next < self.primary_versions {
                // Pages of primary versions may still be unscanned.
                false if self.page_version < self.primary_versions => self.deferred.push(location.extent),
                is_primary => {
                    let reference =
                        if is_primary { LiveReference::Primary } else { LiveReference::Secondary };
                    count_live(&mut self.ranges, &mut self.bytes, location.extent, reference)
                }
            }
        }
        self.lookups.push(Lookup { location, next_version: next + 1, is_counted: is_counted || is_match });
    }

    /// Adds one chunk to the results, or begins the next phase. Returns the cost, or `None` at the end.
    fn evaluate_next(&mut self, catalog: &Catalog) -> Option<usize> {
        match self.phase {
            Phase::Marking | Phase::CountingLiveBytes => match self.bytes.pop_first() {
                Some((chunk, live)) => self.count_use(catalog, chunk, live),
                // Freeing millions of ranges at once would take too long.
                None if self.ranges.discard_one() => return Some(1),
                None => self.phase = Phase::FindingUnneeded { after: ChunkId::MIN },
            },
            Phase::FindingUnneeded { after } => {
                let mut rest =
                    catalog.chunks.snapshot_only.chunks.range((Bound::Excluded(after), Bound::Unbounded));
                let Some((chunk, released_at)) = rest.next() else {
                    self.phase = Phase::AttributingToSnapshots;
                    return Some(0);
                };
                self.phase = Phase::FindingUnneeded { after: *chunk };
                if *released_at <= self.since && !self.dependents.contains_key(chunk) {
                    reached!("catalog.snapshot_chunk_unneeded");
                    self.results.unneeded.push(*chunk);
                    // This also paces the records that free the chunks.
                    return Some(LOOKUP_COST);
                }
            }
            Phase::AttributingToSnapshots => {
                if let (chunk, Dependents::One(number)) = self.dependents.pop_first()?
                    && catalog.is_snapshot_only(chunk)
                {
                    let bytes = catalog.chunk(chunk).map_or(0, |chunk| chunk.bytes());
                    *self.results.alone.entry(number).or_default() += bytes;
                }
            }
        }
        Some(CHUNK_COST)
    }

    fn count_use(&mut self, catalog: &Catalog, chunk: ChunkId, LiveBytes { primary, total }: LiveBytes) {
        let GcResults { uses, non_primary_bytes, .. } = &mut self.results;
        let entry = catalog.chunk(chunk);
        *non_primary_bytes += (total - primary) * entry.as_ref().map_or(0, |entry| u64::from(entry.goal));
        let Some(PartialChunk { refs, length, goal, owner }) = PartialChunk::of(&self.chunks, chunk) else {
            return;
        };
        // A live pack refers to all of its chunks, but is not counted as usage.
        if catalog.packs.contains(&owner) {
            return;
        }
        let dead = length.saturating_sub(total);
        let dead_percent = (dead * 100 / length.max(1)) as u8;
        uses.chunks.insert(chunk, ChunkUse { refs, live: total, dead_percent });
        uses.dead_by_tenths[usize::from(dead_percent / 10)] += dead;
        if !entry.is_some_and(|entry| entry.is_encoded()) {
            uses.replicated_dead += dead;
            uses.replicated_live += total;
        }
        let on_disks = |more: u64, less: u64| (more as i64 - less as i64) * i64::from(goal);
        if catalog.is_snapshot_only(chunk) {
            // The table attributes the whole chunk to snapshots.
            uses.kept -= on_disks(length, total);
            uses.dead += on_disks(length, total);
            return;
        }
        uses.shared += on_disks(refs, primary);
        uses.kept += on_disks(total, primary);
        uses.dead += on_disks(dead, length.saturating_sub(refs));
    }

    /// Returns the number of extents and chunks that the pass is tracking.
    pub fn entry_count(&self) -> usize {
        self.bytes.len() + self.dependents.len() + self.lookups.len() + self.deferred.len()
    }
}

fn count_live(
    ranges: &mut Ranges,
    bytes: &mut BTreeMap<ChunkId, LiveBytes>,
    extent: Extent,
    reference: LiveReference,
) {
    let added = ranges.add(extent);
    let needed = bytes.entry(extent.chunk).or_default();
    needed.total += added;
    needed.primary += if reference == LiveReference::Primary { added } else { 0 };
}

impl Catalog {
    /// Returns the percentage of a partially referenced chunk that is known to be dead.
    pub fn dead_percent(&self, chunk: ChunkId, uses: &Uses) -> u64 {
        let Some(PartialChunk { refs, length, .. }) = PartialChunk::of(&self.chunks.chunks, chunk) else {
            return 0;
        };
        let needed = match uses.chunks.get(&chunk) {
            Some(found) if found.refs == refs => found.live,
            // The chunk's references have changed since the last pass, and snapshots may need the released
            // bytes.
            _ if !self.is_after_snapshots(chunk) => length,
            _ => refs,
        };
        length.saturating_sub(needed) * 100 / length.max(1)
    }

    /// Returns the chunks that were at least `percent` dead in the last pass and still are, each with its
    /// dead percentage.
    pub fn mostly_dead(&self, uses: &Uses, percent: u8) -> BTreeMap<ChunkId, u8> {
        let may_move = |chunk: &&ChunkId| {
            self.has_level(levels::SNAPSHOT_MANAGEMENT) || self.is_after_snapshots(**chunk)
        };
        let candidates = uses.chunks.iter().filter(|(_, found)| found.dead_percent >= percent.max(1));
        let dead = candidates
            .map(|(chunk, _)| chunk)
            .filter(may_move)
            .map(|chunk| (*chunk, self.dead_percent(*chunk, uses) as u8));
        dead.filter(|(_, dead)| *dead >= percent.max(1)).collect()
    }
}
