//! Determines which of a set of chunks are contained in a snapshot. Only the others may have their
//! replication target lowered.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::extent_scan::{LOOKUP_COST, Place, Places, Visited};
use crate::Catalog;
use crate::command::ChunkGoal;
use cairn_core_types::id::ChunkId;

/// A resumable search of all snapshots for given chunks.
#[derive(Clone, Debug)]
pub struct Holders {
    /// The index of the last record before the search began.
    pub since: u64,
    /// The number of snapshots that had been deleted by then.
    pub dropped: u64,
    places: Places,
    visited: Visited,
    /// Pending extents, each with the index of the next snapshot to check.
    asks: Vec<(Place, usize)>,
    /// The chunks not found in any snapshot so far, with the targets that their files require.
    pub free: BTreeMap<ChunkId, ChunkGoal>,
    /// The chunks found in a snapshot.
    pub held: BTreeSet<ChunkId>,
}

impl Hash for Holders {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, &self.asks, &self.free, &self.held).hash(state);
    }
}

impl Holders {
    pub fn new(catalog: &Catalog, chunks: BTreeMap<ChunkId, ChunkGoal>) -> Holders {
        Holders {
            since: catalog.applied(),
            dropped: catalog.snapshots.dropped,
            places: Places::of(catalog, &|_, _| 0),
            visited: Visited::default(),
            asks: Vec::new(),
            free: chunks,
            held: BTreeSet::new(),
        }
    }

    /// Continues for about `budget` rows. Returns whether the search is finished.
    pub fn step(&mut self, budget: usize) -> bool {
        let Holders { places, visited, asks, free, held, .. } = self;
        let mut looks = 0;
        while looks < budget && !free.is_empty() {
            looks += LOOKUP_COST;
            if let Some((place, next)) = asks.pop() {
                let chunk = place.extent.chunk;
                match places.all.get(next).filter(|_| free.contains_key(&chunk)) {
                    Some(past) if past.has(&place) => held.extend(free.remove(&chunk).map(|_| chunk)),
                    Some(_) => asks.push((place, next + 1)),
                    None => {}
                }
                continue;
            }
            // Index 0 is the live state, which is skipped.
            let page = places.next_page(|version, place| {
                if free.contains_key(&place.extent.chunk) && visited.is_new(version, place) {
                    asks.push((place, 1));
                }
            });
            let Some(entries) = page else { return true };
            looks += entries;
        }
        free.is_empty()
    }
}
