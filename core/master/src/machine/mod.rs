//! The master's top-level state machine: routes inputs to handlers, turns log outcomes into effects, and
//! schedules wake-ups.

mod apply;
pub(super) mod background;
mod events;
mod reads;

mod requests;
mod roles;
mod sessions;

use alloc::format;
use alloc::string::{String, ToString};

use self::events::audit;
use crate::context::Phase;
use crate::delegations::end_abandoned_delegations;
use crate::raft::RaftNode;
use crate::stripes::shards;
use crate::{Fx, Master, MasterCall, MasterCallReply};
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, Peer};
use cairn_core_types::levels;
use cairn_core_types::machine::{Effect, Input, Level, Machine, WakeReason};
use cairn_core_types::message::Message;
use cairn_core_types::reached;
use cairn_core_types::time::{Time, WallClock};

impl Machine for Master {
    type Request = MasterCall;
    type Response = MasterCallReply;

    fn handle(&mut self, now: Time, input: Input<MasterCall>, fx: &mut Fx) {
        if self.cx.phase == Phase::Halted {
            return;
        }
        self.cx.now = now;
        self.cx.started.get_or_insert(now);
        self.group.wake_up(now);
        // After a stall, the old key must neither sign a token nor be sent with a new lifetime.
        if self.is_ready() && self.cx.access.is_rotation_overdue(now) {
            self.rotate_keys(now, fx);
        }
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
                self.drive(now, fx, |group, view, out| group.on_transfer_disk(view, op, result, out));
            }
            Input::DiskDone { op, result } => {
                let outcome = self.cx.log.on_disk(now, op, result);
                self.take_log_outcome(now, outcome, fx);
            }
            Input::Call { call, request: MasterCall::Metrics } => {
                let ready = self.witnesses.health(&self.cx, &self.group).map_err(|error| error.to_string());
                fx.reply(call, MasterCallReply::Metrics { metrics: self.report().metrics(), ready });
            }
            Input::Call { request: MasterCall::Shutdown, .. } => self.on_shutdown(now, fx),
            Input::Call { request: MasterCall::Clock(clock), .. } => self.on_clock(now, clock),
            Input::Call { request: MasterCall::InviteRoot { hash, until }, .. } => {
                self.cx.access.invite_root(hash, until);
            }
            Input::Proven { peer, by } => self.cx.access.proven(peer, by),
            Input::PeerLost { peer } => self.on_peer_lost(now, &peer, fx),
        }
        self.reindex_replicas();
        if self.cx.phase != Phase::Halted && !self.group.transfer.takes_over() {
            self.advance_raft_group(now, fx);
            self.cx
                .log
                .on_decided(self.cx.catalog.applied(), self.cx.catalog.rules().level >= levels::GROUPS);
            let outcome = self.cx.log.advance(now);
            self.take_log_outcome(now, outcome, fx);
        }
        if self.stripes.has_stripes_to_assess(&self.cluster) {
            self.reindex_replicas();
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if self.cx.phase == Phase::Halted {
            return None;
        }
        if self.cx.started.is_none() {
            return Some((Time::ZERO, "start"));
        }
        let ready = self.is_ready();
        let dead_after = ms(self.cx.config.dead_after_ms);
        [
            // A log that is about to be replaced does not advance.
            self.cx.log.next_wake().filter(|_| !self.group.transfer.takes_over()).map(|at| (at, "the log")),
            self.group.next_raft_tick().map(|at| (at, "masters")),
            self.seals.next_wake().map(|at| (at, "seal")),
            self.cluster.servers.next_death(dead_after).map(|at| (at, "server silent")),
            ready.then_some((self.next_tick, "background")),
            self.scan.next_class_scan_step(&self.cx).filter(|_| ready).map(|at| (at, "classes")),
            self.stripes.next_encoding_step(&self.cx).filter(|_| ready).map(|at| (at, "cold data")),
            self.assessment.next_stripes().map(|at| (at, "groups")),
            self.gc.next_gc_step().filter(|_| ready).map(|at| (at, "what is needed")),
            self.space.deleter.next_scan_step().map(|at| (at, "restorable data")),
            (!self.cluster.locations.is_indexed())
                .then_some((self.assessment.next_chunks(), "replicas of a server")),
        ]
        .into_iter()
        .flatten()
        .min_by_key(|(at, _)| *at)
    }
}

