//! Seals an open chunk: fences its replicas, collects their votes, extends short replicas, and logs the
//! length (chunk protocol, rules 1 to 9, 16, 20).
//!
//! The decision itself is the pure function `decide`. A task lives while a client waits for it or the master
//! wants the chunk sealed. A vote is durable on its chunkserver, so each replica needs to vote only once per
//! task. This module never truncates or deletes data.

mod ballot;
mod settled;
mod since;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::ballot::{Ballot, Decision, Patience, decide};
use super::placement;
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{
    ChunkId, ChunkVersion, ClientId, FileId, Incarnation, Peer, RequestId, ServerId, UploadId, WriterId,
};
use crate::master::Master;
use crate::master::catalog::OpenChunk;
use crate::master::machine::Fx;
use crate::message::{
    Identity, MasterReply, MasterRequest, Member, StorageClass, ToServer, Vote, WriterMark,
};
use crate::reached;
use crate::time::{Span, Time};

/// Unanswered orders are resent after this interval.
const REPEAT: Span = Span::from_ms(2_000);

/// The vote of a server that has no data of the chunk.
const ABSENT: Ballot = Ballot::Prefix { length: 0, crc: 0 };

/// A client request that is waiting for a seal.
#[derive(Clone, Debug, Hash)]
pub(in crate::master) struct Waiter {
    pub(in crate::master) peer: Peer,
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

/// A request that has to wait for a seal.
pub(in crate::master) type Parked = (Peer, (ClientId, RequestId), Identity, MasterRequest);

/// A chunk being sealed.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct SealTask {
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
    /// Set once the seal is proposed to the log, with the replicas that hold the full length.
    proposed: Option<Vec<usize>>,
    conflict: bool,
    /// Whether the seal proceeds even if no client is waiting.
    is_wanted: bool,
    /// For a file's tail: the writer sequence numbers of each voted prefix, by its length.
    marks: BTreeMap<u64, Vec<WriterMark>>,
    pub(in crate::master) waiters: Vec<Waiter>,
    /// When to advance the task next.
    pub(in crate::master) wake: Time,
}

impl SealTask {
    pub(in crate::master) fn is_decided(&self) -> bool {
        self.proposed.is_some()
    }

    /// Records that everything written to the chunk is committed, and that its length is `length`.
    pub(in crate::master) fn await_length(&mut self, length: u64) {
        self.awaits = Some(length);
    }

    pub(in crate::master) fn version(&self) -> ChunkVersion {
        self.version
    }

    /// Makes all orders to this server due for resending.
    fn forget_asked(&mut self, server: ServerId) {
        let members = &self.grant.members;
        self.asked.retain(|&i, _| members[i % members.len()].server != server);
    }
}

impl Master {
    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(in crate::master) fn on_seal_chunk(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        upload: UploadId,
        (chunk, version): (ChunkId, ChunkVersion),
        length: Option<u64>,
        fx: &mut Fx,
    ) {
        let found = self.catalog.writable_upload(identity, upload).and_then(|entry| {
            let listed = entry.chunks.contains(&chunk);
            self.catalog.chunk(chunk).filter(|_| listed).ok_or(MasterError::ChunkNotOpen(chunk))
        });
        let entry = match found {
            Ok(entry) => entry,
            Err(error) => return self.reply(from, asked.1, Err(error), fx),
        };
        if let Some(sealed) = entry.sealed(chunk) {
            return self.reply(from, asked.1, Ok(MasterReply::Sealed(sealed)), fx);
        }
        let Some(grant) = entry.open().filter(|_| entry.version == version).cloned() else {
            return self.reply(from, asked.1, Err(MasterError::ChunkNotOpen(chunk)), fx);
        };
        self.seal_task(now, chunk, version, grant).awaits = length;
        self.wait_for_seal(now, chunk, (from, asked), Wants::Length, fx);
    }

    /// Returns the seal task of an open chunk, creating it if necessary.
    pub(in crate::master) fn seal_task(
        &mut self,
        now: Time,
        chunk: ChunkId,
        version: ChunkVersion,
        grant: OpenChunk,
    ) -> &mut SealTask {
        let members = grant.members.len();
        self.chunks.seals.entry(chunk).or_insert_with(|| {
            let votes = alloc::vec![None; members];
            SealTask { version, grant, members, started: now, votes, wake: now, ..SealTask::default() }
        })
    }

