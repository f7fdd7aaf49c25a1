//! A master's role in the Raft group (waiting, following or leading), and whether it may serve requests. The
//! Raft component returns actions, which this module executes on the rest of the master.

use alloc::string::String;
use alloc::vec::Vec;

use crate::context::{Context, Phase};
use crate::locations::Locations;
use crate::locations::hints::HintMessage;
use crate::log::checkpoint::Checkpoints;
use crate::raft::actions::{Action, Actions};
use crate::raft::{RaftNode, View};
use crate::reports::hint_feed::HintRequest;
use crate::reports::hint_receiver::{self, HintReceiver};
use crate::{Master, MasterEffects, read_record};
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::consensus::{Entry, RaftStatus};
use cairn_core_types::id::Peer;
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

impl Master {
    /// Returns the Raft term and leader as far as this master knows.
    pub fn raft_status(&self) -> RaftStatus {
        self.raft.consensus.raft_status()
    }

    /// Runs a step of the Raft group that produces no actions.
    pub(super) fn with_raft<R>(&mut self, step: impl FnOnce(&mut RaftNode, View<'_>) -> R) -> R {
        let now = self.cx.now;
        let at = self.cx.wall.at(now);
        let may_serve = self.log_authority.may_serve(&self.cx);
        let Context { config, catalog, log, .. } = &self.cx;
        step(&mut self.raft, View { now, at, may_serve, config, catalog, log })
    }

    /// Runs a step of the Raft group and executes its actions.
    pub(super) fn drive_raft<R>(
        &mut self,
        effects: &mut MasterEffects,
        step: impl FnOnce(&mut RaftNode, View<'_>, &mut Actions) -> R,
    ) -> R {
        let mut actions = Actions::default();
        let result = self.with_raft(|raft, view| step(raft, view, &mut actions));
        for action in actions.0 {
            self.execute_action(action, effects);
        }
        result
    }

    fn execute_action(&mut self, action: Action, effects: &mut MasterEffects) {
        match action {
            Action::Send(to, message) => effects.send(to, message),
            Action::Disk(op, request) => effects.disk(op, request),
            Action::Note(level, text) => effects.note(level, text),
            Action::Disconnect(peer) => self.close_connection(peer, effects),
            Action::Respond(key, result) => self.respond_to_waiters(key, result, effects),
            Action::Log(entry) => self.cx.log.append(entry),
            Action::Fail(reason) => self.fail(reason, effects),
            Action::ShutDown(reason) => self.shut_down(reason, effects),
            Action::StartSingleMaster => self.start_single_master(effects),
            Action::AwaitCopy(reason) => {
                let master_id = self.cluster.rng.u64().max(1);
                self.drive_raft(effects, |raft, _, out| raft.await_copy(master_id, &reason, out));
            }
            Action::StepDown(raft_waiters) => self.discard_leader_state(raft_waiters, effects),
            Action::RestartRecovery(replaces) => {
                self.checkpoints = Checkpoints::default();
                self.cx.catalog = Catalog::default();
                self.cx.log.reopen(replaces);
                self.forget_hints();
            }
            Action::Hints(from, message) => self.on_hint_message(from, message, effects),
        }
    }

    fn on_hint_message(&mut self, from: u64, message: HintMessage, effects: &mut MasterEffects) {
        match message {
            // A leader that is still learning the locations would replace better hints.
            HintMessage::Request { received } if self.is_ready() && self.leader.repair.has_reports() => {
                let request = HintRequest { follower: from, received };
                if let Some(batch) =
                    self.leader.hint_feed.on_request(&self.cx, &mut self.cluster.locations, request)
                {
                    let message = HintMessage::Batch(batch);
                    self.drive_raft(effects, |raft, view, out| raft.send_hints(view, from, message, out));
                }
            }
            HintMessage::Batch(batch) if from == self.raft_status().leader => {
                self.hint_receiver.on_batch(batch)
            }
            _ => {}
        }
    }

    /// Stores the hints that a follower has received, and requests more.
    pub(super) fn receive_hints(&mut self, effects: &mut MasterEffects) {
        let is_follower =
            self.cx.phase == Phase::Starting && self.raft.leader_term.is_none() && self.raft.runs_raft();
        if is_follower
            && let Some(request) = self.hint_receiver.advance(&self.cx, &mut self.cluster.locations)
        {
            let leader = self.raft_status().leader;
            self.drive_raft(effects, |raft, view, out| raft.send_hints(view, leader, request, out));
        }
    }

    /// Forgets the followers that request no hints, and the hints that no chunkserver confirms.
    pub(super) fn expire_hints(&mut self, effects: &mut MasterEffects) {
        self.leader.hint_feed.expire(self.cx.now, &mut self.cluster.locations);
        for server in self.leader.hint_expiry.step(&self.cx, &mut self.cluster) {
            self.request_report(server, effects);
        }
    }

    /// The index of the hints depends on the catalog, so they cannot outlive it.
    fn forget_hints(&mut self) {
        self.cluster.locations = Locations::default();
        self.hint_receiver = HintReceiver::default();
    }

    /// Recovers a record from a log that is replicated with Raft.
    pub(super) fn restore(&mut self, index: u64, op: u8, payload: Vec<u8>) -> Result<(), String> {
        if self.raft.restore(&self.cx.catalog, index, op, payload)? { self.apply_restored() } else { Ok(()) }
    }

    fn apply_restored(&mut self) -> Result<(), String> {
        for entry in self.raft.take_restored() {
            self.cx.catalog.apply(&read_record(entry.index, entry.op, &entry.payload)?);
        }
        Ok(())
    }

    fn start_single_master(&mut self, effects: &mut MasterEffects) {
        if let Err(reason) = self.apply_restored() {
            return self.fail(reason, effects);
        }
        self.forget_hints();
        self.raft.start_single_master(self.cx.log.last());
        self.become_serving_leader();
    }

    /// Runs a Raft tick if one is due, and advances the pending work of the Raft group.
    pub(super) fn tick_raft(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        if self.raft.next_raft_tick().is_none_or(|at| now < at) {
            return;
        }
        self.drive_raft(effects, RaftNode::tick);
        self.cluster.servers.report_reachable_servers(&self.cx, &mut self.raft);
        if self.raft.runs_raft() && !self.is_ready() {
            self.start_checkpoint(effects);
            if self.checkpoints.has_work(&self.cx.checkpoint_source()) {
                let progress = self.checkpoints.progress();
                self.drive_raft(effects, |raft, view, out| raft.report_checkpoint(view, progress, out));
            }
        }
        self.drive_raft(effects, RaftNode::advance_startup_quorum);
        self.drive_raft(effects, RaftNode::accept_backup_if_alone);
        self.drive_raft(effects, RaftNode::resolve_split_brain);
        let is_ready = self.is_ready();
        self.drive_raft(effects, |raft, view, out| raft.advance_membership(view, is_ready, out));
        let is_checkpoint_idle = self.checkpoints.is_idle();
        self.drive_raft(effects, |raft, view, out| raft.advance_transfers(view, is_checkpoint_idle, out));
        if self.raft.should_shut_down(now) {
            self.close_log();
        }
    }

    /// Executes the Raft group's actions, applies committed records, and starts writing new ones.
    pub(super) fn advance_raft(&mut self, effects: &mut MasterEffects) {
        // Loop, so that a new request to the other masters is sent at once.
        while self.cx.phase != Phase::Halted && self.advance_once(effects) {}
    }

    /// Returns whether there is more to do.
    fn advance_once(&mut self, effects: &mut MasterEffects) -> bool {
        loop {
            let mut has_progress = false;
            while let Some(work) = self.raft.consensus.work() {
                self.drive_raft(effects, |raft, view, out| raft.take_work(view, work, out));
                has_progress = true;
            }
            has_progress |= self.finish_work(effects);
            if !has_progress || self.cx.phase == Phase::Halted {
                break;
            }
        }
        if !self.drive_raft(effects, RaftNode::check_leadership) {
            return false;
        }
        self.fail_unaccepted_changes(effects);
        self.drive_raft(effects, RaftNode::release_held)
    }

    /// Reports durable records to the Raft group and applies those that are committed. Returns whether there
    /// was any progress.
    fn finish_work(&mut self, effects: &mut MasterEffects) -> bool {
        let now = self.cx.now;
        let has_progress = self.drive_raft(effects, RaftNode::finish_work);
        let was_member = self.raft.is_raft_member(&self.cx.catalog);
        let committed = self.raft.take_committed();
        let count = committed.len();
        for record in committed {
            match record {
                Ok(proposal) => self.apply(proposal, effects),
                Err(entry) => {
                    if let Err(reason) = self.apply_foreign_entry(&entry) {
                        self.fail(reason, effects);
                        return true;
                    }
                }
            }
            if self.cx.catalog.was_ever_replicated() && !self.raft.runs_raft() && !self.raft.accepts_backup {
                // This record makes the master part of a Raft group, which must commit the later records
                // anew. No client has seen their outcome.
                reached!("group.founded");
                self.drive_raft(effects, RaftNode::start_raft);
                return true;
            }
        }
        self.send_drops(effects);
        if was_member && !self.raft.is_raft_member(&self.cx.catalog) && self.raft.runs_raft() {
            self.drive_raft(effects, |raft, _, out| raft.on_removed(now, out));
        }
        has_progress || count > 0
    }

    /// Applies a committed record that was proposed by another leader, or by this master in an earlier term.
    fn apply_foreign_entry(&mut self, entry: &Entry) -> Result<(), String> {
        if entry.op != 0 {
            let applied = self.cx.catalog.apply(&read_record(entry.index, entry.op, &entry.payload)?);
            self.cx.wall.on_applied(self.cx.now, &self.cx.catalog);
            for event in applied.events {
                hint_receiver::on_catalog_event(&self.cx, &mut self.cluster.locations, event);
            }
            return Ok(());
        }
        let change = Change::Lead { term: entry.term };
        self.cx.catalog.apply(&Command { origin: None, at: UnixMs(0), change, client_time: None });
        let raft_status = self.raft.consensus.raft_status();
        if raft_status.leads && raft_status.term == entry.term {
            // All records of earlier leaders have been applied.
            reached!("group.leads");
            self.become_serving_leader();
        }
        Ok(())
    }

    /// Discards all leader-only state. Disconnects every waiting peer, including `raft_waiters`, so that it
    /// retries at the new leader.
    fn discard_leader_state(&mut self, raft_waiters: Vec<Peer>, effects: &mut MasterEffects) {
        let sessions = self.cluster.servers.iter().filter_map(|(_, server)| server.peer.clone());
        let waiting = self.clients.waiting_peers().chain(self.leader.lock_queues.waiting_peers());
        let sealing = self.leader.seals.waiting_peers();
        let reading = self.leader.tails.waiting_peers().chain(raft_waiters);
        let peers: Vec<Peer> = sessions.chain(waiting).chain(sealing).chain(reading).collect();
        peers.into_iter().for_each(|peer| self.close_connection(peer, effects));
        self.cx.phase = Phase::Starting;
        self.cx.wall.on_leadership_lost();
        self.cluster.reset();
        self.hint_receiver = HintReceiver::after_step_down();
        self.leader = self.leader.after_step_down();
        self.clients.reset(self.cx.config.remembered_clients);

        self.log_authority.end();
    }

    /// Takes over as the leader.
    fn become_serving_leader(&mut self) {
        self.raft.leader_term = Some(self.raft.consensus.raft_status().term);
        self.with_raft(RaftNode::on_elected);
        if let Some(step) = self.cx.wall.compare_clock(self.cx.now, &self.cx.catalog) {
            self.propose(step);
        }
        if self.raft.accepts_backup {
            // Determining which ids the longer log may have issued needs rules that the backup may not have
            // yet.
            self.with_raft(RaftNode::propose_feature_level);
            let drawn = self.cluster.rng.u64();
            return self.propose(Change::Accept { drawn });
        }
        self.propose(Change::Start {});
    }
}
