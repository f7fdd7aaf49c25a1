//! Restarts masters on outdated disks: rolled back, blank, or abandoned in the meantime. Everything
//! acknowledged is always on one untouched disk, so none of it may be missing in the end.

use cairn_core::client::ClientRequest;
use cairn_core::error::ClientError;
use cairn_core::message::{MasterRequest, MasterStatus};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::NodeState;

use super::{Undo, on_end, restart_on_end};
use crate::checker::halts::ADOPTION_REFUSED;
use crate::checker::older_log::DiskImage;
use crate::checker::{committed, health};
use crate::cluster::masters::finish_restore;
use crate::cluster::{Cluster, Exemption, MASTER};
use crate::plan::Fault;

/// The directory whose changes fill the log.
const BUSY: &str = "/busy";
/// The number of concurrent changes.
const CONCURRENT_CHANGES: usize = 8;
/// A master that is forced to continue with its own log has recorded that within this time.
const ACCEPT_BACKUP_TIMEOUT: Span = Span::from_ms(12_000);
/// If the other masters serve before the accepted master restarts, they overrule it within this time.
const OVERRULE_TIMEOUT: Span = Span::from_ms(4_000);

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    match fault {
        Fault::OldDisks { masters, servers, late_ms } => {
            let disk_images = |names: Vec<String>| -> Disks {
                names.into_iter().map(|name| (name.clone(), DiskImage::of_master(cluster, &name))).collect()
            };
            let half = cluster.server_count() / 2;
            let servers = cluster.server_names().into_iter().take(if *servers { half } else { 0 }).collect();
            let count = *masters;
            let late_ms = *late_ms;
            let masters = disk_images(cluster.masters());
            let servers = disk_images(servers);
            on_end(move |cluster| roll_back_disks(cluster, masters, count, servers, late_ms))
        }
        Fault::GivenUp => abandon_masters(cluster),
        Fault::BlankFounder => {
            let masters = cluster.masters();
            masters.iter().for_each(|name| cluster.world.kill(name));
            cluster.world.wipe_volume(MASTER, 0);
            // Use the settings of its first start.
            cluster.world.set_joins(MASTER, false);
            cluster.world.restart(MASTER);
            restart_on_end(masters)
        }
        Fault::Busy { changes } => {
            keep_busy(cluster, *changes);
            None
        }
        _ => None,
    }
}

/// Earlier copies of some nodes' disks.
type Disks = Vec<(String, DiskImage)>;

/// Rolls back the disks of `count` masters and of `servers`. A minority of masters is rolled back while the
/// others keep running. Otherwise all masters go down at once, and one with the complete log keeps its disk.
fn roll_back_disks(cluster: &Cluster, mut masters: Disks, count: usize, servers: Disks, late_ms: u64) {
    let world = &cluster.world;
    let mut rng = world.rng(&format!("old disks at {}", world.now().0));
    // The continuous checkers report any violation that this finds.
    let _ = cluster.committed_log.update(cluster);
    if !servers.is_empty() {
        // If no running node remembers the earlier history, users may legitimately see older state.
        cluster.restrict_checkers(Exemption::RolledBackDisks, &[committed::NAME]);
        cluster.committed_log.close();
    }
    rng.shuffle(&mut masters);
    let is_minority = count * 2 < masters.len();
    cluster.count_exemption(Exemption::LastIntactLog);
    if is_minority {
        let leader = cluster.leader();
        masters.retain(|(name, _)| *name != leader && world.state(name) != NodeState::Paused);
    } else {
        masters.iter().for_each(|(name, _)| world.kill(name));
        let has_committed_log = |(name, _): &(String, DiskImage)| cluster.committed_log.is_on(world, name);
        let Some(intact) = masters.iter().position(has_committed_log) else { return };
        // The last master keeps its disk.
        let intact = masters.remove(intact);
        masters.push(intact);
    }
    for (name, image) in masters.iter().take(count).chain(&servers) {
        world.kill(name);
        image.restore(cluster);
    }
    let mut down: Vec<String> = masters.into_iter().map(|(name, _)| name).collect();
    if is_minority {
        down.truncate(count);
    }
    // Half of the time, the late master is the one with the complete log.
    if rng.chance(1, 2) {
        rng.shuffle(&mut down);
    }
    let late = down.pop();
    let starts_soon = |name: &String| down.contains(name) || late_ms == 0 && late.as_ref() == Some(name);
    let is_reachable = |name: &&String| world.is_up(name) || starts_soon(name);
    if !cluster.masters().iter().filter(is_reachable).any(|name| cluster.committed_log.is_on(world, name)) {
        cluster.committed_log.mark_unreachable();
    }
    let early = down.into_iter().chain(servers.into_iter().map(|(name, _)| name));
    early.for_each(|name| start_in(cluster, name, rng.below(1_500)));
    late.into_iter().for_each(|name| start_in(cluster, name, late_ms));
}

