//! Metadata queries whose results arrive in several responses.

use anyhow::Result;
use cairn_client::{ClientError, Cluster, MasterError};
use cairn_core::message::{ExtentPlan, FilePlan, FileStatus, MasterReply, MasterRequest};

/// Asks the master where a byte range of a file is stored. The response may cover only the start of the
/// range.
pub async fn locate(cluster: &Cluster, path: &str, offset: u64, length: u64) -> Result<FilePlan> {
    match cluster.master(MasterRequest::Locate { path: path.to_owned(), offset, length }).await? {
        MasterReply::Located(plan) => Ok(plan),
        other => Err(anyhow::anyhow!("unexpected answer {other:?}")),
    }
}

/// Returns the read plan of a whole file, fetching as many plans as needed.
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

/// Calls `on_page` with every page of the extents of a regular file, as they are stored: a hole is one
/// extent.
pub async fn for_each_extent_page<F>(
    cluster: &Cluster,
    path: &str,
    status: &FileStatus,
    mut on_page: F,
) -> Result<()>
where
    F: FnMut(&[ExtentPlan]) -> Result<()>,
{
    let mut offset = 0;
    while offset < status.length {
        let plan = match cluster.master(MasterRequest::ListExtents { file: status.node, offset }).await {
            Ok(MasterReply::Located(plan)) => plan,
            Ok(other) => anyhow::bail!("unexpected answer {other:?}"),
            // Masters of earlier releases do not know the request.
            Err(ClientError::Master(MasterError::Protocol(_))) => {
                locate(cluster, path, offset, status.length - offset).await?
            }
            Err(error) => return Err(error.into()),
        };
        let Some(last) = plan.extents.last() else { break };
        offset = last.file_offset + last.length;
        on_page(&plan.extents)?;
    }
    Ok(())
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
