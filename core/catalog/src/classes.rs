//! Storage classes. A class is set on a directory or on a single file. Files inherit it at lookup time, not
//! at creation, so one log record covers a tree of any size.
//!
//! A background scan on the leader (its `class_scan`) finds data that does not match its class.
//! The scan's records name only the files and shared chunks; the catalog derives their targets.

mod floors;
mod inherit;
pub(super) mod packing;
mod resolve;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use self::floors::Floors;
use self::packing::{Requirement, SharedDemand};
use super::apply::Plan;
use super::files::ages::{Ages, ColdAge};
use super::files::chunks::{Chunk, Owner};
use super::files::file::{Extent, File};
use super::names::node::{Kind, Node};
use super::names::path::Path;
use super::names::permission;
use super::{Catalog, Event};
use crate::command::ChunkGoal;
use crate::tree::Tree;
use crate::tree::number::key;
use cairn_core_types::config::MAX_REPLICATION;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, Durability, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{ClassStatus, FileToDelete, Identity, Keeping, StorageClass, StorageOptions};
use cairn_core_types::time::UnixMs;

/// The storage classes that are set on directories and files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Classes {
    assigned: BTreeMap<FileId, Keeping>,
    /// A class has been set at some time. Even if it was removed since, some data may still be stored
    /// according to it.
    is_used: bool,
    /// [`File::original`] of the files that a class changed at an earlier feature level.
    #[serde(skip)]
    pub(super) stored: Tree,
    #[serde(skip)]
    pub(super) ages: Ages,
    #[serde(skip)]
    pub(super) floors: Floors,
}

/// Skips unused tables, so that logs of earlier feature levels keep their digests.
impl Hash for Classes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.assigned, self.is_used).hash(state);
        if !self.stored.is_empty() {
            self.stored.hash(state);
        }
        if self.ages.is_used() {
            self.ages.hash(state);
        }
        if !self.floors.is_empty() {
            self.floors.hash(state);
        }
    }
}

impl Classes {
    /// Removes all entries of an erased file or directory.
    pub(super) fn erase(&mut self, id: FileId) {
        self.assigned.remove(&id);
        self.ages.assigned.remove(&id);
        self.stored.remove(&key(id.0));
        self.floors.remove(id);
    }

    /// Whether every file has the default class.
    fn is_empty(&self) -> bool {
        !self.is_used || self.assigned.is_empty() && self.floors.is_empty()
    }

    /// Returns the options with which a file was originally stored.
    fn as_stored(&self, id: FileId, file: &File) -> StorageOptions {
        match file.original.as_ref().map(|original| &original[..]).or_else(|| self.stored.get(&key(id.0))) {
            Some(&[replication, quorum]) => StorageOptions { replication, quorum, ..file.options },
            _ => file.options,
        }
    }

    pub(super) fn has_own_class(&self, id: FileId) -> bool {
        self.assigned.contains_key(&id)
    }

    pub(super) fn is_used(&self) -> bool {
        self.is_used
    }
}

/// A cache of each file's requirements. `None` means that the id is not a file, and `Some(None)` that the
/// file's chunks must stay as they are.
type Demands = BTreeMap<FileId, Option<Option<Demand>>>;

/// What a file requires of its chunks.
#[derive(Clone, Copy)]
struct Demand {
    keeping: Keeping,
    /// Chunks from this id on are too young for erasure coding.
    young: ChunkId,
}

impl Demand {
    /// Returns the requirement for one chunk. A chunk that has become cold stays cold, even if the clock is
    /// set back.
    fn of(self, id: ChunkId, chunk: &Chunk) -> Keeping {
        let is_old = chunk.class == StorageClass::Cold || id < self.young && chunk.open().is_none();
        let class = if is_old { self.keeping.class } else { self.keeping.class.before_encoding() };
        chunk.may_be(Keeping { class, ..self.keeping })
    }
}

/// Every erasure code tolerates at least as many losses as this number of replicas.
const ERASURE_CODE_EQUIVALENT_REPLICAS: u8 = 3;

/// Returns the target for a chunk that a snapshot may contain, when its files require `asked`. The result is
/// never less safe than the current target `is`.
pub fn target_if_in_snapshot(asked: Keeping, is: Keeping) -> Keeping {
    let goal = best(asked, is);
    let is_as_safe =
        goal.class == StorageClass::Standard && goal.replicas <= ERASURE_CODE_EQUIVALENT_REPLICAS;
    if asked.class == StorageClass::Cold && is_as_safe {
        Keeping { class: asked.class, ..goal }
    } else {
        goal
    }
}

