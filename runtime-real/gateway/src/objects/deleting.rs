//! Deletion of objects and buckets. For a conditional delete, the master checks the file id and deletes in
//! one atomic step.

use std::collections::BTreeSet;

use cairn_client::{ClientError, FileId, MasterError};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};

use super::folders::Folder;
use crate::access::actions::DELETE_OBJECT;
use crate::access::decision::Target;
use crate::access::operations::Feature;
use crate::access::{Caller, User};
use crate::checks::{MAX_KEYS, check_version};
use crate::conditions::Conditions;
use crate::disconnects::Change;
use crate::errors::{is_denied, s3_error_for};
use crate::names::ObjectPath;
use crate::responses::{ApiResult, respond};
use crate::store::{ATTEMPTS, Store, parent};

/// The number of concurrent requests to the master for one `DeleteObjects` call.
pub(super) const DELETE_CONCURRENCY: usize = 16;

/// The remaining work for one object in a `DeleteObjects` call.
enum Remaining {
    /// Already done, or failed.
    Nothing(S3Result<()>),
    /// Delete this path as this user. With an id, only if it is still that file.
    File(Box<User>, String, Option<FileId>),
    /// Remove this folder as this user, if the other deletions leave it empty.
    Folder(Box<User>, ObjectPath),
}

/// Returns the code and message of an error, for a `DeleteObjects` response.
fn code_and_message(error: &S3Error) -> (String, Option<String>) {
    (error.code().as_str().to_owned(), error.message().map(str::to_owned))
}

pub(crate) async fn delete_object(
    store: &Store,
    req: S3Request<DeleteObjectInput>,
) -> ApiResult<DeleteObjectOutput> {
    check_version(req.input.version_id.as_deref())?;
    let user = User::of(&req.extensions)?;
    let object = store.root.object_path(&req.input.bucket, &req.input.key)?;
    match Conditions::of(&req.extensions) {
        conditions if object.is_directory => {
            if user.delete_marker(&object, &conditions).await? {
                user.delete_folder(&object).await?;
            }
        }
        conditions if conditions.is_empty() => user.delete(&object).await?,
        conditions => user.delete_if(&object, &conditions).await?,
    }
    respond(DeleteObjectOutput::default())
}

pub(crate) async fn delete_objects(
    store: &Store,
    req: S3Request<DeleteObjectsInput>,
) -> ApiResult<DeleteObjectsOutput> {
    let caller = Caller::of(&req.extensions)?;
    let Delete { objects, quiet } = req.input.delete;
    if objects.len() > MAX_KEYS as usize {
        return Err(s3_error!(MalformedXML, "one request can delete at most {MAX_KEYS} objects"));
    }
    let bucket = store.root.bucket(&req.input.bucket);
    let name = &*req.input.bucket;
    let found = caller.bucket_for(DELETE_OBJECT, name, Target::UnknownObjects).await?;
    let change: Change = req.extensions.get().cloned().unwrap_or_default();
    for object in objects.iter().flat_map(|object| store.root.object_path(name, &object.key)) {
        change.proceed(&object.path).await?;
    }
    let caller = &caller;
    let found = &found;
    let preparations = objects.clone().into_iter().map(|object| async move {
        let version = object.version_id.as_ref().map(|_| Feature::Version);
        let features =
            Vec::from_iter(version.into_iter().chain(object.e_tag.as_ref().map(|_| Feature::Etag)));
        // A long policy takes a while to evaluate for each of many keys.
        tokio::task::consume_budget().await;
        // No object can have an invalid key.
        let Ok(object_path) = store.root.object_path(name, &object.key) else {
            return Remaining::Nothing(Ok(()));
        };
        match caller.authorize_in(name, found, Target::Object(&object.key), &features).await {
            Ok(user) => user.prepare_delete(&object_path, &object).await,
            Err(refusal) => Remaining::Nothing(Err(refusal)),
        }
    });
    let mut prepared: Vec<Remaining> =
        stream::iter(preparations).buffered(DELETE_CONCURRENCY).collect().await;
    for acts_as_owner in [false, true] {
        delete_remaining(&bucket, &mut prepared, acts_as_owner).await?;
    }
    delete_folders(&mut prepared).await;
    let mut deleted = Vec::new();
    let mut errors = Vec::new();
    for (object, outcome) in objects.into_iter().zip(prepared) {
        let key = Some(object.key);
        let version_id = object.version_id;
        match outcome {
            Remaining::Nothing(Err(error)) => {
                let (code, message) = code_and_message(&error);
                errors.push(Error { code: Some(code), message, key, version_id });
            }
            _ => deleted.push(DeletedObject { key, version_id, ..DeletedObject::default() }),
        }
    }
    let deleted = if quiet == Some(true) { None } else { Some(deleted) };
    respond(DeleteObjectsOutput { deleted, errors: Some(errors), ..DeleteObjectsOutput::default() })
}

/// Deletes, in one request, the remaining files of the caller or else those that a policy lets the caller
/// delete as the bucket's owner.
async fn delete_remaining(bucket: &str, outcomes: &mut [Remaining], acts_as_owner: bool) -> S3Result<()> {
    let mut deleter = None;
    let mut files = Vec::new();
    let mut positions = Vec::new();
    for (at, remaining) in outcomes.iter().enumerate() {
        if let Remaining::File(user, path, expected_id) = remaining
            && user.acts_as_owner() == acts_as_owner
        {
            deleter.get_or_insert_with(|| user.clone());
            files.push((path.clone(), *expected_id));
            positions.push((at, parent(path).to_owned()));
        }
    }
    let Some(user) = deleter else { return Ok(()) };
    let results = user.delete_files(files).await.map_err(|error| s3_error_for(error, bucket))?;
    let mut emptied = BTreeSet::new();
    for ((at, directory), result) in positions.into_iter().zip(results) {
        outcomes[at] = Remaining::Nothing(match result {
            Ok(_) => {
                emptied.insert(directory);
                Ok(())
            }
            // The object did not exist.
            Err(MasterError::NotFound(_) | MasterError::IsADirectory(_) | MasterError::NotADirectory(_)) => {
                Ok(())
            }
            Err(error) => Err(s3_error_for(ClientError::Master(error), bucket)),
        });
    }
    user.prune_all(bucket, emptied).await;
    Ok(())
}

