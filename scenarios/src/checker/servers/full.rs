//! Checks a cluster with full disks (invariant 61). It rejects new files and loses none. Within a minute
//! after files are deleted and purged, it accepts new ones. A server that joins in a new rack gets its share.
//!
//! Space held by snapshots is not freed, but no snapshot contains these files.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::client::compaction::clean;
use cairn_core::id::ChunkId;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::DiskFaults;

use crate::checker::{classes, health, trash};
use crate::cluster::{Cluster, server_name};
use crate::violation::Violations;
use crate::workload::checker::namespace::truncated_debug;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform};

const NAME: &str = "full";
const ROOT: &str = "/full";
const RACK: &str = "late";

/// Space must be available again within this time.
const WITHIN: Span = Span::from_ms(60_000);
const STEP: Span = Span::from_ms(500);
/// Chunks with at least this share of dead bytes are compacted.
const DEAD_PERCENT: u8 = 20;
/// The space that chunkservers and the master keep free, including writes in flight.
const RESERVED_BYTES: u64 = 2 << 20;
/// More files than can fit on disks this small.
const FILES: u32 = 100;
const FILE_CHUNKS: u64 = 2;
/// The number of files to store after the new server has joined.
const FILES_AFTER_JOIN: u32 = 4;

/// The number of replicas that fit on each disk, by server.
type FreeChunks = BTreeMap<String, Vec<u64>>;

/// Fills the disks, which have different amounts of free space. This happens in one run of eight, but never
/// in single-user runs, whose traces are meant to be read.
pub async fn check(cluster: &Cluster, seed: u64, violations: &Violations) {
    let rng = &mut Rng::stream(seed, NAME);
    let shape = &cluster.shape;
    // Journals that are larger than chunks may consume the space that deleted files free.
    let has_small_journals = shape.chunkserver.journal_bytes < shape.master.chunk_bytes;
    if shape.users == 1 || !rng.chance(1, 8) || !has_small_journals {
        return;
    }
    cluster.record_injection();
    let world = &cluster.world;
    let volumes: Vec<(String, u16)> = cluster
        .server_names()
        .into_iter()
        .flat_map(|server| (0..cluster.volumes(&server)).map(move |volume| (server.clone(), volume)))
        .collect();
    let mut free_chunks = FreeChunks::new();
    for (server, volume) in &volumes {
        let used: u64 = world.files(server, *volume).into_iter().map(|(_, length)| length).sum();
        // Leave room for at least one file, or purging files would not make room for one.
        let chunks = 3 + rng.below(8);
        if cluster.disks(server).any(|disk| disk == *volume) {
            free_chunks.entry(server.clone()).or_default().push(chunks);
        }
        let capacity_bytes = used + RESERVED_BYTES + cluster.shape.master.chunk_bytes * chunks;
        let faults = world.disk_faults(server, *volume);
        world.set_disk_faults(server, *volume, DiskFaults { capacity_bytes, ..faults });
    }
    violations.add_err(NAME, fill(cluster, &free_chunks).await);
    for (server, volume) in &volumes {
        let faults = world.disk_faults(server, *volume);
        let capacity_bytes = DiskFaults::default().capacity_bytes;
        world.set_disk_faults(server, *volume, DiskFaults { capacity_bytes, ..faults });
    }
}

/// Returns how many files may stay, so that deleting the others must make room for a new one.
fn max_retained_files(cluster: &Cluster, free_chunks: &FreeChunks) -> u64 {
    // The files that stay may be under-replicated, and their missing replicas take the freed space first.
    // Fast writers overshoot the limit before the master learns of it, so a quarter of their files may exceed
    // half of the room.
    let replication = classes::effective_storage(cluster).0.replication;
    let files_in_half_the_space =
        (free_chunks.values().flatten().sum::<u64>() / 2 / (FILE_CHUNKS * u64::from(replication))).max(1);
    // Racks can force a replica of every chunk onto a small disk. Enough servers must then be able to hold
    // them all, and the new file too.
    let mut smallest: Vec<u64> =
        free_chunks.values().filter_map(|disks| disks.iter().min().copied()).collect();
    smallest.sort_unstable_by(|a, b| b.cmp(a));
    smallest.truncate(replication.into());
    smallest
        .last()
        .map_or(files_in_half_the_space, |room| files_in_half_the_space.min(room / FILE_CHUNKS - 1))
}

