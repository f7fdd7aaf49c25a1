//! Handles `--accept-backup`, with which an operator makes this master continue alone from its own log. The
//! master refuses while the other masters are serving, and afterwards tells any that contact it.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};

use super::actions::{Action, Actions};
use super::messages::{PeerMessage, Sender};
use super::startup_quorum::STATUS_LEVEL;
use super::{RaftNode, View};
use cairn_core_catalog::command::membership_change;
use cairn_core_types::consensus::MembershipChange;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How long the other masters have to report that they are serving.
const RESPONSE_TIMEOUT: Span = Span::from_ms(2_000);
/// Additional wait if a majority of them is running and may be about to elect a leader.
const ELECTION_WAIT: Span = Span::from_ms(8_000);

impl RaftNode {
    pub(super) fn begin_accept_backup(&mut self, now: Time) {
        self.restored.iter().for_each(|entry| self.startup.on_record(entry));
        self.membership.accept_deadline = Some(now + RESPONSE_TIMEOUT);
        self.membership.next_raft_tick = now;
    }

    /// Continues alone once the other masters have had time to respond, unless one of them is serving.
    pub(crate) fn accept_backup_if_alone(&mut self, view: View<'_>, out: &mut Actions) {
        let Some(until) = self.membership.accept_deadline else { return };
        let serves = self.startup.peer_statuses.recent(view.now).find(|(_, _, status)| status.serves);
        if let Some((_, address, _)) = serves {
            reached!("group.adoption_refused");
            let text = format!(
                "the other masters serve the cluster, as reported by {address}: nothing was changed. Start \
            this master without --accept-backup, or on an empty directory, and it will catch up"
            );
            return out.fail(text);
        }
        // Masters of an earlier release do not report whether they serve. Assume that they do if a majority
        // is running.
        let voters = self.logged_voters(view);
        let members: BTreeSet<&u64> = view.catalog.masters().keys().chain(&voters).collect();
        let others = members.into_iter().filter(|master| **master != self.membership.me);
        let old = others.filter(|master| {
            self.level_of(**master).is_some_and(|level| level < STATUS_LEVEL)
                && !self.startup.peer_statuses.recent(view.now).any(|(other, ..)| other == **master)
        });
        if (old.count() + 1) * 2 > voters.len() && voters.len() > 1 {
            let text = "a majority of the masters is running and will recover automatically: nothing was changed. \
            Start this master without --accept-backup";
            return out.fail(text);
        }
        if view.now < until {
            return;
        }
        if self.others_can_elect_leader(view.now, voters.len()) {
            if view.now < until + ELECTION_WAIT {
                return;
            }
            let text = "a majority of the masters is running and about to elect a leader: nothing was changed. \
            Start the chunkservers, and this master without --accept-backup; to abandon the other \
            masters, stop them first";
            return out.fail(text);
        }
        self.membership.accept_deadline = None;
        out.push(Action::StartSingleMaster);
    }

    /// Returns the voters according to the whole log. The catalog may know only those of the checkpoint,
    /// because later records are applied only once the log is accepted.
    fn logged_voters(&self, view: View<'_>) -> BTreeSet<u64> {
        let members = view.catalog.masters().keys().copied();
        let mut voters: BTreeSet<u64> = members.filter(|master| view.catalog.has_vote(*master)).collect();
        for entry in &self.restored {
            match membership_change(entry.op, &entry.payload) {
                // The others may not have committed a new voter, and then need only the smaller majority.
                Some(MembershipChange::RoleAssigned { master, votes: true })
                    if entry.index <= self.recovered_commit_index =>
                {
                    voters.insert(master);
                }
                Some(
                    MembershipChange::RoleAssigned { master, votes: false }
                    | MembershipChange::Gone { master },
                ) => {
                    voters.remove(&master);
                }
                _ => {}
            }
        }
        voters
    }

    /// Returns whether the other masters that are running form a majority of `voters` that can elect a
    /// leader. All of them count, because they may have become voters after this log ended.
    fn others_can_elect_leader(&self, now: Time, voters: usize) -> bool {
        let recent = self.startup.peer_statuses.recent(now);
        recent.filter(|(_, _, status)| !status.lacks_committed && status.diverged_from.is_none()).count() * 2
            > voters
    }

    /// Responds to a master of the Raft group that this master left with `--accept-backup`.
    pub(super) fn respond_to_former_peer(&self, view: View<'_>, sender: Sender<'_>, out: &mut Actions) {
        if view.catalog.adopted().is_none() {
            return;
        }
        // From this master's status, the sender works out which history wins.
        if sender.level >= STATUS_LEVEL {
            return self.respond_with_status(view, sender, self.own_status(view), out);
        }
        // `Removed` leads an operator to erase the directory, so only a serving master may send it.
        if self.serves(view) {
            self.reply(view, sender, PeerMessage::Removed, out);
        }
    }
}

/// Returns the message with which a removed master stops.
pub(super) fn removed_message() -> String {
    "this master was removed from the cluster and takes no more part in it; its directory is no \
            longer needed"
        .to_string()
}
