//! Protects standbys: only the current mirror changes them, and the snapshots that mirrors rely on can
//! neither vanish nor be forged.

use alloc::format;
use alloc::vec::Vec;

use super::{Standby, invalid};
use crate::Catalog;
use crate::command::{Change, Touch};
use crate::names::permission;
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, FencingToken, Identity, MIRROR_SNAPSHOT_PREFIX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotLifetime {
    Temporary,
    Lasting,
}

impl Catalog {
    /// Rejects a change that would break a standby, or that comes from a fenced mirror.
    pub fn check_standby_rules(&self, change: &Change) -> Result<(), MasterError> {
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
            // A mirror replaces a pack that has ended, but gives up if it is fenced.
            Change::GrantTail { file, .. } if self.packs.contains(file) || self.is_gone(*file) => {
                return Ok(());
            }
            Change::ScheduledSnapshot { directory, .. } => {
                return self.check_snapshot_near_standby(*directory, SnapshotLifetime::Lasting);
            }
            Change::Snapshot { path, .. } | Change::BorrowSnapshot { path, .. } => {
                let is_temporary = matches!(change, Change::BorrowSnapshot { .. });
                return self.node_at(path).map_or(Ok(()), |id| {
                    let lifetime =
                        if is_temporary { SnapshotLifetime::Temporary } else { SnapshotLifetime::Lasting };
                    self.check_snapshot_near_standby(id, lifetime)
                });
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

    fn is_gone(&self, file: FileId) -> bool {
        self.namespace.node(file).is_none() || self.is_discarded(file)
    }

    /// Returns the nodes that `change` alters, or for a new name its directory.
    fn changed_nodes(&self, change: &Change) -> Vec<FileId> {
        // These reach a file through any of its names. Other changes by path alter only the name.
        let follows_link = matches!(
            change,
            Change::Chmod { .. } | Change::Chown { .. } | Change::SetModified { .. } | Change::Publish { .. }
        );
        let at = |path: &str| {
            let node = self.deepest_at(path).node;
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

    fn check_snapshot_near_standby(
        &self,
        directory: FileId,
        lifetime: SnapshotLifetime,
    ) -> Result<(), MasterError> {
        let above = self.standby_above(directory);
        // The mirror could not delete a directory that has snapshots.
        if lifetime == SnapshotLifetime::Lasting && above.is_some_and(|(standby, _)| standby != directory) {
            return invalid(
                "a directory inside a standby cannot have snapshots; take one of the standby".into(),
            );
        }
        self.check_snapshot_during_cycles(directory)
    }

    /// Whether a snapshot is an earlier state of a standby that only `--keep` retains. No mirror needs it.
    pub(crate) fn is_standby_history(&self, directory: FileId, name: &str) -> bool {
        fn pair_of(name: &str) -> Option<&str> {
            Some(name.strip_prefix(MIRROR_SNAPSHOT_PREFIX)?.split_once('-')?.0)
        }
        self.standbys.0.get(&directory).is_some_and(|standby| {
            !self.is_needed_by(standby, name)
                && pair_of(name)
                    .is_some_and(|pair| pair_of(self.snapshot_name(standby.published)) == Some(pair))
        })
    }

    fn is_needed_by(&self, standby: &Standby, name: &str) -> bool {
        self.snapshot_name(standby.published) == name
            || standby.cycle.as_ref().is_some_and(|cycle| cycle.base.as_deref() == Some(name))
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
        let is_needed = |standby| self.is_needed_by(standby, name);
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
    pub(crate) fn standby_below(&self, directory: FileId) -> Option<FileId> {
        self.standbys.0.keys().copied().find(|standby| self.is_below(*standby, directory))
    }

    pub(crate) fn is_in_working_tree(&self, id: FileId) -> bool {
        self.standby_above(id).is_some()
    }
}
