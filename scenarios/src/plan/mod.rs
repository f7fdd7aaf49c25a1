//! A plan describes a run: the cluster, the users' operations and the faults. It is generated up front from
//! independent random streams, so that removing one step changes no other.

mod classes;
mod cold;
mod file;
mod hosts;
mod locks;
mod posix;
mod regressions;
mod security;
pub(crate) mod short;
mod snapshots;
mod summary;
mod validity;

pub use file::{PlanError, PlanFile, VERSION};

use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::nemesis::{Cue, Fault};
use crate::profile::{Profile, masters, suit_old_disks};
use crate::shape::{ServerShape, Shape, min_window};
use crate::workload::appending;
use crate::workload::content::Content;
use crate::workload::generate::{Habits, Step, home, steps};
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
    /// last those of the POSIX workload.
    pub users: Vec<Vec<Step>>,
    /// The faults, ordered by time.
    #[serde(rename = "strikes")]
    pub injections: Vec<Injection>,
    /// The duration of fault injection, in milliseconds.
    pub chaos_ms: u64,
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
    /// Returns the latest time at which the fault can end, in milliseconds after the start of the workload.
    fn ends_ms(&self) -> u64 {
        self.at_ms + self.for_ms + self.cue.map_or(0, |moment| moment.what.timeout().as_ms()) + 1
    }
}

impl Moment {
    /// Returns a trigger that fires `after_us` after `what` arrives at chunkserver `place`.
    pub(crate) fn at(place: usize, what: Cue, after_us: u64) -> Moment {
        Moment { what, at: Some(place), after_us }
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

pub(crate) fn keeps_trash(shape: &Shape) -> bool {
    shape.master.undelete_ms > CHAOS_MS * 10
}

/// Inserts a fault in time order, after others with the same time.
fn insert(injections: &mut Vec<Injection>, injection: Injection) {
    let place = injections.partition_point(|other| other.at_ms <= injection.at_ms);
    injections.insert(place, injection);
}

fn file_bytes(shape: &Shape, drawn: u32) -> u32 {
    let chunk = shape.storages.iter().map(|storage| storage.chunk_bytes).min().unwrap_or(u64::MAX);
    drawn.min((chunk * MAX_CHUNKS_PER_FILE).min(u64::from(u32::MAX)) as u32)
}

impl Plan {
    /// The plan of `seed`.
    pub fn draw(seed: u64, profile: Profile) -> Plan {
        if profile == Profile::Kept {
            return regressions::draw(seed);
        }
        let stream = |name: &str| Rng::stream(seed, name);
        let mut shape = Shape::draw(&mut stream("shape"));
        let mut rng = stream("masters");
        if matches!(profile, Profile::Masters | Profile::OldDisks)
            || matches!(profile, Profile::Short | Profile::Hosts) && seed.is_multiple_of(3)
        {
            shape.masters = masters(&mut rng);
        }
        if profile == Profile::Cold {
            cold::widen(&mut stream("servers"), &mut shape);
        }
        let mut rng = stream("habits");
        let habits = Habits {
            operations: 80 + rng.below(40) as u32,
            pause_ms: 100 + rng.below(350),
            file_bytes: file_bytes(&shape, (256 << 10) + rng.below(768 << 10) as u32),
            storages: shape.storages.clone(),
            piece: shape.client.frame_bytes * 2,
            restores: keeps_trash(&shape),
        };
        let mut users: Vec<Vec<Step>> = (0..shape.users)
            .map(|user| steps(&mut stream(&format!("user{user}")), &habits, user, shape.users))
            .collect();
        let mut rng = stream("sharing");
        let sharing = Sharing::draw(&mut rng, shape.master.chunk_bytes);
        users.extend((0..2 + rng.below(3) as usize).map(|sharer| {
            let rng = &mut stream(&format!("sharer{sharer}"));
            shared::steps(rng, &sharing, &habits, shape.users + sharer)
        }));
        let mut rng = stream("logs");
        let writers = if rng.chance(2, 3) { 1 + rng.below(3) as usize } else { 0 };
        let sessions = Habits { operations: habits.operations / 2, ..habits };
        users.extend(
            (0..writers)
                .map(|writer| appending::steps(&mut stream(&format!("writer{writer}")), &sessions, writer)),
        );
        let mut chaos_ms = CHAOS_MS;
        if profile == Profile::Short {
            chaos_ms = short::keep_few(&mut users, &mut stream("short")).min(CHAOS_MS);
        }
        if profile == Profile::Cold {
            chaos_ms = cold::CHAOS_MS;
            cold::shorten(&mut users);
        }
        if profile == Profile::Hosts {
            users.iter_mut().for_each(Vec::clear);
        }
        let mut injections = profile.injections(&mut stream("faults"), &shape, chaos_ms);
        if profile == Profile::Hosts && stream("only hosts fail").chance(1, 3) {
            // Only without other faults can a checker tell that a mount was healthy.
            injections.clear();
        }
        suit_old_disks(&injections, &mut shape, &mut users);
        // Without corruption the scrubber is not needed. Slowing it down forces other mechanisms to find
        // missing replicas.
        let rots = shape.is_relaxed() || injections.iter().any(|injection| injection.fault.rots());
        if !rots && stream("scrubber").chance(1, 2) {
            shape.chunkserver.scrub_bytes_per_second = IDLE_SCRUBBER;
        }
        security::draw(&mut stream("members"), profile, &mut shape, &mut injections, chaos_ms);
        if profile == Profile::All {
            classes::draw(&mut stream("classes"), &mut shape, &mut injections, chaos_ms);
            snapshots::draw(&mut stream("snapshots"), &mut injections, chaos_ms);
            snapshots::draw_schedules(&mut stream("schedules"), &mut shape, &mut injections, chaos_ms);
            locks::draw(&mut stream("locks"), &mut injections, chaos_ms);
        }
        let mut rng = stream("cold");
        if profile == Profile::Cold || profile == Profile::All && shape.servers.len() >= 5 && rng.chance(1, 4)
        {
            cold::draw(&mut rng, &mut shape, &mut injections, chaos_ms);
        }
        posix::draw(seed, profile, &sessions, &injections, &mut users);
        hosts::draw(&mut stream("hosts"), profile, &mut injections, chaos_ms);
        let mut plan = Plan { seed, profile, shape, users, injections, chaos_ms };
        if profile == Profile::OldDisks {
            // The consequences of outdated disks appear soon after the fault.
            chaos_ms = (plan.faults_end_ms() + AFTER_OLD_DISKS_MS).min(CHAOS_MS);
        }
        plan.chaos_ms = plan.faults_end_ms().clamp(chaos_ms, CHAOS_MS);
        plan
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
        let mut plan = Plan::draw(seed, Profile::Calm);
        plan.shape.servers = vec![ServerShape::new(0, 1); 3];
        (plan.shape.users, plan.shape.clients, plan.chaos_ms) = (1, 1, 2_000);
        plan.shape.members = None;
        let storage = Storage { replication: 3, quorum: 2, chunk_bytes: 65_536, relaxed: false };
        plan.shape.storages = vec![storage];
        (plan.shape.client.frame_bytes, plan.shape.client.read_bytes) = (32_768, 65_536);
        plan.shape.chunkserver.append_window_bytes = min_window(&plan.shape.client);
        let (path, content) = (format!("{}/f", home(0)), Content { number: 1, length: 100_000 });
        let (from, to) = (path.clone(), format!("{}/g", home(0)));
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
    fn fault_profile_does_not_change_the_workload() {
        assert_eq!(Plan::draw(3, Profile::Calm).users, Plan::draw(3, Profile::Power).users);
    }
}
