//! The state of an open replica's write stream: staged records, and how far each replica of the pipeline is
//! READY. `gate` orders the batches of many writers, and `dedup` remembers each writer's last batch.
//! `pipeline/` drives this state.

pub(super) mod dedup;
pub(super) mod gate;
mod gathering;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

use self::gate::Gate;
use cairn_core_types::id::{ChunkId, Peer};
use cairn_core_types::message::WriterMark;
use cairn_core_types::payload::{BLOCK_BYTES, Payload, combine, pieces};

/// The pipeline state of an open replica.
#[derive(Clone, Debug, Hash)]
pub(super) struct Stream {
    pub(super) upstream: Peer,
    /// The next replica. `None` at the end of the pipeline, or once that connection is lost.
    pub(super) downstream: Option<Peer>,
    /// Whether records are forwarded. False once the next replica has failed, although it may still relay
    /// READY from those after it.
    pub(super) forwarding: bool,
    /// A downstream replica was lost or has failed, so the slowest replica no longer paces the writer.
    pub(super) downstream_failed: bool,
    /// Accepts no more records.
    pub(super) stopped: bool,
    /// The file exists, so writes may start.
    pub(super) file_exists: bool,
    /// The file's directory entry is durable, or does not need to be.
    pub(super) entry_is_durable: bool,
    /// The sync of the file's directory entry has been started.
    pub(super) entry_sync_started: bool,
    /// The data written before the stream stopped is made durable by syncing the chunk file, not by
    /// journaling it.
    pub(super) synced_after_stop: bool,
    /// The next record number (rule 11).
    pub(super) next_record: u64,
    /// The offset of the next record.
    pub(super) staged_end: u64,
    /// For a file's tail: the end of the last complete batch.
    pub(super) batch_end: u64,
    /// The checksum of the partial block that ends at `staged_end`.
    pub(super) partial_block_crc: u32,
    pub(super) queue: VecDeque<StagedRecord>,
    /// The first record of the queue, if it was journaled before its chunk write ended. It stays if that
    /// write fails.
    pub(super) early: Option<Box<EarlyRecord>>,
    /// The number of disk operations in flight.
    pub(super) ops_in_flight: u32,
    /// A sync of the chunk file is in flight.
    pub(super) syncing: bool,
    /// The READY length of each replica, by pipeline position.
    pub(super) ready_lengths: Vec<u64>,
    pub(super) committed: u64,
    pub(super) committed_record: u64,
    /// At the primary: the length that is READY on all replicas, as last reported to the writer.
    pub(super) ready_everywhere: u64,
    /// At the primary: the number and end offset of each uncommitted record.
    pub(super) uncommitted: VecDeque<(u64, u64)>,
    /// Present only at the primary of a file's tail.
    pub(super) gate: Option<Box<Gate>>,
}

/// A record between its arrival and READY.
#[derive(Clone, Debug, Hash)]
pub(super) struct StagedRecord {
    pub(super) record: u64,
    pub(super) offset: u64,
    pub(super) end: u64,
    /// The first block that the record touches. `crcs` has the checksums of the touched blocks as of this
    /// record.
    pub(super) first_block: u32,
    pub(super) crcs: Vec<u32>,
    /// Whether the acknowledged length may end here. False in the middle of a batch of a file's tail.
    pub(super) ends_batch: bool,
    /// The batches of a file's tail that end here.
    pub(super) marks: Vec<WriterMark>,
    /// The data, until its write has been started.
    pub(super) bytes: Option<Bytes>,
    /// The data, if it is small enough to be journaled.
    pub(super) journal_copy: Option<Bytes>,
    pub(super) written: bool,
}

/// A small record that the journal has, although the acknowledged prefix does not include it yet.
#[derive(Clone, Debug, Hash)]
pub(super) struct EarlyRecord {
    pub(super) record: u64,
    pub(super) end: u64,
    /// Whether the journal has been synced since.
    pub(super) is_durable: bool,
}

