//! The master's top-level state machine: routes inputs to handlers, turns log outcomes into effects, and
//! schedules wake-ups.

mod apply;
pub(super) mod background;
mod events;
pub(super) mod leader;
pub(super) mod promises;
mod reads;
mod requests;
mod roles;
mod sessions;

use alloc::format;
use alloc::string::{String, ToString};

use self::events::audit;
use self::leader::LeaderState;
use self::requests::RequestTiming;
use crate::balance::{BalanceEnv, Balancer};
use crate::caller::{Caller, RequestKey};
use crate::compaction::targets::TargetEnv;
use crate::context::Phase;
use crate::delegations::end_abandoned_delegations;
use crate::deletion::DeletionEnv;
use crate::duties::Performers;
use crate::gc::GcEnv;
use crate::log::salvage::Salvage;
use crate::raft::RaftNode;
use crate::{Master, MasterCall, MasterCallReply, MasterEffects};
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

    fn handle(&mut self, now: Time, input: Input<MasterCall>, effects: &mut MasterEffects) {
        if self.cx.phase == Phase::Halted {
            return self.continue_salvage(input, effects);
        }
        // A serving master wakes for each background step, so it was not running if it is this late.
        let lateness = now.since(self.cx.now + self.cx.tick());
        if self.is_ready() && lateness > ms(self.cx.config.heartbeat_ms) {
            self.cluster.servers.grant_grace(now + lateness.min(ms(self.cx.config.dead_after_ms / 2)));
        }
        self.cx.now = now;
        self.cx.started.get_or_insert(now);
        if self.cx.access.requires_encryption()
            && !self.raft.encryption.own.unwrap_or_default().is_encrypted()
        {
            let reason = "`require_encryption` is set, but this master's data directory is not encrypted: rebuild \
                it in an encrypted one, or set `encryption_declared` if its disk encrypts by other means";
            return self.fail(reason.into(), effects);
        }
        let earlier_effects = effects.as_slice().len();
        if let Input::DiskDone { op, result } = &input
            && !self.raft.hung_disks.is_final_result(*op, result)
        {
            return;
        }
        self.raft.wake_up(now);
        // After a stall, the old key must neither sign a token nor be sent with a new lifetime.
        if self.is_ready() && self.cx.access.is_rotation_overdue(now) {
            self.rotate_keys(effects);
        }
        let may_reindex = matches!(input, Input::Wake) || !self.leader.assessment.is_unfinished();
        match input {
            Input::Wake => self.on_wake(effects),
            Input::Message { from, message } => self.on_message(from, message, effects),
            Input::DiskDone { op, result } if self.checkpoints.owns(op) => {
                self.on_checkpoint_disk(result, effects);
            }
            Input::DiskDone { op, result } if self.raft.votes.owns(op) => {
                self.drive_raft(effects, |raft, view, out| raft.on_vote_disk(view, result, out));
            }
            Input::DiskDone { op, result } if self.raft.transfer.owns(op) => {
                self.drive_raft(effects, |raft, view, out| raft.on_transfer_disk(view, op, result, out));
            }
            Input::DiskDone { op, result } => {
                let outcome = self.cx.log.on_disk(now, op, result);
                self.apply_log_outcome(outcome, effects);
            }
            Input::Call { call, request: MasterCall::Metrics } => {
                let ready =
                    self.log_authority.health(&self.cx, &self.raft).map_err(|error| error.to_string());
                let ready = self.raft.hung_disks.health().and(ready);
                let mut metrics = self.report().metrics();
                self.raft.hung_disks.add_metrics(&mut metrics);
                self.raft.encryption.add_metrics(self.cx.access.requires_encryption(), &mut metrics);
                effects.reply(call, MasterCallReply::Metrics { metrics, ready });
            }
            Input::Call { request: MasterCall::Shutdown, .. } => self.on_shutdown(effects),
            Input::Call { request: MasterCall::Clock(clock), .. } => self.on_clock(clock),
            Input::Call { request: MasterCall::InviteRoot { hash, until }, .. } => {
                self.cx.access.invite_root(hash, until);
            }
            Input::Call { request: MasterCall::FileOverwritten(name), .. } => {
                self.salvage_and_halt(format!("{name} was overwritten while the master ran"), effects);
            }
            Input::Call { request: MasterCall::Encryption(state), .. } => {
                self.raft.encryption.own = Some(state)
            }
            Input::PeerAuthenticated { peer, by } => self.cx.access.on_authenticated(peer, by),
            Input::PeerLost { peer } => self.on_peer_lost(&peer, effects),
        }
        if may_reindex {
            self.reindex_replicas();
        }
        if self.cx.phase != Phase::Halted && !self.raft.transfer.is_replacing_directory() {
            self.advance_raft(effects);
            self.receive_hints(effects);
            self.cx.log.set_commit_index(
                self.cx.catalog.applied(),
                self.cx.catalog.rules().level >= levels::COMMIT_INDEX,
            );
            let outcome = self.cx.log.advance(now);
            self.apply_log_outcome(outcome, effects);
        }
        if may_reindex && self.leader.stripes.has_stripes_to_assess(&self.cluster) {
            self.reindex_replicas();
        }
        self.raft.hung_disks.on_started(now, &effects.as_slice()[earlier_effects..]);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if self.cx.phase == Phase::Halted {
            return None;
        }
        if self.cx.started.is_none() {
            return Some((Time::ZERO, "start"));
        }
        let if_ready = |at: Option<Time>| if self.is_ready() { at } else { None };
        // A log that is about to be replaced does not advance.
        let log = if self.raft.transfer.is_replacing_directory() { None } else { self.cx.log.next_wake() };
        let reindexing = self.cluster.locations.needs_reindex().then(|| self.leader.assessment.next_chunks());
        let timers = [
            (log, "the log"),
            (self.raft.hung_disks.next_wake(), "age of disk operations"),
            (self.raft.next_raft_tick(), "masters"),
            (self.leader.seals.next_wake(), "seal"),
            (self.leader.lock_queues.next_wake(), "lock waiters"),
            (self.leader.reports.next_wake(), "block reports"),
            (self.leader.lookups.next_wake(), "replicas for readers"),
            (self.cluster.servers.next_death(ms(self.cx.config.dead_after_ms)), "server silent"),
            (if_ready(Some(self.next_tick)), "background"),
            (if_ready(self.leader.class_scan.next_class_scan_step(&self.cx)), "classes"),
            (if_ready(self.leader.stripes.next_encoding_step(&self.cx)), "cold data"),
            (self.leader.assessment.next_stripes(), "groups"),
            (if_ready(self.leader.balancer.next_scan()), "misplaced replicas"),
            (if_ready(self.leader.gc.next_gc_step()), "what is needed"),
            (self.leader.space.deleter.next_scan_step(), "restorable data"),
            (reindexing, "replicas of a server"),
        ];
        timers.into_iter().filter_map(|(at, reason)| Some((at?, reason))).min_by_key(|(at, _)| *at)
    }
}

