//! Erasure-coded stripes (`docs/internals/erasure-coding.md`).
//!
//! [`Stripes`] is the entry point for the rest of the master. `select.rs` chooses the chunks for new stripes,
//! `encode.rs` orders their parity, `health.rs` tracks the stripes that need work, `schedule.rs` decides
//! their turn, and `repair.rs` repairs them. They share the queries in `shards.rs`.

pub(super) mod assessment;
pub(super) mod copy_places;
mod encode;
pub(super) mod env;
pub(super) mod health;
mod merge;
pub(super) mod placement;
mod repair;
mod restore;
mod risk;
mod schedule;
pub(super) mod select;
pub(super) mod shards;
mod tolerance;

use alloc::collections::BTreeSet;

use self::encode::Encoder;
pub(super) use self::encode::ShardResponse;
use self::health::{Health, StripeProblems};
use crate::locations::StorageTarget;
use cairn_core_catalog::{Chunk, ShardRole};
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::SealedChunk;

/// A shard of a stripe, or a chunk that is about to become one.
#[derive(Clone, Copy, Debug, Hash)]
struct StripeShard {
    sealed: SealedChunk,
    target: StorageTarget,
    /// Whether files or snapshots may refer to it.
    is_live_data: bool,
    /// Whether it is live and protected by parity instead of replicas.
    is_encoded: bool,
    /// Whether its stripe is dissolved, so that it returns to replicas.
    is_dissolved: bool,
}

impl StripeShard {
    fn of(id: ChunkId, chunk: &Chunk) -> Option<StripeShard> {
        Some(StripeShard {
            sealed: chunk.sealed(id)?,
            target: StorageTarget::of(chunk),
            is_live_data: chunk.is_live_data(),
            is_encoded: chunk.is_encoded(),
            is_dissolved: matches!(chunk.group, Some((_, ShardRole::Leaving))),
        })
    }

    fn id(&self) -> ChunkId {
        self.sealed.chunk
    }
}

/// Which replicas of a shard to count. Each variant is a subset of the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplicaFilter {
    /// Good replicas on durable media.
    Durable,
    /// Only those that are not on a draining server or a read-only disk.
    NotDraining,
    /// Only those that their server has confirmed in its current session. Only these can justify dropping
    /// another replica.
    Confirmed,
}

/// Erasure coding: the stripes that are being encoded, and the health of all others.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Stripes {
    encoder: Encoder,
    health: Health,
}

impl Stripes {
    pub(crate) fn table_sizes(&self) -> impl Iterator<Item = (&'static str, usize)> {
        self.encoder.table_sizes().into_iter().chain(self.health.table_sizes())
    }

    /// The damage to all stripes together.
    pub(crate) fn problems(&self) -> StripeProblems {
        self.health.problems
    }

    /// The number of encodings, verifications and reconstructions that have failed.
    pub(crate) fn errors(&self) -> u64 {
        self.encoder.errors
    }

    /// Whether a chunk is being encoded into a new stripe. Its replicas must not move meanwhile.
    pub(crate) fn is_encoding(&self, chunk: ChunkId) -> bool {
        self.encoder.contains_chunk(chunk)
    }

    /// Whether the search for new stripes has nothing left to find.
    pub(crate) fn is_idle(&self) -> bool {
        self.encoder.round.is_idle()
    }

    /// A reader waits for a shard whose chunkserver is unreachable.
    pub(crate) fn request_reconstruction(&mut self, chunk: ChunkId) {
        self.health.request_reconstruction(chunk);
    }

    /// Reserves `chunks` for stripes with each other, and releases those that were reserved before. If a
    /// leftover chunk took the place of one of them, that one would keep its replicas indefinitely.
    pub(crate) fn set_reserved_chunks(&mut self, chunks: BTreeSet<ChunkId>) {
        if !self.encoder.reserved.is_subset(&chunks) {
            self.encoder.round.mark_dirty();
        }
        self.encoder.reserved = chunks;
    }

    pub(crate) fn on_targets_changed(&mut self) {
        self.encoder.round.on_change();
    }

    pub(crate) fn on_sealed(&mut self, stripe: ChunkId) {
        self.encoder.on_sealed(stripe);
    }

    pub(crate) fn on_ended(&mut self, stripe: ChunkId) {
        self.encoder.on_ended(stripe);
    }

    pub(crate) fn count_reconstruction(&mut self, has_succeeded: bool) {
        if has_succeeded {
            self.encoder.reconstructed += 1;
        } else {
            self.encoder.errors += 1;
        }
    }
}
