//! Server-side encryption with keys that the cluster manages (SSE-S3). The gateway encrypts nothing. It
//! accepts and reports `AES256` exactly while the masters refuse directories that are not encrypted at rest.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use cairn_client::Cluster;
use s3s::dto::{
    ServerSideEncryption, ServerSideEncryptionByDefault, ServerSideEncryptionConfiguration,
    ServerSideEncryptionRule,
};
use s3s::{S3Result, s3_error};

use crate::errors::s3_error_for;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
pub(crate) const AES256: HeaderValue = HeaderValue::from_static(ServerSideEncryption::AES256);
/// How long a response of the master is valid. A change of the setting needs a restart of the masters.
const TTL: Duration = Duration::from_secs(5);

/// Whether the cluster guarantees that every object is encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sse {
    #[default]
    Unavailable,
    Guaranteed,
}

/// What the gateway knows of the cluster's `require_encryption`.
#[derive(Clone, Debug)]
pub(crate) struct Requirement {
    cluster: Cluster,
    /// The last response, and when it was requested.
    known: Arc<Mutex<Option<(Sse, Instant)>>>,
    /// Concurrent requests share one request to the master.
    refreshing: Arc<tokio::sync::Mutex<()>>,
    /// Whether the last response may be outdated, like the rest of a stale read.
    may_lag: bool,
}

impl Requirement {
    pub(crate) fn new(cluster: Cluster) -> Requirement {
        Requirement { cluster, known: Arc::default(), refreshing: Arc::default(), may_lag: false }
    }

    /// Returns a handle for stale reads, which must not wait for a leader.
    pub(crate) fn lagging(&self) -> Requirement {
        Requirement { may_lag: true, ..self.clone() }
    }

    fn known(&self) -> Option<(Sse, Instant)> {
        *self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn if_current(&self) -> Option<Sse> {
        self.known().filter(|(_, at)| at.elapsed() < TTL).map(|(sse, _)| sse)
    }

    pub(crate) async fn refresh(&self) -> cairn_client::Result<Sse> {
        let _refreshing = self.refreshing.lock().await;
        if let Some(sse) = self.if_current() {
            return Ok(sse);
        }
        let requested = Instant::now();
        let is_required = self.cluster.status().await?.requires_encryption;
        let sse = if is_required { Sse::Guaranteed } else { Sse::Unavailable };
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Some((sse, requested));
        Ok(sse)
    }

    /// Returns the state for a request. Only an outdated claim of encryption would do harm, so in a cluster
    /// without it, a request waits for the master only if it asks for encryption.
    pub(crate) async fn for_request(&self, request: &Parts) -> S3Result<Sse> {
        if let Some(sse) = self.if_current() {
            return Ok(sse);
        }
        let mentions = |text: &str| text.contains("encryption");
        if request.headers.contains_key(HEADER) || request.uri.query().is_some_and(mentions) {
            return self.refresh().await.map_err(|error| s3_error_for(error, ""));
        }
        let last = self.known().map(|(sse, _)| sse).unwrap_or_default();
        if last == Sse::Guaranteed && !self.may_lag {
            return Ok(self.refresh().await.unwrap_or_default());
        }
        if self.refreshing.try_lock().is_ok() {
            let requirement = self.clone();
            tokio::spawn(async move { requirement.refresh().await });
        }
        Ok(last)
    }
}

/// Returns whether a header or form field asks only for what such a cluster does anyway.
pub(crate) fn is_guaranteed(name: &str, value: &str) -> bool {
    match name.strip_prefix(HEADER.as_str()) {
        Some("") => value == ServerSideEncryption::AES256,
        // As in S3, a bucket key has no effect without KMS.
        Some("-bucket-key-enabled") => {
            ["true", "false"].iter().any(|known| value.eq_ignore_ascii_case(known))
        }
        _ => false,
    }
}

/// Returns whether the response to a call reports the object's encryption. As in S3, a read must not name it.
pub(crate) fn is_reported_by(call: &str, headers: &HeaderMap) -> S3Result<bool> {
    match call {
        "GetObject" | "HeadObject" if headers.contains_key(HEADER) => {
            Err(s3_error!(InvalidArgument, "the header {HEADER} is not supported for this operation"))
        }
        "GetObject"
        | "HeadObject"
        | "PutObject"
        | "PostObject"
        | "CopyObject"
        | "CreateMultipartUpload"
        | "UploadPart"
        | "UploadPartCopy"
        | "CompleteMultipartUpload" => Ok(true),
        _ => Ok(false),
    }
}

/// Returns the default encryption of every bucket.
pub(crate) fn bucket_default() -> ServerSideEncryptionConfiguration {
    let algorithm = ServerSideEncryption::from_static(ServerSideEncryption::AES256);
    let rule = ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(ServerSideEncryptionByDefault {
            sse_algorithm: algorithm,
            kms_master_key_id: None,
        }),
        bucket_key_enabled: Some(false),
        ..ServerSideEncryptionRule::default()
    };
    ServerSideEncryptionConfiguration { rules: vec![rule] }
}

/// Accepts a bucket's new default if it is the one that all buckets have.
pub(crate) fn check_bucket_default(requested: &ServerSideEncryptionConfiguration) -> S3Result<()> {
    let [rule] = &requested.rules[..] else {
        return Err(s3_error!(MalformedXML, "the configuration must have exactly one rule"));
    };
    let is_aes256 = |default: &ServerSideEncryptionByDefault| {
        default.sse_algorithm.as_str() == ServerSideEncryption::AES256
            && default.kms_master_key_id.as_ref().is_none_or(String::is_empty)
    };
    if !rule.apply_server_side_encryption_by_default.iter().all(is_aes256) {
        return Err(s3_error!(NotImplemented, "only AES256 is supported, without a KMS key"));
    }
    let mut blocked =
        rule.blocked_encryption_types.iter().flat_map(|types| types.encryption_type.iter().flatten());
    if blocked.any(|kind| kind.as_str() != "SSE-C") {
        return Err(s3_error!(NotImplemented, "customer keys (SSE-C) are always blocked"));
    }
    Ok(())
}
