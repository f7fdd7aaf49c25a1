//! Chunkservers: liveness, restarts, drains, and how their state affects the placement of new chunks.

use super::*;

fn server_status(f: &mut Fixture, server: u64) -> Option<ServerStatus> {
    f.rig.status().servers.into_iter().find(|status| status.server == ServerId(server))
}

#[test]
fn revived_server_counts_only_after_a_report_that_began_after_its_death() {
    let mut f = Fixture::new("aaa", config());
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.rig.message(conn(3), FromServer::BlockReport { report: 2, replicas: Vec::new(), last: false });
    f.node(3).is_running = false;
    assert_eq!(f.time_until(|f| !server_status(f, 3).unwrap().live), Some(DEAD_AFTER));
    f.rig.block_report(3, 2, &[]);
    assert_eq!(f.rig.orders(3), [ToServer::RequestReport]);
    let state = |f: &Fixture| {
        (f.rig.master.cluster.locations.has_reported_all(ServerId(3)), f.rig.master.good_replicas(chunk))
    };
    assert_eq!(state(&f), (false, 2));
    f.rig.block_report(3, 3, &[f.sealed(chunk)]);
    assert_eq!(state(&f), (true, 3));
    assert_eq!(f.time_until(|f| !server_status(f, 3).unwrap().live), Some(DEAD_AFTER));
}

#[test]
fn pause_of_the_master_does_not_count_as_the_silence_of_servers() {
    let mut f = Fixture::new("aa", config());
    f.run(HEARTBEAT);
    f.node(2).is_running = false;
    skip(&mut f.rig, 10 * DEAD_AFTER);
    assert!(logged(&f.rig, "is dead").is_empty());
    let waited = f.time_until(|f| !server_status(f, 2).unwrap().live).unwrap();
    assert!(waited.abs_diff(DEAD_AFTER / 2) <= STEP, "{waited}");
    assert_eq!(logged(&f.rig, "is dead").len(), 1);
}

#[test]
fn replicas_of_a_dead_server_are_reindexed_in_steps_and_count_as_lost_meanwhile() {
    let mut f = Fixture::new("aaa", MasterConfig { step_budget: 2, ..config() });
    f.files(1_000, &[&[1, 2, 3][..]; 7]);
    f.stop(3);
    f.run(DEAD_AFTER);
    for indexed in [2, 4, 6, 7] {
        let locations = &f.rig.master.cluster.locations;
        assert_eq!((locations.index().to_copy(), locations.is_indexed()), (indexed, indexed == 7));
        assert_eq!(f.rig.status().under_replicated, 7);
        f.rig.advance(2, &[]);
    }
}

#[test]
fn new_process_of_a_server_is_admitted_when_the_old_one_is_silent_or_disconnected() {
    fn register(f: &mut Fixture) {
        f.rig.register_on(9, 1, 99, None);
    }
    let rows: &[(&str, Event, _)] = &[
        ("old process silent", |_| {}, Some(2 * HEARTBEAT)),
        ("old process disconnected", |f| f.stop(1), Some(0)),
        ("old process alive", |f| f.node(1).is_running = true, None),
        ("new process disconnected", |f| f.rig.disconnect(9), None),
        (
            "new process retries",
            |f| {
                f.run(HEARTBEAT);
                register(f);
            },
            Some(HEARTBEAT),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("a", config());
        f.node(1).is_running = false;
        register(&mut f);
        event(&mut f);
        f.time_until(|f| f.rig.orders(9).iter().any(|order| matches!(order, ToServer::Registered { .. })))
    });
}

#[test]
fn server_is_slow_from_ten_times_the_median_latency() {
    let rows = [
        ((50_000, 5_000), true),
        ((49_999, 5_000), false),
        ((5_000, 50_000), true),
        ((5_000, 49_999), false),
    ];
    assert_table(&rows, |outlier| {
        let mut f = Fixture::new("aaaaa", config());
        for (server, (answer_us, sync_us)) in
            (1..).zip([outlier, (5_000, 5_000), (1_000, 1_000), (9_000, 9_000), (0, 0)])
        {
            f.node(server).pace = Some(Pace { answer_us, sync_us });
        }
        f.run(2 * STEP);
        server_status(&mut f, 1).unwrap().slow
    });
}

