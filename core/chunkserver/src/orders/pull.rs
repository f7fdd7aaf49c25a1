//! Fetches a byte range of a chunk from other servers, with several reads in flight and failover between the
//! sources.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

use super::Jobs;
use super::job::{JobContext, JobEvent, Task};
use crate::out::Continuation;
use crate::replica::blocks::read_step;
use cairn_core_types::access::{Token, Tokens};
use cairn_core_types::config::{ChunkserverConfig, ms};
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, Peer};
use cairn_core_types::message::ReadMessage;
use cairn_core_types::payload::{BLOCK_BYTES, Payload, combine, pieces};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A pull fails once its failures exceed this number times the number of sources.
const MAX_FAILURES_PER_SOURCE: u32 = 4;

/// Where pulled bytes go.
#[derive(Clone, Debug, Hash)]
pub(super) enum Sink {
    File(DiskPath),
    /// Holds one piece until the consumer takes it. Only then is the next piece requested.
    Memory(Option<Bytes>),
}

/// A chunk version, the servers that hold it, and a read token for each of them.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct RemoteChunk {
    pub(super) chunk: ChunkId,
    pub(super) version: ChunkVersion,
    pub(super) addresses: Vec<Address>,
    pub(super) tokens: Tokens,
}

/// The fetch of one byte range from other servers.
#[derive(Clone, Debug, Hash)]
pub(super) struct Pull {
    sink: Sink,
    chunk: ChunkId,
    version: ChunkVersion,
    end: u64,
    next: u64,
    step: u64,
    max_in_flight: usize,
    timeout: Span,
    /// The address of each source, with its read token.
    sources: Vec<(Address, Option<Token>)>,
    source: usize,
    failures: u32,
    in_flight: BTreeMap<u64, PendingRead>,
    retries: Vec<(u64, u64)>,
    /// The source is busy, so no read is sent until the next housekeeping.
    is_paused: bool,
    /// The number of in-flight writes of fetched data, or 1 while a piece is held in memory.
    pub(super) pending_writes: u32,
    /// The length and CRC32 of each piece, by offset.
    pieces: BTreeMap<u64, (u64, u32)>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct PendingRead {
    offset: u64,
    length: u64,
    source: usize,
    deadline: Time,
}

impl Pull {
    /// Creates a pull of a chunk's first `end` bytes for a consumer that takes one piece at a time.
    pub(super) fn sequential(config: &ChunkserverConfig, source: RemoteChunk, end: u64) -> Pull {
        Pull { max_in_flight: 1, ..Pull::new(config, Sink::Memory(None), source, 0..end) }
    }

    pub(super) fn new(
        config: &ChunkserverConfig,
        sink: Sink,
        source: RemoteChunk,
        range: Range<u64>,
    ) -> Pull {
        let RemoteChunk { chunk, version, addresses, tokens } = source;
        let sources = addresses.into_iter().enumerate().map(|(i, address)| (address, tokens.at(i)));
        Pull {
            sink,
            chunk,
            version,
            end: range.end,
            next: range.start,
            step: read_step(config.copy_read_bytes),
            max_in_flight: config.copy_reads.max(1) as usize,
            timeout: ms(config.copy_timeout_ms),
            sources: sources.collect(),
            source: 0,
            failures: 0,
            in_flight: BTreeMap::new(),
            retries: Vec::new(),
            is_paused: false,
            pending_writes: 0,
            pieces: BTreeMap::new(),
        }
    }

