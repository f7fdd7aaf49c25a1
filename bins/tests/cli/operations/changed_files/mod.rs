//! Removes, replaces, truncates and write-protects each kind of file and directory while its daemon runs.
#![allow(clippy::print_stdout, reason = "the output of a failed test names its case")]

mod rig;

use std::collections::BTreeSet;

use self::Outcome::{Exits, Harmless, Says, Skipped};
use self::rig::{Harm, Rig};
use super::*;

/// What a daemon does about one harm. In every case, it must keep what it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    /// It logs this, and repairs the file or stops using it.
    Says(&'static str),
    /// It logs this and exits.
    Exits(&'static str),
    /// It does not depend on the file, or the file is as good as before.
    Harmless,
    Skipped,
}

/// The daemons whose files are harmed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Owner {
    Master,
    /// The other replicas must make up for the loss.
    OneServer,
    /// No other replica can hide a loss.
    AllServers,
}

const HARMS: [Harm; 4] = [Harm::Remove, Harm::ReplaceWithOlderCopy, Harm::Truncate, Harm::WriteProtect];

const REMOVED: Outcome = Says("was removed; it was put back");
const REPLACED: Outcome = Says("was replaced; it was put back");
const UNPROTECTED: Outcome = Says("was write-protected; its mode was restored");
const OVERWRITTEN: Outcome = Says("was overwritten; it was put back");
const PUT_BACK: [Outcome; 4] = [REMOVED, REPLACED, OVERWRITTEN, UNPROTECTED];
/// `cairn-master secure` and `cairn-chunkserver join` replace keys, so another valid one is the operator's
/// will.
const KEY: [Outcome; 4] = [REMOVED, Harmless, OVERWRITTEN, Harmless];
/// These exist for milliseconds. They are held like the files that they become.
const TEMPORARY: [Outcome; 4] = [Skipped; 4];
const DAMAGED: Outcome = Says("is damaged");
const READ_ONLY: Outcome = Says("a file can't be created, moved or removed");
const RECREATED: Outcome = Says("was removed; creating it again");
const GONE: &str = "was unmounted or replaced";
const LARGE: &str = " (large)";

