//! The workload of `cairn chaos --fill-up`. It writes files, copies them and takes snapshots until the
//! cluster is full, and then deletes nine tenths of the files. It checks that the space becomes available
//! again and that the remaining data is intact.

use std::time::{Duration, Instant};

use cairn_core::error::ClientError;
use cairn_core::message::ServerStatus;
use cairn_core::rng::Rng;
use runtime_real::client::Cluster;
use workload::content::Content;
use workload::violation::Violations;

use super::tracked_files::TrackedFiles;
use crate::chaos::check::{self, CheckStats};
use crate::chaos::cluster::{ChaosCluster, client_with_deadline};
use crate::chaos::run_dir::MIN_FREE_BYTES;
use crate::secure::ClusterAccess;

/// The checker name for violations.
const NAME: &str = "room";
const HOME: &str = "/hoard";
/// Space must be available within this time after the deletions.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// The small disks fill well within this time.
const FILL_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum size of a packed file. `LARGE_BYTES` is the maximum for a file with its own chunks.
const SMALL_BYTES: u64 = 200_000;
const LARGE_BYTES: u64 = 3_000_000;
/// Number of small files that are written concurrently.
const CONCURRENT_WRITES: usize = 12;
/// How long a write waits for space.
const OPERATION_TIMEOUT_MS: u64 = 4_000;
/// Pause after an error before the next attempt.
const PAUSE: Duration = Duration::from_millis(300);

/// The state of the fill-up workload.
pub(in crate::chaos) struct FillWorkload {
    client: Cluster,
    rng: Rng,
    tracked: TrackedFiles,
}

impl FillWorkload {
    pub(in crate::chaos) async fn new(access: ClusterAccess, seed: u64) -> Result<FillWorkload, ClientError> {
        let client = client_with_deadline(&access, OPERATION_TIMEOUT_MS);
        client.create_dir_all(HOME).await?;
        if client.status().await?.cold.is_some_and(|cold| cold.code.is_some()) {
            client.set_cold_after(HOME, Duration::ZERO, 0).await?;
        }
        Ok(FillWorkload { client, rng: Rng::stream(seed, "hoard"), tracked: TrackedFiles::below(HOME) })
    }

    /// Alternately fills the cluster and deletes files until `end`, ignoring failed operations.
    pub(in crate::chaos) async fn run_with_faults(mut self, end: Instant) -> FillWorkload {
        while Instant::now() < end {
            if self.write_finds_cluster_full().await {
                // Failed deletions are retried later.
                let _ = self.delete_most_files().await;
            }
        }
        self
    }

    /// Fills the cluster once more, deletes files, and waits for space. Returns a summary line.
    pub(in crate::chaos) async fn run_without_faults(&mut self, violations: &Violations) -> String {
        // First wait for pending reclamation. Otherwise the cluster would be "full" of data that was deleted
        // during the faults.
        let mut files_when_full = 0;
        for _ in 0..2 {
            if let Err(error) = self.retry(RECLAIM_TIMEOUT, FillWorkload::delete_most_files).await {
                violations.add(NAME, format!("cannot delete files: {error}"));
            }
            let deleted_at = Instant::now();
            if let Err(error) = self.retry(RECLAIM_TIMEOUT, FillWorkload::store_both).await {
                violations.add(
                    NAME,
                    format!("still cannot write a minute after deleting 90 % of the files: {error}"),
                );
            }
            if files_when_full > 0 || violations.any() {
                let seconds = deleted_at.elapsed().as_secs_f64();
                return format!(
                    "full with {files_when_full} files; space available {seconds:.1} s after deleting 90 % of them"
                );
            }
            while !self.write_finds_cluster_full().await {
                if deleted_at.elapsed() > FILL_TIMEOUT {
                    violations.add(NAME, "the cluster did not fill up".to_owned());
                    break;
                }
            }
            files_when_full = self.tracked.files.len();
        }
        violations.add(NAME, "the cluster is full but holds no files".to_owned());
        String::new()
    }

