//! Sealing: how long the master waits for votes, when it repeats orders, and which votes it uses.

use super::*;

/// An upload's open chunk on servers 1 to 3, which do not vote by themselves. Server 4 is spare.
fn open_chunk() -> (Fixture, UploadId, Grant) {
    let mut f = Fixture::new("aaa", config());
    f.held.extend([Kind::Fence, Kind::Complete]);
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.add_servers("a");
    (f, upload, grant)
}

#[test]
fn optional_vote_is_awaited_as_long_as_the_required_ones_took_but_at_most_for_the_grace_period() {
    // When the required votes arrive, the writer's reported length, and whether the third server is slow.
    let rows = [
        ((0, None, false), 5),
        ((100, None, false), 105),
        ((400, None, false), 100),
        ((600, None, false), 0),
        ((100, Some(9), false), 0),
        ((100, Some(10), false), 105),
        ((100, None, true), 0),
    ];
    assert_table(&rows, |(delay, length, is_slow)| {
        let (mut f, upload, grant) = open_chunk();
        f.slow_down(if is_slow { 3 } else { 4 });
        f.run(STEP);
        f.rig.send_request(MasterRequest::SealChunk {
            upload,
            chunk: grant.chunk,
            version: grant.version,
            length,
        });
        f.run(delay);
        (1..=2).for_each(|server| f.rig.vote(&grant, server, prefix(9)));
        let voted = f.rig.now;
        while sealed_length(&f, &grant).is_none() && f.rig.now.since(voted).as_ms() < 1_000 {
            f.rig.advance(5, &[]);
        }
        f.rig.now.since(voted).as_ms()
    });
}

#[test]
fn unanswered_orders_are_repeated_every_two_seconds_or_when_the_server_registers() {
    for kind in [Kind::Fence, Kind::Complete] {
        let (mut f, upload, grant) = open_chunk();
        f.rig.send_request(seal(upload, &grant));
        f.rig.vote(&grant, 3, Vote::Damaged);
        f.rig.vote(&grant, 1, prefix(9));
        f.run(500);
        if kind == Kind::Complete {
            f.rig.vote(&grant, 2, prefix(5));
        }
        f.take(kind);
        f.start(2);
        assert_eq!(servers_of(&f.take(kind)), [2]);
        assert_eq!((f.time_to(kind), servers_of(&f.take(kind))), (Some(2_000), [2].into()), "{kind:?}");
    }
}

#[test]
fn seal_of_an_upload_is_abandoned_when_its_writer_times_out_or_disconnects() {
    let rows: &[(&str, Event, _)] = &[
        ("waits", |_| {}, Some(SEAL_TIMEOUT)),
        ("disconnects", |f| f.rig.disconnect(CLIENT), Some(500)),
        ("aborts", |f| _ = f.rig.call(MasterRequest::AbortUpload { upload: UploadId(1) }).unwrap(), Some(0)),
    ];
    assert_events(rows, |event| {
        let (mut f, upload, grant) = open_chunk();
        f.rig.send_request(seal(upload, &grant));
        event(&mut f);
        f.time_until(|f| f.table_size("seals") == 0)
    });
}

#[test]
fn chunk_is_sealed_at_the_longest_valid_vote_that_two_replicas_hold() {
    let long_prefix = prefix(9);
    let short_prefix = prefix(5);
    let too_long = prefix(16 * MIB + 1);
    let superseded = Vote::Superseded { version: ChunkVersion(7) };
    let rows: &[(&[(u64, Vote)], _)] = &[
        (&[(1, long_prefix), (2, short_prefix), (3, long_prefix)], Some(9)),
        (&[(1, long_prefix), (1, short_prefix), (2, short_prefix), (3, long_prefix)], Some(9)),
        (&[(1, too_long), (2, short_prefix), (3, short_prefix)], Some(5)),
        (&[(1, prefix(16 * MIB)), (2, prefix(16 * MIB)), (3, short_prefix)], Some(16 * MIB)),
        (&[(1, superseded), (2, Vote::Damaged), (3, Vote::Absent)], None),
        (&[(1, long_prefix), (2, Vote::Prefix { length: 9, crc: 77 }), (3, long_prefix)], None),
        (&[(1, long_prefix), (2, short_prefix), (3, short_prefix)], None),
    ];
    assert_table(rows, |votes| {
        let (mut f, upload, grant) = open_chunk();
        f.rig.send_request(seal(upload, &grant));
        votes.iter().for_each(|(server, vote)| f.rig.vote(&grant, *server, *vote));
        sealed_length(&f, &grant)
    });
}

#[test]
fn longest_vote_is_disregarded_once_its_only_holder_is_corrupt_or_dead() {
    let rows: &[(&str, Event, _)] = &[
        ("available", |_| {}, None),
        ("dead", |f| f.stop(1), Some(DEAD_AFTER)),
        (
            "corrupt",
            |f| {
                let open = SealedChunk { chunk: ChunkId(1), version: ChunkVersion(1), length: 9, crc: 0 };
                f.rig.report_state(1, open, ReplicaState::Damaged);
            },
            Some(0),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", config());
        f.held.extend([Kind::Fence, Kind::Complete]);
        let (file, grant) = f.rig.open_log("/log", 2);
        f.rig.send_request(seal_tail(file, &grant));
        (1..).zip([9, 5, 5]).for_each(|(server, length)| f.rig.vote(&grant, server, prefix(length)));
        let completions = f.take(Kind::Complete);
        assert_eq!((servers_of(&completions), completions[0].sources()), ([2, 3].into(), [1].into()));
        event(&mut f);
        f.time_until(|f| sealed_length(f, &grant) == Some(5))
    });
}

