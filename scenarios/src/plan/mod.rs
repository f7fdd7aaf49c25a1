//! A plan describes a run: the cluster, the users' operations and the faults. It is generated up front from
//! independent random streams, so that removing one step changes no other.

mod classes;
mod cold;
mod cue;
mod encryption;
mod fault;
mod features;
mod file;
mod file_system;
mod hosts;
mod incidents;
mod limits;
mod locks;
pub mod profile;
mod regressions;
mod security;
pub mod shape;
mod sharing;
mod small;
mod snapshots;
mod space;
mod summary;
mod target;
mod upgrade;
mod validity;
mod volume;
mod weights;

pub use self::regressions::FINAL_PLAN_WORLDS;
pub use cue::Cue;
pub use fault::Fault;
pub use features::{Feature, Phase};
pub use file::{PlanError, PlanFile, VERSION};
pub use target::Target;

use std::collections::BTreeSet;

use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

use self::incidents::Incident;
use self::weights::Choices;
use crate::plan::profile::{Profile, suit_old_disks};
use crate::plan::shape::{ServerShape, Shape, min_window};
use crate::workload::appending;
use crate::workload::content::Content;
use crate::workload::generate::{Lengths, Step, WorkloadParams, home, steps_with};
use crate::workload::mix::Mix;
use crate::workload::operation::{Operation, Storage};
use crate::workload::shared::{self, Sharing};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed that generated the plan. It also determines the simulated world's own randomness.
    pub seed: u64,
    pub profile: Profile,
    pub shape: Shape,
    /// Each user's steps: first the users of home directories, then the users of the shared directory, and
    /// last those of the file system's model and of quotas.
    pub users: Vec<Vec<Step>>,
    /// The faults, ordered by time.
    #[serde(rename = "strikes")]
    pub injections: Vec<Injection>,
    /// The duration of fault injection, in milliseconds.
    pub chaos_ms: u64,
    /// Whether the users act as ordinary users instead of root.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ordinary_users: bool,
    /// The optional phases at the end of the run. If absent, the profiles `cold` and `slow` run their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phases: Option<BTreeSet<Phase>>,
    /// If present, the log begins at the previous feature level. Masters that start later than this many
    /// milliseconds into the workload raise it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_ms: Option<u64>,
    /// Whether the mounts make few calls, and the run has only the listed phases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub small: bool,
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Injection {
    /// Milliseconds after the start of the workload.
    pub at_ms: u64,
    /// A cue to wait for from then on. The fault is skipped if the cue does not occur within its timeout of
    /// one to eight seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cue: Option<Moment>,
    /// How long it lasts, in milliseconds.
    pub for_ms: u64,
    pub fault: Fault,
}

/// The trigger of a fault: a cue and a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Moment {
    /// The message to wait for.
    pub what: Cue,
    /// Only at this chunkserver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<usize>,
    /// The delay from the cue to the fault, in microseconds.
    pub after_us: u64,
}

impl Injection {
    /// Returns whether the fault hits the master at which its cue occurs.
    pub(crate) fn hits_cued_master(&self) -> bool {
        *self.fault.target() == Target::Cued && self.cue.is_some_and(|moment| moment.what.is_for_masters())
    }

    /// Returns the latest time at which the fault can end, in milliseconds after the start of the workload.
    fn ends_ms(&self) -> u64 {
        self.at_ms + self.for_ms + self.cue.map_or(0, |moment| moment.what.timeout().as_ms()) + 1
    }
}

impl Moment {
    /// Returns a trigger that fires `after_us` after `what` arrives at chunkserver `index`.
    pub(crate) fn at(index: usize, what: Cue, after_us: u64) -> Moment {
        Moment { what, at: Some(index), after_us }
    }
}

/// The duration of fault injection in a full run, in simulated milliseconds.
const CHAOS_MS: u64 = 40_000;

/// Time for the masters to recover on their own after restarting on outdated disks.
const AFTER_OLD_DISKS_MS: u64 = 12_000;

/// Maximum number of chunks per file, so that tiny chunks do not make runs long.
const MAX_CHUNKS_PER_FILE: u64 = 24;

/// A scrub rate, in bytes per second, that is too low to complete a pass within a run.
const IDLE_SCRUBBER: u64 = 64;
/// A rate at which a pass lasts long enough for restarts to interrupt it.
const SLOW_SCRUBBER: u64 = 2 << 20;

pub(crate) fn keeps_trash(shape: &Shape) -> bool {
    shape.master.undelete_ms > CHAOS_MS * 10
}

