//! The overwrite workload: each user modifies its own files in place while faults are injected (invariant
//! 55).

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use cairn_core::rng::Rng;
use runtime_real::client::{ClientError, Cluster, File, MasterError};
use tokio::sync::Notify;
use workload::content::Content;
use workload::contents::{Change, Contents};
use workload::operation::{Operation, Outcome, Storage, is_definite};
use workload::perform::perform;
use workload::violation::Violations;

use super::team::{Round, Team, Worker};
use crate::chaos::check::{self, CheckStats};
use crate::chaos::cluster::{ChaosCluster, client};

/// Number of users in this workload.
pub(in crate::chaos) const EDITORS: usize = 2;
/// The checker name for violations.
const NAME: &str = "edits";
/// A user moves to a new file after this many steps.
const STEPS: u32 = 60;
/// Maximum number of steps before a file is closed and reopened.
const MAX_STEPS_PER_OPEN: u64 = 20;
/// Approximate maximum file length.
const MAX_FILE_BYTES: u64 = 300_000;
/// Maximum number of unsynced changes. Each adds a possible file content that must be compared.
const MAX_UNSYNCED: usize = 16;

/// Statistics of the overwrite workload.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::chaos) struct EditStats {
    /// Changes that were synced.
    pub(in crate::chaos) synced: u64,
    /// Changes with an unknown outcome.
    pub(in crate::chaos) unknown: u64,
    /// Files that were verified afterwards, summed over all checks.
    pub(in crate::chaos) checked: u64,
}

impl EditStats {
    pub(in crate::chaos) fn add(&mut self, other: EditStats) {
        self.synced += other.synced;
        self.unknown += other.unknown;
        self.checked += other.checked;
    }
}

/// The running overwrite workload.
pub(in crate::chaos) struct Editors {
    team: Team<(Vec<EditedFile>, EditStats)>,
    dir: String,
}

impl Editors {
    /// Creates the round's directory and starts the users.
    pub(in crate::chaos) async fn start(round: &Round<'_>) -> Editors {
        let dir = format!("/edited{}", round.number);
        let workload_params = round.workload_params;
        round.mkdir(&dir).await;
        let mut team = Team::new();
        for editor in 0..EDITORS {
            let mut rng = round.rng(&format!("editor{editor} of round {}", round.number));
            let path_prefix = format!("{dir}/{editor}");
            let new_task = |worker| Editor {
                worker,
                file: EditedFile::new(format!("{path_prefix}-0"), &workload_params.storages, &mut rng),
                finished: Vec::new(),
                rng,
                storages: workload_params.storages.clone(),
                pause_ms: workload_params.pause_ms,
                path_prefix,
                last_content: editor as u32 + 1,
                edits: EditStats::default(),
            };
            team.spawn_worker(round, |worker| new_task(worker).run());
        }
        Editors { team, dir }
    }

    /// See [`Team::kill_switches`].
    pub(in crate::chaos) fn kill_switches(&self) -> &[Arc<Notify>] {
        &self.team.kill_switches
    }

    /// Stops the users after they have synced their writes.
    pub(in crate::chaos) async fn stop(mut self, violations: &Violations) -> (EditedFiles, EditStats) {
        let mut files = Vec::new();
        let mut edits = EditStats::default();
        for (edited, stats) in self.team.stop(violations).await {
            files.extend(edited);
            edits.add(stats);
        }
        (EditedFiles { dir: self.dir, files }, edits)
    }
}

/// A file that only one user modifies.
#[derive(Clone)]
struct EditedFile {
    path: String,
    contents: Contents,
    /// Whether the file was ever opened successfully. Until then it may not exist.
    was_opened: bool,
    storage: Storage,
    steps: u32,
}

impl EditedFile {
    fn new(path: String, storages: &[Storage], rng: &mut Rng) -> EditedFile {
        let storage = rng.pick(storages).copied().unwrap_or_default();
        EditedFile { path, contents: Contents::empty(), was_opened: false, storage, steps: 0 }
    }
}

/// A file whose unsent writes are dropped on purpose, as when its client is killed.
struct DiscardOnDrop(File);

impl Drop for DiscardOnDrop {
    fn drop(&mut self) {
        self.0.discard();
    }
}

struct Editor {
    worker: Worker,
    rng: Rng,
    storages: Vec<Storage>,
    pause_ms: u64,
    /// The path prefix of this user's files.
    path_prefix: String,
    /// The file currently being modified.
    file: EditedFile,
    /// Finished files and copies, which no longer change.
    finished: Vec<EditedFile>,
    /// The number of the last content written. Every write has unique content.
    last_content: u32,
    edits: EditStats,
}

