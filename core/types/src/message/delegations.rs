//! Messages for directory delegations. No other client can access a delegated directory until it is returned,
//! so its holder serves applications from memory and sends their changes to the master afterwards: see
//! `cairn_core_client::delegation::Delegated`.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::error::MasterError;
use crate::id::FileId;
use crate::message::{Edit, FileKind, FileStatus, StorageOptions};
use crate::time::{Span, UnixMs, UnixNs};

/// The master revokes a delegation that another client is waiting for after this time without a request from
/// its holder.
pub const DELEGATION_TIMEOUT: Span = Span::from_ms(10_000);

/// The most file data that a holder acknowledges before it is stored.
pub const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The growth that a holder may have acknowledged but not yet had confirmed: a full queue and one more file.
/// No quota rejects steps within this allowance.
pub const ALLOWANCE_BYTES: u64 = 68 << 20;
/// The number of new names that a holder may have acknowledged but not yet had confirmed.
pub const ALLOWANCE_INODES: u64 = 10_000;

/// The maximum number of steps in one request, and their maximum total [size](Step::weight).
pub const MAX_STEPS: usize = 1_000;
pub const MAX_WEIGHT: usize = 512 << 10;

/// One file system call that a holder has applied in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Step {
    /// The first of the ids that this step assigns to new files and contents. A request for a delegation
    /// assigns none, and has 0 or [`Step::KNOWS_QUOTAS_AND_ACLS`] here.
    pub number: FileId,
    /// When the call was made, by the master's clock.
    pub at: UnixMs,
    /// The change to apply.
    pub change: DelegatedChange,
    /// Takes precedence over the rounded times. Earlier releases ignore it. The log stores it beside the
    /// record.
    #[serde(skip)]
    pub precise: Option<StepTimes>,
}

/// The times of a [`Step`] with full precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StepTimes {
    /// When the call was made, by the holder's clock.
    pub at: UnixNs,
    /// The modification time that [`DelegatedChange::Attributes`] sets.
    pub modified: Option<UnixNs>,
}

/// A change in a delegated directory. Each path consists of a [directory id](crate::path::numbered) and one
/// name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DelegatedChange {
    /// Creates a directory anywhere and requests a delegation on it. It must be the only step in its request,
    /// and is not included in the holder's step count.
    Borrow {
        /// As for [`MasterRequest::MakeNode`](super::MasterRequest::MakeNode).
        path: String,
        /// The POSIX permission bits.
        mode: u16,
        /// The holder's host name, shown to operators.
        host: String,
    },
    /// Creates a file or directory: see [`MasterRequest::MakeNode`](super::MasterRequest::MakeNode).
    Make {
        /// The path of the new file.
        path: String,
        /// The POSIX permission bits.
        mode: u16,
        /// The type of the file.
        kind: FileKind,
        /// The link target or device number.
        target: String,
    },
    /// Removes a name: see [`MasterRequest::Unlink`](super::MasterRequest::Unlink).
    Unlink {
        /// The path to remove.
        path: String,
        /// Whether the path names a directory.
        directory: bool,
        /// If set, the file can't be restored, and is retained only for this long.
        keep_ms: Option<u64>,
    },
    /// Renames an entry, replacing the destination: see [`MasterRequest::Move`](super::MasterRequest::Move).
    Move {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Applies to a replaced file, as in `Unlink`.
        keep_ms: Option<u64>,
    },
    /// Changes attributes: see [`MasterRequest::SetAttributes`](super::MasterRequest::SetAttributes).
    Attributes {
        /// The file or directory to change.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
        /// The new modification time.
        modified: Option<UnixMs>,
    },
    /// Edits a file: see [`MasterRequest::Edit`](super::MasterRequest::Edit).
    Edits {
        /// Edits of a single file: `Write`, `Append`, `Cut`, `Stamp` or `StampNs`.
        edits: Vec<Edit>,
    },
    /// Requests a delegation on an existing directory tree. It must be the only step in its request.
    BorrowTree {
        /// The root of the tree.
        directory: FileId,
        /// The holder's host name, shown to operators.
        host: String,
    },
}

impl Step {
    /// The `number` with which a mount that requests a delegation declares that it stays within its
    /// allowance, obeys [`Changed::recall`] and applies default ACLs. Masters of earlier releases ignore it.
    pub const KNOWS_QUOTAS_AND_ACLS: FileId = FileId(1);

    /// Returns an upper bound on the step's size in a request or log record, in bytes.
    #[doc(hidden)]
    pub fn weight(&self) -> usize {
        let text_bytes = match &self.change {
            DelegatedChange::Borrow { path, host: other, .. }
            | DelegatedChange::Make { path, target: other, .. }
            | DelegatedChange::Move { from: path, to: other, .. } => path.len() + other.len(),
            DelegatedChange::Unlink { path, .. } | DelegatedChange::BorrowTree { host: path, .. } => {
                path.len()
            }
            DelegatedChange::Attributes { owner, group, .. } => {
                owner.iter().chain(group).map(String::len).sum()
            }
            DelegatedChange::Edits { edits } => edits.len() * 64,
        };
        text_bytes + 128
    }
}

impl DelegatedChange {
    /// Returns the maximum number of ids that the change consumes.
    #[doc(hidden)]
    pub fn numbers(&self) -> u64 {
        match self {
            DelegatedChange::Make { .. } => 1,
            DelegatedChange::Edits { edits } => edits.len() as u64,
            _ => 0,
        }
    }
}

/// A range of file and content ids that is reserved for one holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Numbers {
    /// The first id.
    pub from: u64,
    /// The end of the range, exclusive.
    pub to: u64,
}

/// The master's response to a holder's batch of steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Changed {
    /// The total number of the holder's steps that are in the log.
    pub done: u64,
    /// The error with which the next step was rejected.
    pub refusal: Option<MasterError>,
    /// The ids that remain for further steps, in ascending order.
    pub numbers: Vec<Numbers>,
    /// The master's clock.
    pub clock: UnixMs,
    /// The delegation granted for [`DelegatedChange::Borrow`] or [`DelegatedChange::BorrowTree`].
    pub loan: Option<Delegation>,
    /// A quota is too full to refill the allowance. The holder must queue no more changes, send those that it
    /// has queued, and return its delegations.
    #[serde(skip)]
    pub recall: bool,
}

/// A delegation on a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delegation {
    /// The pack whose lifetime bounds the delegation.
    pub holder: FileId,
    /// The attributes of the directory.
    pub status: FileStatus,
    /// The group of new files, unless they inherit one from their directory.
    pub group: String,
    /// The storage options of new files in the directory.
    pub options: StorageOptions,
    /// How many bytes a path below the directory may add to the directory's own path.
    pub room: u32,
    /// The owner of new files.
    pub user: String,
    /// The parent directory.
    pub parent: FileId,
    /// The directory's name in its parent.
    pub name: String,
    /// The directory's entries, then the entries of each directory among them, and so on. A directory's
    /// `length` gives its number of entries. Omitted in the response to a retry.
    pub below: Vec<FileStatus>,
}

/// A pending recall: a client is waiting for delegated directories.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recall {
    /// The host that holds the delegations.
    pub host: String,
    /// The user that holds the delegations.
    pub user: String,
    /// The most recent waiter.
    pub waiter: String,
    /// How long the recall has been pending, in milliseconds.
    pub waited_ms: u64,
}
