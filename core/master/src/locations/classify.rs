//! Compares a sealed chunk's replicas with its target. The index, which the status counts, and `fsck` both
//! use this.

use super::index::Health;
use super::{Expected, Locations, Quality, RatedReplicas, Replica, StorageTarget, count_servers};
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::Problem;

impl Locations {
    /// Returns the number of good replicas, and the chunk's state.
    pub(super) fn classify(&self, rated: &RatedReplicas, expected: Expected) -> (u8, Health) {
        let mut good = 0;
        let mut health = Health::Unindexed;
        if let Some((_, target)) = expected {
            let is_good = |(quality, r): &(Quality, Replica)| {
                *quality == Quality::Good && self.is_durable_for(r, target)
            };
            good = count_servers(rated, is_good);
            let readable = count_servers(rated, |(quality, _)| *quality != Quality::Bad);
            let counted = count_servers(rated, |found| is_good(found) && self.counts(&found.1));
            health = match target.replicas {
                _ if readable == 0 => Health::Missing,
                wanted if good < wanted => Health::Under(good),
                wanted if counted < wanted => Health::Moving,
                wanted if counted > wanted => Health::Over,
                _ => Health::Fine,
            };
        }
        (good, health)
    }

    /// Returns whether the chunk reaches its target only with replicas on read-only disks.
    pub(super) fn needs_read_only(&self, rated: &RatedReplicas, expected: Expected, health: Health) -> bool {
        let is_short = |(_, target): (_, StorageTarget)| self.count_writable(rated, target) < target.replicas;
        health == Health::Moving && expected.is_some_and(is_short)
    }

    /// Returns what is wrong with the replicas of a sealed chunk. Parity is not considered.
    pub(crate) fn problem(&self, chunk: ChunkId, expected: Expected) -> Option<Problem> {
        let rated = self.replicas(chunk, expected);
        match self.classify(&rated, expected).1 {
            Health::Missing => Some(Problem::Missing),
            Health::Under(_) => Some(Problem::UnderReplicated),
            Health::Over => Some(Problem::OverReplicated),
            health => self.needs_read_only(&rated, expected, health).then_some(Problem::UnderReplicated),
        }
    }
}
