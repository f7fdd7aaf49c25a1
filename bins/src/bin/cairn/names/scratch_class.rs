//! Makes data durable when it leaves the storage class `scratch`.

use anyhow::{Context, Result};
use cairn_common::output::Output;
use cairn_common::text::escaped;
use cairn_core::error::{ClientError, MasterError};
use runtime_real::client::{ClassProgress, Cluster, StorageClass};

use super::class::poll_progress;
use super::class_wait_fallback;
use crate::paths::join;

/// The paths with the class `scratch`, whose data is only in memory. Data that is moved or copied out of them
/// must reach disk before the command reports success.
pub(crate) struct ScratchPaths<'a> {
    cluster: &'a Cluster,
    out: Output,
    /// Each has a trailing slash.
    paths: Vec<String>,
}

impl ScratchPaths<'_> {
    /// Fetches the scratch paths. Call this before moving anything.
    pub(crate) async fn fetch(cluster: &Cluster, out: Output) -> Result<ScratchPaths<'_>> {
        let classes = match cluster.classes().await {
            // The master predates storage classes.
            Err(ClientError::Master(MasterError::Protocol(_))) => Vec::new(),
            classes => classes?,
        };
        let scratch = classes.iter().filter(|class| class.keeping.class == StorageClass::Scratch);
        Ok(ScratchPaths { cluster, out, paths: scratch.map(|class| join(&class.from, "")).collect() })
    }

    /// Waits until data that came from `from` to `to` would survive a power loss. Fails if the copy to disk
    /// stops making progress.
    pub(crate) async fn make_durable(&self, from: &str, to: &str) -> Result<()> {
        let is_from_snapshot = from.split('/').any(|name| name == ".snapshot");
        if is_from_snapshot {
            return self.make_restored_durable(from, to).await;
        }
        if self.overlaps(from) { self.wait_until_on_disk(to).await } else { Ok(()) }
    }

    /// As [`ScratchPaths::make_durable`] for data from a snapshot or the trash, which keeps the class that it
    /// once had.
    pub(crate) async fn make_restored_durable(&self, from: &str, to: &str) -> Result<()> {
        if self.overlaps(from) || self.is_in_memory(to).await? {
            self.wait_until_on_disk(to).await
        } else {
            Ok(())
        }
    }

    /// Whether any data below `path` must still leave memory.
    async fn is_in_memory(&self, path: &str) -> Result<bool> {
        let mut chunks = 0;
        let count_page = async |page: &ClassProgress| {
            chunks += page.in_memory;
            Ok(true)
        };
        if let Err(error) = poll_progress(self.cluster, path, count_page).await
            // An earlier master does not know the request, and the path may be a dangling symbolic link.
            && !matches!(
                error.downcast_ref(),
                Some(ClientError::Master(MasterError::Protocol(_) | MasterError::NotFound(_)))
            )
        {
            let text = format!("{path}: cannot confirm that all its data is on disk: {error}");
            self.out.notice(&escaped(&text))?;
        }
        Ok(chunks > 0)
    }

    fn overlaps(&self, from: &str) -> bool {
        let from = join(from, "");
        self.paths.iter().any(|path| path.starts_with(&from) || from.starts_with(path))
    }

    async fn wait_until_on_disk(&self, to: &str) -> Result<()> {
        match self.cluster.wait_until_on_disk(to).await {
            Err(ClientError::Master(MasterError::Protocol(_))) => {
                class_wait_fallback::warn_unconfirmed(self.out, to)
            }
            waited => waited.with_context(|| format!("{to}: exists, but is not yet safe from power loss")),
        }
    }
}
