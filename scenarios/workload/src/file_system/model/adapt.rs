//! Adapts a generated attempt to the state, so that most calls act on nodes that exist.

use cairn_core::message::StreamOpening;

use super::leases::Leases;
use super::{Node, SNAPSHOTS, State, is_handle, is_in_snapshot, parent};
use crate::file_system::call::{BUCKET_PREFIX, HELD_PREFIX, MISSING_PREFIX, PAST_PREFIX, Role, STAGED};
use crate::file_system::{Attempt, BucketAction, Call, KeyAction, KeyChange, Precondition, Query, Term};

/// Returns one of `candidates`, selected by the hash of `key`, unless that is meant not to exist.
fn choose<T>(key: &str, salt: u8, candidates: impl IntoIterator<Item = T>) -> Option<T> {
    let mut candidates: Vec<T> = candidates.into_iter().collect();
    let hash = crc32fast::hash(key.as_bytes()) as usize + usize::from(salt / 2);
    let index = hash.checked_rem(candidates.len()).filter(|_| !key.starts_with(MISSING_PREFIX))?;
    Some(candidates.swap_remove(index))
}

impl Role {
    fn fits(self, node: &Node) -> bool {
        match self {
            Role::File | Role::OpenFile => node.file().is_some(),
            Role::Directory => node.is_directory(),
            Role::AnyNode | Role::Target => true,
        }
    }
}

impl State {
    pub(in crate::file_system) fn adapt(&self, attempt: &Attempt) -> Attempt {
        let mut attempt = attempt.clone();
        let salt = attempt.variant;
        if let Call::Concat { sources, past: true, .. } = &mut attempt.call
            && let Some(first) = sources.first_mut()
        {
            first.insert_str(0, PAST_PREFIX);
        }
        self.adapt_to_bucket(&mut attempt);
        let is_in_place = matches!(&attempt.call, Call::Publish { from, to, .. } if from == to);
        for (path, role) in attempt.call.paths_mut() {
            if let Some(adapted) = self.adapt_path(path, role, salt, attempt.is_literal) {
                *path = adapted;
            }
        }
        if !attempt.is_literal {
            self.adapt_call(&mut attempt.call, salt);
        }
        match &mut attempt.call {
            Call::Publish { from, to, metadata, .. } if is_in_place => {
                to.clone_from(from);
                // Usually only the tags of a version change.
                if let Some(first) =
                    self.first_line_of_metadata(to).filter(|_| self.is_guarded(to) && salt % 4 != 1)
                {
                    *metadata = format!("{first}\n{metadata}");
                }
            }
            Call::DeleteFiles { files } => {
                files.sort();
                files.dedup_by(|a, b| a.0 == b.0);
            }
            Call::ChangeVersions { bucket, changes } => self.adapt_key_changes(bucket, changes),
            Call::Publish { from, .. } if from == STAGED && !attempt.is_literal => {
                self.node(from).into_iter().for_each(|node| attempt.user.clone_from(&node.rights.owner));
            }
            // A request by path has only milliseconds since 1970.
            Call::Touch { seconds, nanos, .. } if *seconds < 0 || !nanos.is_multiple_of(1_000_000) => {
                attempt.variant |= 1
            }
            _ => {}
        }
        // How long a deleted file outlives its holders depends on the clock, so only they use its handle.
        if let Some(file) =
            attempt.call.paths().iter().find(|path| is_handle(path)).and_then(|path| self.id(path))
            && !self.leases.grants(&attempt.identity(), file, 0)
            && let Some((_, holder)) = self.leases.holds().find(|(held, _)| *held == file)
        {
            attempt.user = holder.into();
        }
        attempt
    }

