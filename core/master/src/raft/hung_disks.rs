//! Reports that the disk of this master, or of another one, does not complete operations. Whether a leader
//! then hands over is decided much earlier, in `disk_health.rs`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use crate::MasterEffects;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::disk_lock::DiskLocks;
use cairn_core_types::disk_watch::{DiskWatch, TICK_INTERVAL};
use cairn_core_types::id::OpId;
use cairn_core_types::machine::{Effect, Level};
use cairn_core_types::reached;
use cairn_core_types::stats::{MetricKind, Metrics, put};
use cairn_core_types::time::{Span, Time};

/// How long another master's report stays valid. Its sender repeats it every second.
const REPORT_TTL: Span = Span::from_ms(3_000);
/// A master has one data directory.
const VOLUME: u16 = 0;

/// Which masters have a disk that hangs.
#[derive(Clone, Debug, Default)]
pub(crate) struct HungDisks {
    watch: DiskWatch,
    /// A locked directory delays operations, and so counts as a disk that hangs.
    pub(crate) locks: DiskLocks,
    next_tick: Time,
    is_hung: bool,
    /// Until when the report of each other master is valid.
    others: BTreeMap<u64, Time>,
}

impl HungDisks {
    /// Records the disk operations among the effects of one input.
    pub(crate) fn on_started<R>(&mut self, now: Time, effects: &[Effect<R>]) {
        for effect in effects {
            if let Effect::Disk { op, request } = effect {
                if self.next_wake().is_none() {
                    self.next_tick = now + TICK_INTERVAL;
                }
                self.watch.begin(*op, request);
                self.locks.begin(*op, request);
            }
        }
    }

    /// Returns whether this result ends its operation. If the directory is locked, the operation is repeated.
    pub(crate) fn is_final_result(&mut self, op: OpId, result: &DiskResult) -> bool {
        if self.locks.hold_if_locked(op, result).is_some() {
            reached!("master.directory_locked");
            return false;
        }
        self.watch.end(op);
        true
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        (self.is_hung || !self.watch.is_idle()).then_some(self.next_tick)
    }

    pub(crate) fn on_wake(&mut self, now: Time, timeout: Span, effects: &mut MasterEffects) {
        if self.next_wake().is_none_or(|at| now < at) {
            return;
        }
        self.next_tick = now + TICK_INTERVAL;
        self.watch.tick();
        for (op, request) in self.locks.take_due() {
            effects.push(Effect::Disk { op, request });
        }
        let is_locked = self.locks.is_locked(VOLUME);
        if !self.is_hung && (is_locked || self.watch.is_overdue(VOLUME, timeout)) {
            reached!("master.disk_hung");
            self.is_hung = true;
            effects.note(Level::Alarm, self.description());
        } else if self.is_hung && !is_locked && self.watch.has_caught_up(VOLUME) {
            self.is_hung = false;
            effects.note(Level::Warn, "the disk of this master responds again");
        }
    }

    /// Returns whether this master's own disk hangs.
    pub(crate) fn is_hung(&self) -> bool {
        self.is_hung
    }

    /// Fails while this master's own disk hangs.
    pub(crate) fn health(&self) -> Result<(), String> {
        if self.is_hung { Err(self.description()) } else { Ok(()) }
    }

    fn description(&self) -> String {
        if self.locks.is_locked(VOLUME) {
            return "the directory of this master is locked, and intact: supply its encryption key".into();
        }
        format!(
            "the disk of this master hangs: an operation has not completed for {} s. This master logs no \
            change until the disk responds; check the disk and the kernel's log",
            self.watch.oldest(VOLUME).as_ms() / 1_000
        )
    }

    pub(crate) fn add_metrics(&self, metrics: &mut Metrics) {
        let help = "1 if the master's disk does not complete operations.";
        put(metrics, MetricKind::Gauge, "cairn_master_disk_hung", help, self.is_hung.into());
        let age = self.watch.oldest(VOLUME).as_ms() / 1_000;
        let help = "Age of the oldest disk operation in flight.";
        put(metrics, MetricKind::Gauge, "cairn_master_oldest_disk_operation_seconds", help, age);
    }

    pub(super) fn on_report(&mut self, now: Time, master: u64) {
        self.others.retain(|_, until| now < *until);
        self.others.insert(master, now + REPORT_TTL);
    }

    /// Returns whether another master has recently reported that its disk hangs.
    pub(super) fn has_reported(&self, now: Time, master: u64) -> bool {
        self.others.get(&master).is_some_and(|until| now < *until)
    }
}

/// Hashes nothing, because this only reports, and changes no decision.
impl core::hash::Hash for HungDisks {
    fn hash<H: core::hash::Hasher>(&self, _: &mut H) {}
}
