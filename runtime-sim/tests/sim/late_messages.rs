//! Tests of late and duplicated messages, and of crash points.

use super::*;

fn open(chunk: u64) -> Message {
    let grant = Grant {
        cluster: ClusterId(1),
        chunk: ChunkId(chunk),
        version: ChunkVersion(1),
        members: vec![Member {
            server: ServerId(1),
            session: SessionId(1),
            volume: VolumeId(1),
            boot: BootId(1),
            process: ProcessId(1),
        }],
        addresses: vec![Address::new("b")],
        replication: 1,
        quorum: 1,
        durability: Durability::Sync,
        capacity: 100,
        tokens: <_>::default(),
    };
    Message::Append(AppendMessage::Open { grant, position: 0, writer: WriterId(1) })
}

fn data(chunk: u64, record: u64) -> Message {
    Message::Append(AppendMessage::Data {
        chunk: ChunkId(chunk),
        version: ChunkVersion(1),
        writer: WriterId(1),
        record,
        committed: 0,
        payload: Payload::new(0, Bytes::from_static(b"x")),
    })
}

/// Starts a disk operation on `a`, and waits one second.
async fn start_disk_op(world: &World, request: DiskRequest) {
    execute(world, "a", Command::StartDisk(request)).await;
    world.sleep(SECOND).await;
}

/// Counts the lines of a node's log that contain `text`.
fn count_containing(world: &World, node: &str, text: &str) -> usize {
    log(world, node).iter().filter(|line| line.contains(text)).count()
}

#[test]
fn stalled_connection_holds_messages_while_a_new_one_works() {
    let faults = with_two_toys(1, options(), async move |world| {
        exchange(&world, 1).await;
        world.stall("a", "b");
        exchange(&world, 2).await;
        world.abandon_connections("a", "b");
        world.sleep(SECOND).await;
        exchange(&world, 3).await;
        assert_eq!(log(&world, "a"), ["reply 1", "lost b", "reply 3"]);
        assert_eq!(log(&world, "b"), ["request 1", "request 3"]);
        world.end_stall("a", "b");
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "b"), ["request 1", "request 3", "request 2", "lost caller"]);
        assert_eq!(count(&world, "a", "reply 2"), 0, "responses on an abandoned connection are dropped");
    });
    assert_eq!((faults.stalls, faults.zombies, faults.held_messages), (1, 1, 2));
}

#[test]
fn killed_process_messages_may_arrive_after_its_successors() {
    let late = (0..20)
        .filter(|seed| {
            let faults = with_two_toys(*seed, options(), async move |world| {
                exchange(&world, 1).await;
                world.stall("a", "b");
                send(&world, "a", dial("b"), read_request(2)).await;
                world.kill_and_restart("a");
                exchange(&world, 3).await;
                assert_eq!(count(&world, "b", "request 2"), 0);
                world.heal_all();
                world.sleep(SECOND).await;
                assert_eq!(count(&world, "b", "lost caller"), 1);
            });
            faults.zombies > 0
        })
        .count();
    assert!((2..19).contains(&late), "{late} of 20");
}

#[test]
fn power_cut_drops_in_flight_messages() {
    with_two_toys(3, options(), async move |world| {
        exchange(&world, 1).await;
        world.stall("a", "b");
        send(&world, "a", dial("b"), read_request(2)).await;
        world.power_cut("a");
        world.heal_all();
        world.sleep(Span::from_ms(20_000)).await;
        assert_eq!(log(&world, "b"), ["request 1", "lost caller"]);
    });
}

