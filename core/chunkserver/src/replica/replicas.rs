//! The table of a server's replicas, with a change counter that lets an observer skip the table if nothing
//! has changed.

use alloc::collections::{BTreeMap, BTreeSet};
use core::hash::{Hash, Hasher};
use core::ops::Deref;

use super::totals::Totals;
use super::{Replica, Stored, Unsealed};
use crate::context::Context;
use crate::out::StreamId;
use crate::stream::Stream;
use crate::stream::gate::Gate;
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{Grant, ReplicaState, SealedChunk};
use cairn_core_types::time::Time;

/// Dereferences to a map for reading. Every mutation goes through a method that counts it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas {
    all: BTreeMap<ChunkId, Replica>,
    touched: u64,
    /// The volume, directory and id of each replica.
    by_directory: BTreeSet<(u16, u8, ChunkId)>,
    /// The sums over all replicas except `borrowed`.
    totals: Totals,
    /// The replica that `get_mut` returned last. Its caller may have changed it since.
    borrowed: Option<ChunkId>,
    /// Chunks whose replica has a stream.
    open: BTreeSet<ChunkId>,
    /// When batches stop waiting at the gates of these tails. The timer of a tail that ends stays until it is
    /// due.
    gate_timers: BTreeSet<(Time, ChunkId)>,
    /// The last generation that was allocated.
    generation: u64,
}

/// A write stream together with the facts about its replica that the pipeline needs.
pub(crate) struct StreamView<'a> {
    pub(crate) id: StreamId,
    pub(crate) volume: u16,
    pub(crate) version: ChunkVersion,
    /// See [`Replica::length`].
    pub(crate) acknowledged: u64,
    pub(crate) grant: &'a Grant,
    /// This server's position in the pipeline.
    pub(crate) position: usize,
    pub(crate) stream: &'a mut Stream,
}

impl Deref for Replicas {
    type Target = BTreeMap<ChunkId, Replica>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Replicas {
    pub(crate) fn get_mut(&mut self, chunk: &ChunkId) -> Option<&mut Replica> {
        self.touched += 1;
        if self.borrowed == Some(*chunk) {
            return self.all.get_mut(chunk);
        }
        self.end_borrow();
        let replica = self.all.get_mut(chunk)?;
        self.totals.subtract(replica);
        self.borrowed = Some(*chunk);
        Some(replica)
    }

    fn end_borrow(&mut self) {
        if let Some(replica) = self.borrowed.take().and_then(|chunk| self.all.get(&chunk)) {
            self.totals.add(replica);
        }
    }

    /// Returns the sums over all replicas, without visiting them.
    pub(crate) fn totals(&self) -> Totals {
        let mut totals = self.totals.clone();
        if let Some(replica) = self.borrowed.and_then(|chunk| self.all.get(&chunk)) {
            totals.add(replica);
        }
        totals
    }

    /// Returns the replicas of a volume whose ids have `dir` as their lowest byte.
    pub(crate) fn in_directory(&self, volume: u16, dir: u8) -> impl Iterator<Item = (ChunkId, &Replica)> {
        let keys = self.by_directory.range((volume, dir, ChunkId::MIN)..=(volume, dir, ChunkId::MAX));
        keys.filter_map(|(.., chunk)| Some((*chunk, self.all.get(chunk)?)))
    }

    /// Returns the directories of a volume that have replicas.
    pub(crate) fn directories(&self, volume: u16) -> impl Iterator<Item = u8> {
        let first_from = move |dir| {
            let (found, dir, _) = self.by_directory.range((volume, dir, ChunkId::MIN)..).next()?;
            (*found == volume).then_some(*dir)
        };
        core::iter::successors(first_from(0), move |dir| first_from(dir.checked_add(1)?))
    }

    /// Returns a replica that must exist, because the caller has just found it or holds its lock. `None` is a
    /// violated invariant, and the caller must abandon its operation.
    #[track_caller]
    pub(crate) fn require(&self, cx: &mut Context, chunk: ChunkId) -> Option<&Replica> {
        required(cx, chunk, "replica", self.get(&chunk))
    }

    #[track_caller]
    pub(crate) fn require_mut(&mut self, cx: &mut Context, chunk: ChunkId) -> Option<&mut Replica> {
        required(cx, chunk, "replica", self.get_mut(&chunk))
    }

    #[track_caller]
    pub(crate) fn require_unsealed(&self, cx: &mut Context, chunk: ChunkId) -> Option<&Unsealed> {
        required(
            cx,
            chunk,
            "unsealed replica",
            self.get(&chunk).and_then(|replica| replica.unsealed.as_deref()),
        )
    }

    #[track_caller]
    pub(crate) fn require_unsealed_mut(&mut self, cx: &mut Context, chunk: ChunkId) -> Option<&mut Unsealed> {
        let unsealed = self.get_mut(&chunk).and_then(|replica| replica.unsealed.as_deref_mut());
        required(cx, chunk, "unsealed replica", unsealed)
    }

    /// Like [`Replicas::require`], for a replica that must have a stream.
    #[track_caller]
    pub(crate) fn require_stream(&mut self, cx: &mut Context, chunk: ChunkId) -> Option<StreamView<'_>> {
        required(cx, chunk, "stream", self.stream_view(chunk))
    }

