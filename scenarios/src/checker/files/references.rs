//! Checks that the catalog keeps every chunk that a file needs, in the live tree, the trash and the
//! snapshots, and every file that is held open (invariant 89). A user would notice a missing chunk only by
//! reading that file after its replicas are gone. Also checks that each hole is one extent.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::error::MasterError;
use cairn_core::id::FileId;
use cairn_core::master::Master;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{MasterRequest, Message};

use crate::checker::stored;
use crate::cluster::{Cluster, Exemption, lock, root};
use crate::violation::Violations;

const NAME: &str = "references";

/// The average number of nodes and extents that the walks may visit for each log record.
const VISITS_PER_RECORD: u64 = 15;

const ROOT: FileId = FileId(1);

pub fn watch(cluster: &Cluster, violations: &Violations) {
    let ever_held: Arc<Mutex<BTreeSet<FileId>>> = Arc::default();
    let ever_held_handle = ever_held.clone();
    cluster.world.observe_messages(move |_, _, _, message| {
        if let Message::MasterRequest { body: MasterRequest::HoldFiles { hold, .. }, .. } = message {
            lock(&ever_held_handle).extend(hold.iter().map(|hold| hold.file));
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut next_index = 0;
    cluster.world.observe_master(move |_, master: &Master| {
        let index = master.applied_index();
        if index < next_index {
            return;
        }
        let mut walk = Walk { cluster: &cluster_handle, catalog: master.catalog(), visited: 0 };
        let result = walk.check_all(&lock(&ever_held));
        violations.add_err(NAME, result.map_err(|text| format!("after record {index}, {text}")));
        next_index = index + 1 + walk.visited / VISITS_PER_RECORD;
    });
}

struct Walk<'a> {
    cluster: &'a Cluster,
    catalog: &'a Catalog,
    visited: u64,
}

impl Walk<'_> {
    fn check_all(&mut self, ever_held: &BTreeSet<FileId>) -> Result<(), String> {
        let catalog = self.catalog;
        for top in catalog.restorable_trash().into_iter().chain([ROOT]) {
            self.check_tree(top)?;
        }
        for file in ever_held.iter().filter(|file| catalog.is_held(**file)) {
            let status =
                catalog.stat_file(&root(), *file).map_err(|error| format!("{file} is held, but {error}"))?;
            self.check_file(status.id, false)?;
        }
        for snapshot in stored::snapshots(catalog)? {
            for (path, status) in stored::regular_files(catalog, stored::snapshot_path(&snapshot))? {
                self.check_file(status.id, true).map_err(|text| format!("in {path}, {text}"))?;
            }
        }
        Ok(())
    }

    fn check_tree(&mut self, node: FileId) -> Result<(), String> {
        if !self.catalog.is_directory(node) {
            return self.check_file(node, false);
        }
        for entry in self.catalog.children(node) {
            self.check_tree(if entry.directory { entry.node } else { entry.id })?;
        }
        Ok(())
    }

    /// Checks the file that has this node id, content id or hard link.
    fn check_file(&mut self, id: FileId, is_in_snapshot: bool) -> Result<(), String> {
        let catalog = self.catalog;
        let listed = match catalog.list_extents(&root(), catalog.resolve_hard_link(id), 0, usize::MAX) {
            Ok(listed) => listed,
            // Symbolic links and special files have no data.
            Err(MasterError::InvalidArgument(_)) => return Ok(()),
            Err(error) => return Err(format!("cannot list the extents of {id}: {error}")),
        };
        let content = listed.file;
        // A run goes from a level without marked holes straight to the latest, so it has no split ones.
        if let Some(pair) = listed.extents.windows(2).find(|pair| pair[0].is_hole && pair[1].is_hole) {
            return Err(format!(
                "the hole at {} of {content} consists of several extents",
                pair[0].file_offset
            ));
        }
        let plan = catalog
            .plan_by_content_id(&root(), content, 0, u64::MAX, usize::MAX)
            .map_err(|error| format!("cannot locate {content}: {error}"))?;
        self.visited += 1 + plan.extents.len() as u64;
        let covered: u64 = plan.extents.iter().map(|extent| extent.length).sum();
        if covered != plan.length {
            return Err(format!("{content} has {} bytes, but chunks for only {covered}", plan.length));
        }
        for extent in plan.extents.iter().filter(|extent| !extent.is_hole) {
            let chunk = extent.chunk.chunk;
            let end = extent.chunk_offset + extent.length;
            // The log that a backup replaced may have had a longer seal.
            if catalog.sealed(chunk).is_some_and(|sealed| sealed.length < end)
                && !self.cluster.exempts(Exemption::AcceptedBackup, catalog.adopted().is_some())
            {
                return Err(format!("{content} needs {end} bytes of {chunk}, which is sealed with fewer"));
            }
            if is_in_snapshot && catalog.is_after_snapshots(chunk) {
                return Err(format!("{content} needs {chunk}, which counts as newer than all snapshots"));
            }
            if !is_in_snapshot && catalog.is_snapshot_only(chunk) {
                return Err(format!("{content} needs {chunk}, which counts as needed only by snapshots"));
            }
        }
        Ok(())
    }
}
