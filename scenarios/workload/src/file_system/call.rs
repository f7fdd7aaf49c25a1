//! What a user attempts. Plans store these types, so fields and variants keep their serialized names.
//!
//! Paths are relative to the workload's directory and begin with `/`. The empty path is that directory.

mod versions;

use cairn_core::message::StreamOpening;
use serde::{Deserialize, Serialize};

pub(super) use self::versions::DAY_MS;
pub use self::versions::{BucketAction, KeyAction, KeyChange, Protection, Term};
use super::attempt::is_default;
use super::model::rights::Acl;
use crate::content::Content;

/// Begins a path that never exists. Most other missing paths are replaced by existing ones when the call is
/// made.
pub(super) const MISSING_PREFIX: &str = "/nothing";
/// Begins a path that stands for a file that is held open, or for one of its names.
pub(super) const HELD_PREFIX: &str = "/held";
/// Begins a path that stands for one in a snapshot.
pub(super) const PAST_PREFIX: &str = "/past";
/// Begins a path that stands for a versioned bucket, or for a key in one.
pub(super) const BUCKET_PREFIX: &str = "/bucket";
/// The file that becomes the next large object.
pub(super) const STAGED: &str = "/staged";
/// In the escaped form of a name, this character and two hexadecimal digits stand for one byte.
pub(super) const ESCAPE: char = '\u{91}';

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Call {
    /// Modifies a file in one request.
    Edit {
        file: String,
        #[serde(rename = "strokes")]
        steps: Vec<EditStep>,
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
        replace: bool,
        /// A replaced file passes on its attributes, and its permissions decide instead of its directory's.
        #[serde(default, skip_serializing_if = "is_default")]
        overwrite: bool,
        /// Object metadata.
        #[serde(default, skip_serializing_if = "is_default")]
        metadata: Option<String>,
    },
    /// Concatenates files into a new one.
    Concat {
        sources: Vec<String>,
        /// Take the first source from a snapshot, if there is one.
        past: bool,
        to: String,
        replace: bool,
        /// As in [`Call::Store`].
        #[serde(default, skip_serializing_if = "is_default")]
        overwrite: bool,
    },
    /// Appends files to another one, and deletes them.
    ConcatInto {
        target: String,
        sources: Vec<String>,
    },
    /// Writes a file as its only writer. Others work between the two pieces.
    Stream {
        path: String,
        opening: StreamOpening,
        pieces: [Content; 2],
        /// The first piece is flushed, even if nothing happens meanwhile.
        flushes: bool,
        /// Root recovers the lease while the second piece is being flushed.
        is_fenced: bool,
    },
    Make {
        path: String,
        what: EmptyNode,
    },
    /// Creates a directory with its missing ancestors.
    MakeAll {
        path: String,
    },
    /// Creates a hard link.
    Link {
        file: String,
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
        recursive: bool,
    },
    /// Like `Delete`, and deletes the snapshots in the tree permanently.
    DeleteWithSnapshots {
        path: String,
        recursive: bool,
    },
    /// Moves several files to the trash, each on its own condition.
    DeleteFiles {
        files: Vec<(String, Precondition)>,
    },
    /// Renames with POSIX semantics.
    Move {
        from: String,
        to: String,
        replace: bool,
        /// As in [`Call::Unlink`], for the replaced target.
        kept: bool,
        /// Leave a whiteout under the old name.
        #[serde(default)]
        whiteout: bool,
    },
    /// Renames with the library's semantics, which replace only files.
    Rename {
        from: String,
        to: String,
        replace: bool,
    },
    /// Swaps two names atomically.
    Exchange {
        first: String,
        second: String,
    },
    /// Renames a file unless the paths are equal, and sets its object metadata.
    Publish {
        from: String,
        to: String,
        precondition: Precondition,
        metadata: String,
        /// The file gets the group, mode and ACL of a new one.
        as_new: bool,
        /// Only with `as_new`.
        #[serde(default, skip_serializing_if = "is_default")]
        lock: Option<Protection>,
    },
    /// Changes the versioning or the object lock of a bucket.
    Versioning {
        directory: String,
        action: BucketAction,
    },
    /// Adds markers, removes versions and changes their locks, each on its own.
    ChangeVersions {
        bucket: String,
        changes: Vec<KeyChange>,
    },
    /// Restores what was most recently deleted from a path.
    Restore {
        path: String,
        #[serde(default, skip_serializing_if = "is_default")]
        to: Option<String>,
    },
    /// Permanently deletes what was most recently deleted from a path.
    Purge {
        path: String,
    },
    Mode {
        path: String,
        mode: u16,
    },
    Chown {
        path: String,
        owner: Option<String>,
        group: Option<String>,
    },
    /// Sets the modification time.
    Touch {
        path: String,
        /// Seconds since 1970, possibly negative.
        seconds: i64,
        nanos: u32,
    },
    /// Sets or removes an extended attribute.
    Xattr {
        path: String,
        name: String,
        value: Option<String>,
        /// If given, whether the attribute must already exist.
        exists: Option<bool>,
    },
    SetAccessAcl {
        path: String,
        acl: Acl,
        /// Expect other ACLs than the node has.
        mistaken: bool,
    },
    SetDefaultAcl {
        path: String,
        acl: Option<Acl>,
    },
    Snapshot {
        directory: String,
        name: String,
    },
    DropSnapshot {
        directory: String,
        name: String,
    },
    RenameSnapshot {
        directory: String,
        name: String,
        to: String,
    },
    RestoreSnapshot {
        directory: String,
        name: String,
        /// The name of a new snapshot that preserves the current state.
        keep_as: String,
    },
    /// Sets the limits of a directory. Each is relative to the current usage.
    Quota {
        directory: String,
        bytes: Option<i32>,
        inodes: Option<i32>,
        snapshots: Option<i32>,
        /// A limit that is `None` keeps its value.
        #[serde(default, skip_serializing_if = "is_default")]
        merge: bool,
    },
    /// Sets or removes a storage class. The number selects one of those that the cluster can satisfy.
    Class {
        path: String,
        class: Option<u8>,
    },
    /// Enables a change feed of this size, or disables it.
    Feed {
        directory: String,
        bytes: Option<u64>,
        /// The group that may read it.
        group: Option<String>,
    },
    /// Runs one cycle of a mirror.
    Mirror {
        source: String,
        target: String,
        settings: MirrorSettings,
    },
    Promote {
        directory: String,
        force: bool,
    },
    Demote {
        directory: String,
    },
    /// Opens a file, lets others work, and then reads through the handle.
    Open {
        file: String,
        /// What the same user does meanwhile, in plans of release 0.3.
        #[serde(default, skip_serializing_if = "is_default")]
        then: Vec<Call>,
    },
    /// Holds a file open, as a mount does.
    Hold {
        file: String,
        #[serde(default, skip_serializing_if = "is_default")]
        is_read_only: bool,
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
    /// Takes, converts or releases an advisory lock.
    Lock {
        file: String,
        owner: u8,
        /// `None` releases the lock.
        is_exclusive: Option<bool>,
        /// The first and the last byte. `None` is an `flock`.
        range: Option<(u8, u8)>,
    },
    /// Gives up the user's holds and locks.
    EndLease {
        /// Unused: a lease expires only at the end of the workload.
        #[serde(default, skip_serializing)]
        politely: bool,
    },
    /// Runs defragmentation and compaction, which must change nothing that users see.
    Clean {
        /// Keep the old chunks for a while.
        keep: bool,
    },
    /// Compares the whole tree and all its snapshots with the model.
    Look,
    /// Asks what `du`, `quota list` and `df` ask.
    Usage {
        directory: String,
    },
    Query {
        path: String,
        what: Query,
    },
}

/// A call that changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    Stat,
    List,
    Read,
    Xattrs,
    /// The small files of a directory, as a mount prefetches them.
    SmallFiles,
    /// The blocks of the files in a directory.
    Locations,
    Class,
    Trash,
    Snapshots,
    /// The differences between a snapshot and the directory, or a later snapshot.
    Diff,
    /// The new events of the feed at or above the path.
    Feed,
    /// What `cairn mirror verify` reports about a standby.
    Verify,
    /// All versions in the bucket at or above the path, page by page.
    Versions,
    /// One of them.
    Version,
    HistoryUsage,
}

