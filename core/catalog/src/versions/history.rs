//! The layout of a bucket's history (V1), and how a new version displaces the current one (V3).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::changes::{Discard, Retention};
use crate::names::namespace::{EntrySlot, Namespace};
use crate::names::path::Path;
use crate::names::permission::as_root;
use crate::quotas::growth::Growth;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{MasterError, PathProblem, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    HISTORY_DIRECTORY, Identity, ObjectLock, ObjectVersion, VersionId, Versioning, is_reserved_key,
};
use cairn_core_types::time::UnixMs;
use cairn_core_types::{invariant, reached};

const HISTORY_MODE: u16 = 0o700;
/// Each component of a key may cost a directory, and one record changes up to 1,000 keys.
const MAX_KEY_DEPTH: usize = 100;
/// How long a request by id finds a file that has moved into the history (V9).
const FORMER_PATH_TTL_MS: u64 = 24 * 60 * 60 * 1_000;

/// A version, and its directory entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    pub(super) entry: FileId,
    pub(super) version: ObjectVersion,
}

/// Where the versions of one key are.
#[derive(Clone, Copy)]
pub(super) struct KeyVersions<'a> {
    namespace: &'a Namespace,
    pub(super) current: Option<Stored>,
    pub(super) history: Option<FileId>,
}

impl<'a> KeyVersions<'a> {
    /// `live` is the node at the key's path, which may be a directory.
    pub(super) fn new(namespace: &'a Namespace, live: Option<FileId>, history: Option<FileId>) -> Self {
        let current = live.filter(|entry| !namespace.is_directory(*entry)).map(|entry| {
            let version =
                ObjectVersion { is_marker: false, ..namespace.stored_version(entry).unwrap_or_default() };
            Stored { entry, version }
        });
        KeyVersions { namespace, current, history }
    }

    pub(super) fn of(namespace: &'a Namespace, bucket: FileId, key: &str) -> Self {
        let is_in_history = key.split('/').next() == Some(HISTORY_DIRECTORY);
        let live = namespace.entry_below(bucket, key).filter(|_| !is_in_history);
        KeyVersions::new(namespace, live, namespace.history_of(bucket, key))
    }

    fn noncurrent(self, id: VersionId, entry: FileId) -> Option<Stored> {
        let stored = self.namespace.stored_version(entry).unwrap_or_default();
        let is_null = id == VersionId::NULL;
        let version =
            ObjectVersion { sequence: if is_null { stored.sequence } else { id.0 }, is_null, ..stored };
        (!self.namespace.is_directory(entry)).then_some(Stored { entry, version })
    }

    pub(super) fn find(self, id: VersionId) -> Option<Stored> {
        let current = self.current.filter(|current| current.version.id() == id);
        current.or_else(|| self.noncurrent(id, self.namespace.entry(self.history?, &id.file_name())?))
    }

    pub(super) fn newest(self) -> Option<Stored> {
        self.older_than(u64::MAX).next()
    }

    /// Iterates over the versions with a lower sequence number, newest first.
    pub(super) fn older_than(self, sequence: u64) -> impl Iterator<Item = Stored> + 'a {
        let is_older = move |stored: &Stored| stored.version.sequence < sequence;
        let first = VersionId(sequence.saturating_sub(1)).file_name();
        let names =
            self.history.into_iter().flat_map(move |history| self.namespace.named_entries(history, &first));
        let mut numbered = names
            .map_while(|(name, entry)| Some((VersionId::of_file_name(&name)?, entry)))
            .filter(|(id, _)| *id != VersionId::NULL)
            .filter_map(move |(id, entry)| self.noncurrent(id, entry))
            .peekable();
        // Its name does not tell its place.
        let mut null = KeyVersions { current: None, ..self }.find(VersionId::NULL).filter(is_older);
        let merged = core::iter::from_fn(move || {
            let next = numbered.peek().map(|next| next.version.sequence);
            null.take_if(|null| Some(null.version.sequence) > next).or_else(|| numbered.next())
        });
        self.current.filter(is_older).into_iter().chain(merged)
    }
}

impl Namespace {
    pub(super) fn is_directory(&self, id: FileId) -> bool {
        self.node(id).is_some_and(|node| node.directory().is_some())
    }

    /// Resolves a relative path, which may be empty, ignoring permissions.
    pub(super) fn entry_below(&self, top: FileId, path: &str) -> Option<FileId> {
        path.split_terminator('/').try_fold(top, |directory, name| self.entry(directory, name))
    }

    /// Returns the directory that holds the history of a key, and of the keys below it.
    pub(super) fn history_of(&self, bucket: FileId, key: &str) -> Option<FileId> {
        let top = self.entry(bucket, HISTORY_DIRECTORY).filter(|_| self.versioning_of(bucket).is_some())?;
        self.entry_below(top, key).filter(|directory| self.is_directory(*directory))
    }
}

/// One key of a versioned bucket, and the user of the change.
#[derive(Clone, Copy)]
pub(super) struct Key<'a> {
    pub(super) bucket: FileId,
    pub(super) state: Versioning,
    pub(super) name: &'a str,
    /// The absolute path of the current version.
    pub(super) path: &'a str,
    pub(super) by: &'a Identity,
    pub(super) undelete_ms: u64,
}

