//! The primary of a file's tail: ordering and merging batches, retries, and waiting readers.

use super::*;
use crate::stream::dedup::WriterSequences;
use crate::stream::gate::{Gate, WaitingRead};

/// The primary of the tail 5, which writer `n` has joined on connection `n`, for `n` from 1 to 4.
fn tail(set: impl FnOnce(&mut ChunkserverConfig)) -> Server {
    let mut s = Server::with(set);
    (1..=4).for_each(|writer| s.join(writer, writer));
    assert_eq!(s.sent(), ["cs1 open tail 1"]);
    s.clear();
    s
}

/// The header that each frame of a batch repeats.
#[derive(Clone, Copy)]
struct Batch {
    writer: u64,
    number: u64,
    length: u64,
    expected: Option<u64>,
}

fn batch(writer: u64, number: u64, length: u64) -> Batch {
    Batch { writer, number, length, expected: None }
}

impl Server {
    fn join(&mut self, from: u64, writer: u64) {
        let grant = self.grant(5, Durability::Sync);
        self.receive(conn(from), AppendMessage::Join { grant, writer: WriterId(writer) });
    }

    fn frame(&mut self, batch: Batch, payload: Payload) {
        let Batch { writer, number, length, expected } = batch;
        let from = conn(writer);
        let writer = WriterId(writer);
        let length = length as u32;
        let chunk = CHUNK;
        let version = V1;
        self.receive(
            from,
            AppendMessage::Batch { chunk, version, writer, number, length, expected, payload },
        );
    }

    fn batch(&mut self, writer: u64, number: u64, length: u64) {
        for start in (0..length).step_by(MAX_PAYLOAD as usize) {
            self.frame(batch(writer, number, length), payload(start..length.min(start + MIB)));
        }
    }

    /// Appends two records of three bytes, so that further batches must wait for a commit.
    fn fill_pipeline(&mut self) {
        (1..=2).for_each(|writer| self.batch(writer, 1, 3));
        assert_eq!(
            self.sent(),
            ["cs1 merged 1 0..3 committed 0 [1.1@3]", "cs1 merged 2 3..6 committed 0 [2.1@6]"]
        );
    }

    fn follow(&mut self, from: u64, offset: u64, length: u32) {
        let next = ReadMessage::Next { read: 1, chunk: CHUNK, version: V1, offset, length, token: None };
        self.receive(conn(from), next);
    }
}

#[test]
fn batches_wait_behind_two_uncommitted_records_and_are_then_merged() {
    // A tail is not paced by its slowest replica, however small the window.
    let mut s = tail(|config| config.append_window_bytes = 2);
    s.fill_pipeline();
    (3..=4).for_each(|writer| s.batch(writer, 1, 3));
    assert_eq!(s.sent(), NONE);
    s.ready(&[3, 0]);
    assert_eq!(s.sent(), ["c1 placed 1.1@3", "cs1 merged 3 6..12 committed 3 [3.1@9 4.1@12]"]);
    s.ready(&[6, 0]);
    assert_eq!(s.sent(), ["c2 placed 2.1@6"]);
    s.ready(&[12, 0]);
    assert_eq!(s.sent(), ["c3 placed 3.1@9", "c4 placed 4.1@12"]);
    s.ready(&[12, 12]);
    assert_eq!(s.sent(), NONE);
}

#[test]
fn merged_record_holds_at_most_one_payload() {
    let rows: [(u64, &[&str]); 2] = [
        (MIB - 3, &["cs1 merged 3 6..1048582 committed 6 [3.1@9 4.1@1048582]"]),
        (
            MIB - 2,
            &["cs1 merged 3 6..9 committed 6 [3.1@9]", "cs1 merged 4 9..1048583 committed 6 [4.1@1048583]"],
        ),
    ];
    for (length, expected) in rows {
        let mut s = tail(|_| ());
        s.fill_pipeline();
        s.batch(3, 1, 3);
        s.batch(4, 1, length);
        s.ready(&[6, 0]);
        assert_eq!(s.sent()[2..], *expected);
    }
}

