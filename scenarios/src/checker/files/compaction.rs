//! Checks that compaction reclaims the dead space in shared chunks, regardless of file copies and snapshots,
//! and that the master knows which files need which bytes (invariant 63). Compaction also separates files of
//! different storage classes.
//!
//! The model walks every file, live and in each snapshot.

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
    violations.add_err(NAME, compact_and_compare(cluster).await);
}

async fn compact_and_compare(cluster: &Cluster) -> Result<(), String> {
    let until = cluster.world.now() + WITHIN;
    while let Some((chunk, path)) = current_model(cluster).await?.chunk_to_compact() {
        if cluster.world.now() > until {
            let users = master(&cluster.clients[0], MasterRequest::FindUsers { chunk }).await;
            let entry = cluster.catalog(|catalog| catalog.chunk(chunk)).flatten();
            return Err(format!(
                "{path} has an extent in {chunk}, and a minute of compaction has not reclaimed the rest \
            or separated its storage classes; the master reports: {users:?}; {entry:?}"
            ));
        }
        // Anything that cannot be moved now is moved in the next round.
        let _ = clean(&cluster.clients[0], DEAD_PERCENT, u64::MAX, false).await;
        cluster.world.sleep(STEP).await;
    }
    let until = cluster.world.now() + WITHIN;
    loop {
        let model = current_model(cluster).await?;
        let result = check_reported_space(cluster, &model).await;
        // A query can take seconds, during which the chunks that compaction has just written are sealed.
        if result.is_ok() || current_model(cluster).await? == model || cluster.world.now() > until {
            return result;
        }
    }
}

/// Builds the model from the leader's catalog, after waiting for a leader if necessary.
async fn current_model(cluster: &Cluster) -> Result<SpaceModel, String> {
    cluster.world.eventually(WITHIN, || cluster.master(|_| ()).is_some()).await;
    cluster.catalog(SpaceModel::of).ok_or("no master leads")?
}