/// Each kind of file, as [`rig::kind_of`] names it, with the outcome of each of the [`HARMS`].
const TABLE: &[(Owner, &str, [Outcome; 4])] = &[
    (Owner::Master, "cairn-master", PUT_BACK),
    (Owner::Master, "master-vote", PUT_BACK),
    (Owner::Master, "checkpoint-#.tree", PUT_BACK),
    (Owner::Master, "master-#.log (large)", [REMOVED, REPLACED, Skipped, Skipped]),
    // This leaves only small segments, which the next row needs.
    (
        Owner::Master,
        "master-#.log (large)",
        [Skipped, Skipped, Exits("all acknowledged changes were saved"), Skipped],
    ),
    (Owner::Master, "master-#.log", PUT_BACK),
    (Owner::Master, "cairn-master-authority", KEY),
    (Owner::Master, "cairn-master-audit", [Harmless; 4]),
    (Owner::Master, "cairn-master-invitation", [Harmless; 4]),
    (Owner::Master, ".", [Exits("all of them were saved in"), Exits(GONE), Skipped, Harmless]),
    (Owner::Master, "cairn-master.restored", TEMPORARY),
    (Owner::Master, "master-vote.new", TEMPORARY),
    (Owner::Master, "checkpoint.new", TEMPORARY),
    (Owner::Master, "checkpoint-#.taken", TEMPORARY),
    // This comes first, while new chunks still need new directories.
    (Owner::OneServer, "chunks", [DAMAGED, DAMAGED, Skipped, READ_ONLY]),
    (Owner::OneServer, "chunks/#", [DAMAGED, Harmless, Skipped, READ_ONLY]),
    (Owner::OneServer, "chunks/#/chunk-#", [DAMAGED, Harmless, DAMAGED, Harmless]),
    // The checksums are in memory too. The scrubber or the next start finds a truncated sidecar.
    (Owner::OneServer, "chunks/#/chunk-#.meta", [DAMAGED, Harmless, Harmless, Harmless]),
    (Owner::OneServer, "chunks/#/chunk-# (open)", [DAMAGED, Skipped, DAMAGED, Harmless]),
    (Owner::AllServers, "chunks/#/chunk-# (open)", [Skipped, REPLACED, Skipped, Skipped]),
    (Owner::OneServer, "staging", [RECREATED, Harmless, Skipped, READ_ONLY]),
    (Owner::OneServer, "quarantine", [RECREATED, Harmless, Skipped, READ_ONLY]),
    (
        Owner::OneServer,
        "quarantine/chunk-#.#",
        [Says("were removed from outside"), Harmless, Harmless, Harmless],
    ),
    (Owner::OneServer, "quarantine/chunk-#.meta.#", [Harmless; 4]),
    (Owner::AllServers, "cairn-volume", PUT_BACK),
    (Owner::AllServers, "journal-#.log", PUT_BACK),
    (Owner::AllServers, "journal-#.log (large)", [REMOVED, REPLACED, Says("its content is lost"), Skipped]),
    (Owner::AllServers, "cairn-volume-cache-#", [REMOVED, REPLACED, Skipped, UNPROTECTED]),
    (Owner::AllServers, "cairn-volume-member", KEY),
    (Owner::AllServers, "master-addresses", PUT_BACK),
    // The chunkserver may replace it before it notices.
    (Owner::AllServers, "master-position", [Harmless; 4]),
    (Owner::OneServer, ".", [Says(GONE), Says(GONE), Skipped, READ_ONLY]),
    (Owner::OneServer, "cairn-volume.new", TEMPORARY),
    (Owner::OneServer, "cairn-volume-member.new", TEMPORARY),
    (Owner::OneServer, "cairn-volume.restored", TEMPORARY),
    (Owner::OneServer, "journal.new", TEMPORARY),
    (Owner::OneServer, "master-addresses.new", TEMPORARY),
    (Owner::OneServer, "master-position.new", TEMPORARY),
    // Only a long pass of the scrubber writes it. Without it, the pass starts over.
    (Owner::OneServer, "scrub-position", TEMPORARY),
    (Owner::OneServer, "staging/chunk-#", TEMPORARY),
    (Owner::OneServer, "staging/chunk-#.meta", TEMPORARY),
];

/// Runs the cases of one owner on a cluster of their own, and returns the kinds of files that it has created.
fn run_cases_of(owner: Owner) -> BTreeSet<String> {
    rig::subject_children_to_permissions();
    let mut rig = Rig::start();
    // A part of a case's name, to run only the matching ones.
    let filter = std::env::var("CAIRN_CASE").unwrap_or_default();
    for (_, kind, outcomes) in TABLE.iter().filter(|(listed, ..)| *listed == owner) {
        // Removal comes last, because some files do not return.
        for (harm, outcome) in HARMS.into_iter().zip(*outcomes).rev() {
            let name = format!("{owner:?}, {kind}, {harm:?}");
            if outcome != Skipped && name.contains(&filter) {
                println!("{name}: {outcome:?}");
                rig.run_case(owner, kind, harm, outcome);
            }
        }
    }
    rig.assert_nothing_is_lost();
    rig.kinds_seen().clone()
}

#[test]
#[ignore = "slow"]
fn daemons_keep_what_they_acknowledged_whatever_happens_to_their_files() {
    let owners = [Owner::Master, Owner::OneServer, Owner::AllServers];
    let runs = owners.map(|owner| std::thread::spawn(move || run_cases_of(owner)));
    let results = runs.map(std::thread::JoinHandle::join);
    let mut unlisted: BTreeSet<String> = results.into_iter().flat_map(Result::unwrap).collect();
    unlisted.retain(|kind| TABLE.iter().all(|(_, listed, _)| listed != kind));
    assert!(unlisted.is_empty(), "add these kinds of files to the table: {unlisted:?}");
}
