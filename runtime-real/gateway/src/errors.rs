//! What Cairn refuses, in S3's words.

use axum::http::StatusCode;
use cairn_client::{ClientError, MasterError};
use s3s::{S3Error, S3ErrorCode, StdError, s3_error};

/// Why something in `bucket`, which is at a path, was refused.
pub(crate) fn refused(error: ClientError, bucket: &str) -> S3Error {
    let text = error.to_string();
    match &error {
        ClientError::Master(MasterError::NotFound(path)) if path == bucket => {
            s3_error!(NoSuchBucket, "there is no such bucket")
        }
        ClientError::Master(MasterError::NotFound(_)) => s3_error!(NoSuchKey, "there is no such object"),
        // The path may be one that whoever asks may not know.
        ClientError::Master(MasterError::PermissionDenied { needs, .. }) => {
            s3_error!(AccessDenied, "permission denied (needs {needs})")
        }
        ClientError::Master(MasterError::NotAdmitted(_)) => s3_error!(AccessDenied, "{text}"),
        ClientError::Master(MasterError::AlreadyExists(_) | MasterError::Changed(_)) => {
            s3_error!(PreconditionFailed, "the object is another one, or is there")
        }
        ClientError::Master(MasterError::IsADirectory(_) | MasterError::NotADirectory(_)) => {
            let why = "an object and objects below it can't both be: one of the two is there already";
            s3_error!(InvalidRequest, "{why}")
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

/// An error of S3 that `s3s` does not know.
pub(crate) fn custom(code: &'static str, status: StatusCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

/// Why the body of a request did not come as it should. `s3s` keeps the types of its errors to itself, so they are known by their texts.
pub(crate) fn broken_body(error: StdError) -> S3Error {
    let text = error.to_string();
    match error.downcast::<S3Error>() {
        Ok(error) => *error,
        Err(_) if text.contains("Sha256Mismatch") => custom(
            "XAmzContentSHA256Mismatch",
            StatusCode::BAD_REQUEST,
            "x-amz-content-sha256 is of other bytes",
        ),
        Err(_) if text.contains("SignatureMismatch") => {
            s3_error!(SignatureDoesNotMatch, "the signature of a chunk is of other bytes")
        }
        Err(_) => s3_error!(IncompleteBody, "the body ended early: {text}"),
    }
}

/// Whether nothing is there.
pub(crate) fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_)))
}

/// `None` if nothing is there.
pub(crate) fn if_there<T>(found: cairn_client::Result<T>) -> cairn_client::Result<Option<T>> {
    found.map(Some).or_else(|error| if is_missing(&error) { Ok(None) } else { Err(error) })
}

/// Whether somebody may not do this.
pub(crate) fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::PermissionDenied { .. }))
}
