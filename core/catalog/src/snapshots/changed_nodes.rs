//! Tells a mirror which nodes differ between two snapshots. Unlike a diff, it keeps no state between pages,
//! and never trusts a checksum.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::compare::{ChangedNodeScan, ResolvedNode};
use crate::Catalog;
use crate::names::namespace::Namespace;
use crate::names::node::{Kind, Node};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ChangedNode, Identity, MasterReply};

/// The rows that one page compares in each of two tables, or the links that it lists.
const PAGE_ROWS: Limit<usize> = Limit::new("changed_nodes.page_rows", if cfg!(test) { 4 } else { 500 }, 1);
/// The names of a changed file that a page examines. The mirror lists the others itself.
const LINKS_PER_ROW: usize = 16;

/// A directory in one of its snapshots.
#[derive(Clone, Copy)]
struct Version<'a> {
    namespace: &'a Namespace,
    top: FileId,
}

impl Version<'_> {
    /// Returns the path of a name relative to the directory, if it is below it.
    fn path_of(self, id: FileId) -> Option<String> {
        self.namespace.path_below(self.top, id)
    }

    fn any_path_of(self, file: FileId) -> Option<String> {
        self.namespace.links_of(file).take(LINKS_PER_ROW).chain([file]).find_map(|name| self.path_of(name))
    }

    fn content_id(self, file: FileId) -> Option<FileId> {
        Some(self.namespace.node(file)?.file()?.content.unwrap_or(file))
    }
}

/// Whether a node has the same name, attributes and content in both versions. Compaction can change the
/// extents in a snapshot, so they must not count: a cycle that resumes has to get the same answer as before.
fn is_unchanged(id: FileId, old: Version<'_>, new: Version<'_>) -> bool {
    let (Some(a), Some(b)) = (old.namespace.node(id), new.namespace.node(id)) else { return false };
    let attributes = |node: &Node| (node.parent, node.modified, node.owner, node.group, node.mode, node.acls);
    let has_same_content = match (&a.kind, &b.kind) {
        (Kind::Directory(_), Kind::Directory(_)) => true,
        (Kind::File(x), Kind::File(y)) => (x.length, x.content) == (y.length, y.content),
        (Kind::HardLink(_), Kind::HardLink(_)) => return (a.parent, a.name) == (b.parent, b.name),
        (x, y) => x == y,
    };
    let metadata = |version: Version<'_>| -> Vec<(Vec<u8>, Vec<u8>)> {
        let rows = ResolvedNode::of_entry(version.namespace, id).metadata();
        rows.into_iter().map(|(name, value)| (name, value.into())).collect()
    };
    has_same_content && a.name == b.name && attributes(&a) == attributes(&b) && metadata(old) == metadata(new)
}

impl Catalog {
    /// Returns a page of the nodes that differ between the snapshots `names` of `path`.
    pub fn list_changed_nodes(
        &self,
        identity: &Identity,
        path: &str,
        names: [&str; 2],
        position: &[u8],
    ) -> Result<MasterReply, MasterError> {
        self.require_root(identity)?;
        let [from, to] = names.map(|name| self.own_snapshot(identity, path, name));
        let old = self.version(from?)?;
        let new_number = to?;
        let new = self.version(new_number)?;
        let mut nodes = Vec::new();
        let mut scan = ChangedNodeScan::resume(position);
        let is_finished = scan.step([old.namespace, new.namespace], PAGE_ROWS.get(), |id| {
            let is_new = |id| old.namespace.node(id).is_none();
            let is_in_new_directory = is_new(id)
                && new
                    .namespace
                    .node(id)
                    .is_some_and(|node| is_new(node.parent) && new.path_of(id).is_some());
            if is_in_new_directory || is_unchanged(id, old, new) {
                return;
            }
            let file = new.namespace.link_target(id);
            let mut links = new.namespace.links_of(id).enumerate();
            let is_linked = links.any(|(index, name)| index == LINKS_PER_ROW || new.path_of(name).is_some());
            let new_path = new.path_of(id);
            let needs_origin = is_linked || new_path.is_some();
            let old_path = old.path_of(id).or_else(|| needs_origin.then(|| old.any_path_of(file))?);
            // The standby lacks the content of a file that comes from outside the directory.
            let old_content = old.content_id(file).filter(|_| old_path.is_some());
            let node = ChangedNode {
                old_path,
                new_path,
                linked_file: is_linked.then(|| self.id_in_snapshot(new_number, id)),
                keeps_content: old_content.is_some() && old_content == new.content_id(file),
            };
            if needs_origin || node.old_path.is_some() {
                nodes.push(node);
            }
        });
        Ok(MasterReply::ChangedNodes { nodes, next: (!is_finished).then(|| scan.position()) })
    }

    /// Returns a page of the names that a file of a snapshot has within that snapshot.
    pub fn list_hard_links(
        &self,
        identity: &Identity,
        file: FileId,
        after: Option<FileId>,
    ) -> Result<MasterReply, MasterError> {
        self.require_root(identity)?;
        let (_, file, number) =
            self.namespace_of(file).ok_or_else(|| MasterError::NotFound(file.to_string()))?;
        let version = self.version(number)?;
        let links: Vec<FileId> = version.namespace.links_after(file, after).take(PAGE_ROWS.get()).collect();
        let next = links.last().copied().filter(|_| links.len() == PAGE_ROWS.get());
        Ok(MasterReply::HardLinks {
            paths: links.iter().filter_map(|name| version.path_of(*name)).collect(),
            next,
        })
    }

    fn version(&self, number: u16) -> Result<Version<'_>, MasterError> {
        let version = self.snapshots.all.get(&number).and_then(|snapshot| {
            Some(Version { namespace: snapshot.namespace.as_deref()?, top: snapshot.directory })
        });
        version.ok_or_else(|| MasterError::NotFound("the snapshot".into()))
    }
}