/// Fills the disks, frees some space, and checks that the cluster can use it.
async fn fill(cluster: &Cluster, free_chunks: &FreeChunks) -> Result<(), String> {
    let client = &cluster.clients[0];
    perform(client, &Operation::Mkdir { path: ROOT.to_owned(), parents: true }).await;
    let mut stored = Vec::new();
    while stored.len() < FILES as usize && put(cluster, stored.len() as u32).await.is_ok() {
        stored.push(stored.len() as u32);
    }
    if stored.len() == FILES as usize {
        return Err(format!("{FILES} files fit on disks that have no room for them"));
    }
    let max_retained_files = max_retained_files(cluster, free_chunks);
    let is_retained = |number: &u32| number % 4 == 3 && u64::from(number / 4) < max_retained_files;
    let (retained, deleted): (Vec<u32>, Vec<u32>) = stored.into_iter().partition(is_retained);
    delete_and_purge(cluster, &deleted).await?;
    put_when_space_allows(cluster, FILES).await?;
    for number in retained.iter().copied().chain([FILES]) {
        let outcome = perform(client, &Operation::Get { path: path(number) }).await;
        if !matches!(outcome, Outcome::Read { content: Some(read), .. } if read == content(cluster, number)) {
            return Err(format!("{} was stored, and is now {}", path(number), truncated_debug(&outcome)));
        }
    }
    delete_and_purge(cluster, &retained).await?;
    delete_and_purge(cluster, &[FILES]).await?;
    check_new_server(cluster).await
}

/// Deletes files and purges them from the trash.
async fn delete_and_purge(cluster: &Cluster, files: &[u32]) -> Result<(), String> {
    let client = &cluster.clients[0];
    for number in files {
        let path = path(*number);
        let deleted = perform(client, &Operation::Delete { path: path.clone(), recursive: false }).await;
        if deleted != Outcome::Done {
            return Err(format!("{path} can't be deleted from full disks: {}", truncated_debug(&deleted)));
        }
    }
    let entries = trash::entries_below(client, ROOT).await?.iter().map(|entry| entry.id).collect();
    // Some entries may have expired already.
    let _ = master(client, MasterRequest::PurgeTrash { entries }).await;
    Ok(())
}

/// Stores a file as soon as there is room.
async fn put_when_space_allows(cluster: &Cluster, number: u32) -> Result<(), String> {
    let until = cluster.world.now() + WITHIN;
    while let Err(refusal) = put(cluster, number).await {
        if cluster.world.now() > until {
            let usage = describe_usage(cluster).join(", ");
            return Err(format!("no space a minute after files were purged: {refusal}; disks have {usage}"));
        }
        // Small files may share chunks, which the leader compacts automatically in a real cluster.
        let _ = clean(&cluster.clients[0], DEAD_PERCENT, u64::MAX, false).await;
        cluster.world.sleep(STEP).await;
    }
    Ok(())
}

/// Describes the space usage of each disk.
fn describe_usage(cluster: &Cluster) -> Vec<String> {
    let mut descriptions = Vec::new();
    for server in cluster.server_names() {
        for volume in 0..cluster.volumes(&server) {
            let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
            for (path, length) in cluster.world.files(&server, volume) {
                let kind = path.split(['/', '-']).next().unwrap_or_default();
                *kinds.entry(kind.to_owned()).or_default() += length;
            }
            let capacity = cluster.world.disk_faults(&server, volume).capacity_bytes;
            descriptions.push(format!("{server}:{volume} {kinds:?} of {capacity}"));
        }
    }
    descriptions
}

