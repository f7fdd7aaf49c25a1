//! Checks that the counters of every directory equal a walk of its tree, in the live tree and in the
//! restorable trash (invariant 65). Nothing repairs a counter, so an error stays until a sample finds it.

use cairn_core::id::FileId;
use cairn_core::master::Master;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{FileKind, FileStatus};

use crate::cluster::Cluster;
use crate::cluster::per_node::PerNode;
use crate::violation::Violations;

pub(crate) const NAME: &str = "usage";

/// The average number of nodes that the walks may visit for each log record.
const VISITS_PER_RECORD: u64 = 12;

const ROOT: FileId = FileId(1);

/// What a walk has found below a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Totals {
    bytes: u64,
    files: u64,
    directories: u64,
}

/// Walks the catalog of one master as often as the budget allows, that of each master that has just loaded
/// a checkpoint or its log, and that of each master whose recount has advanced.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let mut last_checked: PerNode<(u64, Option<FileId>)> = PerNode::default();
    let mut next_index = 0;
    cluster.world.observe(move |_, name, master: &Master| {
        let index = master.applied_index();
        let last_checked = last_checked.of(name);
        if index == last_checked.0 {
            return;
        }
        let catalog = master.catalog();
        let (previous_index, cursor) = std::mem::replace(last_checked, (index, catalog.recount_cursor()));
        let has_loaded = previous_index == 0 || index < previous_index;
        if index < next_index && !has_loaded && cursor == last_checked.1 {
            return;
        }
        match compare(catalog) {
            Ok(visited) => next_index = next_index.max(index + visited / VISITS_PER_RECORD),
            Err(text) => violations.add(NAME, format!("after record {index} on {name}, {text}")),
        }
    });
}

/// Walks the catalog of each master.
pub fn check(cluster: &Cluster, violations: &Violations) {
    for name in cluster.masters() {
        if let Some(Err(text)) = cluster.inspect_master(&name, |master| compare(master.catalog())) {
            violations.add(NAME, format!("on {name}, {text}"));
        }
    }
}

/// Compares all counters, and returns the number of nodes visited.
pub(super) fn compare(catalog: &Catalog) -> Result<u64, String> {
    let mut visited = 0;
    for top in catalog.restorable_trash().into_iter().chain([ROOT]) {
        let totals = walk(catalog, top)?;
        visited += 1 + totals.files + totals.directories;
    }
    Ok(visited)
}

fn walk(catalog: &Catalog, directory: FileId) -> Result<Totals, String> {
    let mut totals = Totals::default();
    let Some(stored) = catalog.counters(directory) else { return Ok(totals) };
    let is_counted = |file: &FileStatus| catalog.recount_cursor().is_none_or(|cursor| file.node < cursor);
    for entry in catalog.children(directory) {
        if entry.directory {
            let below = walk(catalog, entry.node)?;
            totals.bytes += below.bytes;
            totals.files += below.files;
            totals.directories += below.directories + 1;
        } else {
            totals.bytes +=
                if entry.kind == FileKind::Regular && is_counted(&entry) { entry.length } else { 0 };
            totals.files += 1;
        }
    }
    if totals == (Totals { bytes: stored.bytes, files: stored.files, directories: stored.directories }) {
        return Ok(totals);
    }
    let path = catalog.path_of(directory).unwrap_or_else(|| directory.to_string());
    Err(format!("{path} has the counters {stored:?}, but a walk finds {totals:?}"))
}