    /// Selects the bucket of a call. If there is none, or it lacks object lock, root usually enables that instead.
    fn adapt_to_bucket(&self, attempt: &mut Attempt) {
        let salt = attempt.variant;
        let needs_lock = match &attempt.call {
            Call::Publish { lock, .. } => lock.is_some(),
            Call::ChangeVersions { changes, .. } => {
                matches!(
                    changes.first().map(|change| change.action),
                    Some(KeyAction::Retain(_) | KeyAction::LegalHold(_))
                )
            }
            _ => false,
        };
        let mut paths = attempt.call.paths_mut().into_iter();
        let Some((path, _)) = paths.find(|(path, _)| path.starts_with(BUCKET_PREFIX)) else { return };
        let buckets = self.buckets().filter(|bucket| self.is_guarded(bucket) || salt.is_multiple_of(4));
        let bucket = choose("", salt, buckets.map(String::as_str));
        let directories = ["/d0", "/d0", "/d0", "/d0", "/d0/d1", "/d0/d1", "/d1", ""].into_iter();
        let is_usable = |path: &&str| self.is_directory(path) && self.standby_above(path).is_none();
        let directory =
            bucket.or_else(|| choose("", salt, directories.filter(is_usable))).unwrap_or_default();
        path.replace_range(..BUCKET_PREFIX.len(), directory);
        let action = match bucket {
            _ if attempt.is_literal => return,
            None if salt % 3 == 1 => BucketAction::Suspend,
            None => BucketAction::Enable,
            Some(bucket) if !needs_lock || self.bucket(bucket).has_object_lock => return,
            Some(bucket) if self.bucket(bucket).is_suspended => BucketAction::Enable,
            Some(_) => {
                BucketAction::Lock((salt % 3 != 1).then_some(Term { is_compliance: salt > 127, days: 1 }))
            }
        };
        *attempt = Attempt::by("root", Call::Versioning { directory: directory.into(), action });
    }

    /// Selects the versions of a request. Most exist, and half are the newest of their keys.
    fn adapt_key_changes(&self, bucket: &str, changes: &mut [KeyChange]) {
        let keys = self.keys(bucket);
        let mut earlier = Vec::new();
        for KeyChange { key, version, action, .. } in changes {
            let salt = *version as u8;
            if !matches!(action, KeyAction::Delete(_)) && !keys.contains_key(key.as_str()) && salt % 8 != 1 {
                *key = choose(key, salt, keys.keys()).map_or(key.clone(), |key| (*key).into());
            }
            let ids = keys.get(key.as_str()).into_iter().flatten().map(|(_, version)| version.id.0);
            *version = match salt % 16 {
                0 => 0,
                3 => 1,
                _ => choose(key, salt, ids.take(if salt.is_multiple_of(2) { 1 } else { usize::MAX }))
                    .unwrap_or(0),
            };
            // The session asks for the current content before it sends the request.
            if matches!(action, KeyAction::Delete(_)) && earlier.contains(key) {
                *action = KeyAction::Delete(Precondition::Anything);
            }
            earlier.push(key.clone());
        }
    }

    fn adapt_path(&self, path: &str, role: Role, salt: u8, is_literal: bool) -> Option<String> {
        let existing = || {
            // The workload's directory stays open to everyone, or few calls would get past it.
            let names = self.names.iter().filter(|(name, _)| !name.is_empty() || role == Role::Directory);
            choose(
                path,
                salt,
                names.filter(|(_, id)| role.fits(&self.nodes[id])).map(|(name, _)| name.clone()),
            )
        };
        if path.starts_with(PAST_PREFIX) {
            return choose(path, salt, self.paths_in_snapshots(role)).or_else(existing);
        }
        if path.starts_with(HELD_PREFIX) {
            let file = choose(path, salt, self.leases.holds().map(|(file, _)| file));
            let held = if role == Role::OpenFile {
                file.map(Leases::handle)
            } else {
                file.and_then(|file| self.names_of(file).next().cloned())
            };
            return held.or_else(existing);
        }
        match role {
            _ if is_literal => None,
            Role::Target if self.is_directory(parent(path)) => None,
            Role::Target => Some(path[parent(path).len()..].to_owned()),
            _ if self.node(path).is_some_and(|node| role.fits(node)) => None,
            _ => existing(),
        }
    }

