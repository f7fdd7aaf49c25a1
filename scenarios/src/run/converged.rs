//! The checks of a healed cluster whose workloads have ended.

use super::Execution;
use crate::checker::snapshots::{self, Snapshots};
use crate::checker::{
    classes, compaction, convergence, end_marker, excess_damage, forbidden, halts, held, identical,
    linearizability, log_agreement, logs, lost_standby, once, one_log, quotas, stripes, usage,
};
use crate::nemesis;
use crate::plan::{Feature, Phase};
use crate::workloads::hosts;

impl Execution {
    /// Checks the replicas, and the contents of all files and snapshots.
    pub(super) async fn check_converged_data(&mut self, snapshots: &Snapshots) {
        convergence::check_after_writes(&self.cluster, &self.plan, &self.violations).await;
        self.verify_files().await;
        if self.plan.small && self.plan.shape.members.is_some() {
            // The few operations of a small plan give an intruder little to work with before these reads.
            let world = &self.cluster.world;
            for server in self.cluster.server_names().iter().filter(|server| world.is_up(server)) {
                world.intrude(server);
            }
        }
        // In half of the runs the users' snapshots are retained, and are read again after the full outage.
        let drops_all_snapshots = self.plan.seed.is_multiple_of(2);
        if drops_all_snapshots {
            self.models.iter_mut().for_each(|models| models.session.forget_snapshots());
        }
        let Execution { cluster, plan, violations, .. } = &*self;
        snapshots::check(cluster, plan, snapshots, drops_all_snapshots, violations).await;
        if cluster.master(|master| master.catalog().has_classes()) == Some(true) {
            classes::link_into_fewer_replicas(cluster).await;
            // Data that was in those snapshots follows its storage class only now.
            convergence::check_after_writes(cluster, plan, violations).await;
        }
        if self.begin_phase(Phase::Compaction) {
            compaction::check(cluster, violations).await;
        }
        if stripes::losses::check(cluster, plan, violations).await {
            self.verify_files().await;
        }
        self.figures.records = logs::check(&self.cluster, &self.ledger, &self.violations).await;
        identical::check(&self.cluster, &self.violations);
    }

    /// Checks the masters' logs and the catalog's accounting.
    pub(super) async fn check_converged_metadata(&self) {
        let Execution { cluster, plan, violations, .. } = self;
        self.check_master_logs().await;
        if self.has_one_master() && self.begin_phase(Phase::EndMarker) {
            end_marker::check(cluster, violations).await;
        }
        once::check(cluster, violations);
        usage::check(cluster, violations);
        if plan.features().contains(&Feature::Quotas) {
            quotas::check(cluster, violations);
        }
        if self.begin_phase(Phase::Held) {
            let released = self.models.iter().flat_map(|models| models.session.released()).collect();
            held::check(cluster, plan.seed, released, violations).await;
        }
        linearizability::read_all(cluster, &self.shared_names, &self.recorder).await;
    }

    /// Several masters are jointly responsible for the log: if one disk is outdated or truncated, the others
    /// have the rest. Stopping or restarting one also changes the leader, and with it what the others have
    /// received. Some phases therefore need a single master.
    pub(super) fn has_one_master(&self) -> bool {
        self.plan.shape.masters == 1
    }

    pub(super) async fn check_master_logs(&self) {
        if !self.has_one_master() {
            one_log::check(&self.cluster, &self.violations).await;
        }
        log_agreement::check(&self.cluster, &self.violations);
    }

    pub(super) async fn check_linearizability(&mut self) {
        let verdict =
            linearizability::check(&self.cluster, &self.shared_names, &self.recorder, &self.violations).await;
        self.figures.count(verdict);
    }

    /// Reads the files of the users and the mounts, and the append logs.
    pub(super) async fn verify_all_data(&mut self) {
        self.verify_files().await;
        hosts::check(&mut self.hosts, &self.violations).await;
        logs::check(&self.cluster, &self.ledger, &self.violations).await;
    }

    /// Runs the phases after which the cluster does not return to its earlier state.
    pub(super) async fn check_irreversible_phases(&mut self, stop_operator: impl FnOnce()) {
        once::check(&self.cluster, &self.violations);
        if self.begin_phase(Phase::Forbidden) {
            forbidden::check(&self.cluster, &self.violations).await;
        }
        stripes::shrinking::check(&self.cluster, &self.plan, &self.violations).await;
        if self.begin_phase(Phase::SplitBrain) && !self.violations.any() {
            nemesis::split_brain::run(&self.cluster, self.plan.seed, &self.violations).await;
            self.verify_all_data().await;
            identical::check(&self.cluster, &self.violations);
            halts::check(&self.cluster, &self.violations);
        }
        if self.begin_phase(Phase::ExcessDamage) {
            // That phase has its own operator, who accepts a loss only after the checker has seen it
            // reported.
            stop_operator();
            excess_damage::check(&self.cluster, &self.violations).await;
        }
        if self.begin_phase(Phase::LostStandby) && !self.violations.any() {
            let steps = self.plan.users.last().into_iter().flatten();
            let attempts = steps.filter_map(|step| Some(step.operation.attempt()?.into_owned())).collect();
            if let Some(models) = self.models.last_mut() {
                lost_standby::check(&self.cluster, &mut models.session, attempts, &self.violations).await;
            }
        }
    }
}
