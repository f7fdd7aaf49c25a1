//! The conflict check: finds the delegations that must be recalled before a request can run. A request
//! conflicts with a delegated tree that it enters, or that lies below a directory that it copies, moves,
//! restricts or deletes.
//!
//! A holder's own client may read in its trees, and may change the data and attributes of files there,
//! because it first sends its queue and drops its cached state of those files. It changes names only through
//! steps.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::directories::Directories;
use crate::Catalog;
use crate::command::{Change, Touch};
use crate::names::namespace::{Mark, ROOT};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, FileId};
use cairn_core_types::message::{Edit, MasterRequest};
use cairn_core_types::path::MAX_LINKS;
use cairn_core_types::requests::Subject;

/// The deepest existing node on a path.
pub(crate) struct Deepest {
    pub(crate) node: FileId,
    pub(crate) is_last_component: bool,
}

/// Collects the delegated directories that a request touches.
struct ConflictCheck<'a> {
    catalog: &'a Catalog,
    client: Option<ClientId>,
    /// The directories to check against, and their holders.
    delegated: &'a Directories,
    /// The mark that those directories have.
    mark: Mark,
    touched: BTreeSet<FileId>,
}

impl ConflictCheck<'_> {
    fn file(&mut self, id: FileId) {
        self.touched.extend(self.catalog.ancestry(id).filter(|id| self.delegated.contains_key(id)));
    }

    fn path(&mut self, path: &str) {
        self.file(self.catalog.deepest_at(path).node);
    }

    /// Like `path`, but also follows symbolic links at the end of the path.
    fn path_following_links(&mut self, path: &str) {
        self.catalog.link_chain(path).iter().for_each(|path| self.path(path));
    }

    fn tree(&mut self, id: FileId) {
        self.file(id);
        self.touched.extend(self.catalog.namespace.marked_below(id, self.mark));
    }

    fn tree_at(&mut self, path: &str) {
        let Deepest { node, is_last_component } = self.catalog.deepest_at(path);
        if is_last_component { self.tree(node) } else { self.file(node) }
    }

    /// A listing shows the entry count and times of each subdirectory, which queued changes in a delegated
    /// one alter.
    fn entries(&mut self, path: &str) {
        let Some(listed) = self.catalog.node_at(path) else { return };
        self.touched.extend(self.catalog.namespace.marked_entries(listed, self.mark));
    }

    /// Drops the conflicts found so far with delegations of the requesting client.
    fn ignore_own_delegations(&mut self) {
        let holders = &self.catalog.delegations.holders;
        let client_of = |directory: &FileId| Some(holders.get(self.delegated.get(directory)?)?.client);
        self.touched.retain(|directory| client_of(directory) != self.client);
    }

    /// Checks a change of a node's attributes. A change of permissions affects the whole tree below it.
    fn attributes(&mut self, id: FileId, are_permissions: bool) {
        if are_permissions {
            self.tree(id)
        } else {
            self.file(id)
        }
        if self.catalog.namespace.node(id).is_some_and(|node| node.directory().is_none()) {
            self.ignore_own_delegations();
        }
    }

    fn edits(&mut self, edits: &[Edit]) {
        // Compaction moves do not change any file's content.
        let changes = edits.iter().filter(|edit| !matches!(edit, Edit::Move { .. }));
        changes.filter_map(Edit::file).for_each(|file| self.file(file));
        self.ignore_own_delegations();
        for edit in edits {
            if let Some(path) = edit.created_path() {
                self.path(path);
            }
        }
    }

    fn change(&mut self, change: &Change) {
        change.for_each_touch(&mut |touch| match touch {
            Touch::Path(path) => self.path(path),
            Touch::TreeAt(path) => self.tree_at(path),
            Touch::File(file) => self.file(file),
            Touch::Tree(directory) => self.tree(directory),
            Touch::Attributes { file, permissions } => self.attributes(file, permissions),
            Touch::Upload(upload) => {
                self.catalog.upload(upload).into_iter().for_each(|upload| self.path(&upload.path));
            }
            Touch::RestoreTarget { entry, path, to } => {
                let deleted = entry.and_then(|entry| self.catalog.trash.entry(entry));
                self.path(to.or(deleted.map(|deleted| &*deleted.path)).unwrap_or(path));
            }
            Touch::Edits(edits) => self.edits(edits),
        });
    }

    fn read(&mut self, request: &MasterRequest) {
        match request.rules().read_subject {
            Subject::Nothing => {}
            Subject::Path(path) => self.path(path),
            Subject::Target(path) => self.path_following_links(path),
            Subject::Tree(path) => self.tree_at(path),
            Subject::File(file) => {
                self.file(self.catalog.file_of(file));
            }
        }
        match request {
            MasterRequest::List { path, .. }
            | MasterRequest::ListLocated { path, .. }
            | MasterRequest::OpenDirectory { path, .. } => self.entries(path),
            // Any holder may have queued deletions.
            MasterRequest::ListTrash { .. } => self.touched.extend(self.delegated.keys()),
            _ => {}
        }
        self.ignore_own_delegations();
    }
}

