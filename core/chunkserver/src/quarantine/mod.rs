//! Dropped and replaced replicas are renamed into `quarantine/`, and purged after a delay or as soon as the
//! space is needed.
//!
//! The sidecar is moved first, durably. A power loss after that leaves a data file without a sidecar, which
//! recovery quarantines too. In the other order, a sidecar without its data would look like damage. The delay
//! restarts with each process, so a file may stay longer than configured. Files that end in `.keep` are never
//! purged.

mod duplicates;
mod missing;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use self::duplicates::Duplicates;
use self::missing::MissingFiles;
use super::context::Context;
use super::out::{Continuation, PurgedFile};
use super::store::Store;
use super::volume::names;
use super::volume::script::Script;
use crate::volume::names::{ChunkFile, QuarantineTime};
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::Limit;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum number of files purged in one step. It must cover everything that the master drops at once: if
/// purging fell behind, the quarantine would hold the space that was meant to be freed.
const PURGE_BATCH: Limit<usize> = Limit::new("quarantine.purge_batch", 512, 16);

/// The delay before a postponed or failed purge is retried.
const PURGE_RETRY_INTERVAL: Span = Span::from_ms(1_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MovedFiles {
    All,
    Sidecar,
}

/// A quarantined file that awaits purging.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Purge {
    pub(super) due: Time,
    pub(super) path: DiskPath,
    pub(super) bytes: u64,
}

/// The files that wait to be purged, and the duplicate replicas that wait to be moved into the quarantine.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Quarantine {
    /// Files in quarantine, oldest first.
    purges: VecDeque<Purge>,
    duplicates: Duplicates,
    missing: MissingFiles,
}

impl Quarantine {
    /// The number of files that wait to be purged.
    pub(super) fn len(&self) -> usize {
        self.purges.len()
    }

    /// The number of duplicate replicas found since the start.
    pub(super) fn duplicates_found(&self) -> u64 {
        self.duplicates.found()
    }

    /// The number of duplicate replicas that are still in place.
    pub(super) fn duplicates_left(&self) -> usize {
        self.duplicates.len()
    }

    /// Schedules a purge if `request` may have moved a file to the quarantine. The delay thus starts once the
    /// file is there, however long its move was held up, and however often it was repeated.
    pub(super) fn on_name_changed(
        &mut self,
        cx: &Context,
        store: &mut Store,
        request: &DiskRequest,
        result: &DiskResult,
    ) {
        if let DiskRequest::Rename { to, .. } = request
            && names::is_purgeable(to)
            && *result != Err(DiskError::NotFound)
        {
            let data = names::quarantined_chunk(to).filter(|file| !file.is_sidecar);
            let bytes = data
                .and_then(|ChunkFile { chunk, .. }| Some(store.replicas.get(&chunk)?.length))
                .unwrap_or(0);
            let due = purge_due(cx);
            self.queue_purge(store, Purge { due, path: to.clone(), bytes });
        }
    }

    /// Queues the purge of a file that is in the quarantine.
    pub(super) fn queue_purge(&mut self, store: &mut Store, purge: Purge) {
        store.volumes[purge.path.volume].add_quarantined(purge.bytes);
        self.purges.push_back(purge);
    }

    /// Makes all quarantined files due for purging now, because the space is needed.
    pub(super) fn empty_quarantine(&mut self, cx: &mut Context, store: &mut Store) {
        let now = cx.now;
        self.purges.iter_mut().for_each(|purge| purge.due = now);
        self.purge(cx, store);
    }

    /// Makes the just-dropped files of one chunk due for purging now.
    pub(super) fn purge_now(&mut self, cx: &Context, chunk: ChunkId) {
        let is_of_chunk =
            |purge: &Purge| names::quarantined_chunk(&purge.path).is_some_and(|file| file.chunk == chunk);
        // Both files are at or near the back of the queue.
        for _ in 0..2 {
            let Some(at) = self.purges.iter().rposition(|purge| is_of_chunk(purge) && purge.due > cx.now)
            else {
                return;
            };
            if let Some(purge) = self.purges.remove(at) {
                self.purges.push_front(Purge { due: cx.now, ..purge });
            }
        }
    }