/// A validated plan to add a version or a marker to a key.
#[derive(Clone, Copy)]
pub(crate) struct NewVersion<'a> {
    key: Key<'a>,
    lock: ObjectLock,
    /// The current version, if it moves into the history.
    retired: Option<Stored>,
    /// The `null` version, if the new one replaces it.
    replaced: Option<Stored>,
    /// The number of directories that the key's history lacks.
    missing_directories: u64,
}

impl NewVersion<'_> {
    /// Adds what enters and leaves the history, given that the caller counts the current version as removed.
    pub(crate) fn add_growth(&self, catalog: &Catalog, growth: &mut Growth) {
        if let Some(Stored { entry, .. }) = self.retired {
            let length = catalog.namespace.weight_of(entry, &catalog.namespace.existing_node(entry)).length;
            growth.add(self.key.bucket, length, 1 + self.missing_directories);
        }
        let versions = KeyVersions::of(&catalog.namespace, self.key.bucket, self.key.name);
        let is_noncurrent =
            |stored: &Stored| versions.current.is_none_or(|current| current.entry != stored.entry);
        self.replaced.filter(is_noncurrent).into_iter().for_each(|null| growth.remove(catalog, null.entry));
    }

    /// Returns what a marker for a key without a current version adds.
    pub(super) fn marker_growth(&self, catalog: &Catalog) -> Growth {
        let mut growth = Growth::default();
        growth.add(self.key.bucket, 0, 1 + self.missing_directories);
        self.add_growth(catalog, &mut growth);
        growth
    }
}

