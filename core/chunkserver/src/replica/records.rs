//! Builds the journal records for a replica, and advances its acknowledged length.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{Replica, Unsealed};
use crate::journal::{Record, writer_sequences_record};
use crate::stream::{EarlyRecord, StagedRecord};
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant;
use cairn_core_types::message::ReplicaState;

/// What the journal records about appended bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JournalEntry {
    Data,
    LengthOnly,
}

/// Replica state that is durable only in the journal.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Logged {
    /// The data of an unsealed replica, as offsets and bytes in ascending order.
    Pieces(Vec<(u64, Bytes)>),
    /// All journal records of a sealed replica.
    Sealed(Vec<Record>),
}

impl Unsealed {
    fn opened(&self) -> Record {
        Record::Opened { grant: self.grant.clone(), position: self.position, writer: self.writer }
    }
}

impl Replica {
    /// Extends the acknowledged prefix by the written records up to `end`. Returns the journal records for
    /// that, which include the data if `journaled` is `Data`.
    pub(crate) fn extend_prefix(&mut self, end: u64, journaled: JournalEntry) -> Vec<Record> {
        let Some(unsealed) = self.unsealed.as_mut() else { return Vec::new() };
        let Some(stream) = unsealed.stream.as_mut() else { return Vec::new() };
        let end = end.min(stream.written_end(self.length));
        let offset = self.length;
        let mut first_block = None;
        let mut marks = Vec::new();
        let mut bytes = Vec::new();
        while let Some(staged) = stream.queue.pop_front_if(|staged| staged.written && staged.end <= end) {
            invariant!(staged.offset == self.length, "{} has a gap at {}", unsealed.grant.chunk, self.length);
            marks.extend(staged.marks);
            if journaled == JournalEntry::Data {
                bytes.extend_from_slice(staged.journal_copy.as_deref().unwrap_or_default());
            }
            unsealed.crcs.truncate(staged.first_block as usize);
            unsealed.crcs.extend(staged.crcs);
            unsealed.record = staged.record;
            self.length = staged.end;
            first_block.get_or_insert(staged.first_block);
        }
        let Some(first_block) = first_block else { return Vec::new() };
        if let Some(gate) = &mut stream.gate {
            gate.forget_ready_batches(&marks);
        }
        unsealed.marks.record(&marks);
        let chunk = unsealed.grant.chunk;
        let mut records = self.opened_records();
        if !marks.is_empty() {
            records.push(Record::Marks { chunk, marks });
        }
        if journaled == JournalEntry::Data {
            let version = self.version;
            let bytes = Bytes::from(bytes);
            self.retain_journaled_data(offset, bytes.clone());
            records.push(Record::Bytes { chunk, version, offset, bytes });
        }
        records.extend(self.ready_records(first_block));
        records
    }

    /// Returns the records for the acknowledged prefix, with the block checksums from `first_block` on.
    pub(crate) fn ready_records(&mut self, first_block: u32) -> Vec<Record> {
        let mut records = self.opened_records();
        let Some(unsealed) = self.unsealed.as_ref() else { return records };
        records.push(self.ready(unsealed, unsealed.grant.chunk, first_block));
        records
    }

    fn ready(&self, unsealed: &Unsealed, chunk: ChunkId, first_block: u32) -> Record {
        let version = self.version;
        let length = self.length;
        let record = unsealed.record;
        let crcs = unsealed.crcs[first_block as usize..].to_vec();
        Record::Ready { chunk, version, length, record, first_block, crcs }
    }

    /// Returns the grant's record, unless it was logged already.
    pub(crate) fn opened_records(&mut self) -> Vec<Record> {
        let Some(unsealed) = self.unsealed.as_mut().filter(|unsealed| !unsealed.opened_logged) else {
            return Vec::new();
        };
        unsealed.opened_logged = true;
        vec![unsealed.opened()]
    }

    /// Returns whether the replica is unsealed and may nevertheless have a sidecar.
    pub(crate) fn may_have_stray_sidecar(&self) -> bool {
        self.unsealed.as_ref().is_some_and(|unsealed| unsealed.may_have_sidecar)
    }

    /// Returns all the records that a rewritten journal must hold for the replica.
    pub(crate) fn snapshot(&self, chunk: ChunkId) -> Vec<Record> {
        let mut records = Vec::new();
        if let Some(Logged::Sealed(sealed_records)) = self.logged.as_deref() {
            records.extend_from_slice(sealed_records);
        }
        if let Some(unsealed) = self.unsealed.as_ref().filter(|unsealed| unsealed.opened_logged) {
            records.push(unsealed.opened());
            records.extend(writer_sequences_record(chunk, &unsealed.marks));
            records.extend(self.logged_records(chunk));
            records.push(self.ready(unsealed, chunk, 0));
            records.extend(self.early_journal_records());
            if let Some(fence) = unsealed.fence {
                records.push(Record::Fenced { chunk, fence });
            }
        }
        if self.state == ReplicaState::Damaged && !self.damage_is_transient {
            records.push(Record::Damaged { chunk, version: self.version });
        }
        records
    }

    pub(crate) fn early_record(&self) -> Option<&EarlyRecord> {
        self.unsealed.as_ref()?.stream.as_ref()?.early.as_deref()
    }

    /// Returns the records that extend the journaled prefix by the early record, unless the stream has
    /// stopped and will never report it as READY.
    pub(crate) fn early_journal_records(&self) -> Vec<Record> {
        let Some(unsealed) = self.unsealed.as_ref() else { return Vec::new() };
        let stream = unsealed.stream.as_ref().filter(|stream| stream.early.is_some() && !stream.stopped);
        let Some(StagedRecord {
            record,
            offset,
            end,
            first_block,
            crcs,
            marks,
            journal_copy: Some(bytes),
            ..
        }) = stream.and_then(|stream| stream.queue.front()).cloned()
        else {
            return Vec::new();
        };
        let chunk = unsealed.grant.chunk;
        let version = self.version;
        let mut records = Vec::from_iter((!marks.is_empty()).then_some(Record::Marks { chunk, marks }));
        records.push(Record::Bytes { chunk, version, offset, bytes });
        records.push(Record::Ready { chunk, version, length: end, record, first_block, crcs });
        records
    }

    /// Retains journaled data until it is durable in the chunk file.
    fn retain_journaled_data(&mut self, offset: u64, bytes: Bytes) {
        match self.logged.as_deref_mut() {
            Some(Logged::Pieces(pieces)) => pieces.push((offset, bytes)),
            _ => self.logged = Some(Box::new(Logged::Pieces(alloc::vec![(offset, bytes)]))),
        }
    }

    /// Releases the journaled data below `end`. That data and the file's directory entry must be durable.
    pub(crate) fn durable_to(&mut self, end: u64) {
        if let Some(Logged::Pieces(pieces)) = self.logged.as_deref_mut() {
            pieces.retain(|(offset, bytes)| offset + bytes.len() as u64 > end);
            if pieces.is_empty() {
                self.logged = None;
            }
        }
    }

    /// Returns the records of the retained data, for a rewritten journal.
    fn logged_records(&self, chunk: ChunkId) -> Vec<Record> {
        let Some(Logged::Pieces(pieces)) = self.logged.as_deref() else { return Vec::new() };
        let record = |(offset, bytes): &(u64, Bytes)| {
            let version = self.version;
            let offset = *offset;
            let bytes = bytes.clone();
            Record::Bytes { chunk, version, offset, bytes }
        };
        pieces.iter().map(record).collect()
    }
}
