//! Handles FUSE requests. Only this module depends on `fuser`; `calls` lists the operations and their
//! handlers.

mod attributes;
mod bytes;
mod calls;
mod directories;
mod errno;
mod locking;
mod loss;
mod names;
mod opening;
mod pages;
mod paths;
mod requests;
mod stale;

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};

use cairn_client::{FileId, FileStatus, current_identity};
use cairn_core::mount::{Known, Nodes};
use fuser::asynchronous::AsyncAdapter;
use fuser::{Config, INodeNo, MountOption, Notifier, Session, SessionACL, SessionUnmounter};
use tokio::runtime::Handle;

use crate::files::Files;
use crate::locks::Locks;
use crate::owners::Owners;
use crate::write_back::WriteBack;
use crate::{CommitMode, Masters, MountOptions, SCHEME, locked, rescue};
use directories::Directory;
use pages::Pages;
use requests::Serves;
use stale::Stale;

/// The kernel's read-ahead size for sequential reads.
const READ_AHEAD_KIB: &str = "4096";

pub(crate) struct Kernel {
    masters: Arc<Masters>,
    serves: Serves,
    /// Deleted files go to the trash.
    keeps: bool,
    mode: CommitMode,
    write_back: Option<Arc<WriteBack>>,
    nodes: Arc<Mutex<Nodes>>,
    files: Arc<Files>,
    locks: Arc<Locks>,
    directories: Mutex<HashMap<u64, Directory>>,
    /// The number of namespace changes made through this mount.
    changes: AtomicU64,
    stale: Stale,
    /// The start of the clock by which cached names expire.
    started: std::time::Instant,
    pages: Pages,
    owners: Owners,
    notifier: Arc<OnceLock<Notifier>>,
    /// The cluster was recently unreachable, so calls fail fast. Otherwise each component of a path would
    /// wait for the full timeout.
    is_unreachable: AtomicBool,
}

/// Ends a mount.
#[derive(Clone)]
pub(crate) struct Unmounter(Arc<Mutex<SessionUnmounter>>);

impl std::fmt::Debug for Unmounter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Unmounter")
    }
}

impl Unmounter {
    pub(crate) fn unmount(&self) -> std::io::Result<()> {
        locked(&self.0).unmount()
    }
}

impl Kernel {
    pub(crate) async fn new(
        masters: Arc<Masters>,
        (files, locks): (Arc<Files>, Arc<Locks>),
        (root, at): (&FileStatus, &Path),
        options: &MountOptions,
    ) -> Kernel {
        let owners = Owners::default();
        let known = Known::of(root, owners.of(root).await);
        let serves = match masters.cluster.identity() {
            _ if options.everybody => Serves::AllUsers,
            identity if identity == current_identity() => Serves::Account(identity.groups),
            _ => Serves::Named,
        };
        let nodes = Arc::new(Mutex::new(Nodes::new(&root.path, known)));
        let write_back = (options.mode == CommitMode::WriteBack && !options.read_only).then(|| {
            let parents = rescue::parents(options.rescue_dir.as_deref(), at);
            let cluster = (masters.cluster.clone(), root.node);
            Arc::new(WriteBack::new(cluster, (files.clone(), nodes.clone()), at.to_owned(), parents))
        });
        Kernel {
            masters,
            serves,
            keeps: options.uses_trash,
            mode: options.mode,
            write_back,
            nodes,
            files,
            locks,
            directories: Mutex::default(),
            changes: AtomicU64::new(0),
            stale: Stale::default(),
            started: std::time::Instant::now(),
            pages: Pages::default(),
            owners,
            notifier: Arc::default(),
            is_unreachable: AtomicBool::new(false),
        }
    }

    pub(crate) fn write_back(&self) -> Option<Arc<WriteBack>> {
        self.write_back.clone()
    }

    /// Mounts the file system and serves it on its own thread, which passes the final result to `tell`.
    pub(crate) fn mount(
        self,
        at: &Path,
        options: &MountOptions,
        runtime: Handle,
        tell: impl FnOnce(Result<(), String>) + Send + 'static,
    ) -> std::io::Result<Unmounter> {
        let mut config = Config::default();
        config.mount_options = vec![
            if options.read_only { MountOption::RO } else { MountOption::RW },
            MountOption::NoSuid,
            MountOption::NoDev,
            MountOption::FSName(format!("{SCHEME}{}", options.source)),
        ];
        if options.no_programs {
            config.mount_options.push(MountOption::NoExec);
        }
        if options.mode == CommitMode::Sync {
            // The kernel then follows each write through its page cache with an fsync.
            config.mount_options.push(MountOption::Sync);
        }
        if options.everybody {
            config.acl = SessionACL::All;
            // Have the kernel check permissions, because it may serve one user from entries cached for
            // another.
            config.mount_options.push(MountOption::DefaultPermissions);
        }
        let notifier = self.notifier.clone();
        // Resolve the path first: between mounting and serving, any access to it blocks.
        let place = at.canonicalize()?;
        let mut session = Session::new(AsyncAdapter::with_runtime(self, runtime), at, &config)?;
        read_ahead(&place);
        let _ = notifier.set(session.notifier());
        let unmounter = Unmounter(Arc::new(Mutex::new(session.unmount_callable())));
        std::thread::Builder::new()
            .name("mount".to_owned())
            .spawn(move || tell(session.run().map_err(|error| error.to_string())))?;
        Ok(unmounter)
    }

    /// Returns the cluster's id for an inode number.
    fn file(&self, number: INodeNo) -> FileId {
        self.masters.naming().file(number.0)
    }
}

/// Raises the read-ahead of a new mount above the default of 128 KiB, if this process is permitted to.
fn read_ahead(place: &Path) {
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let escaped = |c: char| if " \t\n\\".contains(c) { format!("\\{:03o}", c as u8) } else { c.to_string() };
    let place: String = place.to_string_lossy().chars().map(escaped).collect();
    let is_here = |line: &&str| line.split(' ').nth(4) == Some(&place) && line.contains(SCHEME);
    let mounts = String::from_utf8_lossy(&mounts);
    if let Some(device) = mounts.lines().rev().find(is_here).and_then(|line| line.split(' ').nth(2)) {
        let _ = std::fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB);
    }
}