impl Catalog {
    /// Plans the version that a file becomes at `path`, if that is in a versioned bucket.
    pub(crate) fn plan_publication<'a>(
        &self,
        by: &'a Identity,
        path: &'a str,
        lock: Option<ObjectLock>,
        undelete_ms: u64,
    ) -> Result<Option<NewVersion<'a>>, MasterError> {
        if self.buckets.is_empty() && lock.is_none() {
            return Ok(None);
        }
        let key = self.bucket_and_key(&Path::parse(path)?).and_then(|(bucket, name)| {
            Some(Key { bucket, state: self.bucket_state(bucket)?, name, path, by, undelete_ms })
        });
        if let Some(lock) = lock {
            let key = key.filter(|key| key.state.has_object_lock);
            let key = key.ok_or_else(|| MasterError::invalid(Reason::NoObjectLock, "the bucket"))?;
            super::locks::check_new_retention(&key.state, lock.retention, self.latest)?;
        }
        key.map(|key| self.plan_new_version(key, lock.unwrap_or_default())).transpose()
    }

    pub(super) fn plan_new_version<'a>(
        &self,
        key: Key<'a>,
        lock: ObjectLock,
    ) -> Result<NewVersion<'a>, MasterError> {
        if is_reserved_key(key.name) {
            return Err(MasterError::invalid_path(String::new(), PathProblem::ReservedForHistory));
        }
        if key.name.split('/').count() > MAX_KEY_DEPTH {
            return Err(MasterError::invalid_path(String::new(), PathProblem::TooDeepForHistory));
        }
        let added_bytes = HISTORY_DIRECTORY.len() + VersionId(1).file_name().len() + 2;
        if key.path.len() + added_bytes > MAX_PATH_BYTES {
            return Err(MasterError::invalid_path(String::new(), PathProblem::PathTooLong));
        }
        let mut directory = Some(key.bucket);
        let mut missing_directories = 0;
        for name in history_names(key.name) {
            directory = directory.and_then(|directory| self.namespace.entry(directory, name));
            match directory {
                None => missing_directories += 1,
                Some(directory) if self.namespace.is_directory(directory) => {}
                Some(_) => return Err(damaged_history()),
            }
        }
        let versions = KeyVersions::of(&self.namespace, key.bucket, key.name);
        let replaced = versions.find(VersionId::NULL).filter(|_| key.state.is_suspended);
        let retired = versions.current.filter(|current| !(key.state.is_suspended && current.version.is_null));
        let is_taken =
            |id: VersionId| directory.and_then(|history| self.namespace.entry(history, &id.file_name()));
        let is_duplicate = versions.current.is_some_and(|current| is_taken(current.version.id()).is_some());
        let is_null_blocked =
            is_taken(VersionId::NULL).is_some_and(|entry| self.namespace.is_directory(entry));
        if is_duplicate || is_null_blocked {
            return Err(damaged_history());
        }
        Ok(NewVersion { key, lock, retired, replaced, missing_directories })
    }

    /// Frees the key's path, and returns the state of the version that is added.
    pub(crate) fn displace_current(
        &mut self,
        plan: &NewVersion<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> ObjectVersion {
        let NewVersion { key, lock, retired, replaced, .. } = *plan;
        let newest = KeyVersions::of(&self.namespace, key.bucket, key.name).newest();
        let previous = self.buckets.last_sequence.max(newest.map_or(0, |newest| newest.version.sequence));
        let sequence =
            previous.saturating_add(1).max(at.0.saturating_mul(1_000).min(ObjectVersion::MAX_SEQUENCE));
        if let Some(null) = replaced {
            reached!("versions.null_replaced");
            self.discard_version(key, null, at);
        }
        if let Some(Stored { entry, version }) = retired {
            reached!("versions.retired");
            if self.namespace.stored_version(entry).is_some_and(|stored| stored.is_marker) {
                self.store_version(entry, Some(version));
            }
            self.remember_key_restrictions(entry);
            let slot = self.history_slot(key, version.id(), at);
            self.move_version(entry, slot, at, events);
        }
        let retention = lock.retention.or_else(|| super::locks::default_retention(&key.state, at));
        let lock = ObjectLock { retention, ..lock };
        ObjectVersion { sequence, is_null: key.state.is_suspended, lock, ..ObjectVersion::default() }
    }

    /// Gives a file that was just published the state that [`Catalog::displace_current`] returned.
    pub(crate) fn label_version(&mut self, file: FileId, version: ObjectVersion) {
        invariant!(self.is_versioned(file), "the new version {file} is outside its bucket");
        self.store_version(file, Some(version));
    }

    /// Returns the place of a version in the history, after creating the missing directories.
    pub(super) fn history_slot(&mut self, key: Key<'_>, id: VersionId, at: UnixMs) -> EntrySlot {
        let names = Vec::from_iter(history_names(key.name));
        let mut missing = &names[..];
        let mut deepest = key.bucket;
        while let Some(next) = missing.first().and_then(|name| self.namespace.entry(deepest, name)) {
            deepest = next;
            missing = &missing[1..];
        }
        let attributes = self.attributes(&as_root(), HISTORY_MODE);
        let directory = self.namespace.create_directories(deepest, missing, attributes, at);
        EntrySlot::vacant(directory, id.file_name().into())
    }

    pub(super) fn move_version(&mut self, entry: FileId, to: EntrySlot, at: UnixMs, events: &mut Vec<Event>) {
        let file = self.namespace.link_target(entry);
        let class_of =
            |catalog: &Catalog| catalog.has_classes().then(|| catalog.resolve_class(file, u8::MAX).class);
        let class_before = class_of(self);
        self.namespace.detach(entry, at);
        self.namespace.attach(entry, to.parent, to.name, at);
        self.namespace.touch(file, at);
        if class_of(self) != class_before {
            events.push(Event::ClassSet(file));
        }
    }

    /// Moves a version to the trash as an ordinary file.
    pub(super) fn discard_version(&mut self, key: Key<'_>, stored: Stored, at: UnixMs) {
        let directory = self.namespace.existing_node(stored.entry).parent;
        // The user that deletes a file may restore it, but a writer of the key need not have access to its history.
        let root = as_root();
        let by = if self.is_in_history(directory) { &root } else { key.by };
        let retention = if stored.version.is_marker {
            Retention::while_open(0)
        } else {
            Retention::restorable(key.undelete_ms)
        };
        self.commit_discard(&Discard { node: stored.entry, path: key.path.into(), by, retention }, at);
        self.store_version(stored.entry, None);
        self.prune_history(key, directory, at);
    }

    /// Frees the history directories at and above `directory` that hold no version.
    pub(super) fn prune_history(&mut self, key: Key<'_>, directory: FileId, at: UnixMs) {
        let is_unused =
            |id: &FileId| *id != key.bucket && self.namespace.existing_node(*id).weight().files == 0;
        let top = self.ancestry(directory).take_while(is_unused).last();
        if let Some(top) = top.filter(|top| self.is_in_history(*top)) {
            let retention = Retention::while_open(0);
            self.commit_discard(&Discard { node: top, path: key.path.into(), by: &as_root(), retention }, at);
        }
    }

    /// Returns the path of its key, if this cluster has recently moved `name` into a history (V9).
    pub(crate) fn former_path(&self, name: FileId) -> Option<String> {
        let node = self.namespace.node(name).filter(|_| !self.buckets.is_empty())?;
        VersionId::of_file_name(&node.name).filter(|_| self.knows_former_directories(name))?;
        let moved = self.namespace.node(self.namespace.link_target(name))?.changed?.to_ms();
        let bucket =
            self.bucket_above(name).filter(|_| self.latest.0.saturating_sub(moved.0) < FORMER_PATH_TTL_MS)?;
        let key = self.namespace.path_below(self.namespace.entry(bucket, HISTORY_DIRECTORY)?, node.parent)?;
        Some(format!("{}{key}", self.path_of(bucket)?))
    }
}

/// Iterates over the names that lead from a bucket to the history of a key.
fn history_names(key: &str) -> impl Iterator<Item = &str> {
    [HISTORY_DIRECTORY].into_iter().chain(key.split('/'))
}

/// Only a program that posed as a mirror can have written such a history.
fn damaged_history() -> MasterError {
    MasterError::InvalidArgument("the key's history has an entry that the master did not create".into())
}
