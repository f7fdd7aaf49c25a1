//! Deletion of objects and buckets. For a conditional delete, the master checks the file id and deletes in
//! one atomic step.

use std::collections::BTreeSet;

use cairn_client::{ClientError, FileId, FileStatus, MasterError, Replaces};
use futures_util::{StreamExt as _, stream};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};

use crate::checks::{MAX_KEYS, check_version};
use crate::conditions::Conditions;
use crate::errors::{if_there, is_denied, is_missing, refused};
use crate::http::User;
use crate::metadata::Notes;
use crate::names::Place;
use crate::responses::{Answer, answer};
use crate::store::{ATTEMPTS, DIRECTORY_MODE, Store, parent};

/// The number of concurrent requests to the master for one `DeleteObjects` call.
const DELETE_CONCURRENCY: usize = 16;
/// The maximum number of empty directories that `DeleteBucket` removes with the bucket.
const MAX_DIRECTORIES: usize = 1_000;

/// The remaining work for one object in a `DeleteObjects` call.
enum Remaining {
    /// Already done, or failed.
    Nothing(S3Result<()>),
    /// Delete this path. With an id, only if it is still that file.
    File(String, Option<FileId>),
}

/// Whether a directory is empty and existed only to contain objects. A directory with customized permissions
/// is kept, because they also apply to future objects.
fn is_superfluous(directory: &FileStatus) -> bool {
    let notes = Notes::of(directory);
    directory.length == 0 && !notes.marker && directory.mode == notes.asked.unwrap_or(DIRECTORY_MODE)
}

/// Returns the code and message of an error, for a `DeleteObjects` response.
fn code_and_message(error: &S3Error) -> (String, Option<String>) {
    (error.code().as_str().to_owned(), error.message().map(str::to_owned))
}

pub(crate) async fn one(store: &Store, req: S3Request<DeleteObjectInput>) -> Answer<DeleteObjectOutput> {
    check_version(req.input.version_id.as_deref())?;
    let user = User::of(&req.extensions)?;
    let place = store.root.place(&req.input.bucket, &req.input.key)?;
    match Conditions::of(&req.extensions) {
        conditions if conditions.are_none() => user.delete(&place).await?,
        conditions => user.delete_if(&place, &conditions).await?,
    }
    answer(DeleteObjectOutput::default())
}

pub(crate) async fn many(store: &Store, req: S3Request<DeleteObjectsInput>) -> Answer<DeleteObjectsOutput> {
    let user = User::of(&req.extensions)?;
    let Delete { objects, quiet } = req.input.delete;
    if objects.len() > MAX_KEYS as usize {
        return Err(s3_error!(MalformedXML, "one request can delete at most {MAX_KEYS} objects"));
    }
    let bucket = store.root.bucket(&req.input.bucket);
    let (asker, bucket_name) = (&user, &*req.input.bucket);
    let looks = objects.clone().into_iter().map(|object| async move {
        match store.root.place(bucket_name, &object.key) {
            Ok(place) => asker.look(&place, &object).await,
            // No object can have an invalid key.
            Err(_) => Remaining::Nothing(Ok(())),
        }
    });
    let looked: Vec<Remaining> = stream::iter(looks).buffered(DELETE_CONCURRENCY).collect().await;
    let mut files: Vec<(String, Option<FileId>)> = Vec::new();
    for left in &looked {
        if let Remaining::File(path, only) = left {
            files.push((path.clone(), *only));
        }
    }
    let answers = user.cluster.delete_files(files).await.map_err(|error| refused(error, &bucket))?;
    let (mut answers, mut emptied) = (answers.into_iter(), BTreeSet::new());
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (object, left) in objects.into_iter().zip(&looked) {
        let done = match left {
            Remaining::Nothing(Ok(())) => Ok(()),
            Remaining::Nothing(Err(error)) => Err(code_and_message(error)),
            Remaining::File(path, _) => match answers.next() {
                Some(Ok(_)) => {
                    emptied.insert(parent(path).to_owned());
                    Ok(())
                }
                // The object did not exist.
                Some(Err(
                    MasterError::NotFound(_) | MasterError::IsADirectory(_) | MasterError::NotADirectory(_),
                ))
                | None => Ok(()),
                Some(Err(error)) => Err(code_and_message(&refused(ClientError::Master(error), &bucket))),
            },
        };
        let key = Some(object.key);
        match done {
            Ok(()) => deleted.push(DeletedObject { key, ..DeletedObject::default() }),
            Err((code, message)) => {
                errors.push(Error { code: Some(code), message, key, version_id: None });
            }
        }
    }
    let within = &*bucket;
    let tidies = emptied.into_iter().map(|path| async move { asker.tidy(within, &path).await });
    stream::iter(tidies).buffer_unordered(DELETE_CONCURRENCY).collect::<()>().await;
    let deleted = Some(deleted).filter(|_| quiet != Some(true));
    answer(DeleteObjectsOutput { deleted, errors: Some(errors), ..DeleteObjectsOutput::default() })
}

