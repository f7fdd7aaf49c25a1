//! Checks that a master's applied state matches its durable log: replaying the log yields the same state,
//! before and after a restart (invariant 13).

use std::cell::RefCell;
use std::sync::{Arc, Mutex};

use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::Command;
use cairn_core::master::{Master, checkpoint};

use crate::cluster::masters::{Records, replayable};
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, Exemption, is_log_segment, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "log-agreement";

thread_local! {
    /// The latest replay. Each run has its own thread.
    static REPLAY: RefCell<Replay> = RefCell::default();
}

/// A catalog, and the records that were applied to build it.
#[derive(Default)]
struct Replay {
    records: Records,
    catalog: Catalog,
}

impl Replay {
    /// Brings the catalog to the state that exactly these records yield. It starts over unless they continue
    /// those that it has applied.
    fn advance(&mut self, records: Records) -> Result<(), String> {
        if !self.records.iter().eq(records.iter().take(self.records.len())) {
            *self = Replay::default();
        }
        for (index, (op, payload)) in records.into_iter().skip(self.records.len()) {
            let command =
                Command::decode(op, &payload).map_err(|error| format!("record {index}: {error}"))?;
            self.catalog.apply(&command);
            self.records.insert(index, (op, payload));
        }
        Ok(())
    }
}

/// Replays the log whenever a master starts serving, and whenever one that has served exits.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    // Until a master serves, what it read at startup may not be durable, and has not been exposed to any
    // client.
    let served: Arc<Mutex<PerNode<bool>>> = Arc::default();
    let cluster_handle = cluster.clone();
    let violations_handle = violations.clone();
    let served_handle = served.clone();
    cluster.world.observe_ends(move |name, master: &Master| {
        if std::mem::take(lock(&served_handle).of(name))
            && let Err(text) = compare(&cluster_handle, name, applied(master))
        {
            violations_handle.add(NAME, format!("when a master exited: {text}"));
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.world.observe(move |_, name, master: &Master| {
        let mut served = lock(&served);
        let served = served.of(name);
        if master.applied_index() == 0 {
            // This is a new process, and the end of the previous one was not observed.
            *served = false;
        }
        if master.is_ready() && !std::mem::replace(served, true) {
            violations.add_err(NAME, compare(&cluster_handle, name, applied(master)));
        }
    });
}

/// Replays each master's durable log and compares the result with its state.
pub fn check(cluster: &Cluster, violations: &Violations) {
    for name in cluster.masters() {
        let result = match cluster.inspect_master(&name, applied) {
            Some(applied) => compare(cluster, &name, applied),
            None => Err("the master is down".to_owned()),
        };
        violations.add_err(NAME, result);
        if let Some(result) = cluster.inspect_master(&name, |master| master.catalog().check_invariants()) {
            violations.add_err(NAME, result);
        }
    }
}

struct AppliedState {
    index: u64,
    catalog_digest: u64,
}

fn applied(master: &Master) -> AppliedState {
    AppliedState { index: master.applied_index(), catalog_digest: master.catalog().digest() }
}

/// Checks that replaying the log yields this index and digest.
fn compare(cluster: &Cluster, name: &str, state: AppliedState) -> Result<(), String> {
    let AppliedState { index: applied, catalog_digest: digest } = state;
    let records = cluster.records(name);
    let is_applied_checkpoint = |(path, _): &(String, u64)| checkpoint::index(path) == Some(applied);
    let last = records.last_key_value().map_or(0, |(last, _)| *last);
    // An empty log is padded with the records that any master has removed.
    let is_empty_after_checkpoint =
        last < applied && cluster.world.files(name, 0).iter().any(is_applied_checkpoint);
    let is_complete = last == records.len() as u64 && !is_empty_after_checkpoint;
    if cluster.exempts(Exemption::ReceivedCheckpoint, !is_complete && cluster.shape.masters > 1) {
        // The master received a checkpoint from another and has no log before it. `one_log` compares the
        // masters with each other.
        return Ok(());
    }
    let records = replayable(records, applied);
    let (replayed_index, replayed_digest) = REPLAY.with_borrow_mut(|replay| {
        replay.advance(records).map(|()| (replay.catalog.applied(), replay.catalog.digest()))
    })?;
    // A master with a checkpoint does not need the segments before it, so they may be corrupt.
    if replayed_index < applied && cluster.was_damaged(name, |damage| is_log_segment(&damage.path)) {
        return Ok(());
    }
    if replayed_index < applied {
        return Err(format!(
            "the master has applied {applied} records, its durable log has only {replayed_index}"
        ));
    }
    if replayed_digest != digest {
        return Err(format!(
            "at index {applied} the master's state is {digest:016x}, the replayed log's {replayed_digest:016x}"
        ));
    }
    Ok(())
}
