//! What is said again of the parts, and of the whole, when an upload is completed. Nothing of it is passed over: a checksum that was not
//! made when a part came is made now.

use s3s::dto::{ChecksumType, CompletedPart};
use s3s::{S3Error, S3Result, s3_error};

use crate::door::User;
use crate::notes::{Notes, Upload, checksum_type};
use crate::sums::{Part, Values, fields, joined_sums, named};

/// What is said of the whole.
pub(crate) struct Whole {
    pub(crate) length: Option<i64>,
    pub(crate) sums: Values,
    pub(crate) kind: Option<ChecksumType>,
}

fn of_other_parts(algorithm: &str) -> S3Error {
    s3_error!(BadDigest, "the {algorithm} checksum of the whole is of other parts")
}

/// A checksum of checksums may come without the number of parts at its end.
fn is_same(claimed: &str, made: &str) -> bool {
    claimed == made || made.rsplit_once('-').is_some_and(|(sum, _)| sum == claimed)
}

impl Whole {
    /// Refuses what differs from what is noted with the object. That is all there is once the parts are gone.
    pub(crate) fn check_noted(&self, notes: &Notes) -> S3Result<()> {
        if self.length.is_some_and(|length| u64::try_from(length) != Ok(notes.length)) {
            return Err(s3_error!(InvalidRequest, "the parts have {} bytes together", notes.length));
        }
        let sums = &notes.sums;
        if !sums.value.is_empty()
            && self.kind.as_ref().is_some_and(|kind| *kind != checksum_type(sums.is_full))
        {
            return Err(s3_error!(BadDigest, "the upload was begun with another type of checksum"));
        }
        match named(&self.sums).find(|(algorithm, _)| *algorithm == sums.algorithm) {
            Some((algorithm, claimed)) if !is_same(claimed, &sums.value) => Err(of_other_parts(algorithm)),
            _ => Ok(()),
        }
    }
}

impl User {
    /// The part at `path`, with a checksum of a certain kind.
    async fn summed(&self, part: &Part, path: &str, algorithm: &str) -> S3Result<Part> {
        let sums = match part.sums.algorithm == algorithm {
            true => part.sums.clone(),
            false => self.sum_of(path, algorithm).await?,
        };
        Ok(Part { length: part.length, etag: part.etag.clone(), sums })
    }

    /// Refuses checksums that are of other bytes than `parts`, which are at `paths`, and make an object with `notes`.
    pub(super) async fn check_claims(
        &self,
        (of_parts, whole): (&[CompletedPart], &Whole),
        (parts, paths): (&[Part], &[String]),
        (upload, notes): (&Upload, &Notes),
    ) -> S3Result<()> {
        for ((said, part), path) in of_parts.iter().zip(parts).zip(paths) {
            let values = fields!(said);
            for (algorithm, claimed) in named(&values) {
                if self.summed(part, path, algorithm).await?.sums.value != claimed {
                    let number = said.part_number.unwrap_or_default();
                    return Err(s3_error!(InvalidPart, "part {number} has another {algorithm} checksum"));
                }
            }
        }
        whole.check_noted(notes)?;
        let kind = whole.kind.clone().or(upload.algorithm.as_ref().map(|_| checksum_type(upload.is_full)));
        for (algorithm, claimed) in named(&whole.sums) {
            if algorithm == notes.sums.algorithm {
                continue;
            }
            let mut summed = Vec::new();
            for (part, path) in parts.iter().zip(paths) {
                summed.push(self.summed(part, path, algorithm).await?);
            }
            // Where nobody said of what it is made, it may be either.
            let may_be = |is_full: &bool| kind.as_ref().is_none_or(|kind| *kind == checksum_type(*is_full));
            let made = |is_full| joined_sums(&summed, Some(algorithm), is_full);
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
