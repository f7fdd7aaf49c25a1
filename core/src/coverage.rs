//! Coverage marks: named rare branches, so that a simulation sweep can show that it reached them. See
//! `docs/internals/testing/invariants.md#coverage-marks`.

use core::sync::atomic::{AtomicU64, Ordering};

/// All coverage marks, sorted by name. `build.rs` collects them.
pub const COVERAGE_MARKS: &[&str] = &include!(concat!(env!("OUT_DIR"), "/marks.rs"));

/// Marks that a random sweep need not reach. They need a fault outside the simulation's fault model (a
/// lying peer, a damaged log, a master that lost logged records, a copied data directory), the loss of several
/// replicas of one open chunk, or a protocol feature that writers do not use yet.
/// A directed test reaches each of them.
pub const DIRECTED: &[&str] = &[
    "append.gap",
    "catalog.retry_applied",
    "catalog.sealed_before",
    "complete.not_fenced",
    "complete.other_bytes",
    "copy.refused",
    "fence.other_volume",
    "fence.superseded",
    "gate.ends_elsewhere",
    "oplog.damage",
    "recovery.copied_volume",
    "recovery.foreign_file",
    "recovery.foreign_volume",
    "recovery.identity_damaged",
    "recovery.identity_missing",
    "requests.copy_after_seal",
    "restore.failed",
    "restore.succeeded",
    "seal.conflict",
    "seal.file_cut_short",
    "seal.new_incarnation",
    "seal.other_bytes",
    "seal.recovered",
    "seal.superseded_vote",
    "seal.vote_shrinks",
    "seal.vote_too_long",
    "servers.duplicate",
    "servers.refused",
];

/// How often each mark was reached in this process; all zero without the feature `marks`.
pub static COUNTS: [AtomicU64; COVERAGE_MARKS.len()] = [const { AtomicU64::new(0) }; COVERAGE_MARKS.len()];

/// Returns the index of `name` in [`COVERAGE_MARKS`].
///
/// # Panics
/// If no `reached!` has this name.
pub const fn index(name: &str) -> usize {
    let mut i = 0;
    while i < COVERAGE_MARKS.len() {
        if same(COVERAGE_MARKS[i].as_bytes(), name.as_bytes()) {
            return i;
        }
        i += 1;
    }
    panic!("unknown mark")
}

const fn same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let mut i = 0;
    while i < a.len() {
        if a[i] != b[i] {
            return false;
        }
        i += 1;
    }
    true
}

/// Counts one hit of a mark. Called by `reached!`.
#[inline]
pub fn count(index: usize) {
    if cfg!(feature = "marks") {
        COUNTS[index].fetch_add(1, Ordering::Relaxed);
    }
}

/// Records that a rare branch was reached. Names have the form `mechanism.event`. Costs nothing without the
/// feature `marks`.
#[macro_export]
macro_rules! reached {
    ($name:literal) => {{
        const INDEX: usize = $crate::coverage::index($name);
        $crate::coverage::count(INDEX);
    }};
}
