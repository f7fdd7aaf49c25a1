//! The properties that a [`MasterRequest`] has because of its kind. The table in `message/request.rs` gives their values for each request.

use alloc::string::String;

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

pub(crate) const READ: Rules<'static> = Rules {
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
