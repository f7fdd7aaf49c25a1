//! Explains to operators why no master is serving, and what to do. Following the advice recovers all data
//! that still exists.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::startup_quorum::startup_report_quorum;
use super::{RaftNode, View};
use cairn_core_types::consensus::DivergedLeader;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::Address;
use cairn_core_types::time::UnixMs;

/// The remedy for a split brain.
const SPLIT_BRAIN_REMEDY: &str = "nothing was removed. Compare the logs with cairn-master log, start the one to keep once with --accept-backup, and the \
                       others on empty directories";

/// Returns the message for a master that was replaced by another one started with `--accept-backup`.
pub(super) fn replaced_message(other: &Address, accepted_backup_at: Option<UnixMs>) -> String {
    let when = accepted_backup_at.map_or_else(String::new, |at| format!(", {at}"));
    format!(
        "the cluster went on without this master (--accept-backup on {other}{when}): start it on an \
            empty directory to rejoin. Nothing was removed here"
    )
}

fn join_names(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [name] => name.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

impl RaftNode {
    /// Returns a message that names the leader, or explains why there is none.
    pub(crate) fn leader_name(&self, view: View<'_>) -> String {
        match view.catalog.masters().get(&self.consensus.raft_status().leader) {
            Some(seat) => cairn_core_types::error::redirect(&seat.address),
            None => self.why_no_leader(view),
        }
    }

    /// Returns whether this master is serving clients.
    pub(super) fn serves(&self, view: View<'_>) -> bool {
        view.may_serve && self.may_lead(view).is_ok()
    }

    /// Checks that this leader may serve: no other master knows of records that it lacks, and enough
    /// chunkservers have recorded it as their leader.
    pub(crate) fn may_lead(&self, view: View<'_>) -> Result<(), MasterError> {
        if let Some(reason) = self.split_brain_objection(view) {
            return Err(MasterError::Outdated(reason));
        }
        if let Some(reason) = self.why_superseded(view) {
            return Err(MasterError::Unavailable(reason));
        }
        if let Some((address, position)) = self.master_ahead(view) {
            let index = position.index;
            return Err(MasterError::Outdated(if self.is_divergence_mutual(view.now) {
                format!(
                    "the master at {address} was at record {index} of another history of this cluster: {SPLIT_BRAIN_REMEDY}"
                )
            } else {
                format!(
                    "the master at {address} knows that the cluster was at record {index}, and this master's directory lacks some of that: it is \
                     an older copy. Nothing was changed. Stop this master, and start it with the right directory, or on an empty one"
                )
            }));
        }
        if let Some((missing, known)) = self.missing_confirmations(view) {
            return Err(MasterError::Unavailable(format!(
                "the masters have just started: waiting for {missing} more of {known} chunkservers"
            )));
        }
        Ok(())
    }

    /// Explains why there is no leader, as far as this master can tell, and what to do.
    pub(crate) fn why_no_leader(&self, view: View<'_>) -> String {
        if let Some(reason) = self.why_superseded(view) {
            return reason;
        }
        if let Some(DivergedLeader { same, .. }) = self.consensus.raft_status().diverged_from {
            return format!(
                "after record {same} this master's log differs from the other masters', and both were \
            committed: {SPLIT_BRAIN_REMEDY}"
            );
        }
        let silent: Vec<String> = self.silent_masters(view).map(|address| address.to_string()).collect();
        let live = self.live_voter_count(view);
        let voters = view.catalog.voters();
        if live * 2 > voters
            && !silent.is_empty()
            && let Some((old, new)) = self.unrecorded_move(view)
        {
            return format!(
                "no master leads: no response from {}, and the move of the master at {old} to {new} is not recorded yet. \
            Start every master, or move that one back",
                join_names(&silent)
            );
        }
        // A follower that merely lags catches up once the master with the whole log is elected.
        let own_end = self.consensus.raft_status().end;
        let can_catch_up = live * 2 > voters
            && self.live_voters(view).any(|(_, other)| !other.lacks_committed && other.end > own_end);
        if !can_catch_up && let Some(known) = self.newest_known(view) {
            let remedy = if silent.is_empty() {
                "start the master that has the rest".to_string()
            } else {
                format!("start {}", join_names(&silent))
            };
            return format!(
                "the reachable masters have older copies of the log (this one up to record {}; the cluster \
            was at {known}): {remedy}. If it is lost, start the newest once with --accept-backup",
                self.log_end(view)
            );
        }
        let advice = "if their addresses have changed, list them in the setting `masters`; if they are lost \
            permanently, continue with one master: see --accept-backup";
        if live * 2 <= voters {
            return if silent.is_empty() {
                "the masters are electing a leader".to_string()
            } else {
                format!("no master leads: no response from {}; {advice}", join_names(&silent))
            };
        }
        let (servers, server_reports) = self.server_reports(view);
        let missing = (startup_report_quorum(servers as usize) as u32).saturating_sub(server_reports);
        if missing == 0
            || self.consensus.raft_status().is_state_current
            || voters > 1 && (live == voters || silent.is_empty())
        {
            return "the masters are electing a leader".to_string();
        }
        format!(
            "the masters have just started: waiting for {}, or for {missing} more of {servers} chunkservers",
            join_names(&silent)
        )
    }
}
