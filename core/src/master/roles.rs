//! A master's role in the Raft group (waiting, following or leading), and whether it may serve requests. The
//! Raft component returns actions, which this module executes on the rest of the master.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::catalog::Catalog;
use super::chunks::Chunks;
use super::command::{Change, Command};
use super::log::checkpoint::Checkpoints;
use super::machine::{Fx, Phase};
use super::raft::actions::{Action, Actions};
use super::raft::{Group, View};
use super::requests::{Clients, NO_SPACE};
use super::servers::Servers;
use super::{Master, read_record};
use crate::consensus::{Entry, Standing};
use crate::error::MasterError;
use crate::id::Peer;
use crate::reached;
use crate::time::{Time, UnixMs};

impl Master {
    /// Returns the Raft term and leader as far as this master knows.
    pub fn standing(&self) -> Standing {
        self.group.consensus.standing()
    }

    /// Returns the Raft group's read-only view of the rest of the master.
    pub(super) fn view(&self, now: Time) -> View<'_> {
        let (at, may_serve) = (self.wall.at(now), self.may_serve(now));
        View { now, at, may_serve, config: &self.config, catalog: &self.catalog, log: &self.log }
    }

    /// Runs a step of the Raft group that produces no actions.
    pub(super) fn with_group<R>(&mut self, now: Time, step: impl FnOnce(&mut Group, View<'_>) -> R) -> R {
        let (at, may_serve) = (self.wall.at(now), self.may_serve(now));
        let Master { group, config, catalog, log, .. } = self;
        step(group, View { now, at, may_serve, config, catalog, log })
    }

    /// Runs a step of the Raft group and executes its actions.
    pub(super) fn drive<R>(
        &mut self,
        now: Time,
        fx: &mut Fx,
        step: impl FnOnce(&mut Group, View<'_>, &mut Actions) -> R,
    ) -> R {
        let mut actions = Actions::default();
        let result = self.with_group(now, |group, view| step(group, view, &mut actions));
        for action in actions.0 {
            self.act(now, action, fx);
        }
        result
    }

    fn act(&mut self, now: Time, action: Action, fx: &mut Fx) {
        match action {
            Action::Send(to, message) => fx.send(to, message),
            Action::Disk(op, request) => fx.disk(op, request),
            Action::Note(level, text) => fx.note(level, text),
            Action::HangUp(peer) => self.hang_up(peer, fx),
            Action::Answer(asked, result) => self.answer(asked, result, fx),
            Action::Log(entry) => self.log.append(entry),
            Action::Halt(reason, failed) => self.halt(reason, failed, fx),
            Action::BeginAlone => self.begin_alone(now, fx),
            Action::AwaitCopy(reason) => {
                let me = self.rng.u64().max(1);
                self.drive(now, fx, |group, _, out| group.await_copy(me, &reason, out));
            }
            Action::StepDown(askers) => self.forget_all_but_log(askers, fx),
            Action::ReadAgain(replaces) => {
                self.checkpoints = Checkpoints::default();
                self.catalog = Catalog::default();
                self.log.open_again(replaces);
            }
        }
    }

    /// Returns `Ok` if requests are being served, otherwise the error to respond with.
    pub(super) fn readiness(&self, now: Time) -> Result<(), MasterError> {
        match self.phase {
            Phase::Ready { since } => match self.witnesses.outdated() {
                Some(reason) => Err(MasterError::Outdated(reason.to_string())),
                None if let Err(error) = self.may_lead_alone(now) => Err(error),
                None if self.awaits_witness(now, since) => {
                    Err(MasterError::Unavailable("starting: waiting for the first chunkserver".to_string()))
                }
                None => Ok(()),
            },
            Phase::Starting if self.log.is_full() => {
                Err(MasterError::Unavailable(format!("starting: {NO_SPACE}")))
            }
            Phase::Starting if let Some(reason) = self.group.membership.trouble() => {
                Err(MasterError::Unavailable(reason.to_string()))
            }
            Phase::Starting if self.catalog.has_masters() && !self.log.is_recovering() => {
                Err(MasterError::Unavailable(self.group.leader_name(self.view(now))))
            }
            Phase::Starting => {
                Err(MasterError::Unavailable("starting: reading the operation log".to_string()))
            }
            Phase::Closing | Phase::Halted => Err(MasterError::Unavailable("shutting down".to_string())),
        }
    }

    /// Returns whether this master is ready to serve, apart from what depends on the other masters.
    fn may_serve(&self, now: Time) -> bool {
        let Phase::Ready { since } = self.phase else { return false };
        let is_trusted = self.witnesses.outdated().is_none() && !self.awaits_witness(now, since);
        is_trusted && !self.awaits_first_server()
    }

    /// Checks the conditions for a leader to serve that depend on the other masters and on the first
    /// chunkserver.
    pub(super) fn may_lead_alone(&self, now: Time) -> Result<(), MasterError> {
        self.group.may_lead(self.view(now))?;
        if self.awaits_first_server() {
            return Err(MasterError::Unavailable(match self.witnesses.foreign() {
                Some(cluster) => {
                    format!("chunkservers of {cluster} are connecting: is this master's disk not mounted?")
                }
                None => "waiting for its first chunkserver".to_string(),
            }));
        }
        Ok(())
    }

    /// Returns whether no chunkserver has ever belonged to this cluster.
    pub(super) fn awaits_first_server(&self) -> bool {
        !self.witnesses.was_obeyed() && self.catalog.places().next().is_none()
    }

    /// Returns the reason to suspect that this master's metadata is not the cluster's latest, if there is
    /// one.
    pub(super) fn why_outdated(&self, now: Time) -> Option<String> {
        match self.readiness(now) {
            Err(MasterError::Outdated(reason)) => Some(reason),
            Err(MasterError::Unavailable(reason)) if self.witnesses.foreign().is_some() => Some(reason),
            _ => None,
        }
    }

    /// Returns `Ok` if this master serves requests or follows a leader that does.
    pub(super) fn health(&self, now: Time) -> Result<(), MasterError> {
        if self.group.follows(now) { Ok(()) } else { self.readiness(now) }
    }

    /// Recovers a record from a log that is replicated with Raft.
    pub(super) fn restore(&mut self, index: u64, op: u8, payload: Vec<u8>) -> Result<(), String> {
        match self.group.restore(&self.catalog, index, op, payload)? {
            true => self.apply_restored(),
            false => Ok(()),
        }
    }

    fn apply_restored(&mut self) -> Result<(), String> {
        for entry in self.group.take_restored() {
            self.catalog.apply(&read_record(entry.index, entry.op, &entry.payload)?);
        }
        Ok(())
    }

    fn begin_alone(&mut self, now: Time, fx: &mut Fx) {
        if let Err(reason) = self.apply_restored() {
            return self.halt(reason, true, fx);
        }
        self.group.begin_alone(self.log.last());
        self.begin_to_lead(now);
    }

    /// Runs a Raft tick if one is due, and advances the pending work of the Raft group.
    pub(super) fn count_raft_ticks(&mut self, now: Time, fx: &mut Fx) {
        if self.group.next_raft_tick().is_none_or(|at| now < at) {
            return;
        }
        self.drive(now, fx, Group::tick);
        self.count_reach(now);
        if self.group.takes_part() && !self.is_ready() {
            self.start_checkpoint(now, fx);
        }
        self.drive(now, fx, Group::tend_roll);
        self.drive(now, fx, Group::adopt_if_alone);
        self.drive(now, fx, Group::tend_contest);
        let is_ready = self.is_ready();
        self.drive(now, fx, |group, view, out| group.tend_members(view, is_ready, out));
        let is_quiet = self.checkpoints.is_idle();
        self.drive(now, fx, |group, view, out| group.tend_supply(view, is_quiet, out));
        if self.group.is_over(now) {
            self.close_log();
        }
    }

    /// Executes the Raft group's actions, applies committed records, and starts writing new ones.
    pub(super) fn advance_group(&mut self, now: Time, fx: &mut Fx) {
        // Loop, so that a new request to the other masters is sent at once.
        while self.phase != Phase::Halted && self.advance_once(now, fx) {}
    }

    /// Returns whether there is more to do.
    fn advance_once(&mut self, now: Time, fx: &mut Fx) -> bool {
        loop {
            let mut any = false;
            while let Some(work) = self.group.consensus.work() {
                self.drive(now, fx, |group, view, out| group.take_work(view, work, out));
                any = true;
            }
            any |= self.finish_work(now, fx);
            if !any || self.phase == Phase::Halted {
                break;
            }
        }
        if !self.drive(now, fx, Group::compare_leader) {
            return false;
        }
        self.answer_not_taken(fx);
        self.drive(now, fx, Group::release_held)
    }

    /// Reports durable records to the Raft group and applies those that are committed. Returns whether there
    /// was any progress.
    fn finish_work(&mut self, now: Time, fx: &mut Fx) -> bool {
        let any = self.drive(now, fx, Group::finish_work);
        let was_member = self.group.is_seated(&self.catalog);
        let decided = self.group.take_decided();
        let count = decided.len();
        for record in decided {
            match record {
                Ok(proposal) => self.apply(now, proposal, fx),
                Err(entry) => {
                    if let Err(reason) = self.follow(now, &entry) {
                        self.halt(reason, true, fx);
                        return true;
                    }
                }
            }
            if self.catalog.has_masters() && !self.group.takes_part() && !self.group.adopts {
                // This record makes the master part of a Raft group, which must commit the later records
                // anew. No client has seen their outcome.
                reached!("group.founded");
                self.drive(now, fx, Group::take_part);
                return true;
            }
        }
        self.send_drops(now, fx);
        if was_member && !self.group.is_seated(&self.catalog) && self.group.takes_part() {
            self.drive(now, fx, |group, _, out| group.on_removed(now, out));
        }
        any || count > 0
    }

    /// Applies a committed record that was proposed by another leader, or by this master in an earlier term.
    fn follow(&mut self, now: Time, entry: &Entry) -> Result<(), String> {
        if entry.op != 0 {
            self.catalog.apply(&read_record(entry.index, entry.op, &entry.payload)?);
            return Ok(());
        }
        let change = Change::Lead { term: entry.term };
        self.catalog.apply(&Command { origin: None, at: UnixMs(0), change });
        let standing = self.group.consensus.standing();
        if standing.leads && standing.term == entry.term {
            // All records of earlier leaders have been applied.
            reached!("group.leads");
            self.begin_to_lead(now);
        }
        Ok(())
    }

    /// Discards all leader-only state. Disconnects every waiting peer, including `askers`, so that it retries
    /// at the new leader.
    fn forget_all_but_log(&mut self, askers: Vec<Peer>, fx: &mut Fx) {
        let sessions = self.servers.iter().filter_map(|(_, server)| server.peer.clone());
        let waiting = self.clients.waiters.values().flatten().cloned();
        let sealing =
            self.chunks.seals.values().flat_map(|task| task.waiters.iter().map(|waiter| waiter.peer.clone()));
        let asking = self.chunks.growing.askers().chain(askers);
        let peers: Vec<Peer> = sessions.chain(waiting).chain(sealing).chain(asking).collect();
        peers.into_iter().for_each(|peer| self.hang_up(peer, fx));
        self.phase = Phase::Starting;
        self.chunks = Chunks::default();
        self.servers = Servers::default();
        let requests = self.clients.requests;
        self.clients = Clients { requests, ..Clients::new(self.config.remembered_clients) };
        self.witnesses.end();
    }
}
