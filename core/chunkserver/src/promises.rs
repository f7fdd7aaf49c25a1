//! Everything that a chunkserver must remember across a crash, for the simulator's crash-recovery check
//! (invariant 34).
//!
//! The patterns here and in the components' `promises` functions name every field, so that a new one does not
//! compile until it is classified as durable or volatile.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Chunkserver;
pub use super::master::last_leader::LeaderPromises;
use super::replica::Replica;
pub use super::replica::promises::{Contents, Prefix, ReplicaPromises};
use super::replica::tombstones::Tombstone;
use super::store::Store;
use super::volume::Volume;
pub use super::volume::promises::VolumePromises;
use cairn_core_types::id::{ChunkId, ChunkVersion};

/// What a chunkserver has acknowledged to writers and reported to masters.
#[derive(Clone, Debug, Default)]
pub struct ChunkserverPromises {
    /// By the volume's index.
    pub volumes: Vec<VolumePromises>,
    pub replicas: BTreeMap<ChunkId, ReplicaPromises>,
    /// The chunks that it has voted to be absent.
    pub tombstones: BTreeMap<ChunkId, TombstonePromise>,
    pub leader: LeaderPromises,
}

/// A chunk version that the chunkserver will not open (chunk protocol, rule 3).
#[derive(Clone, Copy, Debug)]
pub struct TombstonePromise {
    pub version: ChunkVersion,
    /// The volume whose journal records it.
    pub volume: u16,
}

impl Chunkserver {
    /// Returns what the chunkserver must remember across a crash.
    #[doc(hidden)]
    pub fn promises(&self) -> ChunkserverPromises {
        let Chunkserver {
            store,
            session,
            // This only says which promises hold.
            jobs,
            // Volatile: each volume has its own copy of the server and cluster ids.
            cx: _,
            // Volatile: requests in progress, which their senders retry.
            reads: _,
            pipelines: _,
            pulls: _,
            decodes: _,
            // Volatile: found again on the volumes. A lost scrub position only restarts a pass.
            quarantine: _,
            scrubs: _,
            recoveries: _,
            // Volatile: each session starts with new keys and a full report.
            guard: _,
            reports: _,
            // Volatile: timers.
            started: _,
            next_housekeeping: _,
        } = self;
        let Store {
            volumes,
            replicas,
            tombstones,
            // These make the fields above durable.
            journals: _,
            write_back: _,
            flushers: _,
            // Volatile: recovery finds duplicates again, and only the better replica is reported.
            duplicate_records: _,
            // Volatile: a cache, and the bookkeeping of jobs and reports.
            checksum_cache: _,
            locks: _,
            changes: _,
        } = store;
        let is_journaled = self.is_journaled();
        let of_replica = |(chunk, replica): (&ChunkId, &Replica)| {
            (*chunk, replica.promises(jobs.is_running(*chunk), is_journaled))
        };
        let of_tombstone = |(chunk, tombstone): (&ChunkId, &Tombstone)| {
            // The session only says when the tombstone may expire.
            let Tombstone { version, volume, is_durable, session: _ } = *tombstone;
            is_durable.then_some((*chunk, TombstonePromise { version, volume }))
        };
        ChunkserverPromises {
            volumes: volumes.iter().map(Volume::promises).collect(),
            replicas: replicas.iter().map(of_replica).collect(),
            tombstones: tombstones.iter().filter_map(of_tombstone).collect(),
            leader: session.promises(),
        }
    }
}
