//! The master's top-level state machine: routes inputs to handlers, turns log outcomes into effects, and
//! schedules wake-ups.

use alloc::format;
use alloc::string::{String, ToString};

use super::access::Refusal;
use super::catalog::Event;
use super::command::{Change, Command};
use super::deletes::OneByOne;
use super::levels;
use super::loans::Availability;
use super::log::oplog::Outcome;
use super::raft::Group;
use super::requests::NO_SPACE;
use super::servers::Registration;
use super::{Master, MasterCall, MasterCallReply, read_record};
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ClientId, Peer, RequestId};
use crate::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use crate::message::{MasterReply, Message};
use crate::time::{Span, Time};

pub(super) type Fx = Effects<MasterCallReply>;

/// The lifecycle phase of a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// Recovering the log, and then logging the start.
    Starting,
    /// Serving requests.
    Ready {
        /// When serving began.
        since: Time,
    },
    /// Making the log durable before halting.
    Closing,
    /// Halted: every input is ignored.
    Halted,
}

/// A command that is proposed but not yet applied.
#[derive(Clone, Debug, Hash)]
pub(super) struct Proposal {
    pub(super) command: Command,
    /// The request that is waiting for it, if any.
    pub(super) asked: Option<(ClientId, RequestId)>,
    /// If this is the last record of a bulk deletion, all files of that request.
    pub(super) one_by_one: Option<OneByOne>,
}

impl Machine for Master {
    type Request = MasterCall;
    type Response = MasterCallReply;

    fn handle(&mut self, now: Time, input: Input<MasterCall>, fx: &mut Fx) {
        if self.phase == Phase::Halted {
            return;
        }
        self.started.get_or_insert(now);
        self.group.wake_up(now);
        match input {
            Input::Wake => self.on_wake(now, fx),
            Input::Message { from, message } => self.on_message(now, from, message, fx),
            Input::DiskDone { op, result } if self.checkpoints.owns(op) => {
                self.on_checkpoint_disk(now, result, fx);
            }
            Input::DiskDone { op, result } if self.group.votes.owns(op) => {
                self.drive(now, fx, |group, view, out| group.on_vote_disk(view, result, out));
            }
            Input::DiskDone { op, result } if self.group.transfer.owns(op) => {
                self.drive(now, fx, |group, view, out| group.on_supply_disk(view, op, result, out));
            }
            Input::DiskDone { op, result } => {
                let outcome = self.log.on_disk(now, op, result);
                self.take_log_outcome(now, outcome, fx);
            }
            Input::Call { call, request: MasterCall::Metrics } => {
                let ready = self.health(now).map_err(|error| error.to_string());
                fx.reply(call, MasterCallReply::Metrics { metrics: self.metrics(now), ready });
            }
            Input::Call { request: MasterCall::Shutdown, .. } => self.on_shutdown(now, fx),
            Input::Call { request: MasterCall::Clock(clock), .. } => self.on_clock(now, clock),
            Input::Call { request: MasterCall::InviteRoot { hash, until }, .. } => {
                self.access.invite_root(hash, until);
            }
            Input::Proven { peer, by } => self.access.proven(peer, by),
            Input::PeerLost { peer } => self.on_peer_lost(now, &peer, fx),
        }
        self.judge_replicas(now);
        if self.phase != Phase::Halted && !self.group.transfer.takes_over() {
            self.advance_group(now, fx);
            self.log.on_decided(self.catalog.applied(), self.catalog.rules().level >= levels::GROUPS);
            let outcome = self.log.advance(now);
            self.take_log_outcome(now, outcome, fx);
        }
        if self.has_stripes_to_assess() {
            self.judge_replicas(now);
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if self.phase == Phase::Halted {
            return None;
        }
        if self.started.is_none() {
            return Some((Time::ZERO, "start"));
        }
        let ready = self.is_ready();
        let dead_after = ms(self.config.dead_after_ms);
        [
            // A log that is about to be replaced does not advance.
            self.log.next_wake().filter(|_| !self.group.transfer.takes_over()).map(|at| (at, "the log")),
            self.group.next_raft_tick().map(|at| (at, "masters")),
            self.chunks.seals.values().map(|task| task.wake).min().map(|at| (at, "seal")),
            self.servers.next_death(dead_after).map(|at| (at, "server silent")),
            ready.then_some((self.next_tick, "background")),
            self.next_walk_step().filter(|_| ready).map(|at| (at, "classes")),
            self.next_coding_step().filter(|_| ready).map(|at| (at, "cold data")),
            self.chunks.next_groups.map(|at| (at, "groups")),
            self.next_survey_step().filter(|_| ready).map(|at| (at, "what is needed")),
            (!self.chunks.locations.is_judged())
                .then_some((self.chunks.next_judging, "replicas of a server")),
        ]
        .into_iter()
        .flatten()
        .min_by_key(|(at, _)| *at)
    }
}

/// Writes `lines` to the audit log.
pub(super) fn audit(lines: impl IntoIterator<Item = String>, fx: &mut Fx) {
    lines.into_iter().for_each(|line| fx.note(Level::Audit, line));
}

impl Master {
    fn on_message(&mut self, now: Time, from: Peer, message: Message, fx: &mut Fx) {
        match message {
            Message::MasterRequest { client, request, identity, stale_ms, body } => {
                self.on_request(now, from, (client, request), identity, stale_ms, body, fx);
            }
            Message::FromServer(message) => {
                self.note_contact(now);
                self.on_server_message(now, from, message, fx);
            }
            Message::Masters(letter) if self.access.is_master(&from) => {
                let is_asked = !self.clients.waiters.is_empty();
                self.drive(now, fx, |group, view, out| group.hear_master(view, &letter, is_asked, out));
            }
            Message::Masters(_) => {
                let why = "it is not a master of this secure cluster, or its `secure` and `data_plane` \
            settings differ";
                audit(self.access.on_refusal(&from, " a Raft message to this master", why), fx);
                self.hang_up(from, fx);
            }
            _ => {
                match self.access.is_closed() {
                    true => audit(self.access.on_refusal(&from, "", "its message is not meant for a master"), fx),
                    false => fx
                        .note(Level::Warn, format!("{from} sent a message that is not for a master; closed the connection")),
                }
                self.hang_up(from, fx);
            }
        }
    }

