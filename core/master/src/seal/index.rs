//! Indexes of the seal tasks, so that a wake-up or a closed connection does not visit all of them.

use alloc::collections::{BTreeMap, BTreeSet};
use core::hash::{Hash, Hasher};

use crate::context::timers::Timers;
use cairn_core_types::id::{ChunkId, Peer};

#[derive(Clone, Debug, Default)]
pub(super) struct TaskIndex {
    /// The `wake_at` of each task.
    pub(super) wakes: Timers<ChunkId>,
    /// The tasks that each open connection has waited for, and the inverse.
    chunks_of: BTreeMap<Peer, BTreeSet<ChunkId>>,
    peers_of: BTreeMap<ChunkId, BTreeSet<Peer>>,
}

impl TaskIndex {
    pub(super) fn add_waiter(&mut self, chunk: ChunkId, peer: &Peer) {
        self.chunks_of.entry(peer.clone()).or_default().insert(chunk);
        self.peers_of.entry(chunk).or_default().insert(peer.clone());
    }

    pub(super) fn remove_task(&mut self, chunk: ChunkId) {
        self.wakes.remove(chunk);
        for peer in self.peers_of.remove(&chunk).unwrap_or_default() {
            unlink(&mut self.chunks_of, &peer, &chunk);
        }
    }

    /// Forgets a connection, and returns the tasks that it has waited for.
    pub(super) fn remove_peer(&mut self, peer: &Peer) -> BTreeSet<ChunkId> {
        let chunks = self.chunks_of.remove(peer).unwrap_or_default();
        chunks.iter().for_each(|chunk| unlink(&mut self.peers_of, chunk, peer));
        chunks
    }
}

fn unlink<K: Ord, V: Ord>(links: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if links.get_mut(key).is_some_and(|values| values.remove(value) && values.is_empty()) {
        links.remove(key);
    }
}

impl Hash for TaskIndex {
    /// Hashes nothing: the tasks determine what the index is used to find.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
