//! A compact ordered map from bytes to bytes, with constant-time clones.
//!
//! It is a copy-on-write B+ tree with prefix-compressed leaves. A clone shares all pages, and a shared page
//! is copied before it is modified. A clone is therefore unaffected by later changes to the original.

mod cursor;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod image;
mod leaf;
pub mod number;
mod shared_update;
#[cfg(test)]
mod tests;
mod walk;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

pub use self::cursor::Cursor;
use cairn_core_types::limits::Limit;

use self::leaf::Leaf;
pub use self::shared_update::UpdatedPages;
pub use self::walk::Walk;

/// A leaf above this size is split, unless it has only one entry. Lookup within a leaf is linear: leaves four
/// times as large save an eighth of the memory, but nearly double the time per update.
const LEAF_BYTES: Limit<usize> = Limit::new("tree.leaf_bytes", if cfg!(test) { 128 } else { 1_024 }, 64);
/// The hard limit on a page's size. A single large entry can make a leaf exceed `LEAF_BYTES`.
const MAX_PAGE_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of children of an inner page.
const CHILDREN: Limit<usize> = Limit::new("tree.children", if cfg!(test) { 4 } else { 128 }, 4);

#[cfg(test)]
std::thread_local! {
    /// Counts the calls of [`Tree::get`], for tests that compare work.
    pub(crate) static LOOKUPS: core::cell::Cell<u64> = const { core::cell::Cell::new(0) };
}

struct Insertion {
    is_new: bool,
    split: Split,
}

#[derive(Clone, Debug, Hash)]
enum Page {
    Leaf(Leaf),
    Inner(Inner),
}

/// An inner page. Child `i + 1` holds the keys from `keys[i]` on.
#[derive(Clone, Debug, Default, Hash)]
struct Inner {
    keys: Vec<Box<[u8]>>,
    children: Vec<Arc<Page>>,
}

/// The separator key and the new right sibling, if a page was split.
type Split = Option<(Box<[u8]>, Page)>;

/// A copy-on-write B+ tree.
#[derive(Clone, Debug)]
pub struct Tree {
    root: Arc<Page>,
    len: u64,
}

impl Default for Tree {
    fn default() -> Tree {
        Tree { root: Arc::new(Page::Leaf(Leaf::default())), len: 0 }
    }
}

impl Tree {
    /// Returns the number of entries.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the tree has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        #[cfg(test)]
        LOOKUPS.set(LOOKUPS.get() + 1);
        let mut page = &*self.root;
        loop {
            match page {
                Page::Inner(inner) => page = inner.children.get(inner.child_index(key))?,
                Page::Leaf(leaf) => return leaf.seek(key).found.map(|entry| leaf.value(&entry)),
            }
        }
    }

    /// Inserts or replaces an entry. Returns whether the key is new.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Insertion { is_new, split } = Arc::make_mut(&mut self.root).insert(key, value);
        if let Some((from, right)) = split {
            let left = core::mem::take(&mut self.root);
            let keys = Vec::from([from]);
            let children = Vec::from([left, Arc::new(right)]);
            self.root = Arc::new(Page::Inner(Inner { keys, children }));
        }
        self.len += u64::from(is_new);
        is_new
    }

    /// Removes a key. Returns whether it was present.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        if self.get(key).is_none() {
            return false;
        }
        let root = Arc::make_mut(&mut self.root);
        root.remove(key);
        self.len -= 1;
        while let Page::Inner(inner) = &mut *Arc::make_mut(&mut self.root) {
            match inner.children.len() {
                0 => self.root = Arc::default(),
                1 => self.root = inner.children.remove(0),
                _ => break,
            }
        }
        true
    }

    /// The entries from `from` on, in the order of their keys.
    pub fn from(&self, from: &[u8]) -> Cursor<'_> {
        Cursor::new(&self.root, from)
    }

    /// The last entry before `end`.
    pub fn before(&self, end: &[u8]) -> Option<(Vec<u8>, &[u8])> {
        self.root.before(end)
    }
}

impl Hash for Tree {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        let mut entries = self.from(&[]);
        while let Some(entry) = entries.next() {
            entry.hash(state);
        }
    }
}

impl Default for Page {
    fn default() -> Page {
        Page::Leaf(Leaf::default())
    }
}