/// A node without data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EmptyNode {
    Directory,
    File,
    /// A symbolic link with this target.
    Link(String),
    Fifo,
    /// A block device, which only root may create.
    Device,
}

/// One modification within an edit. Offsets wrap around if the file is shorter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum EditStep {
    /// Writes within the file or at its end.
    Write {
        at: u32,
        content: Content,
    },
    /// Writes beyond the end. A mount leaves a gap. In the library, this and all later steps must be
    /// rejected.
    Beyond {
        content: Content,
    },
    Append {
        content: Content,
    },
    /// Extends the file by `by` zeros.
    Grow {
        by: u32,
    },
    /// Truncates the file to `to` bytes.
    Cut {
        to: u32,
    },
    /// Replaces a range by zeros. Punching a hole stops at the end of the file; zeroing a range `extends` it.
    Hole {
        at: u32,
        length: u32,
        extends: bool,
    },
}

/// What a conditional request expects at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Precondition {
    Anything,
    Nothing,
    CurrentContent,
    OtherContent,
}

/// The options of a cycle. Those without a description are the flags of `cairn mirror run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MirrorSettings {
    pub keep: u8,
    pub rewind: bool,
    pub resync: bool,
    pub restart: bool,
    pub allow_empty: bool,
    pub spares_history: bool,
    pub batch_entries: u8,
    /// A name to leave out at every depth, or `*`.
    pub exclude: Option<String>,
    /// The mirror pauses after this many calls of its client, while the attempts in `Attempt::meanwhile`
    /// are made.
    pub pause_after: Option<u16>,
    /// The paused mirror never continues.
    pub is_killed: bool,
}

