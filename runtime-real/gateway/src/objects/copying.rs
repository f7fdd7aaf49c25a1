//! `CopyObject`. A copy shares the chunks of its source, so no data is moved.

use cairn_client::{FileStatus, Replaces};
use cairn_core::message::PackKey;
use s3s::dto::*;
use s3s::{S3Request, S3Result, s3_error};

use crate::checks::{check_version, metadata, reject_unsupported, tags_of};
use crate::checksums::set_checksum;
use crate::conditions::Conditions;
use crate::errors::refused;
use crate::http::User;
use crate::metadata::{Headers, Notes, etag, modified};
use crate::names::Place;
use crate::permissions::of_marker;
use crate::responses::{Answer, answer, bytes, headers};
use crate::store::{ATTEMPTS, Content, DIRECTORY_MODE, Store};

impl Store {
    /// Resolves the source of a copy.
    pub(crate) fn source(&self, source: &CopySource) -> S3Result<Place> {
        match source {
            CopySource::Bucket { bucket, key, version_id } => {
                check_version(version_id.as_deref())?;
                self.root.place(bucket, key)
            }
            _ => Err(s3_error!(NotImplemented, "access points are not supported")),
        }
    }
}

impl User {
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
    let user = User::of(&req.extensions)?;
    let to = store.root.place(&input.bucket, &input.key)?;
    let from = store.source(&input.copy_source)?;
    let acl = input.acl.as_ref().map(ObjectCannedACL::as_str);
    let requested_mode = user.of_object(acl, &input.bucket).await?;
    let replaces_metadata = replaces(input.metadata_directive.as_ref().map(MetadataDirective::as_str))?;
    let new_tags = replaces(input.tagging_directive.as_ref().map(TaggingDirective::as_str))?;
    if from == to && !replaces_metadata {
        return Err(s3_error!(InvalidRequest, "copying an object onto itself requires new metadata"));
    }
    let given =
        (headers!(input, &req.extensions), metadata(input.metadata)?, tags_of(input.tagging.as_deref())?);
    let algorithm = input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str);
    for _ in 0..ATTEMPTS {
        let (status, old) = user.readable(&from).await?;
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
        let mut notes = Notes { public: false, marker: false, asked: None, ..old };
        if replaces_metadata {
            (notes.headers, notes.metadata) = (given.0.clone(), given.1.clone());
        }
        if new_tags {
            notes.tags.clone_from(&given.2);
        }
        if let Some(algorithm) = algorithm.filter(|asked| *asked != notes.sums.algorithm && !status.directory)
        {
            // If the source has been replaced in the meantime, that is detected below.
            (notes.sums, notes.length) = (user.compute_checksum(&from.path, algorithm).await?, status.length);
        }
        // By default, the copy gets the source's mode, so that it is no more widely readable.
        let mode = requested_mode.unwrap_or(status.mode & 0o777);
        let copied = if to.is_directory {
            let is_usual = requested_mode.is_none() && of_marker(mode) == DIRECTORY_MODE;
            user.mark(&to, notes, Some(mode).filter(|_| !is_usual)).await?
        } else if status.directory {
            let empty = user.store(Content::default(), mode & 0o666, PackKey::default()).await?;
            user.publish(&empty.path, &to, &conditions, &Notes { etag: empty.etag, ..notes }).await?
        } else if from == to {
            if let Some(mode) = requested_mode {
                user.cluster.chmod(&to.path, mode).await.map_err(|error| refused(error, &to.bucket))?;
            }
            user.put_object_metadata(&to, &notes, &status).await?
        } else {
            let path = user.own_path()?;
            let copy = || user.cluster.concat([&*from.path], &*path, true, mode);
            let copied = user.in_private_dir(copy).await.map_err(|error| refused(error, &from.bucket))?;
            // The source may have been replaced since it was read, in which case the hashes do not match.
            if !status.growing && (copied.length, copied.crc) != (status.length, status.crc) {
                user.discard(&path, false).await;
                continue;
            }
            user.publish(&path, &to, &conditions, &notes).await?
        };
        let notes = Notes::of(&copied);
        let mut result = CopyObjectResult {
            e_tag: Some(etag(&copied, &notes)),
            last_modified: Some(modified(&copied)),
            ..CopyObjectResult::default()
        };
        set_checksum!(notes.sums, result);
        return answer(CopyObjectOutput { copy_object_result: Some(result), ..CopyObjectOutput::default() });
    }
    Err(s3_error!(SlowDown, "the source keeps being replaced during the copy; retry later"))
}
