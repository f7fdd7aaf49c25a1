//! One list of requests: all that is decided by the kind of a [`MasterRequest`]. What the master does with each is in `master/requests.rs`.
//!
//! There is no `_` in it: a new request does not compile until each question has its answer.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{FileId, UploadId};
use crate::message::{Edit, MasterRequest};

/// What holds for a request, whatever it is asked about.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rules<'a> {
    /// Whether it changes something, so that a retry must be recognised.
    pub changes: bool,
    /// Whether the master's tables of chunks and masters have the answer to a retry: no outcome needs to be remembered, and none is too old.
    pub repeatable: bool,
    /// Who may ask, in a cluster that has members.
    pub who: Who,
    /// Whether it is answered before a chunkserver has confirmed that the master's log is the right one.
    pub early: Early,
    /// What a master that does not lead can say to it.
    pub stale: Stale,
    /// What its answer tells of: who has that on loan has to give it back first.
    pub tells: Tells<'a>,
    /// The pack that it names, which lives on by that.
    pub pack: Option<FileId>,
    /// The same of an upload.
    pub upload: Option<UploadId>,
    /// Whose bytes become a file's.
    pub source: Source<'a>,
}

/// Who may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Whoever is let in. What they may do is up to the catalog.
    All,
    /// Members, even while everybody is believed: what comes of it would outlive that time.
    Members,
    /// Root, once the cluster is closed: the answer has paths of all users.
    Root,
}

/// When a request is answered while the log may still turn out to be an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Early {
    /// Never: what it would change, or tell, could be wrong.
    No,
    /// Always: who asks how things are must be told, even of an older copy.
    Yes,
    /// Unless chunkservers have said that it is one. Those of a closed cluster may need an invitation before they can confirm anything.
    UnlessOutdated,
    /// Until the first chunkserver has come: whoever sets a cluster up may do so in any order.
    WithoutServers,
}

/// What a master that does not lead can say to somebody who takes an answer of some age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// Who leads.
    No,
    /// All of it: the log has the answer.
    Yes,
    /// Where bytes may be, while no master leads that knows where they are.
    WithoutLeader,
}

/// What of the names and files a question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tells<'a> {
    /// Nothing that can be lent.
    Nothing,
    /// What has this path.
    Path(&'a str),
    /// Where it leads, also through a link at its end.
    Target(&'a str),
    /// All that is below it.
    Tree(&'a str),
    /// This file.
    File(FileId),
}

/// Whose bytes become a file's. They have to be there, and their end has to be known.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Source<'a> {
    /// Nobody's.
    Nothing,
    /// Those of the files at these paths.
    Files(&'a [String]),
    /// Those of the files that are changed.
    Edits(&'a [Edit]),
    /// Those of an upload.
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
    /// All that is decided by its kind.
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
            // A pack's writer whose bytes take long says so in the same way as an upload's.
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
