//! Going back to snapshots, comparing them, and copying from them.

mod fallback;

use std::time::Duration;

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{FileId, TrashId, UploadId};
use cairn_core::message::{DiffPlace, Difference, MasterReply, MasterRequest, StorageOptions};

use super::{Cluster, Result};

/// Whoever has borrowed a snapshot says so often that it is needed.
const STILL_NEEDED: Duration = Duration::from_secs(5);

/// Whether the master is of an earlier release that does not know the request. It has then changed nothing.
fn is_unsupported(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::Protocol(_)))
}

impl Cluster {
    /// Makes a directory what it was in a snapshot, in one step and without moving data. What it is now becomes the snapshot `keep_as`; files that
    /// are replaced or were not there go to the trash, too.
    pub async fn restore_snapshot(
        &self,
        path: impl Into<String>,
        name: impl Into<String>,
        keep_as: impl Into<String>,
    ) -> Result<()> {
        self.done(MasterRequest::RestoreSnapshot {
            path: path.into(),
            name: name.into(),
            keep_as: keep_as.into(),
        })
        .await
    }

    /// Gives a snapshot another name. If a schedule made it, that removes it no more.
    pub async fn rename_snapshot(
        &self,
        path: impl Into<String>,
        from: impl Into<String>,
        to: impl Into<String>,
    ) -> Result<()> {
        self.done(MasterRequest::RenameSnapshot { path: path.into(), from: from.into(), to: to.into() }).await
    }

    /// What became of a directory between two snapshots, or between one and the moment at which the first page is asked for.
    /// With a master that lacks this request, the client lists both trees and returns one page.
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

    /// As [`Cluster::delete`], and the snapshots of the directory and of those below it go for good, in the same step.
    ///
    /// A master that lacks this request deletes the snapshots one by one and then the directory, so a failure can leave the directory without
    /// some of its snapshots.
    pub async fn delete_with_snapshots(&self, path: impl Into<String>, recursive: bool) -> Result<TrashId> {
        let path = path.into();
        let request = MasterRequest::DeleteWithSnapshots { path: path.clone(), recursive, dry_run: false };
        match self.master(request).await {
            Ok(MasterReply::Trashed(entry)) => Ok(entry),
            Ok(other) => unreachable!("{other:?} in answer to DeleteWithSnapshots"),
            Err(error) if is_unsupported(&error) => fallback::delete(self, &path, recursive).await,
            Err(error) => Err(error),
        }
    }

    /// Fails as [`Cluster::delete_with_snapshots`] would, and deletes nothing. With a master that lacks this request, permissions are not checked.
    pub async fn check_delete_with_snapshots(&self, path: impl Into<String>, recursive: bool) -> Result<()> {
        let path = path.into();
        let request = MasterRequest::DeleteWithSnapshots { path: path.clone(), recursive, dry_run: true };
        match self.done(request).await {
            Err(error) if is_unsupported(&error) => fallback::check_delete(self, &path, recursive).await,
            result => result,
        }
    }

    /// Makes a snapshot to copy from. If this program dies, the master deletes it after half a minute, and what was made at the path `copy`
    /// meanwhile and is still there. A master that lacks this request creates an ordinary snapshot, which only [`BorrowedSnapshot::end`] deletes.
    pub async fn borrow_snapshot(
        &self,
        path: impl Into<String>,
        name: impl Into<String>,
        copy: impl Into<String>,
    ) -> Result<BorrowedSnapshot> {
        let pack = match self.master(MasterRequest::BeginPack { options: StorageOptions::default() }).await? {
            MasterReply::Pack(pack) => pack.file,
            other => unreachable!("{other:?} in answer to BeginPack"),
        };
        let (path, name, cluster) = (path.into(), name.into(), self.clone());
        let keeper = tokio::spawn(async move {
            loop {
                tokio::time::sleep(STILL_NEEDED).await;
                // That the pack is named is all that counts.
                let _ = cluster.master(MasterRequest::KeepUpload { upload: UploadId(pack.0) }).await;
            }
        });
        let request =
            MasterRequest::BorrowSnapshot { path: path.clone(), name: name.clone(), pack, copy: copy.into() };
        let borrowed = BorrowedSnapshot { cluster: self.clone(), path, name, pack, keeper };
        match self.done(request).await {
            Err(error) if is_unsupported(&error) => {
                self.create_snapshot(&borrowed.path, &borrowed.name).await?
            }
            result => result?,
        }
        Ok(borrowed)
    }
}

/// A snapshot that lasts as long as this does. From [`Cluster::borrow_snapshot`].
#[derive(Debug)]
pub struct BorrowedSnapshot {
    cluster: Cluster,
    path: String,
    name: String,
    pack: FileId,
    keeper: tokio::task::JoinHandle<()>,
}

impl BorrowedSnapshot {
    /// Deletes it at once, and what is left of the copy.
    pub async fn end(self) -> Result<()> {
        // Beside masters of an earlier release it does not go with its pack.
        match self.cluster.delete_snapshot(&self.path, &self.name).await {
            Ok(()) | Err(ClientError::Master(MasterError::NotFound(_))) => {}
            Err(error) => return Err(error),
        }
        self.cluster.done(MasterRequest::EndPack { pack: self.pack }).await
    }
}

impl Drop for BorrowedSnapshot {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

/// Pages of a comparison. From [`Cluster::diff_snapshots`].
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
    /// The next page; `None` at the end. [`MasterError::Changed`] if another master leads since the first page of a comparison with the present: the
    /// rest would be of another moment.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Difference>>> {
        // Of a comparison that was begun anew, so many were told before.
        let mut told = 0_u64;
        while !self.ended {
            let (path, from, to, after) = (self.path.clone(), self.from.clone(), self.to.clone(), self.after);
            match self.cluster.master(MasterRequest::DiffSnapshots { path, from, to, after }).await {
                Ok(MasterReply::Differences { mut differences, next }) => {
                    (self.after, self.ended) = (next, next.is_none());
                    let known = (told.saturating_sub(after.map_or(0, |place| place.line)) as usize)
                        .min(differences.len());
                    differences.drain(..known);
                    if !differences.is_empty() {
                        return Ok(Some(differences));
                    }
                }
                Ok(other) => unreachable!("{other:?} in answer to DiffSnapshots"),
                Err(ClientError::Master(MasterError::Changed(_)))
                    if after.is_some_and(|place| place.line == 0 || self.to.is_some()) =>
                {
                    told = told.max(self.after.take().map_or(0, |place| place.line));
                }
                Err(error) if is_unsupported(&error) && after.is_none() && told == 0 => {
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
