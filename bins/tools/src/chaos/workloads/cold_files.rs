//! The erasure coding workload. It stores, reads, copies and deletes cold files, keeps a snapshot, and
//! switches some files between replication and erasure coding.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::query::extents;
use cairn_core::message::{ExtentPlan, Identity, StorageClass};
use cairn_core::rng::Rng;
use runtime_real::client::Cluster;
use workload::content::Content;
use workload::violation::Violations;

use super::tracked_files::TrackedFiles;
use crate::chaos::check::{self, CheckStats};
use crate::chaos::cluster::{ChaosCluster, client_with_deadline};
use crate::secure::ClusterAccess;

/// The checker name for violations.
const NAME: &str = "cold";
const HOME: &str = "/archive";
/// This directory is always cold; `ALTERNATING` alternates between cold and standard.
const COLD: &str = "/archive/cold";
const ALTERNATING: &str = "/archive/fickle";
const CHUNK_BYTES: u64 = 256 * 1024;
/// Shorter files would be packed into shared chunks.
const MIN_BYTES: u64 = 1 << 20;
/// Number of files that are stored before the first fault.
const FIRST_FILES: usize = 6;
const MAX_FILES: usize = 16;
/// An operation fails after this long without progress.
const OPERATION_TIMEOUT_MS: u64 = 4_000;
/// Pause between operations.
const PAUSE: Duration = Duration::from_millis(150);

/// Statistics of the cold-file workload.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::chaos) struct ColdStats {
    /// Reads that returned the correct bytes although a shard of the file was unavailable.
    pub(in crate::chaos) degraded_reads: u64,
    /// Reconstructed shards. This is a lower bound, because a leader's counter is lost when it dies.
    pub(in crate::chaos) derived: u64,
}

/// The state of the cold-file workload.
pub(in crate::chaos) struct ColdWorkload {
    access: ClusterAccess,
    rng: Rng,
    tracked: TrackedFiles,
    /// The master's last reported count of reconstructed shards.
    derived: u64,
    pub(in crate::chaos) stats: ColdStats,
}

impl ColdWorkload {
    /// Stores the first files and waits until they are encoded. Returns `None` if the cluster cannot
    /// erasure-code.
    pub(in crate::chaos) async fn new(cluster: &ChaosCluster, seed: u64) -> Result<Option<ColdWorkload>> {
        let client = cluster.client();
        if client.status().await?.cold.is_none_or(|cold| cold.code.is_none()) {
            return Ok(None);
        }
        client.create_dir_all(COLD).await?;
        client.create_dir_all(ALTERNATING).await?;
        client.set_cold_after(HOME, Duration::ZERO, 0).await?;
        let mut workload = ColdWorkload {
            access: cluster.access(),
            rng: Rng::stream(seed, "archive"),
            tracked: TrackedFiles::below(HOME),
            derived: 0,
            stats: ColdStats::default(),
        };
        for _ in 0..FIRST_FILES {
            workload.store(&client).await?;
        }
        check::retry_until_converged(Instant::now(), || workload.check_storage_classes(&client))
            .await
            .map_err(anyhow::Error::msg)?;
        Ok(Some(workload))
    }

    /// Runs until `end`, ignoring failed operations.
    pub(in crate::chaos) async fn run_with_faults(
        mut self,
        end: Instant,
        violations: Violations,
    ) -> ColdWorkload {
        // Dropping this client ends its failed uploads.
        let client = client_with_deadline(&self.access, OPERATION_TIMEOUT_MS);
        // In a secure cluster, only root is guaranteed to decode on the client.
        let root = client.with_identity(Identity { user: "root".into(), groups: Vec::new() });
        while Instant::now() < end {
            // The model does not rely on failed operations.
            let _ = match self.rng.below(40) {
                0 => self.toggle_class(&client).await,
                1 => self.keep_snapshot(&client).await,
                2..4 if self.tracked.files.len() < MAX_FILES => self.copy(&client).await,
                4..12 if self.tracked.files.len() < MAX_FILES => self.store(&client).await,
                12..17 if self.tracked.files.len() > FIRST_FILES => self.delete_one(&client).await,
                17..22 => self.read(&client, &violations).await,
                _ => self.read(&root, &violations).await,
            };
            self.count_reconstructed(&client).await;
            tokio::time::sleep(PAUSE).await;
        }
        self
    }

    /// Waits until everything that can be encoded is, and verifies every chunk and its stripe on disk.
    pub(in crate::chaos) async fn check(
        &mut self,
        cluster: &ChaosCluster,
        start: Instant,
        violations: &Violations,
    ) -> CheckStats {
        let client = cluster.client();
        if let Err(error) = self.tracked.delete_unwanted(&client).await {
            violations.add("progress", format!("cannot delete cold files with no fault active: {error}"));
        }
        if let Err(text) = check::retry_until_converged(start, || self.check_storage_classes(&client)).await {
            violations.add(NAME, text);
        }
        let checked = check::verify_replicas(cluster, start, &self.tracked.all(), violations).await;
        self.count_reconstructed(&client).await;
        checked
    }

