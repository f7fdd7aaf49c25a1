//! Executes one plan: runs the workload with faults, heals the cluster, waits for convergence, and runs the
//! final checks.

mod report;
mod users;

use cairn_core::master::levels;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::{TraceMode, World};

pub use self::report::{Figures, Report};
use self::users::{Models, UserContext, user};
use crate::checker::progress::{self, Progress};
use crate::checker::{
    self, bounds, classes, committed, compaction, convergence, drain, early_deletion, end_marker,
    excess_damage, forbidden, full, half_freed, halts, held, identical, known_damage, linearizability, locks,
    log_agreement, logs, namespace, older_log, once, one_log, permissions, quotas, recovery_check,
    shared_file, slow_server, slow_writer, snapshots, stale_reads, stripes, survivors, trash, unwitnessed,
    usage,
};
use crate::cluster::{self, Cluster, Exemption, Exemptions};
use crate::defects::{Defect, switch};
use crate::nemesis::{Fault, Injected};
use crate::plan::{Feature, Injection, Phase, Plan};
use crate::profile::Profile;
use crate::user::Account;
use crate::violation::{Violation, Violations};
use crate::workload::checker::logs::Ledger;
use crate::workload::linearizability::history::Recorder;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{PARTS, master, perform};
use crate::workload::{access, posix, shared};
use crate::{census, hosts, masters, memory, mirroring, nemesis, operator, space, writers};

/// A new cluster must be serving within this time.
const STARTUP_TIMEOUT: Span = Span::from_ms(30_000);

