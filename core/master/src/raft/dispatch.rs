//! Sends peer messages, and decides for each one that arrives whether its sender may be heard and what
//! handles it.

use alloc::string::ToString;

use super::actions::{Action, Actions};
use super::members::{Contact, Invitee};
use super::messages::{Envelope, PeerMessage, Sender};
use super::transfer::{CheckpointId, PieceId};
use super::{RaftNode, View};
use crate::locations::hints::HintMessage;
use cairn_core_catalog::{Catalog, Counts, MasterEntry};
use cairn_core_types::id::{Address, ClusterId, Peer};
use cairn_core_types::machine::Level;
use cairn_core_types::message::Message;
use cairn_core_types::{levels, reached};

impl RaftNode {
    /// Sends a message to a master of the Raft group.
    pub(super) fn send_to(&self, view: View<'_>, master: u64, peer_message: PeerMessage, out: &mut Actions) {
        let seat = view.catalog.masters().get(&master).map(|seat| &seat.address);
        let contact = self.membership.contacts.get(&master).map(|contact| &contact.address);
        if let Some(address) = contact.or(seat) {
            out.send_at(address, self.wrap_in_envelope(view, master, peer_message));
        }
    }

    /// Sends a message about hints, unless the master's release would not understand it.
    pub(crate) fn send_hints(&self, view: View<'_>, master: u64, message: HintMessage, out: &mut Actions) {
        if master != self.membership.me && self.level_of(master) >= Some(levels::LOCATION_HINTS) {
            self.send_to(view, master, PeerMessage::Hints(message), out);
        }
    }

    pub(super) fn reply(
        &self,
        view: View<'_>,
        sender: Sender<'_>,
        peer_message: PeerMessage,
        out: &mut Actions,
    ) {
        out.send_at(sender.address, self.wrap_in_envelope(view, sender.id, peer_message));
    }

    /// Puts a message in an envelope for `master`. Id 0 means any master at the address that it is sent to.
    pub(super) fn wrap_in_envelope(&self, view: View<'_>, master: u64, peer_message: PeerMessage) -> Message {
        let has_log = self.membership.awaits.is_none() && !view.log.is_recovering();
        let envelope = Envelope {
            cluster: if has_log { view.catalog.cluster() } else { ClusterId::NONE },
            from: self.membership.me,
            address: self.membership.address.clone(),
            level: levels::LATEST,
            to: master,
            peer_message,
        };
        Message::Masters(envelope.write())
    }

