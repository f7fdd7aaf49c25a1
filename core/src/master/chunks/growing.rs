//! Tracks the lengths of files that have an open tail. Only the tail's primary knows the committed length, so
//! the master queries it before every response that contains the length.
//!
//! A silent primary may keep committing until its lease expires, so its last report is not enough. The master
//! then seals the tail, which records the length in the log. If too many servers are lost to seal it,
//! requests that need the length fail, because a length that is too short would pass for the whole file.
//! Listings still succeed with the last known length, and the sealed part stays readable.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ChunkId, ChunkVersion, ClientId, FileId, Peer, RequestId, ServerId};
use crate::master::Master;
use crate::master::machine::Fx;
use crate::message::{
    ExtentPlan, FilePlan, FileStatus, Identity, MasterReply, MasterRequest, Medium, Member, ReplicaPlace,
    SealedChunk, StorageClass, ToServer,
};
use crate::reached;
use crate::time::{Span, Time, UnixMs};

/// How long to wait for a disconnected primary, which may be reconnecting or switching to the new leader.
const AWAY: Span = Span::from_ms(1_000);

/// The primary's latest report about a tail.
#[derive(Clone, Copy, Debug, Hash)]
struct Known {
    committed: u64,
    modified: UnixMs,
}

/// A client request that is waiting for primaries to report lengths.
#[derive(Clone, Debug, Hash)]
struct Question {
    from: Peer,
    asked: (ClientId, RequestId),
    identity: Identity,
    body: MasterRequest,
    since: Time,
    awaits: BTreeSet<ChunkId>,
}

/// The known tail lengths, the waiting requests, and the state of the background scan over tails.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Growing {
    known: BTreeMap<ChunkId, Known>,
    questions: BTreeMap<u64, Question>,
    last: u64,
    /// The cursor of the scan over tails.
    cursor: FileId,
    /// When the next round of polling primaries starts. It polls the tails below `asks_below`, which were
    /// opened before the previous round started.
    next_round: Time,
    asks_below: ChunkId,
    next_below: ChunkId,
    /// Tails below this chunk id are sealed in the next scan, because an appender may have lost its access.
    seals_below: ChunkId,
    /// Tails below this chunk id are sealed in the next scan if the permissions on their path may have
    /// changed.
    rechecks_below: ChunkId,
    /// Tails below this chunk id are sealed if they are held up by a server that was found to be slow after
    /// they were opened.
    slow_below: ChunkId,
}

impl Growing {
    /// Returns the sizes of its tables.
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("lengths of tails", self.known.len()), ("requests waiting for tail lengths", self.questions.len())]
    }

    /// Returns the time of the last write to a tail, if the primary has reported exactly this length.
    pub(in crate::master) fn modified(&self, chunk: ChunkId, length: u64) -> Option<UnixMs> {
        self.known.get(&chunk).filter(|known| known.committed == length).map(|known| known.modified)
    }

    /// Notes that a server has become slow, so that tails below `next` stop using it.
    pub(in crate::master) fn leave_slow(&mut self, next: ChunkId) {
        self.slow_below = next;
    }

    /// Returns the peers that are waiting for a length.
    pub(in crate::master) fn askers(&self) -> impl Iterator<Item = Peer> {
        self.questions.values().map(|question| question.from.clone())
    }

    /// Discards the requests of a disconnected peer.
    pub(in crate::master) fn on_peer_lost(&mut self, peer: &Peer) {
        self.questions.retain(|_, question| question.from != *peer);
    }
}

