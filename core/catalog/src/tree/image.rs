//! Serializes trees to a file of checksummed pages. Children precede their parents, and a final page lists
//! the roots.
//!
//! ```text
//! page     length of the body (4) | crc32 (4) | kind (1): 0 leaf, 1 inner, 2 end | body
//! leaf     entries
//! inner    entries: each child's lower key bound and file offset
//!          kinds 4 and 5 are leaf and inner pages that may have several parents
//! end      number of trees; each tree's entry count and root offset; then opaque bytes of the owner
//! ```
//!
//! The checksum covers the page's file offset, kind and body, so a page is valid only where it was written.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::leaf::Leaf;
use super::{Inner, Page, Tree, number};
use crate::record::{DeferredTables, Progress};

const HEADER_BYTES: usize = 9;
const LEAF: u8 = 0;
const INNER: u8 = 1;
const END: u8 = 2;
/// Flag: the page may have several parents.
const SHARED: u8 = 4;
/// With each piece, the writer measures this many times as many bytes of the last page.
const MEASURED_PIECES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PageSharing {
    Shared,
    Exclusive,
}

/// The contents of an image file: trees, and opaque bytes.
#[derive(Clone, Debug, Default, Hash)]
pub struct Image {
    /// The trees, in an order that the caller defines.
    pub trees: Vec<Tree>,
    /// Whether some trees are snapshots of others. Shared pages are then written only once.
    pub shares: bool,
    /// Opaque bytes that only the caller interprets.
    pub rest: Vec<u8>,
    /// Tables that the writer encodes into `rest`. An image that was read has none.
    pub tables: DeferredTables,
}

/// An error from reading an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} at byte {offset}")]
pub struct ImageError {
    /// Where in the file.
    pub offset: u64,
    /// What is wrong.
    pub what: &'static str,
}

/// Serializes an image incrementally. The original trees can be modified in the meantime.
#[derive(Clone, Debug, Hash)]
pub struct ImageWriter {
    offset: u64,
    image: Image,
    /// The path from the root to the next page.
    path: Vec<Step>,
    roots: Vec<u64>,
    written: WrittenPages,
    rest: Rest,
}

/// The progress with the opaque bytes. The header of their page has their length and checksum, so the writer
/// encodes them twice rather than hold them in memory.
#[derive(Clone, Copy, Debug, Hash)]
enum Rest {
    Measuring { at: Progress, length: u64, crc: u32 },
    Measured { length: u64, crc: u32 },
    Writing(Progress),
    Written,
}

/// A page on the path, and the file offsets of its children written so far.
#[derive(Clone, Debug, Hash)]
struct Step {
    page: Arc<Page>,
    child_offsets: Vec<u64>,
    is_shared: bool,
}

/// Maps the memory address of each written shared page to its file offset. The image keeps the pages alive,
/// so addresses are not reused.
#[derive(Clone, Debug, Default)]
struct WrittenPages(BTreeMap<usize, u64>);

/// Memory addresses are not deterministic, so only their number is hashed.
impl Hash for WrittenPages {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.len().hash(state);
    }
}

fn address_of(page: &Arc<Page>) -> usize {
    Arc::as_ptr(page) as usize
}

fn checksum(offset: u64, kind: u8, body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&offset.to_le_bytes());
    crc.update(&[kind]);
    crc.update(body);
    crc.finalize()
}

/// Appends a page to `out`, checksummed for file offset `at`.
pub(super) fn put_page(out: &mut Vec<u8>, at: u64, kind: u8, body: &[u8]) {
    put_header(out, body.len() as u64, checksum(at, kind, body), kind);
    out.extend_from_slice(body);
}

fn put_header(out: &mut Vec<u8>, body_bytes: u64, crc: u32, kind: u8) {
    out.extend_from_slice(&(body_bytes as u32).to_le_bytes());
    out.extend_from_slice(&crc.to_le_bytes());
    out.push(kind);
}

impl ImageWriter {
    /// Creates a writer for an image that starts at file offset `offset`.
    pub fn new(offset: u64, image: Image) -> ImageWriter {
        let path = Vec::new();
        let roots = Vec::new();
        let written = WrittenPages::default();
        let rest = Rest::Measuring { at: Progress::default(), length: 0, crc: 0 };
        ImageWriter { offset, image, path, roots, written, rest }
    }

