//! Applies the same update to several trees. A page that they share is updated once and stays shared.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Page, Tree};

/// Maps the address of each visited page to its old and new version. It keeps the old pages alive, so that
/// their addresses are not reused.
#[derive(Debug, Default)]
pub struct UpdatedPages(BTreeMap<usize, (Arc<Page>, Arc<Page>)>);

impl Tree {
    /// Replaces the value of each of the sorted `keys` for which `change` returns a new one. All trees that
    /// share `changed` must use the same `keys` and `change`.
    pub fn change_with(
        &mut self,
        keys: &[Vec<u8>],
        change: &impl Fn(&[u8], &[u8]) -> Option<Vec<u8>>,
        changed: &mut UpdatedPages,
    ) {
        change_page(&mut self.root, keys, change, changed);
    }
}

fn change_page(
    page: &mut Arc<Page>,
    keys: &[Vec<u8>],
    change: &impl Fn(&[u8], &[u8]) -> Option<Vec<u8>>,
    changed: &mut UpdatedPages,
) {
    if keys.is_empty() {
        return;
    }
    let address = Arc::as_ptr(page).addr();
    if let Some((_, after)) = changed.0.get(&address) {
        *page = after.clone();
        return;
    }
    let before = page.clone();
    match &**page {
        Page::Leaf(leaf) => {
            let mut new = None;
            for key in keys {
                let found = leaf.seek(key).found;
                let Some(value) = found.and_then(|entry| change(key, leaf.value(&entry))) else { continue };
                // The page is not split, so it may exceed the usual size by a few bytes per entry.
                let leaf = new.get_or_insert_with(|| leaf.clone());
                leaf.put(&leaf.seek(key), key, &value);
            }
            if let Some(leaf) = new {
                *page = Arc::new(Page::Leaf(leaf));
            }
        }
        Page::Inner(inner) => {
            let mut new = None;
            let mut rest = keys;
            while let Some(first) = rest.first() {
                let at = inner.child_index(first);
                let end =
                    inner.keys.get(at).map_or(rest.len(), |from| rest.partition_point(|key| **key < **from));
                let (child_keys, later) = rest.split_at(end);
                rest = later;
                let mut child = inner.children[at].clone();
                change_page(&mut child, child_keys, change, changed);
                if !Arc::ptr_eq(&child, &inner.children[at]) {
                    new.get_or_insert_with(|| inner.clone()).children[at] = child;
                }
            }
            if let Some(inner) = new {
                *page = Arc::new(Page::Inner(inner));
            }
        }
    }
    changed.0.insert(address, (before, page.clone()));
}

#[cfg(test)]
mod tests {
    use super::super::Walk;
    use super::super::tests::entries;
    use super::*;
    use proptest::prelude::*;

    /// Counts the distinct leaf pages of the trees.
    fn pages(trees: &[&Tree]) -> usize {
        let mut walk = Walk::through(trees.iter().map(|tree| (*tree).clone()));
        core::iter::from_fn(|| walk.next_page(|_, _, _| ()).then_some(())).count()
    }

    proptest! {
        /// Compares the result with updating each tree separately.
        #[test]
        fn joint_update_matches_separate_updates_and_preserves_sharing(
            first in proptest::collection::btree_map(any::<u8>(), 0_u8..4, 0..80),
            between in proptest::collection::vec((any::<u8>(), any::<Option<u8>>()), 0..4),
            keys in proptest::collection::btree_set(any::<u8>(), 0..20),
        ) {
            let mut original = Tree::default();
            for (key, value) in &first {
                original.insert(&[*key], &[*value]);
            }
            let mut other = original.clone();
            for (key, value) in between {
                match value {
                    Some(value) => other.insert(&[key], &[value]),
                    None => other.remove(&[key]),
                };
            }
            let change = |_: &[u8], value: &[u8]| value[0].is_multiple_of(2).then(|| Vec::from([value[0], 1, 2]));
            let keys: Vec<Vec<u8>> = keys.into_iter().map(|key| Vec::from([key])).collect();
            let alone = [original.clone(), other.clone()].map(|mut tree| {
                for key in &keys {
                    let new = tree.get(key).and_then(|value| change(key, value));
                    if let Some(value) = new {
                        tree.insert(key, &value);
                    }
                }
                entries(&tree, &[])
            });
            let before = (pages(&[&original]), pages(&[&original, &other]));
            let mut changed = UpdatedPages::default();
            original.change_with(&keys, &change, &mut changed);
            other.change_with(&keys, &change, &mut changed);
            for (tree, expected) in [&original, &other].into_iter().zip(alone) {
                prop_assert_eq!(entries(tree, &[]), expected);
            }
            prop_assert_eq!((pages(&[&original]), pages(&[&original, &other])), before, "the number of shared pages is unchanged");
        }
    }
}
