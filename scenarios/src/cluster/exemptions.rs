//! Counts the checks that a run skips and the faults that it withholds, so that a sweep shows what it did not
//! verify.

mod causes;

use std::collections::BTreeMap;
use std::panic::Location;
use std::path::Path;
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::time::Time;
use runtime_sim::{Damage, IoError};

pub(crate) use self::causes::Exemption;
use super::{Cluster, chunk_of_any, lock};
use crate::violation::Violations;

#[derive(Clone, Default)]
pub(crate) struct Exemptions {
    /// The number of uses, by the caller's source file and the exemption.
    uses: Arc<Mutex<BTreeMap<(&'static str, Exemption), u64>>>,
    violations: Violations,
}

impl Exemptions {
    pub(crate) fn new(violations: &Violations) -> Exemptions {
        Exemptions { uses: Arc::default(), violations: violations.clone() }
    }

    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for ((file, exemption), count) in lock(&self.uses).iter() {
            let file = Path::new(file.strip_suffix("/mod.rs").unwrap_or(file));
            let caller = file.file_stem().unwrap_or_default().display();
            *counts.entry(format!("{caller}: {}", exemption.name())).or_default() += count;
        }
        counts
    }
}

impl Cluster {
    /// Returns `applies`, and counts a use by the calling file if it is true. Call it last, once the check
    /// has failed, so that an exemption that no run needs has no count.
    #[track_caller]
    pub(crate) fn exempts(&self, exemption: Exemption, applies: bool) -> bool {
        if applies {
            self.count_exemption(exemption);
        }
        applies
    }

    #[track_caller]
    pub(crate) fn count_exemption(&self, exemption: Exemption) {
        *lock(&self.exemptions.uses).entry((Location::caller().file(), exemption)).or_default() += 1;
    }

    /// For the rest of the run, ignores all checkers except `checkers`.
    #[track_caller]
    pub(crate) fn ignore_checkers_except(&self, exemption: Exemption, checkers: Vec<&'static str>) {
        self.count_exemption(exemption);
        self.exemptions.violations.restrict_to_checkers(checkers);
    }

    /// Returns whether damage that matches `predicate` was ever injected into a node's disks.
    #[track_caller]
    pub(crate) fn was_damaged(&self, node: &str, predicate: impl Fn(&Damage) -> bool) -> bool {
        let matches = |damage: &Damage| damage.node == node && predicate(damage);
        self.exempts(Exemption::DamagedDisk, self.world.damage_injected().iter().any(matches))
    }

    /// Returns whether an injected error that matches `predicate` ever failed a node's disk operation.
    #[track_caller]
    pub(crate) fn had_io_error(&self, node: &str, predicate: impl Fn(&IoError) -> bool) -> bool {
        self.exempts(Exemption::IoError, self.world.has_io_error(node, predicate))
    }

    /// Returns whether a node may have lost `async` data of `chunk` in a power cut.
    #[track_caller]
    pub(crate) fn lost_cached_chunk(&self, node: &str, chunk: ChunkId) -> bool {
        let is_of_chunk = |path: &str| chunk_of_any(path) == Some(chunk);
        self.exempts(
            Exemption::PowerCut,
            self.is_async(chunk) && self.world.had_file_at_power_cut(node, is_of_chunk),
        )
    }

    /// Returns whether a fault set a node's clock ahead at or after `since`.
    #[track_caller]
    pub(crate) fn clock_jumped(&self, node: &str, since: Time) -> bool {
        self.exempts(Exemption::ClockJump, lock(&self.shared).faults.jumps.get(node) >= Some(&since))
    }

    /// Returns whether a bit of a node's journal was flipped after `since`, so close to the end that it is
    /// indistinguishable from a torn write.
    #[track_caller]
    pub(crate) fn is_journal_torn(&self, node: &str, since: Time) -> bool {
        let torn = lock(&self.shared).faults.torn_journals.get(node).copied();
        self.exempts(
            Exemption::TornJournal,
            torn.is_some_and(|(at, boot)| at >= since && boot != Some(self.world.boot(node))),
        )
    }
}
