//! The POSIX workload. Its users treat files as programs on a mount do: they modify, link, move, delete,
//! restore and copy them, hold them open, and take snapshots. In some runs their directories have quotas.
//!
//! Each user works sequentially in a private working directory, so the result of each operation is known
//! exactly. [`generate`] generates the operations, [`state`] is the model, and [`execute`] executes them and
//! checks the responses.

mod compare;
pub mod execute;
pub mod generate;
pub mod state;

use cairn_core::message::Xattr;
use serde::{Deserialize, Serialize};

use crate::content::Content;

/// The checker name for violations.
pub const NAME: &str = "desks";

/// The prefix of paths that never exist. Any other path that is missing when its operation runs is replaced
/// by an existing one.
pub const MISSING_PREFIX: &str = "/nothing";

/// The prefix of paths that stand for a file that is held open, or for one of its names.
pub const HELD_PREFIX: &str = "/held";

/// One operation of the POSIX workload. Paths are relative to the working directory and begin with `/`; the
/// empty path is the directory itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum PosixOp {
    /// Modifies a file in one request.
    Edit {
        file: String,
        /// The modifications, in order.
        strokes: Vec<EditStep>,
    },
    /// Appends a record, if the file has the expected length.
    Append {
        file: String,
        content: Content,
        /// Expect a wrong length, so that nothing may be appended.
        mistaken: bool,
    },
    /// Stores a whole file.
    Store {
        path: String,
        content: Content,
        /// Replace an existing file.
        replace: bool,
    },
    /// Creates a directory, an empty file or a symbolic link.
    Make {
        path: String,
        what: EmptyNode,
    },
    /// Creates a hard link.
    Link {
        file: String,
        /// The new name.
        to: String,
    },
    /// Removes a name, as `unlink` and `rmdir` do.
    Unlink {
        path: String,
        /// Bypass the trash, but keep the file readable through open handles.
        kept: bool,
        /// Use `unlink` on a directory or `rmdir` on a file.
        mistaken: bool,
    },
    /// Moves a file or a tree to the trash.
    Delete {
        path: String,
        /// Allow a non-empty directory.
        recursive: bool,
    },
    /// Renames with POSIX semantics.
    Move {
        from: String,
        to: String,
        /// Replace an existing target.
        replace: bool,
        /// As in [`PosixOp::Unlink`], for the replaced target.
        kept: bool,
        /// Leave a whiteout under the old name.
        #[serde(default)]
        whiteout: bool,
    },
    /// Renames with the client library's semantics, which replace only files.
    Rename {
        from: String,
        to: String,
        /// Replace an existing file.
        replace: bool,
    },
    /// Concatenates files into a new one.
    Concat {
        sources: Vec<String>,
        /// Take the first source from a snapshot, if there is one.
        past: bool,
        /// The new file.
        to: String,
        /// Replace an existing file.
        replace: bool,
    },
    /// Restores what was most recently deleted from a path.
    Restore {
        path: String,
    },
    /// Changes permission bits.
    Mode {
        path: String,
        mode: u16,
    },
    /// Sets or removes an extended attribute.
    Xattr {
        path: String,
        name: String,
        /// The new value, or `None` to remove the attribute.
        value: Option<String>,
        /// If given, whether the attribute must already exist.
        exists: Option<bool>,
    },
    /// Creates a snapshot.
    Snapshot {
        directory: String,
        name: String,
    },
    /// Deletes one snapshot, which must not affect the others.
    DropSnapshot {
        directory: String,
        name: String,
    },
    RenameSnapshot {
        directory: String,
        name: String,
        to: String,
    },
    /// Restores a directory from a snapshot.
    RestoreSnapshot {
        directory: String,
        /// The snapshot to restore.
        name: String,
        /// The name of a new snapshot that preserves the current state.
        keep_as: String,
    },
    /// Moves a tree to the trash, and deletes its snapshots permanently.
    DeleteWithSnapshots {
        path: String,
        /// Allow a non-empty directory.
        recursive: bool,
    },
    /// Opens a file, performs other operations, and then reads through the handle.
    Open {
        file: String,
        /// The operations to perform meanwhile. None of them is an `Open`.
        then: Vec<PosixOp>,
    },
    /// Runs defragmentation and compaction, concurrently with any other writers.
    Clean {
        /// Keep the old chunks for a while.
        keep: bool,
    },
    /// Compares the whole tree with the model.
    Look,
    /// Swaps two names atomically.
    Exchange {
        first: String,
        second: String,
    },
    /// Sets the modification time of anything but a directory.
    Touch {
        path: String,
        /// Seconds since 1970, possibly negative.
        seconds: i64,
        nanos: u32,
    },
    /// Holds a file open, as a mount does. Later operations name it with a path that begins with [`HELD_PREFIX`].
    Hold {
        file: String,
    },
    /// Creates and holds a file without a name, as `O_TMPFILE` does.
    MakeUnnamed {
        directory: String,
    },
    /// Reads a held file, and then releases it if `release` is set.
    ReadHeld {
        file: String,
        release: bool,
    },
    /// Gives up all held files.
    EndLease {
        /// Tell the master, instead of letting the lease expire.
        politely: bool,
    },
    /// Replaces the limits of a directory, as root. Each is relative to the current usage.
    Quota {
        directory: String,
        bytes: Option<i32>,
        inodes: Option<i32>,
        snapshots: Option<i32>,
    },
    /// Compares a directory's totals and limits with the model.
    Usage {
        directory: String,
    },
}

