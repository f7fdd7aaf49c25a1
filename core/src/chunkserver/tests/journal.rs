//! Tests of the journal with full disks, corruption and rewrites, which must neither lose acknowledged state
//! nor revive forgotten records.

use super::*;
use crate::log::{FileHeader, HEADER_BYTES, Scan};

#[test]
fn a_journal_is_not_rewritten_before_all_who_waited_for_it_are_told() {
    let mut world = World::with(|config| config.journal_bytes = 300);
    (0..3).for_each(|node| world.restart(node, false));
    let bytes = pattern(1_000);
    let sealed = world.store(&[0, 1, 2], 5, &bytes);
    let grant = world.write(6, &bytes);
    world.flip(2, "chunks/05/", 7);
    assert!(world.read(2, 5, V2, 0, 10).is_err());

    // Chunk 5 is replaced while another chunk's orders trigger a journal rewrite. All the following records
    // queue behind one batch and complete together.
    world.nodes[2].late = &["journal-"];
    world.write(7, &bytes);
    let (chunk, version, volume) = (grant.chunk, grant.version, world.nodes[2].volumes[0]);
    world.order(2, fence(&grant, 2, 0));
    world.order(2, ToServer::Drop { chunk, version, volume, reason: DropReason::Reclaimed });
    world.order(2, copy(&world, 2, sealed, &["cs1"]));
    (8..12).for_each(|chunk| drop(world.write(chunk, &bytes)));
    world.answer_all(2);
    world.restart(2, false);
    assert_eq!(world.state(2, 5), Some(ReplicaState::Sealed));
}

#[test]
fn the_journal_is_rewritten_and_keeps_every_promise() {
    let mut world = World::with(|config| config.journal_bytes = 2_000);
    let mut grants = Vec::new();
    for chunk in 1..=20 {
        grants.push(world.write(chunk, &pattern(chunk as usize * 1_000)));
        if chunk % 3 == 0 {
            world.seal(&[0, 1, 2], chunk, &pattern(chunk as usize * 1_000));
        }
    }
    let journals = world.nodes[0].disk.find("journal-");
    assert_eq!(journals.len(), 1);
    assert!(&*journals[0].name > "journal-00000000000000000001.log");
    world.restart(0, true);
    for grant in &grants {
        let length = grant.chunk.0 * 1_000;
        let expected = if grant.chunk.0 % 3 == 0 {
            Vote::Superseded { version: V2 }
        } else {
            Vote::Prefix { length, crc: crc32fast::hash(&pattern(length as usize)) }
        };
        assert_eq!(world.fence(0, grant), expected);
    }
    assert!(world.nodes[0].alarms.is_empty());
}

#[test]
fn a_journal_without_space_waits_and_goes_on() {
    let mut world = World::new();
    let grant = world.begin(5, Durability::Sync);
    world.nodes[0].disk.failing = Some((JOURNAL_WRITE, DiskError::NoSpace));
    world.append(5, 1, 0, b"waits");
    world.pass(3_000);
    assert_eq!(world.view(0, 5).unwrap().state, ReplicaState::Open);
    world.nodes[0].disk.failing = None;
    world.pass(1_500);
    let vote = prefix(b"waits");
    assert_eq!(world.fence(0, &grant), vote);
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), vote);
    assert!(world.nodes[0].alarms.is_empty());
}

#[test]
fn a_journal_that_goes_on_is_cut_behind_what_counts() {
    let (mut world, grant) = World::with_written(b"promised");
    world.nodes[0].disk.full = true;
    world.restart(0, false);
    let [path] = &world.nodes[0].disk.find("journal")[..] else { panic!("one journal") };
    let path = path.clone();
    let whole = world.nodes[0].disk.contents(&path);
    world.nodes[0].disk.full = false;
    world.nodes[0].disk.write(&path, whole.len() as u64, &[7; 40]);
    world.nodes[0].disk.perform(&DiskRequest::Sync(path.clone())).unwrap();
    world.nodes[0].disk.full = true;
    world.restart(0, true);
    assert_eq!(world.nodes[0].disk.contents(&path), whole);
    world.nodes[0].disk.full = false;
    assert_eq!(world.fence(0, &grant), prefix(b"promised"));
}

/// The vote of a replica that was opened but has acknowledged nothing.
const FORGOTTEN: Vote = Vote::Prefix { length: 0, crc: 0 };

/// Corrupts one byte of server 0's journal and restarts it. Returns its vote on an acknowledged chunk, and
/// whether it raised an alarm.
fn vote_after_rot(place: impl Fn(usize) -> usize, power: bool) -> (Vote, bool) {
    let (mut world, grant) = World::with_written(b"promised");
    assert_eq!(world.nodes[0].disk.find("journal-").len(), 1);
    world.flip(0, "journal-", place(world.contents(0, "journal-").len()));
    world.restart(0, power);
    (world.fence(0, &grant), !world.nodes[0].alarms.is_empty())
}

#[test]
fn rot_at_the_end_of_a_journal_is_a_torn_write_only_if_the_power_failed() {
    let rotten = |power| vote_after_rot(|length| length - 1, power);
    assert_eq!(rotten(false), (Vote::OtherIncarnation, true));
    assert_eq!(rotten(true), (FORGOTTEN, false), "the documented limit");
}

