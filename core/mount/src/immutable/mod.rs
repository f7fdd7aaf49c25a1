//! The caches and calls of a mount whose root is in a snapshot. See `docs/internals/immutable-mounts.md`.
//!
//! Nothing in a snapshot changes, so nothing here or in the kernel expires. Only two things can end: the
//! snapshot, and the mount's access to it. [`Tree::check`] watches both. All requests name files by their
//! ids, which survive a rename of the snapshot and never refer to a later one.

mod inodes;
mod pages;
mod small_files;
mod tree;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use cairn_core_types::access::acl::{EXECUTE, READ};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileKind, FileStatus, Identity, NodeAcls};
use cairn_core_types::time::{Span, Time};

use self::inodes::Inodes;
pub use self::inodes::{KernelCaches, NameInvalidation};
use self::pages::Pages;
use self::small_files::SmallFileCache;
pub use self::tree::{Fetch, Listed, Runtime, Tree};
use crate::calls::{Failure, Result, is_in_snapshot, is_missing};
use crate::nodes::{SNAPSHOT_LIST, snapshot_of};
use crate::{ROOT, SeenAttributes};

/// The pause between two calls of [`Tree::check`].
pub const CHECK_INTERVAL: Span = Span::from_ms(2_000);

const SNAPSHOT_DIRECTORY: &str = ".snapshot";

/// What a directory is to an immutable mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootKind {
    /// It is in a snapshot, and can be mounted.
    Snapshot,
    /// It is a `.snapshot` directory, whose entries come and go.
    SnapshotList,
    /// It is in the live tree.
    Live,
}

impl RootKind {
    /// Classifies the directory that `path` resolves to.
    pub fn of(path: &str, directory: FileId) -> RootKind {
        // The ordinary path of a standby also leads into a snapshot, but into another after each update.
        let names_snapshot = path.split('/').any(|part| part == SNAPSHOT_DIRECTORY);
        match snapshot_of(directory.0) {
            SNAPSHOT_LIST => RootKind::SnapshotList,
            _ if names_snapshot && is_in_snapshot(directory) => RootKind::Snapshot,
            _ => RootKind::Live,
        }
    }
}

/// The sizes of the caches, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Names and attributes.
    pub metadata: usize,
    /// Prefetched files that no program has read yet.
    pub data: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { metadata: 64 << 20, data: 256 << 20 }
    }
}

/// A file or directory of the snapshot.
#[derive(Clone, Debug)]
pub struct Node {
    /// The inode number.
    pub number: u64,
    /// The attributes.
    pub known: SeenAttributes,
    /// The permission bits, read and execute, that the mount's identity has.
    pub rights: u16,
    /// The target of a symbolic link, in its escaped form.
    pub target: Option<Arc<str>>,
    /// The ACLs, if they say more than the mode.
    pub acls: Option<Arc<NodeAcls>>,
}

impl Node {
    fn new(number: u64, status: &FileStatus, owner: (u32, u32), identity: &Identity) -> Node {
        let is_granted = |bit: &u16| status.permissions().allows(&identity.user, &identity.groups, *bit);
        let has_acls = status.acl.is_some() || status.default_acl.is_some();
        Node {
            number,
            known: SeenAttributes::of(status, owner),
            rights: [READ, EXECUTE].into_iter().filter(is_granted).sum(),
            target: (status.kind == FileKind::Link).then(|| status.notes.as_str().into()),
            acls: has_acls.then(|| Arc::new(status.acls())),
        }
    }

    /// Returns whether the mount's identity has all permission bits of `needs`.
    pub fn allows(&self, needs: u16) -> bool {
        self.rights & needs == needs
    }

    /// Returns whether it is a regular file.
    pub fn is_regular(&self) -> bool {
        !self.known.directory && self.known.kind == FileKind::Regular
    }

    /// Returns whether its data is fetched together with that of its neighbours.
    fn is_small(&self) -> bool {
        self.is_regular() && crate::Prefetcher::is_small(self.known.length)
    }
}

