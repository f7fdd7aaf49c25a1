//! Reads one range of a file. The range is split into pieces, and each piece is fetched from one replica,
//! failing over to others.

mod cache;
mod decode;
mod degraded_read;
mod piece;
pub(super) mod sources;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::decode::Decoding;
use self::degraded_read::DegradedRead;
use self::piece::Piece;
use self::sources::{Flight, Sources};
use super::ClientResponse;
use super::action::{Action, Context, Origin};
use super::retry::pause;
use cairn_core_types::config::{ClientConfig, ms};
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{CallId, FileId, Peer, ServerId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ExtentPlan, Identity, MasterReply, MasterRequest, ReplicaPlace};
use cairn_core_types::payload::{MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How far ahead to request locations, in bytes.
pub(super) const LOCATE_BYTES: u64 = 4 << 30;
/// How often in a row a read of fixed extents waits for busy replicas.
const MAX_FIXED_ATTEMPTS: u32 = 3;

/// One call of [`super::ClientRequest::Read`].
#[derive(Debug, Default)]
pub(super) struct ReadCall {
    call: CallId,
    /// The identity that opened the file.
    pub(super) identity: Arc<Identity>,
    path: Arc<str>,
    file: FileId,
    end: u64,
    /// All bytes below this offset have been split into pieces.
    cursor: u64,
    pieces: Vec<Piece>,
    /// Bytes that arrived, by offset in the file.
    done: BTreeMap<u64, Bytes>,
    /// The offset whose location is being requested.
    locating: Option<u64>,
    retry_at: Option<Time>,
    attempt: u32,
    progress: Time,
    /// When a server that this call waits for was last seen to deliver data to another call: the replies may just be queued behind others.
    heard: Time,
    /// The latest failure, for the error message.
    last_failure: Option<ClientError>,
    /// The master runs an older release that locates files only by path.
    by_path: bool,
    /// The extents to read, if they belong to no single file. They are neither cached nor located again.
    pub(super) fixed: Option<Vec<Arc<ExtentPlan>>>,
    /// The read ends at the upper bound of an unknown length. It fails even if the file has grown that far
    /// since, because the caller would take the bound for the end of the file, and could get half a record.
    pub(super) reaches_bound: bool,
    /// The call has completed and can be removed.
    pub(super) gone: bool,
}

/// Returns the error for a read to the end of a file that was opened while its length was unknown.
pub(super) fn unknown_length(path: &str) -> ClientError {
    ClientError::Timeout(format!("the length of {path} was unknown when it was opened; open it again"))
}

impl ReadCall {
    /// Creates a read of `range`, which must be non-empty and lie within the file.
    pub(super) fn new(
        call: CallId,
        identity: Arc<Identity>,
        path: Arc<str>,
        file: FileId,
        range: core::ops::Range<u64>,
        now: Time,
    ) -> ReadCall {
        let (cursor, end) = (range.start, range.end);
        ReadCall { call, identity, path, file, cursor, end, progress: now, ..ReadCall::default() }
    }

    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        if self.gone || self.locating.is_some() || self.retry_at.is_some_and(|at| at > cx.now) {
            return;
        }
        if self.retry_at.take().is_some() {
            if self.fixed.is_none() {
                return self.locate(cx);
            }
            self.pieces.iter_mut().filter(|piece| piece.waits()).for_each(|piece| piece.tried.clear());
        }
        // Dispatch every piece that can go, even after a stuck one: fresh locations may cover only some of
        // the pieces.
        let mut stuck = None;
        for index in 0..self.pieces.len() {
            if self.pieces[index].waits() && !self.dispatch(cx, sources, index) {
                stuck = stuck.or(Some(index));
            }
        }
        if let Some(index) = stuck {
            return self.start_over(cx, sources, index);
        }
        let limit = cx.config.parallel_reads.max(1) as usize;
        while self.cursor < self.end && self.pieces.len() < limit {
            let covers =
                |e: &&Arc<ExtentPlan>| (e.file_offset..e.file_offset + e.length).contains(&self.cursor);
            let extent = match &self.fixed {
                Some(extents) => extents.iter().find(covers).cloned(),
                None => sources.cache.lookup(self.file, self.cursor),
            };
            let Some(extent) = extent else {
                return if self.fixed.is_some() { self.fail_stale(cx, sources) } else { self.locate(cx) };
            };
            self.cut(cx, extent);
            let index = self.pieces.len() - 1;
            if !self.dispatch(cx, sources, index) {
                return self.start_over(cx, sources, index);
            }
        }
        self.finish(cx);
    }

    /// Handles the master's response with the file's locations.
    pub(super) fn on_located(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        result: Result<MasterReply, ClientError>,
    ) {
        // Earlier pieces may have failed since the request, so this is not always the lowest offset needed
        // now.
        let Some(wanted) = self.locating.take() else { return };
        let plan = match result {
            Ok(MasterReply::Located(plan)) => plan,
            Ok(reply) => {
                let text = format!("unexpected response to a location request: {reply:?}");
                return self.fail(cx, sources, ClientError::Master(MasterError::Protocol(text)));
            }
            Err(ClientError::Timeout(text)) => {
                let error = self.last_failure.take().unwrap_or(ClientError::Timeout(text));
                return self.fail(cx, sources, error);
            }
            Err(ClientError::Master(MasterError::Protocol(_))) if !self.by_path => {
                self.by_path = true;
                return self.locate(cx);
            }
            // The opened contents are gone. "Not found" would be misleading, because the path may have
            // existed all along.
            Err(ClientError::Master(MasterError::NotFound(_))) => {
                return self.fail_stale(cx, sources);
            }
            Err(error) => return self.fail(cx, sources, error),
        };
        if plan.file != self.file {
            return self.fail_stale(cx, sources);
        }
        if wanted >= plan.length {
            reached!("client.end_was_unknown");
            return self.fail(cx, sources, unknown_length(&self.path));
        }
        let covers = |e: &ExtentPlan| (e.file_offset..e.file_offset + e.length).contains(&wanted);
        if !plan.extents.iter().any(covers) {
            let text = format!("{}: the master returned no extent for offset {wanted}", self.path);
            return self.fail(cx, sources, ClientError::Master(MasterError::Protocol(text)));
        }
        sources.cache.insert(plan);
        self.relocate(sources);
        self.pump(cx, sources);
    }

    /// Points waiting pieces at their current locations. A piece is split if its bytes were moved into
    /// several chunks.
    fn relocate(&mut self, sources: &mut Sources) {
        let mut index = 0;
        // Pieces that are split off are appended, so this loop visits them too.
        while let Some(piece) = self.pieces.get_mut(index) {
            index += 1;
            if !piece.waits() {
                continue;
            }
            if let Some(extent) = sources.cache.lookup(self.file, piece.at)
                && !Arc::ptr_eq(&extent, &piece.extent)
            {
                piece.extent = extent;
                piece.tried.clear();
                piece.decoding = Decoding::default();
                piece.sum.iter_mut().for_each(|sum| sum.failed.clear());
            }
            let end = piece.extent.file_offset + piece.extent.length;
            let room = end.saturating_sub(piece.at).min(u32::MAX.into()) as u32;
            if room == 0 || room >= piece.length {
                continue;
            }
            // The remainder has no replicas until its location is known.
            let extent = Arc::new(ExtentPlan {
                replicas: Vec::new(),
                group: None,
                decode: None,
                ..(*piece.extent).clone()
            });
            let length = core::mem::replace(&mut piece.length, room) - room;
            self.pieces.push(Piece::new(end, length, extent));
        }
    }

    /// Handles a chunkserver's response.
    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        (from, read): (&Peer, u64),
        result: Result<Payload, ChunkError>,
    ) {
        let flies = |p: &Piece| p.find(|flight| flight.read == read).is_some();
        let Some(index) = self.pieces.iter().position(flies) else { return };
        let piece = &self.pieces[index];
        let is_shard = piece.sum.iter().flat_map(DegradedRead::flights).any(|flight| flight.read == read);
        let is_decode = piece.decoding.flights.iter().any(|flight| flight.read == read);
        match result {
            Ok(payload) if is_shard => self.on_shard_reply(cx, sources, (index, read), Some(payload), true),
            Ok(payload)
                if payload.offset == piece.chunk_offset() && payload.len() == u64::from(piece.length) =>
            {
                let mut piece = self.pieces.swap_remove(index);
                if let Some(flight) = piece.end(read).or_else(|| piece.decoding.end(read)) {
                    sources.finish_read(read, &flight.replica);
                    sources.trust(cx.now, flight.replica.server);
                    if is_decode {
                        reached!("client.read_decoded");
                        sources.decoded(cx.now.since(flight.began));
                    } else {
                        sources.answered(cx.now.since(flight.began));
                    }
                    piece.abandon_others(cx, sources, &flight);
                }
                self.progress = cx.now;
                self.attempt = 0;
                self.done.insert(piece.at, payload.bytes);
            }
            Ok(payload) => {
                let text =
                    format!("{from} unexpectedly sent {} bytes at offset {}", payload.len(), payload.offset);
                self.fail_over(cx, sources, (index, read), text, true);
            }
            Err(error) if is_decode => {
                // The decoder itself works, so it is not avoided for the shards that it holds.
                self.pieces[index].decoding.rejections += 1;
                self.fail_over(cx, sources, (index, read), error.to_string(), false);
            }
            Err(error) => {
                let corrupt = matches!(error, ChunkError::DataCorrupt { .. });
                if corrupt && !is_shard {
                    self.report(cx, index, read);
                }
                self.pieces[index].was_refused = !is_shard && matches!(error, ChunkError::Busy(_));
                let suspect = !matches!(error, ChunkError::Busy(_)) && !corrupt;
                self.fail_over(cx, sources, (index, read), error.to_string(), suspect);
            }
        }
        self.pump(cx, sources);
    }

    /// Handles a lost connection to a chunkserver.
    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, sources: &mut Sources, peer: &Peer) {
        let Peer::Dial(address) = peer else { return };
        let mut lost = false;
        for index in 0..self.pieces.len() {
            while let Some(read) = self.pieces[index].find(|flight| flight.replica.address == *address) {
                reached!("client.read_peer_lost");
                let text = format!("connection to {address} was lost");
                self.fail_over(cx, sources, (index, read), text, true);
                lost = true;
            }
        }
        if lost {
            self.pump(cx, sources);
        }
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        // The process was suspended, so the chunkservers are not to blame for the lack of progress.
        if self.next_timer().is_some_and(|due| cx.now > due + Span(cx.timeout().0 / 2)) {
            self.progress = cx.now;
        }
        for index in 0..self.pieces.len() {
            loop {
                let late = self.pieces[index].flights().find(|flight| flight.expires <= cx.now);
                let late = late.map(|flight| (flight.read, flight.replica.address.clone()));
                let Some((read, address)) = late else { break };
                reached!("client.read_timed_out");
                let text = format!("{address} did not respond for {} ms", cx.config.read_timeout_ms);
                self.fail_over(cx, sources, (index, read), text, true);
                if cx.now >= self.progress + Span(cx.timeout().0 / 2) {
                    // A connection to a peer that lost power reports no error. Use the rest of the timeout
                    // for a new connection.
                    cx.out.push(Action::Close { peer: Peer::Dial(address) });
                }
            }
            if self.pieces[index].mark_late(cx, sources) {
                self.hedge(cx, sources, index);
            }
        }
        let direct = self.pieces.iter().flat_map(|piece| &piece.direct);
        self.heard = direct.map(|flight| sources.heard(flight.replica.server)).fold(self.heard, Time::max);
        if cx.now >= self.deadline(cx.config)
            && let Some(index) = self.pieces.iter().position(|piece| !piece.waits())
        {
            return self.time_out(cx, sources, index);
        }
        self.pump(cx, sources);
    }

    /// When to call [`ReadCall::on_wake`].
    pub(super) fn next_wake(&self, config: &ClientConfig) -> Option<Time> {
        let deadline = self.pieces.iter().any(|piece| !piece.waits()).then(|| self.deadline(config));
        self.next_timer().into_iter().chain(deadline).min()
    }

    /// When the next read becomes late or times out, or the pause before a retry ends.
    fn next_timer(&self) -> Option<Time> {
        let flights = self.pieces.iter().flat_map(Piece::flights);
        flights.flat_map(|f| [Some(f.expires), f.late_at]).flatten().chain(self.retry_at).min()
    }

    /// When the call fails without waiting for the reads in flight, whose own timeouts could add up to a multiple of the operation timeout.
    fn deadline(&self, config: &ClientConfig) -> Time {
        self.progress.max(self.heard) + ms(config.operation_deadline_ms)
    }

    /// Returns the lowest offset for which a location is needed.
    fn wanted(&self) -> u64 {
        self.pieces.iter().filter(|p| p.waits()).map(|p| p.at).min().unwrap_or(self.cursor)
    }

    fn locate(&mut self, cx: &mut Context<'_>) {
        let offset = self.wanted();
        self.locating = Some(offset);
        let length = LOCATE_BYTES.max(self.end - offset);
        let body = if self.by_path {
            MasterRequest::Locate { path: String::from(&*self.path), offset, length }
        } else {
            MasterRequest::LocateFile { file: self.file, offset, length }
        };
        let deadline = (self.progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        cx.ask(body, Origin::Locate { call: self.call }, deadline);
    }

    /// Splits the next piece off `extent`. Pieces are aligned within the chunk, so that neighbouring reads
    /// use the same boundaries.
    fn cut(&mut self, cx: &Context<'_>, extent: Arc<ExtentPlan>) {
        let max = u64::from(cx.config.read_bytes.clamp(1, MAX_PAYLOAD));
        let chunk_offset = extent.chunk_offset + (self.cursor - extent.file_offset);
        let aligned = max - chunk_offset % max;
        let end = (extent.file_offset + extent.length).min(self.end);
        let length = aligned.min(end - self.cursor);
        self.pieces.push(Piece::new(self.cursor, length as u32, extent));
        self.cursor += length;
    }

    /// Requests a piece from the next replica, or from the other shards of its stripe. Returns false if no
    /// source is left.
    fn dispatch(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &self.pieces[index];
        let replica = sources.choose(cx, &piece.extent.replicas, &piece.tried);
        // While a shard is searched for, every chunkserver that lacked the previous chunk is a suspect.
        let is_search = piece.extent.decode.as_ref().is_some_and(|plan| !plan.ticket.is_located);
        let is_doubtful =
            replica.as_ref().is_none_or(|it| !is_search && sources.is_suspect(cx.now, it.server));
        if is_doubtful && (!piece.was_refused || self.attempt > 1) && self.read_degraded(cx, sources, index) {
            return true;
        }
        let Some(replica) = replica else { return false };
        self.start_read(cx, sources, index, replica);
        true
    }

    /// Hedges a read that is late, or that failed while others continue. If no source is expected to respond
    /// in time, tries another one as well. The first response wins.
    fn hedge(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) {
        let piece = &self.pieces[index];
        if !piece.direct.iter().all(Flight::is_late) {
            return;
        }
        let asked = piece.direct.iter().map(|flight| flight.replica.server);
        let tried: Vec<ServerId> = piece.tried.iter().copied().chain(asked).collect();
        let replica = sources.choose(cx, &piece.extent.replicas, &tried);
        // A degraded read that began in place of a suspect replica first tries its own alternatives.
        if (replica.is_none() || piece.direct.is_empty())
            && self.read_degraded(cx, sources, index)
            && !self.pieces[index].flights().all(Flight::is_late)
        {
            return;
        }
        if let Some(replica) = replica {
            reached!("client.read_asked_twice");
            self.start_read(cx, sources, index, replica);
        }
    }

    /// Starts or continues a degraded read of a piece, on a chunkserver or in this client. Returns whether a reply is due.
    fn read_degraded(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &mut self.pieces[index];
        let range = (piece.chunk_offset(), piece.length);
        match &piece.extent.decode {
            Some(plan) => piece.decoding.ask(cx, sources, self.call, plan, range),
            None => self.decode_locally(cx, sources, index),
        }
    }

    /// Requests the missing number of shards from the piece's stripe. Returns whether a response is pending.
    fn decode_locally(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &mut self.pieces[index];
        let Some(group) = &piece.extent.group else { return false };
        let of = (piece.extent.chunk.chunk, (piece.chunk_offset(), piece.length));
        // The file's bytes may have moved to another chunk while the piece waited.
        piece.sum.take_if(|sum| sum.of != of);
        piece.sum.get_or_insert_with(|| DegradedRead::new(of)).ask(cx, sources, self.call, group)
    }

    /// Handles the data from another shard of the piece's stripe, or the failure to read it.
    fn on_shard_reply(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        (index, read): (usize, u64),
        payload: Option<Payload>,
        suspect: bool,
    ) {
        let Piece { extent, sum: Some(sum), .. } = &mut self.pieces[index] else { return };
        let Some(((term, has_arrived), group)) = sum.land(sources, read, payload).zip(extent.group.as_ref())
        else {
            return;
        };
        if has_arrived {
            sources.trust(cx.now, term.replica.server);
            sources.answered(cx.now.since(term.began));
            self.progress = cx.now;
        } else if suspect {
            sources.suspect(term.replica.server, cx.now + ms(2 * cx.config.read_timeout_ms));
        }
        let Some(bytes) = has_arrived.then(|| sum.bytes(sources, group)).flatten() else {
            if sum.ask(cx, sources, self.call, group) {
                self.hedge(cx, sources, index);
            }
            return;
        };
        reached!("client.read_added_up");
        let piece = self.pieces.swap_remove(index);
        piece.abandon_others(cx, sources, &term);
        self.attempt = 0;
        self.done.insert(piece.at, bytes);
    }

    fn start_read(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        index: usize,
        replica: ReplicaPlace,
    ) {
        let piece = &mut self.pieces[index];
        let has_alternative = piece.extent.replicas.len() > piece.tried.len() + piece.direct.len() + 1;
        let late_at =
            (has_alternative || piece.is_in_stripe()).then(|| cx.now + sources.late_after(cx.config));
        let range = (piece.chunk_offset(), piece.length);
        piece.direct.push(Flight {
            late_at,
            ..sources.request_range(cx, self.call, replica, piece.extent.chunk, range)
        });
    }

    /// Records that a piece's replica failed. [`ReadCall::pump`] then tries another one.
    fn fail_over(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        (index, read): (usize, u64),
        why: String,
        suspect: bool,
    ) {
        let piece = &mut self.pieces[index];
        let is_direct = piece.direct.iter().any(|flight| flight.read == read);
        let Some(flight) = piece.end(read).or_else(|| piece.decoding.end(read)) else {
            return self.on_shard_reply(cx, sources, (index, read), None, suspect);
        };
        reached!("client.read_failed_over");
        sources.finish_read(flight.read, &flight.replica);
        sources.failovers += 1;
        if suspect {
            sources.suspect(flight.replica.server, cx.now + ms(2 * cx.config.read_timeout_ms));
        }
        piece.tried.extend(is_direct.then_some(flight.replica.server));
        let chunk = piece.extent.chunk.chunk;
        // The failure of the shard itself says more than that of a decoder.
        if is_direct {
            self.last_failure =
                Some(ClientError::Unreadable { chunk, tried: piece.tried.len() as u32, last: why });
        }
        if !self.pieces[index].waits() {
            self.hedge(cx, sources, index);
        }
    }

    /// The operation timeout has passed without progress, while reads of a piece are still in flight.
    fn time_out(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) {
        let piece = &self.pieces[index];
        if let Some(flight) = piece.direct.last() {
            let (chunk, tried) = (piece.extent.chunk.chunk, (piece.tried.len() + piece.direct.len()) as u32);
            let waited = cx.now.since(flight.began).as_ms();
            let last = format!("{} did not respond for {waited} ms", flight.replica.address);
            self.last_failure.get_or_insert(ClientError::Unreadable { chunk, tried, last });
        }
        self.start_over(cx, sources, index);
    }

    /// Handles a piece with no replica left to try: requests fresh locations after a pause, or fails at the
    /// deadline.
    fn start_over(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) {
        // Fixed locations cannot be refreshed, but a busy replica is worth another attempt.
        if self.fixed.is_some() && !(self.pieces[index].was_refused && self.attempt < MAX_FIXED_ATTEMPTS) {
            return self.fail_stale(cx, sources);
        }
        reached!("client.read_located_anew");
        let piece = &self.pieces[index];
        sources.cache.forget(self.file, piece.extent.file_offset);
        if piece.extent.replicas.is_empty() {
            if !matches!(self.last_failure, Some(ClientError::NoReplica(_))) {
                let text = format!(
                    "{}: no chunkserver that holds {} is available",
                    self.path, piece.extent.chunk.chunk
                );
                cx.note(Level::Info, text);
            }
            self.last_failure = Some(ClientError::NoReplica(piece.extent.chunk.chunk));
        }
        if cx.now >= self.progress + cx.timeout() {
            let error = self.last_failure.take().unwrap_or(ClientError::NoReplica(piece.extent.chunk.chunk));
            let error = piece.extent.corruption().unwrap_or(error);
            return self.fail(cx, sources, error);
        }
        let retry_at = cx.now + pause(self.attempt, cx.config.retry_ms, cx.rng);
        self.retry_at = Some(retry_at.min(self.progress + cx.timeout()));
        self.attempt += 1;
    }

    fn report(&self, cx: &mut Context<'_>, index: usize, read: u64) {
        reached!("client.bad_replica_reported");
        let piece = &self.pieces[index];
        let Some(flight) = piece.flights().find(|flight| flight.read == read) else { return };
        let body = MasterRequest::ReportBadReplica {
            chunk: piece.extent.chunk.chunk,
            version: piece.extent.chunk.version,
            server: flight.replica.server,
        };
        cx.ask(body, Origin::Ignored, cx.now + cx.timeout());
    }

    fn finish(&mut self, cx: &mut Context<'_>) {
        if self.cursor == self.end && self.pieces.is_empty() {
            let parts = core::mem::take(&mut self.done).into_values().collect();
            let data = ClientResponse::Data(parts);
            cx.reply(self.call, if self.reaches_bound { Err(unknown_length(&self.path)) } else { Ok(data) });
            self.gone = true;
        }
    }

    fn fail_stale(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        let path = String::from(&*self.path);
        self.fail(cx, sources, ClientError::Stale(path));
    }

    fn fail(&mut self, cx: &mut Context<'_>, sources: &mut Sources, error: ClientError) {
        for piece in core::mem::take(&mut self.pieces) {
            for flight in piece.flights() {
                sources.finish_read(flight.read, &flight.replica);
            }
        }
        self.done.clear();
        cx.reply(self.call, Err(error));
        self.gone = true;
    }
}
