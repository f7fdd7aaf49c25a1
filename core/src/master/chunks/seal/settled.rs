//! Completes a seal: logs the decision and responds to the waiting requests.

use alloc::format;
use alloc::vec::Vec;

use super::{Waiter, Wants};
use crate::config::ms;
use crate::error::MasterError;
use crate::id::ChunkId;
use crate::machine::Level;
use crate::master::Master;
use crate::master::catalog::Owner;
use crate::master::command::{Change, MAX_MARKS};
use crate::master::machine::Fx;
use crate::master::requests::to_change;
use crate::message::{MasterReply, MasterRequest, ReplicaReport, ReplicaState, SealedChunk, ToServer};
use crate::reached;
use crate::time::Time;

impl Master {
    pub(super) fn propose_seal(
        &mut self,
        now: Time,
        chunk: ChunkId,
        length: u64,
        crc: u32,
        holders: Vec<usize>,
    ) {
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        let version = task.version;
        task.proposed = Some(holders);
        task.wake = Time(u64::MAX);
        let of_more = task.marks.range(length..).next();
        let of_votes = task.marks.range(..=length).next_back().or(of_more);
        let mut marks = of_votes.map(|(_, marks)| marks.clone()).unwrap_or_default();
        marks.retain(|mark| mark.end <= length);
        marks.truncate(MAX_MARKS);
        let is_tail = self.catalog.chunk(chunk).is_some_and(|entry| matches!(entry.owner, Owner::File(_)));
        let change = if is_tail {
            let modified = self.chunks.growing.modified(chunk, length).unwrap_or(self.wall.at(now));
            Change::SealTail { chunk, version, length, crc, marks, modified }
        } else {
            Change::SealChunk { chunk, version, length, crc }
        };
        self.propose(now, change);
    }

    /// Proposes `CompleteUpload` right behind the seal of an upload's last chunk, so that both share a log
    /// batch.
    pub(super) fn complete_with_seal(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        let catalog = &self.catalog;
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
            if let Wants::Next { identity, body, .. } = wants
                && let Ok(change) = to_change(&self.catalog, &self.config, &identity, body)
            {
                self.on_change(now, peer, asked, change, fx);
            }
        }
    }

    pub(super) fn note_conflict(&mut self, chunk: ChunkId, length: u64, fx: &mut Fx) {
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        if !core::mem::replace(&mut task.conflict, true) {
            reached!("seal.conflict");
            fx.note(
                Level::Alarm,
                format!("replicas of {chunk} differ within their first {length} bytes: it cannot be sealed"),
            );
        }
    }

    pub(super) fn give_up_waiters(
        &mut self,
        now: Time,
        chunk: ChunkId,
        needed: u8,
        answered: u8,
        fx: &mut Fx,
    ) {
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        let (late, rest): (Vec<Waiter>, Vec<Waiter>) =
            core::mem::take(&mut task.waiters).into_iter().partition(|w| now >= w.deadline);
        task.waiters = rest;
        if task.waiters.is_empty() && !task.is_wanted {
            self.chunks.seals.remove(&chunk);
        }
        for waiter in late {
            reached!("seal.quorum_lost");
            let error = MasterError::QuorumLost { chunk, needed, answered };
            self.note_refusal(&waiter, &error);
            self.reply(waiter.peer, waiter.asked.1, Err(error), fx);
        }
    }

    /// Handles an applied seal: notifies the chunkservers and the waiting clients. The holders count as
    /// readable until they report.
    pub(in crate::master) fn on_chunk_sealed(&mut self, now: Time, sealed: SealedChunk, fx: &mut Fx) {
        let chunk = sealed.chunk;
        self.chunks.repair.delay(chunk, now + ms(self.config.repair_delay_ms));
        let expected = self.expected(chunk);
        self.chunks.locations.refresh(chunk, expected);
        let Some(task) = self.chunks.seals.remove(&chunk) else { return };
        let holders = task.proposed.unwrap_or_default();
        for (i, member) in task.grant.members.iter().enumerate() {
            self.servers.spend(member.server, member.volume, chunk, sealed.length);
            let holds = holders.contains(&i);
            // A draining server may have a replica too, and must not count as drained before it has reported
            // it.
            if !holds && self.stays(member.server) {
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
            if self.servers.by_id(member.server).is_some_and(|server| server.live) {
                self.chunks.locations.set(member.server, report, expected);
            }
        }
        for member in &task.grant.members {
            self.servers.send(member.server, ToServer::Seal { base: task.version, sealed }, fx);
        }
        for Waiter { peer, asked, wants, .. } in task.waiters {
            let reply = match wants {
                Wants::Length => Ok(MasterReply::Sealed(sealed)),
                Wants::End(identity, writer) => {
                    let end = self.catalog.tail_end(&identity, (chunk, task.version), writer);
                    end.ok_or(MasterError::ChunkNotOpen(chunk))
                }
                Wants::Next { identity, body, before } => {
                    self.carry_out(now, peer, asked, &identity, body, before, fx);
                    continue;
                }
            };
            self.reply(peer, asked.1, reply, fx);
        }
    }

    /// Remembers the rejection of a parked request, so that a delayed duplicate is not executed after the
    /// client has given up.
    fn note_refusal(&mut self, waiter: &Waiter, error: &MasterError) {
        if matches!(waiter.wants, Wants::Next { .. }) {
            let (client, request) = waiter.asked;
            self.clients.refused.remember(client, request, Err(error.clone()), self.clients.requests);
        }
    }

    /// Fails the waiting requests, because the seal record was rejected or the chunk was removed.
    pub(in crate::master) fn fail_seal(&mut self, chunk: ChunkId, error: &MasterError, fx: &mut Fx) {
        for waiter in self.chunks.seals.remove(&chunk).map(|task| task.waiters).unwrap_or_default() {
            reached!("seal.chunk_gone");
            self.note_refusal(&waiter, error);
            self.reply(waiter.peer, waiter.asked.1, Err(error.clone()), fx);
        }
    }
}
