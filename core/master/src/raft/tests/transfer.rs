//! Both ends of a checkpoint transfer.

use super::PeerMessage::{CheckpointInstalled, NeedsCheckpoint, Offer, Piece, RequestPiece};
use super::*;

const RECEIVED: &str = "checkpoint-00000000000000000050.taken";

/// Returns the actions and the calls to Raft of a tick after `ms`.
fn after(f: &mut Fixture, ms: u64) -> Vec<String> {
    f.actions();
    f.pass(ms);
    f.run(|group, view, out| group.advance_transfers(view, true, out));
    [f.actions(), f.raft.calls()].concat()
}

fn sending() -> Fixture {
    let mut f = Fixture::leader();
    f.receive(3, NeedsCheckpoint);
    assert_eq!(f.last_message(), Offer { index: APPLIED, term: TERM });
    f.actions();
    f
}

/// Requests a piece and returns the offset after it.
fn fetch(f: &mut Fixture, at: u64) -> u64 {
    f.receive(3, RequestPiece { index: APPLIED, offset: at });
    f.expect(&["Piece to 3 at m3"]);
    let Piece { index: APPLIED, offset, bytes } = f.last_message() else { panic!("another checkpoint") };
    assert_eq!(offset, at);
    offset + bytes.len() as u64
}

#[test]
fn offer_is_repeated_every_second_and_abandoned_after_20() {
    let mut f = sending();
    f.receive(3, NeedsCheckpoint);
    f.expect(&[]);
    let offer: &[_] = &["Offer to 3 at m3"];
    for (wait, expected) in
        [(999, &[][..]), (1, offer), (999, &[]), (18_000, offer), (1, &["supplied 3: false"]), (1_000, &[])]
    {
        assert_eq!(after(&mut f, wait), expected, "{wait}");
    }
    assert_eq!(f.group.transfer.oldest_needed_index(), None);
}

#[test]
fn each_request_extends_the_transfer_and_the_last_one_leaves_time_to_load() {
    let mut f = sending();
    f.pass(10_000);
    fetch(&mut f, 0);
    assert!(after(&mut f, 19_999).is_empty());
    assert_eq!(after(&mut f, 1), ["supplied 3: false"]);
    let mut f = sending();
    let mut offset = 0;
    while let next = fetch(&mut f, offset)
        && next > offset
    {
        offset = next;
    }
    assert_eq!(after(&mut f, 599_999), ["Offer to 3 at m3"]);
    assert_eq!(after(&mut f, 1), ["supplied 3: false"]);
}

#[test]
fn lost_piece_is_sent_again_and_a_restarted_receiver_gets_a_new_offer() {
    let mut f = sending();
    let second = fetch(&mut f, 0);
    fetch(&mut f, second);
    let piece = f.last_message();
    fetch(&mut f, second);
    assert_eq!(f.last_message(), piece);
    f.receive(3, RequestPiece { index: APPLIED - 1, offset: second });
    f.receive(1, RequestPiece { index: APPLIED, offset: 0 });
    f.expect(&[]);
    f.apply(Change::RecordTime {});
    f.receive(3, RequestPiece { index: APPLIED, offset: 0 });
    assert_eq!(f.last_message(), Offer { index: APPLIED + 1, term: TERM });
}

#[test]
fn log_is_retained_for_the_oldest_transfer_until_it_ends() {
    let mut f = sending();
    f.apply(Change::RecordTime {});
    f.run(|group, view, out| group.take_work(view, Work { lacking: vec![1], ..Work::default() }, out));
    f.expect(&["Offer to 1 at m1"]);
    for (index, needed) in [(APPLIED + 1, APPLIED), (APPLIED, APPLIED + 1)] {
        f.receive(3, CheckpointInstalled { index });
        assert_eq!(f.group.transfer.oldest_needed_index(), Some(needed));
    }
    assert_eq!(f.raft.calls(), ["supplied 3: true"]);
    f.run(|group, _, out| group.step_down(out));
    assert_eq!(f.group.transfer.oldest_needed_index(), None);
}

