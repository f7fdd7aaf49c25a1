//! A background scan that finds files that are not stored as their storage class requires.
//!
//! The scan starts with the subtree whose class was set last. It then cycles through all files indefinitely,
//! because files also move between directories. A new leader therefore needs no persistent work list.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;

use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_catalog::command::{Change, MAX_DELETED, MAX_TARGET_CHANGES, TargetChange};
use cairn_core_catalog::{Catalog, ClassCheck, Holders, SharedDemand, as_root, target_if_in_snapshot};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ClassSetting, FileToDelete, StorageClass};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum number of subtrees that are queued for priority scanning.
const MAX_PRIORITIZED: Limit<usize> = Limit::new("class_scan.prioritized", 1_000, 1);
/// The interval between steps while the scan is finding work. Afterwards it runs with the other background
/// steps.
const STEP_INTERVAL: Span = Span::from_ms(50);
/// The maximum number of chunks in one search through the snapshots.
const MAX_UNCHECKED: Limit<usize> = Limit::new("class_scan.unchecked", 100_000, 1);
/// How long a `scratch` file whose in-memory data was lost keeps its name, so that its owner can notice the
/// loss.
const LOST_FILE_TTL: Span = Span::from_ms(24 * 60 * 60 * 1000);

/// Chunks that are stored better than their files require, but predate a snapshot that may still need them
/// that way.
#[derive(Clone, Debug, Default, Hash)]
struct PredatingSnapshots {
    /// Chunks that have not been searched for in the snapshots yet.
    unchecked: BTreeMap<ChunkId, TargetChange>,
    /// Chunks that a snapshot is known to reference.
    held: BTreeSet<ChunkId>,
    /// The number of deleted snapshots when `held` was computed. `held` is valid only while this number is
    /// unchanged.
    dropped: u64,
}

impl PredatingSnapshots {
    /// Queues a chunk for the snapshot search. Returns `false` if a snapshot is known to reference it, so
    /// that it cannot be downgraded.
    fn queue_for_search(&mut self, goal: TargetChange) -> bool {
        let may_downgrade = !self.held.contains(&goal.chunk);
        if may_downgrade && self.unchecked.len() < MAX_UNCHECKED.get() {
            self.unchecked.insert(goal.chunk, goal);
        }
        may_downgrade
    }
}

/// Why a shared chunk is stored better than some of its files need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Conflict {
    /// Its files have different classes. Compaction separates them.
    Mixed,
    /// Some of its files are due for erasure coding, and younger or deleted ones need replicas.
    Replicated,
}

/// The evaluation of the demands on shared chunks at the end of a round, which can take several steps.
#[derive(Clone, Debug, Default, Hash)]
struct RoundEnd {
    /// The downgrade candidates of the previous round that have not been evaluated yet.
    previous_candidates: BTreeMap<ChunkId, (ClassSetting, u64)>,
    /// The conflicts found so far. They replace those of the previous round at the end.
    conflicts: BTreeMap<ChunkId, Conflict>,
    /// Whether the next round may find more, although this one has found nothing.
    is_unsettled: bool,
}

/// The position and findings of the scan.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ClassScan {
    /// Directories to scan first, each with the name at which to resume.
    priority_queue: Vec<(FileId, String)>,
    /// The cursor of the scan over all files.
    next: FileId,
    /// What files require of the chunks that they share, collected in this round.
    demands: BTreeMap<ChunkId, SharedDemand>,
    /// The conflicts found in the last complete round.
    conflicts: BTreeMap<ChunkId, Conflict>,
    /// Shared chunks that were stored better than any file required in the last round, each with the lower
    /// requirement and its referenced bytes.
    downgrade_candidates: BTreeMap<ChunkId, (ClassSetting, u64)>,
    round_end: Option<RoundEnd>,
    predating: PredatingSnapshots,
    /// Files whose in-memory data is lost, with the time at which that was detected.
    lost: BTreeMap<FileId, Time>,
    next_step: Time,
    /// Whether a `SetTargets` record is proposed but not yet applied.
    is_change_in_flight: bool,
    /// Whether the last complete round found nothing.
    is_idle: bool,
    /// Whether the current round has found anything.
    has_found_work: bool,
    /// Whether a class changed during this round. If so, `demands` may understate what files require.
    is_invalidated: bool,
}

