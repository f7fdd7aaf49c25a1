//! Makes sure that no accepted data is dropped without a copy in a [rescue directory](crate::rescue).
//!
//! The mount saves a file's buffer or its write-back queue when that is lost. It also saves a copy when a
//! full cluster blocks the queue, and when flushing at shutdown takes long. A copy of changes that reach the
//! cluster after all is removed again.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::{ClientError, FileId, Result};
use cairn_core_client::delegation::{DelegationCall, Location, Loss, QueueReport, Unsent};
use cairn_core_mount::write_path::{LostFile, WritePath};
use cairn_core_mount::{Nodes, ROOT};
use cairn_core_types::name;

use crate::files::Files;
use crate::{Masters, delegations, locked, rescue};

/// A shutdown script may kill the process a few seconds after SIGTERM, so a flush that takes longer than this
/// is backed up by a copy.
const FLUSH_GRACE: Duration = Duration::from_secs(2);
/// How long a failing call waits for its data to be saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The description of the losses must fit into an extended attribute.
const MAX_DESCRIBED_FILES: usize = 5;

#[derive(Debug)]
pub(crate) struct Rescuer {
    masters: Arc<Masters>,
    files: Arc<Files>,
    nodes: Arc<Mutex<Nodes>>,
    mount_point: PathBuf,
    rescue_parents: Vec<PathBuf>,
    is_fenced: AtomicBool,
    /// The inodes whose cached pages may hold lost data.
    spoiled: Mutex<BTreeSet<u64>>,
    state: tokio::sync::Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    /// The description of an unacknowledged loss of the write-back queue.
    queue_loss: Option<String>,
    /// The descriptions of the files' unreported losses.
    file_losses: HashMap<u64, String>,
    /// A copy of changes that may still reach the cluster.
    copy: Option<PathBuf>,
    /// Lost changes for which no local disk had room yet.
    unsaved: Vec<Rescue>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Serving,
    /// A poll copies whatever is unstored, including the buffers of files.
    Copying,
    /// That copy stays until the flush has ended.
    Flushing,
    /// What is still queued will not be stored.
    Exiting,
}

/// Changes to save, and the cluster paths of the nodes that they mention.
type Rescue = Arc<(Unsent, HashMap<FileId, String>)>;

impl Rescuer {
    pub(crate) fn new(
        masters: Arc<Masters>,
        files: Arc<Files>,
        nodes: Arc<Mutex<Nodes>>,
        mount_point: PathBuf,
        rescue_parents: Vec<PathBuf>,
    ) -> Rescuer {
        let (is_fenced, spoiled, state) = Default::default();
        Rescuer { masters, files, nodes, mount_point, rescue_parents, is_fenced, spoiled, state }
    }

