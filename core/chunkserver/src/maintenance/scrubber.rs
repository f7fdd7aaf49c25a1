//! The order in which one volume's replicas are scrubbed: passes in the order of chunk ids, and suspects in
//! between.
//!
//! An unsealed replica that fails its check is not marked as damaged at once: it could then no longer vote,
//! and two such replicas would block the seal although the third could repair both. It becomes a *suspect*.
//! The scrubber requests the chunk's seal, and then checks the sealed replica out of turn.

use alloc::collections::BTreeSet;
use core::ops::Bound::{Excluded, Included};

use super::position::{Position, PositionFile};
use crate::context::Context;
use crate::store::Store;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{FromServer, ReplicaState};
use cairn_core_types::time::{Span, Time};

/// Pause between two passes over a volume.
pub(super) const PASS_PAUSE: Span = Span::from_ms(10_000);
/// The interval at which the seals of suspects are requested again.
const SUSPECT_INTERVAL: Span = Span::from_ms(1_000);

/// One volume's scrubber.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Scrubber {
    pub(super) position: Position,
    pub(super) file: PositionFile,
    /// The time before which no new pass begins.
    next_pass: Time,
    pub(super) suspects: BTreeSet<ChunkId>,
    next_seal_request: Time,
    /// The number of reads and passes that have ended.
    pub(super) steps: u64,
    /// When the next read may start. `None` while one is in flight.
    pub(super) next: Option<Time>,
    /// The chunk that is being verified.
    pub(super) current: Option<ChunkId>,
}

impl Scrubber {
    /// Returns the chunk to check now. If there is none, schedules the next step.
    pub(super) fn next_chunk(&mut self, cx: &mut Context, store: &Store, volume: u16) -> Option<ChunkId> {
        let chunk = self.sealed_suspect(cx, store, volume).or_else(|| self.advance(cx, store, volume));
        if chunk.is_none() {
            self.next =
                Some(if self.suspects.is_empty() { self.next_pass } else { cx.now + SUSPECT_INTERVAL });
        }
        chunk
    }

    /// Returns the next chunk of the pass, or `None` between two passes.
    fn advance(&mut self, cx: &mut Context, store: &Store, volume: u16) -> Option<ChunkId> {
        if cx.now < self.next_pass {
            return None;
        }
        self.file.store(cx, volume, self.position);
        if self.position == Position::default() {
            self.position.last = store.replicas.keys().next_back().copied().unwrap_or_default();
            self.file.postpone(cx.now);
        }
        let mut remaining =
            store.replicas.range((Excluded(self.position.cursor), Included(self.position.last)));
        if let Some((chunk, _)) = remaining.find(|(_, replica)| replica.volume == volume) {
            self.position.cursor = *chunk;
            return Some(*chunk);
        }
        self.position = Position::default();
        self.file.store(cx, volume, self.position);
        self.next_pass = cx.now + PASS_PAUSE;
        self.steps += 1;
        None
    }

    /// Takes a suspect that can be checked again, and requests the seals of the others.
    fn sealed_suspect(&mut self, cx: &mut Context, store: &Store, volume: u16) -> Option<ChunkId> {
        let replica = |chunk: &ChunkId| {
            store.replicas.get(chunk).filter(|r| r.volume == volume && r.state() != ReplicaState::Damaged)
        };
        self.suspects.retain(|chunk| replica(chunk).is_some());
        if cx.now >= self.next_seal_request {
            self.next_seal_request = cx.now + SUSPECT_INTERVAL;
            for chunk in &self.suspects {
                if let Some(open) = replica(chunk).filter(|r| r.state() == ReplicaState::Open) {
                    cx.send_to_master(FromServer::Retire { chunk: *chunk, version: open.version });
                }
            }
        }
        let is_sealed = |chunk: &ChunkId| {
            replica(chunk).is_some_and(|r| r.unsealed.is_none()) && !store.locks.is_locked(*chunk)
        };
        self.suspects.extract_if(.., is_sealed).next()
    }
}
