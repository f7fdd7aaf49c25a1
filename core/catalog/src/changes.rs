//! Validates and applies namespace changes: mkdir, chmod, chown, rename, delete, purge and restore.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Catalog;
use super::apply::Plan;
use super::names::namespace::{Attributes, EntrySlot};
use super::names::node::{Directory, Kind, Node};
use super::names::path::Path;
use super::names::permission::{self, EXECUTE, WRITE};
use super::names::trash::{Deleted, NEVER};
use crate::classes::inherit::Mover;
use crate::command::Change;
use crate::names::namespace::journal::NodeChange;
use cairn_core_types::access::acl::NodeKind;
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::invariant;
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply};
use cairn_core_types::reached;
use cairn_core_types::time::{UnixMs, UnixNs};

/// The maximum number of nodes visited to measure the longest path in a tree.
pub(super) const MAX_PATH_SCAN_NODES: usize = 100_000;
/// Before [`levels::LARGE_RESTORES`], a restore sets the change time of at most this many nodes.
const MAX_TOUCHED_NODES: usize = 200_000;

const SETGID_BIT: u16 = 0o2000;
/// The mode bits that a directory's owner needs to create subdirectories in it.
const OWNER_WRITE_EXECUTE: u16 = 0o300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingParents {
    Create,
    Fail,
}

/// Whether a delete may remove a directory that is not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeleteScope {
    Tree,
    Entry,
}

/// A chain of directories to create, each inside the previous one.
pub(crate) struct Mkdir<'a> {
    identity: &'a Identity,
    pub(super) parent: FileId,
    pub(super) names: Vec<&'a str>,
    mode: u16,
}

pub(super) struct NewAttributes<'a> {
    pub(super) node: FileId,
    pub(super) mode: Option<u16>,
    pub(super) owner: Option<&'a str>,
    pub(super) group: Option<&'a str>,
    pub(super) modified: Option<UnixNs>,
}

impl NewAttributes<'_> {
    /// Returns a plan for `node` that changes no attribute yet.
    pub(super) fn of(node: FileId) -> Self {
        NewAttributes { node, mode: None, owner: None, group: None, modified: None }
    }
}

#[derive(Clone, Copy)]
pub(super) struct RenameArgs<'a> {
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    pub(super) replace: bool,
    /// Applies to a replaced node.
    pub(super) retention: Retention,
}

/// A node to move. Any file at the destination goes to the trash.
pub(super) struct Rename<'a> {
    pub(super) node: FileId,
    pub(super) to: EntrySlot,
    pub(super) replaced: Option<Discard<'a>>,
}

/// How long a deleted or replaced node stays in the trash.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    duration_ms: u64,
    /// The entry cannot be restored. It is retained only for clients that have the file open.
    is_permanent: bool,
}

impl Retention {
    pub(super) fn restorable(duration_ms: u64) -> Retention {
        Retention { duration_ms, is_permanent: false }
    }

    pub(super) fn while_open(duration_ms: u64) -> Retention {
        Retention { duration_ms, is_permanent: true }
    }

    /// Interprets the fields of [`Change::Unlink`] and [`Change::Move`].
    pub(super) fn of_unlink(keep_ms: Option<u64>, undelete_ms: u64) -> Retention {
        keep_ms.map_or(Retention::restorable(undelete_ms), Retention::while_open)
    }
}

/// A node to move to the trash.
pub(super) struct Discard<'a> {
    pub(super) node: FileId,
    pub(super) path: String,
    pub(super) by: &'a Identity,
    pub(super) retention: Retention,
}

impl<'a> Discard<'a> {
    /// Returns a plan for a restorable trash entry.
    pub(super) fn new(node: FileId, path: &str, by: &'a Identity, undelete_ms: u64) -> Self {
        Discard { node, path: path.into(), by, retention: Retention::restorable(undelete_ms) }
    }
}

/// A node to restore from the trash.
pub(super) struct Restore {
    pub(super) entry: TrashId,
    pub(super) to: EntrySlot,
    path: String,
}