/// Returns the server whose data these faults destroy. No second server may lose any.
pub(crate) fn victim(shape: &Shape, injections: &[Injection]) -> Option<usize> {
    injections.iter().find_map(|injection| match injection.fault.target() {
        Target::Server(index) if injection.fault.loses_data(shape.is_relaxed()) => Some(*index),
        _ => None,
    })
}

/// Inserts a fault in time order, after others with the same time.
fn insert(injections: &mut Vec<Injection>, injection: Injection) {
    let index = injections.partition_point(|other| other.at_ms <= injection.at_ms);
    injections.insert(index, injection);
}

/// Without corruption the scrubber is not needed. Slowing it down forces other mechanisms to find missing
/// replicas.
fn idle_scrubber_sometimes(seed: u64, shape: &mut Shape, injections: &[Injection]) {
    let rots =
        shape.is_relaxed() || injections.iter().any(|injection| injection.fault.may_corrupt_silently());
    let mut rng = Rng::stream(seed, "scrubber");
    if !rots && rng.chance(1, 2) {
        shape.chunkserver.scrub_bytes_per_second = IDLE_SCRUBBER;
    } else if !rots && rng.chance(1, 2) {
        shape.chunkserver.scrub_bytes_per_second = SLOW_SCRUBBER;
    }
}

fn file_bytes(shape: &Shape, drawn: u32) -> u32 {
    let chunk = shape.storages.iter().map(|storage| storage.chunk_bytes).min().unwrap_or(u64::MAX);
    drawn.min((chunk * MAX_CHUNKS_PER_FILE).min(u64::from(u32::MAX)) as u32)
}

fn draw_shape(seed: u64, choices: &Choices) -> Shape {
    let mut shape = Shape {
        masters: choices.masters,
        limits: limits::draw(seed),
        mix: Mix::draw(seed),
        ..Shape::draw(&mut Rng::stream(seed, "shape"))
    };
    if choices.has(Feature::ErasureCoding) {
        cold::widen(&mut Rng::stream(seed, "servers"), &mut shape);
    }
    if choices.loses_two_servers() {
        cold::tolerate_two_losses(&mut shape);
    }
    if choices.incidents.contains(&Incident::ServerLoss) {
        incidents::add_spare_server(&mut shape);
    }
    shape.client_hosts = shape::ClientHost::draw(seed, shape.servers.len());
    if !choices.is_bulky && Rng::stream(seed, "reports").chance(3, 4) {
        shape.master.block_report_ms *= 3;
    }
    if !choices.is_bulky && Rng::stream(seed, "read limit").chance(2, 3) {
        // Below this limit, rejected reads and their retries can outnumber all other messages.
        shape.chunkserver.reads_per_connection = shape.chunkserver.reads_per_connection.max(16);
    }
    shape
}

/// Generates the users of home directories, of the shared directory and of append logs.
fn draw_users(seed: u64, choices: &Choices, shape: &Shape) -> Vec<Vec<Step>> {
    let stream = |name: &str| Rng::stream(seed, name);
    let scaled = |operations: u32| operations * choices.length_percent() as u32 / 100;
    let mut rng = stream("habits");
    let workload_params = WorkloadParams {
        operations: scaled(80 + rng.below(40) as u32),
        pause_ms: 100 + rng.below(350),
        file_bytes: file_bytes(shape, (256 << 10) + rng.below(768 << 10) as u32),
        storages: shape.storages.clone(),
        piece: shape.client.frame_bytes * 2,
        restores: keeps_trash(shape),
        mix: shape.mix,
    };
    let lengths = if choices.is_bulky { Lengths::OftenLarge } else { Lengths::RarelyLarge };
    let mut users: Vec<Vec<Step>> = (0..shape.users)
        .map(|user| {
            steps_with(&mut stream(&format!("user{user}")), &workload_params, lengths, user, shape.users)
        })
        .collect();
    let mut rng = stream("sharing");
    let mut sharing = Sharing::draw(&mut rng, shape.master.chunk_bytes);
    sharing.operations = scaled(sharing.operations);
    users.extend((0..2 + rng.below(3) as usize).map(|sharer| {
        let rng = &mut stream(&format!("sharer{sharer}"));
        shared::steps(rng, &sharing, &workload_params, shape.users + sharer)
    }));
    let writers = if choices.has(Feature::AppendLogs) { 1 + stream("logs").below(3) as usize } else { 0 };
    let append_habits = WorkloadParams { operations: workload_params.operations / 2, ..workload_params };
    users.extend(
        (0..writers)
            .map(|writer| appending::steps(&mut stream(&format!("writer{writer}")), &append_habits, writer)),
    );
    if !choices.is_bulky {
        volume::shorten_records(&mut stream("records"), &mut users);
    }
    users
}

