//! How long files are that grow. Only the primary of a file's tail knows, so every answer that tells a length asks it first.
//!
//! A primary that does not answer may go on committing for as long as its lease runs, so its word can't be done without: the tail is sealed,
//! after which the log knows the length. If too many servers are lost for that, nobody knows it, and who must know it is told so: an
//! answer that is too short would pass for the whole. Lists go on, with the last word, and what was sealed can be read.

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

/// A primary whose connection is gone is waited for no longer: it may be on its way back, or to the master that leads now.
const AWAY: Span = Span::from_ms(1_000);

/// What a primary told last of a tail.
#[derive(Clone, Copy, Debug, Hash)]
struct Known {
    committed: u64,
    modified: UnixMs,
}

/// A question of a client that waits for primaries.
#[derive(Clone, Debug, Hash)]
struct Question {
    from: Peer,
    asked: (ClientId, RequestId),
    identity: Identity,
    body: MasterRequest,
    since: Time,
    awaits: BTreeSet<ChunkId>,
}

/// All that is known and asked.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Growing {
    known: BTreeMap<ChunkId, Known>,
    questions: BTreeMap<u64, Question>,
    last: u64,
    /// Where the next look at tails begins.
    cursor: FileId,
    /// When the next look begins that asks all primaries, and what chunks this one asks for: they are older than the last.
    next_round: Time,
    asks_below: ChunkId,
    next_below: ChunkId,
    /// Tails before this chunk are sealed with the next round: somebody who appends may have lost the right to.
    seals_below: ChunkId,
    /// Tails before this chunk are sealed with the next round if the permissions on their path may have changed.
    rechecks_below: ChunkId,
    /// Tails before this chunk go on without a server that was found to be slow since.
    slow_below: ChunkId,
}

impl Growing {
    /// Entries of its tables.
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("lengths of tails", self.known.len()), ("questions for lengths", self.questions.len())]
    }

    /// When a tail of this length was last written to, if its primary has told since.
    pub(in crate::master) fn modified(&self, chunk: ChunkId, length: u64) -> Option<UnixMs> {
        self.known.get(&chunk).filter(|known| known.committed == length).map(|known| known.modified)
    }

    /// A server is slow: tails before `next` are not to go through it.
    pub(in crate::master) fn leave_slow(&mut self, next: ChunkId) {
        self.slow_below = next;
    }

    /// Everyone who waits for a length.
    pub(in crate::master) fn askers(&self) -> impl Iterator<Item = Peer> {
        self.questions.values().map(|question| question.from.clone())
    }

    /// Whoever asked is gone.
    pub(in crate::master) fn on_peer_lost(&mut self, peer: &Peer) {
        self.questions.retain(|_, question| question.from != *peer);
    }
}

impl Master {
    /// Answers a read, after asking for the lengths that it tells.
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
        // Asked again, it has waited since it came first.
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

    /// A chunkserver has registered: questions that came before it did may wait for it.
    pub(in crate::master) fn ask_lengths_of(&self, server: ServerId, fx: &mut Fx) {
        for (number, question) in &self.chunks.growing.questions {
            let of_server = question.awaits.iter().filter(|chunk| self.primary_of(**chunk) == Some(server));
            of_server.for_each(|chunk| self.ask_length(*chunk, *number, fx));
        }
    }

    /// The open tails whose lengths a reply tells.
    pub(in crate::master) fn tails_in(&self, body: &MasterRequest, reply: &MasterReply) -> BTreeSet<ChunkId> {
        let tail = |file: FileId| self.catalog.tail(file).map(|(chunk, ..)| chunk);
        match reply {
            // Whoever reads the file knows how far, and is still below the tail.
            MasterReply::Located(plan) if self.is_sealed_at(body, plan.file) => BTreeSet::new(),
            MasterReply::Status(status) => tail(status.id).into_iter().collect(),
            MasterReply::Entries { entries, .. } => {
                entries.iter().filter_map(|entry| tail(entry.id)).collect()
            }
            MasterReply::Located(plan) => tail(plan.file).into_iter().collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Whether somebody who has opened a file asks for bytes below its tail.
    fn is_sealed_at(&self, body: &MasterRequest, file: FileId) -> bool {
        let start = self.catalog.tail(file).map(|(.., start)| start);
        matches!(body, MasterRequest::LocateFile { offset, .. } if start.is_some_and(|start| *offset < start))
    }

    /// [`crate::message::FromServer::Measured`].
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

    /// A tail has its final length, or is gone: the log tells the rest.
    pub(in crate::master) fn on_tail_sealed(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        self.chunks.growing.known.remove(&chunk);
        self.let_go(now, chunk, fx);
    }

    /// Questions that waited for this tail wait for it no longer.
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

    /// Nobody can tell a tail's length now.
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

    /// Where a file's sealed bytes are whose end nobody knows. Its length is the most that it can have: whoever reads so far is told why he
    /// can't, or, if the end is known by then, that he does not have all.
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

    /// Puts in what is known of tails. One that was opened while others were measured counts with what it had then: nothing.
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

    /// Puts the tail into the plan of a file that grows, for somebody who wants the bytes from `wanted` on.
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

    /// Who has an open chunk, its primary first.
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

    /// Has tails sealed whose lengths somebody waits for in vain. Also where a master has just begun to lead, and absence means nothing
    /// yet: nobody loses anything by a seal.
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

    /// Has the background step seal each open tail whose permissions may have changed since it was opened.
    pub(in crate::master) fn recheck_tails(&mut self) {
        self.chunks.growing.rechecks_below = self.catalog.next_chunk();
    }

    /// The same of all files, some at a time: somebody is no member any more.
    pub(in crate::master) fn seal_all_tails(&mut self) {
        self.chunks.growing.seals_below = self.catalog.next_chunk();
    }

    /// Looks after tails: one bounded step.
    pub(in crate::master) fn step_growing(&mut self, now: Time, fx: &mut Fx) {
        let budget = self.config.step_budget as usize;
        // Before, who is absent may be on its way. Who is slow is there.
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
                // Whoever asked for the tail may never have opened it: then its primary knows nothing of it, and nobody else would tell.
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

    /// Whether a slow server is felt: all that is appended goes through it before it is at a quick one, or there would be others enough, so that the
    /// quorum is not always the same ones.
    fn is_held_up(&self, chunk: ChunkId) -> bool {
        let Some(open) = self.catalog.open_chunk(chunk) else { return false };
        let slow: Vec<bool> = open.members.iter().map(|member| self.servers.is_slow(member.server)).collect();
        let quick = self.servers.iter().filter(|(_, server)| server.is_usable() && !server.is_slow()).count();
        slow.first() == Some(&true)
            || slow.windows(2).any(|pair| pair == [true, false])
            || slow.contains(&true) && quick >= slow.len()
    }

    /// Whether a tail is in memory alone though its file is to last: its class was changed, or the cluster has got disks.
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

    /// Whether a member of an open chunk is dead, was started anew, has another disk, or is to go: nobody else notices if nobody writes.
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
