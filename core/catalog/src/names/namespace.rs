//! The directory tree. Nodes have an owner, a group and a mode, and lookups check permissions on every
//! component of a path.
//!
//! A node that is in no directory has the parent [`NOWHERE`]. That applies to the root, the top node of a
//! trash entry, a pack, and a file with hard links.

mod changes;
mod clock;
pub(crate) mod journal;
mod lengths;
mod marks;
mod rights;
mod status;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub(crate) use self::changes::MAX_UNCOUNTED_LINKS;
pub(crate) use self::marks::Mark;
pub(crate) use self::rights::NodeRights;
use super::acl_table::{AclNumbers, AclTable};
use super::intern::{NameId, Names};
use super::node::{Directory, Kind, Node, Weight};
use super::path::Path;
use super::permission::{self, EXECUTE, READ, ROOT_USER, STICKY, WRITE};
use crate::derived::Derived;
use crate::files::file::Extents;
use crate::id_skip::IdSkip;
use crate::tree::Tree;
use crate::tree::number::{key, put_key, take, take_key};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;
use cairn_core_types::reached;
use cairn_core_types::time::UnixNs;

pub(crate) const ROOT: FileId = FileId(1);
/// The parent of a node that is in no directory.
pub(crate) const NOWHERE: FileId = FileId::NONE;

/// The attributes of a new node.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Attributes {
    pub(crate) owner: NameId,
    pub(crate) group: NameId,
    pub(crate) mode: u16,
    pub(crate) acls: AclNumbers,
}

/// A name in a directory, and the node that has it, if any.
#[derive(Clone, Debug, Hash)]
pub(crate) struct EntrySlot {
    pub(crate) parent: FileId,
    pub(crate) name: Arc<str>,
    pub(crate) existing: Option<FileId>,
}

impl EntrySlot {
    pub(crate) fn vacant(parent: FileId, name: Arc<str>) -> EntrySlot {
        EntrySlot { parent, name, existing: None }
    }
}

/// All nodes, including those in the trash.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Namespace {
    /// Nodes, keyed by id.
    #[serde(skip)]
    pub(crate) nodes: Tree,
    /// Node ids, keyed by directory and name.
    #[serde(skip)]
    pub(crate) entries: Tree,
    #[serde(skip)]
    pub(crate) extents: Extents,
    /// Object metadata and extended attributes, keyed by file id.
    #[serde(skip)]
    pub(crate) metadata: Tree,
    /// The ids of overwritten files, keyed by their current content id.
    #[serde(skip)]
    pub(crate) contents: Tree,
    /// Hard links, keyed by file and link. Each link is a node of its own in a directory.
    #[serde(skip)]
    pub(crate) links: Tree,
    /// The disk space of the files with hard links. They are in no directory, so no total includes it.
    #[serde(skip)]
    pub(crate) linked_bytes: Derived<u64>,
    pub(crate) names: Names,
    next: FileId,
    #[serde(skip)]
    pub(crate) clock: clock::Clock,
    #[serde(skip)]
    pub(crate) journal: journal::Journal,
    #[serde(skip)]
    pub(crate) lengths: lengths::Lengths,
    #[serde(skip)]
    pub(crate) acls: AclTable,
    #[serde(skip)]
    marks: marks::Marks,
}

impl Default for Namespace {
    /// Returns a namespace with only the root directory, in which all users may create entries and remove
    /// their own.
    fn default() -> Namespace {
        let mut names = Names::default();
        let owner = names.intern(ROOT_USER);
        let root = Node {
            parent: NOWHERE,
            name: Arc::from(""),
            modified: UnixNs::EPOCH,
            owner,
            group: owner,
            mode: 0o1777,
            acls: AclNumbers::default(),
            kind: Kind::Directory(Directory::default()),
            changed: None,
            link_count: None,
        };
        let (nodes, entries, extents, metadata, contents, links) = Default::default();
        let next = FileId(2);
        let mut namespace = Namespace {
            nodes,
            entries,
            extents,
            metadata,
            contents,
            links,
            linked_bytes: Derived(0),
            names,
            next,
            clock: Default::default(),
            journal: Default::default(),
            lengths: Default::default(),
            acls: AclTable::default(),
            marks: Default::default(),
        };
        namespace.put(ROOT, &root);
        namespace
    }
}

