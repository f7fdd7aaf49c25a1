//! Fault profiles: which faults are generated, and how often. `plan/weights.rs` has each profile's features.

mod disk;
mod kind;
mod log;
mod masters;
mod old_disks;
mod responses;
mod sequence;
mod slow;

use std::fmt;
use std::str::FromStr;

use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

use self::kind::{Draw, Kind};
pub(crate) use self::old_disks::suit as suit_old_disks;
use crate::defects::Defect;
use crate::plan::shape::Shape;
use crate::plan::{Fault, Injection, Target};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// No faults.
    Calm,
    /// Processes crash and freeze.
    Crashes,
    /// Machines lose power.
    Power,
    /// Partitions, connection resets, slow links and corrupt frames.
    Partitions,
    /// Messages are duplicated, or arrive late from long-abandoned connections.
    Late,
    /// Bits flip and volumes are erased.
    Flips,
    /// Disks fail, fill up and slow down.
    Disk,
    /// Operators remove files, replace disks, restart servers and add new ones.
    Operators,
    /// Three or five masters, with most faults aimed at them.
    Masters,
    /// Three or five masters, whose disks are outdated, slow, blank or full.
    OldDisks,
    /// Chunkservers are slow, hang and fail to sync while writers reconnect to them.
    #[serde(rename = "tired")]
    Slow,
    /// Erasure coding on 5 to 11 servers. At the end, as many servers as the code tolerates are lost
    /// permanently.
    Cold,
    /// Small plans: one or two features, and a few faults of any kind.
    #[serde(rename = "short")]
    Small,
    /// Applications on mounts are the only users, with occasional faults.
    Hosts,
    /// One user fills small disks, beside the trash and the snapshots of others.
    Space,
    /// Variations of the regression plans.
    #[serde(rename = "kept")]
    Regressions,
    /// All faults, in a different mix for each seed.
    #[default]
    All,
}

/// A selection of at most this many kinds is used as it is, without adding `Kind::Kill`.
const MAX_FOCUSED_KINDS: usize = 8;

/// Maximum number of servers that join in one run.
const MAX_JOINING_SERVERS: usize = 2;

impl Defect {
    /// Returns the fault profile that exposes the mutant fastest.
    pub fn profile(self) -> Profile {
        self.profile_name().and_then(|name| name.parse().ok()).unwrap_or(Profile::All)
    }
}

