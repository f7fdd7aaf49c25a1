//! How likely each profile is to draw each feature, incident and final phase. Every entry is drawn from its
//! own random stream, independently of all others, so any combination can occur (swarm testing).

use std::collections::BTreeSet;
use std::fmt::Debug;

use cairn_core::rng::Rng;

use super::incidents::Incident;
use super::{Feature, Phase};
use crate::plan::profile::Profile;

/// Percentages, in the order of [`column`].
type Weights = [u8; 8];

/// The number of masters. Each column adds up to 100.
#[rustfmt::skip]
const MASTERS: [(usize, Weights); 3] = [
    //                           all family calm masters old-disks slow cold hosts
    (1,                         [ 50,    70,  70,      0,        0,  80,  75,   67]),
    (3,                         [ 35,    22,  22,     67,       67,  15,  20,   22]),
    (5,                         [ 15,     8,   8,     33,       33,   5,   5,   11]),
];

/// An outdated-disk scenario needs every master fault to be its own, so it gets only features without faults.
#[rustfmt::skip]
const FEATURES: [(Feature, Weights); 18] = [
    //                           all family calm masters old-disks slow cold hosts
    (Feature::Secure,           [ 50,    50,  50,     50,       50,  50,  90,   50]),
    (Feature::OrdinaryUsers,    [ 40,    40,  40,     40,       40,  40,  50,    0]),
    (Feature::ErasureCoding,    [ 30,    10,  10,     15,        0,  10, 100,    5]),
    (Feature::DefaultMounts,    [ 25,    10,   0,     25,        0,  10,  10,   45]),
    (Feature::WriteBackMounts,  [ 35,    10,   0,     35,        0,  10,  10,   70]),
    (Feature::Snapshots,        [ 33,    10,  10,     20,        0,  10,  20,    5]),
    (Feature::SnapshotSchedules,[ 12,     5,   0,      5,        0,   5,   5,    0]),
    (Feature::Compaction,       [ 30,    10,  10,     20,        0,  10,  20,   10]),
    (Feature::NearlyFullDisks,  [ 15,     5,   0,     10,        0,   5,  10,   10]),
    (Feature::StorageClasses,   [ 25,    10,  10,     10,        0,  10,  10,    0]),
    (Feature::Locks,            [ 25,    10,  10,     20,        0,  10,   5,    0]),
    (Feature::AppendLogs,       [ 67,    67,  67,     67,       67,  67,  67,    0]),
    (Feature::PosixWorkload,    [ 80,    20,  20,     80,        0,  20,  50,    0]),
    (Feature::Quotas,           [ 35,    15,  35,     30,        0,  10,  10,    0]),
    (Feature::Acls,             [ 35,    15,  35,     30,        0,  10,  10,    0]),
    (Feature::Upgrade,          [ 20,     5,   0,     20,        0,   0,   0,    0]),
    (Feature::Mirror,           [ 20,     5,   0,     15,        0,   0,   5,    0]),
    (Feature::Versioning,       [ 20,     5,   5,     15,        0,   0,   5,    0]),
];

#[rustfmt::skip]
const INCIDENTS: [(Incident, Weights); 6] = [
    //                           all family calm masters old-disks slow cold hosts
    (Incident::LeaderPause,     [ 12,     0,   0,     25,        0,   0,   5,   10]),
    (Incident::AllMastersPause, [  8,     0,   0,     15,        0,   0,   5,   10]),
    (Incident::ServerPause,     [ 15,     0,   0,      5,        0,  25,  10,    5]),
    (Incident::ClientPause,     [ 15,     0,   0,      5,        0,   0,   5,    0]),
    (Incident::ServerLoss,      [ 20,     0,   0,     10,        0,   0,  15,    5]),
    (Incident::RackChanges,     [ 20,     0,   0,     10,        0,   0,  20,    5]),
];

/// A phase is drawn only for plans with the feature that it needs.
#[rustfmt::skip]
const PHASES: [(Phase, Weights); 4] = [
    //                           all family calm masters old-disks slow cold hosts
    (Phase::StripeLosses,       [ 25,    25,   0,     25,        0,  25, 100,   25]),
    (Phase::Shrinking,          [ 25,    25,   0,     25,        0,  25, 100,   25]),
    (Phase::SlowServer,         [ 10,     5,   0,      5,        0, 100,   5,    0]),
    (Phase::SplitBrain,         [ 25,    10,   0,     30,        0,  10,  10,   10]),
];

