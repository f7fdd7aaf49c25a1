//! Reads from snapshots, by paths that pass through `.snapshot` and by file ids that contain a snapshot
//! number.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::{LIST, NAME, Snapshot};
use crate::Catalog;
use crate::names::namespace::Namespace;
use crate::names::node::Node;
use crate::names::path::Path;
use crate::names::permission::{EXECUTE, READ};
use crate::names::search_permission::conceal;
use crate::read::PageRange;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, Identity};

const BITS: u32 = FileId::SNAPSHOT_BIT;

/// The target of a path that passes through [`NAME`].
pub(crate) enum Past<'a> {
    /// The virtual directory that lists the snapshots of this directory.
    List(FileId, Node),
    /// A node in a snapshot.
    Found { number: u16, names: &'a Namespace, id: FileId, node: Node },
}

/// A node of the live state or of a snapshot.
pub(crate) struct Located<'a> {
    pub(crate) names: &'a Namespace,
    pub(crate) id: FileId,
    pub(crate) node: Node,
    /// The snapshot number, or 0 for the live state.
    pub(crate) snapshot: u16,
}

impl Catalog {
    /// The id under which clients know a file of snapshot `number`. [`Catalog::names_with`] is the inverse.
    pub(crate) fn marked(&self, number: u16, id: FileId) -> FileId {
        FileId(u64::from(number) << BITS | (id.0 ^ self.snapshots.generations.mask(number)))
    }

    fn mark(&self, number: u16, status: &mut FileStatus) {
        (status.id, status.node) = (self.marked(number, status.id), self.marked(number, status.node));
    }

