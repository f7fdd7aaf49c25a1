//! Raft membership and the dispatch of peer messages. Masters are invited, become voters once they have
//! caught up, and are removed.
//!
//! A master that has lost its data picks a new id, because it cannot honour the old one's votes and
//! acknowledgements. The leader adds the new id and removes the old one.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::actions::{Action, Actions};
use super::messages::{Envelope, PeerMessage};
use super::vote_file::Vote;
use super::{Membership, RaftNode, View};
use cairn_core_catalog::command::{Change, Role};
use cairn_core_catalog::{Catalog, Counts, Rules, Seat};
use cairn_core_types::consensus::Ballot;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ClientId, ClusterId, Peer, RequestId};
use cairn_core_types::levels;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{Identity, MasterReply, MasterStatus, Message};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A master counts as unreachable after this long without a message.
pub(super) const PEER_TIMEOUT: Span = Span::from_ms(2_000);
/// How long an invited master has to respond.
const INVITE_TIMEOUT: Span = Span::from_ms(10_000);
/// A learner has caught up once it lags by at most this many records.
const MAX_PROMOTION_LAG: u64 = 1_000;

/// The time of a master's latest message, and the feature level that it supports.
#[derive(Clone, Debug, Hash)]
pub(super) struct Heard {
    pub(super) at: Time,
    level: u32,
    pub(super) address: Address,
}

/// A pending invitation of a master.
#[derive(Clone, Debug, Hash)]
pub(super) struct Invite {
    address: Address,
    role: Role,
    asked: (ClientId, RequestId),
    until: Time,
    asked_again_at: Time,
    /// The id and address of the master that responded.
    found: Option<(u64, Address)>,
}

impl RaftNode {
    /// Sends a message to a master of the Raft group.
    pub(super) fn send_to(&self, view: View<'_>, master: u64, peer_message: PeerMessage, out: &mut Actions) {
        let seat = view.catalog.masters().get(&master).map(|seat| &seat.address);
        let heard = self.membership.heard.get(&master).map(|heard| &heard.address);
        if let Some(address) = heard.or(seat) {
            self.send_at(view, address, master, peer_message, out);
        }
    }

    /// Sends a message to `master` at `address`. Id 0 means any master there.
    pub(super) fn send_at(
        &self,
        view: View<'_>,
        address: &Address,
        master: u64,
        peer_message: PeerMessage,
        out: &mut Actions,
    ) {
        out.send(Peer::Dial(address.clone()), self.enclose(view, master, peer_message));
    }

    fn enclose(&self, view: View<'_>, master: u64, peer_message: PeerMessage) -> Message {
        let has_log = self.membership.awaits.is_none() && !view.log.is_recovering();
        let envelope = Envelope {
            cluster: if has_log { view.catalog.cluster() } else { ClusterId(0) },
            from: self.membership.me,
            address: self.membership.address.clone(),
            level: levels::LATEST,
            to: master,
            peer_message,
        };
        Message::Masters(envelope.write())
    }

