//! Checks that the cluster returns to full health within a bounded time after the faults end (invariant 8).

use cairn_core::message::{ClusterStatus, MasterRequest};
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use super::{bounds, classes, health, leaks, progress, replication, stalls, status_accuracy, stripes};
use crate::cluster::{Cluster, REQUEST_TIMEOUT};
use crate::plan::Plan;
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "convergence";

/// The simulated time in which a healed cluster must converge. It covers upload expiry (8 s), failure
/// detection and repair, and a full scrub of everything that a run writes, several times over.
pub const WITHIN: Span = Span::from_ms(120_000);

/// A slow disk with many chunks to copy may take longer, provided that it copies `MIN_COPIES_PER_INTERVAL`
/// chunks in every `PROGRESS_INTERVAL`.
const MIN_COPIES_PER_INTERVAL: u64 = 20;
const PROGRESS_INTERVAL: Span = Span::from_ms(20_000);

const POLL_INTERVAL: Span = Span::from_ms(500);

/// Waits until the cluster has converged, and reports what is wrong if it does not.
pub async fn check(cluster: &Cluster, violations: &Violations) {
    let world = &cluster.world;
    let start = world.now();
    let mut until = start + WITHIN + scan_time(cluster);
    let mut remaining_before = u64::MAX;
    let mut result;
    let mut suspect = None;
    loop {
        // A poll that may be the last runs the checks in order, so that it reports the most basic violation.
        let first = suspect.filter(|_| world.now() + REQUEST_TIMEOUT < until);
        result =
            cluster.world.within(REQUEST_TIMEOUT, check_once(cluster, first)).await.unwrap_or_else(|| {
                Err((progress::NAME, format!("no response to a status request within {REQUEST_TIMEOUT:?}")))
            });
        let Err((checker, _)) = &result else { break };
        suspect = Some(*checker);
        if world.now() > until {
            let remaining = under_replicated(cluster).await;
            if remaining == 0 || remaining.saturating_add(MIN_COPIES_PER_INTERVAL) > remaining_before {
                break;
            }
            until = world.now() + PROGRESS_INTERVAL;
            remaining_before = remaining;
        }
        world.sleep(POLL_INTERVAL).await;
    }
    if let Err((checker, mut text)) = result {
        if checker == health::NAME
            && let Some(client) = cluster.clients.first()
            && let Some(findings) = cluster.world.within(REQUEST_TIMEOUT, health::findings(client)).await
        {
            text = format!("{text}: {findings}");
        }
        let seconds = world.now().since(start).as_ms() / 1000;
        violations.add(checker, format!("{seconds} s after healing: {text}"));
    }
}

/// Like [`check`], after writes that may have left tails open. A small run cannot wait until the chunkservers
/// seal idle tails, so their clocks jump to that time.
pub async fn check_after_writes(cluster: &Cluster, plan: &Plan, violations: &Violations) {
    let idle_time = Span::from_ms(cluster.shape.chunkserver.tail_idle_ms);
    if plan.small && idle_time > WITHIN {
        for server in &cluster.server_names() {
            cluster.record_clock_jump(server);
            cluster.world.jump_clock(server, idle_time);
        }
    }
    check(cluster, violations).await;
}

/// Returns the time that the master needs for three passes over all chunks. The first finds misplaced
/// replicas, and the last confirms that none remain.
fn scan_time(cluster: &Cluster) -> Span {
    let config = &cluster.shape.master;
    let chunks = cluster.catalog(|catalog| catalog.counts().chunks).unwrap_or(0);
    Span::from_ms(3 * chunks / u64::from(config.step_budget) * config.heartbeat_ms / 4)
}

/// Returns the number of under-replicated chunks, or 0 if it is unavailable.
async fn under_replicated(cluster: &Cluster) -> u64 {
    let Some(client) = cluster.clients.first() else { return 0 };
    let status = cluster.world.within(REQUEST_TIMEOUT, health::status(client)).await;
    status.and_then(Result::ok).map_or(0, |status| status.under_replicated)
}

/// Cancels the unfinished drain of a server that is not lost, as an operator would.
async fn cancel_drains(
    cluster: &Cluster,
    client: &ClientHandle,
    status: &ClusterStatus,
) -> Result<(), String> {
    let mut draining = status.servers.iter().filter(|server| server.draining);
    let Some(draining_server) = draining.find(|server| !cluster.is_lost(&server.address.0)) else {
        return Ok(());
    };
    let server = draining_server.server;
    let draining = false;
    let result = master(client, MasterRequest::Drain { server, draining }).await;
    Err(format!("{} was still draining; cancelling the drain returned {result:?}", draining_server.address))
}

/// Checks whether the cluster has converged. If not, returns the checker that is not yet satisfied, and why.
/// The checker `suspect` runs before the others that read all disks, because it will probably fail again.
async fn check_once(cluster: &Cluster, suspect: Option<&str>) -> Result<(), (&'static str, String)> {
    for node in cluster.node_names() {
        let state = cluster.world.state(&node);
        if state != runtime_sim::NodeState::Up {
            return Err((NAME, format!("{node} is {state:?}")));
        }
    }
    let blame = |checker: &'static str| move |text: String| (checker, text);
    let client = cluster.clients.first().ok_or((NAME, "no client".to_owned()))?;
    let status = health::status(client).await.map_err(blame(NAME))?;
    cancel_drains(cluster, client, &status).await.map_err(blame(NAME))?;
    health::check_healthy(&status, cluster.server_count()).map_err(blame(health::NAME))?;
    stalls::check(&status).map_err(blame(stalls::NAME))?;
    match suspect {
        Some(replication::NAME) => replication::check(cluster).map_err(blame(replication::NAME))?,
        Some(classes::NAME) => classes::check(cluster, &status).map_err(blame(classes::NAME))?,
        Some(stripes::NAME) => stripes::check(cluster, &status).map_err(blame(stripes::NAME))?,
        Some(bounds::NAME) => bounds::check(cluster).map_err(blame(bounds::NAME))?,
        _ => {}
    }
    leaks::check(cluster).map_err(blame(leaks::NAME))?;
    replication::check(cluster).map_err(blame(replication::NAME))?;
    status_accuracy::check_servers(cluster, &status).map_err(blame(health::NAME))?;
    status_accuracy::check_masters(cluster, &status).map_err(blame(health::NAME))?;
    classes::check(cluster, &status).map_err(blame(classes::NAME))?;
    stripes::check(cluster, &status).map_err(blame(stripes::NAME))?;
    bounds::check(cluster).map_err(blame(bounds::NAME))?;
    status_accuracy::check_findings(cluster, client).await.map_err(blame(health::NAME))?;
    status_accuracy::check_names(cluster, client, &status).await.map_err(blame(health::NAME))
}
