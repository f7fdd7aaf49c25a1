//! Resolves a split brain: an operator made one master continue alone (`--accept-backup`), but the others
//! were only unreachable.
//!
//! If the old Raft group served clients after that, the acceptance was a mistake: the group continues, and
//! every master of the accepted history stops. The evidence is in the group's log, so it survives restarts.
//! Otherwise the accepted history wins and the old masters stop. One master may lag behind its group, so it
//! stops only when the masters that it cannot hear are too few to be a majority. No data is removed in either
//! case.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::actions::Actions;
use super::messages::{PeerMessage, Sender};
use super::peers::PeerStatus;
use super::{RaftNode, View};
use cairn_core_types::id::Address;
use cairn_core_types::machine::Level;
use cairn_core_types::masters::MAX_MASTER_ADDRESSES;
use cairn_core_types::message::LogPosition;
use cairn_core_types::time::{Span, Time, UnixMs};
use cairn_core_types::{levels, reached};

/// An outage shorter than this counts as uninterrupted service: it is too short for an operator to conclude
/// that the masters are lost.
const MAX_SERVICE_GAP: Span = Span::from_ms(60_000);
/// How long a master waits before it stops, so that it can hear from the rest of its group, or warn them.
const STOP_DELAY: Span = Span::from_ms(2_000);

/// An accepted history that serves clients in place of this master's group.
#[derive(Clone, Debug, Hash)]
struct Successor {
    accepted: UnixMs,
    /// Where its masters were heard.
    addresses: BTreeSet<Address>,
    first_heard: Time,
}

/// State for detecting and resolving a split brain.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SplitBrain {
    /// Start and end of the latest period in which this master's Raft group served clients without a long
    /// outage.
    served: Option<(Time, Time)>,
    /// The address and commit position of a master that is serving although this master was accepted in its
    /// place.
    rival: Option<(Address, LogPosition)>,
    /// The acceptance that was last reported as a mistake.
    overruled: Option<UnixMs>,
    successor: Option<Successor>,
    /// The time of another history's acceptance by that history's clock, and by this master's.
    acceptance: Option<(UnixMs, UnixMs)>,
    /// This history was accepted by mistake: when this master stops.
    stops_at: Option<Time>,
}

impl SplitBrain {
    /// A master of the history that was accepted at `accepted` reports its wall clock.
    pub(super) fn localize_acceptance(
        &mut self,
        accepted: Option<UnixMs>,
        their_clock: UnixMs,
        own_clock: UnixMs,
    ) {
        let Some(accepted) = accepted else { return };
        let local_time = UnixMs(own_clock.0.saturating_add(accepted.0).saturating_sub(their_clock.0));
        // A delayed message makes the acceptance look later than it was.
        let known = self.acceptance.filter(|(known, _)| *known == accepted);
        self.acceptance = Some((accepted, known.map_or(local_time, |(_, earlier)| local_time.min(earlier))));
    }

    /// The time of an acceptance by this master's clock, as far as that is known.
    fn on_own_clock(&self, accepted: UnixMs) -> UnixMs {
        self.acceptance.filter(|(known, _)| *known == accepted).map_or(accepted, |(_, local_time)| local_time)
    }

    /// Records that clients are being served now.
    pub(super) fn on_served(&mut self, now: Time) {
        self.served = Some(match self.served {
            Some((since, last)) if now < last + MAX_SERVICE_GAP => (since, now),
            _ => (now, now),
        });
    }

    /// Returns for how long clients have been served without a long outage.
    pub(super) fn served_ms(&self, now: Time) -> u64 {
        self.served
            .filter(|(_, last)| now < *last + MAX_SERVICE_GAP)
            .map_or(0, |(since, _)| now.since(since).as_ms())
    }

