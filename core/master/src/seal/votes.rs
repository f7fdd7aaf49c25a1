//! Requests the votes of a chunk's replicas, records them, and derives the decision that they allow.

use alloc::vec::Vec;

use super::backup::may_have_moved;
use super::ballot::{ABSENT, Ballot, Decision, Timeouts, decide};
use super::task::{Continuation, RESEND_INTERVAL, SealTask, loss_timeout};
use super::{SealEnv, Seals};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::servers::Server;
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ChunkVersion, Incarnation, ServerId};
use cairn_core_types::message::{Member, StorageClass, ToServer, Vote, WriterMark};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// See [`cairn_core_types::message::FromServer::Vote`].
pub(crate) struct VoteReport {
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) incarnation: Incarnation,
    pub(crate) vote: Vote,
    pub(crate) writer_sequences: Vec<WriterMark>,
}

/// The first `length` bytes of a chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefix {
    pub(super) length: u64,
    pub(super) crc: u32,
}

impl Seals {
    /// Ignores a vote that is late, or comes from a server that has no part in the seal.
    pub(crate) fn on_vote(&mut self, env: &mut SealEnv<'_>, server: ServerId, report: VoteReport) {
        let VoteReport { chunk, version, incarnation, vote, writer_sequences } = report;
        let Some(task) = self.tasks.get_mut(&chunk).filter(|task| task.version == version) else {
            return;
        };
        let Some(slot) = task.slot_of(server) else { return };
        task.restoring.remove(&server);
        let granted = task.grant.members[slot].incarnation();
        let is_granted_incarnation = granted.stands(task.grant.durability, incarnation);
        if is_granted_incarnation && vote == Vote::OtherIncarnation && task.votes[slot] == Some(ABSENT) {
            // The server voted that it has no data, registered again, and lost that vote with its journal.
            reached!("seal.vote_forgotten");
            task.votes[slot] = None;
            task.forget_sent_orders(server);
            return self.advance(env, chunk);
        }
        if is_granted_incarnation && vote == Vote::OtherIncarnation && slot >= task.granted_count {
            // The volume has failed, or a previous leader chose this server as a stand-in on a different one.
            if let Some(next) = env.cluster.next_volume(&task.grant.members[slot], class_of(env.cx, chunk)) {
                reached!("seal.stand_in_elsewhere");
                task.grant.members[slot].volume = next;
            }
            return;
        }
        let ballot = match vote {
            Vote::Prefix { length, .. } if length > task.grant.capacity => {
                reached!("seal.vote_too_long");
                Ballot::Void
            }
            Vote::Prefix { length, crc } if is_granted_incarnation => Ballot::Prefix { length, crc },
            Vote::Absent if is_granted_incarnation => ABSENT,
            Vote::Prefix { .. } | Vote::Absent | Vote::OtherIncarnation => {
                reached!("seal.other_incarnation");
                Ballot::Void
            }
            Vote::Damaged => {
                reached!("seal.damaged_vote");
                Ballot::Void
            }
            Vote::Superseded { .. } => {
                reached!("seal.superseded_vote");
                Ballot::Void
            }
        };
        // A later vote never shortens a prefix that was already acknowledged.
        let shrinks = match (task.votes[slot], ballot) {
            (Some(Ballot::Prefix { length: previous, .. }), Ballot::Prefix { length, .. }) => {
                length < previous
            }
            _ => false,
        };
        if let Ballot::Prefix { length, .. } = ballot {
            // A replica that is extended to this length gets its writer sequence numbers from here.
            task.sequences_by_length.entry(length).or_insert(writer_sequences);
        }
        if task.votes[slot] == Some(ballot) && task.completion_sent_at.contains_key(&slot) {
            task.failed_completions.insert(slot);
        }
        if shrinks {
            reached!("seal.vote_shrinks");
        } else {
            task.votes[slot] = Some(ballot);
        }
        self.advance(env, chunk);
    }

    /// Voids a server's vote because its replica turned out to be corrupt, so that other replicas cannot copy
    /// from it.
    pub(crate) fn void_vote(&mut self, server: ServerId, chunk: ChunkId) {
        let Some(task) = self.tasks.get_mut(&chunk).filter(|task| !task.is_proposed()) else {
            return;
        };
        for (vote, member) in task.votes.iter_mut().zip(&task.grant.members) {
            if member.server == server && matches!(vote, Some(Ballot::Prefix { .. })) {
                reached!("seal.voter_damaged");
                *vote = Some(Ballot::Void);
                task.wake_at = Time::ZERO;
                self.index.wakes.set(chunk, task.wake_at);
            }
        }
    }
}

