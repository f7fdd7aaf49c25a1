//! Recovery after a crash in the middle of an operation, and on a full disk.

use super::*;
use crate::{Chunkserver, ChunkserverSetup};

/// An earlier release quarantined these replicas because the wrong master did not know them.
#[test]
fn sealed_replicas_that_were_kept_in_the_quarantine_come_back_with_the_next_start() {
    // The quarantine holds: both files; only the data file, with no sidecar anywhere; the data file, with the
    // sidecar already restored before a crash.
    for (moved, removed, is_restored) in [("", "-", true), ("", ".meta", false), ("-", "-", true)] {
        let mut world = World::with_sealed(b"bytes");
        world.run();
        let node = &mut world.nodes[0];
        for path in node.disk.find("chunks/05/chunk-") {
            let name = path.name.rsplit('/').next().unwrap_or_default();
            let to = DiskPath::new(0, &format!("quarantine/{name}.3.keep"));
            let is_meta = name.ends_with(".meta");
            let request = match is_meta {
                true if removed == ".meta" => DiskRequest::Remove(path),
                true if moved == "-" => continue,
                _ => DiskRequest::Rename { from: path, to },
            };
            node.disk.perform(&request).unwrap();
        }
        world.restart(0, false);
        assert_eq!(world.state(0, 5), is_restored.then_some(ReplicaState::Sealed), "{moved} {removed}");
        assert_eq!(world.nodes[0].disk.find(".keep").len(), usize::from(!is_restored));
    }
}

#[test]
fn orphan_is_quarantined_only_after_the_move_of_its_sidecar_is_durable() {
    let mut world = World::new();
    let bytes = pattern(10_000);
    world.store(&[0, 1, 2], 5, &bytes);
    world.nodes[0].hanging_op = Some(DIRECTORY_SYNC);
    world.drop_replica(5, V2, DropReason::Excess);
    world.restart_with_delays(0, false, &["to: DiskPath { volume: 0, name: \"quarantine/chunk-"]);
    assert!(world.has_delayed_results(0), "the bytes are being moved");
    world.nodes[0].disk.lose(|name| name.starts_with("chunks/05/chunk-") && !name.ends_with(".meta"));
    world.restart(0, true);
    assert_eq!(world.state(0, 5), None);
}

#[test]
fn recovery_repeats_a_lost_truncation_of_unjournaled_bytes() {
    let mut world = World::new();
    world.open_chunk(5, Durability::Sync);
    world.nodes[0].disk.failing = Some((DATA_SYNC, DiskError::NoSpace));
    world.append(5, 1, 0, &pattern(17_000));
    // The data reaches the disk anyway, but the truncation does not.
    world.nodes[0].disk.keep(|_| true);
    world.seal(&[0], 5, &[]);
    world.nodes[0].disk.failing = None;
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.contents(0, "chunks/05/").len(), 0, "the surplus bytes are truncated");
}

#[test]
fn startup_on_a_full_disk_serves_reads_and_keeps_acknowledged_data() {
    let mut world = World::new();
    world.store(&[0], 4, b"sealed");
    let grant = world.write(5, b"promised");
    world.nodes[0].disk.full = true;
    for loses_power in [false, true] {
        world.restart(0, loses_power);
        assert_eq!(world.read(0, 4, V2, 0..6).unwrap().bytes, &b"sealed"[..]);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced));
        assert!(world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
        assert_eq!(world.nodes[0].disk.find("journal").len(), 1);
    }
    let vote = prefix(b"promised");
    world.nodes[0].disk.full = false;
    assert_eq!(world.fence(0, &grant), vote);
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), vote);
}

#[test]
fn a_drop_on_a_full_disk_is_not_taken_for_damage_by_the_next_process() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    world.write(5, b"gone");
    world.nodes[0].disk.failing = Some((JOURNAL_WRITE, DiskError::NoSpace));
    world.seal(&[0], 5, b"gone");
    world.drop_replica(5, V2, DropReason::Reclaimed);
    assert_eq!(world.state(0, 5), None, "the drop frees space although the journal cannot be written");
    for _ in 0..2 {
        world.pass(3_000);
        assert_eq!(
            world.nodes[0].disk.find("quarantine/").len(),
            1,
            "the sidecar stays as evidence of the seal"
        );
        world.nodes[0].disk.failing = None;
        world.nodes[0].disk.full = true;
        world.restart(0, false);
        assert_eq!(world.state(0, 5), None);
    }
    world.nodes[0].disk.full = false;
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
    world.restart(0, true);
    assert!(world.state(0, 5).is_none() && world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
}

/// The chunk is sealed below its acknowledged length and dropped. The process dies between the moves of the
/// sidecar and the data file, before the journal has forgotten the unsealed replica.
#[test]
fn recovery_finishes_an_interrupted_drop() {
    let (mut world, _) = World::with_written(&pattern(10_000));
    world.nodes[0].hanging_op = Some(JOURNAL_WRITE);
    world.seal(&[0], 5, &pattern(100));
    world.nodes[0].delayed_ops = &["quarantine/chunk-"];
    world.drop_replica(5, V2, DropReason::Reclaimed);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 1, "the sidecar");
    world.restart(0, false);
    assert_eq!(world.nodes[0].disk.find("chunks/05/").len(), usize::from(world.state(0, 5).is_some()));
    assert_eq!(world.state(0, 5), None);
}

