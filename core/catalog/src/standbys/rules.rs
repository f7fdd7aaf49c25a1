//! Protects standbys: only the current mirror changes them, readers see only what is published, and the snapshots that
//! mirrors rely on can neither vanish nor be forged.

use alloc::format;
use alloc::vec::Vec;

use super::{Standby, invalid};
use crate::Catalog;
use crate::command::{Change, Touch};
use crate::names::namespace::ROOT;
use crate::names::path::Path;
use crate::names::permission;
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, FencingToken, FileStatus, Identity, MIRROR_SNAPSHOT_PREFIX};

impl Catalog {
    /// Rejects a change that would break a standby, or that comes from a fenced mirror.
    pub(crate) fn check_standby_rules(&self, change: &Change) -> Result<(), MasterError> {
        if !self.has_level(levels::MIRRORING) {
            return Ok(());
        }
        self.check_mirror_snapshots(change)?;
        let root = permission::as_root();
        let identity = change.user().unwrap_or(&root);
        let has_token = FencingToken::of(identity).is_some();
        if self.standbys.is_empty() && !has_token {
            return Ok(());
        }
        match change {
            // These alter nothing that is mirrored.
            Change::Standby { .. }
            | Change::SetFeed { .. }
            | Change::SetQuota { .. }
            | Change::SetClass { .. }
            | Change::SetCold { .. }
            | Change::KeepSnapshots { .. } => return Ok(()),
            Change::GrantTail { file, .. } if self.packs.contains(file) => return Ok(()),
            Change::ScheduledSnapshot { directory, .. } => {
                return self.check_snapshot_near_standby(*directory, false);
            }
            Change::Snapshot { path, .. } | Change::BorrowSnapshot { path, .. } => {
                let is_temporary = matches!(change, Change::BorrowSnapshot { .. });
                return self
                    .node_at(path)
                    .map_or(Ok(()), |id| self.check_snapshot_near_standby(id, is_temporary));
            }
            Change::RestoreSnapshot { path, .. } | Change::DeleteWithSnapshots { path, .. } => {
                if let Some(standby) = self.node_at(path).and_then(|id| self.standby_below(id)) {
                    return Err(self.read_only_error(identity, standby));
                }
            }
            _ => {}
        }
        for node in self.changed_nodes(change) {
            match self.standby_above(node) {
                Some((_, standby)) if standby.is_claimed_by(identity) && standby.cycle.is_some() => {}
                _ if has_token => {
                    return Err(MasterError::invalid(Reason::MirrorFenced, "the change was rejected"));
                }
                Some((directory, _)) => return Err(self.read_only_error(identity, directory)),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the nodes that `change` alters, or for a new name its directory.
    fn changed_nodes(&self, change: &Change) -> Vec<FileId> {
        // These reach a file through any of its names. Other changes by path alter only the name.
        let follows_link = matches!(
            change,
            Change::Chmod { .. } | Change::Chown { .. } | Change::SetModified { .. } | Change::Publish { .. }
        );
        let at = |path: &str| {
            let (node, _) = self.deepest_at(path);
            if follows_link { self.namespace.link_target(node) } else { node }
        };
        // Its sources are only read.
        if let Change::Concat { to, .. } = change {
            return Vec::from([at(to)]);
        }
        let mut nodes = Vec::new();
        change.for_each_touch(&mut |touch| match touch {
            Touch::Path(path) | Touch::TreeAt(path) => nodes.push(at(path)),
            Touch::File(file) | Touch::Tree(file) | Touch::Attributes { file, .. } => nodes.push(file),
            Touch::Upload(upload) => nodes.extend(self.upload(upload).map(|upload| at(&upload.path))),
            Touch::RestoreTarget { entry, path, to } => {
                let deleted = entry.and_then(|entry| self.trash.entry(entry));
                nodes.push(at(to.or(deleted.map(|deleted| &*deleted.path)).unwrap_or(path)));
            }
            Touch::Edits(edits) => {
                let changes = edits.iter().filter(|edit| !matches!(edit, Edit::Move { .. }));
                nodes.extend(
                    changes.filter_map(|edit| edit.file().or_else(|| Some(at(edit.created_path()?)))),
                );
            }
        });
        nodes.dedup();
        nodes
    }

    fn read_only_error(&self, identity: &Identity, standby: FileId) -> MasterError {
        let name = self.visible_name_of(identity, standby);
        MasterError::invalid(Reason::ReadOnlySnapshot, format!("{name} is a standby, which shows a snapshot"))
    }

    fn check_snapshot_near_standby(&self, directory: FileId, is_temporary: bool) -> Result<(), MasterError> {
        let above = self.standby_above(directory);
        // The mirror could not delete a directory that has snapshots.
        if !is_temporary && above.is_some_and(|(standby, _)| standby != directory) {
            return invalid(
                "a directory inside a standby cannot have snapshots; take one of the standby".into(),
            );
        }
        let mut updating = self.standbys.0.iter().filter(|(_, standby)| standby.cycle.is_some());
        if above.is_some_and(|(_, standby)| standby.cycle.is_some())
            || updating.any(|(standby, _)| self.is_below(*standby, directory))
        {
            return invalid(
                "a mirror is updating a standby in this tree; try again when its cycle has ended".into(),
            );
        }
        Ok(())
    }

    fn check_mirror_snapshots(&self, change: &Change) -> Result<(), MasterError> {
        let is_reserved = |name: &str| name.starts_with(MIRROR_SNAPSHOT_PREFIX);
        let (identity, path, name) = match change {
            Change::RenameSnapshot { to: name, .. }
            | Change::RestoreSnapshot { keep_as: name, .. }
            | Change::BorrowSnapshot { name, .. }
                if is_reserved(name) =>
            {
                return invalid(format!(
                    "names that begin with {MIRROR_SNAPSHOT_PREFIX} are reserved for mirrors"
                ));
            }
            Change::Snapshot { identity, path, name, .. }
            | Change::DropSnapshot { identity, path, name }
            | Change::RenameSnapshot { identity, path, from: name, .. } => (identity, path, name),
            _ => return Ok(()),
        };
        if is_reserved(name) && !permission::is_root(identity) {
            return Err(MasterError::denied(path.as_str(), Denial::Root));
        }
        let is_needed = |standby: &Standby| {
            self.snapshot_name(standby.published) == name
                || standby.cycle.as_ref().is_some_and(|cycle| cycle.base.as_ref() == Some(name))
        };
        if self.node_at(path).and_then(|id| self.standbys.0.get(&id)).is_some_and(is_needed) {
            return invalid(format!("the standby {path} needs the snapshot {name} until it is promoted"));
        }
        Ok(())
    }

    /// Returns the standby at or above a node, under any of its names.
    pub(super) fn standby_above(&self, id: FileId) -> Option<(FileId, &Standby)> {
        let names = self.namespace.links_of(id).chain([id]).take_while(|_| !self.standbys.is_empty());
        let mut ancestors = names.flat_map(|name| self.ancestry(name));
        ancestors.find_map(|directory| Some((directory, self.standbys.0.get(&directory)?)))
    }

    /// Returns a standby at or below a directory.
    pub(super) fn standby_below(&self, directory: FileId) -> Option<FileId> {
        self.standbys.0.keys().copied().find(|standby| self.is_below(*standby, directory))
    }

    pub(crate) fn is_in_working_tree(&self, id: FileId) -> bool {
        self.standby_above(id).is_some()
    }

    /// Whether `directory` is a standby whose working tree is incomplete. Only root may then use the ids of its files.
    pub(crate) fn hides_working_tree(&self, identity: &Identity, directory: FileId) -> bool {
        self.standbys.0.get(&directory).is_some_and(|standby| standby.cycle.is_some())
            && !permission::is_root(identity)
    }

    /// Returns the snapshot that `identity` sees in place of `directory`.
    pub(crate) fn published_snapshot(&self, identity: &Identity, directory: FileId) -> Option<u16> {
        let standby = self.standbys.0.get(&directory)?;
        (!standby.is_claimed_by(identity)).then_some(standby.published)
    }

    /// Returns the standby on `path`, and the number of components that lead to it.
    pub(crate) fn standby_on(&self, path: &Path<'_>) -> Option<(FileId, usize)> {
        let mut directory = ROOT;
        for (index, name) in path.parts().iter().enumerate().take_while(|_| !self.standbys.is_empty()) {
            directory = self.namespace.entry(directory, name)?;
            if self.standbys.contains(directory) {
                return Some((directory, index + 1));
            }
        }
        None
    }

    /// Gives the status of a standby its published attributes. It keeps its id, so that a mount rooted at it advances.
    pub(crate) fn show_published(&self, identity: &Identity, status: &mut FileStatus) {
        if let Some(namespace) =
            self.published_snapshot(identity, status.node).and_then(|number| self.snapshot_namespace(number))
        {
            *status = namespace.status(status.node, &namespace.existing_node(status.node), &status.path);
        }
    }
}