impl SealTask {
    /// Returns the current ballot of each slot.
    pub(super) fn ballots(&self, cx: &Context, cluster: &Cluster) -> Vec<Ballot> {
        let may_have_moved = may_have_moved(cx, cluster, self.chunk);
        let ballot = |(slot, member): (usize, &Member)| {
            if let Some(ballot) = self.votes[slot] {
                // A stand-in always starts without data, and must be able to copy it.
                let is_void = may_have_moved && ballot == ABSENT && slot < self.granted_count;
                return if is_void { Ballot::Void } else { ballot };
            }
            match cluster.servers.by_id(member.server) {
                Some(server) if !server.is_usable() => Ballot::Away,
                Some(server) if server.may_hold_acknowledged(member, self.grant.durability) => {
                    Ballot::Waiting
                }
                Some(_) => Ballot::Void,
                None => Ballot::Away,
            }
        };
        self.grant.members.iter().enumerate().map(ballot).collect()
    }

    /// Discards the votes of a returned server that do not count, because the cause may have been temporary,
    /// such as a failed volume or an unmounted disk.
    pub(super) fn discard_void_votes(&mut self, id: ServerId, server: &Server) {
        for (vote, member) in self.votes.iter_mut().zip(&self.grant.members) {
            let is_granted_incarnation = server.may_hold_acknowledged(member, self.grant.durability);
            if member.server == id && !(is_granted_incarnation && matches!(vote, Some(Ballot::Prefix { .. })))
            {
                reached!("seal.asked_anew");
                *vote = None;
            }
        }
    }

    /// Makes all orders to this server due for resending.
    pub(super) fn forget_sent_orders(&mut self, server: ServerId) {
        for sent_at in [&mut self.fence_sent_at, &mut self.completion_sent_at] {
            sent_at.retain(|slot, _| self.grant.members[*slot].server != server);
        }
    }

    pub(super) fn forget_all_sent_orders(&mut self) {
        self.fence_sent_at.clear();
        self.completion_sent_at.clear();
    }

    pub(super) fn request_votes(&mut self, env: &mut SealEnv<'_>, ballots: &[Ballot]) {
        let now = env.cx.now;
        for (slot, member) in self.grant.members.iter().enumerate() {
            let is_due = self.fence_sent_at.get(&slot).is_none_or(|at| now >= *at + RESEND_INTERVAL);
            if ballots[slot] != Ballot::Waiting || !is_due {
                continue;
            }
            let Some(peer) = env.cluster.servers.peer(member.server) else { continue };
            self.fence_sent_at.insert(slot, now);
            let fence = ToServer::Fence {
                chunk: self.chunk,
                version: self.version,
                incarnation: member.incarnation(),
                durability: self.grant.durability,
                awaits: self.writer_length.unwrap_or(0),
            };
            env.out.send(peer, fence);
        }
    }

    /// Orders the `short` slots to copy the rest of `prefix` from the `holders`.
    pub(super) fn request_completion(
        &mut self,
        env: &mut SealEnv<'_>,
        prefix: Prefix,
        holders: &[usize],
        short: &[usize],
    ) {
        let SealEnv { cx, cluster, out, .. } = env;
        let members = &self.grant.members;
        let usable_holder = |slot: &usize| {
            let id = members[*slot].server;
            let server = cluster.servers.by_id(id).filter(|server| server.is_usable())?;
            Some((id, server.address.clone()))
        };
        let (servers, sources): (Vec<_>, Vec<_>) = holders.iter().filter_map(usable_holder).unzip();
        if prefix.length > 0 && sources.is_empty() {
            return;
        }
        let tokens = cx.access.read_tokens(self.chunk, self.version, servers.into_iter());
        for &slot in short {
            let is_due = self.completion_sent_at.get(&slot).is_none_or(|at| cx.now >= *at + RESEND_INTERVAL);
            if is_due && let Some(peer) = cluster.servers.peer(members[slot].server) {
                self.completion_sent_at.insert(slot, cx.now);
                let complete = ToServer::Complete {
                    chunk: self.chunk,
                    version: self.version,
                    incarnation: members[slot].incarnation(),
                    length: prefix.length,
                    crc: prefix.crc,
                    sources: sources.clone(),
                    tokens: tokens.clone(),
                    marks: self.sequences_by_length.get(&prefix.length).cloned().unwrap_or_default(),
                };
                out.send(peer, complete);
            }
        }
    }
}

/// Returns whether each of the `short` replicas is dead or has failed to copy the missing bytes, for example
/// to a full or failing disk.
pub(super) fn is_completion_failing(
    cluster: &Cluster,
    task: &SealTask,
    ballots: &[Ballot],
    short: &[usize],
) -> bool {
    let has_failed = |slot: &usize| {
        task.failed_completions.contains(slot) || cluster.servers.is_dead(task.grant.members[*slot].server)
    };
    !ballots.contains(&Ballot::Waiting) && short.iter().all(has_failed)
}

/// Returns whether it is the turn of a shorter prefix. Stand-ins get one more timeout to save the longest
/// one. After that, both lengths are tried in turn, because either completion may become possible again.
fn tries_shorter_prefix(cx: &Context, task: &SealTask, stage: Timeouts) -> bool {
    let period = cx.now.since(task.started).0 / loss_timeout(cx).0.max(RESEND_INTERVAL.0);
    stage == Timeouts::Over && period >= 2 && period.is_multiple_of(2)
}

