//! Masters find disks of other days: set back to what was there some time ago, blank, or given up since. What was acknowledged is always on a
//! disk that stays as it is, so nothing of it may be missing in the end.

use cairn_core::client::ClientRequest;
use cairn_core::error::ClientError;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::NodeState;

use super::{Fault, Undo, at_the_end, restart_at_the_end};
use crate::checker::halts::ADOPTION_REFUSED;
use crate::checker::older_log::Copy;
use crate::cluster::{Cluster, MASTER};

/// What fills the log for others.
const BUSY: &str = "/busy";
/// So many changes are asked for at once.
const AT_ONCE: usize = 8;
/// Whoever goes on with the log that it has has written that down by then.
const ACCEPTS_WITHIN: Span = Span::from_ms(12_000);

pub(super) fn strike(fault: &Fault, cluster: &Cluster) -> Undo {
    match fault {
        Fault::OldDisks { masters, servers, late_ms } => {
            let copies = |names: Vec<String>| -> Disks {
                names.into_iter().map(|name| (name.clone(), Copy::of_master(cluster, &name))).collect()
            };
            let half = cluster.server_count() / 2;
            let servers = cluster.server_names().into_iter().take(if *servers { half } else { 0 }).collect();
            let (count, late_ms) = (*masters, *late_ms);
            let (masters, servers) = (copies(cluster.masters()), copies(servers));
            at_the_end(move |cluster| set_back(cluster, masters, count, servers, late_ms))
        }
        Fault::GivenUp => give_up(cluster),
        Fault::BlankFounder => {
            let masters = cluster.masters();
            masters.iter().for_each(|name| cluster.world.kill(name));
            cluster.world.wipe_volume(MASTER, 0);
            // Its settings are those of its first day.
            cluster.world.set_joins(MASTER, false);
            cluster.world.restart(MASTER);
            restart_at_the_end(masters)
        }
        Fault::Busy { changes } => {
            keep_busy(cluster, *changes);
            None
        }
        _ => None,
    }
}

/// What the disks of some nodes had some time ago.
type Disks = Vec<(String, Copy)>;

/// Has the disks of `count` masters go back, and those of `servers`. A few masters do so while the others run. If these could not go on without
/// them, all are down at once, and the disk of one that has everything stays as it is.
fn set_back(cluster: &Cluster, mut masters: Disks, count: usize, servers: Disks, late_ms: u64) {
    let world = &cluster.world;
    let mut rng = world.rng(&format!("old disks at {}", world.now().0));
    // What it finds is told by those who look all the time.
    let _ = cluster.decided.learn(cluster);
    if !servers.is_empty() {
        cluster.decided.close();
    }
    rng.shuffle(&mut masters);
    let are_few = count * 2 < masters.len();
    if are_few {
        let leader = cluster.leader();
        masters.retain(|(name, _)| *name != leader && world.state(name) != NodeState::Paused);
    } else {
        masters.iter().for_each(|(name, _)| world.kill(name));
        let has_all = |(name, _): &(String, Copy)| cluster.decided.is_on(world, name);
        let Some(kept) = masters.iter().position(has_all) else { return };
        // The last one stays as it is.
        let kept = masters.remove(kept);
        masters.push(kept);
    }
    for (name, copy) in masters.iter().take(count).chain(&servers) {
        world.kill(name);
        copy.put_back(cluster);
    }
    let mut down: Vec<String> = masters.into_iter().map(|(name, _)| name).collect();
    if are_few {
        down.truncate(count);
    }
    // Half of the time the one that is late is the one that has everything.
    if rng.chance(1, 2) {
        rng.shuffle(&mut down);
    }
    let late = down.pop();
    let soon = down.into_iter().chain(servers.into_iter().map(|(name, _)| name));
    soon.for_each(|name| start_in(cluster, name, rng.below(1_500)));
    late.into_iter().for_each(|name| start_in(cluster, name, late_ms));
}

fn start_in(cluster: &Cluster, name: String, ms: u64) {
    let world = cluster.world.clone();
    cluster.world.spawn(async move {
        world.sleep(Span::from_ms(ms)).await;
        world.restart(&name);
    });
}

/// All masters are down, and an operator has the cluster go on with one that has everything. The others are switched on later.
fn give_up(cluster: &Cluster) -> Undo {
    let (world, mut masters) = (cluster.world.clone(), cluster.masters());
    let _ = cluster.decided.learn(cluster);
    masters.iter().for_each(|name| world.kill(name));
    let mut rng: Rng = world.rng(&format!("given up at {}", world.now().0));
    rng.shuffle(&mut masters);
    let Some(survivor) = masters.iter().position(|name| cluster.decided.is_on(&world, name)) else {
        return restart_at_the_end(masters);
    };
    let survivor = masters.remove(survivor);
    cluster.note_given_up(&masters);
    world.accept_backup(&survivor);
    let seen = cluster.clone();
    cluster.world.spawn(async move {
        let has_ended = || !matches!(world.state(&survivor), NodeState::Up | NodeState::Paused);
        world.eventually(ACCEPTS_WITHIN, has_ended).await;
        let is_refusal = |(node, why): &(String, String)| *node == survivor && why.contains(ADOPTION_REFUSED);
        if world.failures().last().is_some_and(is_refusal) {
            // The others were switched on in time, and nobody was given up.
            seen.take_given_up();
        }
        world.restart(&survivor);
    });
    restart_at_the_end(masters)
}

/// Somebody changes one thing again and again.
fn keep_busy(cluster: &Cluster, changes: usize) {
    let Some(client) = cluster.clients.first().cloned() else { return };
    let make = MasterRequest::Mkdir { path: BUSY.into(), parents: true, mode: 0o755 };
    for _ in 0..AT_ONCE {
        let (client, make) = (client.clone(), make.clone());
        cluster.world.spawn(async move {
            let mut result = client.call(ClientRequest::Master(make)).await;
            for i in 0..changes / AT_ONCE {
                if matches!(result, Err(ClientError::Closed)) {
                    break;
                }
                let change = MasterRequest::Chmod { path: BUSY.into(), mode: 0o700 + (i % 8) as u16 };
                result = client.call(ClientRequest::Master(change)).await;
            }
        });
    }
}
