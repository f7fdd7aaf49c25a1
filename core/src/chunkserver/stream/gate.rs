//! The gate of a file's tail: the primary receives batches of records from many writers and puts them into
//! one order.
//!
//! Batches wait at the gate while two merged records are uncommitted, and are then merged. Many small batches
//! thus share messages, writes and syncs, while a lone batch does not wait. A batch is appended whole and
//! contiguously, and READY lengths, votes and commits end on batch boundaries. A batch is acknowledged to its
//! writer only once it is committed, also on a retry (chunk protocol, rule 10).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

use super::Stream;
use super::append::Incoming;
use crate::chunkserver::Chunkserver;
use crate::config::ms;
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, Peer, WriterId};
use crate::message::{AppendMessage, FromServer, Grant, ReadMessage, WriterMark};
use crate::payload::{MAX_BATCH, MAX_PAYLOAD, Payload};
use crate::reached;
use crate::time::Time;

/// The number of uncommitted merged records at which further batches wait.
const UNDER_WAY: usize = 2;
/// The maximum number of batches in one merged record, so that their sequence numbers fit into a message
/// header.
const MERGED_MAX: usize = 1_000;
/// The maximum number of readers that may wait for one tail to grow.
const FOLLOWERS_MAX: usize = 10_000;

/// The state that the primary of a file's tail keeps in addition to the stream.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Gate {
    /// The connection of each writer that has joined.
    writers: BTreeMap<WriterId, Peer>,
    arriving: BTreeMap<WriterId, Arriving>,
    waiting: VecDeque<Batch>,
    /// The number of bytes in `arriving` and `waiting`.
    held: u64,
    /// Each writer's last batch that is not READY here yet: its sequence number, and its end offset once
    /// assigned.
    taken: BTreeMap<WriterId, (u64, Option<u64>)>,
    /// Batches that have an offset but are not committed, in order.
    placed: VecDeque<WriterMark>,
    /// Batches that expected a different offset: the actual end, the writer and the sequence number. The
    /// writer is notified once the data up to that end is committed.
    declined: VecDeque<(u64, WriterId, u64)>,
    followers: Vec<Follower>,
    /// When a batch was last appended, or else when the gate was created.
    pub(in crate::chunkserver) quiet_since: Time,
}

/// A batch that has arrived only in part.
#[derive(Clone, Debug, Hash)]
struct Arriving {
    number: u64,
    length: u64,
    parts: Vec<Bytes>,
    have: u64,
}

#[derive(Clone, Debug, Hash)]
struct Batch {
    writer: WriterId,
    number: u64,
    expected: Option<u64>,
    parts: Vec<Bytes>,
    length: u64,
}

/// A reader that waits for new committed data.
#[derive(Clone, Debug, Hash)]
struct Follower {
    peer: Peer,
    read: u64,
    offset: u64,
    length: u32,
}

impl Gate {
    pub(in crate::chunkserver) fn new(now: Time) -> Gate {
        Gate { quiet_since: now, ..Gate::default() }
    }

    /// Adds a part of a batch, and returns the batch once it is complete.
    fn arrive(&mut self, batch: Batch, part: &Payload) -> Option<Batch> {
        let Batch { writer, number, length, .. } = batch;
        if part.offset == 0 {
            self.forget_parts(writer);
            self.arriving.insert(writer, Arriving { number, length, parts: Vec::new(), have: 0 });
        }
        let arriving = self.arriving.get_mut(&writer)?;
        let fits = (arriving.number, arriving.length, arriving.have) == (number, length, part.offset);
        if !fits || part.end() > length {
            return None;
        }
        arriving.have = part.end();
        arriving.parts.push(part.bytes.clone());
        self.held += part.len();
        if arriving.have < length {
            return None;
        }
        let parts = self.arriving.remove(&writer)?.parts;
        Some(Batch { parts, ..batch })
    }

    fn forget_parts(&mut self, writer: WriterId) {
        if let Some(arriving) = self.arriving.remove(&writer) {
            self.held -= arriving.have;
        }
    }

    /// Removes the writers and readers of a lost connection.
    fn leave(&mut self, peer: &Peer) {
        let gone: Vec<WriterId> = self.writers.iter().filter(|(_, p)| *p == peer).map(|(w, _)| *w).collect();
        for writer in gone {
            self.writers.remove(&writer);
            self.forget_parts(writer);
        }
        self.followers.retain(|follower| follower.peer != *peer);
    }

