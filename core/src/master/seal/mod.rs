//! Settling an open chunk's length: fence, votes, completion, the logged decision (chunk protocol, rules 1 to 9, 16, 20).
//!
//! The decision itself is pure, in `ballot.rs`. A task lives while someone waits for it, or the master wants the chunk closed; votes are durable promises of the
//! voters, so one vote in a task's life is enough. Nothing here truncates or deletes: it only asks.

pub(super) mod backup;
mod ballot;
mod outcome;
mod votes;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::backup::{awaits_seal_since_backup, sealed_since_backup, wait_for_all};
use self::ballot::{Ballot, Decision, Patience};
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ChunkId, ChunkVersion, ClientId, FileId, Peer, RequestId, ServerId, UploadId, WriterId};
use crate::master::catalog::OpenChunk;
use crate::master::cluster::Cluster;
use crate::master::context::Context;
use crate::master::context::outbox::{Outbox, Parked};
use crate::master::tails::OpenTails;
use crate::message::{Identity, MasterReply, MasterRequest, Member, WriterMark};
use crate::reached;
use crate::time::{Span, Time};

/// Orders without an answer are repeated after so long.
const REPEAT: Span = Span::from_ms(2_000);
/// The vote of a member that has nothing of the chunk.
const ABSENT: Ballot = Ballot::Prefix { length: 0, crc: 0 };

/// Someone who asked for the seal.
#[derive(Clone, Debug, Hash)]
struct Waiter {
    peer: Peer,
    asked: (ClientId, RequestId),
    deadline: Time,
    wants: Wants,
}

/// What somebody wants to hear of a chunk that was sealed.
#[derive(Clone, Debug, Hash)]
enum Wants {
    /// Its length.
    Length,
    /// Of a file's tail: what became of this writer's last batch, too.
    End(Identity, WriterId),
    /// Nothing: this request goes on then. Tails that were opened since it came don't concern it.
    Next { identity: Identity, body: MasterRequest, before: ChunkId },
}

/// A chunk being sealed.
#[derive(Clone, Debug, Default, Hash)]
struct SealTask {
    version: ChunkVersion,
    /// With those that stand in for lost members.
    grant: OpenChunk,
    /// How many members were granted; stand-ins come after them.
    members: usize,
    started: Time,
    /// What its writer knows to be committed, if that is all.
    awaits: Option<u64>,
    /// Until when votes are waited for that are not needed.
    enough_at: Option<Time>,
    /// What each member answered, in the grant's order.
    votes: Vec<Option<Ballot>>,
    /// When each member was last asked for something.
    asked: BTreeMap<usize, Time>,
    /// The decision is on its way into the log, with these holders.
    proposed: Option<Vec<usize>>,
    conflict: bool,
    /// It goes on whether or not somebody waits.
    is_wanted: bool,
    /// Of a file's tail: who wrote last into each prefix that was voted for, by their lengths.
    marks: BTreeMap<u64, Vec<WriterMark>>,
    waiters: Vec<Waiter>,
    /// When to look at it again.
    wake: Time,
}

impl SealTask {
    /// Whatever a server was asked, it is asked again.
    fn forget_asked(&mut self, server: ServerId) {
        let members = &self.grant.members;
        self.asked.retain(|&i, _| members[i % members.len()].server != server);
    }
}

/// The seals in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Seals {
    /// Chunks being sealed.
    tasks: BTreeMap<ChunkId, SealTask>,
}

