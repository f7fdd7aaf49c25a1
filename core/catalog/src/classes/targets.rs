//! Derives the replication target of each chunk from the storage classes of its files, and applies it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::packing::{Requirement, SharedDemand};
use super::{max_setting, options_under_class, target_if_in_snapshot};
use crate::command::TargetChange;
use crate::files::chunks::{Chunk, Owner};
use crate::files::file::{Extent, File};
use crate::names::node::{Kind, Node};
use crate::tree::number::key;
use crate::{Catalog, Event};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{ClassSetting, StorageClass, StorageOptions};
use cairn_core_types::time::UnixMs;

/// A cache of each file's requirements. `None` means that the id is not a file, and `Some(None)` that the
/// file's chunks must stay as they are.
type Demands = BTreeMap<FileId, Option<Option<Demand>>>;

/// The result of [`Catalog::matches_class`].
#[derive(Debug)]
pub struct ClassCheck {
    pub matches: bool,
    /// The number of nodes and extents examined.
    pub cost: usize,
}

/// What a file requires of its chunks.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    keeping: ClassSetting,
    /// Chunks from this id on are too young for erasure coding.
    pub(super) first_young_chunk: ChunkId,
}

impl Demand {
    /// Returns the requirement for one chunk. A chunk that has become cold stays cold, even if the clock is
    /// set back.
    pub(super) fn of(self, id: ChunkId, chunk: &Chunk) -> ClassSetting {
        let is_old =
            chunk.class == StorageClass::Cold || id < self.first_young_chunk && chunk.open().is_none();
        let class = if is_old { self.keeping.class } else { self.keeping.class.before_encoding() };
        chunk.clamp_setting(ClassSetting { class, ..self.keeping })
    }
}

/// One chunk of a file, with the class and replica count that it should have.
pub struct ChunkTarget {
    pub id: ChunkId,
    pub chunk: Chunk,
    /// What the chunk's files require. For a partially referenced chunk, what this file alone requires.
    pub required: ClassSetting,
    /// The target that can be set without scanning all files or snapshots, which may need the current one.
    pub goal: ClassSetting,
}

impl Catalog {
    /// Returns what a file of class `keeping` requires of its chunks at time `now`.
    pub(super) fn demand_of(&self, id: FileId, keeping: ClassSetting, now: UnixMs) -> Demand {
        let first_too_young = || {
            let modified = self.namespace.node(id)?.modified.to_ms();
            let sources = self.cold_sources(id).into_iter();
            sources.map(|source| self.classes.ages.first_too_young(source, modified, now)).min()
        };
        let first_young_chunk = if keeping.class == StorageClass::Cold { first_too_young() } else { None };
        Demand { keeping, first_young_chunk: first_young_chunk.unwrap_or_default() }
    }

    /// Returns the target of a wholly referenced chunk: that of its most demanding file. A file in the trash
    /// requires the current target. Copies share all their chunks, so each file's requirement is cached in
    /// `demands`.
    fn replication_target_of(
        &self,
        id: ChunkId,
        chunk: &Chunk,
        now: UnixMs,
        demands: &mut Demands,
    ) -> ClassSetting {
        let Owner::File(owner) = chunk.owner else { return chunk.keeping() };
        let mut class = StorageClass::Scratch;
        let mut replicas = 0;
        for file in self.chunks.sharers_of(id).chain([owner]) {
            let demand = demands.entry(file).or_insert_with(|| {
                let node = self.namespace.node(file)?;
                Some(
                    self.effective_class_of(file, node.file()?)
                        .map(|keeping| self.demand_of(file, keeping, now)),
                )
            });
            let Some(demand) = demand else { continue };
            let keeping = demand.map_or_else(|| chunk.keeping(), |demand| demand.of(id, chunk));
            class = class.max(keeping.class);
            replicas = replicas.max(keeping.replicas);
        }
        if replicas == 0 { chunk.keeping() } else { ClassSetting { class, replicas } }
    }

    /// Whether a snapshot may contain `chunk`. If so, only
    /// [`Change::LowerTargets`](crate::command::Change::LowerTargets) can lower its target.
    pub fn may_be_in_snapshot(&self, chunk: ChunkId) -> bool {
        self.has_level(levels::SNAPSHOT_MANAGEMENT) && !self.is_after_snapshots(chunk)
    }

