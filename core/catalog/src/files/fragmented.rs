//! Finds runs of small extents that are worth rewriting as one
//! (docs/internals/packs-and-compaction.md#defragmentation).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::file::Extent;
use crate::Catalog;
use crate::command::MAX_EDITS;
use crate::names::namespace::ROOT;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{LivePart, PackKey, PartPlace, StorageClass};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// The maximum length of a run. A run also has no more extents than one record can move.
const MAX_RUN_BYTES: u64 = 8 << 20;
/// The minimum number of extents in a run of an idle file. The lower limit applies if the caller does not
/// wait for files to become idle.
const MIN_RUN_EXTENTS: usize = 16;
const MIN_RUN_EXTENTS_EAGER: usize = 4;
/// The maximum average extent length in a run. A longer extent starts no run, so that an append log is not
/// copied repeatedly. An extent of more than four times this length is in no run.
const SMALL: u64 = 64 << 10;
/// The maximum average length if rewriting costs space: snapshots retain the old data, or the zeros of a hole
/// become real data.
const TINY: u64 = 8 << 10;
/// The maximum number of runs returned, and of extents examined, per response. This takes a few milliseconds.
const MAX_RUNS: usize = 4;
const SCAN_BUDGET: usize = 20_000;

/// A run of consecutive extents of one file.
struct ExtentRun {
    place: PartPlace,
    parts: Vec<Extent>,
    bytes: u64,
}

impl Catalog {
    /// Returns the next runs to defragment, starting at `from`, and the position at which to continue. Files
    /// that were modified within `rest_ms` count as still in use. No extent can exceed `chunk_bytes`.
    pub fn scattered(
        &self,
        from: Option<PartPlace>,
        (now, rest_ms): (UnixMs, u64),
        chunk_bytes: u64,
    ) -> (Vec<LivePart>, Option<PartPlace>) {
        let mut found = Vec::new();
        if !self.has_joined_level() {
            return (found, None);
        }
        let from = from.unwrap_or(PartPlace { file: FileId(0), offset: 0 });
        let small = SMALL.min(chunk_bytes / 8);
        let mut last = None;
        let mut stretch = ExtentRun { place: from, parts: Vec::new(), bytes: 0 };
        for (looks, (file, offset, extent)) in
            self.namespace.extents.all_from(from.file, from.offset).enumerate()
        {
            let (place, length) = (PartPlace { file, offset }, u64::from(extent.length));
            // A hole repeats the same extent of zeros, and takes no space as long as it is not rewritten.
            let is_hole = last.replace((file, extent)) == Some((file, extent));
            if is_hole && stretch.parts.pop_if(|part| *part == extent).is_some() {
                stretch.bytes -= length;
            }
            let stays = is_hole || length > small * 4;
            let is_full = stretch.parts.len() == MAX_EDITS || stretch.bytes + length > MAX_RUN_BYTES;
            if file != stretch.place.file || stays || is_full || stretch.parts.is_empty() {
                found.extend(self.defragmentation_candidate(&stretch, now, rest_ms, small));
                if found.len() == MAX_RUNS || looks >= SCAN_BUDGET {
                    return (found, Some(place));
                }
                stretch.parts.clear();
                (stretch.place, stretch.bytes) = (place, 0);
            }
            if !stays && (length <= small || !stretch.parts.is_empty()) {
                stretch.parts.push(extent);
                stretch.bytes += length;
            }
        }
        found.extend(self.defragmentation_candidate(&stretch, now, rest_ms, small));
        (found, None)
    }

    fn defragmentation_candidate(
        &self,
        stretch: &ExtentRun,
        now: UnixMs,
        rest_ms: u64,
        small: u64,
    ) -> Option<LivePart> {
        let ExtentRun { place, parts, bytes } = stretch;
        let min_extents = if rest_ms == 0 { MIN_RUN_EXTENTS_EAGER } else { MIN_RUN_EXTENTS };
        if parts.len() < min_extents {
            return None;
        }
        let first = parts[0];
        // A nameless file is a pack, or holds the old extents of moved data.
        let node = self.namespace.node(place.file).filter(|node| !node.name.is_empty())?;
        let file = node.file()?;
        // A modification time from a clock that was ahead must not keep a file from counting as idle.
        let rests = now.0.abs_diff(node.modified.to_ms().0) >= rest_ms;
        let average = bytes / parts.len() as u64;
        let oldest = parts.iter().map(|part| part.chunk).min()?;
        let is_costly = || self.may_share_with_snapshot(place.file, oldest) || repeats(parts);
        // The new chunk would stay replicated until there are others of similar length for a stripe.
        let is_encoded = || parts.iter().any(|part| self.chunk(part.chunk).is_some_and(|it| it.is_encoded()));
        let is_worthwhile = average <= small
            && (parts.len() == MAX_EDITS || rests && (average <= TINY || !is_costly()) && !is_encoded())
            && self.namespace.top_of(place.file) == Some(ROOT)
            && self.chunk(first.chunk)?.class != StorageClass::Scratch;
        if !is_worthwhile {
            return None;
        }
        reached!("catalog.scattered");
        // Data that is due for erasure coding stays apart from younger data of its class.
        let is_due = |part: &Extent| {
            self.requirement(place.file, part.chunk, now)
                .is_some_and(|it| it.keeping.class == StorageClass::Cold)
        };
        let pack_key =
            if parts.iter().all(is_due) { PackKey::DUE_FOR_ENCODING } else { self.pack_key(place.file) };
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
fn repeats(parts: &[Extent]) -> bool {
    let sorted: BTreeSet<&Extent> = parts.iter().collect();
    let overlaps =
        |(one, next): (&&Extent, &&Extent)| one.chunk == next.chunk && one.offset + one.length > next.offset;
    sorted.len() < parts.len() || sorted.iter().zip(sorted.iter().skip(1)).any(overlaps)
}
