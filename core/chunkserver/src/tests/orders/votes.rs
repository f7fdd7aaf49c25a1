//! Fences, votes, and the completion of short replicas.

use super::*;

/// Returns a server whose replica of chunk 5 has voted for `bytes`.
fn fenced(bytes: &[u8]) -> (Server, Grant) {
    let mut s = Server::new();
    let grant = s.write_alone(5, Durability::Sync, bytes);
    s.order(fence(&grant, 0, 0));
    s.clear();
    (s, grant)
}

fn complete(s: &mut Server, grant: &Grant, bytes: &[u8], marks: &[WriterMark]) {
    let Grant { chunk, version, .. } = grant.clone();
    let incarnation = grant.members[0].incarnation();
    let SealedChunk { length, crc, .. } = sealed(5, bytes);
    let sources = addresses(&["a"]);
    let tokens = <_>::default();
    let marks = marks.into();
    s.order(ToServer::Complete { chunk, version, incarnation, length, crc, sources, tokens, marks });
}

#[test]
fn fence_is_journaled_once_and_synced_only_for_sync_durability() {
    for (durability, expected) in
        [(Durability::Sync, "log Fenced; sync journal; vote 5"), (Durability::Async, "log Fenced; vote 5")]
    {
        let mut s = Server::new();
        let grant = s.write_alone(5, durability, b"bytes");
        s.order(fence(&grant, 0, 5));
        s.expect(&[expected]);
        assert_eq!((s.table_size("open replicas"), s.table_size("orders")), (0, 0));
        s.order(fence(&grant, 0, 9));
        s.expect(&["vote 5"]);
        s.restart();
        s.clear();
        s.order(fence(&grant, 0, 0));
        s.expect(&["vote 5"]);
    }
}

#[test]
fn fence_waits_for_a_pending_write_and_syncs_it_unless_it_can_be_journaled() {
    for (small_write_bytes, expected) in
        [(0, "sync data5; sync journal; vote 5"), (100, "sync journal; vote 5")]
    {
        let mut s = Server::with(|config| config.small_write_bytes = small_write_bytes);
        let grant = s.write_alone(5, Durability::Sync, b"by");
        s.hold("write data5");
        s.append(5, 2, 2, b"tes");
        s.clear();
        s.order(fence(&grant, 0, 0));
        s.expect(&[]);
        s.release();
        s.expect_only(&["sync", "vote"], &[expected]);
    }
}

#[test]
fn lagging_replica_votes_when_it_has_caught_up_or_after_three_seconds() {
    for (rest, expected) in [(&b"tes"[..], "1500 vote 5"), (b"te", "3000 vote 4")] {
        let mut s = Server::new();
        let grant = s.write_alone(5, Durability::Sync, b"by");
        s.order(fence(&grant, 0, 5));
        s.run_until(1_500);
        assert_eq!(s.state(5), Some(ReplicaState::Open));
        s.append(5, 2, 2, rest);
        s.run_until(5_000);
        s.expect_timed(&["vote"], &[expected]);
    }
}

#[test]
fn lagging_replica_does_not_wait_for_a_stream_that_has_stopped() {
    let mut s = Server::new();
    let grant = s.write_alone(5, Durability::Sync, b"by");
    s.fail_next("write data5", DiskError::NoSpace);
    s.append(5, 2, 2, b"tes");
    s.order(fence(&grant, 0, 5));
    s.expect_only(&["vote"], &["vote 2"]);
}

#[test]
fn tombstone_is_journaled_only_for_a_higher_version() {
    let (mut s, grant) = fenced(b"bytes");
    let logged = "log Tombstone; sync journal; vote Absent";
    for (version, expected) in [(2, logged), (2, "vote Absent"), (1, "vote Absent"), (3, logged)] {
        s.order(fence(&Grant { chunk: ChunkId(6), version: ChunkVersion(version), ..grant.clone() }, 0, 0));
        s.expect(&[expected]);
    }
    s.power_cycle();
    s.clear();
    s.order(fence(&Grant { chunk: ChunkId(6), ..grant }, 0, 0));
    s.expect(&["vote Absent"]);
}

