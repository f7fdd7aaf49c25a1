//! Finds proposed changes that give a path a new meaning.
//!
//! The leader prepares some records from the applied catalog, but they name paths, which are resolved only
//! after all earlier proposals have been applied. Such a record must wait for those that would mislead it.

use alloc::string::String;
use alloc::vec::Vec;
use core::cell::LazyCell;

use crate::raft::RaftNode;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::Change;
use cairn_core_types::id::FileId;

/// Why a request must be repeated while [`moves_open_tail`] holds.
pub(crate) const LOG_IS_MOVING: &str = "an append log is just being moved";

/// Whether proposals may put a file with an open tail at or below one of `paths`. A copy or snapshot that is
/// logged now could then contain that file, without the records in its tail.
pub(crate) fn moves_open_tail(catalog: &Catalog, raft: &RaftNode, paths: &[String]) -> bool {
    // In a chain of moves, these can be two different proposals.
    moves_near(catalog, raft, paths) && moves_any_open_tail(catalog, raft)
}

/// Whether a proposal moves something to or from a place at, above or below one of `paths`.
fn moves_near(catalog: &Catalog, raft: &RaftNode, paths: &[String]) -> bool {
    let nearest = |path: &str| catalog.file_at(path).or_else(|| catalog.directory_for(path));
    // Usually no move is pending, and no path has to be resolved.
    let watched_nodes = LazyCell::new(|| paths.iter().map(|path| nearest(path)).collect::<Vec<_>>());
    let is_near = |moved: &String| {
        let exists = catalog.file_at(moved).is_some();
        let node = nearest(moved);
        watched_nodes.iter().any(|watched| match (node, *watched) {
            (Some(node), Some(watched)) => {
                catalog.is_below(node, watched) || exists && catalog.is_below(watched, node)
            }
            _ => true,
        })
    };
    raft.proposes(|change| match change {
        Change::Rename { from, to, .. }
        | Change::Move { from, to, .. }
        | Change::MoveWithWhiteout { from, to, .. }
        | Change::Publish { from, to, .. }
        | Change::Exchange { first: from, second: to, .. } => is_near(to) || is_near(from),
        Change::Link { to, .. } => is_near(to),
        Change::Restore { .. } => true,
        _ => false,
    })
}

fn moves_any_open_tail(catalog: &Catalog, raft: &RaftNode) -> bool {
    let has_tail = |node| {
        if catalog.is_directory(node) {
            !catalog.tails_below(node).is_empty()
        } else {
            catalog.tail(node).is_some()
        }
    };
    raft.proposes(|change| match change {
        Change::Link { file, .. } => has_tail(*file),
        Change::Restore { .. } => catalog.open_tails().any(|(file, tail)| {
            catalog.is_discarded(file)
                && catalog.chunk(tail).is_some_and(|chunk| !chunk.is_partially_referenced)
        }),
        _ => moved_by(catalog, change).any(has_tail),
    })
}

/// Whether a proposal may change which snapshot an automatic deletion names, or whether it has expired.
pub(crate) fn affects_deletion(catalog: &Catalog, raft: &RaftNode, deletion: &Change) -> bool {
    let Change::DropSnapshot { path, .. } = deletion else { return false };
    let Some(directory) = catalog.file_at(path) else { return false };
    raft.proposes(|change| match change {
        Change::KeepSnapshots { .. } | Change::RenameSnapshot { .. } | Change::DeleteWithSnapshots { .. } => {
            true
        }
        _ => moved_by(catalog, change).any(|node| catalog.is_below(directory, node)),
    })
}

/// Returns the nodes that `change` would move if it were applied now. Of several proposals that move one node
/// in turn, that finds only the first, which is enough.
fn moved_by(catalog: &Catalog, change: &Change) -> impl Iterator<Item = FileId> {
    let paths = match change {
        Change::Rename { from, .. } | Change::Move { from, .. } | Change::Publish { from, .. } => {
            [Some(from), None]
        }
        Change::MoveWithWhiteout { from, .. } => [Some(from), None],
        Change::Exchange { first, second, .. } => [Some(first), Some(second)],
        _ => [None, None],
    };
    paths.into_iter().flatten().filter_map(|path| catalog.file_at(path))
}
