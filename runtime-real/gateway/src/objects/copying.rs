//! `CopyObject`. A copy shares the chunks of its source, so no data is moved.

use axum::http::Extensions;
use cairn_client::{FileStatus, Replaces};
use cairn_core_types::message::PackKey;
use s3s::dto::*;
use s3s::{S3Request, S3Result, s3_error};

use crate::access::decision::Target;
use crate::access::operations::Feature;
use crate::access::{Caller, User, owner_bits};
use crate::body::Content;
use crate::checks::{check_version, metadata, reject_unsupported, tags_of};
use crate::checksums::set_checksum;
use crate::conditions::Conditions;
use crate::errors::refused;
use crate::metadata::{Headers, Notes, etag, modified};
use crate::names::Place;
use crate::objects::directories::USUAL_MODE;
use crate::permissions::{NewMode, of_marker};
use crate::responses::{Answer, answer, bytes, headers};
use crate::store::{ATTEMPTS, Store, set_mode, touch};

impl Store {
    /// Has reading the source of a copy decided. Returns its location, and the user as whom it is read.
    pub(crate) async fn source(&self, request: &Extensions, source: &CopySource) -> S3Result<(Place, User)> {
        match source {
            CopySource::Bucket { bucket, key, version_id } => {
                check_version(version_id.as_deref())?;
                let reader = Caller::of(request)?.authorize_source(bucket, key, version_id.is_some()).await?;
                Ok((self.root.place(bucket, key)?, reader))
            }
            _ => Err(s3_error!(NotImplemented, "access points are not supported")),
        }
    }
}

impl User {
    /// Copies a file that this user can read into the private directory of `to`, who then owns the copy.
    async fn copy_for(&self, to: &User, source: &str, mode: u16) -> S3Result<(String, FileStatus)> {
        let (path, to_s3_error) = (self.own_path()?, |error| refused(error, self.root.bucket_of(source)));
        let copy = || self.cluster.concat([source], &*path, true, mode);
        let copied = self.in_private_dir(copy).await.map_err(to_s3_error)?;
        if to.name == self.name {
            return Ok((path, copied));
        }
        let theirs = to.own_path()?;
        let handed = async {
            to.in_private_dir(|| self.gateway.rename(&*path, &*theirs, false)).await?;
            self.gateway.chown(&*theirs, Some(to.name.clone()), to.groups.first().cloned()).await
        };
        handed.await.map_err(to_s3_error)?;
        Ok((theirs, copied))
    }

    /// Replaces an object's metadata.
    pub(crate) async fn put_object_metadata(
        &self,
        place: &Place,
        notes: &Notes,
        is: &FileStatus,
    ) -> S3Result<FileStatus> {
        // Conditional on the file id, so that an object stored here concurrently keeps its own metadata.
        let done = self
            .cluster
            .publish(&place.path, &place.path, Replaces::File(is.id), notes.checked_text()?)
            .await;
        done.map_err(|error| refused(error, &place.bucket))
    }
}

/// Parses a directive: whether the copy takes its metadata or tags from the request instead of the source.
fn replaces(directive: Option<&str>) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(other) => {
            Err(s3_error!(InvalidArgument, "the directive must be COPY or REPLACE, not {other:?}"))
        }
    }
}

