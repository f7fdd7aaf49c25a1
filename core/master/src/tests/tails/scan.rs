//! Open tails: length queries, and the scan that seals tails which should take no more data.

use super::*;

/// `/d/log` with an open tail on three servers.
fn open_tail(config: MasterConfig) -> (Fixture, FileId, Grant) {
    let mut f = Fixture::new("aaa", config);
    f.rig.mkdir("/d").unwrap();
    let (file, grant) = f.rig.open_log("/d/log", 2);
    (f, file, grant)
}

/// The server at this position in the pipeline of the first chunk.
fn member(f: &Fixture, position: usize) -> u64 {
    f.rig.master.catalog().open_chunk(ChunkId(1)).unwrap().members[position].server.0
}

fn respond(f: &mut Fixture, server: u64, query: &Order, committed: Option<u64>, idle_ms: u64) {
    let ToServer::Measure { chunk, version, question } = query.body else { panic!("{query:?}") };
    f.rig.message(conn(server), FromServer::Measured { chunk, version, question, committed, idle_ms });
}

fn chmod(f: &mut Fixture, path: &str) {
    f.rig.call(MasterRequest::Chmod { path: path.into(), mode: 0o700 }).unwrap();
}

#[test]
fn idle_tail_is_sealed_when_it_loses_a_replica_is_held_up_or_may_no_longer_be_written() {
    let rows: &[(&str, Event, _)] = &[
        ("no change", |_| {}, None),
        ("master restarted", Fixture::restart_master, None),
        ("server dead", |f| f.stop(1), Some(DEAD_AFTER)),
        ("server draining", |f| f.drain(1), Some(STEP)),
        ("volume replaced", |f| f.change_volume(1, |disk| disk.volume = VolumeId(99)), Some(STEP)),
        (
            "server restarted",
            |f| {
                f.node(1).process += 10;
                f.start(1);
            },
            Some(STEP),
        ),
        (
            "server absent after a master restart",
            |f| {
                f.stop(1);
                f.restart_master();
            },
            Some(STARTUP_GRACE),
        ),
        ("primary slow", |f| f.slow_down(member(f, 0)), Some(STEP)),
        ("second slow", |f| f.slow_down(member(f, 1)), Some(STEP)),
        ("last slow", |f| f.slow_down(member(f, 2)), None),
        (
            "last slow and replaceable",
            |f| {
                f.add_servers("a");
                f.slow_down(member(f, 2));
            },
            Some(STEP),
        ),
        ("file deleted", |f| _ = f.rig.delete("/d", true), Some(STEP)),
        ("file's mode changed", |f| chmod(f, "/d/log"), Some(0)),
        ("directory's mode changed", |f| chmod(f, "/d"), Some(STEP)),
    ];
    assert_events(rows, |event| {
        let (mut f, ..) = open_tail(config());
        event(&mut f);
        f.time_to(Kind::Fence)
    });
}

#[test]
fn idle_tails_are_polled_periodically_and_sealed_if_the_primary_does_not_know_them() {
    let (mut f, ..) = open_tail(MasterConfig { step_budget: 2, ..config() });
    (0..4).for_each(|n| _ = f.rig.open_log(&format!("/{n}"), 2));
    assert!(f.take_after(DEAD_AFTER, Kind::Measure).is_empty(), "their writers may be about to open them");
    f.time_to(Kind::Measure);
    let polls = f.take_after(DEAD_AFTER - STEP, Kind::Measure);
    let mut polled: Vec<u64> = polls.iter().map(|poll| poll.chunk.0).collect();
    polled.sort_unstable();
    assert_eq!((polled, f.table_size("lengths of tails")), ([1, 2, 3, 4, 5].into(), 5));
    assert!(f.time_to(Kind::Measure).is_some_and(|time| time <= 3 * STEP));
    respond(&mut f, polls[0].server, &polls[0], None, 0);
    assert_eq!((f.take(Kind::Fence).len(), f.table_size("lengths of tails")), (3, 4));
}

#[test]
fn tail_is_sealed_when_its_primary_does_not_answer_a_length_query_in_time() {
    // The heartbeat interval, and whether the primary is connected. A retry does not extend the time.
    assert_table(
        &[((400, true), 400), ((400, false), 400), ((1_600, true), 1_600), ((1_600, false), 1_200)],
        |row| {
            let (heartbeat_ms, is_connected) = row;
            let (mut f, _, grant) =
                open_tail(MasterConfig { heartbeat_ms, dead_after_ms: 9_000, ..config() });
            f.held.push(Kind::Measure);
            f.run(STEP);
            if !is_connected {
                f.stop(members(&grant)[0]);
            }
            let request = f.rig.send_request(stat("/d/log"));
            f.run(2 * STEP);
            f.rig.send_numbered(request, stat("/d/log"));
            assert_eq!(f.table_size("requests waiting for tail lengths"), 1);
            let time = f.time_to(Kind::Fence).unwrap();
            assert_eq!(status_in(f.rig.take_result(request).unwrap()).length, 9);
            2 * STEP + time
        },
    );
}

