//! Which chunks a repair step examines.
//!
//! Each background step scans a page of the endangered chunks, and queues those that only lack a free stream
//! by what they wait for. A finished copy then examines a fixed number of chunks from the queues that it can
//! unblock.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Servers;
use crate::locations::Locations;
use cairn_core_types::id::{ChunkId, ServerId};

/// A finished copy examines this many of the most endangered chunks, and as many for each server that it has
/// freed.
const HEAD: usize = 4;
/// It also examines this many of the chunks that wait for any stream.
const WAITING: usize = 8;

/// A chunk's place in the repair order: its number of good replicas, and its id.
pub(crate) type Position = (u8, ChunkId);

/// What keeps a chunk from getting further copies.
pub(super) enum Obstacle {
    /// The cluster is at its limit, or the possible targets are.
    Streams,
    /// All of these sources are at their limit.
    Sources(Servers),
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Queue {
    waiting: BTreeSet<Position>,
    by_source: BTreeMap<ServerId, BTreeSet<Position>>,
    /// Every chunk up to here has been examined or queued since the last background step.
    front: Position,
    /// The cursor of the rotation through the chunks behind the front.
    cursor: Position,
    /// The servers of the copy that finished last.
    freed: Servers,
}

impl Queue {
    /// Empties the queues, and returns the most endangered chunks.
    pub(crate) fn begin_scan(&mut self, locations: &Locations, count: usize) -> Vec<Position> {
        *self = Queue { cursor: self.cursor, ..Queue::default() };
        locations.index().endangered_after(self.front).take(count).collect()
    }

    /// Records that the scan has examined the chunks up to `last`. Returns others in rotation, so that chunks
    /// that cannot be repaired now do not starve the rest.
    pub(crate) fn rotation(&mut self, locations: &Locations, last: Position, count: usize) -> Vec<Position> {
        self.front = last;
        locations.index().endangered_after(self.cursor.max(last)).take(count).collect()
    }

    /// Records that the rotation has examined the chunks up to `last`.
    pub(crate) fn end_scan(&mut self, locations: &Locations, last: Option<Position>) {
        let has_successor = |last: &Position| locations.index().endangered_after(*last).next().is_some();
        self.cursor = last.filter(has_successor).unwrap_or_default();
    }

    pub(super) fn on_copy_done(&mut self, servers: Servers) {
        self.freed = servers;
    }

    /// Returns the chunks that may be able to use the streams of the copy that finished last, most endangered
    /// first.
    pub(crate) fn after_copy(&mut self, locations: &Locations) -> Vec<Position> {
        let index = locations.index();
        if self.waiting.range(..=self.front).nth(WAITING - 1).is_none() {
            for position in index.endangered_after(self.front).take(WAITING) {
                self.waiting.insert(position);
                self.front = position;
            }
        }
        let unblocked = self.freed.iter().filter_map(|server| self.by_source.get(server));
        let queued: BTreeSet<Position> = unblocked
            .flat_map(|chunks| chunks.iter().take(HEAD))
            .chain(self.waiting.iter().take(WAITING))
            .copied()
            .collect();
        // The positions in the queues can be out of date, but those in the index are not.
        let mut due: Vec<Position> = index.endangered_after(Position::default()).take(HEAD).collect();
        let others: Vec<Position> = queued.into_iter().filter(|position| !due.contains(position)).collect();
        due.extend(others);
        due
    }

    /// Records the outcome of examining a chunk. Its entries under other sources stay until those have a free
    /// stream.
    pub(super) fn requeue(&mut self, position: Position, obstacle: Option<Obstacle>) {
        self.waiting.remove(&position);
        for server in &self.freed {
            self.by_source.entry(*server).and_modify(|chunks| _ = chunks.remove(&position));
        }
        match obstacle {
            Some(Obstacle::Streams) => _ = self.waiting.insert(position),
            Some(Obstacle::Sources(sources)) => {
                for source in sources {
                    self.by_source.entry(source).or_default().insert(position);
                }
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::locations::StorageTarget;
    use cairn_core_types::id::{ChunkVersion, VolumeId};
    use cairn_core_types::message::{ReplicaReport, ReplicaState, SealedChunk, StorageClass};

    /// Chunks with one replica of three.
    fn under_replicated(chunks: u64) -> Locations {
        let mut locations = Locations::default();
        for chunk in (1..=chunks).map(ChunkId) {
            let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 10, crc: 7 };
            let replica = ReplicaReport {
                chunk,
                volume: VolumeId(1),
                version: sealed.version,
                length: sealed.length,
                crc: sealed.crc,
                state: ReplicaState::Sealed,
            };
            let storage_target = StorageTarget { replicas: 3, class: StorageClass::Standard, group: None };
            locations.set(ServerId(1), replica, Some((sealed, storage_target)));
        }
        locations
    }

    fn ids(positions: &[Position]) -> Vec<u64> {
        positions.iter().map(|(_, chunk)| chunk.0).collect()
    }

    #[test]
    fn repair_rotation_reaches_every_under_replicated_chunk() {
        let locations = under_replicated(7);
        let mut queue = Queue::default();
        let expected: [&[u64]; 4] = [&[3, 4], &[5, 6], &[7], &[3, 4]];
        for others in expected {
            let head = queue.begin_scan(&locations, 2);
            let rotation = queue.rotation(&locations, head[1], 2);
            queue.end_scan(&locations, rotation.last().copied());
            assert_eq!((&ids(&head)[..], &ids(&rotation)[..]), (&[1, 2][..], others));
        }
    }

    #[test]
    fn finished_copy_gets_the_chunks_of_its_source_and_those_behind_the_front() {
        let locations = under_replicated(100);
        let mut queue = Queue::default();
        let head = queue.begin_scan(&locations, 50);
        for position in &head {
            let source = ServerId(position.1.0 / 10);
            queue.requeue(*position, Some(Obstacle::Sources([source].into_iter().collect())));
        }
        queue.rotation(&locations, head[49], 0);
        queue.on_copy_done([ServerId(3)].into_iter().collect());
        let due = queue.after_copy(&locations);
        assert_eq!(ids(&due), Vec::from_iter((1..=4).chain(30..=33).chain(51..=58)));
        due.iter().for_each(|position| queue.requeue(*position, None));
        assert_eq!(ids(&queue.after_copy(&locations)), Vec::from_iter((1..=4).chain(34..=37).chain(59..=66)));
    }
}