impl Namespace {
    /// Returns a namespace without nodes that has the user names, group names and ACL table of `other`.
    pub(crate) fn with_names_of(other: &Namespace) -> Namespace {
        let (nodes, entries, extents, metadata, contents, links) = Default::default();
        let names = other.names.clone();
        let next = other.next;
        Namespace {
            nodes,
            entries,
            extents,
            metadata,
            contents,
            links,
            linked_bytes: Derived(0),
            names,
            next,
            clock: Default::default(),
            journal: Default::default(),
            lengths: Default::default(),
            acls: other.acls.clone(),
            marks: Default::default(),
        }
    }

    /// Skips ids that another log may have allocated.
    pub(crate) fn skip(&mut self, id_skip: IdSkip) {
        self.next.0 = id_skip.id(self.next.0);
    }

    /// Skips the ids below `lowest`.
    pub(crate) fn skip_to(&mut self, lowest: FileId) {
        self.next = self.next.max(lowest);
    }

    /// Reserves `count` consecutive ids and returns the first.
    pub(crate) fn reserve(&mut self, count: u64) -> FileId {
        self.replace_next_id(FileId(self.next.0 + count))
    }

    /// Sets the next id to allocate, and returns the previous value.
    pub(crate) fn replace_next_id(&mut self, next: FileId) -> FileId {
        core::mem::replace(&mut self.next, next)
    }

    pub(crate) fn node(&self, id: FileId) -> Option<Node> {
        Node::read(self.nodes.get(&key(id.0))?)
    }

    /// Returns the first node with an id of at least `id`.
    pub(crate) fn node_from(&self, id: FileId) -> Option<(FileId, Node)> {
        let mut rows = self.nodes.from(&key(id.0));
        let (mut key, row) = rows.next()?;
        Some((FileId(take_key(&mut key)?), Node::read(row)?))
    }

    /// Returns a node that is known to exist, because a plan has found it in the current state.
    pub(crate) fn existing_node(&self, id: FileId) -> Node {
        self.node(id).expect("a plan names only nodes that exist")
    }

    pub(crate) fn put(&mut self, id: FileId, node: &Node) {
        self.nodes.insert(&key(id.0), &node.write());
    }

    /// Returns the totals of everything below the root.
    pub(crate) fn totals(&self) -> Weight {
        self.node(ROOT).and_then(|root| Some(root.directory()?.below)).unwrap_or_default()
    }

    /// Looks up a name in a directory.
    pub(crate) fn entry(&self, directory: FileId, name: &str) -> Option<FileId> {
        take(&mut self.entries.get(&entry_key(directory, name))?).map(FileId)
    }

