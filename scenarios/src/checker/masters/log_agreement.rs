//! What a master has applied is what its durable log says: replaying the log gives the same state, before a restart and
//! after it (invariant 13).

use std::sync::{Arc, Mutex};

use cairn_core::master::Master;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::Command;

use crate::cluster::{Cluster, is_log_segment, lock};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "log-agreement";

/// Replays the log whenever a master begins to serve, and whenever one that served ends.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    // What a start has read may not be durable, and is nothing that anybody was told, until the master serves.
    let served: Arc<Mutex<PerNode<bool>>> = Arc::default();
    let (seen, found, has_served) = (cluster.clone(), violations.clone(), served.clone());
    cluster.world.observe_ends(move |name, master: &Master| {
        if std::mem::take(lock(&has_served).of(name))
            && let Err(text) = compare(&seen, name, applied(master))
        {
            found.add(NAME, format!("as a master ended: {text}"));
        }
    });
    let (seen, violations) = (cluster.clone(), violations.clone());
    cluster.world.observe(move |_, name, master: &Master| {
        let mut served = lock(&served);
        let served = served.of(name);
        if master.applied_index() == 0 {
            // A new process, after one whose end was not seen.
            *served = false;
        }
        if master.is_ready() && !std::mem::replace(served, true) {
            violations.add_err(NAME, compare(&seen, name, applied(master)));
        }
    });
}

/// Replays each master's log as it would survive now, and compares.
pub fn check(cluster: &Cluster, violations: &Violations) {
    for name in cluster.masters() {
        let agreed = match cluster.master_called(&name, applied) {
            Some(applied) => compare(cluster, &name, applied),
            None => Err("the master is down".to_owned()),
        };
        violations.add_err(NAME, agreed);
    }
}

/// How far a master is, and its state there.
fn applied(master: &Master) -> (u64, u64) {
    (master.applied_index(), master.catalog().digest())
}

/// Whether the replayed log gives that state.
fn compare(cluster: &Cluster, name: &str, (applied, digest): (u64, u64)) -> Result<(), String> {
    let (records, mut catalog) = (cluster.records(name), Catalog::default());
    let is_whole = records.last_key_value().is_none_or(|(last, _)| *last == records.len() as u64);
    if !is_whole && cluster.shape.masters > 1 {
        // It was given a checkpoint by others, and has no log before that; they are compared with each other (`one_log`).
        return Ok(());
    }
    for (index, (op, payload)) in records.range(..=applied) {
        let command = Command::decode(*op, payload).map_err(|error| format!("record {index}: {error}"))?;
        catalog.apply(&command);
    }
    // A master that has a checkpoint goes on without the segments before it, damaged or not.
    if catalog.applied() < applied && cluster.was_harmed(name, |damage| is_log_segment(&damage.path)) {
        return Ok(());
    }
    if catalog.applied() < applied {
        return Err(format!(
            "the master has applied {applied} records, its durable log has only {}",
            catalog.applied()
        ));
    }
    let replayed = catalog.digest();
    if replayed != digest {
        return Err(format!(
            "at index {applied} the master's state is {digest:016x}, the replayed log's {replayed:016x}"
        ));
    }
    Ok(())
}
