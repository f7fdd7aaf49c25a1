//! The rules for the states of buckets, and for the list of versions of each key (V1 to V5 of
//! `docs/internals/versioning.md`).
//!
//! The history consists of ordinary nodes, so the rules for quotas, snapshots and mirrors cover it. A new
//! version has a provisional id until the session has seen which one the cluster chose.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cairn_core::message::{
    HISTORY_DIRECTORY, Identity, ObjectLock, ObjectVersion, RetentionMode, VersionId, Versioning,
};

use super::lookup::ancestors;
use super::names::Removal;
use super::rights::{Rights, is_root};
use super::{Allowed, Entry, File, Kind, NodeId, Refusal, State, Time, parent, require};
use crate::file_system::call::DAY_MS;
use crate::file_system::{BucketAction, KeyAction, KeyChange, Precondition, Protection, identity};

/// No cluster chooses this id or a higher one.
const FIRST_PROVISIONAL_ID: u64 = 1 << 63;

/// The default is the state of a file that was stored before versioning was enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::file_system) struct Version {
    pub(in crate::file_system) id: VersionId,
    /// Newer versions have higher numbers, also a `null` one.
    pub(in crate::file_system) order: u32,
    pub(in crate::file_system) is_marker: bool,
    pub(in crate::file_system) lock: ObjectLock,
    /// The master may have taken its retention for ended when it stored it, because its clock was wrong.
    pub(super) is_doubtful: bool,
}

/// Returns whether a path has a name that a bucket keeps for its history.
pub(in crate::file_system) fn is_reserved(path: &str) -> bool {
    path.split('/').any(|name| name == HISTORY_DIRECTORY || name.starts_with(".cairn-version-"))
}

/// Returns the directory that has the noncurrent versions of a key, or for the empty key all of them.
pub(in crate::file_system) fn history_of(bucket: &str, key: &str) -> String {
    format!("{bucket}/{HISTORY_DIRECTORY}{key}")
}

impl State {
    /// Returns the versions of each key of a bucket, newest first, with the paths of their files.
    pub(in crate::file_system) fn keys(&self, bucket: &str) -> BTreeMap<&str, Vec<(&String, Version)>> {
        let mut keys: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        let history = history_of(bucket, "");
        for (path, id) in self.below(bucket).filter(|(_, id)| !self.nodes[id].is_directory()) {
            let key =
                if self.is_in_history(path) { &parent(path)[history.len()..] } else { &path[bucket.len()..] };
            keys.entry(key).or_default().push((path, self.nodes[&id].version));
        }
        for versions in keys.values_mut() {
            versions.sort_by_key(|(path, version)| (self.is_in_history(path), Reverse(version.order)));
        }
        keys
    }

    pub(in crate::file_system) fn versions_of(&self, bucket: &str, key: &str) -> Vec<(String, Version)> {
        let versions = self.keys(bucket).remove(key).unwrap_or_default();
        versions.into_iter().map(|(path, version)| (path.clone(), version)).collect()
    }

    pub(super) fn set_versioning(&mut self, user: &Identity, path: &str, action: BucketAction) -> Allowed {
        let id = self.directory_for_root(user, path)?;
        require(self.standby_above(path).is_none() && !self.has_standby_below(path), Refusal::ReadOnly)?;
        let is_nested = |other: &String| {
            other != path && (super::is_within(other, path) || super::is_within(path, other))
        };
        require(!self.buckets().any(is_nested), Refusal::Invalid("versioned buckets do not nest"))?;
        let old = self.nodes[&id].versioning;
        let unlocked = old.filter(|old| !old.has_object_lock);
        let new = match action {
            BucketAction::Enable => Some(Versioning { is_suspended: false, ..old.unwrap_or_default() }),
            BucketAction::Suspend => {
                require(old == unlocked, Refusal::PreconditionFails)?;
                Some(Versioning { is_suspended: true, ..old.unwrap_or_default() })
            }
            BucketAction::TurnOff => {
                require(unlocked.is_some(), Refusal::PreconditionFails).map(|()| None)?
            }
            BucketAction::Lock(term) => {
                let old = old.filter(|old| !old.is_suspended).ok_or(Refusal::PreconditionFails)?;
                require(term.is_none_or(|term| term.days > 0), Refusal::PreconditionFails)?;
                let default_retention = term.map(|term| term.as_default());
                Some(Versioning { has_object_lock: true, default_retention, ..old })
            }
            BucketAction::LimitCompliance { days } => {
                let old = old.filter(|old| old.has_object_lock).ok_or(Refusal::PreconditionFails)?;
                Some(Versioning { max_compliance_ms: u64::from(days) * DAY_MS, ..old })
            }
        };
        if let Some(Versioning { default_retention: Some(default), max_compliance_ms, .. }) = new {
            let fits =
                default.mode == RetentionMode::Governance || default.duration_ms() <= max_compliance_ms;
            require(fits, Refusal::PreconditionFails)?;
        }
        let history = history_of(path, "");
        if old.is_none() {
            require(!is_reserved(path) && self.id(&history).is_none(), Refusal::Exists)?;
            let has_writer = self.below(path).any(|(_, file)| self.leases.has_writer(file));
            require(!has_writer, Refusal::PreconditionFails)?;
            // A file from a former history keeps its id, but is no marker.
            self.freeze(path).values().for_each(|entry| self.node_mut(entry.id).version.is_marker = false);
        }
        self.node_mut(id).versioning = new;
        if new.is_none() && self.id(&history).is_some() {
            self.discard(user, &history, Removal::Trash);
        }
        Ok(())
    }

