//! Creates, moves, changes and erases nodes, and keeps the totals of their ancestor directories up to date.

use super::journal::{Name, NodeChange};
use super::{Attributes, EntrySlot, NOWHERE, Namespace, entry_key, link_key};
use crate::files::file::{Contents, Extent, Extents, File};
use crate::names::node::{Directory, Kind, Node, Weight};
use crate::tree::number::{key, put, take_key};
use alloc::sync::Arc;
use alloc::vec::Vec;
use cairn_core_types::id::FileId;
use cairn_core_types::invariant;
use cairn_core_types::message::StorageOptions;
use cairn_core_types::time::{UnixMs, UnixNs};

/// A file with more hard links than this stores their number. Earlier feature levels allow no more.
pub(crate) const MAX_UNCOUNTED_LINKS: usize = 1_000;

impl Namespace {
    /// Adds a hard link to a file. On the first call, the file's original name becomes a link too.
    pub(crate) fn add_link(&mut self, file: FileId, to: EntrySlot, at: UnixMs) {
        let mut node = self.existing_node(file);
        if self.links_of(file).next().is_none() {
            let first = EntrySlot::vacant(node.parent, node.name.clone());
            let directory = node.parent;
            let Node { modified, changed, .. } = self.existing_node(directory);
            // The name stays, so feeds have nothing to report.
            let journal = core::mem::take(&mut self.journal);
            self.detach(file, at);
            self.create_link(file, first, at);
            self.journal = journal;
            if self.clock.has_posix_ctime {
                self.put(directory, &Node { modified, changed, ..self.existing_node(directory) });
            }
            node.parent = NOWHERE;
            self.linked_bytes.0 = self.linked_bytes.wrapping_add(node.weight().bytes);
        }
        node.changed = Some(self.clock.time(at));
        if node.link_count.is_none() && self.links_of(file).nth(MAX_UNCOUNTED_LINKS - 1).is_some() {
            let attached = self.links_of(file).filter(|name| self.existing_node(*name).parent != NOWHERE);
            node.link_count = Some(attached.count() as u32);
        }
        self.put(file, &node);
        self.create_link(file, to, at);
    }

    /// Updates the link count of a file when `name`, if it is a hard link, enters or leaves a directory.
    fn count_link(&mut self, name: &Node, change: i32) {
        if let Kind::HardLink(file) = name.kind
            && let Some(mut node) = self.node(file)
            && let Some(count) = &mut node.link_count
        {
            *count = count.saturating_add_signed(change);
            self.put(file, &node);
        }
    }

    /// Sets a file's change time.
    pub(crate) fn touch(&mut self, file: FileId, at: UnixMs) {
        let node = self.existing_node(file);
        self.put(file, &Node { changed: Some(self.clock.time(at)), ..node });
    }

    pub(super) fn create_link(&mut self, file: FileId, slot: EntrySlot, at: UnixMs) {
        let Node { owner, group, mode, .. } = self.existing_node(file);
        let attributes = Attributes { owner, group, mode, acls: Default::default() };
        let name = self.create(slot, attributes, Kind::HardLink(file), at);
        self.links.insert(&link_key(file, name), &[]);
        self.copy_marks(file, name);
    }

    /// Removes a hard link. Returns the file if that was its last name.
    pub(crate) fn remove_link(&mut self, file: FileId, name: FileId) -> Option<FileId> {
        self.links.remove(&link_key(file, name));
        let node = self.node(file).filter(|_| self.links_of(file).next().is_none())?;
        self.linked_bytes.0 = self.linked_bytes.wrapping_sub(node.weight().bytes);
        Some(file)
    }

    /// Computes [`Namespace::linked_bytes`] afresh.
    pub(crate) fn count_linked_bytes(&self) -> u64 {
        let mut bytes = 0_u64;
        let mut previous = NOWHERE;
        let mut rows = self.links.from(&[]);
        while let Some((mut key, _)) = rows.next() {
            let file = take_key(&mut key).map_or(NOWHERE, FileId);
            if core::mem::replace(&mut previous, file) != file {
                bytes = bytes.wrapping_add(self.node(file).map_or(0, |node| node.weight().bytes));
            }
        }
        bytes
    }

    /// Creates a node under a free name.
    pub(crate) fn create(
        &mut self,
        slot: EntrySlot,
        attributes: Attributes,
        kind: Kind,
        at: UnixMs,
    ) -> FileId {
        let id = self.create_detached(attributes, kind, at);
        self.attach(id, slot.parent, slot.name, at);
        id
    }

    /// Creates nested directories that feeds do not report, and returns the innermost. They are built from the
    /// inside out, so the ancestors are updated only once.
    pub(crate) fn create_directories(
        &mut self,
        parent: FileId,
        names: &[&str],
        attributes: Attributes,
        at: UnixMs,
    ) -> FileId {
        let journal = core::mem::take(&mut self.journal);
        let mut ids = Vec::from([parent]);
        ids.extend(
            names.iter().map(|_| self.create_detached(attributes, Kind::Directory(Directory::default()), at)),
        );
        for (index, name) in names.iter().enumerate().rev() {
            self.attach(ids[index + 1], ids[index], Arc::from(*name), at);
        }
        self.journal = journal;
        ids[names.len()]
    }

