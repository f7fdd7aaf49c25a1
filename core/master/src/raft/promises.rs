//! Classifies the Raft component's state as durable or volatile: see `machine/promises.rs`.

use super::{Membership, RaftNode};
use cairn_core_types::consensus::PersistentState;

/// What a master has told the other masters.
#[derive(Clone, Debug, Default)]
pub struct RaftPromises {
    pub state: PersistentState,
    /// Whether the master may have sent its term and vote. It may not while it still has to write them.
    pub is_ballot_promised: bool,
}

impl RaftNode {
    /// Returns `None` unless this master runs Raft or leads alone.
    pub(crate) fn promises(&self) -> Option<RaftPromises> {
        let RaftNode {
            consensus,
            // These only say which promises hold.
            membership,
            votes,
            transfer,
            leader_term,
            // Copies of the state of `consensus`, on their way to or from the disk.
            ballot: _,
            restored: _,
            recovered_commit_index: _,
            // Volatile: not acknowledged yet.
            barrier: _,
            proposals: _,
            rejected_requests: _,
            deferred: _,
            pending_writes: _,
            // Volatile: learned again from the other masters, the disk or the command line.
            startup: _,
            callers: _,
            hung_disks: _,
            encryption: _,
            checkpoint_reports: _,
            split_brain_state: _,
            age: _,
            leaders_key: _,
            voter_check: _,
            accepts_backup: _,
        } = self;
        let Membership {
            runs_raft,
            // `consensus` has a copy from the moment at which the id binds this master.
            me: _,
            // Volatile: settings.
            address: _,
            configured_addresses: _,
            joins: _,
            // Volatile: derived from the log, or learned again from the other masters.
            unreadable: _,
            awaits: _,
            contacts: _,
            clones: _,
            pending_addresses: _,
            successors: _,
            logged_members: _,
            // Volatile: unfinished work and timers.
            is_founding: _,
            invites: _,
            shutdown_deadline: _,
            accept_deadline: _,
            next_raft_tick: _,
        } = membership;
        // A master takes no work from Raft while it replaces its directory.
        let is_ballot_promised = votes.written == votes.taken && !transfer.is_replacing_directory();
        (*runs_raft || leader_term.is_some())
            .then(|| RaftPromises { state: consensus.persistent_state(), is_ballot_promised })
    }
}
