//! Marks: rare branches by name, so that a sweep can show that it reached them. See `docs/internals/testing/invariants.md#coverage-marks`.

use core::sync::atomic::{AtomicU64, Ordering};

/// Every mark, sorted by mechanism; `build.rs` finds them.
pub const MARKS: &[&str] = &include!(concat!(env!("OUT_DIR"), "/marks.rs"));

/// Marks that no sweep can reach, because what leads there breaks a promise that storms keep (a peer that lies, a damaged
/// log, a master that lost what it had logged, a copied data directory) or a protocol that writers do not speak yet. Each is
/// reached by a directed story.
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
    "seal.conflict",
    "seal.file_cut_short",
    "seal.other_bytes",
    "seal.superseded_vote",
    "seal.vote_shrinks",
    "seal.vote_too_long",
    "servers.duplicate",
    "servers.refused",
];

/// How often each mark was reached in this process; all zero without the feature `marks`.
pub static COUNTS: [AtomicU64; MARKS.len()] = [const { AtomicU64::new(0) }; MARKS.len()];

/// The place of `name` in [`MARKS`].
///
/// # Panics
/// No `reached!` has this name.
pub const fn index(name: &str) -> usize {
    let mut i = 0;
    while i < MARKS.len() {
        if same(MARKS[i].as_bytes(), name.as_bytes()) {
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

/// Counts one passage. Called by `reached!`.
#[inline]
pub fn count(index: usize) {
    if cfg!(feature = "marks") {
        COUNTS[index].fetch_add(1, Ordering::Relaxed);
    }
}

/// Marks a rare branch as reached; its name is that of the mechanism, a dot, and what happened. Costs nothing without the feature `marks`.
#[macro_export]
macro_rules! reached {
    ($name:literal) => {{
        const INDEX: usize = $crate::mark::index($name);
        $crate::mark::count(INDEX);
    }};
}
