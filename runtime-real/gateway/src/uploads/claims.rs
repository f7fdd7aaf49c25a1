//! Verifies the checksums and size that `CompleteMultipartUpload` declares for the parts and the whole
//! object. None is ignored: a checksum that was not computed when a part was uploaded is computed now.

use s3s::dto::{ChecksumType, CompletedPart};
use s3s::{S3Error, S3Result, s3_error};

use crate::access::User;
use crate::checksums::{Part, Values, fields, multipart_checksum, named};
use crate::metadata::{ObjectMetadata, Upload, checksum_type};

/// The declared size and checksums of the whole object.
pub(crate) struct DeclaredObject {
    pub(crate) length: Option<i64>,
    pub(crate) checksum: Values,
    pub(crate) kind: Option<ChecksumType>,
}

fn checksum_mismatch(algorithm: &str) -> S3Error {
    s3_error!(BadDigest, "the object's {algorithm} checksum does not match its parts")
}

/// Compares two checksums. The client may omit the part count at the end of a composite one.
fn checksums_match(claimed: &str, computed: &str) -> bool {
    claimed == computed || computed.rsplit_once('-').is_some_and(|(digest, _)| digest == claimed)
}

impl DeclaredObject {
    /// Checks the declared values against the object's metadata. Nothing else can be checked once the parts
    /// are deleted.
    pub(crate) fn check_stored(&self, metadata: &ObjectMetadata) -> S3Result<()> {
        if self.length.is_some_and(|length| u64::try_from(length) != Ok(metadata.length)) {
            return Err(s3_error!(
                InvalidRequest,
                "the declared size does not match the parts, which total {} bytes",
                metadata.length
            ));
        }
        let checksum = &metadata.checksum;
        if !checksum.value.is_empty()
            && self.kind.as_ref().is_some_and(|kind| *kind != checksum_type(checksum.is_full))
        {
            return Err(s3_error!(
                BadDigest,
                "the checksum type differs from the one that the upload was created with"
            ));
        }
        match named(&self.checksum).find(|(algorithm, _)| *algorithm == checksum.algorithm) {
            Some((algorithm, claimed)) if !checksums_match(claimed, &checksum.value) => {
                Err(checksum_mismatch(algorithm))
            }
            _ => Ok(()),
        }
    }
}

impl User {
    /// Returns the part at `path` with a checksum of the given algorithm, reading it if necessary.
    async fn with_checksum(&self, part: &Part, path: &str, algorithm: &str) -> S3Result<Part> {
        let checksum = if part.checksum.algorithm == algorithm {
            part.checksum.clone()
        } else {
            self.compute_checksum(path, algorithm).await?
        };
        Ok(Part { length: part.length, etag: part.etag.clone(), checksum })
    }

    /// Verifies the declared checksums of `parts`, which are stored at `paths`.
    pub(super) async fn check_declared_parts(
        &self,
        declared_parts: &[CompletedPart],
        parts: &[Part],
        paths: &[String],
    ) -> S3Result<()> {
        for ((declared, part), path) in declared_parts.iter().zip(parts).zip(paths) {
            let values = fields!(declared);
            for (algorithm, claimed) in named(&values) {
                if self.with_checksum(part, path, algorithm).await?.checksum.value != claimed {
                    let number = declared.part_number.unwrap_or_default();
                    return Err(s3_error!(
                        InvalidPart,
                        "the {algorithm} checksum of part {number} does not match"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Verifies the size and checksums that the client declared for the whole object.
    pub(super) async fn check_declared_object(
        &self,
        declared_object: &DeclaredObject,
        parts: &[Part],
        paths: &[String],
        upload: &Upload,
        metadata: &ObjectMetadata,
    ) -> S3Result<()> {
        declared_object.check_stored(metadata)?;
        let kind =
            declared_object.kind.clone().or(upload.algorithm.as_ref().map(|_| checksum_type(upload.is_full)));
        for (algorithm, claimed) in named(&declared_object.checksum) {
            if algorithm == metadata.checksum.algorithm {
                continue;
            }
            let mut with_checksum = Vec::new();
            for (part, path) in parts.iter().zip(paths) {
                with_checksum.push(self.with_checksum(part, path, algorithm).await?);
            }
            // If no checksum type was specified, accept either.
            let is_allowed_type =
                |is_full: &bool| kind.as_ref().is_none_or(|kind| *kind == checksum_type(*is_full));
            let computed = |is_full| multipart_checksum(&with_checksum, Some(algorithm), is_full);
            if ![true, false]
                .into_iter()
                .filter(is_allowed_type)
                .filter_map(computed)
                .any(|computed| checksums_match(claimed, &computed.value))
            {
                return Err(checksum_mismatch(algorithm));
            }
        }
        Ok(())
    }
}
