//! Checks draining (invariant 43). Once the master reports that a chunkserver is no longer needed, all its
//! chunks meet their replication target without it. It is reported as lost if it fails together with another
//! server that holds the same chunk. No chunk is granted to a draining server.

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::{ChunkId, ServerId};
use cairn_core::master::catalog::{Catalog, Event};
use cairn_core::master::command::{Change, Command};
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use crate::checker::{health, replication};
use crate::cluster::control::{hang_lists, hide_volume, restore_disks};
use crate::cluster::masters::replayable;
use crate::cluster::{Cluster, FileLocation, MASTER};
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Storage};
use crate::workload::perform::{master, perform};

pub const NAME: &str = "taken-away";

/// During a drain, the number of chunks that need the server must fall at least once in this time.
const DRAIN_PROGRESS_TIMEOUT: Span = Span::from_ms(60_000);
const POLL_INTERVAL: Span = Span::from_ms(20);

/// The file that is written during the drain.
const PATH: &str = "/meanwhile";
const CHUNKS: u64 = 10;

/// Possibly drains and removes a server, and then checks all grants. Returns whether a server was removed.
pub async fn check(cluster: &Cluster, seed: u64, violations: &Violations) -> bool {
    let is_removed = drain_and_remove(cluster, seed, violations).await;
    check_log(cluster, violations);
    is_removed
}

/// Drains a server and removes it. Meanwhile files are written, and either another server is slow to report a
/// lost replica, a chunk is temporarily missing, or the master restarts. This happens in one run of three,
/// but never in single-user runs, whose traces are meant to be read. Returns whether a server was removed.
async fn drain_and_remove(cluster: &Cluster, seed: u64, violations: &Violations) -> bool {
    let rng = &mut Rng::stream(seed, NAME);
    if cluster.shape.users == 1 || !rng.chance(1, 3) {
        return false;
    }
    let mut names = cluster.server_names();
    rng.shuffle(&mut names);
    let Some(storage) = cluster.shape.storages.iter().min_by_key(|s| s.chunk_bytes).copied() else {
        return false;
    };
    let target = cluster.catalog(|catalog| catalog.chunks_after(None).map(|(_, chunk)| chunk.goal).max());
    let (Some(Some(target)), [draining_name, other, ..]) = (target, &names[..]) else { return false };
    if usize::from(target.max(storage.replication)) >= names.len() {
        // No other server could take its place.
        return false;
    }
    let world = &cluster.world;
    let Some(server) = world.inspect(draining_name, |machine: &Chunkserver| machine.server()) else {
        return false;
    };
    let client = &cluster.clients[0];
    cluster.record_injection();
    toggle_drain(cluster, client, server, storage, rng).await;
    if rng.chance(1, 2) {
        world.kill_and_restart(MASTER);
    } else {
        let noticed_ms = cluster.shape.master.heartbeat_ms;
        // All other chunks of the server have been copied by then.
        let hidden_ms = 10_000 + rng.below(20_000);
        let late_ms = rng.below(cluster.shape.master.dead_after_ms);
        if !(rng.chance(1, 2) && hide_chunk(cluster, draining_name, hidden_ms, late_ms)) {
            lose_replica(cluster, draining_name, other, noticed_ms + 500 + rng.below(4_000));
        }
        // Until the master notices that a process is gone, it cannot know that its replicas may be gone too.
        world.sleep(Span::from_ms(noticed_ms)).await;
    }
    let mut outcome = wait_until_drained(cluster, client, draining_name, server, false).await;
    if outcome == Ok(DrainOutcome::Drained) && rng.chance(1, 2) {
        outcome = kill_with_other_holder(cluster, client, draining_name, server).await;
    }
    if let Err(text) = outcome {
        violations.add(NAME, format!("{draining_name}: {text}"));
    }
    world.kill(draining_name);
    true
}

