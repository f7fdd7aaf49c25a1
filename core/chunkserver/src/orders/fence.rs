//! Fencing and voting (chunk protocol, rules 2 to 6).
//!
//! A fence takes effect in memory at once. The vote is sent only after the staged data is synced and then the
//! length and the fence are journaled. A crash between any two steps has therefore reported nothing: the
//! restart fences the replica, which has at least its READY length. Fencing an absent chunk journals a
//! tombstone before the vote in the same way.

use alloc::vec;
use alloc::vec::Vec;

use super::job::{Job, JobContext, JobEvent, JobKind, Suspended};
use crate::journal::Record;
use crate::out::SyncMode;
use crate::replica::tombstones::Tombstone;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability, Incarnation};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{FromServer, ReplicaState, Vote};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The subject of a vote: a chunk version, as granted to one incarnation of a volume.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct VoteSubject {
    pub(super) chunk: ChunkId,
    pub(super) version: ChunkVersion,
    pub(super) incarnation: Incarnation,
}

/// A job that fences a replica and then votes.
#[derive(Clone, Debug, Hash)]
pub(super) struct Fencing {
    pub(super) job: Job,
    subject: VoteSubject,
    durability: Durability,
    phase: Phase,
    /// The length that the writer knows to be committed. The job waits for it until `catch_up_until`.
    awaited_length: u64,
    catch_up_until: Time,
}

/// How long a lagging replica keeps accepting committed data before it votes. The rest is then copied.
const CATCH_UP_TIMEOUT: Span = Span::from_ms(3_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the remaining committed data to arrive through the pipeline.
    CatchingUp,
    /// Waiting for the stream's in-flight disk operations.
    AwaitingStreamIdle,
    /// Syncing the chunk file.
    Syncing,
    /// Journaling the fence.
    Logging,
}

impl JobKind for Fencing {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        let VoteSubject { chunk, version, .. } = self.subject;
        if self.phase == Phase::CatchingUp {
            return self.catch_up_then_fence(env);
        }
        if self.phase == Phase::Logging {
            if env.store.tombstones.mark_durable(chunk, version) {
                return self.subject.vote(env, Vote::Absent);
            }
            return self.subject.vote_current_prefix(env, self.job.volume);
        }
        if let Some(vote) = self.subject.immediate_vote(env, self.job.volume) {
            return self.subject.vote(env, vote);
        }
        match event {
            JobEvent::StreamIdle => {
                if !env.store.can_journal_data(env.cx, chunk) && self.job.sync_written_data(env) {
                    reached!("fence.syncs_staged");
                    self.phase = Phase::Syncing;
                    return self.run_script(env, None);
                }
                self.log_fence(env)
            }
            JobEvent::Disk { result } => self.run_script(env, Some(result)),
            _ => self.log_fence(env),
        }
    }

    fn awaits_stream_idle(&self) -> bool {
        matches!(self.phase, Phase::CatchingUp | Phase::AwaitingStreamIdle)
    }

    fn catch_up_deadline(&self) -> Option<Time> {
        (self.phase == Phase::CatchingUp).then_some(self.catch_up_until)
    }
}

impl Fencing {
    pub(super) fn start_fence(
        env: &mut JobContext,
        mut job: Job,
        subject: VoteSubject,
        durability: Durability,
        awaited_length: u64,
    ) -> Option<Fencing> {
        let VoteSubject { chunk, incarnation, .. } = subject;
        let Some(volume) = volume_of_incarnation(env, incarnation, durability) else {
            reached!("fence.other_incarnation");
            return subject.vote(env, Vote::OtherIncarnation);
        };
        job.volume = volume;
        let catch_up_until = env.cx.now + CATCH_UP_TIMEOUT;
        let mut fence = Fencing {
            job,
            subject,
            durability,
            phase: Phase::AwaitingStreamIdle,
            awaited_length,
            catch_up_until,
        };
        if !env.store.replicas.contains_key(&chunk) {
            fence.fence_absent(env)?;
        } else if let Some(vote) = subject.immediate_vote(env, volume) {
            return subject.vote(env, vote);
        } else {
            fence.catch_up_then_fence(env)?;
        }
        Some(fence)
    }

