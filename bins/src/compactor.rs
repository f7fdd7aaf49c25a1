//! Runs the background compactor in the master's process, as an ordinary client with root's identity.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_core::client::compaction::Compactor;
use cairn_core::id::Address;
use cairn_node::membership::Membership;
use runtime_real::client::Cluster;

/// Runs for the life of the daemon. The leader recognizes its own compactor by `master`, the advertised
/// address. The compactor connects to the `bound` one, because a host cannot always reach its own public
/// address.
pub(crate) async fn run(bound: SocketAddr, master: Address, membership: Membership) {
    let cluster = Cluster::builder()
        .masters([bound.to_string()])
        .identity(cairn_common::root())
        .known_as(membership)
        .connect();
    let mut compactor = Compactor::default();
    let mut pause = Compactor::RETRY_INTERVAL;
    let mut was_working = false;
    loop {
        tokio::time::sleep(Duration::from_millis(pause.as_ms())).await;
        let result = compactor.step(&cluster, master.clone()).await;
        // Steps keep failing while there is no leader, or while it runs an earlier release.
        if was_working && let Err(error) = &result {
            tracing::warn!("cannot compact chunks now: {error}");
        }
        was_working = result.is_ok();
        pause = result.unwrap_or(Compactor::RETRY_INTERVAL);
    }
}