/// The POSIX workload continues for this long after fault injection ends.
const POSIX_WORKLOAD_OVERTIME: Span = Span::from_ms(2_000);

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
    let owned_plan = plan.clone();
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
        cpu: outcome.cpu,
    }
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
    if plan.ordinary_users {
        make_common_directories(&cluster, &violations).await;
    }
    let shared_names = shared::names(plan.users.iter().flatten());
    if plan.users.iter().flatten().any(|step| shared::is_shared(&step.operation)) {
        make_shared_directory(&cluster, &violations).await;
    }
    let (recorder, progress, ledger) = (Recorder::default(), Progress::default(), Ledger::default());
    let users: Vec<_> = plan
        .users
        .iter()
        .enumerate()
        .map(|(i, steps)| {
            let account = Account::of(&plan, i, cluster.clients[i % cluster.clients.len()].clone());
            let context = UserContext {
                user: i,
                recorder: recorder.clone(),
                progress: progress.clone(),
                ledger: ledger.clone(),
                violations: violations.clone(),
                keeps_trash: plan.keeps_trash(),
                purged: purged.clone(),
                storage: plan.shape.storages[i % plan.shape.storages.len()],
                quiescent_from: world.now() + Span::from_ms(plan.chaos_ms) + POSIX_WORKLOAD_OVERTIME,
            };
            world.spawn(user(world.clone(), account, steps.clone(), context))
        })
        .collect();
    let followers = logs::start_followers(&cluster, &plan, &ledger);
    let snapshots_taken = snapshots::start_snapshots(&cluster, &plan, &shared_names, &recorder);
    let lock_programs = locks::start_programs(&cluster, &plan, &violations);
    let hosts = hosts::start_workload(&cluster, &plan, &violations);
    let writer_host = writers::start_workload(&cluster, &plan, &violations);
    let compactions = nemesis::compactor::start_compactions(&cluster, &plan);
    let tasks: Vec<_> =
        plan.injections.iter().filter_map(|injection| start_task(&cluster, injection, &violations)).collect();
    if let Some(upgrade_ms) = plan.upgrade_ms {
        let world_handle = world.clone();
        world.spawn(async move {
            world_handle.sleep(Span::from_ms(upgrade_ms)).await;
            world_handle.set_max_level(levels::LATEST);
        });
    }
    let inputs_before = world.inputs();
    nemesis::chaos(&cluster, &plan.injections, plan.chaos_ms).await;
    let mut figures = Figures {
        fault_ms: plan.chaos_ms,
        fault_inputs: world.inputs() - inputs_before,
        ..Figures::default()
    };
    halts::check(&cluster, &violations);
    let begin_phase = |phase| {
        let has_phase = plan.has_phase(phase);
        if has_phase && !violations.any() {
            cluster.announce(format!("phase {phase:?}"));
        }
        has_phase
    };
    let stopped_nodes = begin_phase(Phase::Survivors).then(|| survivors::stop_minority(&cluster, &plan));
    nemesis::heal(&cluster);
    cluster.announce("healed".into());
    if unwitnessed.has_forked() {
        committed::await_settled(&cluster, &violations).await;
        return figures;
    }
    masters::readd_abandoned_masters(&cluster).await;
    let log_recovery =
        world.spawn(operator::recover_stuck_logs(cluster.clone(), stopped_nodes.clone().unwrap_or_default()));
    let watchdog = world.spawn(progress.clone().watchdog(
        world.clone(),
        plan.shape.client.operation_deadline_ms,
        violations.clone(),
    ));
    let mut all_models = Vec::new();
    for user in users {
        match user.await {
            Ok((models, user_figures)) => {
                figures.done += user_figures.done;
                figures.refused += user_figures.refused;
                figures.failed += user_figures.failed;
                figures.unknown += user_figures.unknown;
                all_models.push(models);
            }
            Err(error) => violations.add(progress::NAME, format!("a user's task ended: {error}")),
        }
    }
    if plan.may_fork_history() {
        committed::await_settled(&cluster, &violations).await;
        return figures;
    }
    progress.finish();
    // The watchdog only observes, and has already reported its findings as violations.
    let _ = watchdog.await;
    operator::restore_write_quorum(&cluster).await;
    if let Some(stopped_nodes) = stopped_nodes {
        let files = all_models.iter().flat_map(|(model, ..)| model.certain_files());
        let logs = ledger.paths().into_iter().filter(|path| !ledger.is_blank(path));
        let reads = files
            .map(|(path, _)| Operation::Get { path })
            .chain(logs.map(|path| Operation::ReadLog { path }));
        survivors::check(&cluster, &stopped_nodes, reads.collect(), &violations).await;
    }
    for task in tasks {
        task.await;
    }
    compactions.await;
    let snapshots_taken = snapshots_taken.await;
    locks::check(&cluster, lock_programs, &violations).await;
    writers::check(writer_host.await).await;
    let mut hosts = hosts.await;
    figures.done += hosts::entries_seen(hosts.as_ref());
    hosts::check(&mut hosts, &violations).await;
    logs::check_followers(&cluster, followers, &ledger, &violations).await;
    bounds::check_clients(&cluster, &violations);
    // A user that abandoned a half-written file left its client running, which correctly keeps the upload
    // alive.
    for client in &cluster.clients {
        world.kill_and_restart(client.name());
    }
    convergence::check_after_writes(&cluster, &plan, &violations).await;
    verify_files(&cluster, &mut all_models, &violations).await;
    if plan.small && plan.shape.members.is_some() {
        // The few operations of a small plan give an intruder little to work with before these reads.
        cluster
            .server_names()
            .iter()
            .filter(|server| world.is_up(server))
            .for_each(|server| _ = world.intrude(server));
    }
    // In half of the runs the users' snapshots are retained, and are read again after the full outage.
    let drops_all_snapshots = plan.seed.is_multiple_of(2);
    if drops_all_snapshots {
        drop_snapshots(&cluster, &mut all_models, &violations).await;
    }
    snapshots::check(&cluster, &plan, &snapshots_taken, drops_all_snapshots, &violations).await;
    if cluster.master(|master| master.catalog().has_classes()) == Some(true) {
        classes::link_into_fewer_replicas(&cluster).await;
        // Data that was in those snapshots follows its storage class only now.
        convergence::check_after_writes(&cluster, &plan, &violations).await;
    }
    if begin_phase(Phase::Compaction) {
        compaction::check(&cluster, &violations).await;
    }
    if stripes::losses::check(&cluster, &plan, &violations).await {
        verify_files(&cluster, &mut all_models, &violations).await;
    }
    figures.records = logs::check(&cluster, &ledger, &violations).await;
    identical::check(&cluster, &violations);
    // Several masters are jointly responsible for the log: if one disk is outdated or truncated, the others
    // have the rest. Stopping or restarting one also changes the leader, and with it what the others have
    // received.
    let has_one_master = plan.shape.masters == 1;
    if !has_one_master {
        one_log::check(&cluster, &violations).await;
    }
    log_agreement::check(&cluster, &violations);
    if has_one_master && begin_phase(Phase::EndMarker) {
        end_marker::check(&cluster, &violations).await;
    }
    once::check(&cluster, &violations);
    usage::check(&cluster, &violations);
    if plan.features().contains(&Feature::Quotas) {
        quotas::check(&cluster, &violations);
    }
    if begin_phase(Phase::Held) {
        let released = all_models.iter().flat_map(|(_, editor, _)| editor.released()).copied().collect();
        held::check(&cluster, plan.seed, released, &violations).await;
    }
    linearizability::read_all(&cluster, &shared_names, &recorder).await;
    if plan.has_full_restart() && !violations.any() {
        // Everything acknowledged must also survive a simultaneous outage of all nodes.
        let unprivileged = cluster.start_unprivileged_client(permissions::unprivileged());
        let rng = &mut Rng::stream(plan.seed, permissions::NAME);
        let has_acls = plan.features().contains(&Feature::Acls);
        let (mut guarded, mut trashed) = (None, None);
        if begin_phase(Phase::Permissions) {
            guarded = permissions::prepare(
                &cluster.clients[0],
                &unprivileged,
                rng,
                plan.keeps_trash(),
                has_acls,
                &violations,
            )
            .await;
        }
        if begin_phase(Phase::SlowWriter) {
            slow_writer::check(&cluster, plan.seed, &violations).await;
        }
        slow_server::check(&cluster, &plan, &violations).await;
        if begin_phase(Phase::Full) {
            full::check(&cluster, plan.seed, &violations).await;
        }
        if begin_phase(Phase::Trash) {
            half_freed::watch(&cluster, &violations).await;
            trashed = trash::prepare(&cluster, &violations).await;
        }
        let backup = if has_one_master && begin_phase(Phase::OlderLog) {
            older_log::prepare(&cluster, plan.seed)
        } else {
            None
        };
        cluster.announce("full restart".into());
        let only_kills = cluster.exempts(Exemption::PowerCut, plan.shape.is_relaxed());
        if !restart_whole_cluster(&cluster, only_kills).await {
            violations.add(progress::NAME, "the cluster is not ready again after a full outage");
        }
        let restarted_at = cluster.world.now();
        halts::check(&cluster, &violations);
        verify_files(&cluster, &mut all_models, &violations).await;
        hosts::check(&mut hosts, &violations).await;
        logs::check(&cluster, &ledger, &violations).await;
        if let Some(guarded) = guarded {
            permissions::check(&cluster.clients[0], &unprivileged, &guarded, &violations).await;
        }
        if let Some(trashed) = trashed {
            trash::check(&cluster, &unprivileged, &trashed, restarted_at, &violations).await;
        }
        if !has_one_master {
            one_log::check(&cluster, &violations).await;
        }
        log_agreement::check(&cluster, &violations);
        figures.count(linearizability::check(&cluster, &shared_names, &recorder, &violations).await);
        if has_one_master && begin_phase(Phase::Drain) && drain::check(&cluster, plan.seed, &violations).await
        {
            verify_files(&cluster, &mut all_models, &violations).await;
        } else if let Some(backup) = backup {
            older_log::check(&cluster, &backup, STARTUP_TIMEOUT, &violations).await;
            verify_files(&cluster, &mut all_models, &violations).await;
        }
    } else if !violations.any() {
        figures.count(linearizability::check(&cluster, &shared_names, &recorder, &violations).await);
    }
    once::check(&cluster, &violations);
    if begin_phase(Phase::Forbidden) {
        forbidden::check(&cluster, &violations).await;
    }
    // These come last, because the cluster does not return to its earlier state.
    stripes::shrinking::check(&cluster, &plan, &violations).await;
    if begin_phase(Phase::SplitBrain) && !violations.any() {
        nemesis::split_brain::run(&cluster, plan.seed, &violations).await;
        verify_files(&cluster, &mut all_models, &violations).await;
        hosts::check(&mut hosts, &violations).await;
        logs::check(&cluster, &ledger, &violations).await;
        identical::check(&cluster, &violations);
        halts::check(&cluster, &violations);
    }
    if begin_phase(Phase::ExcessDamage) {
        // That phase has its own operator, who accepts a loss only after the checker has seen it reported.
        log_recovery.abort();
        excess_damage::check(&cluster, &violations).await;
    }
    figures
}

