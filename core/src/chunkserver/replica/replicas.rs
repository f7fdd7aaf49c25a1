//! The table of a server's replicas, with a change counter that lets an observer skip the table if nothing
//! has changed.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};
use core::ops::Deref;

use super::Replica;
use crate::id::ChunkId;

/// Dereferences to a map for reading. Every mutation goes through a method that counts it.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Replicas {
    all: BTreeMap<ChunkId, Replica>,
    touched: u64,
}

impl Deref for Replicas {
    type Target = BTreeMap<ChunkId, Replica>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Replicas {
    pub(in crate::chunkserver) fn get_mut(&mut self, chunk: &ChunkId) -> Option<&mut Replica> {
        self.touched += 1;
        self.all.get_mut(chunk)
    }

    pub(in crate::chunkserver) fn insert(&mut self, chunk: ChunkId, replica: Replica) {
        self.touched += 1;
        self.all.insert(chunk, replica);
    }

    pub(in crate::chunkserver) fn remove(&mut self, chunk: &ChunkId) {
        self.touched += 1;
        self.all.remove(chunk);
    }

    /// Returns a counter that increases whenever a replica may have changed.
    pub(in crate::chunkserver) fn touched(&self) -> u64 {
        self.touched
    }
}

/// Omits the change counter, which does not affect behavior.
impl Hash for Replicas {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.all.hash(state);
    }
}
