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

use crate::context::Context;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, WriterId};
use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::{AppendMessage, ReadMessage, WriterMark};
use cairn_core_types::payload::{MAX_BATCH, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// The maximum number of batches in one merged record, so that their sequence numbers fit into a message
/// header.
const MAX_MERGED_BATCHES: usize = 1_000;
/// The maximum number of readers that may wait for one tail to grow.
const MAX_WAITING_READERS: usize = 10_000;

/// The state that the primary of a file's tail keeps in addition to the stream.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Gate {
    /// The connection of each writer that has joined.
    writers: BTreeMap<WriterId, Peer>,
    arriving: BTreeMap<WriterId, Arriving>,
    waiting: VecDeque<Batch>,
    /// The number of bytes in `arriving` and `waiting`.
    held: u64,
    /// Each writer's last batch that is not READY here yet: its sequence number, and its end offset once
    /// assigned.
    taken: BTreeMap<WriterId, (u64, Option<u64>)>,
    /// The writers that have a batch in the tail. The seal record must list them all, because a writer that
    /// it omits would append its last batch again.
    contributors: BTreeSet<WriterId>,
    /// Batches that have an offset but are not committed, in order.
    placed: VecDeque<WriterMark>,
    /// Batches that expected a different offset: the actual end, the writer and the sequence number. The
    /// writer is notified once the data up to that end is committed.
    declined: VecDeque<(u64, WriterId, u64)>,
    followers: Vec<Follower>,
    /// When a batch was last appended, or else when the gate was created.
    quiet_since: Time,
}

/// The fields of an [`AppendMessage::Batch`] that describe the batch.
#[derive(Debug)]
pub(crate) struct BatchPart {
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
struct Arriving {
    number: u64,
    length: u64,
    parts: Vec<Payload>,
    have: u64,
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
pub(crate) struct Follower {
    pub(crate) peer: Peer,
    pub(crate) read: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

impl Gate {
    pub(crate) fn new(now: Time) -> Gate {
        Gate { quiet_since: now, ..Gate::default() }
    }

    /// Admits a writer, whose responses go to `peer` from now on.
    pub(crate) fn join(&mut self, writer: WriterId, peer: Peer) {
        self.writers.insert(writer, peer);
    }

    pub(crate) fn quiet_since(&self) -> Time {
        self.quiet_since
    }

    pub(crate) fn has_room_for_follower(&self) -> bool {
        self.followers.len() < MAX_WAITING_READERS
    }

    pub(crate) fn add_follower(&mut self, follower: Follower) {
        self.followers.push(follower);
    }

