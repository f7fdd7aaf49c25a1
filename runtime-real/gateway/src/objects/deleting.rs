//! Deletion of objects and buckets. For a conditional delete, the master checks the file id and deletes in
//! one atomic step.

use std::collections::BTreeSet;

use cairn_client::{ClientError, FileId, FileStatus, MasterError};
use futures_util::{StreamExt as _, stream};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};

use crate::access::actions::DELETE_OBJECT;
use crate::access::decision::Target;
use crate::access::operations::Feature;
use crate::access::{Caller, User};
use crate::checks::{MAX_KEYS, check_version};
use crate::conditions::Conditions;
use crate::errors::{is_denied, is_missing, s3_error_for};
use crate::metadata::ObjectMetadata;
use crate::names::ObjectPath;
use crate::responses::{ApiResult, respond};
use crate::store::{ATTEMPTS, Store, parent};

/// The number of concurrent requests to the master for one `DeleteObjects` call.
pub(super) const DELETE_CONCURRENCY: usize = 16;
/// The maximum number of empty directories that `DeleteBucket` removes with the bucket.
const MAX_DIRECTORIES: usize = 1_000;

/// The remaining work for one object in a `DeleteObjects` call.
enum Remaining {
    /// Already done, or failed.
    Nothing(S3Result<()>),
    /// Delete this path as this user. With an id, only if it is still that file.
    File(Box<User>, String, Option<FileId>),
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
    let (caller, found) = (&caller, &found);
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
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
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

/// Deletes, in one request, the remaining files of the caller or else those that a policy lets the caller delete
/// as the bucket's owner.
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
                (None, true) => self.delete(object).await.map(|()| Remaining::Nothing(Ok(()))),
                (Some(etag), true) => {
                    self.delete_if(object, &if_match(etag)).await.map(|()| Remaining::Nothing(Ok(())))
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

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, object: &ObjectPath) -> S3Result<()> {
        if object.is_directory {
            return match self.find(object).await {
                Ok((status, _)) => self.unmark(object, &status).await,
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey => Ok(()),
                Err(error) => Err(error),
            };
        }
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

    /// Deletes an object if it satisfies the preconditions.
    async fn delete_if(&self, object: &ObjectPath, conditions: &Conditions) -> S3Result<()> {
        for _ in 0..ATTEMPTS {
            let (status, metadata) = match self.find(object).await {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey && conditions.if_match.is_empty() => {
                    return Ok(());
                }
                found => found?,
            };
            conditions.check_changing(&status, &metadata)?;
            if status.directory {
                return self.unmark(object, &status).await;
            }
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
        let to_s3_error = |error| s3_error_for(error, bucket);
        let not_empty = || s3_error!(BucketNotEmpty, "the bucket is not empty");
        match self.cluster.delete(bucket, false).await {
            Err(ClientError::Master(MasterError::NotEmpty(_))) => {}
            deleted => return deleted.map(drop).map_err(to_s3_error),
        }
        // The bucket may contain only empty directories.
        let mut directories = vec![bucket.to_owned()];
        let mut at = 0;
        while let Some(directory) = directories.get(at).cloned() {
            let mut listing = self.cluster.list(&*directory);
            // A directory that the user cannot list must be assumed to contain objects.
            let listing_error = |error| if is_denied(&error) { not_empty() } else { to_s3_error(error) };
            while let Some(page) = listing.next_page().await.map_err(listing_error)? {
                let has_no_object =
                    |status: &FileStatus| status.directory && !ObjectMetadata::of(status).marker;
                if !page.iter().all(has_no_object) || directories.len() + page.len() > MAX_DIRECTORIES {
                    return Err(not_empty());
                }
                directories.extend(page.iter().map(|status| format!("{directory}/{}", status.path)));
            }
            at += 1;
        }
        for directory in directories.iter().rev() {
            let mut deleted = self.cluster.delete(&**directory, false).await;
            if directory != bucket
                && deleted.as_ref().is_err_and(is_denied)
                && let Some(root) = self.overriding(parent(directory)).await
            {
                deleted = root.cluster.delete(&**directory, false).await;
            }
            match deleted {
                // Another client stored an object there in the meantime.
                Err(ClientError::Master(MasterError::NotEmpty(_))) => return Err(not_empty()),
                Err(error) if is_missing(&error) => {}
                deleted => drop(deleted.map_err(to_s3_error)?),
            }
        }
        Ok(())
    }
}