    fn on_wake(&mut self, now: Time, fx: &mut Fx) {
        audit(self.access.sum_up(now), fx);
        self.count_raft_ticks(now, fx);
        self.bury_silent_servers(now, fx);
        self.advance_due_seals(now, fx);
        if self.is_ready() && self.next_walk_step().is_some_and(|at| now >= at) {
            self.chunks.walk.rest(now);
            if self.grace_is_over(now) && self.is_trusted(now) {
                self.step_walk(now);
            }
        }
        if self.is_ready() && self.next_survey_step().is_some_and(|at| now >= at) {
            self.survey(now, fx);
        }
        if self.is_ready() && self.next_coding_step().is_some() {
            self.step_coding(now, fx);
        }
        if self.is_ready() && now >= self.next_tick {
            self.next_tick = now + self.tick();
            self.admit_contenders(now, fx);
            self.settle_acceptance(now);
            self.compare_servers(now, fx);
            self.compare_media();
            self.compare_layout(now);
            self.measure_backlog(now);
            let sessions = self.servers.iter().filter_map(|(id, server)| Some((id, server.peer.clone()?)));
            for (peer, keys) in self.access.turn_keys(now, sessions) {
                fx.send(peer, keys);
            }
            self.group.leaders_key = self.access.key();
            self.suspend_recalls(now);
            // A full log disk blocks only work that must be logged. Copies continue.
            let is_trusted = self.is_trusted(now);
            if !self.log.is_full() && is_trusted {
                self.expire_uploads(now);
                self.end_abandoned_loans(now, fx);
                self.open_windows(now);
            }
            self.start_checkpoint(now, fx);
            self.step_questions(now, fx);
            self.step_compaction(now, fx);
            if is_trusted {
                self.step_growing(now, fx);
            }
            if self.grace_is_over(now) && is_trusted {
                self.step_repairs(now, fx);
                self.step_moves(now, fx);
                self.tend_makings(now, fx);
                self.touch_some_groups();
                self.step_coding(now, fx);
                self.note_media(now);
                self.step_walk(now);
                self.step_snapshots(now, fx);
                // Purging the trash frees no space while replicas are held.
                if !self.holds_older_replicas(now) {
                    self.make_room(now, fx);
                }
                self.step_drops(now, fx);
                self.tell_time(now);
                self.forget_absent(now, fx);
            }
        }
    }

    /// Returns the interval between background steps.
    pub(super) fn tick(&self) -> Span {
        ms((self.config.heartbeat_ms / 4).clamp(20, 1_000))
    }