    pub(super) fn chunk(&self) -> ChunkId {
        self.chunk
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn has_piece(&self) -> bool {
        matches!(self.sink, Sink::Memory(Some(_)))
    }

    /// Takes the piece held in memory. Returns no bytes if there is none.
    pub(super) fn take_piece(&mut self) -> Bytes {
        self.pending_writes = 0;
        if let Sink::Memory(piece) = &mut self.sink { piece.take().unwrap_or_default() } else { Bytes::new() }
    }

    /// Returns whether all data has arrived and has been written.
    pub(super) fn is_done(&self) -> bool {
        self.next == self.end
            && self.in_flight.is_empty()
            && self.retries.is_empty()
            && self.pending_writes == 0
    }

    /// Returns whether the pull has failed and no in-flight write can still touch the file.
    pub(super) fn has_ended_in_failure(&self) -> bool {
        self.has_failed() && self.pending_writes == 0
    }

    pub(super) fn give_up(&mut self) {
        self.sources.clear();
        self.in_flight.clear();
    }

    pub(super) fn has_failed(&self) -> bool {
        self.sources.is_empty() || self.failures > MAX_FAILURES_PER_SOURCE * self.sources.len() as u32
    }

    /// Returns the reads to send now.
    fn requests(&mut self, now: Time, mut next_read: impl FnMut() -> u64) -> Vec<(Peer, ReadMessage)> {
        let mut requests = Vec::new();
        while !self.is_paused
            && !self.has_failed()
            && self.in_flight.len() + (self.pending_writes as usize) < self.max_in_flight
        {
            let (offset, length) = match self.retries.pop() {
                Some(range) => range,
                None if self.next < self.end => {
                    // End reads on block boundaries, so that their checksums are block checksums.
                    let step_end = (self.next / self.step + 1) * self.step;
                    let range = (self.next, step_end.min(self.end) - self.next);
                    self.next += range.1;
                    range
                }
                None => break,
            };
            let read = next_read();
            let pending = PendingRead { offset, length, source: self.source, deadline: now + self.timeout };
            self.in_flight.insert(read, pending);
            let chunk = self.chunk;
            let version = self.version;
            let (address, token) = self.sources[self.source].clone();
            let length = length as u32;
            let request = ReadMessage::Request { read, chunk, version, offset, length, token };
            requests.push((Peer::Dial(address), request));
        }
        requests
    }

    /// Handles a response, and returns the data if it matches the request.
    fn on_reply(&mut self, read: u64, result: Result<Payload, ChunkError>) -> Option<Payload> {
        let pending = self.in_flight.remove(&read)?;
        match result {
            Ok(payload)
                if payload.offset == pending.offset
                    && payload.len() == pending.length
                    && payload.crcs.len() == pieces(pending.offset, pending.length).count() =>
            {
                let parts = pieces(payload.offset, payload.len()).zip(&payload.crcs);
                for ((start, length), crc) in parts {
                    self.pieces.insert(payload.offset + start, (length, *crc));
                }
                self.pending_writes += 1;
                Some(payload)
            }
            _ => {
                self.fail(pending);
                None
            }
        }
    }

    /// Handles a `Busy` response by limiting concurrency to the number of reads that the source admitted. If
    /// it admitted none, the pull pauses. That counts as a failure, so that every pull terminates.
    fn on_busy(&mut self, read: u64) {
        let Some(pending) = self.in_flight.remove(&read) else { return };
        reached!("pull.source_busy");
        let admitted = self.in_flight.len() + self.pending_writes as usize;
        if admitted == 0 {
            self.is_paused = true;
            self.fail(pending);
        } else {
            self.max_in_flight = admitted;
            self.retry_range(pending);
        }
    }

    /// Resumes a paused pull, and returns whether it was paused.
    fn resume(&mut self) -> bool {
        core::mem::take(&mut self.is_paused)
    }

    fn fail(&mut self, pending: PendingRead) {
        reached!("pull.source_failed");
        self.failures += 1;
        self.retry_range(pending);
    }

    /// Queues the range for a retry at the next source.
    fn retry_range(&mut self, pending: PendingRead) {
        if self.sources.is_empty() {
            return;
        }
        self.retries.push((pending.offset, pending.length));
        if pending.source == self.source {
            self.source = (self.source + 1) % self.sources.len();
        }
    }

    fn fail_all(&mut self, should_fail: impl Fn(&PendingRead, &Address) -> bool) -> bool {
        let reads: Vec<u64> = self
            .in_flight
            .iter()
            .filter(|(_, pending)| {
                self.sources.get(pending.source).is_some_and(|(source, _)| should_fail(pending, source))
            })
            .map(|(read, _)| *read)
            .collect();
        for read in &reads {
            if let Some(pending) = self.in_flight.remove(read) {
                self.fail(pending);
            }
        }
        !reads.is_empty()
    }

    /// Appends the checksums of the fetched range to `checksums`, the block checksums of the data before it.
    pub(super) fn extend_checksums(&self, mut checksums: Vec<u32>) -> Vec<u32> {
        for (offset, (length, crc)) in &self.pieces {
            match checksums.last_mut() {
                Some(last) if offset % BLOCK_BYTES != 0 => *last = combine(*last, *crc, *length),
                _ => checksums.push(*crc),
            }
        }
        checksums
    }
}

/// The reads that this server has sent to other servers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Pulls {
    /// The chunk whose job each read belongs to.
    in_flight: BTreeMap<u64, ChunkId>,
}

impl Pulls {
    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }
}

