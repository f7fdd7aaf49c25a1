//! Appends to one file. Records are collected into batches, and one batch is in flight at a time.
//!
//! Each batch has a unique number. After a failure the appender either resends the batch under that number or
//! learns from the sealed tail that it was stored (chunk protocol, rules 10 to 12). Each record is therefore
//! in the file exactly once, at a known offset.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::action::{Context, Origin};
use super::retry::pause;
use super::suspects::{Suspects, suspects_after_timeout};
use super::{ClientResponse, ClientResult, joined};
use cairn_core_types::config::ms;
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{
    CallId, ChunkId, ChunkVersion, ExclusiveWriter, FileId, HandleId, Peer, ServerId, WriterId,
};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{AppendMessage, Grant, Identity, MasterReply, MasterRequest, WriterMark};
use cairn_core_types::payload::{MAX_BATCH, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A record that is waiting to join a batch.
#[derive(Debug)]
struct Record {
    call: CallId,
    bytes: Bytes,
    expected: Option<u64>,
}

/// The records in flight.
#[derive(Debug)]
struct Batch {
    number: u64,
    /// The call and the length of each record.
    records: Vec<(CallId, u64)>,
    bytes: Bytes,
    /// The file offset at which the batch must be placed, for a conditional append.
    expected: Option<u64>,
    /// Whether a primary may have received it.
    sent: bool,
    /// When it was last sent to the current primary.
    waiting_since: Time,
}

/// What the appender knows about the file's tail.
#[derive(Debug)]
enum Phase {
    /// The tail's location is unknown.
    Away { due: Time, asked: bool },
    /// The primary accepts batches. The tail starts at file offset `base` and holds at least `filled` bytes.
    Open { grant: Grant, base: u64, filled: u64, rejoined: bool, again: Option<Time> },
    /// The tail accepts no more batches, and its contents are unknown until it is sealed.
    Ending { grant: Grant, due: Time, asked: bool },
}

impl Default for Phase {
    fn default() -> Phase {
        Phase::Away { due: Time::ZERO, asked: false }
    }
}

/// A file being appended to.
#[derive(Debug, Default)]
pub(super) struct Appender {
    pub(super) identity: Arc<Identity>,
    pub(super) target: Target,
    /// The open call that is waiting for exclusive access to the tail.
    opening: Option<CallId>,
    waiting: VecDeque<Record>,
    /// The number of records accepted, and the number completed.
    taken: u64,
    answered: u64,
    /// Pending flushes, each with the number of records that must complete first.
    flushes: VecDeque<(u64, CallId)>,
    number: u64,
    batch: Option<Batch>,
    phase: Phase,
    attempt: u32,
    /// The number of consecutive tails that stored nothing.
    empty_tails: u32,
    closing: Option<CallId>,
    releasing: bool,
    /// The fatal error, which every later call also returns.
    failed: Option<ClientError>,
    /// The appender has finished and its handle can be removed.
    pub(super) gone: bool,
    avoid: Suspects,
    /// When records were last committed, or the current batch was created.
    progress: Time,
    last_failure: Option<String>,
}

/// The file that an appender writes to, and the writer's identifiers.
#[derive(Debug, Default)]
pub(super) struct Target {
    pub(super) handle: HandleId,
    pub(super) path: Arc<str>,
    pub(super) file: FileId,
    /// The term of an exclusive writer, otherwise 0.
    pub(super) term: ExclusiveWriter,
    pub(super) writer: WriterId,
    pub(super) chunk_bytes: u64,
}

impl Appender {
    /// Creates an appender. For an exclusive writer, `opening` completes with the file's length once other
    /// writers are fenced.
    pub(super) fn new(
        target: Target,
        identity: Arc<Identity>,
        opening: Option<CallId>,
        now: Time,
    ) -> Appender {
        let phase = Phase::Away { due: now, asked: false };
        Appender { identity, target, opening, phase, progress: now, ..Appender::default() }
    }

    pub(super) fn on_append(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        bytes: Bytes,
        expected: Option<u64>,
    ) {
        if let Some(error) = &self.failed {
            return cx.reply(call, Err(error.clone()));
        }
        if self.closing.is_some() {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        let max = MAX_BATCH.min(self.target.chunk_bytes);
        if bytes.is_empty() || bytes.len() as u64 > max {
            let text = format!(
                "{}: a record must be 1 to {max} bytes long, not {}; split longer records",
                self.target.path,
                bytes.len()
            );
            return cx.reply(call, Err(ClientError::Master(MasterError::InvalidArgument(text))));
        }
        self.taken += 1;
        self.waiting.push_back(Record { call, bytes, expected });
        self.pump(cx);
    }

    pub(super) fn on_flush(&mut self, cx: &mut Context<'_>, call: CallId) {
        self.flushes.push_back((self.taken, call));
        self.pump(cx);
    }

    fn answer(&mut self, cx: &mut Context<'_>, call: CallId, result: ClientResult) {
        self.answered += 1;
        cx.reply(call, result);
    }

    pub(super) fn on_close(&mut self, cx: &mut Context<'_>, call: CallId) {
        if self.closing.is_some() {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        self.closing = Some(call);
        self.pump(cx);
    }

    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>) {
        if self.failed.is_none() {
            self.build_batch(cx);
            self.advance(cx);
        }
        while let Some((_, call)) = self.flushes.pop_front_if(|(taken, _)| *taken <= self.answered) {
            cx.reply(call, self.failed.clone().map_or(Ok(ClientResponse::Done), Err));
        }
        self.finish(cx);
    }

    /// Builds a batch from the waiting records, unless one is in flight.
    fn build_batch(&mut self, cx: &Context<'_>) {
        if self.batch.is_some() || self.waiting.is_empty() {
            return;
        }
        let max = u64::from(cx.config.frame_bytes.clamp(1, MAX_PAYLOAD)).min(self.target.chunk_bytes);
        let (mut records, mut parts, mut length) = (Vec::new(), Vec::new(), 0);
        let expected = self.waiting.front().and_then(|record| record.expected);
        while let Some(record) = self.waiting.front() {
            let size = record.bytes.len() as u64;
            let joins = length + size <= max && record.expected.is_none() && expected.is_none();
            if !records.is_empty() && !joins {
                break;
            }
            let Some(record) = self.waiting.pop_front() else { break };
            records.push((record.call, size));
            parts.push(record.bytes);
            length += size;
        }
        let bytes = joined(parts);
        self.number += 1;
        self.progress = cx.now;
        self.batch =
            Some(Batch { number: self.number, records, bytes, expected, sent: false, waiting_since: cx.now });
    }

    /// Sends the batch, or first opens or seals the tail.
    fn advance(&mut self, cx: &mut Context<'_>) {
        if let (Phase::Open { grant, filled, .. }, Some(batch)) = (&self.phase, &self.batch)
            && !batch.sent
            && batch.bytes.len() > cx.config.frame_bytes as usize
            && *filled > grant.capacity.saturating_sub(batch.bytes.len() as u64)
        {
            // The primary would only report this after receiving all frames.
            let why = format!("{} is full", grant.chunk);
            self.end_tail(cx, None, why);
        }
        let deadline = (self.progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        let is_needed = self.batch.is_some() || self.opening.is_some();
        match &mut self.phase {
            Phase::Away { due, asked } if is_needed && !*asked && *due <= cx.now => {
                *asked = true;
                let avoid = self.avoid.at(cx.now);
                let body = MasterRequest::OpenTail { file: self.target.file, term: self.target.term, avoid };
                cx.ask(body, Origin::Tail(self.target.handle), deadline);
            }
            Phase::Ending { grant, due, asked } if !*asked && *due <= cx.now => {
                *asked = true;
                let Target { file, writer, .. } = self.target;
                let body =
                    MasterRequest::SealTail { file, chunk: grant.chunk, version: grant.version, writer };
                cx.ask(body, Origin::Tail(self.target.handle), deadline);
            }
            Phase::Open { again, .. } if again.is_none_or(|at| at <= cx.now) => {
                let rejoins = again.take().is_some();
                if self.batch.as_ref().is_some_and(|batch| rejoins || !batch.sent) {
                    self.send(cx);
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, cx: &mut Context<'_>) {
        let (Phase::Open { grant, base, .. }, Some(batch)) = (&self.phase, &mut self.batch) else { return };
        let (chunk, version, writer, number) = (grant.chunk, grant.version, self.target.writer, batch.number);
        let primary = Peer::Dial(grant.addresses[0].clone());
        // An expected offset before the tail can never match. The primary then reports where the file ends.
        let expected = batch.expected.map(|at| at.checked_sub(*base).unwrap_or(u64::MAX));
        batch.sent = true;
        batch.waiting_since = cx.now;
        let length = batch.bytes.len() as u32;
        let piece = cx.config.frame_bytes.clamp(1, MAX_PAYLOAD) as usize;
        let mut rest = batch.bytes.clone();
        let mut at = 0;
        while !rest.is_empty() {
            let payload = Payload::new(at, rest.split_to(rest.len().min(piece)));
            at = payload.end();
            let part = AppendMessage::Batch { chunk, version, writer, number, length, expected, payload };
            cx.send(primary.clone(), part);
        }
    }

    /// Handles the response to [`MasterRequest::OpenTail`] or [`MasterRequest::SealTail`].
    pub(super) fn on_tail_reply(&mut self, cx: &mut Context<'_>, result: Result<MasterReply, ClientError>) {
        match (result, &self.phase) {
            (Ok(MasterReply::Tail { grant, offset }), Phase::Away { .. }) => self.on_tail(cx, grant, offset),
            (Ok(MasterReply::TailEnd { sealed, offset, mark }), Phase::Ending { grant, .. })
                if sealed.chunk == grant.chunk =>
            {
                self.phase = Phase::Away { due: cx.now, asked: false };
                self.attempt = 0;
                let number = self.batch.as_ref().map(|batch| batch.number);
                if let Some(mark) = mark.filter(|mark| Some(mark.number) == number) {
                    reached!("client.batch_found_in_tail");
                    self.place(cx, offset, mark);
                } else {
                    self.on_batch_not_in_tail(cx);
                }
            }
            (Err(ClientError::Master(error)), _) => self.on_refusal(cx, error),
            (Err(error), _) => {
                let error = self.last_failure.take().map_or(error, |why| self.unknown(why));
                self.fail(cx, error);
            }
            (Ok(reply), phase) => {
                let text = format!("unexpected response in tail state {phase:?}: {reply:?}");
                self.fail(cx, ClientError::Master(MasterError::Protocol(text)));
            }
        }
        self.pump(cx);
    }

    /// Handles a sealed tail that does not contain the batch. Backs off while consecutive tails store
    /// nothing, for example because all chunkservers run a release without record append.
    fn on_batch_not_in_tail(&mut self, cx: &mut Context<'_>) {
        let Some(batch) = &mut self.batch else { return };
        batch.sent = false;
        if cx.now >= self.progress + cx.timeout()
            && let Some(why) = self.last_failure.take()
        {
            return self
                .fail(cx, ClientError::WriteRefused(format!("no chunkserver accepts the append: {why}")));
        }
        if let Some(before) = self.empty_tails.checked_sub(1) {
            let due = cx.now + pause(before, cx.config.retry_ms, cx.rng);
            self.phase = Phase::Away { due, asked: false };
        }
        self.empty_tails += 1;
    }

    fn on_tail(&mut self, cx: &mut Context<'_>, grant: Grant, base: u64) {
        if grant.addresses.is_empty() {
            let error = MasterError::Protocol(format!("the grant of {} is not usable", grant.chunk));
            return self.fail(cx, ClientError::Master(error));
        }
        if let Some(call) = self.opening.take() {
            let Target { handle, file, term, .. } = self.target;
            cx.reply(call, Ok(ClientResponse::Appending { handle, file, length: base, term: term.0 }));
        }
        let join = AppendMessage::Join { grant: grant.clone(), writer: self.target.writer };
        cx.send(Peer::Dial(grant.addresses[0].clone()), join);
        self.phase = Phase::Open { grant, base, filled: 0, rejoined: false, again: None };
        if let Some(batch) = &mut self.batch {
            batch.sent = false;
        }
    }

    fn on_refusal(&mut self, cx: &mut Context<'_>, error: MasterError) {
        let passing = matches!(error, MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. });
        if !passing {
            let error = match (&self.phase, error) {
                (Phase::Ending { .. }, MasterError::ChunkNotOpen(_)) => {
                    self.unknown("the tail was sealed too long ago".into())
                }
                (_, error) => ClientError::Master(error),
            };
            return self.fail(cx, error);
        }
        if cx.now >= self.progress + cx.timeout() {
            reached!("client.append_refused");
            let error = self.unknown(error.to_string());
            return self.fail(cx, error);
        }
        if self.last_failure.is_none() {
            cx.note(Level::Info, error.to_string());
        }
        self.last_failure = Some(error.to_string());
        let again = cx.now + pause(self.attempt, cx.config.retry_ms, cx.rng);
        self.attempt += 1;
        if let Phase::Away { due, asked } | Phase::Ending { due, asked, .. } = &mut self.phase {
            (*due, *asked) = (again, false);
        }
    }

    /// Returns the error for records that failed for reason `why`: a timeout if they may have been stored,
    /// otherwise a rejection.
    fn unknown(&self, why: String) -> ClientError {
        match self.batch.as_ref().is_some_and(|batch| batch.sent)
            || matches!(self.phase, Phase::Ending { .. })
        {
            true => {
                ClientError::Timeout(format!("the last records may or may not have been appended: {why}"))
            }
            false => ClientError::WriteRefused(why),
        }
    }

    /// Returns whether a message about this chunk comes from the primary of the open tail.
    pub(super) fn is_at(&self, chunk: ChunkId, version: ChunkVersion, from: &Peer) -> bool {
        let Phase::Open { grant, .. } = &self.phase else { return false };
        let is_primary = matches!(from, Peer::Dial(address) if grant.addresses.first() == Some(address));
        grant.chunk == chunk && grant.version == version && is_primary
    }

    /// Handles the primary's report that it committed a batch.
    pub(super) fn on_placed(&mut self, cx: &mut Context<'_>, mark: WriterMark) {
        let Phase::Open { base, .. } = self.phase else { return };
        if self.batch.as_ref().is_some_and(|batch| batch.number == mark.number) {
            self.place(cx, base, mark);
            self.pump(cx);
        }
    }

    /// Completes a batch that is stored in the chunk starting at file offset `base`.
    fn place(&mut self, cx: &mut Context<'_>, base: u64, mark: WriterMark) {
        let Some(batch) = self.batch.take() else { return };
        let mut offset = base + mark.end - batch.bytes.len() as u64;
        for (call, length) in batch.records {
            self.answer(cx, call, Ok(ClientResponse::Appended { offset }));
            offset += length;
        }
        self.progress = cx.now;
        self.last_failure = None;
        self.empty_tails = 0;
        self.attempt = 0;
        if let Phase::Open { rejoined, filled, .. } = &mut self.phase {
            (*rejoined, *filled) = (false, mark.end);
        }
    }

    /// Handles the primary's rejection of the batch.
    pub(super) fn on_declined(&mut self, cx: &mut Context<'_>, number: u64, error: &ChunkError) {
        let Phase::Open { base, again, .. } = &mut self.phase else { return };
        if self.batch.as_ref().is_none_or(|batch| batch.number != number) {
            return;
        }
        match error {
            ChunkError::EndsElsewhere { end, .. } => {
                let length = *base + end;
                let error = ClientError::LengthDiffers { path: String::from(&*self.target.path), length };
                for (call, _) in self.batch.take().map(|batch| batch.records).unwrap_or_default() {
                    self.answer(cx, call, Err(error.clone()));
                }
            }
            // After the deadline, the seal shows whether an earlier attempt was stored.
            ChunkError::Busy(_) if cx.now < self.progress + cx.timeout() => {
                *again = Some(cx.now + pause(self.attempt, cx.config.retry_ms, cx.rng));
                self.attempt += 1;
            }
            error => {
                let why = error.to_string();
                self.end_tail(cx, None, why);
            }
        }
        self.pump(cx);
    }

    /// Handles a failure reported by one of the tail's servers.
    pub(super) fn on_failed(&mut self, cx: &mut Context<'_>, server: ServerId, error: &ChunkError) {
        let culprit = match error {
            ChunkError::ReplicaLost { server, .. } => Some(*server),
            // The master is sealing the tail, so the reporting server is not at fault.
            ChunkError::Fenced { .. } | ChunkError::WrongVersion { .. } => None,
            _ => Some(server),
        };
        self.end_tail(cx, culprit, error.to_string());
        self.pump(cx);
    }

    /// Stops using the tail. It only has to be sealed if a batch is in flight.
    fn end_tail(&mut self, cx: &mut Context<'_>, culprit: Option<ServerId>, why: String) {
        let away = Phase::Away { due: cx.now, asked: false };
        let Phase::Open { grant, .. } = core::mem::replace(&mut self.phase, away) else { return };
        self.avoid.add(cx, culprit);
        if self.batch.is_some() {
            cx.note(Level::Debug, format!("{}: sealing tail {}: {why}", self.target.path, grant.chunk));
            self.last_failure = Some(why);
            self.phase = Phase::Ending { grant, due: cx.now, asked: false };
        }
    }

    /// Handles a lost connection to a chunkserver.
    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, peer: &Peer) {
        let Phase::Open { grant, rejoined, again, .. } = &mut self.phase else { return };
        let is_primary = matches!(peer, Peer::Dial(address) if grant.addresses.first() == Some(address));
        if !is_primary {
            return;
        }
        let primary = grant.members.first().map(|member| member.server);
        if self.batch.is_none() {
            self.phase = Phase::Away { due: cx.now, asked: false };
        } else if *rejoined {
            reached!("client.tail_primary_lost");
            self.end_tail(cx, primary, format!("connection to {peer} was lost"));
        } else {
            // Only the connection may have failed, which does not justify sealing the tail.
            reached!("client.tail_rejoined");
            *rejoined = true;
            *again = Some(cx.now + Span::from_ms(cx.config.retry_ms.min(10)));
            let join = AppendMessage::Join { grant: grant.clone(), writer: self.target.writer };
            cx.send(peer.clone(), join);
        }
        self.pump(cx);
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>) {
        let limit = ms(cx.config.append_timeout_ms.max(1));
        let stuck = matches!(&self.phase, Phase::Open { again: None, .. })
            && self.batch.as_ref().is_some_and(|batch| batch.sent && cx.now >= batch.waiting_since + limit);
        if stuck {
            reached!("client.batch_timed_out");
            let text = format!("no append was acknowledged for {} ms", cx.config.append_timeout_ms);
            let Phase::Open { grant, .. } = &self.phase else { return };
            self.avoid.add(cx, suspects_after_timeout(grant));
            self.end_tail(cx, None, text);
        }
        self.pump(cx);
    }

    /// When to call [`Appender::on_wake`].
    pub(super) fn next_wake(&self, config: &cairn_core_types::config::ClientConfig) -> Option<Time> {
        let batch = self.batch.as_ref().filter(|_| self.failed.is_none());
        match &self.phase {
            Phase::Away { due, asked: false } => (batch.is_some() || self.opening.is_some()).then_some(*due),
            Phase::Ending { due, asked: false, .. } => batch.map(|_| *due),
            Phase::Open { again: Some(at), .. } => batch.map(|_| *at),
            Phase::Open { .. } => batch
                .filter(|batch| batch.sent)
                .map(|batch| batch.waiting_since + ms(config.append_timeout_ms.max(1))),
            _ => None,
        }
    }

    /// Fails all waiting and later calls with `error`.
    fn fail(&mut self, cx: &mut Context<'_>, error: ClientError) {
        if self.failed.is_some() {
            return;
        }
        let in_flight = self.batch.take().map(|batch| batch.records).unwrap_or_default();
        let calls = in_flight.into_iter().map(|(call, _)| call);
        let calls: Vec<CallId> = calls.chain(self.waiting.drain(..).map(|record| record.call)).collect();
        for call in calls {
            self.answer(cx, call, Err(error.clone()));
        }
        if let Some(call) = self.opening.take() {
            cx.reply(call, Err(error.clone()));
            self.gone = true;
        }
        self.failed = Some(error);
    }

    /// Completes the close once all records are appended. An exclusive writer first releases the file.
    fn finish(&mut self, cx: &mut Context<'_>) {
        let is_busy = self.batch.is_some() || !self.waiting.is_empty() || self.opening.is_some();
        if self.closing.is_none() || is_busy || self.releasing {
            return;
        }
        if self.target.term != ExclusiveWriter::NONE {
            self.releasing = true;
            let body = MasterRequest::ReleaseTail { file: self.target.file, term: self.target.term };
            return cx.ask(body, Origin::Released(self.target.handle), cx.now + cx.timeout());
        }
        self.respond_to_close(cx, Ok(ClientResponse::Done));
    }

    /// Handles the response to [`MasterRequest::ReleaseTail`].
    pub(super) fn on_released(&mut self, cx: &mut Context<'_>, result: Result<MasterReply, ClientError>) {
        self.respond_to_close(cx, result.map(|_| ClientResponse::Done));
    }

    fn respond_to_close(&mut self, cx: &mut Context<'_>, result: ClientResult) {
        if let Some(call) = self.closing.take() {
            cx.reply(call, self.failed.clone().map_or(result, Err));
        }
        self.gone = true;
    }
}
