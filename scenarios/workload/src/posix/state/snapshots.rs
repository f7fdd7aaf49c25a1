//! Snapshot operations of the POSIX workload's model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Kind, RejectionReason, SnapshotState, State};
use crate::posix::PosixOp;

impl State {
    pub(super) fn snapshots_of(
        &mut self,
        directory: &str,
    ) -> Result<&mut BTreeMap<String, SnapshotState>, RejectionReason> {
        match &mut self.node_mut(directory).ok_or("there is no such directory")?.kind {
            Kind::Directory(snapshots) => Ok(snapshots),
            _ => Err("only directories have snapshots"),
        }
    }

    pub(super) fn snapshot(&mut self, directory: &str, name: &str) -> Result<(), RejectionReason> {
        let mut frozen = self.clone();
        frozen.trash.clear();
        frozen.held.clear();
        let named: BTreeSet<u32> = frozen.names.values().copied().collect();
        frozen.nodes.retain(|id, _| named.contains(id));
        self.add_snapshot(
            directory,
            name,
            SnapshotState { directory: directory.into(), state: Arc::new(frozen) },
        )
    }

    fn add_snapshot(
        &mut self,
        directory: &str,
        name: &str,
        snapshot_state: SnapshotState,
    ) -> Result<(), RejectionReason> {
        let previous = self.snapshots_of(directory)?.insert(name.into(), snapshot_state);
        previous.map_or(Ok(()), |_| Err("a snapshot with this name exists"))
    }

    pub(super) fn rename_snapshot(
        &mut self,
        directory: &str,
        name: &str,
        to: &str,
    ) -> Result<(), RejectionReason> {
        let snapshot_state = self.snapshots_of(directory)?.remove(name).ok_or("there is no such snapshot")?;
        self.add_snapshot(directory, to, snapshot_state)
    }

    pub(super) fn drop_snapshots_below(&mut self, path: &str) {
        for path in self.below(path).map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            self.snapshots_of(&path).into_iter().for_each(BTreeMap::clear);
        }
    }

    /// Recreates all nodes from the snapshot. Directories that keep their paths keep their own snapshots
    /// and limits.
    pub(super) fn restore_snapshot(
        &mut self,
        directory: &str,
        name: &str,
        keep_as: &str,
    ) -> Result<(), RejectionReason> {
        let snapshot_state =
            self.snapshots_of(directory)?.get(name).ok_or("there is no such snapshot")?.clone();
        self.snapshot(directory, keep_as)?;
        let (mut snapshots, mut quotas) = (BTreeMap::new(), BTreeMap::new());
        for (below, id) in self.remove_subtree(directory) {
            quotas.extend(self.nodes[&id].quota.map(|quota| (below.clone(), quota)));
            snapshots.extend(
                self.nodes[&id].snapshots().filter(|all| !all.is_empty()).map(|all| (below, all.clone())),
            );
        }
        let mut new_ids = BTreeMap::new();
        for (path, old_id) in snapshot_state.state.below(&snapshot_state.directory) {
            let below = &path[snapshot_state.directory.len()..];
            let mut node = snapshot_state.state.nodes[&old_id].clone();
            if let Kind::Directory(own_snapshots) = &mut node.kind {
                *own_snapshots = snapshots.remove(below).unwrap_or_default();
                node.quota = quotas.remove(below);
            }
            let id = *new_ids.entry(old_id).or_insert_with(|| {
                self.last_id += 1;
                self.last_id
            });
            self.nodes.insert(id, node);
            self.names.insert(format!("{directory}{below}"), id);
        }
        self.trash.retain(|(path, _)| !path.starts_with(&format!("{directory}/")));
        self.was_restored = true;
        let keeps_all = snapshots.is_empty() && quotas.is_empty();
        if keeps_all { Ok(()) } else { Err("a directory with snapshots or limits would be removed") }
    }

    /// Returns whether the model can predict an operation's result. Which files a snapshot restore replaces
    /// depends on timestamps, which the model lacks; that affects the trash, and hard links from outside the
    /// directory.
    pub fn can_predict(&self, posix_op: &PosixOp) -> bool {
        match posix_op {
            PosixOp::Restore { path } => {
                !self.was_restored || self.trash.iter().any(|(deleted_path, _)| deleted_path == path)
            }
            PosixOp::RestoreSnapshot { directory, .. } => {
                let inside: Vec<u32> = self.below(directory).map(|(_, id)| id).collect();
                let all = self.names.values().chain(self.trash.iter().flat_map(|(_, names)| names.values()));
                all.filter(|id| inside.contains(id)).count() == inside.len()
            }
            _ => true,
        }
    }
}
