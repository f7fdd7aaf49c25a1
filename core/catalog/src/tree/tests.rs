//! Property tests of the tree against a `BTreeMap`, and of images and walks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use super::image::{Image, ImageError, ImageReader, ImageWriter};
use super::*;
use proptest::prelude::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn key() -> impl Strategy<Value = Vec<u8>> {
    // A small alphabet, so that keys often share prefixes and collide.
    proptest::collection::vec(prop_oneof![Just(0), Just(b'a'), Just(b'b'), Just(255)], 0..7)
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![9 => proptest::collection::vec(any::<u8>(), 0..9), 1 => proptest::collection::vec(any::<u8>(), 100..300)]
}

pub(super) fn entries(tree: &Tree, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut cursor = tree.from(from);
    let mut all = Vec::new();
    while let Some((key, value)) = cursor.next() {
        all.push((key.to_vec(), value.to_vec()));
    }
    all
}

fn expected(model: &Model, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let range = model.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
    range.map(|(key, value)| (key.clone(), value.clone())).collect()
}

proptest! {
    #[test]
    fn tree_matches_btreemap_and_clones_are_isolated(
        steps in proptest::collection::vec((key(), proptest::option::weighted(0.6, value())), 0..400),
        probe in key(),
    ) {
        let mut tree = Tree::default();
let mut model = Model::new();
        let mut copy = (tree.clone(), model.clone());
        for (number, (key, value)) in steps.iter().enumerate() {
            if number == steps.len() / 2 {
                copy = (tree.clone(), model.clone());
            }
            match value {
                Some(value) => prop_assert_eq!(tree.insert(key, value), model.insert(key.clone(), value.clone()).is_none()),
                None => prop_assert_eq!(tree.remove(key), model.remove(key).is_some()),
            }
        }
        for (tree, model) in [(tree, model), copy] {
            prop_assert_eq!(tree.len(), model.len() as u64);
            prop_assert_eq!(entries(&tree, &[]), expected(&model, &[]));
            prop_assert_eq!(entries(&tree, &probe), expected(&model, &probe));
            prop_assert_eq!(tree.get(&probe), model.get(&probe).map(Vec::as_slice));
            let before = model.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&*probe))).next_back();
            prop_assert_eq!(tree.before(&probe), before.map(|(key, value)| (key.clone(), value.as_slice())));
        }
    }
}

#[test]
fn sequential_inserts_fill_pages_and_removals_free_them() {
    let mut tree = Tree::default();
    for n in 0_u32..5_000 {
        tree.insert(&n.to_be_bytes(), b"value");
    }
    fn sizes(page: &Page, all: &mut Vec<usize>) {
        match page {
            Page::Leaf(leaf) => all.push(leaf.len()),
            Page::Inner(inner) => inner.children.iter().for_each(|page| sizes(page, all)),
        }
    }
    let mut all = Vec::new();
    sizes(&tree.root, &mut all);
    assert!(all.iter().sum::<usize>() > all.len() * LEAF_BYTES.get() * 9 / 10, "{} pages", all.len());
    for n in (0_u32..5_000).rev() {
        assert!(tree.remove(&n.to_be_bytes()));
    }
    assert!(tree.is_empty() && tree.root.is_empty());
}

fn tree(model: &Model) -> Tree {
    let mut tree = Tree::default();
    for (key, value) in model {
        tree.insert(key, value);
    }
    tree
}

fn read(file: &[u8], piece: usize) -> Result<Image, ImageError> {
    let mut reader = ImageReader::new(7);
    file.chunks(piece).try_for_each(|piece| reader.feed(piece))?;
    reader.finish()
}

proptest! {
    #[test]
    fn image_captures_the_initial_state_and_detects_corruption(
        models in proptest::collection::vec(proptest::collection::btree_map(key(), value(), 0..200), 0..4),
        min_bytes in 1..5_000_usize,
        piece in 1..5_000_usize,
        flipped_bit in any::<proptest::sample::Index>(),
        length in any::<proptest::sample::Index>(),
    ) {
        let mut trees: Vec<Tree> = models.iter().map(tree).collect();
        let mut writer = ImageWriter::new(7, Image { trees: trees.clone(), rest: Vec::from(*b"rest"), ..Image::default() });
        let mut file = Vec::new();
        while let Some(piece) = writer.next_piece(min_bytes) {
            file.extend(piece);
            for tree in &mut trees {
                tree.insert(&[b'a', file.len() as u8], b"later");
            }
        }
        prop_assert_eq!(writer.offset(), 7 + file.len() as u64);
        let image = read(&file, piece).unwrap();
        prop_assert_eq!(&image.rest, b"rest");
        for (tree, model) in image.trees.into_iter().zip(&models) {
            prop_assert_eq!(entries(&tree, &[]), expected(model, &[]));
            let mut tree = tree;
            for (number, key) in model.keys().enumerate() {
                prop_assert!(tree.remove(key));
                prop_assert_eq!(tree.len(), (model.len() - number - 1) as u64);
            }
        }
        prop_assert!(read(&file[..length.index(file.len())], piece).is_err());
        let mut flipped = file.clone();
        let bit = flipped_bit.index(file.len() * 8);
        flipped[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(read(&flipped, piece).is_err());
    }
}

proptest! {
    #[test]
    fn walk_visits_shared_pages_once(
        model in proptest::collection::btree_map(key(), value(), 0..200),
        changes in proptest::collection::vec(proptest::collection::vec((key(), proptest::option::of(value())), 0..6), 0..5),
    ) {
        let mut trees = Vec::from([tree(&model)]);
        for changes in changes {
            let mut next = trees[trees.len() - 1].clone();
            for (key, value) in changes {
                match value {
                    Some(value) => next.insert(&key, &value),
                    None => next.remove(&key),
                };
            }
            trees.push(next);
        }
        let mut walk = Walk::through(trees.iter().cloned());
let mut seen = Vec::new();
        while walk.next_page(|_, key, value| seen.push((key.to_vec(), value.to_vec()))) {}
        let all: alloc::collections::BTreeSet<_> = trees.iter().flat_map(|tree| entries(tree, &[])).collect();
        prop_assert_eq!(seen.iter().cloned().collect::<alloc::collections::BTreeSet<_>>(), all);
        let mut again = Walk::through([&trees[0], &trees[0]].into_iter().cloned());
        let mut count = 0;
        while again.next_page(|_, _, _| count += 1) {}
        prop_assert_eq!(count, trees[0].len());
    }
}
