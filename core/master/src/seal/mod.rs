//! Seals an open chunk: fences its replicas, collects their votes, extends short replicas, and logs the
//! length (chunk protocol, rules 1 to 9, 16, 20 to 22).
//!
//! The decision itself is the pure function `decide`. A task lives while a client waits for it or the master
//! wants the chunk sealed. A vote is durable on its chunkserver, so each replica needs to vote only once per
//! task. This module never truncates or deletes data.

pub(super) mod backup;
mod ballot;
mod outcome;
mod packs;
mod recovery;
mod stand_ins;
mod votes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::backup::{awaits_seal_since_backup, sealed_since_backup, wait_for_all};
use self::ballot::{Ballot, Decision, Timeouts};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::{Outbox, Parked};
use crate::tails::OpenTails;
use cairn_core_catalog::OpenChunk;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{
    ChunkId, ChunkVersion, ClientId, FileId, Peer, RequestId, ServerId, UploadId, WriterId,
};
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, Member, WriterMark};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// Unanswered orders are resent after this interval.
const RESEND_INTERVAL: Span = Span::from_ms(2_000);
/// The vote of a server that has no data of the chunk.
const ABSENT: Ballot = Ballot::Prefix { length: 0, crc: 0 };

/// A client request that is waiting for a seal.
#[derive(Clone, Debug, Hash)]
struct Waiter {
    peer: Peer,
    asked: (ClientId, RequestId),
    deadline: Time,
    wants: Wants,
}

/// What a waiting request needs once the chunk is sealed.
#[derive(Clone, Debug, Hash)]
enum Wants {
    /// The chunk's length.
    Length,
    /// The length of a file's tail, and the outcome of this writer's last batch.
    End(Identity, WriterId),
    /// The request resumes. It ignores tails from `before` on, which were opened after it arrived.
    Next { identity: Identity, body: MasterRequest, before: ChunkId },
}

/// A chunk being sealed.
#[derive(Clone, Debug, Default, Hash)]
struct SealTask {
    version: ChunkVersion,
    /// The grant, extended by the stand-ins for lost replicas.
    grant: OpenChunk,
    /// The number of granted replicas. Stand-ins follow them in `grant`.
    members: usize,
    started: Time,
    /// The final committed length, if the writer has reported it.
    awaits: Option<u64>,
    /// Once enough votes have arrived, until when to wait for the remaining ones.
    enough_at: Option<Time>,
    /// Each replica's vote, in grant order.
    votes: Vec<Option<Ballot>>,
    /// When each order was last sent. The key is the replica's index for a fence, and that plus the number of
    /// replicas for a completion.
    asked: BTreeMap<usize, Time>,
    /// The replicas that responded to a completion order with their old length.
    failed_completions: BTreeSet<usize>,
    /// The servers that have yet to respond to an order to restore their damaged replica.
    restoring: BTreeSet<ServerId>,
    /// When each server may get that order again.
    next_restore: BTreeMap<ServerId, Time>,
    /// A prefix of at least this length may be sealed without the required votes.
    sufficient: Option<u64>,
    /// When an operator last requested the state of the replicas.
    examined: Option<Time>,
    /// The length that an operator has accepted.
    accepted: Option<u64>,
    /// Whether the end of the chunk's pack is proposed.
    is_ending_pack: bool,
    /// Set once the seal is proposed to the log, with the replicas that hold the full length.
    proposed: Option<Vec<usize>>,
    conflict: bool,
    /// Whether the seal proceeds even if no client is waiting.
    is_wanted: bool,
    /// For a file's tail: the writer sequence numbers of each voted prefix, by its length.
    marks: BTreeMap<u64, Vec<WriterMark>>,
    waiters: Vec<Waiter>,
    /// When to advance the task next.
    wake: Time,
}

impl SealTask {
    /// Makes all orders to this server due for resending.
    fn reset_sent_orders(&mut self, server: ServerId) {
        let members = &self.grant.members;
        self.asked.retain(|&i, _| members[i % members.len()].server != server);
    }
}

/// The seals in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Seals {
    /// Chunks being sealed.
    tasks: BTreeMap<ChunkId, SealTask>,
}

