//! The table of properties of each [`MasterRequest`] type, such as authorization, retry handling and stale
//! reads. The master executes requests in `master/requests.rs`.
//!
//! The match in `rules` has no wildcard arm, so a new request type does not compile until its properties are
//! defined.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{FileId, UploadId};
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
    pub who: Who,
    /// Whether the master serves the request before a chunkserver has confirmed that its log is current.
    pub early: Early,
    /// Whether a follower may serve the request.
    pub stale: Stale,
    /// The path or file that the response describes. Any delegation that covers it must be recalled first.
    pub tells: Tells<'a>,
    /// The pack that the request names, and thereby renews.
    pub pack: Option<FileId>,
    /// The upload that the request names, and thereby renews.
    pub upload: Option<UploadId>,
    /// The source of the data that the request puts into a file.
    pub source: Source<'a>,
}

/// The callers that may send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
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
pub enum Early {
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
pub enum Tells<'a> {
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
}

const READ: Rules<'static> = Rules {
    changes: false,
    repeatable: false,
    who: Who::All,
    early: Early::No,
    stale: Stale::No,
    tells: Tells::Nothing,
    pack: None,
    upload: None,
    source: Source::Nothing,
};
const CHANGE: Rules<'static> = Rules { changes: true, ..READ };
const REPEATABLE: Rules<'static> = Rules { repeatable: true, ..CHANGE };

