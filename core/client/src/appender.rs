//! Appends to one file. Records are collected into batches, and one batch is in flight at a time.
//!
//! Each batch has a unique number. After a failure the appender either resends the batch under that number or
//! learns from the sealed tail that it was stored (chunk protocol, rules 10 to 12). Each record is therefore
//! in the file exactly once, at a known offset.

pub(super) mod table;
mod tail;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::action::{Context, Origin};
use super::retry::backoff_delay;
use super::suspects::Suspects;
use super::{ClientResponse, ClientResult, concatenate};
use cairn_core_types::config::{ClientConfig, ms};
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{
    CallId, ChunkId, ChunkVersion, ExclusiveWriter, FileId, HandleId, Peer, WriterId,
};
use cairn_core_types::message::{AppendMessage, Grant, Identity, MasterReply, MasterRequest, WriterMark};
use cairn_core_types::payload::{MAX_BATCH, MAX_PAYLOAD, Payload};
use cairn_core_types::time::Time;
use cairn_core_types::{invariant, reached, violation};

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
    is_sent: bool,
    /// When it was last sent to the current primary.
    waiting_since: Time,
}

/// What the appender knows about the file's tail.
#[derive(Debug)]
enum Phase {
    Unlocated {
        due: Time,
        is_requested: bool,
    },
    /// The primary accepts batches. The tail starts at file offset `base` and holds at least `filled_bytes`
    /// bytes.
    Open {
        grant: Grant,
        base: u64,
        filled_bytes: u64,
        has_rejoined: bool,
        resend_at: Option<Time>,
    },
    /// The tail accepts no more batches, and its contents are unknown until it is sealed.
    Sealing {
        grant: Grant,
        due: Time,
        is_requested: bool,
    },
}

impl Default for Phase {
    fn default() -> Phase {
        Phase::Unlocated { due: Time::ZERO, is_requested: false }
    }
}

/// A file being appended to.
#[derive(Debug, Default)]
pub(super) struct Appender {
    identity: Arc<Identity>,
    pub(super) target: Target,
    /// The open call that is waiting for exclusive access to the tail.
    open_call: Option<CallId>,
    waiting: VecDeque<Record>,

    accepted_records: u64,
    completed_records: u64,
    /// Pending flushes, each with the number of records that must complete first.
    flushes: VecDeque<(u64, CallId)>,
    last_batch_number: u64,
    batch: Option<Batch>,
    phase: Phase,
    attempt: u32,
    /// The file offset at which the latest tail is full.
    tail_end: u64,
    /// The number of consecutive tails that stored nothing.
    empty_tails: u32,
    close_call: Option<CallId>,
    is_releasing: bool,
    /// The fatal error, which every later call also returns.
    fatal_error: Option<ClientError>,
    /// The appender has finished and its handle can be removed.
    is_finished: bool,
    suspects: Suspects,
    /// When records were last committed, or the current batch was created.
    last_progress: Time,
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
    /// Creates an appender. For an exclusive writer, `open_call` completes with the file's length once other
    /// writers are fenced.
    pub(super) fn new(
        target: Target,
        identity: Arc<Identity>,
        open_call: Option<CallId>,
        now: Time,
    ) -> Appender {
        let phase = Phase::Unlocated { due: now, is_requested: false };
        Appender { identity, target, open_call, phase, last_progress: now, ..Appender::default() }
    }

    pub(super) fn on_append(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        bytes: Bytes,
        expected: Option<u64>,
    ) {
        if let Err(error) = self.try_append(cx, call, bytes, expected) {
            cx.reply(call, Err(error));
        }
    }

