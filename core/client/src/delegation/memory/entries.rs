//! Creates, deletes and renames the entries of delegated directories, by the master's rules.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{LocalOutcome, Memory, Moment, NextStep, Node, applied, contents, rejected, stored_change_time};
use crate::ClientResponse;
use cairn_core_types::access::acl::{self, NewNode, NodeKind, Parent, SET_GROUP_ID};
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::message::{
    CreationMode, DelegatedChange, FileKind, FileStatus, MasterReply, StorageOptions,
};
use cairn_core_types::name;

/// A longer retention means that the deleted file is open. Closing it needs its trash id, which only the
/// master can assign.
const MAX_KEEP_MS: u64 = 60_000;

/// The arguments of a `MakeNode` request.
pub(super) struct NewEntry<'a> {
    pub(super) path: &'a str,
    pub(super) mode: u16,
    pub(super) kind: FileKind,
    pub(super) target: &'a str,
}

/// The arguments of a `Move` request.
pub(super) struct Rename<'a> {
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    pub(super) replace: bool,
    pub(super) keep_ms: Option<u64>,
}

/// Whether the log accepts a new entry with this name.
fn is_storable(name: &str, at: Moment) -> bool {
    at.is_log_upgraded || !name::is_escaped(name)
}

impl Memory {
    pub(super) fn create(&mut self, next_step: NextStep, entry: NewEntry<'_>) -> Option<LocalOutcome> {
        let NewEntry { path, mode, kind, target } = entry;
        let NextStep { first_id: number, at } = next_step;
        let directory_path = if kind == FileKind::Regular { path.strip_suffix('/') } else { None };
        let (parent, name, existing) = self.entry_at(directory_path.unwrap_or(path))?;
        let node_kind = match kind {
            FileKind::Regular if target.is_empty() && directory_path.is_some() => NodeKind::Directory,
            FileKind::Regular if target.is_empty() => NodeKind::File,
            // The master validates targets in escaped form, which end in NUL.
            FileKind::Link if (1..=MAX_PATH_BYTES).contains(&target.len()) && !target.contains('\0') => {
                NodeKind::Symlink
            }
            _ => return None,
        };
        if !is_storable(name, at) {
            return None;
        }
        let requested = CreationMode::decode(mode)?;
        if existing.is_some() {
            return rejected(MasterError::AlreadyExists(path.into()));
        }
        let parent_node = self.nodes.get(&parent)?;
        let directory = directory_path.is_some();
        let FileStatus { mode: parent_mode, group, default_acl, pack_key, .. } = &parent_node.status;
        let depends_on_groups = !directory && parent_mode & requested.unmasked & SET_GROUP_ID != 0;
        if depends_on_groups && !self.may_set_group_id(group) {
            return None;
        }
        let inherited = acl::inherit(
            Parent { mode: *parent_mode, group, default: default_acl.as_deref() },
            &self.creator,
            NewNode { kind: node_kind, mode: requested.unmasked, umask: requested.umask() },
        );
        let options =
            if node_kind == NodeKind::File { self.resolved_options } else { StorageOptions::default() };
        let mut status = FileStatus::default().with_path(name.into());
        status.id = number;
        status.node = number;
        status.directory = directory;
        status.kind = kind;
        status.notes = target.into();
        status.mode = inherited.mode;
        status.owner = self.creator.user.clone();
        status.group = inherited.group.into();
        status.acl = inherited.access.cloned().map(Box::new);
        status.default_acl = inherited.default.cloned().map(Box::new);
        status.names = 1;
        status.replication = options.replication;
        status.chunk_bytes = options.chunk_bytes;
        status.pack_key = *pack_key;
        status.set_times(at.time, None);
        let room = if directory { parent_node.room - name.len() - 1 } else { contents::MAX_EDITS };
        let response = ClientResponse::Master(MasterReply::Status(status.clone().with_path(path.into())));
        self.nodes
            .insert(number, Node { status, is_status_current: true, parent, names: BTreeMap::new(), room });
        self.set_entry(parent, name, Some(number), at);
        let change = DelegatedChange::Make { path: path.into(), mode, kind, target: target.into() };
        applied(response, next_step, change, &[number, parent])
    }

    /// Points a name at a node, or removes it. Returns the node that it referred to before.
    fn set_entry(
        &mut self,
        directory: FileId,
        name: &str,
        node: Option<FileId>,
        at: Moment,
    ) -> Option<FileId> {
        let Node { names, status, .. } = self.nodes.get_mut(&directory)?;
        let previous = match node {
            Some(node) => names.insert(name.into(), node),
            None => names.remove(name),
        };
        status.length = names.len() as u64;
        let changed =
            stored_change_time(status).map(|previous| if at.is_log_upgraded { at.time } else { previous });
        status.set_times(at.time, changed);
        previous
    }

    pub(super) fn unlink(
        &mut self,
        next_step: NextStep,
        path: &str,
        directory: bool,
        keep_ms: Option<u64>,
    ) -> Option<LocalOutcome> {
        let (parent, name, existing) = self.entry_at(path)?;
        let existing = existing
            .filter(|existing| existing.status.directory == directory && keep_ms <= Some(MAX_KEEP_MS))?;
        if !existing.names.is_empty() {
            return rejected(MasterError::NotEmpty(path.into()));
        }
        let removed = self.set_entry(parent, name, None, next_step.at)?;
        self.nodes.remove(&removed);
        let change = DelegatedChange::Unlink { path: path.into(), directory, keep_ms };
        applied(ClientResponse::Master(MasterReply::Trashed(TrashId::NONE)), next_step, change, &[parent])
    }

    /// Renames a file. Directories are left to the master, because paths below them could become too long.
    pub(super) fn rename(&mut self, next_step: NextStep, rename: Rename<'_>) -> Option<LocalOutcome> {
        let Rename { from, to, replace, keep_ms } = rename;
        let at = next_step.at;
        let (old_parent, name, moved) = self.entry_at(from)?;
        let (new_parent, new_name, existing) = self.entry_at(to)?;
        let moved = moved.filter(|moved| !moved.status.directory)?.status.node;
        let is_replaceable = |existing: &Node| {
            replace
                && !existing.status.directory
                && existing.status.node != moved
                && keep_ms <= Some(MAX_KEEP_MS)
        };
        if !existing.is_none_or(is_replaceable) || !is_storable(new_name, at) {
            return None;
        }
        self.set_entry(old_parent, name, None, at);
        let replaced = self.set_entry(new_parent, new_name, Some(moved), at);
        if let Some(replaced) = replaced {
            self.nodes.remove(&replaced);
        }
        let node = self.nodes.get_mut(&moved)?;
        node.parent = new_parent;
        node.status.path = new_name.into();
        if at.is_log_upgraded {
            node.status.set_times(node.status.modified_at(), Some(at.time));
        }
        let change = DelegatedChange::Move { from: from.into(), to: to.into(), keep_ms };
        // Include the replaced file: if this step is lost, a sync of the new name refers to that one.
        let files: Vec<FileId> = [moved, old_parent, new_parent].into_iter().chain(replaced).collect();
        applied(ClientResponse::Master(MasterReply::Trashed(TrashId::NONE)), next_step, change, &files)
    }
}
