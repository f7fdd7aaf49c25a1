//! Sessions of chunkservers: registration, heartbeats, and the handling of their reports.

use super::*;

pub(super) fn registration(server: u64, knows: u32, paths: Vec<String>) -> FromServer {
    let Server { address, volumes, .. } = Server::new(server, server);
    FromServer::Register {
        server: ServerId(server),
        cluster: None,
        boot: BootId(server),
        process: ProcessId(server),
        address,
        rack: "a".into(),
        volumes,
        obeyed: None,
        lineage: None,
        knows,
        paths,
    }
}

#[test]
fn registration_returns_the_settings_and_is_logged_only_for_a_new_address_or_rack() {
    let rows = [(("cs1", "a"), 0), (("cs1", "b"), 1), (("moved", "a"), 1)];
    assert_table(&rows, |(address, rack)| {
        let mut f = Fixture::new("a", config());
        let server = Server { address: Address::new(address), rack, ..Server::new(1, 1) };
        let count = records(&mut f.rig, |rig| rig.admit(server));
        let catalog = f.rig.master.catalog();
        let place = catalog.place(ServerId(1)).unwrap();
        assert_eq!((&place.address, &*place.rack), (&Address::new(address), rack));
        let expected = ToServer::Registered {
            cluster: catalog.cluster(),
            session: SessionId(u64::from(catalog.epoch()) << 32 | 2),
            heartbeat_ms: HEARTBEAT,
            block_report_ms: config().block_report_ms,
            paged_reports: false,
        };
        assert_eq!(f.rig.orders(1), [expected]);
        assert_eq!(logged(&f.rig, "registered as"), [Level::Info; 2]);
        count
    });
}

#[test]
fn each_capability_flag_enables_one_feature_and_paths_are_limited() {
    let rows = [
        (0, [false; 4]),
        (CONFIRMS_RUNS, [true, false, false, false]),
        (CHECKS_BYTE_RANGES, [false, true, false, false]),
        (RECONSTRUCTS, [false, false, true, false]),
        (DECODES, [false, false, false, true]),
    ];
    assert_table(&rows, |knows| {
        let mut rig = without_servers(config());
        rig.message(conn(1), registration(1, knows, alloc::vec!["/disk".into(); 1_001]));
        assert_eq!(rig.status().servers[0].paths.len(), 1_000);
        let server = rig.master.cluster.servers.by_id(ServerId(1)).unwrap();
        [
            server.reports_persisted_leader,
            server.checks_byte_ranges,
            server.can_reconstruct_shards,
            server.can_decode,
        ]
    });
}

#[test]
fn heartbeat_response_has_the_log_position_only_after_a_complete_report() {
    let mut f = Fixture::new("a", config());
    let assert_ack = |rig: &mut Rig, is_verified: bool| {
        rig.take_messages(1);
        rig.message(conn(1), heartbeat(77, 0, volumes(1)));
        let catalog = rig.master.catalog();
        let ack = ToServer::HeartbeatAck {
            sequence: 77,
            lease_ms: config().lease_ms,
            position: is_verified.then(|| catalog.position().unwrap()),
            masters: Vec::new(),
            lineage: is_verified.then(|| catalog.lineage()),
            probe: false,
        };
        assert_eq!(rig.take_messages(1), [Message::ToServer(ack)]);
    };
    f.register(1);
    assert_ack(&mut f.rig, false);
    f.rig.message(conn(1), FromServer::BlockReport { report: 1, replicas: Vec::new(), last: false });
    assert_ack(&mut f.rig, false);
    f.rig.block_report(1, 1, &[]);
    assert_ack(&mut f.rig, true);
    let unknown = SealedChunk { chunk: ChunkId(99), version: ChunkVersion(2), length: 1, crc: 0 };
    f.rig.report_sealed(1, unknown);
    assert_ack(&mut f.rig, false);
}

#[test]
fn new_connection_of_the_same_process_replaces_the_old_one_at_once() {
    let mut f = Fixture::new("a", config());
    f.register(1);
    assert_eq!(f.rig.closed, []);
    f.rig.register_on(9, 1, 1, None);
    assert_eq!(f.rig.closed, [conn(1)]);
    let mut responses = |connection| {
        f.rig.take_messages(connection);
        f.rig.message(conn(connection), heartbeat(50, 0, volumes(1)));
        f.rig.take_messages(connection).len()
    };
    assert_eq!([1, 9].map(&mut responses), [0, 1]);
    f.rig.disconnect(1);
    assert!(f.rig.status().servers[0].connected && logged(&f.rig, "lost").is_empty());
    f.rig.disconnect(9);
    assert_eq!(logged(&f.rig, "connection to server-1 lost"), [Level::Info]);
}

#[test]
fn new_process_is_admitted_at_once_unless_the_old_one_may_be_running() {
    let rows: &[(&str, Event, _)] = &[
        ("connected", |_| {}, (false, 1)),
        ("disconnected", |f| f.stop(1), (true, 0)),
        ("dead", |f| f.rig.advance(DEAD_AFTER, &[]), (true, 0)),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("a", config());
        event(&mut f);
        f.rig.register_on(9, 1, 99, None);
        let is_admitted = matches!(f.rig.orders(9)[..], [ToServer::Registered { .. }]);
        (is_admitted, logged(&f.rig, "is registering again").len())
    });
}