    fn create_detached(&mut self, attributes: Attributes, kind: Kind, at: UnixMs) -> FileId {
        let id = self.reserve(1);
        let Attributes { owner, group, mode, acls } = attributes;
        let node = Node {
            parent: NOWHERE,
            name: Arc::from(""),
            modified: self.clock.time(at),
            owner,
            group,
            mode,
            acls,
            kind,
            changed: None,
            link_count: None,
        };
        self.put(id, &node);
        id
    }

    /// Creates a file from `extents` under a free name.
    pub(crate) fn create_file(
        &mut self,
        slot: &EntrySlot,
        attributes: Attributes,
        contents: Contents,
        at: UnixMs,
    ) -> FileId {
        let Contents { mut file, extents } = contents;
        self.prefill(&mut file, extents.into_iter());
        self.create(slot.clone(), attributes, Kind::File(file), at)
    }

    /// Adds extents to the file that is created next.
    pub(crate) fn prefill(&mut self, file: &mut File, extents: impl Iterator<Item = Extent>) {
        extents.for_each(|extent| self.extents.push(self.next, file, extent));
    }

    /// Attaches a detached node under a free name.
    pub(crate) fn attach(&mut self, id: FileId, parent: FileId, name: Arc<str>, at: UnixMs) {
        let mut node = self.existing_node(id);
        let mut row = Vec::new();
        put(&mut row, id.0);
        let is_new = self.entries.insert(&entry_key(parent, &name), &row);
        invariant!(is_new && node.parent == NOWHERE, "{id} is attached twice, or under a name that is taken");
        let has_entries = node.directory().is_some_and(|directory| directory.entries > 0);
        self.journal.note(id, NodeChange::Attached { to: Name { parent, name: name.clone() }, has_entries });
        node.parent = parent;
        node.name = name;
        self.attach_marks(id, parent);
        self.count_link(&node, 1);
        self.put(id, &node);
        let weight = self.weight_of(id, &node);
        let mut path_bytes = node.path_bound();
        let mut parent_node = self.existing_node(parent);
        self.clock.on_entries_changed(&mut parent_node, at);
        if let Kind::Directory(directory) = &mut parent_node.kind {
            directory.entries += u64::from(is_new);
        }
        self.update_ancestors(parent, parent_node, |name, directory| {
            directory.below.files += weight.files;
            directory.below.directories += weight.directories;
            // Holes count, so the total is not bounded by any disk.
            directory.below.bytes = directory.below.bytes.wrapping_add(weight.bytes);
            directory.below.length = directory.below.length.wrapping_add(weight.length);
            directory.path_bytes = directory.path_bytes.max(path_bytes);
            path_bytes += name.len() as u32 + 1;
        });
    }

    /// Adds one node for each item to the directory of `model`, and updates the ancestors only once. Each node
    /// must have the weight of `model`, and a free name of the same length.
    pub(crate) fn add_siblings<T>(
        &mut self,
        model: FileId,
        items: impl Iterator<Item = T>,
        mut make_node: impl FnMut(FileId, T) -> Node,
    ) {
        let model_node = self.existing_node(model);
        let weight = self.weight_of(model, &model_node);
        let mut count = 0;
        let mut row = Vec::new();
        for item in items {
            let id = self.reserve(1);
            let node = make_node(id, item);
            row.clear();
            put(&mut row, id.0);
            count += u64::from(self.entries.insert(&entry_key(node.parent, &node.name), &row));
            self.put(id, &node);
        }
        let mut parent = self.existing_node(model_node.parent);
        if let Kind::Directory(directory) = &mut parent.kind {
            directory.entries += count;
        }
        self.update_ancestors(model_node.parent, parent, |_, directory| {
            directory.below.files += count * weight.files;
            directory.below.bytes += count * weight.bytes;
            directory.below.length += count * weight.length;
        });
    }

    /// Detaches a node and its subtree from its directory.
    pub(crate) fn detach(&mut self, id: FileId, at: UnixMs) {
        let mut node = self.existing_node(id);
        let parent = node.parent;
        let weight = self.weight_of(id, &node);
        let was_present = self.entries.remove(&entry_key(parent, &node.name));
        invariant!(was_present, "{id} is not in its directory {parent}");
        self.journal.note(id, NodeChange::Detached { from: Name { parent, name: node.name.clone() } });
        let mut parent_node = self.existing_node(parent);
        self.clock.on_entries_changed(&mut parent_node, at);
        if let Kind::Directory(directory) = &mut parent_node.kind {
            directory.entries -= u64::from(was_present);
        }
        self.update_ancestors(parent, parent_node, |_, directory| {
            directory.below.files -= weight.files;
            directory.below.directories -= weight.directories;
            directory.below.bytes = directory.below.bytes.wrapping_sub(weight.bytes);
            directory.below.length = directory.below.length.wrapping_sub(weight.length);
        });
        self.detach_marks(id, parent);
        self.count_link(&node, -1);
        node.parent = NOWHERE;
        self.put(id, &node);
    }

