//! Coverage marks: named rare branches, so that a simulation sweep can show that it reached them. See
//! `docs/internals/testing/invariants.md#coverage-marks`.

pub use cairn_core_types::coverage::*;

/// All coverage marks, sorted by name. `build.rs` collects them.
pub const COVERAGE_MARKS: &[&str] = &include!(concat!(env!("OUT_DIR"), "/marks.rs"));

/// Marks that a random sweep need not reach. They need a fault outside the simulation's fault model (a
/// lying peer, a damaged log, a master that lost logged records, a copied data directory), the loss of
/// several replicas of one open chunk, or a protocol feature that writers do not use yet. A directed test
/// reaches each of them.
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

/// The counter of each of the [`COVERAGE_MARKS`].
pub static COUNTS: [Mark; COVERAGE_MARKS.len()] = {
    let mut marks = [Mark::new(""); COVERAGE_MARKS.len()];
    let mut i = 0;
    while i < marks.len() {
        marks[i] = Mark::new(COVERAGE_MARKS[i]);
        i += 1;
    }
    marks
};

/// Returns the index of `name` in [`COVERAGE_MARKS`].
///
/// # Panics
/// If no `reached!` has this name.
pub const fn index(name: &str) -> usize {
    let mut i = 0;
    while i < COVERAGE_MARKS.len() {
        if COUNTS[i].is(name) {
            return i;
        }
        i += 1;
    }
    panic!("unknown mark")
}

/// Counts one hit of the mark at `index`.
pub fn count(index: usize) {
    COUNTS[index].hit();
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_mark_has_its_own_counter() {
        let counters: BTreeSet<_> = COUNTS.iter().map(|mark| mark.as_ptr()).collect();
        assert_eq!(counters.len(), COVERAGE_MARKS.len());
        for name in DIRECTED {
            assert_eq!(COUNTS[index(name)].as_ptr(), Mark::new(name).as_ptr());
        }
    }
}
