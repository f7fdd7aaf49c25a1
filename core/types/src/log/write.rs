//! Builds one batch of log records for a group commit.

use alloc::vec::Vec;

use super::{BatchHeader, MAX_RECORD, OP_BATCH, RECORD_OVERHEAD, record_crc};

/// Collects the records of one batch, which the caller stores with one write and one sync.
#[derive(Clone, Debug, Hash)]
pub struct BatchWriter {
    start: u64,
    first_index: u64,
    records: u64,
    bytes: Vec<u8>,
}

impl BatchWriter {
    /// Starts a batch at file offset `start` whose first record has `first_index`. Everything below
    /// `durable_end` must be on stable storage.
    pub fn new(start: u64, durable_end: u64, first_index: u64) -> BatchWriter {
        Self::begin(start, BatchHeader { durable_end, first_index, commit_index: None })
    }

    /// Starts a batch that also records the commit index, for a file of version
    /// [`COMMIT_INDEX_VERSION`](super::COMMIT_INDEX_VERSION).
    pub fn with_commit_index(
        start: u64,
        durable_end: u64,
        first_index: u64,
        commit_index: u64,
    ) -> BatchWriter {
        Self::begin(start, BatchHeader { durable_end, first_index, commit_index: Some(commit_index) })
    }

    fn begin(start: u64, header: BatchHeader) -> BatchWriter {
        let BatchHeader { durable_end, first_index, .. } = header;
        assert!(durable_end <= start, "durable end {durable_end} is beyond the batch's start {start}");
        let mut batch = BatchWriter { start, first_index, records: 0, bytes: Vec::new() };
        batch.write_record(OP_BATCH, &header.encode());
        batch
    }

    /// Adds a record and returns its index.
    ///
    /// # Panics
    /// If `op` is [`OP_BATCH`] or the payload is longer than [`MAX_RECORD`]: callers bound their records.
    pub fn push(&mut self, op: u8, payload: &[u8]) -> u64 {
        assert!(op != OP_BATCH, "op 0 is reserved for batch headers");
        assert!(payload.len() <= MAX_RECORD, "record of {} bytes", payload.len());
        self.write_record(op, payload);
        self.records += 1;
        self.first_index + self.records - 1
    }

    /// Returns the number of records in the batch.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns the size of the batch in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether it has no records.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns the file offset of the batch.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// The bytes to write at [`BatchWriter::start`].
    pub fn finish(self) -> Vec<u8> {
        self.bytes
    }

    fn write_record(&mut self, op: u8, payload: &[u8]) {
        let offset = self.start + self.bytes.len() as u64;
        self.bytes.reserve(payload.len() + RECORD_OVERHEAD);
        self.bytes.push(op);
        self.bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(payload);
        self.bytes.extend_from_slice(&record_crc(offset, op, payload).to_le_bytes());
    }
}
