//! Answers questions about the size of directory trees from their stored totals.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Catalog;
use super::names::namespace::{Mark, ROOT};
use super::names::node::{Node, Weight};
use super::names::path::Path;
use super::names::permission::{EXECUTE, READ};
use super::snapshots::lookup::SnapshotTarget;
use cairn_core_types::error::{MasterError, Reason};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{DirectoryUsage, FileStatus, Identity, Usage};
use cairn_core_types::page::EntryPage;

/// The number of directories that the cluster status lists.
const LARGEST: usize = 10;
/// The search for them examines at most this many entries of one directory, and ten times as many in all.
const MAX_ENTRIES_EXAMINED: usize = 1_000;

impl From<Weight> for Usage {
    fn from(Weight { files, directories, bytes, length }: Weight) -> Usage {
        Usage { bytes: length, files, directories, replicated_bytes: bytes, incomplete: false }
    }
}

impl Catalog {
    /// Returns the totals of the tree or file at `path`. `tail_length` gives the committed length of an open
    /// tail.
    pub fn usage(
        &self,
        identity: &Identity,
        path: &str,
        tail_length: impl Fn(ChunkId) -> u64,
    ) -> Result<Usage, MasterError> {
        let parsed = Path::parse(path)?;
        let unknown = || MasterError::invalid(Reason::UsageUnknown, path);
        let (namespace, (id, node), is_live) = match self.resolve_in_snapshot(identity, &parsed)? {
            Some(SnapshotTarget::List(..)) => return Err(unknown()),
            Some(SnapshotTarget::Found { namespace, id, node, .. }) => (namespace, (id, node), false),
            None => (&self.namespace, self.namespace.find(identity, &parsed)?, true),
        };
        let mut usage = Usage::from(match node.directory() {
            Some(directory) => {
                [READ, EXECUTE]
                    .into_iter()
                    .try_for_each(|needs| namespace.require(identity, &node, needs, path))?;
                namespace.is_counted().then_some(directory.below).ok_or_else(unknown)?
            }
            None => Weight { length: namespace.file_length(id), ..node.weight() },
        });
        for (name, file, chunk) in self.names_with_tails_below(id).take_while(|_| is_live) {
            usage.bytes = usage.bytes.saturating_add(tail_length(chunk));
            // A hard link adds no disk space.
            if let Some(file_node) = self.namespace.node(file).filter(|_| name == file) {
                let replicas = file_node.file().map_or(0, |file| u64::from(file.options.replication));
                usage.replicated_bytes = usage.replicated_bytes.saturating_add(tail_length(chunk) * replicas);
            }
        }
        Ok(usage)
    }

    /// Iterates over the names at or below `top` that lead to an open tail, each with its file and that tail.
    pub(super) fn names_with_tails_below(
        &self,
        top: FileId,
    ) -> impl Iterator<Item = (FileId, FileId, ChunkId)> {
        self.namespace.marked_below(top, Mark::Tail).filter_map(|name| {
            let file = self.namespace.link_target(name);
            Some((name, file, self.tails.chunk(file)?))
        })
    }

    /// Returns the open tails at or below `path`.
    pub fn tails_at(&self, path: &str) -> Vec<ChunkId> {
        self.node_at(path).map_or_else(Vec::new, |id| self.tails_below(self.namespace.link_target(id)))
    }

    /// Whether `identity` may list and search a directory.
    pub(super) fn may_list_and_search_node(&self, identity: &Identity, node: &Node) -> bool {
        [READ, EXECUTE].into_iter().all(|needs| self.namespace.require(identity, node, needs, "").is_ok())
    }

    /// Returns the largest directories in the first two levels, of those that `identity` may read.
    pub fn largest_directories(&self, identity: &Identity) -> Vec<DirectoryUsage> {
        if !self.namespace.is_counted()
            || !self.may_list_and_search_node(identity, &self.namespace.existing_node(ROOT))
        {
            return Vec::new();
        }
        let mut all = self.largest_in(identity, ROOT, "");
        // No directory is larger than its parent, so the children of the smaller ones cannot be among the
        // largest.
        for (id, parent) in all.clone().into_iter().filter(|(_, parent)| parent.usage.directories > 0) {
            all.extend(self.largest_in(identity, id, &parent.path));
        }
        all.sort_by_key(|(_, directory)| Reverse(directory.usage.bytes));
        all.into_iter().take(LARGEST).map(|(_, directory)| directory).collect()
    }

    fn largest_in(
        &self,
        identity: &Identity,
        directory: FileId,
        path: &str,
    ) -> Vec<(FileId, DirectoryUsage)> {
        let measure = |(name, id): (String, FileId)| {
            let node = self.namespace.node(id)?;
            let below = node.directory().filter(|_| self.may_list_and_search_node(identity, &node))?.below;
            (below.length > 0)
                .then(|| (id, DirectoryUsage { path: format!("{path}/{name}"), usage: below.into() }))
        };
        let entries = self.namespace.named_entries(directory, "").take(MAX_ENTRIES_EXAMINED);
        let mut directories: Vec<_> = entries.filter_map(measure).collect();
        directories.sort_by_key(|(_, directory)| Reverse(directory.usage.bytes));
        directories.truncate(LARGEST);
        directories
    }
}

/// Views without permission checks, with which a checker can compare the totals with a walk.
impl Catalog {
    /// Returns the stored totals of a directory, which may be in the trash.
    pub fn counters(&self, directory: FileId) -> Option<Usage> {
        Some(self.namespace.node(directory)?.directory()?.below.into())
    }

    /// Returns all entries of a directory, with their logged lengths. A hard link appears as its file.
    pub fn children(&self, directory: FileId) -> Vec<FileStatus> {
        self.children_after(directory, None, usize::MAX).entries
    }

    /// Returns one page of [`Catalog::children`].
    pub fn children_after(
        &self,
        directory: FileId,
        after: Option<&str>,
        limit: usize,
    ) -> EntryPage<FileStatus> {
        self.namespace.page(&crate::as_root(), directory, after, limit)
    }

    /// Returns the top nodes of the trash entries that can be restored.
    pub fn restorable_trash(&self) -> Vec<FileId> {
        self.trash.page(None, None, usize::MAX).entries.into_iter().map(|(_, deleted)| deleted.node).collect()
    }

    /// Returns the [`FileStatus::node`] from which file lengths are not in the totals yet, or `None` once all
    /// are.
    pub fn recount_cursor(&self) -> Option<FileId> {
        (!self.namespace.is_counted()).then_some(self.namespace.lengths.cursor)
    }
}