#[test]
fn replayed_stream_reaches_the_current_process_in_order() {
    let faults = with_two_toys(4, options(), async move |world| {
        for message in [open(7), data(7, 1), open(8), data(7, 2), data(8, 1)] {
            send(&world, "a", dial("b"), message).await;
        }
        world.sleep(SECOND).await;
        world.kill_and_restart("b");
        assert!(world.replay_writer("b", Some(ChunkId(7)), 0, 2, SECOND));
        world.sleep(Span::from_ms(100)).await;
        assert_eq!(log(&world, "b").len(), 3, "{:?}", log(&world, "b"));
        assert_eq!(
            (count_containing(&world, "b", "chunk=7"), count_containing(&world, "b", "lost caller")),
            (3, 0)
        );
        world.sleep(SECOND).await;
        assert_eq!(count_containing(&world, "b", "lost caller"), 1);
        assert!(world.replay_writer("b", None, 0, 0, SECOND), "the latest stream is replayed");
        world.sleep(Span::from_ms(100)).await;
        assert_eq!(count_containing(&world, "b", "chunk=8"), 1);
        assert!(!world.replay_writer("a", None, 0, 0, SECOND), "a received nothing that could be replayed");
    });
    assert_eq!(faults.replays, 2);
}

#[test]
fn replayed_request_arrives_and_its_response_is_dropped() {
    let faults = with_two_toys(5, options(), async move |world| {
        let body = MasterRequest::Mkdir { path: "/a".into(), parents: false, mode: 0 };
        send(&world, "a", dial("b"), request(9, body)).await;
        world.sleep(SECOND).await;
        let before = log(&world, "b").len();
        assert_eq!(world.repeat_requests("b", 5, 2), 1, "only recorded requests are replayed");
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "b").len(), before + 1);
        assert!(log(&world, "a").is_empty());
    });
    assert_eq!(faults.repeats, 1);
}

#[test]
fn repeat_fault_duplicates_records() {
    let faults = with_two_toys(6, options(), async move |world| {
        world.set_link("a", "b", Link { repeat_per_million: 1_000_000, ..Link::default() });
        send(&world, "a", dial("b"), open(7)).await;
        send(&world, "a", dial("b"), data(7, 1)).await;
        world.sleep(SECOND).await;
        assert_eq!(count_containing(&world, "b", "chunk=7"), 3, "{:?}", log(&world, "b"));
    });
    assert_eq!(faults.repeats, 1);
}

#[test]
fn omit_fault_drops_records_but_not_opens() {
    let faults = with_two_toys(6, options(), async move |world| {
        send(&world, "a", dial("b"), open(7)).await;
        world.set_link("a", "b", Link { omit_per_million: 1_000_000, ..Link::default() });
        send(&world, "a", dial("b"), data(7, 1)).await;
        send(&world, "a", dial("b"), open(8)).await;
        world.set_link("a", "b", Link::default());
        send(&world, "a", dial("b"), data(7, 2)).await;
        world.sleep(SECOND).await;
        assert_eq!(
            (count_containing(&world, "b", "chunk=7"), count_containing(&world, "b", "chunk=8")),
            (2, 1)
        );
    });
    assert_eq!(faults.omissions, 1);
}

#[test]
fn a_process_dies_at_the_counted_disk_operation() {
    let faults = with_two_toys(7, options(), async move |world| {
        world.crash_at_operation("a", 2, false, false);
        for name in ["one", "two", "three"] {
            start_disk_op(&world, write(name, 0, b"x")).await;
        }
        assert!(!world.is_up("a"));
        let files: Vec<String> = world.files("a", 0).into_iter().map(|(name, _)| name).collect();
        assert_eq!(files, ["one", "two"], "the second write took effect, and the third never started");
        world.restart("a");
        start_disk_op(&world, write("four", 0, b"x")).await;
        assert!(world.is_up("a"));
    });
    assert_eq!((faults.kills, faults.crash_points), (1, 1));
}

#[test]
fn naming_crash_point_counts_only_name_creations() {
    let faults = with_two_toys(8, options(), async move |world| {
        start_disk_op(&world, write("one", 0, b"x")).await;
        world.crash_at_operation("a", 1, true, false);
        start_disk_op(&world, DiskRequest::Sync(path("one"))).await;
        assert!(world.is_up("a"), "a sync creates no name");
        start_disk_op(&world, write("two", 0, b"x")).await;
        assert!(!world.is_up("a"));
        assert_eq!(world.files("a", 0).len(), 2);
    });
    assert_eq!((faults.kills, faults.crash_points), (1, 1));
}
