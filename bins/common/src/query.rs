//! Metadata queries whose results arrive in several responses.

use anyhow::Result;
use cairn_client::Cluster;
use cairn_core::message::{ExtentPlan, FilePlan, FileStatus, MasterReply, MasterRequest};

/// Asks the master where a byte range of a file is stored. The response may cover only the start of the range.
pub async fn locate(cluster: &Cluster, path: &str, offset: u64, length: u64) -> Result<FilePlan> {
    match cluster.master(MasterRequest::Locate { path: path.to_owned(), offset, length }).await? {
        MasterReply::Located(plan) => Ok(plan),
        other => Err(anyhow::anyhow!("unexpected answer {other:?}")),
    }
}

/// Returns all extents of a file, fetching as many plans as needed.
pub async fn extents(cluster: &Cluster, path: &str, length: u64) -> Result<Vec<ExtentPlan>> {
    let mut extents = Vec::new();
    let mut offset = 0;
    while offset < length {
        let plan = locate(cluster, path, offset, length - offset).await?;
        let Some(last) = plan.extents.last() else { break };
        offset = last.file_offset + last.length;
        extents.extend(plan.extents);
    }
    Ok(extents)
}

/// Calls `on_page` with every page of a directory, in name order.
pub async fn for_each_page<F>(cluster: &Cluster, path: &str, mut on_page: F) -> Result<()>
where
    F: FnMut(Vec<FileStatus>) -> Result<()>,
{
    let mut listing = cluster.list(path);
    while let Some(entries) = listing.next_page().await? {
        on_page(entries)?;
    }
    Ok(())
}
