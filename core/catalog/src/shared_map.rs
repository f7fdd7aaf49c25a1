//! A typed, ordered map whose clones share their pages, so that a checkpoint can keep a large table as it was
//! and encode it piece by piece. It hashes and decodes exactly like a `BTreeMap`, or a `BTreeSet` if its
//! values are `()`.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::{Bound, RangeBounds};
use serde::{Deserialize, Deserializer};

use cairn_core_types::limits::Limit;

/// The most entries of a page. A clone copies one pointer per page, and the next change of a page copies the
/// page.
const PAGE_ENTRIES: Limit<usize> = Limit::new("shared_map.page_entries", if cfg!(test) { 4 } else { 512 }, 4);

pub(crate) type SharedSet<K> = SharedMap<K, ()>;

#[derive(Clone)]
pub(crate) struct SharedMap<K, V> {
    /// In key order. No page is empty.
    pages: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { pages: Vec::new(), len: 0 }
    }
}

impl<K, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.pages.iter().flat_map(|page| page.iter().map(|(key, value)| (key, value)))
    }

    pub(crate) fn page(&self, number: usize) -> Option<&[(K, V)]> {
        self.pages.get(number).map(|page| page.as_slice())
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Returns the page and the position in it of the first key that is not `is_before`, or else the end of
    /// the last page.
    fn partition_point(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.pages.split_last() else { return (0, 0) };
        let page = others.partition_point(|page| page.last().is_some_and(|(key, _)| is_before(key)));
        (page, self.pages[page].partition_point(|(key, _)| is_before(key)))
    }

    /// Returns where `key` is, or else where it belongs.
    fn search(&self, key: &K) -> Result<(usize, usize), (usize, usize)> {
        let (page, at) = self.partition_point(|other| other < key);
        match self.pages.get(page).and_then(|page| page.get(at)) {
            Some((found, _)) if found == key => Ok((page, at)),
            _ => Err((page, at)),
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.search(key).ok().map(|(page, at)| &self.pages[page][at].1)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.search(key).is_ok()
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (page, at) = self.search(key).ok()?;
        Some(&mut Arc::make_mut(&mut self.pages[page])[at].1)
    }

    pub(crate) fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let (page, at) = self.search(&key).unwrap_or_else(|place| self.insert_at(place, (key, new())));
        &mut Arc::make_mut(&mut self.pages[page])[at].1
    }

    /// Returns the value that was replaced.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok((page, at)) => {
                Some(core::mem::replace(&mut Arc::make_mut(&mut self.pages[page])[at].1, value))
            }
            Err(place) => {
                self.insert_at(place, (key, value));
                None
            }
        }
    }

    /// Returns the position of the new entry, which a split may have moved.
    fn insert_at(&mut self, (mut page, mut at): (usize, usize), entry: (K, V)) -> (usize, usize) {
        if self.pages.is_empty() {
            self.pages.push(Arc::default());
        } else if self.pages[page].len() == PAGE_ENTRIES.get() {
            // Splitting at the end keeps pages full under sequential inserts.
            let middle = if at == PAGE_ENTRIES.get() { at } else { PAGE_ENTRIES.get() / 2 };
            let left = Arc::make_mut(&mut self.pages[page]);
            let right = left.split_off(middle);
            left.shrink_to_fit();
            self.pages.insert(page + 1, Arc::new(right));
            if at >= middle {
                page += 1;
                at -= middle;
            }
        }
        Arc::make_mut(&mut self.pages[page]).insert(at, entry);
        self.len += 1;
        (page, at)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (page, at) = self.search(key).ok()?;
        Some(self.remove_at(page, at).1)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at(0, 0))
    }

    fn remove_at(&mut self, page: usize, at: usize) -> (K, V) {
        let entry = Arc::make_mut(&mut self.pages[page]).remove(at);
        self.len -= 1;
        let remaining = self.pages[page].len();
        if remaining == 0 {
            self.pages.remove(page);
        } else if page > 0 && self.pages[page - 1].len() + remaining <= PAGE_ENTRIES.get() / 2 {
            let right = Arc::unwrap_or_clone(self.pages.remove(page));
            Arc::make_mut(&mut self.pages[page - 1]).extend(right);
        }
        entry
    }

    pub(crate) fn range<R: RangeBounds<K>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> + use<'_, K, V, R> {
        let start = self.partition_point(|key| !(range.start_bound(), Bound::Unbounded).contains(key));
        let end = self.partition_point(|key| (Bound::Unbounded, range.end_bound()).contains(key)).max(start);
        let pages = self.pages.get(start.0..=end.0).unwrap_or_default();
        pages.iter().enumerate().flat_map(move |(number, page)| {
            let from = if number == 0 { start.1 } else { 0 };
            let to = if start.0 + number == end.0 { end.1 } else { page.len() };
            page[from..to].iter().map(|(key, value)| (key, value))
        })
    }

    pub(crate) fn keys_in<R: RangeBounds<K>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = &K> + use<'_, K, V, R> {
        self.range(range).map(|(key, _)| key)
    }
}