impl Master {
    fn on_message(&mut self, from: Peer, message: Message, effects: &mut MasterEffects) {
        match message {
            Message::MasterRequest {
                client,
                request,
                identity,
                stale_ms,
                time,
                age_ms,
                writer_hosts,
                body,
            } => {
                let key = RequestKey { client, request };
                let caller = Caller { peer: from, key, identity, repeats_open_tail: false, writer_hosts };
                let timing = RequestTiming { max_staleness_ms: stale_ms, client_time: time, age_ms };
                self.on_request(caller, timing, body, effects);
            }
            Message::FromServer(message) => {
                self.leader.delegations.record_contact(&self.cx);
                self.on_server_message(from, message, effects);
            }
            Message::Masters(peer_message) if self.cx.access.is_master(&from) => {
                let has_waiting_clients = !self.clients.is_idle();
                self.drive_raft(effects, |raft, view, out| {
                    raft.on_peer_message(view, &peer_message, has_waiting_clients, out)
                });
            }
            Message::Masters(_) => {
                let reason = "it is not a master of this secure cluster, or its `secure`, `data_plane` \
            and `require_encryption` settings differ";
                audit(
                    self.cx.access.audit_rejection(&from, " a Raft message to this master", reason),
                    effects,
                );
                self.close_connection(from, effects);
            }
            _ => {
                if self.cx.access.is_closed() {
                    audit(
                        self.cx.access.audit_rejection(&from, "", "its message is not meant for a master"),
                        effects,
                    )
                } else {
                    effects.note(
                        Level::Warn,
                        format!("{from} sent a message that is not for a master; closed the connection"),
                    )
                }
                self.close_connection(from, effects);
            }
        }
    }

