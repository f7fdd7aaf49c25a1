//! The fuzz target for [`image`](super::image): see `cairn_core::fuzz`.

use alloc::vec::Vec;

use super::Tree;
use super::image::{Image, ImageReader, ImageWriter, put_page};

fn read(file: &[u8], piece: usize) -> Option<Image> {
    let mut reader = ImageReader::new(0);
    file.chunks(piece).try_for_each(|piece| reader.feed(piece)).ok()?;
    reader.finish().ok()
}

fn keys(tree: &Tree) -> Vec<Vec<u8>> {
    let mut entries = tree.from(&[]);
    let mut keys = Vec::new();
    while let Some((key, _)) = entries.next() {
        keys.push(key.to_vec());
    }
    keys
}

/// Fuzzes the image reader with correctly checksummed pages. An accepted image must round-trip, and its trees
/// must be usable.
pub fn checkpoint(input: &[u8]) {
    let Some((&piece, mut rest)) = input.split_first() else { return };
    let mut file = Vec::new();
    while let Some((&[kind, length], after)) = rest.split_first_chunk() {
        let (body, after) = after.split_at(usize::from(length).min(after.len()));
        let at = file.len() as u64;
        put_page(&mut file, at, kind % 4, body);
        rest = after;
    }
    let Some(image) = read(&file, usize::from(piece) + 1) else { return };
    let mut writer = ImageWriter::new(0, image.clone());
    let round_tripped: Vec<u8> = core::iter::from_fn(|| writer.next_piece(1)).flatten().collect();
    let round_tripped = read(&round_tripped, 7).expect("a decoded image round-trips");
    assert_eq!(round_tripped.rest, image.rest);
    for (mut tree, copy) in image.trees.into_iter().zip(round_tripped.trees) {
        let all = keys(&tree);
        assert!(all.is_sorted_by(|a, b| a < b) && all.len() as u64 == tree.len());
        assert_eq!(all, keys(&copy));
        for key in all {
            assert!(tree.remove(&key));
        }
        assert!(tree.is_empty() && tree.insert(b"new", b"value"));
    }
}