    /// Returns the bucket and the key of a path in a versioned bucket.
    pub(super) fn split_key<'a>(&self, path: &'a str) -> Option<(&'a str, &'a str)> {
        let bucket = self.bucket_above(path).filter(|_| self.is_guarded(path))?;
        Some((bucket, &path[bucket.len()..]))
    }

    /// Returns the path at which a file of the history would be current.
    pub(super) fn key_path(&self, file: &str) -> Option<String> {
        let (bucket, _) = self.split_key(file)?;
        Some(format!("{bucket}{}", parent(file).strip_prefix(&history_of(bucket, ""))?))
    }

    /// Like `look_up_id`, for a read of data, which follows a file into the history (V9).
    pub(in crate::file_system) fn look_up_id_to_read(&self, user: &Identity, path: &str) -> Allowed<Entry> {
        self.look_up_id(user, path).or_else(|refusal| {
            self.check_search(user, &self.key_path(path).ok_or(refusal)?)?;
            // This includes the copies of a mirror or a restore, which no read follows.
            self.entry(path)
                .filter(|entry| !entry.node.is_directory() && !entry.node.was_linked)
                .ok_or(refusal)
        })
    }

    /// Moves the file at a path into the history, if it is the current version of a key.
    pub(super) fn retire(&mut self, path: &str) -> bool {
        let Some((bucket, key)) = self.split_key(path).filter(|_| !self.is_directory(path)) else {
            return false;
        };
        let id = self.detach(path)[""];
        self.add_to_history(bucket, key, id);
        self.just_retired = Some(id);
        true
    }

    fn add_to_history(&mut self, bucket: &str, key: &str, id: NodeId) {
        let path = format!("{}/{}", history_of(bucket, key), self.nodes[&id].version.id.file_name());
        for directory in ancestors(&path).filter(|directory| directory.len() > bucket.len()) {
            if self.id(directory).is_none() {
                let new = self.add_node(Kind::Directory, Rights::plain("root", "root", 0o700));
                self.attach_node(directory, new);
            }
        }
        self.attach_node(&path, id);
        self.forget_history_times(bucket);
    }

    /// Removes a file from the history, with the directories that then are empty.
    fn take_from_history(&mut self, bucket: &str, path: &str) -> NodeId {
        let id = self.detach(path)[""];
        let mut directory = parent(path);
        while directory != bucket && !self.has_entries(directory) {
            self.detach(directory);
            directory = parent(directory);
        }
        self.forget_history_times(bucket);
        id
    }

    /// The design does not say which times a change of the history sets.
    fn forget_history_times(&mut self, bucket: &str) {
        let top = history_of(bucket, "");
        let history = self.below(&top).map(|(_, id)| id);
        let directories = history.filter(|id| self.nodes[id].is_directory()).chain(self.id(bucket));
        Vec::from_iter(directories).into_iter().for_each(|id| self.node_mut(id).modified = Time::Unknown);
    }

    /// Makes a node the newest version of a key, whose current version has been retired.
    fn number_version(&mut self, user: &Identity, (bucket, key): (&str, &str), id: NodeId) {
        let is_suspended = self.bucket(bucket).is_suspended;
        let null = format!("{}/{}", history_of(bucket, key), VersionId::NULL.file_name());
        if is_suspended && self.id(&null).is_some() {
            let was_current = self.id(&null) == self.just_retired;
            let replaced = self.take_from_history(bucket, &null);
            // The writer may restore only what was current.
            let by = if was_current { user } else { &identity("root") };
            self.discard_version(by, &format!("{bucket}{key}"), replaced);
        }
        self.just_retired = None;
        let order = self.next_number();
        let provisional = VersionId(FIRST_PROVISIONAL_ID + u64::from(order));
        self.node_mut(id).version = Version {
            id: if is_suspended { VersionId::NULL } else { provisional },
            order,
            ..Version::default()
        };
    }

    fn discard_version(&mut self, user: &Identity, path: &str, id: NodeId) {
        if !std::mem::take(&mut self.node_mut(id).version).is_marker {
            self.add_to_trash(user, path, BTreeMap::from([(String::new(), id)]));
        }
    }

    pub(super) fn bucket(&self, path: &str) -> Versioning {
        self.node(path).and_then(|node| node.versioning).unwrap_or_default()
    }

    /// Gives a file that was just published its id and lock, if it is in a versioned bucket.
    pub(super) fn add_version(&mut self, user: &Identity, path: &str, lock: Option<Protection>) -> Allowed {
        require(lock.is_none() || self.is_under_object_lock(path), Refusal::PreconditionFails)?;
        let Some((bucket, key)) = self.split_key(path) else { return Ok(()) };
        let id = self.names[path];
        self.number_version(user, (bucket, key), id);
        self.lock_new_version(bucket, id, lock)
    }

    /// Checks what a `ChangeVersions` request needs as a whole.
    pub(super) fn check_version_changes(&self, user: &Identity, bucket: &str) -> Allowed {
        self.look_up(user, bucket)?;
        require(self.split_key(bucket) == Some((bucket, "")), Refusal::Invalid("it is no versioned bucket"))
    }

    pub(super) fn change_key(&mut self, user: &Identity, bucket: &str, change: &KeyChange) -> Allowed {
        self.check_version_changes(user, bucket)?;
        let KeyChange { key, version, action, bypasses_governance } = change;
        require(!is_reserved(key), Refusal::Invalid("the key is reserved"))?;
        if let KeyAction::Delete(precondition) = action {
            return self.add_marker(user, (bucket, key), *precondition);
        }
        require(is_root(user), Refusal::Denied)?;
        let versions = self.versions_of(bucket, key);
        let index = versions.iter().position(|(_, other)| other.id.0 == *version).ok_or(Refusal::Missing)?;
        let (path, version) = &versions[index];
        let is_met = match *action {
            KeyAction::Retain(term) => return self.set_retention(bucket, path, term, *bypasses_governance),
            KeyAction::LegalHold(is_on) => return self.set_legal_hold(path, is_on),
            KeyAction::RemoveIfNoncurrent => index > 0,
            KeyAction::RemoveIfLoneMarker => version.is_marker && versions.len() == 1,
            KeyAction::Remove | KeyAction::Delete(_) => true,
        };
        require(is_met, Refusal::PreconditionFails)?;
        require(!version.lock.has_legal_hold, Refusal::Locked)?;
        self.check_not_retained(version, *bypasses_governance)?;
        let current = format!("{bucket}{key}");
        let id = if *path == current { self.detach(path)[""] } else { self.take_from_history(bucket, path) };
        self.discard_version(user, &current, id);
        if let Some((path, _)) = versions.get(1).filter(|(_, next)| index == 0 && !next.is_marker) {
            self.check_free(user, &current)?;
            let predecessor = self.take_from_history(bucket, path);
            self.attach_node(&current, predecessor);
        }
        Ok(())
    }

    fn add_marker(&mut self, user: &Identity, (bucket, key): (&str, &str), only: Precondition) -> Allowed {
        let path = format!("{bucket}{key}");
        let is_file = self.node(&path).is_some_and(|node| !node.is_directory());
        if is_file {
            self.removable(user, &path)?;
            self.retire(&path);
        } else {
            // The closest directory that exists decides.
            let missing = ancestors(&path).find(|above| !self.is_directory(above)).unwrap_or(&path);
            self.check_writable_directory(user, missing)?;
        }
        let is_met = only == Precondition::Anything || is_file && only == Precondition::CurrentContent;
        require(is_met, Refusal::PreconditionFails)?;
        let group = user.groups.first().unwrap_or(&user.user);
        let id = self.add_node(Kind::File(File::default()), Rights::plain(&user.user, group, 0o600));
        self.number_version(user, (bucket, key), id);
        self.node_mut(id).version.is_marker = true;
        self.add_to_history(bucket, key, id);
        Ok(())
    }

    /// Returns the paths of the versions whose ids the cluster has yet to show, oldest first.
    pub(in crate::file_system) fn provisional_versions(&self) -> Vec<String> {
        let id_at = |path: &String| self.nodes[&self.names[path]].version.id;
        let mut paths =
            Vec::from_iter(self.names.keys().filter(|path| id_at(path).0 >= FIRST_PROVISIONAL_ID).cloned());
        paths.sort_by_key(id_at);
        paths
    }

    /// Gives the new versions those of the ids in `seen` that exceed all earlier ones, in order. A comparison
    /// then shows whether each has the right key.
    pub(in crate::file_system) fn adopt_ids(
        &mut self,
        seen: impl IntoIterator<Item = ObjectVersion>,
    ) -> Result<(), String> {
        let seen = BTreeMap::from_iter(seen.into_iter().map(|version| (version.id(), version)));
        for path in self.provisional_versions() {
            let Some((&new, seen)) = seen.iter().find(|(id, _)| **id > self.last_version) else {
                return Err(format!("{path:?}: no new version has an id after {}", self.last_version));
            };
            self.last_version = new;
            let id = self.names[&path];
            self.node_mut(id).version.id = new;
            self.adopt_default_retention(id, seen).map_err(|text| format!("{path:?}: {text}"))?;
            if self.is_in_history(&path) {
                self.names.remove(&path);
                self.names.insert(format!("{}/{}", parent(&path), new.file_name()), id);
            }
        }
        Ok(())
    }
}
