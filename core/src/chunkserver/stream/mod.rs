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
use crate::id::Peer;
use crate::message::WriterMark;
use crate::payload::{BLOCK_BYTES, Payload, combine, pieces};

/// The moving part of an open replica.
#[derive(Clone, Debug, Hash)]
pub(super) struct Stream {
    pub(super) upstream: Peer,
    /// Where records go next; `None` at the end of the pipeline or when that server is lost.
    pub(super) downstream: Option<Peer>,
    /// Records are passed on; false once the next member failed, which may still tell what those behind it hold.
    pub(super) passing: bool,
    /// A member further down was lost or is in trouble: the writer is not paced by it any more.
    pub(super) trouble_below: bool,
    /// Accepts no more records.
    pub(super) stopped: bool,
    /// The file is there: writes may start.
    pub(super) made: bool,
    /// The file's name is durable, or needs not be.
    pub(super) created: bool,
    /// The file's name is being made durable.
    pub(super) naming: bool,
    /// What was written when the stream stopped is synced in the file.
    pub(super) secured: bool,
    /// The next record number (rule 11).
    pub(super) next_record: u64,
    /// Where the next record goes.
    pub(super) staged_end: u64,
    /// Where the last whole batch ends, of a file's tail.
    pub(super) whole_end: u64,
    /// Checksum of the started block at `staged_end`.
    pub(super) tail: u32,
    pub(super) queue: VecDeque<Staged>,
    /// Disk operations of the stream under way.
    pub(super) busy: u32,
    /// A sync of the chunk file is under way.
    pub(super) syncing: bool,
    /// How far each member is READY, by position.
    pub(super) ends: Vec<u64>,
    pub(super) committed: u64,
    pub(super) committed_record: u64,
    /// At the primary: what every member is READY for, as last told to the writer.
    pub(super) everywhere: u64,
    /// At the primary: records not yet committed.
    pub(super) uncommitted: VecDeque<(u64, u64)>,
    /// At the primary of a file's tail.
    pub(super) gate: Option<Box<Gate>>,
}

/// A record between its arrival and READY.
#[derive(Clone, Debug, Hash)]
pub(super) struct Staged {
    pub(super) record: u64,
    pub(super) offset: u64,
    pub(super) end: u64,
    /// Checksums, after this record, of the blocks that it touches; the first is this one.
    pub(super) first_block: u32,
    pub(super) crcs: Vec<u32>,
    /// Whether a promise may end here: not within a batch of a file's tail.
    pub(super) is_whole: bool,
    /// The batches of a file's tail that end here.
    pub(super) marks: Vec<WriterMark>,
    /// The bytes, until their write was started.
    pub(super) bytes: Option<Bytes>,
    /// The bytes, if they are few enough for the journal.
    pub(super) small: Option<Bytes>,
    pub(super) written: bool,
}

impl Stream {
    pub(super) fn new(upstream: Peer, downstream: Option<Peer>, members: usize) -> Stream {
        Stream {
            upstream,
            downstream,
            passing: true,
            trouble_below: false,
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

    /// Takes a record in at the end. `marks` are those of a file's tail.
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

    /// End of the written prefix, as far as it can be promised; `floor` if nothing of the queue can.
    pub(super) fn written_end(&self, floor: u64) -> u64 {
        self.queue.iter().take_while(|s| s.written).filter(|s| s.is_whole).last().map_or(floor, |s| s.end)
    }

    /// How many bytes of the written prefix are still to be promised; `None` if there are records among them that are not small.
    pub(super) fn small_bytes(&self, floor: u64) -> Option<u64> {
        let end = self.written_end(floor);
        let all_small = self.queue.iter().take_while(|s| s.end <= end).all(|s| s.small.is_some());
        all_small.then_some(end - floor)
    }

    /// Whether a record arrived that the journal does not take.
    pub(super) fn has_large(&self) -> bool {
        self.queue.iter().any(|staged| staged.small.is_none())
    }

    /// Stops accepting and forgets what was not started. True when no disk operation is under way any more.
    pub(super) fn stop(&mut self) -> bool {
        self.stopped = true;
        self.queue.retain(|s| s.bytes.is_none());
        self.busy == 0
    }
}
