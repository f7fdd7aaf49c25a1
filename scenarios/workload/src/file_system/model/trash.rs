//! The rules of the trash.

use std::collections::BTreeMap;

use cairn_core::id::TrashId;
use cairn_core::message::{Identity, TrashEntry};

use super::names::Removal;
use super::rights::is_root;
use super::{Allowed, NodeId, Refusal, State, require};

#[derive(Clone, Debug, Default)]
pub(in crate::file_system) struct Trash {
    /// Oldest first.
    entries: Vec<Deleted>,
    /// A call has added entries that only a listing can reveal.
    is_incomplete: bool,
    /// That has happened at some time, so the trash may retain any file.
    was_incomplete: bool,
}

#[derive(Clone, Debug)]
pub(in crate::file_system) struct Deleted {
    pub(in crate::file_system) path: String,
    /// Known after a listing.
    pub(in crate::file_system) id: Option<TrashId>,
    by: String,
    /// Unknown for a hard link, which keeps the owner that its file had when it was made.
    owner: Option<String>,
    /// The subtree by relative path, unless the entry is known only from a listing.
    names: Option<BTreeMap<String, NodeId>>,
}

impl Deleted {
    /// Returns whether a call of the workload has made the entry. Those of a mirror expire at once.
    pub(in crate::file_system) fn is_known(&self) -> bool {
        self.names.is_some()
    }

    /// Returns whether a user sees the entry and may restore it, if the model knows that.
    pub(in crate::file_system) fn is_visible_to(&self, user: &Identity) -> Option<bool> {
        if is_root(user) || self.by == user.user {
            Some(true)
        } else {
            Some(*self.owner.as_ref()? == user.user)
        }
    }
}

impl Trash {
    pub(in crate::file_system) fn entries(&self) -> &[Deleted] {
        &self.entries
    }

    pub(in crate::file_system) fn forget(&mut self) {
        *self = Trash { entries: Vec::new(), is_incomplete: true, was_incomplete: true };
    }

    pub(super) fn may_retain(&self, id: NodeId) -> bool {
        let has_name = |names: &BTreeMap<String, NodeId>| names.values().any(|other| *other == id);
        self.was_incomplete || self.entries.iter().any(|entry| entry.names.as_ref().is_some_and(has_name))
    }

    /// Returns the latest entry that was deleted from a path.
    pub(in crate::file_system) fn latest(&self, path: &str) -> Option<&Deleted> {
        self.entries.iter().rfind(|entry| entry.path == path)
    }

    /// Returns whether the model knows enough about the entries of a path to predict a restore or a purge.
    pub(super) fn is_predictable(&self, user: &Identity, path: &str) -> bool {
        let mut candidates = self.entries.iter().rev().filter(|entry| entry.path == path);
        let first = candidates.find(|entry| entry.is_visible_to(user) != Some(false));
        first.is_none_or(|entry| entry.names.is_some() && entry.is_visible_to(user).is_some())
    }

    /// Compares the entries with root's listing, and learns their ids. Unless `keeps_all`, old entries may be
    /// gone.
    pub(in crate::file_system) fn check_listing(
        &mut self,
        listed: &[TrashEntry],
        keeps_all: bool,
    ) -> Result<(), String> {
        let mut expected = std::mem::take(&mut self.entries);
        let is_incomplete = std::mem::take(&mut self.is_incomplete);
        for TrashEntry { id, path, by, .. } in listed.iter().rev() {
            let is_match = |entry: &Deleted| {
                entry.path == *path && entry.by == *by && entry.id.is_none_or(|own| own == *id)
            };
            let entry = match expected.iter().rposition(is_match) {
                Some(index) => expected.remove(index),
                None if is_incomplete => {
                    Deleted { path: path.clone(), id: None, by: by.clone(), owner: None, names: None }
                }
                None => return Err(format!("the trash has an unexpected entry for {path}, deleted by {by}")),
            };
            self.entries.insert(0, Deleted { id: Some(*id), ..entry });
        }
        match expected.iter().find(|entry| keeps_all && entry.is_known()) {
            Some(lost) => Err(format!("the trash has lost {}, deleted by {}", lost.path, lost.by)),
            None => Ok(()),
        }
    }
}

impl State {
    pub(super) fn discard(&mut self, user: &Identity, path: &str, removal: Removal) {
        // The guard lets only a new version get this far with a current one.
        if self.retire(path) {
            return;
        }
        let names = self.detach(path);
        if removal == Removal::Trash {
            self.add_to_trash(user, path, names);
        }
    }

    /// `names` is a subtree, keyed by relative paths.
    pub(super) fn add_to_trash(&mut self, user: &Identity, path: &str, names: BTreeMap<String, NodeId>) {
        let node = &self.nodes[&names[""]];
        let owner = (!node.was_linked || node.is_directory()).then(|| node.rights.owner.clone());
        let by = user.user.clone();
        self.trash.entries.push(Deleted { path: path.into(), id: None, by, owner, names: Some(names) });
    }

    /// Removes the latest entry of a path from the trash. A request by path skips those of other users.
    fn take_from_trash(&mut self, user: &Identity, path: &str, is_by_id: bool) -> Allowed<Deleted> {
        let is_visible = |entry: &Deleted| entry.is_visible_to(user) == Some(true);
        let is_selected = |entry: &Deleted| entry.path == path && (is_by_id || is_visible(entry));
        let index = self.trash.entries.iter().rposition(is_selected).ok_or(Refusal::Missing)?;
        require(is_visible(&self.trash.entries[index]), Refusal::Denied)?;
        Ok(self.trash.entries.remove(index))
    }

    pub(super) fn restore(&mut self, user: &Identity, path: &str, to: &str, is_by_id: bool) -> Allowed {
        let entry = self.take_from_trash(user, path, is_by_id)?;
        self.check_free(user, to)?;
        self.attach(to, entry.names.unwrap_or_default());
        Ok(())
    }

    pub(super) fn purge(&mut self, user: &Identity, path: &str) -> Allowed {
        self.take_from_trash(user, path, true).map(drop)
    }
}