/// Toggles the drain during a write, so that grants are in flight when their server starts draining.
async fn toggle_drain(
    cluster: &Cluster,
    client: &ClientHandle,
    server: ServerId,
    storage: Storage,
    rng: &mut Rng,
) {
    let world = &cluster.world;
    let writer = client.clone();
    let piece = cluster.shape.client.frame_bytes;
    let content = Content { number: u32::MAX - 1, length: (storage.chunk_bytes * CHUNKS) as u32 };
    let put = Operation::Put { path: PATH.to_owned(), content, replace: true, piece, storage };
    let writing = world.spawn(async move { perform(&writer, &put).await });
    for draining in [true, false, true, false, true, false, true] {
        world.sleep(Span(rng.below(20_000_000))).await;
        let _ = master(client, MasterRequest::Drain { server, draining }).await;
    }
    // Whatever the outcome, its chunks exist and must be copied.
    let _ = writing.await;
}

/// Makes `server`'s directory listings hang for `late_ms`, so that a restart takes at least that long.
fn hang_lists_for(cluster: &Cluster, server: &str, late_ms: u64) {
    hang_lists(cluster, server, true);
    let cluster = cluster.clone();
    let server = server.to_owned();
    cluster.world.clone().spawn(async move {
        cluster.world.sleep(Span::from_ms(late_ms)).await;
        hang_lists(&cluster, &server, false);
    });
}

/// Makes `other` lose a replica that `draining_name` also has, and report that only after its listings have
/// hung for a while.
fn lose_replica(cluster: &Cluster, draining_name: &str, other: &str, late_ms: u64) {
    let draining_chunks = cluster.chunks_on(draining_name);
    let files = cluster.chunk_files(other);
    if let Some((volume, path, ..)) = files.iter().find(|(.., chunk)| draining_chunks.contains(chunk)) {
        hang_lists_for(cluster, other, late_ms);
        cluster.world.kill(other);
        cluster.world.remove_file(other, *volume, path);
        cluster.world.restart(other);
    }
}

/// Makes a chunk of `draining_name` temporarily missing: none of its holders can read the volume that it is
/// on. All of them then restart with their disks, `draining_name` last. Returns whether there is such a chunk
/// whose holders all have other volumes too.
fn hide_chunk(cluster: &Cluster, draining_name: &str, hidden_ms: u64, late_ms: u64) -> bool {
    let can_hide = |holders: &Vec<FileLocation>| {
        holders.iter().any(|(server, ..)| server == draining_name)
            && holders.iter().all(|(server, ..)| cluster.volumes(server) > 1)
    };
    let Some(holders) = cluster.chunk_locations().into_values().find(can_hide) else { return false };
    for (server, volume, _) in &holders {
        hide_volume(cluster, server, *volume);
    }
    let cluster = cluster.clone();
    let draining_name = draining_name.to_owned();
    cluster.world.clone().spawn(async move {
        cluster.world.sleep(Span::from_ms(hidden_ms)).await;
        hang_lists_for(&cluster, &draining_name, late_ms);
        holders.iter().for_each(|(server, ..)| restore_disks(&cluster, server, true));
    });
    true
}

/// The outcome of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainOutcome {
    /// The server is up and no longer needed.
    Drained,
    /// The server was down long enough for the master to consider it removed. If it returns, it stays in the
    /// cluster.
    Removed,
}

