//! Completes a seal: logs the decision and responds to the waiting requests.

use alloc::format;
use alloc::vec::Vec;

use super::ballot::Ballot;
use super::task::{Continuation, RESEND_INTERVAL, SealTask, Waiter};
use super::votes::Prefix;
use super::{SealEnv, Seals};
use crate::caller::{Parked, WaitFor};
use crate::context::outbox::{ComponentEvent, Outbox};
use cairn_core_catalog::Owner;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::{
    MasterReply, MasterRequest, ReplicaReport, ReplicaState, SealedChunk, ToServer, WriterMark,
};
use cairn_core_types::time::Time;
use cairn_core_types::{invariant_violated, reached};

impl SealTask {
    pub(super) fn propose_seal(&mut self, env: &mut SealEnv<'_>, prefix: Prefix, holders: Vec<usize>) {
        let SealTask { chunk, version, .. } = *self;
        let Prefix { length, crc } = prefix;
        let has_voted_for_it = |slot: &usize| self.votes[*slot] == Some(Ballot::Prefix { length, crc });
        if length > self.grant.capacity || !holders.iter().all(has_voted_for_it) {
            self.wake_at = env.cx.now + RESEND_INTERVAL;
            return invariant_violated!(
                env.out,
                "{:?} do not support sealing {chunk} at {length} bytes",
                self.votes
            );
        }
        self.proposed_holders = Some(holders);
        self.wake_at = Time(u64::MAX);
        self.may_be_short = env.cx.catalog.chunk(chunk).is_some_and(|entry| {
            entry.is_partially_referenced && entry.referenced_end.is_none_or(|end| end > length)
        });
        let is_tail = env.cx.catalog.chunk(chunk).is_some_and(|entry| matches!(entry.owner, Owner::File(_)));
        let change = if is_tail {
            let modified = env.tails.modified(chunk, length).unwrap_or(env.cx.wall.at(env.cx.now));
            Change::SealTail {
                chunk,
                version,
                length,
                crc,
                marks: self.writer_sequences_at(length),
                modified,
            }
        } else {
            Change::SealChunk { chunk, version, length, crc }
        };
        env.out.propose(change);
        self.complete_waiting_uploads(env);
    }

    fn writer_sequences_at(&self, length: u64) -> Vec<WriterMark> {
        let at_or_below = self.sequences_by_length.range(..=length).next_back();
        let nearest = at_or_below.or(self.sequences_by_length.range(length..).next());
        let mut sequences = nearest.map(|(_, sequences)| sequences.clone()).unwrap_or_default();
        sequences.retain(|sequence| sequence.end <= length);
        sequences.truncate(MAX_WRITER_SEQUENCES);
        sequences
    }

    /// Proposes `CompleteUpload` right behind the seal of an upload's last chunk, so that both share a log
    /// batch.
    fn complete_waiting_uploads(&mut self, env: &mut SealEnv<'_>) {
        let catalog = &env.cx.catalog;
        let is_sealed = |chunk: &ChunkId| *chunk == self.chunk || catalog.sealed(*chunk).is_some();
        let can_complete = |waiter: &mut Waiter| match &waiter.continuation {
            Continuation::Resume { body: MasterRequest::CompleteUpload { upload, .. }, .. } => {
                catalog.upload(*upload).is_some_and(|upload| upload.chunks.iter().all(is_sealed))
            }
            _ => false,
        };
        for Waiter { caller, continuation, .. } in self.waiters.extract_if(.., can_complete) {
            if let Continuation::Resume { body, .. } = continuation {
                env.out.push(ComponentEvent::CompleteUpload(Parked { caller, body }));
            }
        }
    }

    pub(super) fn report_conflict(&mut self, length: u64, out: &mut Outbox) {
        if !self.is_conflict_reported {
            self.is_conflict_reported = true;
            reached!("seal.conflict");
            let chunk = self.chunk;
            out.note(
                Level::Alarm,
                format!("replicas of {chunk} differ within their first {length} bytes: it cannot be sealed"),
            );
        }
    }

