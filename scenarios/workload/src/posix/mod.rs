//! The POSIX workload. Its users treat files as programs on a mount do: they modify, link, move, delete,
//! restore and copy them, and take snapshots.
//!
//! Each user works sequentially in a private working directory, so the result of each operation is known
//! exactly. [`author`] generates the operations, [`state`] is the model, and [`act`] executes them and checks
//! the responses.

mod compare;
pub mod execute;
pub mod generate;
pub mod state;

use serde::{Deserialize, Serialize};

use crate::content::Content;

/// The checker name for violations.
pub const NAME: &str = "desks";

/// The prefix of paths that never exist. Any other path that is missing when its operation runs is replaced
/// by an existing one.
pub const NOTHING: &str = "/nothing";

/// One operation of the POSIX workload. Paths are relative to the working directory and begin with `/`; the
/// empty path is the directory itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum PosixOp {
    /// Modifies a file in one request.
    Edit {
        file: String,
        /// The modifications, in order.
        strokes: Vec<Stroke>,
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
        what: Blank,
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
}

/// A node without data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Blank {
    Directory,
    /// An empty file.
    File,
    /// A symbolic link with this target.
    Link(String),
}

/// One modification within an edit. Offsets wrap around if the file is shorter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Stroke {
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
}

impl PosixOp {
    /// Returns a short description.
    pub fn brief(&self) -> String {
        let mut text = format!("{self:?}");
        text.truncate(text.floor_char_boundary(200));
        text
    }
}
