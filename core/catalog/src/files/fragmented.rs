//! Finds runs of small extents that are worth rewriting as one
//! (docs/internals/packs-and-compaction.md#defragmentation).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::file::{Extent, Merging};
use super::holes::{MERGE_BUDGET, may_be_one_hole};
use crate::Catalog;
use crate::command::MAX_EDITS;
use crate::names::namespace::ROOT;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{LivePart, PackKey, PartPlace, StorageClass};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// The maximum length of a run. A run also has no more extents than one record can move.
const MAX_RUN_BYTES: Limit<u64> = Limit::new("fragmented.run_bytes", 8 << 20, 65_536);
/// The minimum number of extents in a run of an idle file. The lower limit applies if the caller does not
/// wait for files to become idle.
const MIN_RUN_EXTENTS: Limit<usize> = Limit::new("fragmented.min_run_extents", 16, 4);
const MIN_RUN_EXTENTS_EAGER: usize = 4;
/// The maximum average extent length in a run. A longer extent starts no run, so that an append log is not
/// copied repeatedly. An extent of more than four times this length is in no run.
const MAX_SMALL_EXTENT_BYTES: u64 = 64 << 10;
/// The maximum average length if rewriting costs space: snapshots retain the old data, or the zeros of a hole
/// become real data.
const MAX_TINY_EXTENT_BYTES: u64 = 8 << 10;
/// The maximum number of runs returned, and of extents examined, per response. This takes a few milliseconds.
const MAX_RUNS: Limit<usize> = Limit::new("fragmented.runs", 4, 1);
const SCAN_BUDGET: usize = MERGE_BUDGET;

/// A run of consecutive extents of one file.
struct ExtentRun {
    place: PartPlace,
    extents: Vec<Extent>,
    bytes: u64,
}

impl Catalog {
    /// Returns the next runs to defragment, starting at `from`, and the position at which to continue. Files
    /// that were modified within `idle_ms` count as still in use. No extent can exceed `chunk_bytes`.
    ///
    /// A run of a single extent is the start of a hole that may consist of several.
    pub fn fragmented_runs(
        &self,
        from: Option<PartPlace>,
        now: UnixMs,
        idle_ms: u64,
        chunk_bytes: u64,
    ) -> (Vec<LivePart>, Option<PartPlace>) {
        let mut candidates = Vec::new();
        if !self.has_level(levels::EXTENT_MERGING) {
            return (candidates, None);
        }
        let from = from.unwrap_or(PartPlace { file: FileId::MIN, offset: 0 });
        let max_small_bytes = MAX_SMALL_EXTENT_BYTES.min(chunk_bytes / 8);
        let has_whole_holes = self.merging() == Merging::Holes;
        let mut previous = None;
        let mut is_in_split_hole = false;
        let mut run = ExtentRun { place: from, extents: Vec::new(), bytes: 0 };
        for (examined, (file, offset, extent)) in
            self.namespace.extents.all_from(from.file, from.offset).enumerate()
        {
            let place = PartPlace { file, offset };
            let length = u64::from(extent.length);
            let before = match previous.replace((place, extent)) {
                None if has_whole_holes => self.extent_before(place),
                before => before.filter(|(before, _)| before.file == file),
            };
            let split_hole = before.filter(|(_, before)| has_whole_holes && may_be_one_hole(*before, extent));
            if let Some((start, zeros)) = split_hole.filter(|_| !is_in_split_hole) {
                candidates.extend(self.split_hole_candidate(start, zeros));
            }
            is_in_split_hole = split_hole.is_some();
            // A hole repeats the same extent of zeros, and takes no space as long as it is not rewritten.
            let is_repeated = before.is_some_and(|(_, before)| before == extent);
            if is_repeated && run.extents.pop_if(|previous| *previous == extent).is_some() {
                run.bytes -= length;
            }
            let is_skipped = is_repeated || has_whole_holes && extent.is_hole || length > max_small_bytes * 4;
            let is_full = run.extents.len() == MAX_EDITS || run.bytes + length > MAX_RUN_BYTES.get();
            if file != run.place.file || is_skipped || is_full || run.extents.is_empty() {
                candidates.extend(self.defragmentation_candidate(&run, now, idle_ms, max_small_bytes));
                if candidates.len() >= MAX_RUNS.get() || examined >= SCAN_BUDGET {
                    return (candidates, Some(place));
                }
                run.extents.clear();
                run.place = place;
                run.bytes = 0;
            }
            if !is_skipped && (length <= max_small_bytes || !run.extents.is_empty()) {
                run.extents.push(extent);
                run.bytes += length;
            }
        }
        candidates.extend(self.defragmentation_candidate(&run, now, idle_ms, max_small_bytes));
        (candidates, None)
    }