impl<K: Hash, V: Hash> Hash for SharedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// [`Record::table`](crate::record::Record::table) is the inverse.
impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SharedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = BTreeMap::<K, V>::deserialize(deserializer)?.into_iter();
        let len = entries.len();
        let pages = (0..len.div_ceil(PAGE_ENTRIES.get()))
            .map(|_| entries.by_ref().take(PAGE_ENTRIES.get()).collect());
        Ok(SharedMap { pages: pages.map(Arc::new).collect(), len })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Digest;
    use crate::record::Record;
    use alloc::collections::BTreeSet;
    use cairn_core_types::codec;
    use proptest::prelude::*;

    fn digest(value: &impl Hash) -> u64 {
        let mut hasher = Digest::default();
        value.hash(&mut hasher);
        hasher.finish()
    }

    fn encoded<V: serde::Serialize + fmt::Debug + Clone + Send + Sync + 'static>(
        map: &SharedMap<u8, V>,
    ) -> Vec<u8> {
        let mut record = Record::default();
        record.table(map);
        record.tables.insert_into(record.bytes)
    }

    proptest! {
            #[test]
            fn map_and_its_clones_behave_hash_and_encode_like_standard_maps(
                steps in proptest::collection::vec((0_u8..8, 0_u8..40, 0_u8..40), 0..200),
            ) {
                let mut map = SharedMap::default();
    let mut model = BTreeMap::new();
                let mut clones = Vec::new();
                for (step, key, value) in steps {
                    match step {
                        0..3 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                        3 | 4 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                        5 => prop_assert_eq!(map.pop_first(), model.pop_first()),
                        6 => {
                            *map.get_or_insert_with(key, || value) += 1;
                            *model.entry(key).or_insert(value) += 1;
                        }
                        _ => clones.push((map.clone(), model.clone())),
                    }
                    let low = key.min(value);
    let high = key.max(value);
                    let after_low = (Bound::Excluded(low), Bound::Included(high));
                    prop_assert!(map.range(low..high).eq(model.range(low..high)));
                    prop_assert!(map.range(after_low).rev().eq(model.range(after_low).rev()));
                    prop_assert!(map.range(key..).eq(model.range(key..)));
                    prop_assert_eq!(map.get(&value), model.get(&value));
                }
                clones.push((map, model));
                for (map, model) in clones {
                    prop_assert_eq!((digest(&map), encoded(&map)), (digest(&model), codec::encode(&model)));
                    let decoded: SharedMap<u8, u8> = codec::decode::<_, 4_096>(&encoded(&map)).unwrap();
                    prop_assert!(decoded.iter().eq(&model));
                    let keys: BTreeSet<u8> = model.into_keys().collect();
                    let set: SharedSet<u8> = codec::decode::<_, 4_096>(&codec::encode(&keys)).unwrap();
                    prop_assert_eq!((digest(&set), encoded(&set)), (digest(&keys), codec::encode(&keys)));
                }
            }
        }
}
