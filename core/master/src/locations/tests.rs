//! Tests of how block reports, server deaths and new sessions update replica locations.

mod index;

use alloc::vec::Vec;

use super::*;
use crate::locations::BlockReportPart;

const SEALED: SealedChunk = SealedChunk { chunk: ChunkId(5), version: ChunkVersion(2), length: 10, crc: 7 };

fn expected(chunk: ChunkId) -> Expected {
    (chunk == SEALED.chunk)
        .then_some((SEALED, StorageTarget { replicas: 2, class: StorageClass::Standard, group: None }))
}

fn replica(chunk: u64, volume: u64, version: u32, state: ReplicaState) -> ReplicaReport {
    let crc = if state == ReplicaState::Sealed { 7 } else { 0 };
    ReplicaReport {
        chunk: ChunkId(chunk),
        volume: VolumeId(volume),
        version: ChunkVersion(version),
        length: 10,
        crc,
        state,
    }
}

fn locations() -> Locations {
    let mut locations = Locations::default();
    locations.refresh(SEALED.chunk, expected(SEALED.chunk));
    locations
}

fn report(locations: &mut Locations, server: u64, number: u64, replicas: &[ReplicaReport]) {
    locations.report_part(ServerId(server), BlockReportPart { number, replicas, last: true }, expected);
}

#[test]
fn counts_follow_reports_and_deaths() {
    let mut locations = locations();
    assert_eq!(locations.class_counts(1, 0), (1, 1, 0, 0));
    let good = replica(5, 1, 2, ReplicaState::Sealed);
    report(&mut locations, 1, 1, &[good]);
    assert_eq!(
        (locations.class_counts(1, 0), locations.good(SEALED.chunk, expected(SEALED.chunk))),
        ((1, 0, 0, 0), 1)
    );
    assert!(locations.index().endangered().eq([SEALED.chunk]));
    report(&mut locations, 2, 1, &[good]);
    assert_eq!(locations.class_counts(1, 0), (0, 0, 0, 0));
    report(&mut locations, 3, 1, &[good]);
    assert!(locations.index().over_replicated_after(None).eq([SEALED.chunk]));
    locations.server_died(ServerId(2));
    locations.server_died(ServerId(3));
    assert_eq!(locations.class_counts(1, 0), (2, 0, 1, 0), "each dead server may have lost a replica");
    locations.reindex_some(1, expected);
    locations.reindex_some(1, expected);
    assert_eq!(
        (locations.class_counts(1, 0), locations.good(SEALED.chunk, expected(SEALED.chunk))),
        ((1, 0, 0, 0), 1)
    );
    report(&mut locations, 1, 2, &[]);
    assert_eq!(locations.class_counts(1, 0), (1, 1, 0, 0));
}

#[test]
fn only_the_logged_version_length_and_checksum_are_good() {
    for (version, length, crc, state, counts) in [
        (2, 10, 7, ReplicaState::Sealed, (1, 0, 0, 0)),
        (1, 10, 7, ReplicaState::Sealed, (1, 1, 0, 0)),
        (2, 9, 7, ReplicaState::Sealed, (1, 1, 0, 0)),
        (2, 10, 8, ReplicaState::Sealed, (1, 1, 0, 0)),
        (2, 10, 7, ReplicaState::Damaged, (1, 1, 0, 0)),
        (1, 10, 0, ReplicaState::Fenced, (1, 0, 0, 0)),
        (1, 11, 0, ReplicaState::Fenced, (1, 1, 0, 0)),
    ] {
        let mut locations = locations();
        let found =
            ReplicaReport { version: ChunkVersion(version), length, crc, ..replica(5, 1, version, state) };
        report(&mut locations, 1, 1, &[found]);
        assert_eq!(locations.class_counts(1, 0), counts, "{found:?}");
        assert!(
            locations.index().needing_cleanup_after(None).count()
                == usize::from(locations.good(SEALED.chunk, expected(SEALED.chunk)) == 0)
        );
    }
}

#[test]
fn multi_part_block_report_removes_omitted_replicas() {
    let mut locations = locations();
    let all: Vec<ReplicaReport> = (1..9).map(|c| replica(c, 1, 1, ReplicaState::Sealed)).collect();
    report(&mut locations, 1, 1, &all);
    assert_eq!(locations.held_by(ServerId(1)), 8);
    locations.report_part(
        ServerId(1),
        BlockReportPart { number: 2, replicas: &all[..2], last: false },
        expected,
    );
    assert_eq!(locations.held_by(ServerId(1)), 8);
    locations.report_part(
        ServerId(1),
        BlockReportPart { number: 2, replicas: &all[3..4], last: false },
        expected,
    );
    assert_eq!(locations.held_by(ServerId(1)), 7);
    locations.report_part(ServerId(1), BlockReportPart { number: 2, replicas: &[], last: true }, expected);
    assert_eq!(locations.held_by(ServerId(1)), 3);
}

#[test]
fn a_replica_made_during_a_scan_survives_that_report() {
    let mut locations = locations();
    report(&mut locations, 1, 1, &[]);
    locations.set(ServerId(1), replica(5, 1, 2, ReplicaState::Sealed), expected(ChunkId(5)));
    report(&mut locations, 1, 2, &[]);
    assert_eq!(locations.good(SEALED.chunk, expected(SEALED.chunk)), 1);
    report(&mut locations, 1, 3, &[]);
    assert_eq!(locations.good(SEALED.chunk, expected(SEALED.chunk)), 0);
}

#[test]
fn a_new_session_forgets_lost_volumes() {
    let mut locations = locations();
    report(
        &mut locations,
        1,
        7,
        &[replica(5, 1, 2, ReplicaState::Sealed), replica(6, 2, 1, ReplicaState::Open)],
    );
    locations.new_session(ServerId(1), |volume| volume == VolumeId(2));
    locations.reindex_some(9, expected);
    assert_eq!(locations.held_by(ServerId(1)), 1);
    assert_eq!(locations.class_counts(1, 0), (1, 1, 0, 0));
    report(&mut locations, 1, 1, &[]);
    assert_eq!(locations.held_by(ServerId(1)), 0);
}

#[test]
fn two_replicas_on_one_server_count_once() {
    let mut locations = locations();
    let a = replica(5, 1, 2, ReplicaState::Sealed);
    let b = replica(5, 2, 2, ReplicaState::Sealed);
    report(&mut locations, 1, 1, &[a, b]);
    assert_eq!(locations.good(SEALED.chunk, expected(SEALED.chunk)), 1);
    assert!(locations.index().needing_cleanup_after(None).eq([SEALED.chunk]));
}
