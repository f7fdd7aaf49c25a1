//! The per-volume journal. It records the state that replica files do not hold: the acknowledged lengths of
//! unsealed replicas, the data of small writes, fences, tombstones and known damage.
//!
//! Records are idempotent and never weaken what a replica has acknowledged, so it is harmless to replay a
//! snapshot together with records that it already contains. Records of many chunks share one batch, which
//! takes one write and one sync.

mod replay;
pub(super) mod write_back;
mod writer;

pub(super) use self::replay::{Replay, Replayed};

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::event::Waiter;
use super::stream::dedup::WriterSequences;
use super::volume::script::Script;
use super::volume::{PerVolume, names};
use crate::out::SyncMode;
use cairn_core_types::codec::{self, DecodeError};
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::{BootId, ChunkId, ChunkVersion, SessionId, VolumeId, WriterId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::limits::JOURNAL_BATCH_BYTES;
use cairn_core_types::log::{BatchWriter, FileHeader, HEADER_BYTES, LogKind, MAX_RECORD};
use cairn_core_types::message::{Grant, SealedChunk, WriterMark};
use cairn_core_types::violation;

/// The journals of all volumes.
pub(super) type Journals = PerVolume<Journal>;

struct WrittenBatch {
    resumable: Vec<Waiter>,
    needs_sync: bool,
}

/// The progress of a journal's final sync at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Closing {
    #[default]
    No,
    Wanted,
    Syncing,
    Done,
}

/// The number and append position of a rewritten journal.
type Successor = (u64, AppendPosition);

#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub(super) enum Record {
    /// A replica was created. Logged with its first READY or fence.
    Opened { grant: Grant, position: u8, writer: WriterId },
    /// The bytes below `length` are as durable as the grant requires. `crcs` replaces the block checksums
    /// from `first_block` on.
    Ready {
        chunk: ChunkId,
        version: ChunkVersion,
        length: u64,
        record: u64,
        first_block: u32,
        crcs: Vec<u32>,
    },
    /// Versions up to and including `fence` accept no more appends.
    Fenced { chunk: ChunkId, fence: ChunkVersion },
    /// The chunk was absent when `version` was fenced. Opening it is rejected for the rest of the session
    /// (rule 3).
    Tombstone { chunk: ChunkId, version: ChunkVersion, session: SessionId },
    /// The replica with this version was found damaged.
    Damaged { chunk: ChunkId, version: ChunkVersion },
    /// Discards all earlier records about the replica: it was sealed, dropped, replaced or found to be
    /// intact.
    Forget { chunk: ChunkId },
    /// The machine boot during which the journal file was created. Always the first record.
    Begun { boot: BootId },
    /// The last sequence numbers of the writers of a file's tail (chunk protocol, rule 15). Entries beyond
    /// the READY length are ignored.
    Marks { chunk: ChunkId, marks: Vec<WriterMark> },
    /// Data of an unsealed replica that the next READY covers, and that may not be durable in the chunk file.
    Bytes { chunk: ChunkId, version: ChunkVersion, offset: u64, bytes: Bytes },
    /// The replica was sealed at its READY length. Its sidecar may not be durable yet.
    Sealed { sealed: SealedChunk },
}

impl Record {
    /// Returns the op code and the payload.
    pub(super) fn encode(&self) -> (u8, Vec<u8>) {
        let op = match self {
            Record::Opened { .. } => 1,
            Record::Ready { .. } => 2,
            Record::Fenced { .. } => 3,
            Record::Tombstone { .. } => 4,
            Record::Damaged { .. } => 5,
            Record::Forget { .. } => 6,
            Record::Begun { .. } => 7,
            Record::Marks { .. } => 8,
            Record::Bytes { .. } => 9,
            Record::Sealed { .. } => 10,
        };
        (op, codec::encode(self))
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Record, DecodeError> {
        codec::decode::<Record, MAX_RECORD>(payload)
    }
}

#[derive(Clone, Debug, Hash)]
struct Pending {
    record: Record,
    waiter: Waiter,
    sync: bool,
}

/// A batch that is being written or synced.
#[derive(Clone, Debug, Hash)]
struct InFlightBatch {
    start: u64,
    end: u64,
    /// Retained so that the write can be retried if the disk is full.
    bytes: Bytes,
    records: u64,
    waiters: Vec<(Waiter, bool)>,
    sync: bool,
}

/// The append position of a journal file. Everything before it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct AppendPosition {
    pub(super) offset: u64,
    pub(super) next_index: u64,
    /// Whether the file ends with an end marker, which states that everything before it is durable.
    pub(super) has_end_marker: bool,
}

