//! Checks that any two servers can be lost permanently at any point in a stripe's life cycle, and three if
//! all stripes have three parity shards. Files stay readable while the servers are down, and the cluster
//! recovers fully with blank disks in their place (invariant 73).

use std::collections::BTreeSet;

use cairn_core::id::ChunkId;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{Keeping, MasterRequest, StorageClass};
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::NAME;
use crate::checker::{classes, convergence, trash};
use crate::cluster::user::AsUser;
use crate::cluster::{Cluster, CueWatcher};
use crate::plan::{Cue, Phase, Plan};
use crate::violation::Violations;
use crate::workload::checker::namespace::truncated_debug;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{Caller, master, perform};

const ROOT: &str = "/cold";
const FILES: u32 = 7;
/// Reads must succeed within this time, even if the master was also restarted.
const READ_TIMEOUT: Span = Span::from_ms(20_000);
const STEP: Span = Span::from_ms(200);

/// The activity in progress when the servers are lost.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Activity {
    Encoding,
    Nothing,
    Deleting,
    RevertingToReplicas,
}

/// Loses servers twice, if the plan has this phase. Returns whether it ran, in which case the users' files
/// must be verified again.
pub async fn check(cluster: &Cluster, plan: &Plan, violations: &Violations) -> bool {
    if !plan.has_phase(Phase::StripeLosses) || violations.any() {
        return false;
    }
    let rng = &mut Rng::stream(plan.seed, NAME);
    let mut files = store(cluster).await;
    let second_activity =
        [Activity::Nothing, Activity::Nothing, Activity::Deleting, Activity::RevertingToReplicas]
            [rng.below(4) as usize];
    let cue_watcher = CueWatcher::watch(&cluster.world);
    for activity in [Activity::Encoding, second_activity] {
        convergence::check(cluster, violations).await;
        if violations.any() {
            return false;
        }
        let cue = begin_activity(cluster, activity, &mut files, rng).await;
        if let Some(cue) = cue {
            cluster.world.within(Span::from_ms(5_000), cue_watcher.wait(cue, None)).await;
            let within_us = 1 << rng.below(19);
            cluster.world.sleep_exactly(Span(rng.below(within_us) * 1_000)).await;
        }
        violations.add_err(NAME, lose_servers(cluster, activity, &files, rng).await);
    }
    convergence::check(cluster, violations).await;
    violations.add_err(NAME, read(cluster, &files).await);
    true
}

fn path(number: u32) -> String {
    format!("{ROOT}/{number}")
}

/// Returns contents of two chunks, of which the second is slightly shorter in some files.
fn content(cluster: &Cluster, number: u32) -> Content {
    let chunk = cluster.shape.master.chunk_bytes as u32;
    Content { number: u32::MAX - 2_047 + 8 * number, length: 2 * chunk - number % 3 * (chunk / 11) }
}

pub(super) fn set_class(cluster: &Cluster, class: StorageClass) {
    classes::set_class(cluster, ROOT, Some(Keeping { class, replicas: 3 }), None);
}

/// Writes the test files, and returns the numbers of those that were stored.
pub(super) async fn store(cluster: &Cluster) -> Vec<u32> {
    let client = &cluster.clients[0];
    let storage = cluster.shape.storages[0];
    perform(client, &Operation::Mkdir { path: ROOT.to_owned(), parents: true }).await;
    set_class(cluster, StorageClass::Standard);
    let mut stored = Vec::new();
    for number in 0..FILES {
        let put = Operation::put(&path(number), content(cluster, number), true, 65_536, storage);
        if matches!(perform(client, &put).await, Outcome::Stored { .. }) {
            stored.push(number);
        }
    }
    stored
}

