//! Tracks the lengths of files that have an open tail. Only the tail's primary knows the committed length, so
//! the master queries it before every response that contains the length.
//!
//! A silent primary may keep committing until its lease expires, so its last report is not enough. The master
//! then seals the tail, which records the length in the log. If too many servers are lost to seal it,
//! requests that need the length fail, because a length that is too short would pass for the whole file.
//! Listings still succeed with the last known length, and the sealed part stays readable.

mod growth;
mod uploads;
mod waits;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::growth::Growth;
use self::uploads::OpenUploadChunks;
use self::waits::Explained;
use crate::caller::Parked;
use crate::cluster::Cluster;
use crate::cluster::replicas::OpenReplica;
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ChunkVersion, FileId, Peer, ServerId};
use cairn_core_types::message::routed::ReadRequest;
use cairn_core_types::message::{
    ExtentPlan, FilePlan, FileStatus, MasterReply, SealedChunk, ToServer, Usage,
};
use cairn_core_types::time::{Span, Time, UnixMs};
use cairn_core_types::{invariant, invariant_violated, reached};

/// How long to wait for a disconnected primary, which may be reconnecting or switching to the new leader.
const DISCONNECTED_TIMEOUT: Span = Span::from_ms(1_000);

/// The id of a query for which no request waits.
const POLL_QUERY_ID: u64 = 0;
/// The id of a query for a feed. It may reach the primary before the appender does.
const FEED_QUERY_ID: u64 = u64::MAX;

/// The primary's latest report about a tail.
#[derive(Clone, Copy, Debug, Hash)]
struct ReportedLength {
    committed: u64,
    modified: UnixMs,
}

/// A client request that is waiting for primaries to report lengths.
#[derive(Clone, Debug, Hash)]
pub(crate) struct LengthQuery {
    request: Parked<ReadRequest>,
    arrived_at: Time,
    pending_tails: BTreeSet<ChunkId>,
    explained: Option<Explained>,
}

/// The known tail lengths, the waiting requests, and the state of the background scan over tails.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct OpenTails {
    reported: BTreeMap<ChunkId, ReportedLength>,
    length_queries: BTreeMap<u64, LengthQuery>,
    last_query_id: u64,
    scan_cursor: Option<FileId>,
    /// When the next round of polling primaries starts. It polls the tails below `poll_below`, which were
    /// opened before the previous round started.
    next_poll_round: Time,
    poll_below: ChunkId,
    next_poll_below: ChunkId,
    /// Tails below this chunk id are sealed in the next scan, because an appender may have lost its access.
    seal_below: ChunkId,
    /// Tails below this chunk id are sealed in the next scan if the permissions on their path may have
    /// changed.
    recheck_below: ChunkId,
    /// Tails below this chunk id are sealed if they are held up by a server that was found to be slow after
    /// they were opened.
    slow_below: ChunkId,
    uploads: OpenUploadChunks,
    growth: Growth,
    /// The tails whose primaries have reported a length since the lengths were last compared with the quotas.
    newly_reported: BTreeSet<ChunkId>,
}

/// See [`cairn_core_types::message::FromServer::Measured`].
pub(crate) struct LengthReport {
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) query_id: u64,
    pub(crate) committed: Option<u64>,
    pub(crate) idle_ms: u64,
}

