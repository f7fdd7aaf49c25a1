//! What the manual tells an operator to do when the cluster cannot recover automatically, or needs space.

use cairn_core::client::compaction::clean;
use cairn_core::id::ChunkId;
use cairn_core::master::{Background, Master};
use cairn_core::message::{MasterReply, MasterRequest};
use cairn_core::time::{Span, Time};

use crate::cluster::{Cluster, Exemption, REQUEST_TIMEOUT, root};
use crate::workload::perform::{master, trash};

/// The interval between two looks at the status. A log is recovered if both list it.
const STATUS_INTERVAL: Span = Span::from_ms(3_000);
const POLL_INTERVAL: Span = Span::from_ms(200);

/// Recovers the logs that stay stuck. Only disk errors can cost a tail more replicas than the guarantees
/// allow, so the master must manage alone with any other tail. The `stopped` nodes count as lost, but will
/// return.
pub(crate) async fn recover_stuck_logs(cluster: Cluster, stopped: Vec<String>) {
    let mut previous = Vec::new();
    let connected =
        |master: &Master| Background(master).servers().iter().filter(|server| server.is_connected).count();
    while !cluster.disk_errors().is_empty() {
        let stuck = cluster.master(Master::stuck_tails).unwrap_or_default();
        // Recovery discards the records on absent chunkservers, so the operator waits for those that can
        // return.
        let is_waiting = cluster.master(connected).unwrap_or(0) < cluster.server_count()
            || stopped.iter().any(|node| cluster.is_lost(node));
        for tail in stuck.iter().filter(|tail| !is_waiting && previous.contains(*tail)) {
            let had_errors = !cluster.servers_given(tail.chunk).is_disjoint(&cluster.disk_errors());
            if cluster.exempts(Exemption::StuckLog, had_errors) {
                cluster.world.within(REQUEST_TIMEOUT, recover_log(&cluster, tail.chunk)).await;
            }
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
        let present = catalog.places().filter(|(_, location)| !cluster.is_lost(&location.address.0));
        present.map(|(server, _)| server).filter(|server| catalog.is_draining(*server)).collect::<Vec<_>>()
    });
    for server in draining
        .filter(|draining_servers| cluster.server_count() < needed + draining_servers.len())
        .unwrap_or_default()
    {
        cluster.count_exemption(Exemption::TooFewServers);
        // If the request fails, the checkers report what the drain blocks.
        let _ = master(client, MasterRequest::Drain { server, draining: false }).await;
    }
}

/// Frees garbage as soon as it arises, so that reclaiming races with the users instead of following them. Any
/// request may fail.
pub(crate) async fn reclaim_space(cluster: Cluster, until: Time) {
    let world = &cluster.world;
    let client = &cluster.start_host("reclaimer", root());
    let mut rng = world.rng(client.name());
    while world.now() < until {
        // A pack refers to all of its chunks until it ends.
        let packs = cluster
            .catalog(|catalog| catalog.packs().filter(|pack| !catalog.is_session(*pack)).collect::<Vec<_>>());
        if let Some(&pack) = packs.as_deref().and_then(|packs| rng.pick(packs))
            && rng.chance(1, 2)
        {
            let _ = master(client, MasterRequest::EndPack { pack }).await;
        }
        let entries: Vec<_> = trash(client).await.unwrap_or_default().iter().map(|entry| entry.id).collect();
        if !entries.is_empty() && rng.chance(2, 3) {
            let _ = master(client, MasterRequest::PurgeTrash { entries }).await;
        }
        if rng.chance(1, 2) {
            let _ = clean(client, 1, u64::MAX, false).await;
        }
        world.sleep(Span::from_ms(rng.below(150))).await;
    }
    world.kill_and_restart(client.name());
}