/// Starts an activity, and returns the cue to wait for.
async fn begin_activity(
    cluster: &Cluster,
    activity: Activity,
    files: &mut Vec<u32>,
    rng: &mut Rng,
) -> Option<Cue> {
    let client = &cluster.clients[0];
    match activity {
        Activity::Nothing => return None,
        Activity::Encoding => set_class(cluster, StorageClass::Cold),
        Activity::RevertingToReplicas => {
            set_class(cluster, StorageClass::Standard);
            return rng.pick(&[Cue::Copy, Cue::Reclaim]).copied();
        }
        Activity::Deleting => {
            for number in files.extract_if(.., |_| rng.chance(1, 2)).collect::<Vec<u32>>() {
                perform(client, &Operation::Delete { path: path(number), recursive: false }).await;
            }
            let entries = trash::entries_below(client, ROOT).await.unwrap_or_default();
            let entries = entries.iter().map(|entry| entry.id).collect();
            // Some entries may have expired already.
            let _ = master(client, MasterRequest::PurgeTrash { entries }).await;
        }
    }
    rng.pick(&Cue::STRIPE_STEPS).copied()
}

/// Returns whether all data is guaranteed to survive the loss of these three servers.
fn survives(cluster: &Cluster, lost: &[String]) -> bool {
    let others = cluster.server_names().into_iter().filter(|server| !lost.contains(server));
    let surviving_chunks: BTreeSet<ChunkId> = others.flat_map(|server| cluster.chunks_on(&server)).collect();
    let all_survive = |catalog: &Catalog| {
        catalog.chunks_after(None).all(|(id, chunk)| {
            match chunk.group.and_then(|(name, _)| Some((name, catalog.group(name)?))) {
                Some((_, stripe)) if chunk.is_encoded() && stripe.parity == 3 => true,
                Some((name, stripe)) => {
                    stripe.members(name).filter(|id| !surviving_chunks.contains(id)).count()
                        <= stripe.parity.into()
                }
                None => surviving_chunks.contains(&id),
            }
        })
    };
    cluster.catalog(all_survive) == Some(true)
}

async fn lose_servers(
    cluster: &Cluster,
    activity: Activity,
    files: &[u32],
    rng: &mut Rng,
) -> Result<(), String> {
    let world = &cluster.world;
    let mut servers = cluster.server_names();
    rng.shuffle(&mut servers);
    let loses_three =
        activity == Activity::Nothing && servers.len() >= 10 && survives(cluster, &servers[..3]);
    servers.truncate(if loses_three { 3 } else { 2 });
    cluster.record_injection();
    cluster.injected.record("stripe-losses");
    world.note(format_args!("{servers:?} are lost permanently during {activity:?}"));
    for server in &servers {
        if rng.chance(1, 2) {
            world.kill(server)
        } else {
            // Its peers are not notified.
            world.power_cut(server)
        }
        (0..cluster.volumes(server)).for_each(|volume| world.wipe_volume(server, volume));
    }
    if rng.chance(1, 3) {
        let leader = cluster.leader();
        world.kill_and_restart(&leader);
    }
    let read = read(cluster, files)
        .await
        .map_err(|text| format!("after losing {servers:?} during {activity:?}, {text}"));
    world.sleep(Span::from_ms(rng.below(3 * cluster.shape.master.dead_after_ms))).await;
    servers.iter().for_each(|server| world.restart(server));
    read
}

pub(super) async fn read(cluster: &Cluster, files: &[u32]) -> Result<(), String> {
    // A chunkserver decodes for an ordinary user, while root decodes in the client.
    read_as(cluster, &AsUser(&cluster.clients[0]), files).await?;
    read_as(cluster, &cluster.clients[0], files).await
}

async fn read_as(cluster: &Cluster, reader: &impl Caller, files: &[u32]) -> Result<(), String> {
    for number in files {
        let until = cluster.world.now() + READ_TIMEOUT;
        loop {
            match perform(reader, &Operation::Get { path: path(*number) }).await {
                Outcome::Read { content: Some(read), .. } if read == content(cluster, *number) => break,
                Outcome::Failed(_) if cluster.world.now() < until => cluster.world.sleep(STEP).await,
                outcome => {
                    return Err(format!(
                        "{} was stored, and is now {}",
                        path(*number),
                        truncated_debug(&outcome)
                    ));
                }
            }
        }
    }
    Ok(())
}