/// The limits of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub bytes: Option<u64>,
    pub inodes: Option<u64>,
    pub snapshots: Option<u64>,
}

/// A node without data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EmptyNode {
    Directory,
    /// An empty file.
    File,
    /// A symbolic link with this target.
    Link(String),
}

/// One modification within an edit. Offsets wrap around if the file is shorter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum EditStep {
    /// Writes within the file or at its end.
    Write { at: u32, content: Content },
    /// Writes beyond the end. This and all later modifications must be rejected.
    Beyond { content: Content },
    /// Appends bytes.
    Append { content: Content },
    /// Extends the file by `by` zeros.
    Grow { by: u32 },
    /// Truncates the file to `to` bytes.
    Cut { to: u32 },
    /// Replaces a range by zeros. Punching a hole stops at the end of the file; zeroing a range `extends` it.
    Hole { at: u32, length: u32, extends: bool },
}

impl PosixOp {
    /// Returns whether the operation needs the log level of this release.
    pub fn needs_latest_level(&self) -> bool {
        let is_escaped = |path: &String| path.contains(generate::ESCAPE);
        match self {
            PosixOp::Edit { strokes, .. } => {
                strokes.iter().any(|edit_step| matches!(edit_step, EditStep::Hole { .. }))
            }
            PosixOp::Store { path, .. } | PosixOp::Make { path, .. } => is_escaped(path),
            PosixOp::Move { whiteout: true, .. } => true,
            PosixOp::Xattr { name, .. } => name.starts_with(Xattr::SECURITY),
            PosixOp::Link { to, .. }
            | PosixOp::Move { to, .. }
            | PosixOp::Rename { to, .. }
            | PosixOp::Concat { to, .. } => is_escaped(to),
            PosixOp::Open { then, .. } => then.iter().any(PosixOp::needs_latest_level),
            PosixOp::Exchange { .. }
            | PosixOp::Touch { .. }
            | PosixOp::Hold { .. }
            | PosixOp::MakeUnnamed { .. }
            | PosixOp::Quota { .. }
            | PosixOp::Usage { .. } => true,
            _ => false,
        }
    }

    /// Returns a short description.
    pub fn brief(&self) -> String {
        let mut text = format!("{self:?}");
        text.truncate(text.floor_char_boundary(200));
        text
    }
}