#[test]
fn prefix_that_no_replica_can_copy_is_given_up_only_if_the_other_votes_suffice() {
    // The third replica's vote. If it is void, the first two may have committed all nine bytes.
    assert_table(&[(prefix(5), Some(5)), (Vote::Damaged, None)], |third| {
        let mut f = Fixture::new("aaa", config());
        f.held.extend([Kind::Fence, Kind::Complete]);
        let (file, grant) = f.rig.open_log("/log", 2);
        f.rig.send_request(seal_tail(file, &grant));
        let timeout = SEAL_TIMEOUT.max(DEAD_AFTER);
        for step in 0..4 * timeout / STEP {
            // A replica whose completion fails repeats its vote.
            (1..).zip([prefix(9), prefix(5), third]).for_each(|(at, vote)| f.rig.vote(&grant, at, vote));
            assert!(step >= 2 * timeout / STEP || sealed_length(&f, &grant).is_none(), "sealed too early");
            f.run(STEP);
        }
        sealed_length(&f, &grant)
    });
}

#[test]
fn upload_does_not_wait_long_for_a_prefix_that_the_other_votes_do_not_need() {
    // The third replica's vote. If it is void, the first two may have committed all nine bytes.
    assert_table(&[(prefix(5), Some(5)), (Vote::Damaged, None)], |third| {
        let (mut f, upload, grant) = open_chunk();
        f.rig.send_request(seal(upload, &grant));
        (1..).zip([prefix(9), prefix(5), third]).for_each(|(at, vote)| f.rig.vote(&grant, at, vote));
        assert_eq!(sealed_length(&f, &grant), None);
        f.run(SEAL_TIMEOUT / 2 + STEP);
        sealed_length(&f, &grant)
    });
}

#[test]
fn both_lengths_are_retried_while_all_completions_fail() {
    let mut f = Fixture::new("aaa", config());
    f.held.extend([Kind::Fence, Kind::Complete]);
    let (file, grant) = f.rig.open_log("/log", 2);
    f.rig.send_request(seal_tail(file, &grant));
    let mut lengths = Vec::new();
    for _ in 0..4 * SEAL_TIMEOUT.max(DEAD_AFTER) / STEP - 1 {
        (1..).zip([9, 7, 5]).for_each(|(server, length)| f.rig.vote(&grant, server, prefix(length)));
        for order in f.take(Kind::Complete).into_iter().filter(|order| order.server == 3) {
            let ToServer::Complete { length, .. } = order.body else { panic!("{:?}", order.body) };
            lengths.push(length);
        }
        f.run(STEP);
    }
    lengths.dedup();
    assert_eq!(lengths, [9, 7, 9]);
}

#[test]
fn sealed_tail_records_the_writer_sequence_of_the_prefix_that_was_sealed() {
    let mark = |number, end| WriterMark { writer: WriterId(1), number, end };
    assert_table(&[(true, Some(mark(2, 9))), (false, Some(mark(1, 5)))], |completes| {
        let mut f = Fixture::new("aaa", config());
        f.held.extend([Kind::Fence, Kind::Complete]);
        let (file, grant) = f.rig.open_log("/log", 2);
        let request = f.rig.send_request(seal_tail(file, &grant));
        for (member, mark) in grant.members.iter().zip([mark(2, 9), mark(1, 5), mark(1, 5)]) {
            let chunk = grant.chunk;
            let version = grant.version;
            let incarnation = member.incarnation();
            let vote = FromServer::Vote {
                chunk,
                version,
                incarnation,
                vote: prefix(mark.end),
                marks: [mark].into(),
            };
            f.rig.message(conn(member.server.0), vote);
        }
        let completion = f.take(Kind::Complete).remove(0);
        assert!(matches!(&completion.body, ToServer::Complete { marks, .. } if *marks == [mark(2, 9)]));
        if completes {
            f.execute(&completion)
        } else {
            f.stop(members(&grant)[0])
        }
        f.run(DEAD_AFTER);
        let Some(Ok(MasterReply::TailEnd { mark, .. })) = f.rig.take_result(request) else {
            panic!("sealed")
        };
        mark
    });
}

#[test]
fn upload_is_completed_with_one_log_write_only_if_all_its_chunks_are_sealed() {
    let (mut f, upload, first) = open_chunk();
    f.stop(4);
    let Ok(MasterReply::Grant(second)) = f.rig.call(open_chunk_request(upload, 1)) else { panic!("a grant") };
    let request = f.rig.send_request(MasterRequest::CompleteUpload { upload, length: 18 });
    f.rig.vote_on_three_servers(&first, prefix(9));
    assert_eq!(f.rig.take_result(request), None);
    f.rig.disk_held = true;
    f.rig.vote_on_three_servers(&second, prefix(9));
    assert_eq!(f.table_size("changes waiting for the log"), 2);
    assert_eq!(Vec::from_iter(f.rig.master.proposed_seals()), [(second.chunk, second.version)]);
    f.rig.release_disk();
    assert_eq!(status_in(f.rig.take_result(request).unwrap()).length, 18);
}

#[test]
fn upload_leaves_a_chunk_whose_primary_has_become_slow() {
    for (is_member, is_sealed) in [(true, true), (false, false)] {
        let (mut f, _, grant) = open_chunk();
        f.slow_down(if is_member { grant.members[0].server.0 } else { 4 });
        assert_eq!(!f.take_after(2 * STEP, Kind::Fence).is_empty(), is_sealed);
    }
}