/// The write side of a journal. At most one batch is in flight, while records accumulate for the next one.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Journal {
    number: u64,
    /// The offset of the next batch.
    end: u64,
    durable_end: u64,
    next_index: u64,
    pending: VecDeque<Pending>,
    in_flight: Option<InFlightBatch>,
    /// The write of the in-flight batch failed because the disk is full.
    awaits_space: bool,
    /// Whether the file ends with an end marker, which states that everything before it is durable.
    has_end_marker: bool,
    /// A replacement file is being written, so no batch may start.
    rewriting: bool,
    /// A batch has completed but not all of its waiters have been resumed, so the in-memory state lags behind
    /// the journal.
    waking: bool,
    /// The file size above which the journal is rewritten.
    rewrite_at: u64,
    /// A replica's state has changed in a way that no appended record expresses, since the last rewrite took
    /// its snapshot.
    is_rewrite_requested: bool,
    /// The file size after the last attempt to rewrite it.
    compacted_size: u64,
    syncs: u64,
    /// The remaining steps of a journal rewrite, and the new journal. The latter is `None` if the rewrite
    /// failed and the old journal stays.
    switch: Option<(Script, Option<Successor>)>,
    closing: Closing,
}

impl Journal {
    /// The journal of a volume that is not recovered yet.
    pub(super) fn starting() -> Journal {
        Journal { has_end_marker: true, ..Journal::default() }
    }

    /// Continues the file that recovery left. A shutdown that was requested meanwhile stays requested.
    pub(super) fn resume(&mut self, number: u64, end: AppendPosition, rewrite_at: u64) {
        let AppendPosition { offset: end, next_index, has_end_marker } = end;
        let closing = self.closing;
        *self = Journal {
            number,
            end,
            durable_end: end,
            next_index,
            has_end_marker,
            rewrite_at,
            closing,
            ..Journal::default()
        };
    }

    /// The length of the file in bytes.
    pub(super) fn length(&self) -> u64 {
        self.end
    }

    /// The number of syncs since the start.
    pub(super) fn syncs(&self) -> u64 {
        self.syncs
    }

    /// While the waiters of a batch are being notified, no new batch or rewrite starts.
    pub(super) fn set_waking(&mut self, waking: bool) {
        self.waking = waking;
    }

    /// Requests the last sync before a shutdown.
    pub(super) fn request_close(&mut self) {
        self.closing = Closing::Wanted;
    }

    /// Whether the last sync before a shutdown has finished.
    pub(super) fn is_closed(&self) -> bool {
        self.closing == Closing::Done
    }

    /// Queues a record. With `sync`, the waiter is resumed only once the record is durable.
    pub(super) fn push(&mut self, record: Record, waiter: Waiter, sync: bool) {
        self.pending.push_back(Pending { record, waiter, sync });
    }

