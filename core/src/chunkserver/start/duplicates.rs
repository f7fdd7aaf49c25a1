//! Of two replicas that a start found on two volumes one stays; the files of the other go into the quarantine, one chunk after
//! the other and in the order that survives a crash: as with a drop, what the journal promises is forgotten before its file goes.
//! None goes as long as a power cut may take the one that stays.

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

/// A replica that lost.
#[derive(Clone, Debug, Hash)]
struct Duplicate {
    chunk: ChunkId,
    volume: u16,
    /// Its journal is to forget what it promises before its files go; else it does so when they are gone.
    forgets_first: bool,
    /// A power cut may still take the one that stays.
    is_needed: bool,
    phase: Phase,
    script: Script,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Waiting,
    /// The journal is forgetting what it promises.
    Forgetting,
    Moving,
}

/// All that are still to go.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Duplicates {
    waiting: VecDeque<Duplicate>,
    /// How many there were.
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

/// How many there were decides nothing.
impl Hash for Duplicates {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.waiting.hash(state);
    }
}

impl Chunkserver {
    /// Nothing is done to it before [`Chunkserver::start_duplicates`]: the journal may be written anew from the replicas that are in
    /// their places.
    ///
    /// `keep`: it is not to be purged.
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

    /// Whether a chunk's names on some volume are still those of a replica that lost.
    pub fn is_losing(&self, chunk: ChunkId) -> bool {
        self.start.duplicates.waiting.iter().any(|duplicate| duplicate.chunk == chunk)
    }

    /// The first of them goes, unless one is under way.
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
            // What could not be moved the next start finds again.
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

    /// A volume is out of use: its journal answers nobody any more. Disk operations that are under way will still be answered.
    pub(in crate::chunkserver) fn abandon_duplicates(&mut self, volume: u16) {
        self.start
            .duplicates
            .waiting
            .retain(|duplicate| duplicate.volume != volume || duplicate.phase == Phase::Moving);
        self.start_duplicates();
    }

    /// The next one to go comes to the front, unless one is under way; false if there is none, or all that are left are needed. If
    /// the one that stayed turned out to be damaged before it was durable, this one is left where it is: the next start takes it.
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
