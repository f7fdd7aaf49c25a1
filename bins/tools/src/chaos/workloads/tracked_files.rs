//! Tracks files with known contents in one directory: which exist, and which are to be deleted.

use cairn_core::error::{ClientError, MasterError};
use runtime_real::client::Cluster;
use workload::content::Content;
use workload::violation::Violations;

type Files = Vec<(String, Content)>;

#[derive(Default)]
pub(super) struct TrackedFiles {
    home: &'static str,
    last_number: u32,
    pub(super) files: Files,
    /// Each snapshot with its files, oldest first.
    snapshots: Vec<(String, Files)>,
    /// Files that are to be deleted, including those whose creation had an unknown outcome.
    pub(super) unwanted: Vec<String>,
    unwanted_snapshots: Vec<String>,
}

impl TrackedFiles {
    pub(super) fn below(home: &'static str) -> TrackedFiles {
        TrackedFiles { home, ..TrackedFiles::default() }
    }

    /// Returns an unused number.
    pub(super) fn next_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns all files, including those in snapshots.
    pub(super) fn all(&self) -> Files {
        let mut files = self.files.clone();
        for (snapshot, snapshot_files) in &self.snapshots {
            let in_snapshot =
                |path: &str| path.replace(self.home, &format!("{}/.snapshot/{snapshot}", self.home));
            files.extend(snapshot_files.iter().map(|(path, content)| (in_snapshot(path), *content)));
        }
        files
    }

    /// Records the outcome of creating a file, and passes it through.
    pub(super) fn record_creation(
        &mut self,
        file: (String, Content),
        result: Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        match result {
            Ok(()) => self.files.push(file),
            Err(_) => self.unwanted.push(file.0),
        }
        result
    }

    pub(super) async fn snapshot(&mut self, client: &Cluster) -> Result<(), ClientError> {
        let name = format!("s{}", self.next_number());
        let result = client.create_snapshot(self.home, &name).await;
        match result {
            Ok(()) => self.snapshots.push((name, self.files.clone())),
            Err(_) => self.unwanted_snapshots.push(name),
        }
        result
    }

    pub(super) fn discard_snapshots(&mut self) {
        self.unwanted_snapshots.extend(self.snapshots.drain(..).map(|(name, _)| name));
    }

    /// Deletes the unwanted snapshots and then the unwanted files, ignoring those that do not exist. After an
    /// error, the rest stay queued.
    pub(super) async fn delete_unwanted(&mut self, client: &Cluster) -> Result<(), ClientError> {
        let ignore_missing = |result: Result<(), ClientError>| match result {
            Err(ClientError::Master(MasterError::NotFound(_))) => Ok(()),
            result => result,
        };
        while let Some(name) = self.unwanted_snapshots.last() {
            ignore_missing(client.delete_snapshot(self.home, name).await)?;
            self.unwanted_snapshots.pop();
        }
        while let Some(path) = self.unwanted.last() {
            ignore_missing(client.remove_file(path).await)?;
            self.unwanted.pop();
        }
        Ok(())
    }

    /// Deletes all files and snapshots.
    pub(super) async fn delete(&mut self, client: &Cluster, violations: &Violations) {
        self.discard_snapshots();
        if let Err(error) = self.delete_unwanted(client).await.and(client.delete(self.home, true).await) {
            violations.add("progress", format!("cannot delete {} with no fault active: {error}", self.home));
        }
    }
}
