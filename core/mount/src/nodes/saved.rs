//! Carries the inode table over to another mount process, or rebuilds it after a crash.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::permission_changes::PermissionChange;
use super::routes::FormerName;
use super::{Cached, KernelPages, Node, Nodes, SeenAttributes};
use cairn_core_types::time::{Span, Time};

/// An inode table in the form in which a successor receives it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedNodes {
    nodes: Vec<SavedNode>,
    /// Each directory, name and inode, in the order in which the kernel learned them.
    names: Vec<(u64, String, u64)>,
    snapshots: Vec<(u64, String, u64)>,
    is_incomplete: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SavedNode {
    number: u64,
    known: SeenAttributes,
    lookups: u64,
    open: u32,
    cached: Cached,
    /// A former directory and name, and how much longer the kernel may use them.
    former: Option<(u64, String, Span)>,
}

impl Nodes {
    /// Returns the table's contents.
    pub fn save(&self) -> SavedNodes {
        let node = |(&number, node): (&u64, &Node)| {
            let former = node.former.as_deref().filter(|former| self.now < former.until);
            let former =
                former.map(|FormerName { key, until }| (key.0, String::from(&*key.1), until.since(self.now)));
            let Node { known, lookups, open, cached, .. } = *node;
            SavedNode { number, known, lookups, open, cached, former }
        };
        // A broken name is saved like any other: the first check of a route finds it broken again.
        let mut names: Vec<_> = self.nodes.keys().flat_map(|number| self.dentries.of(*number)).collect();
        names.sort_unstable_by_key(|(_, dentry)| dentry.order);
        SavedNodes {
            nodes: self.nodes.iter().map(node).collect(),
            names: names.iter().map(|(key, dentry)| (key.0, (*key.1).into(), dentry.number)).collect(),
            snapshots: self
                .snapshots
                .iter()
                .map(|(id, (name, mask))| (*id, (**name).into(), *mask))
                .collect(),
            is_incomplete: self.is_incomplete,
        }
    }

    /// Fills a new table with a predecessor's contents. All names count as just found.
    pub fn restore(&mut self, saved: SavedNodes) {
        for SavedNode { number, known, lookups, open, cached, former } in saved.nodes {
            let former = former.map(|(directory, name, remaining)| {
                let until = Time(self.now.0.saturating_add(remaining.0));
                Box::new(FormerName { key: (directory, name.into()), until })
            });
            let permission_change = PermissionChange::UNKNOWN;
            self.nodes.insert(
                number,
                Node {
                    lookups,
                    open,
                    cached,
                    former,
                    permission_change,
                    ..Node::new(known, KernelPages::None)
                },
            );
        }
        for (directory, name, number) in saved.names {
            let key = (directory, name.into());
            self.dentries.remove(&key);
            self.dentries.insert(key, number, self.now);
        }
        self.snapshots.extend(saved.snapshots.into_iter().map(|(id, name, mask)| (id, (name.into(), mask))));
        self.is_incomplete = saved.is_incomplete;
    }

    /// Records that a crashed predecessor gave the kernel inodes and pages that this table does not know.
    pub fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Returns whether the kernel may hold an inode that this table has yet to adopt.
    pub fn lacks(&self, number: u64) -> bool {
        self.is_incomplete && !self.nodes.contains_key(&number)
    }

    /// Adds an inode that only a crashed predecessor knew. Its lookup count is unknown, so the next `forget`
    /// removes it, and it is adopted again if the kernel still uses it.
    pub(super) fn adopt(&mut self, number: u64, seen: SeenAttributes) {
        if self.lacks(number) {
            let permission_change = PermissionChange::UNKNOWN;
            self.nodes.insert(
                number,
                Node { lookups: 1, permission_change, ..Node::new(seen, KernelPages::MayExist) },
            );
        }
    }
}
