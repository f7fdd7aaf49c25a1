//! Uploads one file. A window of buffered bytes is split into frames and streamed into consecutive chunks.
//!
//! Chunks form the file in the order of their ordinals, so a chunk receives data only when the length of
//! every earlier chunk is certain: sealed, or fully committed and being sealed. The grant for the next chunk
//! is fetched while the current one drains. After any failure the chunk is sealed at the length that its
//! replicas agree on, and the remaining bytes go into the next chunk.

mod buffer;
mod chunk_stream;
mod pump;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use bytes::Bytes;

use self::buffer::SendBuffer;
use self::chunk_stream::{ChunkStream, Phase};
use super::action::{Context, Origin};
use super::retry::backoff_delay;
use super::suspects::Suspects;
use super::{ClientResponse, ClientResult};
use cairn_core_types::config::{ClientConfig, ms};
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkId, ChunkVersion, HandleId, Peer, ServerId, UploadId, WriterId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{AppendMessage, Grant, Identity, MasterReply, MasterRequest, SealedChunk};
use cairn_core_types::payload::MAX_PAYLOAD;
use cairn_core_types::reached;
use cairn_core_types::time::Time;
use cairn_core_types::violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UploadFate {
    Abort,
    Leave,
}

/// A file being written.
#[derive(Debug, Default)]
pub(super) struct Writer {
    /// The identity that will own the file.
    pub(super) identity: Arc<Identity>,
    handle: HandleId,
    upload: UploadId,
    writer: WriterId,
    buffer: SendBuffer,
    /// Writes that don't fit into the window yet, in order.
    waiting: VecDeque<(CallId, Bytes)>,
    streams: VecDeque<ChunkStream>,
    next_ordinal: u32,
    /// The total length of the sealed chunks.
    sealed_bytes: u64,
    close_call: Option<CallId>,
    is_completing: bool,
    /// `CompleteUpload` has been sent.
    completion_sent: bool,
    /// The fatal error, which every later call also returns.
    fatal_error: Option<ClientError>,
    /// The writer has finished and its handle can be removed.
    pub(super) is_finished: bool,
    suspects: Suspects,
    /// When bytes were last committed, or work started.
    last_progress: Time,
    /// The number of consecutive chunks that failed without progress.
    consecutive_failures: u32,
    /// The latest failure, for the error message.
    last_failure: Option<String>,
    /// Every request that refers to the upload renews it.
    last_renewed: Time,
    /// The number of chunks abandoned before they were full.
    pub(super) early_seals: u64,
}

impl Writer {
    pub(super) fn new(cx: &mut Context<'_>, handle: HandleId, upload: UploadId) -> Writer {
        Writer {
            identity: cx.identity.clone(),
            handle,
            upload,
            writer: WriterId(cx.rng.u64()),
            buffer: SendBuffer::new(cx.config.frame_bytes.clamp(1, MAX_PAYLOAD) as usize),
            last_progress: cx.now,
            last_renewed: cx.now,
            ..Writer::default()
        }
    }

