//! Whoever begins to serve has everything that the masters ever decided (invariant 53): else users are told less than before, and what they
//! change is lost when those who have more come back.

use cairn_core::master::Master;

use crate::cluster::Cluster;
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "serves-all";

/// Looks at each master as it begins to serve.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let (decided, violations) = (cluster.decided.clone(), violations.clone());
    let mut serves: PerNode<bool> = PerNode::default();
    let mut latest = 0;
    cluster.world.observe(move |_, name, master: &Master| {
        let is_serving = master.is_ready() && master.standing().leads;
        if std::mem::replace(serves.of(name), is_serving) || !is_serving {
            return;
        }
        // One that was deposed and has not heard of it yet answers nobody.
        let term = master.standing().term;
        let is_present = term >= latest;
        latest = term.max(latest);
        // What it has and does not count yet will: it leads.
        let (applied, last) = (master.applied_index().max(master.standing().end.1), decided.last());
        if applied < last && is_present && decided.is_of(master.catalog().cluster()) {
            violations
                .add(NAME, format!("{name} begins to serve with {applied} records, and {last} were decided"));
        }
    });
}
