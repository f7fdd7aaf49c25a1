//! One time for each key, indexed so that finding the earliest does not visit the others.

use alloc::collections::{BTreeMap, BTreeSet};

use cairn_core_types::time::Time;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Timers<K> {
    by_key: BTreeMap<K, Time>,
    by_time: BTreeSet<(Time, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Timers { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> Timers<K> {
    pub(crate) fn set(&mut self, key: K, at: Time) {
        if let Some(old) = self.by_key.insert(key, at) {
            self.by_time.remove(&(old, key));
        }
        self.by_time.insert((at, key));
    }

    pub(crate) fn remove(&mut self, key: K) {
        if let Some(old) = self.by_key.remove(&key) {
            self.by_time.remove(&(old, key));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(crate) fn earliest(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns the keys whose time satisfies `is_due`, earliest first. It must hold for all times up to some
    /// limit.
    pub(crate) fn due(&self, is_due: impl Fn(Time) -> bool) -> impl Iterator<Item = K> {
        self.by_time.iter().take_while(move |(at, _)| is_due(*at)).map(|(_, key)| *key)
    }
}