impl Plan {
    /// The plan of `seed`.
    pub fn draw(seed: u64, profile: Profile) -> Plan {
        match profile {
            Profile::Small => return small::draw(seed),
            Profile::Regressions => return regressions::draw(seed),
            Profile::Space => return space::draw_scenario(seed),
            _ => {}
        }
        let stream = |name: &str| Rng::stream(seed, name);
        if profile == Profile::All && stream("outdated disks").chance(1, 32) {
            // Such a scenario tolerates no other faults of the masters, so it gets a run of its own.
            return Plan::draw(seed, Profile::OldDisks);
        }
        let choices = Choices::draw(seed, profile);
        let mut shape = draw_shape(seed, &choices);
        let mut users = draw_users(seed, &choices, &shape);
        let mut chaos_ms = match profile {
            // These cost little, and need time for delegations to expire or for disk copies to age.
            Profile::Hosts | Profile::OldDisks => CHAOS_MS,
            _ => CHAOS_MS * choices.length_percent() / 100,
        };
        if profile == Profile::Hosts {
            users.iter_mut().for_each(Vec::clear);
        }
        let is_calm =
            profile == Profile::Calm || hosts::fail_alone(&mut stream("only hosts fail"), profile, &choices);
        let mut injections = Vec::new();
        if !is_calm {
            injections = profile.injections(&mut stream("faults"), &shape, chaos_ms);
            incidents::draw(&mut stream("incidents"), &choices.incidents, &shape, &mut injections, chaos_ms);
        }
        suit_old_disks(&injections, &mut shape, &mut users);
        idle_scrubber_sometimes(seed, &mut shape, &injections);
        if profile == Profile::All && stream("step budget").chance(1, 8) {
            shape.master.step_budget = 1 + stream("tiny step budget").below(8) as u32;
        }
        if [Feature::DefaultMounts, Feature::WriteBackMounts, Feature::Locks]
            .iter()
            .any(|feature| choices.has(*feature))
        {
            // These add clients. The retry of a client that the master has evicted does not get its outcome.
            shape.master.remembered_clients *= 4;
        }
        if [Feature::PosixWorkload, Feature::Acls, Feature::Mirror, Feature::Versioning]
            .iter()
            .any(|feature| choices.has(*feature))
        {
            let attempts = stream("attempts").between(200, 400) * choices.length_percent() / 100;
            let interfaces = file_system::draw_interfaces(seed);
            shape.master.remembered_clients *= 4;
            file_system::draw(seed, &choices, interfaces, (attempts, 2 * chaos_ms), &mut users);
        }
        if choices.has(Feature::Quotas) {
            sharing::draw_quotas(&mut stream("quotas"), &mut users, chaos_ms);
        }
        let shares = users.iter().flatten().any(|step| shared::is_shared(&step.operation));
        if choices.has(Feature::Snapshots) && !shares {
            // Snapshots are read in the shared directory, which exists only if a user works in it.
            let operation = Operation::List { path: shared::ROOT.to_owned() };
            users.push(vec![Step { pause_ms: 0, operation }]);
        }
        let ordinary_users = choices.has(Feature::OrdinaryUsers);
        let phases = Some(choices.phases.clone());
        let mut plan = Plan {
            seed,
            profile,
            shape,
            users,
            injections,
            chaos_ms,
            ordinary_users,
            phases,
            upgrade_ms: None,
            small: false,
        };
        plan.add_features(&choices, is_calm);
        if profile == Profile::OldDisks {
            // The consequences of outdated disks appear soon after the fault.
            chaos_ms = (plan.faults_end_ms() + AFTER_OLD_DISKS_MS).min(CHAOS_MS);
        }
        plan.chaos_ms = plan.faults_end_ms().clamp(chaos_ms, CHAOS_MS);
        plan
    }

