//! Checks that each term has at most one leader, across any number of restarts (invariant 48).

use std::collections::BTreeMap;

use cairn_core::master::Master;

use crate::cluster::Cluster;
use crate::cluster::masters::{Term, term_of};
use crate::violation::Violations;

pub(crate) const NAME: &str = "one-leader";

/// Inspects each master after each input.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let violations = violations.clone();
    let mut leaders: BTreeMap<Term, String> = BTreeMap::new();
    cluster.world.observe(move |_, name, master: &Master| {
        let raft_status = master.raft_status();
        // A single master needs no votes.
        if !raft_status.leads || raft_status.term == 0 {
            return;
        }
        let leader = leaders.entry(term_of(master)).or_insert_with(|| name.to_owned());
        if leader != name {
            violations.add(
                NAME,
                format!("{name} is the leader of term {}, but {leader} already was", raft_status.term),
            );
        }
    });
}