    pub(super) fn on_write(&mut self, cx: &mut Context<'_>, call: CallId, data: Bytes) {
        if let Some(error) = &self.fatal_error {
            return cx.reply(call, Err(error.clone()));
        }
        if self.close_call.is_some() {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        self.waiting.push_back((call, data));
        self.pump(cx);
    }

    pub(super) fn on_close(&mut self, cx: &mut Context<'_>, call: CallId) {
        if self.close_call.is_some() {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        self.close_call = Some(call);
        if let Some(error) = self.fatal_error.clone() {
            return self.respond_to_close(cx, Err(error), UploadFate::Abort);
        }
        if self.buffer.buffered_bytes() == 0 {
            self.last_progress = cx.now;
        }
        self.pump(cx);
    }

    pub(super) fn on_abort(&mut self, cx: &mut Context<'_>, call: CallId) {
        self.fail(cx, ClientError::BadHandle);
        if !self.is_finished {
            self.abort_upload(cx);
            self.is_finished = true;
        }
        cx.reply(call, Ok(ClientResponse::Done));
    }

    /// Handles the master's response about chunk `ordinal`.
    pub(super) fn on_chunk_reply(
        &mut self,
        cx: &mut Context<'_>,
        ordinal: u32,
        result: Result<MasterReply, ClientError>,
    ) {
        let Some(index) =
            self.streams.iter().position(|stream| stream.ordinal == ordinal && stream.is_requested)
        else {
            return;
        };
        match (result, self.streams[index].phase) {
            (Ok(MasterReply::Grant(grant)), Phase::Opening) => self.on_grant(cx, index, grant),
            (Ok(MasterReply::Sealed(sealed)), Phase::Opening | Phase::Sealing) => {
                self.on_sealed(cx, index, sealed);
            }
            (Err(ClientError::Master(error)), _) => self.on_refusal(cx, index, error),
            (Err(error), _) => {
                let error = match self.last_failure.take() {
                    Some(last_failure) => ClientError::WriteRefused(format!("{last_failure}; {error}")),
                    None => error,
                };
                self.fail(cx, error);
            }
            (Ok(reply), phase) => {
                let text = format!("unexpected response for chunk {ordinal} in phase {phase:?}: {reply:?}");
                self.fail(cx, ClientError::Master(MasterError::Protocol(text)));
            }
        }
        self.pump(cx);
    }

    fn on_grant(&mut self, cx: &mut Context<'_>, index: usize, grant: Grant) {
        let stream = &mut self.streams[index];
        let is_valid =
            !grant.addresses.is_empty() && grant.members.len() == grant.addresses.len() && grant.capacity > 0;
        if !is_valid {
            let error = MasterError::Protocol(format!("the grant of {} is not usable", grant.chunk));
            return self.fail(cx, ClientError::Master(error));
        }
        let primary = Peer::Dial(grant.addresses[0].clone());
        let open = AppendMessage::Open { grant: grant.clone(), position: 0, writer: self.writer };
        stream.grant = Some(grant);
        stream.phase = Phase::Writing;
        stream.is_requested = false;
        stream.waiting_since = cx.now;
        cx.send(primary, open);
    }

    fn on_sealed(&mut self, cx: &mut Context<'_>, index: usize, sealed: SealedChunk) {
        let Some(stream) = self.streams.remove(index) else {
            return self
                .abandon(cx, violation!("{} has no stream for the sealed {}", self.upload, sealed.chunk));
        };
        let is_granted_chunk = stream.grant.as_ref().is_none_or(|grant| grant.chunk == sealed.chunk);
        if !is_granted_chunk || sealed.length < stream.committed || sealed.length > stream.sent {
            let text = format!(
                "{} was sealed at {} bytes, but {} were committed of {} sent to {:?}",
                sealed.chunk,
                sealed.length,
                stream.committed,
                stream.sent,
                stream.grant.map(|grant| grant.chunk),
            );
            cx.note(Level::Alarm, text.clone());
            return self.fail(cx, ClientError::WriteRefused(text));
        }
        self.sealed_bytes += sealed.length;
        let base = stream.base.unwrap_or(self.buffer.sent());
        if sealed.length < stream.sent {
            reached!("client.resumed_below_sent");
            if sealed.length > stream.committed {
                reached!("client.resumed_above_committed");
            }
        }
        if sealed.length > stream.committed || stream.is_settled() && stream.sent > 0 {
            self.record_progress(cx);
        }
        if stream.committed < stream.sent {
            let resume = base + sealed.length;
            self.buffer.release(resume);
            self.buffer.rewind(resume);
        }
    }

    fn on_refusal(&mut self, cx: &mut Context<'_>, index: usize, error: MasterError) {
        let is_transient =
            matches!(error, MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. });
        if !is_transient {
            return self.fail(cx, ClientError::Master(error));
        }
        reached!("client.write_refused_for_now");
        if cx.now >= self.last_progress + cx.timeout() {
            reached!("client.write_refused");
            return self.fail(cx, ClientError::WriteRefused(error.to_string()));
        }
        if self.last_failure.is_none() {
            cx.note(Level::Info, error.to_string());
        }
        self.last_failure = Some(error.to_string());
        let stream = &mut self.streams[index];
        stream.is_requested = false;
        stream.due = cx.now + backoff_delay(stream.attempt, cx.config.retry_ms, cx.rng);
        stream.attempt += 1;
    }

    /// Handles the response to [`MasterRequest::KeepUpload`].
    pub(super) fn on_keep_upload_reply(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<MasterReply, ClientError>,
    ) {
        if let Err(error @ ClientError::Master(MasterError::UploadGone(_))) = result
            && !self.is_completing
        {
            self.fail(cx, error);
        }
    }

    /// Handles the response to [`MasterRequest::CompleteUpload`].
    pub(super) fn on_complete_reply(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<MasterReply, ClientError>,
    ) {
        match result {
            Ok(MasterReply::Status(status)) => {
                self.respond_to_close(cx, Ok(ClientResponse::Status(status)), UploadFate::Leave);
            }
            Ok(reply) => {
                let text = format!("unexpected response to completing the upload: {reply:?}");
                self.respond_to_close(
                    cx,
                    Err(ClientError::Master(MasterError::Protocol(text))),
                    UploadFate::Leave,
                );
            }
            Err(ClientError::Master(_)) if !self.streams.is_empty() => {
                // The seal may have failed. Request it separately, which yields a more specific error.
                reached!("client.seals_alone");
                self.is_completing = false;
                for stream in &mut self.streams {
                    stream.attempt = 1;
                }
                self.pump(cx);
            }
            Err(error) => {
                // After a timeout the file may already exist. A rejection means that it does not.
                let is_rejected = matches!(error, ClientError::Master(_));
                let upload = if is_rejected { UploadFate::Abort } else { UploadFate::Leave };
                self.respond_to_close(cx, Err(error), upload);
            }
        }
    }

    /// Handles a chunkserver's message about one of the upload's chunks. Only its primary is believed.
    pub(super) fn on_chunk_message(
        &mut self,
        cx: &mut Context<'_>,
        from: &Peer,
        version: ChunkVersion,
        message: &AppendMessage,
    ) {
        let Some(index) = self.find_stream(message.chunk(), version) else { return };
        if !self.streams[index].is_primary(from) {
            return;
        }
        match message {
            AppendMessage::Committed { end, everywhere, .. } => {
                self.on_committed(cx, index, *end, *everywhere)
            }
            AppendMessage::Failed { server, error, .. } => self.on_failed(cx, index, *server, error),
            _ => {}
        }
    }

    fn on_committed(&mut self, cx: &mut Context<'_>, index: usize, end: u64, fully_replicated: u64) {
        let stream = &mut self.streams[index];
        if end > stream.sent {
            return;
        }
        stream.fully_replicated = stream.fully_replicated.max(fully_replicated.min(end));
        if stream.fully_replicated == stream.sent {
            stream.seal_without_delay(cx.now);
        }
        if stream.phase != Phase::Writing {
            return self.pump(cx);
        }
        if end > stream.committed {
            let Some(base) = stream.base else {
                return self.abandon(
                    cx,
                    violation!("{} has sent data to a chunk without a file offset", self.upload),
                );
            };
            stream.committed = end;
            stream.waiting_since = cx.now;
            self.buffer.release(base + end);
            self.record_progress(cx);
        }
        self.pump(cx);
    }

    fn on_failed(&mut self, cx: &mut Context<'_>, index: usize, server: ServerId, error: &ChunkError) {
        if self.streams[index].phase != Phase::Writing {
            self.streams[index].seal_without_delay(cx.now);
            return self.pump(cx);
        }
        reached!("client.append_failed");
        let stream = &self.streams[index];
        match (error, &stream.grant) {
            (ChunkError::ReplicaLost { server, .. }, Some(grant)) => {
                self.suspects.on_replica_lost(cx, grant, *server);
                if stream.expendable_replicas().any(|expendable| expendable == *server) {
                    // The next chunk would get the same servers, and fail before it stores anything.
                    return;
                }
            }
            _ => self.suspects.add(cx, [server]),
        }
        self.seal_early(cx, index, error.to_string());
        self.pump(cx);
    }

    /// Handles a lost connection to a chunkserver.
    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, peer: &Peer) {
        let mut is_affected = false;
        for index in 0..self.streams.len() {
            // Abandoning a chunk may fail the writer, which clears all streams.
            let Some(stream) = self.streams.get(index) else { break };
            if stream.phase == Phase::Sealing && stream.is_primary(peer) {
                if let Some(stream) = self.streams.get_mut(index) {
                    stream.seal_without_delay(cx.now);
                }
                is_affected = true;
            } else if stream.phase == Phase::Writing && stream.is_primary(peer) {
                reached!("client.primary_lost");
                let primary = stream.grant.as_ref().and_then(|grant| Some(grant.members.first()?.server));
                self.suspects.add(cx, primary);
                self.seal_early(cx, index, format!("connection to {peer} was lost"));
                is_affected = true;
            }
        }
        if is_affected {
            self.pump(cx);
        }
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>) {
        let append_timeout = ms(cx.config.append_timeout_ms.max(1));
        for index in 0..self.streams.len() {
            let Some(stream) = self.streams.get(index) else { break };
            let is_stuck = stream.phase == Phase::Writing
                && stream.sent > stream.committed
                && cx.now >= stream.waiting_since + append_timeout;
            if is_stuck {
                reached!("client.append_timed_out");
                let text = format!("no append was acknowledged for {} ms", cx.config.append_timeout_ms);
                // The primary commits only a part of its window ahead of the slowest replica.
                let is_paced = stream.committed > 0 && stream.fully_replicated == 0;
                match (stream.expendable_replicas().next().filter(|_| is_paced), &stream.grant) {
                    (None, Some(grant)) => self.suspects.on_timeout(cx, grant),
                    (silent, _) => self.suspects.add(cx, silent),
                }
                self.seal_early(cx, index, text);
            }
        }
        self.pump(cx);
        if self.fatal_error.is_none() && !self.is_completing && cx.now >= self.keep_alive_at(cx.config) {
            self.last_renewed = cx.now;
            let deadline = cx.now + ms(cx.config.keep_upload_ms);
            cx.request_master(
                MasterRequest::KeepUpload { upload: self.upload },
                Origin::KeepUpload(self.handle),
                deadline,
            );
        }
    }