#[test]
fn duplicate_process_raises_an_alarm_and_is_not_admitted_later() {
    let mut f = Fixture::new("a", config());
    f.rig.register_on(9, 1, 99, None);
    f.run(2 * HEARTBEAT);
    assert!(matches!(f.rig.orders(9)[..], [ToServer::Refused { .. }]));
    assert_eq!(logged(&f.rig, "already running elsewhere"), [Level::Alarm]);
    f.stop(1);
    f.run(3 * HEARTBEAT);
    assert_eq!(f.rig.orders(9), []);
}

#[test]
fn probe_and_misdirected_message_close_the_connection_and_leave_sessions_alone() {
    let mut f = Fixture::new("a", config());
    f.rig.message(conn(8), registration(1, PROBES, Vec::new()));
    f.rig.message(conn(9), ToServer::RequestReport);
    assert_eq!(f.rig.closed, [conn(8), conn(9)]);
    assert_eq!((f.rig.take_messages(8), f.rig.take_messages(9)), (Vec::new(), Vec::new()));
    assert_eq!(logged(&f.rig, "is not for a master"), [Level::Warn]);
    assert!(f.rig.audit.is_empty() && f.rig.status().servers[0].connected);
    // The master closes a probing connection, so a session that it carried ends too.
    f.rig.message(conn(1), registration(1, PROBES, Vec::new()));
    assert!(!f.rig.status().servers[0].connected);
}

#[test]
fn registrations_during_recovery_are_answered_once_when_it_ends() {
    let mut rig = Rig::on(MemoryDisk::new(), config());
    rig.disk_held = true;
    [1, 1, 2, 3].into_iter().for_each(|server| rig.register(server, server));
    assert_eq!(table_size(&rig, "early registrations"), 3);
    rig.disconnect(2);
    assert_eq!((table_size(&rig, "early registrations"), rig.orders(1)), (2, Vec::new()));
    rig.release_disk();
    assert_eq!([1, 2, 3].map(|server| rig.orders(server).len()), [1, 0, 1]);
    assert_eq!(table_size(&rig, "early registrations"), 0);
    assert_eq!(logged(&rig, "serving "), [Level::Info]);
}

#[test]
fn shutdown_during_recovery_halts_at_once_and_later_input_is_ignored() {
    let mut rig = Rig::on(MemoryDisk::new(), config());
    rig.disk_held = true;
    rig.settle();
    rig.shutdown();
    assert_eq!(rig.halted, Some(("stopped while starting".into(), false)));
    let request = rig.send_request(stat("/"));
    assert_eq!(rig.take_result(request), None);
    assert_eq!(cairn_core_types::machine::Machine::next_wake(&rig.master), None);
}

#[test]
fn each_silent_server_dies_at_its_own_deadline_between_background_steps() {
    let mut f = Fixture::new("aaa", config());
    f.files(1_000, &[&[1, 2], &[1, 3]]);
    for server in 1..=3 {
        f.rig.advance(20, &[server]);
    }
    let mut live_after = |ms| {
        f.rig.advance(ms, &[]);
        f.rig.master.cluster.servers.iter().filter(|(_, server)| server.live).count()
    };
    assert_eq!([DEAD_AFTER - 41, 1, 19, 1, 19, 1].map(&mut live_after), [3, 2, 2, 1, 1, 0]);
    f.rig.advance(DEAD_AFTER, &[]);
    assert_eq!(logged(&f.rig, "server-1 is dead: silent for too long; it had 2 replicas"), [Level::Warn]);
}

#[test]
fn revived_server_is_fenced_again_without_waiting_for_a_retry() {
    let mut f = Fixture::new("aaa", config());
    let (file, grant) = f.rig.open_log("/log", 2);
    f.rig.advance(DEAD_AFTER, &[]);
    f.rig.send_request(seal_tail(file, &grant));
    f.rig.orders(1);
    f.fill(1, 0);
    assert!(matches!(f.rig.orders(1)[..], [ToServer::RequestReport, ToServer::Fence { .. }]));
    f.fill(1, 0);
    assert_eq!(f.rig.orders(1), []);
    assert_eq!(logged(&f.rig, "server-1 is responding again"), [Level::Info]);
}

#[test]
fn only_an_unsealed_replica_of_the_base_version_is_ordered_to_be_sealed() {
    use ReplicaState::*;
    let rows = [
        ((Open, 1), true),
        ((Fenced, 1), true),
        ((Fenced, 0), false),
        ((Fenced, 2), false),
        ((Sealed, 1), false),
        ((Damaged, 1), false),
        ((Gone, 1), false),
    ];
    assert_table(&rows, |(state, version)| {
        let mut f = Fixture::new("aaa", config());
        let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
        let sealed = f.sealed(chunk);
        let base = ChunkVersion(version);
        let report = replica(1, SealedChunk { version: base, ..sealed }, state);
        f.rig.message(conn(1), FromServer::ReplicaChanged(report));
        let orders = f.rig.orders(1);
        assert!(orders.is_empty() || orders == [ToServer::Seal { base, sealed }], "{orders:?}");
        // The order may have been lost, so every block report repeats it.
        for number in (2..=4).filter(|_| state != Gone) {
            let replicas = Vec::from([report]);
            f.rig.message(conn(1), FromServer::BlockReport { report: number, replicas, last: true });
            assert_eq!(f.rig.orders(1), orders);
        }
        !orders.is_empty()
    });
}

