//! Finds the object that `x-amz-copy-source` names, for `CopyObject` and `UploadPartCopy`.
//!
//! As in S3, a `+` in that header is a space. Earlier releases took it literally, so it still is if no object
//! has the key with spaces.

use axum::http::{Extensions, HeaderMap};
use cairn_client::VersionId;
use s3s::dto::CopySource;
use s3s::{S3ErrorCode, S3Result, s3_error};

use crate::access::{Caller, User};
use crate::errors::is_missing;
use crate::names::ObjectPath;
use crate::store::Store;
use crate::versions::parse_id;
use crate::versions::reading::source_error;

/// The key and the bucket of a source, read in one of the two ways.
struct Name {
    bucket: Box<str>,
    key: Box<str>,
    version: Option<VersionId>,
}

impl Name {
    fn parse(header: &str) -> S3Result<Name> {
        match CopySource::parse(header) {
            Ok(CopySource::Bucket { bucket, key, version_id }) => {
                Ok(Name { bucket, key, version: parse_id(version_id.as_deref())? })
            }
            Ok(_) => Err(s3_error!(NotImplemented, "access points are not supported")),
            Err(_) => Err(s3_error!(InvalidArgument, "x-amz-copy-source must name a bucket and a key")),
        }
    }
}

impl Store {
    /// Has reading the source of a copy decided. Returns its location, and the user as whom it is read.
    pub(crate) async fn source(
        &self,
        request: &Extensions,
        headers: &HeaderMap,
    ) -> S3Result<(ObjectPath, User)> {
        let header =
            headers.get("x-amz-copy-source").and_then(|value| value.to_str().ok()).unwrap_or_default();
        let caller = Caller::of(request)?;
        let literal = Name::parse(header)?;
        if !header.contains('+') {
            return self.authorized_source(&caller, &literal).await;
        }
        let spaced = Name::parse(&header.replace('+', "%20"))?;
        match self.readable_source(&caller, &spaced).await {
            Err(error) if matches!(error.code(), S3ErrorCode::NoSuchKey | S3ErrorCode::NoSuchVersion) => {
                self.authorized_source(&caller, &literal).await
            }
            // A refusal hides whether the object exists. If it does, no other may be copied in its place. If
            // the other cannot be read either, the same refusal keeps that hidden.
            Err(refusal) if *refusal.code() == S3ErrorCode::AccessDenied && self.lacks(&spaced).await => {
                self.readable_source(&caller, &literal).await.map_err(|error| match error.code() {
                    S3ErrorCode::AccessDenied | S3ErrorCode::NoSuchKey | S3ErrorCode::NoSuchVersion => {
                        refusal
                    }
                    _ => error,
                })
            }
            result => result,
        }
    }

    async fn authorized_source(&self, caller: &Caller, name: &Name) -> S3Result<(ObjectPath, User)> {
        let reader = caller.authorize_source(&name.bucket, &name.key, name.version).await?;
        Ok((self.root.object_path(&name.bucket, &name.key)?, reader))
    }

    async fn readable_source(&self, caller: &Caller, name: &Name) -> S3Result<(ObjectPath, User)> {
        let (object, reader) = self.authorized_source(caller, name).await?;
        reader.readable_version(&object).await.map_err(source_error)?;
        Ok((object, reader))
    }

    /// Whether there is certainly no such object, whatever the caller may see.
    async fn lacks(&self, name: &Name) -> bool {
        let Ok(object) = self.root.object_path(&name.bucket, &name.key) else { return false };
        if name.version.is_some() && object.can_have_versions() {
            match self.cluster.stat_version(&*object.bucket, object.key(), name.version).await {
                Ok(_) => return false,
                Err(error) if is_missing(&error) => return true,
                // A master of an earlier release has only current versions.
                Err(_) => {}
            }
        }
        User::root(self).find(&object).await.is_err_and(|error| *error.code() == S3ErrorCode::NoSuchKey)
    }
}