    /// Handles a message from another master. `is_asked` is set while a client waits for a response.
    pub(crate) fn on_peer_message(
        &mut self,
        view: View<'_>,
        bytes: &[u8],
        is_asked: bool,
        out: &mut Actions,
    ) {
        let Some(envelope) = Envelope::read(bytes) else {
            return out.note(Level::Warn, "ignored a malformed message from another master");
        };
        let Envelope { cluster, from, address, level, to, peer_message } = envelope;
        let me = self.membership.me;
        if self.membership.awaits.is_some() {
            let is_foreign = view.log.owner().is_some_and(|own| own != cluster);
            return match peer_message {
                // A damaged log may still be of use to the cluster that it belongs to.
                PeerMessage::Invite if is_foreign => {
                    self.send_at(view, &address, from, PeerMessage::Taken, out)
                }
                _ if is_foreign => {}
                PeerMessage::Invite => self.send_at(view, &address, from, PeerMessage::Free, out),
                PeerMessage::Offer { index, term } if to == me => {
                    self.on_offer(view, (from, address), (index, term), out);
                }
                PeerMessage::Piece { index, offset, bytes } if to == me => {
                    self.on_piece(view.now, index, offset, bytes, out)
                }
                PeerMessage::Agree(_) => self.respond_without_log(view, from, &address, to, out),
                _ => {}
            };
        }
        // The master's id is read last. A response before that would carry an id that never existed.
        let runs_raft = self.membership.runs_raft || self.membership.accept_deadline.is_some();
        let is_nameless = self.membership.unreadable.is_some() || view.catalog.has_masters() && !runs_raft;
        if view.log.is_recovering() || is_nameless {
            return;
        }
        if cluster != view.catalog.cluster() && !is_asked && is_unused(view.catalog) {
            // A disk was replaced, or an operator is moving this master. Its own cluster was never used, so
            // nothing is lost.
            match peer_message {
                PeerMessage::Invite => return self.send_at(view, &address, from, PeerMessage::Free, out),
                PeerMessage::Agree(_) => return self.respond_without_log(view, from, &address, to, out),
                PeerMessage::Offer { index, term } if to == me => {
                    self.give_up_cluster(out);
                    return self.on_offer(view, (from, address), (index, term), out);
                }
                _ => {}
            }
        }
        let is_own = cluster == view.catalog.cluster() && from != me;
        let is_non_member = is_own && !view.catalog.masters().contains_key(&from);
        let peer_message = match peer_message {
            PeerMessage::AcceptedStatus { stand, clock } => {
                if is_own && stand.adopted > view.catalog.adopted() {
                    self.split_brain_state.place_acceptance(stand.adopted, clock, view.at);
                }
                PeerMessage::PeerStatus(stand)
            }
            peer_message => peer_message,
        };
        if is_own && self.is_clone(view, from, &address) {
            return self.on_clone(view, from, address, out);
        }
        if is_own
            && view.catalog.masters().contains_key(&from)
            && matches!(peer_message, PeerMessage::Free | PeerMessage::PeerStatus(_))
        {
            self.record_contact(view, from, level, &address);
        }
        match peer_message {
            // A master that is serving is not dismissed, even if this one was accepted in its place.
            PeerMessage::PeerStatus(ref stand)
                if is_own
                    && !stand.serves
                    && stand.adopted == view.catalog.adopted()
                    && self.is_foreign(view, from) =>
            {
                // The receiver may not know this leader, and trusts it only if both have the same history.
                if stand.asks.is_some() {
                    self.send_at(view, &address, from, PeerMessage::PeerStatus(self.own_status(view)), out);
                }
                return self.dismiss(view, (from, level), address, out);
            }
            PeerMessage::PeerStatus(stand) if is_own => {
                return self.on_peer_status(view, (from, address, level), stand, out);
            }
            PeerMessage::PeerStatus(_) => return,
            PeerMessage::Overruled(theirs) if is_own && to == me => {
                return self.on_acceptance_overruled(view, &address, theirs, out);
            }
            PeerMessage::Agree(_) if is_own && !view.catalog.has_masters() => {
                return self.respond_to_former_peer(view, (from, &address), level, out);
            }
            // The group that this master left still writes to its old id. It must not take this master in as a successor.
            PeerMessage::Agree(_) if is_non_member && to != me && view.catalog.adopted().is_some() => {
                return self.respond_to_former_peer(view, (from, &address), level, out);
            }
            // A successor starts without a log. Adding one that has its own log would mix two histories.
            PeerMessage::Moved { .. } if is_non_member => return,
            PeerMessage::Gone | PeerMessage::Succeeded
                if is_non_member && !self.has_same_history(view, from) =>
            {
                return;
            }
            PeerMessage::Free => return self.on_invited(view, &address, Some(from), to, out),
            PeerMessage::Taken => return self.on_invited(view, &address, None, to, out),
            PeerMessage::Invite => {
                // The operator may have used another address for a master that is already in the group.
                let is_member = cluster == view.catalog.cluster() && view.catalog.has_masters();
                let is_member = is_member && (!is_non_member || self.has_same_history(view, from));
                let peer_message = if is_member { PeerMessage::Free } else { PeerMessage::Taken };
                return self.send_at(view, &address, from, peer_message, out);
            }
            // These may come from another cluster: the sender has no log yet, or has an unused cluster that
            // it will abandon.
            PeerMessage::Moved { .. } | PeerMessage::Lacks => {}
            _ if cluster != view.catalog.cluster() && cluster != ClusterId(0) => return,
            PeerMessage::Agree(_) if to != me => {
                return self.send_at(view, &address, from, PeerMessage::Moved { old_id: to }, out);
            }
            _ if to != me && to != 0 => return,
            _ => {}
        }
        // A master that was offline may not know yet that the leader has joined the group, but must still
        // respond to it.
        let may_lead = self.leader_term.is_none() && matches!(peer_message, PeerMessage::Agree(_));
        if may_lead || view.catalog.masters().contains_key(&from) {
            self.record_contact(view, from, level, &address);
        }
        match peer_message {
            PeerMessage::Agree(body) if self.membership.runs_raft => {
                if self.is_foreign(view, from) {
                    // Only the leader dismisses: a follower may not know the newest members yet.
                    return self.dismiss(view, (from, level), address, out);
                }
                self.receive_raft_message(view, from, &address, &body);
            }
            PeerMessage::Moved { old_id } if self.leader_term.is_some() => {
                self.membership.successors.remove(&from);
                drop(self.membership.successors.insert(old_id, (from, address)));
            }
            PeerMessage::Succeeded if self.is_served(view) || self.adopts => {}
            PeerMessage::Succeeded => {
                reached!("group.succeeded");
                self.leave(out);
                let reason = "this directory is an older copy: another master has since replaced the one at this address";
                out.push(Action::AwaitCopy(reason.into()));
            }
            // The sender does not know that this Raft group is serving clients.
            PeerMessage::Gone if self.is_served(view) => {}
            PeerMessage::Gone => {
                let text = super::accept_backup::gone();
                out.note(Level::Info, text.clone());
                out.halt(text, false);
            }
            PeerMessage::Offer { index, term } => self.on_offer(view, (from, address), (index, term), out),
            PeerMessage::Piece { index, offset, bytes } => self.on_piece(view.now, index, offset, bytes, out),
            PeerMessage::Lacks if self.leader_term.is_some() && !self.transfer.is_sending_to(from) => {
                self.offer_checkpoint(view, from, out);
            }
            PeerMessage::Next { index, offset } => self.on_next(view, from, index, offset, out),
            PeerMessage::Supplied { index } => self.on_transfer_done(from, index),
            PeerMessage::Fitness(able) => {
                self.callers.hear(view.now, from, able);
                self.split_brain_state.merge_served(view.now, able.served_ms);
            }
            PeerMessage::Electable => self.callers.disk.on_electable(view.now),
            PeerMessage::Signs(key) if from == self.consensus.standing().leader => {
                self.leaders_key = Some(key)
            }
            _ => {}
        }
    }

