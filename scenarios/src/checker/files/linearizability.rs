//! Checks that the users' combined history of shared names is linearizable (invariant 18).

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::linearizability::history::Recorder;
use crate::workload::linearizability::objects::{HistoryVerdict, check_history};
use crate::workload::linearizability::search::MAX_SEARCH_STEPS;
use crate::workload::perform::perform;
use crate::workload::shared::{ROOT, final_reads};

const NAME: &str = "linearizability";

/// The name of the user that makes the final reads.
const FINAL_READER: &str = "judge";

/// Reads every shared name as a final user, which extends the history.
pub async fn read_all(cluster: &Cluster, names: &[String], recorder: &Recorder) {
    // Without a history, no user accessed shared names, so the directory does not exist.
    let Some(client) = cluster.clients.first().filter(|_| !recorder.history().is_empty()) else { return };
    for operation in final_reads(names) {
        let call = recorder.record_invocation(FINAL_READER, &operation, cluster.world.now());
        let outcome = perform(client, &operation).await;
        recorder.record_response(call, &outcome);
    }
}

/// Reads every shared name, and checks the whole history.
pub async fn check(
    cluster: &Cluster,
    names: &[String],
    recorder: &Recorder,
    violations: &Violations,
) -> HistoryVerdict {
    read_all(cluster, names, recorder).await;
    let verdict = check_history(&recorder.history(), ROOT, MAX_SEARCH_STEPS);
    for text in &verdict.contradictions {
        violations.add(NAME, text);
    }
    verdict
}
