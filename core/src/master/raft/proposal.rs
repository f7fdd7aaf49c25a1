//! A change that the leader has proposed and that is not committed yet.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{ClientId, RequestId};
use crate::master::command::Command;
use crate::message::{FileToDelete, Identity};

/// A command on its way through the log.
#[derive(Clone, Debug, Hash)]
pub(in crate::master) struct Proposal {
    pub(in crate::master) command: Command,
    /// The request that waits for it, if one does.
    pub(in crate::master) asked: Option<(ClientId, RequestId)>,
    /// All that this request deletes, if this is the last of its records.
    pub(in crate::master) one_by_one: Option<OneByOne>,
}

/// Files that get a record each, and who deletes them.
pub(in crate::master) type OneByOne = Box<(Identity, Vec<FileToDelete>)>;