    /// Forgets batches that were added to the acknowledged prefix, because the replica tracks them from now
    /// on.
    pub(in crate::chunkserver) fn absorbed(&mut self, marks: &[WriterMark]) {
        for mark in marks {
            if self.taken.get(&mark.writer).is_some_and(|(number, _)| *number == mark.number) {
                self.taken.remove(&mark.writer);
            }
        }
    }
}

impl Chunkserver {
    /// Handles [`AppendMessage::Join`].
    pub(in crate::chunkserver) fn on_join(&mut self, from: Peer, grant: Grant, writer: WriterId) {
        let (chunk, version, now) = (grant.chunk, grant.version, self.now);
        if let Err(error) = self.admit_writer(&from, &grant, 0) {
            return self.send_failed(from, chunk, version, error);
        }
        if let Some(gate) = self.gate(chunk, version) {
            gate.writers.insert(writer, from);
            return;
        }
        match self.check_open(&grant, 0) {
            Ok(volume) => {
                self.open_replica(from.clone(), grant, 0, WriterId::MANY, volume);
                if let Some(stream) = self.replicas.get_mut(&chunk).and_then(|replica| replica.stream()) {
                    let gate = stream.gate.insert(alloc::boxed::Box::new(Gate::new(now)));
                    gate.writers.insert(writer, from);
                }
            }
            Err(error) => self.send_failed(from, chunk, version, error),
        }
    }

    /// Returns the gate of a tail that accepts appends and has this server as its primary.
    fn gate(&mut self, chunk: ChunkId, version: ChunkVersion) -> Option<&mut Gate> {
        self.open_stream(chunk, version)?.gate.as_deref_mut()
    }

    fn open_stream(&mut self, chunk: ChunkId, version: ChunkVersion) -> Option<&mut Stream> {
        let replica = self.replicas.get_mut(&chunk).filter(|replica| replica.version == version)?;
        replica.stream().filter(|stream| !stream.stopped)
    }

    /// Handles [`AppendMessage::Batch`].
    pub(in crate::chunkserver) fn on_batch(
        &mut self,
        from: Peer,
        (chunk, version): (ChunkId, ChunkVersion),
        writer: WriterId,
        number: u64,
        length: u32,
        expected: Option<u64>,
        part: &Payload,
    ) {
        let held_max = self.setup.config.append_window_bytes.saturating_mul(2).max(MAX_BATCH);
        let known = self.replicas.get(&chunk).and_then(|replica| replica.unsealed.as_ref()?.marks.of(writer));
        let Some(stream) = self.open_stream(chunk, version).filter(|stream| stream.gate.is_some()) else {
            return self.send_failed(from, chunk, version, ChunkError::Fenced { chunk, version });
        };
        let committed = stream.committed;
        let Some(gate) = stream.gate.as_deref_mut() else { return };
        if gate.writers.get(&writer) != Some(&from) {
            // Only a writer that joined on this connection has passed the token check.
            return self.send_failed(from, chunk, version, ChunkError::Fenced { chunk, version });
        }
        let last = match gate.taken.get(&writer) {
            Some(&(number, end)) => Some((number, end)),
            None => known.map(|mark| (mark.number, Some(mark.end))),
        };
        if let Some((last, end)) = last.filter(|(last, _)| *last >= number) {
            reached!("gate.batch_again");
            // An uncommitted batch is acknowledged later, when it is committed.
            let end = end.filter(|end| last == number && *end <= committed);
            if let Some(end) = end {
                let mark = WriterMark { writer, number, end };
                self.out.send(from, AppendMessage::Placed { chunk, version, mark });
            }
            return;
        }
        let decline = |error| AppendMessage::Declined { chunk, version, writer, number, error };
        if length == 0 || u64::from(length) > MAX_BATCH {
            return self.out.send(from, decline(ChunkError::OutOfBounds(chunk)));
        }
        if gate.held + part.len() > held_max {
            gate.forget_parts(writer);
            return self.out.send(from, decline(ChunkError::Busy(format!("too many concurrent appends to {chunk}"))));
        }
        let batch = Batch { writer, number, expected, parts: Vec::new(), length: u64::from(length) };
        if let Some(batch) = gate.arrive(batch, part) {
            gate.taken.insert(writer, (number, None));
            gate.waiting.push_back(batch);
            self.admit(chunk, version);
        }
    }