impl Seals {
    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.tasks.keys().copied()
    }

    pub(crate) fn is_sealing(&self, chunk: ChunkId) -> bool {
        self.tasks.contains_key(&chunk)
    }

    /// The chunks whose seal is proposed and not committed yet.
    pub(crate) fn decided(&self) -> impl Iterator<Item = (ChunkId, ChunkVersion)> {
        self.tasks
            .iter()
            .filter(|(_, task)| task.proposed.is_some())
            .map(|(chunk, task)| (*chunk, task.version))
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        self.tasks.values().map(|task| task.wake).min()
    }

    pub(crate) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.tasks.values().flat_map(|task| task.waiters.iter().map(|waiter| waiter.peer.clone()))
    }

    pub(crate) fn on_peer_lost(&mut self, peer: &Peer) {
        for task in self.tasks.values_mut() {
            task.waiters.retain(|waiter| waiter.peer != *peer);
        }
    }

    /// Starts to seal a chunk. `length` is its length if the writer knows that all its bytes are committed.
    pub(crate) fn begin(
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

    /// Returns the seal task of an open chunk, creating it if necessary.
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
        // A retry keeps its original deadline. Otherwise the client would never learn that the quorum is
        // lost.
        let deadline = task.waiters.iter().filter(|w| w.asked == asked).map(|w| w.deadline).min();
        task.waiters.retain(|w| w.peer != peer || w.asked != asked);
        task.waiters.push(Waiter { peer, asked, deadline: deadline.unwrap_or(latest), wants });
        self.advance_seal(cx, cluster, tails, chunk, out);
    }

    /// Seals an open chunk even if no client is waiting for it.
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

    /// Returns whether a server of an open chunk is disconnected, or its seal has been running for longer
    /// than `quick`.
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

    /// Seals a file's tail and then resumes a request.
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

    /// Like `after_seal`, but for an existing task that is abandoned when no request waits for it any more.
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

    /// Handles [`MasterRequest::SealTail`].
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

    /// Advances the seals that involve a server that has connected or disconnected.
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

    /// Resends the seal orders to a server that has registered again, since earlier ones may have been lost.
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
                task.reset_sent_orders(server);
                task.reset_reuse(server);
                let Some(known) = cluster.servers.by_id(server) else { continue };
                // Discard void votes, whose cause may have been temporary, such as a failed volume or an
                // unmounted disk.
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
        if let Some(task) = self.tasks.get_mut(&chunk).filter(|task| cx.now >= presumed_lost_at(cx, task)) {
            task.sufficient = task.accepted.or_else(|| cx.catalog.needed_length(chunk));
        }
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
        let stage = match cx.now {
            _ if cx.now < grace_end => Timeouts::Waiting,
            // Only wanted seals use stand-ins. An upload's writer still has the data and gets an error, but a
            // tail may be the only copy.
            _ if task.is_wanted && cx.now >= presumed_lost_at(cx, task) => Timeouts::Over,
            _ => Timeouts::GraceOver,
        };
        let decision = match awaits_seal_since_backup(cx, cluster, chunk) {
            true => wait_for_all(task),
            false => votes::decision(cx, cluster, task, &ballots, stage),
        };
        let uses_any_prefix = task.examined.is_some() || task.sufficient.is_some();
        self.request_votes(cx, cluster, chunk, &ballots, out);
        let (needed, answered) = match decision {
            Decision::Seal { length, crc, holders } => {
                self.propose_seal(cx, tails, chunk, length, crc, holders, out);
                return self.complete_with_seal(cx, chunk, out);
            }
            Decision::Complete { length, crc, holders, short } => {
                reached!("seal.complete_short_voter");
                // The length is known, but too few replicas hold the longest prefix durably.
                self.request_completion(cx, cluster, chunk, (length, crc), &holders, &short, out);
                if stage == Timeouts::Over && self.needs_stand_in(cluster, chunk, &ballots, &short) {
                    self.add_stand_in(cx, cluster, chunk, length, out);
                }
                (2, holders.len() as u8)
            }
            Decision::StandIn { length } => {
                self.add_stand_in(cx, cluster, chunk, length, out);
                (2, 1)
            }
            Decision::Conflict { length } => {
                self.note_conflict(chunk, length, out);
                (ballots.len() as u8, 0)
            }
            Decision::Wait { needed, answered } => {
                if uses_any_prefix {
                    self.add_new_incarnations(cx, cluster, chunk, out);
                }
                if stage == Timeouts::Over && answered < needed {
                    self.restore_damaged(cx, cluster, chunk, 0, out);
                }
                (needed.max(answered + u8::from(answered >= needed)), answered)
            }
        };
        self.abandon_blocked_pack(cx, cluster, chunk, &ballots, out);
        self.fail_expired_waiters(cx, chunk, needed, answered, out);
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        task.enough_at = Some(grace_end).filter(|end| *end < task.started + grace);
        let deadlines = task.waiters.iter().map(|w| w.deadline);
        let later = [grace_end, presumed_lost_at(cx, task)].into_iter().filter(|at| *at > cx.now);
        task.wake = deadlines
            .chain(later)
            .chain([cx.now + RESEND_INTERVAL])
            .min()
            .unwrap_or(cx.now + RESEND_INTERVAL);
    }

    /// If a tail cannot be sealed until dead servers return, returns the number of votes needed and the
    /// number received.
    pub(super) fn is_stuck(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Option<(u8, u8)> {
        let task = self.tasks.get(&chunk).filter(|task| task.proposed.is_none())?;
        let ballots = votes::ballots(cx, cluster, chunk, task);
        let is_lost = |(member, ballot): (&Member, &Ballot)| match ballot {
            Ballot::Prefix { .. } | Ballot::Void => true,
            Ballot::Waiting => false,
            Ballot::Away => cluster.servers.is_dead(member.server),
        };
        let is_stuck = task.grant.members.iter().zip(&ballots).all(is_lost)
            // The first attempts to restore a replica are likely to succeed. Later ones must not hide the tail.
            && (task.restoring.is_empty() || cx.now >= presumed_lost_at(cx, task) + loss_timeout(cx))
            && !awaits_seal_since_backup(cx, cluster, chunk);
        let votes = match votes::decide_among_live(cluster, task, &ballots, Timeouts::Over) {
            Decision::Wait { needed, answered } => (needed, answered),
            Decision::StandIn { .. } => (2, 1),
            _ => return None,
        };
        (is_stuck && cx.now >= presumed_lost_at(cx, task)).then_some(votes)
    }
}