impl Page {
    fn insert(&mut self, key: &[u8], value: &[u8]) -> Insertion {
        match self {
            Page::Leaf(leaf) => {
                let position = leaf.seek(key);
                // Splitting before the last entry keeps pages full under sequential inserts.
                let is_last = position.at == leaf.len();
                leaf.put(&position, key, value);
                let split = if leaf.len() > LEAF_BYTES.get() { leaf.split(is_last) } else { None };
                Insertion {
                    is_new: position.found.is_none(),
                    split: split.map(|(from, right)| (from, Page::Leaf(right))),
                }
            }
            Page::Inner(inner) => {
                let at = inner.child_index(key);
                let Insertion { is_new, split } = Arc::make_mut(&mut inner.children[at]).insert(key, value);
                if let Some((from, right)) = split {
                    inner.keys.insert(at, from);
                    inner.children.insert(at + 1, Arc::new(right));
                }
                Insertion { is_new, split: inner.split(at + 2 == inner.children.len()) }
            }
        }
    }

    /// Removes a key that is known to be present.
    fn remove(&mut self, key: &[u8]) {
        match self {
            Page::Leaf(leaf) => {
                let position = leaf.seek(key);
                if let Some(entry) = position.found {
                    leaf.remove(position.at, &entry);
                }
            }
            Page::Inner(inner) => {
                let at = inner.child_index(key);
                Arc::make_mut(&mut inner.children[at]).remove(key);
                inner.rebalance(at);
            }
        }
    }

    fn before(&self, end: &[u8]) -> Option<(Vec<u8>, &[u8])> {
        match self {
            Page::Inner(inner) => {
                inner.children[..=inner.child_index(end)].iter().rev().find_map(|child| child.before(end))
            }
            Page::Leaf(leaf) => {
                let stop = leaf.seek(end).at;
                let mut at = 0;
                let mut key = Vec::new();
                let mut last = None;
                while at < stop {
                    let (value, next) = leaf.step(at, &mut key)?;
                    at = next;
                    last = Some(value);
                }
                last.map(|value| (key, value))
            }
        }
    }

    /// Returns the fill level in percent.
    fn fullness(&self) -> usize {
        match self {
            Page::Leaf(leaf) => leaf.len() * 100 / LEAF_BYTES.get(),
            Page::Inner(inner) => inner.children.len() * 100 / CHILDREN.get(),
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Page::Leaf(leaf) => leaf.len() == 0,
            Page::Inner(inner) => inner.children.is_empty(),
        }
    }
}

impl Inner {
    /// Returns the index of the child that covers `key`.
    fn child_index(&self, key: &[u8]) -> usize {
        self.keys.partition_point(|from| **from <= *key)
    }

    fn split(&mut self, before_last: bool) -> Split {
        if self.children.len() <= CHILDREN.get() {
            return None;
        }
        let at = if before_last { self.children.len() - 1 } else { self.children.len() / 2 };
        let children = self.children.split_off(at);
        let keys = self.keys.split_off(at);
        let from = self.keys.pop()?;
        self.children.shrink_to_fit();
        Some((from, Page::Inner(Inner { keys, children })))
    }

    /// Rebalances after a removal from child `at`: drops the child if it is empty, or merges it with a
    /// sibling if both are small.
    fn rebalance(&mut self, at: usize) {
        if self.children[at].is_empty() {
            self.children.remove(at);
            if !self.keys.is_empty() {
                self.keys.remove(at.saturating_sub(1));
            }
            return;
        }
        if self.children[at].fullness() > 25 || self.children.len() < 2 {
            return;
        }
        let left = at.min(self.children.len() - 2);
        if self.children[left].fullness() + self.children[left + 1].fullness() > 75 {
            return;
        }
        let from = self.keys.remove(left);
        let right = self.children.remove(left + 1);
        match (Arc::make_mut(&mut self.children[left]), &*right) {
            (Page::Leaf(left), Page::Leaf(right)) => left.append(right),
            (Page::Inner(left), Page::Inner(right)) => {
                left.keys.push(from);
                left.keys.extend_from_slice(&right.keys);
                left.children.extend_from_slice(&right.children);
            }
            // Unreachable: all leaves are at the same depth.
            _ => {}
        }
    }
}
