//! Why a cycle or a verification fails.

use alloc::format;
use alloc::string::String;
use core::fmt::{self, Display, Formatter};

use cairn_core_types::error::{ClientError, MasterError, Reason};

/// One of the two clusters of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The cluster that is read.
    Source,
    /// The cluster of the standby.
    Target,
}

impl Display for Side {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "source",
            Side::Target => "target",
        })
    }
}

/// Why a cycle has not been published. Readers of the standby still see the previous one.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// A request failed.
    #[error("{side} cluster: {error}")]
    Request {
        /// The cluster that the request went to.
        side: Side,
        /// Its error.
        error: ClientError,
    },
    /// A request for one entry failed.
    #[error("cannot mirror {path}: {side} cluster: {error}")]
    Entry {
        /// The path of the entry, relative to the mirrored directory.
        path: String,
        /// The cluster that the request went to.
        side: Side,
        /// Its error.
        error: ClientError,
    },
    /// The masters of a cluster do not support mirroring.
    #[error("the {0} cluster cannot mirror yet: upgrade all of its masters")]
    OldMasters(Side),
    /// The source is missing, or is not a directory.
    #[error("the source cluster has no directory {0}")]
    NoSource(String),
    /// The source has no entries, or only excluded ones.
    #[error(
        "the source {0} is empty: check the path, the cluster and the exclusions, or use `--allow-empty`"
    )]
    EmptySource(String),
    /// The target exists, and is an ordinary file or directory.
    #[error(
        "the target {0} exists and is not a standby: check that source and target are not swapped. If it was \
         promoted, it has the newer data: mirror in the other direction, and demote only the outdated side"
    )]
    NotAStandby(String),
    /// The standby was filled from another source, or the source has lost the mirror's snapshot.
    #[error(
        "the standby {0} has no snapshot in common with this source: check the source, or use `--resync`"
    )]
    NoCommonSnapshot(String),
    /// One of the two directories contains the other.
    #[error("the source and the target are in the same cluster, and one contains the other")]
    Nested,
    /// The source is a standby that has never been filled.
    #[error("the source {0} is a standby whose first copy is unfinished")]
    UnfilledSource(String),
    /// The target loses data faster than the mirror sends it again.
    #[error("the target keeps losing data, such as that of .{0}: see `cairn status` there")]
    DataLost(String),
    /// The published snapshot was made with other exclusions than the verification has.
    #[error(
        "the standby {0} was mirrored with other exclusions: give the same `--exclude` options as the mirror"
    )]
    OtherExclusions(String),
    /// The source deletes each snapshot before the verification has compared the next files.
    #[error(
        "cycles of {0} are published faster than its files can be compared: stop the mirror, and verify again"
    )]
    Overtaken(String),
}

impl MirrorError {
    /// Returns the error of the request that failed.
    pub fn client_error(&self) -> Option<&ClientError> {
        match self {
            MirrorError::Request { error, .. } | MirrorError::Entry { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Whether another cycle may succeed without a change of the mirror's arguments.
    pub fn is_retryable(&self) -> bool {
        matches!(self, MirrorError::UnfilledSource(_) | MirrorError::DataLost(_))
            || self.client_error().is_some_and(|error| {
                let is_denied = matches!(
                    error,
                    ClientError::Closed
                        | ClientError::Master(
                            MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_)
                        )
                );
                !is_denied && !matches!(error.reason(), Some(Reason::StandbyDiverged | Reason::MirrorFenced))
            })
    }

    /// The reason of the failed request, if it has one.
    pub fn reason(&self) -> Option<Reason> {
        self.client_error()?.reason()
    }

    /// Whether `wanted` has no readable replica of some data.
    pub(super) fn is_unreadable_at(&self, wanted: Side) -> bool {
        let (MirrorError::Request { side, error } | MirrorError::Entry { side, error, .. }) = self else {
            return false;
        };
        *side == wanted
            && (matches!(error, ClientError::Unreadable { .. } | ClientError::NoReplica(_))
                || error.reason() == Some(Reason::ScratchDataLost))
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(
            self.client_error(),
            Some(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
        )
    }

    pub(super) fn at(self, path: &str) -> MirrorError {
        match self {
            MirrorError::Request { side, error } => {
                MirrorError::Entry { path: format!(".{path}"), side, error }
            }
            other => other,
        }
    }
}

pub(super) type Result<T> = core::result::Result<T, MirrorError>;
