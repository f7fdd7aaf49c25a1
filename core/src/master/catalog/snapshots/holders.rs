//! Which of some chunks a snapshot has. Only the others may be kept less well than they are.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::places::{ASKING, Place, Places};
use crate::id::ChunkId;
use crate::master::catalog::Catalog;
use crate::master::command::ChunkGoal;

/// A search.
#[derive(Clone, Debug)]
pub(in crate::master) struct Holders {
    /// The record after which it began.
    pub(in crate::master) since: u64,
    /// How many snapshots had been given up by then.
    pub(in crate::master) dropped: u64,
    places: Places,
    /// Parts of chunks, and who is asked next.
    asks: Vec<(Place, usize)>,
    /// What was met in no snapshot so far, with how its files would have it kept.
    pub(in crate::master) free: BTreeMap<ChunkId, ChunkGoal>,
    /// The others.
    pub(in crate::master) held: BTreeSet<ChunkId>,
}

impl Hash for Holders {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, &self.asks, &self.free, &self.held).hash(state);
    }
}

impl Holders {
    pub(in crate::master) fn new(catalog: &Catalog, chunks: BTreeMap<ChunkId, ChunkGoal>) -> Holders {
        Holders {
            since: catalog.applied(),
            dropped: catalog.snapshots.dropped,
            places: Places::of(catalog, &|_, _| 0),
            asks: Vec::new(),
            free: chunks,
            held: BTreeSet::new(),
        }
    }

    /// Goes on for about `budget` entries. Whether it is over.
    pub(in crate::master) fn step(&mut self, budget: usize) -> bool {
        let Holders { places, asks, free, held, .. } = self;
        let mut looks = 0;
        while looks < budget && !free.is_empty() {
            looks += ASKING;
            if let Some((place, next)) = asks.pop() {
                let chunk = place.extent.chunk;
                match places.all.get(next).filter(|_| free.contains_key(&chunk)) {
                    Some(past) if past.has(&place) => held.extend(free.remove(&chunk).map(|_| chunk)),
                    Some(_) => asks.push((place, next + 1)),
                    None => {}
                }
                continue;
            }
            // The present comes first, and is not asked.
            let page = places.next_page(|_, place| {
                asks.extend(free.contains_key(&place.extent.chunk).then_some((place, 1)))
            });
            let Some(entries) = page else { return true };
            looks += entries;
        }
        free.is_empty()
    }
}
