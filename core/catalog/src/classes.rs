//! Storage classes. A class is set on a directory or on a single file. Files inherit it at lookup time, not
//! at creation, so one log record covers a tree of any size.
//!
//! A background scan on the leader (its `class_scan`) finds data that does not match its class.
//! The scan's records name only the files and shared chunks; the catalog derives their targets.

mod floors;
mod inherit;
pub(super) mod packing;
mod resolve;
pub(super) mod targets;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use self::floors::Floors;
use super::apply::Plan;
use super::files::ages::{Ages, ColdAge};
use super::files::file::File;
use super::names::node::{Kind, Node};
use super::names::path::Path;
use super::names::permission;
use super::snapshots::lookup::Located;
use super::{Catalog, Event};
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
    pub(crate) assigned: BTreeMap<FileId, Keeping>,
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
    fn original_options(&self, id: FileId, file: &File) -> StorageOptions {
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

/// Every erasure code tolerates at least as many losses as this number of replicas.
const ERASURE_CODE_EQUIVALENT_REPLICAS: u8 = 3;

/// Returns the target for a chunk that a snapshot may contain, when its files require `required`. The result
/// is never less safe than the current target `current`.
pub fn target_if_in_snapshot(required: Keeping, current: Keeping) -> Keeping {
    let target = max_keeping(required, current);
    let is_as_safe =
        target.class == StorageClass::Standard && target.replicas <= ERASURE_CODE_EQUIVALENT_REPLICAS;
    if required.class == StorageClass::Cold && is_as_safe {
        Keeping { class: required.class, ..target }
    } else {
        target
    }
}

/// Returns the higher class and the higher replica count of the two.
fn max_keeping(a: Keeping, b: Keeping) -> Keeping {
    Keeping { class: a.class.max(b.class), replicas: a.replicas.max(b.replicas) }
}

/// Returns a file's storage options under the class `keeping`. A `scratch` file keeps its options, so that it
/// gets the requested number of replicas if it leaves that class.
fn options_under_class(options: StorageOptions, keeping: Keeping) -> StorageOptions {
    if keeping.class == StorageClass::Scratch {
        return options;
    }
    with_replicas(options, keeping)
}

/// Returns the class and grant options for a new chunk of a file whose class is `keeping`.
fn grant_options(options: StorageOptions, keeping: Option<Keeping>) -> (StorageClass, StorageOptions) {
    let Some(keeping) = keeping else { return (StorageClass::Standard, options) };
    let options = match keeping.class {
        StorageClass::Scratch => {
            StorageOptions { durability: Durability::Async, ..with_replicas(options, keeping) }
        }
        _ => options,
    };
    (keeping.class, options)
}

fn with_replicas(options: StorageOptions, keeping: Keeping) -> StorageOptions {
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
            self.classes.ages.record_sample(now, self.chunks.next());
        }
    }

    /// Returns the nearest existing directory above `path`.
    pub fn directory_for(&self, path: &str) -> Option<FileId> {
        let path = Path::parse(path).ok()?;
        let root = permission::as_root();
        let parent_depth = path.parts().len().saturating_sub(1);
        let (id, _) = self.namespace.deepest(&root, &Path::parse(path.prefix(parent_depth)).ok()?).ok()?;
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
        if class.class != StorageClass::Scratch {
            return Some(class);
        }
        // A file that will take over a durable class must not be written to memory.
        let replaced = self.class_of_replaced(path);
        Some(replaced.filter(|own| own.class != StorageClass::Scratch).unwrap_or(class))
    }

    /// Returns the storage options of a new file at `path`. Its class overrides the requested `options`.
    pub fn options_at(&self, path: &str, options: StorageOptions) -> StorageOptions {
        self.class_at(path, options.replication)
            .map_or(options, |keeping| options_under_class(options, keeping))
    }

    /// Like [`Catalog::options_at`], for a new file in `directory`.
    pub(super) fn options_in(&self, directory: FileId, options: StorageOptions) -> StorageOptions {
        let (class, _) = self.resolve_class(directory, options.replication);
        class.map_or(options, |(_, keeping)| options_under_class(options, keeping))
    }

    /// Returns the class of an existing file.
    pub fn class_of(&self, id: FileId) -> StorageClass {
        self.keeping_for(id).map_or(StorageClass::Standard, |keeping| keeping.class)
    }

    fn keeping_for(&self, id: FileId) -> Option<Keeping> {
        if self.classes.is_empty() { None } else { self.resolve_class(id, 0).0.map(|(_, keeping)| keeping) }
    }

    /// Returns the class and grant options for a new chunk of `file`.
    pub fn grant_options_of(&self, file: FileId, options: StorageOptions) -> (StorageClass, StorageOptions) {
        grant_options(options, self.keeping_for(file))
    }

    /// Returns the class and grant options for a new chunk of a file that will be created at `path`.
    pub fn grant_options_at(&self, path: &str, options: StorageOptions) -> (StorageClass, StorageOptions) {
        grant_options(options, self.class_for_new_file(path))
    }

    pub(super) fn prepare_set_cold<'a>(
        &self,
        identity: &Identity,
        path: &str,
        replicas: u8,
        age: ColdAge,
    ) -> Result<Plan<'a>, MasterError> {
        if replicas == 1 {
            let message =
                "`cold` needs at least 2 replicas: one replica takes less space than any erasure code";
            return Err(MasterError::InvalidArgument(message.into()));
        }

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
        if self.rules.level >= levels::CLASS_INHERITANCE {
            // Earlier levels stored a replaced file's class on the hard link that replaced it.
            for name in self.namespace.links_of(id) {
                self.classes.assigned.remove(&name);
                self.classes.ages.assigned.remove(&name);
            }
        }
        self.classes.ages.assigned.remove(&id);
        if let Some(age) = age {
            self.classes.ages.assigned.insert(id, age);
            self.classes.ages.record_sample(self.latest, self.chunks.next());
        }
        match keeping {
            Some(keeping) => {
                self.classes.assigned.insert(id, keeping);
            }
            None => {
                self.classes.assigned.remove(&id);
            }
        }
        self.classes.is_used = true;
        events.push(Event::ClassSet(id));
    }

    /// Returns the class that applies at `path`, and the path on which it was set.
    pub fn class_status(&self, identity: &Identity, path: &str) -> Result<ClassStatus, MasterError> {
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        let own_replicas = node.file().map_or(0, |file| self.classes.original_options(id, file).replication);
        let default_keeping = Keeping { class: StorageClass::Standard, replicas: own_replicas };
        Ok(match self.resolve_class(id, own_replicas).0 {
            Some((from, keeping)) => {
                self.class_status_from(from, keeping, self.path_of(from).unwrap_or_default())
            }
            None => ClassStatus { from: String::new(), keeping: default_keeping, cold_after_ms: None },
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
        let replicas = self.classes.original_options(id, file).replication;
        let (assigned, is_reachable) = self.resolve_class(id, replicas);
        let default_keeping = Keeping { class: StorageClass::Standard, replicas };
        is_reachable.then(|| assigned.map_or(default_keeping, |(_, keeping)| keeping))
    }

    /// Returns the entry after `at` in a pre-order traversal of the tree below `top`.
    pub fn next_below(&self, top: FileId, mut current: FileId) -> Option<FileId> {
        let mut next = self.entries_from(current, "").next();
        while next.is_none() && current != top {
            let node = self.namespace.node(current)?;
            next = self.entries_from(node.parent, &format!("{}\0", node.name)).next();
            current = node.parent;
        }
        next.map(|(_, id)| id)
    }

    /// Resolves `path` with the permissions of `identity`.
    pub fn resolve_path(&self, identity: &Identity, path: &str) -> Result<FileId, MasterError> {
        Ok(self.namespace.find(identity, &Path::parse(path)?)?.0)
    }

    /// Returns a conditional delete for a file of class `scratch`, which has no effect if the file is
    /// replaced first.
    pub fn scratch_to_delete(&self, id: FileId) -> Option<FileToDelete> {
        if self.is_discarded(id) || self.class_of(id) != StorageClass::Scratch {
            return None;
        }
        Some(FileToDelete { path: self.path_of(id)?, only: Some(self.namespace.content_of(id)) })
    }

    /// Whether any chunk of the file at `path`, which may be in a snapshot, satisfies `predicate`.
    pub fn has_chunk_at(&self, path: &str, predicate: impl Fn(ChunkId) -> bool) -> bool {
        let located = Path::parse(path).and_then(|path| self.locate(&permission::as_root(), &path));
        let Ok(Located { namespace, id, node, .. }) = located else { return false };
        node.file().is_some_and(|file| {
            namespace.extents.from(id, file, 0).any(|(.., extent)| predicate(extent.chunk))
        })
    }

    /// Whether any chunk of a file satisfies `predicate`.
    pub fn has_chunk(&self, id: FileId, predicate: impl Fn(ChunkId) -> bool) -> bool {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return false };
        self.namespace.extents.from(id, file, 0).any(|(_, _, extent)| predicate(extent.chunk))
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
        self.namespace.link_target(id)
    }

    /// Iterates over a directory's entries, starting at the name `from`.
    pub fn entries_from(&self, directory: FileId, from: &str) -> impl Iterator<Item = (String, FileId)> + '_ {
        self.namespace.named_entries(directory, from)
    }
}