/// A follower that has requested the first piece of checkpoint 50 from master 1.
fn receiving(setup: Setup) -> Fixture {
    let mut f = Fixture::follower();
    setup(&mut f);
    f.receive(1, Offer { index: 50, term: TERM });
    f.disk(Err(DiskError::NotFound));
    f.expect(&["Info", "remove checkpoint.copy", "RequestPiece to 1 at m1"]);
    f
}

fn piece(f: &mut Fixture, index: u64, offset: u64, bytes: &'static str) {
    f.receive(1, Piece { index, offset, bytes: bytes.into() });
}

#[test]
fn pieces_are_written_in_order_and_the_checkpoint_is_durable_before_recovery() {
    let mut f = receiving(|_| {});
    for (index, offset) in [(49, 0), (50, 3), (50, 0), (50, 0)] {
        piece(&mut f, index, offset, "abc");
    }
    f.complete_disk();
    piece(&mut f, 50, 3, "de");
    f.complete_disk();
    assert_eq!(f.last_message(), RequestPiece { index: 50, offset: 5 });
    piece(&mut f, 50, 5, "");
    assert!(!f.group.transfer.is_replacing_directory());
    f.complete_disk();
    f.run(|group, view, out| group.advance_transfers(view, false, out));
    let next = "RequestPiece to 1 at m1";
    f.expect(&[
        "write checkpoint.copy at 0",
        next,
        "write checkpoint.copy at 3",
        next,
        "sync checkpoint.copy",
    ]);
    assert!(f.group.transfer.is_replacing_directory());
    assert_eq!(after(&mut f, 0), [format!("rename to {RECEIVED}")]);
    for _ in 0..2 {
        assert!(f.group.transfer.is_replacing_directory());
        f.disk(Ok(DiskOk::Done));
    }
    f.expect(&["sync directory", "step down, closing 0", "recover, replacing: false"]);
    assert!(!f.group.transfer.is_replacing_directory() && !f.group.runs_raft());
    f.run(RaftNode::start_raft);
    f.run(RaftNode::start_raft);
    f.expect(&["CheckpointInstalled to 1 at m1"]);
    assert_eq!(f.last_message(), CheckpointInstalled { index: 50 });
}

#[test]
fn rename_waits_for_a_new_id_and_for_writes_in_flight() {
    let mut f = receiving(Fixture::await_copy);
    piece(&mut f, 50, 0, "");
    for _ in 0..5 {
        assert!(after(&mut f, 0).is_empty() && !f.group.transfer.is_replacing_directory());
        f.disk(Ok(DiskOk::Done));
    }
    assert_eq!(after(&mut f, 0), [format!("rename to {RECEIVED}")]);
    let writes: [Setup; 2] = [
        |f| f.run(|group, _, out| group.votes.write(Vote::default(), out)),
        |f| {
            f.log.append(record(2, Change::RecordTime {}));
            assert!(f.log.advance(f.now).disk.is_some());
        },
    ];
    for start_write in writes {
        let mut f = receiving(|_| {});
        piece(&mut f, 50, 0, "");
        f.complete_disk();
        start_write(&mut f);
        assert!(after(&mut f, 0).is_empty());
    }
}

#[test]
fn request_is_repeated_every_second_until_the_sender_is_silent_for_20() {
    let mut f = receiving(|_| {});
    f.pass(5_000);
    piece(&mut f, 50, 0, "abc");
    f.complete_disk();
    for (wait, requests) in [(999, 0), (1, 1), (999, 0), (18_000, 1), (1, 0), (1_000, 0)] {
        assert_eq!(after(&mut f, wait).len(), requests, "{wait}");
    }
    f.receive(1, Offer { index: 50, term: TERM });
    f.expect(&["Info", "remove checkpoint.copy"]);
}

