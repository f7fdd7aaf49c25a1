//! Watches the queue of a write-back mount, so that no acknowledged data is dropped without a copy in a [rescue directory](crate::rescue).
//!
//! The mount saves the queue when it is lost, when a full cluster blocks it, and when flushing it at shutdown takes long. A copy of a queue that
//! reaches the cluster after all is removed again.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::{Cluster, FileId, Result};
use cairn_core::mount::{DelegationCall, Location, Loss, Nodes, QueueReport, ROOT, Unsent, UnsentFile};

use crate::files::{Files, OpenFile};
use crate::{Ended, delegations, locked, rescue};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A shutdown script may kill the process a few seconds after SIGTERM, so a flush that takes longer than this is backed up by a copy.
const FLUSH_GRACE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct WriteBack {
    cluster: Cluster,
    files: Arc<Files>,
    nodes: Arc<Mutex<Nodes>>,
    /// The cluster's id of the mounted directory.
    root: FileId,
    mount_point: PathBuf,
    rescue_parents: Vec<PathBuf>,
    is_fenced: AtomicBool,
    /// Unsent data of files that were closed since the last poll, perhaps because of a loss that the poll is about to report.
    closed: Mutex<Vec<UnsentFile>>,
    state: tokio::sync::Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The description of an unacknowledged loss, and its rescue directory.
    loss: Option<(String, Option<PathBuf>)>,
    /// A copy of changes that may still reach the cluster.
    copy: Option<PathBuf>,
}

impl WriteBack {
    pub(crate) fn new(
        (cluster, root): (Cluster, FileId),
        (files, nodes): (Arc<Files>, Arc<Mutex<Nodes>>),
        mount_point: PathBuf,
        rescue_parents: Vec<PathBuf>,
    ) -> WriteBack {
        let (is_fenced, closed, state) = Default::default();
        WriteBack { cluster, files, nodes, root, mount_point, rescue_parents, is_fenced, closed, state }
    }