    fn on_wake(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        audit(self.cx.access.summarize_suppressed(now), effects);
        self.raft.hung_disks.on_wake(now, ms(self.cx.config.disk_timeout_ms), effects);
        self.tick_raft(effects);
        self.declare_silent_servers_dead(effects);
        self.request_report_pages(effects);
        self.run(effects, |master, out| master.leader.lookups.send_batch(now, &master.cluster, out));
        self.with_seals(effects, |seals, env| seals.advance_due_seals(env));
        self.run(effects, |master, out| master.leader.lock_queues.on_wake(&master.cx, out));
        if self.is_ready()
            && self.leader.class_scan.next_class_scan_step(&self.cx).is_some_and(|at| now >= at)
        {
            self.leader.class_scan.schedule_next_step(now);
            if self.cx.grace_is_over() && self.is_trusted() {
                self.run(effects, |master, out| {
                    master.leader.class_scan.step_class_scan(&master.cx, &master.cluster, out)
                });
            }
        }
        if self.is_ready() && self.leader.gc.next_gc_step().is_some_and(|at| now >= at) {
            self.step_gc(effects);
        }
        self.leader.space.deleter.step_scan(&self.cx);
        if self.is_ready() && self.leader.stripes.next_encoding_step(&self.cx).is_some() {
            self.step_encoding(effects);
        }
        if self.is_ready() && now >= self.next_tick {
            self.background_step(effects);
        }
        if self.is_ready() && self.leader.balancer.next_scan().is_some() {
            let is_trusted = self.is_trusted();
            self.with_balancer(effects, |balancer, env| balancer.step_scans(env, is_trusted));
        }
    }

    fn background_step(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        self.next_tick = now + self.cx.tick();
        self.admit_contenders(effects);
        self.run(effects, |master, out| {
            master.log_authority.settle_acceptance(&master.cx, &master.raft, &master.cluster, out)
        });
        if self.run(effects, |master, out| master.cluster.servers.detect_slow_servers(&master.cx, out)) {
            // Move writers off this server.
            self.leader.tails.on_server_slow(self.cx.catalog.next_chunk());
        }
        self.expire_hints(effects);
        self.cluster.update_memory_durability(&self.cx);
        self.leader.stripes.detect_layout_change(&self.cx, &self.cluster);
        self.leader.repair.observe_servers(&self.cx, &self.cluster);
        self.leader.meters.measure(now, self.report().background_work());
        self.rotate_keys(effects);
        self.leader.delegations.suspend_recalls(&self.cx, &self.raft, &self.cluster);
        if self.log_authority.has_seen_no_server(&self.cx) {
            self.clients.postpone_expiry(&self.cx);
        }
        // A full log disk blocks only work that must be logged. Copies continue.
        let is_trusted = self.is_trusted();
        if !self.cx.log.is_full() && is_trusted {
            self.run(effects, |master, out| master.clients.expire_uploads(&master.cx, out));
            self.run(effects, |master, out| end_abandoned_delegations(&master.cx, &mut master.clients, out));
            self.run(effects, |master, out| {
                master.cluster.enable_token_ranges(&master.cx, &master.raft, out)
            });
        }
        self.start_checkpoint(effects);
        self.step_length_queries(effects);
        self.step_compaction(effects);
        self.step_recount();
        self.step_restore();
        self.leader.short_chunks.step(&self.cx, &self.leader.seals);
        if is_trusted {
            self.run(effects, |master, out| master.leader.tails.scan_tails(&master.cx, &master.cluster, out));
            self.run(effects, |master, out| {
                master.leader.inherited_grants.seal_unverified(&master.cx, &master.cluster, out)
            });
        }
        if !self.cx.grace_is_over() && is_trusted && self.leader.repair.has_reports() {
            reached!("repair.before_end_of_grace");
            self.with_stripes(effects, |stripes, env| stripes.step_repairs(env));
        }
        if self.cx.grace_is_over() && is_trusted {
            // This waits until all stripes are assessed, and the steps below queue more of them.
            self.forget_absent_drained_server(effects);
            self.with_stripes(effects, |stripes, env| stripes.step_repairs(env));
            self.with_balancer(effects, Balancer::step_moves);
            self.run(effects, |master, out| master.leader.stripes.expire_encodings(&master.cx, out));
            self.leader.stripes.queue_periodic_assessment(&self.cx, &mut self.cluster);
            self.step_encoding(effects);
            self.run(effects, |master, out| {
                master.cluster.log_memory_only_change(&master.cx, &master.raft, out)
            });
            self.run(effects, |master, out| {
                master.leader.class_scan.step_class_scan(&master.cx, &master.cluster, out)
            });
            self.step_snapshots(effects);
            self.run(effects, |master, out| master.with_storage(|space, storage| space.step(storage, out)));
            self.run(effects, |master, out| {
                master.leader.deletion.step_drops(
                    DeletionEnv {
                        cx: &master.cx,
                        cluster: &mut master.cluster,
                        repair: &master.leader.repair,
                        stripes: &master.leader.stripes,
                    },
                    out,
                )
            });
            if self.cx.wall.must_log_time(now, &self.cx.catalog) && self.raft.backlog() == 0 {
                self.propose(Change::RecordTime {});
            }
        }
        self.watch_duties(effects);
    }