async fn delete_folders(outcomes: &mut [Remaining]) {
    let deletions = stream::iter(outcomes).for_each_concurrent(DELETE_CONCURRENCY, |outcome| async move {
        if let Remaining::Folder(user, folder) = outcome {
            *outcome = Remaining::Nothing(user.delete_folder(folder).await);
        }
    });
    deletions.boxed().await;
}

impl User {
    /// Checks the conditions on one entry of `DeleteObjects`, and returns the remaining work. Directory
    /// markers are deleted here.
    async fn prepare_delete(&self, object: &ObjectPath, identifier: &ObjectIdentifier) -> Remaining {
        let prepared = async {
            check_version(identifier.version_id.as_deref())?;
            if identifier.last_modified_time.is_some() || identifier.size.is_some() {
                return Err(s3_error!(
                    NotImplemented,
                    "deletes conditional on size or modification time are not supported; use the ETag"
                ));
            }
            let if_match = |etag: &ETag| Conditions {
                if_match: vec![ETagCondition::ETag(etag.clone())],
                ..Conditions::default()
            };
            match (&identifier.e_tag, object.is_directory) {
                (None, false) => Ok(Remaining::File(Box::new(self.clone()), object.path.clone(), None)),
                (etag, true) => {
                    let conditions = etag.as_ref().map(if_match).unwrap_or_default();
                    Ok(if self.delete_marker(object, &conditions).await? {
                        Remaining::Folder(Box::new(self.clone()), object.clone())
                    } else {
                        Remaining::Nothing(Ok(()))
                    })
                }
                (Some(etag), false) => {
                    let (status, metadata) = self.find(object).await?;
                    if_match(etag).check_changing(&status, &metadata)?;
                    Ok(Remaining::File(Box::new(self.clone()), object.path.clone(), Some(status.id)))
                }
            }
        };
        let prepared: S3Result<Remaining> = prepared.await;
        prepared.unwrap_or_else(|error| Remaining::Nothing(Err(error)))
    }

    /// Deletes a directory marker, if there is one. Returns whether its folder is to go too. A directory that
    /// was made or changed through another interface outlasts a marker, because clients add and delete
    /// markers unasked.
    async fn delete_marker(&self, object: &ObjectPath, conditions: &Conditions) -> S3Result<bool> {
        let (status, metadata) = match self.find(object).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey && conditions.if_match.is_empty() => {
                return Ok(conditions.is_empty());
            }
            found => found?,
        };
        conditions.check_changing(&status, &metadata)?;
        self.unmark(object, &status).await
    }

    /// Removes a folder if it holds no object, and then the directories that this leaves empty.
    async fn delete_folder(&self, folder: &ObjectPath) -> S3Result<()> {
        if self.remove_empty_folder(folder).await? == Folder::Removed {
            self.prune(&folder.bucket, parent(&folder.path)).await;
        }
        Ok(())
    }

    /// Deletes a file. Succeeds if it does not exist.
    async fn delete(&self, object: &ObjectPath) -> S3Result<()> {
        match self.delete_in_batch(object).await.map_err(|error| s3_error_for(error, &object.bucket))? {
            Ok(()) | Err(MasterError::IsADirectory(_) | MasterError::NotADirectory(_)) => {}
            Err(MasterError::NotFound(_)) => {
                let absent = self.absent(object).await;
                return if *absent.code() == S3ErrorCode::NoSuchKey { Ok(()) } else { Err(absent) };
            }
            Err(error) => return Err(s3_error_for(ClientError::Master(error), &object.bucket)),
        }
        Ok(())
    }

    /// Deletes a file if it satisfies the preconditions.
    async fn delete_if(&self, object: &ObjectPath, conditions: &Conditions) -> S3Result<()> {
        for _ in 0..ATTEMPTS {
            let (status, metadata) = match self.find(object).await {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey && conditions.if_match.is_empty() => {
                    return Ok(());
                }
                found => found?,
            };
            conditions.check_changing(&status, &metadata)?;
            let mut deleted = self.cluster.delete_if(&object.path, status.id).await;
            if deleted.as_ref().is_err_and(is_denied)
                && let Some(root) = self.overriding(parent(&object.path)).await
            {
                deleted = root.cluster.delete_if(&object.path, status.id).await;
            }
            match deleted {
                // Retry: the new object may also satisfy the preconditions.
                Err(ClientError::Master(MasterError::Changed(_) | MasterError::NotFound(_))) => {}
                deleted => {
                    deleted.map_err(|error| s3_error_for(error, &object.bucket))?;
                    self.prune(&object.bucket, parent(&object.path)).await;
                    return Ok(());
                }
            }
        }
        Err(s3_error!(SlowDown, "the object keeps being replaced; retry later"))
    }

    /// Deletes a bucket that contains no objects.
    pub(crate) async fn delete_bucket(&self, bucket: &str) -> S3Result<()> {
        if self.remove_empty_bucket(bucket).await.map_err(|error| s3_error_for(error, bucket))? {
            Ok(())
        } else {
            Err(s3_error!(BucketNotEmpty, "the bucket is not empty"))
        }
    }
}