    /// Whether an unacknowledged loss of the write-back queue forbids writes.
    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Relaxed)
    }

    pub(crate) fn take_spoiled(&self) -> BTreeSet<u64> {
        std::mem::take(&mut locked(&self.spoiled))
    }

    /// Saves whatever was lost since the last call. It continues if the caller stops waiting.
    pub(crate) async fn save_losses(self: &Arc<Self>) {
        let rescuer = self.clone();
        let saving = tokio::spawn(async move { rescuer.poll(&mut *rescuer.state.lock().await).await });
        let _ = tokio::time::timeout(SAVE_TIMEOUT, saving).await;
    }

    /// Describes the losses that no program has learned of and no operator has acknowledged.
    pub(crate) async fn describe_losses(&self) -> Option<String> {
        let mut state = self.state.lock().await;
        self.poll(&mut state).await;
        let marks = self.masters.writes.state().loss_marks();
        let mut lines = Vec::from_iter(state.queue_loss.clone());
        for mark in marks.iter().take(MAX_DESCRIBED_FILES) {
            lines.push(state.file_losses.get(&mark.number).cloned().unwrap_or_else(|| {
                let path = self.printable_path(FileId(mark.number), "");
                format!("writes to {path} are not stored. The mount's log names their rescue directory")
            }));
        }
        if marks.len() > MAX_DESCRIBED_FILES {
            lines.push(format!("the mount's log lists {} more files", marks.len() - MAX_DESCRIBED_FILES));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Allows changes again after a loss.
    pub(crate) async fn acknowledge(&self) -> Result<()> {
        let mut state = self.state.lock().await;
        self.poll(&mut state).await;
        delegations::call(&self.masters.cluster, DelegationCall::Acknowledge).await?;
        self.is_fenced.store(false, Ordering::Relaxed);
        let marks = self.masters.writes.state().loss_marks();
        self.masters
            .writes
            .step(|path| marks.iter().for_each(|mark| path.acknowledge_loss(FileId(mark.number))));
        if state.queue_loss.take().is_some() || !marks.is_empty() {
            tracing::warn!("the loss was acknowledged; this mount accepts changes again");
        }
        Ok(())
    }

    /// Stops queueing, runs `flush`, and saves what that has not stored. An error says where the write-back
    /// queue is.
    pub(crate) async fn stop(
        &self,
        flush: impl Future<Output = std::result::Result<(), String>>,
    ) -> std::result::Result<(), String> {
        let _ = delegations::call(&self.masters.cluster, DelegationCall::Stop).await;
        let mut flush = pin!(flush);
        let flushed = match tokio::time::timeout(FLUSH_GRACE, &mut flush).await {
            Ok(flushed) => flushed,
            Err(_) => tokio::join!(flush, self.poll_in(Phase::Copying)).0,
        };
        self.poll_in(Phase::Exiting).await;
        let state = self.state.lock().await;
        match (&state.queue_loss, &state.copy) {
            (Some(text), _) => Err(text.clone()),
            _ if !state.unsaved.is_empty() => {
                Err("changes were lost, and no rescue directory could be written".to_owned())
            }
            (None, Some(copy)) => flushed
                .map_err(|reason| format!("{reason}. The unsent changes are saved in {}", copy.display())),
            (None, None) => flushed,
        }
    }

    /// Stops buffering and queueing, and saves what is unstored. It starts no flush, because a panic may have
    /// left the mount's state wrong.
    pub(crate) async fn save_all(&self) {
        self.masters.writes.step(|path| path.set_synchronous(true));
        let _ = delegations::call(&self.masters.cluster, DelegationCall::Stop).await;
        self.poll_in(Phase::Exiting).await;
    }

    async fn poll_in(&self, phase: Phase) {
        let mut state = self.state.lock().await;
        if phase == Phase::Exiting {
            self.masters.writes.step(WritePath::stop);
        }
        state.phase = phase;
        self.poll(&mut state).await;
        state.phase = Phase::Flushing;
    }

    async fn poll(&self, state: &mut State) {
        let writes = &self.masters.writes;
        let is_stopping = matches!(state.phase, Phase::Copying | Phase::Exiting);
        while let Some(rescue) = state.unsaved.last()
            && let Ok(directory) = self.save(rescue.clone()).await
        {
            tracing::error!("the changes that could not be saved earlier are now in {}", directory.display());
            state.unsaved.pop();
            if state.unsaved.is_empty() && state.phase == Phase::Serving {
                writes.step(|path| path.set_synchronous(false));
            }
        }
        let queued = match delegations::poll(&self.masters.cluster, is_stopping).await {
            QueueReport::Lost(loss) => return self.on_queue_lost(state, loss).await,
            QueueReport::Pending => None,
            QueueReport::Empty => Some(Unsent::default()),
            QueueReport::Copy(unsent) => Some(unsent),
        };
        if writes.state().has_unsaved_losses() {
            if state.phase == Phase::Exiting {
                // A file may have its beginning in the queue and its end in its buffer.
                self.rescue(state, queued).await;
                return;
            }
            self.rescue(state, None).await;
        }
        if state.phase == Phase::Flushing {
            return;
        }
        let Some(mut unsent) = queued else { return };
        if is_stopping {
            writes.state().copy_unstored().into_iter().for_each(|file| unsent.extend(file));
        }
        if unsent == Unsent::default() {
            return remove(state.copy.take()).await;
        }
        let reason = if is_stopping { "the mount is stopping" } else { "the cluster is full" };
        match self.save(self.with_paths(unsent)).await {
            Ok(copy) => {
                tracing::warn!(
                    "{reason} and some changes are not stored yet; a copy of them is in {}",
                    copy.display()
                );
                remove(state.copy.replace(copy)).await;
            }
            Err(error) => tracing::error!(
                "{reason} and some changes are not stored yet; cannot save a copy of them: {error}"
            ),
        }
        // Also after a failure: without deletions the cluster would stay full, and the queue is still in
        // memory.
        let _ = delegations::call(&self.masters.cluster, DelegationCall::Saved).await;
    }

    async fn on_queue_lost(&self, state: &mut State, Loss { reason, affected, unsent }: Loss) {
        self.is_fenced.store(true, Ordering::Relaxed);
        let count = unsent.operations.len();
        let first = unsent.operations.first().and_then(|first| first.locations.first());
        let first = first.map(|at| self.printable_path(at.base, &at.path)).unwrap_or_default();
        {
            // Each table would pass a lost version back to the other.
            let mut nodes = locked(&self.nodes);
            self.masters.writes.step(|path| path.on_queue_lost(|file| affected.contains(&file)));
            affected.iter().for_each(|file| nodes.lost(file.0));
        }
        self.masters.cluster.forget_written();
        let save_report = self.rescue(state, Some(unsent)).await;
        let text =
            format!("{count} unsynced changes may be lost, starting with {first}: {reason}. {save_report}");
        tracing::error!(
            "{text}. All changes and syncs fail until you run `cairn mount --acknowledge-loss {}` or remount",
            self.mount_point.display()
        );
        state.queue_loss = Some(text);
    }

    /// Saves the lost buffers of all files, behind the `queue` if that is lost too, and logs them. Returns a
    /// sentence that says where they are.
    async fn rescue(&self, state: &mut State, queue: Option<Unsent>) -> String {
        let replaces_copy = queue.is_some();
        let mut all = queue.unwrap_or_default();
        let mut causes = HashMap::new();
        for LostFile { file, cause, unsent } in self.masters.writes.step(WritePath::take_lost) {
            locked(&self.nodes).cached(file.0).into_iter().for_each(|cached| cached.mark_pages_invalid());
            locked(&self.spoiled).insert(file.0);
            let cause = if cause == ClientError::Closed {
                "the mount had to stop".to_owned()
            } else {
                cause.to_string()
            };
            let text = format!(
                "writes to {} are not stored: {}",
                self.printable_path(file, ""),
                name::printable(&cause)
            );
            causes.entry(file.0).or_insert(text);
            all.extend(unsent);
        }
        let rescue = self.with_paths(all);
        let older = state.copy.take_if(|_| replaces_copy);
        let save_report = match self.save(rescue.clone()).await {
            Ok(directory) => {
                remove(older).await;
                format!("They are saved in {}", directory.display())
            }
            Err(error) => {
                // They stay in memory, so the mount must not accept more.
                self.masters.writes.step(|path| path.set_synchronous(true));
                state.unsaved.push(rescue);
                let older = older.map(|copy| format!("; an earlier copy is in {}", copy.display()));
                format!(
                    "Saving them failed, and is retried while the mount runs ({error}){}",
                    older.unwrap_or_default()
                )
            }
        };
        for (number, cause) in causes {
            tracing::error!("{cause}. {save_report}");
            state.file_losses.insert(number, format!("{cause}. {save_report}"));
        }
        let marked: BTreeSet<u64> =
            self.masters.writes.state().loss_marks().iter().map(|mark| mark.number).collect();
        state.file_losses.retain(|number, _| marked.contains(number));
        save_report
    }

    async fn save(&self, rescue: Rescue) -> std::io::Result<PathBuf> {
        let parents = self.rescue_parents.clone();
        let saving = move || {
            let (unsent, paths) = &*rescue;
            rescue::create(&parents, unsent, &|at: &Location| format!("{}{}", paths[&at.base], at.path))
        };
        tokio::task::spawn_blocking(saving).await?
    }

    /// Resolves the paths now, while the mount still knows the nodes. Two files that had the same name get
    /// different ones.
    fn with_paths(&self, unsent: Unsent) -> Rescue {
        let mut paths = HashMap::new();
        let mut used = BTreeSet::new();
        let mentioned = unsent.operations.iter().flat_map(|operation| &operation.locations);
        for Location { base, .. } in mentioned.chain(unsent.files.iter().map(|file| &file.location)) {
            paths.entry(*base).or_insert_with(|| {
                let path = self.path_of(*base);
                if used.insert(path.clone()) { path } else { format!("{path}.inode-{}", base.0) }
            });
        }
        Arc::new((unsent, paths))
    }

    /// The cluster path of a node, or one made of its inode number if the mount knows no name.
    fn path_of(&self, node: FileId) -> String {
        let known = locked(&self.nodes).path(if node == self.masters.root { ROOT } else { node.0 });
        let opened_at =
            || self.files.find(node.0, |handle| handle.open_mode.writes)?.file.path.get()?.clone();
        let path = known.or_else(opened_at).unwrap_or_else(|| format!("/inode-{}", node.0));
        path.trim_end_matches('/').to_owned()
    }

    fn printable_path(&self, base: FileId, relative: &str) -> String {
        format!("{:?}", name::printable(&(self.path_of(base) + relative)))
    }
}

async fn remove(copy: Option<PathBuf>) {
    let Some(copy) = copy else { return };
    match tokio::fs::remove_dir_all(&copy).await {
        Ok(()) => tracing::warn!("removed {}, which is no longer needed", copy.display()),
        Err(error) => tracing::warn!("cannot remove {}, which is no longer needed: {error}", copy.display()),
    }
}
