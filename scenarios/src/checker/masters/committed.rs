//! Checks that the masters' committed records form a single history: each record is identical on all their
//! disks, and at least one disk has the last one (invariant 52).

use cairn_core::time::Span;

use crate::checker::health;
use crate::cluster::{Cluster, REQUEST_TIMEOUT};
use crate::violation::Violations;

pub const NAME: &str = "decided";

/// The masters must converge within this time after all faults have ended.
const CONVERGENCE_TIMEOUT: Span = Span::from_ms(60_000);
const POLL_INTERVAL: Span = Span::from_ms(200);

/// Checks the masters' logs periodically.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let cluster = cluster.clone();
    let violations = violations.clone();
    cluster.world.clone().spawn(async move {
        loop {
            if let Err(text) = check(&cluster) {
                return violations.add(NAME, text);
            }
            cluster.world.sleep(POLL_INTERVAL).await;
        }
    });
}

/// Waits until a master serves or reports outdated state. If chunkservers were rolled back too, the masters
/// may find two histories without a way to choose between them, and must then report that.
pub async fn await_settled(cluster: &Cluster, violations: &Violations) {
    let world = &cluster.world;
    let since = cluster.world.now();
    while world.now().since(since) < CONVERGENCE_TIMEOUT {
        let status = match cluster.clients.first() {
            Some(client) => world.within(REQUEST_TIMEOUT, health::status(client)).await,
            None => return,
        };
        if let Some(Ok(status)) = status
            && (!status.starting || status.outdated.is_some())
        {
            return;
        }
        world.sleep(POLL_INTERVAL).await;
    }
    violations.add(NAME, "all nodes are back, but no master serves or reports a reason");
}

fn check(cluster: &Cluster) -> Result<(), String> {
    cluster.committed_log.update(cluster)?;
    if cluster.masters().iter().any(|master| cluster.committed_log.is_on(&cluster.world, master)) {
        return Ok(());
    }
    Err(format!(
        "record {} was committed, but is no longer on any master's disk",
        cluster.committed_log.last()
    ))
}
