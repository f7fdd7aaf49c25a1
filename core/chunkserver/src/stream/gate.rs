//! The gate of a file's tail: the primary receives batches of records from many writers and puts them into
//! one order.
//!
//! Batches wait at the gate while two merged records are uncommitted, and are then merged. Many small batches
//! thus share messages, writes and syncs, while a lone batch does not wait. A batch is appended whole and
//! contiguously, and READY lengths, votes and commits end on batch boundaries. A batch is acknowledged to its
//! writer only once it is committed, also on a retry (chunk protocol, rule 10).

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use super::gathering::Gathering;
use crate::context::Context;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, WriterId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::{AppendMessage, ReadMessage, WriterMark};
use cairn_core_types::payload::{MAX_BATCH, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// The maximum number of batches in one merged record, so that their sequence numbers fit into a message
/// header.
const MAX_MERGED_BATCHES: Limit<usize> = Limit::new("gate.merged_batches", 1_000, 1);
/// The maximum number of readers that may wait for one tail to grow.
const MAX_WAITING_READERS: Limit<usize> = Limit::new("gate.waiting_readers", 10_000, 1);

/// The state that the primary of a file's tail keeps in addition to the stream.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Gate {
    chunk: ChunkId,
    version: ChunkVersion,
    /// The connection of each writer that has joined.
    writers: BTreeMap<WriterId, Peer>,
    partial: BTreeMap<WriterId, PartialBatch>,
    waiting: VecDeque<Batch>,
    /// The number of bytes in `partial` and `waiting`.
    held_bytes: u64,
    /// Each writer's last batch that is not READY here yet: its sequence number, and its end offset once
    /// assigned.
    unready_batches: BTreeMap<WriterId, (u64, Option<u64>)>,
    /// The writers that have a batch in the tail. The seal record must list them all, because a writer that
    /// it omits would append its last batch again.
    contributors: BTreeSet<WriterId>,
    /// Batches that have an offset but are not committed, in order.
    placed: VecDeque<WriterMark>,
    /// Batches that expected a different offset: the actual end, the writer and the sequence number. The
    /// writer is notified once the data up to that end is committed.
    declined: VecDeque<(u64, WriterId, u64)>,
    waiting_reads: Vec<WaitingRead>,
    /// When a batch was last appended, or else when the gate was created.
    idle_since: Time,
    gathering: Gathering,
}

/// One [`AppendMessage::Batch`] and its sender.
#[derive(Debug)]
pub(crate) struct BatchPart {
    pub(crate) from: Peer,
    pub(crate) writer: WriterId,
    pub(crate) number: u64,
    pub(crate) length: u32,
    pub(crate) expected: Option<u64>,
    pub(crate) payload: Payload,
}

/// Batches that were placed one after the other and are written together.
#[derive(Debug)]
pub(crate) struct Merged {
    pub(crate) marks: Vec<WriterMark>,
    pub(crate) parts: Vec<Payload>,
}

/// A batch that has arrived only in part.
#[derive(Clone, Debug, Hash)]
struct PartialBatch {
    number: u64,
    length: u64,
    parts: Vec<Payload>,
    received: u64,
}

#[derive(Clone, Debug, Hash)]
struct Batch {
    writer: WriterId,
    number: u64,
    expected: Option<u64>,
    parts: Vec<Payload>,
    length: u64,
}

/// A reader that waits for new committed data.
#[derive(Clone, Debug, Hash)]
pub(crate) struct WaitingRead {
    pub(crate) peer: Peer,
    pub(crate) read: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

impl Gate {
    pub(crate) fn new(chunk: ChunkId, version: ChunkVersion, now: Time) -> Gate {
        Gate { chunk, version, idle_since: now, ..Gate::default() }
    }