    /// Whether an unacknowledged loss forbids writes.
    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Relaxed)
    }

    /// Keeps the unsent data of a file that a program is closing.
    pub(crate) fn retain_unsent_on_close(&self, file: &OpenFile) {
        if file.losses().0 > 0 && file.check().is_ok() {
            locked(&self.closed).extend(self.unsent_of(file));
        }
    }

    pub(crate) async fn watch(self: Arc<Self>, mut ended: Ended) {
        while tokio::time::timeout(POLL_INTERVAL, ended.wait_for(Option::is_some)).await.is_err() {
            self.poll(&mut *self.state.lock().await, false).await;
        }
    }

    /// Describes the unacknowledged loss, if there is one.
    pub(crate) async fn loss(&self) -> Option<String> {
        let mut state = self.state.lock().await;
        self.poll(&mut state, false).await;
        state.loss.as_ref().map(|(text, _)| text.clone())
    }

    /// Allows changes again after a loss.
    pub(crate) async fn acknowledge(&self) -> Result<()> {
        let mut state = self.state.lock().await;
        self.poll(&mut state, false).await;
        delegations::call(&self.cluster, DelegationCall::Acknowledge).await?;
        self.is_fenced.store(false, Ordering::Relaxed);
        if state.loss.take().is_some() {
            tracing::warn!("the loss was acknowledged; this mount accepts changes again");
        }
        Ok(())
    }

    /// Stops queueing, and runs `flush`. An error says where the changes are that it did not store.
    pub(crate) async fn stop(
        &self,
        flush: impl Future<Output = std::result::Result<(), String>>,
    ) -> std::result::Result<(), String> {
        let _ = delegations::call(&self.cluster, DelegationCall::Stop).await;
        // The periodic poll would remove a copy that has only the data of open files.
        let (mut flush, mut state) = (pin!(flush), self.state.lock().await);
        let (flushed, is_copied) = match tokio::time::timeout(FLUSH_GRACE, &mut flush).await {
            Ok(flushed) => (flushed, false),
            Err(_) => (tokio::join!(flush, self.poll(&mut state, true)).0, true),
        };
        // A failed flush gives up the buffered appends of open files, so a later copy would have less than this one.
        let copy = state.copy.take_if(|_| is_copied && flushed.is_err());
        self.poll(&mut state, flushed.is_err() && copy.is_none()).await;
        state.copy = copy.or(state.copy.take());
        match (&state.loss, &state.copy) {
            (Some((text, _)), _) => Err(text.clone()),
            (None, Some(copy)) => {
                flushed.map_err(|why| format!("{why}. The unsent changes are saved in {}", copy.display()))
            }
            (None, None) => flushed,
        }
    }

    /// With `is_stopping`, it copies whatever is unsent, including the buffers of open files.
    async fn poll(&self, state: &mut State, is_stopping: bool) {
        let closed = std::mem::take(&mut *locked(&self.closed));
        let mut unsent = match delegations::poll(&self.cluster, is_stopping).await {
            QueueReport::Lost(loss) => return self.on_loss(state, loss, closed).await,
            QueueReport::Pending => return,
            QueueReport::Empty => Unsent::default(),
            QueueReport::Copy(unsent) => unsent,
        };
        if let Some((_, directory)) = state.loss.as_ref().filter(|_| !closed.is_empty()) {
            match self.save(directory.clone(), Unsent { operations: Vec::new(), files: closed }).await {
                Ok(saved) => tracing::warn!("more unsent data is saved in {}", saved.display()),
                Err(error) => tracing::error!("cannot save the unsent data of a closed file: {error}"),
            }
        }
        if is_stopping {
            unsent.files.extend(self.files.writable().iter().filter_map(|file| self.unsent_of(file)));
        }
        if unsent == Unsent::default() {
            return remove(state.copy.take()).await;
        }
        let why = if is_stopping { "the mount is stopping" } else { "the cluster is full" };
        match self.save(None, unsent).await {
            Ok(copy) => {
                tracing::warn!(
                    "{why} and some changes are not stored yet; a copy of them is in {}",
                    copy.display()
                );
                remove(state.copy.replace(copy)).await;
            }
            Err(error) => tracing::error!(
                "{why} and some changes are not stored yet; cannot save a copy of them: {error}"
            ),
        }
        // Also after a failure: without deletions the cluster would stay full, and the queue is still in memory.
        let _ = delegations::call(&self.cluster, DelegationCall::Saved).await;
    }

    async fn on_loss(
        &self,
        state: &mut State,
        Loss { reason, affected, mut unsent }: Loss,
        closed: Vec<UnsentFile>,
    ) {
        self.is_fenced.store(true, Ordering::Relaxed);
        let (count, first) =
            (unsent.operations.len(), unsent.operations.first().and_then(|first| first.locations.first()));
        let first = first.map(|at| path_of(&self.nodes, self.root, at)).unwrap_or_default();
        let first = cairn_core::name::printable(&first);
        unsent.files.extend(closed);
        // Later writes through these descriptors would follow a gap, even after the acknowledgement.
        for file in self.files.writable() {
            file.lose();
            unsent.files.extend(self.unsent_of(&file));
        }
        self.cluster.forget_written();
        for FileId(number) in affected {
            self.files.of(number).iter().for_each(|file| file.lose());
            locked(&self.nodes).lost(number);
        }
        let saved = self.save(None, unsent).await;
        let copy = match &saved {
            Ok(directory) => {
                remove(state.copy.take()).await;
                format!("They are saved in {}", directory.display())
            }
            Err(error) => {
                let older =
                    state.copy.take().map(|copy| format!("; an earlier copy is in {}", copy.display()));
                format!("Saving them failed ({error}){}", older.unwrap_or_default())
            }
        };
        let text = format!("{count} unsynced changes may be lost, starting with {first:?}: {reason}. {copy}");
        tracing::error!(
            "{text}. All changes and syncs fail until you run `cairn mount --acknowledge-loss {}` or remount",
            self.mount_point.display()
        );
        state.loss = Some((text, saved.ok()));
    }

    fn unsent_of(&self, file: &OpenFile) -> Option<UnsentFile> {
        let writes = Some(file.unsent_writes()).filter(|writes| !writes.is_empty())?;
        let end = writes.iter().filter_map(|(offset, data)| Some((*offset)? + data.len() as u64)).max();
        let location = Location { base: file.node(), path: String::new() };
        Some(UnsentFile { location, length: file.seen().1.max(end.unwrap_or_default()), writes })
    }

    /// Writes changes to `directory`, or to a new rescue directory.
    async fn save(&self, directory: Option<PathBuf>, unsent: Unsent) -> std::io::Result<PathBuf> {
        let (parents, nodes, root) = (self.rescue_parents.clone(), self.nodes.clone(), self.root);
        let saving = move || {
            let path_of = |at: &Location| path_of(&nodes, root, at);
            match directory.filter(|directory| rescue::add(directory, &unsent, &path_of).is_ok()) {
                Some(directory) => Ok(directory),
                None => rescue::create(&parents, &unsent, &path_of),
            }
        };
        tokio::task::spawn_blocking(saving).await?
    }
}

/// The cluster path of a location, or one that starts with an inode number if the mount knows no name.
fn path_of(nodes: &Mutex<Nodes>, root: FileId, Location { base, path }: &Location) -> String {
    let known = locked(nodes).path(if *base == root { ROOT } else { base.0 });
    format!("{}{path}", known.unwrap_or_else(|| format!("/inode-{}", base.0)).trim_end_matches('/'))
}

async fn remove(copy: Option<PathBuf>) {
    let Some(copy) = copy else { return };
    match tokio::fs::remove_dir_all(&copy).await {
        Ok(()) => tracing::warn!("removed {}, which is no longer needed", copy.display()),
        Err(error) => tracing::warn!("cannot remove {}, which is no longer needed: {error}", copy.display()),
    }
}