impl OpenTails {
    /// Returns the sizes of its tables.
    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [
            ("lengths of tails", self.reported.len()),
            ("requests waiting for tail lengths", self.length_queries.len()),
        ]
    }

    #[cfg(test)]
    pub(crate) fn reported_chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.reported.keys().copied()
    }

    /// Returns the time of the last write to a tail, if the primary has reported exactly this length.
    pub(crate) fn modified(&self, chunk: ChunkId, length: u64) -> Option<UnixMs> {
        self.reported
            .get(&chunk)
            .filter(|reported| reported.committed == length)
            .map(|reported| reported.modified)
    }

    /// Returns the time of the last write to a tail that its primary has reported.
    pub(crate) fn last_write(&self, chunk: ChunkId) -> Option<UnixMs> {
        self.reported.get(&chunk).map(|reported| reported.modified)
    }

    /// Returns the committed length of a tail that its primary last reported.
    pub(crate) fn committed(&self, chunk: ChunkId) -> u64 {
        self.reported.get(&chunk).map_or(0, |reported| reported.committed)
    }

    /// Notes that a server has become slow, so that open chunks below `next` stop using it.
    pub(crate) fn on_server_slow(&mut self, next: ChunkId) {
        self.slow_below = next;
        self.uploads.on_server_slow();
    }

    /// Returns the peers that are waiting for a length.
    pub(crate) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.length_queries.values().map(|query| query.request.caller.peer.clone())
    }

    /// Discards the requests of a disconnected peer.
    pub(crate) fn on_peer_lost(&mut self, peer: &Peer) {
        self.length_queries.retain(|_, query| query.request.caller.peer != *peer || query.awaits_retry());
    }

    /// Requests the lengths from the primaries, and parks the read until they are known.
    pub(super) fn await_lengths(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        mut query: LengthQuery,
        out: &mut Outbox,
    ) {
        invariant!(!query.pending_tails.is_empty(), "a read that waits for no tail would never be answered");
        // A retry keeps the arrival time of the original request.
        let key = query.request.caller.key;
        if let Some((_, original)) =
            self.length_queries.extract_if(.., |_, other| other.request.caller.key == key).next()
        {
            query.arrived_at = original.arrived_at;
            query.explained = original.explained.map(Explained::after_retry);
        }
        self.last_query_id += 1;
        for chunk in &query.pending_tails {
            query_length(cx, cluster, *chunk, self.last_query_id, out);
        }
        self.length_queries.insert(self.last_query_id, query);
    }

    /// Sends the pending length queries to a chunkserver that has just registered.
    pub(super) fn query_lengths_on(
        &self,
        cx: &Context,
        cluster: &Cluster,
        server: ServerId,
        out: &mut Outbox,
    ) {
        for (query_id, query) in &self.length_queries {
            let of_server =
                query.pending_tails.iter().filter(|chunk| primary_of(cx, **chunk) == Some(server));
            of_server.for_each(|chunk| query_length(cx, cluster, *chunk, *query_id, out));
        }
    }

    /// Ignores a report that is late, or does not come from the primary.
    pub(super) fn on_length_report(
        &mut self,
        cx: &Context,
        server: ServerId,
        report: LengthReport,
        out: &mut Outbox,
    ) {
        let LengthReport { chunk, version, query_id, committed, idle_ms } = report;
        let Some(entry) = cx.catalog.chunk(chunk).filter(|entry| entry.version == version) else { return };
        let Some(open) = entry.open() else { return };
        if open.members.first().is_none_or(|primary| primary.server != server) {
            return;
        }
        let Some(committed) = committed.map(|committed| committed.min(open.capacity)) else {
            if query_id != FEED_QUERY_ID {
                reached!("growing.primary_knows_nothing");
                out.request_seal(chunk);
            }
            return;
        };
        if committed > self.committed(chunk) {
            self.growth.on_grown(cx, &entry);
        }
        let modified = UnixMs(cx.wall.at(cx.now).0.saturating_sub(idle_ms));
        let reported = self.reported.entry(chunk).or_insert(ReportedLength { committed, modified });
        reported.committed = reported.committed.max(committed);
        reported.modified = reported.modified.max(modified);
        self.newly_reported.insert(chunk);
        if let Some(query) = self.length_queries.get_mut(&query_id) {
            query.pending_tails.remove(&chunk);
            if query.pending_tails.is_empty() {
                self.finish_length_query(query_id, out);
            }
        }
    }

    /// Handles a tail that was sealed or removed. The catalog has its length from now on.
    pub(super) fn on_tail_sealed(&mut self, chunk: ChunkId, out: &mut Outbox) {
        self.reported.remove(&chunk);
        self.newly_reported.remove(&chunk);
        self.stop_waiting_for_tail(chunk, |_| true, out);
    }

    /// Stops the selected requests from waiting for this tail, and responds to those that wait for nothing
    /// else.
    fn stop_waiting_for_tail(
        &mut self,
        chunk: ChunkId,
        is_selected: fn(&LengthQuery) -> bool,
        out: &mut Outbox,
    ) {
        let mut ready = Vec::new();
        for (query_id, query) in &mut self.length_queries {
            if is_selected(query) && query.pending_tails.remove(&chunk) && query.pending_tails.is_empty() {
                ready.push(*query_id);
            }
        }
        for query_id in ready {
            self.finish_length_query(query_id, out);
        }
    }

    /// Fails the requests that need a tail's length when it cannot be determined. Listings still succeed,
    /// and [`partial_reply`] may replace the error.
    pub(super) fn fail_length_queries(&mut self, error: &MasterError, chunk: ChunkId, out: &mut Outbox) {
        let needs_length = |query: &LengthQuery| query.pending_tails.contains(&chunk) && !query.is_listing();
        for (_, query) in self.length_queries.extract_if(.., |_, query| needs_length(query)) {
            query.respond(Some(error.clone()), out);
        }
        self.stop_waiting_for_tail(chunk, |_| true, out);
    }

    fn finish_length_query(&mut self, query_id: u64, out: &mut Outbox) {
        let Some(query) = self.length_queries.remove(&query_id) else {
            return invariant_violated!(out, "length query {query_id} has ended twice");
        };
        invariant!(
            query.pending_tails.is_empty(),
            "a read is answered before the lengths of {:?} are known",
            query.pending_tails
        );
        query.respond(None, out);
    }

    /// Adds the known tail lengths to a response. A tail that was opened while others were being queried
    /// counts as empty, which it was at that time.
    pub(super) fn fill_lengths(&self, cx: &Context, result: &mut Result<MasterReply, MasterError>) {
        match result {
            Ok(MasterReply::Status(status)) => self.fill_status(cx, status),
            Ok(MasterReply::Entries { entries, .. }) => {
                entries.iter_mut().for_each(|status| self.fill_status(cx, status));
            }
            _ => {}
        }
    }

    /// Adds the known length of its tail to a file's status.
    pub(super) fn fill_status(&self, cx: &Context, status: &mut FileStatus) {
        if !status.growing {
            return;
        }
        let reported = cx.catalog.tail(status.id).and_then(|(chunk, ..)| self.reported.get(&chunk));
        status.crc = 0;
        if let Some(reported) = reported.filter(|reported| reported.committed > 0) {
            status.length += reported.committed;
            status.extents += 1;
            status.modified = status.modified.max(reported.modified);
        }
    }

    /// Adds the open tail to a file's read plan. `read_offset` is the offset from which the client reads.
    pub(super) fn fill_plan(&self, cx: &Context, cluster: &Cluster, plan: &mut FilePlan, read_offset: u64) {
        let Some(mut tail) = empty_tail(cx, plan.file) else { return };
        let chunk = tail.chunk.chunk;
        let file_offset = tail.file_offset;
        let length = self.committed(chunk);
        tail.length = length;
        tail.chunk.length = length;
        tail.replicas = cluster.open_chunk_places(cx, chunk);
        plan.length = file_offset + length;
        let reaches_tail = plan
            .extents
            .last()
            .map_or(read_offset >= file_offset, |last| last.file_offset + last.length == file_offset);
        if reaches_tail && length > 0 {
            plan.extents.push(tail.clone());
        }
        plan.tail = Some(tail);
    }

    /// The tails whose primaries have not reported a requested length in time.
    pub(super) fn tails_with_silent_primary(&self, cx: &Context, cluster: &Cluster) -> BTreeSet<ChunkId> {
        let timeout = ms(cx.config.heartbeat_ms);
        let is_silent = |since: Time, chunk: &ChunkId| {
            let peer = primary_of(cx, *chunk).and_then(|server| cluster.servers.peer(server));
            cx.now >= since + if peer.is_some() { timeout } else { timeout.min(DISCONNECTED_TIMEOUT) }
        };
        let pending = self
            .length_queries
            .values()
            .flat_map(|query| query.pending_tails.iter().map(|chunk| (query.arrived_at, *chunk)));
        pending.filter(|(since, chunk)| is_silent(*since, chunk)).map(|(_, chunk)| chunk).collect()
    }

    /// Seals the tails that the permissions of a file or directory govern. Their appenders then request a new
    /// tail, and are checked again.
    pub(super) fn on_permissions_changed(&mut self, cx: &Context, id: FileId, out: &mut Outbox) {
        match cx.catalog.tail(id) {
            Some((chunk, ..)) if cx.is_ready() => out.request_seal(chunk),
            _ => self.recheck_tails(cx),
        }
    }

    /// Makes the background step seal each open tail whose permissions may have changed since it was opened.
    pub(super) fn recheck_tails(&mut self, cx: &Context) {
        self.recheck_below = cx.catalog.next_chunk();
    }

    /// Makes the background step seal all open tails, because a principal was removed.
    pub(super) fn seal_all_tails(&mut self, cx: &Context) {
        self.seal_below = cx.catalog.next_chunk();
    }

    /// Runs one bounded step of the scan that seals or polls open tails.
    pub(super) fn scan_tails(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        let budget = cx.config.step_budget as usize;
        // During the grace period an absent server may still arrive. A slow server is present, so that case
        // need not wait.
        let grace_is_over = cx.grace_is_over();
        let tails: Vec<(FileId, ChunkId)> = cx.catalog.tails_after(self.scan_cursor).take(budget).collect();
        self.scan_cursor = tails.last().filter(|_| tails.len() == budget).map(|(file, _)| *file);
        for (file, chunk) in tails {
            let must_seal = cx.catalog.is_discarded(file)
                || cx.catalog.has_abandoned_tail(file)
                || has_lost_replica(cx, cluster, chunk)
                || cluster.could_widen(cx, chunk)
                || cluster.must_leave_memory(cx, file, chunk)
                || chunk < self.seal_below
                || chunk < self.recheck_below && cx.catalog.may_be_restricted(file);
            if grace_is_over && must_seal
                || chunk < self.slow_below && is_slowed_by_a_server(cx, cluster, chunk)
            {
                out.request_seal(chunk);
            } else if grace_is_over && chunk < self.poll_below {
                // The client that requested the tail may never have opened it. Only this query reveals that
                // the primary does not know the chunk.
                query_length(cx, cluster, chunk, POLL_QUERY_ID, out);
            } else if self.growth.must_poll(cx, file) {
                query_length(cx, cluster, chunk, FEED_QUERY_ID, out);
            }
        }
        self.uploads.seal_impaired_chunks(cx, cluster, out);
        let reported = core::mem::take(&mut self.newly_reported);
        for chunk in cx.catalog.tails_over_quota(&reported, |chunk| self.committed(chunk)) {
            // The appenders then request a new tail, which a full quota denies.
            out.request_seal(chunk);
        }
        if self.scan_cursor.is_none() {
            self.growth.on_scan_ended(cx, out);
            self.poll_below = ChunkId::MIN;
            if cx.now >= self.next_poll_round {
                self.next_poll_round = cx.now + ms(cx.config.dead_after_ms);
                self.poll_below = self.next_poll_below;
                self.next_poll_below = cx.catalog.next_chunk();
            }
        }
    }
}

