//! Adds the users of the file system's model. The plan's features decide which calls are frequent.

use cairn_core::rng::Rng;

use super::weights::Choices;
use super::{Feature, Plan};
use crate::plan::Fault;
use crate::workload::file_system::Interface;
use crate::workload::file_system::generate::{Settings, Topic, steps};
use crate::workload::generate::Step;

/// The topics that each feature emphasizes.
const EMPHASES: [(Feature, &[Topic]); 9] = [
    (Feature::PosixWorkload, &[]),
    (Feature::Acls, &[Topic::Rights]),
    (Feature::Quotas, &[Topic::Quotas]),
    (Feature::Snapshots, &[Topic::Snapshots]),
    (Feature::StorageClasses, &[Topic::Classes]),
    (Feature::Mirror, &[Topic::Mirrors, Topic::Names, Topic::Attributes]),
    (Feature::Locks, &[Topic::Locks]),
    (Feature::Compaction, &[]),
    (Feature::Versioning, &[Topic::Versions]),
];

/// What makes garbage that a snapshot, a copy or a holder still needs.
const FOR_COMPACTION: [Topic; 5] =
    [Topic::Snapshots, Topic::Snapshots, Topic::Data, Topic::Trash, Topic::Holds];

/// What else applies to the directories that become versioned buckets.
const FOR_VERSIONING: [Topic; 4] = [Topic::Snapshots, Topic::Quotas, Topic::Feeds, Topic::Rights];

const INTERFACES: [&[Interface]; 5] = [
    &[Interface::Library],
    &[Interface::Library],
    &[Interface::Library, Interface::Mount],
    &[Interface::Library, Interface::WriteBackMount, Interface::WriteBackMount],
    &[Interface::Library, Interface::Mount, Interface::WriteBackMount],
];

pub(super) fn is_wanted(choices: &Choices) -> bool {
    EMPHASES.iter().any(|(feature, _)| choices.has(*feature))
}

pub(super) fn draw_interfaces(seed: u64) -> &'static [Interface] {
    INTERFACES[Rng::stream(seed, "interfaces").below(INTERFACES.len() as u64) as usize]
}

/// Adds one user, whose attempts are spread over `for_ms`.
pub(super) fn draw(
    seed: u64,
    choices: &Choices,
    interfaces: &[Interface],
    (attempts, for_ms): (u64, u64),
    users: &mut Vec<Vec<Step>>,
) {
    let rng = &mut Rng::stream(seed, &format!("file system {}", users.len()));
    let features = EMPHASES.iter().filter(|(feature, _)| choices.has(*feature));
    let mut emphasized: Vec<Topic> = features.flat_map(|(_, topics)| topics.iter().copied()).collect();
    if choices.has(Feature::Compaction) {
        emphasized.extend(rng.pick(&FOR_COMPACTION));
    }
    if choices.has(Feature::Versioning) {
        emphasized.extend(rng.pick(&FOR_VERSIONING));
        // Object lock is permanent, and rules out suspension.
        let has_wrong_clocks = choices.has(Feature::SnapshotSchedules);
        emphasized.extend((has_wrong_clocks || rng.chance(1, 2)).then_some(Topic::ObjectLock));
    }
    let has_classes = choices.has(Feature::StorageClasses) || choices.has(Feature::ErasureCoding);
    let excluded = if has_classes { Vec::new() } else { vec![Topic::Classes] };
    let settings = Settings {
        attempts,
        pause_ms: 2 * for_ms / attempts,
        emphasized,
        excluded,
        interfaces: interfaces.into(),
    };
    users.push(steps(rng, &settings, users.len()));
}

impl Plan {
    /// Replaces the scheduled mirror of a plan of release 0.3 with a user whose attempts include mirrors.
    pub(crate) fn convert_mirror(&mut self) {
        let Some(index) = self.injections.iter().position(|injection| injection.fault == Fault::Mirror)
        else {
            return;
        };
        let attempts = 40;
        let settings = Settings {
            attempts,
            pause_ms: self.injections.remove(index).for_ms / attempts,
            emphasized: vec![Topic::Mirrors, Topic::Feeds],
            excluded: vec![Topic::Classes],
            interfaces: vec![Interface::Library],
        };
        self.users.push(steps(&mut Rng::stream(self.seed, "mirror"), &settings, self.users.len()));
    }
}
