//! Tests of what applies to every record: formatting, size limits and deduplication.

use super::*;
use crate::command::{MAX_DROPS, ReplicaDrop};
use cairn_core_types::message::DropReason;

#[test]
fn only_the_first_record_formats() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.catalog.cluster(), fixture.catalog.epoch()), (ClusterId(77), 1));
    assert!(fixture.refused(Change::Format { cluster: ClusterId(78) }).contains("first record"));
    fixture.ok(Change::Start {});
    assert_eq!((fixture.catalog.cluster(), fixture.catalog.epoch()), (ClusterId(77), 2));
}

#[test]
fn oversized_input_is_refused_before_it_is_logged() {
    let mut fixture = Fixture::new();
    let long = "x".repeat(5_000);
    assert!(fixture.refused(mkdir("ann", &format!("/{long}"))).contains("not a valid path"));
    assert!(fixture.refused(mkdir(&long, "/d")).contains("longer than 255"));
    assert!(fixture.refused(restore("ann", Some(1), &long, None)).contains("not a valid path"));
    assert!(fixture.refused(chown("root", "/", Some(&long), None)).contains("longer than 255"));
    assert!(fixture.refused(complete(&long, UploadId(1), 0)).contains("longer than 255"));
    let drop = ReplicaDrop {
        chunk: ChunkId(1),
        version: ChunkVersion(1),
        server: ServerId(1),
        volume: VolumeId(1),
        reason: DropReason::Stale,
    };
    fixture.ok(Change::DropReplicas { drops: vec![drop; MAX_DROPS] });
    assert!(fixture.refused(Change::DropReplicas { drops: vec![drop; MAX_DROPS + 1] }).contains("at most"));
}

#[test]
fn retry_gets_the_original_response_and_changes_nothing() {
    let mut fixture = Fixture::new();
    let origin = Some((ClientId(5), RequestId(1)));
    let make = Command { origin, at: UnixMs(1), change: mkdir("ann", "/d"), client_time: None };
    assert_eq!(fixture.catalog.apply(&make).reply, Ok(MasterReply::Done));
    assert_eq!(fixture.catalog.apply(&make), Applied { reply: Ok(MasterReply::Done), events: vec![] });
    assert_eq!(fixture.catalog.outcome_of(ClientId(5), RequestId(1)), Some(Ok(MasterReply::Done)));
    let second = Command { origin: Some((ClientId(5), RequestId(2))), ..make };
    assert!(fixture.catalog.apply(&second).reply.is_err());
    fixture.ok(delete("ann", "/d", false));
    assert!(fixture.catalog.apply(&second).reply.is_err(), "rejections are deduplicated too");
    assert!(fixture.names("/").is_empty());
}

#[test]
fn a_late_old_request_does_not_lower_the_deduplication_floor() {
    let mut table = Dedup::new(1);
    for (index, request) in (1..).zip((10..75).chain([5])) {
        table.remember(ClientId(1), RequestId(request), Ok(MasterReply::Done), index);
    }
    let outcome = |request| table.outcome_of(ClientId(1), RequestId(request)).map(|outcome| outcome.is_ok());
    assert_eq!([10, 11].map(outcome), [Some(false), Some(true)]);
    assert_eq!(table.table_sizes().map(|(_, size)| size), [1, 1]);
}