    /// Assigns offsets to waiting batches and appends them, up to the in-flight limit.
    pub(super) fn admit(&mut self, chunk: ChunkId, version: ChunkVersion) {
        loop {
            let capacity = match self.replicas.get(&chunk).and_then(|replica| replica.unsealed.as_ref()) {
                Some(unsealed) => unsealed.grant.capacity,
                None => return,
            };
            let now = self.now;
            let Some(stream) = self.open_stream(chunk, version) else { return };
            if stream.uncommitted.len() >= UNDER_WAY {
                return;
            }
            let (start, mut record) = (stream.staged_end, stream.next_record);
            let Some(gate) = stream.gate.as_deref_mut() else { return };
            let (mut marks, mut parts, mut end) = (Vec::new(), Vec::new(), start);
            let mut answers = Vec::new();
            while let Some(batch) = gate.waiting.front() {
                let merged = end - start + batch.length;
                if !marks.is_empty() && (merged > u64::from(MAX_PAYLOAD) || marks.len() >= MERGED_MAX) {
                    break;
                }
                let Some(batch) = gate.waiting.pop_front() else { break };
                gate.held -= batch.length;
                let Batch { writer, number, .. } = batch;
                if batch.expected.is_some_and(|expected| expected != end) {
                    reached!("gate.ends_elsewhere");
                    gate.taken.remove(&writer);
                    gate.declined.push_back((end, writer, number));
                    continue;
                }
                if batch.length > capacity - end {
                    reached!("gate.chunk_full");
                    gate.taken.remove(&writer);
                    let error = ChunkError::OutOfBounds(chunk);
                    let declined = AppendMessage::Declined { chunk, version, writer, number, error };
                    answers.extend(gate.writers.get(&writer).map(|peer| (peer.clone(), declined)));
                    continue;
                }
                end += batch.length;
                parts.extend(batch.parts);
                let mark = WriterMark { writer, number, end };
                gate.taken.insert(writer, (number, Some(end)));
                gate.placed.push_back(mark);
                gate.quiet_since = now;
                marks.push(mark);
            }
            for (peer, answer) in answers {
                self.out.send(peer, answer);
            }
            if marks.is_empty() {
                return self.answer_gate(chunk, version);
            }
            let mut at = start;
            let mut pieces = pieces_of(parts, end - start).into_iter().peekable();
            while let Some(bytes) = pieces.next() {
                let payload = Payload::new(at, bytes);
                at = payload.end();
                let marks = if pieces.peek().is_none() { core::mem::take(&mut marks) } else { Vec::new() };
                let incoming = Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
                self.take_record(chunk, incoming);
                record += 1;
            }
        }
    }

