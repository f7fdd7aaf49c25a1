//! Executes one plan: runs the workload with faults, heals the cluster, waits for convergence, and runs the
//! final checks.

mod converged;
mod full_restart;
mod memory;
mod report;
mod users;
mod workloads;

use cairn_core::master::levels;
use cairn_core::time::Span;
use runtime_sim::{TraceMode, World};

pub use self::report::{Figures, Report};
use self::users::Models;
use crate::checker::progress::{self, Progress};
use crate::checker::{
    self, bounds, committed, early_deletion, halts, known_damage, namespace, once, recovery_check, survivors,
    unwitnessed,
};
use crate::cluster::{self, Cluster, Exemptions, Injected, masters, operator};
use crate::coverage::census;
use crate::defects::{Defect, switch};
use crate::nemesis;
use crate::plan::profile::Profile;
use crate::plan::{Phase, Plan};
use crate::violation::{Violation, Violations};
use crate::workload::checker::logs::Ledger;
use crate::workload::linearizability::history::Recorder;
use crate::workload::operation::Operation;
use crate::workload::{file_system, shared};
use crate::workloads::hosts::Hosts;
use crate::workloads::space;

/// A new cluster must be serving within this time.
const STARTUP_TIMEOUT: Span = Span::from_ms(30_000);

pub fn run(plan: &Plan, defect: Option<Defect>, trace: TraceMode) -> Report {
    run_watched(plan, defect, trace, |_| {})
}

/// Runs a plan. `watch` can install observers once the cluster has started.
pub fn run_watched(
    plan: &Plan,
    defect: Option<Defect>,
    trace: TraceMode,
    watch: impl FnOnce(&Cluster) + Send + 'static,
) -> Report {
    memory::retain_between_runs();
    let options = runtime_sim::Options { trace, ..cluster::options(&plan.shape) };
    let mut owned_plan = plan.clone();
    owned_plan.convert_mirror();
    let violations = Violations::default();
    let violations_handle = violations.clone();
    let injected = Injected::default();
    let exemptions = Exemptions::new(&violations);
    let injected_handle = injected.clone();
    let exemptions_handle = exemptions.clone();
    let outcome = runtime_sim::run(plan.seed, options, async move |world| {
        // Each run has its own thread, so the mutant need not be disabled afterwards.
        switch(defect);
        violations_handle
            .clone()
            .none_during(execute_plan(
                world,
                owned_plan,
                violations_handle,
                injected_handle,
                exemptions_handle,
                watch,
            ))
            .await
            .unwrap_or_default()
    });
    let mut all_violations = violations.take();
    let mut figures =
        Figures { inputs: outcome.inputs, simulated_ms: outcome.simulated.as_ms(), ..Figures::default() };
    match outcome.result {
        Ok(run_figures) => {
            figures = Figures { inputs: figures.inputs, simulated_ms: figures.simulated_ms, ..run_figures }
        }
        Err(failure) if failure.limit => {
            all_violations.push(Violation { checker: bounds::NAME.into(), text: failure.message });
        }
        Err(failure) => all_violations.push(Violation { checker: "panic".into(), text: failure.to_string() }),
    }
    Report {
        seed: plan.seed,
        violations: all_violations,
        figures,
        trace_hash: outcome.trace_hash,
        trace: outcome.trace,
        record: outcome.record,
        faults: outcome.faults,
        features: plan.features(),
        injected: injected.confirmed_by(&outcome.faults),
        timeline: injected.timeline(),
        exemptions: exemptions.counts(),
        marks: outcome.marks,
        cpu: outcome.cpu,
    }
}

/// What the phases of a run share: the cluster, and the records of what its users were told.
struct Execution {
    cluster: Cluster,
    plan: Plan,
    violations: Violations,
    figures: Figures,
    progress: Progress,
    ledger: Ledger,
    recorder: Recorder,
    shared_names: Vec<String>,
    /// Filled when the users have finished.
    models: Vec<Models>,
    hosts: Option<Hosts>,
}