    /// How long the file is so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next piece, which is not empty, or `None` at the end. The work is proportional to
    /// `min_bytes`. A piece has at least that size, except for the last one and those that are returned while
    /// the end is measured.
    pub fn next_piece(&mut self, min_bytes: usize) -> Option<Vec<u8>> {
        self.measure(min_bytes.saturating_mul(MEASURED_PIECES));
        // An empty piece would end a transfer, so the pages of the trees must last until all is measured.
        let min_bytes = if matches!(self.rest, Rest::Measuring { .. }) { 1 } else { min_bytes };
        let mut out = Vec::with_capacity(min_bytes + 8 * 1024);
        while out.len() < min_bytes {
            match &mut self.rest {
                Rest::Measuring { .. } | Rest::Measured { .. } => self.step(&mut out),
                Rest::Writing(at) => {
                    let before = out.len();
                    if self.image.tables.encode(&self.image.rest, at, min_bytes, &mut out) {
                        self.rest = Rest::Written;
                    }
                    self.offset += (out.len() - before) as u64;
                }
                Rest::Written => break,
            }
        }
        (!out.is_empty()).then_some(out)
    }

    /// Adds about `budget` more of the opaque bytes to their length and checksum.
    fn measure(&mut self, budget: usize) {
        let Rest::Measuring { mut at, length, crc } = self.rest else { return };
        let mut bytes = Vec::new();
        let is_complete = self.image.tables.encode(&self.image.rest, &mut at, budget, &mut bytes);
        let mut hasher = crc32fast::Hasher::new_with_initial(crc);
        hasher.update(&bytes);
        let length = length + bytes.len() as u64;
        let crc = hasher.finalize();
        self.rest =
            if is_complete { Rest::Measured { length, crc } } else { Rest::Measuring { at, length, crc } };
    }

    fn step(&mut self, out: &mut Vec<u8>) {
        let Some(Step { page, child_offsets, is_shared }) = self.path.last() else {
            return match self.image.trees.get(self.roots.len()) {
                Some(tree) => self.descend(tree.root.clone(), PageSharing::Shared),
                None => self.end(out),
            };
        };
        let (kind, body) = match &**page {
            Page::Leaf(leaf) => (LEAF, leaf.bytes().to_vec()),
            Page::Inner(inner) => match inner.children.get(child_offsets.len()) {
                Some(child) => {
                    let is_shared = Arc::strong_count(child) > 1;
                    let sharing = if is_shared { PageSharing::Shared } else { PageSharing::Exclusive };
                    return self.descend(child.clone(), sharing);
                }
                None => (INNER, inner.write(child_offsets)),
            },
        };
        let address = address_of(page);
        let is_shared = *is_shared && self.image.shares;
        self.path.pop();
        let at = self.put(out, if is_shared { kind | SHARED } else { kind }, &body);
        if is_shared {
            self.written.0.insert(address, at);
        }
        self.record_offset(at);
    }

    /// Descends into `page`, unless it is shared and already written.
    fn descend(&mut self, page: Arc<Page>, sharing: PageSharing) {
        match self.written.0.get(&address_of(&page)) {
            Some(at) if sharing == PageSharing::Shared => self.record_offset(*at),
            _ => self.path.push(Step {
                page,
                child_offsets: Vec::new(),
                is_shared: sharing == PageSharing::Shared,
            }),
        }
    }

    fn record_offset(&mut self, at: u64) {
        match self.path.last_mut() {
            Some(step) => step.child_offsets.push(at),
            None => self.roots.push(at),
        }
    }

    /// Writes the last page up to the opaque bytes, once they are measured.
    fn end(&mut self, out: &mut Vec<u8>) {
        let Rest::Measured { length, crc } = self.rest else { return self.measure(usize::MAX) };
        let mut body = Vec::new();
        number::put(&mut body, self.roots.len() as u64);
        for (tree, root) in self.image.trees.iter().zip(&self.roots) {
            number::put(&mut body, tree.len);
            number::put(&mut body, *root);
        }
        let mut page_crc = crc32fast::Hasher::new_with_initial(checksum(self.offset, END, &body));
        page_crc.combine(&crc32fast::Hasher::new_with_initial_len(crc, length));
        put_header(out, body.len() as u64 + length, page_crc.finalize(), END);
        out.extend_from_slice(&body);
        self.offset += (HEADER_BYTES + body.len()) as u64;
        self.rest = Rest::Writing(Progress::default());
    }

    fn put(&mut self, out: &mut Vec<u8>, kind: u8, body: &[u8]) -> u64 {
        let at = self.offset;
        put_page(out, at, kind, body);
        self.offset += (HEADER_BYTES + body.len()) as u64;
        at
    }
}

impl Inner {
    fn write(&self, child_offsets: &[u64]) -> Vec<u8> {
        let first: Box<[u8]> = Box::default();
        let mut leaf = Leaf::default();
        for (key, at) in core::iter::once(&first).chain(&self.keys).zip(child_offsets) {
            let mut value = Vec::new();
            number::put(&mut value, *at);
            leaf.put(&leaf.seek(key), key, &value);
        }
        leaf.bytes().to_vec()
    }
}

/// A page that was read, with the entry count and height of its subtree.
#[derive(Clone, Debug, Hash)]
struct Subtree {
    page: Arc<Page>,
    entries: u64,
    height: u32,
}