impl Master {
    fn on_message(&mut self, now: Time, from: Peer, message: Message, fx: &mut Fx) {
        match message {
            Message::MasterRequest { client, request, identity, stale_ms, time, age_ms, body } => {
                self.on_request(now, from, (client, request), identity, (stale_ms, time, age_ms), body, fx);
            }
            Message::FromServer(message) => {
                self.delegations.note_contact(&self.cx);
                self.on_server_message(now, from, message, fx);
            }
            Message::Masters(peer_message) if self.cx.access.is_master(&from) => {
                let is_asked = !self.clients.is_idle();
                self.drive(now, fx, |group, view, out| {
                    group.on_peer_message(view, &peer_message, is_asked, out)
                });
            }
            Message::Masters(_) => {
                let why = "it is not a master of this secure cluster, or its `secure` and `data_plane` \
            settings differ";
                audit(self.cx.access.on_refusal(&from, " a Raft message to this master", why), fx);
                self.hang_up(from, fx);
            }
            _ => {
                match self.cx.access.is_closed() {
                    true => audit(
                        self.cx.access.on_refusal(&from, "", "its message is not meant for a master"),
                        fx,
                    ),
                    false => fx.note(
                        Level::Warn,
                        format!("{from} sent a message that is not for a master; closed the connection"),
                    ),
                }
                self.hang_up(from, fx);
            }
        }
    }

    fn on_wake(&mut self, now: Time, fx: &mut Fx) {
        audit(self.cx.access.summarize_suppressed(now), fx);
        self.count_raft_ticks(now, fx);
        self.declare_silent_servers_dead(now, fx);
        self.run(fx, |m, out| m.seals.advance_due_seals(&m.cx, &mut m.cluster, &m.tails, out));
        if self.is_ready() && self.scan.next_class_scan_step(&self.cx).is_some_and(|at| now >= at) {
            self.scan.rest(now);
            if self.cx.grace_is_over() && self.is_trusted() {
                self.run(fx, |m, out| m.scan.step_class_scan(&m.cx, &m.cluster, out));
            }
        }
        if self.is_ready() && self.gc.next_gc_step().is_some_and(|at| now >= at) {
            self.run(fx, |m, out| m.gc.gc_pass(&m.cx, &mut m.cluster, &mut m.scan, &mut m.compaction, out));
        }
        self.space.deleter.step_scan(&self.cx);
        if self.is_ready() && self.stripes.next_encoding_step(&self.cx).is_some() {
            self.step_encoding(fx);
        }
        if self.is_ready() && now >= self.next_tick {
            self.next_tick = now + self.cx.tick();
            self.admit_contenders(now, fx);
            self.run(fx, |m, out| m.witnesses.settle_acceptance(&m.cx, &m.group, &m.cluster, out));
            if self.run(fx, |m, out| m.cluster.servers.compare_servers(&m.cx, out)) {
                // Move writers off this server.
                self.tails.on_server_slow(self.cx.catalog.next_chunk());
            }
            self.cluster.compare_media(&self.cx);
            self.stripes.compare_layout(&self.cx, &self.cluster);
            self.meters.measure(now, self.report().background_work());
            self.rotate_keys(now, fx);
            self.delegations.suspend_recalls(&self.cx, &self.group, &self.cluster);
            if self.witnesses.has_seen_no_server(&self.cx) {
                self.clients.postpone_expiry(&self.cx);
            }
            // A full log disk blocks only work that must be logged. Copies continue.
            let is_trusted = self.is_trusted();
            if !self.cx.log.is_full() && is_trusted {
                self.run(fx, |m, out| m.clients.expire_uploads(&m.cx, out));
                self.run(fx, |m, out| end_abandoned_delegations(&m.cx, &mut m.clients, out));
                self.run(fx, |m, out| m.cluster.enable_token_ranges(&m.cx, &m.group, out));
            }
            self.start_checkpoint(now, fx);
            self.step_length_queries(fx);
            self.step_compaction(fx);
            self.step_recount(now);
            if is_trusted {
                self.run(fx, |m, out| m.tails.step_growing(&m.cx, &m.cluster, out));
            }
            if self.cx.grace_is_over() && is_trusted {
                // This waits until all stripes are assessed, and the steps below queue more of them.
                self.forget_absent(fx);
                self.step_repairs(fx);
                self.run(fx, |m, out| {
                    m.balancer.step_moves(&m.cx, &mut m.cluster, &mut m.repair, &m.stripes, out)
                });
                self.run(fx, |m, out| m.stripes.expire_encodings(&m.cx, out));
                self.stripes.touch_some_stripes(&self.cx, &mut self.cluster);
                self.step_encoding(fx);
                self.run(fx, |m, out| m.cluster.log_memory_only_change(&m.cx, &m.group, out));
                self.run(fx, |m, out| m.scan.step_class_scan(&m.cx, &m.cluster, out));
                self.step_snapshots(now, fx);
                self.run(fx, |m, out| m.with_storage(|space, storage| space.step(storage, out)));
                self.run(fx, |m, out| {
                    m.deletion.step_drops(&m.cx, &mut m.cluster, &m.repair, &m.stripes, out)
                });
                if self.cx.wall.must_log_time(now, &self.cx.catalog) && self.group.backlog() == 0 {
                    self.propose(now, Change::Tell {});
                }
            }
        }
    }

