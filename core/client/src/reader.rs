//! Reads one range of a file. The range is split into pieces, and each piece is fetched from one replica,
//! failing over to others.

mod cache;
mod decode;
mod degraded_read;
mod locality;
mod piece;
mod replies;
pub(super) mod sources;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::decode::Decoding;
use self::degraded_read::DegradedRead;
use self::piece::Piece;
use self::sources::{ChunkRange, Flight, Sources};
use super::ClientResponse;
use super::action::{Action, Context, Origin, Requester};
use super::retry::backoff_delay;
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

/// A range of a file or of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRange {
    pub(super) offset: u64,
    pub(super) length: u32,
}

/// A chunkserver's response to read number `read`.
pub(super) struct ReadReply<'a> {
    pub(super) from: &'a Peer,
    pub(super) read: u64,
    pub(super) result: Result<Payload, ChunkError>,
}

/// Identifies a read in flight by the index of its piece and by its number.
#[derive(Clone, Copy)]
struct FlightId {
    index: usize,
    read: u64,
}

struct ReadFailure {
    reason: String,
    /// Later reads avoid the server for a while.
    is_server_suspect: bool,
}

impl ReadFailure {
    fn of_server(reason: String) -> ReadFailure {
        ReadFailure { reason, is_server_suspect: true }
    }
}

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
    received: BTreeMap<u64, Bytes>,
    /// The offset whose location is being requested.
    locating: Option<u64>,
    retry_at: Option<Time>,
    attempt: u32,
    last_progress: Time,
    /// When a server that this call waits for was last seen to deliver data to another call: the replies may
    /// just be queued behind others.
    last_delivery: Time,
    /// The latest failure, for the error message.
    last_failure: Option<ClientError>,
    /// The master runs an older release that locates files only by path.
    locates_by_path: bool,
    /// The extents to read, if they belong to no single file. They are neither cached nor located again.
    pub(super) fixed_extents: Option<Vec<Arc<ExtentPlan>>>,
    /// The read ends at the upper bound of an unknown length. It fails even if the file has grown that far
    /// since, because the caller would take the bound for the end of the file, and could get half a record.
    pub(super) reaches_bound: bool,
    /// The call has completed and can be removed.
    pub(super) is_finished: bool,
}

/// Returns the error for a read to the end of a file that was opened while its length was unknown.
pub(super) fn unknown_length(path: &str) -> ClientError {
    ClientError::Timeout(format!("the length of {path} was unknown when it was opened; open it again"))
}