/// Returns the higher class and the higher replica count of the two.
fn best(a: Keeping, b: Keeping) -> Keeping {
    Keeping { class: a.class.max(b.class), replicas: a.replicas.max(b.replicas) }
}

/// One chunk of a file, with the class and replica count that it should have.
pub struct ChunkTarget {
    pub id: ChunkId,
    pub chunk: Chunk,
    /// What the chunk's files require. For a partially referenced chunk, what this file alone requires.
    pub asked: Keeping,
    /// The target that can be set without scanning all files or snapshots, which may need the current one.
    pub goal: Keeping,
}

/// Returns a file's storage options under the class `keeping`. A `scratch` file keeps its options, so that it
/// gets the requested number of replicas if it leaves that class.
fn adapted(options: StorageOptions, keeping: Keeping) -> StorageOptions {
    if keeping.class == StorageClass::Scratch {
        return options;
    }
    of_replicas(options, keeping)
}

/// Returns the class and grant options for a new chunk of a file whose class is `keeping`.
fn granted(options: StorageOptions, keeping: Option<Keeping>) -> (StorageClass, StorageOptions) {
    let Some(keeping) = keeping else { return (StorageClass::Standard, options) };
    let options = match keeping.class {
        StorageClass::Scratch => {
            StorageOptions { durability: Durability::Async, ..of_replicas(options, keeping) }
        }
        _ => options,
    };
    (keeping.class, options)
}

fn of_replicas(options: StorageOptions, keeping: Keeping) -> StorageOptions {
    let StorageOptions { replication, quorum, .. } = options;
    let quorum = if replication == keeping.replicas { quorum } else { keeping.replicas / 2 + 1 };
    StorageOptions { replication: keeping.replicas, quorum, ..options }
}

impl Catalog {
    /// Whether a class was ever set, so that some file may have to be stored differently than it was written.
    pub fn has_classes(&self) -> bool {
        self.classes.is_used
    }

    /// Whether the class `cold` was ever set.
    pub fn has_cold(&self) -> bool {
        self.classes.ages.is_used()
    }

    /// Samples the next chunk id for age tracking. Called after each record, which may have allocated chunks.
    pub(super) fn sample_chunk_age(&mut self, now: UnixMs) {
        if self.has_cold() {
            self.classes.ages.note(now, self.chunks.next());
        }
    }

    /// Returns the nearest existing directory above `path`.
    pub fn directory_for(&self, path: &str) -> Option<FileId> {
        let (path, root) = (Path::parse(path).ok()?, permission::as_root());
        let above = path.parts().len().saturating_sub(1);
        let (id, _) = self.namespace.deepest(&root, &Path::parse(path.prefix(above)).ok()?).ok()?;
        Some(id)
    }

    /// Returns the class of a new file at `path` whose writer requests `replicas`.
    fn class_at(&self, path: &str, replicas: u8) -> Option<Keeping> {
        if self.classes.is_empty() {
            return None;
        }
        self.resolve_class(self.directory_for(path)?, replicas).0.map(|(_, keeping)| keeping)
    }

    /// Returns the class of a new file at `path`, if one applies.
    pub fn class_for_new_file(&self, path: &str) -> Option<Keeping> {
        let class = self.class_at(path, 0)?;
        // A file that will take over a durable class must not be written to memory.
        let replaced = (class.class == StorageClass::Scratch).then(|| self.class_of_replaced(path)).flatten();
        Some(replaced.filter(|own| own.class != StorageClass::Scratch).unwrap_or(class))
    }

    /// Returns the storage options of a new file at `path`. Its class overrides the requested `options`.
    pub fn options_at(&self, path: &str, options: StorageOptions) -> StorageOptions {
        self.class_at(path, options.replication).map_or(options, |keeping| adapted(options, keeping))
    }

    /// Like [`Catalog::options_at`], for a new file in `directory`.
    pub(super) fn options_in(&self, directory: FileId, options: StorageOptions) -> StorageOptions {
        let (class, _) = self.resolve_class(directory, options.replication);
        class.map_or(options, |(_, keeping)| adapted(options, keeping))
    }

    /// Returns the class of an existing file.
    pub fn class_of(&self, id: FileId) -> StorageClass {
        self.keeping_for(id).map_or(StorageClass::Standard, |keeping| keeping.class)
    }

