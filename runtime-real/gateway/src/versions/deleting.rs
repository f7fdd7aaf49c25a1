//! Adds delete markers, and removes versions by their ids.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use cairn_client::{
    ClientError, FileId, MasterError, Reason, RemoveIf, VersionAction, VersionChange, VersionId,
    VersionOutcome,
};
use cairn_core_types::message::MAX_VERSION_CHANGES;
use s3s::{S3ErrorCode, S3Result, s3_error};

use super::version_of;
use crate::access::User;
use crate::conditions::Conditions;
use crate::errors::{custom, s3_error_for};
use crate::names::ObjectPath;
use crate::objects::folders::Folder;
use crate::store::{ATTEMPTS, parent};

/// Keys have up to 1 KiB, and the master limits the size of a request.
const CHANGES_PER_REQUEST: usize = MAX_VERSION_CHANGES / 4;

/// What a deletion did to the versions of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// The key has no versions, or did not have the one that was named.
    #[default]
    Plain,
    AddedMarker(VersionId),
    RemovedMarker(VersionId),
    RemovedVersion,
}

impl Deletion {
    /// Returns the id of the delete marker that was added or removed.
    pub(crate) fn marker(self) -> Option<VersionId> {
        match self {
            Deletion::AddedMarker(id) | Deletion::RemovedMarker(id) => Some(id),
            Deletion::Plain | Deletion::RemovedVersion => None,
        }
    }
}

/// The removal of a version, which has been authorized.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    /// The user who creates the key's directories, if the predecessor needs them.
    user: User,
    object: ObjectPath,
    version: VersionId,
    bypasses_governance: bool,
}

impl Removal {
    fn change(&self) -> VersionChange {
        let Removal { version, bypasses_governance, .. } = *self;
        let action = VersionAction::Remove { version, condition: RemoveIf::Always, bypasses_governance };
        VersionChange { key: self.object.key().to_owned(), action }
    }

    /// Interprets the outcome of the first attempt. While the predecessor lacks a place, makes one and retries.
    async fn finish(&self, mut outcome: VersionOutcome) -> S3Result<Deletion> {
        let Removal { user, object, .. } = self;
        let in_the_way = || {
            let reason = "the previous version cannot become current, because a name cannot be both an object \
                and a directory of other objects: delete those objects or the older versions first";
            custom("KeyConflict", StatusCode::CONFLICT, reason)
        };
        for _ in 0..ATTEMPTS {
            match outcome {
                VersionOutcome::Done { version, is_marker: true } => {
                    return Ok(Deletion::RemovedMarker(version));
                }
                VersionOutcome::Done { .. } => return Ok(Deletion::RemovedVersion),
                VersionOutcome::Absent => return Ok(Deletion::Plain),
                VersionOutcome::Refused(MasterError::NotFound(_)) => match user.make_parents(object).await {
                    // The next attempt reports the file that is in the way.
                    Err(error) if *error.code() == S3ErrorCode::InvalidRequest => {}
                    made => made?,
                },
                VersionOutcome::Refused(MasterError::IsADirectory(_)) => {
                    if user.remove_empty_folder(object).await? == Folder::Kept {
                        return Err(in_the_way());
                    }
                }
                VersionOutcome::Refused(MasterError::NotADirectory(_)) => return Err(in_the_way()),
                VersionOutcome::Refused(error) => return Err(s3_error_for(error.into(), &object.bucket)),
            }
            outcome = user.change_version(&object.bucket, self.change()).await?;
        }
        Err(s3_error!(SlowDown, "other clients keep removing this object's directories; retry later"))
    }
}

/// Removes versions of one bucket, and then the directories that this leaves empty.
pub(crate) async fn remove_versions(removals: Vec<Removal>) -> S3Result<Vec<S3Result<Deletion>>> {
    let Some(Removal { user, object: ObjectPath { bucket, .. }, .. }) = removals.first() else {
        return Ok(Vec::new());
    };
    let root = user.to_root();
    // Oldest first, so that no version becomes current only to be removed too.
    let mut order: Vec<usize> = (0..removals.len()).collect();
    order.sort_by_key(|at| removals[*at].version);
    let changes = order.iter().map(|at| removals[*at].change()).collect();
    let outcomes =
        root.change_versions(bucket, changes).await.map_err(|error| s3_error_for(error, bucket))?;
    let mut results = Vec::from_iter(removals.iter().map(|_| Ok(Deletion::Plain)));
    for (at, outcome) in order.into_iter().zip(outcomes) {
        results[at] = removals[at].finish(outcome).await;
    }
    let directories: BTreeSet<String> =
        removals.iter().map(|removal| parent(&removal.object.path).to_owned()).collect();
    root.prune_all(bucket, directories).await;
    Ok(results)
}