#[test]
fn merged_record_holds_at_most_a_thousand_batches() {
    let mut s = tail(|_| ());
    s.fill_pipeline();
    (1..=1_001).for_each(|number| s.batch(3, number, 1));
    s.ready(&[6, 0]);
    assert_eq!(s.sent()[3..], ["cs1 merged 4 1006..1007 committed 6 [3.1001@1007]"]);
}

#[test]
fn large_batch_may_exceed_the_window_and_is_acknowledged_only_as_a_whole() {
    let mut s = tail(|config| config.append_window_bytes = 100);
    s.hold_only(&["write"]);
    s.batch(1, 1, MIB + 3);
    let second = "cs1 merged 2 1048576..1048579 committed 0 [1.1@1048579]";
    assert_eq!(s.sent(), ["cs1 merged 1 0..1048576 committed 0 []", second]);
    s.clear();
    s.complete("write");
    assert_eq!(s.take_disk_ops(), NONE);
    s.complete("write");
    assert_eq!(s.take_disk_ops(), ["sync data5", "log Opened Marks Ready", "sync journal"]);
}

#[test]
fn batch_is_appended_while_the_previous_one_just_fills_the_window() {
    let mut s = tail(|config| config.append_window_bytes = 10);
    s.hold_only(&["write"]);
    s.batch(1, 1, 10);
    s.batch(2, 1, 3);
    assert_eq!(s.sent()[1], "cs1 merged 2 10..13 committed 0 [2.1@13]");
}

#[test]
fn retried_batch_is_never_appended_twice_and_is_acknowledged_once_committed() {
    // While the writes are held, the batch is not READY on the primary, and only the gate knows it.
    for held in [&[][..], &["write"]] {
        let mut s = tail(|_| ());
        s.hold_only(held);
        s.fill_pipeline();
        s.batch(3, 2, 3);
        s.batch(3, 2, 3);
        s.batch(1, 1, 3);
        assert_eq!(s.sent(), NONE);
        s.ready(&[6, 6]);
        assert_eq!(s.sent()[2..], ["cs1 merged 3 6..9 committed 6 [3.2@9]"]);
        s.ready(&[9, 9]);
        s.clear();
        s.batch(3, 1, 3);
        assert_eq!(s.sent(), NONE, "the offset of an older batch is not known");
        s.batch(3, 2, 3);
        assert_eq!(s.sent(), ["c3 placed 3.2@9"]);
    }
}

#[test]
fn waiting_batch_is_still_deduplicated_after_its_predecessor_becomes_ready() {
    let mut s = tail(|_| ());
    s.hold_only(&["write"]);
    s.fill_pipeline();
    s.batch(1, 2, 3);
    s.release();
    s.batch(1, 2, 3);
    s.ready(&[6, 0]);
    assert_eq!(s.sent()[2..], ["cs1 merged 3 6..9 committed 6 [1.2@9]"]);
}

#[test]
fn batch_that_expects_another_offset_learns_the_end_once_that_is_committed() {
    let mut s = tail(|_| ());
    s.batch(1, 1, 3);
    s.clear();
    s.frame(Batch { expected: Some(0), ..batch(2, 1, 2) }, payload(0..2));
    assert_eq!(s.sent(), NONE);
    s.ready(&[3, 0]);
    assert_eq!(s.sent()[..2], ["c1 placed 1.1@3", "c2 declined 2.1: EndsElsewhere at 3"]);
    s.frame(Batch { expected: Some(4), ..batch(2, 1, 2) }, payload(0..2));
    assert_eq!(s.sent(), ["c2 declined 2.1: EndsElsewhere at 3"]);
    s.frame(Batch { expected: Some(3), ..batch(2, 1, 2) }, payload(0..2));
    assert_eq!(s.sent(), ["cs1 merged 2 3..5 committed 3 [2.1@5]"]);
}