impl ReadCall {
    /// Creates a read of `range`, which must be non-empty and lie within the file.
    pub(super) fn new(
        requester: Requester,
        path: Arc<str>,
        file: FileId,
        range: core::ops::Range<u64>,
        now: Time,
    ) -> ReadCall {
        let Requester { call, identity } = requester;
        ReadCall {
            call,
            identity,
            path,
            file,
            cursor: range.start,
            end: range.end,
            last_progress: now,
            ..ReadCall::default()
        }
    }

    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        if self.is_finished || self.locating.is_some() || self.retry_at.is_some_and(|at| at > cx.now) {
            return;
        }
        if self.retry_at.take().is_some() {
            if self.fixed_extents.is_none() {
                return self.locate(cx, sources);
            }
            self.pieces.iter_mut().filter(|piece| piece.is_waiting()).for_each(|piece| piece.tried.clear());
        }
        // Dispatch every piece that can go, even after a stuck one: fresh locations may cover only some of
        // the pieces.
        let mut stuck_piece = None;
        for index in 0..self.pieces.len() {
            if self.pieces[index].is_waiting() && !self.dispatch(cx, sources, index) {
                stuck_piece = stuck_piece.or(Some(index));
            }
        }
        if let Some(index) = stuck_piece {
            return self.retry_or_fail(cx, sources, index);
        }
        let limit = cx.config.parallel_reads.max(1) as usize;
        while self.cursor < self.end && self.pieces.len() < limit {
            let covers = |extent: &&Arc<ExtentPlan>| {
                (extent.file_offset..extent.file_offset + extent.length).contains(&self.cursor)
            };
            let extent = match &self.fixed_extents {
                Some(extents) => extents.iter().find(covers).cloned(),
                None => sources.cache.lookup(self.file, self.cursor),
            };
            let Some(extent) = extent else {
                return if self.fixed_extents.is_some() {
                    self.fail_stale(cx, sources)
                } else {
                    self.locate(cx, sources)
                };
            };
            self.split_off_piece(cx, extent);
            let index = self.pieces.len() - 1;
            if !self.dispatch(cx, sources, index) {
                return self.retry_or_fail(cx, sources, index);
            }
        }
        self.complete_if_done(cx);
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
        let Some(needed_offset) = self.locating.take() else { return };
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
            Err(ClientError::Master(MasterError::Protocol(_))) if !self.locates_by_path => {
                self.locates_by_path = true;
                return self.locate(cx, sources);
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
        if needed_offset >= plan.length {
            reached!("client.end_was_unknown");
            return self.fail(cx, sources, unknown_length(&self.path));
        }
        let covers = |extent: &ExtentPlan| {
            (extent.file_offset..extent.file_offset + extent.length).contains(&needed_offset)
        };
        if !plan.extents.iter().any(covers) {
            let text = format!("{}: the master returned no extent for offset {needed_offset}", self.path);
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
            if !piece.is_waiting() {
                continue;
            }
            if let Some(extent) = sources.cache.lookup(self.file, piece.file_offset)
                && !Arc::ptr_eq(&extent, &piece.extent)
            {
                piece.extent = extent;
                piece.tried.clear();
                piece.decoding = Decoding::default();
                piece.degraded.iter_mut().for_each(|degraded| degraded.failed.clear());
            }
            let end = piece.extent.file_offset + piece.extent.length;
            let room = end.saturating_sub(piece.file_offset).min(u32::MAX.into()) as u32;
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

    /// Handles a lost connection to a chunkserver.
    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, sources: &mut Sources, peer: &Peer) {
        let Peer::Dial(address) = peer else { return };
        let mut is_affected = false;
        for index in 0..self.pieces.len() {
            while let Some(read) = self.pieces[index].find_read(|flight| flight.replica.address == *address) {
                reached!("client.read_peer_lost");
                let failure = ReadFailure::of_server(format!("connection to {address} was lost"));
                self.fail_over(cx, sources, FlightId { index, read }, failure);
                is_affected = true;
            }
        }
        if is_affected {
            self.pump(cx, sources);
        }
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        // The process was suspended, so the chunkservers are not to blame for the lack of progress.
        if self.next_timer().is_some_and(|due| cx.now > due + Span(cx.timeout().0 / 2)) {
            self.last_progress = cx.now;
        }
        for index in 0..self.pieces.len() {
            loop {
                let expired = self.pieces[index].flights().find(|flight| flight.expires <= cx.now);
                let expired = expired.map(|flight| (flight.read, flight.replica.address.clone()));
                let Some((read, address)) = expired else { break };
                reached!("client.read_timed_out");
                let text = format!("{address} did not respond for {} ms", cx.config.read_timeout_ms);
                self.fail_over(cx, sources, FlightId { index, read }, ReadFailure::of_server(text));
                if cx.now >= self.last_progress + Span(cx.timeout().0 / 2) {
                    // A connection to a peer that lost power reports no error. Use the rest of the timeout
                    // for a new connection.
                    cx.actions.push(Action::Close { peer: Peer::Dial(address) });
                }
            }
            if self.pieces[index].mark_late(cx, sources) {
                self.hedge(cx, sources, index);
            }
        }
        let direct = self.pieces.iter().flat_map(|piece| &piece.direct);
        self.last_delivery = direct
            .map(|flight| sources.last_delivery(flight.replica.server))
            .fold(self.last_delivery, Time::max);
        if cx.now >= self.deadline(cx.config)
            && let Some(index) = self.pieces.iter().position(|piece| !piece.is_waiting())
        {
            return self.time_out(cx, sources, index);
        }
        self.pump(cx, sources);
    }

    /// When to call [`ReadCall::on_wake`].
    pub(super) fn next_wake(&self, config: &ClientConfig) -> Option<Time> {
        let deadline = self.pieces.iter().any(|piece| !piece.is_waiting()).then(|| self.deadline(config));
        self.next_timer().into_iter().chain(deadline).min()
    }

    /// When the next read becomes late or times out, or the pause before a retry ends.
    fn next_timer(&self) -> Option<Time> {
        let flights = self.pieces.iter().flat_map(Piece::flights);
        flights.flat_map(|flight| [Some(flight.expires), flight.late_at]).flatten().chain(self.retry_at).min()
    }

    /// When the call fails without waiting for the reads in flight, whose own timeouts could add up to a
    /// multiple of the operation timeout.
    fn deadline(&self, config: &ClientConfig) -> Time {
        self.last_progress.max(self.last_delivery) + ms(config.operation_deadline_ms)
    }

    /// Returns the lowest offset for which a location is needed.
    fn first_needed_offset(&self) -> u64 {
        self.pieces
            .iter()
            .filter(|piece| piece.is_waiting())
            .map(|piece| piece.file_offset)
            .min()
            .unwrap_or(self.cursor)
    }

    fn locate(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        let offset = self.first_needed_offset();
        self.locating = Some(offset);
        let length = sources.cache.next_lookahead(self.file).max(self.end - offset);
        let body = if self.locates_by_path {
            MasterRequest::Locate { path: String::from(&*self.path), offset, length }
        } else {
            MasterRequest::LocateFile { file: self.file, offset, length }
        };
        let deadline =
            (self.last_progress + cx.timeout()).max(cx.now + ms(cx.config.request_timeout_ms.max(1)));
        cx.request_master(body, Origin::Locate { call: self.call }, deadline);
    }

    /// Splits the next piece off `extent`. Pieces are aligned within the chunk, so that neighbouring reads
    /// use the same boundaries.
    fn split_off_piece(&mut self, cx: &Context<'_>, extent: Arc<ExtentPlan>) {
        let max = u64::from(cx.config.read_bytes.clamp(1, MAX_PAYLOAD));
        let chunk_offset = extent.chunk_offset + (self.cursor - extent.file_offset);
        let bytes_to_boundary = max - chunk_offset % max;
        let end = (extent.file_offset + extent.length).min(self.end);
        let length = bytes_to_boundary.min(end - self.cursor);
        self.pieces.push(Piece::new(self.cursor, length as u32, extent));
        self.cursor += length;
    }

    /// Requests a piece from the next replica, or from the other shards of its stripe. Returns false if no
    /// source is left.
    fn dispatch(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &self.pieces[index];
        let replica = sources.choose(cx, &piece.extent.replicas, &piece.tried);
        // While a shard is searched for, every chunkserver that lacked the previous chunk is a suspect.
        let is_shard_unlocated = piece.extent.decode.as_ref().is_some_and(|plan| !plan.ticket.is_located);
        let prefers_degraded_read = replica
            .as_ref()
            .is_none_or(|replica| !is_shard_unlocated && sources.is_suspect(cx.now, replica.server));
        if prefers_degraded_read
            && (!piece.was_busy || self.attempt > 1)
            && self.read_degraded(cx, sources, index)
        {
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
        let in_flight = piece.direct.iter().map(|flight| flight.replica.server);
        let tried: Vec<ServerId> = piece.tried.iter().copied().chain(in_flight).collect();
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

    /// Starts or continues a degraded read of a piece, on a chunkserver or in this client. Returns whether a
    /// reply is due.
    fn read_degraded(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &mut self.pieces[index];
        if piece.extent.decode.is_some() {
            piece.request_decode(cx, sources, self.call)
        } else {
            self.decode_locally(cx, sources, index)
        }
    }

    /// Requests the missing number of shards from the piece's stripe. Returns whether a response is pending.
    fn decode_locally(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) -> bool {
        let piece = &mut self.pieces[index];
        let Some(stripe) = &piece.extent.group else { return false };
        let chunk = piece.extent.chunk.chunk;
        let range = piece.chunk_range();
        // The file's bytes may have moved to another chunk while the piece waited.
        piece.degraded.take_if(|degraded| degraded.chunk != chunk || degraded.range != range);
        piece
            .degraded
            .get_or_insert_with(|| DegradedRead::new(chunk, range))
            .request_shards(cx, sources, self.call, stripe)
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
        let late_at = (has_alternative || piece.is_in_stripe())
            .then(|| cx.now + sources.replica_late_after(cx.config, &replica, &piece.extent.replicas));
        let range = ChunkRange { chunk: piece.extent.chunk, range: piece.chunk_range() };
        piece.direct.push(Flight { late_at, ..sources.request_range(cx, self.call, replica, range) });
    }

    /// The operation timeout has passed without progress, while reads of a piece are still in flight.
    fn time_out(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) {
        let piece = &self.pieces[index];
        if let Some(flight) = piece.direct.last() {
            let chunk = piece.extent.chunk.chunk;
            let tried = (piece.tried.len() + piece.direct.len()) as u32;
            let waited = cx.now.since(flight.sent_at).as_ms();
            let last = format!("{} did not respond for {waited} ms", flight.replica.address);
            self.last_failure.get_or_insert(ClientError::Unreadable { chunk, tried, last });
        }
        self.retry_or_fail(cx, sources, index);
    }

    /// Handles a piece with no replica left to try: requests fresh locations after a pause, or fails at the
    /// deadline.
    fn retry_or_fail(&mut self, cx: &mut Context<'_>, sources: &mut Sources, index: usize) {
        // Fixed locations cannot be refreshed, but a busy replica is worth another attempt.
        if self.fixed_extents.is_some() && !(self.pieces[index].was_busy && self.attempt < MAX_FIXED_ATTEMPTS)
        {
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
        if cx.now >= self.last_progress + cx.timeout() {
            let error = self.last_failure.take().unwrap_or(ClientError::NoReplica(piece.extent.chunk.chunk));
            let error = piece.extent.corruption().unwrap_or(error);
            return self.fail(cx, sources, error);
        }
        let retry_at = cx.now + backoff_delay(self.attempt, cx.config.retry_ms, cx.rng);
        self.retry_at = Some(retry_at.min(self.last_progress + cx.timeout()));
        self.attempt += 1;
    }

    fn complete_if_done(&mut self, cx: &mut Context<'_>) {
        if self.cursor == self.end && self.pieces.is_empty() {
            let parts = core::mem::take(&mut self.received).into_values().collect();
            let data = ClientResponse::Data(parts);
            cx.reply(self.call, if self.reaches_bound { Err(unknown_length(&self.path)) } else { Ok(data) });
            self.is_finished = true;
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
        self.received.clear();
        cx.reply(self.call, Err(error));
        self.is_finished = true;
    }
}
