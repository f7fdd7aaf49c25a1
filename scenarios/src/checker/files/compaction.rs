//! Checks that compaction reclaims the dead space in shared chunks, regardless of file copies and snapshots,
//! and that the master knows which files need which bytes (invariant 63). Compaction also separates files of
//! different storage classes.
//!
//! The model walks every file, live and in each snapshot, by its path.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cairn_core::client::compaction::clean;
use cairn_core::id::ChunkId;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{ChunkUsers, MasterReply, MasterRequest, SnapshotStatus, StorageClass};
use cairn_core::time::Span;

use crate::checker::stored;
use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "cleaned";

/// Time for packs to end and for the compacted chunks to be freed.
const WITHIN: Span = Span::from_ms(60_000);
const STEP: Span = Span::from_ms(1_000);
/// Chunks with at least this share of dead bytes are compacted.
const DEAD_PERCENT: u8 = 20;

/// Compacts until nothing is left to do, and then checks the master's space accounting. No client may be
/// writing.
pub async fn check(cluster: &Cluster, violations: &Violations) {
    let until = cluster.world.now() + WITHIN;
    while let Some((chunk, path)) = cluster.catalog(|catalog| Needed::of(catalog).left()).flatten() {
        if cluster.world.now() > until {
            let users = master(&cluster.clients[0], MasterRequest::FindUsers { chunk }).await;
            let entry = cluster.catalog(|catalog| catalog.chunk(chunk)).flatten();
            return violations.add(
                NAME,
                format!(
                    "{path} has an extent in {chunk}, and a minute of compaction has not reclaimed the rest \
            or separated its storage classes; the master reports: {users:?}; {entry:?}"
                ),
            );
        }
        // Anything that cannot be moved now is moved in the next round.
        let _ = clean(&cluster.clients[0], DEAD_PERCENT, u64::MAX, false).await;
        cluster.world.sleep(STEP).await;
    }
    let until = cluster.world.now() + WITHIN;
    while let Some(needed) = cluster.catalog(Needed::of) {
        let result = ask(cluster, &needed).await;
        // A query can take seconds, during which the chunks that compaction has just written are sealed.
        let is_outdated = || cluster.catalog(Needed::of).is_some_and(|now| now != needed);
        if result.is_ok() || !is_outdated() || cluster.world.now() > until {
            return violations.add_err(NAME, result);
        }
    }
}

/// Checks the reported live bytes of the first and the last chunk, and the reclaimable space of the oldest
/// snapshot.
async fn ask(cluster: &Cluster, needed: &Needed) -> Result<(), String> {
    let client = &cluster.clients[0];
    let chunks = [needed.chunks.first_key_value(), needed.chunks.last_key_value()];
    for (chunk, need) in chunks.into_iter().flatten().filter(|(_, need)| !need.is_hidden) {
        match master(client, MasterRequest::FindUsers { chunk: *chunk }).await {
            Ok(MasterReply::Users(ChunkUsers { needed, .. })) if needed != need.bytes(None) => {
                return Err(format!(
                    "the master reports {needed} live bytes in {chunk}, instead of {}",
                    need.bytes(None)
                ));
            }
            _ => {}
        }
    }
    let Some(SnapshotStatus { path, name, .. }) = needed.snapshots.first().cloned() else { return Ok(()) };
    let frees: u64 = needed.chunks.values().map(|need| need.frees(0)).sum();
    let request = MasterRequest::WeighSnapshots { path: path.clone(), names: vec![name.clone()] };
    match master(client, request).await {
        // The trash may also need the deleted bytes.
        Ok(MasterReply::Weight { bytes })
            if bytes > frees || bytes < frees && !needed.chunks.values().any(|need| need.is_hidden) =>
        {
            Err(format!("snapshot {name} of {path} is reported to retain {bytes} bytes, instead of {frees}"))
        }
        _ => Ok(()),
    }
}

/// The byte ranges of a chunk that live files and snapshots need.
#[derive(PartialEq)]
struct Need {
    path: String,
    length: u64,
    replicas: u64,
    /// Whether something without a path also has extents in it: a deleted file, or a pack.
    is_hidden: bool,
    /// Whether the chunk can be compacted.
    is_compactable: bool,
    is_encoded: bool,
    files: Vec<Range<u64>>,
    /// The storage class of each of those files.
    classes: Vec<StorageClass>,
    snapshots: BTreeMap<usize, Vec<Range<u64>>>,
}

