//! Iterates over several trees that share pages, visiting each shared page only once.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Page, Tree};

/// An incremental traversal of several trees.
#[derive(Clone, Debug, Default)]
pub struct Walk {
    /// The trees. They are held until the end, so that the address of a visited page is not reused.
    trees: Vec<Tree>,
    /// The number of trees started so far.
    next_tree: usize,
    /// The ancestors of the next page, each with the index of its next child.
    ancestors: Vec<(Arc<Page>, usize)>,
    /// The addresses of the visited pages that may have another parent.
    seen: BTreeSet<usize>,
}

impl Walk {
    /// Starts a traversal of `trees`.
    pub fn through(trees: impl Iterator<Item = Tree>) -> Walk {
        Walk { trees: trees.collect(), ..Walk::default() }
    }

    /// Calls `each` with the tree index, key and value of every entry in the next unvisited leaf. Returns
    /// false if no leaf is left.
    pub fn next_page(&mut self, mut each: impl FnMut(usize, &[u8], &[u8])) -> bool {
        while let Some(page) = self.next() {
            // The parent has one reference, and `page` is another.
            if Arc::strong_count(&page) > 2 && !self.seen.insert(Arc::as_ptr(&page).addr()) {
                continue;
            }
            match &*page {
                Page::Inner(_) => self.ancestors.push((page, 0)),
                Page::Leaf(leaf) => {
                    let mut at = 0;
                    let mut key = Vec::new();
                    while let Some((value, next)) = leaf.step(at, &mut key) {
                        each(self.next_tree - 1, &key, value);
                        at = next;
                    }
                    return true;
                }
            }
        }
        false
    }

    fn next(&mut self) -> Option<Arc<Page>> {
        while let Some((page, at)) = self.ancestors.last_mut() {
            if let Page::Inner(inner) = &**page
                && let Some(child) = inner.children.get(*at)
            {
                *at += 1;
                return Some(child.clone());
            }
            self.ancestors.pop();
        }
        let tree = self.trees.get(self.next_tree)?;
        self.next_tree += 1;
        Some(tree.root.clone())
    }
}