    /// Verifies every replica of the files, including those in snapshots.
    pub(in crate::chaos) async fn check(
        &self,
        cluster: &ChaosCluster,
        start: Instant,
        violations: &Violations,
    ) -> CheckStats {
        check::verify_replicas(cluster, start, &self.tracked.all(), violations).await
    }

    /// Deletes all files and snapshots.
    pub(in crate::chaos) async fn delete(mut self, violations: &Violations) {
        self.tracked.delete(&self.client, violations).await;
    }

    /// Retries `attempt` until it succeeds or `limit` has elapsed.
    async fn retry(
        &mut self,
        limit: Duration,
        attempt: impl AsyncFn(&mut FillWorkload) -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        let start = Instant::now();
        loop {
            match attempt(self).await {
                Err(_) if start.elapsed() < limit => tokio::time::sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    /// Runs one random write, copy or snapshot. Returns true if it failed and the cluster is full, which
    /// means that fewer than three chunkservers have space.
    async fn write_finds_cluster_full(&mut self) -> bool {
        if self.store().await.is_ok() {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
        let has_room = |server: &&ServerStatus| server.free_bytes > MIN_FREE_BYTES + 2 * LARGE_BYTES;
        self.client.status().await.is_ok_and(|status| status.servers.iter().filter(has_room).count() < 3)
    }

    async fn store(&mut self) -> Result<(), ClientError> {
        match self.rng.below(10) {
            0 => self.tracked.snapshot(&self.client).await,
            1..4 => self.copy().await,
            4..6 => self.store_large().await,
            _ => self.store_small().await,
        }
    }

    async fn store_both(&mut self) -> Result<(), ClientError> {
        self.store_large().await?;
        self.store_small().await
    }

    fn new_file(&mut self, max_bytes: u64) -> (String, Content) {
        let number = self.tracked.next_number();
        let length = self.rng.between(max_bytes / 8, max_bytes) as u32;
        (format!("{HOME}/{number}"), Content { number, length })
    }

    async fn store_large(&mut self) -> Result<(), ClientError> {
        let (path, content) = self.new_file(LARGE_BYTES);
        let result = self.client.write(&path, content.bytes(0, LARGE_BYTES)).await;
        self.tracked.record_creation((path, content), result.map(drop))
    }

    async fn store_small(&mut self) -> Result<(), ClientError> {
        let mut writes = tokio::task::JoinSet::new();
        for _ in 0..CONCURRENT_WRITES {
            let client = self.client.clone();
            let (path, content) = self.new_file(SMALL_BYTES);
            writes.spawn(async move {
                let result = async {
                    let file = client.edit(&path).create(true).await?;
                    file.write_at(0, content.bytes(0, SMALL_BYTES)).await?;
                    file.close().await
                };
                let result = result.await;
                ((path, content), result)
            });
        }
        let results = writes
            .join_all()
            .await
            .into_iter()
            .map(|(file, result)| self.tracked.record_creation(file, result));
        results.collect::<Vec<_>>().into_iter().collect()
    }

    async fn copy(&mut self) -> Result<(), ClientError> {
        let Some((from, content)) = self.rng.pick(&self.tracked.files).cloned() else { return Ok(()) };
        let (path, _) = self.new_file(SMALL_BYTES);
        let result = self.client.concat([from], &path, false, 0o644).await;
        self.tracked.record_creation((path, content), result.map(drop))
    }

    /// Deletes all snapshots and nine tenths of the files. Then takes a new snapshot and deletes half of the
    /// remaining files, which become snapshot-only.
    async fn delete_most_files(&mut self) -> Result<(), ClientError> {
        self.tracked.discard_snapshots();
        self.keep_one_in(10);
        self.tracked.delete_unwanted(&self.client).await?;
        self.tracked.snapshot(&self.client).await?;
        self.keep_one_in(2);
        self.tracked.delete_unwanted(&self.client).await
    }

    fn keep_one_in(&mut self, count: u64) {
        let dropped = self.tracked.files.extract_if(.., |_| !self.rng.chance(1, count));
        self.tracked.unwanted.extend(dropped.map(|(path, _)| path));
    }
}