    /// Extends the period of service with another master's report, because this master may have restarted
    /// during it.
    pub(super) fn merge_served(&mut self, now: Time, ms: u64) {
        if let Some((since, last)) = &mut self.served
            && now < *last + MAX_SERVICE_GAP
        {
            *since = (*since).min(now - Span::from_ms(ms));
        }
    }
}

impl RaftNode {
    /// Returns whether this master, or the leader that it follows, is serving clients.
    pub(crate) fn is_served(&self, view: View<'_>) -> bool {
        let leader = self.consensus.raft_status().leader;
        let leads = |(master, _, status): (u64, &Address, &PeerStatus)| master == leader && status.serves;
        self.serves(view) || self.follows(view.now) && self.startup.peer_statuses.recent(view.now).any(leads)
    }

    /// Returns whether this master's Raft group served clients after another master's backup was accepted at
    /// `accepted`.
    pub(crate) fn has_outlived(&self, view: View<'_>, accepted: UnixMs) -> bool {
        let accepted = self.split_brain_state.on_own_clock(accepted);
        let began = view.at.0.saturating_sub(self.split_brain_state.served_ms(view.now));
        let was_served_since = self.was_served_recently(view) && began <= accepted.0;
        was_served_since || view.catalog.lineage().changed.max(self.startup.last_request_at) > accepted
    }

    /// Returns whether a master that this log does not list has shown that it belongs to the same history.
    pub(super) fn has_same_history(&self, view: View<'_>, master: u64) -> bool {
        let mut recent = self.startup.peer_statuses.recent(view.now);
        recent
            .any(|(other, _, status)| other == master && status.accepted_backup_at == view.catalog.adopted())
    }

    /// Sends this master's status to another master. Includes the wall clock if the
    /// receiver may belong to the Raft group that this master left.
    pub(super) fn respond_with_status(
        &self,
        view: View<'_>,
        sender: Sender<'_>,
        status: PeerStatus,
        out: &mut Actions,
    ) {
        let is_non_member =
            status.accepted_backup_at.is_some() && !view.catalog.masters().contains_key(&sender.id);
        let peer_message = if is_non_member && sender.level >= levels::BACKUP_RECOVERY {
            PeerMessage::AcceptedStatus { status, clock: view.at }
        } else {
            PeerMessage::PeerStatus(status)
        };
        self.reply(view, sender, peer_message, out);
    }

    /// Returns whether clients were served within the last [`MAX_SERVICE_GAP`].
    pub(super) fn was_served_recently(&self, view: View<'_>) -> bool {
        self.split_brain_state.served_ms(view.now) > 0
    }

    /// Compares another master's history with this one's. Returns whether they differ, in which case the
    /// sender has no influence on this Raft group.
    pub(super) fn compare_histories(
        &mut self,
        view: View<'_>,
        sender: Sender<'_>,
        status: &PeerStatus,
        out: &mut Actions,
    ) -> bool {
        let own = view.catalog.adopted();
        // A master that is about to accept its log listens to every master that serves.
        if self.accepts_backup || status.accepted_backup_at == own {
            return false;
        }
        let Some(accepted) = status.accepted_backup_at.filter(|accepted| Some(*accepted) > own) else {
            if status.serves
                && let Some(position) = status.commit_position
            {
                self.split_brain_state.rival = Some((sender.address.clone(), position));
            }
            return true;
        };
        if status.commit_position.is_none_or(|position| self.log_has_passed(view, position)) {
            return true;
        }
        if self.has_outlived(view, accepted) {
            // A leftover disk of a group that has since been lost must not stop the history that replaced it.
            if self.was_served_recently(view) || self.live_voter_count(view) * 2 > view.catalog.voters() {
                self.overrule(view, sender, status, out);
            }
        } else if status.serves {
            self.split_brain_state.successor.take_if(|known| known.accepted < accepted);
            let new = || Successor { accepted, addresses: BTreeSet::new(), first_heard: view.now };
            let addresses = &mut self.split_brain_state.successor.get_or_insert_with(new).addresses;
            if addresses.len() < MAX_MASTER_ADDRESSES {
                addresses.insert(sender.address.clone());
            }
        }
        true
    }