#[test]
fn two_copies_of_one_volume_are_refused() {
    let mut world = World::new();
    let node = &mut world.nodes[0];
    let identity = node.disk.first("cairn-volume");
    let bytes = node.disk.contents(&identity);
    node.disk.write(&DiskPath { volume: 1, ..identity }, 0, &bytes);
    let mut machine =
        Chunkserver::new(ChunkserverSetup { volumes: 2, ..setup(0, 1, 2, &ChunkserverConfig::default()) });
    let mut inputs = Vec::from([Input::Wake]);
    let mut halted = None;
    while let Some(input) = inputs.pop() {
        for effect in effects_of(&mut machine, Time(1), input) {
            match effect {
                Effect::Disk { op, request } if halted.is_none() => {
                    inputs.push(Input::DiskDone { op, result: node.disk.perform(&request) });
                }
                Effect::Halt { reason, .. } => halted = Some(reason),
                _ => {}
            }
        }
    }
    assert!(halted.expect("refused").contains("copies of"));
}

/// Kills server 1 after it has renamed a sidecar into place but before it has synced the directory. Recovery
/// then loses power after `steps` disk operations. Returns the replica's state after the next startup, or
/// `None` if recovery takes fewer steps.
fn state_after_interrupted_seal(steps: usize) -> Option<ReplicaState> {
    let bytes = pattern(100_000);
    let (mut world, _) = World::with_written(&bytes);
    world.nodes[1].hanging_op = Some(DIRECTORY_SYNC);
    world.seal(&[1], 5, &bytes[..90_000]);
    if !world.restart_by_steps(1, false, steps) {
        return None;
    }
    world.restart(1, true);
    world.state(1, 5)
}

#[test]
fn recovery_truncates_a_sealed_file_only_once_its_sidecar_is_durable() {
    let states: Vec<_> = (0..).map_while(state_after_interrupted_seal).collect();
    assert!(states.len() > 20, "{} steps", states.len());
    assert!(states.contains(&ReplicaState::Fenced) && states.contains(&ReplicaState::Sealed), "{states:?}");
    assert!(!states.contains(&ReplicaState::Damaged), "{states:?}");
}

#[test]
fn lost_truncation_is_repeated_after_the_journal_forgot_the_replica() {
    let bytes = pattern(100_000);
    let (mut world, _) = World::with_written(&bytes);
    world.nodes[1].delayed_ops = &["Truncate"];
    world.seal(&[1], 5, &bytes[..90_000]);
    world.restart(1, false);
    world.restart(1, true);
    assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(1, 5, V2, 0..90_000).unwrap().bytes, bytes[..90_000]);
    assert!(world.nodes[1].alarms.is_empty(), "{:?}", world.nodes[1].alarms);
    let files = world.nodes[1].disk.find("chunks/05/");
    let lengths: Vec<usize> = files.iter().map(|path| world.nodes[1].disk.contents(path).len()).collect();
    assert!(lengths.contains(&90_000), "{lengths:?}");
}

#[test]
fn damaged_journal_never_marks_a_sealed_replica_damaged() {
    let bytes = pattern(100_000);
    for delayed_ops in ["Truncate", "journal-"] {
        let (mut world, _) = World::with_written(&bytes);
        world.write(6, b"unsealed");
        // The corruption hits the journal records of these chunks.
        (7..10).for_each(|chunk| drop(world.write(chunk, b"unsealed")));
        world.nodes[1].delayed_ops = if delayed_ops == "Truncate" { &["Truncate"] } else { &["journal-"] };
        world.seal(&[1], 5, &bytes[..90_000]);
        world.flip(1, "journal-", world.contents(1, "journal-").len() / 2);
        // The `Forget` records of the first startup may not be durable when the power fails.
        world.nodes[1].disk.failing = Some((JOURNAL_WRITE, DiskError::NoSpace));
        world.restart(1, false);
        assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed), "{delayed_ops}");
        assert_eq!(world.state(1, 6), Some(ReplicaState::Damaged), "{delayed_ops}");
        world.nodes[1].disk.failing = None;
        for _ in 0..2 {
            world.restart(1, true);
            assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed), "{delayed_ops}");
            assert_eq!(world.state(1, 6), Some(ReplicaState::Damaged), "{delayed_ops}");
            assert_eq!(world.read(1, 5, V2, 0..90_000).unwrap().bytes, bytes[..90_000], "{delayed_ops}");
        }
    }
}

#[test]
fn damaged_journal_gives_the_volume_a_new_id() {
    let (mut world, grant) = World::with_written(b"unsealed");
    world.store(&[0], 6, b"sealed");
    world.flip(0, "journal-", 60);
    let before = world.nodes[0].volumes.clone();
    world.restart(0, true);
    assert_ne!(world.nodes[0].volumes, before);
    assert_eq!(world.fence(0, &grant), Vote::OtherIncarnation);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Sealed));
    world.restart(0, true);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Sealed));
    let fresh = world.write(7, b"goes on");
    assert!(matches!(world.fence(0, &fresh), Vote::Prefix { length: 7, .. }));
}
