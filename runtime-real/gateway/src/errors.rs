//! Maps Cairn errors to S3 errors.

use axum::http::StatusCode;
use cairn_client::{ClientError, MasterError, Reason};
use cairn_core_types::error::Denial;
use s3s::stream::aws_chunked_stream::AwsChunkedStreamError;
use s3s::stream::upload_stream::UploadStreamError;
use s3s::{S3Error, S3ErrorCode, StdError, s3_error};

/// Converts a client error to an S3 error. `bucket` is the path of the bucket's directory.
pub(crate) fn s3_error_for(error: ClientError, bucket: &str) -> S3Error {
    let text = error.to_string();
    match &error {
        ClientError::Master(MasterError::NotFound(path)) if path == bucket => {
            s3_error!(NoSuchBucket, "no such bucket")
        }
        ClientError::Master(MasterError::NotFound(_)) => s3_error!(NoSuchKey, "no such object"),
        // Omit the path, which the caller may not be allowed to know.
        ClientError::Master(MasterError::PermissionDenied { needs, .. }) => {
            s3_error!(AccessDenied, "permission denied (needs {})", Denial::displayed(needs))
        }
        ClientError::Master(MasterError::NotAdmitted(_)) => s3_error!(AccessDenied, "{text}"),
        ClientError::Master(MasterError::AlreadyExists(_) | MasterError::Changed(_)) => {
            s3_error!(PreconditionFailed, "precondition failed: the object has changed or already exists")
        }
        ClientError::Master(MasterError::IsADirectory(_) | MasterError::NotADirectory(_)) => {
            let reason = "key conflict: a name cannot be both an object and a directory of other objects";
            s3_error!(InvalidRequest, "{reason}")
        }
        ClientError::Master(cause) if cause.reason() == Some(Reason::QuotaExceeded) => {
            // The quota may be on a directory above the bucket, whose path the caller need not know.
            let detail = cause.quota_violation().map(|violation| {
                format!(" (used {} of {}, needs {} more)", violation.used, violation.limit, violation.needs)
            });
            quota_exceeded(format!("quota exceeded{}", detail.unwrap_or_default()))
        }
        ClientError::Master(cause) if cause.reason() == Some(Reason::VersionLocked) => {
            s3_error!(AccessDenied, "a retention or a legal hold protects this version")
        }
        ClientError::Master(cause) if cause.reason() == Some(Reason::NoObjectLock) => no_object_lock(),
        ClientError::Master(cause) if cause.reason() == Some(Reason::VersioningState) => {
            s3_error!(InvalidBucketState, "{text}")
        }
        ClientError::Master(cause) if cause.is_versioned() => {
            s3_error!(AccessDenied, "this change would bypass the history of a versioned bucket")
        }
        ClientError::Master(cause) if cause.reason() == Some(Reason::ReadOnlySnapshot) => {
            s3_error!(AccessDenied, "read-only: this is a snapshot, or the standby of a mirror")
        }
        ClientError::Master(MasterError::InvalidPath { .. } | MasterError::InvalidArgument(_)) => {
            s3_error!(InvalidArgument, "{text}")
        }
        ClientError::Master(MasterError::UploadGone(_)) => s3_error!(NoSuchUpload, "{text}"),
        ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_) | MasterError::Busy(_)) => {
            s3_error!(ServiceUnavailable, "{text}")
        }
        ClientError::Master(MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. }) => {
            s3_error!(ServiceUnavailable, "{text}")
        }
        _ => s3_error!(InternalError, "{text}"),
    }
}

pub(crate) fn quota_exceeded(message: String) -> S3Error {
    custom("QuotaExceeded", StatusCode::FORBIDDEN, message)
}

pub(crate) fn no_object_lock() -> S3Error {
    s3_error!(InvalidRequest, "the bucket has no object lock configuration")
}

pub(crate) fn bucket_exists(is_own: bool) -> S3Error {
    if is_own {
        s3_error!(BucketAlreadyOwnedByYou, "the bucket already exists, and you own it")
    } else {
        s3_error!(BucketAlreadyExists, "the bucket already exists")
    }
}

/// Builds an S3 error whose code `s3s` does not define.
pub(crate) fn custom(code: &'static str, status: StatusCode, message: impl Into<String>) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.into());
    error.set_status_code(status);
    error
}

/// Converts an error from reading a request body.
pub(crate) fn broken_body(error: StdError) -> S3Error {
    let error = match error.downcast::<ClientError>() {
        // The body is the source of a copy.
        Ok(error) => return s3_error_for(*error, ""),
        Err(error) => error,
    };
    match error.downcast::<S3Error>() {
        Ok(error) => *error,
        Err(error) if matches!(error.downcast_ref(), Some(UploadStreamError::Sha256Mismatch)) => custom(
            "XAmzContentSHA256Mismatch",
            StatusCode::BAD_REQUEST,
            "x-amz-content-sha256 does not match the body",
        ),
        Err(error) if matches!(error.downcast_ref(), Some(AwsChunkedStreamError::SignatureMismatch)) => {
            s3_error!(SignatureDoesNotMatch, "the signature of a chunk does not match its data")
        }
        Err(error) => s3_error!(IncompleteBody, "the body ended early: {error}"),
    }
}

/// Whether a second attempt would only wait again, or could make a change twice.
pub(crate) fn is_outage(error: &MasterError) -> bool {
    matches!(
        error,
        MasterError::Unavailable(_) | MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. }
    )
}

/// Whether the error is `NotFound`.
pub(crate) fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_)))
}

pub(crate) fn if_exists<T>(found: cairn_client::Result<T>) -> cairn_client::Result<Option<T>> {
    found.map(Some).or_else(|error| if is_missing(&error) { Ok(None) } else { Err(error) })
}

/// Whether the error is `PermissionDenied`.
pub(crate) fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::PermissionDenied { .. }))
}

/// Whether the error says nothing about the request's subject, so that a later attempt may succeed.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Master(error) => is_outage(error) || matches!(error, MasterError::Busy(_)),
        ClientError::Timeout(_) | ClientError::Closed => true,
        _ => false,
    }
}

/// Whether the error is `AccessDenied`.
pub(crate) fn is_refusal(error: &S3Error) -> bool {
    *error.code() == S3ErrorCode::AccessDenied
}
