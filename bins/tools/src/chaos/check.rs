//! The checks that run after all faults are healed: the simulator's checkers through a real client, and a
//! comparison of the files on all disks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_core::id::{ChunkUuid, ClusterId};
use cairn_core::message::{ExtentPlan, GroupPlan, UserKind};
use runtime_real::client::Cluster;
use workload::checker::health;
use workload::content::Content;
use workload::operation::{Operation, Outcome};
use workload::perform::{PARTS, perform};
use workload::violation::Violations;

use super::cluster::ChaosCluster;
use super::damage::files_below;
use super::stripes;

/// Time allowed for the cluster to converge: to expire uploads, detect dead servers, repair, and scrub all
/// data.
pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Statistics of a check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CheckStats {
    pub(super) files: usize,
    pub(super) bytes: u64,
    pub(super) replicas: usize,
    /// Number of stripes whose parity was verified.
    pub(super) stripe_count: usize,
    pub(super) coded_bytes: u64,
    /// Seconds until the cluster converged.
    pub(super) convergence_seconds: f64,
}

impl CheckStats {
    /// Adds the counts of another check, and keeps the longer convergence time.
    pub(super) fn add(&mut self, other: CheckStats) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.replicas += other.replicas;
        self.stripe_count += other.stripe_count;
        self.coded_bytes += other.coded_bytes;
        self.convergence_seconds = self.convergence_seconds.max(other.convergence_seconds);
    }
}

/// The expected content of a file.
pub(super) trait ExpectedContent {
    fn length(&self) -> u64;
    fn range(&self, offset: u64, length: u64) -> Bytes;
}

impl ExpectedContent for Content {
    fn length(&self) -> u64 {
        self.length.into()
    }

    fn range(&self, offset: u64, length: u64) -> Bytes {
        self.bytes(offset, length)
    }
}

impl ExpectedContent for Bytes {
    fn length(&self) -> u64 {
        self.len() as u64
    }

    fn range(&self, offset: u64, length: u64) -> Bytes {
        self.slice(offset as usize..(offset + length) as usize)
    }
}

/// Verifies every replica of `files` on disk.
pub(super) async fn verify_replicas<W: ExpectedContent>(
    cluster: &ChaosCluster,
    start: Instant,
    files: &[(String, W)],
    violations: &Violations,
) -> CheckStats {
    // In a secure cluster, only root is guaranteed to see all shards of a stripe.
    let client = cluster.root_client();
    let volumes = cluster.volumes();
    let bytes = files.iter().map(|(_, expected)| expected.length()).sum();
    let mut checked = CheckStats { files: files.len(), bytes, ..CheckStats::default() };
    match retry_until_converged(start, || verify_files(&client, &volumes, files)).await {
        Ok(stats) => checked.add(stats),
        Err(text) => violations.add("replication", text),
    }
    checked.convergence_seconds = start.elapsed().as_secs_f64();
    checked
}

