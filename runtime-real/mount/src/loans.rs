//! What a mount asks of the [machine](cairn_core::mount::Lent) in its client that has directories on loan. Without loans each of these is done at once.

use std::time::Duration;

use cairn_client::{Cluster, FileId, Result};
use cairn_core::client::{Caller, ClientRequest, ClientResponse};
use cairn_core::mount::LoanCall;

/// Loans that are not given back within this time end when somebody wants them.
const GIVING_BACK: Duration = Duration::from_secs(2);

async fn ask(cluster: &Cluster, asked: LoanCall) -> Result<ClientResponse> {
    cluster.call(ClientRequest::Loans(asked)).await
}

/// Directories are borrowed from now on.
pub(crate) async fn begin(cluster: &Cluster) -> Result<()> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host: String = name.chars().filter(|c| c.is_ascii_graphic()).collect();
    let host = if host.is_empty() { "a machine without a name".to_owned() } else { host };
    ask(cluster, LoanCall::Begin { host, options: cluster.storage() }).await.map(drop)
}

/// Waits until the log has all that was done to a file or directory; with `None`, to any.
pub(crate) async fn settle(cluster: &Cluster, file: Option<FileId>) -> Result<()> {
    ask(cluster, LoanCall::Settle(file)).await.map(drop)
}

/// Fails if something of a file was lost, and no sync has told of that.
pub(crate) async fn check(cluster: &Cluster, file: FileId) -> Result<()> {
    ask(cluster, LoanCall::Check(file)).await.map(drop)
}

/// The files and directories of which something was lost since the last call.
pub(crate) async fn losses(cluster: &Cluster) -> Vec<FileId> {
    match ask(cluster, LoanCall::Losses).await {
        Ok(ClientResponse::Lost(files)) => files,
        _ => Vec::new(),
    }
}

/// Sends what is left, and gives all back.
pub(crate) async fn end(cluster: &Cluster) -> Result<()> {
    let sent = settle(cluster, None).await;
    let _ = tokio::time::timeout(GIVING_BACK, ask(cluster, LoanCall::End)).await;
    sent
}