    pub(super) fn fail_expired_waiters(&mut self, env: &mut SealEnv<'_>, needed: u8, answered: u8) {
        let failure = self.failure(env.cx, env.cluster, needed, answered);
        for waiter in self.waiters.extract_if(.., |waiter| env.cx.now >= waiter.deadline) {
            if let Continuation::Resume { body: body @ MasterRequest::Edit { .. }, first_ignored_tail } =
                waiter.continuation
            {
                env.out.push(ComponentEvent::Resume(
                    Parked { caller: waiter.caller, body },
                    WaitFor::TailsBefore(first_ignored_tail),
                ));
                continue;
            }
            reached!("seal.quorum_lost");
            fail_waiter(waiter, failure.clone(), env.out);
        }
    }
}

impl Seals {
    /// Handles an applied seal: notifies the chunkservers and the waiting clients. The holders count as
    /// readable until they report.
    pub(crate) fn on_chunk_sealed(&mut self, env: &mut SealEnv<'_>, sealed: SealedChunk) {
        let SealEnv { cx, cluster, out, .. } = env;
        let chunk = sealed.chunk;
        let expected = cx.expected(chunk);
        cluster.locations.refresh(chunk, expected);
        let Some(task) = self.remove_task(chunk) else { return };
        self.short_seals += u64::from(task.may_be_short);
        let holders = task.proposed_holders.unwrap_or_default();
        for (slot, member) in task.grant.members.iter().enumerate() {
            cluster.servers.deduct_sealed_bytes(member.server, member.volume, chunk, sealed.length);
            let is_holder = holders.contains(&slot);
            // A draining server may have a replica too, and must not count as drained before it has reported
            // it.
            if !is_holder && cluster.remains_in_cluster(member.server) {
                continue;
            }
            let report = ReplicaReport {
                chunk,
                volume: member.volume,
                version: task.version,
                length: sealed.length,
                crc: 0,
                state: if is_holder { ReplicaState::Fenced } else { ReplicaState::Open },
            };
            if cluster.servers.by_id(member.server).is_some_and(|server| server.live) {
                cluster.locations.set(member.server, report, expected);
            }
        }
        for member in &task.grant.members {
            cluster.servers.send(member.server, ToServer::Seal { base: task.version, sealed }, out);
        }
        for Waiter { caller, continuation, .. } in task.waiters {
            match continuation {
                Continuation::ReplyWithLength => out.respond(&caller, Ok(MasterReply::Sealed(sealed))),
                Continuation::ReplyWithTailEnd(writer) => {
                    let end = cx.catalog.tail_end(&caller.identity, chunk, task.version, writer);
                    out.respond(&caller, end.ok_or(MasterError::ChunkNotOpen(chunk)));
                }
                Continuation::Resume { body, first_ignored_tail } => out.push(ComponentEvent::Resume(
                    Parked { caller, body },
                    WaitFor::TailsBefore(first_ignored_tail),
                )),
            }
        }
    }

    /// Fails the waiting requests, because the seal record was rejected or the chunk was removed.
    pub(crate) fn fail_seal(&mut self, chunk: ChunkId, error: &MasterError, out: &mut Outbox) {
        for waiter in self.remove_task(chunk).map(|task| task.waiters).unwrap_or_default() {
            reached!("seal.chunk_gone");
            fail_waiter(waiter, error.clone(), out);
        }
    }
}

/// Remembers the rejection of a parked request, so that a delayed duplicate is not executed after the client
/// has given up.
pub(super) fn fail_waiter(waiter: Waiter, error: MasterError, out: &mut Outbox) {
    match waiter.continuation {
        Continuation::Resume { body, .. } if body.rules().is_deduplicated() => {
            out.push(ComponentEvent::Reject(Parked { caller: waiter.caller, body }, error))
        }
        _ => out.respond(&waiter.caller, Err(error)),
    }
}
