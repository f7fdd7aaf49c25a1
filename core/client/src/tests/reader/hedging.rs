//! Replica selection and hedged reads.

use super::*;

#[test]
fn pieces_are_aligned_in_the_chunk_and_go_to_the_least_busy_replicas() {
    let mut plan = plan(&[&[1, 2, 3]]);
    plan.extents[0].chunk_offset = 5;
    let (mut fixture, handle) = Fixture::reading(&plan);
    let call = fixture.read(handle, 0, 50);
    let [first, second, third] = fixture.expect_sent();
    assert_eq!([first.range(), second.range(), third.range()], [(10, 5, 11), (10, 16, 16), (10, 32, 16)]);
    assert!(first.to != second.to && second.to != third.to && first.to != third.to);
    fixture.serve_read(&second);
    let last = fixture.expect_one();
    assert_eq!((last.range(), &last.to), ((10, 48, 7), &second.to));
    [third, last, first].iter().for_each(|sent| fixture.serve_read(sent));
    assert_eq!(fixture.data(call), contents(10)[5..55]);
    fixture.assert_idle();
}

#[test]
fn slow_replica_is_the_last_choice() {
    let mut plan = plan(&[&[1, 2]]);
    plan.extents[0].replicas[0].slow = true;
    let (mut fixture, handle) = Fixture::reading(&plan);
    assert_eq!(fixture.preferred_servers(handle, 0), ["s2"]);
    fixture.read(handle, 0, 1);
    let first = fixture.expect_one();
    fixture.reject_read(&first, busy());
    assert_eq!(fixture.expect_one().to, "s1");
}

#[test]
fn hedging_delay_is_four_times_the_average_latency_within_limits() {
    let rows: [(&[u64], u64); 6] =
        [(&[], 50), (&[10], 40), (&[8, 16], 36), (&[16, 8], 60), (&[0], 5), (&[900], 250)];
    for (latencies, expected) in rows {
        let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2], &[9]]));
        for latency in latencies {
            fixture.read(handle, EXTENT, 1);
            fixture.run_timers_for(*latency);
            let sent = fixture.expect_one();
            fixture.serve_read(&sent);
        }
        fixture.read(handle, 0, 1);
        let first = fixture.expect_one();
        let (second, waited) = fixture.wait_for_message();
        assert_eq!((waited, second.range()), (expected, first.range()), "after {latencies:?}");
        assert_ne!(second.to, first.to);
    }
}

/// Starts a read, and waits until all three replicas have been sent it.
fn hedged_twice() -> (Fixture, HandleId, CallId, [Sent; 3]) {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2, 3]]));
    let call = fixture.read(handle, 0, 8);
    fixture.run_timers_for(1_000);
    let sent = fixture.expect_sent();
    assert_eq!(sent.each_ref().map(|sent| sent.at), [0, 50, 100]);
    (fixture, handle, call, sent)
}

#[test]
fn first_response_wins_and_the_servers_that_it_overtook_are_avoided_for_one_timeout() {
    for winner in 0..3 {
        let (mut fixture, handle, call, sent) = hedged_twice();
        fixture.serve_read(&sent[winner]);
        assert_eq!(fixture.data(call), contents(10)[..8]);
        fixture.assert_idle();
        sent.iter().for_each(|late| fixture.serve_read(late));
        let mut trusted: Vec<&str> = sent[winner..].iter().map(|sent| &*sent.to).collect();
        trusted.sort_unstable();
        fixture.run_timers_for(4_999);
        assert_eq!(fixture.preferred_servers(handle, 0), trusted);
        fixture.run_timers_for(1);
        assert_eq!(fixture.preferred_servers(handle, 0), ["s1", "s2", "s3"]);
        assert_eq!(fixture.table_size("suspect servers"), 0);
    }
}

#[test]
fn failed_read_is_replaced_at_once_only_if_no_punctual_read_remains() {
    for (failing, delay) in [(0, 50), (1, 0)] {
        let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2, 3]]));
        fixture.read(handle, 0, 8);
        fixture.run_timers_for(50);
        let sent: [Sent; 2] = fixture.expect_sent();
        fixture.reject_read(&sent[failing], busy());
        let (third, waited) = fixture.wait_for_message();
        assert_eq!(waited, delay);
        assert!(sent.iter().all(|earlier| earlier.to != third.to));
    }
}

/// Starts twelve reads on server 1, which have server 2 as their alternative. The second extent is only on
/// server 1, and the third only on server 9.
fn many_reads() -> (Fixture, HandleId, Vec<Sent>) {
    let mut plan = plan(&[&[1, 2], &[1], &[9]]);
    plan.extents[0].replicas[1].slow = true;
    let (mut fixture, handle) = Fixture::reading(&plan);
    (0..12).for_each(|offset| _ = fixture.read(handle, offset, 1));
    let sent = fixture.take_sent();
    assert!(sent.iter().all(|sent| sent.to == "s1"));
    fixture.run_timers_for(50);
    fixture.expect_sent::<8>();
    (fixture, handle, sent)
}

fn times(sent: &[Sent]) -> Vec<u64> {
    sent.iter().map(|sent| sent.at).collect()
}

#[test]
fn hedging_beyond_the_budget_waits_until_the_server_has_been_silent() {
    let (mut fixture, ..) = many_reads();
    fixture.run_timers_for(1_000);
    assert_eq!(times(&fixture.take_sent()), [250; 4]);

    let (mut fixture, _, sent) = many_reads();
    fixture.run_timers_for(50);
    // The average latency is now 100 ms, so silence begins after 400 ms.
    fixture.serve_read(&sent[0]);
    fixture.run_timers_for(1_000);
    assert_eq!(times(&fixture.take_sent()), [650; 4]);
}

#[test]
fn reads_on_a_suspect_server_are_hedged_without_a_budget() {
    let (mut fixture, handle, _) = many_reads();
    fixture.read(handle, EXTENT, 1);
    let failing = fixture.expect_one();
    fixture.reject_read(&failing, not_ready());
    fixture.run_timers_for(50);
    let hedges: Vec<Sent> = fixture.take_sent().into_iter().filter(|sent| sent.to == "s2").collect();
    assert_eq!(times(&hedges), [100; 4]);
}

#[test]
fn ten_successful_reads_earn_one_hedged_read() {
    for (successes, hedges) in [(9, 0), (10, 1), (29, 2)] {
        let (mut fixture, handle, _) = many_reads();
        for _ in 0..successes {
            fixture.read(handle, 2 * EXTENT, 1);
            let sent = fixture.expect_one();
            fixture.serve_read(&sent);
        }
        fixture.run_timers_for(100);
        assert_eq!(fixture.take_sent().len(), hedges, "after {successes} reads");
    }
}

#[test]
fn unused_budget_does_not_accumulate() {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2]]));
    fixture.preferred_servers(handle, 0);
    (0..12).for_each(|offset| _ = fixture.read(handle, offset, 1));
    fixture.expect_sent::<12>();
    fixture.run_timers_for(100);
    fixture.expect_sent::<8>();
}

#[test]
fn reads_without_an_alternative_do_not_use_the_budget() {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2], &[9]]));
    (0..12).for_each(|offset| _ = fixture.read(handle, EXTENT + offset, 1));
    fixture.run_timers_for(100);
    fixture.expect_sent::<12>();
    fixture.read(handle, 0, 1);
    fixture.expect_one();
    assert_eq!(fixture.wait_for_message().1, 50);
}
