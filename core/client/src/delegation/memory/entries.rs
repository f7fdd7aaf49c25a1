//! Creates, deletes and renames the entries of delegated directories, by the master's rules.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Answer, Memory, Moment, Node, Turn, contents, done, refused, stored_change_time, told};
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

/// Whether the log accepts a new entry with this name.
fn is_storable(name: &str, at: Moment) -> bool {
    at.is_upgraded || !name::is_escaped(name)
}

impl Memory {
    pub(super) fn make(
        &mut self,
        turn @ (number, at): Turn,
        path: &str,
        mode: u16,
        (kind, target): (FileKind, &str),
    ) -> Option<Answer> {
        let named = path.strip_suffix('/').filter(|_| kind == FileKind::Regular);
        let (parent, name, there) = self.at(named.unwrap_or(path))?;
        let node_kind = match kind {
            FileKind::Regular if target.is_empty() && named.is_some() => NodeKind::Directory,
            FileKind::Regular if target.is_empty() => NodeKind::File,
            // The master validates targets in escaped form, which end in NUL.
            FileKind::Link if (1..=MAX_PATH_BYTES).contains(&target.len()) && !target.contains('\0') => {
                NodeKind::Symlink
            }
            _ => return None,
        };
        let requested = CreationMode::decode(mode).filter(|_| is_storable(name, at))?;
        if there.is_some() {
            return refused(MasterError::AlreadyExists(path.into()));
        }
        let (above, directory) = (self.nodes.get(&parent)?, named.is_some());
        let FileStatus { mode: parent_mode, group, default_acl, pack_key, .. } = &above.status;
        let depends_on_groups = !directory && parent_mode & requested.unmasked & SET_GROUP_ID != 0;
        (!depends_on_groups || self.may_set_group_id(group)).then_some(())?;
        let inherited = acl::inherit(
            Parent { mode: *parent_mode, group, default: default_acl.as_deref() },
            &self.creator,
            NewNode { kind: node_kind, mode: requested.unmasked, umask: requested.umask() },
        );
        let stored = if node_kind == NodeKind::File { self.options.1 } else { StorageOptions::default() };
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
        status.replication = stored.replication;
        status.chunk_bytes = stored.chunk_bytes;
        status.pack_key = *pack_key;
        status.set_times(at.time, None);
        let room = if directory { above.room - name.len() - 1 } else { contents::MAX_EDITS };
        let response = told(MasterReply::Status(status.clone().with_path(path.into())));
        self.nodes.insert(number, Node { status, is_known: true, parent, names: BTreeMap::new(), room });
        self.put(parent, name, Some(number), at);
        let change = DelegatedChange::Make { path: path.into(), mode, kind, target: target.into() };
        done(response, turn, change, &[number, parent])
    }

    /// Points a name at a node, or removes it. Returns the node that it referred to before.
    fn put(&mut self, directory: FileId, name: &str, node: Option<FileId>, at: Moment) -> Option<FileId> {
        let Node { names, status, .. } = self.nodes.get_mut(&directory)?;
        let before = match node {
            Some(node) => names.insert(name.into(), node),
            None => names.remove(name),
        };
        status.length = names.len() as u64;
        let changed = stored_change_time(status).map(|before| if at.is_upgraded { at.time } else { before });
        status.set_times(at.time, changed);
        before
    }

    pub(super) fn unlink(
        &mut self,
        turn: Turn,
        path: &str,
        directory: bool,
        keep_ms: Option<u64>,
    ) -> Option<Answer> {
        let (parent, name, there) = self.at(path)?;
        let there =
            there.filter(|there| there.status.directory == directory && keep_ms <= Some(MAX_KEEP_MS))?;
        if !there.names.is_empty() {
            return refused(MasterError::NotEmpty(path.into()));
        }
        let gone = self.put(parent, name, None, turn.1)?;
        self.nodes.remove(&gone);
        let change = DelegatedChange::Unlink { path: path.into(), directory, keep_ms };
        done(told(MasterReply::Trashed(TrashId(0))), turn, change, &[parent])
    }

    /// Renames a file. Directories are left to the master, because paths below them could become too long.
    pub(super) fn rename(
        &mut self,
        turn @ (_, at): Turn,
        (from, to): (&str, &str),
        replace: bool,
        keep_ms: Option<u64>,
    ) -> Option<Answer> {
        let ((old, name, moved), (new, new_name, there)) = (self.at(from)?, self.at(to)?);
        let moved = moved.filter(|moved| !moved.status.directory)?.status.node;
        let is_replaced = |there: &Node| {
            replace && !there.status.directory && there.status.node != moved && keep_ms <= Some(MAX_KEEP_MS)
        };
        (there.is_none_or(is_replaced) && is_storable(new_name, at)).then_some(())?;
        self.put(old, name, None, at);
        let replaced = self.put(new, new_name, Some(moved), at);
        replaced.iter().for_each(|replaced| drop(self.nodes.remove(replaced)));
        let node = self.nodes.get_mut(&moved)?;
        (node.parent, node.status.path) = (new, new_name.into());
        if at.is_upgraded {
            node.status.set_times(node.status.modified_at(), Some(at.time));
        }
        let change = DelegatedChange::Move { from: from.into(), to: to.into(), keep_ms };
        // Include the replaced file: if this step is lost, a sync of the new name refers to that one.
        let files: Vec<FileId> = [moved, old, new].into_iter().chain(replaced).collect();
        done(told(MasterReply::Trashed(TrashId(0))), turn, change, &files)
    }
}
