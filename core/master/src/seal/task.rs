//! The state of one seal, and the step that decides what it does next.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::SealEnv;
use super::backup::{
    awaits_seal_since_backup, sealed_since_backup, wait_for_reports, warn_if_data_may_be_lost,
};
use super::ballot::{Ballot, Decision, Timeouts};
use super::votes::{self, Prefix};
use crate::caller::{Caller, Obstacle, RequestKey};
use crate::cluster::Cluster;
use crate::context::{Context, RECONNECT_TIMEOUT};
use cairn_core_catalog::{OpenChunk, Owner};
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ChunkVersion, ServerId, WriterId};
use cairn_core_types::message::{MasterRequest, Member, WriterMark};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant, reached};

/// Unanswered orders are resent after this interval.
pub(super) const RESEND_INTERVAL: Span = Span::from_ms(2_000);

/// A client request that is waiting for a seal.
#[derive(Clone, Debug, Hash)]
pub(super) struct Waiter {
    pub(super) caller: Caller,
    pub(super) deadline: Time,
    pub(super) continuation: Continuation,
    /// The obstacle that the client was last told about.
    pub(super) explained: Option<Obstacle>,
}

/// What happens to a waiting request once the chunk is sealed.
#[derive(Clone, Debug, Hash)]
pub(super) enum Continuation {
    ReplyWithLength,
    /// The reply includes the outcome of this writer's last batch.
    ReplyWithTailEnd(WriterId),
    /// The request does not wait for tails that were opened after it arrived.
    Resume {
        body: MasterRequest,
        first_ignored_tail: ChunkId,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    /// Neither a client nor the master needs the seal any more.
    Abandoned,
}

/// A chunk being sealed. A *slot* is the index of a replica in `grant` and in `votes`.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SealTask {
    pub(super) chunk: ChunkId,
    pub(super) version: ChunkVersion,
    /// The grant, extended by the stand-ins for lost replicas.
    pub(super) grant: OpenChunk,
    /// The slots from this one on belong to stand-ins.
    pub(super) granted_count: usize,
    pub(super) started: Time,
    /// The final committed length, if the writer has reported it.
    pub(super) writer_length: Option<u64>,
    /// Once enough votes have arrived, until when to wait for the remaining ones.
    optional_votes_deadline: Option<Time>,
    pub(super) votes: Vec<Option<Ballot>>,
    /// By slot.
    pub(super) fence_sent_at: BTreeMap<usize, Time>,
    pub(super) completion_sent_at: BTreeMap<usize, Time>,
    /// The slots that responded to a completion order with their old length.
    pub(super) failed_completions: BTreeSet<usize>,
    /// The servers that have yet to respond to an order to restore their damaged replica.
    pub(super) restoring: BTreeSet<ServerId>,
    /// When each server may get that order again.
    pub(super) next_restore: BTreeMap<ServerId, Time>,
    /// A prefix of at least this length may be sealed without the required votes.
    pub(super) sufficient_length: Option<u64>,
    pub(super) examined_by_operator_at: Option<Time>,
    pub(super) operator_accepted_length: Option<u64>,
    /// Whether the end of the chunk's pack is proposed.
    pub(super) is_ending_pack: bool,
    /// Set once the seal is proposed to the log: the slots that hold the full length.
    pub(super) proposed_holders: Option<Vec<usize>>,
    pub(super) is_conflict_reported: bool,
    pub(super) runs_without_waiters: bool,
    /// For a file's tail: the writer sequence numbers of each voted prefix.
    pub(super) sequences_by_length: BTreeMap<u64, Vec<WriterMark>>,
    pub(super) waiters: Vec<Waiter>,
    /// The requests that were told about an obstacle, with their deadlines, until their retries arrive.
    pub(super) awaited_retries: BTreeMap<RequestKey, (Time, Obstacle)>,
    /// Whether the proposed length may cut off bytes that an extent refers to.
    pub(super) may_be_short: bool,
    pub(super) wake_at: Time,
}

impl SealTask {
    pub(super) fn new(now: Time, chunk: ChunkId, version: ChunkVersion, grant: OpenChunk) -> SealTask {
        let granted_count = grant.members.len();
        let votes = alloc::vec![None; granted_count];
        SealTask {
            chunk,
            version,
            grant,
            granted_count,
            started: now,
            votes,
            wake_at: now,
            ..SealTask::default()
        }
    }

