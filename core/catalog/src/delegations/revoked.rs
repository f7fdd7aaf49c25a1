//! Revoked delegations, whose holders may still replay their queued changes.
//!
//! Revocation opens a holder's directories to other clients, but keeps its step count and its reserved file
//! ids. The holder may send the rest of its queue for a directory until another client changes something that
//! the directory contained at the revocation. Reads do not conflict, and neither do new files: a replayed
//! step never replaces one, and fails if it needs the same name.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::MAX_DELEGATIONS;
use super::directories::Directories;
use crate::command::Change;
use crate::names::namespace::{Mark, Namespace};
use crate::{Catalog, Event};
use cairn_core_types::id::{ClientId, FileId};
use cairn_core_types::message::{DelegatedChange, Edit, Step};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// An entry lasts until its holder ends: the mount ends it after the replay, or the master after a day of
/// silence.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Revoked {
    /// For each holder, the first file id allocated after the revocation. Files from there on are other
    /// clients'.
    holders: BTreeMap<FileId, FileId>,
    /// Directories without a conflicting change, and their holders.
    pub(super) directories: Directories,
}

impl Revoked {
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.holders.len()
    }

    /// Rebuilds the indexes that a checkpoint does not store.
    pub(crate) fn index(&mut self, namespace: &mut Namespace) {
        self.directories.index(namespace, Mark::Revoked);
    }

    pub(crate) fn end(&mut self, pack: FileId, namespace: &mut Namespace) {
        if self.holders.remove(&pack).is_some() {
            self.directories.remove_holder(pack, namespace, Mark::Revoked);
        }
    }

    pub(crate) fn forbid_replay(&mut self, directories: &BTreeSet<FileId>, namespace: &mut Namespace) {
        for directory in directories {
            reached!("delegations.replay_conflict");
            self.directories.remove(*directory, namespace, Mark::Revoked);
        }
    }

    /// Iterates over the directories in which `holder` may replay steps.
    pub(super) fn directories_of(&self, holder: FileId) -> impl Iterator<Item = FileId> + '_ {
        self.directories.of(holder)
    }

    /// Whether another client created a file after the revocation of `holder`.
    fn is_newer(&self, holder: FileId, file: FileId) -> bool {
        self.holders.get(&holder).is_some_and(|first| file >= *first)
    }

    /// Whether a replayed step of `holder` must not remove or replace a node.
    pub(super) fn protects(&self, holder: FileId, node: FileId) -> bool {
        self.is_newer(holder, node) || self.directories.get(&node) == Some(&holder)
    }
}

impl Catalog {
    /// Whether the master has revoked a holder's delegations.
    pub fn is_revoked(&self, holder: FileId) -> bool {
        self.revoked.holders.contains_key(&holder)
    }

    pub(crate) fn commit_revoke_delegations(&mut self, holder: FileId, at: UnixMs, events: &mut Vec<Event>) {
        if !self.is_holder(holder) || self.is_revoked(holder) {
            return;
        }
        // Revoked directories outlast their mounts by a day, so their number needs a bound of its own.
        if self.revoked.directories.len().max(self.revoked.len()) >= MAX_DELEGATIONS {
            return self.commit_end_pack(holder, at, events);
        }
        self.revoked.holders.insert(holder, self.namespace.reserve(0));
        for directory in
            self.delegations.delegated.remove_holder(holder, &mut self.namespace, Mark::Delegated)
        {
            self.revoked.directories.insert(directory, holder, &mut self.namespace, Mark::Revoked);
        }
    }

    /// Whether a node lies in a directory in which a revoked holder may still replay steps.
    pub(super) fn may_replay_at(&self, holder: FileId, node: FileId) -> bool {
        self.ancestry(node).any(|id| self.revoked.directories.get(&id) == Some(&holder))
    }

    /// Whether a tree lies in or contains a directory with a possible replay. It cannot be delegated, because
    /// steps are not checked for conflicts.
    pub(super) fn overlaps_revoked(&self, top: FileId) -> bool {
        let directories = &self.revoked.directories;
        self.ancestry(top).any(|id| directories.contains_key(&id))
            || self.namespace.has_mark_below(top, Mark::Revoked)
    }

    /// The revoked directories in which a change, if it succeeds, rules out a replay. A holder's own client
    /// orders its requests itself.
    pub(crate) fn replay_conflicts(&self, client: Option<ClientId>, change: &Change) -> BTreeSet<FileId> {
        let directories = &self.revoked.directories;
        let mut touched = self.revoked_touched_by_others(client, change);
        touched.retain(|directory| {
            directories.get(directory).is_some_and(|holder| !self.spares_older_files(*holder, change))
        });
        touched
    }

    /// Whether a change leaves everything as it is that existed when `holder` was revoked.
    fn spares_older_files(&self, holder: FileId, change: &Change) -> bool {
        let is_newer = |file: FileId| self.revoked.is_newer(holder, file);
        let is_newer_or_free = |path: &str| self.node_at(path).is_none_or(is_newer);
        match change {
            Change::Mkdir { .. }
            | Change::MakeNode { .. }
            | Change::CreateFile { .. }
            | Change::BeginUpload { .. }
            | Change::Snapshot { .. }
            | Change::ScheduledSnapshot { .. }
            | Change::BorrowSnapshot { .. }
            | Change::KeepSnapshots { .. }
            | Change::SetClass { .. }
            | Change::SetQuota { .. }
            | Change::SetCold { .. } => true,
            Change::Changes { steps, .. } => {
                matches!(steps[..], [Step { change: DelegatedChange::Borrow { .. }, .. }])
            }
            Change::Unlink { path, .. }
            | Change::Delete { path, .. }
            | Change::Chmod { path, .. }
            | Change::Chown { path, .. }
            | Change::SetModified { path, .. }
            | Change::OpenStream { path, .. }
            | Change::Concat { to: path, .. } => is_newer_or_free(path),
            Change::DeleteFiles { files, .. } => files.iter().all(|file| is_newer_or_free(&file.path)),
            Change::Rename { from, to, .. }
            | Change::Move { from, to, .. }
            | Change::MoveWithWhiteout { from, to, .. }
            | Change::PublishNew { from, to, .. }
            | Change::Publish { from, to, .. } => is_newer_or_free(from) && is_newer_or_free(to),
            Change::CompleteUpload { upload, .. } => {
                self.upload(*upload).is_none_or(|upload| is_newer_or_free(&upload.path))
            }
            Change::SetAttributes { file, .. }
            | Change::SetXattr { file, .. }
            | Change::SetAcl { file, .. }
            | Change::GrantTail { file, .. }
            | Change::TakeTail { file, .. } => is_newer(*file),
            Change::Edit { edits, .. } => edits.iter().all(|edit| match edit {
                Edit::Make { path, .. } | Edit::Publish { path, .. } => is_newer_or_free(path),
                edit => edit.file().is_none_or(is_newer),
            }),
            _ => false,
        }
    }
}