    /// Removes the quarantined files that are due, a bounded number at a time.
    pub(super) fn purge(&mut self, cx: &mut Context, store: &mut Store) {
        let now = cx.now;
        let mut due = Vec::new();
        while due.len() < PURGE_BATCH.get() {
            let Some(purge) = self.purges.pop_front_if(|purge| purge.due <= now) else { break };
            due.push(purge);
        }
        for Purge { path, bytes, .. } in due {
            if !names::is_purgeable(&path) {
                invariant_violated!(cx.out, "{path:?} is queued for purging, but must be kept");
                continue;
            }
            let retry = Purge { due: now + PURGE_RETRY_INTERVAL, path: path.clone(), bytes };
            let volume = &store.volumes[path.volume];
            let journal = &store.journals[path.volume];
            let file = names::quarantined_chunk(&path);
            if file.is_some_and(|ChunkFile { chunk, .. }| self.duplicates.is_moving(chunk)) {
                // The journal has not forgotten the duplicate yet.
                self.purges.push_back(retry);
                continue;
            }
            if volume.is_hung() {
                self.purges.push_back(retry);
                continue;
            }
            if volume.is_starting() {
                reached!("quarantine.volume_starts");
                self.purges.push_back(retry);
                continue;
            }
            // Until the journal has durably forgotten the chunk, the quarantined sidecar is the only evidence
            // of the drop, and while files are being moved, the `Forget` is not even logged yet. If a new
            // replica has arrived since, it has its own sidecar, and may have a damage record that must stay.
            let is_moving = |chunk: ChunkId| store.locks.is_locked(chunk);
            let is_sidecar_needed = |chunk: ChunkId| {
                is_moving(chunk) || !(journal.is_durable() || store.replicas.contains_key(&chunk))
            };
            let sidecar = file.filter(|file| file.is_sidecar && is_sidecar_needed(file.chunk));
            if let Some(ChunkFile { chunk, .. }) = sidecar {
                reached!("quarantine.sidecar_needed");
                let is_gone = !is_moving(chunk) && !store.has_duplicate(path.volume, chunk);
                if journal.is_idle() && !journal.has_pending() && is_gone {
                    store.forget_in_journal(cx, path.volume, chunk);
                }
                self.purges.push_back(retry);
            } else if volume.is_ready() {
                reached!("quarantine.purged");
                cx.out.disk(
                    DiskRequest::Remove(path.clone()),
                    Continuation::Purged(PurgedFile { path, bytes }),
                );
            }
        }
    }

    /// Handles the result of a purge. A failed one is retried for as long as the volume is in service.
    pub(super) fn on_purged(
        &mut self,
        cx: &Context,
        store: &mut Store,
        file: PurgedFile,
        result: &DiskResult,
    ) {
        let PurgedFile { path, bytes } = file;
        let still_exists = result.as_ref().is_err_and(|error| *error != DiskError::NotFound);
        if still_exists && store.volumes[path.volume].is_ready() {
            reached!("quarantine.not_purged");
            self.purges.push_back(Purge { due: cx.now + PURGE_RETRY_INTERVAL, path, bytes });
        } else {
            store.volumes[path.volume].remove_quarantined(bytes);
        }
    }
}

/// Returns the steps that move a chunk's files on `volume` to the quarantine.
pub(super) fn quarantine_steps(cx: &Context, store: &mut Store, chunk: ChunkId, volume: u16) -> Script {
    move_steps(cx, store, chunk, volume, MovedFiles::All)
}

/// Returns the steps that move only a chunk's sidecar to the quarantine.
pub(super) fn sidecar_steps(cx: &Context, store: &mut Store, chunk: ChunkId, volume: u16) -> Script {
    move_steps(cx, store, chunk, volume, MovedFiles::Sidecar)
}

fn move_steps(cx: &Context, store: &mut Store, chunk: ChunkId, volume: u16, files: MovedFiles) -> Script {
    let number = store.volumes[volume].next_quarantine_number();
    let cluster = cx.cluster;
    let name = names::file_name(cluster, chunk);
    let sidecar = (names::meta(volume, cluster, chunk), format!("{name}.meta"));
    let data = (files == MovedFiles::All).then(|| (names::data(volume, cluster, chunk), name));
    let mut script = Script::default();
    for (from, file) in [sidecar].into_iter().chain(data) {
        let to = names::quarantined(volume, &file, number, QuarantineTime::UntilPurged);
        script.step_if_present(DiskRequest::Rename { from, to });
        script.step_if_present(DiskRequest::SyncDir(names::dir(volume, chunk)));
    }
    script.step(DiskRequest::SyncDir(DiskPath::new(volume, "quarantine")));
    script
}

/// Returns the purge time for a file that is quarantined now.
pub(super) fn purge_due(cx: &Context) -> Time {
    cx.now + cairn_core_types::config::ms(cx.setup.config.quarantine_ms)
}
