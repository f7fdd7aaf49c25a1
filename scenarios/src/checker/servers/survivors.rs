//! Checks liveness without healing: while one chunkserver and a minority of the masters stay down, every kind
//! of operation succeeds on the others (invariant 85).

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::error::MasterError;
use cairn_core::id::ChunkId;
use cairn_core::master::catalog::{Catalog, Chunk};
use cairn_core::time::Span;
use runtime_sim::DamageKind;

use crate::checker::stored::root;
use crate::cluster::{Cluster, Exemption, chunk_of_any};
use crate::plan::{Plan, Target, victim};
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
    // A failed sync loses nothing that was acknowledged, so it comes second.
    masters.sort_by_key(|name| {
        let all = world.damage_injected();
        let kinds =
            Vec::from_iter(all.iter().filter(|damage| damage.node == *name).map(|damage| damage.kind));
        (kinds.iter().all(|kind| *kind == DamageKind::SyncFailed), kinds.is_empty())
    });
    masters.truncate((shape.masters - 1) / 2);
    let mut stopped: Vec<String> = masters.into_iter().chain([cluster.resolve(&server)]).collect();
    stopped.retain(|node| !cluster.is_lost(node));
    cluster.record_injection();
    for node in &stopped {
        // Without power, a machine does not even reset its connections.
        crate::cluster::control::bring_down(
            cluster,
            node,
            !cluster.exempts(Exemption::PowerCut, shape.is_relaxed()) && rng.chance(1, 2),
        );
        cluster.record_lost_server(node);
    }
    stopped
}

/// Stores new data in every way, and performs `reads` of acknowledged data. Then restarts the absent nodes.
pub(crate) async fn check(
    cluster: &Cluster,
    stopped: &[String],
    reads: Vec<Operation>,
    violations: &Violations,
) {
    let endangered = chunks_on_failed_volumes(cluster, stopped);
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
    let reads = reads.iter().filter(|read| !is_exempt(cluster, read, stopped, &endangered));
    for operation in operations.iter().chain(reads) {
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

/// Returns the chunks with a file on a surviving volume that has failed a write, which is a second failure
/// for them.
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

/// Returns whether a file needs a chunk that is not guaranteed to be available without the `stopped` nodes.
fn is_exempt(
    cluster: &Cluster,
    read: &Operation,
    stopped: &[String],
    endangered: &BTreeSet<ChunkId>,
) -> bool {
    let (Operation::Get { path } | Operation::ReadLog { path }) = read else { return false };
    let chunks = match cluster.catalog(|catalog| chunks_of(catalog, path)) {
        Some(Ok(chunks)) => chunks,
        // The read fails in the same way, and reports that.
        Some(Err(_)) => return false,
        None => return cluster.exempts(Exemption::LeaderChange, true),
    };
    let is_unreplicated = |(id, chunk): (&ChunkId, &Chunk)| {
        (cluster.has_quorum_of_one(*id) || chunk.goal == 1)
            && cluster.servers_given(*id).iter().any(|server| stopped.contains(server))
    };
    // A replica whose first write failed has no file.
    let failed_to_write = |server: &String| {
        !stopped.contains(server) && cluster.world.has_io_error(server, |error| !error.is_read())
    };
    let is_endangered = |(id, chunk): (&ChunkId, &Chunk)| {
        endangered.contains(id)
            || chunk.open().is_some() && cluster.servers_given(*id).iter().any(failed_to_write)
    };
    cluster.exempts(Exemption::WriteQuorumOfOne, chunks.iter().any(is_unreplicated))
        || cluster.exempts(Exemption::IoError, chunks.iter().any(is_endangered))
}

/// Returns the chunks of a file, including its open tail and the other shards of its stripes.
fn chunks_of(catalog: &Catalog, path: &str) -> Result<BTreeMap<ChunkId, Chunk>, MasterError> {
    let plan = catalog.plan(&root(), path, 0, u64::MAX, usize::MAX)?;
    let mut ids: Vec<ChunkId> = catalog.tail(plan.file).map(|(tail, ..)| tail).into_iter().collect();
    for id in plan.extents.iter().map(|extent| extent.chunk.chunk) {
        ids.push(id);
        if let Some((stripe_id, _)) = catalog.chunk(id).and_then(|chunk| chunk.group)
            && let Some(stripe) = catalog.group(stripe_id)
        {
            ids.extend(stripe.members(stripe_id));
        }
    }
    Ok(ids.into_iter().filter_map(|id| Some((id, catalog.chunk(id)?))).collect())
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
        crate::cluster::operator::restore_write_quorum(cluster).await;
        cluster.world.sleep(Span::from_ms(200)).await;
    }
}
