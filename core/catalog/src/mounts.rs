//! Operations that only mounts use: special files, hard links, removing the name of an open file, and
//! changing attributes by id. They follow POSIX where the equivalent requests of other clients do not.

mod whiteout;

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;

use super::Catalog;
use super::apply::Plan;
use super::changes::{Discard, NewAttributes, Rename, RenameArgs, Retention};
use super::files::file::File;
use super::files::uploads::check_options;
use super::names::namespace::{EntrySlot, MAX_UNCOUNTED_LINKS};
use super::names::node::{Directory, Kind, Node};
use super::names::path::Path;
use super::names::permission::{self, READ, WRITE};
use super::names::search_permission::redact_if_unreadable;
use crate::command::Change;
use cairn_core_types::access::acl::{NodeKind, SET_ID};
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::levels;
use cairn_core_types::message::{
    DelegatedChange, Edit, FileKind, FileStatus, Identity, MasterReply, StorageOptions,
};
use cairn_core_types::time::NOW;
use cairn_core_types::time::UnixMs;

/// The maximum number of hard links to one file.
const MAX_HARD_LINKS: usize = 65_000;
const SETUID_BIT: u16 = 0o4000;
const SETGID_BIT: u16 = 0o2000;
/// The set-group-ID bit together with the group's execute bit, without which it has no such effect.
const SETGID_EXECUTABLE: u16 = 0o2010;
/// The trash id that is returned when a move replaces nothing.
pub(super) const NO_TRASH_ENTRY: TrashId = TrashId::NONE;

pub(super) struct MakeNodeArgs<'a> {
    pub(super) path: &'a str,
    pub(super) mode: u16,
    pub(super) kind: FileKind,
    pub(super) target: &'a str,
    pub(super) options: StorageOptions,
}

/// An empty node to create.
pub(super) struct MakeNode<'a> {
    identity: &'a Identity,
    pub(super) to: EntrySlot,
    path: &'a str,
    mode: u16,
    kind: Kind,
}

/// A hard link to create.
pub(super) struct Link<'a> {
    identity: &'a Identity,
    pub(super) file: FileId,
    pub(super) to: EntrySlot,
    path: &'a str,
}

impl Catalog {
    /// Whether the log's feature level supports the operations of mounts.
    pub fn supports_mounts(&self) -> bool {
        self.rules.level >= levels::MOUNTS
    }