impl Need {
    /// Returns the number of live bytes, ignoring the snapshot `without`.
    fn bytes(&self, without: Option<usize>) -> u64 {
        let others = self.snapshots.iter().filter(|(number, _)| Some(**number) != without);
        let mut all: Vec<&Range<u64>> = others.flat_map(|(_, bytes)| bytes).chain(&self.files).collect();
        all.sort_by_key(|range| range.start);
        let (mut bytes, mut end) = (0, 0);
        for range in all {
            bytes += range.end.saturating_sub(range.start.max(end));
            end = end.max(range.end);
        }
        bytes
    }

    /// Whether files of different classes have bytes in it, and neither shared bytes nor snapshots tie them together.
    fn is_separable(&self) -> bool {
        let files = || self.files.iter().zip(&self.classes);
        let overlaps = |one: &Range<u64>, other: &Range<u64>| one.start < other.end && other.start < one.end;
        let is_tied = |(bytes, class)| files().any(|(others, its)| its != class && overlaps(bytes, others));
        self.classes.iter().any(|class| *class != self.classes[0])
            && self.snapshots.is_empty()
            && !files().any(is_tied)
    }

    fn frees(&self, snapshot: usize) -> u64 {
        (self.bytes(None) - self.bytes(Some(snapshot))) * self.replicas
    }
}

#[derive(PartialEq)]
struct Needed {
    chunks: BTreeMap<ChunkId, Need>,
    snapshots: Vec<SnapshotStatus>,
}

impl Needed {
    fn of(catalog: &Catalog) -> Needed {
        let snapshots = stored::snapshots(catalog);
        let mut chunks: BTreeMap<ChunkId, Need> = BTreeMap::new();
        let mut references: BTreeMap<ChunkId, u64> = BTreeMap::new();
        let tops = snapshots.iter().map(stored::top);
        for (number, top) in std::iter::once(String::new()).chain(tops).enumerate() {
            let mut seen = BTreeSet::new();
            for (path, status, parts) in stored::files_below(catalog, top) {
                // A file may have several hard links.
                if !seen.insert(status.node) {
                    continue;
                }
                for part in parts {
                    let chunk = part.chunk.chunk;
                    let Some(entry) = catalog.chunk(chunk).filter(|entry| entry.open().is_none()) else {
                        continue;
                    };
                    let need = chunks.entry(chunk).or_insert_with(|| Need {
                        path: path.clone(),
                        length: part.chunk.length,
                        replicas: entry.goal.into(),
                        is_hidden: false,
                        is_compactable: entry.in_parts,
                        is_encoded: entry.is_encoded(),
                        files: Vec::new(),
                        classes: Vec::new(),
                        snapshots: BTreeMap::new(),
                    });
                    let bytes = part.chunk_offset..part.chunk_offset + part.length;
                    match number.checked_sub(1) {
                        None => {
                            need.files.push(bytes);
                            need.classes.push(catalog.class_of(status.node));
                            *references.entry(chunk).or_default() +=
                                if entry.in_parts { part.length } else { 1 };
                        }
                        Some(snapshot) => need.snapshots.entry(snapshot).or_default().push(bytes),
                    }
                }
            }
        }
        for (chunk, need) in &mut chunks {
            let refs = catalog.chunk(*chunk).map_or(0, |entry| entry.refs);
            need.is_hidden = refs > references.get(chunk).copied().unwrap_or(0);
        }
        Needed { chunks, snapshots }
    }

    /// Returns a chunk that still needs compaction, with a path that references it. Files without a name hold
    /// their chunks until they expire.
    fn left(&self) -> Option<(ChunkId, String)> {
        let is_left = |need: &Need| {
            let dead = need.length.saturating_sub(need.bytes(None));
            // Erasure-coded data may stay if too little of it moves to fill a stripe, unless even its replicas would take less space.
            let may_stay = need.is_encoded && need.bytes(None) * need.replicas > need.length;
            let is_sparse = !may_stay && dead * 100 >= need.length * u64::from(DEAD_PERCENT);
            need.is_compactable && !need.is_hidden && (is_sparse || need.is_separable())
        };
        self.chunks.iter().find(|(_, need)| is_left(need)).map(|(chunk, need)| (*chunk, need.path.clone()))
    }
}