impl ClassScan {
    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 4] {
        [
            ("demands on shared chunks", self.demands.len()),
            ("directories to walk through", self.priority_queue.len()),
            ("chunks that snapshots hold", self.predating.held.len()),
            ("chunks to look for in snapshots", self.predating.unchecked.len()),
        ]
    }

    /// Scans a file or directory first, because its storage class was set.
    pub(crate) fn begin_at(&mut self, id: FileId) {
        self.prioritize(id);
        self.is_invalidated = true;
        self.predating.unchecked.clear();
        self.conflicts.clear();
    }

    /// Marks the demands on a chunk as out of date, because compaction moved an extent out of it.
    pub(crate) fn on_moved_from(&mut self, chunk: ChunkId) {
        self.demands.entry(chunk).and_modify(|demand| demand.is_stale = true);
        // The extent may have been the last one that a snapshot had in the chunk.
        self.predating.held.remove(&chunk);
        self.predating.unchecked.remove(&chunk);
        let found = self.round_end.as_mut().and_then(|end| end.conflicts.remove(&chunk));
        if self.conflicts.remove(&chunk).or(found).is_some() {
            self.wake();
        }
    }

    /// Runs at full speed until a whole round finds nothing.
    pub(crate) fn wake(&mut self) {
        self.is_idle = false;
        self.has_found_work = true;
    }

    pub(crate) fn conflict(&self, chunk: ChunkId) -> Option<Conflict> {
        self.conflicts.get(&chunk).copied()
    }

    /// Chunks that hold files of different classes.
    pub(crate) fn mixed_class_chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.conflicts.iter().filter(|(_, conflict)| **conflict == Conflict::Mixed).map(|(chunk, _)| *chunk)
    }

    /// Scans a file or directory first, because a client is waiting for it.
    pub(crate) fn prioritize(&mut self, id: FileId) {
        // If the queue is full, the next round covers it.
        if self.priority_queue.len() < MAX_PRIORITIZED.get()
            && !self.priority_queue.iter().any(|(queued, from)| *queued == id && from.is_empty())
        {
            self.priority_queue.push((id, String::new()));
        }
        self.wake();
    }

    /// Returns the chunks that can be downgraded if no snapshot references them.
    pub(crate) fn unchecked(&self) -> &BTreeMap<ChunkId, TargetChange> {
        &self.predating.unchecked
    }

    /// Records the result of searching the snapshots for those chunks.
    pub(crate) fn on_searched(&mut self, Holders { free, held, dropped, .. }: Holders) {
        if dropped == self.predating.dropped {
            self.predating
                .held
                .extend(held.iter().filter(|chunk| self.predating.unchecked.contains_key(chunk)));
        }
        self.predating.unchecked.retain(|chunk, _| !free.contains_key(chunk) && !held.contains(chunk));
    }

    /// Returns whether a snapshot is known to prevent downgrading a chunk.
    pub(crate) fn is_held(&self, chunk: ChunkId) -> bool {
        self.predating.held.contains(&chunk)
    }

    /// Schedules the next step, one interval after `now`.
    pub(crate) fn schedule_next_step(&mut self, now: Time) {
        self.next_step = now + STEP_INTERVAL;
    }

    pub(crate) fn on_change_applied(&mut self) {
        self.is_change_in_flight = false;
    }

    /// Examines up to `step_budget` entries. Returns the files whose storage must change and, at the end of a
    /// round, the shared chunks to downgrade.
    fn step(
        &mut self,
        cx: &Context,
        is_lost: Option<impl Fn(ChunkId) -> bool>,
    ) -> (Vec<FileId>, Vec<TargetChange>) {
        let catalog = &cx.catalog;
        let budget = cx.config.step_budget as usize;
        let at = cx.wall.at(cx.now);
        let (dropped, _) = catalog.snapshot_only_state();
        if core::mem::replace(&mut self.predating.dropped, dropped) != dropped {
            self.predating.held.clear();
        }
        let mut files = Vec::new();
        let mut examined = 0;
        if self.round_end.is_some() {
            return (files, self.end_round(catalog, budget));
        }
        while examined < budget && files.len() < MAX_TARGET_CHANGES {
            let id = match self.next_prioritized(catalog) {
                Some(Some(id)) => id,
                // A directory, or a name that no longer exists.
                Some(None) => {
                    examined += 1;
                    continue;
                }
                None => {
                    let Some(id) = catalog.node_after(self.next) else {
                        return (files, self.end_round(catalog, budget));
                    };
                    self.next = FileId(id.0 + 1);
                    id
                }
            };
            let ClassCheck { matches: matches_class, cost: parts } =
                catalog.matches_class(id, at, &mut self.demands, |goal| {
                    self.has_found_work |= self.predating.queue_for_search(goal)
                });
            examined += parts;
            // A lost file cannot be recovered, so it keeps its class and stays recognizable as lost.
            if is_lost.as_ref().is_some_and(|is_lost| catalog.has_chunk(id, is_lost)) {
                self.lost.entry(id).or_insert(cx.now);
            } else if !matches_class {
                files.push(id);
            }
        }
        (files, Vec::new())
    }

    /// Advances the priority queue. Returns `None` if it is empty, and `Some(None)` if this step yielded no
    /// file.
    fn next_prioritized(&mut self, catalog: &Catalog) -> Option<Option<FileId>> {
        let (directory, from) = self.priority_queue.pop()?;
        if !catalog.is_directory(directory) {
            return Some(Some(directory));
        }
        let next = catalog.entries_from(directory, &from).next();
        if let Some((mut name, id)) = next {
            name.push('\0');
            self.priority_queue.push((directory, name));
            self.priority_queue.push((catalog.resolve_hard_link(id), String::new()));
        }
        Some(None)
    }

    /// Evaluates up to `budget` demands, and ends the round if none remain. Returns the shared chunks to
    /// downgrade: those for which two consecutive rounds found the same lower requirement.
    fn end_round(&mut self, catalog: &Catalog, budget: usize) -> Vec<TargetChange> {
        let mut end = self.round_end.take().unwrap_or_else(|| RoundEnd {
            previous_candidates: take(&mut self.downgrade_candidates),
            ..RoundEnd::default()
        });
        let mut goals = Vec::new();
        if take(&mut self.is_invalidated) {
            self.demands.clear();
            self.downgrade_candidates.clear();
            end.conflicts.clear();
        }
        for _ in 0..budget {
            let Some((id, users)) = self.demands.pop_first() else { break };
            let previous_candidate = end.previous_candidates.remove(&id);
            let Some(chunk) =
                catalog.chunk(id).filter(|chunk| chunk.is_partially_referenced && chunk.open().is_none())
            else {
                continue;
            };
            let Some(demand) = users.keeping() else { continue };
            if users.is_stale {
                end.is_unsettled = true;
            } else if users.is_mixed() {
                end.conflicts.insert(id, Conflict::Mixed);
            } else if users.wants_cold && demand.class != StorageClass::Cold {
                end.conflicts.insert(id, Conflict::Replicated);
            }
            let ClassSetting { class, replicas } = chunk.keeping();
            let lower =
                ClassSetting { class: class.min(demand.class), replicas: replicas.min(demand.replicas) };
            if lower == chunk.keeping() {
                continue;
            }
            let goal = TargetChange { chunk: id, refs: chunk.refs, keeping: lower };
            if previous_candidate != Some((lower, chunk.refs)) || goals.len() >= MAX_TARGET_CHANGES {
                self.downgrade_candidates.insert(id, (lower, chunk.refs));
            } else if catalog.may_be_in_snapshot(id) {
                match target_if_in_snapshot(lower, chunk.keeping()) {
                    keeping if keeping != chunk.keeping() => goals.push(TargetChange { keeping, ..goal }),
                    _ => end.is_unsettled |= self.predating.queue_for_search(goal),
                }
            } else {
                goals.push(goal);
            }
        }
        if !self.demands.is_empty() {
            self.round_end = Some(end);
            return goals;
        }
        self.next = FileId::MIN;
        self.is_idle = !take(&mut self.has_found_work) && !end.is_unsettled;
        self.conflicts = end.conflicts;
        self.lost.retain(|file, _| !catalog.is_discarded(*file));
        goals
    }

    /// Whether the last full round found nothing to change.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Returns the time of the next step, if the scan is still finding work.
    pub(super) fn next_class_scan_step(&self, cx: &Context) -> Option<Time> {
        let ClassScan { is_idle, is_change_in_flight, next_step, .. } = *self;
        (cx.catalog.has_classes() && !is_idle && !is_change_in_flight && !cx.log.is_full())
            .then_some(next_step)
    }

    /// Runs one step of the scan, if a storage class was ever set.
    pub(super) fn step_class_scan(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        if !cx.catalog.has_classes() || self.is_change_in_flight || cx.log.is_full() {
            return;
        }
        let (.., lost) = cluster.replica_counts(cx);
        let is_lost = (lost > 0 && cluster.knows_all_replicas(cx))
            .then_some(|chunk| cluster.is_unreadable_scratch(cx, chunk));
        let (files, chunks) = self.step(cx, is_lost);
        self.delete_lost(cx, cluster, out);
        if files.is_empty() && chunks.is_empty() {
            return;
        }
        reached!("walk.goals");
        self.is_change_in_flight = true;
        self.has_found_work = true;
        out.propose(Change::SetTargets { files, chunks });
    }

    /// Deletes `scratch` files that have been lost for a day. There may be many, so this runs only while the
    /// scan is idle.
    fn delete_lost(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        if !self.is_idle || self.lost.is_empty() {
            return;
        }
        let old: Vec<_> =
            self.lost.extract_if(.., |_, since| cx.now >= *since + LOST_FILE_TTL).take(MAX_DELETED).collect();
        let is_lost = |file: &FileId| cx.catalog.has_chunk(*file, |chunk| cluster.is_lost_scratch(cx, chunk));
        let old = old.into_iter().map(|(file, _)| file).filter(is_lost);
        let files: Vec<FileToDelete> = old.filter_map(|file| cx.catalog.scratch_to_delete(file)).collect();
        if !files.is_empty() {
            out.propose(Change::DeleteFiles {
                identity: as_root(),
                files,
                undelete_ms: cx.config.undelete_ms,
            });
        }
    }
}
