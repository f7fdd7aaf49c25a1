//! The file system of `-o immutable`. It shares no state with an ordinary mount, because it has no open
//! files, locks or writes. The decisions are in [`cairn_core_mount::immutable`].

mod calls;
mod large_files;
mod signals;
mod xattrs;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::ops::{DerefMut, Range};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{Cluster, FileId, FileStatus};
use cairn_core_client::{Caller, ClientRequest, ClientResult};
use cairn_core_mount::immutable::{
    Access, CHECK_INTERVAL, Cache, Fetch, KernelCaches, Limits, RootKind, Runtime, Tree,
};
use cairn_core_mount::{ContentVersion, ROOT};
use cairn_core_types::time::Time;
use cairn_core_types::{levels, name};
use fuser::{INodeNo, Notifier};
use tokio::runtime::Handle;

use super::Unmounter;
use super::permissions::is_root;
use super::requests::ClientResult as Response;
use super::session::{attach, raise_read_ahead, run};
use super::waiting::Waiting;
use crate::owners::Owners;
use crate::{MountError, MountOptions, OnExit, locked, mount_table, process};
use large_files::LargeFiles;
use signals::Signals;

/// In a shared mount, the id of an owner or group without a local account. Only the kernel checks
/// permissions there, and it would give the owner's rights to the account `nobody`.
const NO_ACCOUNT: u32 = u32::MAX - 1;

pub(crate) struct Immutable {
    cluster: Cluster,
    cache: Mutex<Cache>,
    /// The mount serves all users. It reads as root, and the kernel checks permissions.
    is_shared: bool,
    allows_id_mapping: bool,
    options_as_given: String,
    owners: Owners,
    large_files: LargeFiles,
    fetches: Mutex<HashMap<Fetch, Weak<tokio::sync::Mutex<()>>>>,
    waiting: Waiting,
    signals: Signals,
    /// The cluster's total and free bytes, as last seen.
    space: Mutex<Option<(u64, u64)>>,
    started: Instant,
}

impl Immutable {
    pub(crate) async fn new(
        cluster: Cluster,
        root: &FileStatus,
        options: &MountOptions,
    ) -> Result<Arc<Immutable>, MountError> {
        let path = || if options.path.is_empty() { "/".to_owned() } else { options.path.clone() };
        match RootKind::of(&options.path, root.node) {
            RootKind::Snapshot => {}
            RootKind::SnapshotList => return Err(MountError::SnapshotList(path())),
            RootKind::Live => return Err(MountError::NotInSnapshot(path())),
        }
        if options.everybody && !is_root(&cluster) {
            return Err(MountError::SharedWithoutRoot(cluster.identity().user));
        }
        // Before this level, a new snapshot can get the file ids of a deleted one.
        if cluster.feature_level().await? < levels::SNAPSHOT_GENERATIONS {
            return Err(MountError::ImmutableUnsupported);
        }
        let file_system = Immutable {
            cache: Mutex::new(Cache::new(root.node, cluster.identity(), Limits::default())),
            cluster,
            is_shared: options.everybody,
            allows_id_mapping: options.allows_id_mapping.unwrap_or_else(process::sees_all_threads),
            options_as_given: options.as_given.clone(),
            owners: Owners::default(),
            large_files: LargeFiles::default(),
            fetches: Mutex::default(),
            waiting: Waiting::default(),
            signals: Signals::default(),
            space: Mutex::default(),
            started: Instant::now(),
        };
        Tree::new(&file_system).check().await?;
        Ok(Arc::new(file_system))
    }