impl Catalog {
    pub(super) fn prepare_mkdir<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        missing_parents: MissingParents,
        mode: u16,
    ) -> Result<Plan<'a>, MasterError> {
        self.check_creation_mode(mode)?;
        let path = Path::parse(path)?;
        let (parent, depth) = self.namespace.deepest(identity, &path)?;
        let directory = self.namespace.node(parent).filter(|node| node.directory().is_some());
        let names = path.parts()[depth..].to_vec();
        match (&directory, names.len()) {
            (Some(_), 0) if missing_parents == MissingParents::Create => {
                return Ok(Plan::Reply(MasterReply::Done));
            }
            (_, 0) => return Err(MasterError::AlreadyExists(path.text().into())),
            (_, 1) => {}
            _ if missing_parents == MissingParents::Create => {}
            _ => return Err(MasterError::NotFound(path.prefix(depth + 1).into())),
        }
        let parent_path = path.prefix(depth);
        let node = directory.ok_or_else(|| MasterError::NotADirectory(parent_path.into()))?;
        self.namespace.require(identity, &node, WRITE | EXECUTE, parent_path)?;
        Ok(Plan::Mkdir(Mkdir { identity, parent, names, mode }))
    }

    pub(super) fn commit_mkdir(&mut self, plan: &Mkdir<'_>, at: UnixMs) {
        let mut parent = plan.parent;
        for (index, name) in plan.names.iter().enumerate() {
            let is_last = index + 1 == plan.names.len();

            let kind = Kind::Directory(Directory::default());
            let mut attributes = self.new_attributes(plan.identity, parent, plan.mode, NodeKind::Directory);
            attributes.mode |= if is_last { 0 } else { OWNER_WRITE_EXECUTE };
            parent = self.namespace.create(EntrySlot::vacant(parent, Arc::from(*name)), attributes, kind, at);
        }
    }

    /// Applies the set-group-ID rule of levels without ACLs: a node created in such a directory inherits its
    /// group, and a subdirectory also inherits the bit.
    pub(super) fn with_inherited_group(
        &self,
        parent: FileId,
        attributes: Attributes,
        is_directory: bool,
    ) -> Attributes {
        let directory = self
            .namespace
            .node(parent)
            .filter(|directory| directory.mode & SETGID_BIT != 0 && self.supports_mounts());
        let Some(directory) = directory else { return attributes };
        let bit = if is_directory { SETGID_BIT } else { 0 };
        Attributes { group: directory.group, mode: attributes.mode | bit, ..attributes }
    }

    /// Returns the attributes of a node that `identity` creates and that inherits nothing.
    pub(super) fn attributes(&mut self, identity: &Identity, mode: u16) -> Attributes {
        let names = &mut self.namespace.names;
        let group = names.intern(permission::primary_group(identity));
        Attributes { owner: names.intern(&identity.user), group, mode, acls: Default::default() }
    }

    pub(super) fn prepare_chmod<'a>(
        &self,
        identity: &Identity,
        path: &str,
        mode: u16,
    ) -> Result<Plan<'a>, MasterError> {
        permission::check_mode(mode)?;
        let (id, node) = self.find_owned(identity, path)?;
        // Otherwise the owner of a file that inherited its group could make it run as that group.
        let allowed = self.namespace.status(id, &node, "").permissions().mode_after_change(
            &identity.user,
            &identity.groups,
            mode,
        );
        let mode = if self.supports_quotas_and_acls() { allowed } else { mode };
        Ok(Plan::Attributes(NewAttributes { mode: Some(mode), ..NewAttributes::of(id) }))
    }

    pub(super) fn prepare_set_modified<'a>(
        &self,
        identity: &Identity,
        path: &str,
        modified: UnixMs,
    ) -> Result<Plan<'a>, MasterError> {
        let (id, _) = self.find_owned(identity, path)?;
        Ok(Plan::Attributes(NewAttributes { modified: Some(modified.into()), ..NewAttributes::of(id) }))
    }

    pub(super) fn prepare_chown<'a>(
        &self,
        identity: &Identity,
        path: &str,
        owner: Option<&'a str>,
        group: Option<&'a str>,
    ) -> Result<Plan<'a>, MasterError> {
        let (id, node) = self.find_owned(identity, path)?;
        let plan = NewAttributes { owner, group, ..NewAttributes::of(id) };
        self.check_new_owner(identity, &node, &plan, path)?;
        Ok(Plan::Attributes(NewAttributes { mode: self.mode_after_chown(identity, &node), ..plan }))
    }

    /// Checks that `identity`, the owner of `node`, may assign the new owner and group.
    pub(super) fn check_new_owner(
        &self,
        identity: &Identity,
        node: &Node,
        new: &NewAttributes<'_>,
        path: &str,
    ) -> Result<(), MasterError> {
        let NewAttributes { owner, group, .. } = *new;
        let changes_owner = owner.is_some_and(|owner| owner != self.namespace.names.text(node.owner));
        if changes_owner && !permission::is_root(identity) {
            return Err(MasterError::denied(path, Denial::ChangeOwner));
        }
        let is_own_group = |group| identity.groups.iter().any(|own| own == group);
        let is_posix = self.rules.level >= levels::POSIX_PERMISSIONS;
        let is_unchanged = |group| is_posix && group == self.namespace.names.text(node.group);
        if group.is_some_and(|group| !is_own_group(group) && !is_unchanged(group))
            && !permission::is_root(identity)
        {
            // Stored rejections of earlier levels must not change.
            let denial = if is_posix { Denial::ChangeGroup } else { Denial::ChangeGroupBeforeLevel7 };
            return Err(MasterError::denied(path, denial));
        }
        Ok(())
    }

    /// Looks up `path` and requires that `identity` is its owner or root.
    pub(super) fn find_owned(&self, identity: &Identity, path: &str) -> Result<(FileId, Node), MasterError> {
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        self.require_owner(identity, &node, path)?;
        Ok((id, node))
    }

    pub(super) fn require_owner(
        &self,
        identity: &Identity,
        node: &Node,
        path: &str,
    ) -> Result<(), MasterError> {
        if self.namespace.owns(identity, node) {
            return Ok(());
        }
        Err(MasterError::denied(path, Denial::Ownership))
    }

    pub(super) fn commit_attributes(&mut self, plan: &NewAttributes<'_>, at: UnixMs) {
        let owner = plan.owner.map(|owner| self.namespace.names.intern(owner));
        let group = plan.group.map(|group| self.namespace.names.intern(group));
        let mut node = self.namespace.existing_node(plan.node);
        node.owner = owner.unwrap_or(node.owner);
        node.group = group.unwrap_or(node.group);
        node.mode = plan.mode.unwrap_or(node.mode);
        node.modified = plan.modified.unwrap_or(node.modified);
        node.changed = if self.supports_mounts() { Some(self.namespace.clock.time(at)) } else { None };
        self.namespace.journal.note(plan.node, NodeChange::AttributesSet);
        self.namespace.put(plan.node, &node);
    }

    pub(super) fn prepare_rename<'a>(
        &self,
        identity: &'a Identity,
        args: RenameArgs<'_>,
    ) -> Result<Plan<'a>, MasterError> {
        let RenameArgs { from, to, replace, retention } = args;
        let from = Path::parse(from)?;
        let to = Path::parse(to)?;
        let (node, source) = self.removable(identity, &from)?;
        if to.parts() == from.parts() {
            return Ok(Plan::Reply(MasterReply::Done));
        }
        if to.is_within(&from) {
            return Err(MasterError::InvalidArgument("a directory can't be moved into itself".into()));
        }
        let slot = self.namespace.slot(identity, &to)?;
        self.namespace.require_writable(identity, &slot, &to)?;
        self.check_new_parent(identity, &source, slot.parent, from.text())?;
        let mut replaced = None;
        if let Some(existing) = slot.existing {
            if !replace {
                return Err(MasterError::AlreadyExists(to.text().into()));
            }
            if self.namespace.node(existing).is_some_and(|node| node.directory().is_some()) {
                return Err(MasterError::IsADirectory(to.text().into()));
            }
            if source.directory().is_some() {
                return Err(MasterError::NotADirectory(to.text().into()));
            }
            self.namespace.check_sticky_bit(identity, existing, to.text())?;
            replaced = Some(Discard { node: existing, path: to.text().into(), by: identity, retention });
        }
        Ok(Plan::Rename(Rename { node, to: slot, replaced }))
    }

    /// Rejects a move or restore that would make some path exceed the length limit. This runs before logging
    /// and not when a record is applied, so that moves logged by earlier releases keep their effect.
    pub fn check_path_lengths(&self, change: &Change) -> Result<(), MasterError> {
        let root = permission::as_root();
        let (node, to) = match change {
            Change::Rename { from, to, .. } | Change::Move { from, to, .. } => {
                let source = Path::parse(from).and_then(|from| Ok(self.namespace.find(&root, &from)?.0));
                (source.ok(), to.as_str())
            }
            Change::Restore { entry, path, to, .. } => {
                let entry = entry.or_else(|| self.trash.deleted_from(path).next().map(|(entry, _)| entry));
                let deleted = entry.and_then(|entry| self.trash.restorable(entry));
                let to = to.as_deref().or(deleted.map(|deleted| &*deleted.path));
                (deleted.map(|deleted| deleted.node), to.unwrap_or_default())
            }
            _ => return Ok(()),
        };
        let Some(node) = node else { return Ok(()) };
        let name_bytes = self.namespace.node(node).map_or(0, |node| node.name.len() + 1);
        let limit = (MAX_PATH_BYTES + name_bytes).saturating_sub(to.len());
        if self.namespace.longest_path(node, limit as u32, MAX_PATH_SCAN_NODES) as usize <= limit {
            return Ok(());
        }
        let detail = alloc::format!("paths below {to:?} would be longer than {MAX_PATH_BYTES} bytes");
        Err(MasterError::invalid(Reason::DescendantPathTooLong, detail))
    }

    /// Returns the trash entry of the replaced file, if any.
    pub(super) fn commit_rename(&mut self, plan: Rename<'_>, at: UnixMs) -> Option<TrashId> {
        let replaced = plan.replaced.as_ref().map(|replaced| self.commit_discard(replaced, at));
        self.namespace.detach(plan.node, at);
        self.namespace.attach(plan.node, plan.to.parent, plan.to.name, at);
        if self.namespace.clock.has_posix_ctime {
            self.namespace.touch(self.namespace.link_target(plan.node), at);
        }
        if let Some(Discard { node, by, .. }) = plan.replaced {
            let mover =
                if self.may_set_class(&by.user, plan.node) { Mover::OwnerOrRoot } else { Mover::OtherUser };
            self.inherit_class_from(node, plan.node, mover);
        }
        replaced
    }

    /// Returns the node at `path`, if `identity` may remove it from its directory.
    pub(super) fn removable(
        &self,
        identity: &Identity,
        path: &Path<'_>,
    ) -> Result<(FileId, Node), MasterError> {
        let missing = || MasterError::NotFound(path.text().into());
        let slot = self.namespace.slot(identity, path)?;
        let id = slot.existing.ok_or_else(missing)?;
        self.namespace.require_writable(identity, &slot, path)?;
        self.namespace.check_sticky_bit(identity, id, path.text())?;
        Ok((id, self.namespace.node(id).ok_or_else(missing)?))
    }

    pub(super) fn prepare_delete<'a>(
        &self,
        identity: &'a Identity,
        path: &str,
        scope: DeleteScope,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        let path = Path::parse(path)?;
        let (id, node) = self.removable(identity, &path)?;
        self.check_without_snapshots(identity, id, &node, path.text())?;
        self.check_entries_removable(identity, id, path.text(), scope == DeleteScope::Tree)?;
        Ok(Plan::Delete(Discard::new(id, path.text(), identity, undelete_ms)))
    }

    /// Checks that everything below a [removable](Catalog::removable) node may be deleted with it.
    pub(super) fn check_entries_removable(
        &self,
        identity: &Identity,
        id: FileId,
        path: &str,
        recursive: bool,
    ) -> Result<(), MasterError> {
        if self.namespace.existing_node(id).directory().is_none_or(|directory| directory.entries == 0) {
            return Ok(());
        }
        if !recursive {
            return Err(MasterError::NotEmpty(path.into()));
        }
        self.namespace.require_emptiable(identity, id, path)
    }

    /// Detaches a file or a whole tree in one step and lists it in the trash.
    pub(super) fn commit_discard(&mut self, plan: &Discard<'_>, at: UnixMs) -> TrashId {
        self.update_floor_on_unlink(&plan.by.user, plan.node);
        self.remember_restrictions(plan.node);
        self.namespace.detach(plan.node, at);
        let node = self.namespace.existing_node(plan.node);
        let mut undelete_ms = plan.retention.duration_ms;
        if let Kind::HardLink(file) = node.kind {
            self.namespace.touch(file, at);
            // Other names keep the file alive, and every access by id would have to skip the deleted ones.
            if plan.retention.is_permanent && self.namespace.existing_node(file).link_count > Some(0) {
                undelete_ms = 0;
            }
        } else if plan.retention.is_permanent && self.namespace.clock.has_posix_ctime {
            self.namespace.touch(plan.node, at);
        }

        let since = self.trash.time(at);
        self.trash.insert(Deleted {
            node: plan.node,
            path: Arc::from(plan.path.as_str()),
            deleted: at,
            since,
            expires: UnixMs(since.0.saturating_add(undelete_ms).min(NEVER.0 - 1)),
            by: self.namespace.names.intern(&plan.by.user),
            owner: node.owner,
            bytes: node.weight().bytes,
            is_purged: plan.retention.is_permanent,
            reclaiming: None,
        })
    }

    pub(super) fn prepare_purge<'a>(
        &self,
        identity: &Identity,
        entries: &'a [TrashId],
    ) -> Result<Plan<'a>, MasterError> {
        let existing_entries = entries.iter().filter_map(|id| Some((id, self.trash.entry(*id)?)));
        // An entry that is already being freed needs no permission.
        for (id, deleted) in existing_entries.filter(|(_, deleted)| deleted.reclaiming.is_none()) {
            if !self.may_restore(identity, deleted) {
                reached!("catalog.foreign_trash_entry_denied");
                return Err(MasterError::denied(id.to_string(), Denial::ForeignTrashEntry));
            }
        }
        Ok(Plan::Purge(entries))
    }

    pub(super) fn prepare_restore<'a>(
        &self,
        identity: &Identity,
        entry: Option<TrashId>,
        path: &str,
        to: Option<&str>,
    ) -> Result<Plan<'a>, MasterError> {
        let (entry, deleted) = match entry {
            Some(id) => (id, self.trash.restorable(id).ok_or_else(|| MasterError::NotFound(id.to_string()))?),
            None => {
                let path = Path::parse(path)?;
                let mut candidates = self.trash.deleted_from(path.text());
                let latest_restorable = candidates.find(|(_, deleted)| self.may_restore(identity, deleted));
                latest_restorable.ok_or_else(|| MasterError::not_in_trash(path.text()))?
            }
        };
        if !self.may_restore(identity, deleted) {
            reached!("catalog.foreign_trash_entry_denied");
            return Err(MasterError::denied(entry.to_string(), Denial::ForeignTrashEntry));
        }
        let to = Path::parse(to.unwrap_or(&deleted.path))?;
        let slot = self.namespace.slot(identity, &to)?;
        self.namespace.require_writable(identity, &slot, &to)?;
        if slot.existing.is_some() {
            return Err(MasterError::AlreadyExists(to.text().into()));
        }
        Ok(Plan::Restore(Restore { entry, to: slot, path: to.text().into() }))
    }

    pub(super) fn may_restore(&self, identity: &Identity, deleted: &Deleted) -> bool {
        let names = &self.namespace.names;
        permission::is_root(identity)
            || names.text(deleted.by) == identity.user
            || names.text(deleted.owner) == identity.user
    }

    pub(super) fn commit_restore(&mut self, plan: Restore, at: UnixMs) -> MasterReply {
        invariant!(self.trash.restorable(plan.entry).is_some(), "{} cannot be restored", plan.entry);
        if let Some(deleted) = self.trash.remove(plan.entry) {
            self.restrictions.remove(&deleted.node);
            self.namespace.attach(deleted.node, plan.to.parent, plan.to.name, at);
            self.touch_restored(deleted.node, at);
        }
        MasterReply::Restored(plan.path)
    }

    /// Sets the change time of a restored node and of those below it. Lifecycle rules and incremental backups
    /// would otherwise take them for old.
    fn touch_restored(&mut self, top: FileId, at: UnixMs) {
        if self.rules.level >= levels::LARGE_RESTORES {
            return self.touch_tree(top, at);
        }
        if self.rules.level < levels::DURABILITY {
            return;
        }
        let mut nodes = Vec::from([top]);
        let mut next = 0;
        while let Some(&node) = nodes.get(next) {
            let remaining = MAX_TOUCHED_NODES - nodes.len();
            nodes.extend(self.namespace.named_entries(node, "").take(remaining).map(|(_, entry)| entry));
            self.namespace.touch(self.namespace.link_target(node), at);
            next += 1;
        }
    }
}