#[test]
fn slow_or_avoided_server_gets_new_chunks_only_if_needed_and_is_last_in_the_pipeline() {
    let rows = [
        (("abb", true), Some(2)),
        (("abb", false), Some(2)),
        (("aaaa", true), None),
        (("aaaa", false), None),
    ];
    assert_table(&rows, |(racks, is_slow)| {
        let mut f = Fixture::new(racks, config());
        if is_slow {
            f.slow_down(1);
            f.run(STEP);
            f.start(1);
        }
        let (upload, _) = f.rig.begin_upload("/f", false, options_with_quorum(2));
        let positions = [0, 1, 2, 3].map(|ordinal| {
            let avoid = if is_slow { Vec::new() } else { Vec::from([ServerId(1)]) };
            let answer = f.rig.call(MasterRequest::OpenChunk { upload, ordinal, avoid });
            let Ok(MasterReply::Grant(grant)) = answer else { panic!("{answer:?}") };
            members(&grant).iter().position(|server| *server == 1)
        });
        assert_eq!(positions, [positions[0]; 4]);
        positions[0]
    });
}

#[test]
fn grants_and_copies_reserve_space_until_the_next_heartbeat() {
    let mut f = Fixture::new("aaa", config());
    let used = |f: &mut Fixture| 1_000 - server_status(f, 3).unwrap().free_bytes / MIB;
    let chunk = f.files(4 * MIB, &[&[1, 2, 3]])[0];
    let (upload, _) = f.rig.open_chunk("/f", 2);
    assert_eq!(used(&mut f), 4 + 16);
    assert!(matches!(f.rig.call(open_chunk_request(upload, 2)), Err(MasterError::InvalidArgument(_))));
    f.lose_replica(3, chunk);
    f.fill(3, 0);
    assert_eq!(used(&mut f), 0);
    f.rig.advance(STEP, &[]);
    assert_eq!(used(&mut f), 4);
}

#[test]
fn grant_is_repeated_after_a_master_restart_once_absent_servers_had_time_to_reconnect() {
    let mut f = Fixture::new("aaa", config());
    let (upload, _) = f.rig.open_chunk("/f", 2);
    f.stop(3);
    f.restart_master();
    assert_eq!(f.time_until(|f| f.rig.call(open_chunk_request(upload, 0)).is_ok()), Some(2_000));
}

#[test]
fn draining_server_is_needed_for_its_chunks_and_for_those_that_it_may_hold() {
    let rows: &[(&str, Event, _)] = &[
        ("two sealed chunks and an open one", |_| {}, Some(3)),
        ("another chunk is under-replicated", |f| f.lose_replica(2, ChunkId(3)), Some(3)),
        ("another chunk is missing", |f| (2..=3).for_each(|n| f.lose_replica(n, ChunkId(3))), Some(4)),
        (
            "another chunk is under-replicated while a disk is out",
            |f| {
                f.lose_replica(2, ChunkId(3));
                f.add_volume(1, Medium::Hdd, 0);
                f.node(1).volumes[1].condition = Some(VolumeCondition::Missing);
                f.fill(1, 0);
            },
            Some(4),
        ),
        ("it has not reported", |f| f.register(1), None),
        ("another server has not reported", |f| f.register(2), None),
        ("another server is disconnected", |f| f.stop(2), None),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", config());
        f.files(1_000, &[&[1, 2, 3], &[1, 2, 3], &[2, 3]]);
        f.rig.open_chunk("/open", 2);
        f.drain(1);
        event(&mut f);
        f.rig.advance(10, &[]);
        server_status(&mut f, 1).unwrap().needed_for
    });
}

#[test]
fn absent_draining_server_is_removed_once_its_chunks_are_repaired() {
    for restarts in [false, true] {
        let mut f = Fixture::new("aaaa", config());
        f.files(1_000, &[&[1, 2, 3]]);
        f.held.push(Kind::Copy);
        f.stop(1);
        if restarts {
            f.restart_master();
        }
        f.run(DEAD_AFTER);
        f.drain(1);
        let copy = f.take_after(3 * STEP, Kind::Copy).remove(0);
        assert!(server_status(&mut f, 1).is_some());
        f.execute(&copy);
        assert_eq!(
            (f.time_until(|f| server_status(f, 1).is_none()), f.table_size("servers")),
            (Some(STEP), 3)
        );
    }
}