    pub(super) fn is_proposed(&self) -> bool {
        self.proposed_holders.is_some()
    }

    /// Sends the orders that are due, and proposes the seal if the votes allow it.
    pub(super) fn advance(&mut self, env: &mut SealEnv<'_>) -> Progress {
        let SealEnv { cx, .. } = *env;
        let chunk = self.chunk;
        invariant!(
            self.votes.len() == self.grant.members.len() && self.granted_count <= self.votes.len(),
            "the slots of {chunk} are inconsistent"
        );
        if cx.now >= presumed_lost_at(cx, self) {
            self.sufficient_length =
                self.operator_accepted_length.or_else(|| cx.catalog.needed_length(chunk));
        }
        if self.is_proposed() {
            return Progress::Running;
        }
        if let Some(sealed) = sealed_since_backup(cx, env.cluster, chunk) {
            reached!("seal.since_backup");
            self.propose_seal(env, Prefix { length: sealed.length, crc: sealed.crc }, Vec::new());
            return Progress::Running;
        }
        let ballots = self.ballots(cx, env.cluster);
        let grace_end = grace_end(cx, env.cluster, self, &ballots);
        let is_timed_out = self.runs_without_waiters && cx.now >= presumed_lost_at(cx, self);
        let stage = if cx.now < grace_end {
            Timeouts::Waiting
        } else if is_timed_out || self.is_upload_with_lost_replica(cx, env.cluster, &ballots) {
            Timeouts::Over
        } else {
            Timeouts::GraceOver
        };
        let decision = if awaits_seal_since_backup(cx, env.cluster, chunk) {
            wait_for_reports(self)
        } else {
            votes::decision(cx, env.cluster, self, &ballots, stage)
        };
        self.request_votes(env, &ballots);
        let (needed, answered) = match decision {
            Decision::Seal { length, crc, holders } => {
                if length == 0 {
                    warn_if_data_may_be_lost(env, chunk);
                }
                self.propose_seal(env, Prefix { length, crc }, holders);
                return Progress::Running;
            }
            Decision::Complete { length, crc, holders, short } => {
                reached!("seal.complete_short_voter");
                // The length is known, but too few replicas hold the longest prefix durably.
                self.request_completion(env, Prefix { length, crc }, &holders, &short);
                if stage == Timeouts::Over && self.needs_stand_in(env.cluster, &ballots, &short) {
                    self.add_stand_in(env, length);
                }
                (2, holders.len() as u8)
            }
            Decision::StandIn { length } => {
                self.add_stand_in(env, length);
                (2, 1)
            }
            Decision::Conflict { length } => {
                self.report_conflict(length, env.out);
                (ballots.len() as u8, 0)
            }
            Decision::Wait { needed, answered } => {
                let uses_any_prefix =
                    self.examined_by_operator_at.is_some() || self.sufficient_length.is_some();
                if uses_any_prefix {
                    self.add_new_incarnations(env);
                }
                if stage == Timeouts::Over && is_timed_out && answered < needed {
                    self.restore_damaged(env, 0);
                }
                (needed.max(answered + 1), answered)
            }
        };
        self.abandon_blocked_pack(env, &ballots);
        self.fail_expired_waiters(env, needed, answered);
        self.explain_wait(env, needed, answered);
        if self.waiters.is_empty() && self.awaited_retries.is_empty() && !self.runs_without_waiters {
            return Progress::Abandoned;
        }
        self.schedule_wake(cx, grace_end);
        Progress::Running
    }

    /// The seal of an upload ends with its writer's request, which is before any replica is presumed lost. So
    /// it may use a stand-in as soon as a replica is known to be lost.
    fn is_upload_with_lost_replica(&self, cx: &Context, cluster: &Cluster, ballots: &[Ballot]) -> bool {
        let is_lost = |(member, ballot): (&Member, &Ballot)| {
            *ballot == Ballot::Void || cluster.servers.is_dead(member.server)
        };
        cx.catalog.chunk(self.chunk).is_some_and(|entry| matches!(entry.owner, Owner::Upload(_)))
            && !cx.has_led_for_less_than(RECONNECT_TIMEOUT)
            && self.grant.members.iter().zip(ballots).any(is_lost)
    }

