//! Calls of a mount to the [delegation state machine](cairn_core_client::delegation::Delegated) in its
//! client. Outside write-back mode each one returns at once.

use std::time::Duration;

use cairn_client::{ClientError, Cluster, FileId, Result};
use cairn_core_client::delegation::{DelegationCall, QueueReport};
use cairn_core_client::{Caller, ClientRequest, ClientResponse};

/// The master revokes delegations that a stopping mount has not returned in this time, once another client
/// needs them.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn call(cluster: &Cluster, call: DelegationCall) -> Result<()> {
    cluster.call(ClientRequest::Delegations(call)).await.map(drop)
}

/// Starts to request delegations.
pub(crate) async fn begin(cluster: &Cluster) -> Result<()> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host: String = name.chars().filter(|c| c.is_ascii_graphic()).collect();
    let host = if host.is_empty() { "unnamed host".to_owned() } else { host };
    call(cluster, DelegationCall::Begin { host, options: cluster.storage() }).await
}

/// Waits until all changes of a file or directory are committed; with `None`, all changes.
pub(crate) async fn settle(cluster: &Cluster, file: Option<FileId>) -> Result<()> {
    call(cluster, DelegationCall::Settle(file)).await
}

pub(crate) async fn poll(cluster: &Cluster, copy: bool) -> QueueReport {
    match cluster.call(ClientRequest::Delegations(DelegationCall::Poll { copy })).await {
        Ok(ClientResponse::Queue(report)) => report,
        Err(ClientError::Closed) if copy => {
            cluster.take_orphaned_queue().await.unwrap_or(QueueReport::Pending)
        }
        _ => QueueReport::Pending,
    }
}

/// Flushes the queue and returns all delegations.
pub(crate) async fn end(cluster: &Cluster) -> Result<()> {
    call(cluster, DelegationCall::Stop).await?;
    let settled = settle(cluster, None).await;
    let _ = tokio::time::timeout(RETURN_TIMEOUT, call(cluster, DelegationCall::End)).await;
    settled
}