    /// Returns whether this master leads a Raft group that does not include `master`.
    fn is_foreign(&self, view: View<'_>, master: u64) -> bool {
        self.leader_term.is_some()
            && view.catalog.has_masters()
            && !view.catalog.masters().contains_key(&master)
    }

    /// Tells a master that it was removed from the cluster. If a successor has taken over its address, it is
    /// running on a restored disk, and is told to fetch a checkpoint instead, provided that its feature level
    /// allows.
    pub(super) fn dismiss(
        &mut self,
        view: View<'_>,
        (master, level): (u64, u32),
        address: Address,
        out: &mut Actions,
    ) {
        let is_member = view.catalog.masters().contains_key(&master);
        let is_its_place = |seat: &Seat| seat.address == address;
        let is_old_disk =
            level >= levels::JOINED && !is_member && view.catalog.masters().values().any(is_its_place);
        let peer_message = if is_old_disk { PeerMessage::Succeeded } else { PeerMessage::Gone };
        let gone = self.enclose(view, master, peer_message);
        if let Some((to, gone)) = self.hold(Peer::Dial(address), gone) {
            out.send(to, gone);
        }
    }

    fn record_contact(&mut self, view: View<'_>, master: u64, level: u32, address: &Address) {
        self.membership.heard.insert(master, Heard { at: view.now, level, address: address.clone() });
        self.log_changed_address(view, master, address);
    }