    /// Returns whether a batch or a rewrite may start.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && !self.rewriting && !self.waking
    }

    /// Returns whether a batch is being written or synced.
    fn has_active_batch(&self) -> bool {
        self.in_flight.is_some() && !self.awaits_space
    }

    /// Returns whether the batch in flight will be synced, and none of its waiters resumes before that.
    pub(super) fn only_awaits_sync(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|batch| batch.sync && batch.waiters.iter().all(|(_, sync)| *sync))
    }

    /// Returns whether no record is queued or in flight.
    pub(super) fn is_drained(&self) -> bool {
        self.in_flight.is_none() && self.pending.is_empty()
    }

    /// Returns whether every record logged so far is durable.
    pub(super) fn is_durable(&self) -> bool {
        self.is_drained() && (self.durable_end == self.end || self.has_end_marker)
    }

    /// Makes a rewrite due, whatever the size of the file.
    pub(super) fn request_rewrite(&mut self) {
        self.is_rewrite_requested = true;
    }

    /// Returns whether the file should be rewritten now. `cap` is the reduced size limit that applies on a
    /// small volume.
    pub(super) fn wants_rewrite(&self, cap: Option<u64>) -> bool {
        let exceeds_cap = cap.is_some_and(|cap| self.end > cap.max(self.compacted_size * 2));
        self.is_idle() && (self.is_rewrite_requested || self.end > self.rewrite_at || exceeds_cap)
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Starts the next batch, if possible, and returns its offset and bytes.
    fn next_batch(&mut self) -> Option<(u64, Bytes)> {
        if !self.is_idle() || self.pending.is_empty() {
            return None;
        }
        let mut batch = BatchWriter::new(self.end, self.durable_end, self.next_index);
        let mut waiters = Vec::new();
        let mut sync = false;
        while batch.len() < JOURNAL_BATCH_BYTES.get() {
            let Some(pending) = self.pending.pop_front() else { break };
            let (op, payload) = pending.record.encode();
            batch.push(op, &payload);
            sync |= pending.sync;
            if pending.waiter != Waiter::None {
                waiters.push((pending.waiter, pending.sync));
            }
        }
        Some(self.start_batch(batch, waiters, if sync { SyncMode::Sync } else { SyncMode::NoSync }))
    }

    /// Starts an end marker, an empty batch written when the journal is idle. It lets recovery distinguish
    /// corruption in the preceding batch from a torn write.
    fn start_end_marker(&mut self) -> Option<(u64, Bytes)> {
        if self.has_end_marker || !self.is_idle() || self.durable_end != self.end {
            return None;
        }
        let batch = BatchWriter::new(self.end, self.durable_end, self.next_index);
        let write = self.start_batch(batch, Vec::new(), SyncMode::NoSync);
        self.has_end_marker = true;
        Some(write)
    }

    fn start_batch(
        &mut self,
        batch: BatchWriter,
        waiters: Vec<(Waiter, bool)>,
        sync_mode: SyncMode,
    ) -> (u64, Bytes) {
        let start = batch.start();
        let records = batch.records();
        let bytes = Bytes::from(batch.finish());
        self.has_end_marker = false;
        let end = start + bytes.len() as u64;
        self.in_flight = Some(InFlightBatch {
            start,
            end,
            bytes: bytes.clone(),
            records,
            waiters,
            sync: sync_mode == SyncMode::Sync,
        });
        (start, bytes)
    }

    /// Records that the disk had no space for the batch. A retry at the same offset is safe because none of
    /// the batch has been acknowledged.
    fn on_no_space(&mut self) {
        self.awaits_space = true;
    }

    /// Returns the batch that failed for lack of space, to be retried.
    fn unblock(&mut self) -> Option<(u64, Bytes)> {
        if !core::mem::take(&mut self.awaits_space) {
            return None;
        }
        self.in_flight.as_ref().map(|batch| (batch.start, batch.bytes.clone()))
    }

    /// Completes the write of the batch.
    fn on_written(&mut self) -> Result<WrittenBatch, Violation> {
        let Some(in_flight) = self.in_flight.as_mut() else {
            return Err(violation!("a journal write completed without a batch in flight"));
        };
        let mut resumable = Vec::new();
        in_flight.waiters.retain(|(waiter, sync)| {
            if !sync {
                resumable.push(*waiter);
            }
            *sync
        });
        let sync = in_flight.sync;
        if !sync {
            self.complete_batch();
        }
        Ok(WrittenBatch { resumable, needs_sync: sync })
    }

    /// Completes the sync of the batch and returns the waiters to resume.
    fn on_synced(&mut self) -> Result<Vec<Waiter>, Violation> {
        self.syncs += 1;
        let Some(in_flight) = self.complete_batch() else {
            return Err(violation!("a journal sync completed without a batch in flight"));
        };
        self.durable_end = self.end;
        Ok(in_flight.waiters.into_iter().map(|(waiter, _)| waiter).collect())
    }

    fn complete_batch(&mut self) -> Option<InFlightBatch> {
        let in_flight = self.in_flight.take()?;
        self.end = in_flight.end;
        self.next_index += in_flight.records;
        Some(in_flight)
    }

    /// Switches to the rewritten file.
    fn switch(&mut self, number: u64, end: AppendPosition, journal_bytes: u64) {
        self.number = number;
        self.end = end.offset;
        self.durable_end = end.offset;
        self.next_index = end.next_index;
        self.rewriting = false;
        self.has_end_marker = end.has_end_marker;
        self.rewrite_at = journal_bytes.max(end.offset * 2);
        self.compacted_size = end.offset;
    }

    /// Continues with the current file after a failed rewrite. The next attempt is made once the file has
    /// grown further.
    fn abandon_rewrite(&mut self, journal_bytes: u64) {
        self.rewriting = false;
        self.rewrite_at = self.end.saturating_add(journal_bytes.max(1));
        self.compacted_size = self.end;
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.durable_end <= self.end, "a journal is durable beyond its end");
        assert!(!self.waking, "a journal's waiters were not all resumed");
        assert_eq!(self.rewriting, self.switch.is_some(), "a journal rewrite has no steps");
        match &self.in_flight {
            Some(batch) => {
                assert!(batch.start == self.end && !self.rewriting, "a batch is not at the journal's end")
            }
            None => assert!(!self.awaits_space, "a journal without a batch waits for space"),
        }
    }
}

