//! A slow check that the chunk table agrees with everything that refers to chunks, for tests and the
//! simulator.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::{Catalog, Chunk};
use cairn_core_types::id::{ChunkId, FileId};

/// The references to one chunk.
#[derive(Clone, Copy, Debug, Default)]
struct References {
    extents: u64,
    extent_bytes: u64,
    /// Uploads, and files whose open tail it is.
    writers: u64,
}

impl Catalog {
    /// Recomputes every reference count and the counters of the chunk table, and describes the first
    /// difference. It holds after every record, and takes one pass over all nodes, extents and chunks.
    pub fn check_invariants(&self) -> Result<(), String> {
        let mut references = self.count_references();
        for (id, chunk) in self.chunks_after(None) {
            self.check_references(id, &chunk, references.remove(&id).unwrap_or_default())?;
        }
        if let Some((id, references)) = references.first_key_value() {
            return Err(format!("{id} is not in the chunk table, but has {references:?}"));
        }
        self.check_indexes()?;
        self.chunks.check_counters()
    }

    /// Compares the derived indexes with ones that are built afresh.
    fn check_indexes(&self) -> Result<(), String> {
        let mut namespace = self.namespace.without_marks();
        let mut tails = self.tails.clone();
        let mut locks = self.locks.clone();
        let mut snapshots = self.snapshots.clone();
        tails.index(&mut namespace);
        locks.index();
        snapshots.index(&mut namespace);
        self.delegations.clone().index(&mut namespace);
        self.revoked.clone().index(&mut namespace);
        self.buckets.index(&mut namespace);
        let mut nodes = core::iter::successors(namespace.node_from(FileId(1)), |(id, _)| {
            namespace.node_from(FileId(id.0 + 1))
        });
        let is_indexed = |id: FileId| namespace.versioning_of(id).is_some() == self.buckets.contains(id);
        let indexes = [
            ("open tails", tails.open == self.tails.open),
            ("locks", locks.by_holder == self.locks.by_holder),
            ("snapshots", snapshots.by_directory == self.snapshots.by_directory),
            ("versioned buckets", nodes.all(|(id, node)| node.directory().is_none() || is_indexed(id))),
            ("hard-linked files", namespace.count_linked_bytes() == *self.namespace.linked_bytes),
            ("restrictions", self.restrictions.iter().all(|(name, _)| namespace.node(*name).is_some())),
            ("marked nodes", namespace.has_marks_of(&self.namespace)),
        ];
        match indexes.into_iter().find(|(_, is_equal)| !is_equal) {
            Some((name, _)) => Err(format!("the index of {name} differs from its table")),
            None => Ok(()),
        }
    }

    fn count_references(&self) -> BTreeMap<ChunkId, References> {
        let mut references: BTreeMap<ChunkId, References> = BTreeMap::new();
        let mut next = FileId(1);
        while let Some((id, node)) = self.namespace.node_from(next) {
            next = FileId(id.0 + 1);
            let Some(file) = node.file() else { continue };
            for (_, _, extent) in self.namespace.extents.from(id, file, 0) {
                let counts = references.entry(extent.chunk).or_default();
                counts.extents += 1;
                counts.extent_bytes += u64::from(extent.length);
            }
        }
        let uploaded = self.uploads().flat_map(|(_, upload)| upload.chunks.iter().copied());
        for chunk in uploaded.chain(self.open_tails().map(|(_, tail)| tail)) {
            references.entry(chunk).or_default().writers += 1;
        }
        references
    }

    fn check_references(&self, id: ChunkId, chunk: &Chunk, references: References) -> Result<(), String> {
        let References { extents, extent_bytes, writers } = references;
        let length = chunk.sealed(id).map_or(0, |sealed| sealed.length);
        let counts_match = if chunk.is_partially_referenced {
            chunk.refs == extent_bytes
        } else {
            chunk.refs == extents + writers && extent_bytes == extents * length
        };
        if !counts_match {
            return Err(format!("{id} has {references:?}, but its entry is {chunk:?}"));
        }
        let is_unreferenced = chunk.refs == 0 && chunk.open().is_none() && chunk.is_live_data();
        if is_unreferenced != self.is_snapshot_only(id) {
            return Err(format!("{id} must be snapshot-only exactly if nothing refers to it: {chunk:?}"));
        }
        Ok(())
    }
}