impl User {
    /// Sends any number of changes to the master as this user.
    pub(crate) async fn change_versions(
        &self,
        bucket: &str,
        changes: Vec<VersionChange>,
    ) -> cairn_client::Result<Vec<VersionOutcome>> {
        let mut outcomes = Vec::new();
        for batch in changes.chunks(CHANGES_PER_REQUEST) {
            match self.cluster.change_versions(bucket, batch.to_vec()).await {
                // The earlier batches have been applied, which the client must learn.
                Err(ClientError::Master(error)) if !outcomes.is_empty() => {
                    outcomes.resize(changes.len(), VersionOutcome::Refused(error));
                    break;
                }
                batch => outcomes.extend(batch?),
            }
        }
        Ok(outcomes)
    }

    /// Makes one change that has been authorized.
    pub(super) async fn change_version(
        &self,
        bucket: &str,
        change: VersionChange,
    ) -> S3Result<VersionOutcome> {
        let outcomes = self.gateway.change_versions(bucket, vec![change]).await;
        let outcome = outcomes.map_err(|error| s3_error_for(error, bucket))?.pop();
        outcome.ok_or_else(|| s3_error!(InternalError, "the master reported no outcome"))
    }

    /// Moves files of one bucket to the trash, each only if it has the given id. In a versioned bucket, adds
    /// delete markers instead.
    pub(crate) async fn trash_or_mark(
        &self,
        files: &[(String, Option<FileId>)],
    ) -> cairn_client::Result<Vec<Result<Deletion, MasterError>>> {
        if self.versioning().is_some() {
            match self.add_markers(files).await {
                Err(ClientError::Master(error)) if error.reason() == Some(Reason::VersioningState) => {}
                results => return results,
            }
        }
        let results = self.cluster.delete_files(files.to_vec()).await?;
        let mut results = Vec::from_iter(results.into_iter().map(|result| result.map(|_| Deletion::Plain)));
        let is_refused = |at: &usize| results[*at].as_ref().is_err_and(MasterError::is_versioned);
        let refused: Vec<usize> = (0..files.len()).filter(is_refused).collect();
        let marked = self.add_markers(&Vec::from_iter(refused.iter().map(|at| files[*at].clone()))).await?;
        for (at, result) in refused.into_iter().zip(marked) {
            results[at] = result;
        }
        Ok(results)
    }

    async fn add_markers(
        &self,
        files: &[(String, Option<FileId>)],
    ) -> cairn_client::Result<Vec<Result<Deletion, MasterError>>> {
        let Some((first, _)) = files.first() else { return Ok(Vec::new()) };
        let bucket = self.root.bucket_of(first);
        let change = |(path, only): &(String, Option<FileId>)| VersionChange {
            key: path[bucket.len() + 1..].to_owned(),
            action: VersionAction::Delete { only: *only },
        };
        let outcomes = self.change_versions(bucket, files.iter().map(change).collect()).await?;
        let result = |(outcome, (path, _)): (_, &(String, _))| match outcome {
            VersionOutcome::Done { version, .. } => Ok(Deletion::AddedMarker(version)),
            VersionOutcome::Absent => Err(MasterError::NotFound(path.clone())),
            VersionOutcome::Refused(error) => Err(error),
        };
        Ok(outcomes.into_iter().zip(files).map(result).collect())
    }

    /// Checks that this user may remove a version of a key, or change its lock: the bucket's owner may, and
    /// the version's owner while that user may write to the key. `None` stands for the newest version.
    pub(crate) async fn check_control(&self, object: &ObjectPath, id: Option<VersionId>) -> S3Result<()> {
        if self.owns_bucket() {
            return Ok(());
        }
        match self.check_destination(object, &Conditions::default()).await {
            // An object in place of the key's directory does not protect the key's history.
            Err(error) if *error.code() != S3ErrorCode::InvalidRequest => return Err(error),
            _ => {}
        }
        match self.stat_version(object, id).await? {
            Some(status) if !self.owns(&status) => Err(s3_error!(
                AccessDenied,
                "only its owner, the bucket's owner and the bucket policy can remove or lock a version"
            )),
            _ => Ok(()),
        }
    }

    /// Checks the permission and the conditions for removing a version.
    pub(crate) async fn prepare_removal(
        &self,
        object: &ObjectPath,
        version: VersionId,
        conditions: &Conditions,
        bypasses_governance: bool,
    ) -> S3Result<Removal> {
        self.check_control(object, Some(version)).await?;
        // A write could replace that version between the check of the conditions and the removal.
        if !conditions.is_empty()
            && version == VersionId::NULL
            && self.versioning().is_some_and(|state| state.is_suspended)
        {
            let reason = "while versioning is suspended, the version null cannot be removed conditionally";
            return Err(s3_error!(NotImplemented, "{reason}"));
        }
        if !conditions.is_empty()
            && let Some(status) = self.stat_version(object, Some(version)).await?
        {
            if version_of(&status).is_marker && !conditions.if_match.is_empty() {
                return Err(s3_error!(PreconditionFailed, "a delete marker has no ETag"));
            }
            conditions.check_changing(&status, &self.visible_metadata(&status))?;
        }
        Ok(Removal { user: self.clone(), object: object.clone(), version, bypasses_governance })
    }
}