    /// Returns another master's feature level, if it has sent a message.
    pub(super) fn level_of(&self, master: u64) -> Option<u32> {
        self.membership.heard.get(&master).map(|heard| heard.level)
    }

    /// Responds to a Raft message while this master has no log. The sender assumes that this master, or its
    /// predecessor at this address, has one.
    fn respond_without_log(&self, view: View<'_>, from: u64, address: &Address, to: u64, out: &mut Actions) {
        let peer_message =
            if to == self.membership.me { PeerMessage::Lacks } else { PeerMessage::Moved { old_id: to } };
        self.send_at(view, address, from, peer_message, out);
    }

    fn give_up_cluster(&mut self, out: &mut Actions) {
        reached!("group.gives_up_cluster");
        self.leave(out);
        self.membership.awaits = Some("this master is joining a cluster".to_string());
    }

    /// Handles the response to an invitation. `free` is the invited master's id if it can join.
    fn on_invited(
        &mut self,
        view: View<'_>,
        address: &Address,
        free: Option<u64>,
        to: u64,
        out: &mut Actions,
    ) {
        // Its advertised address may differ from the one that the operator gave. Only one invitation is
        // active at a time, so no match is needed.
        let Some(invite) = self.membership.invites.first_mut().filter(|_| to == self.membership.me) else {
            return;
        };
        if let Some(master) = free {
            invite.found = Some((master, address.clone()));
            if !view.catalog.has_masters() && !self.membership.is_founding {
                // This master is about to become a voter, so its id and vote must be durable first.
                self.membership.is_founding = true;
                self.ballot = Ballot { term: 1, vote: 0 };
                self.votes.write(Vote { me: self.membership.me, ballot: self.ballot }, out);
            }
            return;
        }
        let Invite { address: named, asked, .. } = self.membership.invites.remove(0);
        let text = format!(
            "the master at {named} has a log of its own: stop it, and start it again on an empty directory"
        );
        out.push(Action::Answer(asked, Err(MasterError::InvalidArgument(text))));
    }

    /// Continues after this master's id has become durable.
    pub(super) fn on_vote_written(&mut self, view: View<'_>) {
        self.on_id_persisted();
        if core::mem::take(&mut self.membership.is_founding) && !view.catalog.has_masters() {
            let Membership { me, address, .. } = &self.membership;
            let (master, address) = (*me, address.clone());
            self.propose(view, Change::SeatMaster { master, address, role: Role::Votes });
        }
    }

    /// Advances pending membership changes. Only one is in flight at a time, because Raft rejects a second
    /// one. `is_ready` is set once this master has started leading.
    pub(crate) fn advance_membership(&mut self, view: View<'_>, is_ready: bool, out: &mut Actions) {
        self.request_to_join(view, out);
        if self.leader_term.is_none() || !view.catalog.has_masters() || !is_ready {
            return;
        }
        self.raise_feature_level(view);
        self.log_changed_address(view, self.membership.me, &self.membership.address.clone());
        if let Some(change) = self.next_membership_change(view) {
            self.propose(view, change);
        }
    }

