//! A cluster whose disks are full refuses files and loses none; within a minute after others were deleted and given up it takes new ones; and a
//! server that joins it, in a rack of its own, gets its share (invariant 61).
//!
//! What snapshots hold stays: none has any of these files.

use std::collections::BTreeMap;

use cairn_core::client::clean::clean;
use cairn_core::id::ChunkId;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::DiskFaults;

use crate::checker::{health, trash};
use crate::cluster::{Cluster, server_name};
use crate::violation::Violations;
use crate::workload::checker::namespace::short;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform};

const NAME: &str = "full";
const ROOT: &str = "/full";
const RACK: &str = "late";

/// Within this time there is room again.
const WITHIN: Span = Span::from_ms(60_000);
const STEP: Span = Span::from_ms(500);
/// Chunks are emptied of which so much is dead.
const DEAD_PERCENT: u8 = 20;
/// What chunkservers and the master leave free, with what is under way.
const LEFT: u64 = 2 << 20;
/// So many files fit on no disks as small as these.
const FILES: u32 = 100;
/// Files that are stored when another server is there.
const LATER: u32 = 4;

/// Fills the disks up, which have different room. One run in eight does so, and none of a single user, which is to be read.
pub async fn check(cluster: &Cluster, seed: u64, violations: &Violations) {
    let rng = &mut Rng::stream(seed, NAME);
    let shape = &cluster.shape;
    // Where journals are larger than chunks, they may take what files give back.
    let is_fair = shape.chunkserver.journal_bytes < shape.master.chunk_bytes;
    if shape.users == 1 || !rng.chance(1, 8) || !is_fair {
        return;
    }
    cluster.note_strike();
    let world = &cluster.world;
    let volumes: Vec<(String, u16)> = cluster
        .server_names()
        .into_iter()
        .flat_map(|server| (0..cluster.volumes(&server)).map(move |volume| (server.clone(), volume)))
        .collect();
    let mut room = 0;
    for (server, volume) in &volumes {
        let used: u64 = world.files(server, *volume).into_iter().map(|(_, length)| length).sum();
        // Who never had room for a file has none when files are given up.
        let chunks = 3 + rng.below(8);
        room += chunks;
        let capacity_bytes = used + LEFT + cluster.shape.master.chunk_bytes * chunks;
        let faults = world.disk_faults(server, *volume);
        world.set_disk_faults(server, *volume, DiskFaults { capacity_bytes, ..faults });
    }
    violations.add_err(NAME, fill(cluster, room).await);
    for (server, volume) in &volumes {
        let faults = world.disk_faults(server, *volume);
        let capacity_bytes = DiskFaults::default().capacity_bytes;
        world.set_disk_faults(server, *volume, DiskFaults { capacity_bytes, ..faults });
    }
}

/// `room`: for how many replicas.
async fn fill(cluster: &Cluster, room: u64) -> Result<(), String> {
    let client = &cluster.clients[0];
    perform(client, &Operation::Mkdir { path: ROOT.to_owned(), parents: true }).await;
    let mut stored = Vec::new();
    while stored.len() < FILES as usize && put(cluster, stored.len() as u32).await.is_ok() {
        stored.push(stored.len() as u32);
    }
    if stored.len() == FILES as usize {
        return Err(format!("{FILES} files fit on disks that have no room for them"));
    }
    // Those that stay may have had room for fewer copies than they should have, and get the others first.
    // Quick writers get past the limit before the master hears of it, so a quarter of their files may be more than half of the room.
    let replicas = 2 * u64::from(cluster.shape.storage().replication);
    let stays = |number: &u32| number % 4 == 3 && u64::from(number / 4) < (room / 2 / replicas).max(1);
    let (kept, gone): (Vec<u32>, Vec<u32>) = stored.into_iter().partition(stays);
    give_up(cluster, &gone).await?;
    put_soon(cluster, FILES).await?;
    for number in kept.iter().copied().chain([FILES]) {
        let found = perform(client, &Operation::Get { path: path(number) }).await;
        if !matches!(found, Outcome::Read { content: Some(read), .. } if read == content(cluster, number)) {
            return Err(format!("{} was stored, and is now {}", path(number), short(&found)));
        }
    }
    give_up(cluster, &kept).await?;
    give_up(cluster, &[FILES]).await?;
    join(cluster).await
}

/// Deletes files, and empties the trash of them.
async fn give_up(cluster: &Cluster, files: &[u32]) -> Result<(), String> {
    let client = &cluster.clients[0];
    for number in files {
        let path = path(*number);
        let gone = perform(client, &Operation::Delete { path: path.clone(), recursive: false }).await;
        if gone != Outcome::Done {
            return Err(format!("{path} can't be deleted from full disks: {}", short(&gone)));
        }
    }
    let entries = trash::below(client, ROOT).await?.iter().map(|entry| entry.id).collect();
    // Some may have gone by themselves.
    let _ = master(client, MasterRequest::PurgeTrash { entries }).await;
    Ok(())
}

