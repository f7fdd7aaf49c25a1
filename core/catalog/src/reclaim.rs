//! Frees expired trash entries, and releases references to chunks.

use alloc::vec::Vec;

use super::files::chunks::Owner;
use super::names::namespace::NOWHERE;
use super::names::node::Kind;
use super::{Catalog, Event};
use cairn_core_types::id::{ChunkId, TrashId};
use cairn_core_types::invariant;
use cairn_core_types::message::QuotaLimits;

impl Catalog {
    /// Frees an expired trash entry from the leaves up. One call visits at most `budget` nodes and extents;
    /// the next call continues from there.
    pub(super) fn commit_reclaim(&mut self, entry: TrashId, budget: u32, events: &mut Vec<Event>) {
        invariant!(self.trash.entry(entry).is_some(), "the plan names the missing {entry}");
        let Some(deleted) = self.trash.entry(entry) else { return };
        let at_once = deleted.is_purged;
        let mut at = deleted.reclaiming.unwrap_or(deleted.node);
        let mut doomed = Vec::new();
        for _ in 0..budget.max(1) {
            let mut node = self.namespace.known(at);
            match &mut node.kind {
                Kind::Directory(directory) if directory.entries > 0 => {
                    at = self.namespace.last_entry(at).unwrap_or(at);
                    continue;
                }
                Kind::File(_) if self.is_held(at) => {
                    at = self.orphan(entry, at);
                    if at == NOWHERE {
                        break;
                    }
                    continue;
                }
                Kind::File(file) => {
                    if let Some(extent) = self.namespace.extents.pop(at, file) {
                        self.namespace.put(at, &node);
                        doomed.push((extent.chunk, Owner::File(at), extent.length));
                        continue;
                    }
                }
                Kind::Directory(_) | Kind::Special(..) | Kind::Name(_) => {}
            }
            if let Some(tail) = self.tails.erase(at) {
                doomed.push((tail, Owner::File(at), 0));
            }
            let file = match node.kind {
                Kind::Name(file) => self.namespace.unname(file, at),
                _ => None,
            };
            self.erase_xattrs(at);
            self.classes.erase(at);
            self.snapshots.erase(at);
            self.quotas.set(at, QuotaLimits::default());
            at = self.namespace.erase(at);
            if let Some(file) = file {
                // That was the file's last name.
                self.discard_hidden(file, self.latest, 0, self.namespace.known(file).weight().bytes);
            }
            if at == NOWHERE {
                break;
            }
        }
        match at {
            NOWHERE => drop(self.trash.remove(entry)),
            _ => {
                cairn_core_types::reached!("catalog.reclaim_goes_on");
                self.trash.reclaim_at(entry, at);
            }
        }
        self.release(doomed, at_once, events);
    }

    /// Releases chunk references, each given as chunk, owner and byte count. A chunk that loses its last
    /// reference is removed by the same command (chunk protocol, rule 19).
    pub(super) fn release(
        &mut self,
        references: Vec<(ChunkId, Owner, u32)>,
        at_once: bool,
        events: &mut Vec<Event>,
    ) {
        let gone =
            references.into_iter().filter(|(chunk, by, length)| self.chunks.release(*chunk, *by, *length));
        let chunks: Vec<ChunkId> = gone.map(|(chunk, ..)| chunk).collect();
        self.retire_chunks(chunks, at_once, events);
    }
}