    fn paths_in_snapshots(&self, role: Role) -> Vec<String> {
        let mut paths = Vec::new();
        for (directory, name) in self.all_snapshots() {
            let tree = self.snapshots[&self.names[&directory]][&name].iter();
            let fitting = tree.filter(|(_, entry)| role.fits(&entry.node));
            paths.extend(fitting.map(|(below, _)| format!("{directory}{SNAPSHOTS}{name}{below}")));
        }
        paths
    }

    /// Selects the snapshots, trash entries and standbys of a call.
    fn adapt_call(&self, call: &mut Call, salt: u8) {
        let path_of = |id: &u32| self.names_of(*id).next().cloned();
        match call {
            Call::Restore { path, .. } | Call::Purge { path } => {
                let deleted = self.trash.entries().iter().map(|entry| entry.path.clone());
                *path = choose(path, salt, deleted).unwrap_or(path.clone());
            }
            Call::DropSnapshot { directory, name }
            | Call::RenameSnapshot { directory, name, .. }
            | Call::RestoreSnapshot { directory, name, .. } => {
                if let Some(chosen) = choose(name, salt, self.all_snapshots()) {
                    (*directory, *name) = chosen;
                }
            }
            // Sometimes rename onto another hard link of the same file, which is a special case.
            Call::Move { from, to, .. } | Call::Rename { from, to, .. }
                if salt % 4 == 2 && !is_in_snapshot(from) =>
            {
                let other = self.id(from).and_then(|id| self.names_of(id).find(|name| *name != from));
                other.inspect(|other| to.clone_from(other));
            }
            Call::Xattr { path, name, value: None, .. } => {
                let existing = self.names.iter().flat_map(|(path, id)| {
                    self.nodes[id].xattrs.keys().map(move |name| (path.clone(), name.clone()))
                });
                if let Some(chosen) = choose(path, salt, existing) {
                    (*path, *name) = chosen;
                }
            }
            // Often a log, whose tail the stream must have sealed.
            Call::Stream { path, opening: StreamOpening::Append, .. } if salt % 4 != 1 => {
                let logs = self.names.iter().filter(|(_, id)| self.nodes[id].may_have_tail());
                choose(path, salt, logs).into_iter().for_each(|(log, _)| path.clone_from(log));
            }
            // Often the directory of a held file.
            Call::Delete { path, recursive: true }
                if self.leases.holds().any(|(file, _)| Some(file) == self.id(path))
                    && !parent(path).is_empty()
                    && salt % 4 != 1 =>
            {
                *path = parent(path).into();
            }
            Call::Promote { directory, .. } | Call::Query { path: directory, what: Query::Verify } => {
                *directory = choose(directory, salt, self.standbys.keys().filter_map(path_of))
                    .unwrap_or(directory.clone());
            }
            Call::Versioning { directory, .. } if !salt.is_multiple_of(4) => {
                choose(directory, salt, self.buckets())
                    .into_iter()
                    .for_each(|bucket| directory.clone_from(bucket));
            }
            // Often a download whose version is no longer current.
            Call::Query { path, what: Query::Read } if salt % 4 == 3 => {
                let noncurrent =
                    self.names.keys().filter(|name| self.is_in_history(name) && !self.is_directory(name));
                choose(path, salt, noncurrent).into_iter().for_each(|version| path.clone_from(version));
            }
            // Usually a switchover or a failback.
            Call::Demote { directory } if !salt.is_multiple_of(8) => {
                let sources =
                    self.pairs.iter().map(|(source, _)| source).filter(|id| !self.standbys.contains_key(id));
                *directory =
                    choose(directory, salt, sources.filter_map(path_of)).unwrap_or(directory.clone());
            }
            Call::Mirror { source, target, .. } => {
                let directed = self.pairs.iter().flat_map(|(one, other)| [(one, other), (other, one)]);
                let usable = directed.filter(|(_, target)| self.standbys.contains_key(target));
                let known = usable.filter_map(|(source, target)| path_of(source).zip(path_of(target)));
                if let Some(pair) = choose(source, salt, known).filter(|_| !salt.is_multiple_of(8)) {
                    (*source, *target) = pair;
                }
            }
            _ => {}
        }
    }
}
