//! A master whose disk is full, or hangs, does not go on leading while another one has a good disk: if nothing else is wrong, changes are made again
//! within 5 seconds (invariant 54).

use cairn_core::message::MasterRequest;
use cairn_core::time::Span;

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "room";

/// As long as users may wait.
const WITHIN: Span = Span::from_ms(5_000);
const LOOK_EVERY: Span = Span::from_ms(100);

/// What the world calls it.
const FULL: &str = "full";
const HANGS: &str = "syncs hang";

/// Asks for a change whenever the leader's disk is of no use and all else is well.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let (cluster, violations) = (cluster.clone(), violations.clone());
    cluster.world.clone().spawn(async move {
        for number in 0_u64.. {
            while !is_that_alone(&cluster, &cluster.leader()) {
                cluster.world.sleep(LOOK_EVERY).await;
            }
            if let Some(leader) = refuses(&cluster, number).await {
                let text = format!(
                    "the disk of {leader} is full or hangs, and after {} s nothing can be changed",
                    WITHIN.as_ms() / 1_000
                );
                return violations.add(NAME, text);
            }
        }
    });
}

/// Whether nothing is wrong but that a master's disk is full, or hangs.
fn is_that_alone(cluster: &Cluster, leader: &str) -> bool {
    let faults = cluster.world.disk_faults(leader, 0);
    let is_it = faults.capacity_bytes == 1 || faults.stuck_syncs;
    let nodes = cluster.node_names();
    let is_that = |(node, trouble): &(String, String)| {
        node == leader && [FULL, HANGS].contains(&trouble.as_str()) || !nodes.contains(node)
    };
    is_it && cluster.world.troubles().iter().all(is_that)
}

/// Whose disk is of no use, if a change is not made in time on account of that alone.
async fn refuses(cluster: &Cluster, number: u64) -> Option<String> {
    let (world, leader) = (&cluster.world, cluster.leader());
    let since = world.now();
    let change = MasterRequest::Mkdir { path: format!("/room-{number}"), parents: true, mode: 0o755 };
    loop {
        let left = WITHIN.0.saturating_sub(world.now().since(since).0);
        let asked = master(cluster.clients.first()?, change.clone());
        let is_made = world.within(Span(left.max(1)), asked).await.is_some_and(|result| result.is_ok());
        if is_made || !is_that_alone(cluster, &leader) {
            // As long as it is so that is asked once: the next one may be another's.
            while is_that_alone(cluster, &leader) {
                world.sleep(LOOK_EVERY).await;
            }
            return None;
        }
        if world.now().since(since) >= WITHIN {
            return Some(leader);
        }
        world.sleep(LOOK_EVERY).await;
    }
}
