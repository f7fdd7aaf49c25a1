//! Starts the users and the other workloads of a plan, and collects their results.

use std::pin::Pin;

use cairn_core::master::levels;
use cairn_core::message::MasterRequest;
use cairn_core::time::Span;

use super::users::{Models, UserContext, user};
use super::{Execution, Figures};
use crate::checker::early_deletion::PurgedPaths;
use crate::checker::snapshots::{self, Snapshots};
use crate::checker::{bounds, locks, logs, progress, shared_file, stale_reads};
use crate::cluster::user::Account;
use crate::cluster::{Cluster, operator};
use crate::nemesis;
use crate::plan::{Fault, Injection};
use crate::violation::Violations;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{PARTS, master, perform};
use crate::workload::shared;
use crate::workloads::file_system::SimEnvironment;
use crate::workloads::hosts::{self, Hosts};
use crate::workloads::writers;

/// The attempts of the file system's model continue for this long after fault injection ends.
const ATTEMPTS_OVERTIME: Span = Span::from_ms(3_000);

/// The result of a task that is already running.
type Pending<T> = Pin<Box<dyn Future<Output = T>>>;

/// A user's models and figures, or why its task ended without them.
pub(super) type RunningUser = Pending<Result<(Models, Figures), String>>;

/// The workloads beside the users.
pub(super) struct Background {
    followers: logs::Followers,
    snapshots: Pending<Snapshots>,
    lock_programs: locks::Programs,
    hosts: Pending<Option<Hosts>>,
    /// Waits for the host of concurrent writers, and checks its files.
    writers: Pending<()>,
    compactions: Pending<()>,
    tasks: Vec<Pending<()>>,
}

impl Execution {
    pub(super) async fn start_workloads(&self, purged: &PurgedPaths) -> (Vec<RunningUser>, Background) {
        let Execution { cluster, plan, violations, .. } = self;
        if plan.ordinary_users {
            make_common_directories(cluster, violations).await;
        }
        if plan.users.iter().flatten().any(|step| shared::is_shared(&step.operation)) {
            make_shared_directory(cluster, violations).await;
        }
        let users = (0..plan.users.len()).map(|number| self.start_user(number, purged)).collect();
        let background = Background {
            followers: logs::start_followers(cluster, plan, &self.ledger),
            snapshots: Box::pin(snapshots::start_snapshots(
                cluster,
                plan,
                &self.shared_names,
                &self.recorder,
            )),
            lock_programs: locks::start_programs(cluster, plan, violations),
            hosts: Box::pin(hosts::start_workload(cluster, plan, violations)),
            writers: {
                let host = writers::start_workload(cluster, plan, violations);
                Box::pin(async { writers::check(host.await).await })
            },
            compactions: Box::pin(nemesis::compactor::start_compactions(cluster, plan)),
            tasks: plan
                .injections
                .iter()
                .filter_map(|injection| start_task(cluster, injection, violations))
                .collect(),
        };
        if let Some(upgrade_ms) = plan.upgrade_ms {
            let world = cluster.world.clone();
            cluster.world.spawn(async move {
                world.sleep(Span::from_ms(upgrade_ms)).await;
                world.set_max_level(levels::LATEST);
            });
        }
        (users, background)
    }

    fn start_user(&self, number: usize, purged: &PurgedPaths) -> RunningUser {
        let Execution { cluster, plan, .. } = self;
        let world = &cluster.world;
        let account = Account::of(plan, number, cluster.clients[number % cluster.clients.len()].clone());
        let context = UserContext {
            user: number,
            recorder: self.recorder.clone(),
            progress: self.progress.clone(),
            ledger: self.ledger.clone(),
            violations: self.violations.clone(),
            keeps_trash: plan.keeps_trash(),
            purged: purged.clone(),
            environment: SimEnvironment::new(cluster, plan, number, purged).into(),
            quiescent_from: world.now() + Span::from_ms(plan.chaos_ms) + ATTEMPTS_OVERTIME,
        };
        let task = world.spawn(user(world.clone(), account, plan.users[number].clone(), context));
        Box::pin(async { task.await.map_err(|error| error.to_string()) })
    }

    pub(super) async fn await_users(&mut self, users: Vec<RunningUser>) {
        for user in users {
            match user.await {
                Ok((models, figures)) => {
                    self.figures.done += figures.done;
                    self.figures.refused += figures.refused;
                    self.figures.failed += figures.failed;
                    self.figures.unknown += figures.unknown;
                    self.models.push(models);
                }
                Err(error) => self.violations.add(progress::NAME, format!("a user's task ended: {error}")),
            }
        }
    }

    /// Waits for the other workloads and checks their results. Returns the snapshots that were taken.
    pub(super) async fn finish_workloads(&mut self, background: Background) -> Snapshots {
        for models in &mut self.models {
            models.finish().await;
        }
        let Execution { cluster, violations, .. } = &*self;
        for task in background.tasks {
            task.await;
        }
        background.compactions.await;
        let snapshots = background.snapshots.await;
        locks::check(cluster, background.lock_programs, violations).await;
        background.writers.await;
        let mut hosts = background.hosts.await;
        let entries_seen = hosts::entries_seen(hosts.as_ref());
        hosts::check(&mut hosts, violations).await;
        logs::check_followers(cluster, background.followers, &self.ledger, violations).await;
        bounds::check_clients(cluster, violations);
        // A user that abandoned a half-written file left its client running, which correctly keeps the upload
        // alive.
        for client in &cluster.clients {
            cluster.world.kill_and_restart(client.name());
        }
        self.figures.done += entries_seen;
        self.hosts = hosts;
        snapshots
    }
}

/// Starts the workload that a scheduled action stands for, if that workload checks its own results.
fn start_task(cluster: &Cluster, injection: &Injection, violations: &Violations) -> Option<Pending<()>> {
    let world = &cluster.world;
    let cluster = cluster.clone();
    let violations = violations.clone();
    let until = world.now() + Span::from_ms(injection.at_ms + injection.for_ms);
    let task = match injection.fault {
        Fault::StaleReads => world.spawn(stale_reads::run(cluster, until, violations)),
        Fault::Reclaim => world.spawn(operator::reclaim_space(cluster, until)),
        Fault::SharedFile => world.spawn(shared_file::run(cluster, until, violations)),
        _ => return None,
    };
    // A panic has already ended the run.
    Some(Box::pin(async { drop(task.await) }))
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