/// Checks the reported live bytes of the first and the last chunk, and the reclaimable space of the oldest
/// snapshot.
async fn check_reported_space(cluster: &Cluster, model: &SpaceModel) -> Result<(), String> {
    let client = &cluster.clients[0];
    let chunks = [model.chunks.first_key_value(), model.chunks.last_key_value()];
    for (chunk, usage) in chunks.into_iter().flatten().filter(|(_, usage)| !usage.has_unnamed_users) {
        match master(client, MasterRequest::FindUsers { chunk: *chunk }).await {
            Ok(MasterReply::Users(ChunkUsers { needed, .. })) if needed != usage.bytes(None) => {
                return Err(format!(
                    "the master reports {needed} live bytes in {chunk}, instead of {}",
                    usage.bytes(None)
                ));
            }
            Ok(_) => {}
            Err(error) => return Err(format!("cannot find the users of {chunk}: {error}")),
        }
    }
    let Some(SnapshotStatus { path, name, .. }) = model.snapshots.first().cloned() else { return Ok(()) };
    let reclaimable: u64 = model.chunks.values().map(|usage| usage.freed_by_deleting(0)).sum();
    let request = MasterRequest::WeighSnapshots { path: path.clone(), names: vec![name.clone()] };
    match master(client, request).await {
        // The trash may also need the deleted bytes.
        Ok(MasterReply::Weight { bytes })
            if bytes > reclaimable
                || bytes < reclaimable && !model.chunks.values().any(|usage| usage.has_unnamed_users) =>
        {
            Err(format!(
                "snapshot {name} of {path} is reported to retain {bytes} bytes, instead of {reclaimable}"
            ))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(format!("cannot estimate what snapshot {name} of {path} retains: {error}")),
    }
}

/// The byte ranges of a chunk that live files and snapshots need.
#[derive(PartialEq)]
struct ChunkUsage {
    path: String,
    length: u64,
    replicas: u64,
    /// Whether something without a path also has extents in it: a deleted file, or a pack.
    has_unnamed_users: bool,
    /// Whether the chunk can be compacted.
    is_compactable: bool,
    is_encoded: bool,
    files: Vec<Range<u64>>,
    /// The storage class of each of those files.
    classes: Vec<StorageClass>,
    snapshots: BTreeMap<usize, Vec<Range<u64>>>,
}

impl ChunkUsage {
    /// Returns the number of live bytes, ignoring the snapshot `without`.
    fn bytes(&self, without: Option<usize>) -> u64 {
        let others = self.snapshots.iter().filter(|(number, _)| Some(**number) != without);
        let mut ranges: Vec<&Range<u64>> = others.flat_map(|(_, bytes)| bytes).chain(&self.files).collect();
        ranges.sort_by_key(|range| range.start);
        let mut bytes = 0;
        let mut end = 0;
        for range in ranges {
            bytes += range.end.saturating_sub(range.start.max(end));
            end = end.max(range.end);
        }
        bytes
    }

    /// Whether files of different classes have bytes in it, and neither shared bytes nor snapshots tie them
    /// together.
    fn is_separable(&self) -> bool {
        let files = || self.files.iter().zip(&self.classes);
        let overlaps = |one: &Range<u64>, other: &Range<u64>| one.start < other.end && other.start < one.end;
        let overlaps_other_class = |(bytes, class)| {
            files().any(|(others, other_class)| other_class != class && overlaps(bytes, others))
        };
        self.classes.iter().any(|class| *class != self.classes[0])
            && self.snapshots.is_empty()
            && !files().any(overlaps_other_class)
    }

    fn freed_by_deleting(&self, snapshot: usize) -> u64 {
        (self.bytes(None) - self.bytes(Some(snapshot))) * self.replicas
    }
}

#[derive(PartialEq)]
struct SpaceModel {
    chunks: BTreeMap<ChunkId, ChunkUsage>,
    snapshots: Vec<SnapshotStatus>,
}

impl SpaceModel {
    fn of(catalog: &Catalog) -> Result<SpaceModel, String> {
        let snapshots = stored::snapshots(catalog)?;
        let mut chunks: BTreeMap<ChunkId, ChunkUsage> = BTreeMap::new();
        let mut references: BTreeMap<ChunkId, u64> = BTreeMap::new();
        let frozen =
            snapshots.iter().map(|snapshot| stored::files_below(catalog, stored::snapshot_path(snapshot)));
        for (number, files) in std::iter::once(stored::live_files(catalog)).chain(frozen).enumerate() {
            let mut visited = BTreeSet::new();
            for (path, status, parts) in files? {
                // A file may have several hard links.
                if !visited.insert(status.node) {
                    continue;
                }
                for part in parts {
                    let chunk = part.chunk.chunk;
                    let Some(entry) = catalog.chunk(chunk).filter(|entry| entry.open().is_none()) else {
                        continue;
                    };
                    let usage = chunks.entry(chunk).or_insert_with(|| ChunkUsage {
                        path: path.clone(),
                        length: part.chunk.length,
                        replicas: entry.goal.into(),
                        has_unnamed_users: false,
                        is_compactable: entry.is_partially_referenced,
                        is_encoded: entry.is_encoded(),
                        files: Vec::new(),
                        classes: Vec::new(),
                        snapshots: BTreeMap::new(),
                    });
                    let bytes = part.chunk_offset..part.chunk_offset + part.length;
                    match number.checked_sub(1) {
                        None => {
                            usage.files.push(bytes);
                            usage.classes.push(catalog.class_of(status.node));
                            *references.entry(chunk).or_default() +=
                                if entry.is_partially_referenced { part.length } else { 1 };
                        }
                        Some(snapshot) => usage.snapshots.entry(snapshot).or_default().push(bytes),
                    }
                }
            }
        }
        for (chunk, usage) in &mut chunks {
            let refs = catalog.chunk(*chunk).map_or(0, |entry| entry.refs);
            usage.has_unnamed_users = refs > references.get(chunk).copied().unwrap_or(0);
        }
        Ok(SpaceModel { chunks, snapshots })
    }

    /// Returns a chunk that still needs compaction, with a path that references it. Files without a name hold
    /// their chunks until they expire.
    fn chunk_to_compact(&self) -> Option<(ChunkId, String)> {
        let needs_compaction = |usage: &ChunkUsage| {
            let dead = usage.length.saturating_sub(usage.bytes(None));
            // Erasure-coded data may stay if too little of it moves to fill a stripe, unless even its
            // replicas would take less space.
            let may_stay = usage.is_encoded && usage.bytes(None) * usage.replicas > usage.length;
            let is_sparse = !may_stay && dead * 100 >= usage.length * u64::from(DEAD_PERCENT);
            usage.is_compactable && !usage.has_unnamed_users && (is_sparse || usage.is_separable())
        };
        self.chunks
            .iter()
            .find(|(_, usage)| needs_compaction(usage))
            .map(|(chunk, usage)| (*chunk, usage.path.clone()))
    }
}