#[test]
fn damaged_replica_is_a_warning_unless_it_only_missed_the_seal() {
    assert_table(&[(1, Level::Info), (2, Level::Warn)], |version| {
        let mut f = Fixture::new("aaa", config());
        let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
        assert_eq!(logged(&f.rig, "reports its replica"), []);
        let sealed = SealedChunk { version: ChunkVersion(version), ..f.sealed(chunk) };
        f.rig.report_state(1, sealed, ReplicaState::Damaged);
        logged(&f.rig, "server-1 reports its replica")[0]
    });
}

#[test]
fn replica_is_forgotten_only_if_the_server_has_dropped_that_version() {
    let rows = [((2, true), (2, 0)), ((1, true), (3, 0)), ((2, false), (3, 1))];
    assert_table(&rows, |(version, dropped)| {
        let mut f = Fixture::new("aaa", config());
        let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
        f.rig.master.cluster.locations.on_drop_sent(ServerId(1), chunk);
        f.rig.message(conn(1), FromServer::DropDone { chunk, version: ChunkVersion(version), dropped });
        assert_eq!(f.table_size("unacknowledged drops"), 0);
        (f.rig.master.good_replicas(chunk), logged(&f.rig, "refused to drop").len())
    });
}

#[test]
fn server_can_retire_only_the_current_version_of_an_open_chunk() {
    let rows = [((true, 0), 3), ((true, 1), 0), ((false, 0), 3), ((false, 1), 0)];
    assert_table(&rows, |(is_tail, newer_by)| {
        let mut f = Fixture::new("aaa", config());
        let grant = if is_tail { f.rig.open_log("/f", 2).1 } else { f.rig.open_chunk("/f", 2).1 };
        let version = ChunkVersion(grant.version.0 + newer_by);
        f.rig.message(conn(1), FromServer::Retire { chunk: grant.chunk, version });
        f.take(Kind::Fence).len()
    });
}

#[test]
fn server_whose_disks_were_replaced_leaves_no_state_behind() {
    for is_replaced_first in [true, false] {
        let mut f = Fixture::new("aaa", config());
        f.rig.master.cluster.locations.on_drop_sent(ServerId(3), ChunkId(1));
        f.node(3).is_running = false;
        f.run(if is_replaced_first { HEARTBEAT } else { DEAD_AFTER });
        assert_eq!(
            ["servers", "witnesses", "unacknowledged drops"].map(|name| f.table_size(name)),
            [3, 3, 1]
        );
        f.rig.admit(Server { address: Address::new("cs3"), ..Server::new(9, 9) });
        f.run(if is_replaced_first { DEAD_AFTER - HEARTBEAT } else { 0 });
        assert_eq!(
            ["servers", "witnesses", "unacknowledged drops"].map(|name| f.table_size(name)),
            [3, 2, 0]
        );
        assert_eq!(f.rig.closed, [conn(3)]);
    }
}

#[test]
fn slow_server_is_logged_with_its_latency_and_recovers_after_ten_heartbeats() {
    let rows = [
        ((100_000, 0), "100 ms to respond, others 1.2 ms"),
        ((1_250, 20_000), "20 ms for a sync, others 2.0 ms"),
    ];
    for ((answer_us, sync_us), text) in rows {
        let mut f = Fixture::new("aaa", config());
        let usual = Some(Pace { answer_us: 1_250, sync_us: 2_000 });
        f.node(2).pace = usual;
        f.node(3).pace = usual;
        f.node(1).pace = Some(Pace { answer_us, sync_us });
        f.run(0);
        f.rig.advance(STEP, &[]);
        f.node(1).pace = usual;
        f.run(0);
        assert_eq!(f.time_until(|f| !f.rig.status().servers[0].slow), Some(10 * HEARTBEAT));
        assert_eq!(logged(&f.rig, &format!("server-1 at cs1 is slow: it takes {text}")), [Level::Warn]);
        assert_eq!(logged(&f.rig, "server-1 at cs1 is no longer slow"), [Level::Info]);
    }
}

#[test]
fn server_is_not_slow_below_a_minimum_latency() {
    // The minimums are 7 and 14 thousandths of the heartbeat interval.
    let rows = [((2_799, 1), false), ((2_800, 1), true), ((1, 5_599), false), ((1, 5_600), true)];
    assert_table(&rows, |odd| {
        let mut f = Fixture::new("aaa", config());
        for (server, (answer_us, sync_us)) in (1..).zip([odd, (1, 1), (1, 1)]) {
            f.node(server).pace = Some(Pace { answer_us, sync_us });
        }
        f.run(2 * STEP);
        f.rig.status().servers[0].slow
    });
}
