//! Messages for mirroring. A *standby* is a read-only directory that a mirror updates, and whose readers see
//! its *published* snapshot. See `docs/internals/mirroring.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::Identity;
use crate::id::FileId;
use crate::time::UnixMs;

/// The names of the snapshots that mirrors rely on begin with this. Only root creates and deletes them.
pub const MIRROR_SNAPSHOT_PREFIX: &str = ".mirror-";

/// The names of the snapshots in which a rewind keeps a standby's own changes begin with this.
pub const DIVERGED_SNAPSHOT_PREFIX: &str = "diverged-";

/// The snapshot that a standby publishes until its first cycle is committed.
pub const INITIAL_SNAPSHOT: &str = ".mirror-initial";

/// The base of a *resync*: a cycle that compares the working tree with the source, and so needs no common
/// snapshot.
pub const RESYNC_BASE: &str = ".mirror-resync";

/// A standby records at most this many [sources](StandbyStatus::sources).
pub const MAX_STANDBY_SOURCES: usize = 256;

const TOKEN_GROUP_PREFIX: &str = ".mirror-token-";

/// Identifies one attempt of a mirror to update a standby. The master applies a change that carries a token
/// only inside that standby, and only until it issues another token or promotes the standby.
///
/// The token travels as a group of root's identity, which every request, pack and upload already carries into
/// the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FencingToken(pub u64);

impl FencingToken {
    /// Returns the identity whose requests carry this token.
    pub fn identity(self) -> Identity {
        let groups = Vec::from(["root".into(), format!("{TOKEN_GROUP_PREFIX}{:x}", self.0)]);
        Identity { user: "root".into(), groups }
    }

    /// Returns the token that `identity` carries.
    pub fn of(identity: &Identity) -> Option<FencingToken> {
        let [_, group] = &identity.groups[..] else { return None };
        let digits = group.strip_prefix(TOKEN_GROUP_PREFIX).filter(|_| identity.user == "root")?;
        u64::from_str_radix(digits, 16).ok().map(FencingToken)
    }
}

/// A change of a standby's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StandbyAction {
    /// Creates an empty standby.
    Create,
    /// Makes a directory a standby that publishes its present state.
    Demote,
    /// Issues a new [`FencingToken`], which the following three actions need.
    Claim,
    /// Opens a cycle, after making the working tree equal to `base`. If that cycle is open already, it
    /// continues.
    Begin {
        /// The snapshot that both sides have, [`RESYNC_BASE`], or `None` for an empty standby.
        base: Option<String>,
        /// The snapshot of the source that the cycle copies.
        next: String,
        /// Accept that the published state differs from `base`, and keep it as the snapshot `diverged-TIME`.
        rewind: bool,
    },
    /// Records how far the open cycle is.
    Mark(MirrorProgress),
    /// Publishes the working tree, provided that it has the totals of the source's snapshot.
    Commit {
        /// See [`Usage::bytes`](super::Usage::bytes).
        bytes: u64,
        /// See [`Usage::files`](super::Usage::files).
        files: u64,
        /// See [`Usage::directories`](super::Usage::directories).
        directories: u64,
    },
    /// Discards an open cycle, and makes the published state an ordinary, writable directory.
    Promote,
    /// Like `Promote`, but fails with [`Reason::StandbyIncomplete`](crate::error::Reason::StandbyIncomplete)
    /// if the standby was never filled or has lost data. The leader checks that, and logs a `Promote`.
    PromoteIfComplete,
    /// Records where the data of the next cycle comes from. It belongs between `Claim` and `Begin`.
    SetOrigin {
        /// How old the source's data was at the claim, because the source is or contains a standby.
        age_ms: u64,
        /// See [`StandbyStatus::sources`].
        sources: Vec<u64>,
    },
}

/// How far a cycle is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MirrorProgress {
    /// The cycle has finished this path and all before it. It begins with `/`, or is empty at the start.
    pub finished_path: String,
    /// The names that were created, replaced or deleted.
    pub entries: u64,
    /// The file data that was sent.
    pub bytes: u64,
}

/// An update of a standby that has begun, and is not published yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct MirrorCycle {
    /// The snapshot that the cycle starts from, or `None` for the first copy.
    pub base: Option<String>,
    /// The snapshot that the cycle copies.
    pub next: String,
    /// When the data that it copies was current at its origin, by the target's clock.
    pub began: UnixMs,
    /// The last recorded progress.
    pub progress: MirrorProgress,
}

/// The state of a standby.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct StandbyStatus {
    /// The path of the directory.
    pub path: String,
    /// The id of the directory, by which metrics name it.
    pub directory: FileId,
    /// The name of the snapshot that readers see.
    pub published: String,
    /// When the published data was current at its origin, or else when the directory became a standby.
    pub as_of: UnixMs,
    /// The time since `as_of`.
    pub lag_ms: u64,
    /// The newest [`FencingToken`].
    pub token: Option<u64>,
    /// The open cycle.
    pub cycle: Option<MirrorCycle>,
    /// No cycle has been published, and the directory has no data of its own. Only a listing has this.
    pub is_unfilled: bool,
    /// Identifies the directories from which the data comes, directly or through other standbys. Only a
    /// listing has this.
    pub sources: Vec<u64>,
}

impl StandbyStatus {
    /// Whether the open cycle is the first copy, so that a promotion would leave the directory empty.
    pub fn is_in_first_copy(&self) -> bool {
        self.cycle.as_ref().is_some_and(|cycle| cycle.base.is_none())
    }
}

/// A node that differs between two snapshots of a directory. Paths are relative to it: empty, or beginning
/// with `/`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ChangedNode {
    /// Its path in the older snapshot. For a file with hard links, this can be any of its names.
    pub old_path: Option<String>,
    /// Its path in the newer snapshot, unless it is a `linked_file`.
    pub new_path: Option<String>,
    /// Its id in the newer snapshot, if it is a file with hard links. All of its names have then changed.
    pub linked_file: Option<FileId>,
    /// The file has kept its content id, so it has at most grown.
    pub keeps_content: bool,
}
