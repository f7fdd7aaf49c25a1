//! A change that the leader has proposed and that is not committed yet.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{ClientId, RequestId};
use crate::master::command::Command;
use crate::message::{FileToDelete, Identity};

/// A command that is proposed but not yet applied.
#[derive(Clone, Debug, Hash)]
pub(in crate::master) struct Proposal {
    pub(in crate::master) command: Command,
    /// The request that is waiting for it, if any.
    pub(in crate::master) asked: Option<(ClientId, RequestId)>,
    /// If this is the last record of a bulk deletion, all files of that request.
    pub(in crate::master) one_by_one: Option<OneByOne>,
}

/// The caller and the files of a bulk deletion that is logged as one record per file.
pub(in crate::master) type OneByOne = Box<(Identity, Vec<FileToDelete>)>;