impl MasterRequest {
    /// Returns the properties of this request.
    pub fn rules(&self) -> Rules<'_> {
        match self {
            Self::List { path, .. } | Self::Stat { path } => {
                Rules { stale: Stale::Yes, tells: Tells::Path(path), ..READ }
            }
            Self::StatFile { file } | Self::Xattrs { file } => {
                Rules { stale: Stale::Yes, tells: Tells::File(*file), ..READ }
            }
            Self::ListTrash { .. } | Self::ListClasses { .. } | Self::Masters => {
                Rules { stale: Stale::Yes, ..READ }
            }
            Self::Locate { path, .. } => {
                Rules { stale: Stale::WithoutLeader, tells: Tells::Target(path), ..READ }
            }
            Self::LocateFile { file, .. } => {
                Rules { stale: Stale::WithoutLeader, tells: Tells::File(*file), ..READ }
            }
            Self::CheckCreate { path, .. } => Rules { tells: Tells::Path(path), ..READ },
            Self::DiffSnapshots { path, to: None, .. } | Self::CheckClass { path, .. } => {
                Rules { tells: Tells::Tree(path), ..READ }
            }
            Self::ListSnapshots { .. } | Self::ReportBadReplica { .. } => READ,
            Self::AskCleaning | Self::Renew { .. } => READ,
            Self::ClusterStatus => Rules { early: Early::Yes, ..READ },
            Self::Fsck { .. } | Self::ListStrays { .. } => {
                Rules { who: Who::Root, early: Early::Yes, ..READ }
            }
            Self::WeighSnapshots { .. } | Self::DiffSnapshots { to: Some(_), .. } => READ,
            Self::DeleteWithSnapshots { dry_run, .. } => Rules { changes: !dry_run, ..READ },
            Self::ListParts { .. } | Self::ListScattered { .. } | Self::FindUsers { .. } => {
                Rules { who: Who::Root, ..READ }
            }
            Self::ListMembers { .. } => Rules { early: Early::UnlessOutdated, stale: Stale::Yes, ..READ },
            Self::TestLock { holder: pack, .. } => Rules { pack: Some(*pack), ..READ },
            // The writer of a pack also uses this request to renew the pack during a slow write.
            Self::KeepUpload { upload } => {
                Rules { pack: Some(FileId(upload.0)), upload: Some(*upload), ..READ }
            }

            Self::Mkdir { .. }
            | Self::Chmod { .. }
            | Self::Chown { .. }
            | Self::SetModified { .. }
            | Self::SetAttributes { .. }
            | Self::SetXattr { .. }
            | Self::Rename { .. }
            | Self::Move { .. }
            | Self::Publish { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Delete { .. }
            | Self::DeleteFiles { .. }
            | Self::PurgeTrash { .. }
            | Self::Restore { .. }
            | Self::MakeNode { .. }
            | Self::CreateFile { .. }
            | Self::TakeTail { .. }
            | Self::ReleaseTail { .. }
            | Self::BeginUpload { .. }
            | Self::AbortUpload { .. }
            | Self::BeginPack { .. }
            | Self::EndPack { .. }
            | Self::SetClass { .. }
            | Self::SetColdAfter { .. }
            | Self::CreateSnapshot { .. }
            | Self::DeleteSnapshot { .. }
            | Self::KeepSnapshots { .. }
            | Self::RestoreSnapshot { .. }
            | Self::RenameSnapshot { .. }
            | Self::Drain { .. } => CHANGE,
            Self::Concat { sources, .. } => Rules { source: Source::Files(sources), ..CHANGE },
            Self::Edit { pack, edits } => Rules { pack: Some(*pack), source: Source::Edits(edits), ..CHANGE },
            Self::SetLock { holder: pack, .. }
            | Self::BorrowSnapshot { pack, .. }
            | Self::Changes { pack, .. } => Rules { pack: Some(*pack), ..CHANGE },
            Self::CompleteUpload { upload, .. } => {
                Rules { upload: Some(*upload), source: Source::Upload(*upload), ..CHANGE }
            }
            Self::Invite { .. } => Rules { who: Who::Members, early: Early::UnlessOutdated, ..CHANGE },
            Self::Revoke { .. } => Rules { who: Who::Members, ..CHANGE },

            Self::OpenChunk { upload, .. } | Self::SealChunk { upload, .. } => {
                Rules { upload: Some(*upload), ..REPEATABLE }
            }
            Self::OpenTail { file, .. } | Self::SealTail { file, .. } => {
                Rules { pack: Some(*file), ..REPEATABLE }
            }
            Self::Join { .. } => Rules { early: Early::UnlessOutdated, ..REPEATABLE },
            Self::AddMaster { .. } | Self::RemoveMaster { .. } => {
                Rules { early: Early::WithoutServers, ..REPEATABLE }
            }
        }
    }
}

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

    /// The paths that the request names. It is empty for a request that names files only by id, and for a mount's batched changes.
    pub fn paths(&self) -> Vec<&str> {
        match self {
            Self::Mkdir { path, .. }
            | Self::List { path, .. }
            | Self::Stat { path }
            | Self::Chmod { path, .. }
            | Self::SetModified { path, .. }
            | Self::Chown { path, .. }
            | Self::Delete { path, .. }
            | Self::DeleteWithSnapshots { path, .. }
            | Self::BeginUpload { path, .. }
            | Self::CreateFile { path, .. }
            | Self::CheckCreate { path, .. }
            | Self::MakeNode { path, .. }
            | Self::Link { to: path, .. }
            | Self::Unlink { path, .. }
            | Self::Locate { path, .. }
            | Self::SetClass { path, .. }
            | Self::SetColdAfter { path, .. }
            | Self::CheckClass { path, .. }
            | Self::ListClasses { path: Some(path) }
            | Self::CreateSnapshot { path, .. }
            | Self::DeleteSnapshot { path, .. }
            | Self::KeepSnapshots { path, .. }
            | Self::WeighSnapshots { path, .. }
            | Self::RestoreSnapshot { path, .. }
            | Self::RenameSnapshot { path, .. }
            | Self::DiffSnapshots { path, .. }
            | Self::ListSnapshots { path: Some(path) } => Vec::from([path.as_str()]),
            Self::Rename { from, to, .. }
            | Self::Move { from, to, .. }
            | Self::Publish { from, to, .. }
            | Self::BorrowSnapshot { path: from, copy: to, .. } => Vec::from([from.as_str(), to.as_str()]),
            Self::Restore { path, to, .. } => [path].into_iter().chain(to).map(String::as_str).collect(),
            Self::Concat { sources, to, .. } => sources.iter().chain([to]).map(String::as_str).collect(),
            Self::DeleteFiles { files } => files.iter().map(|file| file.path.as_str()).collect(),
            Self::Edit { edits, .. } => {
                let created = edits.iter().filter_map(|edit| match edit {
                    Edit::Make { path, .. } => Some(path.as_str()),
                    _ => None,
                });
                created.collect()
            }
            _ => Vec::new(),
        }
    }
}
