//! General queries about the namespace, with which the master's background work walks and inspects it.

use alloc::format;
use alloc::string::String;

use super::Catalog;
use super::names::node::Node;
use super::names::path::Path;
use super::names::permission;
use super::snapshots::lookup::Located;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::Identity;

impl Catalog {
    /// Returns the nearest existing directory above `path`.
    pub fn directory_for(&self, path: &str) -> Option<FileId> {
        let path = Path::parse(path).ok()?;
        let root = permission::as_root();
        let parent_depth = path.parts().len().saturating_sub(1);
        let (id, _) = self.namespace.deepest(&root, &Path::parse(path.prefix(parent_depth)).ok()?).ok()?;
        Some(id)
    }

    /// Returns the entry after `current` in a pre-order traversal of the tree below `top`.
    pub fn next_below(&self, top: FileId, mut current: FileId) -> Option<FileId> {
        let mut next = self.entries_from(current, "").next();
        while next.is_none() && current != top {
            let node = self.namespace.node(current)?;
            next = self.entries_from(node.parent, &format!("{}\0", node.name)).next();
            current = node.parent;
        }
        next.map(|(_, id)| id)
    }

    /// Resolves `path` with the permissions of `identity`.
    pub fn resolve_path(&self, identity: &Identity, path: &str) -> Result<FileId, MasterError> {
        Ok(self.namespace.find(identity, &Path::parse(path)?)?.0)
    }

    /// Whether any chunk of the file at `path`, which may be in a snapshot, satisfies `predicate`.
    pub fn has_chunk_at(&self, path: &str, predicate: impl Fn(ChunkId) -> bool) -> bool {
        let located = Path::parse(path).and_then(|path| self.locate(&permission::as_root(), &path));
        let Ok(Located { namespace, id, node, .. }) = located else { return false };
        node.file().is_some_and(|file| {
            namespace.extents.from(id, file, 0).any(|(.., extent)| predicate(extent.chunk))
        })
    }

    /// Whether any chunk of a file satisfies `predicate`.
    pub fn has_chunk(&self, id: FileId, predicate: impl Fn(ChunkId) -> bool) -> bool {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return false };
        self.namespace.extents.from(id, file, 0).any(|(_, _, extent)| predicate(extent.chunk))
    }

    /// Returns the first file or directory with an id of at least `id`.
    pub fn node_after(&self, id: FileId) -> Option<FileId> {
        self.namespace.node_from(id).map(|(id, _)| id)
    }

    pub fn is_directory(&self, id: FileId) -> bool {
        self.namespace.node(id).is_some_and(|node| node.directory().is_some())
    }

    /// Resolves a hard link to its file. Any other id is returned unchanged.
    pub fn resolve_hard_link(&self, id: FileId) -> FileId {
        self.namespace.link_target(id)
    }

    /// Iterates over a directory's entries, starting at the name `from`.
    pub fn entries_from(&self, directory: FileId, from: &str) -> impl Iterator<Item = (String, FileId)> + '_ {
        self.namespace.named_entries(directory, from)
    }
}