#[test]
fn rot_at_the_beginning_of_a_journal_is_never_a_torn_write() {
    let first = |_| HEADER_BYTES as usize + 1;
    for power in [false, true] {
        assert_eq!(vote_after_rot(first, power), (Vote::OtherIncarnation, true));
    }
}

#[test]
fn a_journal_that_cannot_be_rewritten_goes_on_as_it_is() {
    for error in [io(), DiskError::NoSpace] {
        let mut world = World::with(|config| config.journal_bytes = 2_000);
        world.nodes[0].disk.failing = Some(("journal.new", error));
        let grants: Vec<Grant> = (1..=20).map(|chunk| world.write(chunk, b"kept")).collect();
        assert!(world.nodes[0].alarms.is_empty());
        world.nodes[0].disk.failing = None;
        for chunk in 21..=40 {
            world.write(chunk, b"kept");
        }
        let journals = world.nodes[0].disk.find("journal");
        assert_eq!(journals.len(), 1);
        assert!(&*journals[0].name > "journal-00000000000000000001.log", "the rewrite eventually succeeded");
        world.restart(0, true);
        for grant in &grants {
            assert_eq!(world.fence(0, grant), prefix(b"kept"));
        }
    }
}

#[test]
fn a_journal_is_not_rewritten_before_every_replica_is_in_its_place() {
    let mut world = World::with(|config| config.journal_bytes = 500);
    let grants: Vec<_> = (10..20).map(|chunk| world.write(chunk, b"promised")).collect();
    world.while_failing(2, DATA_SYNC, io(), |world| world.write(5, b"never READY"));
    // The first startup logs a `Forget` to a journal that is due for a rewrite. The second one recovers from
    // the result.
    world.restart(2, false);
    world.restart(2, false);
    for grant in &grants {
        assert_eq!(world.fence(2, grant), prefix(b"promised"));
    }
}

#[test]
fn bytes_that_a_damaged_journal_does_not_know_are_never_purged() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    world.write(5, b"perhaps promised");
    world.flip(0, "journal-", 60);
    world.restart(0, true);
    world.pass(5_000);
    let kept = world.nodes[0].disk.find("quarantine/");
    assert_eq!(kept.len(), 1);
    assert_eq!(world.nodes[0].disk.contents(&kept[0]), b"perhaps promised");
}

/// Interrupts the recovery of a damaged journal after `steps` disk operations, and then recovers fully.
/// Returns the contents of the quarantine, or `None` if recovery takes fewer steps.
fn kept_after(steps: usize) -> Option<Vec<Vec<u8>>> {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    world.write(5, b"perhaps promised");
    world.flip(0, "journal-", 60);
    if !world.restart_by_steps(0, true, steps) {
        return None;
    }
    world.restart(0, true);
    world.pass(5_000);
    let kept = world.nodes[0].disk.find("quarantine/");
    Some(kept.iter().map(|path| world.nodes[0].disk.contents(path)).collect())
}

#[test]
fn bytes_that_a_damaged_journal_does_not_know_are_kept_wherever_the_start_is_cut_short() {
    let ends = (0..).map_while(kept_after);
    let kept: Vec<_> = ends.collect();
    assert!(kept.len() > 20, "{} steps", kept.len());
    for (steps, kept) in kept.into_iter().enumerate() {
        // If a power loss keeps only half of a rename, the old name is quarantined a second time.
        assert!(
            !kept.is_empty() && kept.iter().all(|kept| kept == b"perhaps promised"),
            "after {steps} steps"
        );
    }
}

#[test]
fn a_file_that_is_removed_while_a_server_starts_costs_no_volume() {
    for steps in 0.. {
        let (mut world, _) = World::with_written(b"promised");
        let path = world.nodes[0].disk.first("chunks/05/");
        world.nodes[0].disk.write(&path, 8, b", and not promised");
        if !world.restart_by_steps(0, false, steps) {
            assert!(steps > 20, "{steps} steps");
            return;
        }
        world.nodes[0].disk.delete(&path);
        world.answer_all(0);
        assert_eq!(world.nodes[0].halted, None, "after {steps} steps");
        assert_eq!(world.nodes[0].machine.failed_volumes().count(), 0, "after {steps} steps");
    }
}

#[test]
fn what_a_failed_sync_of_the_journal_left_in_the_page_cache_is_made_durable_by_a_restart() {
    let (mut world, grant) = World::with_written(b"first");
    world.while_failing(0, JOURNAL_SYNC, io(), |world| world.append(5, 2, 5, b", second"));
    world.restart(0, false);
    let vote = world.fence(0, &grant);
    assert_eq!(vote, prefix(b"first, second"));
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), vote);
}

#[test]
fn a_journal_that_a_full_disk_kept_is_marked_when_there_is_room() {
    let (mut world, _) = World::with_written(b"promised");
    world.nodes[0].disk.full = true;
    world.restart(0, false);
    world.nodes[0].disk.full = false;
    world.pass(5_000);
    let journal = world.contents(0, "journal-");
    let mut scan = Scan::new(FileHeader::decode(&journal).unwrap().first_index);
    scan.feed(&journal[HEADER_BYTES as usize..]);
    assert!(
        scan.finish().unwrap().ends_with_mark,
        "corruption in the last batch must not look like a torn write"
    );
}