#[test]
fn vote_on_another_version_or_incarnation_needs_no_disk_operation() {
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    let grant = s.write_alone(5, Durability::Sync, b"bytes");
    let member = grant.members[0];
    for (version, member, durability, expected) in [
        (0, member, Durability::Sync, "vote Superseded v1"),
        (2, member, Durability::Sync, "vote Damaged"),
        (1, Member { volume: s.volume_id(1), ..member }, Durability::Sync, "vote OtherIncarnation"),
        (1, Member { volume: VolumeId(2), ..member }, Durability::Sync, "vote OtherIncarnation"),
        (1, Member { boot: BootId(9), ..member }, Durability::Async, "vote OtherIncarnation"),
    ] {
        let grant =
            Grant { version: ChunkVersion(version), members: vec![member], durability, ..grant.clone() };
        s.order(fence(&grant, 0, 9));
        s.expect(&[expected]);
        assert_eq!(s.state(5), Some(ReplicaState::Open));
    }
}

#[test]
fn job_whose_journal_fails_responds_at_once() {
    for chunk in [5, 6] {
        let mut s = Server::new();
        let grant = s.write_alone(5, Durability::Sync, b"bytes");
        s.fail_next("sync journal", io_error());
        s.order(fence(&Grant { chunk: ChunkId(chunk), ..grant }, 0, 0));
        s.expect_only(&["vote"], &["vote OtherIncarnation"]);
        assert_eq!(s.table_size("orders"), 0);
    }
}

#[test]
fn completion_fetches_only_the_missing_bytes_and_votes_with_the_new_marks() {
    let bytes = pattern(BLOCK + 10);
    let (mut s, grant) = fenced(&bytes[..1024]);
    let marks = [WriterMark { writer: WriterId(3), number: 4, end: 2_000 }];
    complete(&mut s, &grant, &bytes, &marks);
    s.expect(&["fetch a 1024..65536; fetch a 65536..65546"]);
    s.serve_all(&bytes);
    s.expect(&[
        "write data5 1024..65536; write data5 65536..65546; sync data5",
        "log Marks Ready Fenced; sync journal; vote 65546",
    ]);
    let chunk = ChunkId(5);
    let incarnation = grant.members[0].incarnation();
    let vote =
        FromServer::Vote { chunk, version: V1, incarnation, vote: prefix(&bytes), marks: marks.to_vec() };
    assert_eq!(s.to_master.last(), Some(&vote));
    s.power_cycle();
    s.clear();
    complete(&mut s, &grant, &bytes, &marks);
    s.expect(&["vote 65546"]);
    assert_eq!(s.to_master.last(), Some(&vote));
}

#[test]
fn completion_first_creates_an_absent_file_or_writes_back_journaled_data() {
    let (mut s, grant) = fenced(b"by");
    let absent = Grant { chunk: ChunkId(6), ..grant };
    s.order(fence(&absent, 0, 0));
    s.clear();
    complete(&mut s, &absent, b"bytes", &[]);
    s.expect(&["mkdir chunks/06; sync chunks; create data6; sync chunks/06; fetch a 0..5"]);

    let mut s = Server::with(|config| config.small_write_bytes = 100);
    let grant = s.write_alone(5, Durability::Sync, b"by");
    s.order(fence(&grant, 0, 0));
    s.clear();
    complete(&mut s, &grant, b"bytes", &[]);
    s.expect(&["write data5 0..2; sync data5; sync chunks/05; fetch a 2..5"]);
    s.serve(b"bytes");
    s.run_until(20_000);
    s.expect_only(&["sync volume", "vote"], &["vote 5"]);
}

