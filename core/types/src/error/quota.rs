//! The details of an error with [`Reason::QuotaExceeded`]. Like the reason, they are encoded in the string of
//! an invalid argument. The numbers follow the directory's name, so no name can change them.

use alloc::string::String;
use core::fmt;

use super::reason::QUOTA_ADVICE;
use super::{MasterError, Reason};

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum QuotaResource {
    /// The sum of file lengths.
    Bytes,
    /// The number of names.
    Inodes,
    /// The number of snapshots.
    Snapshots,
}

impl QuotaResource {
    /// Returns the lowercase name that messages use.
    pub fn name(self) -> &'static str {
        match self {
            QuotaResource::Bytes => "bytes",
            QuotaResource::Inodes => "inodes",
            QuotaResource::Snapshots => "snapshots",
        }
    }
}

/// The limit that a change would exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaViolation {
    /// The path of the limited directory, or its id if the caller may not learn the path.
    pub directory: String,
    /// What the limit counts.
    pub resource: QuotaResource,
    /// The usage before the change.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    /// The net growth that the change would cause.
    pub needs: u64,
}

impl fmt::Display for QuotaViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QuotaViolation { directory, resource, used, limit, needs } = self;
        write!(
            f,
            "{directory}: quota exceeded ({}: used {used} of {limit}, needs {needs} more)",
            resource.name()
        )
    }
}

impl From<QuotaViolation> for MasterError {
    fn from(violation: QuotaViolation) -> MasterError {
        MasterError::invalid(Reason::QuotaExceeded, violation)
    }
}

impl MasterError {
    /// Returns the limit that the rejected change would have exceeded.
    pub fn quota_violation(&self) -> Option<QuotaViolation> {
        let MasterError::InvalidArgument(text) = self else { return None };
        let rest = text.strip_suffix(QUOTA_ADVICE)?.strip_suffix(" more)")?;
        let (rest, needs) = rest.rsplit_once(", needs ")?;
        let (rest, limit) = rest.rsplit_once(" of ")?;
        let (rest, used) = rest.rsplit_once(": used ")?;
        let (directory, name) = rest.rsplit_once(": quota exceeded (")?;
        let resources = [QuotaResource::Bytes, QuotaResource::Inodes, QuotaResource::Snapshots];
        Some(QuotaViolation {
            directory: directory.into(),
            resource: resources.into_iter().find(|resource| resource.name() == name)?,
            used: used.parse().ok()?,
            limit: limit.parse().ok()?,
            needs: needs.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn details_survive_a_directory_name_that_quotes_the_message() {
        let mut violation = QuotaViolation {
            directory: "/a".into(),
            resource: QuotaResource::Bytes,
            used: 9,
            limit: 10,
            needs: 2,
        };
        let text = MasterError::from(violation.clone()).to_string();
        assert!(text.starts_with("/a: quota exceeded (bytes: used 9 of 10, needs 2 more)"), "{text}");
        violation.directory = text;
        violation.resource = QuotaResource::Inodes;
        violation.used = 11;
        assert_eq!(MasterError::from(violation.clone()).quota_violation(), Some(violation));
    }
}