/// Kills a drained server together with another holder of one of its chunks, and checks that the master still
/// lists it. Both then return, and the drain completes again.
async fn kill_with_other_holder(
    cluster: &Cluster,
    client: &ClientHandle,
    draining_name: &str,
    server: ServerId,
) -> Result<DrainOutcome, String> {
    let is_relied_on = |other: &String| {
        other != draining_name && replication::check_without(cluster, draining_name, Some(other)).is_err()
    };
    let Some(other) = cluster.server_names().into_iter().find(is_relied_on) else {
        return Ok(DrainOutcome::Drained);
    };
    let world = &cluster.world;
    let dead_after_ms = cluster.shape.master.dead_after_ms;
    world.kill(draining_name);
    world.kill(&other);
    // The master receives the last messages of both, and finds them dead at the same moment when it resumes.
    world.sleep(Span::from_ms(dead_after_ms / 2)).await;
    world.pause(MASTER);
    world.sleep(Span::from_ms(dead_after_ms * 2)).await;
    world.resume(MASTER);
    loop {
        let servers = health::status(client).await?.servers;
        match servers.iter().find(|entry| entry.server == server) {
            // The end of `hide_chunk` may have restarted it.
            Some(entry) if entry.live && !world.is_up(draining_name) => world.sleep(POLL_INTERVAL).await,
            Some(_) => break,
            None => {
                return Err(format!(
                    "no longer listed, although {other} died with it and has the same chunk"
                ));
            }
        }
    }
    world.restart(draining_name);
    world.restart(&other);
    // The record that ends the drain of an absent server may have been in flight when the server was killed.
    wait_until_drained(cluster, client, draining_name, server, true).await
}

async fn wait_until_drained(
    cluster: &Cluster,
    client: &ClientHandle,
    draining_name: &str,
    server: ServerId,
    mut was_draining: bool,
) -> Result<DrainOutcome, String> {
    let world = &cluster.world;
    let mut fewest = u64::MAX;
    let mut since = world.now();
    loop {
        let before = replication::targets(cluster);
        let has_risen =
            |(chunk, target): (ChunkId, u8)| before.get(&chunk).is_some_and(|earlier| target > *earlier);
        // A master that has just started may not respond in time.
        let servers = health::status(client).await.map(|status| status.servers).unwrap_or_default();
        let entry = servers.iter().find(|entry| entry.server == server);
        match entry.and_then(|entry| entry.needed_for) {
            // The response is outdated if a stripe was dissolved while it was in flight.
            Some(0) if replication::targets(cluster).into_iter().any(has_risen) => {}
            Some(0) => {
                return replication::check_without(cluster, draining_name, None)
                    .map(|()| DrainOutcome::Drained);
            }
            Some(remaining) if remaining < fewest => (fewest, since) = (remaining, world.now()),
            remaining if world.now().since(since) > DRAIN_PROGRESS_TIMEOUT => {
                return Err(format!(
                    "still needed after {} s, for {remaining:?} chunks",
                    DRAIN_PROGRESS_TIMEOUT.as_ms() / 1000
                ));
            }
            _ => {}
        }
        // A master that is starting does not know yet.
        let draining_state =
            cluster.master(|master| master.is_ready().then(|| master.catalog().is_draining(server)));
        if let Some(Some(is_draining)) = draining_state {
            if was_draining && !is_draining {
                return replication::check_without(cluster, draining_name, None)
                    .map(|()| DrainOutcome::Removed);
            }
            was_draining = is_draining;
        }
        world.sleep(POLL_INTERVAL).await;
    }
}

/// Replays the log and checks that no grant names a draining server.
fn check_log(cluster: &Cluster, violations: &Violations) {
    let records = replayable(cluster.records(&cluster.leader()), u64::MAX).into_iter();
    let decoded =
        records.map(|(index, (op, payload))| Command::decode(op, &payload).map(|command| (index, command)));
    let commands: Vec<(u64, Command)> = match decoded.collect() {
        Ok(commands) => commands,
        Err(error) => return violations.add(NAME, format!("a record cannot be decoded: {error}")),
    };
    if !commands.iter().any(|(_, command)| matches!(command.change, Change::Drain { .. })) {
        return;
    }
    let mut catalog = Catalog::default();
    for (index, command) in commands {
        let applied = catalog.apply(&command);
        let Change::GrantChunk { members, .. } = &command.change else { continue };
        let draining_server =
            members.iter().map(|member| member.server).find(|server| catalog.is_draining(*server));
        if let (Some(Event::ChunkGranted(chunk)), Some(server)) = (applied.events.first(), draining_server) {
            let text = format!("record {index} grants {chunk} to {server}, which is draining");
            violations.add(NAME, text);
        }
    }
}
