//! Restoring, comparing and renaming snapshots, and temporary snapshots for consistent copies.

mod fallback;

use std::time::Duration;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{FileId, TrashId, UploadId};
use cairn_core_types::message::{DiffPlace, Difference, MasterReply, MasterRequest, StorageOptions};

use super::{Cluster, Result};

/// How often to keep a temporary snapshot alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Whether the master is of an earlier release that does not know the request. It has then changed nothing.
fn is_unsupported(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::Protocol(_)))
}

impl Cluster {
    /// Atomically restores a directory to a snapshot, without moving data. Its current state is saved as the
    /// snapshot `keep_as`. Files that are replaced or that the snapshot lacks also go to the trash.
    pub async fn restore_snapshot(
        &self,
        path: impl Into<String>,
        name: impl Into<String>,
        keep_as: impl Into<String>,
    ) -> Result<()> {
        let path = path.into();
        let request =
            MasterRequest::RestoreSnapshot { path: path.clone(), name: name.into(), keep_as: keep_as.into() };
        self.execute(request).await?;
        self.wait_for_restore(&path).await
    }

    /// Renames a snapshot. If a schedule created it, the schedule no longer deletes it.
    pub async fn rename_snapshot(
        &self,
        path: impl Into<String>,
        from: impl Into<String>,
        to: impl Into<String>,
    ) -> Result<()> {
        self.execute(MasterRequest::RenameSnapshot { path: path.into(), from: from.into(), to: to.into() })
            .await
    }

    /// Lists the changes to a directory between two snapshots. If `to` is `None`, compares with the live
    /// directory as of the first page request. With a master that lacks this request, the client lists both
    /// trees and returns one page.
    pub fn diff_snapshots(
        &self,
        path: impl Into<String>,
        from: impl Into<String>,
        to: Option<String>,
    ) -> Differences {
        Differences {
            cluster: self.clone(),
            path: path.into(),
            from: from.into(),
            to,
            after: None,
            ended: false,
        }
    }

    /// Like [`Cluster::delete`], but also permanently deletes the snapshots of the directory and its
    /// subdirectories, in the same atomic step.
    ///
    /// With a master that lacks this request, the snapshots are deleted one by one and then the directory, so
    /// a failure can leave the directory without some of its snapshots.
    pub async fn delete_with_snapshots(&self, path: impl Into<String>, recursive: bool) -> Result<TrashId> {
        let path = path.into();
        let request = MasterRequest::DeleteWithSnapshots { path: path.clone(), recursive, dry_run: false };
        match self.master(request).await {
            Ok(MasterReply::Trashed(entry)) => Ok(entry),
            Ok(other) => unreachable!("unexpected response to DeleteWithSnapshots: {other:?}"),
            Err(error) if is_unsupported(&error) => fallback::delete(self, &path, recursive).await,
            Err(error) => Err(error),
        }
    }

    /// Fails as [`Cluster::delete_with_snapshots`] would, and deletes nothing. With a master that lacks this
    /// request, permissions are not checked.
    pub async fn check_delete_with_snapshots(&self, path: impl Into<String>, recursive: bool) -> Result<()> {
        let path = path.into();
        let request = MasterRequest::DeleteWithSnapshots { path: path.clone(), recursive, dry_run: true };
        match self.execute(request).await {
            Err(error) if is_unsupported(&error) => fallback::check_delete(self, &path, recursive).await,
            result => result,
        }
    }