impl Stream {
    pub(super) fn new(upstream: Peer, downstream: Option<Peer>, replica_count: usize) -> Stream {
        Stream {
            upstream,
            downstream,
            forwarding: true,
            downstream_failed: false,
            stopped: false,
            file_exists: false,
            entry_is_durable: false,
            entry_sync_started: false,
            synced_after_stop: false,
            next_record: 1,
            staged_end: 0,
            batch_end: 0,
            partial_block_crc: 0,
            queue: VecDeque::new(),
            early: None,
            ops_in_flight: 0,
            syncing: false,
            ready_lengths: vec![0; replica_count],
            committed: 0,
            committed_record: 0,
            ready_everywhere: 0,
            uncommitted: VecDeque::new(),
            gate: None,
        }
    }

    /// Appends a record to the queue. `marks` is set only for a file's tail.
    pub(super) fn stage(
        &mut self,
        record: u64,
        marks: Option<Vec<WriterMark>>,
        payload: &Payload,
        small_bytes: u64,
    ) {
        let first_block = (payload.offset / BLOCK_BYTES) as u32;
        let mut crcs = Vec::with_capacity(payload.crcs.len());
        for ((start, length), piece) in pieces(payload.offset, payload.len()).zip(&payload.crcs) {
            let continues_block = !(payload.offset + start).is_multiple_of(BLOCK_BYTES);
            self.partial_block_crc =
                if continues_block { combine(self.partial_block_crc, *piece, length) } else { *piece };
            crcs.push(self.partial_block_crc);
        }
        self.next_record = record + 1;
        self.staged_end = payload.end();
        let ends_batch = marks.as_ref().is_none_or(|marks| !marks.is_empty());
        if ends_batch {
            self.batch_end = payload.end();
        }
        self.queue.push_back(StagedRecord {
            record,
            offset: payload.offset,
            end: payload.end(),
            first_block,
            crcs,
            ends_batch,
            marks: marks.unwrap_or_default(),
            bytes: Some(payload.bytes.clone()),
            journal_copy: (payload.len() <= small_bytes).then(|| payload.bytes.clone()),
            written: false,
        });
    }

    /// Returns the end of the written prefix that may be acknowledged, or `acknowledged` if the queue has
    /// none.
    pub(super) fn written_end(&self, acknowledged: u64) -> u64 {
        self.queue
            .iter()
            .take_while(|staged| staged.written)
            .filter(|staged| staged.ends_batch)
            .last()
            .map_or(acknowledged, |staged| staged.end)
    }

    /// Returns the number of written but unacknowledged bytes, or `None` if any of those records is too large
    /// to journal.
    pub(super) fn small_bytes(&self, acknowledged: u64) -> Option<u64> {
        let end = self.written_end(acknowledged);
        let all_small = self
            .queue
            .iter()
            .take_while(|staged| staged.end <= end)
            .all(|staged| staged.journal_copy.is_some());
        all_small.then_some(end - acknowledged)
    }

    /// Returns whether a queued record is too large to journal.
    pub(super) fn has_large_record(&self) -> bool {
        self.queue.iter().any(|staged| staged.journal_copy.is_none())
    }

    pub(super) fn check_invariants(&self, chunk: ChunkId) {
        assert!(
            self.ready_lengths.iter().all(|end| *end <= self.staged_end),
            "{chunk} is READY beyond its data"
        );
        assert!(self.committed <= self.staged_end, "{chunk} is committed beyond its data");
        assert!(
            self.ready_everywhere <= self.committed,
            "{chunk} reported uncommitted data as READY everywhere"
        );
        assert!(!self.syncing || self.ops_in_flight > 0, "the sync of {chunk} is not counted");
        let has_unstarted_write = self.queue.back().is_some_and(|staged| staged.bytes.is_some());
        assert!(!(self.stopped && has_unstarted_write), "the stopped stream of {chunk} would start a write");
    }

    /// Stops accepting records and discards those whose write has not started. Returns true if no disk
    /// operation is in flight.
    pub(super) fn stop(&mut self) -> bool {
        self.stopped = true;
        self.queue.retain(|staged| staged.bytes.is_none());
        self.ops_in_flight == 0
    }
}