async fn execute_plan(
    world: World,
    plan: Plan,
    violations: Violations,
    injected: Injected,
    exemptions: Exemptions,
    watch: impl FnOnce(&Cluster),
) -> Figures {
    if plan.upgrade_ms.is_some() {
        // The level of the oldest release, so that the run covers the transitions to all later levels.
        world.set_max_level(levels::ERASURE_CODING);
    }
    let mut cluster = Cluster::start(&world, &plan.shape).await;
    cluster.injected = injected;
    cluster.exemptions = exemptions;
    watch(&cluster);
    let world_handle = world.clone();
    violations.listen(move |violation| world_handle.trace_violation(&violation.checker, &violation.text));
    census::watch(&cluster);
    checker::watch(&cluster, &violations);
    let purged = early_deletion::watch(&cluster, &violations);
    let known_damage = known_damage::watch(&cluster, &violations);
    let frequency = recovery_check::frequency_factor(&plan);
    recovery_check::watch(&cluster, frequency, known_damage, &violations);
    let unwitnessed = unwitnessed::watch(&cluster, &plan);
    if !cluster.until_ready(STARTUP_TIMEOUT).await {
        violations.add(progress::NAME, format!("not ready after {} s", STARTUP_TIMEOUT.as_ms() / 1000));
        return Figures::default();
    }
    if plan.profile == Profile::Space {
        violations.add_err(early_deletion::NAME, space::run(&cluster, plan.seed).await);
        violations.add_err(checker::stalls::NAME, checker::stalls::check_compaction(&cluster).await);
        once::check(&cluster, &violations);
        return Figures { done: 1, ..Figures::default() };
    }

    let mut run = Execution::new(cluster, plan, violations);
    let (users, background) = run.start_workloads(&purged).await;
    run.inject_faults().await;
    let stopped_nodes = run.heal();
    if unwitnessed.has_forked() {
        return run.end_with_forked_history().await;
    }
    masters::readd_abandoned_masters(&run.cluster).await;
    let log_recovery = world
        .spawn(operator::recover_stuck_logs(run.cluster.clone(), stopped_nodes.clone().unwrap_or_default()));
    let deadline_ms = run.plan.shape.client.operation_deadline_ms;
    let watchdog =
        world.spawn(run.progress.clone().watchdog(world.clone(), deadline_ms, run.violations.clone()));
    run.await_users(users).await;
    if run.plan.may_fork_history() {
        return run.end_with_forked_history().await;
    }
    run.progress.finish();
    // The watchdog only observes, and has already reported its findings as violations.
    let _ = watchdog.await;
    operator::restore_write_quorum(&run.cluster).await;
    if let Some(stopped_nodes) = stopped_nodes {
        run.check_survivors(&stopped_nodes).await;
    }
    let snapshots = run.finish_workloads(background).await;
    run.check_converged_data(&snapshots).await;
    run.check_converged_metadata().await;
    if !run.violations.any() {
        if run.plan.has_full_restart() {
            run.check_full_restart().await;
        } else {
            run.check_linearizability().await;
        }
    }
    run.check_irreversible_phases(|| log_recovery.abort()).await;
    run.figures
}

impl Execution {
    fn new(cluster: Cluster, plan: Plan, violations: Violations) -> Execution {
        Execution {
            shared_names: shared::names(plan.users.iter().flatten()),
            cluster,
            plan,
            violations,
            figures: Figures::default(),
            progress: Progress::default(),
            ledger: Ledger::default(),
            recorder: Recorder::default(),
            models: Vec::new(),
            hosts: None,
        }
    }

    /// Returns whether the plan has this phase, and announces it in the trace.
    fn begin_phase(&self, phase: Phase) -> bool {
        let has_phase = self.plan.has_phase(phase);
        if has_phase && !self.violations.any() {
            self.cluster.announce(format!("phase {phase:?} begins"));
        }
        has_phase
    }

    async fn inject_faults(&mut self) {
        let inputs_before = self.cluster.world.inputs();
        nemesis::chaos(&self.cluster, &self.plan.injections, self.plan.chaos_ms).await;
        self.figures.fault_ms = self.plan.chaos_ms;
        self.figures.fault_inputs = self.cluster.world.inputs() - inputs_before;
        halts::check(&self.cluster, &self.violations);
    }

    /// Ends all faults. Returns the nodes that stay stopped, if the plan has the survivors phase.
    fn heal(&self) -> Option<Vec<String>> {
        let stopped_nodes =
            self.begin_phase(Phase::Survivors).then(|| survivors::stop_minority(&self.cluster, &self.plan));
        nemesis::heal(&self.cluster);
        self.cluster.announce("all faults are healed".into());
        stopped_nodes
    }

    async fn end_with_forked_history(self) -> Figures {
        committed::await_settled(&self.cluster, &self.violations).await;
        self.figures
    }

    async fn check_survivors(&self, stopped_nodes: &[String]) {
        let files = self.models.iter().flat_map(|models| models.home.certain_files());
        let logs = self.ledger.paths().into_iter().filter(|path| !self.ledger.is_blank(path));
        let reads = files
            .map(|(path, _)| Operation::Get { path })
            .chain(logs.map(|path| Operation::ReadLog { path }));
        survivors::check(&self.cluster, stopped_nodes, reads.collect(), &self.violations).await;
    }

    /// Reads all files and compares them with the models.
    async fn verify_files(&mut self) {
        let Some(client) = self.cluster.clients.first() else { return };
        for (user, models) in self.models.iter_mut().enumerate() {
            namespace::check(client, user, &mut models.home, &self.violations).await;
            self.violations.add_err(file_system::NAME, models.session.settle().await);
        }
    }
}