    /// Handles a message from another master. `has_waiting_client` is set while a client waits for a
    /// response.
    pub(crate) fn on_peer_message(
        &mut self,
        view: View<'_>,
        bytes: &[u8],
        has_waiting_client: bool,
        out: &mut Actions,
    ) {
        let Some(envelope) = Envelope::read(bytes) else {
            return out.note(Level::Warn, "ignored a malformed message from another master");
        };
        let Envelope { cluster, from, address, level, to, peer_message } = envelope;
        let sender = Sender { id: from, address: &address, level };
        let me = self.membership.me;
        if self.membership.awaits.is_some() {
            let is_foreign = view.log.owner().is_some_and(|own| own != cluster);
            return match peer_message {
                // A damaged log may still be of use to the cluster that it belongs to.
                PeerMessage::Invite if is_foreign => self.reply(view, sender, PeerMessage::HasOwnLog, out),
                _ if is_foreign => {}
                PeerMessage::Invite => self.reply(view, sender, PeerMessage::CanJoin, out),
                PeerMessage::Offer { index, term } if to == me => {
                    self.on_offer(view, sender, CheckpointId { index, term }, out);
                }
                PeerMessage::Piece { index, offset, bytes } if to == me => {
                    self.on_piece(view.now, PieceId { index, offset }, bytes, out)
                }
                PeerMessage::Raft(_) => self.respond_without_log(view, sender, to, out),
                _ => {}
            };
        }
        // The master's id is read last. A response before that would carry an id that never existed.
        let runs_raft = self.membership.runs_raft || self.membership.accept_deadline.is_some();
        let lacks_id =
            self.membership.unreadable.is_some() || view.catalog.was_ever_replicated() && !runs_raft;
        if view.log.is_recovering() || lacks_id {
            return;
        }
        if cluster != view.catalog.cluster() && !has_waiting_client && is_unused(view.catalog) {
            // A disk was replaced, or an operator is moving this master. Its own cluster was never used, so
            // nothing is lost.
            match peer_message {
                PeerMessage::Invite => return self.reply(view, sender, PeerMessage::CanJoin, out),
                PeerMessage::Raft(_) => return self.respond_without_log(view, sender, to, out),
                PeerMessage::Offer { index, term } if to == me => {
                    self.give_up_cluster(out);
                    return self.on_offer(view, sender, CheckpointId { index, term }, out);
                }
                _ => {}
            }
        }
        let is_own = cluster == view.catalog.cluster() && from != me;
        let is_non_member = is_own && !view.catalog.masters().contains_key(&from);
        let peer_message = match peer_message {
            PeerMessage::AcceptedStatus { status, clock } => {
                if is_own && status.accepted_backup_at > view.catalog.adopted() {
                    self.split_brain_state.localize_acceptance(status.accepted_backup_at, clock, view.at);
                }
                PeerMessage::PeerStatus(status)
            }
            peer_message => peer_message,
        };
        if is_own && self.is_clone(view, from, &address) {
            return self.on_clone(view, sender, out);
        }
        if is_own
            && view.catalog.masters().contains_key(&from)
            && matches!(peer_message, PeerMessage::CanJoin | PeerMessage::PeerStatus(_))
        {
            self.record_contact(view, from, level, &address);
        }
        match peer_message {
            // A master that is serving is not dismissed, even if this one was accepted in its place.
            PeerMessage::PeerStatus(ref status)
                if is_own
                    && !status.serves
                    && status.accepted_backup_at == view.catalog.adopted()
                    && self.is_foreign(view, from) =>
            {
                // The receiver may not know this leader, and trusts it only if both have the same history.
                if status.requested_at.is_some() {
                    self.reply(view, sender, PeerMessage::PeerStatus(self.own_status(view)), out);
                }
                return self.notify_removed(view, sender, out);
            }
            PeerMessage::PeerStatus(status) if is_own => {
                return self.on_peer_status(view, sender, status, out);
            }
            PeerMessage::PeerStatus(_) => return,
            PeerMessage::Overruled(their_position) if is_own && to == me => {
                return self.on_acceptance_overruled(view, &address, their_position, out);
            }
            PeerMessage::Raft(_) if is_own && !view.catalog.was_ever_replicated() => {
                return self.respond_to_former_peer(view, sender, out);
            }
            // The group that this master left still writes to its old id. It must not take this master in as
            // a successor.
            PeerMessage::Raft(_) if is_non_member && to != me && view.catalog.adopted().is_some() => {
                return self.respond_to_former_peer(view, sender, out);
            }
            // A successor starts without a log. Adding one that has its own log would mix two histories.
            PeerMessage::Moved { .. } if is_non_member => return,
            PeerMessage::Removed | PeerMessage::Replaced
                if is_non_member && !self.has_same_history(view, from) =>
            {
                return;
            }
            PeerMessage::CanJoin | PeerMessage::HasOwnLog if to != me => return,
            PeerMessage::CanJoin => return self.on_invited(view, sender, Invitee::CanJoin, out),
            PeerMessage::HasOwnLog => return self.on_invited(view, sender, Invitee::HasOwnLog, out),
            PeerMessage::Invite => {
                // The operator may have used another address for a master that is already in the group.
                let is_member = cluster == view.catalog.cluster() && view.catalog.was_ever_replicated();
                let is_member = is_member && (!is_non_member || self.has_same_history(view, from));
                let peer_message = if is_member { PeerMessage::CanJoin } else { PeerMessage::HasOwnLog };
                return self.reply(view, sender, peer_message, out);
            }
            // These may come from another cluster: the sender has no log yet, or has an unused cluster that
            // it will abandon.
            PeerMessage::Moved { .. } | PeerMessage::NeedsCheckpoint => {}
            _ if cluster.non_zero().is_some_and(|cluster| cluster != view.catalog.cluster()) => return,
            PeerMessage::Raft(_) if to != me => {
                return self.reply(view, sender, PeerMessage::Moved { old_id: to }, out);
            }
            _ if to != me && to != 0 => return,
            _ => {}
        }
        // A master that was offline may not know yet that the leader has joined the group, but must still
        // respond to it.
        let may_lead = self.leader_term.is_none() && matches!(peer_message, PeerMessage::Raft(_));
        if may_lead || view.catalog.masters().contains_key(&from) {
            self.record_contact(view, from, level, &address);
        }
        match peer_message {
            PeerMessage::Raft(body) if self.membership.runs_raft => {
                if self.is_foreign(view, from) {
                    // Only the leader dismisses: a follower may not know the newest members yet.
                    return self.notify_removed(view, sender, out);
                }
                self.receive_raft_message(view, from, &address, &body);
            }
            PeerMessage::Moved { old_id } if self.leader_term.is_some() => {
                self.membership.successors.remove(&from);
                self.membership.successors.insert(old_id, (from, address));
            }
            PeerMessage::Replaced if self.is_served(view) || self.accepts_backup => {}
            PeerMessage::Replaced => {
                reached!("group.succeeded");
                self.leave(out);
                let reason = "this directory is an older copy: another master has since replaced the one at this address";
                out.push(Action::AwaitCopy(reason.into()));
            }
            // The sender does not know that this Raft group is serving clients.
            PeerMessage::Removed if self.is_served(view) => {}
            PeerMessage::Removed => {
                let text = super::accept_backup::removed_message();
                out.note(Level::Info, text.clone());
                out.shut_down(text);
            }
            PeerMessage::Offer { index, term } => {
                self.on_offer(view, sender, CheckpointId { index, term }, out)
            }
            PeerMessage::Piece { index, offset, bytes } => {
                self.on_piece(view.now, PieceId { index, offset }, bytes, out)
            }
            PeerMessage::NeedsCheckpoint
                if self.leader_term.is_some() && !self.transfer.is_sending_to(from) =>
            {
                self.offer_checkpoint(view, from, out);
            }
            PeerMessage::RequestPiece { index, offset } => {
                self.on_next(view, from, PieceId { index, offset }, out)
            }
            PeerMessage::CheckpointInstalled { index } => self.on_transfer_done(from, index),
            PeerMessage::Fitness(fitness) => {
                self.callers.record_fitness(view.now, from, fitness);
                self.split_brain_state.merge_served(view.now, fitness.served_ms);
            }
            PeerMessage::CheckpointProgress(progress) => {
                self.checkpoint_reports.record(view.now, from, progress)
            }
            PeerMessage::Hints(message) if is_own && !is_non_member => out.push(Action::Hints(from, message)),
            PeerMessage::Electable => self.callers.disk.on_electable(view.now),
            PeerMessage::DiskHung => self.hung_disks.on_report(view.now, from),
            PeerMessage::Encryption(state) => self.encryption.on_report(view.now, from, state),
            PeerMessage::SigningKey(key) if from == self.consensus.raft_status().leader => {
                self.leaders_key = Some(key)
            }
            _ => {}
        }
    }