impl Seals {
    pub(in crate::master) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(in crate::master) fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.tasks.keys().copied()
    }

    pub(in crate::master) fn is_sealing(&self, chunk: ChunkId) -> bool {
        self.tasks.contains_key(&chunk)
    }

    /// The chunks whose seal is proposed and not committed yet.
    pub(in crate::master) fn decided(&self) -> impl Iterator<Item = (ChunkId, ChunkVersion)> {
        self.tasks
            .iter()
            .filter(|(_, task)| task.proposed.is_some())
            .map(|(chunk, task)| (*chunk, task.version))
    }

    pub(in crate::master) fn next_wake(&self) -> Option<Time> {
        self.tasks.values().map(|task| task.wake).min()
    }

    pub(in crate::master) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.tasks.values().flat_map(|task| task.waiters.iter().map(|waiter| waiter.peer.clone()))
    }

    pub(in crate::master) fn on_peer_lost(&mut self, peer: &Peer) {
        for task in self.tasks.values_mut() {
            task.waiters.retain(|waiter| waiter.peer != *peer);
        }
    }

    /// Starts to seal a chunk. `length` is its length if the writer knows that all its bytes are committed.
    pub(in crate::master) fn begin(
        &mut self,
        now: Time,
        chunk: ChunkId,
        version: ChunkVersion,
        grant: OpenChunk,
        length: Option<u64>,
    ) {
        let task = self.seal_task(now, chunk, version, grant);
        task.awaits = length.or(task.awaits);
    }

    /// The task of sealing an open chunk, begun if it is not under way.
    fn seal_task(
        &mut self,
        now: Time,
        chunk: ChunkId,
        version: ChunkVersion,
        grant: OpenChunk,
    ) -> &mut SealTask {
        let members = grant.members.len();
        self.tasks.entry(chunk).or_insert_with(|| {
            let votes = alloc::vec![None; members];
            SealTask { version, grant, members, started: now, votes, wake: now, ..SealTask::default() }
        })
    }

    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(super) fn on_seal_chunk(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        upload: UploadId,
        (chunk, version): (ChunkId, ChunkVersion),
        length: Option<u64>,
        out: &mut Outbox,
    ) {
        let found = cx.catalog.writable_upload(identity, upload).and_then(|entry| {
            let listed = entry.chunks.contains(&chunk);
            cx.catalog.chunk(chunk).filter(|_| listed).ok_or(MasterError::ChunkNotOpen(chunk))
        });
        let entry = match found {
            Ok(entry) => entry,
            Err(error) => return out.reply(from, asked.1, Err(error)),
        };
        if let Some(sealed) = entry.sealed(chunk) {
            return out.reply(from, asked.1, Ok(MasterReply::Sealed(sealed)));
        }
        let Some(grant) = entry.open().filter(|_| entry.version == version).cloned() else {
            return out.reply(from, asked.1, Err(MasterError::ChunkNotOpen(chunk)));
        };
        self.seal_task(cx.now, chunk, version, grant).awaits = length;
        self.wait_for_seal(cx, cluster, tails, chunk, (from, asked), Wants::Length, out);
    }

    fn wait_for_seal(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        chunk: ChunkId,
        (peer, asked): (Peer, (ClientId, RequestId)),
        wants: Wants,
        out: &mut Outbox,
    ) {
        let latest = cx.now + ms(cx.config.seal_timeout_ms);
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        // Sent again, a request waits no longer than when it came first: else it would never be told that the quorum is lost.
        let deadline = task.waiters.iter().filter(|w| w.asked == asked).map(|w| w.deadline).min();
        task.waiters.retain(|w| w.peer != peer || w.asked != asked);
        task.waiters.push(Waiter { peer, asked, deadline: deadline.unwrap_or(latest), wants });
        self.advance_seal(cx, cluster, tails, chunk, out);
    }

    /// Has a file's tail sealed though nobody waits for it.
    pub(super) fn want_seal(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(entry) = cx.catalog.chunk(chunk) else { return };
        let (Some(grant), version) = (entry.open().cloned(), entry.version) else { return };
        let task = self.seal_task(cx.now, chunk, version, grant);
        if !core::mem::replace(&mut task.is_wanted, true) {
            self.advance_seal(cx, cluster, tails, chunk, out);
        }
    }

    /// Whether a member of an open chunk is away, or its seal has been under way for longer than `quick`.
    pub(super) fn is_slow_to_seal(
        &self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        quick: Span,
    ) -> bool {
        let mut members = cx.catalog.open_chunk(chunk).into_iter().flat_map(|open| &open.members);
        members.any(|member| cluster.servers.peer(member.server).is_none())
            || self.tasks.get(&chunk).is_some_and(|task| cx.now >= task.started + quick)
    }

    /// Carries a request out once a file's tail is sealed.
    pub(super) fn after_seal(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        held: Parked,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        self.want_seal(cx, cluster, tails, chunk, out);
        self.wait_with(cx, cluster, tails, held, chunk, out);
    }

    /// The same of a chunk whose seal nobody needs but who asks.
    pub(super) fn wait_with(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        held: Parked,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let (peer, asked, identity, body) = held;
        let wants = Wants::Next { identity, body, before: cx.catalog.next_chunk() };
        self.wait_for_seal(cx, cluster, tails, chunk, (peer, asked), wants, out);
    }

    /// [`MasterRequest::SealTail`].
    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(super) fn on_seal_tail(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        file: FileId,
        (chunk, version): (ChunkId, ChunkVersion),
        writer: WriterId,
        out: &mut Outbox,
    ) {
        let may_seal = cx.catalog.may_seal(identity, file);
        if cx.access.is_closed()
            && let Err(error @ MasterError::PermissionDenied { .. }) = may_seal
        {
            return out.reply(from, asked.1, Err(error));
        }
        if let Some(end) = cx.catalog.tail_end(identity, (chunk, version), writer) {
            return out.reply(from, asked.1, Ok(end));
        }
        let is_tail = cx.catalog.tail(file).is_some_and(|(tail, at, _)| (tail, at) == (chunk, version));
        if let Err(error) = may_seal {
            return out.reply(from, asked.1, Err(error));
        }
        if !is_tail {
            return out.reply(from, asked.1, Err(MasterError::ChunkNotOpen(chunk)));
        }
        self.want_seal(cx, cluster, tails, chunk, out);
        self.wait_for_seal(
            cx,
            cluster,
            tails,
            chunk,
            (from, asked),
            Wants::End(identity.clone(), writer),
            out,
        );
    }

    pub(super) fn advance_due_seals(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        out: &mut Outbox,
    ) {
        let due: Vec<ChunkId> =
            self.tasks.iter().filter(|(_, task)| cx.now >= task.wake).map(|(chunk, _)| *chunk).collect();
        for chunk in due {
            self.advance_seal(cx, cluster, tails, chunk, out);
        }
    }

    /// A member's server came or went.
    pub(super) fn advance_seals_of(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        server: ServerId,
        out: &mut Outbox,
    ) {
        for chunk in self.seals_of(server) {
            self.advance_seal(cx, cluster, tails, chunk, out);
        }
    }

    /// A server is there again: what it was asked before may be lost.
    pub(super) fn fence_again(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        server: ServerId,
        out: &mut Outbox,
    ) {
        for chunk in self.seals_of(server) {
            if let Some(task) = self.tasks.get_mut(&chunk) {
                task.forget_asked(server);
                let Some(known) = cluster.servers.by_id(server) else { continue };
                // What did not count may have been for a while only: a failed volume, a disk that was not mounted.
                for (vote, member) in task.votes.iter_mut().zip(&task.grant.members) {
                    let stands = known.stands(member, task.grant.durability);
                    if member.server == server && !(stands && matches!(vote, Some(Ballot::Prefix { .. }))) {
                        reached!("seal.asked_anew");
                        *vote = None;
                    }
                }
            }
            self.advance_seal(cx, cluster, tails, chunk, out);
        }
    }

    fn seals_of(&self, server: ServerId) -> Vec<ChunkId> {
        let has = |task: &SealTask| task.grant.members.iter().any(|m| m.server == server);
        self.tasks.iter().filter(|(_, task)| has(task)).map(|(chunk, _)| *chunk).collect()
    }

    fn advance_seal(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get(&chunk) else { return };
        if task.proposed.is_some() {
            return;
        }
        if let Some(sealed) = sealed_since_backup(cx, cluster, chunk) {
            reached!("seal.since_backup");
            self.propose_seal(cx, tails, chunk, sealed.length, sealed.crc, Vec::new(), out);
            return self.complete_with_seal(cx, chunk, out);
        }
        let ballots = votes::ballots(cx, cluster, chunk, task);
        let grace = ms(cx.config.seal_grace_ms);
        let grace_end = self::grace_end(cx, cluster, task, &ballots);
        let patience = match cx.now {
            _ if cx.now < grace_end => Patience::Waiting,
            // Of an upload its writer has the bytes, too, and is told; a file's tail may be all that there is.
            _ if task.is_wanted && cx.now >= patience_end(cx, task) => Patience::Over,
            _ => Patience::GraceOver,
        };
        let decision = match awaits_seal_since_backup(cx, cluster, chunk) {
            true => wait_for_all(task),
            false => votes::decision(cluster, task, &ballots, patience),
        };
        self.ask_for_votes(cx, cluster, chunk, &ballots, out);
        let (needed, answered) = match decision {
            Decision::Seal { length, crc, holders } => {
                self.propose_seal(cx, tails, chunk, length, crc, holders, out);
                return self.complete_with_seal(cx, chunk, out);
            }
            Decision::Complete { length, crc, holders, short } => {
                reached!("seal.complete_short_voter");
                // All that is missing are durable holders of the longest prefix.
                self.ask_to_complete(cx, cluster, chunk, (length, crc), &holders, &short, out);
                (2, holders.len() as u8)
            }
            Decision::StandIn { length } => {
                self.call_stand_in(cx, cluster, chunk, length, out);
                (2, 1)
            }
            Decision::Conflict { length } => {
                self.note_conflict(chunk, length, out);
                (ballots.len() as u8, 0)
            }
            Decision::Wait { needed, answered } => {
                (needed.max(answered + u8::from(answered >= needed)), answered)
            }
        };
        self.give_up_waiters(cx, chunk, needed, answered, out);
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        task.enough_at = Some(grace_end).filter(|end| *end < task.started + grace);
        let deadlines = task.waiters.iter().map(|w| w.deadline);
        let later = (grace_end > cx.now).then_some(grace_end);
        task.wake = deadlines.chain(later).chain([cx.now + REPEAT]).min().unwrap_or(cx.now + REPEAT);
    }

    /// Whether a tail can't be sealed before servers come back that are dead: how many votes that needs, and how many there are.
    pub(super) fn is_stuck(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Option<(u8, u8)> {
        let task = self.tasks.get(&chunk).filter(|task| task.proposed.is_none())?;
        let ballots = votes::ballots(cx, cluster, chunk, task);
        let is_lost = |(member, ballot): (&Member, &Ballot)| match ballot {
            Ballot::Prefix { .. } | Ballot::Void => true,
            Ballot::Waiting => false,
            Ballot::Away => cluster.servers.is_dead(member.server),
        };
        let is_stuck = task.grant.members.iter().zip(&ballots).all(is_lost);
        let votes = match votes::decision(cluster, task, &ballots, Patience::Over) {
            Decision::Wait { needed, answered } => (needed, answered),
            Decision::StandIn { .. } => (2, 1),
            _ => return None,
        };
        (is_stuck && cx.now >= patience_end(cx, task)).then_some(votes)
    }
}

