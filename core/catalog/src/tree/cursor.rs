//! Iterates over a tree in key order, and compares trees that share pages.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ptr;

use super::leaf::Leaf;
use super::{Inner, Page, Tree};

/// A position in a tree.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    /// The ancestors of the leaf, each with the index of its next child.
    ancestors: Vec<(&'a Inner, usize)>,
    leaf: Option<&'a Leaf>,
    at: usize,
    /// The key of the previous entry, which prefix decompression needs.
    key: Vec<u8>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(root: &'a Page, from: &[u8]) -> Cursor<'a> {
        let mut cursor = Cursor { ancestors: Vec::new(), leaf: None, at: 0, key: Vec::from(from) };
        let mut page = Some(root);
        while let Some(Page::Inner(inner)) = page {
            let at = inner.child_index(from);
            cursor.ancestors.push((inner, at + 1));
            page = inner.children.get(at).map(|page| &**page);
        }
        if let Some(Page::Leaf(leaf)) = page {
            // The prefix that this entry shares with its predecessor is also a prefix of `from`, so `from`
            // can serve as the previous key.
            cursor.leaf = Some(leaf);
            cursor.at = leaf.seek(from).at;
        }
        cursor
    }

    #[expect(clippy::should_implement_trait, reason = "the key lives in the cursor")]
    pub fn next(&mut self) -> Option<(&[u8], &'a [u8])> {
        loop {
            if let Some((value, next)) = self.leaf?.step(self.at, &mut self.key) {
                self.at = next;
                return Some((&self.key, value));
            }
            self.leaf = self.next_leaf();
            self.at = 0;
        }
    }

    /// Advances two cursors that are at the same key past the rest of the pages that they share.
    fn skip_with(&mut self, other: &mut Cursor<'_>) {
        let Some((leaf, _)) = self.leaf.zip(other.leaf).filter(|(a, b)| ptr::eq(*a, *b)) else { return };
        self.at = leaf.len();
        other.at = leaf.len();
        while self.ancestors.last().zip(other.ancestors.last()).is_some_and(|(a, b)| ptr::eq(a.0, b.0)) {
            self.ancestors.pop();
            other.ancestors.pop();
        }
    }

    fn next_leaf(&mut self) -> Option<&'a Leaf> {
        loop {
            let (inner, at) = self.ancestors.last_mut()?;
            let Some(page) = inner.children.get(*at) else {
                self.ancestors.pop();
                continue;
            };
            *at += 1;
            match &**page {
                Page::Leaf(leaf) => return Some(leaf),
                Page::Inner(inner) => self.ancestors.push((inner, 0)),
            }
        }
    }
}

impl Tree {
    /// Calls `each` for every key, starting at `from`, that is in only one of the trees or has different
    /// values. Shared pages are skipped. After `budget` comparisons, returns the key at which to resume.
    pub fn differences(
        &self,
        other: &Tree,
        from: &[u8],
        budget: usize,
        mut each: impl FnMut(&[u8]),
    ) -> Option<Vec<u8>> {
        fn value<'a>(cursor: &mut Cursor<'a>) -> Option<&'a [u8]> {
            cursor.next().map(|(_, value)| value)
        }
        let mut a = self.from(from);
        let mut b = other.from(from);
        let mut value_a = value(&mut a);
        let mut value_b = value(&mut b);
        let mut compared = 0;
        loop {
            let order = match (value_a, value_b) {
                (None, None) => return None,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(_), Some(_)) => a.key.cmp(&b.key),
            };
            let key = if order.is_le() { &a.key } else { &b.key };
            if compared == budget {
                return Some(key.clone());
            }
            compared += 1;
            if order.is_ne() || value_a != value_b {
                each(key);
            } else {
                a.skip_with(&mut b);
            }
            if order.is_le() {
                value_a = value(&mut a);
            }
            if order.is_ge() {
                value_b = value(&mut b);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn tree(entries: u16) -> Tree {
        let mut tree = Tree::default();
        (0..entries).for_each(|key| assert!(tree.insert(&(key * 2).to_be_bytes(), &[0])));
        tree
    }

    #[test]
    fn diff_skips_shared_pages() {
        let original = tree(20_000);
        let mut other = original.clone();
        other.insert(&[50, 0], &[1]);
        let mut found = Vec::new();
        assert_eq!(original.differences(&other, &[], 100, |key| found.push(key.to_vec())), None);
        assert_eq!(found, [[50, 0]]);
    }

    proptest! {
            #[test]
            fn all_differences_are_found_in_steps(
                entries in 0_u16..600,
                changes in proptest::collection::vec((any::<bool>(), 0_u16..1_300, proptest::option::of(0_u8..2)), 0..200),
                budget in 1_usize..50,
            ) {
                let original = tree(entries);
                let mut trees = [original.clone(), original];
                for (second, key, value) in changes {
                    let tree = &mut trees[usize::from(second)];
    let key = key.to_be_bytes();
                    match value {
                        Some(value) => tree.insert(&key, &[value]),
                        None => tree.remove(&key),
                    };
                }
                let mut found = Vec::new();
    let mut next = Some(Vec::new());
                while let Some(from) = next {
                    next = trees[0].differences(&trees[1], &from, budget, |key| found.push(key.to_vec()));
                }
                let keys = (0_u16..1_300).map(|key| key.to_be_bytes().to_vec());
                prop_assert_eq!(found, keys.filter(|key| trees[0].get(key) != trees[1].get(key)).collect::<Vec<_>>());
            }
        }
}
