//! Checks liveness without healing: while one chunkserver and a minority of the masters stay down, every kind of
//! operation succeeds on the others (invariant 85).

use cairn_core::time::Span;

use crate::cluster::Cluster;
use crate::nemesis::Target;
use crate::plan::{Plan, victim};
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::perform;

const NAME: &str = "survivors";

/// The time for each operation, including the detection of the failures.
const WITHIN: Span = Span::from_ms(60_000);

/// Stops as many nodes as the cluster tolerates, and keeps them down. They include all that have lost data.
pub(crate) fn stop_minority(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let world = &cluster.world;
    let shape = &plan.shape;
    let mut rng = cluster.world.rng(NAME);
    let server =
        victim(shape, &plan.injections).map_or(Target::Member(rng.below(3) as usize), Target::Server);
    let mut masters = cluster.masters();
    rng.shuffle(&mut masters);
    masters.sort_by_key(|name| world.damage_injected().iter().all(|damage| damage.node != *name));
    masters.truncate((shape.masters - 1) / 2);
    let mut stopped: Vec<String> = masters.into_iter().chain([cluster.resolve(&server)]).collect();
    stopped.retain(|node| !cluster.is_lost(node));
    for node in &stopped {
        // Without power, a machine does not even reset its connections.
        crate::nemesis::bring_down(cluster, node, !shape.is_relaxed() && rng.chance(1, 2));
        cluster.record_lost_server(node);
    }
    stopped
}

/// Stores new data in every way, and performs `reads` of acknowledged data. Then restarts the absent nodes.
pub(crate) async fn check(
    cluster: &Cluster,
    stopped: &[String],
    mut reads: Vec<Operation>,
    violations: &Violations,
) {
    let had_errors =
        |server: &String| !stopped.contains(server) && cluster.had_io_error(server, |error| !error.is_read());
    if cluster.exempts("write quorum of 1", cluster.shape.max_victims() == 0)
        || cluster.server_names().iter().any(had_errors)
    {
        reads.clear();
    }
    let storage = Storage { replication: 3, quorum: 2, ..cluster.shape.storage() };
    let path = "/survivor".to_owned();
    let log = "/survivor-log".to_owned();
    // The content number selects an upload, a concatenation or in-place writes.
    let put = |number| Operation::put(&path, Content { number, length: 9_000 }, true, 4_096, storage);
    let append = Operation::Append {
        path: log.clone(),
        first: 1,
        lengths: vec![20],
        storage,
        at_once: true,
        alone: false,
    };
    let operations =
        [put(8), put(3), put(7), append, Operation::Get { path }, Operation::ReadLog { path: log }];
    for operation in operations.iter().chain(&reads) {
        let result = until_success(cluster, operation).await;
        violations.add_err(
            NAME,
            result.map(drop).map_err(|text| format!("without {}, {text}", stopped.join(" and "))),
        );
    }
    for node in stopped {
        cluster.forget_loss(node);
        cluster.restart(node);
    }
}

/// Repeats an operation until it succeeds.
pub(super) async fn until_success(cluster: &Cluster, operation: &Operation) -> Result<Outcome, String> {
    let deadline = cluster.world.now() + WITHIN;
    loop {
        let outcome = perform(&cluster.clients[0], operation).await;
        let (has_failed, may_retry) = match &outcome {
            Outcome::Failed(_) | Outcome::Unknown(_) => (true, true),
            Outcome::Appended(offsets) => (offsets.contains(&None), true),
            other => (matches!(other, Outcome::Refused(_) | Outcome::Broken(_)), false),
        };
        if !has_failed {
            return Ok(outcome);
        }
        if !may_retry || cluster.world.now() > deadline {
            return Err(format!("{} does not succeed: {}", operation.brief(), outcome.brief()));
        }
        crate::operator::restore_write_quorum(cluster).await;
        cluster.world.sleep(Span::from_ms(200)).await;
    }
}