#[test]
fn failed_completion_votes_at_once_for_what_the_replica_still_has() {
    let warning = "Warn: chunk-5: can't be completed: I/O error: for a while";
    let gone = "Alarm: chunk-5 v1 on volume 0 is damaged: its file is gone";
    for (own_bytes, step, error, expected) in [
        (&b"by"[..], "write data5", io_error(), [warning, "vote 2"]),
        (b"by", "write data5", DiskError::NotFound, [gone, "vote Damaged"]),
        (b"", "create data5", io_error(), [warning, "vote 0"]),
        (b"", "sync data5", io_error(), [warning, "vote 0"]),
    ] {
        let (mut s, grant) = fenced(own_bytes);
        s.fail_next(step, error);
        complete(&mut s, &grant, b"bytes", &[]);
        s.serve_all(b"bytes");
        s.expect_only(&["Warn", "Alarm", "vote"], &expected);
    }
    let (mut s, grant) = fenced(b"by");
    complete(&mut s, &grant, b"bytes", &[]);
    s.serve(b"other");
    s.expect(&["fetch a 2..5; write data5 2..5; vote 2"]);
    complete(&mut s, &grant, b"bytes", &[]);
    (0..5).for_each(|_| s.lose(peer("a")));
    s.expect_only(&["vote"], &["vote 2"]);
}

#[test]
fn only_a_replica_that_was_fenced_in_this_incarnation_is_completed() {
    let mut s = Server::new();
    let grant = s.write_alone(5, Durability::Async, b"by");
    complete(&mut s, &grant, b"bytes", &[]);
    s.expect(&[]);
    s.order(fence(&grant, 0, 0));
    s.order(fence(&Grant { chunk: ChunkId(7), version: V2, ..grant.clone() }, 0, 0));
    s.clear();
    let member = grant.members[0];
    for (chunk, member) in [
        (5, Member { volume: VolumeId(2), ..member }),
        (5, Member { boot: BootId(9), ..member }),
        (6, member),
        (7, member),
    ] {
        complete(
            &mut s,
            &Grant { chunk: ChunkId(chunk), members: vec![member], ..grant.clone() },
            b"bytes",
            &[],
        );
        s.expect(&["vote OtherIncarnation"]);
    }
    assert_eq!((s.table_size("replicas"), s.table_size("orders")), (1, 0));
}

#[test]
fn failed_sync_of_a_pending_write_causes_a_damaged_vote() {
    let mut s = Server::new();
    let grant = s.write_alone(5, Durability::Sync, b"by");
    s.hold("write data5");
    s.append(5, 2, 2, b"tes");
    s.order(fence(&grant, 0, 0));
    s.fail_next("sync data5", io_error());
    s.release();
    let alarm = "Alarm: chunk-5 v1 on volume 0 is damaged: its bytes can't be synced: I/O error: for a while";
    s.expect_only(&["Alarm", "replica", "vote"], &[alarm, "replica 5 Damaged v1; vote Damaged"]);
    assert_eq!(s.table_size("orders"), 0);
}

#[test]
fn replica_whose_sync_failed_votes_again_after_rewriting_its_acknowledged_bytes() {
    let mut s = Server::new();
    let grant = s.write_alone(5, Durability::Sync, b"by");
    s.fail_next("sync data5", io_error());
    s.append(5, 2, 2, b"tes");
    s.fail_next("sync data5", io_error());
    s.clear();
    for vote in ["vote Damaged", "vote 2"] {
        complete(&mut s, &grant, b"", &[]);
        s.expect_only(&["write data", "sync data", "vote"], &["write data5 0..2; sync data5", vote]);
    }
    s.power_cycle();
    assert_eq!(s.state(5), Some(ReplicaState::Fenced));
}

#[test]
fn corrupt_replica_is_restored_only_to_its_full_acknowledged_length() {
    for (source, vote) in [
        (&b""[..], "vote Damaged"),
        (b"by", "vote Damaged"),
        (b"other", "vote Damaged"),
        (b"bytes!", "vote 5"),
    ] {
        let (mut s, grant) = fenced(b"bytes");
        s.corrupt("data5", 3);
        s.restart();
        s.clear();
        complete(&mut s, &grant, source, &[]);
        s.serve_all(source);
        s.expect_only(&["vote"], &[vote]);
    }
}
