//! Determines which of a set of chunks are contained in a snapshot. Only the others may have their
//! replication target lowered.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::extent_scan::{ExtentLocation, ExtentScan, LOOKUP_COST, Visited};
use crate::Catalog;
use crate::command::TargetChange;
use cairn_core_types::id::ChunkId;

/// A resumable search of all snapshots for given chunks.
#[derive(Clone, Debug)]
pub struct Holders {
    /// The index of the last record before the search began.
    pub since: u64,
    /// The number of snapshots that had been deleted by then.
    pub dropped: u64,
    scan: ExtentScan,
    visited: Visited,
    /// Pending extents, each with the index of the next snapshot to check.
    lookups: Vec<(ExtentLocation, usize)>,
    /// The chunks not found in any snapshot so far, with the targets that their files require.
    pub free: BTreeMap<ChunkId, TargetChange>,
    /// The chunks found in a snapshot.
    pub held: BTreeSet<ChunkId>,
}

impl Hash for Holders {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, &self.lookups, &self.free, &self.held).hash(state);
    }
}

impl Holders {
    pub fn new(catalog: &Catalog, chunks: BTreeMap<ChunkId, TargetChange>) -> Holders {
        Holders {
            since: catalog.applied(),
            dropped: catalog.snapshots.dropped,
            scan: ExtentScan::of(catalog, &|_, _| 0),
            visited: Visited::default(),
            lookups: Vec::new(),
            free: chunks,
            held: BTreeSet::new(),
        }
    }

    /// Continues for about `budget` rows. Returns whether the search is finished.
    pub fn step(&mut self, budget: usize) -> bool {
        let Holders { scan, visited, lookups, free, held, .. } = self;
        let mut cost = 0;
        while cost < budget && !free.is_empty() {
            cost += LOOKUP_COST;
            if let Some((location, next)) = lookups.pop() {
                let chunk = location.extent.chunk;
                match scan.versions.get(next).filter(|_| free.contains_key(&chunk)) {
                    Some(version) if version.contains(&location) => {
                        held.extend(free.remove(&chunk).map(|_| chunk))
                    }
                    Some(_) => lookups.push((location, next + 1)),
                    None => {}
                }
                continue;
            }
            // Index 0 is the live state, which is skipped.
            let page = scan.next_page(|version, location| {
                if free.contains_key(&location.extent.chunk) && visited.is_new(version, location) {
                    lookups.push((location, 1));
                }
            });
            let Some(entries) = page else { return true };
            cost += entries;
        }
        free.is_empty()
    }
}