fn primary_of(cx: &Context, chunk: ChunkId) -> Option<ServerId> {
    let open = cx.catalog.open_chunk(chunk)?;
    open.members.first().map(|member| member.server)
}

fn query_length(cx: &Context, cluster: &Cluster, chunk: ChunkId, query_id: u64, out: &mut Outbox) {
    let Some(entry) = cx.catalog.chunk(chunk) else {
        return invariant_violated!(out, "the tail {chunk} is not in the catalog");
    };
    if let Some(peer) = primary_of(cx, chunk).and_then(|server| cluster.servers.peer(server)) {
        out.send(peer, ToServer::Measure { chunk, version: entry.version, question: query_id });
    }
}

/// Returns the open tails whose lengths `reply` contains.
pub(super) fn tails_in(cx: &Context, body: &ReadRequest, reply: &MasterReply) -> BTreeSet<ChunkId> {
    let tail = |file: FileId| cx.catalog.tail(file).map(|(chunk, ..)| chunk);
    match reply {
        // The reader already knows the file's length and has not reached the tail.
        MasterReply::Located(plan) if is_sealed_at(cx, body, plan.file) => BTreeSet::new(),
        MasterReply::Status(status) => tail(status.id).into_iter().collect(),
        MasterReply::Entries { entries, .. } => entries.iter().filter_map(|entry| tail(entry.id)).collect(),
        MasterReply::LocatedEntries(page) => {
            page.entries.iter().filter_map(|entry| tail(entry.status.id)).collect()
        }
        MasterReply::Located(plan) => tail(plan.file).into_iter().collect(),
        MasterReply::Usage(_) => match body {
            ReadRequest::Usage { path } => cx.catalog.tails_at(path).into_iter().collect(),
            _ => BTreeSet::new(),
        },
        _ => BTreeSet::new(),
    }
}