/// Encodes a complete journal file that holds `records`, split into pieces that each fit one disk write.
pub(super) fn encode_journal_file(
    owner: VolumeId,
    boot: BootId,
    first_index: u64,
    records: &[Record],
) -> (Vec<Bytes>, AppendPosition) {
    let header = FileHeader { kind: LogKind::Journal, owner: owner.0, first_index };
    let mut pieces = alloc::vec![Bytes::copy_from_slice(&header.encode())];
    let mut end = HEADER_BYTES;
    let mut index = first_index;
    let begun = Record::Begun { boot };
    let mut records = core::iter::once(&begun).chain(records).peekable();
    while records.peek().is_some() {
        let mut batch = BatchWriter::new(end, end, index);
        while batch.len() < JOURNAL_BATCH_BYTES.get() {
            let Some(record) = records.next() else { break };
            let (op, payload) = record.encode();
            index = batch.push(op, &payload) + 1;
        }
        let bytes = batch.finish();
        end += bytes.len() as u64;
        pieces.push(Bytes::from(bytes));
    }
    // The end marker lets recovery distinguish corruption in the last batch from a torn write.
    let end_marker = BatchWriter::new(end, end, index).finish();
    end += end_marker.len() as u64;
    pieces.push(Bytes::from(end_marker));
    (pieces, AppendPosition { offset: end, next_index: index, has_end_marker: true })
}

/// Returns the steps that write a journal file under a temporary name and then install it as the volume's
/// journal `number`.
pub(super) fn install(volume: u16, number: u64, pieces: Vec<Bytes>) -> Script {
    let new = names::journal_new(volume);
    let mut script = Script::default();
    script.step_if_present(DiskRequest::Remove(new.clone()));
    let mut offset = 0;
    for piece in pieces {
        let length = piece.len() as u64;
        let data = alloc::vec![piece];
        script.step(DiskRequest::Write { path: new.clone(), offset, data, create: true });
        offset += length;
    }
    script.step(DiskRequest::Sync(new.clone()));
    script.step(DiskRequest::Rename { from: new, to: names::journal(volume, number) });
    script.step(DiskRequest::SyncDir(DiskPath::new(volume, "")));
    script
}

/// Returns the record of a replica's writer sequence numbers. Only a file's tail has any.
pub(super) fn writer_sequences_record(chunk: ChunkId, marks: &WriterSequences) -> Option<Record> {
    let marks = marks.all();
    (!marks.is_empty()).then_some(Record::Marks { chunk, marks })
}
