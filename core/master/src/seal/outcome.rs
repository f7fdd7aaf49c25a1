//! Completes a seal: logs the decision and responds to the waiting requests.

use alloc::format;
use alloc::vec::Vec;

use super::{Seals, Waiter, Wants};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::tails::OpenTails;
use cairn_core_catalog::Owner;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::{
    MasterReply, MasterRequest, ReplicaReport, ReplicaState, SealedChunk, ToServer,
};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

impl Seals {
    pub(super) fn propose_seal(
        &mut self,
        cx: &Context,
        tails: &OpenTails,
        chunk: ChunkId,
        length: u64,
        crc: u32,
        holders: Vec<usize>,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let version = task.version;
        task.proposed = Some(holders);
        task.wake = Time(u64::MAX);
        let of_more = task.marks.range(length..).next();
        let of_votes = task.marks.range(..=length).next_back().or(of_more);
        let mut marks = of_votes.map(|(_, marks)| marks.clone()).unwrap_or_default();
        marks.retain(|mark| mark.end <= length);
        marks.truncate(MAX_WRITER_SEQUENCES);
        let is_tail = cx.catalog.chunk(chunk).is_some_and(|entry| matches!(entry.owner, Owner::File(_)));
        let change = if is_tail {
            let modified = tails.modified(chunk, length).unwrap_or(cx.wall.at(cx.now));
            Change::SealTail { chunk, version, length, crc, marks, modified }
        } else {
            Change::SealChunk { chunk, version, length, crc }
        };
        out.propose(change);
    }

    /// Proposes `CompleteUpload` right behind the seal of an upload's last chunk, so that both share a log
    /// batch.
    pub(super) fn complete_with_seal(&mut self, cx: &Context, chunk: ChunkId, out: &mut Outbox) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let catalog = &cx.catalog;
        let is_sealed = |other: &ChunkId| *other == chunk || catalog.sealed(*other).is_some();
        let completes = |waiter: &Waiter| match &waiter.wants {
            Wants::Next { body: MasterRequest::CompleteUpload { upload, .. }, .. } => {
                catalog.upload(*upload).is_some_and(|upload| upload.chunks.iter().all(is_sealed))
            }
            _ => false,
        };
        let (complete, rest): (Vec<Waiter>, Vec<Waiter>) =
            core::mem::take(&mut task.waiters).into_iter().partition(completes);
        task.waiters = rest;
        for Waiter { peer, asked, wants, .. } in complete {
            if let Wants::Next { identity, body, .. } = wants {
                out.push(ComponentEvent::CompleteUpload((peer, asked, identity, body)));
            }
        }
    }

    pub(super) fn note_conflict(&mut self, chunk: ChunkId, length: u64, out: &mut Outbox) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        if !core::mem::replace(&mut task.conflict, true) {
            reached!("seal.conflict");
            out.note(
                Level::Alarm,
                format!("replicas of {chunk} differ within their first {length} bytes: it cannot be sealed"),
            );
        }
    }

    pub(super) fn fail_expired_waiters(
        &mut self,
        cx: &Context,
        chunk: ChunkId,
        needed: u8,
        answered: u8,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let (late, rest): (Vec<Waiter>, Vec<Waiter>) =
            core::mem::take(&mut task.waiters).into_iter().partition(|w| cx.now >= w.deadline);
        task.waiters = rest;
        if task.waiters.is_empty() && !task.is_wanted {
            self.tasks.remove(&chunk);
        }
        for waiter in late {
            reached!("seal.quorum_lost");
            let error = MasterError::QuorumLost { chunk, needed, answered };
            fail_waiter(waiter, error, out);
        }
    }

    /// Handles an applied seal: notifies the chunkservers and the waiting clients. The holders count as
    /// readable until they report.
    pub(crate) fn on_chunk_sealed(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        sealed: SealedChunk,
        out: &mut Outbox,
    ) {
        let chunk = sealed.chunk;
        let expected = cx.expected(chunk);
        cluster.locations.refresh(chunk, expected);
        let Some(task) = self.tasks.remove(&chunk) else { return };
        let holders = task.proposed.unwrap_or_default();
        for (i, member) in task.grant.members.iter().enumerate() {
            cluster.servers.spend(member.server, member.volume, chunk, sealed.length);
            let holds = holders.contains(&i);
            // A draining server may have a replica too, and must not count as drained before it has reported
            // it.
            if !holds && cluster.stays(member.server) {
                continue;
            }
            let report = ReplicaReport {
                chunk,
                volume: member.volume,
                version: task.version,
                length: sealed.length,
                crc: 0,
                state: if holds { ReplicaState::Fenced } else { ReplicaState::Open },
            };
            if cluster.servers.by_id(member.server).is_some_and(|server| server.live) {
                cluster.locations.set(member.server, report, expected);
            }
        }
        for member in &task.grant.members {
            cluster.servers.send(member.server, ToServer::Seal { base: task.version, sealed }, out);
        }
        for Waiter { peer, asked, wants, .. } in task.waiters {
            let reply = match wants {
                Wants::Length => Ok(MasterReply::Sealed(sealed)),
                Wants::End(identity, writer) => {
                    let end = cx.catalog.tail_end(&identity, (chunk, task.version), writer);
                    end.ok_or(MasterError::ChunkNotOpen(chunk))
                }
                Wants::Next { identity, body, before } => {
                    out.push(ComponentEvent::Resume((peer, asked, identity, body), before));
                    continue;
                }
            };
            out.reply(peer, asked.1, reply);
        }
    }

    /// Fails the waiting requests, because the seal record was rejected or the chunk was removed.
    pub(crate) fn fail_seal(&mut self, chunk: ChunkId, error: &MasterError, out: &mut Outbox) {
        for waiter in self.tasks.remove(&chunk).map(|task| task.waiters).unwrap_or_default() {
            reached!("seal.chunk_gone");
            fail_waiter(waiter, error.clone(), out);
        }
    }
}

/// Remembers the rejection of a parked request, so that a delayed duplicate is not executed after the client
/// has given up.
pub(super) fn fail_waiter(waiter: Waiter, error: MasterError, out: &mut Outbox) {
    match waiter.wants {
        Wants::Next { identity, body, .. } if body.rules().is_deduplicated() => {
            out.push(ComponentEvent::Reject((waiter.peer, waiter.asked, identity, body), error))
        }
        _ => out.reply(waiter.peer, waiter.asked.1, Err(error)),
    }
}
