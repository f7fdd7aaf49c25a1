//! Versioning and object lock. The master keeps the history and enforces the locks; see
//! `docs/internals/versioning.md`. Only root can reach the history, so this module authorizes each use of it.
//!
//! A request that names a version is admitted with the bucket's current state. Others may have a cached one,
//! so they go by what the master says about their file, and take the other way if it refuses.

pub(crate) mod buckets;
pub(crate) mod deleting;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod reading;

use axum::http::{HeaderName, HeaderValue};
use cairn_client::{FileStatus, ObjectVersion, VersionId, Versioning};
use s3s::{S3Error, S3Response, S3Result, s3_error};

use crate::access::User;
use crate::errors::s3_error_for;
use crate::names::ObjectPath;

const VERSION_HEADER: HeaderName = HeaderName::from_static("x-amz-version-id");

pub(crate) fn no_such_version() -> S3Error {
    s3_error!(NoSuchVersion, "no such version")
}

pub(crate) fn parse_id(text: Option<&str>) -> S3Result<Option<VersionId>> {
    text.map(|text| text.parse().map_err(|_| no_such_version())).transpose()
}

/// Parses the version id of a query, in which an empty one counts as absent.
pub(crate) fn parse_parameter(text: Option<&str>) -> S3Result<Option<VersionId>> {
    parse_id(text.filter(|text| !text.is_empty()))
}

/// Returns the id and the lock of a file in a versioned bucket.
pub(crate) fn version_of(status: &FileStatus) -> ObjectVersion {
    status.version.as_deref().copied().unwrap_or_default()
}

/// Returns the id of an object that was just published. As in S3, a write does not report the id `null`.
pub(crate) fn published_id(status: &FileStatus) -> Option<String> {
    Some(version_of(status).id()).filter(|id| *id != VersionId::NULL).map(|id| id.to_string())
}

/// Builds a response with `x-amz-version-id`, for the operations for which `s3s` does not send it.
pub(crate) fn with_version<T>(output: T, id: Option<String>) -> S3Response<T> {
    let mut response = S3Response::new(output);
    response.headers.extend(id.and_then(|id| HeaderValue::try_from(id).ok()).map(|id| (VERSION_HEADER, id)));
    response
}

impl User {
    /// Returns the state with which the request's bucket was admitted, if it was versioned.
    pub(crate) fn versioning(&self) -> Option<Versioning> {
        self.admitted_bucket().ok()?.status.versioning.as_deref().copied()
    }

    /// Returns the state that the bucket at this path has now.
    pub(crate) async fn current_versioning(&self, bucket: &str) -> S3Result<Option<Versioning>> {
        let status = self.gateway.stat(bucket).await.map_err(|error| s3_error_for(error, bucket))?;
        Ok(status.versioning.as_deref().copied())
    }

    /// Whether the key has a history, as far as the admitted state of its bucket tells.
    pub(crate) fn has_history(&self, object: &ObjectPath) -> bool {
        self.versioning().is_some() && object.can_have_versions()
    }

    /// Whether this user owns the request's bucket, is root, or acts as the owner by a policy.
    fn owns_bucket(&self) -> bool {
        self.admitted_bucket().is_ok_and(|bucket| self.owns(&bucket.status))
    }
}
