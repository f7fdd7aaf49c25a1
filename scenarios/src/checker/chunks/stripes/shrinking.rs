//! A cluster with cold data loses servers without replacement, has servers drained, and has its racks
//! renamed. After each change the data returns to its guaranteed fault tolerance (invariant 75), and
//! meanwhile the master never overstates it (invariant 74).

use std::collections::BTreeSet;

use cairn_core::chunkserver::Chunkserver;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{ClusterStatus, FaultTolerance, MasterRequest, ServerStatus, StorageClass};
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::tolerance::{Disks, Protected, Racks, check_reported, racks_of_servers, stripes};
use super::{NAME, losses};
use crate::checker::{convergence, health};
use crate::cluster::Cluster;
use crate::plan::{Phase, Plan};
use crate::violation::Violations;
use crate::workload::perform::master;

const CHANGES: usize = 4;
/// Three replicas need this many servers.
const MIN_SERVERS: usize = 3;
const POLL_INTERVAL: Span = Span::from_ms(150);

/// Runs at the end of a plan with this phase, and leaves the cluster smaller.
pub async fn check(cluster: &Cluster, plan: &Plan, violations: &Violations) {
    // Some runs already end by removing a server (`drain`), and this check starts from a complete cluster.
    let is_complete = cluster.server_names().iter().all(|server| cluster.world.is_up(server));
    if !plan.has_phase(Phase::Shrinking) || !is_complete || violations.any() {
        return;
    }
    let files = losses::store(cluster).await;
    losses::set_class(cluster, StorageClass::Cold);
    convergence::check(cluster, violations).await;
    cluster.record_injection();
    cluster.injected.record("shrinking");
    let mut shrinking =
        Shrinking { cluster, racks: racks_of_servers(cluster), rng: Rng::stream(plan.seed, "shrinking") };
    for _ in 0..CHANGES {
        if violations.any() {
            return;
        }
        violations.add_err(NAME, shrinking.change().await);
    }
    violations.add_err(NAME, losses::read(cluster, &files).await);
}

struct Shrinking<'a> {
    cluster: &'a Cluster,
    /// The servers that are left.
    racks: Racks,
    rng: Rng,
}

fn live_entries<'a>(status: &'a ClusterStatus, server: &'a str) -> impl Iterator<Item = &'a ServerStatus> {
    status.servers.iter().filter(move |entry| *entry.address.0 == *server && entry.live && entry.connected)
}

