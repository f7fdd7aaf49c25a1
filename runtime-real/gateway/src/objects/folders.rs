//! Removes empty folders: trees of directories that hold no object. S3 has no such thing, so one must not
//! block a key or the deletion of a bucket. Directories go to the trash one at a time, and the master refuses
//! each if another client has put something into it.

use crate::objects::directories::DirectoryRemoval;
use cairn_client::{ClientError, FileStatus, Listing, MasterError};
use cairn_core_types::error::Reason;
use futures_util::{StreamExt as _, stream};
use s3s::S3Result;

use super::deleting::DELETE_CONCURRENCY;
use crate::access::User;
use crate::errors::{if_exists, is_denied, is_outage, s3_error_for};
use crate::metadata::ObjectMetadata;
use crate::names::{ObjectPath, SNAPSHOTS};
use crate::store::parent;

/// The result of trying to remove a folder.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Folder {
    /// There is no directory at the path.
    Absent,
    Kept,
    Removed,
}

/// What a walk does with each directory, after those in it.
#[derive(Clone, Copy)]
enum Step {
    Nothing,
    /// Ends the walk if the directory has settings of its own.
    CheckSettings,
    Remove,
}

/// A directory that is being walked.
struct Level {
    directory: FileStatus,
    listing: Listing,
    /// The subdirectories of the current page that have entries.
    unvisited: Vec<FileStatus>,
}

fn is_no_object(status: &FileStatus) -> bool {
    status.directory && !ObjectMetadata::of(status).marker
}

impl User {
    /// Removes the directory at an object's path, unless it holds an object, or it or a directory in it has a
    /// storage class, a quota, snapshots or extended attributes.
    pub(crate) async fn remove_empty_folder(&self, object: &ObjectPath) -> S3Result<Folder> {
        self.remove_folder(object, None).await
    }

    /// Like [`User::remove_empty_folder`], to make way for the file `staged`. The folder stays if a quota
    /// would refuse that file.
    pub(crate) async fn replace_empty_folder(&self, staged: &str, object: &ObjectPath) -> S3Result<Folder> {
        self.remove_folder(object, Some(staged)).await
    }

    async fn remove_folder(&self, object: &ObjectPath, staged: Option<&str>) -> S3Result<Folder> {
        let mut admission = Ok(());
        let removal = async {
            let top = if_exists(self.cluster.stat(&object.path).await)?;
            let Some(top) = top.filter(|top| top.directory) else { return Ok(Folder::Absent) };
            if let Some(staged) = staged {
                admission = self.check_quota(object, staged).await;
            }
            let is_removed = admission.is_ok()
                && is_no_object(&top)
                && !format!("{}/", object.path).contains(&format!("/{SNAPSHOTS}"))
                && self
                    .remove_tree(FileStatus { path: object.path.clone(), ..top }, Step::CheckSettings)
                    .await?;
            Ok(if is_removed { Folder::Removed } else { Folder::Kept })
        };
        let removed = Box::pin(removal).await;
        admission?;
        match removed {
            // The request's key names no object, so a refusal is not its error, unless the whole bucket is
            // read-only.
            Err(ClientError::Master(error))
                if error.is_versioned()
                    || !is_outage(&error) && error.reason() != Some(Reason::ReadOnlySnapshot) =>
            {
                Ok(Folder::Kept)
            }
            removed => removed.map_err(|error| s3_error_for(error, &object.bucket)),
        }
    }

    /// Removes a bucket and its directories, whatever their settings. Returns false if it holds an object or
    /// has a history.
    pub(super) async fn remove_empty_bucket(&self, bucket: &str) -> cairn_client::Result<bool> {
        match self.cluster.delete(bucket, false).await {
            Err(ClientError::Master(MasterError::NotEmpty(_))) => {}
            Err(ClientError::Master(error)) if error.is_versioned() => return Ok(false),
            deleted => return deleted.map(|_| true),
        }
        let top = FileStatus { path: bucket.to_owned(), ..self.cluster.stat(bucket).await? };
        self.remove_tree(top, Step::Nothing).await
    }

    /// Removes a tree if all of it passes `check`, and returns whether it did.
    async fn remove_tree(&self, top: FileStatus, check: Step) -> cairn_client::Result<bool> {
        // The master's counters spare the walk in the common case.
        let has_files = self.usage(top.path.clone()).await?.files > 0;
        Ok(!has_files && self.walk(top.clone(), check).await? && self.walk(top, Step::Remove).await?)
    }

    /// Applies a step to all directories of a tree, with one page in memory for each level. Returns false at
    /// the first object, or when the step does.
    async fn walk(&self, top: FileStatus, step: Step) -> cairn_client::Result<bool> {
        // As root, because the markers in other users' private directories count too.
        let enter = |directory: FileStatus| Level {
            listing: self.gateway.list(&*directory.path),
            directory,
            unvisited: Vec::new(),
        };
        let mut levels = vec![enter(top)];
        while let Some(mut level) = levels.pop() {
            if let Some(next) = level.unvisited.pop() {
                levels.extend([level, enter(next)]);
                continue;
            }
            let Some(page) = if_exists(level.listing.next_page().await)?.flatten() else {
                if !self.apply(step, level.directory).await? {
                    return Ok(false);
                }
                continue;
            };
            if !page.iter().all(is_no_object) {
                return Ok(false);
            }
            let mut leaves = Vec::new();
            for entry in page {
                let entry = FileStatus { path: format!("{}/{}", level.directory.path, entry.path), ..entry };
                if entry.length == 0 { leaves.push(entry) } else { level.unvisited.push(entry) }
            }
            let steps = stream::iter(leaves).map(|leaf| self.apply(step, leaf));
            let results: Vec<_> = steps.buffer_unordered(DELETE_CONCURRENCY).collect().await;
            for result in results {
                if !result? {
                    return Ok(false);
                }
            }
            levels.push(level);
        }
        Ok(true)
    }

    /// Returns whether the walk goes on.
    async fn apply(&self, step: Step, directory: FileStatus) -> cairn_client::Result<bool> {
        let path = &*directory.path;
        let result = match step {
            Step::Nothing => Ok(true),
            Step::CheckSettings => {
                self.is_configured(path, &directory).await.map(|is_configured| !is_configured)
            }
            Step::Remove => self.trash_directory(path).await.map(|()| true),
        };
        match result {
            // Another client has removed the directory, or has stored an object in it or in its place.
            Err(ClientError::Master(MasterError::NotFound(_))) => Ok(true),
            Err(ClientError::Master(MasterError::NotEmpty(_) | MasterError::NotADirectory(_))) => Ok(false),
            Err(ClientError::Master(error)) if error.is_versioned() => Ok(false),
            result => result,
        }
    }

    /// Moves an empty directory to the trash. The bucket's owner can do that in other users' directories too.
    async fn trash_directory(&self, path: &str) -> cairn_client::Result<()> {
        let removed = self.remove_directory(path, DirectoryRemoval::ToTrash).await;
        if removed.as_ref().is_err_and(is_denied)
            && path != self.root.bucket_of(path)
            && let Some(root) = self.overriding(parent(path)).await
        {
            return root.remove_directory(path, DirectoryRemoval::ToTrash).await;
        }
        removed
    }
}
