//! A pack without data, which ties something at the master to the life of this process.

use std::time::Duration;

use cairn_core_types::id::{FileId, UploadId};
use cairn_core_types::message::{MasterReply, MasterRequest, StorageOptions};

use super::{Cluster, Result};

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A pack that is kept alive while this value exists.
#[derive(Debug)]
pub(crate) struct KeptPack {
    pub(crate) id: FileId,
    keepalive: tokio::task::JoinHandle<()>,
}

impl KeptPack {
    pub(crate) async fn begin(cluster: &Cluster) -> Result<KeptPack> {
        let id = match cluster.master(MasterRequest::BeginPack { options: StorageOptions::default() }).await?
        {
            MasterReply::Pack(pack) => pack.file,
            other => unreachable!("unexpected response to BeginPack: {other:?}"),
        };
        let cluster = cluster.clone();
        let keepalive = tokio::spawn(async move {
            loop {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
                // Any request that names the pack keeps it alive, so the result is irrelevant.
                let _ = cluster.master(MasterRequest::KeepUpload { upload: UploadId(id.0) }).await;
            }
        });
        Ok(KeptPack { id, keepalive })
    }

    pub(crate) async fn end(self, cluster: &Cluster) -> Result<()> {
        cluster.execute(MasterRequest::EndPack { pack: self.id }).await
    }
}

impl Drop for KeptPack {
    fn drop(&mut self) {
        self.keepalive.abort();
    }
}