    fn on_shutdown(&mut self, now: Time, fx: &mut Fx) {
        if self.cx.log.is_recovering() || self.group.membership.awaits().is_some() {
            return self.halt("stopped while starting".to_string(), false, fx);
        }
        if !self.with_raft_group(now, RaftNode::hand_over) {
            self.close_log();
        }
    }

    /// Makes all accepted records durable, and then halts.
    fn close_log(&mut self) {
        self.cx.phase = Phase::Closing;
        self.cx.log.close();
    }

    fn halt(&mut self, reason: String, failed: bool, fx: &mut Fx) {
        self.cx.phase = Phase::Halted;
        fx.push(Effect::Halt { reason, failed });
    }

    fn is_trusted(&self) -> bool {
        self.witnesses.is_trusted(&self.cx, &self.group)
    }

    fn want_seal(&mut self, chunk: ChunkId, fx: &mut Fx) {
        self.run(fx, |m, out| m.seals.want_seal(&m.cx, &mut m.cluster, &m.tails, chunk, out));
    }

    fn reindex_replicas(&mut self) {
        self.assessment.reindex_replicas(&self.cx, &mut self.cluster, &self.repair, &mut self.stripes);
    }

    fn step_encoding(&mut self, fx: &mut Fx) {
        let is_trusted = self.is_trusted();
        self.run(fx, |m, out| m.stripes.step_encoding(&m.cx, &mut m.cluster, &mut m.repair, is_trusted, out));
    }

    fn start_checkpoint(&mut self, now: Time, fx: &mut Fx) {
        self.checkpoints.start_if_due(now, &self.cx.config, &self.cx.catalog, &self.cx.log, fx);
    }

    fn on_checkpoint_disk(&mut self, now: Time, result: DiskResult, fx: &mut Fx) {
        let kept = self.checkpoints.on_disk(now, result, self.cx.catalog.cluster(), &mut self.cx.log, fx);
        // Keep the entries that a follower needs after the checkpoint that it is receiving.
        if let Some(kept) = kept {
            self.group
                .consensus
                .forget(self.group.transfer.needs_after().map_or(kept, |index| index.min(kept)));
        }
    }

    /// Rotates the signing keys if their period has ended.
    fn rotate_keys(&mut self, now: Time, fx: &mut Fx) {
        let sessions =
            self.cluster.servers.iter().filter_map(|(id, server)| Some((id, server.peer.clone()?)));
        for (peer, keys) in self.cx.access.rotate_keys(now, sessions) {
            fx.send(peer, keys);
        }
        self.group.leaders_key = self.cx.access.key();
    }