fn start_in(cluster: &Cluster, name: String, ms: u64) {
    let world = cluster.world.clone();
    cluster.world.spawn(async move {
        world.sleep(Span::from_ms(ms)).await;
        world.restart(&name);
    });
}

/// Stops all masters and forces the cluster to continue with one that has the complete log. The others
/// restart later.
fn abandon_masters(cluster: &Cluster) -> Undo {
    let world = cluster.world.clone();
    let mut masters = cluster.masters();
    let _ = cluster.committed_log.update(cluster);
    masters.iter().for_each(|name| world.kill(name));
    let mut rng: Rng = world.rng(&format!("given up at {}", world.now().0));
    rng.shuffle(&mut masters);
    let Some(survivor) = masters.iter().position(|name| cluster.committed_log.is_on(&world, name)) else {
        cluster.count_exemption(Exemption::LastIntactLog);
        return restart_on_end(masters);
    };
    let survivor = masters.remove(survivor);
    cluster.record_abandoned_masters(&masters);
    world.accept_backup(&survivor);
    world.spawn(finish_restore(cluster.clone()));
    let cluster_handle = cluster.clone();
    let last_shared = cluster.committed_log.last();
    cluster.decide_restore(async move {
        let has_ended = || !matches!(world.state(&survivor), NodeState::Up | NodeState::Paused);
        world.eventually(ACCEPT_BACKUP_TIMEOUT, has_ended).await;
        let is_refusal =
            |(node, _, reason): &(String, _, String)| *node == survivor && reason.contains(ADOPTION_REFUSED);
        if world.failures().last().is_some_and(is_refusal) {
            // The others restarted in time, so no master was abandoned.
            cluster_handle.take_abandoned_masters();
            return world.restart(&survivor);
        }
        world.restart(&survivor);
        // The others may serve clients before the survivor is back. They overrule it after their first
        // change. Until then it refuses to serve, and the operator keeps the side that does.
        let is_overruled = || matches!(world.state(&survivor), NodeState::Halted { failed: false, .. });
        if world.eventually(OVERRULE_TIMEOUT, is_overruled).await
            || abandoned_master_serves(&cluster_handle).await
        {
            cluster_handle.committed_log.overrule(last_shared);
            cluster_handle.take_abandoned_masters();
            cluster_handle.record_abandoned_masters(&[survivor]);
        }
    });
    restart_on_end(masters)
}

/// Returns whether `cairn status` names an abandoned master as the leader.
async fn abandoned_master_serves(cluster: &Cluster) -> bool {
    let is_elected = |name: &String| {
        cluster.is_abandoned(name)
            && cluster.inspect_master(name, |master| master.raft_status().leads) == Some(true)
    };
    let Some(leader) = cluster.masters().into_iter().find(is_elected) else { return false };
    let is_leader = |master: &MasterStatus| master.leads && *master.address.0 == *leader;
    let status = health::status(&cluster.clients[0]).await;
    status.is_ok_and(|status| status.masters.iter().any(is_leader)) && cluster.is_abandoned(&leader)
}

/// Changes one directory's mode repeatedly, to fill the log.
fn keep_busy(cluster: &Cluster, changes: usize) {
    let Some(client) = cluster.clients.first().cloned() else { return };
    let mkdir = MasterRequest::Mkdir { path: BUSY.into(), parents: true, mode: 0o755 };
    for _ in 0..CONCURRENT_CHANGES {
        let client = client.clone();
        let mkdir = mkdir.clone();
        cluster.world.spawn(async move {
            let mut result = client.call(ClientRequest::Master(mkdir)).await;
            for i in 0..changes / CONCURRENT_CHANGES {
                if matches!(result, Err(ClientError::Closed)) {
                    break;
                }
                let change = MasterRequest::Chmod { path: BUSY.into(), mode: 0o700 + (i % 8) as u16 };
                result = client.call(ClientRequest::Master(change)).await;
            }
        });
    }
}