/// Sends the next reads of a pull that belongs to the job of `chunk`.
pub(super) fn drive_pull(env: &mut JobContext, chunk: ChunkId, pull: &mut Pull) {
    let now = env.cx.now;
    for (to, message) in pull.requests(now, || env.cx.next_read()) {
        if let ReadMessage::Request { read, .. } = message {
            env.pulls.in_flight.insert(read, chunk);
        }
        env.cx.out.send(to, message);
    }
}

impl Jobs {
    /// Handles a [`ReadMessage::Reply`] to a read of a pull.
    pub(crate) fn on_pull_reply(
        &mut self,
        env: &mut JobContext,
        from: &Peer,
        read: u64,
        result: Result<Payload, ChunkError>,
    ) {
        let Some(chunk) = env.pulls.in_flight.get(&read).copied() else { return };
        let Some(task) = self.running.get_mut(&chunk).and_then(Option::as_mut) else { return };
        let id = task.job().id;
        let Some(pull) = task.pulls().iter_mut().find(|pull| pull.in_flight.contains_key(&read)) else {
            return;
        };
        let is_expected_source = pull.in_flight.get(&read).is_some_and(|pending| {
            pull.sources.get(pending.source).is_some_and(|(address, _)| Peer::Dial(address.clone()) == *from)
        });
        if !is_expected_source {
            return;
        }
        env.pulls.in_flight.remove(&read);
        if matches!(result, Err(ChunkError::Busy(_))) {
            pull.on_busy(read);
        } else if let Some(payload) = pull.on_reply(read, result) {
            env.cx.counters.traffic.copied_bytes += payload.len();
            match &mut pull.sink {
                Sink::Memory(piece) => *piece = Some(payload.bytes),
                Sink::File(path) => {
                    let path = path.clone();
                    let offset = payload.offset;
                    let data = alloc::vec![payload.bytes];
                    // Never create the file here: a new one would have a hole in place of the earlier data.
                    let request = DiskRequest::Write { path, offset, data, create: false };
                    env.cx.out.disk(request, Continuation::Job { chunk, job: id });
                }
            }
        }
        self.on_job_event(env, chunk, id, JobEvent::Pull);
    }

    /// Retries timed-out reads at another source, and resumes paused pulls.
    pub(crate) fn expire_pulls(&mut self, env: &mut JobContext) {
        let now = env.cx.now;
        self.fail_pulls(env, |pending, _| now >= pending.deadline);
        self.change_pulls(env, Pull::resume);
    }

    /// Fails the job of `chunk` if one of its pulls is refused and has received no data. The job's tokens may
    /// have expired, and the next order's tokens would expire in the queue while the job retries.
    pub(super) fn abandon_refused_pull(&mut self, env: &mut JobContext, chunk: ChunkId) {
        let Some(task) = self.running.get_mut(&chunk).and_then(Option::as_mut) else { return };
        let id = task.job().id;
        if let Some(pull) = task.pulls().iter_mut().find(|pull| pull.is_paused && pull.pieces.is_empty()) {
            pull.give_up();
            self.on_job_event(env, chunk, id, JobEvent::Pull);
        }
    }

    /// Applies `change` to all pulls, and resumes each job for which it returned true.
    fn change_pulls(&mut self, env: &mut JobContext, change: impl Fn(&mut Pull) -> bool) {
        let changed = |task: &mut Task| {
            let any = task.pulls().iter_mut().fold(false, |any, pull| change(pull) | any);
            any.then(|| (task.job().chunk, task.job().id))
        };
        for (chunk, id) in self.iter_mut().filter_map(changed).collect::<Vec<_>>() {
            self.on_job_event(env, chunk, id, JobEvent::Pull);
        }
    }

    /// Fails over the reads that were sent on a lost connection.
    pub(crate) fn on_pull_peer_lost(&mut self, env: &mut JobContext, peer: &Peer) {
        let Peer::Dial(lost) = peer else { return };
        self.fail_pulls(env, |_, address| address == lost);
    }

    fn fail_pulls(&mut self, env: &mut JobContext, should_fail: impl Fn(&PendingRead, &Address) -> bool) {
        self.change_pulls(env, |pull| pull.fail_all(&should_fail));
        let pulls = self.iter_mut().flat_map(|task| task.pulls());
        let awaited: BTreeSet<u64> = pulls.flat_map(|pull| pull.in_flight.keys().copied()).collect();
        env.pulls.in_flight.retain(|read, _| awaited.contains(read));
    }
}