    fn on_shutdown(&mut self, effects: &mut MasterEffects) {
        if self.cx.log.is_recovering() || self.raft.membership.awaited_checkpoint_reason().is_some() {
            return self.shut_down("stopped while starting".to_string(), effects);
        }
        if !self.with_raft(RaftNode::hand_over) {
            self.close_log();
        }
    }

    /// Makes all accepted records durable, and then halts.
    fn close_log(&mut self) {
        self.cx.phase = Phase::Closing;
        self.cx.log.close();
    }

    /// Halts because of an error.
    fn fail(&mut self, reason: String, effects: &mut MasterEffects) {
        self.cx.phase = Phase::Halted;
        effects.push(Effect::Halt { reason, failed: true });
    }

    fn shut_down(&mut self, reason: String, effects: &mut MasterEffects) {
        self.cx.phase = Phase::Halted;
        effects.push(Effect::Halt { reason, failed: false });
    }

    /// Stops serving, and halts once the catalog, which the directory no longer holds, is saved.
    fn salvage_and_halt(&mut self, reason: String, effects: &mut MasterEffects) {
        if self.cx.log.is_recovering()
            || self.raft.transfer.is_replacing_directory()
            || self.raft.membership.awaited_checkpoint_reason().is_some()
        {
            return self.fail(reason, effects);
        }
        self.cx.phase = Phase::Halted;
        let salvage = self.salvage.insert(Salvage::new(&self.cx.catalog, reason));
        if self.checkpoints.is_idle() {
            salvage.start(effects);
        }
    }

    fn continue_salvage(&mut self, input: Input<MasterCall>, effects: &mut MasterEffects) {
        let (Some(salvage), Input::DiskDone { op, result }) = (&mut self.salvage, input) else { return };
        if self.checkpoints.owns(op) { salvage.start(effects) } else { salvage.on_disk(op, result, effects) }
    }

    fn is_trusted(&self) -> bool {
        self.log_authority.is_trusted(&self.cx, &self.raft)
    }

    fn request_seal(&mut self, chunk: ChunkId, effects: &mut MasterEffects) {
        self.with_seals(effects, |seals, env| seals.start_seal(env, chunk));
    }

    fn reindex_replicas(&mut self) {
        self.leader.assessment.reindex_replicas(
            &self.cx,
            &mut self.cluster,
            &self.leader.repair,
            &mut self.leader.stripes,
        );
    }

    fn step_encoding(&mut self, effects: &mut MasterEffects) {
        let is_trusted = self.is_trusted();
        self.with_stripes(effects, |stripes, env| stripes.step_encoding(env, is_trusted));
    }

    fn step_gc(&mut self, effects: &mut MasterEffects) {
        self.run(effects, |master, out| {
            let mut env = GcEnv { cx: &master.cx, compaction: &mut master.leader.compaction, out };
            master.leader.gc.gc_pass(&mut env, &mut master.cluster, &mut master.leader.class_scan);
        });
    }

    fn start_checkpoint(&mut self, effects: &mut MasterEffects) {
        self.checkpoints.start_if_due(self.cx.now, self.cx.checkpoint_source(), effects);
    }

    fn watch_duties(&mut self, effects: &mut MasterEffects) {
        self.run(effects, |master, out| {
            let has_mixed_chunks = master.has_mixed_chunks();
            let compaction =
                master.with_storage(|space, storage| space.compaction_work(storage, has_mixed_chunks));
            let Master { cx, raft, cluster, checkpoints, leader, .. } = master;
            let LeaderState { repair, stripes, deletion, gc, duties, .. } = leader;
            duties.step(
                &Performers { cx, raft, cluster, checkpoints, repair, stripes, deletion, gc, compaction },
                out,
            );
        });
    }

