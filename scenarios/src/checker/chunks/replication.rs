//! Checks that after healing every chunk has its target number of good replicas, with data and sidecar
//! durable on disk, and that the master reports exactly that number (invariant 5).

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::chunkserver::sidecar::Sidecar;
use cairn_core::id::ChunkId;
use cairn_core::master::Master;
use cairn_core::message::SealedChunk;

use crate::cluster::control::is_hidden;
use crate::cluster::{Cluster, sidecar};

pub const NAME: &str = "replication";

/// The catalog's entry for a sealed chunk.
#[derive(Clone, Copy, Debug)]
struct ExpectedChunk {
    sealed: SealedChunk,
    target: u8,
    reported_replicas: u8,
}

/// Counts the good replicas on the disks, and returns the first violation.
pub fn check(cluster: &Cluster) -> Result<(), String> {
    let (chunks, open) = cluster.master(expected_chunks).ok_or("the master is down")?;
    if let Some(chunk) = open {
        return Err(format!("{chunk} is still open"));
    }
    let good = count_good_replicas(cluster, &chunks, &cluster.server_names(), true)?;
    let servers = cluster.server_count() as u8;
    for (chunk, expected) in &chunks {
        let replica_count = good.get(chunk).copied().unwrap_or(0);
        if replica_count < expected.target.min(servers) {
            return Err(format!(
                "{chunk} has {replica_count} of {} good replicas on disk ({expected:?})",
                expected.target
            ));
        }
        if replica_count != expected.reported_replicas {
            return Err(format!(
                "{chunk}: the master claims {} good replicas, disks have {replica_count}",
                expected.reported_replicas
            ));
        }
    }
    Ok(())
}

/// Returns the replication target of each sealed chunk.
pub fn targets(cluster: &Cluster) -> BTreeMap<ChunkId, u8> {
    let (chunks, _) = cluster.master(expected_chunks).unwrap_or_default();
    chunks.into_iter().map(|(chunk, expected)| (chunk, expected.target)).collect()
}

/// Returns an error if a chunk of `server` would be under-replicated without that server and, if given,
/// `another`.
pub fn check_without(cluster: &Cluster, server: &str, another: Option<&str>) -> Result<(), String> {
    let (chunks, _) = cluster.master(expected_chunks).ok_or("the master is down")?;
    let mut others = cluster.server_names();
    others.retain(|name| name != server && Some(name.as_str()) != another);
    let good = count_good_replicas(cluster, &chunks, &others, false)?;
    let replica_count = |chunk: &ChunkId| good.get(chunk).copied().unwrap_or(0);
    let server_chunks = cluster.chunks_on(server);
    let is_under_replicated = |(chunk, expected): &(&ChunkId, &ExpectedChunk)| {
        server_chunks.contains(chunk) && replica_count(chunk) < expected.target
    };
    match chunks.iter().find(is_under_replicated) {
        Some((chunk, ExpectedChunk { target, .. })) => Err(format!(
            "reported as no longer needed, but without it {chunk} has {} of {target} replicas",
            replica_count(chunk)
        )),
        None => Ok(()),
    }
}

/// Counts, for each chunk, how many of `servers` have a good replica on a readable volume. With
/// `must_be_durable`, a replica that is only in the page cache is an error.
fn count_good_replicas(
    cluster: &Cluster,
    chunks: &BTreeMap<ChunkId, ExpectedChunk>,
    servers: &[String],
    must_be_durable: bool,
) -> Result<BTreeMap<ChunkId, u8>, String> {
    let mut good: BTreeMap<ChunkId, u8> = BTreeMap::new();
    for server in servers {
        let mut counted = BTreeSet::new();
        let hidden: Vec<bool> = (0..cluster.volumes(server)).map(|v| is_hidden(cluster, server, v)).collect();
        for (volume, path, length, chunk) in cluster.chunk_files(server) {
            if hidden[usize::from(volume)] {
                continue;
            }
            let Some(ExpectedChunk { sealed, .. }) = chunks.get(&chunk) else { continue };
            if length == sealed.length
                && !counted.contains(&chunk)
                && is_good(cluster, server, volume, &path, sealed)
            {
                let durable_checksum = || cluster.world.durable_checksum(server, volume, &path, length);
                if must_be_durable && durable_checksum() != Some((length, sealed.crc)) {
                    return Err(format!("{server} has {chunk} in its page cache only"));
                }
                counted.insert(chunk);
                *good.entry(chunk).or_default() += 1;
            }
        }
    }
    Ok(good)
}

/// Returns whether the data and the sidecar at `path` match the seal.
fn is_good(cluster: &Cluster, server: &str, volume: u16, path: &str, sealed: &SealedChunk) -> bool {
    let world = &cluster.world;
    let matches_seal = |bytes: &[u8]| Sidecar::decode(bytes).is_ok_and(|decoded| decoded.sealed == *sealed);
    world.file_checksum(server, volume, path) == Some((sealed.length, sealed.crc))
        && world.with_file(server, volume, &sidecar(path), matches_seal) == Some(true)
}

/// Returns all non-empty sealed chunks, and one open chunk if there is any.
fn expected_chunks(master: &Master) -> (BTreeMap<ChunkId, ExpectedChunk>, Option<ChunkId>) {
    let mut chunks = BTreeMap::new();
    let mut open = None;
    for (id, chunk) in master.catalog().chunks_after(None) {
        let Some(sealed) = chunk.sealed(id) else {
            open = Some(id);
            continue;
        };
        let reported_replicas = master.good_replicas(id);
        // An empty chunk has no bytes that could be lost, and no extent refers to it.
        if sealed.length > 0 {
            chunks.insert(id, ExpectedChunk { sealed, target: chunk.replicas(), reported_replicas });
        }
    }
    (chunks, open)
}