pub(crate) async fn copy(store: &Store, req: S3Request<CopyObjectInput>) -> Answer<CopyObjectOutput> {
    let (conditions, of_source) = (Conditions::of(&req.extensions), Conditions::of_source(&req.extensions));
    let input = req.input;
    reject_unsupported!(input);
    let (user, caller) = (User::of(&req.extensions)?, Caller::of(&req.extensions)?);
    let to = store.root.place(&input.bucket, &input.key)?;
    let (from, reader) = store.source(&req.extensions, &input.copy_source).await?;
    let acl = input.acl.as_ref().map(ObjectCannedACL::as_str);
    let requested_mode = user.of_object(acl, &input.bucket, &input.key).await?;
    let replaces_metadata = replaces(input.metadata_directive.as_ref().map(MetadataDirective::as_str))?;
    let new_tags = replaces(input.tagging_directive.as_ref().map(TaggingDirective::as_str))?;
    if from == to && !replaces_metadata {
        return Err(s3_error!(InvalidRequest, "copying an object onto itself requires new metadata"));
    }
    let given =
        (headers!(input, &req.extensions), metadata(input.metadata)?, tags_of(input.tagging.as_deref())?);
    let algorithm = input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str);
    for _ in 0..ATTEMPTS {
        let (status, old) = reader.readable(&from).await?;
        of_source.check_copying(&status, &old)?;
        if !conditions.are_none() && (to.is_directory || from == to) {
            return Err(s3_error!(
                NotImplemented,
                "destination preconditions are not supported for a self-copy or a directory marker"
            ));
        }
        if to.is_directory && bytes(&status) > 0 {
            return Err(s3_error!(InvalidArgument, "an object whose key ends with a slash must be empty"));
        }
        let mut notes = Notes { public: false, marker: false, asked: None, created: None, ..old };
        if replaces_metadata {
            (notes.headers, notes.metadata) = (given.0.clone(), given.1.clone());
        }
        if new_tags {
            if from == to && !notes.tags.is_empty() {
                caller.require(&user, Feature::Tags, Target::Object(&input.key)).await?;
            }
            notes.tags.clone_from(&given.2);
        } else if !notes.tags.is_empty() && from != to {
            let slash = if from.is_directory { "/" } else { "" };
            caller
                .require(&reader, Feature::SourceTags, Target::Object(&format!("{}{slash}", from.key())))
                .await?;
            caller.require(&user, Feature::Tags, Target::Object(&input.key)).await?;
        }
        if let Some(algorithm) = algorithm.filter(|asked| *asked != notes.sums.algorithm && !status.directory)
        {
            // If the source has been replaced in the meantime, that is detected below.
            (notes.sums, notes.length) =
                (reader.compute_checksum(&from.path, algorithm).await?, status.length);
        }
        // By default, the copy gets the source's mode, so that it is no more widely readable. With an ACL, the
        // group bits are the mask, which may exceed what the group may do.
        let source_mode = status.mode & 0o707 | status.permissions().owning_group_bits() << 3;
        let mode = requested_mode.map_or(NewMode::Copied(source_mode), NewMode::Requested);
        let to_s3_error = |error| refused(error, &to.bucket);
        let copied = if to.is_directory {
            let is_usual = requested_mode.is_none() && (from == to || of_marker(source_mode) == USUAL_MODE);
            user.mark(&to, notes, Some(mode.bits()).filter(|_| !is_usual)).await?
        } else if status.directory {
            let mode = if requested_mode.is_some() { mode } else { NewMode::Copied(source_mode & 0o666) };
            let empty = user.store(Content::default(), mode.bits(), PackKey::default()).await?;
            user.publish(&empty.path, &to, &conditions, &Notes { etag: empty.etag, ..notes }, mode).await?
        } else if from == to {
            // A change in place would also reach the file's other names.
            user.readable(&to).await?;
            if let Some(mode) = requested_mode.filter(|mode| *mode != status.mode & 0o777) {
                let key = status.path.get(to.bucket.len() + 1..).unwrap_or_default();
                if (status.names > 1 || status.path != to.path) && !user.may_set_shared_mode(key) {
                    return Err(s3_error!(
                        AccessDenied,
                        "you may not change the ACL of this file's other names"
                    ));
                }
                set_mode(&user.cluster, &status, mode).await.map_err(to_s3_error)?;
            }
            let status = user.put_object_metadata(&to, &notes, &status).await?;
            touch(&user.cluster, &status).await.map_err(to_s3_error)?
        } else {
            let (path, copied) = reader.copy_for(&user, &status.path, mode.bits()).await?;
            // The source may have been replaced since it was read, in which case the hashes do not match.
            if !status.growing && (copied.length, copied.crc) != (status.length, status.crc) {
                user.discard(&path, false).await;
                continue;
            }
            user.publish(&path, &to, &conditions, &notes, mode).await?
        };
        user.apply_owner_acl(&copied, owner_bits(input.acl.as_ref())).await?;
        let notes = Notes::of(&copied);
        let mut result = CopyObjectResult {
            e_tag: Some(etag(&copied, &notes)),
            last_modified: Some(modified(&copied)),
            ..CopyObjectResult::default()
        };
        set_checksum!(notes.sums, result);
        let expiration = user.expiration(&input.key, &copied);
        return answer(CopyObjectOutput {
            copy_object_result: Some(result),
            expiration,
            ..CopyObjectOutput::default()
        });
    }
    Err(s3_error!(SlowDown, "the source keeps being replaced during the copy; retry later"))
}