    /// Resolves a path that passes through a `.snapshot` directory. Returns `None` for any other path.
    pub(crate) fn resolve_in_snapshot(
        &self,
        identity: &Identity,
        path: &Path<'_>,
    ) -> Result<Option<Past<'_>>, MasterError> {
        if self.snapshots.all.is_empty() {
            return Ok(None);
        }
        let Some(place) = path.parts().iter().position(|part| *part == NAME) else { return Ok(None) };
        let directory = self.namespace.descend(identity, path, place)?;
        let is_there = self.snapshots.all.values().any(|snapshot| snapshot.directory == directory);
        if !is_there || self.namespace.entry(directory, NAME).is_some() {
            return Ok(None);
        }
        let node = self.namespace.known(directory);
        self.namespace.require(identity, &node, READ | EXECUTE, path.prefix(place))?;
        let Some(name) = path.parts().get(place + 1) else { return Ok(Some(Past::List(directory, node))) };
        let missing = || MasterError::NotFound(path.prefix(place + 2).into());
        let number = self.snapshots.named(directory, name).ok_or_else(missing)?;
        let names = self.snapshot_namespace(number).ok_or_else(missing)?;
        let (id, node) = names.find_below(identity, directory, path, place + 2)?;
        Ok(Some(Past::Found { number, names, id, node }))
    }

    pub(super) fn snapshot_namespace(&self, number: u16) -> Option<&Namespace> {
        self.snapshots.all.get(&number)?.names.as_deref()
    }

    /// Splits a file id into the namespace that it belongs to, the id within that namespace, and the snapshot
    /// number, which is 0 for the live state.
    pub(crate) fn names_with(&self, id: FileId) -> Option<(&Namespace, FileId, u16)> {
        match (id.0 >> BITS) as u16 {
            0 => Some((&self.namespace, id, 0)),
            number => {
                let id = FileId(id.of_present().0 ^ self.snapshots.generations.mask(number));
                Some((self.snapshot_namespace(number)?, id, number))
            }
        }
    }

    /// Looks up a node of a snapshot by id, checking that `identity` may reach it. Returns `None` for an id
    /// of the live state.
    pub(crate) fn snapshot_node(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<Option<Located<'_>>, MasterError> {
        if id.0 >> BITS == 0 {
            return Ok(None);
        }
        let missing = || MasterError::NotFound(id.to_string());
        let (names, found, number) = self.names_with(id).ok_or_else(missing)?;
        let snapshot = self.snapshots.all.get(&number).ok_or_else(missing)?;
        self.check_ancestors(identity, snapshot.directory)?;
        let directory = self.namespace.node(snapshot.directory).ok_or_else(missing)?;
        self.namespace.require(identity, &directory, READ | EXECUTE, &id.to_string())?;
        let found = names.of_content(found).unwrap_or(found);
        let node = names.node(found).ok_or_else(missing)?;
        let mut of_file = names.names_of(found).peekable();
        let is_open = match of_file.peek() {
            None => names.is_searchable_from(identity, found, snapshot.directory),
            Some(_) => of_file.any(|name| names.is_searchable_from(identity, name, snapshot.directory)),
        };
        if is_open { Ok(Some(Located { names, id: found, node, snapshot: number })) } else { Err(missing()) }
    }

    /// Resolves a path in the live state or in a snapshot.
    pub(crate) fn found(&self, identity: &Identity, path: &Path<'_>) -> Result<Located<'_>, MasterError> {
        match self.resolve_in_snapshot(identity, path)? {
            Some(Past::Found { number, names, id, node }) => {
                Ok(Located { names, id, node, snapshot: number })
            }
            Some(Past::List(id, node)) => Ok(Located { names: &self.namespace, id, node, snapshot: LIST }),
            None => {
                let (id, node) = self.namespace.find(identity, path)?;
                Ok(Located { names: &self.namespace, id, node, snapshot: 0 })
            }
        }
    }

    /// Returns the status of a node in a snapshot, or of a `.snapshot` directory.
    pub(crate) fn snapshot_node_status(
        &self,
        identity: &Identity,
        past: &Past<'_>,
        path: &str,
    ) -> FileStatus {
        let mut status = match past {
            Past::List(directory, node) => {
                let mut status = self.namespace.status(*directory, node, path);
                let all = self.snapshots.all.values().filter(|snapshot| snapshot.directory == *directory);
                status.length = all.clone().count() as u64;
                status.modified = all.map(|snapshot| snapshot.at).max().unwrap_or_default();
                status.mode &= 0o555;
                self.mark(LIST, &mut status);
                status
            }
            Past::Found { number, names, id, node } => {
                let mut status = names.status(*id, node, path);
                self.mark(*number, &mut status);
                status
            }
        };
        conceal(identity, &mut status);
        status
    }

    /// Returns one page of the listing of a node in a snapshot, or of a `.snapshot` directory.
    pub(crate) fn snapshot_page(
        &self,
        identity: &Identity,
        past: Past<'_>,
        path: &str,
        range: PageRange<'_>,
    ) -> Result<(Vec<FileStatus>, bool), MasterError> {
        let PageRange { after, limit } = range;
        let (mut page, more) = match past {
            Past::List(directory, _) => {
                let of = |(number, snapshot): (&u16, &Snapshot)| {
                    let names = snapshot.names.as_ref().filter(|_| snapshot.directory == directory)?;
                    let mut status = names.status(directory, &names.node(directory)?, &snapshot.name);
                    self.mark(*number, &mut status);
                    Some(status)
                };
                let mut all: Vec<FileStatus> = self.snapshots.all.iter().filter_map(of).collect();
                all.sort_by(|a, b| a.path.cmp(&b.path));
                all.retain(|status| after.is_none_or(|after| &*status.path > after));
                let more = all.len() > limit;
                all.truncate(limit);
                (all, more)
            }
            Past::Found { number, names, id, node } if node.directory().is_some() => {
                names.require(identity, &node, READ, path)?;
                let (mut page, more) = names.page(id, after, limit);
                page.iter_mut().for_each(|status| self.mark(number, status));
                (page, more)
            }
            Past::Found { ref node, .. } if after.is_some_and(|after| *node.name <= *after) => {
                (Vec::new(), false)
            }
            Past::Found { .. } => {
                let name = path.rsplit('/').next().unwrap_or_default();
                (Vec::from([self.snapshot_node_status(identity, &past, name)]), false)
            }
        };
        page.iter_mut().for_each(|status| conceal(identity, status));
        Ok((page, more))
    }
}
