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
use crate::chaos::check::{self, Checked};
use crate::chaos::cluster::{Processes, client_with_deadline};
use crate::secure::Entry;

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
pub(in crate::chaos) struct Cold {
    /// Reads that returned the correct bytes although a shard of the file was unavailable.
    pub(in crate::chaos) read_around: u64,
    /// Reconstructed shards. This is a lower bound, because a leader's counter is lost when it dies.
    pub(in crate::chaos) derived: u64,
}

/// The state of the cold-file workload.
pub(in crate::chaos) struct ColdWorkload {
    entry: Entry,
    rng: Rng,
    own: TrackedFiles,
    /// The master's last reported count of reconstructed shards.
    derived: u64,
    pub(in crate::chaos) figures: Cold,
}

impl ColdWorkload {
    /// Stores the first files and waits until they are encoded. Returns `None` if the cluster cannot
    /// erasure-code.
    pub(in crate::chaos) async fn new(cluster: &Processes, seed: u64) -> Result<Option<ColdWorkload>> {
        let client = cluster.client();
        if client.status().await?.cold.is_none_or(|cold| cold.code.is_none()) {
            return Ok(None);
        }
        client.create_dir_all(COLD).await?;
        client.create_dir_all(ALTERNATING).await?;
        client.set_cold_after(HOME, Duration::ZERO, 0).await?;
        let mut archive = ColdWorkload {
            entry: cluster.entry(),
            rng: Rng::stream(seed, "archive"),
            own: TrackedFiles::below(HOME),
            derived: 0,
            figures: Cold::default(),
        };
        for _ in 0..FIRST_FILES {
            archive.store(&client).await?;
        }
        check::until(Instant::now(), || archive.check_storage_classes(&client))
            .await
            .map_err(anyhow::Error::msg)?;
        Ok(Some(archive))
    }

    /// Runs until `end`, ignoring failed operations.
    pub(in crate::chaos) async fn run_with_faults(
        mut self,
        end: Instant,
        violations: Violations,
    ) -> ColdWorkload {
        // Dropping this client ends its failed uploads.
        let client = client_with_deadline(&self.entry, OPERATION_TIMEOUT_MS);
        // In a secure cluster, only root is guaranteed to decode on the client.
        let root = client.with_identity(Identity { user: "root".into(), groups: Vec::new() });
        while Instant::now() < end {
            // The model does not rely on failed operations.
            let _ = match self.rng.below(40) {
                0 => self.toggle_class(&client).await,
                1 => self.keep_snapshot(&client).await,
                2..4 if self.own.files.len() < MAX_FILES => self.copy(&client).await,
                4..12 if self.own.files.len() < MAX_FILES => self.store(&client).await,
                12..17 if self.own.files.len() > FIRST_FILES => self.delete_one(&client).await,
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
        cluster: &Processes,
        start: Instant,
        violations: &Violations,
    ) -> Checked {
        let client = cluster.client();
        if let Err(error) = self.own.delete_unwanted(&client).await {
            violations.add("progress", format!("cannot delete cold files with no fault active: {error}"));
        }
        if let Err(text) = check::until(start, || self.check_storage_classes(&client)).await {
            violations.add(NAME, text);
        }
        let checked = check::on_disks(cluster, start, &self.own.all(), violations).await;
        self.count_reconstructed(&client).await;
        checked
    }

    /// Deletes all files and snapshots.
    pub(in crate::chaos) async fn delete(&mut self, client: &Cluster, violations: &Violations) {
        self.own.delete(client, violations).await;
    }

    async fn check_storage_classes(&self, client: &Cluster) -> Result<(), String> {
        let look = async {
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
            let mut left = BTreeSet::new();
            for (path, content) in self.own.files.iter().filter(|(path, _)| path.starts_with(COLD)) {
                let all = extents(client, path, content.length.into()).await?;
                let is_left =
                    |extent: &&ExtentPlan| extent.length == CHUNK_BYTES && extent.replicas.len() > 1;
                left.extend(all.iter().filter(is_left).map(|extent| extent.chunk.chunk));
            }
            let code = client.status().await?.cold.and_then(|cold| cold.code);
            anyhow::ensure!(
                code.is_some_and(|code| left.len() < code.data.into()),
                "{left:?} are not encoded; the cluster's code is {code:?}"
            );
            Ok(())
        };
        look.await.map_err(|error: anyhow::Error| format!("{error:#}"))
    }

    async fn count_reconstructed(&mut self, client: &Cluster) {
        let Some(cold) = client.status().await.ok().and_then(|status| status.cold) else { return };
        // A new leader counts from 0.
        self.figures.derived += cold.derived.checked_sub(self.derived).unwrap_or(cold.derived);
        self.derived = cold.derived;
    }

    async fn store(&mut self, client: &Cluster) -> Result<()> {
        let (number, length) = (self.own.name(), self.rng.between(MIN_BYTES, 2 * MIN_BYTES));
        let path = format!("{}/{number}", if number % 3 == 0 { ALTERNATING } else { COLD });
        let content = Content { number, length: length as u32 };
        let done = async {
            let mut writer = client.create(&path).chunk_bytes(CHUNK_BYTES).await?;
            writer.write_bytes(content.bytes(0, length)).await?;
            writer.close().await.map(drop)
        };
        let done = done.await;
        Ok(self.own.learn((path, content), done)?)
    }

    /// Copies a file within its directory, so that always-cold files share no chunk with the others.
    async fn copy(&mut self, client: &Cluster) -> Result<()> {
        let Some((from, content)) = self.rng.pick(&self.own.files).cloned() else { return Ok(()) };
        let path = format!("{}/{}", if from.starts_with(COLD) { COLD } else { ALTERNATING }, self.own.name());
        let done = client.concat([from], &path, false, 0o644).await;
        Ok(self.own.learn((path, content), done.map(drop))?)
    }

    async fn read(&mut self, client: &Cluster, violations: &Violations) -> Result<()> {
        let Some((path, content)) = self.rng.pick(&self.own.files) else { return Ok(()) };
        let is_away = |extent: &ExtentPlan| {
            let own = extent.group.as_ref().and_then(|group| group.members.get(usize::from(group.place)));
            own.is_some_and(|own| own.replicas.is_empty())
        };
        let lacks = extents(client, path, content.length.into()).await?.iter().any(is_away);
        if client.read(path).await? == content.bytes(0, u64::MAX) {
            self.figures.read_around += u64::from(lacks);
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
        self.own.discard_snapshots();
        // If this fails, the snapshot may still exist, and is deleted too.
        let _ = self.own.snapshot(client).await;
        Ok(self.own.delete_unwanted(client).await?)
    }

    async fn delete_one(&mut self, client: &Cluster) -> Result<()> {
        let (path, _) = self.own.files.swap_remove(self.rng.below(self.own.files.len() as u64) as usize);
        self.own.unwanted.push(path);
        Ok(self.own.delete_unwanted(client).await?)
    }
}
