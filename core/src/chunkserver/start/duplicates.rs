//! Removes duplicate replicas. If recovery finds a chunk on two volumes, one replica stays and the other is
//! moved to the quarantine.
//!
//! Duplicates are moved one at a time, in a crash-safe order: as with a drop, the journal forgets an unsealed
//! replica before its file is moved. No duplicate is moved while a power loss could still destroy the replica
//! that stays.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::out::Then;
use crate::chunkserver::volume::script::Script;
use crate::disk::DiskResult;
use crate::id::ChunkId;
use crate::message::ReplicaState;
use crate::reached;

/// A replica to be quarantined in favor of one on another volume.
#[derive(Clone, Debug, Hash)]
struct Duplicate {
    chunk: ChunkId,
    volume: u16,
    /// Whether the journal must forget the replica before its files are moved, instead of afterwards.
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
pub(in crate::chunkserver) struct Duplicates {
    waiting: VecDeque<Duplicate>,
    /// The number of duplicates found since startup.
    found: u64,
}

impl Duplicates {
    pub(in crate::chunkserver) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(in crate::chunkserver) fn found(&self) -> u64 {
        self.found
    }
}

/// Omits the counter, which does not affect behavior.
impl Hash for Duplicates {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.waiting.hash(state);
    }
}

impl Chunkserver {
    /// Queues a duplicate for the quarantine. With `keep`, its files are never purged.
    ///
    /// Nothing happens until [`Chunkserver::start_duplicates`], because logging may trigger a journal
    /// rewrite, which needs all replicas to be installed.
    pub(in crate::chunkserver) fn quarantine_duplicate(
        &mut self,
        chunk: ChunkId,
        volume: u16,
        is_unsealed: bool,
        keep: bool,
    ) {
        self.start.duplicates.found += 1;
        let script = self.quarantine_steps(chunk, volume, keep);
        let (forgets_first, is_needed, phase) = (is_unsealed, false, Phase::Waiting);
        self.start.duplicates.waiting.push_back(Duplicate {
            chunk,
            volume,
            forgets_first,
            is_needed,
            phase,
            script,
        });
    }

    /// Returns whether a duplicate of the chunk still awaits its move to the quarantine.
    pub fn is_losing(&self, chunk: ChunkId) -> bool {
        self.start.duplicates.waiting.iter().any(|duplicate| duplicate.chunk == chunk)
    }

    /// Starts on the next duplicate, unless one is in progress.
    pub(in crate::chunkserver) fn start_duplicates(&mut self) {
        if self.is_duplicate_waiting() {
            self.step_duplicates();
        }
    }

    fn is_duplicate_waiting(&self) -> bool {
        self.start.duplicates.waiting.front().is_some_and(|duplicate| duplicate.phase == Phase::Waiting)
    }

    pub(in crate::chunkserver) fn on_duplicate_moved(&mut self, result: &DiskResult) {
        if let Some(duplicate) = self.start.duplicates.waiting.front_mut()
            && duplicate.script.check(result).is_err()
        {
            // The next startup finds the duplicate again.
            reached!("duplicates.not_moved");
            duplicate.script = Script::default();
        }
        self.step_duplicates();
    }

    pub(in crate::chunkserver) fn on_duplicate_forgotten(&mut self) {
        if let Some(duplicate) = self.start.duplicates.waiting.front_mut() {
            duplicate.phase = Phase::Moving;
        }
        self.step_duplicates();
    }

    /// Drops the queued duplicates of a failed volume, whose journal resumes no more waiters. One that is
    /// being moved stays queued, because its disk operation will still complete.
    pub(in crate::chunkserver) fn abandon_duplicates(&mut self, volume: u16) {
        self.start
            .duplicates
            .waiting
            .retain(|duplicate| duplicate.volume != volume || duplicate.phase == Phase::Moving);
        self.start_duplicates();
    }

    /// Moves the next removable duplicate to the front, unless one is in progress. Returns false if none is
    /// left or all are still needed. If the preferred replica was found damaged before it became durable, its
    /// duplicate stays on disk for the next startup to use.
    fn choose_duplicate(&mut self) -> bool {
        if !self.is_duplicate_waiting() {
            return !self.start.duplicates.waiting.is_empty();
        }
        let replicas = &self.replicas;
        let stays =
            |duplicate: &Duplicate| replicas.get(&duplicate.chunk).map(|r| (r.state, r.stored.is_at_risk()));
        self.start.duplicates.waiting.retain(|duplicate| {
            !duplicate.is_needed || !matches!(stays(duplicate), Some((ReplicaState::Damaged, _)))
        });
        for duplicate in &mut self.start.duplicates.waiting {
            duplicate.is_needed = stays(duplicate) == Some((ReplicaState::Sealed, true));
            if duplicate.is_needed {
                reached!("duplicates.needed");
            }
        }
        let Some(next) = self.start.duplicates.waiting.iter().position(|duplicate| !duplicate.is_needed)
        else {
            return false;
        };
        self.start.duplicates.waiting.swap(0, next);
        true
    }

    fn step_duplicates(&mut self) {
        while self.choose_duplicate()
            && let Some(&Duplicate { chunk, volume, forgets_first, phase, .. }) =
                self.start.duplicates.waiting.front()
        {
            let is_in_use = self.volume(volume).is_ready();
            let Some(duplicate) = self.start.duplicates.waiting.front_mut().filter(|_| is_in_use) else {
                self.start.duplicates.waiting.pop_front();
                continue;
            };
            if phase == Phase::Waiting {
                duplicate.phase = if forgets_first { Phase::Forgetting } else { Phase::Moving };
                if forgets_first {
                    reached!("duplicates.forgotten_first");
                    return self.log(volume, alloc::vec![Record::Forget { chunk }], Waiter::Duplicate, true);
                }
            }
            let Some(request) = duplicate.script.next() else {
                self.start.duplicates.waiting.pop_front();
                if !forgets_first {
                    self.forget_in_journal(volume, chunk);
                }
                continue;
            };
            self.schedule_purge(&request);
            return self.out.disk(request, Then::DuplicateMoved);
        }
    }
}
