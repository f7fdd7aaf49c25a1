//! Compares two versions of the namespace. Shared pages are skipped, so the cost is proportional to the
//! number of changes.

use alloc::vec::Vec;

use crate::files::file::{Extent, File};
use crate::files::holes::with_holes_joined;
use crate::names::namespace::Namespace;
use crate::names::node::{Kind, Node};
use crate::tree::number::{key, take_key};
use cairn_core_types::id::FileId;

/// What shows that two files have equal data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Checksums,
    SameChunks,
}

/// A resumable scan for the nodes whose rows differ between two namespaces.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ChangedNodeScan {
    /// The number of tables that are finished.
    finished_tables: usize,
    from: Vec<u8>,
}

impl ChangedNodeScan {
    /// Continues at a [`ChangedNodeScan::position`]. Any bytes are valid, and none mean the start.
    pub(super) fn resume(position: &[u8]) -> ChangedNodeScan {
        let (finished_tables, from) = position.split_first().unwrap_or((&0, &[]));
        ChangedNodeScan { finished_tables: usize::from(*finished_tables), from: from.into() }
    }

    pub(super) fn position(&self) -> Vec<u8> {
        [&[self.finished_tables as u8], &self.from[..]].concat()
    }

    /// Examines about `budget` rows, and calls `visit` for every differing node, possibly more than once.
    /// Returns whether the scan is finished. Directory entries and extents need no scan, because they change
    /// together with their nodes.
    pub(super) fn step(
        &mut self,
        namespaces: [&Namespace; 2],
        budget: usize,
        mut visit: impl FnMut(FileId),
    ) -> bool {
        while let Some([a, b]) =
            [namespaces.map(|namespace| &namespace.nodes), namespaces.map(|namespace| &namespace.metadata)]
                .get(self.finished_tables)
        {
            let visit_key = |mut key: &[u8]| take_key(&mut key).into_iter().for_each(|id| visit(FileId(id)));
            if let Some(from) = a.differences(b, &self.from, budget, visit_key) {
                self.from = from;
                return false;
            }
            *self = ChangedNodeScan { finished_tables: self.finished_tables + 1, from: Vec::new() };
        }
        true
    }
}

/// A file or directory in one version of the namespace, independent of its names.
pub(super) struct ResolvedNode<'a> {
    namespace: &'a Namespace,
    pub(super) id: FileId,
    pub(super) node: Node,
}

impl<'a> ResolvedNode<'a> {
    /// Returns the node behind a directory entry, resolving a hard link.
    pub(super) fn of_entry(namespace: &'a Namespace, entry: FileId) -> ResolvedNode<'a> {
        match namespace.existing_node(entry) {
            Node { kind: Kind::HardLink(id), .. } => {
                ResolvedNode { namespace, id, node: namespace.existing_node(id) }
            }
            node => ResolvedNode { namespace, id: entry, node },
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.node.directory().is_some()
    }

    /// Whether the file has hard links.
    pub(super) fn is_linked(&self) -> bool {
        self.namespace.links_of(self.id).next().is_some()
    }

    /// Returns the node's object metadata and extended attributes, each with the part of its key after the
    /// file id.
    pub(super) fn metadata(&self) -> Vec<(Vec<u8>, &'a [u8])> {
        let prefix = key(self.id.0);
        let mut rows = self.namespace.metadata.from(&prefix);
        core::iter::from_fn(|| {
            let (key, value) = rows.next()?;
            Some((key.strip_prefix(&prefix[..])?.to_vec(), value))
        })
        .collect()
    }

    /// Whether two nodes are indistinguishable except by name. For directories, entries and times are
    /// ignored.
    pub(super) fn is_same(&self, other: &ResolvedNode<'_>) -> bool {
        self.compare(other, Evidence::SameChunks)
    }

    /// Like `is_same`, but accepts equal checksums as equal data. Use it only where a false match loses no
    /// data.
    pub(super) fn looks_same(&self, other: &ResolvedNode<'_>) -> bool {
        self.compare(other, Evidence::Checksums)
    }

    pub(super) fn extents(&self, file: &File) -> impl Iterator<Item = Extent> + use<'a> {
        self.namespace.extents.from(self.id, file, 0).map(|(.., extent)| extent)
    }

    /// Whether two files consist of the same extents, or did before the holes of one were merged.
    fn has_extents_of(&self, file: &File, other: &ResolvedNode<'_>, other_file: &File) -> bool {
        let without_zeros = |extent: Extent| (extent.span, (!extent.is_hole).then_some(extent));
        let ours = self.extents(file);
        let theirs = other.extents(other_file);
        if self.extents(file).chain(other.extents(other_file)).any(Extent::repeats) {
            with_holes_joined(ours).map(without_zeros).eq(with_holes_joined(theirs).map(without_zeros))
        } else {
            ours.eq(theirs)
        }
    }

    fn compare(&self, other: &ResolvedNode<'_>, evidence: Evidence) -> bool {
        let a = &self.node;
        let b = &other.node;
        let is_same = || match (&a.kind, &b.kind) {
            (Kind::Directory(_), Kind::Directory(_)) => true,
            _ if a.modified != b.modified => false,
            (Kind::File(x), Kind::File(y)) => {
                // Compacted data has other extents but the same content id. A restored file has the same
                // extents but another id.
                x.length == y.length
                    && (x.content.unwrap_or(self.id) == y.content.unwrap_or(other.id)
                        || evidence == Evidence::Checksums
                            && !x.is_crc_unknown
                            && !y.is_crc_unknown
                            && x.crc == y.crc
                        || self.has_extents_of(x, other, y))
            }
            (x, y) => x == y,
        };
        (a.mode, a.owner, a.group, a.acls) == (b.mode, b.owner, b.group, b.acls)
            && is_same()
            && self.metadata() == other.metadata()
    }
}
