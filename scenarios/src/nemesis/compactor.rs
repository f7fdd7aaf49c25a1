//! Runs compaction while users work and faults are injected, as the leader's compactor does.

use cairn_core::client::compaction::clean;
use cairn_core::time::Span;

use super::Fault;
use crate::cluster::Cluster;
use crate::plan::Plan;

/// Starts the plan's compactions, each at its time. The future completes when all have ended.
pub(crate) fn follow(cluster: &Cluster, plan: &Plan) -> impl Future<Output = ()> + use<> {
    let mut tasks = Vec::new();
    for injection in &plan.injections {
        let Fault::Compact { dead_percent } = injection.fault else { continue };
        let (world, at) = (cluster.world.clone(), Span::from_ms(injection.at_ms));
        let client = cluster.clients[tasks.len() % cluster.clients.len()].clone();
        tasks.push(cluster.world.spawn(async move {
            world.sleep(at).await;
            // A fault may interrupt it. The users' models detect any file that it changes.
            let _ = clean(&client, dead_percent, u64::MAX, false).await;
        }));
    }
    async move {
        for task in tasks {
            let _ = task.await;
        }
    }
}