/// Adds a server, and checks that it gets a replica of everything stored afterwards: its rack has none, and
/// the others are full.
async fn check_new_server(cluster: &Cluster) -> Result<(), String> {
    if cluster.racks().len() >= usize::from(cluster.shape.storage().replication) {
        // There are enough racks without the new one.
        return Ok(());
    }
    let name = server_name(cluster.started_servers());
    cluster.add_server(RACK);
    if !cluster.until_ready(WITHIN).await {
        return Err(format!("{name} has not joined within a minute"));
    }
    // Nothing is stored on its disk until the master knows that the volume belongs to the cluster.
    let joined = cluster.world.now();
    while !accepts_chunks(cluster, &name).await {
        if cluster.world.now().since(joined) > WITHIN {
            return Err(format!("{name} takes no chunks a minute after it has joined"));
        }
        cluster.world.sleep(STEP).await;
    }
    for number in FILES + 1..=FILES + FILES_AFTER_JOIN {
        put_when_space_allows(cluster, number).await?;
        until_copied(cluster, &name, &path(number)).await?;
        // The other servers have room for only one file at a time.
        delete_and_purge(cluster, &[number]).await?;
    }
    Ok(())
}

/// Waits until the server has all chunks of the file at `path`. A writer avoids a server that is busy, and
/// its chunk then queues with all others that are moving to the new rack. So the time limit applies only
/// while no further chunk arrives.
async fn until_copied(cluster: &Cluster, server: &str, path: &str) -> Result<(), String> {
    let mut arrived = BTreeSet::new();
    let mut until = cluster.world.now() + WITHIN;
    while let Some(chunk) = missing_chunk(cluster, server, path).await? {
        let before = arrived.len();
        arrived.extend(cluster.chunks_on(server));
        if arrived.len() > before {
            until = cluster.world.now() + WITHIN;
        } else if cluster.world.now() > until {
            return Err(format!("{server} is alone in its rack, and has no copy of {chunk} of {path}"));
        }
        cluster.world.sleep(STEP).await;
    }
    Ok(())
}

async fn accepts_chunks(cluster: &Cluster, name: &str) -> bool {
    let status = health::status(&cluster.clients[0]).await;
    let servers = status.map(|status| status.servers).unwrap_or_default();
    let server = servers.iter().find(|server| *server.address.0 == *name);
    server.is_some_and(|server| server.volumes.iter().any(|volume| volume.writable))
}

/// Returns a chunk of the file at `path` that the server does not have.
async fn missing_chunk(cluster: &Cluster, server: &str, path: &str) -> Result<Option<ChunkId>, String> {
    cluster.world.eventually(WITHIN, || cluster.master(|_| ()).is_some()).await;
    let other_racks = cluster.racks().len() - 1;
    let chunks = cluster.catalog(|catalog| {
        let is_of_file = |chunk: &_| catalog.chunk_path(*chunk).is_some_and(|owner_path| owner_path == path);
        // A storage class may have lowered the replication target to what the other racks can hold.
        let replicated =
            catalog.chunks_after(None).filter(|(_, chunk)| usize::from(chunk.replicas()) > other_racks);
        replicated.map(|(chunk, _)| chunk).filter(is_of_file).collect::<Vec<_>>()
    });
    let present = cluster.chunks_on(server);
    Ok(chunks.ok_or("no master leads")?.into_iter().find(|chunk| !present.contains(chunk)))
}

fn path(number: u32) -> String {
    format!("{ROOT}/{number}")
}

/// No workload user has content numbers this high, and these numbers select a plain upload.
fn content(cluster: &Cluster, number: u32) -> Content {
    Content {
        number: u32::MAX - 1023 + 8 * number,
        length: (cluster.shape.master.chunk_bytes * FILE_CHUNKS) as u32,
    }
}

async fn put(cluster: &Cluster, number: u32) -> Result<(), String> {
    let storage = cluster.shape.storage();
    let put = Operation::put(&path(number), content(cluster, number), true, 65_536, storage);
    match perform(&cluster.clients[0], &put).await {
        Outcome::Stored { .. } => Ok(()),
        refused => Err(truncated_debug(&refused)),
    }
}
