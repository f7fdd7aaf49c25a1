//! Checks `--accept-backup` with an outdated copy of the log, whatever has happened since the copy was made
//! (invariant 44). Files that were complete in the copy stay intact, append logs can be continued, and chunks
//! unknown to the copy are not removed from the disks.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::ChunkId;
use cairn_core::master::catalog::{Catalog, Owner};
use cairn_core::message::{ClusterStatus, MasterRequest};
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::{DiskImage, NAME, POLL_INTERVAL, refuses_to_serve};
use crate::checker::health;
use crate::cluster::masters::{finish_restore, remaining_restore_steps};
use crate::cluster::{Cluster, FileLocation, MASTER, sidecar};
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::{compacts, master, perform, retains_compacted_chunks};

/// Chunkservers persist the master's log position at least this often.
const POSITION_PERSIST_INTERVAL: Span = Span::from_ms(12_000);
/// Timeout for accepting a copy. The master does nothing else in that mode.
const ACCEPT_TIMEOUT: Span = Span::from_ms(20_000);
/// The first content and record number, well above those of the workload.
const FIRST_CONTENT_NUMBER: u32 = 0x7000_0000;
/// The file that is being uploaded while the copy is made.
const UPLOAD: &str = "/backup-upload";
/// The directory of which the copy may have a snapshot.
const UNRELATED: &str = "/backup-unrelated";
/// The scenario takes less than this.
const LONGEST_RUN_MS: u64 = 600_000;

/// A user that stores and deletes files during and after a backup.
struct User<'a> {
    cluster: &'a Cluster,
    rng: Rng,
    storage: Storage,
    /// The number of the next content or record.
    next_number: u32,
    files: BTreeMap<String, Content>,
    logs: BTreeSet<String>,
    /// Deleted paths, whose chunks may be gone.
    deleted: BTreeSet<String>,
}

/// Takes a copy during activity, continues working, and then has the copy accepted.
pub(super) async fn check(cluster: &Cluster, rng: Rng, ready_within: Span, violations: &Violations) {
    let storage = cluster.shape.storages.iter().min_by_key(|storage| storage.chunk_bytes);
    let storage = storage.copied().unwrap_or_default();

    let mut user = User {
        cluster,
        rng,
        storage,
        next_number: FIRST_CONTENT_NUMBER,
        files: BTreeMap::new(),
        logs: BTreeSet::new(),
        deleted: BTreeSet::new(),
    };
    violations.add_err(NAME, user.run_scenario(ready_within).await);
}

