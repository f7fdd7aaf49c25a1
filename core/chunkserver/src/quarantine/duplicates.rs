//! Removes duplicate replicas. If recovery finds a chunk on two volumes, one replica stays and the other is
//! moved to the quarantine.
//!
//! Duplicates are moved one at a time, in a crash-safe order: as with a drop, the journal forgets a replica
//! after its sidecar is moved, and an unsealed one without a sidecar before its file is moved. No duplicate
//! is moved while a power loss could still destroy the replica that stays.
//!
//! If the preferred replica is damaged or unsealed, the duplicate may be the only good one. Such a fallback
//! stays in place with its journal records, where the next startup finds it, until the preferred replica is
//! sealed and intact, or is dropped. If the preferred replica is in memory and the fallback is on a disk, or
//! the fallback's version is unknown, the fallback stays until the master orders a drop or a copy of the
//! chunk.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::{Quarantine, quarantine_steps};
use crate::context::Context;
use crate::event::Waiter;
use crate::journal::Record;
use crate::out::{Continuation, SyncMode};
use crate::replica::Replica;
use crate::store::{DuplicateRecords, Store};
use crate::volume::script::Script;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::ReplicaState;
use cairn_core_types::reached;

/// Deferred duplicates wait until the queue is shorter than this. A whole disk may be deferred, and each step
/// visits the queue.
const MAX_QUEUED_DEFERRED: Limit<usize> = Limit::new("duplicates.queued_deferred", 256, 1);

/// A replica to be quarantined in favor of one on another volume.
#[derive(Clone, Debug, Hash)]
struct Duplicate {
    chunk: ChunkId,
    volume: u16,
    /// See [`DuplicateRecords::forgets_first`].
    forgets_first: bool,
    /// The replica that stays is not durable yet.
    is_needed: bool,
    phase: Phase,
    script: Script,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Waiting,
    /// Waiting for the journal to forget the replica.
    Forgetting,
    Moving,
}

/// The queue of duplicates to quarantine.
#[derive(Clone, Debug, Default)]
pub(super) struct Duplicates {
    waiting: VecDeque<Duplicate>,
    /// The number of duplicates found since startup.
    found: u64,
}

impl Duplicates {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether the files of a duplicate of `chunk` are being moved to the quarantine.
    pub(super) fn is_moving(&self, chunk: ChunkId) -> bool {
        self.waiting.front().is_some_and(|first| first.chunk == chunk && first.phase == Phase::Moving)
    }

    fn front_in(&mut self, phase: Phase) -> Option<&mut Duplicate> {
        self.waiting.front_mut().filter(|duplicate| duplicate.phase == phase)
    }

    pub(super) fn found(&self) -> u64 {
        self.found
    }
}

/// Omits the counter, which does not affect behavior.
impl Hash for Duplicates {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.waiting.hash(state);
    }
}

impl Quarantine {
    /// Queues the move of a duplicate.
    ///
    /// Nothing happens until [`Quarantine::start_duplicates`], because logging may trigger a journal rewrite,
    /// which needs all replicas to be installed.
    pub(crate) fn add_duplicate(
        &mut self,
        cx: &Context,
        store: &mut Store,
        chunk: ChunkId,
        replica: &Replica,
    ) {
        self.add_fallback(store, chunk, replica);
        self.queue_duplicate(cx, store, chunk, replica.volume);
    }

    /// Records a duplicate that stays in place until it is released.
    pub(crate) fn add_fallback(&mut self, store: &mut Store, chunk: ChunkId, replica: &Replica) {
        self.duplicates.found += 1;
        let forgets_first = replica.unsealed.is_some() && !replica.may_have_stray_sidecar();
        let records = DuplicateRecords {
            records: replica.snapshot(chunk),
            forgets_first,
            is_fallback: true,
            may_be_newer: replica.may_be_newer(),
            is_deferred: false,
        };
        store.duplicate_records.insert((replica.volume, chunk), records);
    }

    /// Starts to move the fallbacks whose preferred replica is now sealed, intact and known to be no worse.
    pub(crate) fn release_fallbacks(&mut self, cx: &mut Context, store: &mut Store) {
        let is_settled = |&(volume, chunk): &(u16, ChunkId)| {
            let replaces =
                |r: &Replica| r.state() == ReplicaState::Sealed && !cx.is_more_durable(volume, r.volume);
            store.replicas.get(&chunk).is_some_and(replaces) && !store.locks.is_locked(chunk)
        };
        let fallbacks = store
            .duplicate_records
            .iter()
            .filter(|(_, duplicate)| duplicate.is_fallback && !duplicate.may_be_newer);
        let settled: Vec<(u16, ChunkId)> = fallbacks.map(|(key, _)| *key).filter(is_settled).collect();
        for (volume, chunk) in settled {
            self.queue_duplicate(cx, store, chunk, volume);
            self.start_duplicates(cx, store);
        }
    }

    /// Queues some of the duplicates that were deferred, if their volumes respond again.
    pub(crate) fn queue_deferred_duplicates(&mut self, cx: &Context, store: &mut Store) {
        let responding = (0..cx.setup.volumes).filter(|volume| store.volumes[*volume].is_in_service());
        let due: Vec<(u16, ChunkId)> = responding
            .flat_map(|volume| store.duplicate_records.range((volume, ChunkId::MIN)..=(volume, ChunkId::MAX)))
            .filter(|((_, chunk), duplicate)| duplicate.is_deferred && !store.locks.is_locked(*chunk))
            .map(|(key, _)| *key)
            .take(MAX_QUEUED_DEFERRED.get().saturating_sub(self.duplicates.len()))
            .collect();
        for (volume, chunk) in due {
            self.queue_duplicate(cx, store, chunk, volume);
        }
    }