/// What the last conclusive check has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The mount may read the snapshot.
    Granted,
    /// Its identity was revoked, or may no longer reach the snapshot.
    Denied,
    /// The snapshot was deleted.
    Gone,
}

/// Counts how often the caches were discarded. A call that spans two epochs fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Epoch(u64);

/// All state of an immutable mount.
#[derive(Debug)]
pub struct Cache {
    root: FileId,
    identity: Arc<Identity>,
    /// Only the master knows the identity's groups, as in a secure cluster.
    has_remote_groups: bool,
    access: Access,
    epoch: Epoch,
    /// How many more checks invalidate the kernel's caches.
    due_invalidations: u8,
    inodes: Inodes,
    pages: Pages,
    small_files: SmallFileCache,
}

impl Cache {
    /// Creates the state for a mount of the directory `root`. Call [`Tree::check`] before any other call.
    pub fn new(root: FileId, identity: Identity, limits: Limits) -> Cache {
        Cache {
            root,
            has_remote_groups: identity.groups.is_empty() && identity.user != "root",
            identity: Arc::new(identity),
            access: Access::Denied,
            epoch: Epoch(0),
            due_invalidations: 0,
            inodes: Inodes::default(),
            pages: Pages::new(limits.metadata),
            small_files: SmallFileCache::new(limits.data),
        }
    }

    /// Tells the cache what the kernel supports, before the first lookup.
    pub fn set_name_invalidation(&mut self, method: NameInvalidation) {
        self.inodes.name_invalidation = method;
    }

    /// Returns what the last conclusive check has found.
    pub fn access(&self) -> Access {
        self.access
    }

    /// Decreases the kernel's lookup count of an inode.
    pub fn forget(&mut self, number: u64, lookups: u64) {
        if self.inodes.forget(number, lookups) {
            self.pages.remove_directory(number);
        }
    }

    /// Returns whether a file is known to have neither ACLs nor attributes in the `security` namespace.
    pub fn is_plain(&self, number: u64) -> bool {
        self.inodes.get(number).is_some_and(|inode| inode.is_plain)
    }

    /// Returns what the kernel must drop, if it may have anything from before a loss of access.
    pub fn take_invalidation(&mut self) -> Option<KernelCaches> {
        self.due_invalidations = self.due_invalidations.checked_sub(1)?;
        Some(self.inodes.kernel_caches())
    }

    /// Frees the prefetched files of a mount that has become idle.
    pub fn expire(&mut self, now: Time) {
        self.small_files.expire(now);
    }

    /// Returns the cluster's id for an inode number.
    pub fn file(&self, number: u64) -> FileId {
        if number == ROOT { self.root } else { FileId(number) }
    }

    /// Fails unless a call that began in `epoch` may return data, or add any to the caches.
    fn confirm(&self, epoch: Epoch) -> Result<()> {
        match self.access {
            Access::Granted if epoch == self.epoch => Ok(()),
            // The identity has other groups now, so the kernel should repeat the call.
            Access::Granted | Access::Gone => Err(Failure::Stale),
            Access::Denied => Err(Failure::Denied),
        }
    }

    fn on_granted(&mut self, groups: Vec<String>) {
        if groups != self.identity.groups {
            self.identity = Arc::new(Identity { user: self.identity.user.clone(), groups });
            self.discard();
        }
        self.access = Access::Granted;
    }

    /// Only a master's verdict counts. A timeout or a missing leader says nothing about the snapshot.
    fn on_check_failed(&mut self, error: &ClientError) {
        let access = match error {
            ClientError::Master(MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_)) => {
                Access::Denied
            }
            error if is_missing(error) => Access::Gone,
            _ => return,
        };
        self.discard();
        self.access = access;
    }

    fn discard(&mut self) {
        if self.access == Access::Granted {
            self.epoch.0 += 1;
            self.pages.clear();
            self.small_files.clear();
            // The kernel may still be adding an inode from an earlier reply during the first invalidation.
            self.due_invalidations = 2;
        }
    }
}

#[cfg(test)]
mod tests;
