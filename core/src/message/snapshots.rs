//! What is told of snapshots, and of how far files are from their class.

use alloc::string::String;
use serde::{Deserialize, Serialize};

use crate::id::FileId;
use crate::time::UnixMs;

const HOUR_MS: u64 = 3_600_000;

/// How often a schedule makes a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PeriodKind {
    /// Each hour.
    Hourly,
    /// Each day, which begins at midnight of UTC.
    Daily,
    /// Each week, which begins on Monday.
    Weekly,
}

impl PeriodKind {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            PeriodKind::Hourly => "hourly",
            PeriodKind::Daily => "daily",
            PeriodKind::Weekly => "weekly",
        }
    }

    /// How long one lasts.
    pub(crate) fn ms(self) -> u64 {
        match self {
            PeriodKind::Hourly => HOUR_MS,
            PeriodKind::Daily => 24 * HOUR_MS,
            PeriodKind::Weekly => 168 * HOUR_MS,
        }
    }

    /// How long before 1970 the first one began: that year began on a Thursday.
    fn shift(self) -> u64 {
        if self == PeriodKind::Weekly { 72 * HOUR_MS } else { 0 }
    }
}

/// One hour, day or week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Period {
    /// Which of these.
    pub kind: PeriodKind,
    /// Counted from 1970 on.
    pub number: u64,
}

impl Period {
    /// The one that a time is in.
    pub fn of(kind: PeriodKind, at: UnixMs) -> Period {
        Period { kind, number: at.0.saturating_add(kind.shift()) / kind.ms() }
    }

    /// When it begins.
    pub fn begins(self) -> UnixMs {
        UnixMs(self.number.saturating_mul(self.kind.ms()).saturating_sub(self.kind.shift()))
    }
}

/// What became of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// It has another name or place.
    Moved,
    /// It has other bytes or attributes.
    Changed,
    /// It is gone, with all that was below it.
    Deleted,
    /// It is new, with all that is below it.
    Made,
}

/// One thing in which two states of a directory differ.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// What happened.
    pub kind: DifferenceKind,
    /// Where it is, from the directory on; of what was deleted, where it was.
    pub path: String,
    /// Where it was, if it was moved.
    pub from: Option<String>,
}

impl Difference {
    /// A difference at `path`. `from` is the former path of an entry that was moved.
    pub fn new(kind: DifferenceKind, path: String, from: Option<String>) -> Difference {
        Difference { kind, path, from }
    }
}

/// How far somebody has read a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiffPlace {
    /// Which comparison.
    pub diff: u64,
    /// How many differences were told.
    pub line: u64,
}

/// The chunks of some files, by how they stand against their class. One that several of them have counts several times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClassProgress {
    /// Replicas of these are still to be made, moved or dropped.
    pub pending: u64,
    /// Those of them that are to last, and that a power cut would take.
    pub in_memory: u64,
    /// Nobody who is there has these.
    pub missing: u64,
    /// These stay better kept than their class says, since snapshots have them.
    pub held: u64,
    /// What the files have of all chunks, in bytes.
    pub bytes: u64,
    /// The same of those that are coded.
    pub coded_bytes: u64,
    /// Bytes that are not erasure-coded because their files have another class.
    pub other_class_bytes: u64,
    /// Bytes that are not erasure-coded because their chunks are not old enough, or are still being written.
    pub young_bytes: u64,
    /// Bytes that are not erasure-coded because a file of another class, a younger file or a snapshot needs the replicas of their chunks.
    pub shared_bytes: u64,
    /// Bytes that are not erasure-coded because their chunks are shorter than `cold_least_bytes`.
    pub short_bytes: u64,
    /// Bytes that are not erasure-coded because too few cold chunks of similar length are left to fill a stripe.
    pub unmatched_bytes: u64,
    /// Continue after this; `None` at the end.
    pub next: Option<FileId>,
}
