//! Builds the file status and directory listings that clients receive.

use super::{NOWHERE, Namespace, ROOT};
use crate::names::node::{Kind, Node};
use crate::names::permission::is_root;
use crate::tree::number::{key, take_key};
use crate::tree::{Cursor, Tree};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, HISTORY_DIRECTORY, Identity};
use cairn_core_types::page::EntryPage;

impl Namespace {
    /// Returns a node's status under `path`.
    pub(crate) fn status(&self, id: FileId, node: &Node, path: &str) -> FileStatus {
        let mut status = FileStatus {
            path: path.into(),
            id,
            directory: true,
            mode: node.mode,
            acl: self.acls.entries(node.acls.access).map(Box::new),
            default_acl: self.acls.default_acl(node.acls).map(Box::new),
            owner: self.names.text(node.owner).into(),
            group: self.names.text(node.group).into(),
            node: id,
            names: self.link_count(id, node),
            ..FileStatus::default()
        };
        status.set_times(node.modified, node.changed);
        self.fill_metadata(node, &mut status);
        match &node.kind {
            Kind::Directory(directory) => status.length = directory.entries,
            Kind::HardLink(_) => status.directory = false,
            Kind::Special(kind, target) => {
                status.directory = false;
                status.kind = *kind;
                status.notes = (**target).into();
            }
            Kind::File(file) => {
                status.directory = false;
                status.length = file.length;
                status.replication = file.options.replication;
                status.chunk_bytes = file.options.chunk_bytes;
                status.extents = file.extents;
                status.holes = file.holes;
                status.crc = file.crc;
                status.unsummed = file.is_crc_unknown;
                status.id = file.content.unwrap_or(id);
            }
        }
        status
    }

    /// Adds the object metadata, and what follows from extended attributes. Most nodes have none of the
    /// latter, and need only one search.
    fn fill_metadata(&self, node: &Node, status: &mut FileStatus) {
        let prefix = key(status.node.0);
        let mut rows = self.metadata.from(&prefix);
        while let Some((key, value)) = rows.next().filter(|(key, _)| key.starts_with(&prefix)) {
            if key.len() > prefix.len() {
                self.mark_security_xattrs(status);
                return self.fill_version(node, status);
            }
            status.notes = String::from_utf8_lossy(value).into_owned();
        }
    }

    /// Returns a node's link count, excluding names in the trash.
    pub(super) fn link_count(&self, id: FileId, node: &Node) -> u32 {
        if node.parent != NOWHERE || id == ROOT {
            return 1;
        }
        node.link_count.unwrap_or_else(|| {
            self.links_of(id).filter(|name| self.top_from(*name) == Some(ROOT)).count() as u32
        })
    }

    /// Only root sees the history of a bucket, at which the recursive reads of other users would fail.
    pub(crate) fn hides_entry(&self, identity: &Identity, directory: FileId, name: &str) -> bool {
        name == HISTORY_DIRECTORY && !is_root(identity) && self.versioning_of(directory).is_some()
    }

    /// Returns one page of a directory's entries after the name `after`.
    pub(crate) fn page(
        &self,
        identity: &Identity,
        directory: FileId,
        after: Option<&str>,
        limit: usize,
    ) -> EntryPage<FileStatus> {
        // Appending a NUL byte gives the smallest key after a name.
        let from = after.map_or_else(String::new, |after| alloc::format!("{after}\0"));
        let mut rest = self
            .named_entries(directory, &from)
            .filter(|(name, _)| !self.hides_entry(identity, directory, name));
        let mut nodes = NodeCursor { nodes: &self.nodes, cursor: self.nodes.from(&[]), next: 0 };
        let mut page = Vec::new();
        for (name, id) in rest.by_ref().take(limit) {
            page.extend(nodes.node(id).and_then(|node| match node.kind {
                Kind::HardLink(file) => Some(self.status(file, &self.node(file)?, &name)),
                _ => Some(self.status(id, &node, &name)),
            }));
        }
        EntryPage { entries: page, more: rest.next().is_some() }
    }
}

/// Looks up a sequence of nodes. Files that were created together have adjacent ids, and advancing a cursor
/// by a few rows is cheaper than a search from the root.
struct NodeCursor<'a> {
    nodes: &'a Tree,
    cursor: Cursor<'a>,
    /// The lowest id that the cursor can still return.
    next: u64,
}

impl NodeCursor<'_> {
    fn node(&mut self, id: FileId) -> Option<Node> {
        if !(self.next..self.next.saturating_add(8)).contains(&id.0) {
            self.cursor = self.nodes.from(&key(id.0));
        }
        loop {
            let (mut key, row) = self.cursor.next()?;
            let found = take_key(&mut key)?;
            self.next = found + 1;
            if found >= id.0 {
                return if found == id.0 { Node::read(row) } else { None };
            }
        }
    }
}
