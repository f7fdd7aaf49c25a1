//! Tests of when a checkpoint is written, and of the files that it makes obsolete.

use super::*;
use crate::MasterEffects;
use crate::log::checkpoint::CheckpointSource;
use crate::log::checkpoint::{CheckpointReader, Checkpoints};
use cairn_core_types::machine::Effect;

/// Starts a checkpoint if `threshold` bytes of log make one due, and runs it to its end. Returns its
/// requests, with repetitions merged, and its log messages.
fn attempt(fixture: &mut Fixture, checkpoints: &mut Checkpoints, threshold: u64) -> Vec<String> {
    let config = MasterConfig { checkpoint_bytes: threshold, ..MasterConfig::default() };
    let catalog = catalog_at(fixture.log.last());
    let mut effects = MasterEffects::default();
    let mut steps = Vec::new();
    checkpoints.start_if_due(
        fixture.now,
        CheckpointSource { config: &config, catalog: &catalog, log: &fixture.log },
        &mut effects,
    );
    while !effects.is_empty() {
        for effect in effects.drain().collect::<Vec<_>>() {
            let Effect::Disk { op, request } = effect else {
                steps.push("log message".into());
                continue;
            };
            assert!(checkpoints.owns(op) && !checkpoints.is_idle());
            // A checkpoint in progress is not started again.
            checkpoints.start_if_due(
                fixture.now,
                CheckpointSource { config: &config, catalog: &catalog, log: &fixture.log },
                &mut effects,
            );
            steps.push(describe(&request));
            let result = fixture.perform(&request);
            if let Some(index) = checkpoints.on_disk(fixture.now, result, &mut fixture.log, &mut effects) {
                steps.push(format!("release {index}"));
            }
        }
    }
    assert!(checkpoints.is_idle());
    steps.dedup();
    steps
}

/// The number of steps up to the point at which a checkpoint is valid.
const WRITING_STEPS: usize = 5;

#[test]
fn a_checkpoint_is_due_when_the_log_has_grown_by_the_configured_size() {
    let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
    let mut checkpoints = Checkpoints::default();
    let bytes_since_checkpoint = fixture.log.bytes_since_checkpoint();
    for threshold in [0, bytes_since_checkpoint + 1] {
        assert_eq!(attempt(&mut fixture, &mut checkpoints, threshold), NO_REQUESTS);
    }
    assert_eq!(
        attempt(&mut fixture, &mut checkpoints, bytes_since_checkpoint),
        [
            "remove checkpoint.new",
            "write checkpoint.new",
            "sync checkpoint.new",
            "rename checkpoint.new 3.tree",
            "sync directory"
        ]
    );
    assert_eq!(fixture.log.bytes_since_checkpoint(), 0);
}

#[test]
fn the_next_checkpoint_waits_for_an_eighth_of_the_size_of_the_last() {
    let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
    let mut checkpoints = Checkpoints::default();
    attempt(&mut fixture, &mut checkpoints, 1);
    let eighth = fixture.bytes_in(".tree") / 8;
    let overhead = (BatchWriter::new(HEADER_BYTES, HEADER_BYTES, 1).len()
        + cairn_core_types::log::RECORD_OVERHEAD) as u64;
    for (bytes_since_checkpoint, is_due) in [(eighth - 1, false), (eighth, true)] {
        let mut fixture = Fixture { log: fixture.log.clone(), ..fixture.restarted() };
        fixture.append(4..5, (bytes_since_checkpoint - overhead) as usize);
        fixture.run();
        assert_eq!(!attempt(&mut fixture, &mut checkpoints.clone(), 1).is_empty(), is_due);
    }
}

#[test]
fn no_checkpoint_starts_while_the_log_waits_for_space() {
    let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
    fixture.fault = Some(("write segment", DiskError::NoSpace));
    fixture.write(4..5);
    assert_eq!(attempt(&mut fixture, &mut Checkpoints::default(), 1), NO_REQUESTS);
}