    /// Starts to move all duplicates of a chunk that are still in place.
    pub(crate) fn release_duplicates(&mut self, cx: &mut Context, store: &mut Store, chunk: ChunkId) {
        for volume in 0..cx.setup.volumes {
            if !self.duplicates.waiting.iter().any(|queued| (queued.chunk, queued.volume) == (chunk, volume))
            {
                self.queue_duplicate(cx, store, chunk, volume);
            }
        }
        self.start_duplicates(cx, store);
    }

    /// Queues the move of the chunk's duplicate on `volume`, if there is one.
    fn queue_duplicate(&mut self, cx: &Context, store: &mut Store, chunk: ChunkId, volume: u16) {
        let Some(duplicate) = store.duplicate_records.get_mut(&(volume, chunk)) else { return };
        duplicate.is_fallback = false;
        // All volumes share the queue, so one that hangs would hold up the others.
        duplicate.is_deferred = store.volumes[volume].is_hung();
        if duplicate.is_deferred {
            return;
        }
        let forgets_first = duplicate.forgets_first;
        let script = quarantine_steps(cx, store, chunk, volume);
        self.duplicates.waiting.push_back(Duplicate {
            chunk,
            volume,
            forgets_first,
            is_needed: false,
            phase: Phase::Waiting,
            script,
        });
    }

    /// Returns whether a duplicate of the chunk still awaits its move to the quarantine.
    pub(crate) fn has_pending_duplicate(&self, chunk: ChunkId) -> bool {
        self.duplicates.waiting.iter().any(|duplicate| duplicate.chunk == chunk)
    }

    /// Starts on the next duplicate, unless one is in progress.
    pub(crate) fn start_duplicates(&mut self, cx: &mut Context, store: &mut Store) {
        if self.is_duplicate_waiting() {
            self.step_duplicates(cx, store);
        }
    }

    fn is_duplicate_waiting(&self) -> bool {
        self.duplicates.waiting.front().is_some_and(|duplicate| duplicate.phase == Phase::Waiting)
    }

    pub(crate) fn on_duplicate_moved(&mut self, cx: &mut Context, store: &mut Store, result: &DiskResult) {
        let Some(duplicate) = self.duplicates.front_in(Phase::Moving) else {
            return invariant_violated!(cx.out, "no duplicate replica is being moved");
        };
        if duplicate.script.check(result).is_err() {
            // The next startup finds the duplicate again.
            reached!("duplicates.not_moved");
            if core::mem::take(&mut duplicate.script).will_rename() {
                // The sidecar may still be in place, so the journal must not forget the replica.
                self.duplicates.waiting.pop_front();
            }
        }
        self.step_duplicates(cx, store);
    }

    pub(crate) fn on_duplicate_forgotten(&mut self, cx: &mut Context, store: &mut Store) {
        let Some(duplicate) = self.duplicates.front_in(Phase::Forgetting) else {
            return invariant_violated!(cx.out, "no duplicate replica waits for the journal");
        };
        duplicate.phase = Phase::Moving;
        self.step_duplicates(cx, store);
    }

    /// Drops the queued duplicates of a failed volume, whose journal resumes no more waiters. One that is
    /// being moved stays queued, because its disk operation will still complete.
    pub(crate) fn abandon_duplicates(&mut self, cx: &mut Context, store: &mut Store, volume: u16) {
        self.duplicates
            .waiting
            .retain(|duplicate| duplicate.volume != volume || duplicate.phase == Phase::Moving);
        self.start_duplicates(cx, store);
    }

    /// Moves the next removable duplicate to the front, unless one is in progress. Returns false if none is
    /// left or all are still needed. If the preferred replica was found damaged before it became durable, its
    /// duplicate stays on disk for the next startup to use.
    fn choose_duplicate(&mut self, store: &Store) -> bool {
        if !self.is_duplicate_waiting() {
            return !self.duplicates.waiting.is_empty();
        }
        let replicas = &store.replicas;
        let preferred_state = |duplicate: &Duplicate| {
            replicas.get(&duplicate.chunk).map(|r| (r.state(), r.stored().is_at_risk()))
        };
        self.duplicates.waiting.retain(|duplicate| {
            !duplicate.is_needed || !matches!(preferred_state(duplicate), Some((ReplicaState::Damaged, _)))
        });
        for duplicate in &mut self.duplicates.waiting {
            duplicate.is_needed = preferred_state(duplicate) == Some((ReplicaState::Sealed, true));
            if duplicate.is_needed {
                reached!("duplicates.needed");
            }
        }
        let Some(next) = self.duplicates.waiting.iter().position(|duplicate| !duplicate.is_needed) else {
            return false;
        };
        self.duplicates.waiting.swap(0, next);
        true
    }

    fn step_duplicates(&mut self, cx: &mut Context, store: &mut Store) {
        while self.choose_duplicate(store)
            && let Some(duplicate) = self.duplicates.waiting.front_mut()
        {
            let Duplicate { chunk, volume, forgets_first, phase, .. } = *duplicate;
            if !store.volumes[volume].is_ready() {
                self.duplicates.waiting.pop_front();
                continue;
            }
            if phase == Phase::Waiting {
                duplicate.phase = if forgets_first { Phase::Forgetting } else { Phase::Moving };
                if forgets_first {
                    reached!("duplicates.forgotten_first");
                    return store.log(
                        cx,
                        volume,
                        alloc::vec![Record::Forget { chunk }],
                        Waiter::Duplicate,
                        SyncMode::Sync,
                    );
                }
            }
            let Some(request) = duplicate.script.next() else {
                self.duplicates.waiting.pop_front();
                if !forgets_first {
                    store.forget_in_journal(cx, volume, chunk);
                }
                continue;
            };
            return cx.out.disk(request, Continuation::DuplicateMoved);
        }
    }
}