    fn on_clock(&mut self, now: Time, clock: WallClock) {
        // Only the leader can log a step. Any other master compares its clock with the log when it takes over.
        let catalog = self.group.leader_term.map(|_| &self.cx.catalog);
        if let Some(step) = self.cx.wall.set(now, clock, catalog) {
            self.propose(now, step);
        }
    }

    /// Runs one background step.
    fn step_compaction(&mut self, fx: &mut Fx) {
        if !self.cx.catalog.has_classes() {
            return;
        }
        let is_trusted = self.is_trusted();
        if is_trusted {
            self.run(fx, |m, out| m.awaited.seal_awaited_tails(out));
        }
        self.run(fx, |m, out| {
            m.compaction.advance_targets(&m.cx, &m.cluster, &m.clients, &mut m.stripes, is_trusted, out)
        });
        self.run(fx, |m, out| m.compaction.maintain(&m.cx, &mut m.cluster, out));
        self.run(fx, |m, out| m.gc.respond_to_waiting_compactor(&m.cx, &m.cluster, &mut m.compaction, out));
    }

    /// Runs one bounded step of snapshot schedules and garbage collection.
    fn step_snapshots(&mut self, now: Time, fx: &mut Fx) {
        self.snapshots.expire_holds(now);
        self.diffs.forget(now);
        if !self.cx.log.is_full() {
            self.run(fx, |m, out| m.snapshots.step_schedules(&m.cx, &m.group, &m.cluster, &m.seals, out));
            self.run(fx, |m, out| m.gc.gc_pass(&m.cx, &mut m.cluster, &mut m.scan, &mut m.compaction, out));
        }
    }

    /// Seals the tails whose primaries have not answered a length query in time. This also runs on a new
    /// leader, where absence means nothing yet, because sealing loses no data.
    fn step_length_queries(&mut self, fx: &mut Fx) {
        for chunk in self.tails.unanswered(&self.cx, &self.cluster) {
            reached!("growing.primary_silent");
            self.want_seal(chunk, fx);
            if let Some((needed, answered)) = self.seals.is_stuck(&self.cx, &self.cluster, chunk) {
                reached!("growing.length_unknown");
                self.run(fx, |m, out| {
                    m.tails.fail_length_queries(
                        &MasterError::QuorumLost { chunk, needed, answered },
                        chunk,
                        out,
                    )
                });
            }
        }
    }

    /// Starts repairs, up to the concurrency limit.
    fn step_repairs(&mut self, fx: &mut Fx) {
        self.run(fx, |m, out| m.repair.expire_copies(&m.cx, out));
        let limit = self.cx.config.repair_streams as usize;
        let budget = self.cx.config.step_budget as usize;
        self.run(fx, |m, out| m.stripes.reconstruct_requested(&m.cx, &mut m.cluster, &mut m.repair, out));
        let mut groups = self.stripes.repair_round();
        for chunk in self.repair.round(&self.cluster.locations, budget.max(limit)) {
            // Interleave stripes and replicated chunks, so that the data that survives the fewest failures is
            // repaired first.
            while let Some((_, group)) =
                groups.pop_if(|(survives, _)| *survives < self.cluster.good_replicas(&self.cx, chunk))
            {
                self.run(fx, |m, out| {
                    m.stripes.repair_stripe(&m.cx, &mut m.cluster, &mut m.repair, group, out)
                });
            }
            if self.repair.in_flight() >= limit {
                break;
            }
            let stripe = self.cx.expected(chunk).and_then(|(_, goal)| goal.sole_stripe());
            if stripe.is_some_and(|group| shards::is_stripe_needed(&self.cx, group)) {
                // The placement of a shard depends on the other shards, so stripe repair handles it.
                continue;
            }
            self.run(fx, |m, out| m.repair.repair_chunk(&m.cx, &mut m.cluster, chunk, out));
        }
        groups.into_iter().rev().for_each(|(_, group)| {
            self.run(fx, |m, out| m.stripes.repair_stripe(&m.cx, &mut m.cluster, &mut m.repair, group, out))
        });
    }
}