    fn request_to_join(&mut self, view: View<'_>, out: &mut Actions) {
        let Some(invite) = self.membership.invites.first().cloned() else { return };
        if view.catalog.masters().values().any(|seat| invite.matches_membership_entry(seat)) {
            self.membership.invites.remove(0);
            return out.push(Action::Answer(invite.asked, Ok(MasterReply::Done)));
        }
        if view.now >= invite.until {
            self.membership.invites.remove(0);
            let text = format!(
                "no master answers at {}: start one there on an empty directory, and check that it can be reached from this one",
                invite.address
            );
            return out.push(Action::Answer(invite.asked, Err(MasterError::InvalidArgument(text))));
        }
        if invite.found.is_none() && view.now >= invite.asked_again_at {
            self.membership.invites[0].asked_again_at = view.now + Span::from_ms(500);
            self.send_at(view, &invite.address, 0, PeerMessage::Invite, out);
        }
    }

    /// Returns the next membership change to propose.
    fn next_membership_change(&mut self, view: View<'_>) -> Option<Change> {
        let masters = view.catalog.masters();
        if let Some(Invite { found: Some((master, address)), role, .. }) = self.membership.invites.first() {
            return Some(Change::SeatMaster { master: *master, address: address.clone(), role: *role });
        }
        let membership_entry_at =
            |lost: &u64, address: &Address| masters.get(lost).filter(|seat| seat.address == *address);
        self.membership.successors.retain(|lost, (_, address)| membership_entry_at(lost, address).is_some());
        if let Some((lost, (master, address))) = self.membership.successors.first_key_value()
            && let Some(seat) = membership_entry_at(lost, address)
        {
            if masters.contains_key(master) {
                return Some(Change::UnseatMaster { master: *lost });
            }
            reached!("group.successor_seated");
            let role = if seat.role == Role::Learns { Role::Learns } else { Role::Joins };
            return Some(Change::SeatMaster { master: *master, address: address.clone(), role });
        }
        let newest = view.catalog.applied();
        let progress = self.consensus.progress();
        let joins = |(master, has): &(u64, u64)| {
            let seat = masters.get(master).filter(|seat| seat.role == Role::Joins)?;
            // A learner without any records does not respond to Raft messages, so it could not vote.
            let has_all = *has > 0 && has + MAX_PROMOTION_LAG >= newest;
            (has_all && self.is_recently_heard(view.now, *master)).then(|| (*master, seat.address.clone()))
        };
        let Some((master, address)) = progress.iter().find_map(joins) else {
            return self.no_op_membership_change(view);
        };
        // Remove its lost predecessor at the same address first. If both were voters, more voters could be
        // missing than the group tolerates.
        let mut others = masters.iter().filter(|(other, _)| **other != master);
        if let Some((lost, _)) = others.find(|(_, seat)| seat.address == address) {
            return Some(Change::UnseatMaster { master: *lost });
        }
        reached!("group.gets_a_vote");
        Some(Change::SeatMaster { master, address, role: Role::Votes })
    }

    /// Follows each membership change with one that changes nothing. After a restart, a master knows that all
    /// membership changes in its log are committed except the last. If that were a real one, the group might
    /// need a lost master for its quorum.
    fn no_op_membership_change(&mut self, view: View<'_>) -> Option<Change> {
        let masters = view.catalog.masters();
        if self.membership.seated == *masters {
            return None;
        }
        self.membership.seated = masters.clone();
        let (master, seat) = masters.get_key_value(&self.membership.me)?;
        Some(Change::SeatMaster { master: *master, address: seat.address.clone(), role: seat.role })
    }

    /// Raises the feature level once all masters support it. Until then, a release can run alongside the
    /// previous one.
    pub(crate) fn raise_feature_level(&mut self, view: View<'_>) {
        let others = view.catalog.masters().keys().filter(|master| **master != self.membership.me);
        let mut levels =
            others.map(|master| self.membership.heard.get(master).map_or(0, |heard| heard.level));
        if levels.all(|level| level >= levels::LATEST) {
            self.propose_feature_level(view);
        }
    }