impl Profile {
    /// All profiles.
    pub const EACH: [Profile; 17] = [
        Profile::Calm,
        Profile::Crashes,
        Profile::Power,
        Profile::Partitions,
        Profile::Late,
        Profile::Flips,
        Profile::Disk,
        Profile::Operators,
        Profile::Masters,
        Profile::OldDisks,
        Profile::Slow,
        Profile::Cold,
        Profile::Small,
        Profile::Hosts,
        Profile::Space,
        Profile::Regressions,
        Profile::All,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Profile::Calm => "calm",
            Profile::Crashes => "crashes",
            Profile::Power => "power",
            Profile::Partitions => "partitions",
            Profile::Late => "late",
            Profile::Flips => "flips",
            Profile::Disk => "disk",
            Profile::Operators => "operators",
            Profile::Masters => "masters",
            Profile::OldDisks => "old-disks",
            Profile::Slow => "slow",
            Profile::Cold => "cold",
            Profile::Small => "small",
            Profile::Hosts => "hosts",
            Profile::Space => "space",
            Profile::Regressions => "kept",
            Profile::All => "all",
        }
    }

    /// Generates the faults within `chaos_ms`, ordered by time.
    pub fn injections(self, rng: &mut Rng, shape: &Shape, chaos_ms: u64) -> Vec<Injection> {
        let victim =
            (shape.max_victims() > 0).then(|| Target::Server(rng.below(shape.servers.len() as u64) as usize));
        if self == Profile::OldDisks {
            return sort_and_limit(old_disks::injections(&mut Draw { rng, shape, victim: None, at_ms: 0 }));
        }
        if self == Profile::Slow {
            let draw = &mut Draw { rng, shape, victim: victim.as_ref(), at_ms: 0 };
            return sort_and_limit(slow::injections(draw, chaos_ms));
        }
        let mut kinds = self.kinds(rng);
        if self == Profile::Small {
            if shape.masters > 1 {
                kinds = masters::kinds(rng);
                rng.shuffle(&mut kinds);
                kinds.truncate(rng.between(2, 4) as usize);
            }
            return one_of_each(&kinds, rng, shape, victim.as_ref(), chaos_ms);
        }
        if shape.masters > 1 {
            kinds.retain(|kind| !kind.needs_master_alone());
            if matches!(self, Profile::All | Profile::Hosts | Profile::Cold) {
                kinds.extend(masters::kinds_beside(rng, kinds.len().max(1)));
            }
        }
        // Applications on mounts take turns, so one that is blocked stalls them all.
        let mean_ms = (400 + rng.below(2_000)) * if self == Profile::Hosts { 4 } else { 1 };
        let mut injections = Vec::new();
        let mut at_ms = rng.below(2_000);
        while at_ms < chaos_ms && !kinds.is_empty() {
            let kind = *rng.pick(&kinds).unwrap_or(&Kind::Kill);
            let drawn = Draw { rng, shape, victim: victim.as_ref(), at_ms }.injections(kind);
            at_ms += 1 + rng.below(mean_ms * 2);
            if kind == Kind::Outage {
                // Schedule no faults while all nodes are down.
                at_ms += drawn.iter().map(|injection| injection.for_ms).sum::<u64>();
            }
            injections.extend(drawn);
        }
        injections.retain(|injection| injection.at_ms < chaos_ms);
        if let Some(target) = victim
            && kinds.contains(&Kind::Remove)
            && rng.chance(1, 2)
        {
            // Remove a file at the very end, so that no restart can discover the loss.
            let at_ms = chaos_ms - 1;
            let fault = Fault::Remove { target, directory: false };
            injections.push(Injection { at_ms, cue: None, for_ms: 1, fault });
        }
        sort_and_limit(injections)
    }

    fn kinds(self, rng: &mut Rng) -> Vec<Kind> {
        match self {
            // Regression plans bring their own faults, and the other profiles generate theirs separately.
            Profile::Calm | Profile::Regressions | Profile::OldDisks | Profile::Slow | Profile::Space => {
                Vec::new()
            }
            Profile::Crashes => vec![
                Kind::Kill,
                Kind::Kill,
                Kind::CrashPoint,
                Kind::Pause,
                Kind::KillClient,
                Kind::CrashLoop,
                Kind::StaleCopy,
                Kind::StaleCopy,
                Kind::RollingRestart,
                Kind::SlowNode,
                Kind::Jump,
                Kind::AddServer,
            ],
            Profile::Power => {
                vec![
                    Kind::PowerCut,
                    Kind::PowerCut,
                    Kind::PowerPoint,
                    Kind::MasterPower,
                    Kind::TwoCrashes,
                    Kind::Outrun,
                    Kind::Outage,
                ]
            }
            Profile::Partitions => vec![
                Kind::Split,
                Kind::Isolate,
                Kind::OneWay,
                Kind::Reset,
                Kind::BadLink,
                Kind::Garble,
                Kind::Swizzle,
                Kind::Cut,
                Kind::BlockDataPort,
            ],
            Profile::Late => vec![
                Kind::Stall,
                Kind::Zombie,
                Kind::LateOpen,
                Kind::Replay,
                Kind::RepeatCall,
                Kind::Backlog,
                Kind::Newcomers,
                Kind::LostResponse,
                Kind::Repeats,
                Kind::Omits,
                Kind::MessagesFromPreviousProcess,
                Kind::Kill,
            ],
            Profile::Flips => {
                vec![
                    Kind::Flip,
                    Kind::Flip,
                    Kind::BadSector,
                    Kind::Wipe,
                    Kind::Misdirect,
                    Kind::Remove,
                    Kind::BlankMember,
                    Kind::LostVote,
                    Kind::LogRot,
                    Kind::CheckpointRot,
                    Kind::JournalRot,
                    Kind::Complaints,
                    Kind::Kill,
                ]
            }
            Profile::Disk => {
                vec![
                    Kind::DiskErrors,
                    Kind::FailedFence,
                    Kind::TransientReadErrors,
                    Kind::VolumeAway,
                    Kind::HungDrop,
                    Kind::HungDrop,
                    Kind::FullDisk,
                    Kind::SlowDisk,
                    Kind::StuckSync,
                    Kind::StuckList,
                    Kind::MasterDisk,
                    Kind::Kill,
                ]
            }
            Profile::Operators => vec![
                Kind::Remove,
                Kind::Remove,
                Kind::Wipe,
                Kind::RollingRestart,
                Kind::AddServer,
                Kind::Kill,
                Kind::FullDisk,
                Kind::Return,
                Kind::Return,
                Kind::Drain,
            ],
            Profile::Masters => masters::kinds(rng),
            Profile::Small => (0..rng.between(2, 5)).filter_map(|_| rng.pick(&Kind::EACH).copied()).collect(),
            Profile::Cold => {
                let mut kinds = vec![Kind::Wipe, Kind::Flip, Kind::Drain];
                kinds.extend((0..4).filter_map(|_| rng.pick(&Kind::EACH).copied()));
                kinds
            }
            Profile::All | Profile::Hosts => {
                // Many kinds at once mask each other's effects. A few kinds, repeated often, reach deeper
                // states.
                let (numerator, denominator) = [(2, 3), (2, 3), (1, 4), (1, 12)][rng.below(4) as usize];
                let mut kinds: Vec<Kind> =
                    Kind::EACH.into_iter().filter(|_| rng.chance(numerator, denominator)).collect();
                if kinds.len() > MAX_FOCUSED_KINDS || kinds.is_empty() {
                    kinds.push(Kind::Kill);
                }
                kinds
            }
        }
    }
}

