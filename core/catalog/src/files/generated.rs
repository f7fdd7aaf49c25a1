//! Fills a directory with files in bulk, for the scale benchmark. No log record does this.

use alloc::string::String;

use crate::Catalog;
use crate::files::chunks::{Chunk, ChunkState, Owner};
use crate::files::file::File;
use crate::names::node::{Kind, Node};
use cairn_core_types::id::FileId;

impl Catalog {
    /// Adds files beside `model`, which must consist of one whole chunk. Each is what an upload of other bytes
    /// would have created, and has the given name and checksum. Returns `None` for an unsuitable model.
    #[doc(hidden)]
    pub fn add_files_like(
        &mut self,
        model: FileId,
        files: impl Iterator<Item = (String, u32)>,
    ) -> Option<()> {
        let node = self.namespace.node(model)?;
        let Kind::File(file) = &node.kind else { return None };
        let chunk = self.chunks.chunk(file.inline?.0)?;
        let chunks = &mut self.chunks;
        let make_node = |id, (name, crc): (String, u32)| {
            let chunk_id = chunks.allocate_ids(1);
            let state = ChunkState::Sealed { length: file.length, crc };
            chunks.put(chunk_id, &Chunk { state, owner: Owner::File(id), ..chunk.clone() });
            let kind = Kind::File(File { crc, inline: Some((chunk_id, 0)), ..file.clone() });
            Node { name: name.into(), kind, ..node.clone() }
        };
        self.namespace.add_siblings(model, files, make_node);
        Some(())
    }
}
