//! Checks that a leader whose disk is full or hung hands over to a master with a healthy disk. If nothing
//! else is wrong, changes succeed again within 5 seconds (invariant 54).

use cairn_core::master::Master;
use cairn_core::master::command::Role;
use cairn_core::message::MasterRequest;
use cairn_core::time::Span;

use crate::cluster::{Cluster, Exemption};
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "room";

/// The longest that users may have to wait.
const WITHIN: Span = Span::from_ms(5_000);
const POLL_INTERVAL: Span = Span::from_ms(100);

/// The simulated world's names for these conditions.
const FULL: &str = "full";
const HANGS: &str = "syncs hang";

/// Requests a change whenever the leader's disk is unusable and nothing else is wrong.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let cluster = cluster.clone();
    let violations = violations.clone();
    cluster.world.clone().spawn(async move {
        for number in 0_u64.. {
            while !is_only_fault(&cluster, &cluster.leader()) {
                cluster.world.sleep(POLL_INTERVAL).await;
            }
            if let Some(leader) = find_stuck_leader(&cluster, number).await {
                let text = format!(
                    "the disk of {leader} is full or hung, and changes still fail after {} s",
                    WITHIN.as_ms() / 1_000
                );
                return violations.add(NAME, text);
            }
        }
    });
}

/// Returns whether the only fault is that this master's disk is full or hung.
fn is_only_fault(cluster: &Cluster, leader: &str) -> bool {
    let faults = cluster.world.disk_faults(leader, 0);
    let is_disk_unusable = faults.capacity_bytes == 1 || faults.stuck_syncs;
    let nodes = cluster.node_names();
    let is_expected = |(node, condition): &(String, String)| {
        node == leader && [FULL, HANGS].contains(&condition.as_str()) || !nodes.contains(node)
    };
    is_disk_unusable
        && cluster.world.active_faults().iter().all(is_expected)
        && others_have_quorum(cluster, leader)
}

/// Returns whether a majority has a vote without `leader`. A master that lost its disk has none until it has
/// rejoined, nor has a restarted one until it is confirmed, which can wait for connections that its power cut
/// has left open.
fn others_have_quorum(cluster: &Cluster, leader: &str) -> bool {
    let is_other_voter = |name: &String| {
        let has_vote = |master: &Master| {
            let seats = || master.catalog().masters().values().filter(|seat| *seat.address.0 == **name);
            master.raft_status().is_state_current
                && seats().next().is_some()
                && seats().all(|seat| seat.role == Role::Votes)
        };
        name != leader && cluster.inspect_master(name, has_vote) == Some(true)
    };
    cluster.masters().into_iter().filter(is_other_voter).count() * 2 > cluster.shape.masters
}

/// Returns the leader if a change does not succeed in time solely because of its disk.
async fn find_stuck_leader(cluster: &Cluster, number: u64) -> Option<String> {
    let world = &cluster.world;
    let leader = cluster.leader();
    let since = world.now();
    let change = MasterRequest::Mkdir { path: format!("/room-{number}"), parents: true, mode: 0o755 };
    loop {
        let remaining = WITHIN.0.saturating_sub(world.now().since(since).0);
        let request = master(cluster.clients.first()?, change.clone());
        let mut request = std::pin::pin!(world.within(Span(remaining.max(1)), request));
        // Another fault can begin and end while the request is pending.
        let is_excused = loop {
            let outcome = world.within(POLL_INTERVAL, request.as_mut()).await;
            match outcome {
                _ if cluster.exempts(Exemption::AnotherFault, !is_only_fault(cluster, &leader)) => {
                    break true;
                }
                Some(result) => break result.is_some_and(|result| result.is_ok()),
                None => {}
            }
        };
        if is_excused {
            // Test only once per occurrence of the fault. The next occurrence may affect another master.
            while is_only_fault(cluster, &leader) {
                world.sleep(POLL_INTERVAL).await;
            }
            return None;
        }
        if world.now().since(since) >= WITHIN {
            return Some(leader);
        }
        world.sleep(POLL_INTERVAL).await;
    }
}
