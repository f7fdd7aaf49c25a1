//! Requests the votes of a chunk's replicas, records them, and derives the decision that they allow.

use alloc::vec::Vec;

use super::backup::may_have_moved;
use super::ballot::{Ballot, Decision, Timeouts, decide};
use super::{ABSENT, RESEND_INTERVAL, SealTask, Seals, loss_timeout};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::tails::OpenTails;
use cairn_core_types::id::{ChunkId, ChunkVersion, Incarnation, ServerId};
use cairn_core_types::message::{Member, StorageClass, ToServer, Vote, WriterMark};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

impl Seals {
    pub(crate) fn on_vote(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        (server, incarnation): (ServerId, Incarnation),
        (chunk, version): (ChunkId, ChunkVersion),
        (vote, marks): (Vote, Vec<WriterMark>),
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk).filter(|task| task.version == version) else {
            return;
        };
        let Some(i) = task.slot_of(server) else { return };
        task.restoring.remove(&server);
        let granted = task.grant.members[i].incarnation();
        let stands = granted.stands(task.grant.durability, incarnation);
        if stands && vote == Vote::OtherIncarnation && task.votes[i] == Some(ABSENT) {
            // The server voted that it has no data, registered again, and lost that vote with its journal.
            reached!("seal.vote_forgotten");
            task.votes[i] = None;
            task.reset_sent_orders(server);
            return self.advance_seal(cx, cluster, tails, chunk, out);
        }
        if stands && vote == Vote::OtherIncarnation && i >= task.members {
            // The volume has failed, or a previous leader chose this server as a stand-in on a different one.
            if let Some(next) = cluster.next_volume(&task.grant.members[i], class_of(cx, chunk)) {
                reached!("seal.stand_in_elsewhere");
                task.grant.members[i].volume = next;
            }
            return;
        }
        let ballot = match vote {
            Vote::Prefix { length, .. } if length > task.grant.capacity => {
                reached!("seal.vote_too_long");
                Ballot::Void
            }
            Vote::Prefix { length, crc } if stands => Ballot::Prefix { length, crc },
            Vote::Absent if stands => ABSENT,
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
        let shrinks = match (task.votes[i], ballot) {
            (Some(Ballot::Prefix { length: had, .. }), Ballot::Prefix { length, .. }) => length < had,
            _ => false,
        };
        if let Ballot::Prefix { length, .. } = ballot {
            // A replica that is extended to this length gets its writer sequence numbers from here.
            task.marks.entry(length).or_insert(marks);
        }
        if task.votes[i] == Some(ballot) && task.asked.contains_key(&(task.votes.len() + i)) {
            task.failed_completions.insert(i);
        }
        if shrinks {
            reached!("seal.vote_shrinks");
        } else {
            task.votes[i] = Some(ballot);
        }
        self.advance_seal(cx, cluster, tails, chunk, out);
    }

    /// Voids a server's vote because its replica turned out to be corrupt, so that other replicas cannot copy
    /// from it.
    pub(crate) fn void_vote(&mut self, server: ServerId, chunk: ChunkId) {
        let Some(task) = self.tasks.get_mut(&chunk).filter(|task| task.proposed.is_none()) else {
            return;
        };
        for (vote, member) in task.votes.iter_mut().zip(&task.grant.members) {
            if member.server == server && matches!(vote, Some(Ballot::Prefix { .. })) {
                reached!("seal.voter_damaged");
                *vote = Some(Ballot::Void);
                task.wake = Time::ZERO;
            }
        }
    }

    pub(super) fn request_votes(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        ballots: &[Ballot],
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        for (i, member) in task.grant.members.iter().enumerate() {
            let due = task.asked.get(&i).is_none_or(|at| cx.now >= *at + RESEND_INTERVAL);
            if ballots[i] != Ballot::Waiting || !due {
                continue;
            }
            let Some(peer) = cluster.servers.peer(member.server) else { continue };
            task.asked.insert(i, cx.now);
            let fence = ToServer::Fence {
                chunk,
                version: task.version,
                incarnation: member.incarnation(),
                durability: task.grant.durability,
                awaits: task.awaits.unwrap_or(0),
            };
            out.send(peer, fence);
        }
    }