    /// Returns the error for a change that needs a higher feature level, naming the masters that hold the level
    /// back. Clients retry unless one of them is known to need an upgrade.
    pub(crate) fn level_too_low(&self, catalog: &Catalog) -> MasterError {
        let addresses = |is_wanted: fn(Option<u32>) -> bool| {
            let others = catalog.masters().iter().filter(|(master, _)| **master != self.membership.me);
            let wanted = others.filter(|(master, _)| is_wanted(self.level_of(**master)));
            wanted.map(|(_, seat)| &*seat.address.0).collect::<Vec<_>>().join(", ")
        };
        let older = addresses(|level| level.is_some_and(|level| level < levels::LATEST));
        let silent = addresses(|level| level.is_none());
        let why = "this change is unavailable until all masters run this release";
        match (older.is_empty(), silent.is_empty()) {
            (false, _) => MasterError::Protocol(format!("{why}; upgrade {older}")),
            (true, false) => MasterError::Busy(format!("{why}; no response from {silent}")),
            (true, true) => MasterError::Busy(why.into()),
        }
    }

    /// Returns whether this master has proposed a matching change that is not committed yet.
    pub(crate) fn proposes(&self, is_such: impl Fn(&Change) -> bool) -> bool {
        self.proposals
            .iter()
            .map(|(.., proposal)| &proposal.command)
            .chain(&self.put_off)
            .any(|command| is_such(&command.change))
    }

    /// Proposes this release's feature level, unless the log already has it.
    pub(crate) fn propose_feature_level(&mut self, view: View<'_>) {
        let level = levels::LATEST.min(view.config.max_level).max(view.catalog.rules().level);
        let rules = Rules { level, clients: view.config.remembered_clients };
        if view.catalog.rules() != rules && !self.proposes(|change| matches!(change, Change::Raise { .. })) {
            let Rules { level, clients } = rules;
            self.propose(view, Change::Raise { level, clients });
        }
    }

    pub(super) fn is_recently_heard(&self, now: Time, master: u64) -> bool {
        let heard = self.membership.heard.get(&master);
        master == self.membership.me || heard.is_some_and(|heard| now < heard.at + PEER_TIMEOUT)
    }

    /// Returns whether this master follows a leader that it has heard from recently.
    pub(crate) fn follows(&self, now: Time) -> bool {
        let leader = self.consensus.standing().leader;
        self.membership.runs_raft
            && self.leader_term.is_none()
            && leader != 0
            && self.is_recently_heard(now, leader)
    }

    /// Returns the addresses of the masters that have not been heard from recently.
    pub(super) fn silent_masters<'a>(&'a self, view: View<'a>) -> impl Iterator<Item = &'a Address> {
        let at = self.membership.next_raft_tick;
        let silent = move |(master, _): &(&u64, &Seat)| !self.is_recently_heard(at, **master);
        view.catalog.masters().iter().filter(silent).map(|(_, seat)| &seat.address)
    }

    /// Handles an operator's request to add a master. Returns `None` if the response is deferred.
    pub(crate) fn add_master(
        &mut self,
        view: View<'_>,
        asked: (ClientId, RequestId),
        identity: &Identity,
        (address, votes): (Address, bool),
    ) -> Option<Result<MasterReply, MasterError>> {
        let role = if votes { Role::Joins } else { Role::Learns };
        let seated = view.catalog.masters().iter().find(|(_, seat)| seat.address == address);
        let (found, is_done) = match seated {
            Some((master, seat)) => {
                (Some((*master, address.clone())), seat.role != Role::Learns || role == Role::Learns)
            }
            None => (None, false),
        };
        let checked =
            Catalog::check_may_change_membership(identity).and_then(|()| self.check_reachable_from(&address));
        if checked.is_err() || is_done {
            return Some(checked.map(|()| MasterReply::Done));
        }
        let until = view.now + INVITE_TIMEOUT;
        self.membership.next_raft_tick = view.now;
        self.membership.invites.push(Invite { address, role, asked, until, asked_again_at: view.now, found });
        None
    }

