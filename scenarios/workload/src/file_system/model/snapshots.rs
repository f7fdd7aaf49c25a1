//! The rules for taking, renaming, deleting and restoring snapshots.

use std::sync::Arc;

use cairn_core::message::{Identity, MIRROR_SNAPSHOT_PREFIX};

use super::rights::is_root;
use super::{Allowed, NodeId, Refusal, State, Tree, Trees, is_in_snapshot, parent, require};

impl State {
    /// Returns the directory and name of every snapshot.
    pub(in crate::file_system) fn all_snapshots(&self) -> Vec<(String, String)> {
        let with_snapshots = self.names.iter().filter_map(|(path, id)| Some((path, self.snapshots.get(id)?)));
        with_snapshots.flat_map(|(path, all)| all.keys().map(|name| (path.clone(), name.clone()))).collect()
    }

    pub(super) fn check_without_snapshots(&self, path: &str) -> Allowed {
        require(self.below(path).all(|(_, id)| !self.snapshots.contains_key(&id)), Refusal::HasSnapshots)
    }

    fn own_directory(&self, user: &Identity, path: &str) -> Allowed<NodeId> {
        require(!is_in_snapshot(path), Refusal::ReadOnly)?;
        let entry = self.look_up(user, path)?;
        require(entry.node.is_directory(), Refusal::WrongType)?;
        require(entry.node.rights.is_owned_by(user), Refusal::Denied).map(|()| entry.id)
    }

    pub(in crate::file_system) fn add_snapshot(
        &mut self,
        directory: NodeId,
        name: &str,
        tree: Arc<Tree>,
    ) -> Allowed {
        require(
            self.snapshots.entry(directory).or_default().insert(name.into(), tree).is_none(),
            Refusal::Exists,
        )
    }

    pub(in crate::file_system) fn remove_snapshot(
        &mut self,
        directory: NodeId,
        name: &str,
    ) -> Option<Arc<Tree>> {
        let tree = self.snapshots.get_mut(&directory)?.remove(name);
        self.snapshots.retain(|_, all| !all.is_empty());
        tree
    }

    pub(super) fn snapshot(&mut self, user: &Identity, path: &str, name: &str) -> Allowed {
        let id = self.own_directory(user, path)?;
        require(self.standby_above(path).is_none_or(|standby| standby == path), Refusal::ReadOnly)?;
        let tree = self.freeze(path);
        self.add_snapshot(id, name, tree.into())
    }

    /// Takes a snapshot away from its name. Those of mirrors belong to root, and a standby keeps what it
    /// needs.
    pub(super) fn take_snapshot(
        &mut self,
        user: &Identity,
        path: &str,
        name: &str,
    ) -> Allowed<(NodeId, Arc<Tree>)> {
        let id = self.own_directory(user, path)?;
        require(is_root(user) || !name.starts_with(MIRROR_SNAPSHOT_PREFIX), Refusal::Denied)?;
        let is_needed = self.standbys.get(&id).is_some_and(|standby| standby.needs(name));
        require(!is_needed, Refusal::Invalid("the standby needs the snapshot"))?;
        Ok((id, self.remove_snapshot(id, name).ok_or(Refusal::Missing)?))
    }

    pub(super) fn delete_with_snapshots(
        &mut self,
        user: &Identity,
        path: &str,
        is_recursive: bool,
    ) -> Allowed {
        require(!self.has_standby_below(path), Refusal::ReadOnly)?;
        for (directory, name) in self.all_snapshots() {
            if super::is_within(&directory, path) {
                let id = self.names[&directory];
                let is_reserved = name.starts_with(MIRROR_SNAPSHOT_PREFIX) && !is_root(user);
                require(self.nodes[&id].rights.is_owned_by(user) && !is_reserved, Refusal::Denied)?;
                self.remove_snapshot(id, &name);
            }
        }
        self.delete(user, path, is_recursive)
    }

    pub(super) fn restore_snapshot(
        &mut self,
        user: &Identity,
        path: &str,
        name: &str,
        keep_as: &str,
    ) -> Allowed {
        let id = self.own_directory(user, path)?;
        require(!self.has_standby_below(path), Refusal::ReadOnly)?;
        let old = self.snapshots.get(&id).and_then(|all| all.get(name)).ok_or(Refusal::Missing)?.clone();
        self.snapshot(user, path, keep_as)?;
        let live = self.tree(path);
        let is_lost = |below: &String| {
            self.is_pinned(&format!("{path}{below}"))
                && !old.get(below).is_some_and(|entry| entry.node.is_directory())
        };
        require(!live.keys().any(is_lost), Refusal::HasSnapshots)?;
        if !is_root(user) {
            self.check_restore_by_user(user, &old, &live)?;
        }
        self.replace_tree(path, &old);
        Ok(())
    }

    /// A user restores only what is its own, and only in its own directories.
    fn check_restore_by_user(&mut self, user: &Identity, old: &Tree, live: &Tree) -> Allowed {
        let is_foreign = |tree: &Tree, path: &str| {
            tree.get(path).is_some_and(|entry| !entry.node.rights.is_owned_by(user))
        };
        for path in old.differences(live) {
            let is_directory = |tree: &Tree| tree.get(path).is_some_and(|entry| entry.node.is_directory());
            let changed = if is_directory(old) && is_directory(live) { path } else { parent(path) };
            let is_in_both = [old, live]
                .iter()
                .all(|tree| tree.get(changed).is_some_and(|entry| entry.node.is_directory()));
            let is_foreign_change = is_in_both && (is_foreign(old, changed) || is_foreign(live, changed));
            require(!is_foreign(old, path) && !is_foreign_change, Refusal::Denied)?;
        }
        // Which of the equal files are replaced depends on their times and ids.
        let is_open = |entry: &super::Entry| {
            entry.node.rights.owner == user.user
                && (!entry.node.is_directory() || entry.node.rights.access.owner == 7)
        };
        self.may_be_refused |= !old.values().chain(live.values()).all(is_open);
        Ok(())
    }

    /// Returns whether a file below a directory also has a name outside it. Whether the two stay linked
    /// through a restore or a cycle depends on times and ids.
    pub(super) fn has_links_across(&self, path: &str) -> bool {
        self.below(path).any(|(_, id)| self.names_of(id).any(|name| !super::is_within(name, path)))
    }
}
