//! The facts about a cluster that ordinary commands need. The full status costs the leader far more.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{ClusterId, FileId};
use runtime_real::client::Cluster;
use runtime_real::status::usable;

/// The id of the root directory.
const ROOT: FileId = FileId(1);

pub(crate) struct ClusterSummary {
    pub(crate) id: ClusterId,
    pub(crate) usable_servers: usize,
}

impl ClusterSummary {
    pub(crate) async fn of(cluster: &Cluster) -> Result<ClusterSummary, ClientError> {
        match cluster.stat_file_system(ROOT).await {
            Ok(status) if status.cluster != ClusterId(0) => {
                Ok(ClusterSummary { id: status.cluster, usable_servers: status.usable_servers as usize })
            }
            // Masters of earlier releases omit these fields, or do not know the request.
            Ok(_) | Err(ClientError::Master(MasterError::Protocol(_))) => {
                let status = cluster.status().await?;
                Ok(ClusterSummary { id: status.cluster, usable_servers: usable(&status) })
            }
            Err(error) => Err(error),
        }
    }
}