#[test]
fn batch_that_does_not_fit_is_declined_without_stopping_the_tail() {
    let mut s = Server::new();
    let grant = Grant { capacity: 10, ..s.grant(5, Durability::Sync) };
    s.receive(conn(1), AppendMessage::Join { grant, writer: WriterId(1) });
    s.batch(1, 1, 3);
    s.clear();
    for (length, sent) in [(8, 8), (0, 0), (cairn_core_types::payload::MAX_BATCH + 1, 1)] {
        s.frame(batch(1, 2, length), payload(0..sent));
        assert_eq!(s.sent(), ["c1 declined 1.2: OutOfBounds"], "{length}");
    }
    s.batch(1, 2, 7);
    assert_eq!(s.sent(), ["cs1 merged 2 3..10 committed 0 [1.2@10]"]);
}

#[test]
fn tail_accepts_no_more_writers_than_its_seal_can_list() {
    let max = cairn_core_types::message::MAX_WRITER_SEQUENCES as u64;
    let mut s = tail(|_| ());
    for writer in 1..=max {
        s.join(writer, writer);
        s.batch(writer, 1, 1);
        s.ready(&[writer, writer]);
    }
    s.join(max + 1, max + 1);
    s.clear();
    s.batch(max + 1, 1, 1);
    assert_eq!(s.sent(), ["c1025 declined 1025.1: OutOfBounds"]);
    s.batch(1, 1, 1);
    assert_eq!(s.sent(), ["c1 placed 1.1@1"]);
    s.batch(1, 2, 1);
    assert_eq!(s.sent(), ["cs1 merged 1025 1024..1025 committed 1024 [1.2@1025]"]);
}

#[test]
fn frames_that_do_not_continue_the_batch_are_ignored() {
    let mut s = tail(|_| ());
    s.frame(batch(1, 1, 6), payload(3..6));
    s.frame(batch(1, 1, 6), payload(0..2));
    s.frame(batch(1, 1, 6), payload(0..3));
    for (number, length, range) in [(2, 6, 3..6), (1, 5, 3..5), (1, 6, 4..6), (1, 6, 3..7)] {
        s.frame(batch(1, number, length), payload(range));
    }
    s.frame(batch(1, 1, 6), payload(3..5));
    assert_eq!(s.sent(), NONE);
    s.frame(batch(1, 1, 6), payload(5..6));
    assert_eq!(s.sent(), ["cs1 merged 1 0..6 committed 0 [1.1@6]"]);
    assert_eq!(s.disk.contents(&s.disk.first("chunks/05/")), payload(0..6).bytes);
}

#[test]
fn memory_for_batches_is_limited_and_is_released_with_their_frames() {
    let mebibyte = payload(0..MIB);
    let send = |s: &mut Server, writer, frames: Range<u64>| {
        for frame in frames {
            s.frame(batch(writer, 2, 16 * MIB), Payload { offset: frame * MIB, ..mebibyte.clone() });
        }
    };
    // The limit is two windows, and at least the largest batch.
    for (window, limit) in [(MIB, 16), (9 * MIB, 18)] {
        let mut s = tail(|config| config.append_window_bytes = window);
        s.batch(1, 1, 3);
        s.clear();
        send(&mut s, 1, 0..5);
        send(&mut s, 1, 0..10);
        send(&mut s, 2, 0..limit - 10);
        assert_eq!(s.sent(), NONE, "a placed batch and the first attempt no longer count");
        s.batch(3, 1, 1);
        send(&mut s, 1, 10..11);
        assert_eq!(s.sent(), ["c3 declined 3.1: Busy", "c1 declined 1.2: Busy"]);
        send(&mut s, 3, 0..10);
        s.lose(conn(2));
        send(&mut s, 4, 0..limit - 10);
        assert_eq!(s.sent(), NONE);
    }
}

