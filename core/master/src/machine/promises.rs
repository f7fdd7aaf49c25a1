//! Everything that a master must remember across a crash, for the simulator's crash-recovery check (invariant
//! 83).
//!
//! The patterns here name every field, so that a new one does not compile until it is classified as durable
//! or volatile.

use crate::Master;
use crate::context::{Context, Phase};
use crate::raft::promises::RaftPromises;
use cairn_core_catalog::Catalog;

/// What a master has acknowledged to clients, chunkservers and other masters.
#[derive(Clone, Debug, Default)]
pub struct MasterPromises {
    /// The result of all applied records. [`Catalog::promises`] lists its durable fields.
    pub catalog: Catalog,
    pub raft: RaftPromises,
    /// The master may have acknowledged its unapplied records up to this index.
    pub acknowledged_index: u64,
}

pub(crate) fn promises_of(master: &Master) -> Option<MasterPromises> {
    let Master {
        cx,
        raft,
        // Other copies of the catalog.
        checkpoints: _,
        salvage: _,
        // Volatile: rebuilt from the catalog, registrations and block reports.
        cluster: _,
        hint_receiver: _,
        early_registrations: _,
        log_authority: _,
        leader: _,
        // Volatile: clients retry, and the catalog holds the outcomes of their changes.
        clients: _,
        next_tick: _,
    } = master;
    let Context {
        catalog,
        log,
        phase,
        // Volatile: the hosting process supplies these at each start.
        now: _,
        started: _,
        wall: _,
        config: _,
        access: _,
    } = cx;
    if *phase == Phase::Halted {
        return None;
    }
    let raft = raft.promises()?;
    Some(MasterPromises { catalog: catalog.clone(), raft, acknowledged_index: log.durable_index() })
}