/// Returns until when to wait for votes that are not required. There is no wait if the votes so far cover the
/// writer's committed length, or if only slow servers are missing. Otherwise the wait is as long again as the
/// required votes took. Without enough votes, it lasts for `seal_grace_ms`.
fn grace_end(cx: &Context, cluster: &Cluster, task: &SealTask, ballots: &[Ballot]) -> Time {
    let grace = ms(cx.config.seal_grace_ms);
    let latest = task.started + grace;
    if let Some(end) = task.enough_at {
        return end;
    }
    let decision = votes::decide_among_live(cluster, task, ballots, Timeouts::GraceOver);
    if matches!(decision, Decision::Wait { .. }) || cx.now >= latest {
        return latest;
    }
    // The other replicas still receive the data in flight, and then get the seal order.
    if matches!(decision, Decision::Seal { length, .. } if task.awaits.is_some_and(|awaits| length >= awaits))
    {
        return cx.now;
    }
    let missing = task.grant.members.iter().zip(ballots).filter(|(_, ballot)| **ballot == Ballot::Waiting);
    if missing.into_iter().all(|(member, _)| cluster.servers.is_slow(member.server)) {
        return cx.now;
    }
    // A hundredth of the grace period is negligible, but enough for messages in flight.
    latest.min(cx.now + cx.now.since(task.started) + Span(grace.0 / 100))
}

/// Returns the time after which an absent server is presumed lost. An operator need not wait for that.
fn presumed_lost_at(cx: &Context, task: &SealTask) -> Time {
    task.started + if task.examined.is_some() { ms(cx.config.seal_grace_ms) } else { loss_timeout(cx) }
}

fn loss_timeout(cx: &Context) -> Span {
    ms(cx.config.dead_after_ms.max(cx.config.seal_timeout_ms))
}