impl User {
    /// Checks the conditions on one entry of `DeleteObjects`, and returns the remaining work. Directory
    /// markers are deleted here.
    async fn look(&self, place: &Place, meant: &ObjectIdentifier) -> Remaining {
        let looked = async {
            check_version(meant.version_id.as_deref())?;
            if meant.last_modified_time.is_some() || meant.size.is_some() {
                return Err(s3_error!(
                    NotImplemented,
                    "deletes conditional on size or modification time are not supported; use the ETag"
                ));
            }
            let only = |etag: &ETag| Conditions {
                if_match: vec![ETagCondition::ETag(etag.clone())],
                ..Conditions::default()
            };
            match (&meant.e_tag, place.is_directory) {
                (None, false) => Ok(Remaining::File(place.path.clone(), None)),
                (None, true) => self.delete(place).await.map(|()| Remaining::Nothing(Ok(()))),
                (Some(etag), true) => {
                    self.delete_if(place, &only(etag)).await.map(|()| Remaining::Nothing(Ok(())))
                }
                (Some(etag), false) => {
                    let (status, notes) = self.find(place).await?;
                    only(etag).check_changing(&status, &notes)?;
                    Ok(Remaining::File(place.path.clone(), Some(status.id)))
                }
            }
        };
        let looked: S3Result<Remaining> = looked.await;
        looked.unwrap_or_else(|error| Remaining::Nothing(Err(error)))
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, place: &Place) -> S3Result<()> {
        if place.is_directory {
            return match self.find(place).await {
                Ok((status, _)) => self.unmark(place, &status).await,
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey => Ok(()),
                Err(error) => Err(error),
            };
        }
        let answers = self.cluster.delete_files([(place.path.clone(), None)]).await;
        match answers.map_err(|error| refused(error, &place.bucket))?.pop() {
            Some(Ok(_)) => self.tidy(&place.bucket, parent(&place.path)).await,
            Some(Err(MasterError::NotFound(_))) => {
                let absent = self.absent(place).await;
                return if *absent.code() == S3ErrorCode::NoSuchKey { Ok(()) } else { Err(absent) };
            }
            Some(Err(MasterError::IsADirectory(_) | MasterError::NotADirectory(_))) | None => {}
            Some(Err(error)) => return Err(refused(ClientError::Master(error), &place.bucket)),
        }
        Ok(())
    }

    /// Deletes an object if it satisfies the preconditions.
    async fn delete_if(&self, place: &Place, conditions: &Conditions) -> S3Result<()> {
        for _ in 0..ATTEMPTS {
            let (status, notes) = match self.find(place).await {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey && conditions.if_match.is_empty() => {
                    return Ok(());
                }
                found => found?,
            };
            conditions.check_changing(&status, &notes)?;
            if status.directory {
                return self.unmark(place, &status).await;
            }
            match self.cluster.delete_if(&place.path, status.id).await {
                // Retry: the new object may also satisfy the preconditions.
                Err(ClientError::Master(MasterError::Changed(_) | MasterError::NotFound(_))) => {}
                deleted => {
                    deleted.map_err(|error| refused(error, &place.bucket))?;
                    self.tidy(&place.bucket, parent(&place.path)).await;
                    return Ok(());
                }
            }
        }
        Err(s3_error!(SlowDown, "the object keeps being replaced; retry later"))
    }