    /// Lets a lagging replica receive the remaining committed data before it is fenced. This is equivalent to
    /// the order arriving later. An earlier vote would leave the replica short, and the whole chunk would
    /// have to be copied.
    fn catch_up_then_fence(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let VoteSubject { chunk, version, .. } = self.subject;
        if let Some(replica) = env.store.replicas.get_mut(&chunk).filter(|replica| replica.version == version)
        {
            let length = replica.length;
            let may_receive_more =
                replica.stream().is_some_and(|stream| !stream.stopped && stream.gate.is_none());
            if length < self.awaited_length && may_receive_more && env.cx.now < self.catch_up_until {
                reached!("fence.follows");
                self.phase = Phase::CatchingUp;
                return Some(Suspended);
            }
        }
        self.phase = Phase::AwaitingStreamIdle;
        if env.store.fence_in_memory(env.cx, chunk, version) {
            return self.on_event(env, JobEvent::StreamIdle);
        }
        reached!("fence.waits_for_stream");
        Some(Suspended)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) => self.log_fence(env),
            Err(error) => {
                reached!("fence.sync_failed");
                let reason = alloc::format!("its bytes can't be synced: {error}");
                env.store.mark_damaged(env.cx, self.subject.chunk, &reason);
                self.subject.vote(env, Vote::Damaged)
            }
        }
    }

    fn log_fence(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let VoteSubject { chunk, version, .. } = self.subject;
        let mut records = env.store.end_stream(env.cx, chunk);
        let replica = env.store.replicas.require_mut(env.cx, chunk)?;
        let volume = replica.volume;
        let is_durable = replica.unsealed.as_ref().is_some_and(|unsealed| unsealed.fence_logged);
        if is_durable && records.is_empty() {
            reached!("fence.asked_again");
            return self.subject.vote_current_prefix(env, self.job.volume);
        }
        records.extend(replica.opened_records());
        records.push(Record::Fenced { chunk, fence: version });
        self.phase = Phase::Logging;
        let sync_mode = if self.durability == Durability::Sync { SyncMode::Sync } else { SyncMode::NoSync };
        env.store.log(env.cx, volume, records, self.job.waiter(), sync_mode);
        Some(Suspended)
    }

    fn fence_absent(&mut self, env: &mut JobContext) -> Option<Suspended> {
        reached!("fence.absent");
        let VoteSubject { chunk, version, .. } = self.subject;
        let has_tombstone = env
            .store
            .tombstones
            .get(&chunk)
            .is_some_and(|tombstone| tombstone.version >= version && tombstone.is_durable);
        let session = env.cx.session_id().unwrap_or_default();
        if has_tombstone {
            reached!("fence.tombstone_known");
            return self.subject.vote(env, Vote::Absent);
        }
        let volume = self.job.volume;
        env.store.tombstones.insert(chunk, Tombstone { version, session, volume, is_durable: false });
        self.phase = Phase::Logging;
        let records = vec![Record::Tombstone { chunk, version, session }];
        env.store.log(env.cx, volume, records, self.job.waiter(), SyncMode::Sync);
        Some(Suspended)
    }
}

impl VoteSubject {
    /// Returns the vote if it is already determined without any disk operation.
    pub(super) fn immediate_vote(self, env: &JobContext, volume: u16) -> Option<Vote> {
        let VoteSubject { chunk, version, .. } = self;
        let replica = env.store.replicas.get(&chunk)?;
        if replica.volume != volume {
            reached!("fence.other_volume");
            return Some(Vote::OtherIncarnation);
        }
        let fence = replica.unsealed.as_ref().and_then(|unsealed| unsealed.fence);
        let has_advanced = replica.version > version || replica.unsealed.is_none();
        let newer = if has_advanced { Some(replica.version) } else { fence.filter(|f| *f > version) };
        if let Some(version) = newer {
            reached!("fence.superseded");
            return Some(Vote::Superseded { version });
        }
        if replica.state() == ReplicaState::Damaged || replica.version < version {
            reached!("fence.damaged");
            return Some(Vote::Damaged);
        }
        None
    }

    /// Votes with the acknowledged prefix.
    pub(super) fn vote_current_prefix<T>(self, env: &mut JobContext, volume: u16) -> Option<T> {
        if let Some(vote) = self.immediate_vote(env, volume) {
            return self.vote(env, vote);
        }
        let Some(replica) = env.store.replicas.get_mut(&self.chunk) else {
            return self.vote(env, Vote::Damaged);
        };
        // Rule 5: a replica that could still grow must not vote.
        let is_final = replica.state() == ReplicaState::Fenced && !replica.has_stream();
        match replica.unsealed.as_mut() {
            Some(unsealed) if is_final && unsealed.fence == Some(self.version) => {
                unsealed.fence_logged = true
            }
            _ => {
                invariant_violated!(
                    env.cx.out,
                    "{} would vote without a fence at {}",
                    self.chunk,
                    self.version
                );
                return None;
            }
        }
        let vote = Vote::Prefix { length: replica.length, crc: replica.prefix_crc() };
        let marks =
            replica.unsealed.as_ref().map_or_else(Vec::new, |unsealed| unsealed.marks.within(replica.length));
        let VoteSubject { chunk, version, incarnation } = self;
        env.cx.send_to_master(FromServer::Vote { chunk, version, incarnation, vote, marks });
        None
    }

    /// Sends a vote. Always ends the job.
    pub(super) fn vote<T>(self, env: &mut JobContext, vote: Vote) -> Option<T> {
        let VoteSubject { chunk, version, incarnation } = self;
        env.cx.send_to_master(FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        None
    }
}

/// Returns the index of the volume if `incarnation` is still valid for it.
fn volume_of_incarnation(env: &JobContext, incarnation: Incarnation, durability: Durability) -> Option<u16> {
    let volume = env.store.volumes.volume_index(incarnation.volume)?;
    incarnation.stands(durability, env.store.volumes.incarnation(env.cx, volume)).then_some(volume)
}
