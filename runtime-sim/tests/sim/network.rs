use super::*;

#[test]
fn each_direction_of_a_connection_keeps_its_order() {
    let link = Link { jitter_us: 50_000, loss_per_million: 100_000, ..Link::default() };
    with_two_toys(1, Options { link, ..options() }, async move |world| {
        for n in 0..200 {
            send(&world, "a", dial("b"), read_request(n)).await;
        }
        world.sleep(Span::from_ms(60_000)).await;
        assert_eq!(log(&world, "b"), (0..200).map(|n| format!("request {n}")).collect::<Vec<_>>());
        assert_eq!(log(&world, "a"), (0..200).map(|n| format!("reply {n}")).collect::<Vec<_>>());
    });
}

#[test]
fn a_short_partition_holds_messages_and_loses_none() {
    let faults = with_two_toys(2, options(), async move |world| {
        exchange(&world, 1).await;
        world.partition(&["a"], &["b"]);
        send(&world, "a", dial("b"), read_request(2)).await;
        exchange(&world, 3).await;
        assert_eq!(log(&world, "b"), ["request 1"]);
        world.heal(&["a"], &["b"]);
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "b"), ["request 1", "request 2", "request 3"]);
        assert_eq!(log(&world, "a"), ["reply 1", "reply 2", "reply 3"]);
    });
    assert_eq!(faults.held_messages, 2);
}

#[test]
fn a_lasting_partition_resets_the_connection_and_stops_dials() {
    with_two_toys(3, options(), async move |world| {
        exchange(&world, 1).await;
        world.partition(&["a"], &["b"]);
        send(&world, "a", dial("b"), read_request(2)).await;
        world.sleep(Span::from_ms(30_000)).await;
        assert_eq!(log(&world, "a"), ["reply 1", "lost b"]);
        assert_eq!(log(&world, "b"), ["request 1", "lost caller"]);
        send(&world, "a", dial("b"), read_request(3)).await;
        world.sleep(Span::from_ms(10_000)).await;
        assert_eq!(count(&world, "a", "lost b"), 2);
        world.heal_all();
        exchange(&world, 4).await;
        assert_eq!(log(&world, "a").last().unwrap(), "reply 4");
        assert_eq!(count(&world, "b", "request 2") + count(&world, "b", "request 3"), 0);
    });
}

#[test]
fn a_one_way_partition_lets_the_other_way_through() {
    with_two_toys(4, options(), async move |world| {
        exchange(&world, 1).await;
        world.partition_one_way(&["b"], &["a"]);
        exchange(&world, 2).await;
        assert_eq!(log(&world, "b"), ["request 1", "request 2"]);
        assert_eq!(log(&world, "a"), ["reply 1"]);
        world.heal_all();
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "a"), ["reply 1", "reply 2"]);
    });
}

#[test]
fn reset_notifies_both_ends_and_next_send_reconnects() {
    with_two_toys(5, options(), async move |world| {
        exchange(&world, 1).await;
        world.reset_connections("a", "b");
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "a"), ["reply 1", "lost b"]);
        assert_eq!(log(&world, "b"), ["request 1", "lost caller"]);
        exchange(&world, 2).await;
        assert_eq!(log(&world, "a"), ["reply 1", "lost b", "reply 2"]);
        assert_eq!(world.inspect("b", |toy: &Toy| toy.conns.len()), Some(2));
    });
}

#[test]
fn reset_drops_in_flight_messages() {
    let link = Link { latency_us: 100_000, ..Link::default() };
    let faults = with_two_toys(6, Options { link, ..options() }, async move |world| {
        exchange(&world, 1).await;
        send(&world, "a", dial("b"), read_request(2)).await;
        world.reset_connections("a", "b");
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "b"), ["request 1", "lost caller"]);
    });
    assert_eq!(faults.dropped_messages, 1);
}

#[test]
fn failed_dial_reports_peer_lost_once() {
    with_two_toys(7, options(), async move |world| {
        world.kill("b");
        send(&world, "a", dial("b"), read_request(1)).await;
        send(&world, "a", dial("nowhere"), read_request(1)).await;
        world.sleep(Span::from_ms(5_000)).await;
        let mut lines = log(&world, "a");
        lines.sort();
        assert_eq!(lines, ["lost b", "lost nowhere"]);
        world.restart("b");
        exchange(&world, 2).await;
        assert_eq!(count(&world, "a", "reply 2"), 1);
    });
}

#[test]
fn a_dead_process_is_noticed_by_its_peers() {
    for power in [false, true] {
        with_two_toys(8, options(), async move |world| {
            exchange(&world, 1).await;
            if power {
                world.power_cut("b")
            } else {
                world.kill("b")
            }
            world.sleep(Span::from_ms(10_000)).await;
            assert_eq!(log(&world, "a"), ["reply 1", "lost b"]);
        });
    }
}

#[test]
fn a_corrupted_frame_closes_the_connection() {
    for seed in 0..20 {
        let faults = with_two_toys(seed, options(), async move |world| {
            exchange(&world, 1).await;
            world.corrupt_next_frame("b", "a");
            exchange(&world, 2).await;
            assert_eq!(log(&world, "a"), ["reply 1", "lost b"]);
            assert_eq!(log(&world, "b"), ["request 1", "request 2", "lost caller"]);
        });
        assert_eq!(faults.corrupted_frames, 1);
    }
}

#[test]
fn close_delivers_earlier_messages() {
    with_two_toys(9, options(), async move |world| {
        send(&world, "a", dial("b"), read_request(1)).await;
        execute(&world, "a", Command::Close(dial("b"))).await;
        world.sleep(SECOND).await;
        assert_eq!(log(&world, "b"), ["request 1", "lost caller"]);
        assert!(log(&world, "a").is_empty(), "the end that closes receives nothing more");
        exchange(&world, 2).await;
        assert_eq!(log(&world, "a"), ["reply 2"]);
    });
}

#[test]
fn every_call_on_a_lost_connection_is_answered_unavailable_with_either_transport() {
    let request = |n| request(n, MasterRequest::ClusterStatus);
    let connection_counts = std::sync::Arc::new(std::sync::Mutex::new(std::collections::BTreeSet::new()));
    for seed in 10..40 {
        let connection_counts = connection_counts.clone();
        with_two_toys(seed, options(), async move |world| {
            world.kill("b");
            send(&world, "a", dial("b"), request(1)).await;
            world.sleep(SECOND).await;
            assert_eq!(log(&world, "a"), ["master 1 false"]);
            world.restart("b");
            send(&world, "a", dial("b"), request(2)).await;
            send(&world, "a", dial("b"), request(3)).await;
            world.sleep(SECOND).await;
            let conns =
                world.inspect("b", |toy: &Toy| std::collections::BTreeSet::from_iter(toy.conns.clone()));
            connection_counts.lock().unwrap().insert(conns.unwrap().len());
            world.kill("b");
            world.sleep(SECOND).await;
            assert_eq!(count(&world, "a", "master 2 false") + count(&world, "a", "master 3 false"), 2);
        });
    }
    assert_eq!(
        *connection_counts.lock().unwrap(),
        [1, 2].into(),
        "one stream, or a connection for each call"
    );
}
