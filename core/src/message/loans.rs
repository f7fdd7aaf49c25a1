//! Directories on loan. Nobody else gets into one before it was given back, so its holder answers programs from memory and sends what they did
//! afterwards: see [`crate::mount::Lent`].

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::error::MasterError;
use crate::id::FileId;
use crate::message::{Edit, FileKind, FileStatus, StorageOptions};
use crate::time::{Span, UnixMs};

/// Loans end for who waits when the master has not heard of their holder for so long.
pub(crate) const LOAN_SILENCE: Span = Span::from_ms(10_000);

/// The most file data that a holder acknowledges before it is stored.
pub(crate) const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The most steps of one request, and the most that they may [weigh](Step::weight).
pub(crate) const MAX_STEPS: usize = 1_000;
pub(crate) const MAX_WEIGHT: usize = 512 << 10;

/// One call of a program.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Step {
    /// From this one on it takes the numbers of new files and contents.
    pub number: FileId,
    /// When it was made, by the master's clock.
    pub at: UnixMs,
    /// What it does.
    pub change: LentChange,
}

/// A change in a directory on loan. Paths are a [directory's number](crate::mount::numbered) and one name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LentChange {
    /// Makes a directory anywhere, and asks to have it on loan. It is the only step of its request, and does not count as one.
    Borrow {
        /// As for [`MasterRequest::MakeNode`](super::MasterRequest::MakeNode).
        path: String,
        /// Permission bits.
        mode: u16,
        /// What operators are told that the holder is.
        host: String,
    },
    /// See [`MasterRequest::MakeNode`](super::MasterRequest::MakeNode).
    Make {
        /// Where.
        path: String,
        /// Permission bits.
        mode: u16,
        /// What it is.
        kind: FileKind,
        /// Where a link leads, or which device it is.
        target: String,
    },
    /// See [`MasterRequest::Unlink`](super::MasterRequest::Unlink).
    Unlink {
        /// The name.
        path: String,
        /// Whether it is that of a directory.
        directory: bool,
        /// Nobody can restore it, and it stays for so long.
        keep_ms: Option<u64>,
    },
    /// See [`MasterRequest::Move`](super::MasterRequest::Move). What is there is replaced.
    Move {
        /// From this path,
        from: String,
        /// to this one.
        to: String,
        /// As above.
        keep_ms: Option<u64>,
    },
    /// See [`MasterRequest::SetAttributes`](super::MasterRequest::SetAttributes).
    Attributes {
        /// Of what.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// New owner.
        owner: Option<String>,
        /// New group.
        group: Option<String>,
        /// When it was last changed.
        modified: Option<UnixMs>,
    },
    /// See [`MasterRequest::Edit`](super::MasterRequest::Edit).
    Edits {
        /// Of one file, which they write, append to, cut or stamp.
        edits: Vec<Edit>,
    },
    /// Asks to have a directory on loan that is there, with all below it. It is the only step of its request, too.
    BorrowTree {
        /// Which.
        directory: FileId,
        /// As above.
        host: String,
    },
}

impl Step {
    /// No fewer bytes than it takes in a request or a record.
    pub(crate) fn weight(&self) -> usize {
        let texts = match &self.change {
            LentChange::Borrow { path, host: other, .. }
            | LentChange::Make { path, target: other, .. }
            | LentChange::Move { from: path, to: other, .. } => path.len() + other.len(),
            LentChange::Unlink { path, .. } | LentChange::BorrowTree { host: path, .. } => path.len(),
            LentChange::Attributes { owner, group, .. } => owner.iter().chain(group).map(String::len).sum(),
            LentChange::Edits { edits } => edits.len() * 64,
        };
        texts + 128
    }
}

impl LentChange {
    /// So many numbers it takes at the most.
    pub(crate) fn numbers(&self) -> u64 {
        match self {
            LentChange::Make { .. } => 1,
            LentChange::Edits { edits } => edits.len() as u64,
            _ => 0,
        }
    }
}

/// Numbers that nobody else gives to files or contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Numbers {
    /// The first.
    pub from: u64,
    /// Behind the last.
    pub to: u64,
}

/// How far a holder's steps have come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Changed {
    /// So many of all its steps are in the log.
    pub done: u64,
    /// Why the next one was not carried out.
    pub refusal: Option<MasterError>,
    /// What is left for further ones, in rising order.
    pub numbers: Vec<Numbers>,
    /// The master's clock.
    pub clock: UnixMs,
    /// What came of [`LentChange::Borrow`] or [`LentChange::BorrowTree`].
    pub loan: Option<Loan>,
}

/// A directory on loan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Loan {
    /// The pack with which it ends.
    pub holder: FileId,
    /// The directory.
    pub status: FileStatus,
    /// Whose the holder's files are, unless a directory hands its group down.
    pub group: String,
    /// How files are stored there.
    pub options: StorageOptions,
    /// By so many bytes paths below it may be longer than its own.
    pub room: u32,
    /// Whose new files are.
    pub user: String,
    /// The directory that it is in,
    pub parent: FileId,
    /// and its name there.
    pub name: String,
    /// Its entries, then those of each directory among them, and so on: a directory's length says how many are its. An answer that is given a second time
    /// lacks them.
    pub below: Vec<FileStatus>,
}

/// Somebody waits for directories on loan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recall {
    /// The machine that has them,
    pub host: String,
    /// as this user.
    pub user: String,
    /// Who asked last.
    pub waiter: String,
    /// For so long they have been wanted.
    pub waited_ms: u64,
}