    /// Responds to the writers and waiting readers that newly committed data concerns.
    pub(super) fn answer_gate(&mut self, chunk: ChunkId, version: ChunkVersion) {
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|replica| replica.version == version) else {
            return;
        };
        let ready = replica.length;
        let Some(stream) = replica.stream().filter(|stream| !stream.stopped) else { return };
        let committed = stream.committed;
        let Some(gate) = stream.gate.as_deref_mut() else { return };
        let mut answers = Vec::new();
        while let Some(mark) = gate.placed.pop_front_if(|mark| mark.end <= committed) {
            let peer = gate.writers.get(&mark.writer).cloned();
            answers.extend(peer.map(|peer| (peer, AppendMessage::Placed { chunk, version, mark })));
        }
        while let Some((end, writer, number)) = gate.declined.pop_front_if(|(end, ..)| *end <= committed) {
            let error = ChunkError::EndsElsewhere { chunk, end };
            let declined = AppendMessage::Declined { chunk, version, writer, number, error };
            answers.extend(gate.writers.get(&writer).cloned().map(|peer| (peer, declined)));
        }
        // The other replicas may form a quorum before this one has the data.
        let readable = committed.min(ready);
        let (due, rest) =
            core::mem::take(&mut gate.followers).into_iter().partition(|f: &Follower| f.offset < readable);
        gate.followers = rest;
        for (peer, answer) in answers {
            self.out.send(peer, answer);
        }
        for Follower { peer, read, offset, length } in due {
            let length = (readable - offset).min(u64::from(length)) as u32;
            self.on_read(peer, read, chunk, version, offset, length);
        }
    }

    /// Handles [`ReadMessage::Next`].
    pub(in crate::chunkserver) fn on_next(
        &mut self,
        peer: Peer,
        read: u64,
        (chunk, version): (ChunkId, ChunkVersion),
        offset: u64,
        length: u32,
    ) {
        let is_leased = self.is_leased();
        let error = match self.gate(chunk, version).filter(|_| is_leased) {
            Some(gate) if gate.followers.len() < FOLLOWERS_MAX => {
                gate.followers.push(Follower { peer, read, offset, length: length.min(MAX_PAYLOAD) });
                return self.answer_gate(chunk, version);
            }
            Some(_) => ChunkError::Busy(format!("too many readers are following {chunk}")),
            None => ChunkError::Fenced { chunk, version },
        };
        self.out.send(peer, ReadMessage::Reply { read, result: Err(error) });
    }

    /// Handles [`crate::message::ToServer::Measure`]: reports a tail's committed length and idle time.
    pub(in crate::chunkserver) fn on_measure(
        &mut self,
        chunk: ChunkId,
        version: ChunkVersion,
        question: u64,
    ) {
        let now = self.now;
        let told = self.open_stream(chunk, version).and_then(|stream| {
            let quiet_since = stream.gate.as_ref()?.quiet_since;
            Some((stream.committed, now.since(quiet_since).as_ms()))
        });
        let (committed, idle_ms) = (told.map(|(committed, _)| committed), told.map_or(0, |(_, idle)| idle));
        self.tell_master(FromServer::Measured { chunk, version, question, committed, idle_ms });
    }

    /// Sends an error to all writers and waiting readers of a tail whose stream has ended, so that they turn
    /// to the master.
    pub(in crate::chunkserver) fn close_gate(
        &mut self,
        chunk: ChunkId,
        version: ChunkVersion,
        gate: &Gate,
        error: &ChunkError,
    ) {
        let mut peers: Vec<&Peer> = gate.writers.values().collect();
        peers.sort_unstable();
        peers.dedup();
        for peer in peers {
            self.send_failed(peer.clone(), chunk, version, error.clone());
        }
        self.dismiss(&gate.followers, error);
    }

    fn dismiss(&mut self, followers: &[Follower], error: &ChunkError) {
        for follower in followers {
            let reply = ReadMessage::Reply { read: follower.read, result: Err(error.clone()) };
            self.out.send(follower.peer.clone(), reply);
        }
    }

    /// Removes the writers and readers of a lost connection from all gates.
    pub(super) fn leave_gates(&mut self, peer: &Peer) {
        for chunk in self.openings.open.iter().copied().collect::<Vec<ChunkId>>() {
            let stream = self.replicas.get_mut(&chunk).and_then(|replica| replica.stream());
            if let Some(gate) = stream.and_then(|stream| stream.gate.as_deref_mut()) {
                gate.leave(peer);
            }
        }
    }

    /// Requests a seal of each idle tail. Also fails waiting readers if the lease has expired, since this
    /// server may then not know the committed length.
    pub(in crate::chunkserver) fn tend_gates(&mut self) {
        let (now, is_leased) = (self.now, self.is_leased());
        let patience = ms(self.setup.config.tail_idle_ms);
        for chunk in self.openings.open.iter().copied().collect::<Vec<ChunkId>>() {
            let Some(replica) = self.replicas.get_mut(&chunk) else { continue };
            let version = replica.version;
            let Some(gate) = replica.stream().filter(|s| !s.stopped).and_then(|s| s.gate.as_deref_mut())
            else {
                continue;
            };
            let is_idle = now >= gate.quiet_since + patience;
            if !is_leased && !gate.followers.is_empty() {
                reached!("gate.followers_sent_on");
                let followers = core::mem::take(&mut gate.followers);
                self.dismiss(&followers, &ChunkError::LeaseExpired(chunk));
            }
            if is_idle {
                reached!("gate.idle");
                self.tell_master(FromServer::Retire { chunk, version });
            }
        }
    }
}

/// Splits the data of merged batches into payloads.
fn pieces_of(parts: Vec<Bytes>, length: u64) -> Vec<Bytes> {
    let most = MAX_PAYLOAD as usize;
    if parts.len() == 1 && length as usize <= most {
        return parts;
    }
    let mut whole = Bytes::from(parts.concat());
    let mut pieces = Vec::with_capacity(whole.len().div_ceil(most));
    while !whole.is_empty() {
        pieces.push(whole.split_to(whole.len().min(most)));
    }
    pieces
}
