//! The per-volume journal. It records the state that replica files do not hold: the acknowledged lengths of
//! unsealed replicas, the data of small writes, fences, tombstones and known damage.
//!
//! Records are idempotent and never weaken what a replica has acknowledged, so it is harmless to replay a
//! snapshot together with records that it already contains. Records of many chunks share one batch, which
//! takes one write and one sync.

pub(super) mod write_back;
mod writer;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::event::Waiter;
use super::stream::dedup::Marks;
use super::volume::script::Script;
use super::volume::{PerVolume, names};
use cairn_core_types::codec::{self, DecodeError};
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::{BootId, ChunkId, ChunkVersion, SessionId, VolumeId, WriterId};
use cairn_core_types::limits::JOURNAL_BATCH_BYTES;
use cairn_core_types::log::{BatchWriter, FileHeader, HEADER_BYTES, LogKind, MAX_RECORD};
use cairn_core_types::message::{Grant, SealedChunk, WriterMark};

/// The journals of all volumes.
pub(super) type Journals = PerVolume<Journal>;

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
type Successor = (u64, End);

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
pub(super) struct End {
    pub(super) offset: u64,
    pub(super) next_index: u64,
    /// Whether the file ends with an end marker, which states that everything before it is durable.
    pub(super) marked: bool,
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
    blocked: bool,
    /// Whether the file ends with an end marker, which states that everything before it is durable.
    marked: bool,
    /// A replacement file is being written, so no batch may start.
    rewriting: bool,
    /// A batch has completed but not all of its waiters have been resumed, so the in-memory state lags behind
    /// the journal.
    waking: bool,
    /// The file size above which the journal is rewritten.
    rewrite_at: u64,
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
        Journal { marked: true, ..Journal::default() }
    }

    /// Continues the file that recovery left. A shutdown that was requested meanwhile stays requested.
    pub(super) fn resume(&mut self, number: u64, end: End, rewrite_at: u64) {
        let End { offset: end, next_index, marked } = end;
        let closing = self.closing;
        *self = Journal {
            number,
            end,
            durable_end: end,
            next_index,
            marked,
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
    fn is_syncing(&self) -> bool {
        self.in_flight.is_some() && !self.blocked
    }

    /// Returns whether the batch in flight will be synced, and none of its waiters resumes before that.
    pub(super) fn only_awaits_sync(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|batch| batch.sync && batch.waiters.iter().all(|(_, sync)| *sync))
    }

    /// Returns whether no record is queued or in flight.
    pub(super) fn is_quiet(&self) -> bool {
        self.in_flight.is_none() && self.pending.is_empty()
    }

    /// Returns whether every record logged so far is durable.
    pub(super) fn is_durable(&self) -> bool {
        self.is_quiet() && (self.durable_end == self.end || self.marked)
    }

    /// Makes a rewrite due, whatever the size of the file.
    pub(super) fn request_rewrite(&mut self) {
        self.rewrite_at = 0;
    }

    /// Returns whether the file should be rewritten now. `cap` is the reduced size limit that applies on a
    /// small volume.
    pub(super) fn wants_rewrite(&self, cap: Option<u64>) -> bool {
        let exceeds_cap = cap.is_some_and(|cap| self.end > cap.max(self.compacted_size * 2));
        self.is_idle() && (self.end > self.rewrite_at || exceeds_cap)
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Starts the next batch, if possible, and returns its offset and bytes.
    fn next_batch(&mut self) -> Option<(u64, Bytes)> {
        if !self.is_idle() || self.pending.is_empty() {
            return None;
        }
        let mut group = BatchWriter::new(self.end, self.durable_end, self.next_index);
        let (mut waiters, mut sync) = (Vec::new(), false);
        while group.len() < JOURNAL_BATCH_BYTES {
            let Some(pending) = self.pending.pop_front() else { break };
            let (op, payload) = pending.record.encode();
            group.push(op, &payload);
            sync |= pending.sync;
            if pending.waiter != Waiter::None {
                waiters.push((pending.waiter, pending.sync));
            }
        }
        Some(self.start_batch(group, waiters, sync))
    }

    /// Starts an end marker, an empty batch written when the journal is idle. It lets recovery distinguish
    /// corruption in the preceding batch from a torn write.
    fn mark(&mut self) -> Option<(u64, Bytes)> {
        if self.marked || !self.is_idle() || self.durable_end != self.end {
            return None;
        }
        let group = BatchWriter::new(self.end, self.durable_end, self.next_index);
        let launched = self.start_batch(group, Vec::new(), false);
        self.marked = true;
        Some(launched)
    }

    fn start_batch(&mut self, group: BatchWriter, waiters: Vec<(Waiter, bool)>, sync: bool) -> (u64, Bytes) {
        let start = group.start();
        let records = group.records();
        let bytes = Bytes::from(group.finish());
        self.marked = false;
        let end = start + bytes.len() as u64;
        self.in_flight = Some(InFlightBatch { start, end, bytes: bytes.clone(), records, waiters, sync });
        (start, bytes)
    }

    /// Records that the disk had no space for the batch. A retry at the same offset is safe because none of
    /// the batch has been acknowledged.
    fn on_no_space(&mut self) {
        self.blocked = true;
    }

    /// Returns the batch that failed for lack of space, to be retried.
    fn unblock(&mut self) -> Option<(u64, Bytes)> {
        let blocked = core::mem::take(&mut self.blocked);
        self.in_flight
            .as_ref()
            .filter(|_| blocked)
            .map(|in_flight| (in_flight.start, in_flight.bytes.clone()))
    }

    /// Completes the write of the batch. Returns the waiters to resume, and whether a sync must follow.
    fn on_written(&mut self) -> (Vec<Waiter>, bool) {
        let Some(in_flight) = self.in_flight.as_mut() else { return (Vec::new(), false) };
        let mut told = Vec::new();
        in_flight.waiters.retain(|(waiter, sync)| {
            if !sync {
                told.push(*waiter);
            }
            *sync
        });
        let sync = in_flight.sync;
        if !sync {
            self.complete_batch();
        }
        (told, sync)
    }

    /// Completes the sync of the batch and returns the waiters to resume.
    fn on_synced(&mut self) -> Vec<Waiter> {
        self.syncs += 1;
        let Some(in_flight) = self.complete_batch() else { return Vec::new() };
        self.durable_end = self.end;
        in_flight.waiters.into_iter().map(|(waiter, _)| waiter).collect()
    }

    fn complete_batch(&mut self) -> Option<InFlightBatch> {
        let in_flight = self.in_flight.take()?;
        self.end = in_flight.end;
        self.next_index += in_flight.records;
        Some(in_flight)
    }

    /// Switches to the rewritten file.
    fn switch(&mut self, number: u64, end: End, journal_bytes: u64) {
        self.number = number;
        self.end = end.offset;
        self.durable_end = end.offset;
        self.next_index = end.next_index;
        self.rewriting = false;
        self.marked = end.marked;
        self.rewrite_at = journal_bytes.max(end.offset * 2);
        self.compacted_size = end.offset;
    }

    /// Continues with the current file after a failed rewrite. The next attempt is made once the file has
    /// grown further.
    fn keep(&mut self, journal_bytes: u64) {
        self.rewriting = false;
        self.rewrite_at = self.end.saturating_add(journal_bytes.max(1));
        self.compacted_size = self.end;
    }

    fn next_index(&self) -> u64 {
        self.next_index
    }
}

/// Encodes a complete journal file that holds `records`, split into pieces that each fit one disk write.
pub(super) fn encode_journal_file(
    owner: VolumeId,
    boot: BootId,
    first_index: u64,
    records: &[Record],
) -> (Vec<Bytes>, End) {
    let header = FileHeader { kind: LogKind::Journal, owner: owner.0, first_index };
    let mut pieces = alloc::vec![Bytes::copy_from_slice(&header.encode())];
    let (mut end, mut index) = (HEADER_BYTES, first_index);
    let begun = Record::Begun { boot };
    let mut records = core::iter::once(&begun).chain(records).peekable();
    while records.peek().is_some() {
        let mut group = BatchWriter::new(end, end, index);
        while group.len() < JOURNAL_BATCH_BYTES {
            let Some(record) = records.next() else { break };
            let (op, payload) = record.encode();
            index = group.push(op, &payload) + 1;
        }
        let bytes = group.finish();
        end += bytes.len() as u64;
        pieces.push(Bytes::from(bytes));
    }
    // The end marker lets recovery distinguish corruption in the last batch from a torn write.
    let mark = BatchWriter::new(end, end, index).finish();
    end += mark.len() as u64;
    pieces.push(Bytes::from(mark));
    (pieces, End { offset: end, next_index: index, marked: true })
}

/// Returns the steps that write a journal file under a temporary name and then install it as the volume's
/// journal `number`.
pub(super) fn install(volume: u16, number: u64, pieces: Vec<Bytes>) -> Script {
    let new = names::journal_new(volume);
    let mut script = Script::default();
    script.attempt(DiskRequest::Remove(new.clone()));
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
pub(super) fn writer_sequences_record(chunk: ChunkId, marks: &Marks) -> Option<Record> {
    let marks = marks.all();
    (!marks.is_empty()).then_some(Record::Marks { chunk, marks })
}

/// The replayed state of one unsealed replica.
#[derive(Clone, Debug, Hash)]
pub(super) struct Replayed {
    pub(super) grant: Grant,
    pub(super) position: u8,
    pub(super) writer: WriterId,
    pub(super) length: u64,
    pub(super) record: u64,
    pub(super) crcs: Vec<u32>,
    pub(super) fence: Option<ChunkVersion>,
    pub(super) marks: Marks,
    /// Journaled data that the chunk file may lack, by offset.
    pub(super) pieces: Vec<(u64, Bytes)>,
    /// The seal, if the journal recorded one.
    pub(super) sealed: Option<SealedChunk>,
}

impl Replayed {
    /// Returns records that reproduce this state when replayed.
    pub(super) fn records(&self) -> Vec<Record> {
        let (chunk, version) = (self.grant.chunk, self.grant.version);
        let (grant, position, writer) = (self.grant.clone(), self.position, self.writer);
        let mut records = alloc::vec![Record::Opened { grant, position, writer }];
        records.extend(writer_sequences_record(chunk, &self.marks));
        records.extend(self.pieces.iter().map(|(offset, bytes)| {
            let (offset, bytes) = (*offset, bytes.clone());
            Record::Bytes { chunk, version, offset, bytes }
        }));
        let (length, record, crcs) = (self.length, self.record, self.crcs.clone());
        records.push(Record::Ready { chunk, version, length, record, first_block: 0, crcs });
        records.extend(self.fence.map(|fence| Record::Fenced { chunk, fence }));
        records.extend(self.sealed.map(|sealed| Record::Sealed { sealed }));
        records
    }

    /// Returns whether writing the journaled data into a file of `length` bytes leaves no hole.
    pub(super) fn joins(&self, length: u64) -> bool {
        let mut end = length;
        self.pieces.iter().all(|(offset, bytes)| {
            let joins = *offset <= end;
            end = end.max(offset + bytes.len() as u64);
            joins
        })
    }
}

/// The state that results from replaying a journal.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Replay {
    pub(super) replicas: BTreeMap<ChunkId, Replayed>,
    pub(super) tombstones: BTreeMap<ChunkId, (ChunkVersion, SessionId)>,
    pub(super) damaged: BTreeMap<ChunkId, ChunkVersion>,
    /// The machine boot during which the journal file was created.
    pub(super) begun: Option<BootId>,
}

impl Replay {
    /// Returns records that reproduce this state when replayed.
    pub(super) fn records(&self) -> Vec<Record> {
        let mut records: Vec<Record> = self.replicas.values().flat_map(Replayed::records).collect();
        for (chunk, (version, session)) in &self.tombstones {
            records.push(Record::Tombstone { chunk: *chunk, version: *version, session: *session });
        }
        for (chunk, version) in &self.damaged {
            records.push(Record::Damaged { chunk: *chunk, version: *version });
        }
        records
    }

    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Opened { grant, position, writer } => {
                let known = self.replicas.get(&grant.chunk).is_some_and(|r| r.grant.version == grant.version);
                if !known {
                    let (length, record, crcs, fence) = (0, 0, Vec::new(), None);
                    let (marks, pieces, sealed) = (Marks::default(), Vec::new(), None);
                    let replayed = Replayed {
                        grant,
                        position,
                        writer,
                        length,
                        record,
                        crcs,
                        fence,
                        marks,
                        pieces,
                        sealed,
                    };
                    self.replicas.insert(replayed.grant.chunk, replayed);
                }
            }
            Record::Ready { chunk, version, length, record, first_block, crcs } => {
                let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.grant.version == version)
                else {
                    return;
                };
                if length >= replica.length && first_block as usize <= replica.crcs.len() {
                    replica.crcs.truncate(first_block as usize);
                    replica.crcs.extend(crcs);
                    replica.length = length;
                    replica.record = record;
                }
            }
            Record::Fenced { chunk, fence } => {
                if let Some(replica) = self.replicas.get_mut(&chunk) {
                    replica.fence = replica.fence.max(Some(fence));
                }
            }
            Record::Tombstone { chunk, version, session } => {
                self.tombstones.insert(chunk, (version, session));
            }
            Record::Damaged { chunk, version } => {
                self.damaged.insert(chunk, version);
            }
            Record::Begun { boot } => self.begun = Some(boot),
            Record::Marks { chunk, marks } => {
                if let Some(replica) = self.replicas.get_mut(&chunk) {
                    replica.marks.take(&marks);
                }
            }
            Record::Bytes { chunk, version, offset, bytes } => {
                if let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.grant.version == version) {
                    replica.pieces.push((offset, bytes));
                }
            }
            Record::Sealed { sealed } => {
                if let Some(replica) = self.replicas.get_mut(&sealed.chunk) {
                    replica.sealed = Some(sealed).filter(|sealed| sealed.length == replica.length);
                }
            }
            Record::Forget { chunk } => {
                self.replicas.remove(&chunk);
                self.damaged.remove(&chunk);
            }
        }
    }
}