    fn extent_before(&self, PartPlace { file, offset }: PartPlace) -> Option<(PartPlace, Extent)> {
        let node = self.namespace.node(file)?;
        let (_, offset, extent) =
            self.namespace.extents.from(file, node.file()?, offset.checked_sub(1)?).next()?;
        Some((PartPlace { file, offset }, extent))
    }

    fn split_hole_candidate(&self, place: PartPlace, zeros: Extent) -> Option<LivePart> {
        // A nameless file is a pack, or holds the old extents of moved data.
        let node = self.namespace.node(place.file).filter(|node| !node.name.is_empty())?;
        let file = node.file()?;
        Some(LivePart {
            place,
            content: file.content.unwrap_or(place.file),
            chunk: zeros.chunk,
            at: zeros.offset,
            length: zeros.length,
            replication: file.options.replication,
            pack_key: PackKey::default(),
            is_continued: false,
        })
    }

    fn defragmentation_candidate(
        &self,
        run: &ExtentRun,
        now: UnixMs,
        idle_ms: u64,
        max_small_bytes: u64,
    ) -> Option<LivePart> {
        let ExtentRun { place, extents, bytes } = run;
        let min_extents = if idle_ms == 0 { MIN_RUN_EXTENTS_EAGER } else { MIN_RUN_EXTENTS.get() };
        if extents.len() < min_extents {
            return None;
        }
        let first = extents[0];
        // A nameless file is a pack, or holds the old extents of moved data.
        let node = self.namespace.node(place.file).filter(|node| !node.name.is_empty())?;
        let file = node.file()?;
        // A modification time from a clock that was ahead must not keep a file from counting as idle.
        let is_idle = now.0.abs_diff(node.modified.to_ms().0) >= idle_ms;
        let average = bytes / extents.len() as u64;
        let oldest = extents.iter().map(|extent| extent.chunk).min()?;
        let is_costly = || self.may_share_with_snapshot(place.file, oldest) || has_overlap(extents);
        // The new chunk would stay replicated until there are others of similar length for a stripe.
        let is_encoded =
            || extents.iter().any(|extent| self.chunk(extent.chunk).is_some_and(|chunk| chunk.is_encoded()));
        let is_worthwhile = average <= max_small_bytes
            && (extents.len() == MAX_EDITS
                || is_idle && (average <= MAX_TINY_EXTENT_BYTES || !is_costly()) && !is_encoded())
            && self.namespace.top_of(place.file) == Some(ROOT)
            && self.chunk(first.chunk)?.class != StorageClass::Scratch;
        if !is_worthwhile {
            return None;
        }
        reached!("catalog.scattered");
        // Data that is due for erasure coding stays apart from younger data of its class.
        let is_due = |extent: &Extent| {
            self.requirement(place.file, extent.chunk, now)
                .is_some_and(|requirement| requirement.keeping.class == StorageClass::Cold)
        };
        let pack_key =
            if extents.iter().all(is_due) { PackKey::DUE_FOR_ENCODING } else { self.pack_key(place.file) };
        Some(LivePart {
            place: *place,
            content: file.content.unwrap_or(place.file),
            chunk: first.chunk,
            at: first.offset,
            length: *bytes as u32,
            replication: file.options.replication,
            pack_key,
            is_continued: false,
        })
    }
}

/// Whether any two extents overlap, as the remains of a hole do.
fn has_overlap(extents: &[Extent]) -> bool {
    let sorted: BTreeSet<&Extent> = extents.iter().collect();
    let overlaps = |(previous, next): (&&Extent, &&Extent)| {
        previous.chunk == next.chunk && previous.offset + previous.length > next.offset
    };
    sorted.len() < extents.len() || sorted.iter().zip(sorted.iter().skip(1)).any(overlaps)
}
