//! Measures how long writes are unavailable when the leader of a highly available cluster crashes or cannot
//! do its work.

use cairn_core::message::MasterRequest;
use cairn_core::time::Span;
use runtime_sim::{DiskFaults, World};
use serde::Serialize;

use crate::cluster::{self, Cluster};
use crate::plan::shape::Shape;
use crate::sweep::parallel;
use crate::workload::perform::master;

/// The number of leader failures per simulation.
const FAILURES_PER_RUN: u64 = 50;

/// Time for all nodes to recover after a failure. The next failure follows within the same time again.
const PAUSE: Span = Span::from_ms(5_000);

/// A leader that has not been replaced after this time is assumed never to be.
const FAILOVER_TIMEOUT: Span = Span::from_ms(60_000);

/// How a leader fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Death {
    /// Its process crashes, which closes its connections.
    Process,
    /// Its machine loses power, and its peers are not notified.
    Machine,
    /// Its disk hangs.
    Disk,
    /// No chunkserver reaches it, while they reach the other masters.
    Servers,
    /// No client reaches it, while they reach the other masters.
    Clients,
}

impl Death {
    /// All kinds of failure.
    pub const EACH: [Death; 5] =
        [Death::Process, Death::Machine, Death::Disk, Death::Servers, Death::Clients];

    fn inject(self, cluster: &Cluster, leader: &str) {
        let world = &cluster.world;
        let cut = |kind: &str| {
            let nodes = cluster.node_names();
            let others: Vec<String> = nodes.into_iter().filter(|node| node.starts_with(kind)).collect();
            world.partition(&[leader.to_owned()], &others);
        };
        match self {
            Death::Process => world.kill(leader),
            Death::Machine => world.power_cut(leader),
            Death::Disk => {
                let faults = DiskFaults { stuck_syncs: true, ..world.disk_faults(leader, 0) };
                world.set_disk_faults(leader, 0, faults);
            }
            Death::Servers => cut("cs"),
            Death::Clients => cut("client"),
        }
    }

    fn undo(self, cluster: &Cluster, leader: &str) {
        let world = &cluster.world;
        match self {
            Death::Process | Death::Machine => {}
            Death::Disk => {
                world.kill(leader);
                let faults = DiskFaults { stuck_syncs: false, ..world.disk_faults(leader, 0) };
                world.set_disk_faults(leader, 0, faults);
            }
            Death::Servers | Death::Clients => {
                // A master that keeps running delays its next transfer, and each failure is to be measured
                // alone.
                world.kill(leader);
                world.heal(&[leader.to_owned()], &cluster.node_names());
            }
        }
        world.restart(leader);
    }
}

/// Times from a leader's failure until the next metadata change completes, in simulated milliseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Gaps {
    /// How the leaders died.
    pub death: Death,
    /// The number of failures.
    pub deaths: usize,
    pub median_ms: u64,
    pub p99_ms: u64,
    pub longest_ms: u64,
}

/// Fails the leader of `masters` masters at least `deaths` times, in `jobs` parallel simulations.
///
/// # Errors
/// A simulation ended early.
pub fn measure(masters: usize, death: Death, deaths: u64, jobs: usize) -> Result<Gaps, String> {
    let run_world = |seed: u64| -> Result<Vec<Span>, String> {
        let shape = Shape { masters, ..Shape::default() };
        let count = FAILURES_PER_RUN.min(deaths - seed * FAILURES_PER_RUN);
        let options = cluster::options(&shape);
        let outcome = runtime_sim::run(seed, options, async move |run_world| {
            gaps(&run_world, &shape, death, count).await
        });
        let gaps = outcome.result.map_err(|failure| format!("world {seed}: {failure}"))?;
        gaps.map_err(|text| format!("world {seed}: {text}"))
    };
    let results = parallel::each(0..deaths.div_ceil(FAILURES_PER_RUN), jobs, run_world);
    let mut gaps = results.into_iter().collect::<Result<Vec<_>, String>>()?.concat();
    gaps.sort_unstable();
    let at = |percentile: usize| gaps.get((gaps.len() * percentile / 100).min(gaps.len().saturating_sub(1)));
    let ms = |percentile| at(percentile).copied().unwrap_or_default().as_ms();
    Ok(Gaps { death, deaths: gaps.len(), median_ms: ms(50), p99_ms: ms(99), longest_ms: ms(100) })
}

async fn gaps(world: &World, shape: &Shape, death: Death, count: u64) -> Result<Vec<Span>, String> {
    let cluster = Cluster::start(world, shape).await;
    if !cluster.until_ready(Span::from_ms(60_000)).await {
        return Err("the cluster is not ready after 60 s".into());
    }
    let mut rng = world.rng("deaths");
    let mut gaps = Vec::new();
    for round in 0..count {
        world.sleep(Span(PAUSE.0 + rng.below(PAUSE.0))).await;
        let leader = cluster.leader();
        let failed_at = world.now();
        death.inject(&cluster, &leader);
        while death == Death::Servers && cluster.leader() == leader {
            if world.now().since(failed_at) > FAILOVER_TIMEOUT {
                return Err(format!("{leader} is still the leader after 60 s without chunkservers"));
            }
            world.sleep(Span::from_ms(10)).await;
        }
        let path = format!("/after-{round}");
        let change = MasterRequest::Mkdir { path, parents: false, mode: 0o755 };
        master(&cluster.clients[0], change).await.map_err(|error| format!("failure {round}: {error}"))?;
        gaps.push(world.now().since(failed_at));
        death.undo(&cluster, &leader);
    }
    Ok(gaps)
}