    /// Returns a master of the accepted history that replaces this one, and the time of the acceptance.
    /// Returns `None` if this master has since learned that its own group kept serving. While superseded,
    /// this master follows and votes but does not lead.
    pub(super) fn superseded_by(&self, view: View<'_>) -> Option<(&Address, UnixMs)> {
        let Successor { accepted, addresses, .. } = self.split_brain_state.successor.as_ref()?;
        let is_superseded = Some(*accepted) > view.catalog.adopted()
            && !self.has_outlived(view, *accepted)
            && !self.was_served_recently(view);
        if is_superseded { Some((addresses.first()?, *accepted)) } else { None }
    }

    /// Describes [`RaftNode::superseded_by`] for operators.
    pub(super) fn why_superseded(&self, view: View<'_>) -> Option<String> {
        let (address, accepted) = self.superseded_by(view)?;
        Some(format!(
            "the master at {address} was started with --accept-backup at {accepted} and serves clients. This master waits to hear whether the rest \
             of its group kept serving. Reconnect them; only if they are lost, start this master on an empty directory"
        ))
    }

    /// Stops this master if its history has lost.
    pub(crate) fn resolve_split_brain(&mut self, view: View<'_>, out: &mut Actions) {
        if let (Some(at), Some((address, their_position))) =
            (self.split_brain_state.stops_at, &self.split_brain_state.rival)
        {
            // The other group may not know the masters that were added here.
            for master in view.catalog.masters().keys().filter(|master| **master != self.membership.me) {
                self.send_to(view, *master, PeerMessage::Overruled(*their_position), out);
            }
            if view.now >= at {
                out.shut_down(self.describe_split_brain(view, address, *their_position));
            }
        } else if let Some((address, accepted)) = self.superseded_by(view)
            && self.is_raft_group_abandoned(view)
        {
            reached!("group.given_up");
            let reason = super::diagnosis::replaced_message(address, Some(accepted));
            out.note(Level::Alarm, reason.clone());
            out.shut_down(reason);
        }
    }

    /// Returns whether no reachable master can lead, and the remaining voters are too few to have committed
    /// anything.
    fn is_raft_group_abandoned(&self, view: View<'_>) -> bool {
        let Some(successor) = &self.split_brain_state.successor else { return false };
        let members = view.catalog.masters();
        let recent = || {
            self.startup.peer_statuses.recent(view.now).filter(|(master, ..)| members.contains_key(master))
        };
        let unknown = members.iter().filter(|(master, seat)| {
            view.catalog.has_vote(**master)
                && **master != self.membership.me
                && !successor.addresses.contains(&seat.address)
                && recent().all(|(other, ..)| other != **master)
        });
        view.now >= successor.first_heard + STOP_DELAY
            && recent().all(|(_, _, status)| status.lacks_committed && !status.serves)
            && unknown.count() * 2 <= view.catalog.voters()
    }

    /// Tells a master that continued alone that this Raft group kept serving.
    fn overrule(&mut self, view: View<'_>, sender: Sender<'_>, status: &PeerStatus, out: &mut Actions) {
        if sender.level >= levels::CLUSTER_HEALTH
            && let Some(position) = view.catalog.position()
        {
            self.reply(view, sender, PeerMessage::Overruled(position), out);
        }
        if self.split_brain_state.overruled != status.accepted_backup_at {
            reached!("group.overrules");
            self.split_brain_state.overruled = status.accepted_backup_at;
            let address = sender.address;
            let when = status.accepted_backup_at.map_or_else(String::new, |at| format!(" at {at}"));
            out.note(
                Level::Alarm,
                format!(
                    "the master at {address} was started with --accept-backup{when}, but the other masters kept \
            serving, so it must stop. Changes made through it since then exist only in its directory; \
            start it on an empty directory to rejoin the cluster"
                ),
            );
        }
    }