    /// Mounts the file system and serves it on its own thread, which passes the final result to `on_exit`.
    pub(crate) fn mount(
        self: Arc<Self>,
        at: &Path,
        options: &MountOptions,
        runtime: Handle,
        on_exit: OnExit,
    ) -> io::Result<Unmounter> {
        let options = MountOptions { read_only: true, ..options.clone() };
        let served = calls::Served::new(self.clone(), runtime.clone());
        let (session, unmounter, mount_point) = attach(served, at, &options)?;
        if let Ok(Ok(table)) = options.namespace.enter(mount_table) {
            raise_read_ahead(&table, &mount_point);
        }
        let watching = runtime.spawn(self.watch_access(session.notifier()));
        let on_exit = move |outcome| {
            watching.abort();
            on_exit(outcome);
        };
        run(session, Box::new(on_exit))?;
        Ok(unmounter)
    }

    async fn watch_access(self: Arc<Self>, notifier: Notifier) {
        loop {
            tokio::time::sleep(Duration::from_nanos(CHECK_INTERVAL.0)).await;
            let before = self.cache().access();
            let checked = Tree::new(&*self).check().await;
            self.waiting.record(checked.as_ref().err());
            let access = self.cache().access();
            match (access, checked) {
                _ if access == before => {}
                (Access::Gone, _) => tracing::warn!("the snapshot was deleted; all calls fail from now on"),
                (_, Err(error)) => tracing::warn!("all calls fail until the mount has access again: {error}"),
                (_, Ok(())) => tracing::info!("the mount has access to its snapshot again"),
            }
            self.cache().expire(self.now());
            self.large_files.close_idle();
            let invalidation = self.cache().take_invalidation();
            if let Some(caches) = invalidation {
                self.large_files.close_all();
                let notifier = notifier.clone();
                // The kernel first waits for the reads in flight, which need the runtime.
                let _ = tokio::task::spawn_blocking(move || invalidate(&notifier, caches)).await;
            }
        }
    }
}

fn invalidate(notifier: &Notifier, caches: KernelCaches) {
    // An earlier kernel rejects this, and gets the names instead.
    let _ = notifier.inc_epoch();
    let inodes = caches.inodes.iter().map(|number| notifier.inval_inode(INodeNo(*number), 0, 0));
    let names = caches.root_names.iter();
    let names =
        names.map(|name| notifier.inval_entry(INodeNo(ROOT), OsStr::from_bytes(&name::unescape(name))));
    // One failure must not stop the others.
    let errors: Vec<_> = inodes.chain(names).filter_map(Result::err).collect();
    if let Some(error) = errors.first() {
        tracing::warn!("the kernel may have kept some of the snapshot in its caches: {error}");
    }
}

impl Caller for Immutable {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        self.cluster.call(request).await
    }
}

impl Runtime for Immutable {
    fn cache(&self) -> impl DerefMut<Target = Cache> {
        locked(&self.cache)
    }

    fn now(&self) -> Time {
        Time(self.started.elapsed().as_nanos() as u64)
    }

    async fn exclusive(&self, fetch: Fetch) -> impl Sized {
        let mutex = {
            let mut fetches = locked(&self.fetches);
            fetches.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = fetches.get(&fetch).and_then(Weak::upgrade).unwrap_or_default();
            fetches.insert(fetch, Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }

    async fn owner_ids(&self, status: &FileStatus) -> (u32, u32) {
        if !self.is_shared {
            return self.owners.of(status).await;
        }
        let user = self.owners.user_id(&status.owner).await;
        let group = self.owners.group_id(&status.group).await;
        (user.unwrap_or(NO_ACCOUNT), group.unwrap_or(NO_ACCOUNT))
    }

    async fn read_small(&self, (content, length): ContentVersion, range: Range<u64>) -> Response<Bytes> {
        let reader = self.cluster.reopen(content, length).await?;
        reader.read_at(range.start, (range.end - range.start) as usize).await
    }

    async fn read_large(&self, file: FileId, offset: u64, size: usize) -> Response<Bytes> {
        let file = self.large_files.open(&self.cluster, file).await?;
        // Other calls share the file, so the read runs to its end even if this one stops waiting.
        let reading = tokio::spawn(async move { file.read_cached(offset, size).await });
        reading.await.unwrap_or(Err(cairn_client::ClientError::Closed))
    }
}
