//! The snapshots of mirrors. Their names are all that a mirror remembers between cycles.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cairn_core_types::message::{FencingToken, MIRROR_SNAPSHOT_PREFIX, StandbyStatus};

/// The parts of the name of a mirror's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MirrorSnapshot {
    pub(super) generation: u64,
    /// Shared by all snapshots of one source and one standby, in either direction.
    pub(super) pair: u64,
    pub(super) name: String,
    /// Identifies the standby that it was sent to. Names of release 0.3.0 lack this.
    receiver: Option<u32>,
    /// A digest of what the receiver's copy leaves out, or 0.
    pub(super) exclusions: u32,
}

fn short_id(standby: u64) -> u32 {
    (standby ^ standby >> 32) as u32
}

impl MirrorSnapshot {
    /// The token makes the name unique: no snapshot is ever created twice, so equal names mean equal
    /// contents.
    pub(super) fn new(
        (pair, generation): (u64, u64),
        token: FencingToken,
        standby: u64,
        exclusions: u32,
    ) -> Self {
        let receiver = short_id(standby);
        let suffix = if exclusions == 0 { String::new() } else { format!("-{exclusions:08x}") };
        let name = format!(
            "{MIRROR_SNAPSHOT_PREFIX}{pair:016x}-{generation}-{:016x}-{receiver:08x}{suffix}",
            token.0
        );
        MirrorSnapshot { generation, pair, name, receiver: Some(receiver), exclusions }
    }

    pub(super) fn parse(name: String) -> Option<MirrorSnapshot> {
        let mut parts = name.strip_prefix(MIRROR_SNAPSHOT_PREFIX)?.split('-');
        let pair = u64::from_str_radix(parts.next()?, 16).ok()?;
        let generation = parts.next()?.parse().ok()?;
        let _token = parts.next()?;
        let mut optional = || parts.next().map(|part| u32::from_str_radix(part, 16)).transpose().ok();
        let receiver = optional()?;
        let exclusions = optional()?.unwrap_or(0);
        Some(MirrorSnapshot { generation, pair, name, receiver, exclusions })
    }

    /// Whether it was sent in the opposite direction.
    pub(super) fn was_sent_by(&self, standby: u64) -> bool {
        self.receiver.is_some_and(|receiver| receiver != short_id(standby))
    }
}

/// The snapshots of mirrors on both sides, oldest first.
pub(super) struct Inventory {
    pub(super) source: Vec<MirrorSnapshot>,
    pub(super) target: Vec<MirrorSnapshot>,
}

impl Inventory {
    /// Returns the snapshot from which the next cycle starts.
    pub(super) fn base(&self, standby: &StandbyStatus) -> Option<&MirrorSnapshot> {
        let mut common = self.source.iter().filter(|snapshot| self.target.contains(snapshot));
        common.clone().find(|snapshot| snapshot.name == standby.published).or_else(|| common.next_back())
    }

    /// Returns the source's snapshot that the open cycle copies.
    pub(super) fn in_progress(&self, standby: &StandbyStatus) -> Option<&MirrorSnapshot> {
        self.source
            .iter()
            .find(|snapshot| standby.cycle.as_ref().is_some_and(|cycle| cycle.next == snapshot.name))
    }

    pub(super) fn next_generation(&self, pair: u64) -> u64 {
        let of_pair = self.source.iter().chain(&self.target).filter(|snapshot| snapshot.pair == pair);
        of_pair.map(|snapshot| snapshot.generation).max().unwrap_or(0).saturating_add(1)
    }

    /// Returns the source's snapshots that `next` supersedes, and the number of those that stay. The latter
    /// are from the source's time as the standby, and may be the only copies of that history.
    pub(super) fn superseded(&self, next: &MirrorSnapshot, standby: u64) -> (Vec<&MirrorSnapshot>, usize) {
        let earlier = self.source.iter().filter(|snapshot| snapshot.pair == next.pair && *snapshot != next);
        let (sent, history): (Vec<_>, Vec<_>) = earlier.partition(|snapshot| match snapshot.receiver {
            Some(_) => !snapshot.was_sent_by(standby),
            None => self.target.contains(snapshot),
        });
        (sent, history.len())
    }

    /// Returns the target's snapshots of `pair`, newest first.
    pub(super) fn history(&self, pair: u64) -> Vec<&MirrorSnapshot> {
        self.target.iter().rev().filter(|snapshot| snapshot.pair == pair).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: u64 = 7;
    const WEST: u64 = 9 << 32;

    fn sent_to(standby: u64, generation: u64) -> MirrorSnapshot {
        MirrorSnapshot::new((WEST, generation), FencingToken(generation), standby, 0)
    }

    fn released(generation: u64) -> MirrorSnapshot {
        MirrorSnapshot::parse(format!(".mirror-{WEST:016x}-{generation}-00000000000000aa")).unwrap()
    }

    #[test]
    fn name_holds_all_parts() {
        for exclusions in [0, 0xabc] {
            let snapshot = MirrorSnapshot::new((1, 20), FencingToken(3), WEST, exclusions);
            assert_eq!(MirrorSnapshot::parse(snapshot.name.clone()), Some(snapshot));
        }
        for name in [".mirror-initial", ".mirror-resync", ".mirror-1-2", ".mirror-1-2-3-x", "hourly-1-2-3"] {
            assert_eq!(MirrorSnapshot::parse(name.into()), None, "{name}");
        }
    }

    #[test]
    fn former_standby_keeps_its_history_when_it_is_the_source() {
        let source = Vec::from([released(1), released(2), sent_to(WEST, 3), sent_to(EAST, 4)]);
        let inventory =
            Inventory { source, target: Vec::from([released(2), sent_to(WEST, 3), sent_to(EAST, 4)]) };
        let (superseded, history) = inventory.superseded(&sent_to(EAST, 5), EAST);
        assert_eq!((superseded, history), (Vec::from([&released(2), &sent_to(EAST, 4)]), 2));
    }
}