/// Returns whether `body` requests bytes of an already opened file that lie before its tail.
fn is_sealed_at(cx: &Context, body: &ReadRequest, file: FileId) -> bool {
    let start = cx.catalog.tail(file).map(|(.., start)| start);
    matches!(body, ReadRequest::LocateFile { offset, .. } | ReadRequest::ListExtents { offset, .. }
        if start.is_some_and(|start| *offset < start))
}

/// Returns the part of a reply that holds although the length of a tail is unknown, if there is one.
pub(super) fn partial_reply(cx: &Context, reply: MasterReply) -> Option<MasterReply> {
    match reply {
        MasterReply::Usage(usage) => Some(MasterReply::Usage(Usage { incomplete: true, ..usage })),
        reply => restrict_to_sealed(cx, reply),
    }
}

/// Returns a file's open tail as an extent without bytes or replicas.
fn empty_tail(cx: &Context, file: FileId) -> Option<ExtentPlan> {
    let (chunk, version, file_offset) = cx.catalog.tail(file)?;
    Some(ExtentPlan {
        index: cx.catalog.extents_of(file),
        file_offset,
        chunk_offset: 0,
        length: 0,
        chunk: SealedChunk { chunk, version, length: 0, crc: 0 },
        replicas: Vec::new(),
        group: None,
        corrupt: 0,
        is_hole: false,
        decode: None,
    })
}

