//! Finds the version that a request names, and reports the version that it found.
//!
//! The current version has the permissions of its file. A noncurrent one has them too, and is moreover open
//! only to its owner and the bucket's, because the directories that once protected it may be gone.

use axum::http::header::{ALLOW, LAST_MODIFIED};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use cairn_client::{ClientError, FileKind, FileReader, FileStatus, MasterError, VersionId};
use cairn_core_types::message::HISTORY_DIRECTORY;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

use super::{VERSION_HEADER, no_such_version, version_of};
use crate::access::User;
use crate::conditions::date_header;
use crate::errors::{is_denied, is_missing, s3_error_for};
use crate::metadata::{ObjectMetadata, modified};
use crate::names::ObjectPath;
use crate::permissions::{READ, WRITE};
use crate::store::{ATTEMPTS, not_readable};

const MARKER_HEADER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// What a request changes in an existing version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attribute {
    Tags,
    Acl,
}

fn keeps_moving() -> S3Error {
    s3_error!(SlowDown, "other requests keep changing this object's versions; retry later")
}

fn marker_headers(marker: &FileStatus) -> HeaderMap {
    let id = HeaderValue::try_from(version_of(marker).id().to_string()).ok();
    let headers = [(MARKER_HEADER, Some(HeaderValue::from_static("true"))), (VERSION_HEADER, id)];
    headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns the error for a request that names a delete marker by its id.
pub(super) fn marker_not_allowed(marker: &FileStatus) -> S3Error {
    let mut headers = marker_headers(marker);
    headers.insert(ALLOW, HeaderValue::from_static("DELETE"));
    headers.extend(date_header(&modified(marker)).map(|date| (LAST_MODIFIED, date)));
    let mut error = s3_error!(MethodNotAllowed, "this version is a delete marker, which can only be deleted");
    error.set_headers(headers);
    error
}

/// Converts an error in finding the source of a copy.
pub(crate) fn source_error(error: S3Error) -> S3Error {
    match error.code() {
        S3ErrorCode::MethodNotAllowed => s3_error!(InvalidRequest, "the source is a delete marker"),
        // Its headers would seem to describe the destination.
        S3ErrorCode::NoSuchKey => s3_error!(NoSuchKey, "no such object"),
        _ => error,
    }
}

impl User {
    /// Returns a version or delete marker, or with `None` the newest. It checks no permission.
    pub(super) async fn stat_version(
        &self,
        object: &ObjectPath,
        id: Option<VersionId>,
    ) -> S3Result<Option<FileStatus>> {
        match self.gateway.stat_version(&*object.bucket, object.key(), id).await {
            Ok(status) => Ok(Some(status)),
            Err(ClientError::Master(MasterError::NotFound(path))) if path != object.bucket => Ok(None),
            Err(error) => Err(s3_error_for(error, &object.bucket)),
        }
    }

    /// Returns the error for a key without a current version in a versioned bucket.
    pub(crate) async fn without_current_version(&self, object: &ObjectPath) -> S3Error {
        let mut error = s3_error!(NoSuchKey, "no such object");
        error.set_headers(match self.stat_version(object, None).await {
            Ok(Some(newest)) if version_of(&newest).is_marker => marker_headers(&newest),
            Ok(_) => HeaderMap::from_iter([(MARKER_HEADER, HeaderValue::from_static("false"))]),
            Err(error) => return error,
        });
        error
    }

    /// Like [`User::readable`], for the version that the request names, if it names one.
    pub(crate) async fn readable_version(
        &self,
        object: &ObjectPath,
    ) -> S3Result<(FileStatus, ObjectMetadata)> {
        match self.version() {
            Some(id) if self.has_history(object) => Box::pin(self.readable_by_id(object, id)).await,
            None | Some(VersionId::NULL) => self.readable(object).await,
            Some(_) => Err(no_such_version()),
        }
    }

    async fn readable_by_id(
        &self,
        object: &ObjectPath,
        id: VersionId,
    ) -> S3Result<(FileStatus, ObjectMetadata)> {
        for _ in 0..ATTEMPTS {
            let (current, version) =
                tokio::join!(self.cluster.stat(&object.path), self.stat_version(object, Some(id)));
            // A directory that the user may not search hides which versions exist.
            if current.as_ref().is_err_and(is_denied) {
                return Err(not_readable());
            }
            let Some(status) = version? else {
                if id == VersionId::NULL && current.is_ok_and(|current| object.leads_into_snapshot(&current))
                {
                    return self.readable(object).await;
                }
                let may_know = self.may_learn_absence(object.key());
                return Err(if may_know { no_such_version() } else { not_readable() });
            };
            if status.path == object.path {
                match self.readable(object).await {
                    Ok(found) if found.0.node == status.node || status.kind == FileKind::Link => {
                        return Ok(found);
                    }
                    Err(error) if *error.code() != S3ErrorCode::NoSuchKey => return Err(error),
                    Err(error) if status.kind != FileKind::Regular => return Err(error),
                    // It has just become noncurrent.
                    _ => continue,
                }
            }
            if !self.owns(&status) && !self.owns_bucket() {
                return Err(s3_error!(
                    AccessDenied,
                    "a noncurrent version is open only to its owner, the bucket's owner and the bucket policy"
                ));
            }
            if version_of(&status).is_marker {
                return Err(marker_not_allowed(&status));
            }
            if status.kind != FileKind::Regular {
                return Err(s3_error!(NoSuchVersion, "this version is a symbolic link or a special file"));
            }
            self.check_readable(&status)?;
            let metadata = ObjectMetadata::of(&status);
            return Ok((status, metadata));
        }
        Err(keeps_moving())
    }

    /// Whether [`User::readable_version`] found this file in the history.
    pub(crate) fn is_noncurrent(&self, object: &ObjectPath, status: &FileStatus) -> bool {
        let first_name = status.path.get(object.bucket.len()..).and_then(|key| key.split('/').nth(1));
        self.version().is_some() && self.has_history(object) && first_name == Some(HISTORY_DIRECTORY)
    }

    /// Returns the user that can reach the file of a readable version: root, if it is in the history.
    pub(crate) fn reader_of(&self, object: &ObjectPath, status: &FileStatus) -> User {
        if self.is_noncurrent(object, status) { self.to_root() } else { self.clone() }
    }

    /// Whether the permissions of a file let this user change an attribute.
    pub(crate) fn may_change(&self, status: &FileStatus, attribute: Attribute) -> bool {
        self.owns(status) || attribute == Attribute::Tags && self.may(status, WRITE)
    }

    /// Permits a change of a readable version. Returns the user that makes it, and the place of its file.
    pub(crate) fn editor_of(
        &self,
        object: &ObjectPath,
        status: &FileStatus,
        attribute: Attribute,
    ) -> S3Result<(User, ObjectPath)> {
        if !self.is_noncurrent(object, status) {
            Ok((self.clone(), object.clone()))
        } else if self.may_change(status, attribute) {
            Ok((self.to_root(), ObjectPath { path: status.path.clone(), ..object.clone() }))
        } else {
            Err(s3_error!(AccessDenied, "you do not have permission to change this version"))
        }
    }

    /// Like [`User::open`], for the version that the request names, if it names one.
    pub(crate) async fn open_version(
        &self,
        object: &ObjectPath,
    ) -> S3Result<(FileStatus, ObjectMetadata, Option<FileReader>)> {
        match self.version() {
            Some(id) if self.has_history(object) => Box::pin(self.open_by_id(object, id)).await,
            None | Some(VersionId::NULL) => self.open(object).await,
            Some(_) => Err(no_such_version()),
        }
    }

    async fn open_by_id(
        &self,
        object: &ObjectPath,
        id: VersionId,
    ) -> S3Result<(FileStatus, ObjectMetadata, Option<FileReader>)> {
        for _ in 0..ATTEMPTS {
            let (status, metadata) = self.readable_by_id(object, id).await?;
            // As root, so that the download outlasts a move into or out of the history.
            match self.gateway.open(&status.path).await {
                Ok(reader) if reader.id() == status.id => return Ok((status, metadata, Some(reader))),
                Err(error) if !is_missing(&error) => return Err(s3_error_for(error, &object.bucket)),
                _ => {}
            }
        }
        Err(keeps_moving())
    }

    /// Returns the metadata of a version if this user may read it.
    pub(super) fn visible_metadata(&self, status: &FileStatus) -> ObjectMetadata {
        let is_open = version_of(status).is_latest || self.owns(status) || self.owns_bucket();
        if is_open && self.may(status, READ) { ObjectMetadata::of(status) } else { ObjectMetadata::default() }
    }

    /// Whether the bucket was versioned when an object was found with this status.
    pub(crate) async fn is_versioned(&self, object: &ObjectPath, status: &FileStatus) -> S3Result<bool> {
        let was_versioned = self.versioning().is_some();
        // The file's status is current, but conclusive only if it agrees: a file keeps its id when versioning
        // is turned off, and may have another name in a versioned bucket.
        let agrees =
            status.write_access.is_read_only == was_versioned && (was_versioned || status.version.is_none());
        if !object.can_have_versions() || object.leads_into_snapshot(status) {
            Ok(false)
        } else if agrees {
            Ok(was_versioned)
        } else {
            Ok(Box::pin(self.current_versioning(&object.bucket)).await?.is_some())
        }
    }

    /// Returns the `x-amz-version-id` of an object that a request has found.
    pub(crate) async fn found_id(
        &self,
        object: &ObjectPath,
        status: &FileStatus,
    ) -> S3Result<Option<String>> {
        // A symbolic link is older than the bucket's versioning, whatever its target is.
        let own = if status.path == object.path { version_of(status).id() } else { VersionId::NULL };
        Ok(self.is_versioned(object, status).await?.then(|| self.version().unwrap_or(own).to_string()))
    }
}
