//! READY and commit messages: the quorum, pacing, the lease, and failures of other replicas.

use super::*;

/// A replica that has three records of 30 bytes. The slowest replica may lag by 50 bytes.
fn with_records(position: u8) -> Server {
    let mut s = Server::with(|config| config.append_window_bytes = 100).opened(position, Durability::Sync);
    (0..3).for_each(|n| s.append_range(n + 1, 30 * n..30 * n + 30));
    s.clear();
    s
}

fn committed(s: &Server) -> u64 {
    s.machine.replica(CHUNK).unwrap().committed
}

#[test]
fn primary_reports_each_advance_of_the_quorum_and_the_last_replica_catching_up() {
    let mut s = with_records(0);
    for (ends, expected) in [
        ([0, 0], None),
        ([30, 0], Some("c1 committed 30 record 1 everywhere 0")),
        ([30, 0], None),
        ([30, 30], Some("c1 committed 30 record 1 everywhere 30")),
        ([30, 30], None),
        ([0, 0], None),
        ([0, 60], Some("c1 committed 60 record 2 everywhere 30")),
        ([45, 60], None),
        ([500, 500], Some("c1 committed 90 record 3 everywhere 90")),
    ] {
        s.ready(&ends);
        assert_eq!(s.sent(), expected.as_slice(), "{ends:?}");
    }
    s.append_range(4, 90..99);
    assert_eq!(s.sent(), ["cs1 data 4 90..99 committed 90"]);
}

#[test]
fn commit_stays_within_half_a_window_of_the_slowest_replica() {
    let mut s = with_records(0);
    for (slowest, expected) in [
        (0, Some("c1 committed 30 record 1 everywhere 0")),
        (9, None),
        (10, Some("c1 committed 60 record 2 everywhere 10")),
        (39, None),
        (40, Some("c1 committed 90 record 3 everywhere 40")),
    ] {
        s.ready(&[90, slowest]);
        assert_eq!(s.sent(), expected.as_slice(), "{slowest}");
    }
}

#[test]
fn downstream_failure_ends_pacing_and_only_the_next_replica_stops_forwarding() {
    let rows: [(Step, &str, bool); 3] = [
        (|s| s.fail_replica(2), "c1 server-102 failed: NoSpace", true),
        (|s| s.fail_replica(1), "c1 server-101 failed: NoSpace", false),
        (|s| s.lose(s.downstream()), "c1 server-101 failed: ReplicaLost", false),
    ];
    for (event, failure, forwards) in rows {
        let mut s = with_records(0);
        s.ready(&[90, 0]);
        s.clear();
        event(&mut s);
        assert_eq!(s.sent(), [failure, "c1 committed 90 record 3 everywhere 0"]);
        s.append_range(4, 90..99);
        assert_eq!(s.sent(), ["cs1 data 4 90..99 committed 90"][..usize::from(forwards)]);
        assert_eq!(s.time_to_message(), None, "the writer requests the seal");
    }
}

#[test]
fn messages_from_another_peer_or_for_another_version_are_ignored() {
    let mut s = with_records(1);
    for (downstream, version) in [(conn(1), V1), (s.downstream(), V2)] {
        let chunk = CHUNK;
        let server = ServerId(102);
        let error = ChunkError::NoSpace;
        s.receive(downstream.clone(), AppendMessage::Ready { chunk, version, ends: vec![90] });
        s.receive(downstream, AppendMessage::Failed { chunk, version, server, error });
    }
    s.lose(World::dial(1));
    assert_eq!((s.sent().len(), committed(&s)), (0, 0));
}

#[test]
fn duplicate_record_repeats_the_acknowledgement_and_is_neither_written_nor_forwarded() {
    for (position, expected) in [(0, "c1 committed 60 record 2 everywhere 30"), (1, "c1 ready [90, 60]")] {
        let mut s = with_records(position);
        s.ready(&[60, 30]);
        s.append_range(3, 60..90);
        assert_eq!(s.sent(), [expected; 2]);
        assert_eq!(s.take_disk_ops(), NONE);
    }
}

#[test]
fn stopped_replica_relays_ready_unless_it_is_the_primary() {
    for (position, expected) in [(0, None), (1, Some("c1 ready [90, 60]"))] {
        let mut s = with_records(position);
        s.append_range(9, 90..99);
        assert_eq!(s.sent(), ["c1 failed: Gap, expected 4"]);
        s.ready(&[60, 60]);
        assert_eq!(s.sent(), expected.as_slice());
    }
}

#[test]
fn stopped_primary_commits_nothing_when_pacing_ends() {
    let mut s = with_records(0);
    s.ready(&[90, 0]);
    s.lose(conn(1));
    s.fail_replica(2);
    assert_eq!(committed(&s), 30);
}

#[test]
fn secondary_learns_the_committed_length_from_records_up_to_what_it_has() {
    for (position, claims) in [(1, [(30, 30), (0, 30), (500, 92)]), (0, [(30, 0), (0, 0), (500, 0)])] {
        let mut s = with_records(position);
        for (n, (claim, expected)) in (0..).zip(claims) {
            let writer = WriterId(7);
            let record = 4 + n;
            let payload = payload(90 + n..91 + n);
            let data =
                AppendMessage::Data { chunk: CHUNK, version: V1, writer, record, committed: claim, payload };
            s.receive(conn(1), data);
            assert!(s.sent()[0].ends_with(&format!("committed {expected}")));
            assert_eq!(committed(&s), expected);
        }
    }
}

#[test]
fn only_a_commit_needs_the_lease() {
    for (position, early, ends, expected) in [
        (0, 1, [30, 0], Some("c1 committed 30 record 1 everywhere 0")),
        (0, 0, [30, 0], Some("c1 failed: LeaseExpired")),
        (0, 0, [0, 0], None),
        (1, 0, [30, 0], Some("c1 ready [90, 30]")),
    ] {
        let mut s = with_records(position);
        s.now = s.machine.lease_until().unwrap() - Span(early);
        s.ready(&ends);
        assert_eq!(s.sent(), expected.as_slice());
    }
}

#[test]
fn lost_upstream_stops_the_stream_silently_and_lost_downstream_is_reported_once() {
    let mut s = with_records(1);
    s.lose(conn(1));
    assert_eq!(s.sent(), NONE);
    s.append_range(4, 90..99);
    assert_eq!(s.sent(), ["c1 failed: Fenced"]);
    let mut s = with_records(1);
    (0..2).for_each(|_| s.lose(s.downstream()));
    assert_eq!(s.sent(), ["c1 server-102 failed: ReplicaLost", "c1 ready [90, 0]"]);
}
