//! Checks that everything acknowledged survives a simultaneous outage of all nodes, and runs the phases that
//! surround that outage.

use cairn_core::message::Identity;
use cairn_core::time::Span;

use super::{Execution, STARTUP_TIMEOUT};
use crate::checker::{drain, full, half_freed, halts, older_log, progress, slow_server, slow_writer, trash};
use crate::cluster::{Cluster, Exemption};
use crate::nemesis::FAULT_PREFIX;
use crate::plan::Phase;

impl Execution {
    pub(super) async fn check_full_restart(&mut self) {
        let cluster = &self.cluster.clone();
        let violations = &self.violations.clone();
        let seed = self.plan.seed;
        if self.begin_phase(Phase::SlowWriter) {
            slow_writer::check(cluster, seed, violations).await;
        }
        slow_server::check(cluster, &self.plan, violations).await;
        if self.begin_phase(Phase::Full) {
            full::check(cluster, seed, violations).await;
        }
        let mut trashed = None;
        if self.begin_phase(Phase::Trash) {
            half_freed::watch(cluster, violations).await;
            trashed = trash::prepare(cluster, violations).await;
        }
        let mut backup = None;
        if self.has_one_master() && self.begin_phase(Phase::OlderLog) {
            backup = older_log::prepare(cluster, seed);
        }

        cluster.announce(format!("{FAULT_PREFIX}every node goes down and restarts"));
        let only_kills = cluster.exempts(Exemption::PowerCut, self.plan.shape.is_relaxed());
        if !restart_whole_cluster(cluster, only_kills).await {
            violations.add(progress::NAME, "the cluster is not ready again after a full outage");
        }
        let restarted_at = cluster.world.now();

        halts::check(cluster, violations);
        self.verify_all_data().await;
        if let Some(trashed) = trashed {
            let guest = Identity { user: "stranger".into(), groups: vec!["stranger".into()] };
            let unprivileged = cluster.start_unprivileged_client(guest);
            trash::check(cluster, &unprivileged, &trashed, restarted_at, violations).await;
        }
        self.check_master_logs().await;
        self.check_linearizability().await;
        if self.has_one_master()
            && self.begin_phase(Phase::Drain)
            && drain::check(cluster, seed, violations).await
        {
            self.verify_files().await;
        } else if let Some(backup) = backup {
            older_log::check(cluster, &backup, STARTUP_TIMEOUT, violations).await;
            self.verify_files().await;
        }
    }
}

/// Cuts the power of all masters and chunkservers at once or, with `only_kills` (relaxed durability), only
/// kills their processes. Returns whether the cluster is ready again in time.
async fn restart_whole_cluster(cluster: &Cluster, only_kills: bool) -> bool {
    let world = &cluster.world;
    let nodes: Vec<String> = cluster.server_names().into_iter().chain(cluster.masters()).collect();
    for node in &nodes {
        if only_kills {
            world.kill(node);
        } else {
            world.power_cut(node);
        }
    }
    world.sleep(Span::from_ms(100)).await;
    nodes.iter().for_each(|node| world.restart(node));
    let are_ready = cluster.until_ready(STARTUP_TIMEOUT).await;
    world.sleep(Span::from_ms(cluster.shape.master.block_report_ms)).await;
    are_ready
}