/// Restricts a read plan to the sealed part of a file whose length is unknown. The plan reports the maximum
/// possible length, and an empty tail ([`FilePlan::is_length_unknown`]). A reader that reaches the tail
/// therefore gets an error that explains why, or, if the length is known by then, learns that its plan was
/// incomplete.
pub(super) fn restrict_to_sealed(cx: &Context, reply: MasterReply) -> Option<MasterReply> {
    let MasterReply::Located(mut plan) = reply else { return None };
    let (chunk, _, start) = cx.catalog.tail(plan.file)?;
    plan.extents.retain(|extent| extent.file_offset < start);
    plan.length = start + cx.catalog.chunk(chunk)?.open()?.capacity;
    plan.tail = empty_tail(cx, plan.file);
    (!plan.extents.is_empty()).then_some(MasterReply::Located(plan))
}

/// Returns whether a slow server holds up this open chunk: it is the primary or precedes a fast server in
/// the pipeline, or there are enough fast servers to replace it, so that the quorum need not always be the
/// same replicas.
fn is_slowed_by_a_server(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(open) = cx.catalog.open_chunk(chunk) else { return false };
    let slow: Vec<bool> = open.members.iter().map(|member| cluster.servers.is_slow(member.server)).collect();
    let mut fast_servers = cluster.servers.usable().filter(|(_, server)| !server.is_slow());
    slow.first() == Some(&true)
        || slow.windows(2).any(|pair| pair == [true, false])
        || slow.contains(&true) && fast_servers.nth(slow.len() - 1).is_some()
}

/// Returns whether a replica of an open chunk is lost, or its server has restarted or is draining. Without
/// writes, nothing else would detect this.
fn has_lost_replica(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(open) = cx.catalog.open_chunk(chunk) else { return false };
    open.members.iter().any(|member| {
        cluster.open_replica(cx, chunk, open, member) != OpenReplica::Intact
            || cluster.servers.by_id(member.server).is_some_and(|server| server.process != member.process)
            || !cluster.remains_in_cluster(member.server)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modification_time_applies_only_to_the_reported_length() {
        let mut tails = OpenTails::default();
        let chunk = ChunkId(5);
        let modified = UnixMs(7);
        tails.reported.insert(chunk, ReportedLength { committed: 100, modified });
        assert_eq!([100, 150].map(|length| tails.modified(chunk, length)), [Some(modified), None]);
    }
}