    /// Returns whether this master may order irreversible actions: as far as it knows, its log is the
    /// authoritative one.
    pub(super) fn is_trusted(&self, now: Time) -> bool {
        self.witnesses.outdated().is_none() && self.may_lead_alone(now).is_ok()
    }

    /// Returns whether the startup grace period is over. Until then, a server that has not reported may just
    /// be late.
    pub(super) fn grace_is_over(&self, now: Time) -> bool {
        matches!(self.phase, Phase::Ready { since } if now >= since + ms(self.config.startup_grace_ms))
    }

    fn on_shutdown(&mut self, now: Time, fx: &mut Fx) {
        if self.log.is_recovering() || self.group.membership.awaits().is_some() {
            return self.halt("stopped while starting".to_string(), false, fx);
        }
        if !self.with_group(now, Group::hand_over) {
            self.close_log();
        }
    }

    /// Makes all accepted records durable, and then halts.
    pub(super) fn close_log(&mut self) {
        self.phase = Phase::Closing;
        self.log.close();
    }

    pub(super) fn halt(&mut self, reason: String, failed: bool, fx: &mut Fx) {
        self.phase = Phase::Halted;
        fx.push(Effect::Halt { reason, failed });
    }

    /// Proposes a command to the log.
    pub(super) fn propose(&mut self, now: Time, change: Change) {
        self.propose_for(now, change, None, None);
    }

    /// Proposes a command on behalf of the request `asked`. With `origin`, its outcome is remembered for
    /// retries.
    pub(super) fn propose_for(
        &mut self,
        now: Time,
        change: Change,
        asked: Option<(ClientId, RequestId)>,
        origin: Option<(ClientId, RequestId)>,
    ) {
        self.group.propose_for(self.wall.at(now), change, asked, origin);
    }

    /// Fails the changes that were not accepted because leadership is moving, so that their clients retry.
    pub(super) fn answer_not_taken(&mut self, fx: &mut Fx) {
        for asked in core::mem::take(&mut self.group.not_taken) {
            let error = MasterError::Unavailable("the masters are electing a leader".to_string());
            self.answer(asked, Err(error), fx);
        }
    }

    fn take_log_outcome(&mut self, now: Time, outcome: Outcome, fx: &mut Fx) {
        if let Some((op, request)) = outcome.disk {
            fx.disk(op, request);
        }
        if outcome.blocked {
            let waits = match self.phase {
                Phase::Starting => "startup waits until space is available",
                _ => "changes wait until space is available, reads continue",
            };
            fx.note(Level::Alarm, format!("{NO_SPACE}: {waits}"));
        }
        if let Some(reason) = outcome.failed {
            return self.halt(reason, true, fx);
        }
        if let Some(reason) = outcome.unreadable {
            if outcome.has_copy {
                fx.note(Level::Alarm, format!("{reason}. Replacing it with another master's checkpoint"));
                return self.drive(now, fx, |group, _, out| group.begin_again(true, out));
            }
            return self.drive(now, fx, |group, _, out| group.on_log_unreadable(reason, out));
        }
        if outcome.blank {
            let me = self.rng.u64().max(1);
            return self.drive(now, fx, |group, _, out| group.await_invitation(me, out));
        }
        for trouble in outcome.found.troubles {
            fx.note(Level::Alarm, trouble);
        }
        self.checkpoints.there.extend(outcome.found.checkpoints);
        self.group.transfer.waiting = outcome.found.taken.or(self.group.transfer.waiting.take());
        self.group.decided = self.group.decided.max(outcome.decided);
        if let Some(catalog) = outcome.found.catalog {
            self.checkpoints.newest = Some(catalog.applied());
            self.catalog = *catalog;
        }
        for (index, op, payload) in outcome.found.records {
            let recovered = match self.catalog.has_masters() {
                true => self.restore(index, op, payload),
                false => self.recover_record(index, op, &payload),
            };
            if let Err(reason) = recovered {
                return self.halt(reason, true, fx);
            }
        }
        if outcome.opened {
            self.drive(now, fx, Group::join);
        }
        if outcome.written {
            self.advance_group(now, fx);
        }
        if outcome.closed {
            self.halt("stopped; the operation log is complete on disk".to_string(), false, fx);
        }
    }

    fn recover_record(&mut self, index: u64, op: u8, payload: &[u8]) -> Result<(), String> {
        let command = read_record(index, op, payload)?;
        if index <= self.catalog.applied() {
            return Err(format!(
                "the operation log has record {index} twice: remove what does not belong to this master"
            ));
        }
        self.catalog.apply(&command);
        Ok(())
    }

