//! Replaces one tree in a copy of the live namespace with an earlier version of it, row by row. Nodes keep
//! their ids, and no chunk gains a reference that the earlier version does not have.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::compare::ChangedNodeScan;
use crate::names::namespace::{NOWHERE, Namespace, ROOT, entry_key, link_key};
use crate::names::node::Node;
use crate::tree::Tree;
use crate::tree::number::key;
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;

/// The most rows of the whole namespace that may have changed, since the master does nothing else meanwhile.
const MAX_CHANGED_ROWS: usize = 500_000;
const SCAN_ROWS: Limit<usize> = Limit::new("graft.scan_rows", 10_000, 1);

pub(crate) struct Graft<'a> {
    earlier: &'a Namespace,
    top: FileId,
    /// Nodes of the earlier tree that have changed or left it.
    restored: BTreeSet<FileId>,
    /// New entries of its directories. What is below them leaves the tree with them.
    detached: BTreeSet<FileId>,
}

impl<'a> Graft<'a> {
    /// Returns `None` if too much has changed, or a changed file also has a name outside the tree. No node
    /// may have moved in, into or out of the tree.
    pub(crate) fn plan(live: &Namespace, earlier: &'a Namespace, top: FileId) -> Option<Graft<'a>> {
        let mut changed = Vec::from([top]);
        if earlier.last_entry(top).is_none() {
            changed.extend(live.named_entries(top, "").map(|(_, id)| id).take(MAX_CHANGED_ROWS));
        } else {
            let mut scan = ChangedNodeScan::default();
            while !scan.step([earlier, live], SCAN_ROWS.get(), |id| changed.push(id))
                && changed.len() <= MAX_CHANGED_ROWS
            {}
        }
        if changed.len() > MAX_CHANGED_ROWS {
            return None;
        }
        let mut graft = Graft { earlier, top, restored: BTreeSet::new(), detached: BTreeSet::new() };
        for id in changed {
            // A file's row does not change with each of its links.
            let nodes = [id, earlier.link_target(id), live.link_target(id)];
            graft.restored.extend(nodes.into_iter().filter(|node| earlier.is_below(*node, top)));
            if earlier.node(id).is_none()
                && live.node(id).is_some_and(|node| earlier.is_below(node.parent, top))
            {
                graft.detached.insert(id);
            }
        }
        let is_outside = |name: FileId| live.top_of(name) == Some(ROOT) && !live.is_below(name, top);
        let is_shared = |file: &FileId| live.links_of(*file).any(is_outside);
        (!graft.restored.iter().any(is_shared)).then_some(graft)
    }

    pub(crate) fn apply(self, namespace: &mut Namespace) {
        let Graft { earlier, top, restored, detached } = self;
        let below = |node: &Node| node.directory().map(|directory| directory.below).unwrap_or_default();
        let old = earlier.existing_node(top);
        let new = namespace.existing_node(top);
        let gained = below(&old);
        let lost = below(&new);
        namespace.update_ancestors(new.parent, namespace.existing_node(new.parent), |_, directory| {
            let total = &mut directory.below;
            total.files = total.files + gained.files - lost.files;
            total.directories = total.directories + gained.directories - lost.directories;
            total.bytes = total.bytes.wrapping_add(gained.bytes).wrapping_sub(lost.bytes);
            total.length = total.length.wrapping_add(gained.length).wrapping_sub(lost.length);
        });
        // All names are removed before any is restored, because a new node may have the name of an earlier
        // one.
        for id in detached.iter().chain(&restored) {
            let Some(node) = namespace.node(*id).filter(|node| node.parent != NOWHERE) else { continue };
            namespace.entries.remove(&entry_key(node.parent, &node.name));
            namespace.put(*id, &Node { parent: NOWHERE, ..node });
        }
        for id in restored {
            let node = earlier.existing_node(id);
            let prefix = key(id.0);
            namespace.put(id, &node);
            copy_rows(&earlier.metadata, &mut namespace.metadata, &prefix);
            copy_rows(&earlier.extents.rows, &mut namespace.extents.rows, &prefix);
            if node.parent != NOWHERE {
                copy_row(&earlier.entries, &mut namespace.entries, &entry_key(node.parent, &node.name));
            }
            if let Some(content) = node.file().and_then(|file| file.content) {
                copy_row(&earlier.contents, &mut namespace.contents, &key(content.0));
            }
            copy_rows(&Tree::default(), &mut namespace.links, &prefix);
            for name in earlier.links_of(id).filter(|name| earlier.is_below(*name, top)) {
                copy_row(&earlier.links, &mut namespace.links, &link_key(id, name));
            }
        }
    }
}

fn copy_row(from: &Tree, to: &mut Tree, key: &[u8]) {
    from.get(key).into_iter().for_each(|row| _ = to.insert(key, row));
}

/// Makes the rows of `to` whose keys begin with `prefix` equal to those of `from`.
fn copy_rows(from: &Tree, to: &mut Tree, prefix: &[u8]) {
    let keys_of = |tree: &Tree| {
        let mut rows = tree.from(prefix);
        let keys = core::iter::from_fn(|| rows.next().map(|(key, _)| key.to_vec()));
        keys.take_while(|key| key.starts_with(prefix)).collect::<Vec<_>>()
    };
    keys_of(to).iter().for_each(|key| _ = to.remove(key));
    keys_of(from).iter().for_each(|key| copy_row(from, to, key));
}
