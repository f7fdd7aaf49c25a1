//! Runs compaction while users work and faults are injected: the leader's compactor, and `cairn compact`.

use cairn_core::client::compaction::{Compactor, clean};
use cairn_core::id::Address;
use cairn_core::time::Span;

use crate::cluster::{Cluster, root};
use crate::plan::Fault;
use crate::plan::{Feature, Plan};

/// The client of the leader's compactor.
pub(crate) const NODE: &str = "compactor";

/// Runs the leader's compactor for `duration`. The future completes when its last task has ended.
pub(crate) fn run_in_background(cluster: &Cluster, duration: Span) -> impl Future<Output = ()> + use<> {
    let client = cluster.start_host(NODE, root());
    let until = cluster.world.now() + duration;
    let cluster = cluster.clone();
    async move {
        let mut compactor = Compactor::default();
        while cluster.world.now() < until {
            let pause = compactor.step(&client, Address::new(&cluster.leader())).await;
            cluster.world.sleep(pause.unwrap_or(Compactor::RETRY_INTERVAL)).await;
        }
        cluster.world.kill_and_restart(NODE);
    }
}

/// Starts the plan's compactions, each at its time. The future completes when all have ended.
pub(crate) fn start_compactions(cluster: &Cluster, plan: &Plan) -> impl Future<Output = ()> + use<> {
    let mut tasks = Vec::new();
    for injection in &plan.injections {
        let Fault::Compact { dead_percent } = injection.fault else { continue };
        let world = cluster.world.clone();
        let at = Span::from_ms(injection.at_ms);
        let client = cluster.clients[tasks.len() % cluster.clients.len()].clone();
        tasks.push(cluster.world.spawn(async move {
            world.sleep(at).await;
            // A fault may interrupt it. The users' models detect any file that it changes.
            let _ = clean(&client, dead_percent, u64::MAX, false).await;
        }));
    }
    if plan.features().iter().any(|feature| matches!(feature, Feature::Compaction | Feature::NearlyFullDisks))
    {
        tasks.push(cluster.world.spawn(run_in_background(cluster, Span::from_ms(plan.chaos_ms))));
    }
    async move {
        for task in tasks {
            let _ = task.await;
        }
    }
}
