//! Routes what the log delivers: recovered records, committed changes, and the events that the catalog
//! reports for them.

use alloc::format;
use alloc::string::{String, ToString};

use super::events::audit;
use crate::context::{NO_SPACE, Phase};
use crate::delegations::Delegations;
use crate::deletion::DeletionEnv;
use crate::history::hold::announce_hold;
use crate::log::oplog::Outcome;
use crate::raft::RaftNode;
use crate::raft::proposal::Proposal;
use crate::raft::recovery::RecoverFrom;
use crate::requests::deletes;
use crate::stripes::env::ReplicaView;
use crate::{Master, MasterEffects, read_record};
use cairn_core_catalog::Event;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::machine::Level;
use cairn_core_types::message::DropReason;

/// A `Recount` record covers this many nodes for each unit of the step budget.
const RECOUNT_NODES_PER_UNIT: u32 = 5;
/// The entries that one record of a large restore examines or changes.
const RESTORED_PER_RECORD: Limit<u32> = Limit::new("restores.entries_per_record", 400, 4);

impl Master {
    pub(super) fn apply_log_outcome(&mut self, outcome: Outcome, effects: &mut MasterEffects) {
        if let Some((op, request)) = outcome.disk {
            effects.disk(op, request);
        }
        if outcome.blocked {
            let consequence = match self.cx.phase {
                Phase::Starting => "startup waits until space is available",
                _ => "changes wait until space is available, reads continue",
            };
            effects.note(Level::Alarm, format!("{NO_SPACE}: {consequence}"));
        }
        if let Some(reason) = outcome.failed {
            return self.fail(reason, effects);
        }
        if let Some(segment) = outcome.lost_segment {
            return self.salvage_and_halt(format!("{segment} was removed while the master ran"), effects);
        }
        if let Some(reason) = outcome.unreadable {
            if outcome.has_copy {
                // A crash during the installation of a checkpoint also leads here.
                let action = "installing a checkpoint that was received or saved, so no action is needed";
                effects.note(
                    Level::Warn,
                    format!("{action}. It replaces a log that could not be opened ({reason})"),
                );
                return self.drive_raft(effects, |raft, _, out| {
                    raft.restart_recovery(RecoverFrom::ReceivedCheckpoint, out)
                });
            }
            return self.drive_raft(effects, |raft, _, out| raft.on_log_unreadable(reason, out));
        }
        if outcome.blank {
            let master_id = self.cluster.rng.u64().max(1);
            return self.drive_raft(effects, |raft, _, out| raft.await_invitation(master_id, out));
        }
        for warning in outcome.found.warnings {
            effects.note(Level::Alarm, warning);
        }
        if let bytes @ 1.. = outcome.found.torn_bytes {
            let cause = "a crash leaves such an unacknowledged write; without one, check the disk";
            effects.note(
                Level::Warn,
                format!("discarding {bytes} invalid bytes at the end of the log: {cause}"),
            );
        }
        self.checkpoints.on_found(outcome.found.checkpoints);
        self.raft.transfer.waiting = outcome.found.received_checkpoint.or(self.raft.transfer.waiting.take());
        self.raft.recovered_commit_index = self.raft.recovered_commit_index.max(outcome.commit_index);
        if let Some(catalog) = outcome.found.catalog {
            self.checkpoints.on_loaded(catalog.applied());
            self.cx.catalog = *catalog;
        }
        for (index, op, payload) in outcome.found.records {
            let recovered = if self.cx.catalog.was_ever_replicated() {
                self.restore(index, op, payload)
            } else {
                self.recover_record(index, op, &payload)
            };
            if let Err(reason) = recovered {
                return self.fail(reason, effects);
            }
        }
        if outcome.opened {
            self.drive_raft(effects, RaftNode::join);
        }
        if outcome.written {
            self.advance_raft(effects);
        }
        if outcome.closed {
            self.shut_down("stopped; the operation log is complete on disk".to_string(), effects);
        }
    }

    fn recover_record(&mut self, index: u64, op: u8, payload: &[u8]) -> Result<(), String> {
        let command = read_record(index, op, payload)?;
        if index <= self.cx.catalog.applied() {
            return Err(format!(
                "the operation log has record {index} twice: remove what does not belong to this master"
            ));
        }
        self.cx.catalog.apply(&command);
        Ok(())
    }

