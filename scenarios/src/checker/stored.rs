//! Lists all files and snapshots directly from the master's catalog.

use std::collections::BTreeMap;

use cairn_core::master::catalog::Catalog;
use cairn_core::message::{ExtentPlan, FileKind, FileStatus, Identity, SnapshotStatus};

/// Returns the superuser's identity.
pub(super) fn root() -> Identity {
    Identity { user: "root".into(), groups: Vec::new() }
}

pub(super) fn snapshots(catalog: &Catalog) -> Vec<SnapshotStatus> {
    catalog.list_snapshots(&root(), None, &BTreeMap::new()).unwrap_or_default().0
}

/// Returns the path of a snapshot's directory.
pub(super) fn snapshot_path(snapshot: &SnapshotStatus) -> String {
    format!("{}/.snapshot/{}", snapshot.path.trim_end_matches('/'), snapshot.name)
}

/// Returns the path, attributes and extents of each regular file below a directory. The root is the empty string.
pub(super) fn files_below(catalog: &Catalog, top: String) -> Vec<(String, FileStatus, Vec<ExtentPlan>)> {
    let root = root();
    let mut pending = vec![top];
    let mut files = Vec::new();
    while let Some(directory) = pending.pop() {
        let listed_path = if directory.is_empty() { "/" } else { &directory };
        for status in catalog.list(&root, listed_path, None, u32::MAX).map_or(Vec::new(), |(page, _)| page) {
            let path = format!("{directory}/{}", status.path);
            if status.directory {
                pending.push(path);
                continue;
            }
            if status.kind != FileKind::Regular {
                continue;
            }
            let extents = catalog.referenced_ranges(status.id);
            files.push((path, status, extents));
        }
    }
    files
}
