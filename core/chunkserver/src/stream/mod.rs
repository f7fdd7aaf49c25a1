//! The state of an open replica's write stream: staged records, and how far each replica of the pipeline is READY. `gate` orders the
//! batches of many writers, and `dedup` remembers each writer's last batch. `pipeline/` drives this state.

pub(super) mod dedup;
pub(super) mod gate;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

use self::gate::Gate;
use cairn_core_types::id::Peer;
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
    pub(super) passing: bool,
    /// A downstream replica was lost or has failed, so the slowest replica no longer paces the writer.
    pub(super) downstream_failed: bool,
    /// Accepts no more records.
    pub(super) stopped: bool,
    /// The file exists, so writes may start.
    pub(super) made: bool,
    /// The file's directory entry is durable, or does not need to be.
    pub(super) created: bool,
    /// The sync of the file's directory entry has been started.
    pub(super) naming: bool,
    /// The data written before the stream stopped is made durable by syncing the chunk file, not by
    /// journaling it.
    pub(super) secured: bool,
    /// The next record number (rule 11).
    pub(super) next_record: u64,
    /// The offset of the next record.
    pub(super) staged_end: u64,
    /// For a file's tail: the end of the last complete batch.
    pub(super) whole_end: u64,
    /// The checksum of the partial block that ends at `staged_end`.
    pub(super) tail: u32,
    pub(super) queue: VecDeque<Staged>,
    /// The number of disk operations in flight.
    pub(super) busy: u32,
    /// A sync of the chunk file is in flight.
    pub(super) syncing: bool,
    /// The READY length of each replica, by pipeline position.
    pub(super) ends: Vec<u64>,
    pub(super) committed: u64,
    pub(super) committed_record: u64,
    /// At the primary: the length that is READY on all replicas, as last reported to the writer.
    pub(super) everywhere: u64,
    /// At the primary: the number and end offset of each uncommitted record.
    pub(super) uncommitted: VecDeque<(u64, u64)>,
    /// Present only at the primary of a file's tail.
    pub(super) gate: Option<Box<Gate>>,
}

/// A record between its arrival and READY.
#[derive(Clone, Debug, Hash)]
pub(super) struct Staged {
    pub(super) record: u64,
    pub(super) offset: u64,
    pub(super) end: u64,
    /// The first block that the record touches. `crcs` has the checksums of the touched blocks as of this
    /// record.
    pub(super) first_block: u32,
    pub(super) crcs: Vec<u32>,
    /// Whether the acknowledged length may end here. False in the middle of a batch of a file's tail.
    pub(super) is_whole: bool,
    /// The batches of a file's tail that end here.
    pub(super) marks: Vec<WriterMark>,
    /// The data, until its write has been started.
    pub(super) bytes: Option<Bytes>,
    /// The data, if it is small enough to be journaled.
    pub(super) small: Option<Bytes>,
    pub(super) written: bool,
}

impl Stream {
    pub(super) fn new(upstream: Peer, downstream: Option<Peer>, members: usize) -> Stream {
        Stream {
            upstream,
            downstream,
            passing: true,
            downstream_failed: false,
            stopped: false,
            made: false,
            created: false,
            naming: false,
            secured: false,
            next_record: 1,
            staged_end: 0,
            whole_end: 0,
            tail: 0,
            queue: VecDeque::new(),
            busy: 0,
            syncing: false,
            ends: vec![0; members],
            committed: 0,
            committed_record: 0,
            everywhere: 0,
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
            let joins = !(payload.offset + start).is_multiple_of(BLOCK_BYTES);
            self.tail = if joins { combine(self.tail, *piece, length) } else { *piece };
            crcs.push(self.tail);
        }
        self.next_record = record + 1;
        self.staged_end = payload.end();
        let is_whole = marks.as_ref().is_none_or(|marks| !marks.is_empty());
        if is_whole {
            self.whole_end = payload.end();
        }
        self.queue.push_back(Staged {
            record,
            offset: payload.offset,
            end: payload.end(),
            first_block,
            crcs,
            is_whole,
            marks: marks.unwrap_or_default(),
            bytes: Some(payload.bytes.clone()),
            small: (payload.len() <= small_bytes).then(|| payload.bytes.clone()),
            written: false,
        });
    }

    /// Returns the end of the written prefix that may be acknowledged, or `floor` if the queue has none.
    pub(super) fn written_end(&self, floor: u64) -> u64 {
        self.queue.iter().take_while(|s| s.written).filter(|s| s.is_whole).last().map_or(floor, |s| s.end)
    }

    /// Returns the number of written but unacknowledged bytes, or `None` if any of those records is too large
    /// to journal.
    pub(super) fn small_bytes(&self, floor: u64) -> Option<u64> {
        let end = self.written_end(floor);
        let all_small = self.queue.iter().take_while(|s| s.end <= end).all(|s| s.small.is_some());
        all_small.then_some(end - floor)
    }

    /// Returns whether a queued record is too large to journal.
    pub(super) fn has_large(&self) -> bool {
        self.queue.iter().any(|staged| staged.small.is_none())
    }

    /// Stops accepting records and discards those whose write has not started. Returns true if no disk
    /// operation is in flight.
    pub(super) fn stop(&mut self) -> bool {
        self.stopped = true;
        self.queue.retain(|s| s.bytes.is_none());
        self.busy == 0
    }
}