/// Starts the workload that a scheduled action stands for, if that workload checks its own results.
fn start_task(
    cluster: &Cluster,
    injection: &Injection,
    violations: &Violations,
) -> Option<impl Future<Output = ()> + use<>> {
    let world = &cluster.world;
    let cluster = cluster.clone();
    let violations = violations.clone();
    let until = world.now() + Span::from_ms(injection.at_ms + injection.for_ms);
    let task = match injection.fault {
        Fault::StaleReads => world.spawn(stale_reads::run(cluster, until, violations)),
        Fault::Reclaim => world.spawn(operator::reclaim_space(cluster, until)),
        Fault::SharedFile => world.spawn(shared_file::run(cluster, until, violations)),
        Fault::Mirror => world.spawn(mirroring::run(cluster, until, violations)),
        _ => return None,
    };
    // A panic has already ended the run.
    Some(async { drop(task.await) })
}

/// Creates the directories in which several ordinary users create files.
async fn make_common_directories(cluster: &Cluster, violations: &Violations) {
    for path in [shared::ROOT, PARTS] {
        let mkdir = MasterRequest::Mkdir { path: path.to_owned(), parents: true, mode: 0o777 };
        if let Err(error) = master(&cluster.clients[0], mkdir).await {
            violations.add(progress::NAME, format!("cannot create {path}: {error}"));
        }
    }
}