    /// Adds the settings and scheduled actions of each chosen feature and, unless `is_calm`, the faults that
    /// are aimed at it.
    fn add_features(&mut self, choices: &Choices, is_calm: bool) {
        let seed = self.seed;
        let chaos_ms = self.chaos_ms;
        let shape = &mut self.shape;
        let injections = &mut self.injections;
        for (feature, name) in Feature::EACH.into_iter().filter(|(feature, _)| choices.has(*feature)) {
            let rng = &mut Rng::stream(seed, name);
            match feature {
                Feature::Secure => {
                    security::draw(rng, shape);
                    if !is_calm {
                        security::draw_intruders(rng, shape, injections, chaos_ms);
                    }
                }
                Feature::ErasureCoding => {
                    cold::draw(rng, shape, injections, chaos_ms);
                    if !is_calm {
                        cold::draw_faults(rng, shape, injections, chaos_ms);
                    }
                }
                Feature::Snapshots => snapshots::draw(rng, injections, chaos_ms),
                Feature::SnapshotSchedules => snapshots::draw_schedules(rng, shape, injections, chaos_ms),
                Feature::Compaction => space::draw_compaction(rng, injections, chaos_ms),
                Feature::NearlyFullDisks => space::draw_nearly_full(rng, injections, chaos_ms),
                Feature::StorageClasses => classes::draw(rng, choices, shape, injections, chaos_ms),
                Feature::Locks => locks::draw(rng, injections, chaos_ms),
                Feature::Upgrade => self.upgrade_ms = Some(upgrade::draw(rng, shape, injections, chaos_ms)),
                // The other features are part of the shape or of the users, or are mount modes.
                _ => {}
            }
        }
        encryption::draw(self, is_calm);
        // Last, because the hosts work until the last fault has ended.
        let ends_ms = if self.small { chaos_ms } else { self.faults_end_ms().clamp(chaos_ms, CHAOS_MS) };
        hosts::draw(&mut Rng::stream(seed, "hosts"), choices, &mut self.injections, ends_ms);
    }

    /// Returns the latest time at which any fault can end.
    fn faults_end_ms(&self) -> u64 {
        self.injections.iter().map(Injection::ends_ms).max().unwrap_or(0)
    }

    /// Returns whether the cluster may legitimately end up without a serving master.
    pub(crate) fn may_fork_history(&self) -> bool {
        self.injections.iter().any(|injection| injection.fault.may_fork_history())
    }

    /// Returns whether deleted files can still be restored at the end of the run.
    pub(crate) fn keeps_trash(&self) -> bool {
        keeps_trash(&self.shape)
    }

    /// Returns a short, fault-free plan with one user and three servers, whose trace is easy to read.
    pub fn tiny(seed: u64) -> Plan {
        let mut shape = Shape::draw(&mut Rng::stream(seed, "shape"));
        idle_scrubber_sometimes(seed, &mut shape, &[]);
        let (users, injections, ordinary_users, phases) = Default::default();
        let mut plan = Plan {
            seed,
            profile: Profile::Calm,
            shape,
            users,
            injections,
            chaos_ms: 2_000,
            ordinary_users,
            phases,
            upgrade_ms: None,
            small: false,
        };
        plan.shape.servers = vec![ServerShape::new(0, 1); 3];
        plan.shape.users = 1;
        plan.shape.clients = 1;
        let storage = Storage { replication: 3, quorum: 2, chunk_bytes: 65_536, relaxed: false };
        plan.shape.storages = vec![storage];
        plan.shape.client.frame_bytes = 32_768;
        plan.shape.client.read_bytes = 65_536;
        plan.shape.chunkserver.append_window_bytes = min_window(&plan.shape.client);
        let path = format!("{}/f", home(0));
        let content = Content { number: 1, length: 100_000 };
        let from = path.clone();
        let to = format!("{}/g", home(0));
        let operations = [
            Operation::Mkdir { path: home(0), parents: true },
            Operation::Put { path: path.clone(), content, replace: false, piece: 65_536, storage },
            Operation::Get { path },
            Operation::Rename { from, to: to.clone(), replace: false },
            Operation::Delete { path: to, recursive: false },
        ];
        plan.users = vec![operations.into_iter().map(|operation| Step { pause_ms: 50, operation }).collect()];
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_deterministic_and_round_trips_through_json() {
        let plan = Plan::draw(3, Profile::All);
        assert_eq!(plan, Plan::draw(3, Profile::All));
        assert_ne!(plan.users, Plan::draw(4, Profile::All).users);
        let text = serde_json::to_string(&plan).unwrap();
        assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan);
    }

    #[test]
    fn family_of_faults_does_not_change_the_workload() {
        assert_eq!(Plan::draw(3, Profile::Crashes).users, Plan::draw(3, Profile::Power).users);
    }
}