impl Editor {
    async fn run(mut self) -> (Vec<EditedFile>, EditStats) {
        let killed = self.worker.killed.clone();
        let mut client = client(&self.worker.access);
        loop {
            let should_stop = tokio::select! {
                biased;
                () = killed.notified() => {
                    // A dead client's requests may arrive after those of its successor, so move on to a new
                    // file.
                    self.mark_unknown();
                    self.begin_file();
                    client = self::client(&self.worker.access);
                    continue;
                }
                should_stop = self.edit_session(&client) => should_stop,
            };
            if should_stop || self.worker.violations.any() {
                self.finished.push(self.file);
                return (self.finished, self.edits);
            }
            if self.file.steps >= STEPS {
                self.begin_file();
            }
        }
    }

    fn begin_file(&mut self) {
        let path = format!("{}-{}", self.path_prefix, self.finished.len() + 1);
        let next = EditedFile::new(path, &self.storages, &mut self.rng);
        self.finished.push(std::mem::replace(&mut self.file, next));
    }

    fn mark_unknown(&mut self) {
        self.edits.unknown += self.file.contents.mark_outcome_unknown();
    }

    fn mark_synced(&mut self) {
        self.edits.synced += self.file.contents.apply_pending();
    }

    fn violation(&self, text: &str) {
        self.worker.violations.add(NAME, format!("{}: {text}", self.file.path));
    }

    /// Opens the file, modifies it for a while, and closes it. Returns whether the round is over.
    async fn edit_session(&mut self, client: &Cluster) -> bool {
        let pause = self.rng.below(self.pause_ms + 1);
        if self.worker.pause_unless_stopped(pause).await {
            return true;
        }
        let path = self.file.path.clone();
        let storage = self.file.storage;
        let open = client.edit(path).create(true).replication(storage.replication).quorum(storage.quorum);
        let opened = match open.await {
            Ok(file) => DiscardOnDrop(file),
            Err(error) => {
                self.report_rejection(&error);
                return false;
            }
        };
        let file = &opened.0;
        self.file.was_opened = true;
        for _ in 0..self.rng.between(1, MAX_STEPS_PER_OPEN) {
            let pause = self.rng.below(self.pause_ms + 1);
            let should_stop = self.worker.pause_unless_stopped(pause).await;
            let result = if should_stop { file.sync().await } else { self.step(client, file).await };
            match result {
                Ok(()) if should_stop => self.mark_synced(),
                Ok(()) => {}
                Err(error) => {
                    // These changes cannot take effect after the file is reopened.
                    self.mark_unknown();
                    self.report_rejection(&error);
                    return should_stop;
                }
            }
            if should_stop || self.worker.violations.any() {
                return true;
            }
        }
        if self.rng.chance(1, 4) {
            // Dropping the handle discards unsent writes.
            self.file.contents.discard_pending();
            return false;
        }
        match file.sync().await {
            Ok(()) => self.mark_synced(),
            Err(error) => {
                self.mark_unknown();
                self.report_rejection(&error);
            }
        }
        false
    }

    /// Reports a definite rejection as a violation: only this user touches these files, so every change is
    /// valid.
    fn report_rejection(&self, error: &ClientError) {
        if let ClientError::Master(rejection) = error
            && is_definite(rejection)
        {
            self.violation(&format!("a valid change was rejected: {rejection}"));
        }
    }

    /// Performs one random operation. After an error, the outcome of the pending changes is unknown.
    async fn step(&mut self, client: &Cluster, file: &File) -> Result<(), ClientError> {
        self.file.steps += 1;
        if self.file.contents.pending_count() >= MAX_UNSYNCED {
            file.sync().await?;
            self.mark_synced();
        }
        match self.rng.below(100) {
            0..50 => self.write(file).await,
            50..60 => self.append(file).await,
            60..70 => self.resize(file).await,
            70..80 => {
                file.sync().await?;
                self.mark_synced();
                Ok(())
            }
            80..90 => self.read(file).await,
            90..96 => self.sync_and_read_by_path(client, file).await,
            _ => self.copy(client, file).await,
        }
    }

    /// Returns unique content for a write.
    fn bytes(&mut self) -> Bytes {
        self.last_content += EDITORS as u32;
        let max = if self.rng.chance(1, 6) { 100_000 } else { 5_000 };
        let length = 1 + self.rng.below(max);
        Content { number: self.last_content, length: length as u32 }.bytes(0, length)
    }

