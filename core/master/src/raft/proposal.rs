//! A change that the leader has proposed and that is not committed yet.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::caller::RequestKey;
use cairn_core_catalog::command::Command;
use cairn_core_types::message::{FileToDelete, Identity};

/// A command that is proposed but not yet applied.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Proposal {
    pub(crate) command: Command,
    /// The request that is waiting for it, if any.
    pub(crate) request_key: Option<RequestKey>,
    /// If this is the last record of a bulk deletion, all files of that request.
    pub(crate) split_deletion: Option<SplitDeletion>,
}

/// The caller and the files of a bulk deletion that is logged as one record per file.
pub(crate) type SplitDeletion = Box<(Identity, Vec<FileToDelete>)>;