/// Generates one more fault pattern of any kind that loses no data.
pub(crate) fn extra_pattern(rng: &mut Rng, shape: &Shape, within_ms: u64) -> Vec<Injection> {
    let kind = rng.pick(&Kind::EACH).copied();
    one_of_each(kind.as_slice(), rng, shape, None, within_ms)
}

/// Generates one pattern of each kind at a random time, without truncating its duration.
fn one_of_each(
    kinds: &[Kind],
    rng: &mut Rng,
    shape: &Shape,
    victim: Option<&Target>,
    within_ms: u64,
) -> Vec<Injection> {
    let mut injections = Vec::new();
    for kind in kinds {
        let at_ms = rng.below(within_ms + 1);
        injections.extend(Draw { rng, shape, victim, at_ms }.injections(*kind));
    }
    sort_and_limit(injections)
}

/// Sorts the faults by time, and drops those that add more than `MAX_JOINING_SERVERS` servers.
fn sort_and_limit(mut injections: Vec<Injection>) -> Vec<Injection> {
    let mut joining = 0;
    injections.retain(|injection| {
        joining += usize::from(matches!(injection.fault, Fault::AddServer { .. }));
        joining <= MAX_JOINING_SERVERS || !matches!(injection.fault, Fault::AddServer { .. })
    });
    injections.sort_by_key(|injection| injection.at_ms);
    injections
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Profile, String> {
        // Stored plans and older scripts use these names.
        let text = match text {
            "tired" => Profile::Slow.name(),
            "short" => Profile::Small.name(),
            other => other,
        };
        Profile::EACH.into_iter().find(|p| p.name() == text).ok_or_else(|| {
            let names: Vec<_> = Profile::EACH.iter().map(|p| p.name()).collect();
            format!("unknown profile; choose one of {}", names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_profile_prints_its_new_name_and_keeps_its_old_one_in_json() {
        for (old, new) in [("short", "small"), ("tired", "slow")] {
            let profile: Profile = new.parse().unwrap();
            assert_eq!(old.parse(), Ok(profile));
            assert_eq!(profile.to_string(), new);
            assert_eq!(serde_json::to_value(profile).unwrap(), old);
        }
    }
}
