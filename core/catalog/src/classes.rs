//! Storage classes. A class is set on a directory or on a single file. Files inherit it at lookup time, not
//! at creation, so one log record covers a tree of any size.
//!
//! A background scan on the leader (its `class_scan`) finds data that does not match its class.
//! The scan's records name only the files and shared chunks; the catalog derives their targets.

mod floors;
pub(super) mod inherit;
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
use super::names::node::Kind;
use super::names::path::Path;

use super::{Catalog, Event};
use crate::classes::resolve::ResolvedClass;
use crate::tree::Tree;
use crate::tree::number::key;
use cairn_core_types::config::MAX_REPLICATION;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Durability, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{
    ClassSetting, ClassStatus, FileToDelete, Identity, StorageClass, StorageOptions,
};
use cairn_core_types::time::UnixMs;

/// The storage classes that are set on directories and files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Classes {
    pub(crate) assigned: BTreeMap<FileId, ClassSetting>,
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
pub fn target_if_in_snapshot(required: ClassSetting, current: ClassSetting) -> ClassSetting {
    let target = max_setting(required, current);
    let is_as_safe =
        target.class == StorageClass::Standard && target.replicas <= ERASURE_CODE_EQUIVALENT_REPLICAS;
    if required.class == StorageClass::Cold && is_as_safe {
        ClassSetting { class: required.class, ..target }
    } else {
        target
    }
}

/// Returns the higher class and the higher replica count of the two.
fn max_setting(a: ClassSetting, b: ClassSetting) -> ClassSetting {
    ClassSetting { class: a.class.max(b.class), replicas: a.replicas.max(b.replicas) }
}

/// Returns a file's storage options under the class `keeping`. A `scratch` file keeps its options, so that it
/// gets the requested number of replicas if it leaves that class.
fn options_under_class(options: StorageOptions, keeping: ClassSetting) -> StorageOptions {
    if keeping.class == StorageClass::Scratch {
        return options;
    }
    with_replicas(options, keeping)
}

/// Returns the class and grant options for a new chunk of a file whose class is `keeping`.
fn grant_options(options: StorageOptions, keeping: Option<ClassSetting>) -> (StorageClass, StorageOptions) {
    let Some(keeping) = keeping else { return (StorageClass::Standard, options) };
    let options = match keeping.class {
        StorageClass::Scratch => {
            StorageOptions { durability: Durability::Async, ..with_replicas(options, keeping) }
        }
        _ => options,
    };
    (keeping.class, options)
}

fn with_replicas(options: StorageOptions, keeping: ClassSetting) -> StorageOptions {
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

    /// Returns the class of a new file at `path` whose writer requests `replicas`.
    fn class_at(&self, path: &str, replicas: u8) -> Option<ClassSetting> {
        if self.classes.is_empty() {
            return None;
        }
        self.resolve_class(self.directory_for(path)?, replicas).class.map(|(_, keeping)| keeping)
    }

    /// Returns the class of a new file at `path`, if one applies.
    pub fn class_for_new_file(&self, path: &str) -> Option<ClassSetting> {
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
        let class = self.resolve_class(directory, options.replication).class;
        class.map_or(options, |(_, keeping)| options_under_class(options, keeping))
    }

    /// Returns the class of an existing file.
    pub fn class_of(&self, id: FileId) -> StorageClass {
        self.setting_for(id).map_or(StorageClass::Standard, |keeping| keeping.class)
    }

    fn setting_for(&self, id: FileId) -> Option<ClassSetting> {
        if self.classes.is_empty() {
            None
        } else {
            self.resolve_class(id, 0).class.map(|(_, keeping)| keeping)
        }
    }

    /// Returns the class and grant options for a new chunk of `file`.
    pub fn grant_options_of(&self, file: FileId, options: StorageOptions) -> (StorageClass, StorageOptions) {
        grant_options(options, self.setting_for(file))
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
            Some(ClassSetting { class: StorageClass::Cold, replicas }),
            Some(age),
        )
    }

    pub(super) fn prepare_set_class<'a>(
        &self,
        identity: &Identity,
        path: &str,
        keeping: Option<ClassSetting>,
        age: Option<ColdAge>,
    ) -> Result<Plan<'a>, MasterError> {
        if let Some(ClassSetting { replicas, .. }) = keeping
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
        keeping: Option<ClassSetting>,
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

    /// Returns the class that applies at `path`, and the path on which it was set. Without a class, new files
    /// get `default_replicas`.
    pub fn class_status(
        &self,
        identity: &Identity,
        path: &str,
        default_replicas: u8,
    ) -> Result<ClassStatus, MasterError> {
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        let own_replicas = node.file().map_or(0, |file| self.classes.original_options(id, file).replication);
        let default_setting = ClassSetting { class: StorageClass::Standard, replicas: own_replicas };
        let is_locked_directory = node.directory().is_some() && self.has_object_lock_at(path);
        Ok(
            match self
                .resolve_class(id, if is_locked_directory { default_replicas } else { own_replicas })
                .class
            {
                Some((from, keeping)) => {
                    self.class_status_from(from, keeping, self.path_of(from).unwrap_or_default())
                }
                None => ClassStatus { from: String::new(), keeping: default_setting, cold_after_ms: None },
            },
        )
    }

    fn class_status_from(&self, id: FileId, keeping: ClassSetting, from: String) -> ClassStatus {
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
        let status = |(id, keeping): (&FileId, &ClassSetting)| {
            Some(self.class_status_from(*id, *keeping, self.path_of(*id)?))
        };
        visible.filter_map(status).collect()
    }

    /// Returns the class that a file should have; without one, its original replica count applies. Returns
    /// `None` for a deleted file, whose chunks stay as they are.
    fn effective_class_of(&self, id: FileId, file: &File) -> Option<ClassSetting> {
        let replicas = self.classes.original_options(id, file).replication;
        let ResolvedClass { class: assigned, is_reachable } = self.resolve_class(id, replicas);
        let default_setting = ClassSetting { class: StorageClass::Standard, replicas };
        is_reachable.then(|| assigned.map_or(default_setting, |(_, keeping)| keeping))
    }

    /// Returns a conditional delete for a file of class `scratch`, which has no effect if the file is
    /// replaced first.
    pub fn scratch_to_delete(&self, id: FileId) -> Option<FileToDelete> {
        if self.is_discarded(id) || self.class_of(id) != StorageClass::Scratch {
            return None;
        }
        Some(FileToDelete { path: self.path_of(id)?, only: Some(self.namespace.content_of(id)) })
    }
}