    /// Accepts a record, and completes `call` later, or returns why it cannot.
    pub(super) fn try_append(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        bytes: Bytes,
        expected: Option<u64>,
    ) -> Result<(), ClientError> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        if self.close_call.is_some() {
            return Err(ClientError::BadHandle);
        }
        let max = MAX_BATCH.min(self.target.chunk_bytes);
        if bytes.is_empty() || bytes.len() as u64 > max {
            let text = format!(
                "{}: a record must be 1 to {max} bytes long, not {}; split longer records",
                self.target.path,
                bytes.len()
            );
            return Err(ClientError::Master(MasterError::InvalidArgument(text)));
        }
        self.accepted_records += 1;
        self.waiting.push_back(Record { call, bytes, expected });
        self.pump(cx);
        Ok(())
    }

    /// Returns the length of the largest record at the file offset `length` that leaves no gap in a chunk.
    pub(super) fn room_at(&self, length: u64) -> u64 {
        let rest_of_tail = self.tail_end.checked_sub(length).filter(|rest| *rest > 0);
        rest_of_tail.unwrap_or(self.target.chunk_bytes).min(MAX_BATCH)
    }

    pub(super) fn on_flush(&mut self, cx: &mut Context<'_>, call: CallId) {
        self.flushes.push_back((self.accepted_records, call));
        self.pump(cx);
    }

    fn complete_record(&mut self, cx: &mut Context<'_>, call: CallId, result: ClientResult) {
        self.completed_records += 1;
        cx.reply(call, result);
    }

    pub(super) fn on_close(&mut self, cx: &mut Context<'_>, call: CallId) {
        if self.close_call.is_some() {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        self.close_call = Some(call);
        self.pump(cx);
    }

    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>) {
        if self.fatal_error.is_none() {
            self.build_batch(cx);
            self.advance(cx);
        }
        while let Some((_, call)) =
            self.flushes.pop_front_if(|(accepted_records, _)| *accepted_records <= self.completed_records)
        {
            cx.reply(call, self.fatal_error.clone().map_or(Ok(ClientResponse::Done), Err));
        }
        let in_flight = self.batch.as_ref().map_or(0, |batch| batch.records.len());
        invariant!(
            self.completed_records + (in_flight + self.waiting.len()) as u64 == self.accepted_records,
            "{} has lost a record",
            self.target.handle
        );
        self.close_if_drained(cx);
    }

    /// Builds a batch from the waiting records, unless one is in flight.
    fn build_batch(&mut self, cx: &Context<'_>) {
        if self.batch.is_some() || self.waiting.is_empty() {
            return;
        }
        let max = u64::from(cx.config.frame_bytes.clamp(1, MAX_PAYLOAD)).min(self.target.chunk_bytes);
        let mut records = Vec::new();
        let mut parts = Vec::new();
        let mut length = 0;
        let expected = self.waiting.front().and_then(|record| record.expected);
        while let Some(record) = self.waiting.front() {
            let size = record.bytes.len() as u64;
            let fits = length + size <= max && record.expected.is_none() && expected.is_none();
            if !records.is_empty() && !fits {
                break;
            }
            let Some(record) = self.waiting.pop_front() else { break };
            records.push((record.call, size));
            parts.push(record.bytes);
            length += size;
        }
        let bytes = concatenate(parts);
        self.last_batch_number += 1;
        self.last_progress = cx.now;
        self.batch = Some(Batch {
            number: self.last_batch_number,
            records,
            bytes,
            expected,
            is_sent: false,
            waiting_since: cx.now,
        });
    }

    /// Sends the batch, or first opens or seals the tail.
    fn advance(&mut self, cx: &mut Context<'_>) {
        if let (Phase::Open { grant, filled_bytes, .. }, Some(batch)) = (&self.phase, &self.batch)
            && !batch.is_sent
            && batch.bytes.len() > cx.config.frame_bytes as usize
            && *filled_bytes > grant.capacity.saturating_sub(batch.bytes.len() as u64)
        {
            // The primary would only report this after receiving all frames.
            let reason = format!("{} is full", grant.chunk);
            self.end_tail(cx, None, reason);
        }
        let deadline =
            (self.last_progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        let is_needed = self.batch.is_some() || self.open_call.is_some();
        match &mut self.phase {
            Phase::Unlocated { due, is_requested } if is_needed && !*is_requested && *due <= cx.now => {
                *is_requested = true;
                let avoid = self.suspects.active(cx.now);
                let body = MasterRequest::OpenTail { file: self.target.file, term: self.target.term, avoid };
                cx.request_master(body, Origin::Tail(self.target.handle), deadline);
            }
            Phase::Sealing { grant, due, is_requested } if !*is_requested && *due <= cx.now => {
                *is_requested = true;
                let Target { file, writer, .. } = self.target;
                let body =
                    MasterRequest::SealTail { file, chunk: grant.chunk, version: grant.version, writer };
                cx.request_master(body, Origin::Tail(self.target.handle), deadline);
            }
            Phase::Open { resend_at, .. } if resend_at.is_none_or(|at| at <= cx.now) => {
                let is_resend = resend_at.take().is_some();
                if self.batch.as_ref().is_some_and(|batch| is_resend || !batch.is_sent) {
                    self.send_batch(cx);
                }
            }
            _ => {}
        }
    }

    fn send_batch(&mut self, cx: &mut Context<'_>) {
        let (Phase::Open { grant, base, .. }, Some(batch)) = (&self.phase, &mut self.batch) else {
            let error = cx.raise_alarm(violation!(
                "{} is sending without an open tail and a batch",
                self.target.handle
            ));
            return self.fail(cx, error);
        };
        let Grant { chunk, version, .. } = *grant;
        let writer = self.target.writer;
        let number = batch.number;
        let primary = Peer::Dial(grant.addresses[0].clone());
        // An expected offset before the tail can never match. The primary then reports where the file ends.
        let expected = batch.expected.map(|offset| offset.checked_sub(*base).unwrap_or(u64::MAX));
        batch.is_sent = true;
        batch.waiting_since = cx.now;
        let length = batch.bytes.len() as u32;
        let frame_bytes = cx.config.frame_bytes.clamp(1, MAX_PAYLOAD) as usize;
        let mut rest = batch.bytes.clone();
        let mut offset = 0;
        while !rest.is_empty() {
            let payload = Payload::new(offset, rest.split_to(rest.len().min(frame_bytes)));
            offset = payload.end();
            let frame = AppendMessage::Batch { chunk, version, writer, number, length, expected, payload };
            cx.send(primary.clone(), frame);
        }
    }

    /// Returns the error for records that failed for `reason`: a timeout if they may have been stored,
    /// otherwise a rejection.
    fn failure_error(&self, reason: String) -> ClientError {
        let is_sent = self.batch.as_ref().is_some_and(|batch| batch.is_sent);
        if is_sent || matches!(self.phase, Phase::Sealing { .. }) {
            ClientError::Timeout(format!("the last records may or may not have been appended: {reason}"))
        } else {
            ClientError::WriteRefused(reason)
        }
    }

    /// Returns whether a message about this chunk comes from the primary of the open tail.
    pub(super) fn is_from_primary_of(&self, chunk: ChunkId, version: ChunkVersion, from: &Peer) -> bool {
        let Phase::Open { grant, .. } = &self.phase else { return false };
        let is_primary = matches!(from, Peer::Dial(address) if grant.addresses.first() == Some(address));
        grant.chunk == chunk && grant.version == version && is_primary
    }

    /// Handles the primary's report that it committed a batch.
    pub(super) fn on_placed(&mut self, cx: &mut Context<'_>, mark: WriterMark) {
        let Phase::Open { base, .. } = self.phase else { return };
        if self.batch.as_ref().is_some_and(|batch| batch.number == mark.number) {
            self.complete_batch(cx, base, mark);
            self.pump(cx);
        }
    }

    /// Completes a batch that is stored in the chunk starting at file offset `base`.
    fn complete_batch(&mut self, cx: &mut Context<'_>, base: u64, mark: WriterMark) {
        let Some(batch) = self.batch.take() else {
            let error = cx.raise_alarm(violation!(
                "{} has no batch {} to acknowledge",
                self.target.handle,
                mark.number
            ));
            return self.fail(cx, error);
        };
        let mut offset = base + mark.end - batch.bytes.len() as u64;
        for (call, length) in batch.records {
            self.complete_record(cx, call, Ok(ClientResponse::Appended { offset }));
            offset += length;
        }
        self.last_progress = cx.now;
        self.last_failure = None;
        self.empty_tails = 0;
        self.attempt = 0;
        if let Phase::Open { has_rejoined, filled_bytes, .. } = &mut self.phase {
            *has_rejoined = false;
            *filled_bytes = mark.end;
        }
    }

    /// Handles the primary's rejection of the batch.
    pub(super) fn on_declined(&mut self, cx: &mut Context<'_>, number: u64, error: &ChunkError) {
        let Phase::Open { base, resend_at, .. } = &mut self.phase else { return };
        if self.batch.as_ref().is_none_or(|batch| batch.number != number) {
            return;
        }
        match error {
            ChunkError::EndsElsewhere { end, .. } => {
                let length = *base + end;
                let error = ClientError::LengthDiffers { path: String::from(&*self.target.path), length };
                for (call, _) in self.batch.take().map(|batch| batch.records).unwrap_or_default() {
                    self.complete_record(cx, call, Err(error.clone()));
                }
            }
            // After the deadline, the seal shows whether an earlier attempt was stored.
            ChunkError::Busy(_) if cx.now < self.last_progress + cx.timeout() => {
                *resend_at = Some(cx.now + backoff_delay(self.attempt, cx.config.retry_ms, cx.rng));
                self.attempt += 1;
            }
            error => {
                let reason = error.to_string();
                self.end_tail(cx, None, reason);
            }
        }
        self.pump(cx);
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>) {
        let append_timeout = ms(cx.config.append_timeout_ms.max(1));
        if let Phase::Open { grant, resend_at: None, .. } = &self.phase
            && self
                .batch
                .as_ref()
                .is_some_and(|batch| batch.is_sent && cx.now >= batch.waiting_since + append_timeout)
        {
            reached!("client.batch_timed_out");
            let text = format!("no append was acknowledged for {} ms", cx.config.append_timeout_ms);
            self.suspects.on_timeout(cx, grant);
            self.end_tail(cx, None, text);
        }
        self.pump(cx);
    }

    /// When to call [`Appender::on_wake`].
    pub(super) fn next_wake(&self, config: &ClientConfig) -> Option<Time> {
        let batch = if self.fatal_error.is_none() { self.batch.as_ref() } else { None };
        match &self.phase {
            Phase::Unlocated { due, is_requested: false } => {
                (batch.is_some() || self.open_call.is_some()).then_some(*due)
            }
            Phase::Sealing { due, is_requested: false, .. } => batch.map(|_| *due),
            Phase::Open { resend_at: Some(at), .. } => batch.map(|_| *at),
            Phase::Open { .. } => batch
                .filter(|batch| batch.is_sent)
                .map(|batch| batch.waiting_since + ms(config.append_timeout_ms.max(1))),
            _ => None,
        }
    }

    /// Fails all waiting and later calls with `error`.
    fn fail(&mut self, cx: &mut Context<'_>, error: ClientError) {
        if self.fatal_error.is_some() {
            return;
        }
        let in_flight = self.batch.take().map(|batch| batch.records).unwrap_or_default();
        let calls = in_flight.into_iter().map(|(call, _)| call);
        let calls: Vec<CallId> = calls.chain(self.waiting.drain(..).map(|record| record.call)).collect();
        for call in calls {
            self.complete_record(cx, call, Err(error.clone()));
        }
        if let Some(call) = self.open_call.take() {
            cx.reply(call, Err(error.clone()));
            self.is_finished = true;
        }
        self.fatal_error = Some(error);
    }

    /// Completes the close once all records are appended. An exclusive writer first releases the file.
    fn close_if_drained(&mut self, cx: &mut Context<'_>) {
        let is_busy = self.batch.is_some() || !self.waiting.is_empty() || self.open_call.is_some();
        if self.close_call.is_none() || is_busy || self.is_releasing {
            return;
        }
        if self.target.term != ExclusiveWriter::NONE {
            self.is_releasing = true;
            let body = MasterRequest::ReleaseTail { file: self.target.file, term: self.target.term };
            return cx.request_master(body, Origin::Released(self.target.handle), cx.now + cx.timeout());
        }
        self.respond_to_close(cx, Ok(ClientResponse::Done));
    }

    /// Handles the response to [`MasterRequest::ReleaseTail`].
    pub(super) fn on_released(&mut self, cx: &mut Context<'_>, result: Result<MasterReply, ClientError>) {
        self.respond_to_close(cx, result.map(|_| ClientResponse::Done));
    }

    fn respond_to_close(&mut self, cx: &mut Context<'_>, result: ClientResult) {
        if let Some(call) = self.close_call.take() {
            cx.reply(call, self.fatal_error.clone().map_or(result, Err));
        }
        self.is_finished = true;
    }
}