#[test]
fn the_previous_checkpoint_and_the_log_after_it_are_retained() {
    let mut fixture = Fixture::with_records(3, SMALL_SEGMENTS);
    let mut checkpoints = Checkpoints::default();
    // Recovery found checkpoint 1, which no longer exists, and checkpoint 3, which it could not load.
    checkpoints.on_found([1, 2, 3]);
    checkpoints.on_loaded(2);
    let expected: [&[&str]; 2] = [
        &["release 2", "remove 1.tree", "remove 3.tree", "remove segment-1"],
        &["release 4", "remove 2.tree", "remove segment-3", "remove segment-4"],
    ];
    for (index, removals) in (4..).zip(expected) {
        fixture.write(index..index + 1);
        assert_eq!(attempt(&mut fixture, &mut checkpoints, 1)[WRITING_STEPS..], *removals);
    }
    fixture.write(6..7);
    fixture.fault = Some(("remove 4.tree", DiskError::Io("bad sector".into())));
    assert_eq!(
        attempt(&mut fixture, &mut checkpoints, 1)[WRITING_STEPS..],
        ["release 5", "remove 4.tree", "log message"]
    );
}

#[test]
fn the_fallback_checkpoint_stays_while_no_record_is_applied_after_the_newest() {
    let mut fixture = Fixture::with_records(3, SMALL_SEGMENTS);
    let mut checkpoints = Checkpoints::default();
    checkpoints.on_found([2, 3]);
    checkpoints.on_loaded(3);
    assert_eq!(attempt(&mut fixture, &mut checkpoints, 1), NO_REQUESTS);
}

#[test]
fn a_failed_checkpoint_is_removed_and_retried_after_a_minute() {
    for (done, step) in (1..).zip(["remove", "write", "sync checkpoint", "rename", "sync directory"]) {
        let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
        let mut checkpoints = Checkpoints::default();
        fixture.fault = Some((step, DiskError::Io("bad sector".into())));
        assert_eq!(
            attempt(&mut fixture, &mut checkpoints, 1)[done..],
            ["log message", "remove checkpoint.new"]
        );
        fixture.fault = None;
        fixture.now = at(59_999);
        assert_eq!(attempt(&mut fixture, &mut checkpoints, 1), NO_REQUESTS);
        fixture.now = at(60_000);
        assert_eq!(attempt(&mut fixture, &mut checkpoints, 1).len(), WRITING_STEPS);
    }
}

#[test]
fn a_checkpoint_is_read_in_pieces_of_any_size_and_its_faults_are_named() {
    let mut fixture = Fixture::with_records(1, ONE_SEGMENT);
    fixture.store_checkpoint(3, files::name);
    let intact = fixture.disk.edit(".tree").clone();
    let read = |cluster, index, bytes: &[u8]| {
        let mut reader = CheckpointReader::new(cluster, index);
        bytes.chunks(5).try_for_each(|piece| reader.feed(piece))?;
        reader.finish().map(|catalog| catalog.digest())
    };
    assert_eq!(read(CLUSTER, 3, &intact), Ok(catalog_at(3).digest()));
    let mut damaged = intact.clone();
    let mut newer = intact.clone();
    damaged[8] = 200;
    newer[8] = 200;
    let crc = crc32fast::hash(&newer[..28]);
    newer[28..32].copy_from_slice(&crc.to_le_bytes());
    for (cluster, index, bytes, reason) in [
        (ClusterId(8), 3, &intact[..], "it belongs to another cluster, or was renamed"),
        (CLUSTER, 4, &intact[..], "it belongs to another cluster, or was renamed"),
        (CLUSTER, 3, &intact[..31], "it is cut short"),
        (CLUSTER, 3, &damaged[..], "its header is damaged"),
        (CLUSTER, 3, &newer[..], "it has format version 200"),
    ] {
        assert_eq!(read(cluster, index, bytes), Err(reason.into()));
    }
}