impl Shrinking<'_> {
    async fn change(&mut self) -> Result<(), String> {
        let mut servers: Vec<String> = self.racks.keys().cloned().collect();
        self.rng.shuffle(&mut servers);
        let max_goal =
            self.cluster.catalog(|catalog| catalog.chunks_after(None).map(|(_, chunk)| chunk.goal).max());
        let spare = servers.len().saturating_sub(MIN_SERVERS.max(max_goal.flatten().unwrap_or(0).into()));
        match self.rng.below(4) {
            0 | 1 if spare > 0 => {
                let count = spare.min(1 + self.rng.below(2) as usize);
                self.lose(&servers[..count]).await?;
            }
            2 if spare > 0 => self.drain(&servers[0]).await?,
            _ => self.rename_racks(&servers).await?,
        }
        if self.rng.chance(1, 4) {
            self.cluster.world.sleep(Span::from_ms(self.rng.below(4_000))).await;
            self.cluster.world.kill_and_restart(&self.cluster.leader());
        }
        self.poll_until("the guaranteed tolerance is not restored", true, |status| self.is_restored(status))
            .await
    }

    /// Polls the status until `condition` holds. `checks_reports`: the master can know of every change, so it
    /// must not overstate anything meanwhile.
    async fn poll_until(
        &self,
        failure: &str,
        checks_reports: bool,
        condition: impl Fn(&ClusterStatus) -> Result<(), String>,
    ) -> Result<(), String> {
        let world = &self.cluster.world;
        let deadline = world.now() + convergence::WITHIN;
        loop {
            let outcome =
                health::status(&self.cluster.clients[0]).await.and_then(|status| condition(&status));
            if checks_reports {
                check_reported(self.cluster, &self.racks)?;
            }
            match outcome {
                Err(reason) if world.now() > deadline => {
                    return Err(format!("{failure} on {:?}: {reason}", self.racks));
                }
                Err(_) => world.sleep(POLL_INTERVAL).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    async fn lose(&mut self, servers: &[String]) -> Result<(), String> {
        let world = &self.cluster.world;
        world.note(format_args!("{servers:?} are lost, and are not replaced"));
        for server in servers {
            if self.rng.chance(1, 2) {
                world.kill(server)
            } else {
                world.power_cut(server)
            }
            self.racks.remove(server);
        }
        let is_noticed = |status: &ClusterStatus| match servers
            .iter()
            .find(|server| live_entries(status, server).count() > 0)
        {
            Some(server) => Err(format!("{server} is shown as connected")),
            None => Ok(()),
        };
        self.poll_until("the master does not notice a loss", false, is_noticed).await
    }

    async fn drain(&mut self, name: &str) -> Result<(), String> {
        let client = &self.cluster.clients[0];
        self.cluster.world.note(format_args!("{name} is drained, and is not replaced"));
        let status = health::status(client).await?;
        let server =
            live_entries(&status, name).next().ok_or_else(|| format!("{name} is not connected"))?.server;
        let request = MasterRequest::Drain { server, draining: true };
        master(client, request).await.map_err(|error| format!("draining {name} failed: {error}"))?;
        let is_released = |status: &ClusterStatus| match live_entries(status, name)
            .next()
            .and_then(|entry| entry.needed_for)
        {
            Some(0) => Ok(()),
            needed_for => Err(format!("{name} is needed for {needed_for:?} chunks")),
        };
        self.poll_until("a drain does not finish", true, is_released).await?;
        self.racks.remove(name);
        self.has_guarantee(false)
            .map_err(|reason| format!("{name} was released, but without it {reason}"))?;
        self.lose(&[name.to_owned()]).await
    }

    /// Restarts one server after the other with a new rack, as an operator would.
    async fn rename_racks(&mut self, servers: &[String]) -> Result<(), String> {
        let world = &self.cluster.world;
        let count = 1 + self.rng.below(4);
        for server in servers {
            let rack = format!("row{}", self.rng.below(count));
            world.note(format_args!("{server} moves to {rack}"));
            world.set_rack(server, &rack);
            world.kill_and_restart(server);
            let has_returned = |status: &ClusterStatus| {
                // If the rack is unchanged, the status may still show the previous process.
                let is_registered = world.inspect(server, Chunkserver::is_ready) == Some(true);
                if is_registered && live_entries(status, server).any(|entry| entry.rack == rack) {
                    Ok(())
                } else {
                    Err(format!("{server} has not registered in {rack}"))
                }
            };
            self.poll_until("a server does not return", false, has_returned).await?;
            self.racks.insert(server.clone(), rack);
            check_reported(self.cluster, &self.racks)?;
        }
        Ok(())
    }

    fn is_restored(&self, status: &ClusterStatus) -> Result<(), String> {
        let cold = status.cold.clone().unwrap_or_default();
        let live = status.servers.iter().filter(|server| server.live).count();
        let unfinished = status.under_replicated + status.missing + cold.too_wide + cold.making;
        if status.starting
            || cold.assessing
            || live != self.racks.len()
            || unfinished > 0
            || cold.risk.is_some()
        {
            return Err(format!(
                "{live} servers are live, {} chunks are under-replicated, {cold:?}",
                status.under_replicated
            ));
        }
        let reaches = |reported: FaultTolerance, guaranteed: FaultTolerance| {
            reported.servers >= guaranteed.servers && reported.racks >= guaranteed.racks
        };
        if cold
            .guaranteed
            .is_some_and(|guaranteed| cold.tolerance.is_none_or(|reported| !reaches(reported, guaranteed)))
        {
            return Err(format!("{:?} is reported, and {:?} guaranteed", cold.tolerance, cold.guaranteed));
        }
        self.has_guarantee(true)
    }

    /// Checks the disks: each stripe survives as many server failures as it has parity, and a rack failure if
    /// there are several racks. `with_replicas`: the same for cold chunks outside of stripes, which survive
    /// the loss of all replicas but one.
    fn has_guarantee(&self, with_replicas: bool) -> Result<(), String> {
        let read = |catalog: &Catalog| {
            let encoded = stripes(catalog).into_iter().map(|(name, stripe)| (name, stripe.parity, stripe));
            let replicated = catalog.chunks_after(None).filter(|(id, chunk)| {
                let has_bytes = chunk.sealed(*id).is_some_and(|sealed| sealed.length > 0);
                with_replicas && has_bytes && chunk.class == StorageClass::Cold && chunk.group.is_none()
            });
            let replicated = replicated.map(|(id, chunk)| {
                (id, chunk.goal.min(MIN_SERVERS as u8) - 1, Protected { chunks: vec![(id, true)], parity: 0 })
            });
            Vec::from_iter(encoded.chain(replicated))
        };
        let protected_sets = self.cluster.catalog(read).ok_or("there is no leader")?;
        let has_racks = self.racks.values().collect::<BTreeSet<_>>().len() > 1;
        let disks = Disks::read(self.cluster, &self.racks);
        for (name, guaranteed_servers, protected) in protected_sets {
            let actual = disks.tolerance(&protected);
            if actual.servers < guaranteed_servers || has_racks && guaranteed_servers > 0 && actual.racks == 0
            {
                return Err(format!("{name} has {actual:?} on the disks"));
            }
        }
        Ok(())
    }
}