/// Retries `check` until it succeeds or `CONVERGENCE_TIMEOUT` has elapsed since `start`.
pub(super) async fn retry_until_converged<T, F: Future<Output = Result<T, String>>>(
    start: Instant,
    check: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match check().await {
            Err(text) if start.elapsed() > CONVERGENCE_TIMEOUT => {
                return Err(format!("{} s after healing: {text}", CONVERGENCE_TIMEOUT.as_secs()));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Checks what an operator sees: `status` and `fsck`.
pub(super) async fn check_health(client: &Cluster, servers: usize) -> Result<(), String> {
    health::check_healthy(&health::status(client).await?, servers)?;
    let mut scan = client.fsck();
    while let Some(findings) = scan.next_page().await.map_err(|error| error.to_string())? {
        if let Some(finding) = findings.first() {
            return Err(format!("fsck: {finding:?}"));
        }
    }
    Ok(())
}

/// Verifies every replica of `files` on disk, and the other shards of their stripes. Returns the counts.
async fn verify_files<W: ExpectedContent>(
    client: &Cluster,
    volumes: &[(String, PathBuf)],
    files: &[(String, W)],
) -> Result<CheckStats, String> {
    let cluster = health::status(client).await?.cluster;
    let mut stats = CheckStats::default();
    let mut seen_stripes = BTreeSet::new();
    for (path, expected) in files {
        let status = client.stat(path).await.map_err(|error| format!("{path}: {error}"))?;
        let target = usize::from(status.replication).min(volumes.len());
        let extents = cairn_common::query::extents(client, path, expected.length());
        for extent in extents.await.map_err(|error| format!("{path}: {error:#}"))? {
            // A shard that no longer depends on its stripe is fully replicated.
            let is_encoded = extent.group.is_some() && extent.replicas.len() == 1;
            let target =
                if is_encoded { 1 } else { chunk_target(client, &extent, target).await?.min(volumes.len()) };
            let verify = || {
                // Identify a stripe by its last parity chunk, which is unique to it.
                let is_new = |group: &&GroupPlan| {
                    seen_stripes.insert(group.members.last().map(|parity| parity.chunk.chunk))
                };
                if let Some(group) = extent.group.as_deref().filter(is_new) {
                    stripes::compare(cluster, volumes, group)?;
                }
                verify_chunk(cluster, volumes, expected, &extent, target)
            };
            let verified = tokio::task::block_in_place(verify);
            stats.replicas += verified.map_err(|text| format!("{path}, {}: {text}", extent.chunk.chunk))?;
            stats.coded_bytes += if is_encoded { extent.length } else { 0 };
        }
    }
    Ok(CheckStats { stripe_count: seen_stripes.len(), ..stats })
}

/// Returns the number of replicas that the chunk of an extent needs, given that its file needs `target`. A shared
/// chunk has as many as its most demanding file, and is not lowered while anything but a file refers to it.
async fn chunk_target(client: &Cluster, extent: &ExtentPlan, mut target: usize) -> Result<usize, String> {
    if extent.replicas.len() <= target {
        return Ok(target);
    }
    let chunk = client.users(extent.chunk.chunk).await.map_err(|error| error.to_string())?;
    for user in &chunk.users {
        let needs = match user.kind {
            UserKind::File => client.stat(&user.path).await.map_err(|error| error.to_string())?.replication,
            _ => chunk.replicas,
        };
        target = target.max(needs.into());
    }
    Ok(target)
}

/// Verifies all replicas of a chunk, which must be on exactly the servers that the master lists.
fn verify_chunk(
    cluster: ClusterId,
    volumes: &[(String, PathBuf)],
    expected: &impl ExpectedContent,
    extent: &ExtentPlan,
    target: usize,
) -> Result<usize, String> {
    let id = extent.chunk.chunk;
    let name = format!("chunks/{:02x}/chunk-{}", id.0 & 0xff, ChunkUuid::new(cluster, id));
    let expected_bytes = expected.range(extent.file_offset, extent.length);
    let mut holders = Vec::new();
    for (address, volume) in volumes {
        let Ok(bytes) = std::fs::read(volume.join(&name)) else { continue };
        let start = extent.chunk_offset as usize;
        let end = (extent.chunk_offset + extent.length) as usize;
        if bytes.len() as u64 != extent.chunk.length || bytes.get(start..end) != Some(&expected_bytes[..]) {
            return Err(format!("the replica in {} differs from the written data", volume.display()));
        }
        holders.push(address.as_str());
    }
    let mut listed: Vec<&str> = extent.replicas.iter().map(|replica| &*replica.address.0).collect();
    listed.sort_unstable();
    holders.sort_unstable();
    if holders != listed || holders.len() != target {
        return Err(format!(
            "the master lists {listed:?}, replicas are on {holders:?}, and the target is {target}"
        ));
    }
    Ok(holders.len())
}

/// Deletes the temporary files that users were assembling when their clients were killed.
pub(super) async fn delete_parts(client: &Cluster, violations: &Violations) {
    let operation = Operation::Delete { path: PARTS.to_owned(), recursive: true };
    if let Outcome::Failed(error) | Outcome::Unknown(error) = perform(client, &operation).await {
        violations.add("progress", format!("{operation:?} failed with no fault active: {error}"));
    }
}

/// Checks that no disk holds a chunk once everything is deleted and `undelete` has passed. A chunkserver
/// whose journal was corrupt may retain `.keep` files for the operator.
pub(super) async fn verify_no_leaks(
    cluster: &ChaosCluster,
    undelete: Duration,
    servers_with_corrupt_journal: &BTreeSet<usize>,
    violations: &Violations,
) {
    let client = cluster.root_client();
    let volumes = cluster.volumes();
    tokio::time::sleep(undelete).await;
    if let Err(text) =
        retry_until_converged(Instant::now(), || check_empty(&client, &volumes, servers_with_corrupt_journal))
            .await
    {
        violations.add("leaks", text);
    }
}

async fn check_empty(
    client: &Cluster,
    volumes: &[(String, PathBuf)],
    servers_with_corrupt_journal: &BTreeSet<usize>,
) -> Result<(), String> {
    let status = health::status(client).await?;
    let remaining = [("files", status.files), ("trash entries", status.trash), ("chunks", status.chunks)];
    if let Some((kind, count)) = remaining.iter().find(|(_, count)| *count > 0) {
        return Err(format!("the catalog still has {count} {kind}"));
    }
    for (server, (_, volume)) in volumes.iter().enumerate() {
        for directory in ["chunks", "staging", "quarantine"] {
            let mut files = files_below(&volume.join(directory));
            files.retain(|file| {
                !(servers_with_corrupt_journal.contains(&server) && file.extension() == Some("keep".as_ref()))
            });
            if let Some(file) = files.first() {
                return Err(format!("{} was not deleted", file.display()));
            }
        }
    }
    Ok(())
}