    /// Accepts, rejects or deduplicates a part of a batch. `known` is the writer's last batch that is READY here.
    /// Returns whether a complete batch was queued.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context,
        from: Peer,
        (chunk, version): (ChunkId, ChunkVersion),
        part: &BatchPart,
        known: Option<WriterMark>,
        committed: u64,
    ) -> bool {
        let BatchPart { writer, number, length, expected, payload: ref part } = *part;
        let max_held_bytes = cx.setup.config.append_window_bytes.saturating_mul(2).max(MAX_BATCH);
        if self.writers.get(&writer) != Some(&from) {
            // Only a writer that joined on this connection has passed the token check.
            cx.send_failed(from, chunk, version, ChunkError::Fenced { chunk, version });
            return false;
        }
        let last = match self.taken.get(&writer) {
            Some(&(number, end)) => Some((number, end)),
            None => known.map(|mark| (mark.number, Some(mark.end))),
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
        if self.held + part.len() > max_held_bytes {
            self.discard_batch_fragments(writer);
            cx.out.send(from, decline(ChunkError::Busy(format!("too many concurrent appends to {chunk}"))));
            return false;
        }
        let batch = Batch { writer, number, expected, parts: Vec::new(), length: u64::from(length) };
        let Some(batch) = self.arrive(batch, part) else { return false };
        self.taken.insert(writer, (number, None));
        self.waiting.push_back(batch);
        true
    }

    /// Assigns offsets from `start` on to as many queued batches as fit into one merged batch, and declines those that cannot be placed.
    pub(crate) fn place(
        &mut self,
        cx: &mut Context,
        (chunk, version): (ChunkId, ChunkVersion),
        start: u64,
        capacity: u64,
    ) -> Merged {
        let (mut marks, mut parts, mut end) = (Vec::new(), Vec::new(), start);
        let mut answers = Vec::new();
        while let Some(batch) = self.waiting.front() {
            let merged = end - start + batch.length;
            if !marks.is_empty() && (merged > u64::from(MAX_PAYLOAD) || marks.len() >= MAX_MERGED_BATCHES) {
                break;
            }
            let Some(batch) = self.waiting.pop_front() else { break };
            self.held -= batch.length;
            let Batch { writer, number, .. } = batch;
            if batch.expected.is_some_and(|expected| expected != end) {
                reached!("gate.ends_elsewhere");
                self.taken.remove(&writer);
                self.declined.push_back((end, writer, number));
                continue;
            }
            let has_too_many_writers =
                self.contributors.len() >= MAX_WRITER_SEQUENCES && !self.contributors.contains(&writer);
            if batch.length > capacity - end || has_too_many_writers {
                reached!("gate.chunk_full");
                self.taken.remove(&writer);
                let error = ChunkError::OutOfBounds(chunk);
                let declined = AppendMessage::Declined { chunk, version, writer, number, error };
                answers.extend(self.writers.get(&writer).map(|peer| (peer.clone(), declined)));
                continue;
            }
            self.contributors.insert(writer);
            end += batch.length;
            parts.extend(batch.parts);
            let mark = WriterMark { writer, number, end };
            self.taken.insert(writer, (number, Some(end)));
            self.placed.push_back(mark);
            self.quiet_since = cx.now;
            marks.push(mark);
        }
        for (peer, answer) in answers {
            cx.out.send(peer, answer);
        }
        Merged { marks, parts }
    }

    /// Responds to the writers whose batches are decided. Returns the waiting reads that can be served now, cut to the readable length.
    pub(crate) fn answer(
        &mut self,
        cx: &mut Context,
        (chunk, version): (ChunkId, ChunkVersion),
        committed: u64,
        ready: u64,
    ) -> Vec<Follower> {
        let mut answers = Vec::new();
        while let Some(mark) = self.placed.pop_front_if(|mark| mark.end <= committed) {
            let peer = self.writers.get(&mark.writer).cloned();
            answers.extend(peer.map(|peer| (peer, AppendMessage::Placed { chunk, version, mark })));
        }
        while let Some((end, writer, number)) = self.declined.pop_front_if(|(end, ..)| *end <= committed) {
            let error = ChunkError::EndsElsewhere { chunk, end };
            let declined = AppendMessage::Declined { chunk, version, writer, number, error };
            answers.extend(self.writers.get(&writer).cloned().map(|peer| (peer, declined)));
        }
        // The other replicas may form a quorum before this one has the data.
        let readable = committed.min(ready);
        let (mut due, rest): (Vec<Follower>, _) =
            core::mem::take(&mut self.followers).into_iter().partition(|f: &Follower| f.offset < readable);
        self.followers = rest;
        for (peer, answer) in answers {
            cx.out.send(peer, answer);
        }
        for follower in &mut due {
            follower.length = (readable - follower.offset).min(u64::from(follower.length)) as u32;
        }
        due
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
        dismiss(cx, &self.followers, error);
    }

    /// Fails the waiting reads: without a lease, this chunkserver may not know what is committed.
    pub(crate) fn fail_waiting_reads(&mut self, cx: &mut Context, chunk: ChunkId) {
        if !self.followers.is_empty() {
            reached!("gate.followers_sent_on");
            dismiss(cx, &core::mem::take(&mut self.followers), &ChunkError::LeaseExpired(chunk));
        }
    }

    /// Adds a part of a batch, and returns the batch once it is complete.
    fn arrive(&mut self, batch: Batch, part: &Payload) -> Option<Batch> {
        let Batch { writer, number, length, .. } = batch;
        if part.offset == 0 {
            self.discard_batch_fragments(writer);
            self.arriving.insert(writer, Arriving { number, length, parts: Vec::new(), have: 0 });
        }
        let arriving = self.arriving.get_mut(&writer)?;
        let fits = (arriving.number, arriving.length, arriving.have) == (number, length, part.offset);
        if !fits || part.end() > length {
            return None;
        }
        arriving.have = part.end();
        arriving.parts.push(part.clone());
        self.held += part.len();
        if arriving.have < length {
            return None;
        }
        let parts = self.arriving.remove(&writer)?.parts;
        Some(Batch { parts, ..batch })
    }

    fn discard_batch_fragments(&mut self, writer: WriterId) {
        if let Some(arriving) = self.arriving.remove(&writer) {
            self.held -= arriving.have;
        }
    }

    /// Removes the writers and readers of a lost connection.
    pub(crate) fn leave(&mut self, peer: &Peer) {
        let gone: Vec<WriterId> = self.writers.iter().filter(|(_, p)| *p == peer).map(|(w, _)| *w).collect();
        for writer in gone {
            self.writers.remove(&writer);
            self.discard_batch_fragments(writer);
        }
        self.followers.retain(|follower| follower.peer != *peer);
    }

    /// Forgets batches that were added to the acknowledged prefix, because the replica tracks them from now
    /// on.
    pub(crate) fn absorbed(&mut self, marks: &[WriterMark]) {
        for mark in marks {
            if self.taken.get(&mark.writer).is_some_and(|(number, _)| *number == mark.number) {
                self.taken.remove(&mark.writer);
            }
        }
    }
}

fn dismiss(cx: &mut Context, followers: &[Follower], error: &ChunkError) {
    for follower in followers {
        let reply = ReadMessage::Reply { read: follower.read, result: Err(error.clone()) };
        cx.out.send(follower.peer.clone(), reply);
    }
}
