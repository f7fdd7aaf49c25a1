//! Which reads wait for the length of a tail, what ends the wait, and which tails the scan leaves open.

use super::*;

const WAITING: &str = "requests waiting for tail lengths";

/// `/log` with nine sealed bytes and an open tail, whose primary does not respond automatically.
fn log_with_two_chunks() -> (Fixture, FileId, Grant) {
    let mut f = Fixture::new("aaa", config());
    let (file, first) = f.rig.open_log("/log", 2);
    f.rig.send_request(seal_tail(file, &first));
    f.take(Kind::Fence);
    let (grant, _) = f.rig.open_tail(file);
    f.held.push(Kind::Measure);
    (f, file, grant)
}

#[test]
fn reader_of_an_open_file_waits_for_the_length_only_from_the_start_of_the_tail_on() {
    assert_table(&[(8, 0), (9, 1)], |offset| {
        let (mut f, file, _) = log_with_two_chunks();
        let request = f.rig.send_request(MasterRequest::LocateFile { file, offset, length: 99 });
        let queries = f.take(Kind::Measure).len();
        assert_eq!(f.rig.take_result(request).is_some(), queries == 0);
        queries
    });
}

#[test]
fn plan_has_the_tail_as_an_extent_only_if_it_has_bytes_and_lists_its_live_servers_in_pipeline_order() {
    assert_table(&[((0, 0), 1), ((0, 4), 2), ((9, 4), 1), ((9, 0), 0)], |(offset, committed)| {
        let (mut f, _, grant) = log_with_two_chunks();
        f.held.push(Kind::Fence);
        f.stop(members(&grant)[1]);
        f.run(DEAD_AFTER);
        f.take(Kind::Measure);
        f.lengths.insert(grant.chunk, committed);
        let request = f.rig.send_request(MasterRequest::Locate { path: "/log".into(), offset, length: 99 });
        f.take(Kind::Measure).iter().for_each(|query| f.execute(query));
        let Some(Ok(MasterReply::Located(plan))) = f.rig.take_result(request) else { panic!("a plan") };
        let tail = plan.tail.unwrap();
        assert_eq!((plan.length, tail.length, tail.chunk.length), (9 + committed, committed, committed));
        let servers = Vec::from_iter(tail.replicas.iter().map(|place| place.server.0));
        assert_eq!(servers, [0, 2].map(|position| members(&grant)[position]));
        plan.extents.len()
    });
}

#[test]
fn only_the_response_to_its_own_query_ends_the_wait_of_a_request() {
    let (mut f, _, grant) = log_with_two_chunks();
    let requests = [f.rig.send_request(stat("/log")), f.rig.send_request(stat("/log"))];
    let queries = f.take(Kind::Measure);
    let ToServer::Measure { chunk, question, .. } = queries[1].body else { panic!("{queries:?}") };
    let version = grant.version.next();
    let measured = FromServer::Measured { chunk, version, question, committed: Some(1), idle_ms: 0 };
    f.rig.message(conn(queries[1].server), measured);
    f.rig.disconnect(CLIENT + 1);
    f.execute(&queries[0]);
    let status = status_in(f.rig.take_result(requests[0]).unwrap());
    assert_eq!((status.length, status.extents, status.crc, status.growing), (18, 2, 0, true));
    assert_eq!((f.rig.take_result(requests[1]), f.table_size(WAITING)), (None, 1));
}

#[test]
fn pending_query_is_repeated_only_to_its_primary_when_that_registers() {
    let (mut f, _, grant) = log_with_two_chunks();
    f.rig.send_request(stat("/log"));
    f.take(Kind::Measure);
    let repeated = members(&grant).into_iter().map(|server| {
        f.start(server);
        f.take(Kind::Measure).len()
    });
    assert_eq!(Vec::from_iter(repeated), [1, 0, 0]);
}

#[test]
fn seal_answers_the_requests_that_wait_for_no_other_tail() {
    let (mut f, file, grant) = log_with_two_chunks();
    f.rig.open_log("/other", 2);
    let list = MasterRequest::List { path: "/".into(), after: None, limit: 10 };
    let requests = [stat("/log"), stat("/other"), list].map(|request| f.rig.send_request(request));
    f.rig.send_request(seal_tail(file, &grant));
    f.take(Kind::Fence);
    assert_eq!(requests.map(|request| f.rig.take_result(request).is_some()), [true, false, false]);
    assert_eq!(f.table_size(WAITING), 2);
}

#[test]
fn sealed_tail_has_the_time_of_its_last_write_if_the_primary_reported_its_final_length() {
    assert_table(&[(9, 0), (12, 3 * STEP)], |sealed_length| {
        let (mut f, file, grant) = log_with_two_chunks();
        f.run(STEP);
        let written = f.rig.master.cx.wall.at(f.rig.now).0;
        f.rig.send_request(stat("/log"));
        f.take(Kind::Measure).iter().for_each(|query| f.execute(query));
        f.run(3 * STEP);
        f.lengths.insert(grant.chunk, sealed_length);
        f.rig.send_request(seal_tail(file, &grant));
        f.take(Kind::Fence);
        f.rig.stat("/log").modified.0 - written
    });
}

#[test]
fn tail_that_is_opened_after_the_cause_for_sealing_stays_open() {
    let rows: &[(&str, Event, _)] = &[
        ("principal removed", |f| f.rig.master.leader.tails.seal_all_tails(&f.rig.master.cx), (3, 0)),
        (
            "directory's mode changed",
            |f| _ = f.rig.call(MasterRequest::Chmod { path: "/".into(), mode: 0o700 }).unwrap(),
            (3, 0),
        ),
    ];
    assert_events(rows, |event| {
        let (mut f, file, _) = log_with_two_chunks();
        event(&mut f);
        let first = f.take_after(STEP, Kind::Fence).len();
        f.rig.open_tail(file);
        (first, f.take_after(5 * STEP, Kind::Fence).len())
    });
}

#[test]
fn tail_in_memory_is_sealed_and_reported_as_pending_once_the_cluster_has_a_disk() {
    let mut f = Fixture::new("aaa", config());
    (1..=3).for_each(|server| f.change_volume(server, |disk| disk.medium = Some(Medium::Ram)));
    f.run(STEP);
    f.rig.open_log("/log", 2);
    f.held.push(Kind::Fence);
    for expected in [(0, 0, 0), (1, 1, 3)] {
        let fences = f.take_after(STEP, Kind::Fence).len();
        let answer = f.rig.call(MasterRequest::CheckClass { path: "/".into(), after: None });
        let Ok(MasterReply::ClassProgress(progress)) = answer else { panic!("{answer:?}") };
        assert_eq!((progress.pending, progress.in_memory, fences), expected);
        f.add_volume(1, Medium::Hdd, 0);
    }
}