    pub(super) fn request_completion(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        (length, crc): (u64, u32),
        holders: &[usize],
        short: &[usize],
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get(&chunk) else { return };
        let holder = |&i: &usize| {
            let id = task.grant.members[i].server;
            let server = cluster.servers.by_id(id).filter(|server| server.is_usable())?;
            Some((id, server.address.clone()))
        };
        let (servers, sources): (Vec<_>, Vec<_>) = holders.iter().filter_map(holder).unzip();
        let tokens = cx.access.read_tokens((chunk, task.version), servers.into_iter());
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let members = &task.grant.members;
        for &i in short {
            // Completion orders have their own keys, so that one can follow the vote immediately.
            let key = members.len() + i;
            let due = task.asked.get(&key).is_none_or(|at| cx.now >= *at + RESEND_INTERVAL);
            let Some(peer) = cluster
                .servers
                .peer(members[i].server)
                .filter(|_| due && (length == 0 || !sources.is_empty()))
            else {
                continue;
            };
            task.asked.insert(key, cx.now);
            let complete = ToServer::Complete {
                chunk,
                version: task.version,
                incarnation: members[i].incarnation(),
                length,
                crc,
                sources: sources.clone(),
                tokens: tokens.clone(),
                marks: task.marks.get(&length).cloned().unwrap_or_default(),
            };
            out.send(peer, complete);
        }
    }
}

/// Returns whether each of the `short` replicas is dead or has failed to copy the missing bytes, for example to
/// a full or failing disk.
pub(super) fn is_completion_failing(
    cluster: &Cluster,
    task: &SealTask,
    ballots: &[Ballot],
    short: &[usize],
) -> bool {
    let has_failed = |i: &usize| {
        task.failed_completions.contains(i) || cluster.servers.is_dead(task.grant.members[*i].server)
    };
    !ballots.contains(&Ballot::Waiting) && short.iter().all(has_failed)
}

/// Returns whether it is the turn of a shorter prefix. Stand-ins get one more timeout to save the longest one.
/// After that, both lengths are tried in turn, because either completion may become possible again.
fn tries_shorter_prefix(cx: &Context, task: &SealTask, stage: Timeouts) -> bool {
    let period = cx.now.since(task.started).0 / loss_timeout(cx).0.max(RESEND_INTERVAL.0);
    stage == Timeouts::Over && period >= 2 && period.is_multiple_of(2)
}

/// Returns the replicas that voted for a prefix of this length.
pub(super) fn holders_of(ballots: &[Ballot], length: u64) -> impl Iterator<Item = usize> {
    let holds = move |i: &usize| matches!(ballots[*i], Ballot::Prefix { length: its, .. } if its == length);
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
        Ballot::Prefix { length: its, .. } if *its >= length => Ballot::Away,
        other => *other,
    };
    ballots.iter().map(ignore).collect()
}

pub(super) fn class_of(cx: &Context, chunk: ChunkId) -> StorageClass {
    cx.catalog.chunk(chunk).map_or(StorageClass::Standard, |entry| entry.class)
}

/// Returns the current ballot of each replica.
pub(super) fn ballots(cx: &Context, cluster: &Cluster, chunk: ChunkId, task: &SealTask) -> Vec<Ballot> {
    let may_have_moved = may_have_moved(cx, cluster, chunk);
    let ballot = |(i, member): (usize, &Member)| {
        if let Some(ballot) = task.votes[i] {
            // A stand-in always starts without data, and must be able to copy it.
            let is_void = may_have_moved && ballot == ABSENT && i < task.members;
            return if is_void { Ballot::Void } else { ballot };
        }
        match cluster.servers.by_id(member.server) {
            Some(server) if !server.is_usable() => Ballot::Away,
            Some(server) if server.stands(member, task.grant.durability) => Ballot::Waiting,
            Some(_) => Ballot::Void,
            None => Ballot::Away,
        }
    };
    task.grant.members.iter().enumerate().map(ballot).collect()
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
        && task.accepted.is_some()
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
    first
}

/// Decides, taking dead servers into account. If all short voters are dead, a stand-in is needed. If all
/// holders of the longest prefix are dead, their votes are ignored.
pub(super) fn decide_among_live(
    cluster: &Cluster,
    task: &SealTask,
    ballots: &[Ballot],
    stage: Timeouts,
) -> Decision {
    let is_dead = |i: &usize| cluster.servers.is_dead(task.grant.members[*i].server);
    let mut ballots = ballots.to_vec();
    loop {
        let decision = decide(&ballots, task.members, task.grant.quorum, task.sufficient, stage);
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
