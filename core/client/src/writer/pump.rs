//! Drives a writer after every event: accepts and sends data, opens and seals chunks, and completes the
//! upload.

use super::Writer;
use super::chunk_stream::{ChunkStream, Phase};
use crate::ClientResponse;
use crate::action::{Context, Origin};
use crate::retry::backoff_delay;
use cairn_core_types::config::ms;
use cairn_core_types::id::Peer;
use cairn_core_types::message::{AppendMessage, Grant, MasterRequest};
use cairn_core_types::payload::Payload;
use cairn_core_types::{invariant, violation};

/// The maximum number of chunks in progress: one being sealed, one being written and one being opened.
const MAX_STREAMS: usize = 3;

impl Writer {
    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>) {
        if self.fatal_error.is_some() || self.is_completing {
            return;
        }
        self.accept_writes(cx);
        // This comes first, because a full chunk holds back the data for the next one until it is settled.
        self.schedule_seals(cx);
        self.send_records(cx);
        if self.fatal_error.is_some() {
            return;
        }
        self.complete_with_last_chunk(cx);
        if self.is_completing || self.fatal_error.is_some() {
            return;
        }
        self.add_chunk_if_needed(cx);
        self.send_due_requests(cx);
        self.complete_if_sealed(cx);
    }

    /// Takes writes into the window while there is room.
    fn accept_writes(&mut self, cx: &mut Context<'_>) {
        while let Some((_, data)) = self.waiting.front() {
            let buffered_bytes = self.buffer.buffered_bytes();
            if buffered_bytes > 0 && buffered_bytes + data.len() as u64 > cx.config.write_window_bytes {
                break;
            }
            if buffered_bytes == 0 {
                self.last_progress = cx.now;
            }
            let Some((call, data)) = self.waiting.pop_front() else { break };
            self.buffer.push(data);
            cx.reply(call, Ok(ClientResponse::Done));
        }
    }

    /// Sends as much data as the first unfinished chunk accepts.
    fn send_records(&mut self, cx: &mut Context<'_>) {
        let Some(index) = self.streams.iter().position(|stream| stream.phase == Phase::Writing) else {
            return;
        };
        if !self.streams.iter().take(index).all(ChunkStream::is_settled) {
            return;
        }
        let stream = &mut self.streams[index];
        let (Some(&Grant { chunk, version, .. }), Some(primary)) =
            (stream.grant.as_ref(), stream.primary().cloned())
        else {
            return self.abandon(cx, violation!("{} is writing a chunk without a primary", self.upload));
        };
        let window = cx.config.write_window_bytes.max(1);
        while stream.room() > 0 && self.buffer.sent() - self.buffer.acked() < window {
            // A blocked caller writes no more until this is acknowledged, so there is no point in waiting for
            // a full frame.
            let flush = self.close_call.is_some()
                || self.buffer.sent() == self.buffer.acked()
                || !self.waiting.is_empty();
            let base = *stream.base.get_or_insert(self.buffer.sent());
            let Some(bytes) = self.buffer.take(stream.room(), flush) else { break };
            if stream.sent == stream.committed {
                stream.waiting_since = cx.now;
            }
            let payload = Payload::new(stream.sent, bytes);
            stream.records += 1;
            stream.sent += payload.len();
            invariant!(base + stream.sent == self.buffer.sent());
            let record = AppendMessage::Data {
                chunk,
                version,
                writer: self.writer,
                record: stream.records,
                committed: stream.committed,
                payload,
            };
            cx.send(Peer::Dial(primary.clone()), record);
        }
    }

    /// Schedules the seal of full chunks, or of all chunks at the end of the file. The quorum has all bytes
    /// by then, and data in flight to the other replicas still arrives. `settle_ms` optionally delays the
    /// seal for them.
    fn schedule_seals(&mut self, cx: &mut Context<'_>) {
        let is_all_committed =
            self.close_call.is_some() && self.buffer.buffered_bytes() == 0 && self.waiting.is_empty();
        for stream in &mut self.streams {
            if stream.is_full() || is_all_committed && stream.phase == Phase::Writing {
                let has_lagging_replica = stream.fully_replicated < stream.sent;
                stream.seal(if has_lagging_replica { cx.now + ms(cx.config.settle_ms) } else { cx.now });
            }
        }
    }

    /// Adds a chunk if the open ones have no room for the data. A blocked write counts, because the window
    /// may open only when the current chunk is fully committed, and the pipeline would then idle until the
    /// grant arrives.
    fn add_chunk_if_needed(&mut self, cx: &mut Context<'_>) {
        let are_lengths_known =
            self.streams.iter().all(|stream| stream.phase == Phase::Writing || stream.is_settled());
        let room: u64 = self.streams.iter().map(ChunkStream::room).sum();
        let blocked_bytes = self.waiting.front().map_or(0, |(_, data)| data.len() as u64);
        let needs_room = self.buffer.unsent() + blocked_bytes > room;
        if !are_lengths_known || self.streams.len() >= MAX_STREAMS || !needs_room {
            return;
        }
        let mut due = cx.now;
        if self.consecutive_failures > 1 {
            due = due + backoff_delay(self.consecutive_failures - 2, cx.config.retry_ms, cx.rng);
        }
        self.streams.push_back(ChunkStream::new(self.next_ordinal, due));
        self.next_ordinal += 1;
    }

    /// Sends the open and seal requests that are due.
    fn send_due_requests(&mut self, cx: &mut Context<'_>) {
        // Allow one attempt even at the deadline, so that the error carries the master's reason.
        let deadline =
            (self.last_progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        for stream in &mut self.streams {
            if stream.is_requested || stream.due > cx.now {
                continue;
            }
            let body = match (stream.phase, &stream.grant) {
                (Phase::Opening, _) => {
                    let avoid = self.suspects.active(cx.now);
                    stream.avoided.clone_from(&avoid);
                    MasterRequest::OpenChunk { upload: self.upload, ordinal: stream.ordinal, avoid }
                }
                (Phase::Sealing, Some(grant)) => MasterRequest::SealChunk {
                    upload: self.upload,
                    chunk: grant.chunk,
                    version: grant.version,
                    length: (stream.committed == stream.sent).then_some(stream.sent),
                },
                _ => continue,
            };
            stream.is_requested = true;
            self.last_renewed = cx.now;
            cx.request_master(body, Origin::Chunk { handle: self.handle, ordinal: stream.ordinal }, deadline);
        }
    }

    /// Once the last chunk is committed, sends a single request that seals it and makes the file visible.
    fn complete_with_last_chunk(&mut self, cx: &mut Context<'_>) {
        let is_all_committed =
            self.close_call.is_some() && self.buffer.buffered_bytes() == 0 && self.waiting.is_empty();
        let (Some(last), 1) = (self.streams.front(), self.streams.len()) else { return };
        if !is_all_committed
            || !last.is_settled()
            || last.is_requested
            || last.attempt > 0
            || last.due > cx.now
        {
            return;
        }
        self.request_completion(cx, self.sealed_bytes + last.sent);
    }

    /// Makes the file visible once all its bytes are sealed.
    fn complete_if_sealed(&mut self, cx: &mut Context<'_>) {
        let is_all_sealed =
            self.buffer.buffered_bytes() == 0 && self.waiting.is_empty() && self.streams.is_empty();
        if self.close_call.is_none() || !is_all_sealed {
            return;
        }
        self.request_completion(cx, self.sealed_bytes);
    }

    fn request_completion(&mut self, cx: &mut Context<'_>, length: u64) {
        let accepted = self.buffer.end();
        if length != accepted {
            return self.abandon(cx, violation!("{} has stored {length} of {accepted} bytes", self.upload));
        }
        self.is_completing = true;
        self.completion_sent = true;
        let body = MasterRequest::CompleteUpload { upload: self.upload, length };
        cx.request_master(body, Origin::Complete(self.handle), cx.now + cx.timeout());
    }
}
