//! Checks liveness without healing: while one chunkserver and a minority of the masters stay down, every kind of
//! operation succeeds on the others (invariant 85).

use std::collections::BTreeSet;

use cairn_core::id::ChunkId;
use cairn_core::time::Span;

use crate::checker::stored::root;
use crate::cluster::{Cluster, chunk_of_any};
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
    if cluster.exempts("write quorum of 1", cluster.shape.max_victims() == 0) {
        reads.clear();
    }
    let endangered = chunks_on_failed_volumes(cluster, stopped);
    reads.retain(|read| !cluster.exempts("I/O error", may_need(cluster, read, &endangered)));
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

/// Returns the chunks with a file on a surviving volume that has failed a write, which is a second failure for them.
fn chunks_on_failed_volumes(cluster: &Cluster, stopped: &[String]) -> BTreeSet<ChunkId> {
    let mut chunks = BTreeSet::new();
    for server in cluster.server_names().iter().filter(|server| !stopped.contains(server)) {
        for volume in 0..cluster.volumes(server) {
            if cluster.world.has_io_error(server, |error| error.volume == volume && !error.is_read()) {
                let files = cluster.world.files(server, volume);
                chunks.extend(files.iter().filter_map(|(path, _)| chunk_of_any(path)));
            }
        }
    }
    chunks
}

/// Returns whether a read may need one of `chunks`. A file's plan names neither parity nor the open chunk of a log.
fn may_need(cluster: &Cluster, read: &Operation, chunks: &BTreeSet<ChunkId>) -> bool {
    let Operation::Get { path } = read else { return !chunks.is_empty() };
    match cluster
        .catalog(|catalog| (catalog.has_cold(), catalog.plan(&root(), path, 0, u64::MAX, usize::MAX)))
    {
        Some((false, Ok(plan))) => {
            plan.extents.iter().chain(&plan.tail).any(|extent| chunks.contains(&extent.chunk.chunk))
        }
        _ => !chunks.is_empty(),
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
