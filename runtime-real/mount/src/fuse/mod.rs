//! Handles FUSE requests. Only this module depends on `fuser`; `calls` lists the operations and their
//! handlers.

mod acls;
mod attributes;
mod bytes;
mod calls;
mod directories;
mod dispatch;
mod errno;
mod exports;
mod flush_interrupts;
mod immediate;
mod immutable;
mod just_opened;
mod locking;
mod loss;
mod moved_out;
mod names;
mod opening;
mod overlay_layers;
mod pages;
mod permissions;
mod prefetch;
mod privileges;
mod replay;
mod requests;
mod rights;
mod runtime;
mod saved_state;
mod scratch;
mod session;
mod set_id;
mod space;
mod system_calls;
mod waiting;
mod xattrs;

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::SystemTime;

use cairn_client::{FileId, FileStatus, current_identity};
use cairn_core_mount::calls::StaleReplies;
use cairn_core_mount::{Nodes, RecentNames, SeenAttributes};
use cairn_core_types::time::Span;
use fuser::{INodeNo, Notifier};

use crate::files::Files;
use crate::holds::Holds;
use crate::locks::Locks;
use crate::owners::Owners;
use crate::rescuer::Rescuer;
use crate::write_path::Writes;
use crate::{CacheTimeouts, CommitMode, Masters, MountOptions, process, rescue};
use directories::Directory;
use dispatch::Calls;
use flush_interrupts::Flushes;
pub(crate) use immutable::Immutable;
use just_opened::JustOpened;
use overlay_layers::OverlayLayers;
use pages::Pages;
use prefetch::Prefetching;
pub(crate) use replay::InheritedConnection;
use requests::ServedUsers;
pub(crate) use session::{Unmounter, mount_in_namespace};
use waiting::Waiting;

/// What the kernel does on this connection. An earlier release may have negotiated it.
#[derive(Clone, Copy, Default)]
struct KernelFeatures {
    /// It allows ID-mapped mounts.
    maps_ids: bool,
    /// It says whether a new ACL clears the set-group-ID bit.
    flags_acls: bool,
    /// It clears the set-group-ID bit of a new file if the creator may not have it.
    strips_set_group_id: bool,
}

pub(crate) struct FileSystem {
    /// For work that outlives a call.
    this: Weak<FileSystem>,
    masters: Arc<Masters>,
    served_users: ServedUsers,
    /// All data is read and written as root, which no later change of permissions affects.
    acts_as_root: bool,
    allows_id_mapping: bool,
    kernel_features: OnceLock<KernelFeatures>,
    uses_trash: bool,
    options_as_given: String,
    mode: CommitMode,
    writes: Arc<Writes>,
    rescuer: Arc<Rescuer>,
    nodes: Arc<Mutex<Nodes>>,
    files: Arc<Files>,
    locks: Locks,
    holds: Arc<Holds>,
    /// The access times that programs have set, by inode.
    access_times: Mutex<HashMap<u64, SystemTime>>,
    directories: Mutex<HashMap<u64, Directory>>,
    recent_names: Mutex<RecentNames>,
    /// The number of namespace changes made through this mount.
    changes: AtomicU64,
    stale: Mutex<StaleReplies>,
    /// The start of the clock by which caches expire.
    started: std::time::Instant,
    pages: Pages,
    /// The device number, as the mount table shows it.
    device: OnceLock<String>,
    prefetching: Arc<Prefetching>,
    just_opened: JustOpened,
    owners: Owners,
    overlay_layers: OverlayLayers,
    notifier: Arc<OnceLock<Notifier>>,
    timeouts: CacheTimeouts,
    waiting: Waiting,
    flushes: Flushes,
    calls: Arc<Calls>,
}

impl std::fmt::Debug for FileSystem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileSystem")
    }
}

impl FileSystem {
    pub(crate) async fn new(
        masters: Arc<Masters>,
        root: &FileStatus,
        at: &Path,
        options: &MountOptions,
        extra_groups: Vec<String>,
    ) -> Arc<FileSystem> {
        let owners = Owners::new(extra_groups);
        let known = SeenAttributes::of(root, owners.of(root).await);
        let served_users = match masters.cluster.identity() {
            _ if options.everybody => ServedUsers::AllUsers,
            identity if identity == current_identity() => ServedUsers::Account(identity.groups),
            _ => ServedUsers::Named,
        };
        let mut nodes = Nodes::new(&root.path, known);
        nodes.set_entry_timeout(Span(options.timeouts.entries.as_nanos() as u64));
        nodes.record_first_acls(cairn_core_mount::ROOT, root);
        let nodes = Arc::new(Mutex::new(nodes));
        let writes = masters.writes.clone();
        let files = Arc::new(Files::new(writes.clone()));
        let locks = Locks::new(masters.cluster.clone(), writes.clone());
        let parents = rescue::parents(options.rescue_dir.as_deref(), at);
        let rescuer =
            Arc::new(Rescuer::new(masters.clone(), files.clone(), nodes.clone(), at.to_owned(), parents));
        Arc::new_cyclic(|this| FileSystem {
            this: this.clone(),
            acts_as_root: masters.cluster.identity().user == "root",
            holds: Arc::new(Holds::new(masters.cluster.clone(), files.clone())),
            masters,
            served_users,
            allows_id_mapping: options.allows_id_mapping.unwrap_or_else(process::sees_all_threads),
            kernel_features: OnceLock::new(),
            uses_trash: options.uses_trash,
            options_as_given: options.as_given.clone(),
            mode: options.mode,
            writes,
            rescuer,
            nodes,
            access_times: Mutex::default(),
            files,
            locks,
            directories: Mutex::default(),
            recent_names: Mutex::default(),
            changes: AtomicU64::new(0),
            stale: Mutex::default(),
            started: std::time::Instant::now(),
            pages: Pages::default(),
            device: OnceLock::new(),
            prefetching: Arc::default(),
            just_opened: JustOpened::default(),
            owners,
            overlay_layers: OverlayLayers::new(&options.namespace, at),
            notifier: Arc::default(),
            timeouts: options.timeouts,
            waiting: Waiting::default(),
            flushes: Flushes::default(),
            calls: Arc::default(),
        })
    }

    pub(crate) fn holds(&self) -> Arc<Holds> {
        self.holds.clone()
    }

    pub(crate) fn rescuer(&self) -> Arc<Rescuer> {
        self.rescuer.clone()
    }

    fn kernel_features(&self) -> KernelFeatures {
        self.kernel_features.get().copied().unwrap_or_default()
    }

    /// Returns the cluster's id for an inode number.
    fn file(&self, number: INodeNo) -> FileId {
        self.masters.naming().file(number.0)
    }
}