/// What a call needs at one of its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    File,
    /// A file, or the handle of a held one.
    OpenFile,
    Directory,
    AnyNode,
    /// A name that the call creates or replaces.
    Target,
}

impl Call {
    /// Returns the paths of existing or new nodes. Those of trash entries and of snapshots' directories are
    /// omitted.
    pub(super) fn paths_mut(&mut self) -> Vec<(&mut String, Role)> {
        use Role::*;
        match self {
            Call::Edit { file, .. } | Call::ReadHeld { file, .. } | Call::Lock { file, .. } => {
                vec![(file, OpenFile)]
            }
            Call::Append { file, .. }
            | Call::Open { file, .. }
            | Call::Hold { file, .. }
            | Call::Query { path: file, what: Query::Read } => vec![(file, File)],
            Call::Store { path, .. } | Call::Make { path, .. } => vec![(path, Target)],
            Call::Concat { sources, to, .. } => {
                sources.iter_mut().map(|source| (source, File)).chain([(to, Target)]).collect()
            }
            Call::ConcatInto { target, sources } => {
                sources.iter_mut().chain([target]).map(|path| (path, File)).collect()
            }
            Call::Stream { path, opening: StreamOpening::Append, .. } => vec![(path, File)],
            Call::Stream { path, .. } => vec![(path, Target)],
            Call::Link { file, to } => vec![(file, OpenFile), (to, Target)],
            Call::DeleteFiles { files } => files.iter_mut().map(|(path, _)| (path, File)).collect(),
            Call::Move { from, to, .. } | Call::Rename { from, to, .. } => {
                vec![(from, AnyNode), (to, Target)]
            }
            Call::Publish { from, to, .. } => vec![(from, File), (to, Target)],
            Call::Exchange { first, second } => vec![(first, AnyNode), (second, AnyNode)],
            Call::Restore { to, .. } => to.iter_mut().map(|to| (to, Target)).collect(),
            Call::SetDefaultAcl { path: directory, .. }
            | Call::Snapshot { directory, .. }
            | Call::Quota { directory, .. }
            | Call::Feed { directory, .. }
            | Call::MakeUnnamed { directory }
            | Call::Usage { directory }
            | Call::Promote { directory, .. }
            | Call::Demote { directory }
            | Call::Versioning { directory, .. }
            | Call::ChangeVersions { bucket: directory, .. }
            | Call::Mirror { source: directory, .. }
            | Call::Query { path: directory, what: Query::List | Query::SmallFiles | Query::Locations } => {
                vec![(directory, Directory)]
            }
            Call::Unlink { path, .. }
            | Call::Delete { path, .. }
            | Call::DeleteWithSnapshots { path, .. }
            | Call::Mode { path, .. }
            | Call::Chown { path, .. }
            | Call::Touch { path, .. }
            | Call::Xattr { path, .. }
            | Call::SetAccessAcl { path, .. }
            | Call::Class { path, .. }
            | Call::Query { path, .. } => vec![(path, AnyNode)],
            Call::MakeAll { .. }
            | Call::Purge { .. }
            | Call::DropSnapshot { .. }
            | Call::RenameSnapshot { .. }
            | Call::RestoreSnapshot { .. }
            | Call::EndLease { .. }
            | Call::Clean { .. }
            | Call::Look => Vec::new(),
        }
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.clone().paths_mut().into_iter().map(|(path, _)| std::mem::take(path)).collect()
    }

    /// Returns whether the masters of the oldest release support the call, with the same result.
    pub(super) fn works_at_any_level(&self) -> bool {
        let is_supported = match self {
            Call::Edit { steps, .. } => !steps.iter().any(|step| matches!(step, EditStep::Hole { .. })),
            Call::Store { overwrite, metadata, .. } => !overwrite && metadata.is_none(),
            Call::Concat { overwrite, .. } => !overwrite,
            Call::Move { whiteout, .. } => !whiteout,
            Call::Xattr { name, .. } => name.starts_with("user."),
            Call::Mode { mode, .. } => *mode <= 0o777,
            Call::Query { what, .. } => matches!(what, Query::Stat | Query::List | Query::Read),
            Call::Append { .. }
            | Call::Make { .. }
            | Call::Link { .. }
            | Call::Unlink { .. }
            | Call::Delete { .. }
            | Call::DeleteWithSnapshots { .. }
            | Call::Rename { .. }
            | Call::Restore { .. }
            | Call::Snapshot { .. }
            | Call::DropSnapshot { .. }
            | Call::RenameSnapshot { .. }
            | Call::RestoreSnapshot { .. }
            | Call::Open { .. }
            | Call::Clean { .. }
            | Call::Look => true,
            _ => false,
        };
        is_supported && !self.paths().iter().any(|path| path.contains(ESCAPE))
    }
}