    pub(super) fn prepare_make_node<'a>(
        &self,
        identity: &'a Identity,
        args: MakeNodeArgs<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let MakeNodeArgs { path, mode, kind, target, options } = args;
        self.check_creation_mode(mode)?;
        check_options(options)?;
        self.check_device_creation(identity, kind, target, path)?;
        let is_numbered = self.split_relative(path).is_some();
        let directory = if is_numbered && kind == FileKind::Regular { path.strip_suffix('/') } else { None };
        self.with_writable_path(identity, directory.unwrap_or(path), |absolute_path| {
            let kind = match kind {
                _ if directory.is_some() => Kind::Directory(Directory::default()),
                // The master that proposed the record could not resolve the location's class.
                FileKind::Regular if is_numbered => {
                    Kind::File(File::new(self.options_at(absolute_path, options)))
                }
                FileKind::Regular => Kind::File(File::new(options)),
                FileKind::Link if target.is_empty() => {
                    return Err(MasterError::InvalidArgument("a symbolic link needs a target".into()));
                }
                kind => Kind::Special(kind, Arc::from(target)),
            };
            let to = self.free_slot(identity, absolute_path)?;
            Ok(Plan::MakeNode(MakeNode { identity, to, path, mode, kind }))
        })
    }

    /// Returns the directory entry for `path`, which must be free and writable by `identity`.
    fn free_slot(&self, identity: &Identity, path: &str) -> Result<EntrySlot, MasterError> {
        let parsed = Path::parse(path)?;
        let slot = self.namespace.slot(identity, &parsed)?;
        if slot.existing.is_some() {
            return Err(MasterError::AlreadyExists(path.into()));
        }
        self.namespace.require_writable(identity, &slot, &parsed)?;
        Ok(slot)
    }

    /// Rejects changes that must not be logged: those that some master could not read, and moves that would
    /// make a path too long.
    pub fn check_mount_change(&self, change: &Change) -> Result<(), MasterError> {
        match change {
            Change::Edit { edits, .. }
                if self.rules.level < levels::WRITE_ATTRIBUTES
                    && edits.iter().any(|edit| matches!(edit, Edit::Stamp { .. })) =>
            {
                let message = "edits cannot carry timestamps until all masters are upgraded";
                Err(MasterError::InvalidArgument(message.into()))
            }
            Change::Edit { edits, .. } => self.check_edit_level(edits),
            Change::Changes { steps, .. } => steps.iter().try_for_each(|step| match &step.change {
                DelegatedChange::Edits { edits } => self.check_edit_level(edits),
                _ => Ok(()),
            }),
            Change::Exchange { identity, first, second } => [(first, second), (second, first)]
                .into_iter()
                .try_for_each(|(from, to)| self.check_move_lengths(identity, from, to)),
            Change::MoveWithWhiteout { identity, from, to, .. } => {
                self.check_move_lengths(identity, from, to)
            }
            // Masters of an earlier release would apply such a record, so the leader keeps it out of the log.
            Change::Link { identity, file, to } if self.rules.level < levels::POSIX_PERMISSIONS => {
                self.namespace.node(*file).map_or(Ok(()), |node| self.check_link_source(identity, &node, to))
            }
            Change::Move { identity, from, to, replace, undelete_ms, .. }
                if self.split_relative(from).or(self.split_relative(to)).is_some() =>
            {
                let check = |from: &str, to: &str| {
                    let identity = identity.clone();
                    let from = from.into();
                    let to = to.into();
                    let replace = *replace;
                    let undelete_ms = *undelete_ms;
                    self.check_path_lengths(&Change::Rename { identity, from, to, replace, undelete_ms })
                };
                let checked = self.with_absolute_path(identity, from, |from| {
                    self.with_absolute_path(identity, to, |to| check(from, to))
                });
                // All other errors are decided when the record is applied.
                checked.or_else(|error| match error {
                    MasterError::InvalidArgument(_) => Err(error),
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }

    /// Applies the limit on the length of paths to a move that is part of another change.
    fn check_move_lengths(&self, identity: &Identity, from: &str, to: &str) -> Result<(), MasterError> {
        let identity = identity.clone();
        let from = from.into();
        let to = to.into();
        let change = Change::Move { identity, from, to, replace: true, keep_ms: None, undelete_ms: 0 };
        self.check_mount_change(&change).and_then(|()| self.check_path_lengths(&change))
    }

    fn check_edit_level(&self, edits: &[Edit]) -> Result<(), MasterError> {
        if self.rules.level < levels::STREAMS
            && edits.iter().any(|edit| matches!(edit, Edit::CloseStream { .. }))
        {
            let message = "streams are not supported until all masters are upgraded";
            return Err(MasterError::InvalidArgument(message.into()));
        }
        if self.rules.level < levels::DURABILITY
            && edits.iter().any(|edit| matches!(edit, Edit::Admit { .. }))
        {
            let message = "edits cannot be admitted as a batch until all masters are upgraded";
            return Err(MasterError::InvalidArgument(message.into()));
        }
        if self.rules.level < levels::PRECISE_TIMES
            && edits.iter().any(|edit| matches!(edit, Edit::StampNs { .. } | Edit::Hole { .. }))
        {
            let message =
                "holes cannot be punched, nor precise timestamps set, until all masters are upgraded";
            return Err(MasterError::InvalidArgument(message.into()));
        }
        if self.rules.level < levels::SMALL_FILE_EDITS
            && edits.iter().any(|edit| matches!(edit, Edit::Publish { .. } | Edit::SetAttributes { .. }))
        {
            let message = "an edit cannot store object metadata or attributes until all masters are upgraded";
            return Err(MasterError::InvalidArgument(message.into()));
        }
        Ok(())
    }

    pub(super) fn commit_make_node(&mut self, plan: MakeNode<'_>, at: UnixMs) -> MasterReply {
        let kind = match plan.kind {
            Kind::Directory(_) => NodeKind::Directory,
            Kind::Special(FileKind::Link, _) => NodeKind::Symlink,
            _ => NodeKind::File,
        };
        let attributes = self.new_attributes(plan.identity, plan.to.parent, plan.mode, kind);
        let id = self.namespace.create(plan.to, attributes, plan.kind, at);
        let mut status = self.namespace.status(id, &self.namespace.existing_node(id), plan.path);
        redact_if_unreadable(plan.identity, &mut status);
        MasterReply::Status(status)
    }

    pub(super) fn prepare_unlink<'a>(
        &self,
        identity: &'a Identity,
        path: &str,
        directory: bool,
        retention: Retention,
    ) -> Result<Plan<'a>, MasterError> {
        self.with_writable_path(identity, path, |path| {
            self.unlink_from_root(identity, path, directory, retention)
        })
    }

    fn unlink_from_root<'a>(
        &self,
        identity: &'a Identity,
        path: &str,
        directory: bool,
        retention: Retention,
    ) -> Result<Plan<'a>, MasterError> {
        let (node, target) = self.removable(identity, &Path::parse(path)?)?;
        self.check_without_snapshots(identity, node, &target, path)?;
        match target.directory() {
            Some(_) if !directory => return Err(MasterError::IsADirectory(path.into())),
            None if directory => return Err(MasterError::NotADirectory(path.into())),
            Some(target) if target.entries > 0 => return Err(MasterError::NotEmpty(path.into())),
            _ => {}
        }

        Ok(Plan::Unlink(Discard { node, path: path.into(), by: identity, retention }))
    }

    pub(super) fn prepare_move<'a>(
        &self,
        identity: &'a Identity,
        args: RenameArgs<'_>,
    ) -> Result<Plan<'a>, MasterError> {
        self.with_writable_path(identity, args.from, |from| {
            self.with_writable_path(identity, args.to, |to| {
                self.move_from_root(identity, RenameArgs { from, to, ..args })
            })
        })
    }

    fn move_from_root<'a>(
        &self,
        identity: &'a Identity,
        args: RenameArgs<'_>,
    ) -> Result<Plan<'a>, MasterError> {
        let RenameArgs { from, to, replace, retention } = args;
        let from = Path::parse(from)?;
        let to = Path::parse(to)?;
        let (node, source) = self.removable(identity, &from)?;
        if to.parts() == from.parts() {
            return Ok(Plan::Reply(MasterReply::Trashed(NO_TRASH_ENTRY)));
        }
        if to.is_within(&from) {
            return Err(MasterError::InvalidArgument("a directory can't be moved into itself".into()));
        }
        let slot = self.namespace.slot(identity, &to)?;
        self.namespace.require_writable(identity, &slot, &to)?;
        if slot
            .existing
            .is_some_and(|target| self.namespace.link_target(target) == self.namespace.link_target(node))
        {
            // Renaming one hard link over another of the same file leaves both.
            return Ok(Plan::Reply(MasterReply::Trashed(NO_TRASH_ENTRY)));
        }
        self.check_new_parent(identity, &source, slot.parent, from.text())?;
        let target = slot.existing.and_then(|id| Some((id, self.namespace.node(id)?)));
        let Some((existing, target)) = target else {
            return Ok(Plan::Move(Rename { node, to: slot, replaced: None }));
        };
        let path = to.text();
        match (source.directory(), target.directory()) {
            _ if !replace => return Err(MasterError::AlreadyExists(path.into())),
            (None, Some(_)) => return Err(MasterError::IsADirectory(path.into())),
            (Some(_), None) => return Err(MasterError::NotADirectory(path.into())),
            (Some(_), Some(target)) if target.entries > 0 => return Err(MasterError::NotEmpty(path.into())),
            _ => {}
        }
        self.check_without_snapshots(identity, existing, &target, path)?;
        self.namespace.check_sticky_bit(identity, existing, path)?;

        let replaced = Discard { node: existing, path: path.into(), by: identity, retention };
        Ok(Plan::Move(Rename { node, to: slot, replaced: Some(replaced) }))
    }

    pub(super) fn prepare_link<'a>(
        &self,
        identity: &'a Identity,
        file: FileId,
        to: &'a str,
    ) -> Result<Plan<'a>, MasterError> {
        let missing = || MasterError::NotFound(file.to_string());
        let node = self.namespace.node(file).ok_or_else(missing)?;
        let is_own_unnamed = self.is_unnamed(file, &node) && self.namespace.owns(identity, &node);
        if !is_own_unnamed && self.check_ancestors_ignoring_holds(identity, file)?
            || self.packs.contains(&file)
        {
            return Err(missing());
        }
        if node.directory().is_some() {
            return Err(MasterError::denied(to, Denial::DirectoryHardLink));
        }
        let max = if self.rules.level >= levels::POSIX_FILES { MAX_HARD_LINKS } else { MAX_UNCOUNTED_LINKS };
        if node.link_count.map_or_else(|| self.namespace.links_of(file).count(), |count| count as usize)
            >= max
        {
            return Err(MasterError::invalid(Reason::TooManyLinks, format!("{file} has {max}")));
        }
        let slot = self.with_writable_path(identity, to, |to| self.free_slot(identity, to));
        // As on Linux, an existing name is reported first.
        if self.rules.level >= levels::POSIX_PERMISSIONS
            && !matches!(slot, Err(MasterError::AlreadyExists(_)))
        {
            self.check_link_source(identity, &node, to)?;
        }
        Ok(Plan::Link(Link { identity, file, to: slot?, path: to }))
    }

    /// The rule of Linux with `fs.protected_hardlinks=1`. The error names the new path, because the caller
    /// may not be allowed to know the others.
    fn check_link_source(&self, identity: &Identity, node: &Node, to: &str) -> Result<(), MasterError> {
        if permission::overrides_access(identity) {
            return Ok(());
        }
        let is_safe = node.file().is_some()
            && node.mode & SETUID_BIT == 0
            && node.mode & SETGID_EXECUTABLE != SETGID_EXECUTABLE
            && self.namespace.require(identity, node, READ | WRITE, "").is_ok();
        if is_safe || self.namespace.owns(identity, node) {
            return Ok(());
        }
        Err(MasterError::denied(to, Denial::ProtectedHardLink))
    }

    pub(super) fn commit_link(&mut self, link: Link<'_>, at: UnixMs) -> MasterReply {
        let Link { identity, file, to, path } = link;
        if self.is_unnamed(file, &self.namespace.existing_node(file)) {
            self.name_unnamed(file, to, at)
        } else {
            self.namespace.add_link(file, to, at)
        }
        MasterReply::Status(self.status_for_reply(identity, file, path))
    }

    pub(super) fn prepare_set_attributes<'a>(
        &self,
        identity: &'a Identity,
        requested: NewAttributes<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let NewAttributes { node: id, mode, owner, group, modified } = requested;
        mode.map_or(Ok(()), permission::check_mode)?;
        let missing = || MasterError::NotFound(id.to_string());
        if self.check_ancestors(identity, id)? && !self.is_unlinked(id) || self.packs.contains(&id) {
            return Err(missing());
        }
        let node = self.namespace.node(id).ok_or_else(missing)?;
        // A writer may make the changes that a write implies: setting the time to now, and clearing the
        // set-ID bits, which the kernel does before a write.
        let is_implied_by_write = self.rules.level >= levels::WRITE_ATTRIBUTES
            && (owner, group) == (None, None)
            && match (mode, modified) {
                (None, None) => self.rules.level >= levels::POSIX_PERMISSIONS,
                (None, Some(time)) => time == NOW.into(),
                (Some(mode), None) => {
                    let changed_bits = node.mode ^ mode;
                    // A mount clears the bits after a truncation, which may have cleared them already.
                    node.file().is_some()
                        && (changed_bits != 0 || self.has_posix_rules() && mode & SET_ID == 0)
                        && changed_bits & !(node.mode & SET_ID) == 0
                }
                _ => false,
            };
        if is_implied_by_write && !self.namespace.owns(identity, &node) {
            self.require_access_by_id(identity, id, &node, WRITE)?;
        } else if !self.namespace.owns(identity, &node) {
            return Err(MasterError::denied(self.visible_name_of(identity, id), Denial::Ownership));
        }
        let is_chown = owner.is_some() || group.is_some();
        if is_chown && !permission::overrides_ownership(identity) {
            self.check_new_owner(identity, &node, &requested, &self.visible_name_of(identity, id))?;
        }
        // As on Linux, only root and members of the group can set the set-group-ID bit.
        let may_set_group_id = self.rules.level < levels::POSIX_PERMISSIONS
            || is_implied_by_write
            || group.is_some()
            || permission::overrides_ownership(identity)
            || identity.groups.iter().any(|own| own == self.namespace.names.text(node.group));
        let mode = mode.map(|mode| if may_set_group_id { mode } else { mode & !SETGID_BIT });
        let mode = if mode.is_none() && is_chown { self.mode_after_chown(identity, &node) } else { mode };
        Ok(Plan::SetAttributes(identity, NewAttributes { mode, ..requested }))
    }

    pub(super) fn commit_set_attributes(
        &mut self,
        identity: &Identity,
        plan: &NewAttributes<'_>,
        at: UnixMs,
    ) -> MasterReply {
        let is_now = plan.modified == Some(NOW.into()) && self.rules.level >= levels::WRITE_ATTRIBUTES;
        let modified = if is_now { Some(self.namespace.clock.time(at)) } else { plan.modified };
        self.commit_requested_attributes(&NewAttributes { modified, ..*plan }, at);
        MasterReply::Status(self.status_for_reply(identity, plan.node, ""))
    }

    /// Returns the status for the response to a change. The length of a file with an open tail is unknown
    /// here, so a client that needs it must query it.
    fn status_for_reply(&self, identity: &Identity, id: FileId, path: &str) -> FileStatus {
        let node = self.namespace.existing_node(id);
        // Responses are stored in the deduplication table, so they must be the same on all masters.
        if self.rules.level < levels::WRITE_ATTRIBUTES {
            return self.namespace.status(id, &node, path);
        }
        self.status_for(identity, id, &node, path)
    }

    /// Whether a file was unlinked and is retained only for clients that have it open.
    pub(super) fn is_unlinked(&self, id: FileId) -> bool {
        let top = self.namespace.top_of(id).unwrap_or(id);
        self.trash.of_node(top).is_some_and(|(_, deleted)| deleted.is_unlinked())
    }

    /// Checks that `identity` may change a file's data. The owner may do so regardless of the mode, because
    /// programs create read-only files and then write to them.
    pub(super) fn check_writable(
        &self,
        identity: &Identity,
        id: FileId,
        node: &Node,
    ) -> Result<(), MasterError> {
        node.regular_file(|| self.visible_name_of(identity, id))?;
        if self.supports_mounts() && self.namespace.owns(identity, node) {
            return Ok(());
        }
        self.require_access_by_id(identity, id, node, WRITE)
    }
}
