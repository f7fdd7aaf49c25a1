//! The access workload. Several users create, share and use files in one directory tree, with POSIX ACLs,
//! set-group-ID and sticky directories, and snapshots (invariant 68).
//!
//! The users take turns, so the result of each operation is known exactly. [`generate`] draws the operations,
//! [`model`] has the rules of POSIX.1e, `tree` predicts each result, and [`execute`] checks the responses.

pub mod execute;
pub mod generate;
pub mod model;
mod tree;

use cairn_core::message::Identity;
use serde::{Deserialize, Serialize};

use self::model::Acl;

/// The checker name for violations.
pub const NAME: &str = "acls";

/// The users, with their groups. The first group is the primary one.
const USERS: [(&str, &[&str]); 4] =
    [("root", &["root"]), ("ann", &["staff"]), ("bob", &["ops", "staff"]), ("eve", &["guests", "ops"])];
const GROUPS: [&str; 3] = ["staff", "ops", "guests"];

/// One operation of the access workload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessOp {
    /// The name of the user who acts.
    pub user: String,
    /// Selects the target among the nodes that exist when the operation runs.
    pub target: u32,
    pub action: Action,
}

/// What a user does with the target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Action {
    /// Creates a node in the target, which is a directory.
    Create {
        how: Creation,
        mode: u16,
        umask: u16,
    },
    /// Replaces the access ACL.
    SetAccess(Acl),
    /// Replaces or removes the default ACL of a directory.
    SetDefault(Option<Acl>),
    /// Changes the mode, by path or by file id.
    Chmod {
        mode: u16,
        by_id: bool,
    },
    Chown {
        owner: String,
        group: String,
    },
    /// Moves the target into the directory that `into` selects.
    Rename {
        into: u32,
    },
    /// Deletes a file or an empty directory.
    Delete,
    /// Uses the target without changing its rights, in the live tree or in the snapshot.
    Use {
        how: Use,
        in_snapshot: bool,
    },
    /// Holds a file open while root clears its mode.
    Hold {
        is_writable: bool,
    },
    /// Replaces the snapshot of the whole tree, as root.
    Snapshot,
    /// Restores the whole tree from the snapshot, as root.
    RestoreSnapshot,
}

/// The requests that create a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Creation {
    Mkdir,
    MakeNode,
    Symlink,
    CreateFile,
    Upload,
    /// A small file whose data is in a pack.
    Packed,
    Concat,
    /// A file that is staged elsewhere and then published, as the S3 gateway does.
    Publish,
    /// A file that is created without a name and then linked.
    Unnamed,
}

/// The kinds of access that need a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Use {
    Stat,
    List,
    /// Asks for the totals of a directory.
    Usage,
    Read,
    /// Writes in place.
    Write,
    /// Opens a file for appends.
    Append,
}

/// Returns the identity of one of the workload's users. Any other user has no groups.
fn identity(user: &str) -> Identity {
    let groups = USERS.iter().filter(|(name, _)| *name == user).flat_map(|(_, groups)| *groups);
    Identity { user: user.into(), groups: groups.map(|group| (*group).into()).collect() }
}