/// Many large files and frequent block reports. They take most of a run's CPU time.
#[rustfmt::skip]
const BULKY: Weights =
    //                           all family calm masters old-disks slow cold hosts
                                [  6,    25,  25,      6,       25, 100,   6,  100];

fn column(profile: Profile) -> usize {
    match profile {
        // Small plans and regression plans bring their own features.
        Profile::All | Profile::Small | Profile::Regressions => 0,
        Profile::Crashes
        | Profile::Power
        | Profile::Partitions
        | Profile::Late
        | Profile::Flips
        | Profile::Disk
        | Profile::Operators => 1,
        Profile::Calm | Profile::Space => 2,
        Profile::Masters => 3,
        Profile::OldDisks => 4,
        Profile::Slow => 5,
        Profile::Cold => 6,
        Profile::Hosts => 7,
    }
}

/// What a seed has drawn.
#[derive(Debug)]
pub(super) struct Choices {
    pub(super) masters: usize,
    pub(super) is_bulky: bool,
    pub(super) features: BTreeSet<Feature>,
    pub(super) incidents: BTreeSet<Incident>,
    pub(super) phases: BTreeSet<Phase>,
}

impl Choices {
    pub(super) fn draw(seed: u64, profile: Profile) -> Choices {
        let mut roll = Rng::stream(seed, "masters").below(100);
        let mut masters = 1;
        for (count, weights) in MASTERS {
            masters = count;
            let Some(rest) = roll.checked_sub(weights[column(profile)].into()) else { break };
            roll = rest;
        }
        let mut features = draw_each(&FEATURES, seed, profile);
        if profile == Profile::Hosts && !features.contains(&Feature::WriteBackMounts) {
            // Mounts are the only users of this profile.
            features.insert(Feature::DefaultMounts);
        }
        let mut phases = draw_each(&PHASES, seed, profile);
        phases.retain(|phase| match phase {
            Phase::StripeLosses | Phase::Shrinking => features.contains(&Feature::ErasureCoding),
            Phase::SplitBrain => masters > 1,
            _ => true,
        });
        if phases.contains(&Phase::Shrinking) {
            // Either of the two must be the last phase of its run.
            phases.remove(&Phase::SplitBrain);
        }
        let is_bulky = Rng::stream(seed, "lengths").below(100) < BULKY[column(profile)].into();
        Choices { masters, is_bulky, features, incidents: draw_each(&INCIDENTS, seed, profile), phases }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns whether a final phase destroys two servers at once.
    pub(super) fn loses_two_servers(&self) -> bool {
        self.phases.iter().any(|phase| phase.loses_two_servers())
    }

    /// Returns the length of the workload and of fault injection, as a percentage of a full run. More nodes
    /// and final phases make a run expensive, so it is shortened to cost about as much as any other.
    pub(super) fn length_percent(&self) -> u64 {
        let masters = match self.masters {
            1 => 100,
            3 => 65,
            _ => 45,
        };
        let servers = if self.has(Feature::ErasureCoding) { 60 } else { 100 };
        let phases = if self.loses_two_servers() { 40 } else { 100 };
        (masters * servers * phases / 10_000).max(25)
    }
}

fn draw_each<T: Copy + Debug + Ord>(table: &[(T, Weights)], seed: u64, profile: Profile) -> BTreeSet<T> {
    let is_drawn = |(entry, weights): &&(T, Weights)| {
        Rng::stream(seed, &format!("has {entry:?}")).below(100) < weights[column(profile)].into()
    };
    table.iter().filter(is_drawn).map(|(entry, _)| *entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_of_the_master_counts_add_up_to_100() {
        for column in Profile::EACH.map(column) {
            assert_eq!(MASTERS.iter().map(|(_, weights)| weights[column]).sum::<u8>(), 100);
        }
    }

    #[test]
    fn general_runs_combine_every_two_features_with_every_number_of_masters() {
        let all: Vec<Choices> = (0..3_000).map(|seed| Choices::draw(seed, Profile::All)).collect();
        for (masters, _) in MASTERS {
            for (one, other) in FEATURES.iter().flat_map(|(one, _)| FEATURES.map(|(other, _)| (*one, other)))
            {
                let combines =
                    |drawn: &Choices| drawn.masters == masters && drawn.has(one) && drawn.has(other);
                assert!(all.iter().any(combines), "{masters} masters, {one:?} and {other:?}");
            }
        }
    }
}
