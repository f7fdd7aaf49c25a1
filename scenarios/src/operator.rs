//! What the manual tells an operator to do when the cluster cannot recover automatically.

use cairn_core::id::ChunkId;
use cairn_core::master::Master;
use cairn_core::message::{MasterReply, MasterRequest};
use cairn_core::time::Span;

use crate::cluster::{Cluster, REQUEST_TIMEOUT};
use crate::workload::perform::master;

/// The interval between two looks at the status. A log is recovered if both list it.
const STATUS_INTERVAL: Span = Span::from_ms(3_000);
const POLL_INTERVAL: Span = Span::from_ms(200);

/// Recovers the logs that stay stuck. Only disk errors can cost a tail more replicas than the guarantees
/// allow, so in any other run the master must manage alone.
pub(crate) async fn recover_stuck_logs(cluster: Cluster) {
    let mut previous = Vec::new();
    while !cluster.disk_errors().is_empty() {
        let stuck = cluster.master(Master::stuck_tails).unwrap_or_default();
        for tail in stuck.iter().filter(|tail| previous.contains(*tail)) {
            cluster.world.within(REQUEST_TIMEOUT, recover_log(&cluster, tail.chunk)).await;
        }
        previous = stuck;
        cluster.world.sleep(STATUS_INTERVAL).await;
    }
}

/// Acts as `cairn admin recover-log --force`. Returns the sealed length, unless a request fails.
pub async fn recover_log(cluster: &Cluster, chunk: ChunkId) -> Option<u64> {
    let mut accept = None;
    loop {
        let request = MasterRequest::RecoverLog { path: String::new(), chunk: Some(chunk), accept };
        let Ok(MasterReply::LogRecovery(state)) = master(&cluster.clients[0], request).await else {
            return None;
        };
        if state.sealed.is_some() {
            return state.sealed;
        }
        accept = state.longest;
        cluster.world.sleep(POLL_INTERVAL).await;
    }
}

/// Cancels the drains if they leave fewer chunkservers than a write quorum. The request that ends a `Drain`
/// fault can be lost, or overtake the one that starts it.
pub(crate) async fn restore_write_quorum(cluster: &Cluster) {
    let Some(client) = cluster.clients.first() else { return };
    // Writers without storage options need the default quorum of two.
    let needed = cluster.shape.storages.iter().map(|storage| usize::from(storage.quorum)).fold(2, usize::max);
    let draining = cluster.catalog(|catalog| {
        let present = catalog.places().filter(|(_, place)| !cluster.is_lost(&place.address.0));
        present.map(|(server, _)| server).filter(|server| catalog.is_draining(*server)).collect::<Vec<_>>()
    });
    for server in draining.filter(|all| cluster.server_count() < needed + all.len()).unwrap_or_default() {
        // If the request fails, the checkers report what the drain blocks.
        let _ = master(client, MasterRequest::Drain { server, draining: false }).await;
    }
}