    /// Handles the verdict that this master was accepted by mistake: the old Raft group kept serving and is
    /// at `their_position`.
    pub(super) fn on_acceptance_overruled(
        &mut self,
        view: View<'_>,
        address: &Address,
        their_position: LogPosition,
        out: &mut Actions,
    ) {
        if view.catalog.adopted().is_none()
            || self.accepts_backup
            || self.split_brain_state.stops_at.is_some()
        {
            return;
        }
        reached!("group.overruled");
        let reason = self.describe_split_brain(view, address, their_position);
        out.note(Level::Alarm, reason.clone());
        if !view.catalog.was_ever_replicated() {
            return out.shut_down(reason);
        }
        self.split_brain_state.rival = Some((address.clone(), their_position));
        self.split_brain_state.stops_at = Some(view.now + STOP_DELAY);
    }

    /// Returns why this accepted master does not serve, if the old Raft group is still serving.
    pub(super) fn split_brain_objection(&self, view: View<'_>) -> Option<String> {
        let (address, their_position) = self.split_brain_state.rival.as_ref()?;
        Some(self.describe_split_brain(view, address, *their_position))
    }

    /// Describes how the two histories differ, and what the operator can do.
    fn describe_split_brain(&self, view: View<'_>, address: &Address, their_position: LogPosition) -> String {
        let (last_shared_index, when) = view.catalog.acceptance_point().unwrap_or_default();
        let own = view.catalog.applied().saturating_sub(last_shared_index);
        let others = their_position.index.saturating_sub(last_shared_index);
        format!(
            "split brain: this master was started with --accept-backup ({when}), but the other masters \
            serve the cluster, as reported by {address}: this one has {own} changes since then that they \
            lack, and they have {others} that it lacks. Nothing was removed. To keep theirs, start this \
            one on an empty directory; to keep this one's, stop them, and start it once with \
            --accept-backup"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Span::from_ms(seconds * 1_000)
    }

    #[test]
    fn service_period_spans_an_election_but_not_a_long_outage() {
        let mut split_brain_state = SplitBrain::default();
        assert_eq!(split_brain_state.served_ms(at(5)), 0);
        [10, 20, 75].into_iter().for_each(|seconds| split_brain_state.on_served(at(seconds)));
        assert_eq!((split_brain_state.served_ms(at(100)), split_brain_state.served_ms(at(136))), (90_000, 0));
        split_brain_state.on_served(at(3_700));
        assert_eq!(split_brain_state.served_ms(at(3_701)), 1_000);
    }

    #[test]
    fn an_acceptance_is_placed_on_the_own_clock_despite_skew_and_delayed_messages() {
        let mut split_brain_state = SplitBrain::default();
        let accepted = UnixMs(400_000);
        assert_eq!(split_brain_state.on_own_clock(accepted), accepted);
        // The other clock is 300 s ahead. The second message is delayed by 9 s.
        split_brain_state.localize_acceptance(Some(accepted), UnixMs(420_000), UnixMs(120_000));
        split_brain_state.localize_acceptance(Some(accepted), UnixMs(421_000), UnixMs(130_000));
        assert_eq!(split_brain_state.on_own_clock(accepted), UnixMs(100_000));
        assert_eq!(split_brain_state.on_own_clock(UnixMs(7)), UnixMs(7), "another acceptance");
    }

    #[test]
    fn restarted_master_learns_the_service_period_from_its_peers() {
        let mut split_brain_state = SplitBrain::default();
        split_brain_state.merge_served(at(100), 50_000);
        assert_eq!(split_brain_state.served_ms(at(100)), 0, "clients are no longer served");
        split_brain_state.on_served(at(100));
        split_brain_state.merge_served(at(101), 50_000);
        split_brain_state.merge_served(at(102), 1_000);
        assert_eq!(split_brain_state.served_ms(at(102)), 51_000);
    }
}
