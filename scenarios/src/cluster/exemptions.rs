//! The faults that exempt a node from a check. Each use is counted, so that a sweep shows what it did not verify.

use std::collections::BTreeMap;
use std::panic::Location;
use std::path::Path;
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::time::Time;
use runtime_sim::{Damage, IoError};

use super::{Cluster, chunk_of_any, lock};

/// The number of skipped checks, by the checker's source file and the cause.
#[derive(Clone, Default)]
pub(crate) struct Exemptions(Arc<Mutex<BTreeMap<(&'static str, &'static str), u64>>>);

impl Exemptions {
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        let name =
            |file, cause| format!("{}: {cause}", Path::new(file).file_stem().unwrap_or_default().display());
        lock(&self.0).iter().map(|((file, cause), count)| (name(*file, *cause), *count)).collect()
    }
}

impl Cluster {
    /// Returns `applies`, and counts a skipped check of the calling checker if it is true.
    #[track_caller]
    pub(crate) fn exempts(&self, cause: &'static str, applies: bool) -> bool {
        if applies {
            *lock(&self.exemptions.0).entry((Location::caller().file(), cause)).or_default() += 1;
        }
        applies
    }

    /// Returns whether damage that matches `predicate` was ever injected into a node's disks.
    #[track_caller]
    pub(crate) fn was_damaged(&self, node: &str, predicate: impl Fn(&Damage) -> bool) -> bool {
        let matches = |damage: &Damage| damage.node == node && predicate(damage);
        self.exempts("damaged disk", self.world.damage_injected().iter().any(matches))
    }

    /// Returns whether an injected error that matches `predicate` ever failed a node's disk operation.
    #[track_caller]
    pub(crate) fn had_io_error(&self, node: &str, predicate: impl Fn(&IoError) -> bool) -> bool {
        self.exempts("I/O error", self.world.has_io_error(node, predicate))
    }

    /// Returns whether a node may have lost `async` data in a power cut at or after `since`.
    #[track_caller]
    pub(crate) fn lost_page_cache(&self, node: &str, since: Time) -> bool {
        self.exempts("power cut", self.shape.is_relaxed() && self.power_cut_at(node) >= Some(since))
    }

    /// Returns whether a node may have lost `async` data of `chunk` in a power cut.
    #[track_caller]
    pub(crate) fn lost_cached_chunk(&self, node: &str, chunk: ChunkId) -> bool {
        let is_of_chunk = |path: &str| chunk_of_any(path) == Some(chunk);
        self.exempts(
            "power cut",
            self.shape.is_relaxed() && self.world.had_file_at_power_cut(node, is_of_chunk),
        )
    }

    /// Returns whether a fault set a node's clock ahead at or after `since`.
    #[track_caller]
    pub(crate) fn clock_jumped(&self, node: &str, since: Time) -> bool {
        self.exempts("clock jump", lock(&self.shared).faults.jumps.get(node) >= Some(&since))
    }

    /// Returns whether a bit of a node's journal was flipped after `since`, so close to the end that it is
    /// indistinguishable from a torn write.
    #[track_caller]
    pub(crate) fn is_journal_torn(&self, node: &str, since: Time) -> bool {
        let torn = lock(&self.shared).faults.torn_journals.get(node).copied();
        self.exempts(
            "torn journal",
            torn.is_some_and(|(at, boot)| at >= since && boot != Some(self.world.boot(node))),
        )
    }
}
