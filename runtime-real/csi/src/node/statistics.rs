//! `NodeGetVolumeStats`. The figures come from the master's counters and the condition from the mount table,
//! so the call neither walks the volume nor waits for its mount.

use std::path::Path;

use tonic::Status;

use super::Node;
use super::bind::{mount_at, resolved};
use crate::grpc::{RpcResult, to_status};
use crate::parameters::{quoted, required};
use crate::schema::{NodeGetVolumeStatsResponse, VolumeAtPath, VolumeCondition, VolumeUsage, signed, unit};

impl Node {
    pub(super) async fn statistics(&self, request: VolumeAtPath) -> RpcResult<NodeGetVolumeStatsResponse> {
        let id = required("volume_id", &request.volume_id)?;
        let path = resolved(Path::new(required("volume_path", &request.path)?));
        let not_found = || Status::not_found(format!("volume {} is not mounted at {path:?}", quoted(id)));
        let volume = self.mounts.volume(id).ok_or_else(not_found)?;
        let mount = mount_at(&path)?;
        if mount.is_none() && path != volume.staging_path {
            return Err(not_found());
        }
        let mut fault = match self.mounts.health(id) {
            Err(error) => Some(error.to_string()),
            Ok(staged) if mount.is_some_and(|mount| mount.device == staged.device) => None,
            Ok(_) => Some("this pod's mount is dead; restart the pod".to_owned()),
        };
        let usage = self.usage(&volume.cluster_path).await.unwrap_or_else(|status| {
            fault.get_or_insert(status.message().to_owned());
            Vec::new()
        });
        let condition = VolumeCondition {
            abnormal: fault.is_some(),
            message: fault.unwrap_or_else(|| "the volume is mounted".into()),
        };
        Ok(NodeGetVolumeStatsResponse { usage, volume_condition: Some(condition) })
    }

    async fn usage(&self, path: &str) -> RpcResult<Vec<VolumeUsage>> {
        let directory = self.directory(path).await?;
        let cluster = self.cluster().await?;
        let (limits, usage) = tokio::try_join!(cluster.stat_file_system(directory.node), cluster.usage(path))
            .map_err(to_status)?;
        let entry = |unit, total, used, available| VolumeUsage {
            unit,
            total: signed(total),
            used: signed(used),
            available: signed(available),
        };
        let total =
            limits.bytes.map_or(usage.bytes.saturating_add(limits.available_bytes), |bytes| bytes.limit);
        let available = limits.available_bytes.min(total.saturating_sub(usage.bytes));
        let inodes = limits.inodes.map(|inodes| {
            entry(unit::INODES, inodes.limit, inodes.used, inodes.limit.saturating_sub(inodes.used))
        });
        Ok([entry(unit::BYTES, total, usage.bytes, available)].into_iter().chain(inodes).collect())
    }
}