    fn keeping_for(&self, id: FileId) -> Option<Keeping> {
        if self.classes.is_empty() { None } else { self.resolve_class(id, 0).0.map(|(_, keeping)| keeping) }
    }

    /// Returns the class and grant options for a new chunk of `file`.
    pub fn granted_to(&self, file: FileId, options: StorageOptions) -> (StorageClass, StorageOptions) {
        granted(options, self.keeping_for(file))
    }

    /// Returns the class and grant options for a new chunk of a file that will be created at `path`.
    pub fn granted_at(&self, path: &str, options: StorageOptions) -> (StorageClass, StorageOptions) {
        granted(options, self.class_for_new_file(path))
    }

    pub(super) fn prepare_set_cold<'a>(
        &self,
        identity: &Identity,
        path: &str,
        replicas: u8,
        after_ms: u64,
        at_once: bool,
    ) -> Result<Plan<'a>, MasterError> {
        if replicas == 1 {
            let why = "`cold` needs at least 2 replicas: one replica takes less space than any erasure code";
            return Err(MasterError::InvalidArgument(why.into()));
        }
        let age = ColdAge { after_ms, before: if at_once { self.next_chunk() } else { ChunkId(0) } };
        self.prepare_set_class(
            identity,
            path,
            Some(Keeping { class: StorageClass::Cold, replicas }),
            Some(age),
        )
    }

    pub(super) fn prepare_set_class<'a>(
        &self,
        identity: &Identity,
        path: &str,
        keeping: Option<Keeping>,
        age: Option<ColdAge>,
    ) -> Result<Plan<'a>, MasterError> {
        if let Some(Keeping { replicas, .. }) = keeping
            && (replicas == 0 || replicas > MAX_REPLICATION)
        {
            return Err(MasterError::InvalidArgument(format!(
                "replica count {replicas} is not between 1 and {MAX_REPLICATION}"
            )));
        }
        let (id, node) = self.find_owned(identity, path)?;
        if matches!(node.kind, Kind::Special(..)) {
            return Err(MasterError::InvalidArgument(format!(
                "{path} has no data, so it cannot have a storage class"
            )));
        }
        Ok(Plan::SetClass(id, keeping, age))
    }

    pub(super) fn commit_set_class(
        &mut self,
        id: FileId,
        keeping: Option<Keeping>,
        age: Option<ColdAge>,
        events: &mut Vec<Event>,
    ) {
        self.remove_all_floors(id);
        if self.rules.level >= levels::SAFETY {
            // Earlier levels stored a replaced file's class on the hard link that replaced it.
            for name in self.namespace.names_of(id) {
                self.classes.assigned.remove(&name);
                self.classes.ages.assigned.remove(&name);
            }
        }
        self.classes.ages.assigned.remove(&id);
        if let Some(age) = age {
            self.classes.ages.assigned.insert(id, age);
            self.classes.ages.note(self.latest, self.chunks.next());
        }
        match keeping {
            Some(keeping) => drop(self.classes.assigned.insert(id, keeping)),
            None => drop(self.classes.assigned.remove(&id)),
        }
        self.classes.is_used = true;
        events.push(Event::ClassSet(id));
    }

    /// Returns the class that applies at `path`, and the path on which it was set.
    pub fn class_status(&self, identity: &Identity, path: &str) -> Result<ClassStatus, MasterError> {
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        let own = node.file().map_or(0, |file| self.classes.as_stored(id, file).replication);
        let none = Keeping { class: StorageClass::Standard, replicas: own };
        Ok(match self.resolve_class(id, own).0 {
            Some((from, keeping)) => {
                self.class_status_from(from, keeping, self.path_of(from).unwrap_or_default())
            }
            None => ClassStatus { from: String::new(), keeping: none, cold_after_ms: None },
        })
    }

    fn class_status_from(&self, id: FileId, keeping: Keeping, from: String) -> ClassStatus {
        ClassStatus {
            from,
            keeping,
            cold_after_ms: self.classes.ages.assigned.get(&id).map(|age| age.after_ms),
        }
    }

    /// Lists all classes that are set on nodes that `identity` may reach.
    pub fn all_classes(&self, identity: &Identity) -> Vec<ClassStatus> {
        let visible =
            self.classes.assigned.iter().filter(|(id, _)| self.check_ancestors(identity, **id) == Ok(false));
        let status = |(id, keeping): (&FileId, &Keeping)| {
            Some(self.class_status_from(*id, *keeping, self.path_of(*id)?))
        };
        visible.filter_map(status).collect()
    }

    /// Returns the class that a file should have; without one, its original replica count applies. Returns
    /// `None` for a deleted file, whose chunks stay as they are.
    fn effective_class_of(&self, id: FileId, file: &File) -> Option<Keeping> {
        let replicas = self.classes.as_stored(id, file).replication;
        let (assigned, is_there) = self.resolve_class(id, replicas);
        let own = Keeping { class: StorageClass::Standard, replicas };
        is_there.then(|| assigned.map_or(own, |(_, keeping)| keeping))
    }

    /// Returns what a file of class `keeping` requires of its chunks at time `now`.
    fn demand_of(&self, id: FileId, keeping: Keeping, now: UnixMs) -> Demand {
        let young = || {
            let modified = self.namespace.node(id)?.modified.to_ms();
            let sources = self.cold_sources(id).into_iter();
            sources.map(|source| self.classes.ages.first_too_young(source, modified, now)).min()
        };
        let young = if keeping.class == StorageClass::Cold { young() } else { None };
        Demand { keeping, young: young.unwrap_or_default() }
    }

    /// Returns the target of a wholly referenced chunk: that of its most demanding file. A file in the trash
    /// requires the current target. Copies share all their chunks, so each file's requirement is cached in
    /// `known`.
    fn replication_target_of(&self, id: ChunkId, chunk: &Chunk, now: UnixMs, known: &mut Demands) -> Keeping {
        let Owner::File(owner) = chunk.owner else { return chunk.keeping() };
        let (mut class, mut replicas) = (StorageClass::Scratch, 0);
        for file in self.chunks.sharers_of(id).chain([owner]) {
            let demand = known.entry(file).or_insert_with(|| {
                let node = self.namespace.node(file)?;
                Some(
                    self.effective_class_of(file, node.file()?)
                        .map(|keeping| self.demand_of(file, keeping, now)),
                )
            });
            let Some(demand) = demand else { continue };
            let keeping = demand.map_or_else(|| chunk.keeping(), |demand| demand.of(id, chunk));
            (class, replicas) = (class.max(keeping.class), replicas.max(keeping.replicas));
        }
        if replicas == 0 { chunk.keeping() } else { Keeping { class, replicas } }
    }

    /// Whether a snapshot may contain `chunk`. If so, only
    /// [`Change::LowerGoals`](crate::command::Change::LowerGoals) can lower its target.
    pub fn may_be_in_snapshot(&self, chunk: ChunkId) -> bool {
        self.has_joined_level() && !self.is_after_snapshots(chunk)
    }

    /// Returns the chunks of a file of class `wanted`, each with its target.
    fn chunk_targets(&self, id: FileId, file: &File, wanted: Keeping, now: UnixMs) -> Vec<ChunkTarget> {
        let wanted = self.demand_of(id, wanted, now);
        let chunks: BTreeSet<ChunkId> =
            self.namespace.extents.from(id, file, 0).map(|(_, _, extent)| extent.chunk).collect();
        let mut known = Demands::new();
        let wish = |id: ChunkId| {
            let chunk = self.chunk(id)?;
            let asked = if chunk.in_parts {
                wanted.of(id, &chunk)
            } else {
                self.replication_target_of(id, &chunk, now, &mut known)
            };
            let goal = match chunk.in_parts {
                true => best(asked, chunk.keeping()),
                false if self.may_be_in_snapshot(id) => target_if_in_snapshot(asked, chunk.keeping()),
                false => asked,
            };
            Some(ChunkTarget { id, chunk, asked, goal })
        };
        chunks.into_iter().filter_map(wish).collect()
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
    fn raised_tail(&self, id: FileId, wanted: Keeping) -> Option<(ChunkId, Keeping)> {
        let tail = self.tails.chunk(id).filter(|_| self.rules.level >= levels::SAFETY)?;
        let current = self.chunk(tail)?.keeping();
        (current.replicas < wanted.replicas)
            .then_some((tail, Keeping { replicas: wanted.replicas, ..current }))
    }

    /// Whether the class scan has yet to raise the target of a file's open tail.
    pub fn must_raise_tail(&self, id: FileId) -> bool {
        let wanted = || self.effective_class_of(id, self.namespace.node(id)?.file()?);
        self.has_classes() && wanted().is_some_and(|wanted| self.raised_tail(id, wanted).is_some())
    }

    /// Returns the storage options that a file should have under the class `wanted`.
    fn options_for(&self, id: FileId, file: &File, wanted: Keeping) -> StorageOptions {
        let stored = self.classes.as_stored(id, file);
        if stored.replication == wanted.replicas && wanted.class != StorageClass::Scratch {
            stored
        } else {
            adapted(file.options, wanted)
        }
    }

    /// Returns whether a file and its chunks match their class, and the number of entries examined.
    ///
    /// Requirements for partially referenced chunks are accumulated in `shared`, because only a scan of all
    /// files shows how few replicas suffice. `spare` receives the chunks whose target could be lowered unless
    /// a snapshot contains them.
    pub fn matches_class(
        &self,
        id: FileId,
        now: UnixMs,
        shared: &mut BTreeMap<ChunkId, SharedDemand>,
        mut spare: impl FnMut(ChunkGoal),
    ) -> (bool, usize) {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return (true, 1) };
        let Some(wanted) = self.effective_class_of(id, file) else {
            // The file's chunks must not lose redundancy while it can be restored.
            for (_, _, extent) in self.namespace.extents.from(id, file, 0) {
                if let Some(chunk) = self.chunk(extent.chunk).filter(|chunk| chunk.in_parts) {
                    shared.entry(extent.chunk).or_default().hold(chunk.keeping());
                }
            }
            return (true, 1 + file.extents as usize);
        };
        let mut is_right =
            self.options_for(id, file, wanted) == file.options && self.raised_tail(id, wanted).is_none();
        let key = self.class_key(id, wanted);
        for ChunkTarget { id, chunk, asked, goal } in self.chunk_targets(id, file, wanted, now) {
            is_right &= goal == chunk.keeping();
            if chunk.in_parts {
                let demand = shared.entry(id).or_default();
                demand.add_file(Requirement { keeping: asked, key });
                demand.is_stale |= chunk.open().is_some();
            } else if asked != goal {
                spare(ChunkGoal { chunk: id, refs: chunk.refs, keeping: asked });
            }
        }
        (is_right, 1 + file.extents as usize)
    }

    /// Returns the entry after `at` in a pre-order traversal of the tree below `top`.
    pub fn next_below(&self, top: FileId, mut at: FileId) -> Option<FileId> {
        let mut next = self.entries_from(at, "").next();
        while next.is_none() && at != top {
            let node = self.namespace.node(at)?;
            (next, at) = (self.entries_from(node.parent, &format!("{}\0", node.name)).next(), node.parent);
        }
        next.map(|(_, id)| id)
    }

    /// Resolves `path` with the permissions of `identity`.
    pub fn found_at(&self, identity: &Identity, path: &str) -> Result<FileId, MasterError> {
        Ok(self.namespace.find(identity, &Path::parse(path)?)?.0)
    }

    /// Returns a conditional delete for a file of class `scratch`, which has no effect if the file is
    /// replaced first.
    pub fn scratch_to_delete(&self, id: FileId) -> Option<FileToDelete> {
        let is_scratch = !self.is_discarded(id) && self.class_of(id) == StorageClass::Scratch;
        Some(FileToDelete {
            path: self.path_of(id).filter(|_| is_scratch)?,
            only: Some(self.namespace.content_of(id)),
        })
    }

    /// Whether any chunk of the file at `path`, which may be in a snapshot, satisfies `is_it`.
    pub fn has_chunk_at(&self, path: &str, is_it: impl Fn(ChunkId) -> bool) -> bool {
        let found = Path::parse(path).and_then(|path| self.found(&permission::as_root(), &path));
        let Ok((names, id, node, _)) = found else { return false };
        node.file()
            .is_some_and(|file| names.extents.from(id, file, 0).any(|(.., extent)| is_it(extent.chunk)))
    }

    /// Whether any chunk of a file satisfies `is_it`.
    pub fn has_chunk(&self, id: FileId, is_it: impl Fn(ChunkId) -> bool) -> bool {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return false };
        self.namespace.extents.from(id, file, 0).any(|(_, _, extent)| is_it(extent.chunk))
    }

    /// Returns the first file or directory with an id of at least `id`.
    pub fn node_after(&self, id: FileId) -> Option<FileId> {
        self.namespace.node_from(id).map(|(id, _)| id)
    }

    pub fn is_directory(&self, id: FileId) -> bool {
        self.namespace.node(id).is_some_and(|node| node.directory().is_some())
    }

    /// Resolves a hard link to its file. Any other id is returned unchanged.
    pub fn resolve_hard_link(&self, id: FileId) -> FileId {
        self.namespace.file_at(id)
    }

    /// Iterates over a directory's entries, starting at the name `from`.
    pub fn entries_from(&self, directory: FileId, from: &str) -> impl Iterator<Item = (String, FileId)> + '_ {
        self.namespace.named_entries(directory, from)
    }

    /// Raises the targets of chunks that `file` now refers to, since it may require more than their other
    /// users.
    pub(super) fn raise_targets(&mut self, file: FileId, parts: &[Extent], events: &mut Vec<Event>) {
        if !self.has_classes() {
            return;
        }
        let node = self.namespace.node(file);
        let Some(wanted) =
            node.as_ref().and_then(Node::file).and_then(|found| self.effective_class_of(file, found))
        else {
            return;
        };
        let raised = parts.iter().map(|part| part.chunk).filter(|chunk| self.raise_target(*chunk, wanted));
        emit_targets_changed(raised.collect(), events);
    }

    /// Raises a chunk's target to at least `min`. Returns whether it changed.
    pub(super) fn raise_target(&mut self, id: ChunkId, min: Keeping) -> bool {
        let min = Demand { keeping: min, young: ChunkId(0) };
        self.chunk(id).is_some_and(|chunk| {
            self.chunks.set_class_and_target(id, best(chunk.keeping(), min.of(id, &chunk)))
        })
    }

    /// Applies [`Change::SetGoals`](crate::command::Change::SetGoals).
    pub(super) fn commit_set_targets(
        &mut self,
        files: &[FileId],
        chunks: &[ChunkGoal],
        events: &mut Vec<Event>,
    ) {
        let mut changed = BTreeSet::new();
        for id in files {
            let Some(mut node) = self.namespace.node(*id) else { continue };
            let Some(file) = node.file().cloned() else { continue };
            let Some(wanted) = self.effective_class_of(*id, &file) else { continue };
            let (stored, options) =
                (self.classes.as_stored(*id, &file), self.options_for(*id, &file, wanted));
            let original = (options != stored).then_some([stored.replication, stored.quorum]);
            self.classes.stored.remove(&key(id.0));
            match (&mut node.kind, original) {
                (Kind::File(file), _) if self.rules.level >= levels::SAFETY => file.original = original,
                (_, Some(original)) if self.has_joined_level() => {
                    self.classes.stored.insert(&key(id.0), &original);
                }
                _ => {}
            }
            self.namespace.adapt(*id, node, options);
            let targets = self.chunk_targets(*id, &file, wanted, self.latest).into_iter();
            for (id, goal) in
                targets.map(|target| (target.id, target.goal)).chain(self.raised_tail(*id, wanted))
            {
                changed.extend(self.chunks.set_class_and_target(id, goal).then_some(id));
            }
        }
        for goal in chunks {
            let only_cools = |chunk: Chunk| {
                goal.keeping.class == StorageClass::Cold
                    && target_if_in_snapshot(goal.keeping, chunk.keeping()) == goal.keeping
            };
            let may = !self.may_be_in_snapshot(goal.chunk) || self.chunk(goal.chunk).is_some_and(only_cools);
            changed.extend((may && self.lower_shared(goal)).then_some(goal.chunk));
        }
        emit_targets_changed(changed, events);
    }

    /// Lowers the target of a partially referenced chunk, unless its references have changed since the scan.
    /// Returns whether the target changed.
    fn lower_shared(&mut self, ChunkGoal { chunk: id, refs, keeping }: &ChunkGoal) -> bool {
        let is_same = |chunk: Chunk| chunk.in_parts && chunk.open().is_none() && chunk.refs == *refs;
        self.chunk(*id).is_some_and(is_same) && self.chunks.set_class_and_target(*id, *keeping)
    }

    /// Applies [`Change::LowerGoals`](crate::command::Change::LowerGoals).
    pub(super) fn commit_lower_targets(&mut self, chunks: &[ChunkGoal], since: u64, events: &mut Vec<Event>) {
        if self.has_snapshot_after(since) {
            return;
        }
        let mut known = Demands::new();
        let lowered = chunks.iter().filter(|goal| match self.chunk(goal.chunk) {
            Some(chunk) if !chunk.in_parts => {
                let keeping = self.replication_target_of(goal.chunk, &chunk, self.latest, &mut known);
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
