//! Snapshots, their schedules and their diffs.

use alloc::string::String;
use serde::{Deserialize, Serialize};

use crate::time::UnixMs;

const HOUR_MS: u64 = 3_600_000;

/// A snapshot retention schedule: how many automatic snapshots of a directory the master retains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Schedule {
    /// The number of hourly snapshots.
    pub hourly: u8,
    /// The number of daily snapshots.
    pub daily: u8,
    /// The number of weekly snapshots.
    pub weekly: u8,
}

/// A directory and its snapshot retention schedule.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ScheduleStatus {
    /// The path of the directory.
    pub path: String,
    /// The retention schedule.
    pub schedule: Schedule,
}

/// Describes a snapshot of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct SnapshotStatus {
    /// The path of the directory. The snapshot's contents are under `.snapshot/NAME` in it.
    pub path: String,
    /// The name of the snapshot.
    pub name: String,
    /// When the snapshot was created.
    pub at: UnixMs,
    /// Whether a schedule created the snapshot and will delete it.
    pub by_schedule: bool,
    /// An estimate of the disk space that deleting the snapshot would free, in bytes.
    pub frees: u64,
    /// The period for which a schedule created the snapshot.
    pub period: Option<Period>,
}

/// How often a schedule creates a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PeriodKind {
    /// Once per hour.
    Hourly,
    /// Once per day. Days begin at midnight UTC.
    Daily,
    /// Once per week. Weeks begin on Monday.
    Weekly,
}

impl PeriodKind {
    /// Returns the lowercase name that commands and output use.
    pub fn name(self) -> &'static str {
        match self {
            PeriodKind::Hourly => "hourly",
            PeriodKind::Daily => "daily",
            PeriodKind::Weekly => "weekly",
        }
    }

    /// Returns the length of one period in milliseconds.
    #[doc(hidden)]
    pub fn ms(self) -> u64 {
        match self {
            PeriodKind::Hourly => HOUR_MS,
            PeriodKind::Daily => 24 * HOUR_MS,
            PeriodKind::Weekly => 168 * HOUR_MS,
        }
    }

    /// Returns how long before the Unix epoch period 0 began. The epoch was a Thursday, and weeks begin on
    /// Monday.
    fn epoch_offset_ms(self) -> u64 {
        if self == PeriodKind::Weekly { 72 * HOUR_MS } else { 0 }
    }
}

/// One hour, day or week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Period {
    /// Whether this is an hour, a day or a week.
    pub kind: PeriodKind,
    /// The number of the period, counted from the Unix epoch.
    pub number: u64,
}

impl Period {
    /// Returns the period that contains `at`.
    pub fn of(kind: PeriodKind, at: UnixMs) -> Period {
        Period { kind, number: at.0.saturating_add(kind.epoch_offset_ms()) / kind.ms() }
    }

    /// Returns the start of the period.
    pub fn begins(self) -> UnixMs {
        UnixMs(self.number.saturating_mul(self.kind.ms()).saturating_sub(self.kind.epoch_offset_ms()))
    }
}

/// How a file or directory changed between two states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// It was renamed or moved.
    Moved,
    /// Its contents or attributes changed.
    Changed,
    /// It was deleted, including everything below it.
    Deleted,
    /// It was created, including everything below it.
    Made,
}

/// One difference between two states of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Difference {
    /// The kind of change.
    pub kind: DifferenceKind,
    /// The path relative to the compared directory. For a deleted entry, its former path.
    pub path: String,
    /// The former path of an entry that was moved.
    pub from: Option<String>,
}

impl Difference {
    /// A difference at `path`. `from` is the former path of an entry that was moved.
    pub fn new(kind: DifferenceKind, path: String, from: Option<String>) -> Difference {
        Difference { kind, path, from }
    }
}

/// A continuation position in a snapshot diff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiffPlace {
    /// The id of the diff.
    pub diff: u64,
    /// The number of differences already returned.
    pub line: u64,
}
