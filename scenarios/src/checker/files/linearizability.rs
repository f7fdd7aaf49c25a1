//! Checks that the users' combined history of shared names is linearizable (invariant 18).

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::linearizability::history::Recorder;
use crate::workload::linearizability::objects::{HistoryVerdict, judge};
use crate::workload::linearizability::search::MAX_SEARCH_STEPS;
use crate::workload::perform::perform;
use crate::workload::shared::{ROOT, looks};

const NAME: &str = "linearizability";

/// The name of the user that makes the final reads.
const JUDGE: &str = "judge";

/// Reads every shared name as a final user, and checks the whole history.
pub async fn check(
    cluster: &Cluster,
    names: &[String],
    recorder: &Recorder,
    violations: &Violations,
) -> HistoryVerdict {
    let Some(client) = cluster.clients.first() else { return HistoryVerdict::default() };
    if recorder.history().is_empty() {
        // No user accessed shared names, so the directory does not exist.
        return HistoryVerdict::default();
    }
    for operation in looks(names) {
        let asked = recorder.ask(JUDGE, &operation, cluster.world.now());
        let outcome = perform(client, &operation).await;
        recorder.answer(asked, &outcome);
    }
    let judgement = judge(&recorder.history(), ROOT, MAX_SEARCH_STEPS);
    for text in &judgement.contradictions {
        violations.add(NAME, text);
    }
    judgement
}