    /// Returns the chunks of a file of class `wanted`, each with its target.
    fn chunk_targets(&self, id: FileId, file: &File, wanted: ClassSetting, now: UnixMs) -> Vec<ChunkTarget> {
        let wanted = self.demand_of(id, wanted, now);
        let chunks: BTreeSet<ChunkId> =
            self.namespace.extents.from(id, file, 0).map(|(_, _, extent)| extent.chunk).collect();
        let mut demands = Demands::new();
        let target_of = |id: ChunkId| {
            let chunk = self.chunk(id)?;
            let required = if chunk.is_partially_referenced {
                wanted.of(id, &chunk)
            } else {
                self.replication_target_of(id, &chunk, now, &mut demands)
            };
            let goal = if chunk.is_partially_referenced {
                max_setting(required, chunk.keeping())
            } else if self.may_be_in_snapshot(id) {
                target_if_in_snapshot(required, chunk.keeping())
            } else {
                required
            };
            Some(ChunkTarget { id, chunk, required, goal })
        };
        chunks.into_iter().filter_map(target_of).collect()
    }

    /// Returns the chunks of a file, each with its target. The list is empty if the file is deleted.
    pub fn chunk_targets_of(&self, id: FileId, now: UnixMs) -> Vec<ChunkTarget> {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return Vec::new() };
        self.effective_class_of(id, file)
            .map_or_else(Vec::new, |wanted| self.chunk_targets(id, file, wanted, now))
    }

    /// Returns a file's open tail with a raised target, if it has fewer replicas than the class `wanted`. The
    /// master then seals it, like any tail that could have more replicas.
    fn raised_tail(&self, id: FileId, wanted: ClassSetting) -> Option<(ChunkId, ClassSetting)> {
        if self.rules.level < levels::CLASS_INHERITANCE {
            return None;
        }
        let tail = self.tails.chunk(id)?;
        let current = self.chunk(tail)?.keeping();
        (current.replicas < wanted.replicas)
            .then_some((tail, ClassSetting { replicas: wanted.replicas, ..current }))
    }

    /// Whether the class scan has yet to raise the target of a file's open tail.
    pub fn must_raise_tail(&self, id: FileId) -> bool {
        let wanted = || self.effective_class_of(id, self.namespace.node(id)?.file()?);
        self.has_classes() && wanted().is_some_and(|wanted| self.raised_tail(id, wanted).is_some())
    }

    /// Returns the storage options that a file should have under the class `wanted`.
    fn options_for(&self, id: FileId, file: &File, wanted: ClassSetting) -> StorageOptions {
        let stored = self.classes.original_options(id, file);
        if stored.replication == wanted.replicas && wanted.class != StorageClass::Scratch {
            stored
        } else {
            options_under_class(file.options, wanted)
        }
    }

    /// Returns whether a file and its chunks match their class, and the number of entries examined.
    ///
    /// Requirements for partially referenced chunks are accumulated in `shared`, because only a scan of all
    /// files shows how few replicas suffice. `on_lowerable` receives the chunks whose target could be lowered
    /// unless a snapshot contains them.
    pub fn matches_class(
        &self,
        id: FileId,
        now: UnixMs,
        shared: &mut BTreeMap<ChunkId, SharedDemand>,
        mut on_lowerable: impl FnMut(TargetChange),
    ) -> ClassCheck {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else {
            return ClassCheck { matches: true, cost: 1 };
        };
        let Some(wanted) = self.effective_class_of(id, file) else {
            // The file's chunks must not lose redundancy while it can be restored.
            for (_, _, extent) in self.namespace.extents.from(id, file, 0) {
                if let Some(chunk) = self.chunk(extent.chunk).filter(|chunk| chunk.is_partially_referenced) {
                    shared.entry(extent.chunk).or_default().hold(chunk.keeping());
                }
            }
            return ClassCheck { matches: true, cost: 1 + file.extents as usize };
        };
        let mut matches =
            self.options_for(id, file, wanted) == file.options && self.raised_tail(id, wanted).is_none();
        let key = self.class_key(id, wanted);
        for ChunkTarget { id, chunk, required, goal } in self.chunk_targets(id, file, wanted, now) {
            matches &= goal == chunk.keeping();
            if chunk.is_partially_referenced {
                let demand = shared.entry(id).or_default();
                demand.add_file(Requirement { keeping: required, key });
                demand.is_stale |= chunk.open().is_some();
            } else if required != goal {
                on_lowerable(TargetChange { chunk: id, refs: chunk.refs, keeping: required });
            }
        }
        ClassCheck { matches, cost: 1 + file.extents as usize }
    }

    /// Raises the targets of chunks that `file` now refers to, since it may require more than their other
    /// users.
    pub(crate) fn raise_targets(&mut self, file: FileId, extents: &[Extent], events: &mut Vec<Event>) {
        if !self.has_classes() {
            return;
        }
        let node = self.namespace.node(file);
        let Some(wanted) = node
            .as_ref()
            .and_then(Node::file)
            .and_then(|regular_file| self.effective_class_of(file, regular_file))
        else {
            return;
        };
        let raised =
            extents.iter().map(|extent| extent.chunk).filter(|chunk| self.raise_target(*chunk, wanted));
        emit_targets_changed(raised.collect(), events);
    }

    /// Raises a chunk's target to at least `min`. Returns whether it changed.
    pub(crate) fn raise_target(&mut self, id: ChunkId, min: ClassSetting) -> bool {
        let min = Demand { keeping: min, first_young_chunk: ChunkId::MIN };
        self.chunk(id).is_some_and(|chunk| {
            self.chunks.set_class_and_target(id, max_setting(chunk.keeping(), min.of(id, &chunk)))
        })
    }

    /// Applies [`Change::SetTargets`](crate::command::Change::SetGoals).
    pub(crate) fn commit_set_targets(
        &mut self,
        files: &[FileId],
        chunks: &[TargetChange],
        events: &mut Vec<Event>,
    ) {
        let mut changed = BTreeSet::new();
        for id in files {
            let Some(mut node) = self.namespace.node(*id) else { continue };
            let Some(file) = node.file().cloned() else { continue };
            let Some(wanted) = self.effective_class_of(*id, &file) else { continue };
            let stored = self.classes.original_options(*id, &file);
            let options = self.options_for(*id, &file, wanted);
            let original = (options != stored).then_some([stored.replication, stored.quorum]);
            self.classes.stored.remove(&key(id.0));
            match (&mut node.kind, original) {
                (Kind::File(file), _) if self.rules.level >= levels::CLASS_INHERITANCE => {
                    file.original = original
                }
                (_, Some(original)) if self.has_level(levels::ORIGINAL_REPLICATION) => {
                    self.classes.stored.insert(&key(id.0), &original);
                }
                _ => {}
            }
            self.namespace.set_options(*id, node, options);
            let targets = self.chunk_targets(*id, &file, wanted, self.latest).into_iter();
            for (id, goal) in
                targets.map(|target| (target.id, target.goal)).chain(self.raised_tail(*id, wanted))
            {
                if self.chunks.set_class_and_target(id, goal) {
                    changed.insert(id);
                }
            }
        }
        for goal in chunks {
            let only_encodes = |chunk: Chunk| {
                goal.keeping.class == StorageClass::Cold
                    && target_if_in_snapshot(goal.keeping, chunk.keeping()) == goal.keeping
            };
            let may_lower =
                !self.may_be_in_snapshot(goal.chunk) || self.chunk(goal.chunk).is_some_and(only_encodes);
            if may_lower && self.lower_shared(goal) {
                changed.insert(goal.chunk);
            }
        }
        emit_targets_changed(changed, events);
    }

    /// Lowers the target of a partially referenced chunk, unless its references have changed since the scan.
    /// Returns whether the target changed.
    fn lower_shared(&mut self, TargetChange { chunk: id, refs, keeping }: &TargetChange) -> bool {
        let is_same =
            |chunk: Chunk| chunk.is_partially_referenced && chunk.open().is_none() && chunk.refs == *refs;
        self.chunk(*id).is_some_and(is_same) && self.chunks.set_class_and_target(*id, *keeping)
    }

    /// Applies [`Change::LowerTargets`](crate::command::Change::LowerGoals).
    pub(crate) fn commit_lower_targets(
        &mut self,
        chunks: &[TargetChange],
        since: u64,
        events: &mut Vec<Event>,
    ) {
        if self.has_snapshot_after(since) {
            return;
        }
        let mut demands = Demands::new();
        let lowered = chunks.iter().filter(|goal| match self.chunk(goal.chunk) {
            Some(chunk) if !chunk.is_partially_referenced => {
                let keeping = self.replication_target_of(goal.chunk, &chunk, self.latest, &mut demands);
                self.chunks.set_class_and_target(goal.chunk, keeping)
            }
            _ => self.lower_shared(goal),
        });
        emit_targets_changed(lowered.map(|goal| goal.chunk).collect(), events);
    }
}

fn emit_targets_changed(changed: BTreeSet<ChunkId>, events: &mut Vec<Event>) {
    if !changed.is_empty() {
        events.push(Event::TargetsChanged(changed.into_iter().collect()));
    }
}
