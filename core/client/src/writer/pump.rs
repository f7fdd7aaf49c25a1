//! Drives a writer after every event: accepts and sends data, opens and seals chunks, and completes the
//! upload.

use super::Writer;
use super::chunk_stream::{Phase, Stream};
use crate::ClientResponse;
use crate::action::{Context, Origin};
use crate::retry::pause;
use cairn_core_types::config::ms;
use cairn_core_types::id::Peer;
use cairn_core_types::invariant;
use cairn_core_types::message::{AppendMessage, MasterRequest};
use cairn_core_types::payload::Payload;

/// The maximum number of chunks in progress: one being sealed, one being written and one being opened.
const STREAMS: usize = 3;

impl Writer {
    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>) {
        if self.failed.is_some() || self.completing {
            return;
        }
        self.accept(cx);
        self.send_records(cx);
        self.retire(cx);
        self.finish(cx);
        if self.completing {
            return;
        }
        self.extend(cx);
        self.ask(cx);
        self.complete(cx);
    }

    /// Takes writes into the window while there is room.
    fn accept(&mut self, cx: &mut Context<'_>) {
        while let Some((_, data)) = self.waiting.front() {
            let held = self.buffer.held();
            if held > 0 && held + data.len() as u64 > cx.config.write_window_bytes {
                break;
            }
            if held == 0 {
                self.progress = cx.now;
            }
            let Some((call, data)) = self.waiting.pop_front() else { break };
            self.buffer.push(data);
            cx.reply(call, Ok(ClientResponse::Done));
        }
    }

    /// Sends as much data as the first unfinished chunk accepts.
    fn send_records(&mut self, cx: &mut Context<'_>) {
        let Some(index) = self.streams.iter().position(|s| s.phase == Phase::Writing) else { return };
        if !self.streams.iter().take(index).all(Stream::is_settled) {
            return;
        }
        let stream = &mut self.streams[index];
        let Some((chunk, version)) = stream.grant.as_ref().map(|g| (g.chunk, g.version)) else { return };
        let Some(primary) = stream.primary().cloned() else { return };
        let window = cx.config.write_window_bytes.max(1);
        while stream.room() > 0 && self.buffer.sent() - self.buffer.acked() < window {
            // A blocked caller writes no more until this is acknowledged, so there is no point in waiting for
            // a full frame.
            let flush = self.closing.is_some()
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
    fn retire(&mut self, cx: &mut Context<'_>) {
        let ends = self.closing.is_some() && self.buffer.held() == 0 && self.waiting.is_empty();
        for stream in &mut self.streams {
            if stream.is_full() || ends && stream.phase == Phase::Writing {
                let behind = stream.everywhere < stream.sent;
                stream.seal(if behind { cx.now + ms(cx.config.settle_ms) } else { cx.now });
            }
        }
    }

    /// Adds a chunk if the open ones have no room for the buffered data.
    fn extend(&mut self, cx: &mut Context<'_>) {
        let certain = self.streams.iter().all(|s| s.phase == Phase::Writing || s.is_settled());
        let room: u64 = self.streams.iter().map(Stream::room).sum();
        if !certain || self.streams.len() >= STREAMS || self.buffer.unsent() <= room {
            return;
        }
        let mut due = cx.now;
        if self.consecutive_failures > 1 {
            due = due + pause(self.consecutive_failures - 2, cx.config.retry_ms, cx.rng);
        }
        self.streams.push_back(Stream::new(self.next_ordinal, due));
        self.next_ordinal += 1;
    }

    /// Sends the open and seal requests that are due.
    fn ask(&mut self, cx: &mut Context<'_>) {
        // Allow one attempt even at the deadline, so that the error carries the master's reason.
        let deadline = (self.progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        for stream in &mut self.streams {
            if stream.asked || stream.due > cx.now {
                continue;
            }
            let body = match (stream.phase, &stream.grant) {
                (Phase::Opening, _) => {
                    let avoid = self.avoid.at(cx.now);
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
            stream.asked = true;
            self.named = cx.now;
            cx.ask(body, Origin::Chunk { handle: self.handle, ordinal: stream.ordinal }, deadline);
        }
    }

    /// Once the last chunk is committed, sends a single request that seals it and makes the file visible.
    fn finish(&mut self, cx: &mut Context<'_>) {
        let ends = self.closing.is_some() && self.buffer.held() == 0 && self.waiting.is_empty();
        let (Some(last), 1) = (self.streams.front(), self.streams.len()) else { return };
        if !ends || !last.is_settled() || last.asked || last.attempt > 0 || last.due > cx.now {
            return;
        }
        (self.completing, self.completion_sent) = (true, true);
        let length = self.sealed_bytes + last.sent;
        let body = MasterRequest::CompleteUpload { upload: self.upload, length };
        cx.ask(body, Origin::Complete(self.handle), cx.now + cx.timeout());
    }

    /// Makes the file visible once all its bytes are sealed.
    fn complete(&mut self, cx: &mut Context<'_>) {
        let ends = self.buffer.held() == 0 && self.waiting.is_empty() && self.streams.is_empty();
        if self.closing.is_none() || !ends {
            return;
        }
        (self.completing, self.completion_sent) = (true, true);
        let body = MasterRequest::CompleteUpload { upload: self.upload, length: self.sealed_bytes };
        cx.ask(body, Origin::Complete(self.handle), cx.now + cx.timeout());
    }
}