    /// Admits a writer, whose responses go to `peer` from now on.
    pub(crate) fn join(&mut self, writer: WriterId, peer: Peer) {
        self.writers.insert(writer, peer);
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub(crate) fn idle_since(&self) -> Time {
        self.idle_since
    }

    /// Returns whether the queued batches wait for those of other writers, at most until
    /// [`Gate::wait_deadline`].
    pub(crate) fn waits_for_writers(&mut self, now: Time) -> bool {
        !self.waiting.is_empty() && self.gathering.keeps_waiting(now, self.waiting.len())
    }

    pub(crate) fn wait_deadline(&self) -> Time {
        self.gathering.deadline()
    }

    pub(crate) fn has_room_for_waiting_read(&self) -> bool {
        self.waiting_reads.len() < MAX_WAITING_READERS.get()
    }

    pub(crate) fn add_waiting_read(&mut self, read: WaitingRead) {
        self.waiting_reads.push(read);
    }

    /// Accepts, rejects or deduplicates a part of a batch. `last_ready` is the writer's last batch that is
    /// READY here. Returns whether a complete batch was queued.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context,
        part: BatchPart,
        last_ready: Option<WriterMark>,
        committed: u64,
    ) -> bool {
        let Gate { chunk, version, .. } = *self;
        let BatchPart { from, writer, number, length, expected, payload } = part;
        let max_held_bytes = cx.setup.config.append_window_bytes.saturating_mul(2).max(MAX_BATCH);
        if self.writers.get(&writer) != Some(&from) {
            // Only a writer that joined on this connection has passed the token check.
            cx.send_failed(from, chunk, version, ChunkError::Fenced { chunk, version });
            return false;
        }
        let last = match self.unready_batches.get(&writer) {
            Some(&(number, end)) => Some((number, end)),
            None => last_ready.map(|mark| (mark.number, Some(mark.end))),
        };
        if let Some((last, end)) = last.filter(|(last, _)| *last >= number) {
            reached!("gate.batch_again");
            // An uncommitted batch is acknowledged later, when it is committed.
            let end = end.filter(|end| last == number && *end <= committed);
            if let Some(end) = end {
                let mark = WriterMark { writer, number, end };
                cx.out.send(from, AppendMessage::Placed { chunk, version, mark });
            }
            return false;
        }
        let decline = |error| AppendMessage::Declined { chunk, version, writer, number, error };
        if length == 0 || u64::from(length) > MAX_BATCH {
            cx.out.send(from, decline(ChunkError::OutOfBounds(chunk)));
            return false;
        }
        if self.held_bytes + payload.len() > max_held_bytes {
            self.discard_batch_fragments(writer);
            cx.out.send(from, decline(ChunkError::Busy(format!("too many concurrent appends to {chunk}"))));
            return false;
        }
        let batch = Batch { writer, number, expected, parts: Vec::new(), length: u64::from(length) };
        let Some(batch) = self.add_fragment(batch, &payload) else { return false };
        self.unready_batches.insert(writer, (number, None));
        self.waiting.push_back(batch);
        true
    }

    /// Assigns offsets from `start` on to as many queued batches as fit into one merged batch, and declines
    /// those that cannot be placed.
    pub(crate) fn assign_offsets(&mut self, cx: &mut Context, start: u64, capacity: u64) -> Merged {
        let Gate { chunk, version, .. } = *self;
        let mut marks = Vec::new();
        let mut parts = Vec::new();
        let mut end = start;
        let mut responses = Vec::new();
        while let Some(batch) = self.waiting.front() {
            let merged = end - start + batch.length;
            if !marks.is_empty()
                && (merged > u64::from(MAX_PAYLOAD) || marks.len() >= MAX_MERGED_BATCHES.get())
            {
                break;
            }
            let Some(batch) = self.waiting.pop_front() else { break };
            self.held_bytes -= batch.length;
            let Batch { writer, number, .. } = batch;
            if batch.expected.is_some_and(|expected| expected != end) {
                reached!("gate.ends_elsewhere");
                self.unready_batches.remove(&writer);
                self.declined.push_back((end, writer, number));
                continue;
            }
            let has_too_many_writers =
                self.contributors.len() >= MAX_WRITER_SEQUENCES && !self.contributors.contains(&writer);
            if batch.length > capacity - end || has_too_many_writers {
                reached!("gate.chunk_full");
                self.unready_batches.remove(&writer);
                let error = ChunkError::OutOfBounds(chunk);
                let declined = AppendMessage::Declined { chunk, version, writer, number, error };
                responses.extend(self.writers.get(&writer).map(|peer| (peer.clone(), declined)));
                continue;
            }
            self.contributors.insert(writer);
            end += batch.length;
            parts.extend(batch.parts);
            let mark = WriterMark { writer, number, end };
            self.unready_batches.insert(writer, (number, Some(end)));
            self.placed.push_back(mark);
            self.idle_since = cx.now;
            marks.push(mark);
        }
        for (peer, response) in responses {
            cx.out.send(peer, response);
        }
        Merged { marks, parts }
    }

