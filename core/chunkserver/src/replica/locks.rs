//! The chunks that a job is working on. A job may cut, move or replace a replica's files, so other components
//! must not judge them meanwhile. Only `orders/` changes this table; it lets lower layers see the jobs
//! without depending on them.

use alloc::collections::BTreeMap;

use super::Replica;
use cairn_core_types::id::ChunkId;

/// What other components need to know about a chunk's job.
///
/// While the job executes a step, the lock shows only the queued orders, so a job never counts its own
/// reservation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lock {
    /// The job or a queued order drops the replica.
    pub(crate) is_leaving: bool,
    /// A rewritten journal must omit the replica if it is sealed.
    pub(crate) forgets_sealed: bool,
    /// A rewritten journal must omit the replica if it is unsealed.
    pub(crate) forgets_unsealed: bool,
    /// The job's volume, and the bytes that the job is copying to it.
    pub(crate) incoming: Option<(u16, u64)>,
}

/// One lock for each chunk that has a job.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locks {
    locks: BTreeMap<ChunkId, Lock>,
}

impl Locks {
    /// Takes or updates a chunk's lock.
    pub(crate) fn lock(&mut self, chunk: ChunkId, lock: Lock) {
        self.locks.insert(chunk, lock);
    }

    pub(crate) fn unlock(&mut self, chunk: ChunkId) {
        self.locks.remove(&chunk);
    }

    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(crate) fn is_locked(&self, chunk: ChunkId) -> bool {
        self.locks.contains_key(&chunk)
    }

    /// Returns whether a drop of the chunk's replica is running or queued.
    pub(crate) fn is_leaving(&self, chunk: ChunkId) -> bool {
        self.locks.get(&chunk).is_some_and(|lock| lock.is_leaving)
    }

    /// Whether a rewritten journal must omit this replica.
    pub(crate) fn is_forgotten(&self, chunk: ChunkId, replica: &Replica) -> bool {
        let forgets = |lock: &Lock| {
            if replica.unsealed.is_some() { lock.forgets_unsealed } else { lock.forgets_sealed }
        };
        self.locks.get(&chunk).is_some_and(forgets)
    }

    /// Returns the total size of the copies being written to a volume.
    pub(crate) fn copying_to(&self, volume: u16) -> u64 {
        let copies = self.locks.values().filter_map(|lock| lock.incoming).filter(|(to, _)| *to == volume);
        copies.map(|(_, bytes)| bytes).fold(0, u64::saturating_add)
    }
}
