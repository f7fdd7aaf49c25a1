//! Checks that a master that starts serving has every record that was ever committed (invariant 53).
//! Otherwise users would see older state, and their changes would be lost when masters with a longer log
//! return.

use cairn_core::master::Master;

use crate::cluster::Cluster;
use crate::cluster::masters::{Term, term_of};
use crate::cluster::per_node::PerNode;
use crate::violation::Violations;

pub(crate) const NAME: &str = "serves-all";

/// Inspects each master when it starts serving.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let committed_log = cluster.committed_log.clone();
    let violations = violations.clone();
    let mut was_serving: PerNode<bool> = PerNode::default();
    let mut latest = Term::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let is_serving = master.is_ready() && master.raft_status().leads;
        if std::mem::replace(was_serving.of(name), is_serving) || !is_serving {
            return;
        }
        // A deposed leader that has not noticed yet answers no requests.
        let term = term_of(master);
        let is_current = term >= latest;
        latest = term.max(latest);
        // As the leader, it will commit the records that it has but has not committed yet.
        let applied = master.applied_index().max(master.raft_status().end.1);
        let last = committed_log.last();
        if applied < last && is_current && committed_log.is_history_of(master.catalog()) {
            violations.add(
                NAME,
                format!("{name} starts serving with {applied} records, but {last} were committed"),
            );
        }
    });
}