impl User<'_> {
    async fn run_scenario(&mut self, ready_within: Span) -> Result<(), String> {
        let cluster = self.cluster;
        let world = &self.cluster.world;
        for _ in 0..2 + self.rng.below(6) {
            self.store().await;
        }
        let first_chunk = cluster.catalog(Catalog::next_chunk).unwrap_or(ChunkId(u64::MAX));
        let background = self.begin_upload_and_append();
        // An upload can finish within a few milliseconds.
        let longest_ns = if self.rng.chance(1, 2) { 100_000_000 } else { 10_000_000 };
        world.sleep(Span(self.rng.below(longest_ns))).await;
        if self.rng.chance(1, 2) {
            self.snapshot_unrelated_directory().await;
        }
        let mut logs_at_backup = BTreeMap::new();
        for path in &self.logs {
            logs_at_backup.insert(path.clone(), self.read_log(path).await?);
        }
        let backup = DiskImage::of(cluster);
        let backed_up_files = self.files.clone();
        let logs = self.logs.clone();
        let uploading =
            cluster.catalog(|catalog| upload_chunks(catalog, first_chunk)).ok_or("the master is down")?;
        for _ in 0..self.rng.below(10) {
            self.change().await;
        }
        for operation in background {
            // Their outcome does not matter.
            let _ = operation.await;
        }
        let is_noticed = self.rng.chance(1, 2);
        if is_noticed {
            // After a restart, most chunkservers know a master run that the copy does not.
            world.kill_and_restart(MASTER);
        }
        if !cluster.until_ready(ready_within).await {
            return Err("the cluster is not ready in time after a backup".to_owned());
        }
        if is_noticed {
            world.sleep(POSITION_PERSIST_INTERVAL).await;
        }
        let mut logs_before_restore = BTreeMap::new();
        for path in logs.difference(&self.deleted) {
            logs_before_restore.insert(path.clone(), self.read_log(path).await?);
        }

        let nodes: Vec<String> = cluster.server_names().into_iter().chain([MASTER.to_owned()]).collect();
        nodes.iter().for_each(|node| world.kill(node));
        let stored = self.sealed_files();
        backup.restore(cluster);
        if is_noticed {
            nodes.iter().for_each(|node| world.restart(node));
            refuses_to_serve(cluster).await?;
            world.kill(MASTER);
        }
        world.accept_backup(MASTER);
        if !world.eventually(ACCEPT_TIMEOUT, || !world.is_up(MASTER)).await {
            return Err("a master started with --accept-backup does not exit".to_owned());
        }
        self.restart_after_restore().await;
        if !cluster.until_ready(ready_within).await {
            return Err("an older copy was accepted, and the cluster is not ready in time".to_owned());
        }
        self.await_block_reports(ready_within).await?;
        world.spawn(finish_restore(cluster.clone()));
        self.check_files(&backed_up_files).await?;
        // A log whose tail has no replica is unavailable until the operator has finished the restore.
        if !world.eventually(ready_within, || remaining_restore_steps(cluster).is_empty()).await {
            return Err("the operator cannot finish the restore in time".to_owned());
        }
        for path in &logs {
            self.check_log(path, &logs_at_backup[path], logs_before_restore.get(path)).await?;
        }
        // Wait until the copy's uploads, whose writers continued in the discarded history, have expired.
        let config = &cluster.shape.master;
        world.sleep(Span::from_ms(config.upload_expiry_ms + config.dead_after_ms + 2_000)).await;
        self.check_strays(&stored, &uploading)
    }

    /// Takes a snapshot, which makes the master retain all older chunks until garbage collection has run.
    async fn snapshot_unrelated_directory(&self) {
        let client = &self.cluster.clients[0];
        perform(client, &Operation::Mkdir { path: UNRELATED.into(), parents: true }).await;
        // The scenario is valid without the snapshot too.
        let _ =
            master(client, MasterRequest::CreateSnapshot { path: UNRELATED.into(), name: "s".into() }).await;
    }

    /// Starts all nodes. In half of the runs, some chunkservers start only after the master counts them as
    /// dead.
    async fn restart_after_restore(&self) {
        let cluster = self.cluster;
        let world = &self.cluster.world;
        let mut rng = Rng::stream(world.seed(), "late servers");
        let are_some_late = rng.chance(1, 2);
        let (late, early): (Vec<_>, Vec<_>) =
            cluster.server_names().into_iter().partition(|_| are_some_late && rng.chance(1, 3));
        early.iter().for_each(|server| world.restart(server));
        world.restart(MASTER);
        if !late.is_empty() {
            world.sleep(Span::from_ms(cluster.shape.master.dead_after_ms + rng.below(8_000))).await;
            late.iter().for_each(|server| world.restart(server));
        }
    }

    /// Waits for the block reports of late chunkservers, which may hold the only replica of a chunk.
    async fn await_block_reports(&self, within: Span) -> Result<(), String> {
        let world = &self.cluster.world;
        let have_reported = |status: ClusterStatus| status.servers.iter().all(|s| s.reported || !s.live);
        let reports = async {
            while !health::status(&self.cluster.clients[0]).await.is_ok_and(have_reported) {
                world.sleep(POLL_INTERVAL).await;
            }
        };
        world.within(within, reports).await.ok_or("block reports are missing after a restore".to_owned())
    }

    fn allocate_numbers(&mut self, count: u32) -> u32 {
        self.next_number += count;
        self.next_number - count
    }

    fn put(&mut self, path: &str, chunks: u64) -> (Content, Operation) {
        let length = 8 + self.rng.below(self.storage.chunk_bytes.max(1) * chunks) as u32;
        // The copy needs the chunks that compaction replaces, which are kept only as long as the trash.
        let retains_chunks = |number| {
            retains_compacted_chunks(number) && self.cluster.shape.master.undelete_ms > LONGEST_RUN_MS
        };
        while compacts(self.next_number) && !retains_chunks(self.next_number) {
            self.next_number += 1;
        }
        let content = Content { number: self.allocate_numbers(1), length };
        (content, Operation::put(path, content, false, self.cluster.shape.client.frame_bytes, self.storage))
    }

    /// Returns an append whose records may fill the log's chunk.
    fn append(&mut self, path: &str) -> Operation {
        let longest = self.storage.chunk_bytes.clamp(16, 100_000) / 2;
        let lengths: Vec<u32> =
            (0..1 + self.rng.below(5)).map(|_| 8 + self.rng.below(longest - 7) as u32).collect();
        let first = self.allocate_numbers(lengths.len() as u32);
        let path = path.to_owned();
        let storage = self.storage;
        Operation::Append { path, first, lengths, storage, at_once: false, alone: false }
    }

    async fn store(&mut self) {
        let client = &self.cluster.clients[0];
        if self.rng.chance(1, 2) {
            let path = format!("/backup-file{}", self.next_number);
            let (content, put) = self.put(&path, 3);
            if matches!(perform(client, &put).await, Outcome::Stored { .. }) {
                self.files.insert(path, content);
            }
        } else {
            let path = format!("/backup-log{}", self.rng.below(2));
            let append = self.append(&path);
            if matches!(perform(client, &append).await, Outcome::Appended(_)) {
                self.logs.insert(path);
            }
        }
    }

    /// Starts an upload and an append in the background.
    fn begin_upload_and_append(&mut self) -> [impl Future + use<>; 2] {
        let (_, put) = self.put(UPLOAD, 8);
        let append = self.append("/backup-log0");
        [put, append].map(|operation| {
            let client = self.cluster.clients[0].clone();
            self.cluster.world.spawn(async move { perform(&client, &operation).await })
        })
    }

    /// Makes a random change to the cluster after the backup.
    async fn change(&mut self) {
        let world = &self.cluster.world;
        match self.rng.below(6) {
            0 => {
                let paths: Vec<String> = self.files.keys().chain(&self.logs).cloned().collect();
                if let Some(path) = self.rng.pick(&paths).cloned() {
                    self.deleted.insert(path.clone());
                    // The outcome does not matter.
                    perform(&self.cluster.clients[0], &Operation::Delete { path, recursive: false }).await;
                }
            }
            1 => {
                let names = self.cluster.server_names();
                if let Some(name) = self.rng.pick(&names) {
                    world.kill_and_restart(name);
                }
            }
            2 => world.sleep(Span::from_ms(self.rng.below(5_000))).await,
            _ => self.store().await,
        }
    }

    async fn read_log(&self, path: &str) -> Result<Vec<u8>, String> {
        match perform(&self.cluster.clients[0], &Operation::ReadLog { path: path.to_owned() }).await {
            Outcome::Log { bytes, .. } => Ok(bytes),
            other => Err(format!("{path} can't be read: {}", other.brief())),
        }
    }

    async fn check_files(&self, backed_up_files: &BTreeMap<String, Content>) -> Result<(), String> {
        for (path, content) in backed_up_files {
            match perform(&self.cluster.clients[0], &Operation::Get { path: path.clone() }).await {
                Outcome::Read { content: Some(actual), .. } if actual == *content => {}
                Outcome::Failed(_) | Outcome::Refused(_) if self.deleted.contains(path) => {}
                other => {
                    let text = format!("{path} was complete in the accepted copy, but reads as");
                    return Err(format!("{text} {}", other.brief()));
                }
            }
        }
        Ok(())
    }

    /// Checks that a log contains everything that it had when the copy was made, nothing that it never had,
    /// and can be appended to. A log that was deleted since may have lost anything.
    async fn check_log(
        &mut self,
        path: &str,
        at_backup: &[u8],
        before_restore: Option<&Vec<u8>>,
    ) -> Result<(), String> {
        let mut bytes = Vec::new();
        if let Some(before_restore) = before_restore {
            bytes = self.read_log(path).await?;
            if !bytes.starts_with(at_backup) || !before_restore.starts_with(&bytes) {
                let lengths = (at_backup.len(), bytes.len(), before_restore.len());
                return Err(format!(
                    "{path} has unexpected contents; lengths in the copy, now, and before the restore: \
            {lengths:?}"
                ));
            }
        }
        let append = self.append(path);
        match perform(&self.cluster.clients[0], &append).await {
            Outcome::Appended(placed) if placed.iter().all(Option::is_some) => {}
            other => return Err(format!("cannot append to {path}: {}", other.brief())),
        }
        match before_restore {
            Some(_) if !self.read_log(path).await?.starts_with(&bytes) => {
                Err(format!("{path} was overwritten"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the sealed replicas on the disks, with the names of their servers.
    fn sealed_files(&self) -> BTreeSet<(String, ChunkId)> {
        let is_sealed = |(server, volume, path): &FileLocation| {
            self.cluster.world.with_file(server, *volume, &sidecar(path), |_| ()).is_some()
        };
        let sealed_replicas = |(chunk, locations): (ChunkId, Vec<FileLocation>)| {
            locations.into_iter().filter(is_sealed).map(move |(server, ..)| (server, chunk))
        };
        self.cluster.chunk_locations().into_iter().flat_map(sealed_replicas).collect()
    }

    /// Checks that the replicas in `stored` remain if the copy does not know their chunk, or knew it only as
    /// part of an upload that has now expired.
    fn check_strays(
        &self,
        stored: &BTreeSet<(String, ChunkId)>,
        uploading: &[ChunkId],
    ) -> Result<(), String> {
        let is_stray = |catalog: &Catalog, chunk: ChunkId| {
            !catalog.has_allocated(chunk) || uploading.contains(&chunk) && catalog.chunk(chunk).is_none()
        };
        let is_unknown =
            |chunk: ChunkId| self.cluster.catalog(|catalog| is_stray(catalog, chunk)) == Some(true);
        let remaining = self.sealed_files();
        // A surplus replica may be dropped while the log still knows the chunk. Only this user has written
        // since the copy was made, so its replication target applies, unless a class overrides it.
        let class = self.cluster.catalog(|catalog| catalog.class_for_new_file(UPLOAD)).flatten();
        let target = usize::from(class.map_or(self.storage.replication, |class| class.replicas)).max(1);
        let has_enough =
            |chunk: ChunkId| remaining.iter().filter(|(_, other)| *other == chunk).count() >= target;
        match stored.difference(&remaining).find(|(_, chunk)| is_unknown(*chunk) && !has_enough(*chunk)) {
            Some((server, chunk)) => {
                Err(format!("{server} has removed {chunk}, which the accepted copy does not know"))
            }
            None => Ok(()),
        }
    }
}

/// Returns the chunks from `first` on that belong to unfinished uploads.
fn upload_chunks(catalog: &Catalog, first: ChunkId) -> Vec<ChunkId> {
    let chunks = catalog.chunks_after(None).filter(|(id, _)| *id >= first);
    chunks.filter(|(_, chunk)| matches!(chunk.owner, Owner::Upload(_))).map(|(id, _)| id).collect()
}