    /// Iterates over a directory's nodes in name order.
    fn entries(&self, directory: FileId) -> impl Iterator<Item = FileId> + '_ {
        self.named_entries(directory, "").map(|(_, id)| id)
    }

    /// Iterates over a directory's names and nodes, starting at the name `from`.
    pub(crate) fn named_entries(
        &self,
        directory: FileId,
        from: &str,
    ) -> impl Iterator<Item = (String, FileId)> + use<'_> {
        let mut rows = self.entries.from(&entry_key(directory, from));
        core::iter::from_fn(move || {
            let (mut key, mut row) = rows.next()?;
            if take_key(&mut key)? != directory.0 {
                return None;
            }
            let name = core::str::from_utf8(key).ok()?;
            Some((name.into(), FileId(take(&mut row)?)))
        })
    }

    /// Returns the node with the last name in a directory.
    pub(crate) fn last_entry(&self, directory: FileId) -> Option<FileId> {
        let (key, mut row) = self.entries.before(&key(directory.0 + 1))?;
        if take_key(&mut &key[..])? != directory.0 {
            return None;
        }
        take(&mut row).map(FileId)
    }

    /// Returns the length in bytes of the longest path from a node's directory to the node or a descendant.
    /// The stored upper bound is used if it is within `limit`. The search stops descending after `max_nodes`
    /// nodes, so the result can be too low.
    pub(crate) fn longest_path(&self, id: FileId, limit: u32, max_nodes: usize) -> u32 {
        let Some(node) = self.node(id) else { return 0 };
        let mut longest = node.path_bound();
        if longest <= limit {
            return longest;
        }
        // The stored bound may stem from a node that has since been removed.
        longest = 0;
        let mut pending = Vec::from([(0, id, node)]);
        let mut visited = 0;
        while let Some((prefix_length, id, node)) = pending.pop() {
            let length = prefix_length + node.name.len() as u32 + 1;
            longest = longest.max(length);
            visited += 1;
            let Some(directory) = node.directory().filter(|_| visited < max_nodes) else { continue };
            if length + directory.path_bytes > limit {
                pending.extend(self.entries(id).filter_map(|id| Some((length, id, self.node(id)?))));
            }
        }
        longest
    }

    /// Checks that `identity` has the permission bits `needs` on `node`. `path` is used in the error.
    pub(crate) fn require(
        &self,
        identity: &Identity,
        node: &Node,
        needs: u16,
        path: &str,
    ) -> Result<(), MasterError> {
        if self.allows(identity, NodeRights::of(node), node.directory().is_some(), needs) {
            return Ok(());
        }
        Err(permission::missing_bits_error(path, needs))
    }

    /// Whether `identity` owns `node`, or may act as its owner.
    pub(crate) fn owns(&self, identity: &Identity, node: &Node) -> bool {
        permission::overrides_ownership(identity) || self.names.text(node.owner) == identity.user
    }

    /// Resolves the first `count` components of `path`, requiring search permission on each directory.
    pub(crate) fn descend(
        &self,
        identity: &Identity,
        path: &Path<'_>,
        count: usize,
    ) -> Result<FileId, MasterError> {
        self.descend_from(identity, ROOT, path, 0..count)
    }

    /// Resolves the components of `path` in `range`, starting at the directory `at`.
    fn descend_from(
        &self,
        identity: &Identity,
        mut current: FileId,
        path: &Path<'_>,
        range: core::ops::Range<usize>,
    ) -> Result<FileId, MasterError> {
        for depth in range {
            let name = path.parts()[depth];
            let missing = || MasterError::NotFound(path.prefix(depth + 1).into());
            let node = self.directory_at(current, path.prefix(depth))?;
            self.require(identity, &node, EXECUTE, path.prefix(depth))?;
            current = self.entry(current, name).ok_or_else(missing)?;
        }
        Ok(current)
    }

    fn directory_at(&self, id: FileId, path: &str) -> Result<Node, MasterError> {
        let node = self.node(id).ok_or_else(|| MasterError::NotFound(path.into()))?;
        match &node.kind {
            Kind::Directory(_) => Ok(node),
            Kind::File(_) | Kind::Special(..) | Kind::HardLink(_) => {
                Err(MasterError::NotADirectory(path.into()))
            }
        }
    }

    /// Resolves `path`. A hard link resolves to its file.
    pub(crate) fn find(&self, identity: &Identity, path: &Path<'_>) -> Result<(FileId, Node), MasterError> {
        self.find_below(identity, ROOT, path, 0)
    }

    /// Resolves the components of `path` from index `first` on, starting at `directory`.
    pub(crate) fn find_below(
        &self,
        identity: &Identity,
        directory: FileId,
        path: &Path<'_>,
        first: usize,
    ) -> Result<(FileId, Node), MasterError> {
        let entry = self.descend_from(identity, directory, path, first..path.parts().len())?;
        let id = self.link_target(entry);
        let node = self.node(id).ok_or_else(|| MasterError::NotFound(path.text().into()))?;
        Ok((id, node))
    }

    /// Whether `name` is at or below `top`, and `identity` may search every directory from `top` down to it.
    pub(crate) fn is_searchable_from(&self, identity: &Identity, name: FileId, top: FileId) -> bool {
        let mut current = name;
        while current != top {
            let parent = self.node(current).map_or(NOWHERE, |node| node.parent);
            let Some(directory) = self.node(parent) else { return false };
            if self.require(identity, &directory, EXECUTE, "").is_err() {
                return false;
            }
            current = parent;
        }
        true
    }

    /// Whether a node is `directory` or lies below it, under any of its names.
    pub(crate) fn is_below(&self, id: FileId, directory: FileId) -> bool {
        let is_inside = |mut current: FileId| {
            while current != directory && current != NOWHERE {
                current = self.node(current).map_or(NOWHERE, |node| node.parent);
            }
            current == directory
        };
        is_inside(id) || self.links_of(id).any(is_inside)
    }

    /// Resolves a hard link to its file. Any other id is returned unchanged.
    pub(crate) fn link_target(&self, id: FileId) -> FileId {
        match self.node(id).map(|node| node.kind) {
            Some(Kind::HardLink(file)) => file,
            _ => id,
        }
    }

    /// Iterates over a file's hard links. A file that was never linked has none.
    pub(crate) fn links_of(&self, file: FileId) -> impl Iterator<Item = FileId> + '_ {
        self.links_after(file, None)
    }

    /// Like `links_of`, from the link after `after` on.
    pub(crate) fn links_after(
        &self,
        file: FileId,
        after: Option<FileId>,
    ) -> impl Iterator<Item = FileId> + '_ {
        let first =
            after.map_or_else(|| key(file.0), |after| link_key(file, FileId(after.0.saturating_add(1))));
        let mut rows = self.links.from(&first);
        core::iter::from_fn(move || {
            let (mut key, _) = rows.next()?;
            if take_key(&mut key)? != file.0 {
                return None;
            }
            take_key(&mut key).map(FileId)
        })
    }

    /// Returns the node that gives a file its location: the file itself, or one of its hard links, preferably
    /// one outside the trash.
    pub(crate) fn locating_link(&self, file: FileId) -> FileId {
        let is_live = |name: &FileId| self.top_from(*name) == Some(ROOT);
        self.links_of(file).find(is_live).or_else(|| self.links_of(file).next()).unwrap_or(file)
    }

    /// Returns the directory entry that `path` names. The directory must exist, but the entry need not.
    pub(crate) fn slot(&self, identity: &Identity, path: &Path<'_>) -> Result<EntrySlot, MasterError> {
        let Some((name, ancestors)) = path.parts().split_last() else {
            return Err(MasterError::InvalidArgument(
                "the root directory can't be moved, replaced or deleted".into(),
            ));
        };
        let parent = self.descend(identity, path, ancestors.len())?;
        let parent_path = path.prefix(ancestors.len());
        let node = self.directory_at(parent, parent_path)?;
        self.require(identity, &node, EXECUTE, parent_path)?;
        Ok(EntrySlot { parent, name: Arc::from(*name), existing: self.entry(parent, name) })
    }

    /// Checks that `identity` may add and remove entries in the directory of `slot`, whose path is `path`.
    pub(crate) fn require_writable(
        &self,
        identity: &Identity,
        slot: &EntrySlot,
        path: &Path<'_>,
    ) -> Result<(), MasterError> {
        let parent_path = path.prefix(path.parts().len() - 1);
        match self.node(slot.parent) {
            Some(node) => self.require(identity, &node, WRITE | EXECUTE, parent_path),
            None => Err(MasterError::NotFound(parent_path.into())),
        }
    }

    /// Returns the deepest existing node on `path`, and the number of components that lead to it. Fails if an
    /// intermediate component is not a directory or denies search permission.
    pub(crate) fn deepest(
        &self,
        identity: &Identity,
        path: &Path<'_>,
    ) -> Result<(FileId, usize), MasterError> {
        let mut current = ROOT;
        for (depth, name) in path.parts().iter().enumerate() {
            let node = self.directory_at(current, path.prefix(depth))?;
            self.require(identity, &node, EXECUTE, path.prefix(depth))?;
            match self.entry(current, name) {
                Some(child) => current = child,
                None => return Ok((current, depth)),
            }
        }
        Ok((current, path.parts().len()))
    }

    /// Applies the sticky bit to the removal of the entry `id`: if the bit is set, only the owner of the
    /// entry or of the directory may remove it. The caller has already checked write permission.
    pub(crate) fn check_sticky_bit(
        &self,
        identity: &Identity,
        id: FileId,
        path: &str,
    ) -> Result<(), MasterError> {
        let entry = self.node(id).ok_or_else(|| MasterError::NotFound(path.into()))?;
        let node = self.node(self.link_target(id)).ok_or_else(|| MasterError::NotFound(path.into()))?;
        if permission::overrides_access(identity) {
            return Ok(());
        }
        let is_protected = |parent: &Node| parent.mode & STICKY != 0 && !self.owns(identity, parent);
        if self.node(entry.parent).is_some_and(|parent| is_protected(&parent)) && !self.owns(identity, &node)
        {
            reached!("catalog.sticky_bit_denies");
            return Err(MasterError::denied(path, Denial::StickyDirectory));
        }
        Ok(())
    }

    /// Checks that `identity` could delete every entry below the directory `top`, which is at `path`, one by
    /// one.
    pub(crate) fn require_emptiable(
        &self,
        identity: &Identity,
        top: FileId,
        path: &str,
    ) -> Result<(), MasterError> {
        if permission::is_root(identity) {
            return Ok(());
        }
        let mut path = String::from(path);
        // Nodes to visit, each with the length of its directory's path and the length of the prefix that an
        // error may reveal. No name below an unreadable directory is revealed.
        let mut pending = Vec::from([(path.rfind('/').unwrap_or(0), usize::MAX, top)]);
        while let Some((parent_length, visible_length, id)) = pending.pop() {
            let Some(node) = self.node(id) else { continue };
            path.truncate(parent_length);
            path.extend(["/", &*node.name]);
            let name = &path[..visible_length.min(path.len())];
            self.check_sticky_bit(identity, id, name)?;
            let Some(directory) = node.directory().filter(|directory| directory.entries > 0) else {
                continue;
            };
            self.require(identity, &node, WRITE | EXECUTE, name)?;
            // A directory with only files needs no further checks, unless it is sticky.
            if directory.below.directories > 0 || node.mode & STICKY != 0 {
                let may_list = self.require(identity, &node, READ, name).is_ok();
                let visible_length = if may_list { visible_length } else { visible_length.min(path.len()) };
                pending.extend(self.entries(id).map(|child| (path.len(), visible_length, child)));
            }
        }
        Ok(())
    }

    /// Returns the file whose current content id is `number`.
    pub(crate) fn file_of_content(&self, content_id: FileId) -> Option<FileId> {
        if let Some(mut row) = self.contents.get(&key(content_id.0)) {
            return take(&mut row).map(FileId);
        }
        self.node(content_id)?.file().is_none_or(|file| file.content.is_none()).then_some(content_id)
    }

    pub(crate) fn content_of(&self, id: FileId) -> FileId {
        let id = self.link_target(id);
        self.node(id).and_then(|node| node.file()?.content).unwrap_or(id)
    }

    /// Returns the topmost ancestor of a node, or the node itself. That is [`ROOT`] unless the node is
    /// detached, as in the trash.
    pub(crate) fn top_of(&self, id: FileId) -> Option<FileId> {
        self.top_from(self.locating_link(id))
    }

    fn top_from(&self, id: FileId) -> Option<FileId> {
        let mut top = id;
        let mut node = self.node(id)?;
        while let Some(parent) = self.node(node.parent) {
            top = node.parent;
            node = parent;
        }
        Some(top)
    }

    /// Returns the path of a name relative to `top`, if it is at or below it: empty, or beginning with `/`.
    pub(crate) fn path_below(&self, top: FileId, mut name: FileId) -> Option<String> {
        let mut names = Vec::new();
        while name != top {
            let node = self.node(name)?;
            names.push(node.name);
            name = node.parent;
        }
        Some(names.iter().rev().flat_map(|name| ["/", &**name]).collect())
    }

    /// Returns the topmost ancestor of a node, and the node's path relative to it. The ancestor is [`ROOT`]
    /// unless the node is detached, as in the trash.
    pub(crate) fn path_from_top(&self, id: FileId) -> Option<(FileId, String)> {
        let mut names = Vec::new();
        let id = self.locating_link(id);
        let mut top = id;
        let mut node = self.node(id)?;
        while let Some(parent) = self.node(node.parent) {
            names.push(node.name);
            top = node.parent;
            node = parent;
        }
        let mut path = String::new();
        for name in names.iter().rev() {
            path.push('/');
            path.push_str(name);
        }
        Some((top, path))
    }
}

pub(crate) fn link_key(file: FileId, name: FileId) -> Vec<u8> {
    let mut key = key(file.0);
    put_key(&mut key, name.0);
    key
}

pub(crate) fn entry_key(directory: FileId, name: &str) -> Vec<u8> {
    let mut key = key(directory.0);
    key.extend_from_slice(name.as_bytes());
    key
}
