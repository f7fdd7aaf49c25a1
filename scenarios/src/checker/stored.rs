//! Lists all files and snapshots directly from the master's catalog.

use std::collections::BTreeMap;

use cairn_core::master::catalog::Catalog;
use cairn_core::message::{ExtentPlan, FileKind, FileStatus, Identity, SnapshotStatus};

/// Returns the superuser's identity.
pub(super) fn root() -> Identity {
    Identity { user: "root".into(), groups: Vec::new() }
}

pub(super) fn snapshots(catalog: &Catalog) -> Result<Vec<SnapshotStatus>, String> {
    let listed = catalog.list_snapshots(&root(), None, &BTreeMap::new());
    listed.map(|(snapshots, _)| snapshots).map_err(|error| format!("cannot list the snapshots: {error}"))
}

/// Returns the path of a snapshot's directory.
pub(super) fn snapshot_path(snapshot: &SnapshotStatus) -> String {
    format!("{}/.snapshot/{}", snapshot.path.trim_end_matches('/'), snapshot.name)
}

/// Returns the path and attributes of each regular file below a directory. The root is the empty string.
pub(super) fn regular_files(catalog: &Catalog, top: String) -> Result<Vec<(String, FileStatus)>, String> {
    let mut pending = vec![top];
    let mut files = Vec::new();
    while let Some(directory) = pending.pop() {
        for status in entries(catalog, if directory.is_empty() { "/" } else { &directory })? {
            let path = format!("{directory}/{}", status.path);
            if status.directory {
                pending.push(path);
            } else if status.kind == FileKind::Regular {
                files.push((path, status));
            }
        }
    }
    Ok(files)
}

/// Like [`regular_files`], with the extents of each file.
pub(super) fn files_below(
    catalog: &Catalog,
    top: String,
) -> Result<Vec<(String, FileStatus, Vec<ExtentPlan>)>, String> {
    let with_extents = |(path, status): (String, FileStatus)| {
        // `referenced_ranges` returns no extents for a file that it cannot find.
        catalog
            .list_extents(&root(), status.id, 0, 0)
            .map_err(|error| format!("cannot locate {path}: {error}"))?;
        let extents = catalog.referenced_ranges(status.id);
        Ok((path, status, extents))
    };
    regular_files(catalog, top)?.into_iter().map(with_extents).collect()
}

/// Like [`files_below`] for the root, with each standby's working tree in place of its published snapshot.
pub(super) fn live_files(catalog: &Catalog) -> Result<Vec<(String, FileStatus, Vec<ExtentPlan>)>, String> {
    let top = catalog.stat(&root(), "/").map_err(|error| format!("cannot find the root: {error}"))?;
    let mut pending = catalog.children(top.node);
    let mut files = Vec::new();
    while let Some(status) = pending.pop() {
        if status.directory {
            pending.extend(catalog.children(status.node));
        } else if status.kind == FileKind::Regular {
            let extents = catalog.referenced_ranges(status.id);
            files.push((catalog.path_of(status.node).unwrap_or_default(), status, extents));
        }
    }
    Ok(files)
}

/// Returns all pages of a directory.
fn entries(catalog: &Catalog, path: &str) -> Result<Vec<FileStatus>, String> {
    let mut entries: Vec<FileStatus> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.path.as_str());
        let page = catalog
            .list(&root(), path, after, u32::MAX)
            .map_err(|error| format!("cannot list {path}: {error}"))?;
        entries.extend(page.entries);
        if !page.more {
            return Ok(entries);
        }
    }
}