    /// Deletes all files and snapshots.
    pub(in crate::chaos) async fn delete(&mut self, client: &Cluster, violations: &Violations) {
        self.tracked.delete(client, violations).await;
    }

    async fn check_storage_classes(&self, client: &Cluster) -> Result<(), String> {
        let check = async {
            for directory in [COLD, ALTERNATING] {
                let is_cold = client.class_of(directory).await?.keeping.class == StorageClass::Cold;
                let mut after = None;
                loop {
                    let page = client.class_progress(directory, after).await?;
                    anyhow::ensure!(
                        page.pending == 0 && (is_cold || page.coded_bytes == 0),
                        "{directory}: {page:?}"
                    );
                    after = page.next;
                    if after.is_none() {
                        break;
                    }
                }
            }
            let mut unencoded = BTreeSet::new();
            for (path, content) in self.tracked.files.iter().filter(|(path, _)| path.starts_with(COLD)) {
                let file_extents = extents(client, path, content.length.into()).await?;
                let is_unencoded =
                    |extent: &&ExtentPlan| extent.length == CHUNK_BYTES && extent.replicas.len() > 1;
                unencoded.extend(file_extents.iter().filter(is_unencoded).map(|extent| extent.chunk.chunk));
            }
            let code = client.status().await?.cold.and_then(|cold| cold.code);
            anyhow::ensure!(
                code.is_some_and(|code| unencoded.len() < code.data.into()),
                "{unencoded:?} are not encoded; the cluster's code is {code:?}"
            );
            Ok(())
        };
        check.await.map_err(|error: anyhow::Error| format!("{error:#}"))
    }

    async fn count_reconstructed(&mut self, client: &Cluster) {
        let Some(cold) = client.status().await.ok().and_then(|status| status.cold) else { return };
        // A new leader counts from 0.
        self.stats.derived += cold.derived.checked_sub(self.derived).unwrap_or(cold.derived);
        self.derived = cold.derived;
    }

    async fn store(&mut self, client: &Cluster) -> Result<()> {
        let number = self.tracked.next_number();
        let length = self.rng.between(MIN_BYTES, 2 * MIN_BYTES);
        let path = format!("{}/{number}", if number.is_multiple_of(3) { ALTERNATING } else { COLD });
        let content = Content { number, length: length as u32 };
        let result = async {
            let mut writer = client.create(&path).chunk_bytes(CHUNK_BYTES).await?;
            writer.write_bytes(content.bytes(0, length)).await?;
            writer.close().await.map(drop)
        };
        let result = result.await;
        Ok(self.tracked.record_creation((path, content), result)?)
    }

    /// Copies a file within its directory, so that always-cold files share no chunk with the others.
    async fn copy(&mut self, client: &Cluster) -> Result<()> {
        let Some((from, content)) = self.rng.pick(&self.tracked.files).cloned() else { return Ok(()) };
        let path = format!(
            "{}/{}",
            if from.starts_with(COLD) { COLD } else { ALTERNATING },
            self.tracked.next_number()
        );
        let result = client.concat([from], &path, false, 0o644).await;
        Ok(self.tracked.record_creation((path, content), result.map(drop))?)
    }

    async fn read(&mut self, client: &Cluster, violations: &Violations) -> Result<()> {
        let Some((path, content)) = self.rng.pick(&self.tracked.files) else { return Ok(()) };
        let is_unavailable = |extent: &ExtentPlan| {
            let shard = extent.group.as_ref().and_then(|group| group.members.get(usize::from(group.place)));
            shard.is_some_and(|shard| shard.replicas.is_empty())
        };
        let is_degraded = extents(client, path, content.length.into()).await?.iter().any(is_unavailable);
        if client.read(path).await? == content.bytes(0, u64::MAX) {
            self.stats.degraded_reads += u64::from(is_degraded);
        } else {
            violations.add(NAME, format!("reading {path} returned different bytes than were written"));
        }
        Ok(())
    }

    async fn toggle_class(&mut self, client: &Cluster) -> Result<()> {
        let is_cold = client.class_of(ALTERNATING).await?.keeping.class == StorageClass::Cold;
        Ok(client.set_class(ALTERNATING, is_cold.then_some(StorageClass::Standard), 0).await?)
    }

    /// Replaces the previous snapshot with a new one.
    async fn keep_snapshot(&mut self, client: &Cluster) -> Result<()> {
        self.tracked.discard_snapshots();
        // If this fails, the snapshot may still exist, and is deleted too.
        let _ = self.tracked.snapshot(client).await;
        Ok(self.tracked.delete_unwanted(client).await?)
    }

    async fn delete_one(&mut self, client: &Cluster) -> Result<()> {
        let (path, _) =
            self.tracked.files.swap_remove(self.rng.below(self.tracked.files.len() as u64) as usize);
        self.tracked.unwanted.push(path);
        Ok(self.tracked.delete_unwanted(client).await?)
    }
}