#[test]
fn tail_outlives_the_connection_that_opened_it_and_responds_on_the_latest_one() {
    let mut s = tail(|_| ());
    s.fill_pipeline();
    s.follow(1, 0, 10);
    s.follow(8, 0, 10);
    s.lose(conn(1));
    s.join(9, 2);
    s.batch(2, 2, 3);
    assert_eq!(s.sent(), ["c2 failed: Fenced"]);
    s.ready(&[6, 0]);
    assert_eq!(s.sent(), ["c9 placed 2.1@6", "c8 reply 1 0..6"]);
}

#[test]
fn tail_takes_only_batches_and_an_upload_only_records() {
    let mut s = tail(|_| ());
    let marks = Vec::new();
    let payload = payload(0..3);
    s.receive(
        conn(1),
        AppendMessage::Merged { chunk: CHUNK, version: V1, record: 1, committed: 0, marks, payload },
    );
    assert_eq!(s.sent(), ["c1 failed: Fenced"]);
    let mut s = Server::new().opened(0, Durability::Sync);
    s.batch(1, 1, 3);
    s.follow(2, 0, 1);
    assert_eq!(s.sent(), ["c1 failed: Fenced", "c2 reply 1: Fenced"]);
}

#[test]
fn secondary_forwards_merged_records_and_votes_with_their_sequence_numbers() {
    let mut s = Server::new();
    s.position = 1;
    s.receive(conn(1), AppendMessage::OpenTail { grant: s.grant(5, Durability::Sync), position: 1 });
    let expected = vec![WriterMark { writer: WriterId(4), number: 2, end: 3 }];
    let marks = expected.clone();
    let payload = payload(0..3);
    s.receive(
        conn(1),
        AppendMessage::Merged { chunk: CHUNK, version: V1, record: 1, committed: 0, marks, payload },
    );
    assert_eq!(s.sent(), ["cs2 open tail 2", "cs2 merged 1 0..3 committed 0 [4.2@3]", "c1 ready [3, 0]"]);
    s.fence(5);
    let (_, vote) = s.take_messages().remove(0);
    assert!(matches!(vote, Message::FromServer(FromServer::Vote { marks, .. }) if marks == expected));
}

#[test]
fn end_of_a_tail_is_reported_once_to_each_connection_and_waiting_reader() {
    let rows: [(Step, &str); 2] =
        [(|s| s.fence(5), "Fenced"), (|s| s.fail_held("write", io_error()), "Disk")];
    for (event, error) in rows {
        let mut s = tail(|_| ());
        s.join(1, 3);
        s.lose(conn(4));
        s.follow(8, 0, 10);
        s.hold_only(&["write"]);
        s.batch(1, 1, 3);
        s.clear();
        event(&mut s);
        assert_eq!(
            s.sent(),
            ["c1 failed", "c2 failed", "c8 reply 1"].map(|start| format!("{start}: {error}"))
        );
        s.batch(2, 1, 3);
        s.follow(8, 0, 10);
        s.join(4, 4);
        assert_eq!(s.sent(), ["c2 failed: Fenced", "c8 reply 1: Fenced", "c4 failed: asked 1, have 1"]);
    }
}

#[test]
fn waiting_reader_gets_data_as_soon_as_it_is_committed_and_readable_here() {
    let mut s = tail(|_| ());
    s.hold_only(&["write data5 3"]);
    s.fill_pipeline();
    for (from, offset, length) in [(6, 1, 100), (7, 0, 2), (8, 3, 0), (9, 6, 1)] {
        s.follow(from, offset, length);
    }
    assert_eq!(s.sent(), NONE);
    s.ready(&[6, 6]);
    assert_eq!(s.sent()[2..], ["c6 reply 1 1..3", "c7 reply 1 0..2"]);
    s.release();
    assert_eq!(s.sent(), ["c8 reply 1 3..4"]);
    s.follow(6, 4, 100);
    assert_eq!(s.sent(), ["c6 reply 1 4..6"]);
}