    /// Takes over as the leader.
    pub(super) fn begin_to_lead(&mut self, now: Time) {
        self.group.leads_in = Some(self.group.consensus.standing().term);
        self.with_group(now, Group::begin_run);
        self.compare_clock(now);
        if self.group.adopts {
            // Determining which ids the longer log may have issued needs rules that the backup may not have
            // yet.
            self.with_group(now, Group::propose_rules);
            let drawn = self.rng.u64();
            return self.propose(now, Change::Accept { drawn });
        }
        self.propose(now, Change::Start {});
    }

    /// Applies a committed command, updates the volatile state, and responds to the client.
    pub(super) fn apply(&mut self, now: Time, proposal: Proposal, fx: &mut Fx) {
        let Proposal { command, asked, one_by_one } = proposal;
        if let Change::Edit { identity, pack, edits, .. } = &command.change {
            self.note_edits(now, identity, *pack, edits);
        }
        let mut applied = self.catalog.apply(&command);
        if let Some(all) = one_by_one {
            applied.reply = self.all_deleted(asked, &all);
        }
        let asker = || asked.and_then(|asked| self.clients.waiters.get(&asked)?.first());
        audit(self.access.on_change(&command.change, &applied.reply, asker), fx);
        for event in applied.events {
            self.on_event(now, event, fx);
        }
        match command.change {
            Change::Start {} => self.on_started(now, fx),
            Change::SkipChunkIds { .. } => self.on_ids_skipped(now, fx),
            Change::Accept { .. } if !self.group.adopts => self.leap_behind_outranked(now),
            Change::Accept { .. } => {
                let text = format!(
                    "the cluster continues from record {} of this log, without anything stored since; \
            start the master again",
                    self.catalog.applied()
                );
                fx.note(Level::Info, text);
                self.on_shutdown(now, fx);
            }
            Change::DropReplicas { drops } => self.chunks.drops.on_ordered(drops),
            Change::SealChunk { chunk, .. } | Change::SealTail { chunk, .. } => {
                if let Err(error) = &applied.reply {
                    self.fail_seal(chunk, error, fx);
                }
            }
            Change::ReclaimTrash { .. } => self.on_trash_reclaimed(now),
            Change::SetGoals { .. } => self.chunks.walk.on_ordered(),
            Change::BeginGroup { data, .. } => self.on_group_begun(now, &data, applied.reply.is_ok(), fx),
            Change::SealGroup { group, .. } => self.chunks.coder.on_sealed(group),
            Change::EndGroup { group } | Change::DissolveGroup { group } => self.chunks.coder.on_ended(group),
            Change::StepClock { .. } => self.wall.on_stepped(),
            Change::RevokeDelegations { holder } => drop(self.clients.recalls.remove(&holder)),
            _ => {}
        }
        if let Some(asked) = asked {
            self.answer(asked, applied.reply, fx);
        }
    }

    fn on_event(&mut self, now: Time, event: Event, fx: &mut Fx) {
        match event {
            Event::ChunkGranted(_) => {}
            Event::ChunkSealed(sealed) => {
                self.on_chunk_sealed(now, sealed, fx);
                self.on_tail_sealed(now, sealed.chunk, fx);
                self.on_tail_closed(now, sealed.chunk, fx);
            }
            Event::ChunksRemoved { chunks, at_once } => {
                self.on_chunks_removed(&chunks, at_once, fx);
                chunks.iter().for_each(|chunk| self.on_tail_sealed(now, *chunk, fx));
            }
            Event::UploadBegun(upload) => drop(self.clients.uploads.insert(upload, now)),
            Event::UploadGone(upload) => drop(self.clients.uploads.remove(&upload)),
            Event::PackBegun(pack) => drop(self.clients.packs.insert(pack, now)),
            Event::PackGone(pack) => {
                self.clients.packs.remove(&pack);
                self.clients.recalls.remove(&pack);
            }
            Event::LoansWanted(holders) => drop(self.recall_loans(now, holders, "somebody", fx)),
            Event::ClassSet(id) => {
                self.chunks.walk.begin_at(id);
                self.surveyor.on_class_set(self.catalog.next_chunk());
                self.chunks.mover.begin();
            }
            Event::PermissionsChanged(id) => self.on_permissions_changed(now, id, fx),
            Event::GroupEnded(group) => self.chunks.locations.touch_group(group),
            Event::GoalsSet(chunks) => {
                self.chunks.coder.round.on_change();
                for chunk in chunks {
                    let expected = self.expected(chunk);
                    self.chunks.locations.refresh(chunk, expected);
                    if self.is_ready() && self.catalog.open_chunk(chunk).is_some() {
                        // An open chunk has only the replicas in its grant, so it must be sealed before its
                        // new target can apply.
                        self.want_seal(now, chunk, fx);
                    }
                }
            }
            Event::Drain(server, draining) => self.on_drain(now, server, draining, fx),
            Event::Revoked(name) => self.on_revoked(now, &name, fx),
        }
    }

