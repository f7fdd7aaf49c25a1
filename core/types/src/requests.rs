//! The properties that a [`MasterRequest`] has because of its kind. The table in `message/request.rs` gives
//! their values for each request.

use alloc::string::String;

use crate::id::{ExclusiveWriter, FileId, UploadId};
use crate::message::{Edit, MasterRequest};

/// The properties of a request that follow from its type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rules<'a> {
    /// Whether the request changes the catalog, so that the master must deduplicate retries.
    pub changes: bool,
    /// Whether the master can answer a retry from its chunk and master tables. It then stores no outcome, and
    /// no retry is too old.
    pub repeatable: bool,
    /// The callers that may send the request, in a cluster that has principals.
    pub caller: AllowedCallers,
    /// Whether the master serves the request before a chunkserver has confirmed that its log is current.
    pub early: BeforeLogConfirmed,
    /// Whether a follower may serve the request.
    pub stale: Stale,
    /// The path or file that the response describes. Any delegation that covers it must be recalled first.
    pub read_subject: Subject<'a>,
    /// The pack that the request names, and thereby renews.
    pub pack: Option<FileId>,
    /// The upload that the request names, and thereby renews.
    pub upload: Option<UploadId>,
    /// The source of the data that the request puts into a file.
    pub source: Source<'a>,
}

impl Rules<'_> {
    /// Returns whether the master stores the outcome, to deduplicate retries.
    pub fn is_deduplicated(&self) -> bool {
        self.changes && !self.repeatable
    }
}

/// The callers that may send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedCallers {
    /// Any admitted caller. The catalog checks file permissions.
    All,
    /// Only authenticated principals, even in an insecure cluster, because the effect would outlast enabling
    /// authentication.
    Members,
    /// Only root in a secure cluster, because the response contains the paths of all users.
    Root,
}

/// Whether a request is served while the master's log could still turn out to be an outdated copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeforeLogConfirmed {
    /// Never, because its effect or its response could be wrong.
    No,
    /// Always, because operators need diagnostics even from an outdated master.
    Yes,
    /// Unless chunkservers have shown that the log is outdated. In a secure cluster they may need an
    /// invitation before they can confirm the log.
    UnlessOutdated,
    /// Only until the first chunkserver has registered, so that a cluster can be set up in any order.
    WithoutServers,
}

/// How a follower handles a request that allows a stale read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// It redirects the client to the leader.
    No,
    /// It serves the request, because the catalog has the whole answer.
    Yes,
    /// It serves possible chunk locations, but only while there is no leader that knows the actual ones.
    WithoutLeader,
}

/// The part of the namespace that a response describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// Nothing that a delegation can cover.
    Nothing,
    /// The entry at this path.
    Path(&'a str),
    /// The target of this path, following a final symbolic link.
    Target(&'a str),
    /// The whole tree below this path.
    Tree(&'a str),
    /// The file with this id.
    File(FileId),
}

/// The source of the data that a request puts into a file. That data must be stored, and its length must be
/// known.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Source<'a> {
    /// The request adds no data.
    Nothing,
    /// The files at these paths.
    Files(&'a [String]),
    /// The files that these edits change.
    Edits(&'a [Edit]),
    /// The chunks of this upload.
    Upload(UploadId),
    /// The tail of a stream.
    Stream {
        /// The file of the stream.
        file: FileId,
        /// The number of the stream, or 0 for any writer.
        term: ExclusiveWriter,
    },
}

pub(crate) const READ: Rules<'static> = Rules {
    changes: false,
    repeatable: false,
    caller: AllowedCallers::All,
    early: BeforeLogConfirmed::No,
    stale: Stale::No,
    read_subject: Subject::Nothing,
    pack: None,
    upload: None,
    source: Source::Nothing,
};
pub(crate) const CHANGE: Rules<'static> = Rules { changes: true, ..READ };
pub(crate) const REPEATABLE: Rules<'static> = Rules { repeatable: true, ..CHANGE };

/// Released API of the client library, for programs that wrap `Cluster::master`.
impl MasterRequest {
    /// Whether the request changes the catalog, so that the master must recognise a retry.
    pub fn is_change(&self) -> bool {
        self.rules().changes
    }

    /// Whether the master can answer a retry from its current state, without a stored outcome.
    pub fn is_repeatable(&self) -> bool {
        self.rules().repeatable
    }
}