    /// Applies a committed command, updates the volatile state, and responds to the client.
    pub(super) fn apply(&mut self, proposal: Proposal, effects: &mut MasterEffects) {
        let Proposal { command, request_key: waiter, split_deletion } = proposal;
        self.leader.compaction.record_cold_edits(&self.cx, &mut self.leader.class_scan, &command.change);
        let mut applied = self.cx.catalog.apply(&command);
        self.cx.wall.on_applied(self.cx.now, &self.cx.catalog);
        if applied.reply.is_ok() {
            self.leader.space.packs.on_applied(&self.cx, &command);
            self.leader.duties.on_applied(&command.change);
        }
        if let Some(bulk_deletion) = split_deletion {
            applied.reply = deletes::outcome_of_last_record(&self.cx, waiter, &bulk_deletion);
        }
        let requester = || waiter.and_then(|key| self.clients.first_waiter(key));
        audit(self.cx.access.audit_change(&command.change, &applied.reply, requester), effects);
        for event in applied.events {
            self.on_event(event, effects);
        }
        match command.change {
            Change::Start {} => self.on_started(effects),
            Change::SkipChunkIds { .. } => {
                // The other history may have added chunkservers that an earlier confirmation did not cover.
                self.cluster.is_restore_finished = false;
                self.run(effects, |master, out| {
                    master.log_authority.on_ids_skipped(&master.cx, &master.raft, &mut master.cluster, out)
                })
            }
            Change::Accept { .. } if !self.raft.accepts_backup => self.run(effects, |master, out| {
                master.log_authority.skip_replaced_log_ids(&master.cx, &master.raft, &mut master.cluster, out)
            }),
            Change::Accept { .. } => {
                let text = format!(
                    "the cluster continues from record {} of this log, without anything stored since; \
            start the master again",
                    self.cx.catalog.applied()
                );
                effects.note(Level::Info, text);
                self.on_shutdown(effects);
            }
            Change::DropReplicas { drops } => self.leader.deletion.on_drops_committed(drops),
            Change::SealChunk { chunk, .. } | Change::SealTail { chunk, .. } => {
                if let Err(error) = &applied.reply {
                    self.run(effects, |master, out| master.leader.seals.fail_seal(chunk, error, out));
                }
            }
            Change::ReclaimTrash { .. } => {
                self.run(effects, |master, out| master.leader.deletion.on_trash_reclaimed(&master.cx, out))
            }
            Change::SetLock { holder, file, lock, .. } if applied.reply.is_ok() => self
                .run(effects, |master, out| {
                    master.leader.lock_queues.on_lock_set(&master.cx, file, (holder, &lock), out)
                }),
            Change::Recount { .. } => self.step_recount(),
            Change::Restore { .. } | Change::RestoreSnapshot { .. } | Change::ContinueRestore { .. } => {
                self.step_restore()
            }
            Change::SetTargets { .. } => self.leader.class_scan.on_change_applied(),
            Change::BeginStripe { data, .. } => self.with_stripes(effects, |stripes, env| {
                stripes.on_stripe_begun(env, &data, applied.reply.is_ok())
            }),
            Change::SealStripe { group, .. } => self.leader.stripes.on_sealed(group),
            Change::EndStripe { group } | Change::DissolveStripe { group } => {
                self.leader.stripes.on_ended(group)
            }
            Change::StepClock { .. } | Change::AdjustClock { .. } => self.cx.wall.on_clock_stepped(),
            Change::RevokeDelegations { holder } => self.leader.delegations.end_recall(holder),
            _ => {}
        }
        if let Some(key) = waiter {
            self.respond_to_waiters(key, applied.reply, effects);
        }
    }

    fn on_event(&mut self, event: Event, effects: &mut MasterEffects) {
        let now = self.cx.now;
        match event {
            Event::ChunkGranted(_) => {}
            Event::ChunkSealed(sealed) => {
                self.leader.repair.delay(sealed.chunk, now + ms(self.cx.config.repair_delay_ms));
                self.with_seals(effects, |seals, env| seals.on_chunk_sealed(env, sealed));
                self.run(effects, |master, out| master.leader.tails.on_tail_sealed(sealed.chunk, out));
                self.with_snapshots(effects, |snapshots, env| snapshots.on_tail_sealed(env, sealed.chunk));
            }
            Event::ChunksRemoved { chunks, at_once } => {
                self.on_chunks_removed(&chunks, at_once, effects);
                chunks.iter().for_each(|chunk| {
                    self.run(effects, |master, out| master.leader.tails.on_tail_sealed(*chunk, out))
                });
            }
            Event::UploadBegun(upload) => self.clients.on_upload_begun(upload, now),
            Event::UploadGone(upload) => self.clients.on_upload_gone(upload),
            Event::PackBegun(pack) => {
                self.clients.touch_pack(pack, now);
                self.leader.space.packs.on_begun(pack);
            }
            Event::PackGone(pack) => {
                self.clients.on_pack_gone(pack);
                self.leader.space.packs.on_gone(pack);
                self.leader.delegations.end_recall(pack);
            }
            Event::RecallNeeded(holders) => _ = self.recall(holders, "another client", effects),
            Event::ClassSet(id) => {
                self.leader.class_scan.begin_at(id);
                self.leader.compaction.on_class_set();
                self.leader.awaited_tails.on_class_set(self.cx.catalog.next_chunk());
                self.leader.balancer.begin();
            }
            Event::PermissionsChanged(id) => self
                .run(effects, |master, out| master.leader.tails.on_permissions_changed(&master.cx, id, out)),
            Event::StripeEnded(group) => self.cluster.locations.touch_stripe(group),
            Event::TargetsChanged(chunks) => {
                self.leader.stripes.on_targets_changed();
                for chunk in chunks {
                    let expected = self.cx.expected(chunk);
                    self.cluster.locations.refresh(chunk, expected);
                    if self.is_ready() && self.cx.catalog.open_chunk(chunk).is_some() {
                        // An open chunk has only the replicas in its grant, so it must be sealed before its
                        // new target can apply.
                        self.request_seal(chunk, effects);
                    }
                }
            }
            Event::Drain(server, draining) => self.on_drain(server, draining, effects),
            Event::Revoked(name) => self.on_revoked(&name, effects),
        }
    }