    /// Creates a temporary snapshot to copy from. If this process dies, the master deletes the snapshot after
    /// 30 seconds, along with any partial copy left at the path `copy`. A master that lacks this request
    /// creates an ordinary snapshot, which only [`BorrowedSnapshot::end`] deletes.
    pub async fn borrow_snapshot(
        &self,
        path: impl Into<String>,
        name: impl Into<String>,
        copy: impl Into<String>,
    ) -> Result<BorrowedSnapshot> {
        let pack = match self.master(MasterRequest::BeginPack { options: StorageOptions::default() }).await? {
            MasterReply::Pack(pack) => pack.file,
            other => unreachable!("unexpected response to BeginPack: {other:?}"),
        };
        let path = path.into();
        let name = name.into();
        let cluster = self.clone();
        let keepalive = tokio::spawn(async move {
            loop {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
                // Any request that names the pack keeps it alive, so the result is irrelevant.
                let _ = cluster.master(MasterRequest::KeepUpload { upload: UploadId(pack.0) }).await;
            }
        });
        let request =
            MasterRequest::BorrowSnapshot { path: path.clone(), name: name.clone(), pack, copy: copy.into() };
        let borrowed = BorrowedSnapshot { cluster: self.clone(), path, name, pack, keepalive };
        match self.execute(request).await {
            Err(error) if is_unsupported(&error) => {
                self.create_snapshot(&borrowed.path, &borrowed.name).await?
            }
            result => result?,
        }
        Ok(borrowed)
    }
}

/// A temporary snapshot that is kept alive while this value exists. Returned by [`Cluster::borrow_snapshot`].
#[derive(Debug)]
pub struct BorrowedSnapshot {
    cluster: Cluster,
    path: String,
    name: String,
    pack: FileId,
    keepalive: tokio::task::JoinHandle<()>,
}

impl BorrowedSnapshot {
    /// Deletes the snapshot immediately, along with any partial copy.
    pub async fn end(self) -> Result<()> {
        // With masters of an earlier release, ending the pack does not delete the snapshot.
        match self.cluster.delete_snapshot(&self.path, &self.name).await {
            Ok(()) | Err(ClientError::Master(MasterError::NotFound(_))) => {}
            Err(error) => return Err(error),
        }
        self.cluster.execute(MasterRequest::EndPack { pack: self.pack }).await
    }
}

impl Drop for BorrowedSnapshot {
    fn drop(&mut self) {
        self.keepalive.abort();
    }
}

/// A paginated snapshot comparison, returned by [`Cluster::diff_snapshots`].
#[derive(Debug)]
pub struct Differences {
    cluster: Cluster,
    path: String,
    from: String,
    to: Option<String>,
    after: Option<DiffPlace>,
    ended: bool,
}

impl Differences {
    /// Returns the next page, or `None` at the end. A comparison with the live directory fails with
    /// [`MasterError::Changed`] if the leader has changed since the first page, because the rest would
    /// reflect another point in time.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Difference>>> {
        // After a restart of the comparison, the number of differences that were already returned.
        let mut lines_returned = 0_u64;
        while !self.ended {
            let path = self.path.clone();
            let from = self.from.clone();
            let to = self.to.clone();
            let after = self.after;
            match self.cluster.master(MasterRequest::DiffSnapshots { path, from, to, after }).await {
                Ok(MasterReply::Differences { mut differences, next }) => {
                    self.after = next;
                    self.ended = next.is_none();
                    let already_returned =
                        (lines_returned.saturating_sub(after.map_or(0, |position| position.line)) as usize)
                            .min(differences.len());
                    differences.drain(..already_returned);
                    if !differences.is_empty() {
                        return Ok(Some(differences));
                    }
                }
                Ok(other) => unreachable!("unexpected response to DiffSnapshots: {other:?}"),
                Err(ClientError::Master(MasterError::Changed(_)))
                    if after.is_some_and(|position| position.line == 0 || self.to.is_some()) =>
                {
                    lines_returned =
                        lines_returned.max(self.after.take().map_or(0, |position| position.line));
                }
                Err(error) if is_unsupported(&error) && after.is_none() && lines_returned == 0 => {
                    let all =
                        fallback::diff(&self.cluster, &self.path, &self.from, self.to.as_deref()).await?;
                    self.ended = true;
                    return Ok(Some(all).filter(|all| !all.is_empty()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}