    fn wait_for_seal(
        &mut self,
        now: Time,
        chunk: ChunkId,
        (peer, asked): (Peer, (ClientId, RequestId)),
        wants: Wants,
        fx: &mut Fx,
    ) {
        let latest = now + ms(self.config.seal_timeout_ms);
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        // A retry keeps its original deadline. Otherwise the client would never learn that the quorum is
        // lost.
        let deadline = task.waiters.iter().filter(|w| w.asked == asked).map(|w| w.deadline).min();
        task.waiters.retain(|w| w.peer != peer || w.asked != asked);
        task.waiters.push(Waiter { peer, asked, deadline: deadline.unwrap_or(latest), wants });
        self.advance_seal(now, chunk, fx);
    }

    /// Seals an open chunk even if no client is waiting for it.
    pub(in crate::master) fn want_seal(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let Some(entry) = self.catalog.chunk(chunk) else { return };
        let (Some(grant), version) = (entry.open().cloned(), entry.version) else { return };
        let task = self.seal_task(now, chunk, version, grant);
        if !core::mem::replace(&mut task.is_wanted, true) {
            self.advance_seal(now, chunk, fx);
        }
    }

    /// Returns whether a server of an open chunk is disconnected, or its seal has been running for longer
    /// than `quick`.
    pub(in crate::master) fn is_slow_to_seal(&self, now: Time, chunk: ChunkId, quick: Span) -> bool {
        let mut members = self.catalog.open_chunk(chunk).into_iter().flat_map(|open| &open.members);
        members.any(|member| self.servers.peer(member.server).is_none())
            || self.chunks.seals.get(&chunk).is_some_and(|task| now >= task.started + quick)
    }

    /// Seals a file's tail and then resumes a request.
    pub(in crate::master) fn after_seal(&mut self, now: Time, held: Parked, chunk: ChunkId, fx: &mut Fx) {
        self.want_seal(now, chunk, fx);
        self.wait_with(now, held, chunk, fx);
    }

    /// Like `after_seal`, but for an existing task that is abandoned when no request waits for it any more.
    pub(in crate::master) fn wait_with(&mut self, now: Time, held: Parked, chunk: ChunkId, fx: &mut Fx) {
        let (peer, asked, identity, body) = held;
        let wants = Wants::Next { identity, body, before: self.catalog.next_chunk() };
        self.wait_for_seal(now, chunk, (peer, asked), wants, fx);
    }