    fn schedule_wake(&mut self, cx: &Context, grace_end: Time) {
        let is_grace_shortened = grace_end < self.started + ms(cx.config.seal_grace_ms);
        self.optional_votes_deadline = is_grace_shortened.then_some(grace_end);
        let deadlines = self.waiters.iter().map(|waiter| waiter.deadline);
        let for_waiters = [self.edit_deadline(cx), self.started + votes::upload_completion_timeout(cx)];
        let has_waiters = !self.waiters.is_empty() || !self.awaited_retries.is_empty();
        let for_waiters = for_waiters.into_iter().filter(|_| has_waiters);
        let timeouts = [grace_end, presumed_lost_at(cx, self)].into_iter().chain(for_waiters);
        let resends = self
            .fence_sent_at
            .values()
            .chain(self.completion_sent_at.values())
            .map(|at| *at + RESEND_INTERVAL);
        let timeouts = timeouts.chain(resends).filter(|at| *at > cx.now);
        self.wake_at = deadlines.chain(timeouts).fold(cx.now + RESEND_INTERVAL, Time::min);
    }

    /// If the seal cannot proceed until dead servers return, returns the numbers of needed and of received
    /// votes.
    pub(super) fn vote_shortfall(&self, cx: &Context, cluster: &Cluster) -> Option<(u8, u8)> {
        if self.is_proposed() {
            return None;
        }
        let ballots = self.ballots(cx, cluster);
        let is_final = |(replica, ballot): (&Member, &Ballot)| match ballot {
            Ballot::Prefix { .. } | Ballot::Void => true,
            Ballot::Waiting => false,
            Ballot::Away => cluster.servers.is_dead(replica.server),
        };
        let is_stuck = self.grant.members.iter().zip(&ballots).all(is_final)
            // The first attempts to restore a replica are likely to succeed. Later ones must not hide the
            // tail.
            && (self.restoring.is_empty() || cx.now >= presumed_lost_at(cx, self) + loss_timeout(cx))
            && !awaits_seal_since_backup(cx, cluster, self.chunk);
        let shortfall = match votes::decide_among_live(cluster, self, &ballots, Timeouts::Over) {
            Decision::Wait { needed, answered } => (needed, answered),
            Decision::StandIn { .. } => (2, 1),
            _ => return None,
        };
        (is_stuck && cx.now >= presumed_lost_at(cx, self)).then_some(shortfall)
    }
}

/// Returns until when to wait for votes that are not required. There is no wait if the votes so far cover the
/// writer's committed length, or if only slow servers are missing. Otherwise the wait is as long again as the
/// required votes took. Without enough votes, it lasts for `seal_grace_ms`.
fn grace_end(cx: &Context, cluster: &Cluster, task: &SealTask, ballots: &[Ballot]) -> Time {
    let grace = ms(cx.config.seal_grace_ms);
    let latest = task.started + grace;
    if let Some(end) = task.optional_votes_deadline {
        return end;
    }
    let decision = votes::decide_among_live(cluster, task, ballots, Timeouts::GraceOver);
    if matches!(decision, Decision::Wait { .. }) || cx.now >= latest {
        return latest;
    }
    // The other replicas still receive the data in flight, and then get the seal order.
    if matches!(decision, Decision::Seal { length, .. } if task.writer_length.is_some_and(|committed| length >= committed))
    {
        return cx.now;
    }
    let mut missing =
        task.grant.members.iter().zip(ballots).filter(|(_, ballot)| **ballot == Ballot::Waiting);
    if missing.all(|(member, _)| cluster.servers.is_slow(member.server)) {
        return cx.now;
    }
    // A hundredth of the grace period is negligible, but enough for messages in flight.
    latest.min(cx.now + cx.now.since(task.started) + Span(grace.0 / 100))
}

/// Returns the time after which an absent server is presumed lost. An operator need not wait for that.
pub(super) fn presumed_lost_at(cx: &Context, task: &SealTask) -> Time {
    task.started
        + if task.examined_by_operator_at.is_some() { ms(cx.config.seal_grace_ms) } else { loss_timeout(cx) }
}

pub(super) fn loss_timeout(cx: &Context) -> Span {
    ms(cx.config.dead_after_ms.max(cx.config.seal_timeout_ms))
}
