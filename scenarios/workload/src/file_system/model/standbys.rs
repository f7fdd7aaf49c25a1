//! The rules for standbys. What a cycle publishes is decided when it ends, in the session.

use std::sync::Arc;

use cairn_core::message::{INITIAL_SNAPSHOT, Identity};

use super::lookup::ancestors;
use super::{Allowed, Kind, NodeId, Refusal, State, Tree, parent, require};
use crate::file_system::identity;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::file_system) struct Standby {
    /// The name of the snapshot that readers see.
    pub(in crate::file_system) published: String,
    /// The base of the open cycle, or `Some(None)` for a first copy. Its working tree is unknown.
    pub(in crate::file_system) cycle: Option<Option<String>>,
    /// It is empty, and a mirror has created or claimed it, but has published nothing.
    pub(in crate::file_system) is_unfilled: bool,
    /// A source or another snapshot has the published data too, so a cycle may replace it.
    pub(in crate::file_system) is_replaceable: bool,
}

impl Standby {
    pub(super) fn needs(&self, snapshot: &str) -> bool {
        self.published == snapshot || self.cycle.iter().flatten().any(|base| base == snapshot)
    }
}

impl State {
    /// Returns the standby at or above a path.
    pub(in crate::file_system) fn standby_above<'a>(&self, path: &'a str) -> Option<&'a str> {
        let is_standby =
            |prefix: &&str| self.names.get(*prefix).is_some_and(|id| self.standbys.contains_key(id));
        ancestors(path).chain([path]).take_while(|_| !self.standbys.is_empty()).find(is_standby)
    }

    pub(in crate::file_system) fn standby(&self, path: &str) -> Option<&Standby> {
        self.standbys.get(self.names.get(path)?)
    }

    pub(in crate::file_system) fn has_standby_below(&self, path: &str) -> bool {
        self.below(path).any(|(_, id)| self.standbys.contains_key(&id))
    }

    /// Returns whether a cycle is open at or below a path, so that its usage includes a tree that the model
    /// lacks.
    pub(in crate::file_system) fn has_open_cycle_below(&self, path: &str) -> bool {
        self.below(path).any(|(_, id)| self.standbys.get(&id).is_some_and(|standby| standby.cycle.is_some()))
    }

    pub(super) fn demote(&mut self, user: &Identity, path: &str) -> Allowed {
        let id = self.directory_for_root(user, path)?;
        let is_nested = self.standby_above(path).is_some() || self.has_standby_below(path);
        require(!is_nested, Refusal::Invalid("standbys do not nest"))?;
        let tree = self.freeze(path);
        self.standbys.insert(id, Standby { published: INITIAL_SNAPSHOT.into(), ..Standby::default() });
        // The trash may have other names of its files.
        self.trash.forget();
        self.add_snapshot(id, INITIAL_SNAPSHOT, tree.into())
    }

    pub(super) fn promote(&mut self, user: &Identity, path: &str, is_forced: bool) -> Allowed {
        let id = self.directory_for_root(user, path)?;
        let tree = self.tree(path);
        let standby = self.standbys.remove(&id).ok_or(Refusal::Invalid("it is not a standby"))?;
        require(is_forced || !standby.is_unfilled, Refusal::Invalid("the standby was never filled"))?;
        // Replicas may be unavailable.
        self.may_be_refused |= !is_forced;
        self.remove_snapshot(id, INITIAL_SNAPSHOT);
        self.replace_tree(path, &tree);
        Ok(())
    }

    /// Adds the empty standby that a mirror has created.
    pub(in crate::file_system) fn create_standby(&mut self, path: &str) -> Allowed<NodeId> {
        let root = &identity("root");
        self.check_free(root, path)?;
        let id = self.add_new_node(root, parent(path), Kind::Directory, 0o755, 0);
        self.attach_node(path, id);
        self.demote(root, path)?;
        self.standbys.entry(id).and_modify(|standby| standby.is_unfilled = true);
        Ok(id)
    }

    /// Records that a mirror has begun to work on a standby. An empty one now waits for its first copy.
    pub(in crate::file_system) fn claim_standby(&mut self, path: &str) {
        let is_empty = self.tree(path).len() == 1;
        if let Some(standby) = self.id(path).and_then(|id| self.standbys.get_mut(&id)) {
            standby.is_unfilled |= is_empty && standby.published == INITIAL_SNAPSHOT;
        }
    }

    /// Makes a standby show the snapshot of a cycle.
    pub(in crate::file_system) fn publish_cycle(&mut self, path: &str, name: &str, tree: &Arc<Tree>) {
        self.replace_tree(path, tree);
        self.standbys.insert(self.names[path], Standby { published: name.into(), ..Standby::default() });
    }
}