impl Catalog {
    /// Returns the holders that must return their delegations before `change` can be applied.
    pub fn conflicting_holders(&self, client: Option<ClientId>, change: &Change) -> BTreeSet<FileId> {
        self.find_conflicts(client, |check| check.change(change))
    }

    /// Returns the holders that must return their delegations before a read request can be served.
    pub fn conflicting_holders_for_read(
        &self,
        client: ClientId,
        request: &MasterRequest,
    ) -> BTreeSet<FileId> {
        self.find_conflicts(Some(client), |check| check.read(request))
    }

    /// Returns the permission error of a change, if no holder's steps could alter it. This keeps an
    /// unauthorized caller from triggering a recall.
    pub fn denial_regardless_of_recall(&self, change: &Change) -> Option<MasterError> {
        let is_outside =
            |path: &str| path.starts_with('/') && self.holder_above(self.deepest_at(path).node).is_none();
        self.check(change)
            .err()
            .filter(|error| matches!(error, MasterError::PermissionDenied { path, .. } if is_outside(path)))
    }

    /// The revoked directories that a change of a client other than their holder's touches.
    pub(super) fn revoked_touched_by_others(
        &self,
        client: Option<ClientId>,
        change: &Change,
    ) -> BTreeSet<FileId> {
        self.touched(&self.revoked.directories, Mark::Revoked, client, |check| {
            check.change(change);
            check.ignore_own_delegations();
        })
    }

    fn find_conflicts(
        &self,
        client: Option<ClientId>,
        collect: impl FnOnce(&mut ConflictCheck<'_>),
    ) -> BTreeSet<FileId> {
        let delegated = &self.delegations.delegated;
        let touched = self.touched(delegated, Mark::Delegated, client, collect);
        touched.iter().filter_map(|directory| delegated.get(directory).copied()).collect()
    }

    fn touched(
        &self,
        delegated: &Directories,
        mark: Mark,
        client: Option<ClientId>,
        collect: impl FnOnce(&mut ConflictCheck<'_>),
    ) -> BTreeSet<FileId> {
        let mut check = ConflictCheck { catalog: self, client, delegated, mark, touched: BTreeSet::new() };
        if !delegated.is_empty() {
            collect(&mut check);
        }
        check.touched
    }

    /// Returns the holder of the delegation that covers a node. There is at most one: delegations never nest,
    /// and they end before a file gets a second name.
    pub(super) fn holder_above(&self, id: FileId) -> Option<FileId> {
        self.ancestry(id).find_map(|id| self.delegations.delegated.get(&id).copied())
    }

    /// Iterates over a node and then its ancestors.
    pub(crate) fn ancestry(&self, id: FileId) -> impl Iterator<Item = FileId> + '_ {
        core::iter::successors(Some(id), |id| Some(self.namespace.node(*id)?.parent))
    }

    /// Returns the deepest existing node on `path`, ignoring permissions.
    pub(crate) fn deepest_at(&self, path: &str) -> Deepest {
        let (mut current, rest) = self.split_relative(path).unwrap_or((ROOT, path));
        for name in rest.split('/').filter(|name| !name.is_empty()) {
            match self.namespace.entry(current, name) {
                Some(next) => current = next,
                None => return Deepest { node: current, is_last_component: false },
            }
        }
        Deepest { node: current, is_last_component: true }
    }

    /// Returns `path`, and the targets of the symbolic links at its end.
    pub(crate) fn link_chain(&self, path: &str) -> Vec<String> {
        let namespace = &self.namespace;
        let target =
            |path: &String| namespace.node(namespace.link_target(self.node_at(path)?))?.symlink_target(path);
        core::iter::successors(Some(path.into()), target).take(MAX_LINKS + 1).collect()
    }

    /// Resolves `path`, ignoring permissions.
    pub(crate) fn node_at(&self, path: &str) -> Option<FileId> {
        let Deepest { node, is_last_component } = self.deepest_at(path);
        is_last_component.then_some(node)
    }
}