    /// Appends an extent to a file. Returns the disk space added.
    pub(crate) fn grow(&mut self, id: FileId, extent: Extent, crc: u32, at: UnixMs) -> u64 {
        let node = self.existing_node(id);
        let before = node.weight().bytes;
        let at = node.modified.max(at.into());
        self.change(id, node, at, |extents, file| {
            file.extend_crc(Some(crc), extent.length.into());
            extents.push(id, file, extent);
        }) - before
    }

    /// Changes a file's extents. Returns the file's new disk space.
    pub(crate) fn change(
        &mut self,
        id: FileId,
        mut node: Node,
        at: UnixNs,
        change: impl FnOnce(&mut Extents, &mut File),
    ) -> u64 {
        let before = self.weight_of(id, &node);
        if let Kind::File(file) = &mut node.kind {
            change(&mut self.extents, file);
        }
        node.modified = at;
        node.changed = None;
        self.put(id, &node);
        self.update_ancestor_bytes(id, &node, before);
        node.weight().bytes
    }

    /// Sets a file's storage options without changing its timestamps.
    pub(crate) fn set_options(&mut self, id: FileId, mut node: Node, to: StorageOptions) {
        let before = self.weight_of(id, &node);
        if let Kind::File(file) = &mut node.kind {
            file.options = to;
        }
        self.put(id, &node);
        self.update_ancestor_bytes(id, &node, before);
    }

    /// Updates the ancestors' totals after a file's weight has changed from `before`.
    pub(super) fn update_ancestor_bytes(&mut self, id: FileId, node: &Node, before: Weight) {
        let Weight { bytes, length, .. } = self.weight_of(id, node);
        let growth = length.wrapping_sub(before.length);
        if let Some(parent_node) = self.node(node.parent) {
            self.update_ancestors(node.parent, parent_node, |_, directory| {
                directory.below.bytes = directory.below.bytes.wrapping_sub(before.bytes).wrapping_add(bytes);
                directory.below.length = directory.below.length.wrapping_add(growth);
            });
        } else if self.links_of(id).next().is_some() {
            self.linked_bytes.0 = self.linked_bytes.wrapping_sub(before.bytes).wrapping_add(bytes);
            if growth != 0 {
                self.add_length_above_links(id, node, growth);
            }
        }
    }

    /// Gives a file a new content id, and removes its object metadata, which described the old content.
    pub(crate) fn assign_content_id(&mut self, id: FileId, file: &mut File) {
        if let Some(previous) = file.content {
            self.contents.remove(&key(previous.0));
        }
        let content_id = self.next;
        self.next = FileId(content_id.0 + 1);
        let mut row = Vec::new();
        put(&mut row, id.0);
        self.contents.insert(&key(content_id.0), &row);
        self.metadata.remove(&key(id.0));
        file.content = Some(content_id);
    }

    /// Creates a file that is in no directory.
    pub(crate) fn create_hidden(
        &mut self,
        Attributes { owner, group, mode, acls }: Attributes,
        file: File,
        at: UnixMs,
    ) -> FileId {
        let id = self.next;
        self.next = FileId(id.0 + 1);
        let node = Node {
            parent: NOWHERE,
            name: Arc::from(""),
            modified: at.into(),
            owner,
            group,
            mode,
            acls,
            kind: Kind::File(file),
            changed: None,
            link_count: None,
        };
        self.put(id, &node);
        id
    }

    /// Applies `update` to a directory and each of its ancestors, and stores them. `update` also gets each
    /// directory's name.
    pub(crate) fn update_ancestors(
        &mut self,
        mut id: FileId,
        mut node: Node,
        mut update: impl FnMut(&str, &mut Directory),
    ) {
        while let Kind::Directory(directory) = &mut node.kind {
            update(&node.name, directory);
            self.put(id, &node);
            id = node.parent;
            let Some(parent_node) = self.node(id) else { break };
            node = parent_node;
        }
    }

    /// Erases a childless node in the trash, together with its directory entry. Returns its parent.
    pub(crate) fn erase(&mut self, id: FileId) -> FileId {
        let Some(node) = self.node(id) else { return NOWHERE };
        invariant!(node.directory().is_none_or(|directory| directory.entries == 0), "{id} is not empty");
        self.erase_marks(id);
        self.nodes.remove(&key(id.0));
        self.metadata.remove(&key(id.0));
        if let Some(content) = node.file().and_then(|file| file.content) {
            self.contents.remove(&key(content.0));
        }
        if let Some(mut parent_node) = self.node(node.parent)
            && let Kind::Directory(directory) = &mut parent_node.kind
        {
            directory.entries -= u64::from(self.entries.remove(&entry_key(node.parent, &node.name)));
            self.put(node.parent, &parent_node);
            self.count_link(&node, -1);
        }
        node.parent
    }
}