    /// When to call [`Writer::on_wake`].
    pub(super) fn next_wake(&self, config: &ClientConfig) -> Option<Time> {
        if self.fatal_error.is_some() || self.is_completing {
            return None;
        }
        let streams = self.streams.iter().filter_map(|stream| match stream.phase {
            Phase::Opening | Phase::Sealing => (!stream.is_requested).then_some(stream.due),
            Phase::Writing => (stream.sent > stream.committed)
                .then(|| stream.waiting_since + ms(config.append_timeout_ms.max(1))),
        });
        streams.chain([self.keep_alive_at(config)]).min()
    }

    fn keep_alive_at(&self, config: &ClientConfig) -> Time {
        self.last_renewed + ms(config.keep_upload_ms.max(1))
    }

    /// Returns the index of a chunk in `streams`.
    pub(super) fn find_stream(&self, chunk: ChunkId, version: ChunkVersion) -> Option<usize> {
        let matches = |grant: &Grant| grant.chunk == chunk && grant.version == version;
        self.streams.iter().position(|stream| stream.grant.as_ref().is_some_and(matches))
    }

    fn record_progress(&mut self, cx: &Context<'_>) {
        self.last_progress = cx.now;
        self.consecutive_failures = 0;
        self.last_failure = None;
    }

    /// Seals a chunk before it is full.
    fn seal_early(&mut self, cx: &mut Context<'_>, index: usize, reason: String) {
        let stream = &mut self.streams[index];
        let Some(grant) = &stream.grant else {
            return self.abandon(cx, violation!("{} is writing a chunk without a grant", self.upload));
        };
        cx.note(Level::Warn, format!("sealing {} early: {reason}", grant.chunk));
        stream.seal(cx.now);
        self.consecutive_failures += 1;
        self.early_seals += 1;
        let stream = &self.streams[index];
        if stream.base.unwrap_or(0) + stream.committed == self.buffer.end()
            && self.buffer.buffered_bytes() == 0
        {
            // A failure after all data was committed does not count as a lack of progress.
            self.last_progress = cx.now;
        }
        if cx.now >= self.last_progress + cx.timeout() {
            reached!("client.write_refused");
            return self.fail(cx, ClientError::WriteRefused(reason));
        }
        self.last_failure = Some(reason);
    }

