//! Recognizes the exception to invariant 53: after a rollback, the new leader lacks committed records that
//! no reachable master has and too few chunkservers know of. The leader cannot tell that from an ordinary
//! restart, so it starts a second history. The run then checks only that the first history stays on some
//! disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use cairn_core::master::Master;
use cairn_core::message::{Message, ToServer};

use super::committed;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, Exemption, lock};
use crate::plan::{Fault, Plan};

/// Records whether the exception has applied in this run.
#[derive(Clone, Default)]
pub struct Unwitnessed(Arc<AtomicBool>);

impl Unwitnessed {
    /// Returns whether a second history has begun.
    pub fn has_forked(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Compares the log of each new leader with the positions that the chunkservers have received.
pub fn watch(cluster: &Cluster, plan: &Plan) -> Unwitnessed {
    let unwitnessed = Unwitnessed::default();
    if !plan.injections.iter().any(|injection| matches!(injection.fault, Fault::OldDisks { .. })) {
        return unwitnessed;
    }
    let positions: Arc<Mutex<BTreeMap<String, u64>>> = Arc::default();
    let positions_handle = positions.clone();
    cluster.world.observe_messages(move |_, _, to, message| {
        if let Message::ToServer(ToServer::HeartbeatAck { position: Some(position), .. }) = message {
            lock(&positions_handle).insert(to.to_owned(), position.index);
        }
    });
    let committed_log = cluster.committed_log.clone();
    let cluster_handle = cluster.clone();
    let forked = unwitnessed.0.clone();
    let mut leads: PerNode<bool> = PerNode::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let raft_status = master.raft_status();
        // A master that is still reading its log reports itself as the leader of term 0.
        let is_elected = raft_status.leads && raft_status.term > 0;
        if std::mem::replace(leads.of(name), is_elected) || !is_elected {
            return;
        }
        // The last record is the empty one with which a leader begins its term.
        let inherited = raft_status.end.1.saturating_sub(1);
        // The startup quorum check passes if at least half of the chunkservers that report first raise no
        // objection.
        let positions = lock(&positions);
        let needed = if positions.len() < 4 { 1 } else { 2 };
        let is_unknown = positions.values().filter(|index| **index <= inherited).count() >= needed;
        if is_unknown && inherited < committed_log.unreachable() {
            committed_log.close();
            cluster_handle.restrict_checkers(Exemption::RolledBackDisks, &[committed::NAME]);
            forked.store(true, Ordering::Relaxed);
        }
    });
    unwitnessed
}