/// Returns the replicas that voted for a prefix of this length.
pub(super) fn holders_of(ballots: &[Ballot], length: u64) -> impl Iterator<Item = usize> {
    let holds =
        move |slot: &usize| matches!(ballots[*slot], Ballot::Prefix { length: voted, .. } if voted == length);
    (0..ballots.len()).filter(holds)
}

/// Returns the checksum of the voted prefix of this length.
pub(super) fn crc_of(ballots: &[Ballot], length: u64) -> u32 {
    match holders_of(ballots, length).next().map(|holder| ballots[holder]) {
        Some(Ballot::Prefix { crc, .. }) => crc,
        _ => 0,
    }
}

/// Ignores the votes for a prefix of at least this length. That is safe: either the other votes contain all
/// committed data, or they are too few to decide.
fn without_prefix(ballots: &[Ballot], length: u64) -> Vec<Ballot> {
    let ignore = |ballot: &Ballot| match ballot {
        Ballot::Prefix { length: voted, .. } if *voted >= length => Ballot::Away,
        other => *other,
    };
    ballots.iter().map(ignore).collect()
}

pub(super) fn class_of(cx: &Context, chunk: ChunkId) -> StorageClass {
    cx.catalog.chunk(chunk).map_or(StorageClass::Standard, |entry| entry.class)
}

/// Decides how to seal. If no replica can copy the longest prefix, for example because of a bad sector, it
/// decides without that prefix if enough other votes remain.
pub(super) fn decision(
    cx: &Context,
    cluster: &Cluster,
    task: &SealTask,
    ballots: &[Ballot],
    stage: Timeouts,
) -> Decision {
    let first = decide_among_live(cluster, task, ballots, stage);
    if let Decision::StandIn { length } = first
        && task.operator_accepted_length.is_some()
    {
        // An operator does not wait for a second holder. Repair adds one as soon as it can.
        return Decision::Seal {
            length,
            crc: crc_of(ballots, length),
            holders: holders_of(ballots, length).collect(),
        };
    }
    if let Decision::Complete { length, short, .. } = &first
        && tries_shorter_prefix(cx, task, stage)
        && is_completion_failing(cluster, task, ballots, short)
        && let shorter @ (Decision::Seal { .. } | Decision::Complete { .. }) =
            decide_among_live(cluster, task, &without_prefix(ballots, *length), stage)
    {
        reached!("seal.prefix_unreadable");
        return shorter;
    }
    // The holder may be cut off from the other replicas. An upload's writer still has the uncommitted bytes,
    // and checks that the seal retains the committed ones.
    if let Decision::Complete { length, short, .. } = &first
        && task.waiters.iter().any(|waiter| matches!(waiter.continuation, Continuation::ReplyWithLength))
    {
        let period = cx.now.since(task.started).0 / upload_completion_timeout(cx).0;
        let is_given_up = period > 0 || is_completion_failing(cluster, task, ballots, short);
        match decide_among_live(cluster, task, &without_prefix(ballots, *length), stage) {
            shorter @ Decision::Seal { .. } if is_given_up => return shorter,
            shorter @ Decision::Complete { .. } if !period.is_multiple_of(2) => return shorter,
            _ => {}
        }
    }
    first
}

/// Returns how long the seal of an upload's chunk waits for a copy of the longest prefix before it tries a
/// shorter one.
pub(super) fn upload_completion_timeout(cx: &Context) -> Span {
    RESEND_INTERVAL.min(ms((cx.config.seal_timeout_ms / 2).max(1)))
}

/// Decides, taking dead servers into account. If all short voters are dead, a stand-in is needed. If all
/// holders of the longest prefix are dead, their votes are ignored.
pub(super) fn decide_among_live(
    cluster: &Cluster,
    task: &SealTask,
    ballots: &[Ballot],
    stage: Timeouts,
) -> Decision {
    let is_dead = |slot: &usize| cluster.servers.is_dead(task.grant.members[*slot].server);
    let mut ballots = ballots.to_vec();
    loop {
        let decision = decide(&ballots, task.granted_count, task.grant.quorum, task.sufficient_length, stage);
        let (Decision::Complete { length, .. } | Decision::StandIn { length }) = decision else {
            return decision;
        };
        if holders_of(&ballots, length).all(|holder| is_dead(&holder)) {
            reached!("seal.holders_lost");
            ballots = without_prefix(&ballots, length);
            continue;
        }
        return match decision {
            Decision::Complete { short, .. }
                if stage == Timeouts::Over
                    && !ballots.contains(&Ballot::Waiting)
                    && short.iter().all(is_dead) =>
            {
                reached!("seal.short_voters_lost");
                Decision::StandIn { length }
            }
            decision => decision,
        };
    }
}