impl Master {
    /// Responds to a read, after querying the primaries of all open tails whose lengths the response
    /// contains.
    pub(in crate::master) fn answer_read(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: MasterRequest,
        fx: &mut Fx,
    ) {
        let grows = self.catalog.tails_after(FileId(0)).next().is_some();
        let kept = if grows { Some(body.clone()) } else { None };
        let mut result = self.on_read(now, identity, body);
        let Some(body) = kept else { return self.reply(from, asked.1, result, fx) };
        let tails = result.as_ref().map_or_else(|_| BTreeSet::new(), |reply| self.tails_in(&body, reply));
        if tails.is_empty() {
            self.fill_lengths(&mut result);
            return self.reply(from, asked.1, result, fx);
        }
        // A retry keeps the arrival time of the original request.
        let first = self.chunks.growing.questions.iter().find(|(_, question)| question.asked == asked);
        let (old, since) = first.map_or((0, now), |(number, question)| (*number, question.since));
        self.chunks.growing.questions.remove(&old);
        self.chunks.growing.last += 1;
        let number = self.chunks.growing.last;
        for chunk in &tails {
            self.ask_length(*chunk, number, fx);
        }
        let question = Question { from, asked, identity: identity.clone(), body, since, awaits: tails };
        self.chunks.growing.questions.insert(number, question);
    }

    fn primary_of(&self, chunk: ChunkId) -> Option<ServerId> {
        let open = self.catalog.open_chunk(chunk)?;
        open.members.first().map(|member| member.server)
    }

    fn ask_length(&self, chunk: ChunkId, question: u64, fx: &mut Fx) {
        let Some(entry) = self.catalog.chunk(chunk) else { return };
        if let Some(peer) = self.primary_of(chunk).and_then(|server| self.servers.peer(server)) {
            fx.send(peer, ToServer::Measure { chunk, version: entry.version, question });
        }
    }

    /// Sends the pending length queries to a chunkserver that has just registered.
    pub(in crate::master) fn ask_lengths_of(&self, server: ServerId, fx: &mut Fx) {
        for (number, question) in &self.chunks.growing.questions {
            let of_server = question.awaits.iter().filter(|chunk| self.primary_of(**chunk) == Some(server));
            of_server.for_each(|chunk| self.ask_length(*chunk, *number, fx));
        }
    }

