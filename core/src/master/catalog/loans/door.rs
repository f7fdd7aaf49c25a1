//! Whose loans are in the way of a request: those that it would enter, and those below what it copies, moves, closes or takes away.
//!
//! A holder's own client reads there, and changes the bytes and attributes of files: it has sent all before, and forgotten what it knew of them. Names
//! it changes by steps only.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::error::MasterError;
use crate::id::{ClientId, FileId};
use crate::master::catalog::Catalog;
use crate::master::catalog::names::namespace::ROOT;
use crate::master::command::{Change, Touch};
use crate::message::{Edit, MasterRequest};
use crate::mount::MAX_LINKS;
use crate::requests::Tells;

/// What is found at the door.
struct Door<'a> {
    catalog: &'a Catalog,
    client: Option<ClientId>,
    /// The directories to check against, and their holders.
    lent: &'a BTreeMap<FileId, FileId>,
    touched: BTreeSet<FileId>,
}

impl Door<'_> {
    fn file(&mut self, id: FileId) {
        self.touched.extend(self.catalog.ancestry(id).filter(|id| self.lent.contains_key(id)));
    }

    fn path(&mut self, path: &str) {
        self.file(self.catalog.deepest_at(path).0);
    }

    /// The same, and where the links lead that are at its end.
    fn followed(&mut self, path: &str) {
        let Catalog { namespace, .. } = self.catalog;
        let target =
            |path: &String| namespace.node(namespace.file_at(self.catalog.node_at(path)?))?.leads_to(path);
        let way: Vec<String> =
            core::iter::successors(Some(path.into()), target).take(MAX_LINKS + 1).collect();
        way.iter().for_each(|path| self.path(path));
    }

    fn tree(&mut self, id: FileId) {
        let Catalog { namespace, .. } = self.catalog;
        self.file(id);
        if namespace.node(id).is_some_and(|node| node.directory().is_some()) {
            self.touched.extend(self.lent.keys().filter(|lent| namespace.is_below(**lent, id)));
        }
    }

    fn tree_at(&mut self, path: &str) {
        match self.catalog.deepest_at(path) {
            (id, true) => self.tree(id),
            (id, false) => self.file(id),
        }
    }

    /// A listing shows the entry count and times of each subdirectory, which queued changes in a delegated one alter.
    fn entries(&mut self, path: &str) {
        let Some(listed) = self.catalog.node_at(path) else { return };
        let is_entry =
            |id: &&FileId| self.catalog.namespace.node(**id).is_some_and(|node| node.parent == listed);
        self.touched.extend(self.lent.keys().filter(is_entry));
    }

    /// All that was found so far is open to its holder's client.
    fn let_own_pass(&mut self) {
        let holders = &self.catalog.loans.holders;
        let client_of = |directory: &FileId| Some(holders.get(self.lent.get(directory)?)?.client);
        self.touched.retain(|directory| client_of(directory) != self.client);
    }

    /// Something about a node is changed that is not its place.
    fn attributes(&mut self, id: FileId, are_rights: bool) {
        if are_rights {
            self.tree(id)
        } else {
            self.file(id)
        }
        if self.catalog.namespace.node(id).is_some_and(|node| node.directory().is_none()) {
            self.let_own_pass();
        }
    }

    fn edits(&mut self, edits: &[Edit]) {
        // What the cleaner moves changes no file.
        let changes = edits.iter().filter(|edit| !matches!(edit, Edit::Move { .. }));
        changes.filter_map(Edit::file).for_each(|file| self.file(file));
        self.let_own_pass();
        for edit in edits {
            if let Edit::Make { path, .. } = edit {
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
        match request.rules().tells {
            Tells::Nothing => {}
            Tells::Path(path) => self.path(path),
            Tells::Target(path) => self.followed(path),
            Tells::Tree(path) => self.tree_at(path),
            Tells::File(file) => {
                self.file(self.catalog.file_of(file));
            }
        }
        match request {
            MasterRequest::List { path, .. } => self.entries(path),
            // Any holder may have queued deletions.
            MasterRequest::ListTrash { .. } => self.touched.extend(self.lent.keys()),
            _ => {}
        }
        self.let_own_pass();
    }
}

impl Catalog {
    /// The holders that have to give their loans back before a change can be made.
    pub(in crate::master) fn lent_against(
        &self,
        client: Option<ClientId>,
        change: &Change,
    ) -> BTreeSet<FileId> {
        self.at_door(client, |door| door.change(change))
    }

    /// The same before a question is answered.
    pub(in crate::master) fn lent_against_read(
        &self,
        client: ClientId,
        request: &MasterRequest,
    ) -> BTreeSet<FileId> {
        self.at_door(Some(client), |door| door.read(request))
    }

    /// The refusal of a change, if no holder's steps could alter it: who has no right to something calls nothing back for it.
    pub(in crate::master) fn denied_anyway(&self, change: &Change) -> Option<MasterError> {
        let is_outside =
            |path: &str| path.starts_with('/') && self.holder_above(self.deepest_at(path).0).is_none();
        self.check(change)
            .err()
            .filter(|error| matches!(error, MasterError::PermissionDenied { path, .. } if is_outside(path)))
    }

    /// Those of `directories` that a change of a client other than their holder's touches.
    pub(super) fn touched_by_others(
        &self,
        directories: &BTreeMap<FileId, FileId>,
        client: Option<ClientId>,
        change: &Change,
    ) -> BTreeSet<FileId> {
        self.touched(directories, client, |door| {
            door.change(change);
            door.let_own_pass();
        })
    }

    fn at_door(&self, client: Option<ClientId>, ask: impl FnOnce(&mut Door<'_>)) -> BTreeSet<FileId> {
        let lent = &self.loans.lent;
        self.touched(lent, client, ask).iter().map(|directory| lent[directory]).collect()
    }

    fn touched(
        &self,
        lent: &BTreeMap<FileId, FileId>,
        client: Option<ClientId>,
        ask: impl FnOnce(&mut Door<'_>),
    ) -> BTreeSet<FileId> {
        let mut door = Door { catalog: self, client, lent, touched: BTreeSet::new() };
        if !lent.is_empty() {
            ask(&mut door);
        }
        door.touched
    }

    /// Who has a node on loan, or a directory above it. Loans end before a file gets a second name, and none lies in another.
    pub(super) fn holder_above(&self, id: FileId) -> Option<FileId> {
        self.ancestry(id).find_map(|id| self.loans.lent.get(&id).copied())
    }

    /// A node, then the directories above it.
    pub(super) fn ancestry(&self, id: FileId) -> impl Iterator<Item = FileId> + '_ {
        core::iter::successors(Some(id), |id| Some(self.namespace.node(*id)?.parent))
    }

    /// How far a path leads, whoever asks, and whether that is its end.
    fn deepest_at(&self, path: &str) -> (FileId, bool) {
        let (mut at, rest) = self.start_of(path).unwrap_or((ROOT, path));
        for name in rest.split('/').filter(|name| !name.is_empty()) {
            match self.namespace.entry(at, name) {
                Some(next) => at = next,
                None => return (at, false),
            }
        }
        (at, true)
    }

    /// What is at a path.
    pub(super) fn node_at(&self, path: &str) -> Option<FileId> {
        let (id, is_end) = self.deepest_at(path);
        is_end.then_some(id)
    }
}
