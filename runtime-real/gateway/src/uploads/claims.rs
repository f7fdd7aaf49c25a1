//! Verifies the checksums and size that `CompleteMultipartUpload` declares for the parts and the whole
//! object. None is ignored: a checksum that was not computed when a part was uploaded is computed now.

use s3s::dto::{ChecksumType, CompletedPart};
use s3s::{S3Error, S3Result, s3_error};

use crate::access::User;
use crate::checksums::{Part, Values, fields, multipart_checksum, named};
use crate::metadata::{Notes, Upload, checksum_type};

/// The declared size and checksums of the whole object.
pub(crate) struct DeclaredObject {
    pub(crate) length: Option<i64>,
    pub(crate) sums: Values,
    pub(crate) kind: Option<ChecksumType>,
}

fn of_other_parts(algorithm: &str) -> S3Error {
    s3_error!(BadDigest, "the object's {algorithm} checksum does not match its parts")
}

/// Compares two checksums. The client may omit the part count at the end of a composite one.
fn is_same(claimed: &str, made: &str) -> bool {
    claimed == made || made.rsplit_once('-').is_some_and(|(sum, _)| sum == claimed)
}

impl DeclaredObject {
    /// Checks the declared values against the object's metadata. Nothing else can be checked once the parts
    /// are deleted.
    pub(crate) fn check_stored(&self, notes: &Notes) -> S3Result<()> {
        if self.length.is_some_and(|length| u64::try_from(length) != Ok(notes.length)) {
            return Err(s3_error!(
                InvalidRequest,
                "the declared size does not match the parts, which total {} bytes",
                notes.length
            ));
        }
        let sums = &notes.sums;
        if !sums.value.is_empty()
            && self.kind.as_ref().is_some_and(|kind| *kind != checksum_type(sums.is_full))
        {
            return Err(s3_error!(
                BadDigest,
                "the checksum type differs from the one that the upload was created with"
            ));
        }
        match named(&self.sums).find(|(algorithm, _)| *algorithm == sums.algorithm) {
            Some((algorithm, claimed)) if !is_same(claimed, &sums.value) => Err(of_other_parts(algorithm)),
            _ => Ok(()),
        }
    }
}

impl User {
    /// Returns the part at `path` with a checksum of the given algorithm, reading it if necessary.
    async fn with_checksum(&self, part: &Part, path: &str, algorithm: &str) -> S3Result<Part> {
        let sums = match part.sums.algorithm == algorithm {
            true => part.sums.clone(),
            false => self.compute_checksum(path, algorithm).await?,
        };
        Ok(Part { length: part.length, etag: part.etag.clone(), sums })
    }

    /// Verifies the declared checksums against `parts`, which are stored at `paths`, and against the
    /// resulting object's `notes`.
    pub(super) async fn check_claims(
        &self,
        (of_parts, whole): (&[CompletedPart], &DeclaredObject),
        (parts, paths): (&[Part], &[String]),
        (upload, notes): (&Upload, &Notes),
    ) -> S3Result<()> {
        for ((said, part), path) in of_parts.iter().zip(parts).zip(paths) {
            let values = fields!(said);
            for (algorithm, claimed) in named(&values) {
                if self.with_checksum(part, path, algorithm).await?.sums.value != claimed {
                    let number = said.part_number.unwrap_or_default();
                    return Err(s3_error!(
                        InvalidPart,
                        "the {algorithm} checksum of part {number} does not match"
                    ));
                }
            }
        }
        whole.check_stored(notes)?;
        let kind = whole.kind.clone().or(upload.algorithm.as_ref().map(|_| checksum_type(upload.is_full)));
        for (algorithm, claimed) in named(&whole.sums) {
            if algorithm == notes.sums.algorithm {
                continue;
            }
            let mut with_checksum = Vec::new();
            for (part, path) in parts.iter().zip(paths) {
                with_checksum.push(self.with_checksum(part, path, algorithm).await?);
            }
            // If no checksum type was specified, accept either.
            let may_be = |is_full: &bool| kind.as_ref().is_none_or(|kind| *kind == checksum_type(*is_full));
            let made = |is_full| multipart_checksum(&with_checksum, Some(algorithm), is_full);
            if ![true, false]
                .into_iter()
                .filter(may_be)
                .filter_map(made)
                .any(|made| is_same(claimed, &made.value))
            {
                return Err(of_other_parts(algorithm));
            }
        }
        Ok(())
    }
}