/// Until when members are waited for whose votes are not needed. Not at all if all that is committed is in those that there are. Else for as long again as the needed ones took, and not at all if only slow
/// ones are missing. Without enough votes `seal_grace_ms` counts.
fn grace_end(cx: &Context, cluster: &Cluster, task: &SealTask, ballots: &[Ballot]) -> Time {
    let grace = ms(cx.config.seal_grace_ms);
    let latest = task.started + grace;
    if let Some(end) = task.enough_at {
        return end;
    }
    let decision = votes::decision(cluster, task, ballots, Patience::GraceOver);
    if matches!(decision, Decision::Wait { .. }) || cx.now >= latest {
        return latest;
    }
    // The others take what is on its way to them, and are told.
    if matches!(decision, Decision::Seal { length, .. } if task.awaits.is_some_and(|awaits| length >= awaits))
    {
        return cx.now;
    }
    let missing = task.grant.members.iter().zip(ballots).filter(|(_, ballot)| **ballot == Ballot::Waiting);
    if missing.into_iter().all(|(member, _)| cluster.servers.is_slow(member.server)) {
        return cx.now;
    }
    // A hundredth is next to nothing, and more than messages that are on their way need.
    latest.min(cx.now + cx.now.since(task.started) + Span(grace.0 / 100))
}

/// When a server that has not come back by then is as good as lost.
fn patience_end(cx: &Context, task: &SealTask) -> Time {
    task.started + ms(cx.config.dead_after_ms.max(cx.config.seal_timeout_ms))
}