/// Creates the shared directory before any fault is injected.
async fn make_shared_directory(cluster: &Cluster, violations: &Violations) {
    let Some(client) = cluster.clients.first() else { return };
    let outcome = perform(client, &Operation::Mkdir { path: shared::ROOT.to_owned(), parents: true }).await;
    if outcome != Outcome::Done {
        violations.add(progress::NAME, format!("cannot create {}: {}", shared::ROOT, outcome.brief()));
    }
}

/// Reads all files and compares them with the models.
async fn verify_files(cluster: &Cluster, all_models: &mut [Models], violations: &Violations) {
    let Some(client) = cluster.clients.first() else { return };
    for (user, (model, editor, team)) in all_models.iter_mut().enumerate() {
        namespace::check(client, user, model, violations).await;
        violations.add_err(posix::NAME, editor.settle(client).await);
        violations.add_err(access::NAME, team.settle(client).await);
    }
}

/// Deletes every user's snapshots.
async fn drop_snapshots(cluster: &Cluster, all_models: &mut [Models], violations: &Violations) {
    let Some(client) = cluster.clients.first() else { return };
    for (_, editor, team) in all_models {
        team.forget_snapshot();
        violations.add_err(posix::NAME, editor.drop_snapshots(client).await);
    }
}

/// Cuts the power of all masters and chunkservers at once or, with `only_kills` (relaxed durability), only kills
/// their processes. Returns whether the cluster is ready again in time.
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