    /// Returns whether this master leads a Raft group that does not include `master`.
    fn is_foreign(&self, view: View<'_>, master: u64) -> bool {
        self.leader_term.is_some()
            && view.catalog.was_ever_replicated()
            && !view.catalog.masters().contains_key(&master)
    }

    /// Tells a master that it was removed from the cluster. If a successor has taken over its address, it is
    /// running on a restored disk, and is told to fetch a checkpoint instead, provided that its feature level
    /// allows.
    pub(super) fn notify_removed(&mut self, view: View<'_>, sender: Sender<'_>, out: &mut Actions) {
        let Sender { id: master, address, level } = sender;
        let is_member = view.catalog.masters().contains_key(&master);
        let has_its_address = |seat: &MasterEntry| seat.address == *address;
        let is_old_disk = level >= levels::CLUSTER_HEALTH
            && !is_member
            && view.catalog.masters().values().any(has_its_address);
        let peer_message = if is_old_disk { PeerMessage::Replaced } else { PeerMessage::Removed };
        let dismissal = self.wrap_in_envelope(view, master, peer_message);
        if let Some((to, dismissal)) = self.hold(Peer::Dial(address.clone()), dismissal) {
            out.send(to, dismissal);
        }
    }

    fn record_contact(&mut self, view: View<'_>, master: u64, level: u32, address: &Address) {
        self.membership.contacts.insert(master, Contact { at: view.now, level, address: address.clone() });
        self.log_changed_address(view, master, address);
    }

    /// Responds to a Raft message while this master has no log. The sender assumes that this master, or its
    /// predecessor at this address, has one.
    fn respond_without_log(&self, view: View<'_>, sender: Sender<'_>, to: u64, out: &mut Actions) {
        let peer_message = if to == self.membership.me {
            PeerMessage::NeedsCheckpoint
        } else {
            PeerMessage::Moved { old_id: to }
        };
        self.reply(view, sender, peer_message, out);
    }

    fn give_up_cluster(&mut self, out: &mut Actions) {
        reached!("group.gives_up_cluster");
        self.leave(out);
        self.membership.awaits = Some("this master is joining a cluster".to_string());
    }
}

/// Returns whether the cluster has never been used.
fn is_unused(catalog: &Catalog) -> bool {
    !catalog.was_ever_replicated()
        && catalog.places().next().is_none()
        && catalog.counts() == Counts::default()
}