/// Reads an image incrementally, from pieces of any size.
#[derive(Clone, Debug, Hash)]
pub struct ImageReader {
    offset: u64,
    bytes: Vec<u8>,
    unclaimed: BTreeMap<u64, Subtree>,
    /// Shared pages, which further parents may still reference.
    shared: BTreeMap<u64, Subtree>,
    image: Option<Image>,
}

impl ImageReader {
    /// Creates a reader for an image that starts at file offset `offset`.
    pub fn new(offset: u64) -> ImageReader {
        let (unclaimed, shared) = Default::default();
        ImageReader { offset, bytes: Vec::new(), unclaimed, shared, image: None }
    }

    fn fail<T>(&self, what: &'static str) -> Result<T, ImageError> {
        Err(ImageError { offset: self.offset, what })
    }

    /// Takes the next bytes of the file.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.bytes.extend_from_slice(bytes);
        let mut all = core::mem::take(&mut self.bytes);
        let mut rest = &all[..];
        while let Some((head, after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let [l0, l1, l2, l3, c0, c1, c2, c3, kind] = *head;
            let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
            if self.image.is_some() {
                return self.fail("unexpected data after the last page");
            }
            let is_known = matches!(kind & !SHARED, LEAF | INNER) || kind == END;
            if !is_known || (kind != END && length > super::MAX_PAGE_BYTES) {
                return self.fail("invalid page header");
            }
            let Some((body, after)) = after.split_at_checked(length) else { break };
            if checksum(self.offset, kind, body) != u32::from_le_bytes([c0, c1, c2, c3]) {
                return self.fail("a page fails its checksum");
            }
            self.take(kind, body)?;
            self.offset += (HEADER_BYTES + length) as u64;
            rest = after;
        }
        // The last page arrives in many pieces, and must not be copied for each of them.
        let consumed = all.len() - rest.len();
        all.drain(..consumed);
        self.bytes = all;
        Ok(())
    }

    fn take(&mut self, kind: u8, body: &[u8]) -> Result<(), ImageError> {
        let subtree = match kind & !SHARED {
            LEAF => match Leaf::parse(body) {
                Some((leaf, entries)) => Subtree { page: Arc::new(Page::Leaf(leaf)), entries, height: 0 },
                None => return self.fail("a page is malformed"),
            },
            INNER => match self.inner(body) {
                Some(subtree) => subtree,
                None => return self.fail("an inner page has invalid child references"),
            },
            _ => match self.end(body) {
                Some(image) if self.unclaimed.is_empty() => {
                    self.image = Some(image);
                    return Ok(());
                }
                _ => return self.fail("the last page does not reference all trees"),
            },
        };
        if kind & SHARED != 0 {
            self.shared.insert(self.offset, subtree.clone());
        }
        self.unclaimed.insert(self.offset, subtree);
        Ok(())
    }

    /// Resolves a reference to the page at file offset `at`, and marks the page as referenced.
    fn resolve_child(&mut self, at: u64) -> Option<Subtree> {
        let subtree = self.unclaimed.remove(&at);
        subtree.or_else(|| self.shared.get(&at).cloned())
    }

    fn inner(&mut self, body: &[u8]) -> Option<Subtree> {
        let (leaf, count) = Leaf::parse(body)?;
        let mut inner = Inner::default();
        let mut entries = 0;
        let mut height = None;
        let mut at = 0;
        let mut key = Vec::new();
        for number in 0..count {
            let (mut value, next) = leaf.step(at, &mut key)?;
            let child = self.resolve_child(number::take(&mut value)?)?;
            if key.is_empty() != (number == 0) || *height.get_or_insert(child.height) != child.height {
                return None;
            }
            if number > 0 {
                inner.keys.push(key.as_slice().into());
            }
            inner.children.push(child.page);
            entries += child.entries;
            at = next;
        }
        Some(Subtree { page: Arc::new(Page::Inner(inner)), entries, height: height? + 1 })
    }

    fn end(&mut self, mut body: &[u8]) -> Option<Image> {
        let mut trees = Vec::new();
        for _ in 0..number::take(&mut body)? {
            let len = number::take(&mut body)?;
            let root = number::take(&mut body)?;
            let root = self.resolve_child(root).filter(|root| root.entries == len)?;
            trees.push(Tree { root: root.page, len });
        }
        let shares = !core::mem::take(&mut self.shared).is_empty();
        Some(Image { trees, shares, rest: body.to_vec(), tables: DeferredTables::default() })
    }

    /// Returns the image after the whole file was fed.
    pub fn finish(self) -> Result<Image, ImageError> {
        match self.image {
            Some(image) => Ok(image),
            None => self.fail("the file is truncated"),
        }
    }
}
