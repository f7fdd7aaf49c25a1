//! A double-ended queue that a checkpoint can write in pieces.

use core::fmt::Debug;
use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::shared_map::SharedMap;

#[derive(Clone, Debug, Hash, Deserialize)]
pub(crate) struct SharedQueue<T>(SharedMap<i64, T>);

impl<T> Default for SharedQueue<T> {
    fn default() -> Self {
        SharedQueue(SharedMap::default())
    }
}

impl<T: Clone + Debug + Send + Sync + Serialize + 'static> SharedQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push_back(&mut self, item: T) {
        let position = self.0.iter().next_back().map_or(0, |(last, _)| last + 1);
        self.0.insert(position, item);
    }

    pub(crate) fn push_front(&mut self, item: T) {
        let position = self.0.iter().next().map_or(0, |(first, _)| first - 1);
        self.0.insert(position, item);
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        self.0.pop_first().map(|(_, item)| item)
    }

    pub(crate) fn write(&self, record: &mut Record) {
        record.table(&self.0);
    }
}
