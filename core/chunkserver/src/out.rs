//! Collects the effects of one input, and tracks the continuation of each in-flight disk operation.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::ChunkserverCallReply;
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::disk_lock::DiskLocks;
use cairn_core_types::disk_watch::DiskWatch;
use cairn_core_types::id::{ChunkId, OpId, Peer};
use cairn_core_types::machine::{Effect, Effects, Level};
use cairn_core_types::message::Message;
use cairn_core_types::time::{Span, Time};

/// Whether a write is synced before it counts as done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncMode {
    Sync,
    NoSync,
}

/// The continuation to run when a disk operation completes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Continuation {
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
    Ignore,
    /// A step of creating an open chunk's file.
    Created {
        stream: StreamId,
        step: CreateStep,
    },
    /// A record's bytes were written.
    Appended {
        stream: StreamId,
        record: u64,
    },
    /// The chunk file was synced up to `end`.
    AppendSynced {
        stream: StreamId,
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
    Purged(PurgedFile),
    /// A file in the quarantine was read, to find out whether it still exists.
    QuarantineProbed(DiskPath),
    /// A step of restoring the directory that an operation has missed.
    Retry(Box<Retry>),
    ReadSidecar {
        key: u64,
    },
    ReadPart(PartId),
    ScrubPositionRead {
        volume: u16,
    },
    /// A step of writing the scrubber's position.
    ScrubPositionWritten {
        volume: u16,
    },
    ScrubSidecar {
        chunk: ChunkId,
    },
    ScrubData {
        chunk: ChunkId,
    },
    /// A directory's change stamp, which determines whether a block report must list it.
    ReportStamp(ScanTarget<u8>),
    /// A directory listing for a block report. Without a `dir`, it lists the chunk directories themselves.
    Report(ScanTarget<Option<u8>>),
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

/// Identifies a write stream by the generation of its replica, so that results for an earlier stream are
/// recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct StreamId {
    pub(super) chunk: ChunkId,
    pub(super) generation: u64,
}

/// The steps of creating a chunk file, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CreateStep {
    MakeDir,
    SyncParent,
    CreateFile,
    SyncDir,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PurgedFile {
    pub(super) path: DiskPath,
    pub(super) bytes: u64,
}

/// An operation that is repeated once its directory exists.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Retry {
    pub(super) continuation: Continuation,
    pub(super) request: DiskRequest,
    pub(super) step: RetryStep,
}

/// The steps of a [`Retry`], in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum RetryStep {
    Probe,
    MakeDir,
    SyncParent,
    SyncRoot,
    Repeat,
}

/// Identifies one of the disk reads that serve the read request `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PartId {
    pub(super) key: u64,
    pub(super) part: u8,
}

/// A directory that a block report's scan examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ScanTarget<Dir> {
    pub(super) scan: u64,
    pub(super) volume: u16,
    pub(super) dir: Dir,
}

/// Pending effects and in-flight disk operations.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    effects: Vec<Effect<ChunkserverCallReply>>,
    last_op: u64,
    in_flight: BTreeMap<OpId, Continuation>,
    pub(super) watch: DiskWatch,
    pub(super) locks: DiskLocks,
    /// The requests of the in-flight operations that create, move or remove a name.
    name_changes: BTreeMap<OpId, DiskRequest>,
    /// The volume and start time of each in-flight journal sync.
    syncs: BTreeMap<OpId, (u16, Time)>,
    /// When the last write to each volume's journal started.
    journal_writes: BTreeMap<u16, Time>,
}

impl Outbox {
    pub(super) fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.effects.push(Effect::Send { to, message: message.into() });
    }

    /// Starts a write to a volume's journal.
    pub(super) fn write_journal(&mut self, request: DiskRequest, volume: u16, now: Time) {
        self.disk(request, Continuation::JournalWritten { volume });
        self.journal_writes.insert(volume, now);
    }

    /// Starts a timed sync of a volume's journal. The time includes the preceding write, because a runtime
    /// may sync the file before it reports that write.
    pub(super) fn sync_journal(&mut self, path: DiskPath, volume: u16, now: Time) {
        self.disk(DiskRequest::Sync(path), Continuation::JournalSynced { volume });
        let started_at = self.journal_writes.remove(&volume).unwrap_or(now);
        self.syncs.insert(OpId(self.last_op), (volume, started_at));
    }

    /// Returns the volume and the duration if `op` was a journal sync.
    pub(super) fn take_sync_duration(&mut self, op: OpId, now: Time) -> Option<(u16, Span)> {
        self.syncs.remove(&op).map(|(volume, started_at)| (volume, now.since(started_at)))
    }

    pub(super) fn disk(&mut self, request: DiskRequest, continuation: Continuation) {
        self.last_op += 1;
        let op = OpId(self.last_op);
        self.in_flight.insert(op, continuation);
        self.watch.begin(op, &request);
        self.locks.begin(op, &request);
        if let DiskRequest::MakeDir(_)
        | DiskRequest::Write { create: true, .. }
        | DiskRequest::Rename { .. }
        | DiskRequest::Remove(_) = request
        {
            self.name_changes.insert(op, request.clone());
        }
        self.effects.push(Effect::Disk { op, request });
    }

    /// Removes and returns the request of a completed operation, if it creates, moves or removes a name.
    pub(super) fn take_name_change(&mut self, op: OpId) -> Option<DiskRequest> {
        self.name_changes.remove(&op)
    }

    pub(super) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.effects.push(Effect::Note { level, text: text.into() });
    }

    /// Halts because of an error.
    pub(super) fn fail(&mut self, reason: impl Into<String>) {
        self.effects.push(Effect::Halt { reason: reason.into(), failed: true });
    }

    pub(super) fn shut_down(&mut self, reason: impl Into<String>) {
        self.effects.push(Effect::Halt { reason: reason.into(), failed: false });
    }

    pub(super) fn push(&mut self, effect: Effect<ChunkserverCallReply>) {
        self.effects.push(effect);
    }

    /// Returns the continuations of the in-flight operations, oldest first.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Continuation> {
        self.in_flight.values()
    }

    /// Returns the continuation of an in-flight operation.
    pub(super) fn continuation(&self, op: OpId) -> Option<&Continuation> {
        self.in_flight.get(&op)
    }

    /// Removes and returns the continuation of a completed operation.
    pub(super) fn take_continuation(&mut self, op: OpId) -> Option<Continuation> {
        self.watch.end(op);
        self.in_flight.remove(&op)
    }

    /// Ignores the results of the in-flight operations whose continuations match.
    pub(super) fn ignore(&mut self, matches: impl Fn(&Continuation) -> bool) {
        for continuation in self.in_flight.values_mut() {
            let continuation = match continuation {
                Continuation::Retry(retry) => &mut retry.continuation,
                other => other,
            };
            if matches(continuation) {
                *continuation = Continuation::Ignore;
            }
        }
    }

    pub(super) fn flush(&mut self, into: &mut Effects<ChunkserverCallReply>) {
        into.append(&mut self.effects);
    }
}
