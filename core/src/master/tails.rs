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
use crate::master::cluster::Cluster;
use crate::master::context::Context;
use crate::master::context::outbox::{ComponentEvent, Outbox, Parked};
use crate::message::{
    ExtentPlan, FilePlan, FileStatus, Identity, MasterReply, MasterRequest, SealedChunk, ToServer,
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
pub(in crate::master) struct OpenTails {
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

impl Question {
    fn into_request(self) -> Parked {
        (self.from, self.asked, self.identity, self.body)
    }
}

impl OpenTails {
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

    /// Requests the lengths of `open` tails from their primaries, and parks the read until they are known.
    pub(super) fn await_lengths(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        (from, asked, identity, body): Parked,
        open: BTreeSet<ChunkId>,
        out: &mut Outbox,
    ) {
        // Asked again, it has waited since it came first.
        let first = self.questions.iter().find(|(_, question)| question.asked == asked);
        let (old, since) = first.map_or((0, cx.now), |(number, question)| (*number, question.since));
        self.questions.remove(&old);
        self.last += 1;
        let number = self.last;
        for chunk in &open {
            ask_length(cx, cluster, *chunk, number, out);
        }
        let question = Question { from, asked, identity, body, since, awaits: open };
        self.questions.insert(number, question);
    }

    /// A chunkserver has registered: questions that came before it did may wait for it.
    pub(super) fn ask_lengths_of(&self, cx: &Context, cluster: &Cluster, server: ServerId, out: &mut Outbox) {
        for (number, question) in &self.questions {
            let of_server = question.awaits.iter().filter(|chunk| primary_of(cx, **chunk) == Some(server));
            of_server.for_each(|chunk| ask_length(cx, cluster, *chunk, *number, out));
        }
    }

    /// [`crate::message::FromServer::Measured`].
    pub(super) fn on_measured(
        &mut self,
        cx: &Context,
        server: ServerId,
        (chunk, version): (ChunkId, ChunkVersion),
        question: u64,
        committed: Option<u64>,
        idle_ms: u64,
        out: &mut Outbox,
    ) {
        let Some(entry) = cx.catalog.chunk(chunk).filter(|entry| entry.version == version) else { return };
        let Some(open) = entry.open() else { return };
        if open.members.first().is_none_or(|primary| primary.server != server) {
            return;
        }
        let Some(committed) = committed.map(|committed| committed.min(open.capacity)) else {
            reached!("growing.primary_knows_nothing");
            return out.want_seal(chunk);
        };
        let modified = UnixMs(cx.wall.at(cx.now).0.saturating_sub(idle_ms));
        let known = self.known.entry(chunk).or_insert(Known { committed, modified });
        known.committed = known.committed.max(committed);
        known.modified = known.modified.max(modified);
        if let Some(asked) = self.questions.get_mut(&question) {
            asked.awaits.remove(&chunk);
            if asked.awaits.is_empty() {
                self.answer_question(question, out);
            }
        }
    }

    /// A tail has its final length, or is gone: the log tells the rest.
    pub(super) fn on_tail_sealed(&mut self, chunk: ChunkId, out: &mut Outbox) {
        self.known.remove(&chunk);
        self.let_go(chunk, out);
    }

    /// Questions that waited for this tail wait for it no longer.
    fn let_go(&mut self, chunk: ChunkId, out: &mut Outbox) {
        let mut ready = Vec::new();
        for (number, question) in &mut self.questions {
            if question.awaits.remove(&chunk) && question.awaits.is_empty() {
                ready.push(*number);
            }
        }
        for number in ready {
            self.answer_question(number, out);
        }
    }

    /// Nobody can tell a tail's length now.
    pub(super) fn tell_lost(&mut self, error: &MasterError, chunk: ChunkId, out: &mut Outbox) {
        let lists = |body: &MasterRequest| matches!(body, MasterRequest::List { .. });
        let asks = |question: &Question| question.awaits.contains(&chunk) && !lists(&question.body);
        let hopeless = self.questions.extract_if(.., |_, question| asks(question));
        for (_, question) in hopeless.collect::<Vec<_>>() {
            out.push(ComponentEvent::AnswerRead(question.into_request(), Some(error.clone())));
        }
        self.let_go(chunk, out);
    }

    fn answer_question(&mut self, number: u64, out: &mut Outbox) {
        let Some(question) = self.questions.remove(&number) else { return };
        out.push(ComponentEvent::AnswerRead(question.into_request(), None));
    }

    /// Puts in what is known of tails. One that was opened while others were measured counts with what it had then: nothing.
    pub(super) fn fill_lengths(&self, cx: &Context, result: &mut Result<MasterReply, MasterError>) {
        match result {
            Ok(MasterReply::Status(status)) => self.fill_status(cx, status),
            Ok(MasterReply::Entries { entries, .. }) => {
                entries.iter_mut().for_each(|status| self.fill_status(cx, status));
            }
            _ => {}
        }
    }

    fn fill_status(&self, cx: &Context, status: &mut FileStatus) {
        if !status.growing {
            return;
        }
        let known = cx.catalog.tail(status.id).and_then(|(chunk, ..)| self.known.get(&chunk));
        status.crc = 0;
        if let Some(known) = known.filter(|known| known.committed > 0) {
            status.length += known.committed;
            status.extents += 1;
            status.modified = status.modified.max(known.modified);
        }
    }

    /// Puts the tail into the plan of a file that grows, for somebody who wants the bytes from `wanted` on.
    pub(super) fn fill_plan(&self, cx: &Context, cluster: &Cluster, plan: &mut FilePlan, wanted: u64) {
        let Some((chunk, version, file_offset)) = cx.catalog.tail(plan.file) else { return };
        let length = self.known.get(&chunk).map_or(0, |known| known.committed);
        let tail = ExtentPlan {
            index: cx.catalog.extents_of(plan.file),
            file_offset,
            chunk_offset: 0,
            length,
            chunk: SealedChunk { chunk, version, length, crc: 0 },
            replicas: cluster.members_of(cx, chunk),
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

    /// The tails whose primaries have not reported a requested length in time.
    pub(super) fn unanswered(&self, cx: &Context, cluster: &Cluster) -> BTreeSet<ChunkId> {
        let patience = ms(cx.config.heartbeat_ms);
        let is_silent = |since: Time, chunk: &ChunkId| {
            let peer = primary_of(cx, *chunk).and_then(|server| cluster.servers.peer(server));
            cx.now >= since + if peer.is_some() { patience } else { patience.min(AWAY) }
        };
        let asked = self.questions.values().flat_map(|q| q.awaits.iter().map(|chunk| (q.since, *chunk)));
        asked.filter(|(since, chunk)| is_silent(*since, chunk)).map(|(_, chunk)| chunk).collect()
    }

    /// Seals the tails that the permissions of a file or directory govern. Their appenders then request a new tail, and are checked again.
    pub(super) fn on_permissions_changed(&mut self, cx: &Context, id: FileId, out: &mut Outbox) {
        match cx.catalog.tail(id).filter(|_| cx.is_ready()) {
            Some((chunk, ..)) => out.want_seal(chunk),
            None => self.recheck_tails(cx),
        }
    }

    /// Has the background step seal each open tail whose permissions may have changed since it was opened.
    pub(super) fn recheck_tails(&mut self, cx: &Context) {
        self.rechecks_below = cx.catalog.next_chunk();
    }

    /// The same of all files, some at a time: somebody is no member any more.
    pub(super) fn seal_all_tails(&mut self, cx: &Context) {
        self.seals_below = cx.catalog.next_chunk();
    }

    /// Looks after tails: one bounded step.
    pub(super) fn step_growing(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        let budget = cx.config.step_budget as usize;
        // Before, who is absent may be on its way. Who is slow is there.
        let have_come = cx.grace_is_over();
        let tails: Vec<(FileId, ChunkId)> = cx.catalog.tails_after(self.cursor).take(budget).collect();
        self.cursor = if tails.len() < budget { FileId(0) } else { tails[tails.len() - 1].0 };
        for (file, chunk) in tails {
            let is_over = cx.catalog.is_discarded(file)
                || misses_member(cx, cluster, chunk)
                || cluster.must_leave_memory(cx, file, chunk)
                || chunk < self.seals_below
                || chunk < self.rechecks_below && cx.catalog.may_be_restricted(file);
            if have_come && is_over || chunk < self.slow_below && is_held_up(cx, cluster, chunk) {
                out.want_seal(chunk);
            } else if have_come && chunk < self.asks_below {
                // Whoever asked for the tail may never have opened it: then its primary knows nothing of it, and nobody else would tell.
                ask_length(cx, cluster, chunk, 0, out);
            }
        }
        if self.cursor == FileId(0) {
            self.asks_below = ChunkId(0);
            if cx.now >= self.next_round {
                self.next_round = cx.now + ms(cx.config.dead_after_ms);
                self.asks_below = self.next_below;
                self.next_below = cx.catalog.next_chunk();
            }
        }
    }
}

fn primary_of(cx: &Context, chunk: ChunkId) -> Option<ServerId> {
    let open = cx.catalog.open_chunk(chunk)?;
    open.members.first().map(|member| member.server)
}

fn ask_length(cx: &Context, cluster: &Cluster, chunk: ChunkId, question: u64, out: &mut Outbox) {
    let Some(entry) = cx.catalog.chunk(chunk) else { return };
    if let Some(peer) = primary_of(cx, chunk).and_then(|server| cluster.servers.peer(server)) {
        out.send(peer, ToServer::Measure { chunk, version: entry.version, question });
    }
}

/// The open tails whose lengths a reply tells.
pub(super) fn tails_in(cx: &Context, body: &MasterRequest, reply: &MasterReply) -> BTreeSet<ChunkId> {
    let tail = |file: FileId| cx.catalog.tail(file).map(|(chunk, ..)| chunk);
    match reply {
        // Whoever reads the file knows how far, and is still below the tail.
        MasterReply::Located(plan) if is_sealed_at(cx, body, plan.file) => BTreeSet::new(),
        MasterReply::Status(status) => tail(status.id).into_iter().collect(),
        MasterReply::Entries { entries, .. } => entries.iter().filter_map(|entry| tail(entry.id)).collect(),
        MasterReply::Located(plan) => tail(plan.file).into_iter().collect(),
        _ => BTreeSet::new(),
    }
}

/// Whether somebody who has opened a file asks for bytes below its tail.
fn is_sealed_at(cx: &Context, body: &MasterRequest, file: FileId) -> bool {
    let start = cx.catalog.tail(file).map(|(.., start)| start);
    matches!(body, MasterRequest::LocateFile { offset, .. } if start.is_some_and(|start| *offset < start))
}

/// Where a file's sealed bytes are whose end nobody knows. Its length is the most that it can have: whoever reads so far is told why he
/// can't, or, if the end is known by then, that he does not have all.
pub(super) fn without_end(cx: &Context, reply: MasterReply) -> Option<MasterReply> {
    let MasterReply::Located(mut plan) = reply else { return None };
    let (chunk, _, start) = cx.catalog.tail(plan.file)?;
    plan.extents.retain(|extent| extent.file_offset < start);
    plan.length = start + cx.catalog.chunk(chunk)?.open()?.capacity;
    plan.tail = None;
    (!plan.extents.is_empty()).then_some(MasterReply::Located(plan))
}

/// Whether a slow server is felt: all that is appended goes through it before it is at a quick one, or there would be others enough, so that the
/// quorum is not always the same ones.
fn is_held_up(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(open) = cx.catalog.open_chunk(chunk) else { return false };
    let slow: Vec<bool> = open.members.iter().map(|member| cluster.servers.is_slow(member.server)).collect();
    let quick = cluster.servers.iter().filter(|(_, server)| server.is_usable() && !server.is_slow()).count();
    slow.first() == Some(&true)
        || slow.windows(2).any(|pair| pair == [true, false])
        || slow.contains(&true) && quick >= slow.len()
}

/// Whether a member of an open chunk is dead, was started anew, has another disk, or is to go: nobody else notices if nobody writes.
fn misses_member(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(open) = cx.catalog.open_chunk(chunk) else { return false };
    open.members.iter().any(|member| {
        let Some(server) = cluster.servers.by_id(member.server) else { return true };
        let stands = server.process == member.process && server.stands(member, open.durability);
        !server.live || !stands || !cluster.stays(member.server)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_that_of_the_length_with_which_it_was_told() {
        let (mut growing, chunk, modified) = (OpenTails::default(), ChunkId(5), UnixMs(7));
        growing.known.insert(chunk, Known { committed: 100, modified });
        assert_eq!([100, 150].map(|length| growing.modified(chunk, length)), [Some(modified), None]);
    }
}