    /// Deletes a directory marker. The directory stays if it contains other objects.
    async fn unmark(&self, place: &Place, directory: &FileStatus) -> S3Result<()> {
        let asked = Notes::of(directory).asked;
        let left = asked.map(|_| Notes { asked, ..Notes::default() }.text()).unwrap_or_default();
        let done = self.cluster.publish(&place.path, &place.path, Replaces::File(directory.id), left).await;
        if_there(done).map_err(|error| refused(error, &place.bucket))?;
        self.tidy(&place.bucket, &place.path).await;
        Ok(())
    }

    /// Deletes a bucket that contains no objects.
    pub(crate) async fn delete_bucket(&self, bucket: &str) -> S3Result<()> {
        let to_s3_error = |error| refused(error, bucket);
        let has_objects = || s3_error!(BucketNotEmpty, "the bucket is not empty");
        match self.cluster.delete(bucket, false).await {
            Err(ClientError::Master(MasterError::NotEmpty(_))) => {}
            deleted => return deleted.map(drop).map_err(to_s3_error),
        }
        // The bucket may contain only empty directories.
        let (mut directories, mut at) = (vec![bucket.to_owned()], 0);
        while let Some(directory) = directories.get(at).cloned() {
            let mut listing = self.cluster.list(&*directory);
            // A directory that the user cannot list must be assumed to contain objects.
            let hidden = |error| if is_denied(&error) { has_objects() } else { to_s3_error(error) };
            while let Some(page) = listing.next_page().await.map_err(hidden)? {
                let has_none = |status: &FileStatus| status.directory && !Notes::of(status).marker;
                if !page.iter().all(has_none) || directories.len() + page.len() > MAX_DIRECTORIES {
                    return Err(has_objects());
                }
                directories.extend(page.iter().map(|status| format!("{directory}/{}", status.path)));
            }
            at += 1;
        }
        for directory in directories.iter().rev() {
            match self.cluster.delete(&**directory, false).await {
                // Another client stored an object there in the meantime.
                Err(ClientError::Master(MasterError::NotEmpty(_))) => return Err(has_objects()),
                Err(error) if is_missing(&error) => {}
                deleted => drop(deleted.map_err(to_s3_error)?),
            }
        }
        Ok(())
    }

    /// Removes a directory and then its ancestors within the bucket, as long as they are empty and not
    /// needed.
    async fn tidy(&self, bucket: &str, mut path: &str) {
        while path.len() > bucket.len() {
            let Ok(above) = self.cluster.stat(path).await else { break };
            if !is_superfluous(&above) {
                break;
            }
            // This fails, as it should, if another client has just stored an object there.
            let Ok(entry) = self.cluster.delete(path, false).await else { break };
            let _ = self.cluster.purge_trash(&[entry]).await;
            path = parent(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_directory_with_custom_mode_is_kept() {
        let directory = |mode, notes: Notes| FileStatus {
            directory: true,
            mode,
            notes: notes.text(),
            ..crate::tests::status()
        };
        assert!(is_superfluous(&directory(0o755, Notes::default())));
        assert!(!is_superfluous(&directory(0o700, Notes::default())));
        assert!(!is_superfluous(&FileStatus { length: 1, ..directory(0o755, Notes::default()) }));
        // Permissions that a directory marker requested do not outlive it.
        let asked = Notes { asked: Some(0o700), ..Notes::default() };
        assert!(!is_superfluous(&directory(0o700, Notes { marker: true, ..asked.clone() })));
        assert!(is_superfluous(&directory(0o700, asked.clone())));
        assert!(!is_superfluous(&directory(0o750, asked)));
    }
}