    pub(crate) fn stream_view(&mut self, chunk: ChunkId) -> Option<StreamView<'_>> {
        let replica = self.get_mut(&chunk)?;
        let unsealed = replica.unsealed.as_deref_mut()?;
        Some(StreamView {
            id: StreamId { chunk, generation: replica.generation },
            volume: replica.volume,
            version: replica.version,
            acknowledged: replica.length,
            grant: &unsealed.grant,
            position: usize::from(unsealed.position),
            stream: unsealed.stream.as_mut()?,
        })
    }

    pub(crate) fn insert(&mut self, chunk: ChunkId, replica: Replica) {
        self.remove(&chunk);
        self.totals.add(&replica);
        self.by_directory.insert((replica.volume, chunk.0 as u8, chunk));
        self.all.insert(chunk, replica);
    }

    pub(crate) fn remove(&mut self, chunk: &ChunkId) {
        self.touched += 1;
        self.end_borrow();
        if let Some(replica) = self.all.remove(chunk) {
            self.totals.subtract(&replica);
            self.by_directory.remove(&(replica.volume, chunk.0 as u8, *chunk));
        }
    }

    /// The chunks whose replicas have a write stream.
    pub(crate) fn open(&self) -> &BTreeSet<ChunkId> {
        &self.open
    }

    pub(crate) fn add_open(&mut self, chunk: ChunkId) {
        self.open.insert(chunk);
    }

    pub(crate) fn remove_open(&mut self, chunk: ChunkId) {
        self.open.remove(&chunk);
    }

    /// Allocates a generation that no replica has had in this process.
    pub(crate) fn next_generation(&mut self) -> u64 {
        self.generation += 1;
        self.generation
    }

    /// Returns a counter that increases whenever a replica may have changed.
    pub(crate) fn touched(&self) -> u64 {
        self.touched
    }

    /// Returns the replica's stream if its generation matches.
    pub(crate) fn stream(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.get_mut(&id.chunk).filter(|r| r.generation == id.generation)?.stream()
    }

    pub(crate) fn open_stream(&mut self, chunk: ChunkId, version: ChunkVersion) -> Option<&mut Stream> {
        let replica = self.get_mut(&chunk).filter(|replica| replica.version == version)?;
        replica.stream().filter(|stream| !stream.stopped)
    }

    /// Returns the gate of a tail that accepts appends and has this server as its primary.
    pub(crate) fn gate(&mut self, chunk: ChunkId, version: ChunkVersion) -> Option<&mut Gate> {
        self.open_stream(chunk, version)?.gate.as_deref_mut()
    }

    pub(crate) fn set_gate_timer(&mut self, at: Time, chunk: ChunkId) {
        self.gate_timers.insert((at, chunk));
    }

    pub(crate) fn clear_gate_timer(&mut self, at: Time, chunk: ChunkId) {
        self.gate_timers.remove(&(at, chunk));
    }

    pub(crate) fn gate_wake(&self) -> Option<Time> {
        self.gate_timers.first().map(|(at, _)| *at)
    }

    /// Removes one gate timer that is due, and returns its tail.
    pub(crate) fn pop_due_gate(&mut self, now: Time) -> Option<ChunkId> {
        self.gate_wake().filter(|at| *at <= now)?;
        self.gate_timers.pop_first().map(|(_, chunk)| chunk)
    }

    /// Returns whether a replica accepts appends.
    pub(crate) fn is_open(&self, chunk: ChunkId) -> bool {
        self.get(&chunk).is_some_and(|r| r.state == ReplicaState::Open)
    }

    pub(crate) fn has_generation(&self, chunk: ChunkId, generation: u64) -> bool {
        self.get(&chunk).is_some_and(|r| r.generation == generation)
    }

    pub(crate) fn has_intact(&self, sealed: &SealedChunk) -> bool {
        self.get(&sealed.chunk).is_some_and(|r| {
            r.state == ReplicaState::Sealed
                && r.version == sealed.version
                && r.length == sealed.length
                && r.crc == sealed.crc
        })
    }

    /// Returns whether the journal durably holds everything that recovery would need to redo a seal at this
    /// length.
    pub(crate) fn is_fully_journaled(&self, chunk: ChunkId, length: u64) -> bool {
        let Some(replica) = self.get(&chunk) else { return false };
        if replica.unsealed.as_ref().is_some_and(|unsealed| unsealed.is_journal_ahead) {
            return false;
        }
        let is_fenced = replica.unsealed.as_ref().is_some_and(|u| u.stream.is_none() && u.fence_logged);
        replica.logged.is_some() && replica.stored == Stored::Durable && is_fenced && replica.length == length
    }

    /// Returns whether an earlier process left the data in the page cache. A sync then guarantees nothing
    /// unless the data is rewritten.
    pub(crate) fn is_inherited(&self, chunk: ChunkId) -> bool {
        self.get(&chunk).is_some_and(|r| r.stored == Stored::Inherited)
    }

    pub(crate) fn is_async(&self, chunk: ChunkId) -> bool {
        let unsealed = self.get(&chunk).and_then(|r| r.unsealed.as_ref());
        unsealed.is_some_and(|u| u.grant.durability == Durability::Async)
    }

    /// Releases the replica's journaled data after the steps of `write_back_replica` have succeeded.
    pub(crate) fn on_replica_written_back(&mut self, chunk: ChunkId) {
        if let Some(replica) = self.get_mut(&chunk) {
            replica.mark_written_back();
        }
    }
}

#[track_caller]
fn required<T>(cx: &mut Context, chunk: ChunkId, kind: &str, value: Option<T>) -> Option<T> {
    if value.is_none() {
        invariant_violated!(cx.out, "{chunk} has no {kind}");
    }
    value
}

/// Omits the change counter and the derived fields, which do not affect behavior.
impl Hash for Replicas {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.all, &self.open, &self.gate_timers).hash(state);
    }
}