    /// Returns the open tails whose lengths `reply` contains.
    pub(in crate::master) fn tails_in(&self, body: &MasterRequest, reply: &MasterReply) -> BTreeSet<ChunkId> {
        let tail = |file: FileId| self.catalog.tail(file).map(|(chunk, ..)| chunk);
        match reply {
            // The reader already knows the file's length and has not reached the tail.
            MasterReply::Located(plan) if self.is_sealed_at(body, plan.file) => BTreeSet::new(),
            MasterReply::Status(status) => tail(status.id).into_iter().collect(),
            MasterReply::Entries { entries, .. } => {
                entries.iter().filter_map(|entry| tail(entry.id)).collect()
            }
            MasterReply::Located(plan) => tail(plan.file).into_iter().collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns whether `body` requests bytes of an already opened file that lie before its tail.
    fn is_sealed_at(&self, body: &MasterRequest, file: FileId) -> bool {
        let start = self.catalog.tail(file).map(|(.., start)| start);
        matches!(body, MasterRequest::LocateFile { offset, .. } if start.is_some_and(|start| *offset < start))
    }

    /// Handles [`crate::message::FromServer::Measured`].
    pub(in crate::master) fn on_measured(
        &mut self,
        now: Time,
        server: ServerId,
        (chunk, version): (ChunkId, ChunkVersion),
        question: u64,
        committed: Option<u64>,
        idle_ms: u64,
        fx: &mut Fx,
    ) {
        let Some(entry) = self.catalog.chunk(chunk).filter(|entry| entry.version == version) else { return };
        let Some(open) = entry.open() else { return };
        if open.members.first().is_none_or(|primary| primary.server != server) {
            return;
        }
        let Some(committed) = committed.map(|committed| committed.min(open.capacity)) else {
            reached!("growing.primary_knows_nothing");
            return self.want_seal(now, chunk, fx);
        };
        let modified = UnixMs(self.wall.at(now).0.saturating_sub(idle_ms));
        let known = self.chunks.growing.known.entry(chunk).or_insert(Known { committed, modified });
        known.committed = known.committed.max(committed);
        known.modified = known.modified.max(modified);
        if let Some(asked) = self.chunks.growing.questions.get_mut(&question) {
            asked.awaits.remove(&chunk);
            if asked.awaits.is_empty() {
                self.answer_question(now, question, fx);
            }
        }
    }

    /// Handles a tail that was sealed or removed. The catalog has its length from now on.
    pub(in crate::master) fn on_tail_sealed(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        self.chunks.growing.known.remove(&chunk);
        self.let_go(now, chunk, fx);
    }

    /// Stops waiting for this tail, and responds to the requests that wait for nothing else.
    fn let_go(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let mut ready = Vec::new();
        for (number, question) in &mut self.chunks.growing.questions {
            if question.awaits.remove(&chunk) && question.awaits.is_empty() {
                ready.push(*number);
            }
        }
        for number in ready {
            self.answer_question(now, number, fx);
        }
    }

    /// Fails the requests that need a tail's length when it cannot be determined. Listings and reads of the
    /// sealed part still succeed.
    fn tell_lost(&mut self, now: Time, error: &MasterError, chunk: ChunkId, fx: &mut Fx) {
        let lists = |body: &MasterRequest| matches!(body, MasterRequest::List { .. });
        let asks = |question: &Question| question.awaits.contains(&chunk) && !lists(&question.body);
        let hopeless = self.chunks.growing.questions.extract_if(.., |_, question| asks(question));
        for (_, question) in hopeless.collect::<Vec<_>>() {
            let result = self.on_read(now, &question.identity, question.body);
            let result = result.and_then(|reply| self.without_end(reply).ok_or_else(|| error.clone()));
            self.reply(question.from, question.asked.1, result, fx);
        }
        self.let_go(now, chunk, fx);
    }

    /// Restricts a read plan to the sealed part of a file whose length is unknown. The plan reports the
    /// maximum possible length. A reader that reaches the tail therefore gets an error that explains why, or,
    /// if the length is known by then, learns that its plan was incomplete.
    pub(in crate::master) fn without_end(&self, reply: MasterReply) -> Option<MasterReply> {
        let MasterReply::Located(mut plan) = reply else { return None };
        let (chunk, _, start) = self.catalog.tail(plan.file)?;
        plan.extents.retain(|extent| extent.file_offset < start);
        plan.length = start + self.catalog.chunk(chunk)?.open()?.capacity;
        plan.tail = None;
        (!plan.extents.is_empty()).then_some(MasterReply::Located(plan))
    }

    fn answer_question(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(question) = self.chunks.growing.questions.remove(&number) else { return };
        let mut result = self.on_read(now, &question.identity, question.body);
        self.fill_lengths(&mut result);
        self.reply(question.from, question.asked.1, result, fx);
    }

    /// Adds the known tail lengths to a response. A tail that was opened while others were being queried
    /// counts as empty, which it was at that time.
    pub(in crate::master) fn fill_lengths(&self, result: &mut Result<MasterReply, MasterError>) {
        match result {
            Ok(MasterReply::Status(status)) => self.fill_status(status),
            Ok(MasterReply::Entries { entries, .. }) => {
                entries.iter_mut().for_each(|status| self.fill_status(status));
            }
            _ => {}
        }
    }

    fn fill_status(&self, status: &mut FileStatus) {
        if !status.growing {
            return;
        }
        let known =
            self.catalog.tail(status.id).and_then(|(chunk, ..)| self.chunks.growing.known.get(&chunk));
        status.crc = 0;
        if let Some(known) = known.filter(|known| known.committed > 0) {
            status.length += known.committed;
            status.extents += 1;
            status.modified = status.modified.max(known.modified);
        }
    }

    /// Adds the open tail to a file's read plan. `wanted` is the offset from which the client reads.
    pub(in crate::master) fn fill_plan(&self, plan: &mut FilePlan, wanted: u64) {
        let Some((chunk, version, file_offset)) = self.catalog.tail(plan.file) else { return };
        let length = self.chunks.growing.known.get(&chunk).map_or(0, |known| known.committed);
        let tail = ExtentPlan {
            index: self.catalog.extents_of(plan.file),
            file_offset,
            chunk_offset: 0,
            length,
            chunk: SealedChunk { chunk, version, length, crc: 0 },
            replicas: self.members_of(chunk),
            group: None,
            corrupt: 0,
            decode: None,
        };
        plan.length = file_offset + length;
        let reaches = plan
            .extents
            .last()
            .map_or(wanted >= file_offset, |last| last.file_offset + last.length == file_offset);
        if reaches && length > 0 {
            plan.extents.push(tail.clone());
        }
        plan.tail = Some(tail);
    }

    /// Returns the live servers of an open chunk, primary first.
    pub(in crate::master) fn members_of(&self, chunk: ChunkId) -> Vec<ReplicaPlace> {
        let open = self.catalog.open_chunk(chunk);
        let place = |member: &Member| {
            let server = member.server;
            let known = self.servers.by_id(server).filter(|known| known.live)?;
            let (address, rack) = (known.address.clone(), known.rack.clone());
            let medium = known.medium_of(member.volume);
            Some(ReplicaPlace { server, address, rack, token: None, slow: known.is_slow(), medium })
        };
        open.into_iter().flat_map(|open| &open.members).filter_map(place).collect()
    }

    /// Seals the tails whose primaries have not answered a length query in time. This also runs on a new
    /// leader, where absence means nothing yet, because sealing loses no data.
    pub(in crate::master) fn step_questions(&mut self, now: Time, fx: &mut Fx) {
        let patience = ms(self.config.heartbeat_ms);
        let is_silent = |since: Time, chunk: &ChunkId| {
            let peer = self.primary_of(*chunk).and_then(|server| self.servers.peer(server));
            now >= since + if peer.is_some() { patience } else { patience.min(AWAY) }
        };
        let asked = self
            .chunks
            .growing
            .questions
            .values()
            .flat_map(|q| q.awaits.iter().map(|chunk| (q.since, *chunk)));
        let silent: BTreeSet<ChunkId> =
            asked.filter(|(since, chunk)| is_silent(*since, chunk)).map(|(_, chunk)| chunk).collect();
        for chunk in silent {
            reached!("growing.primary_silent");
            self.want_seal(now, chunk, fx);
            if let Some((needed, answered)) = self.is_stuck(now, chunk) {
                reached!("growing.length_unknown");
                self.tell_lost(now, &MasterError::QuorumLost { chunk, needed, answered }, chunk, fx);
            }
        }
    }

    /// Seals the tails that the permissions of a file or directory govern. Their appenders then request a new tail, and are checked again.
    pub(in crate::master) fn on_permissions_changed(&mut self, now: Time, id: FileId, fx: &mut Fx) {
        match self.catalog.tail(id).filter(|_| self.is_ready()) {
            Some((chunk, ..)) => self.want_seal(now, chunk, fx),
            None => self.recheck_tails(),
        }
    }

    /// Makes the background step seal each open tail whose permissions may have changed since it was opened.
    pub(in crate::master) fn recheck_tails(&mut self) {
        self.chunks.growing.rechecks_below = self.catalog.next_chunk();
    }

    /// Makes the background step seal all open tails, because a principal was removed.
    pub(in crate::master) fn seal_all_tails(&mut self) {
        self.chunks.growing.seals_below = self.catalog.next_chunk();
    }

    /// Runs one bounded step of the scan that seals or polls open tails.
    pub(in crate::master) fn step_growing(&mut self, now: Time, fx: &mut Fx) {
        let budget = self.config.step_budget as usize;
        // During the grace period an absent server may still arrive. A slow server is present, so that case
        // need not wait.
        let have_come = self.grace_is_over(now);
        let tails: Vec<(FileId, ChunkId)> =
            self.catalog.tails_after(self.chunks.growing.cursor).take(budget).collect();
        self.chunks.growing.cursor = if tails.len() < budget { FileId(0) } else { tails[tails.len() - 1].0 };
        for (file, chunk) in tails {
            let is_over = self.catalog.is_discarded(file)
                || self.misses_member(chunk)
                || self.must_leave_memory(file, chunk)
                || chunk < self.chunks.growing.seals_below
                || chunk < self.chunks.growing.rechecks_below && self.catalog.may_be_restricted(file);
            if have_come && is_over || chunk < self.chunks.growing.slow_below && self.is_held_up(chunk) {
                self.want_seal(now, chunk, fx);
            } else if have_come && chunk < self.chunks.growing.asks_below {
                // The client that requested the tail may never have opened it. Only this query reveals that
                // the primary does not know the chunk.
                self.ask_length(chunk, 0, fx);
            }
        }
        if self.chunks.growing.cursor == FileId(0) {
            self.chunks.growing.asks_below = ChunkId(0);
            if now >= self.chunks.growing.next_round {
                self.chunks.growing.next_round = now + ms(self.config.dead_after_ms);
                self.chunks.growing.asks_below = self.chunks.growing.next_below;
                self.chunks.growing.next_below = self.catalog.next_chunk();
            }
        }
    }

    /// Returns whether a slow server holds up this tail: it is the primary or precedes a fast server in the
    /// pipeline, or there are enough fast servers to replace it, so that the quorum need not always be the
    /// same replicas.
    fn is_held_up(&self, chunk: ChunkId) -> bool {
        let Some(open) = self.catalog.open_chunk(chunk) else { return false };
        let slow: Vec<bool> = open.members.iter().map(|member| self.servers.is_slow(member.server)).collect();
        let quick = self.servers.iter().filter(|(_, server)| server.is_usable() && !server.is_slow()).count();
        slow.first() == Some(&true)
            || slow.windows(2).any(|pair| pair == [true, false])
            || slow.contains(&true) && quick >= slow.len()
    }

    /// Returns whether a tail is in memory or of class `scratch` although its file must be durable. This
    /// happens if the file's class changed or the cluster gained disks.
    pub(in crate::master) fn must_leave_memory(&self, file: FileId, chunk: ChunkId) -> bool {
        let Some(open) = self.catalog.open_chunk(chunk) else { return false };
        let is_in_memory = |member: &Member| {
            let server = self.servers.by_id(member.server);
            server.and_then(|server| server.medium_of(member.volume)) == Some(Medium::Ram)
        };
        let is_scratch =
            || self.catalog.chunk(chunk).is_some_and(|entry| entry.class == StorageClass::Scratch);
        let lasts = self.chunks.locations.memory_must_do() || !open.members.iter().any(is_in_memory);
        (!lasts || is_scratch()) && self.catalog.class_of(file) != StorageClass::Scratch
    }

    /// Returns whether a server of an open chunk is dead, has restarted, has lost the volume, or is draining.
    /// Without writes, nothing else would detect this.
    fn misses_member(&self, chunk: ChunkId) -> bool {
        let Some(open) = self.catalog.open_chunk(chunk) else { return false };
        open.members.iter().any(|member| {
            let Some(server) = self.servers.by_id(member.server) else { return true };
            let stands = server.process == member.process && server.stands(member, open.durability);
            !server.live || !stands || !self.stays(member.server)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_that_of_the_length_with_which_it_was_told() {
        let (mut growing, chunk, modified) = (Growing::default(), ChunkId(5), UnixMs(7));
        growing.known.insert(chunk, Known { committed: 100, modified });
        assert_eq!([100, 150].map(|length| growing.modified(chunk, length)), [Some(modified), None]);
    }
}