#[test]
fn length_comes_only_from_the_primary_and_neither_shrinks_nor_exceeds_the_capacity() {
    let (mut f, _, grant) = open_tail(config());
    f.held.push(Kind::Measure);
    let created = f.rig.master.cx.wall.at(f.rig.now).0;
    f.run(1_000);
    // The reported length and idle time, and the resulting length, number of extents and modification time.
    for (committed, idle_ms, expected) in [
        (0, 900, (0, 0, 0)),
        (7, 600, (7, 1, 400)),
        (5, 800, (7, 1, 400)),
        (u64::MAX, 0, (grant.capacity, 1, 1_000)),
    ] {
        let request = f.rig.send_request(stat("/d/log"));
        let query = f.take(Kind::Measure).pop().unwrap();
        respond(&mut f, members(&grant)[1], &query, Some(99), 0);
        assert_eq!(f.rig.take_result(request), None);
        respond(&mut f, query.server, &query, Some(committed), idle_ms);
        let status = status_in(f.rig.take_result(request).unwrap());
        assert_eq!((status.length, status.extents, status.modified.0 - created), expected);
    }
}

#[test]
fn listing_waits_for_every_tail_and_is_forgotten_when_its_client_disconnects() {
    let (mut f, ..) = open_tail(config());
    f.rig.open_log("/d/other", 2);
    f.held.push(Kind::Measure);
    let list = || MasterRequest::List { path: "/d".into(), after: None, limit: 10 };
    let request = f.rig.send_request(list());
    for query in f.take(Kind::Measure) {
        assert_eq!(f.rig.take_result(request), None);
        f.execute(&query);
    }
    let Some(Ok(MasterReply::Entries { entries, .. })) = f.rig.take_result(request) else {
        panic!("a listing")
    };
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.length)), [9, 9]);
    f.rig.send_request(list());
    f.rig.disconnect(CLIENT);
    assert!(f.take_after(2 * HEARTBEAT, Kind::Fence).is_empty());
}

#[test]
fn appenders_share_a_tail_and_get_the_next_one_only_after_its_seal() {
    let (mut f, file, first) = open_tail(config());
    assert_eq!(f.rig.open_tail(file), (first.clone(), 0));
    f.held.push(Kind::Fence);
    f.rig.send_request(seal_tail(file, &first));
    let request = f.rig.send_request(open_tail_request(file));
    assert_eq!(f.rig.take_result(request), None);
    f.rig.vote_on_three_servers(&first, prefix(5));
    let answer = f.rig.take_result(request);
    assert!(matches!(answer, Some(Ok(MasterReply::Tail { grant, offset: 5 })) if grant.chunk > first.chunk));
    // A read plan has the tail as an extent only if the requested range reaches it.
    for (offset, extents) in [(0, &[(0, 5), (5, 9)][..]), (5, &[(5, 9)])] {
        let request = f.rig.send_request(MasterRequest::Locate { path: "/d/log".into(), offset, length: 99 });
        f.take(Kind::Measure);
        let Some(Ok(MasterReply::Located(plan))) = f.rig.take_result(request) else { panic!("a plan") };
        let ranges: Vec<_> = plan.extents.iter().map(|extent| (extent.file_offset, extent.length)).collect();
        assert_eq!((plan.length, &ranges[..], plan.tail.map(|tail| tail.index)), (14, extents, Some(1)));
    }
}

#[test]
fn feed_reports_a_log_when_it_has_grown_and_not_otherwise() {
    use cairn_core_types::message::{FeedSettings, FeedStart};

    let (mut f, ..) = open_tail(MasterConfig { dead_after_ms: 60_000, ..config() });
    f.held.push(Kind::Measure);
    let settings = Some(FeedSettings { bytes: 1 << 20, group: None });
    f.rig.call(MasterRequest::SetFeed { path: "/d".into(), settings }).unwrap();
    for (committed, events) in [(None, 0), (Some(5), 1), (Some(5), 1), (Some(9), 2)] {
        let queries = f.take_after(2_500, Kind::Measure);
        let is_for_feed = |query: &&Order| matches!(query.body, ToServer::Measure { question: u64::MAX, .. });
        let primary = member(&f, 0);
        respond(&mut f, primary, queries.iter().find(is_for_feed).expect("a poll"), committed, 0);
        f.run(2_500);
        let page = f.rig.master.catalog().read_feed(&root(), "/d", FeedStart::Oldest, 10).unwrap();
        assert_eq!(page.events.len(), events, "{committed:?}");
    }
}