    /// Buffers a write at a random offset or at the end.
    async fn write(&mut self, file: &File) -> Result<(), ClientError> {
        let bytes = self.bytes();
        let end = self.file.contents.max_length().min(MAX_FILE_BYTES);
        if self.rng.chance(1, 5) && end < MAX_FILE_BYTES {
            self.file.contents.add_pending(Change::Add(bytes.clone()));
            return file.write_end(bytes).await;
        }
        // Occasionally write past the end.
        let overshoot = if self.rng.chance(1, 10) { 20_000 } else { 0 };
        let offset = self.rng.below(end + overshoot + 1);
        self.file.contents.add_pending(Change::Write(offset, bytes.clone()));
        file.write_at(offset, bytes).await
    }

    async fn append(&mut self, file: &File) -> Result<(), ClientError> {
        let bytes = self.bytes();
        let length = bytes.len() as u64;
        self.file.contents.add_pending(Change::Add(bytes.clone()));
        let offset = file.append(bytes).await?;
        self.mark_synced();
        if let Err(text) = self.file.contents.record_append_offset(offset, length) {
            self.violation(&text);
        }
        Ok(())
    }

    async fn resize(&mut self, file: &File) -> Result<(), ClientError> {
        let length = self.rng.below(self.file.contents.max_length().min(MAX_FILE_BYTES) * 3 / 2 + 1);
        self.file.contents.add_pending(Change::Length(length));
        file.set_len(length).await?;
        self.mark_synced();
        Ok(())
    }

    /// Reads through the open handle, which first flushes its writes.
    async fn read(&mut self, file: &File) -> Result<(), ClientError> {
        let max_length = self.file.contents.max_length() as usize + 1;
        let bytes = file.read_at(0, max_length).await?;
        self.mark_synced();
        self.verify(&bytes);
        Ok(())
    }

    /// Syncs, then reads by path as another client would. All synced writes must be visible.
    async fn sync_and_read_by_path(&mut self, client: &Cluster, file: &File) -> Result<(), ClientError> {
        file.sync().await?;
        self.mark_synced();
        let path = self.file.path.clone();
        let bytes = client.read(path).await?;
        self.verify(&bytes);
        Ok(())
    }

    fn verify(&mut self, bytes: &[u8]) {
        if let Err(text) = self.file.contents.record_read(bytes) {
            self.violation(&text);
        }
    }

    /// Copies the file. The copy must not change when the original does.
    async fn copy(&mut self, client: &Cluster, file: &File) -> Result<(), ClientError> {
        self.read(file).await?;
        let path = format!("{}-{}-copy", self.path_prefix, self.finished.len() + 1);
        // A copy with an unknown outcome is not checked.
        client.concat([&*self.file.path], &*path, false, 0o644).await?;
        self.finished.push(EditedFile { path, ..self.file.clone() });
        Ok(())
    }
}

/// The files of one round and their possible contents.
pub(in crate::chaos) struct EditedFiles {
    dir: String,
    files: Vec<EditedFile>,
}

impl EditedFiles {
    /// Reads all files and verifies every replica. Call this after the cluster has converged. Also returns
    /// the number of files.
    pub(in crate::chaos) async fn check(
        &mut self,
        cluster: &ChaosCluster,
        start: Instant,
        violations: &Violations,
    ) -> (CheckStats, u64) {
        let client = cluster.client();
        let mut files = Vec::new();
        for edited in &mut self.files {
            match client.read(&edited.path).await {
                Ok(bytes) => {
                    if let Err(text) = edited.contents.record_read(&bytes) {
                        violations.add(NAME, format!("{}: {text}", edited.path));
                    }
                    files.push((edited.path.clone(), bytes));
                }
                Err(ClientError::Master(MasterError::NotFound(_))) if !edited.was_opened => {}
                Err(error) => violations.add(NAME, format!("cannot read {}: {error}", edited.path)),
            }
        }
        let count = files.len() as u64;
        (check::verify_replicas(cluster, start, &files, violations).await, count)
    }

    pub(in crate::chaos) async fn delete(self, client: &Cluster, violations: &Violations) {
        let outcome = perform(client, &Operation::Delete { path: self.dir, recursive: true }).await;
        if let Outcome::Failed(error) | Outcome::Unknown(error) = outcome {
            violations
                .add("progress", format!("cannot delete overwritten files with no fault active: {error}"));
        }
    }
}