    /// Handles [`MasterRequest::SealTail`].
    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(in crate::master) fn on_seal_tail(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        file: FileId,
        (chunk, version): (ChunkId, ChunkVersion),
        writer: WriterId,
        fx: &mut Fx,
    ) {
        let may_seal = self.catalog.may_seal(identity, file);
        if self.access.is_closed()
            && let Err(error @ MasterError::PermissionDenied { .. }) = may_seal
        {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if let Some(end) = self.catalog.tail_end(identity, (chunk, version), writer) {
            return self.reply(from, asked.1, Ok(end), fx);
        }
        let is_tail = self.catalog.tail(file).is_some_and(|(tail, at, _)| (tail, at) == (chunk, version));
        if let Err(error) = may_seal {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if !is_tail {
            return self.reply(from, asked.1, Err(MasterError::ChunkNotOpen(chunk)), fx);
        }
        self.want_seal(now, chunk, fx);
        self.wait_for_seal(now, chunk, (from, asked), Wants::End(identity.clone(), writer), fx);
    }

    pub(in crate::master) fn advance_due_seals(&mut self, now: Time, fx: &mut Fx) {
        let due: Vec<ChunkId> =
            self.chunks.seals.iter().filter(|(_, task)| now >= task.wake).map(|(chunk, _)| *chunk).collect();
        for chunk in due {
            self.advance_seal(now, chunk, fx);
        }
    }

    /// Advances the seals that involve a server that has connected or disconnected.
    pub(in crate::master) fn advance_seals_of(&mut self, now: Time, server: ServerId, fx: &mut Fx) {
        for chunk in self.seals_of(server) {
            self.advance_seal(now, chunk, fx);
        }
    }

    /// Resends the seal orders to a server that has registered again, since earlier ones may have been lost.
    pub(in crate::master) fn fence_again(&mut self, now: Time, server: ServerId, fx: &mut Fx) {
        for chunk in self.seals_of(server) {
            if let Some(task) = self.chunks.seals.get_mut(&chunk) {
                task.forget_asked(server);
                let Some(now) = self.servers.by_id(server) else { continue };
                // Discard void votes, whose cause may have been temporary, such as a failed volume or an
                // unmounted disk.
                for (vote, member) in task.votes.iter_mut().zip(&task.grant.members) {
                    let stands = now.stands(member, task.grant.durability);
                    if member.server == server && !(stands && matches!(vote, Some(Ballot::Prefix { .. }))) {
                        reached!("seal.asked_anew");
                        *vote = None;
                    }
                }
            }
            self.advance_seal(now, chunk, fx);
        }
    }

    fn seals_of(&self, server: ServerId) -> Vec<ChunkId> {
        let has = |task: &SealTask| task.grant.members.iter().any(|m| m.server == server);
        self.chunks.seals.iter().filter(|(_, task)| has(task)).map(|(chunk, _)| *chunk).collect()
    }

    pub(in crate::master) fn on_vote(
        &mut self,
        now: Time,
        server: ServerId,
        chunk: ChunkId,
        version: ChunkVersion,
        incarnation: Incarnation,
        (vote, marks): (Vote, Vec<WriterMark>),
        fx: &mut Fx,
    ) {
        let Some(task) = self.chunks.seals.get_mut(&chunk).filter(|task| task.version == version) else {
            return;
        };
        let Some(i) = task.grant.members.iter().position(|m| m.server == server) else { return };
        let granted = task.grant.members[i].incarnation();
        let stands = granted.stands(task.grant.durability, incarnation);
        if stands && vote == Vote::OtherIncarnation && task.votes[i] == Some(ABSENT) {
            // The server voted that it has no data, registered again, and lost that vote with its journal.
            reached!("seal.vote_forgotten");
            task.votes[i] = None;
            task.forget_asked(server);
            return self.advance_seal(now, chunk, fx);
        }
        if stands && vote == Vote::OtherIncarnation && i >= task.members {
            // A previous leader chose this server as a stand-in on a different volume. Try the next volume.
            let volumes = self.servers.by_id(server).map_or(&[][..], |server| &server.volumes);
            let had = volumes.iter().position(|v| v.volume == task.grant.members[i].volume);
            if let Some(next) = volumes.iter().cycle().nth(had.map_or(0, |had| had + 1)) {
                reached!("seal.stand_in_elsewhere");
                task.grant.members[i].volume = next.volume;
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
        if shrinks {
            reached!("seal.vote_shrinks");
        } else {
            task.votes[i] = Some(ballot);
        }
        self.advance_seal(now, chunk, fx);
    }

    /// Voids a server's vote because its replica turned out to be corrupt, so that other replicas cannot copy
    /// from it.
    pub(in crate::master) fn take_vote_back(&mut self, server: ServerId, chunk: ChunkId) {
        let Some(task) = self.chunks.seals.get_mut(&chunk).filter(|task| task.proposed.is_none()) else {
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

    /// Returns the current ballot of each replica.
    fn ballots(&self, chunk: ChunkId, task: &SealTask) -> Vec<Ballot> {
        let was_moved = self.was_moved_on(chunk);
        let ballot = |(member, vote): (&Member, &Option<Ballot>)| {
            if let Some(ballot) = vote {
                return if was_moved && *ballot == ABSENT { Ballot::Void } else { *ballot };
            }
            match self.servers.by_id(member.server) {
                Some(server) if !server.is_usable() => Ballot::Away,
                Some(server) if server.stands(member, task.grant.durability) => Ballot::Waiting,
                Some(_) => Ballot::Void,
                None => Ballot::Away,
            }
        };
        task.grant.members.iter().zip(&task.votes).map(ballot).collect()
    }

    /// Decides, taking dead servers into account. If all short voters are dead, a stand-in is needed. If all
    /// holders of the longest prefix are dead, their votes are ignored. That is safe: either the other votes
    /// contain all committed data, or they are too few to decide.
    fn decision(&self, task: &SealTask, ballots: &[Ballot], patience: Patience) -> Decision {
        let is_dead = |i: &usize| self.servers.is_dead(task.grant.members[*i].server);
        let mut ballots = ballots.to_vec();
        loop {
            let decision = decide(&ballots, task.members, task.grant.quorum, patience);
            let (Decision::Complete { length, .. } | Decision::StandIn { length }) = decision else {
                return decision;
            };
            let holds =
                |i: &usize| matches!(ballots[*i], Ballot::Prefix { length: its, .. } if its == length);
            let holders: Vec<usize> = (0..ballots.len()).filter(holds).collect();
            if holders.iter().all(is_dead) {
                reached!("seal.holders_lost");
                holders.into_iter().for_each(|holder| ballots[holder] = Ballot::Away);
                continue;
            }
            return match decision {
                Decision::Complete { short, .. }
                    if patience == Patience::Over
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

    fn advance_seal(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let Some(task) = self.chunks.seals.get(&chunk) else { return };
        if task.proposed.is_some() {
            return;
        }
        if let Some(sealed) = self.sealed_since_backup(chunk) {
            reached!("seal.since_backup");
            self.propose_seal(now, chunk, sealed.length, sealed.crc, Vec::new());
            return self.complete_with_seal(now, chunk, fx);
        }
        let ballots = self.ballots(chunk, task);
        let grace = ms(self.config.seal_grace_ms);
        let grace_end = self.grace_end(now, task, &ballots);
        let patience = match now {
            _ if now < grace_end => Patience::Waiting,
            // Only wanted seals use stand-ins. An upload's writer still has the data and gets an error, but a
            // tail may be the only copy.
            _ if task.is_wanted && now >= self.patience_end(task) => Patience::Over,
            _ => Patience::GraceOver,
        };
        let decision = match self.awaits_seal_since_backup(now, chunk) {
            true => since::wait_for_all(task),
            false => self.decision(task, &ballots, patience),
        };
        self.ask_for_votes(now, chunk, &ballots, fx);
        let (needed, answered) = match decision {
            Decision::Seal { length, crc, holders } => {
                self.propose_seal(now, chunk, length, crc, holders);
                return self.complete_with_seal(now, chunk, fx);
            }
            Decision::Complete { length, crc, holders, short } => {
                reached!("seal.complete_short_voter");
                // The length is known, but too few replicas hold the longest prefix durably.
                self.ask_to_complete(now, chunk, (length, crc), &holders, &short, fx);
                (2, holders.len() as u8)
            }
            Decision::StandIn { length } => {
                self.call_stand_in(now, chunk, length, fx);
                (2, 1)
            }
            Decision::Conflict { length } => {
                self.note_conflict(chunk, length, fx);
                (ballots.len() as u8, 0)
            }
            Decision::Wait { needed, answered } => {
                (needed.max(answered + u8::from(answered >= needed)), answered)
            }
        };
        self.give_up_waiters(now, chunk, needed, answered, fx);
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        task.enough_at = Some(grace_end).filter(|end| *end < task.started + grace);
        let deadlines = task.waiters.iter().map(|w| w.deadline);
        let later = (grace_end > now).then_some(grace_end);
        task.wake = deadlines.chain(later).chain([now + REPEAT]).min().unwrap_or(now + REPEAT);
    }

    /// Returns until when to wait for votes that are not required. There is no wait if the votes so far cover
    /// the writer's committed length, or if only slow servers are missing. Otherwise the wait is as long
    /// again as the required votes took. Without enough votes, it lasts for `seal_grace_ms`.
    fn grace_end(&self, now: Time, task: &SealTask, ballots: &[Ballot]) -> Time {
        let grace = ms(self.config.seal_grace_ms);
        let latest = task.started + grace;
        if let Some(end) = task.enough_at {
            return end;
        }
        let decision = self.decision(task, ballots, Patience::GraceOver);
        if matches!(decision, Decision::Wait { .. }) || now >= latest {
            return latest;
        }
        // The other replicas still receive the data in flight, and then get the seal order.
        if matches!(decision, Decision::Seal { length, .. } if task.awaits.is_some_and(|awaits| length >= awaits))
        {
            return now;
        }
        let missing =
            task.grant.members.iter().zip(ballots).filter(|(_, ballot)| **ballot == Ballot::Waiting);
        if missing.into_iter().all(|(member, _)| self.servers.is_slow(member.server)) {
            return now;
        }
        // A hundredth of the grace period is negligible, but enough for messages in flight.
        latest.min(now + now.since(task.started) + Span(grace.0 / 100))
    }

    /// Returns the time after which an absent server is presumed lost.
    fn patience_end(&self, task: &SealTask) -> Time {
        task.started + ms(self.config.dead_after_ms.max(self.config.seal_timeout_ms))
    }

    /// If a tail cannot be sealed until dead servers return, returns the number of votes needed and the
    /// number received.
    pub(in crate::master) fn is_stuck(&self, now: Time, chunk: ChunkId) -> Option<(u8, u8)> {
        let task = self.chunks.seals.get(&chunk).filter(|task| task.proposed.is_none())?;
        let ballots = self.ballots(chunk, task);
        let is_lost = |(member, ballot): (&Member, &Ballot)| match ballot {
            Ballot::Prefix { .. } | Ballot::Void => true,
            Ballot::Waiting => false,
            Ballot::Away => self.servers.is_dead(member.server),
        };
        let is_stuck = task.grant.members.iter().zip(&ballots).all(is_lost);
        let votes = match self.decision(task, &ballots, Patience::Over) {
            Decision::Wait { needed, answered } => (needed, answered),
            Decision::StandIn { .. } => (2, 1),
            _ => return None,
        };
        (is_stuck && now >= self.patience_end(task)).then_some(votes)
    }

    /// Adds a server outside the grant to hold the prefix that only one surviving replica has. If the seal
    /// depended on a single disk, its failure would also lose data that other replicas still have.
    fn call_stand_in(&mut self, now: Time, chunk: ChunkId, length: u64, fx: &mut Fx) {
        let Some(task) = self.chunks.seals.get(&chunk) else { return };
        let known: Vec<ServerId> = task.grant.members.iter().map(|member| member.server).collect();
        let class = self.catalog.chunk(chunk).map_or(StorageClass::Standard, |entry| entry.class);
        let candidates = self.candidates(length, class, &known, |id| !known.contains(&id));
        let racks = self.racks_of(known.iter().copied());
        let chosen = placement::choose(&candidates, 1, &racks, &mut self.rng);
        let Some(member) = chosen.first().and_then(|candidate| self.member(candidate)) else { return };
        reached!("seal.stand_in");
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        task.grant.members.push(member);
        task.votes.push(None);
        // The keys of `asked` depend on the number of replicas.
        task.asked.clear();
        let ballots = alloc::vec![Ballot::Void; task.votes.len() - 1];
        self.ask_for_votes(now, chunk, &[&ballots[..], &[Ballot::Waiting]].concat(), fx);
    }

    fn ask_for_votes(&mut self, now: Time, chunk: ChunkId, ballots: &[Ballot], fx: &mut Fx) {
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        for (i, member) in task.grant.members.iter().enumerate() {
            let due = task.asked.get(&i).is_none_or(|at| now >= *at + REPEAT);
            if ballots[i] != Ballot::Waiting || !due {
                continue;
            }
            let Some(peer) = self.servers.peer(member.server) else { continue };
            task.asked.insert(i, now);
            let fence = ToServer::Fence {
                chunk,
                version: task.version,
                incarnation: member.incarnation(),
                durability: task.grant.durability,
                awaits: task.awaits.unwrap_or(0),
            };
            fx.send(peer, fence);
        }
    }

    fn ask_to_complete(
        &mut self,
        now: Time,
        chunk: ChunkId,
        (length, crc): (u64, u32),
        holders: &[usize],
        short: &[usize],
        fx: &mut Fx,
    ) {
        let Some(task) = self.chunks.seals.get(&chunk) else { return };
        let holder = |&i: &usize| {
            let id = task.grant.members[i].server;
            let server = self.servers.by_id(id).filter(|server| server.is_usable())?;
            Some((id, server.address.clone()))
        };
        let (servers, sources): (Vec<_>, Vec<_>) = holders.iter().filter_map(holder).unzip();
        let tokens = self.access.read_tokens((chunk, task.version), servers.into_iter());
        let Some(task) = self.chunks.seals.get_mut(&chunk) else { return };
        let members = &task.grant.members;
        for &i in short {
            // Completion orders have their own keys, so that one can follow the vote immediately.
            let key = members.len() + i;
            let due = task.asked.get(&key).is_none_or(|at| now >= *at + REPEAT);
            let Some(peer) = self.servers.peer(members[i].server).filter(|_| due && !sources.is_empty())
            else {
                continue;
            };
            task.asked.insert(key, now);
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
            fx.send(peer, complete);
        }
    }
}