    /// Returns the reason to reject a chunkserver's registration, if there is one.
    pub(super) fn turns_away(&mut self, now: Time, asked: &Registration, fx: &mut Fx) -> Option<String> {
        let catalog = (self.phase != Phase::Starting).then_some(&self.catalog);
        let who = (&asked.peer, asked.server, &asked.address);
        let Refusal { reason, line } = self.access.turns_away(catalog, (now, self.wall.at(now)), who)?;
        audit(line, fx);
        Some(reason)
    }

    /// Handles a revoked principal. If it is a chunkserver, its session ends and it cannot register again.
    fn on_revoked(&mut self, now: Time, name: &str, fx: &mut Fx) {
        // Tokens stay valid for a day or two, and must not allow further writes.
        self.seal_all_tails();
        let revoked = self.servers.iter().find(|(id, _)| id.to_string() == name);
        if let Some(peer) = revoked.and_then(|(_, server)| server.peer.clone()) {
            self.on_peer_lost(now, &peer, fx);
            self.hang_up(peer, fx);
        }
    }

    /// Closes a connection. No `PeerLost` input follows.
    pub(super) fn hang_up(&mut self, peer: Peer, fx: &mut Fx) {
        self.access.lost(&peer);
        fx.push(Effect::Close { peer });
    }

    fn on_started(&mut self, now: Time, fx: &mut Fx) {
        if self.phase == Phase::Starting {
            self.phase = Phase::Ready { since: now };
        }
        self.next_tick = now;
        self.access.begin_keys(now, self.catalog.epoch(), ms(self.config.token_key_ms));
        self.with_group(now, Group::raise_rules);
        self.servers.begin(self.catalog.epoch());
        self.witnesses.begin(self.catalog.places().next().is_some(), self.catalog.voters() > 1);
        self.clients.uploads = self.catalog.uploads().map(|(upload, _)| (upload, now)).collect();
        self.clients.packs = self.catalog.packs().map(|pack| (pack, now)).collect();
        self.clients.recalls.clear();
        self.clients.availability = Availability::new(now);
        // The previous leader may have stopped between a change of permissions and the seal that enforces it.
        self.recheck_tails();
        fx.note(
            Level::Info,
            format!("serving {} from log record {} on", self.catalog.cluster(), self.catalog.applied()),
        );
        self.announce_hold(now, fx);
        for registration in core::mem::take(&mut self.early) {
            self.on_register(now, registration, fx);
        }
    }

    /// Responds to all peers that are waiting for a request, once it is applied or has failed.
    pub(super) fn answer(
        &mut self,
        asked: (ClientId, RequestId),
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        let peers = self.clients.waiters.remove(&asked).unwrap_or_default();
        for (n, peer) in peers.iter().enumerate() {
            audit(self.access.on_answer(peer, asked.1, n == 0, &result), fx);
        }
        for peer in peers {
            let result = self.with_addresses(result.clone());
            fx.send(peer, Message::MasterReply { request: asked.1, result });
        }
    }

    /// Responds to a request from this master's current state, and audits the response.
    pub(super) fn reply(
        &mut self,
        to: Peer,
        request: RequestId,
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        audit(self.access.on_answer(&to, request, true, &result), fx);
        self.send_reply(to, request, result, fx);
    }

    pub(super) fn send_reply(
        &mut self,
        to: Peer,
        request: RequestId,
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        let result = self.with_addresses(result);
        if let Some((to, message)) = self.group.hold(to, Message::MasterReply { request, result }) {
            fx.send(to, message);
        }
    }

    /// Completes a response with replica addresses, tokens and pack keys, which the log does not record.
    fn with_addresses(
        &self,
        mut result: Result<MasterReply, MasterError>,
    ) -> Result<MasterReply, MasterError> {
        if let Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }) = &mut result {
            self.fill_addresses(grant);
            self.access.sign_grant(grant);
        }
        result.iter_mut().for_each(|reply| self.catalog.fill_pack_keys(reply));
        result
    }
}