#[test]
fn offer_replaces_only_a_transfer_that_has_not_begun_or_has_stalled() {
    for (has_begun, wait, from, index, expected) in [
        (false, 0, 1, 51, true),
        (false, 0, 1, 49, false),
        (false, 0, 3, 51, false),
        (true, 0, 1, 51, false),
        (true, 19_999, 3, 50, false),
        (true, 20_000, 3, 50, true),
        (true, 20_000, 1, 50, false),
    ] {
        let mut f = receiving(|_| {});
        if has_begun {
            piece(&mut f, 50, 0, "abc");
            f.complete_disk();
            f.actions();
        }
        f.pass(wait);
        f.receive(from, Offer { index, term: TERM });
        assert_eq!(!f.actions().is_empty(), expected, "{has_begun} {wait} {from} {index}");
    }
}

#[test]
fn offer_is_declined_if_the_log_has_it_and_ignored_if_the_logs_have_diverged() {
    let declined: &[_] = &["CheckpointInstalled to 1 at m1"];
    let taken: &[_] = &["Info", "remove checkpoint.copy"];
    let rows: &[(Setup, u64, u64, &[&str])] = &[
        (|_| {}, APPLIED, TERM - 1, declined),
        (|f| f.raft_status(|raft_status| raft_status.end.1 = 50), 50, TERM, declined),
        (|f| f.raft_status(|raft_status| raft_status.end.1 = 50), 50, TERM + 1, taken),
        (Fixture::await_copy, APPLIED, TERM, taken),
        (|f| f.raft_status(|raft_status| raft_status.diverged_from = DIVERGED), 50, TERM, &[]),
        (|f| f.report(1, |status| status.lacks_committed = true), 50, TERM, &[]),
        (|f| f.report(3, |status| status.lacks_committed = true), 50, TERM, taken),
    ];
    for (row, (setup, index, term, expected)) in rows.iter().enumerate() {
        let mut f = Fixture::follower();
        setup(&mut f);
        f.receive(1, Offer { index: *index, term: *term });
        assert_eq!(f.actions(), *expected, "row {row}");
    }
}

#[test]
fn disk_error_ends_the_transfer_and_removes_a_file_that_may_have_been_renamed() {
    for completed in 0..3 {
        let mut f = receiving(|_| {});
        piece(&mut f, 50, 0, "");
        for _ in 0..completed {
            f.disk(Ok(DiskOk::Done));
            after(&mut f, 0);
        }
        f.actions();
        f.disk(Err(DiskError::NoSpace));
        let removal = (completed > 0).then(|| format!("remove {RECEIVED}"));
        assert_eq!(f.actions(), removal.into_iter().chain(["Alarm".into()]).collect::<Vec<_>>());
        f.receive(1, Offer { index: 50, term: TERM });
        f.complete_disk();
        f.expect(&["Info", "remove checkpoint.copy", "RequestPiece to 1 at m1"]);
    }
}

#[test]
fn received_checkpoint_is_installed_only_if_the_log_is_behind_it() {
    // The checkpoint is `ahead` records ahead of the catalog, which the replayed records follow.
    let no_op = |index| record(index, Change::RecordTime {});
    let other_run = record(12, Change::Start {});
    for (ahead, replayed, committed, is_installed) in [
        (None, vec![], 0, false),
        (Some(0), vec![], 0, false),
        (Some(1), vec![], 0, true),
        (Some(1), vec![no_op(12)], 0, false),
        (Some(1), vec![Entry { term: TERM - 1, ..no_op(12) }], 0, true),
        (Some(1), vec![Entry { term: TERM - 1, ..no_op(12) }, no_op(13)], 13, false),
        (Some(2), vec![other_run.clone()], 11, true),
        (Some(2), vec![other_run], 12, false),
    ] {
        let mut f = Fixture::starting();
        let mut sender = Fixture::starting();
        (0..ahead.unwrap_or(0)).for_each(|_| sender.apply(Change::RecordTime {}));
        f.group.restored = replayed;
        f.group.recovered_commit_index = committed;
        f.group.transfer.waiting = Some((50, ahead.map(|_| Box::new(sender.catalog))));
        f.run(RaftNode::join);
        let expected = if is_installed {
            ["step down, closing 0".to_string(), "recover, replacing: true".into()]
        } else {
            [format!("remove {RECEIVED}"), "read master-vote".into()]
        };
        assert_eq!(f.actions(), expected, "{ahead:?} {committed}");
    }
}