    /// Responds to the writers whose batches are decided. Returns the waiting reads that can be served now,
    /// cut to the readable length.
    pub(crate) fn respond(&mut self, cx: &mut Context, committed: u64, ready: u64) -> Vec<WaitingRead> {
        let Gate { chunk, version, .. } = *self;
        let mut responses = Vec::new();
        if self.placed.back().is_some_and(|last| last.end <= committed) {
            let batches = self.placed.len() + self.waiting.len();
            self.gathering.on_commit(cx.now, cx.now.since(self.idle_since), batches);
        }
        while let Some(mark) = self.placed.pop_front_if(|mark| mark.end <= committed) {
            let peer = self.writers.get(&mark.writer).cloned();
            responses.extend(peer.map(|peer| (peer, AppendMessage::Placed { chunk, version, mark })));
        }
        while let Some((end, writer, number)) = self.declined.pop_front_if(|(end, ..)| *end <= committed) {
            let error = ChunkError::EndsElsewhere { chunk, end };
            let declined = AppendMessage::Declined { chunk, version, writer, number, error };
            responses.extend(self.writers.get(&writer).cloned().map(|peer| (peer, declined)));
        }
        // The other replicas may form a quorum before this one has the data.
        let readable = committed.min(ready);
        let (mut servable, rest): (Vec<WaitingRead>, _) =
            core::mem::take(&mut self.waiting_reads).into_iter().partition(|read| read.offset < readable);
        self.waiting_reads = rest;
        for (peer, response) in responses {
            cx.out.send(peer, response);
        }
        for read in &mut servable {
            read.length = (readable - read.offset).min(u64::from(read.length)) as u32;
        }
        servable
    }

    /// Sends an error to all writers and waiting readers of a tail whose stream has ended, so that they turn
    /// to the master.
    pub(crate) fn close(&self, cx: &mut Context, chunk: ChunkId, version: ChunkVersion, error: &ChunkError) {
        let mut peers: Vec<&Peer> = self.writers.values().collect();
        peers.sort_unstable();
        peers.dedup();
        for peer in peers {
            cx.send_failed(peer.clone(), chunk, version, error.clone());
        }
        fail_reads(cx, &self.waiting_reads, error);
    }

    /// Fails the waiting reads: without a lease, this chunkserver may not know what is committed.
    pub(crate) fn fail_waiting_reads(&mut self, cx: &mut Context, chunk: ChunkId) {
        if !self.waiting_reads.is_empty() {
            reached!("gate.followers_sent_on");
            fail_reads(cx, &core::mem::take(&mut self.waiting_reads), &ChunkError::LeaseExpired(chunk));
        }
    }

    /// Adds a part of a batch, and returns the batch once it is complete.
    fn add_fragment(&mut self, batch: Batch, part: &Payload) -> Option<Batch> {
        let Batch { writer, number, length, .. } = batch;
        if part.offset == 0 {
            self.discard_batch_fragments(writer);
            self.partial.insert(writer, PartialBatch { number, length, parts: Vec::new(), received: 0 });
        }
        let partial = self.partial.get_mut(&writer)?;
        let continues_batch =
            (partial.number, partial.length, partial.received) == (number, length, part.offset);
        if !continues_batch || part.end() > length {
            return None;
        }
        partial.received = part.end();
        partial.parts.push(part.clone());
        self.held_bytes += part.len();
        if partial.received < length {
            return None;
        }
        let parts = self.partial.remove(&writer)?.parts;
        Some(Batch { parts, ..batch })
    }

    fn discard_batch_fragments(&mut self, writer: WriterId) {
        if let Some(partial) = self.partial.remove(&writer) {
            self.held_bytes -= partial.received;
        }
    }

    /// Removes the writers and readers of a lost connection.
    pub(crate) fn leave(&mut self, peer: &Peer) {
        let lost_writers: Vec<WriterId> = self
            .writers
            .iter()
            .filter(|(_, connection)| *connection == peer)
            .map(|(writer, _)| *writer)
            .collect();
        for writer in lost_writers {
            self.writers.remove(&writer);
            self.discard_batch_fragments(writer);
        }
        self.waiting_reads.retain(|read| read.peer != *peer);
    }

    /// Forgets batches that were added to the acknowledged prefix, because the replica tracks them from now
    /// on.
    pub(crate) fn forget_ready_batches(&mut self, marks: &[WriterMark]) {
        for mark in marks {
            if self.unready_batches.get(&mark.writer).is_some_and(|(number, _)| *number == mark.number) {
                self.unready_batches.remove(&mark.writer);
            }
        }
    }
}

fn fail_reads(cx: &mut Context, waiting_reads: &[WaitingRead], error: &ChunkError) {
    for WaitingRead { peer, read, .. } in waiting_reads {
        cx.out.send(peer.clone(), ReadMessage::Reply { read: *read, result: Err(error.clone()) });
    }
}
