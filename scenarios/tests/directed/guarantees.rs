//! Directed tests for documented guarantees that the random workloads do not measure: the limits of append
//! logs, the failover time, files that are open in a deleted snapshot, and object metadata.

use cairn_core::client::FileEdit;
use cairn_core::message::{FileStatus, Replaces};

use super::*;

const RECORD_BYTES: u64 = 256;

/// Returns a cluster with the default heartbeat, on which the pace of background work depends.
fn default_heartbeat() -> Shape {
    let mut shape = shape();
    let default = MasterConfig::default();
    shape.master.heartbeat_ms = default.heartbeat_ms;
    shape.master.dead_after_ms = default.dead_after_ms;
    shape.master.lease_ms = default.lease_ms;
    shape
}

async fn append(fixture: &Fixture, handle: HandleId, number: u32) -> RequestResult<ClientResponse> {
    let record = content(number, RECORD_BYTES).bytes(0, RECORD_BYTES);
    fixture.cluster.clients[0].call(ClientRequest::Append { handle, record, expected: None }).await
}

async fn open(fixture: &Fixture, path: &str) -> HandleId {
    match fixture.call(ClientRequest::Open { path: path.into() }).await {
        ClientResponse::Opened { handle, .. } => handle,
        other => panic!("{other:?}"),
    }
}

async fn stat(fixture: &Fixture, path: &str) -> FileStatus {
    match fixture.request(MasterRequest::Stat { path: path.into() }).await {
        MasterReply::Status(status) => status,
        other => panic!("{other:?}"),
    }
}

async fn overwrite(fixture: &Fixture, path: &str, data: Bytes) {
    let status = stat(fixture, path).await;
    let file = status.node;
    let storage = (status.replication, 0);
    let pack_key = status.pack_key;
    let edits = vec![FileEdit::Write { offset: 0, data }];
    fixture.call(ClientRequest::Edit { file, storage, pack_key, edits }).await;
}

#[test]
fn appends_to_a_deleted_log_are_rejected_within_a_second_and_acknowledged_ones_are_in_the_trash() {
    for seed in 0..4 {
        run_scenario_on(seed, default_heartbeat(), false, async move |fixture| {
            let handle = fixture.open_log().await;
            append(&fixture, handle, 0).await.expect("the log exists");
            // Vary the position between two background steps.
            fixture.sleep_ms(4_000 + 190 * seed).await;
            fixture.request(MasterRequest::Delete { path: "/log".into(), recursive: false }).await;
            let deleted = fixture.world.now();
            let mut records = 1;
            while append(&fixture, handle, records).await.is_ok() {
                let late = fixture.world.now().since(deleted);
                assert!(late <= Span::from_ms(1_000), "seed {seed}: accepted after {late:?}");
                records += 1;
                fixture.sleep_ms(20).await;
            }
            fixture.request(MasterRequest::Restore { entry: None, path: "/log".into(), to: None }).await;
            let status = stat(&fixture, "/log").await;
            assert_eq!(status.length, u64::from(records) * RECORD_BYTES, "seed {seed}");
        });
    }
}

#[test]
fn appends_and_followers_keep_working_without_a_master() {
    run_scenario_on(4, default_heartbeat(), false, async move |fixture| {
        let handle = fixture.open_log().await;
        append(&fixture, handle, 0).await.expect("the master is up");
        let reader = open(&fixture, "/log").await;
        let follow = async |number: u32| {
            let offset = u64::from(number) * RECORD_BYTES;
            match fixture.call(ClientRequest::Follow { handle: reader, offset, length: 4_096 }).await {
                ClientResponse::Data(parts) => {
                    assert_eq!(parts.concat(), content(number, RECORD_BYTES).bytes(0, RECORD_BYTES));
                }
                other => panic!("{other:?}"),
            }
        };
        follow(0).await;
        fixture.world.kill(MASTER);
        // This lasts longer than an election, and less than the primary's lease.
        for number in 1..=30 {
            append(&fixture, handle, number).await.expect("the chunk has room");
            follow(number).await;
            fixture.sleep_ms(100).await;
        }
    });
}

#[test]
fn file_that_is_open_in_a_deleted_snapshot_never_returns_the_data_of_a_later_one() {
    run_scenario_on(5, shape(), false, async move |fixture| {
        let old = content(1, CHUNK);
        let new = content(2, CHUNK);
        let snapshot = || MasterRequest::CreateSnapshot { path: "/".into(), name: "s".into() };
        fixture.put("/f", old).await;
        fixture.request(snapshot()).await;
        let handle = open(&fixture, "/.snapshot/s/f").await;
        fixture.request(MasterRequest::DeleteSnapshot { path: "/".into(), name: "s".into() }).await;
        // The file keeps its id. Its old chunk is freed, so the reader has to locate the file again.
        overwrite(&fixture, "/f", new.bytes(0, CHUNK)).await;
        fixture.sleep_ms(10_000).await;
        fixture.request(snapshot()).await;
        let read = ClientRequest::Read { handle, offset: 0, length: CHUNK as u32 };
        match fixture.cluster.clients[0].call(read).await {
            Ok(ClientResponse::Data(parts)) => assert!(parts.concat() == old.bytes(0, CHUNK), "other data"),
            other => assert!(matches!(other, Err(ClientError::Stale(_))), "{other:?}"),
        }
    });
}

#[test]
fn record_must_have_a_byte_and_fit_in_a_chunk() {
    run_scenario_on(6, shape(), false, async move |fixture| {
        for (length, is_valid) in [(0, false), (1, true), (CHUNK, true), (CHUNK + 1, false)] {
            let handle = fixture.open_log().await;
            let record = Bytes::from(vec![7; length as usize]);
            let append = ClientRequest::Append { handle, record, expected: None };
            let result = fixture.cluster.clients[0].call(append).await;
            assert_eq!(result.is_ok(), is_valid, "{length} bytes: {result:?}");
        }
    });
}

#[test]
fn failover_takes_about_one_second_or_two_if_the_machine_disappears() {
    for (death, seconds) in [(Death::Process, 1), (Death::Machine, 2)] {
        let gaps = measure(3, death, 9, 1).expect("another master takes over");
        assert!(gaps.median_ms < 1_500 * seconds, "{gaps:?}");
    }
}

#[test]
fn in_place_write_discards_the_object_metadata() {
    run_scenario_on(7, shape(), false, async move |fixture| {
        fixture.put("/f", content(1, 1_000)).await;
        let from = "/f".into();
        let to = "/f".into();
        let notes = "etag".into();
        fixture.request(MasterRequest::Publish { from, to, replaces: Replaces::Anything, notes }).await;
        assert_eq!(stat(&fixture, "/f").await.notes, "etag");
        overwrite(&fixture, "/f", Bytes::from_static(b"new")).await;
        assert_eq!(stat(&fixture, "/f").await.notes, "");
    });
}
