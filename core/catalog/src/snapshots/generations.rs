//! Keeps the file ids of a deleted snapshot from ever naming the files of a later one.
//!
//! The id of a file in a snapshot has the snapshot's 12-bit number above the file's own id, and those numbers
//! are reused. Each pass through them is a *generation*. The generation is XORed into the id with its bits
//! reversed, so ids grow from the low end of the 52 bits and generations from the high end: ids below 2^40
//! are unique for 4,096 generations, or 16 million snapshots. A stale id then resolves to no file, whichever
//! client sends it. Generation 0 leaves ids as earlier releases made them.

use alloc::collections::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::Catalog;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;

/// More generations than a log goes through between two backups.
const SKIPPED: u64 = 1 << 10;
/// The range of the random part of that leap, which separates two logs that continue from the same backup.
const RANDOM_SKIPPED: u64 = 1 << 16;

/// The current generation, and that of each snapshot.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Generations {
    current: u64,
    /// By snapshot number. Snapshots of generation 0 have no entry.
    of_snapshots: BTreeMap<u16, u64>,
}

impl Generations {
    pub(crate) fn is_used(&self) -> bool {
        self.current != 0
    }

    /// Assigns a generation to a new snapshot.
    pub(super) fn assign(&mut self, snapshot_number: u16, starts_generation: bool) {
        self.current += u64::from(starts_generation);
        if self.is_used() {
            self.of_snapshots.insert(snapshot_number, self.current);
        }
    }

    pub(super) fn remove(&mut self, snapshot_number: u16) {
        self.of_snapshots.remove(&snapshot_number);
    }

    /// The bits that are flipped in the file ids of a snapshot.
    pub(super) fn mask(&self, snapshot_number: u16) -> u64 {
        let generation = self.of_snapshots.get(&snapshot_number).copied().unwrap_or(0);
        generation.reverse_bits() >> (u64::BITS - FileId::SNAPSHOT_BIT)
    }
}

impl Catalog {
    /// Called before the log changes to `level`. If numbers were reused before generations existed, any of
    /// them may have stale ids of generation 0.
    pub(crate) fn start_generations(&mut self, level: u32) {
        let snapshots = &mut self.snapshots;
        let has_wrapped = snapshots.dropped + snapshots.all.len() as u64 > u64::from(snapshots.last);
        if self.rules.level < levels::SNAPSHOT_GENERATIONS
            && level >= levels::SNAPSHOT_GENERATIONS
            && has_wrapped
        {
            snapshots.generations.current += 1;
        }
    }

    /// An operator has accepted a backup. Clients may still hold ids of snapshots that only the abandoned log
    /// knew.
    pub(crate) fn skip_generations(&mut self, random: u64) {
        if self.rules.level >= levels::SNAPSHOT_GENERATIONS {
            self.snapshots.generations.current += SKIPPED + random % RANDOM_SKIPPED;
        }
    }
}