    /// Fails the upload, so that no file with missing data becomes visible.
    fn abandon(&mut self, cx: &mut Context<'_>, violation: Violation) {
        let error = cx.raise_alarm(violation);
        self.fail(cx, error);
    }

    /// Fails all waiting and later calls with `error`.
    fn fail(&mut self, cx: &mut Context<'_>, error: ClientError) {
        if self.fatal_error.is_some() {
            return;
        }
        for (call, _) in core::mem::take(&mut self.waiting) {
            cx.reply(call, Err(error.clone()));
        }
        self.streams.clear();
        self.buffer.clear();
        let error = match error {
            ClientError::Master(_) | ClientError::WriteRefused(_) if self.completion_sent => {
                // A delayed copy of the `CompleteUpload` request may still be executed.
                reached!("client.offer_outstanding");
                ClientError::Timeout(format!("the file may or may not have been created: {error}"))
            }
            error => error,
        };
        self.fatal_error = Some(error.clone());
        self.respond_to_close(cx, Err(error), UploadFate::Abort);
    }

    fn respond_to_close(&mut self, cx: &mut Context<'_>, result: ClientResult, upload: UploadFate) {
        if let Some(call) = self.close_call.take() {
            cx.reply(call, result);
            self.is_finished = true;
            if upload == UploadFate::Abort {
                self.abort_upload(cx);
            }
        }
    }

    fn abort_upload(&self, cx: &mut Context<'_>) {
        let deadline = cx.now + cx.timeout();
        cx.request_master(MasterRequest::AbortUpload { upload: self.upload }, Origin::Ignored, deadline);
    }
}