    /// Handles a revoked principal. If it is a chunkserver, its session ends and it cannot register again.
    fn on_revoked(&mut self, name: &str, effects: &mut MasterEffects) {
        // Tokens stay valid for a day or two, and must not allow further writes.
        self.leader.tails.seal_all_tails(&self.cx);
        let revoked = self.cluster.servers.iter().find(|(id, _)| id.to_string() == name);
        if let Some(peer) = revoked.and_then(|(_, server)| server.peer.clone()) {
            self.on_peer_lost(&peer, effects);
            self.close_connection(peer, effects);
        }
    }

    fn on_started(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        if self.cx.phase == Phase::Starting {
            self.cx.phase = Phase::Ready { since: now };
        }
        self.next_tick = now;
        self.cx.access.begin_keys(now, self.cx.catalog.epoch(), ms(self.cx.config.token_key_ms));
        self.with_raft(RaftNode::raise_feature_level);
        self.cluster.servers.begin(self.cx.catalog.epoch());
        self.log_authority.begin(self.cx.catalog.places().next().is_some(), self.cx.catalog.voters() > 1);
        self.clients.begin(now, &self.cx.catalog);
        self.leader.space.packs.on_leadership(&self.cx);
        self.leader.delegations = Delegations::new(now);
        // The previous leader may have stopped between a change of permissions and the seal that enforces it.
        self.leader.tails.recheck_tails(&self.cx);
        effects.note(
            Level::Info,
            format!("serving {} from log record {} on", self.cx.catalog.cluster(), self.cx.catalog.applied()),
        );
        self.run(effects, |master, out| announce_hold(&master.cx, out));
        for registration in core::mem::take(&mut self.early_registrations) {
            self.on_register(registration, effects);
        }
    }

    /// Proposes the next batch of the count of file lengths after an upgrade, unless one is in flight.
    /// Requests are served between the batches.
    pub(super) fn step_recount(&mut self) {
        let is_due = self.cx.catalog.supports_quotas_and_acls() && self.cx.catalog.recount_cursor().is_some();
        if is_due
            && self.is_ready()
            && self.is_trusted()
            && !self.cx.log.is_full()
            && !self.raft.proposes(|change| matches!(change, Change::Recount { .. }))
        {
            self.propose(Change::Recount {
                nodes: self.cx.config.step_budget.saturating_mul(RECOUNT_NODES_PER_UNIT),
            });
        }
    }

    /// Proposes the next step of a large restore, unless one is in flight.
    pub(super) fn step_restore(&mut self) {
        if self.cx.catalog.is_restoring()
            && self.is_ready()
            && self.is_trusted()
            && !self.cx.log.is_full()
            && !self.raft.proposes(|change| matches!(change, Change::ContinueRestore { .. }))
        {
            self.propose(Change::ContinueRestore { entries: RESTORED_PER_RECORD.get() });
        }
    }

    fn on_drain(&mut self, server: ServerId, draining: bool, effects: &mut MasterEffects) {
        self.cluster.locations.set_draining(server, draining);
        self.cluster.update_roster(server);
        self.leader.stripes.detect_layout_change(&self.cx, &self.cluster);
        let state = if draining { "is being drained for removal" } else { "is no longer being drained" };
        effects.note(Level::Info, format!("{server} {state}"));
    }

    pub(super) fn send_drops(&mut self, effects: &mut MasterEffects) {
        let had_committed_drops = self.run(effects, |master, out| {
            let env = DeletionEnv {
                cx: &master.cx,
                cluster: &mut master.cluster,
                repair: &master.leader.repair,
                stripes: &master.leader.stripes,
            };
            master.leader.deletion.send_committed(env, out)
        });
        if had_committed_drops && self.is_ready() && self.is_trusted() {
            self.run(effects, |master, out| {
                master.leader.deletion.order_drops(
                    ReplicaView { cx: &master.cx, cluster: &master.cluster, repair: &master.leader.repair },
                    &master.leader.stripes,
                    out,
                )
            });
        }
    }

    /// Handles chunks that were removed from the catalog: all their known replicas are orphans.
    fn on_chunks_removed(&mut self, chunks: &[ChunkId], at_once: bool, effects: &mut MasterEffects) {
        let reason = if at_once { DropReason::SpaceNeeded } else { DropReason::Reclaimed };
        for &chunk in chunks {
            self.leader.repair.forget(chunk);
            self.run(effects, |master, out| {
                master.leader.seals.fail_seal(chunk, &MasterError::ChunkNotOpen(chunk), out)
            });
            self.leader.deletion.on_chunk_removed(&mut self.cluster, chunk, reason);
        }
    }
}