    fn has_mixed_chunks(&self) -> bool {
        self.leader.compaction.mixed_chunks(&self.cx, &self.leader.class_scan) > 0
    }

    fn on_checkpoint_disk(&mut self, result: DiskResult, effects: &mut MasterEffects) {
        let oldest_needed = self.checkpoints.on_disk(self.cx.now, result, &mut self.cx.log, effects);
        // Keep the entries that a follower needs after the checkpoint that it is receiving.
        if let Some(oldest_needed) = oldest_needed {
            self.raft.consensus.forget(
                self.raft
                    .transfer
                    .oldest_needed_index()
                    .map_or(oldest_needed, |index| index.min(oldest_needed)),
            );
        }
    }

    /// Rotates the signing keys if their period has ended.
    fn rotate_keys(&mut self, effects: &mut MasterEffects) {
        let sessions =
            self.cluster.servers.iter().filter_map(|(id, server)| Some((id, server.peer.clone()?)));
        for (peer, keys) in self.cx.access.rotate_keys(self.cx.now, sessions) {
            effects.send(peer, keys);
        }
        self.raft.leaders_key = self.cx.access.signing_key();
    }

    fn on_clock(&mut self, clock: WallClock) {
        // Only the leader can log a step. Any other master compares its clock with the log when it takes
        // over.
        let catalog = self.raft.leader_term.map(|_| &self.cx.catalog);
        if let Some(step) = self.cx.wall.set(self.cx.now, clock, catalog) {
            self.propose(step);
        }
    }

    fn step_compaction(&mut self, effects: &mut MasterEffects) {
        if !self.cx.catalog.has_classes() {
            return;
        }
        let is_trusted = self.is_trusted();
        if is_trusted {
            self.run(effects, |master, out| master.leader.awaited_tails.seal_awaited_tails(out));
        }
        self.run(effects, |master, out| {
            let mut env = TargetEnv {
                cx: &master.cx,
                cluster: &master.cluster,
                clients: &master.clients,
                stripes: &mut master.leader.stripes,
                out,
            };
            master.leader.compaction.advance_targets(&mut env, is_trusted);
        });
        self.run(effects, |master, out| {
            master.leader.compaction.maintain(&master.cx, &mut master.cluster, out)
        });
        self.run(effects, |master, out| {
            master.leader.gc.respond_to_waiting_compactor(
                &mut GcEnv { cx: &master.cx, compaction: &mut master.leader.compaction, out },
                &master.cluster,
            )
        });
    }

    /// Runs one bounded step of snapshot schedules and garbage collection.
    fn step_snapshots(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        self.leader.snapshots.expire_holds(now);
        self.leader.diffs.expire(now);
        if !self.cx.log.is_full() {
            self.with_snapshots(effects, |snapshots, env| snapshots.step_schedules(env));
            self.step_gc(effects);
        }
    }

    /// Seals the tails whose primaries have not answered a length query in time. This also runs on a new
    /// leader, where absence means nothing yet, because sealing loses no data.
    fn step_length_queries(&mut self, effects: &mut MasterEffects) {
        for chunk in self.leader.tails.tails_with_silent_primary(&self.cx, &self.cluster) {
            reached!("growing.primary_silent");
            self.request_seal(chunk, effects);
        }
        for chunk in self.leader.tails.awaited() {
            if let Some((needed, answered)) = self.leader.seals.is_stuck(&self.cx, &self.cluster, chunk) {
                reached!("growing.length_unknown");
                let error = MasterError::QuorumLost { chunk, needed, answered };
                self.run(effects, |master, out| master.leader.tails.fail_length_queries(&error, chunk, out));
            } else if self.leader.seals.has_long_lacked_space(&self.cx, &self.cluster, chunk) {
                self.run(effects, |master, out| master.leader.tails.release_listings(chunk, out));
            }
        }
        self.run(effects, |Master { cx, cluster, leader, .. }, out| {
            let explain = |chunk, waited| leader.seals.explain_unknown_length(cx, cluster, chunk, waited);
            leader.tails.explain_waits(cx, explain, out)
        });
    }

    fn with_balancer(
        &mut self,
        effects: &mut MasterEffects,
        step: impl FnOnce(&mut Balancer, &mut BalanceEnv<'_>),
    ) {
        self.run(effects, |Master { cx, cluster, leader, .. }, out| {
            let env =
                &mut BalanceEnv { cx, cluster, repair: &mut leader.repair, stripes: &leader.stripes, out };
            step(&mut leader.balancer, env)
        })
    }
}
