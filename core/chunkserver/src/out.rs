//! Collects the effects of one input, and tracks the continuation of each in-flight disk operation.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::ChunkserverCallReply;
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::{ChunkId, OpId, Peer};
use cairn_core_types::machine::{Effect, Effects, Level};
use cairn_core_types::message::Message;
use cairn_core_types::time::{Span, Time};

/// The continuation to run when a disk operation completes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Then {
    /// A step of a volume's recovery. The meaning of `tag` depends on the step.
    Recovery {
        volume: u16,
        tag: u64,
    },
    /// A step of writing the cluster id to a volume's identity.
    Adopt {
        volume: u16,
    },
    /// A step of persisting the master's log position.
    Position,
    /// A step of persisting the master addresses.
    Masters,
    JournalWritten {
        volume: u16,
    },
    JournalSynced {
        volume: u16,
    },
    /// A step of rewriting the journal.
    JournalSwitch {
        volume: u16,
    },
    /// The result is ignored, as for the removal of an old journal.
    Nothing,
    /// A step of creating an open chunk's file.
    Created {
        chunk: ChunkId,
        generation: u64,
        step: u8,
    },
    /// A record's bytes were written.
    Appended {
        chunk: ChunkId,
        generation: u64,
        record: u64,
    },
    /// The chunk file was synced up to `end`.
    AppendSynced {
        chunk: ChunkId,
        generation: u64,
        end: u64,
    },
    /// A step of a job.
    Job {
        chunk: ChunkId,
        job: u64,
    },
    /// A step of moving a duplicate replica to the quarantine.
    DuplicateMoved,
    /// A file in the quarantine was removed.
    Purged {
        path: DiskPath,
        bytes: u64,
    },
    ReadTable {
        key: u64,
    },
    ReadPart {
        key: u64,
        part: u8,
    },
    ScrubTable {
        chunk: ChunkId,
    },
    ScrubData {
        chunk: ChunkId,
    },
    /// A directory's change stamp, which determines whether a block report must list it.
    ReportStamp {
        scan: u64,
        volume: u16,
        dir: u8,
    },
    /// A directory listing for a block report.
    Report {
        scan: u64,
        volume: u16,
        dir: Option<u8>,
    },
    Space {
        volume: u16,
    },
    ShutdownSynced {
        volume: u16,
    },
    /// A whole volume was synced.
    VolumeSynced {
        volume: u16,
    },
}

/// Pending effects and in-flight disk operations.
#[derive(Clone, Debug, Default)]
pub(super) struct Out {
    effects: Vec<Effect<ChunkserverCallReply>>,
    next_op: u64,
    in_flight: BTreeMap<OpId, Then>,
    /// The volume and start time of each in-flight journal sync.
    syncs: BTreeMap<OpId, (u16, Time)>,
    /// When the last write to each volume's journal started.
    journal_writes: BTreeMap<u16, Time>,
}

impl Out {
    pub(super) fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.effects.push(Effect::Send { to, message: message.into() });
    }

    /// Starts a write to a volume's journal.
    pub(super) fn write_journal(&mut self, request: DiskRequest, volume: u16, now: Time) {
        self.disk(request, Then::JournalWritten { volume });
        self.journal_writes.insert(volume, now);
    }

    /// Starts a timed sync of a volume's journal. The time includes the preceding write, because a runtime may
    /// sync the file before it reports that write.
    pub(super) fn sync_journal(&mut self, path: DiskPath, volume: u16, now: Time) {
        self.disk(DiskRequest::Sync(path), Then::JournalSynced { volume });
        let began = self.journal_writes.remove(&volume).unwrap_or(now);
        self.syncs.insert(OpId(self.next_op), (volume, began));
    }

    /// Returns the volume and the duration if `op` was a journal sync.
    pub(super) fn took(&mut self, op: OpId, now: Time) -> Option<(u16, Span)> {
        self.syncs.remove(&op).map(|(volume, began)| (volume, now.since(began)))
    }

    pub(super) fn disk(&mut self, request: DiskRequest, then: Then) {
        self.next_op += 1;
        let op = OpId(self.next_op);
        self.in_flight.insert(op, then);
        self.effects.push(Effect::Disk { op, request });
    }

    pub(super) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.effects.push(Effect::Note { level, text: text.into() });
    }

    pub(super) fn halt(&mut self, reason: impl Into<String>, failed: bool) {
        self.effects.push(Effect::Halt { reason: reason.into(), failed });
    }

    pub(super) fn push(&mut self, effect: Effect<ChunkserverCallReply>) {
        self.effects.push(effect);
    }

    /// Returns the continuations of the in-flight operations, oldest first.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Then> {
        self.in_flight.values()
    }

    /// Returns the continuation of an in-flight operation.
    pub(super) fn continuation(&self, op: OpId) -> Option<&Then> {
        self.in_flight.get(&op)
    }

    /// Removes and returns the continuation of a completed operation.
    pub(super) fn ended(&mut self, op: OpId) -> Option<Then> {
        self.in_flight.remove(&op)
    }

    pub(super) fn flush(&mut self, into: &mut Effects<ChunkserverCallReply>) {
        into.append(&mut self.effects);
    }
}
