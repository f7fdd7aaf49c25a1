//! Frees expired trash entries, and releases references to chunks.

use alloc::vec::Vec;

use super::files::chunks::Owner;
use super::names::namespace::NOWHERE;
use super::names::node::Kind;
use super::{Catalog, Event};
use cairn_core_types::id::{ChunkId, TrashId};
use cairn_core_types::invariant;
use cairn_core_types::message::QuotaLimits;
use cairn_core_types::reached;

/// When chunkservers free the replicas of a removed chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    AtOnce,
    AfterQuarantine,
}

impl Catalog {
    /// Frees an expired trash entry from the leaves up. One call visits at most `budget` nodes and extents;
    /// the next call continues from there.
    pub(super) fn commit_reclaim(&mut self, entry: TrashId, budget: u32, events: &mut Vec<Event>) {
        invariant!(self.trash.entry(entry).is_some(), "the plan names the missing {entry}");
        let Some(deleted) = self.trash.entry(entry) else { return };
        let disposal = if deleted.is_purged { Disposal::AtOnce } else { Disposal::AfterQuarantine };
        let mut cursor = deleted.reclaiming.unwrap_or(deleted.node);
        let mut references = Vec::new();
        for _ in 0..budget.max(1) {
            let mut node = self.namespace.existing_node(cursor);
            match &mut node.kind {
                Kind::Directory(directory) if directory.entries > 0 => {
                    cursor = self.namespace.last_entry(cursor).unwrap_or(cursor);
                    continue;
                }
                Kind::File(_) if self.is_held(cursor) => {
                    reached!("catalog.held_file_outlives_its_directory");
                    cursor = self.orphan(entry, cursor);
                    if cursor == NOWHERE {
                        break;
                    }
                    continue;
                }
                Kind::File(file) => {
                    if let Some(extent) = self.namespace.extents.pop(cursor, file) {
                        self.namespace.put(cursor, &node);
                        references.push((extent.chunk, Owner::File(cursor), extent.length));
                        continue;
                    }
                }
                Kind::Directory(_) | Kind::Special(..) | Kind::HardLink(_) => {}
            }
            self.leases.remove(cursor);
            if let Some(tail) = self.tails.erase(cursor) {
                references.push((tail, Owner::File(cursor), 0));
            }
            let file = match node.kind {
                Kind::HardLink(file) => self.namespace.remove_link(file, cursor),
                _ => None,
            };
            self.erase_xattrs(cursor);
            self.restrictions.remove(&cursor);
            self.classes.erase(cursor);
            self.snapshots.erase(cursor);
            self.feeds.erase(cursor);
            self.quotas.set(cursor, QuotaLimits::default());
            cursor = self.namespace.erase(cursor);
            if let Some(file) = file {
                // That was the file's last name.
                self.discard_hidden(file, self.latest, 0, self.namespace.existing_node(file).weight().bytes);
            }
            if cursor == NOWHERE {
                break;
            }
        }
        match cursor {
            NOWHERE => {
                self.trash.remove(entry);
            }
            _ => {
                reached!("catalog.reclaim_goes_on");
                self.trash.reclaim_at(entry, cursor);
            }
        }
        self.release(references, disposal, events);
    }

    /// Releases chunk references, each given as chunk, owner and byte count. A chunk that loses its last
    /// reference is removed by the same command (chunk protocol, rule 19).
    pub(super) fn release(
        &mut self,
        references: Vec<(ChunkId, Owner, u32)>,
        disposal: Disposal,
        events: &mut Vec<Event>,
    ) {
        let removed = references
            .into_iter()
            .filter(|(chunk, owner, length)| self.chunks.release(*chunk, *owner, *length));
        let chunks: Vec<ChunkId> = removed.map(|(chunk, ..)| chunk).collect();
        self.retire_chunks(chunks, disposal, events);
    }
}
