//! Checks that a master that starts serving has every record that was ever committed (invariant 53).
//! Otherwise users would see older state, and their changes would be lost when masters with a longer log
//! return.

use cairn_core::master::Master;

use crate::cluster::Cluster;
use crate::masters::{Term, term_of};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "serves-all";

/// Inspects each master when it starts serving.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let (decided, violations) = (cluster.decided.clone(), violations.clone());
    let mut serves: PerNode<bool> = PerNode::default();
    let mut latest = Term::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let is_serving = master.is_ready() && master.standing().leads;
        if std::mem::replace(serves.of(name), is_serving) || !is_serving {
            return;
        }
        // A deposed leader that has not noticed yet answers no requests.
        let term = term_of(master);
        let is_present = term >= latest;
        latest = term.max(latest);
        // As the leader, it will commit the records that it has but has not committed yet.
        let applied = master.applied_index().max(master.standing().end.1);
        let last = decided.last();
        if applied < last && is_present && decided.is_of(master.catalog()) {
            violations.add(
                NAME,
                format!("{name} starts serving with {applied} records, but {last} were committed"),
            );
        }
    });
}
