//! What a master is among others, from the reading of its log on: it waits, follows, or leads, and may serve or not. `raft/` says what is to be
//! done for that, and here all parts of the master do it.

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
    /// Who decides on records, as far as this master knows.
    pub fn standing(&self) -> Standing {
        self.group.consensus.standing()
    }

    /// What the group sees of the other parts.
    pub(super) fn view(&self, now: Time) -> View<'_> {
        let (at, may_serve) = (self.wall.at(now), self.may_serve(now));
        View { now, at, may_serve, config: &self.config, catalog: &self.catalog, log: &self.log }
    }

    /// Has the group change something that concerns nobody else yet.
    pub(super) fn with_group<R>(&mut self, now: Time, step: impl FnOnce(&mut Group, View<'_>) -> R) -> R {
        let (at, may_serve) = (self.wall.at(now), self.may_serve(now));
        let Master { group, config, catalog, log, .. } = self;
        step(group, View { now, at, may_serve, config, catalog, log })
    }

    /// Has the group take a step, and does what it wants done.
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

    /// Whether requests are served, else the error for those that come.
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

    /// Whether nothing but the other masters can keep this one from serving.
    fn may_serve(&self, now: Time) -> bool {
        let Phase::Ready { since } = self.phase else { return false };
        let is_trusted = self.witnesses.outdated().is_none() && !self.awaits_witness(now, since);
        is_trusted && !self.awaits_first_server()
    }

    /// Whether this master, which leads, may serve as far as the other masters and the first chunkserver have a say.
    pub(super) fn may_lead_alone(&self, now: Time) -> Result<(), MasterError> {
        self.group.may_lead(self.view(now))?;
        if self.awaits_first_server() {
            return Err(MasterError::Unavailable(match self.witnesses.foreign() {
                Some(cluster) => {
                    format!("chunkservers of {cluster} are here: is this master's disk not mounted?")
                }
                None => "waiting for its first chunkserver".to_string(),
            }));
        }
        Ok(())
    }

    /// Whether no chunkserver has ever belonged to this cluster.
    pub(super) fn awaits_first_server(&self) -> bool {
        !self.witnesses.was_obeyed() && self.catalog.places().next().is_none()
    }

    /// Why what this master has may not be what the cluster had, if that is so.
    pub(super) fn why_outdated(&self, now: Time) -> Option<String> {
        match self.readiness(now) {
            Err(MasterError::Outdated(reason)) => Some(reason),
            Err(MasterError::Unavailable(reason)) if self.witnesses.foreign().is_some() => Some(reason),
            _ => None,
        }
    }

    /// Whether all is well with this master: it serves requests, or follows one that does.
    pub(super) fn health(&self, now: Time) -> Result<(), MasterError> {
        if self.group.follows(now) { Ok(()) } else { self.readiness(now) }
    }

    /// Takes a record that was read back where others have a say.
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

    /// Counts the moments of the masters, and goes on with whatever is under way among them.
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

    /// Does what the group wants, applies what counts now, and starts to write what is left.
    pub(super) fn advance_group(&mut self, now: Time, fx: &mut Fx) {
        // A question to the others is to leave at once.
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

    /// Tells the group what is durable, and applies what counts thereby. Returns whether there was anything.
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
                // With this record the master is one of a group, which decides anew on what came after it: nobody was told of that.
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

    /// Applies what another master has decided, or this one as a leader before.
    fn follow(&mut self, now: Time, entry: &Entry) -> Result<(), String> {
        if entry.op != 0 {
            self.catalog.apply(&read_record(entry.index, entry.op, &entry.payload)?);
            return Ok(());
        }
        let change = Change::Lead { term: entry.term };
        self.catalog.apply(&Command { origin: None, at: UnixMs(0), change });
        let standing = self.group.consensus.standing();
        if standing.leads && standing.term == entry.term {
            // Everything that earlier leaders decided on was applied.
            reached!("group.leads");
            self.begin_to_lead(now);
        }
        Ok(())
    }

    /// What only a leader knows is forgotten. Whoever waits for this one, `askers` among them, asks another.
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