#[test]
fn waiting_reader_gets_at_most_one_payload() {
    let mut s = tail(|_| ());
    s.batch(1, 1, MIB + 3);
    s.ready(&[MIB + 3, 0]);
    s.clear();
    s.follow(8, 0, u32::MAX);
    assert_eq!(s.sent(), ["c8 reply 1 0..1048576"]);
}

#[test]
fn waiting_readers_are_dismissed_once_when_the_lease_has_expired() {
    let mut s = tail(|_| ());
    s.follow(8, 0, 10);
    s.leader = None;
    assert_eq!(s.time_to_message(), Some(5_000));
    s.follow(9, 0, 10);
    s.pass(2_000);
    assert_eq!(s.sent(), ["c8 reply 1: LeaseExpired", "c9 reply 1: Fenced"]);
}

#[test]
fn seal_of_an_idle_tail_is_requested_every_second_until_it_is_fenced() {
    let mut s = tail(|config| config.tail_idle_ms = 3_000);
    assert_eq!(s.time_to_message(), Some(3_000));
    s.pass(2_000);
    assert_eq!(s.sent(), ["retire 5"; 3]);
    s.batch(1, 1, 3);
    s.clear();
    assert_eq!(s.time_to_message(), Some(3_000));
    s.fence(5);
    s.clear();
    assert_eq!(s.time_to_message(), None);
}

#[test]
fn failed_replica_of_a_tail_is_reported_to_the_master_and_not_to_the_writers() {
    let rows: [(Step, bool); 3] =
        [(|s| s.fail_replica(2), true), (|s| s.fail_replica(1), false), (|s| s.lose(s.downstream()), false)];
    for (event, forwards) in rows {
        let mut s = tail(|_| ());
        s.hold_only(&["write"]);
        s.batch(1, 1, 3);
        s.ready(&[3, 0]);
        s.clear();
        event(&mut s);
        assert_eq!(s.sent(), ["retire 5"]);
        s.release();
        assert_eq!(s.sent(), ["c1 placed 1.1@3"]);
        assert_eq!(s.time_to_message(), Some(1_000));
        assert_eq!(s.sent(), ["retire 5"]);
        s.batch(1, 2, 3);
        assert_eq!(s.sent(), ["cs1 merged 2 3..6 committed 3 [1.2@6]"][..usize::from(forwards)]);
    }
}

#[test]
fn length_query_returns_the_committed_length_and_the_idle_time_of_an_open_tail() {
    let measure = |s: &mut Server, chunk, version| {
        s.clear();
        s.order(ToServer::Measure { chunk: ChunkId(chunk), version, question: 1 });
        s.sent().concat()
    };
    let mut s = tail(|_| ());
    let unknown = "measured None idle 0";
    s.pass(70);
    assert_eq!(measure(&mut s, 5, V1), "measured Some(0) idle 70");
    s.fill_pipeline();
    s.ready(&[3, 0]);
    s.write(6, 3, Durability::Sync);
    s.pass(20);
    assert_eq!(measure(&mut s, 5, V1), "measured Some(3) idle 20");
    for (chunk, version) in [(5, V2), (6, V1), (7, V1)] {
        assert_eq!(measure(&mut s, chunk, version), unknown);
    }
    s.fence(5);
    assert_eq!(measure(&mut s, 5, V1), unknown);
}

#[test]
fn vote_includes_a_batch_that_ends_exactly_at_its_length() {
    let all =
        [(1, 3), (2, 9), (3, 6)].map(|(writer, end)| WriterMark { writer: WriterId(writer), number: 1, end });
    let mut marks = WriterSequences::default();
    marks.record(&all);
    assert_eq!(marks.within(6), [all[2], all[0]]);
    assert_eq!(marks.within(5), [all[0]]);
}

#[test]
fn gate_has_room_for_ten_thousand_waiting_readers() {
    let mut gate = Gate::new(CHUNK, V1, Time::ZERO);
    for read in 0..10_000 {
        assert!(gate.has_room_for_waiting_read());
        gate.add_waiting_read(WaitingRead { peer: conn(1), read, offset: 0, length: 1 });
    }
    assert!(!gate.has_room_for_waiting_read());
}