/// Stores a file as soon as there is room.
async fn put_soon(cluster: &Cluster, number: u32) -> Result<(), String> {
    let until = cluster.world.now() + WITHIN;
    while let Err(refusal) = put(cluster, number).await {
        if cluster.world.now() > until {
            let taken = taken(cluster).join(", ");
            return Err(format!(
                "a minute after files were given up there is no room: {refusal}; disks have {taken}"
            ));
        }
        // Small files may share chunks, which the master that leads has emptied by itself in real clusters.
        let _ = clean(&cluster.clients[0], DEAD_PERCENT, u64::MAX, false).await;
        cluster.world.sleep(STEP).await;
    }
    Ok(())
}

/// What takes space on which disk.
fn taken(cluster: &Cluster) -> Vec<String> {
    let mut all = Vec::new();
    for server in cluster.server_names() {
        for volume in 0..cluster.volumes(&server) {
            let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
            for (path, length) in cluster.world.files(&server, volume) {
                let kind = path.split(['/', '-']).next().unwrap_or_default();
                *kinds.entry(kind.to_owned()).or_default() += length;
            }
            let capacity = cluster.world.disk_faults(&server, volume).capacity_bytes;
            all.push(format!("{server}:{volume} {kinds:?} of {capacity}"));
        }
    }
    all
}

/// A server joins, and has a copy of all that is stored from then on: its rack has none, and others are full.
async fn join(cluster: &Cluster) -> Result<(), String> {
    if cluster.shape.racks().len() >= usize::from(cluster.shape.storage().replication) {
        // Some rack does without it.
        return Ok(());
    }
    let name = server_name(cluster.server_count());
    cluster.add_server(RACK);
    if !cluster.until_ready(WITHIN).await {
        return Err(format!("{name} has not joined within a minute"));
    }
    // Nothing is stored on its disk before the master has heard that this belongs to the cluster.
    let joined = cluster.world.now();
    while !takes_chunks(cluster, &name).await {
        if cluster.world.now().since(joined) > WITHIN {
            return Err(format!("{name} takes no chunks a minute after it has joined"));
        }
        cluster.world.sleep(STEP).await;
    }
    for number in FILES + 1..=FILES + LATER {
        put_soon(cluster, number).await?;
        // It may lag behind, with all that moves there.
        let until = cluster.world.now() + WITHIN;
        while let Some(chunk) = lacking(cluster, &name, &path(number)) {
            if cluster.world.now() > until {
                let at = path(number);
                return Err(format!("{name} is alone in its rack, and has no copy of {chunk} of {at}"));
            }
            cluster.world.sleep(STEP).await;
        }
        // The others have room for one at a time.
        give_up(cluster, &[number]).await?;
    }
    Ok(())
}

async fn takes_chunks(cluster: &Cluster, name: &str) -> bool {
    let status = health::status(&cluster.clients[0]).await;
    let servers = status.map(|status| status.servers).unwrap_or_default();
    let server = servers.iter().find(|server| *server.address.0 == *name);
    server.is_some_and(|server| server.volumes.iter().any(|volume| volume.writable))
}

/// A chunk of the file at `path` that a server does not have.
fn lacking(cluster: &Cluster, server: &str, path: &str) -> Option<ChunkId> {
    let chunks = cluster.catalog(|catalog| {
        let is_of = |chunk: &_| catalog.chunk_path(*chunk).is_some_and(|its| its == path);
        // A class may have lowered the goal to what the other racks hold.
        let needing = catalog
            .chunks_after(None)
            .filter(|(_, chunk)| usize::from(chunk.replicas()) > cluster.shape.racks().len());
        needing.map(|(chunk, _)| chunk).filter(is_of).collect::<Vec<_>>()
    });
    let has = cluster.chunks_on(server);
    chunks.into_iter().flatten().find(|chunk| !has.contains(chunk))
}

fn path(number: u32) -> String {
    format!("{ROOT}/{number}")
}

/// No user's contents have numbers so high, and these are stored without any habits.
fn content(cluster: &Cluster, number: u32) -> Content {
    Content { number: u32::MAX - 1023 + 8 * number, length: cluster.shape.master.chunk_bytes as u32 * 2 }
}

async fn put(cluster: &Cluster, number: u32) -> Result<(), String> {
    let storage = cluster.shape.storage();
    let put = Operation::put(&path(number), content(cluster, number), true, 65_536, storage);
    match perform(&cluster.clients[0], &put).await {
        Outcome::Stored { .. } => Ok(()),
        refused => Err(short(&refused)),
    }
}