    /// Checks that the master at `other` can connect to this master's advertised address.
    fn check_reachable_from(&self, other: &Address) -> Result<(), MasterError> {
        let is_local = |address: &Address| {
            ["127.", "localhost:", "[::1]:"].iter().any(|local| address.0.starts_with(local))
        };
        let own = &self.membership.address;
        if ["0.0.0.0:", "[::]:"].iter().any(|any| own.0.starts_with(any)) {
            return Err(MasterError::InvalidArgument(format!(
                "the leader listens on {own}, which other masters cannot connect to: start it with `advertise`"
            )));
        }
        if own == other {
            return Err(MasterError::InvalidArgument(format!(
                "the master at {own} is the one that received this request: name another master"
            )));
        }
        if is_local(own) && !is_local(other) {
            return Err(MasterError::InvalidArgument(format!(
                "the leader advertises {own}, which other masters cannot connect to: start it with `listen` \
            or `advertise` set to an address of its machine"
            )));
        }
        Ok(())
    }

    /// Handles an operator's request to remove a master. Returns `None` if the response is deferred.
    pub(crate) fn remove_master(
        &mut self,
        view: View<'_>,
        asked: (ClientId, RequestId),
        identity: &Identity,
        address: &Address,
    ) -> Option<Result<MasterReply, MasterError>> {
        let seat = view.catalog.masters().iter().find(|(_, seat)| seat.address == *address);
        let master = seat.map(|(master, _)| *master);
        Some(match (Catalog::check_may_change_membership(identity), master) {
            (Err(error), _) => Err(error),
            // A retry finds the master already removed.
            (Ok(()), None) => Ok(MasterReply::Done),
            (Ok(()), Some(master)) => match view.catalog.check(&Change::UnseatMaster { master }) {
                Err(error) => Err(error),
                Ok(()) if master == self.membership.me && self.must_stay_leader(view) => {
                    Err(MasterError::Unavailable(
                        "the leader's disk is full or hung, and too few other masters are up".into(),
                    ))
                }
                Ok(()) if master == self.membership.me => {
                    // The leader does not remove itself. The client retries at the next leader.
                    self.consensus.hand_over(&self.unable(view));
                    Err(MasterError::Unavailable("leadership is being transferred to another master".into()))
                }
                Ok(()) => {
                    self.propose_for(view.at, Change::UnseatMaster { master }, Some(asked), None);
                    return None;
                }
            },
        })
    }

    /// Returns the status of each master, for operators.
    pub(crate) fn masters_status(&self, view: View<'_>) -> Vec<MasterStatus> {
        let own = MasterStatus {
            address: self.membership.address.clone(),
            leads: true,
            votes: true,
            live: true,
            log_index: view.catalog.applied(),
            full: view.log.is_full(),
            feature_level: Some(levels::LATEST),
        };
        if !view.catalog.has_masters() {
            return Vec::from([own]);
        }
        let progress = self.consensus.progress();
        let leader = self.consensus.standing().leader;
        let is_full = |master: u64| match master == self.membership.me {
            true => view.log.is_full(),
            false => {
                self.startup.stands.heard(view.now).any(|(other, _, stand)| other == master && stand.full)
            }
        };
        let seats = view.catalog.masters().iter().map(|(master, seat)| MasterStatus {
            address: seat.address.clone(),
            leads: *master == leader,
            votes: seat.role == Role::Votes,
            live: self.is_recently_heard(view.now, *master),
            log_index: progress.iter().find(|(id, _)| id == master).map_or(0, |(_, has)| *has),
            full: is_full(*master),
            feature_level: if *master == self.membership.me {
                own.feature_level
            } else {
                self.level_of(*master)
            },
        });
        seats.collect()
    }
}

/// Returns whether the cluster has never been used.
fn is_unused(catalog: &Catalog) -> bool {
    !catalog.has_masters() && catalog.places().next().is_none() && catalog.counts() == Counts::default()
}

impl Invite {
    fn matches_membership_entry(&self, seat: &Seat) -> bool {
        let is_there = self.found.as_ref().is_some_and(|(_, address)| seat.address == *address);
        is_there && (seat.role != Role::Learns || self.role == Role::Learns)
    }
}
