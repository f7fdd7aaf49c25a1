//! Finds files that have lost data in partially referenced chunks.
//!
//! This needs a scan, because the chunk table names only the pack of such a chunk. The chunk may also be
//! healthy but too short for some of its files: if more disks fail than the replication tolerates, it is
//! sealed without the data that only those disks held.

use alloc::vec::Vec;

use super::chunks::{Chunk, ChunkState};
use crate::Catalog;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;

/// The maximum number of files and extents examined for one page, unless a single file has more.
const SCAN_BUDGET: Limit<usize> = Limit::new("missing_data.scan_budget", 20_000, 1);

impl Catalog {
    /// Returns up to `limit` files with missing data, in id order from `first`, each with its first affected
    /// chunk. Also returns the id at which to continue, if there may be more. `has_replica` reports whether
    /// any replica of a chunk exists.
    pub fn files_with_missing_data(
        &self,
        first: FileId,
        limit: usize,
        has_replica: impl Fn(ChunkId, &Chunk) -> bool,
    ) -> (Vec<(FileId, ChunkId)>, Option<FileId>) {
        let readable_length = |id: ChunkId| match self.chunk(id) {
            // For any other chunk, the table names the file.
            Some(chunk) if !chunk.is_partially_referenced => u64::MAX,
            Some(chunk) if !has_replica(id, &chunk) => 0,
            Some(Chunk { state: ChunkState::Sealed { length, .. }, .. }) => length,
            _ => u64::MAX,
        };
        let mut files = Vec::new();
        let mut next = first;
        let mut examined = 0;
        // Consecutive extents are usually in the same chunk, so cache the last lookup.
        let mut last_readable = None;
        while examined < SCAN_BUDGET.get() && files.len() < limit {
            let Some((id, node)) = self.namespace.node_from(next) else { return (files, None) };
            next = FileId(id.0 + 1);
            examined += 1;
            // A nameless file is a pack, or holds the old extents of moved data.
            let Some(file) = node.file().filter(|_| !node.name.is_empty()) else { continue };
            for (_, _, extent) in self.namespace.extents.from(id, file, 0) {
                examined += 1;
                let readable = match last_readable {
                    Some((chunk, length)) if chunk == extent.chunk => length,
                    _ => readable_length(extent.chunk),
                };
                last_readable = Some((extent.chunk, readable));
                if u64::from(extent.offset) + u64::from(extent.length) > readable {
                    files.push((id, extent.chunk));
                    break;
                }
            }
        }
        (files, Some(next))
    }
}