#[test]
fn small_batches_wait_for_the_record_in_flight_until_they_make_a_large_one() {
    let mut s = tail(|config| config.small_write_bytes = 10);
    s.batch(1, 1, 3);
    assert_eq!(s.sent(), ["cs1 merged 1 0..3 committed 0 [1.1@3]"]);
    s.batch(2, 1, 3);
    assert_eq!(s.sent(), NONE);
    s.ready(&[3, 3]);
    assert!(s.sent().contains(&"cs1 merged 2 3..6 committed 3 [2.1@6]".into()));
    s.batch(3, 1, 3);
    assert_eq!(s.sent(), NONE);
    s.batch(4, 1, 7);
    assert!(s.sent()[0].starts_with("cs1 merged 3 6..16 committed 3"));
}

/// A tail whose first commit has taken `ms`. It has acknowledged writer 1, and writer 2 has a batch queued.
fn tail_after_commit(ms: u64) -> Server {
    let mut s = tail(|config| config.small_write_bytes = 100);
    (1..=2).for_each(|writer| s.batch(writer, 1, 3));
    s.pass(ms);
    s.clear();
    s.ready(&[3, 3]);
    assert_eq!(s.sent(), ["c1 placed 1.1@3"]);
    s
}

#[test]
fn writers_that_would_take_turns_share_one_record() {
    let mut s = tail_after_commit(1);
    s.batch(1, 2, 3);
    assert_eq!(s.sent(), ["cs1 merged 2 3..9 committed 3 [2.1@6 1.2@9]"]);
    assert_eq!(s.machine.store.replicas.gate_wake(), None);
}

#[test]
fn large_record_does_not_wait_for_other_writers() {
    let mut s = tail(|config| config.small_write_bytes = 100);
    (1..=3).for_each(|writer| s.batch(writer, 1, 3));
    s.ready(&[3, 3]);
    s.pass(1);
    s.ready(&[9, 9]);
    s.clear();
    s.batch(2, 2, 100);
    assert_eq!(s.sent(), ["cs1 merged 3 9..109 committed 9 [2.2@109]"]);
}

#[test]
fn lone_writer_never_waits() {
    let mut s = tail(|config| config.small_write_bytes = 100);
    for number in 1..=3 {
        s.batch(1, number, 1);
        assert!(s.sent()[0].starts_with("cs1 merged"));
        s.pass(1);
        s.ready(&[number, number]);
        s.clear();
    }
}

#[test]
fn wait_for_an_absent_writer_is_limited_to_two_milliseconds() {
    let mut s = tail_after_commit(50);
    s.pass(1);
    assert_eq!(s.sent(), NONE);
    s.pass(1);
    assert_eq!(s.sent(), ["cs1 merged 2 3..6 committed 3 [2.1@6]"]);
}

#[test]
fn batch_that_waits_for_other_writers_is_not_appended_after_a_fence() {
    let mut s = tail_after_commit(1);
    s.fence(5);
    s.clear();
    s.pass(2);
    assert_eq!(s.sent(), NONE);
    assert_eq!(s.machine.store.replicas.gate_wake(), None);
}

#[test]
fn waits_in_vain_become_rare() {
    let mut s = tail(|config| config.small_write_bytes = 100);
    s.batch(1, 1, 1);
    let mut waits = Vec::new();
    for commit in 1..=20 {
        // The next batch arrives during the commit, and the acknowledged writer does not return in time.
        s.batch(1 + commit % 2, 1 + commit, 1);
        s.pass(1);
        s.clear();
        s.ready(&[commit, commit]);
        if s.sent().len() == 1 {
            waits.push(commit);
            s.pass(2);
        }
    }
    assert_eq!(waits, [1, 2, 4, 7, 12]);
}
