//! Replica selection and hedged reads.

use super::driver::*;
use super::*;

#[test]
fn pieces_are_aligned_in_the_chunk_and_go_to_the_least_busy_replicas() {
    let mut plan = plan(&[&[1, 2, 3]]);
    plan.extents[0].chunk_offset = 5;
    let (mut d, handle) = Driver::reading(&plan);
    let call = d.read(handle, 0, 50);
    let [a, b, c] = d.exactly();
    assert_eq!([a.range(), b.range(), c.range()], [(10, 5, 11), (10, 16, 16), (10, 32, 16)]);
    assert!(a.to != b.to && b.to != c.to && a.to != c.to);
    d.serve(&b);
    let last = d.one();
    assert_eq!((last.range(), &last.to), ((10, 48, 7), &b.to));
    [c, last, a].iter().for_each(|sent| d.serve(sent));
    assert_eq!(d.data(call), contents(10)[5..55]);
    d.assert_idle();
}

#[test]
fn slow_replica_is_the_last_choice() {
    let mut plan = plan(&[&[1, 2]]);
    plan.extents[0].replicas[0].slow = true;
    let (mut d, handle) = Driver::reading(&plan);
    assert_eq!(d.preferred(handle, 0), ["s2"]);
    d.read(handle, 0, 1);
    let first = d.one();
    d.reject(&first, busy());
    assert_eq!(d.one().to, "s1");
}

#[test]
fn hedging_delay_is_four_times_the_average_latency_within_limits() {
    let rows: [(&[u64], u64); 6] =
        [(&[], 50), (&[10], 40), (&[8, 16], 36), (&[16, 8], 60), (&[0], 5), (&[900], 250)];
    for (latencies, expected) in rows {
        let (mut d, handle) = Driver::reading(&plan(&[&[1, 2], &[9]]));
        for latency in latencies {
            d.read(handle, EXTENT, 1);
            d.pass(*latency);
            let sent = d.one();
            d.serve(&sent);
        }
        d.read(handle, 0, 1);
        let first = d.one();
        let (second, waited) = d.wait();
        assert_eq!((waited, second.range()), (expected, first.range()), "after {latencies:?}");
        assert_ne!(second.to, first.to);
    }
}

/// Starts a read, and waits until all three replicas have been sent it.
fn hedged_twice() -> (Driver, HandleId, CallId, [Sent; 3]) {
    let (mut d, handle) = Driver::reading(&plan(&[&[1, 2, 3]]));
    let call = d.read(handle, 0, 8);
    d.pass(1_000);
    let sent = d.exactly();
    assert_eq!(sent.each_ref().map(|sent| sent.at), [0, 50, 100]);
    (d, handle, call, sent)
}

#[test]
fn first_response_wins_and_the_servers_that_it_overtook_are_avoided_for_one_timeout() {
    for winner in 0..3 {
        let (mut d, handle, call, sent) = hedged_twice();
        d.serve(&sent[winner]);
        assert_eq!(d.data(call), contents(10)[..8]);
        d.assert_idle();
        sent.iter().for_each(|late| d.serve(late));
        let mut trusted: Vec<&str> = sent[winner..].iter().map(|sent| &*sent.to).collect();
        trusted.sort_unstable();
        d.pass(4_999);
        assert_eq!(d.preferred(handle, 0), trusted);
        d.pass(1);
        assert_eq!(d.preferred(handle, 0), ["s1", "s2", "s3"]);
        assert_eq!(d.table("suspect servers"), 0);
    }
}

#[test]
fn failed_read_is_replaced_at_once_only_if_no_punctual_read_remains() {
    for (failing, delay) in [(0, 50), (1, 0)] {
        let (mut d, handle) = Driver::reading(&plan(&[&[1, 2, 3]]));
        d.read(handle, 0, 8);
        d.pass(50);
        let sent: [Sent; 2] = d.exactly();
        d.reject(&sent[failing], busy());
        let (third, waited) = d.wait();
        assert_eq!(waited, delay);
        assert!(sent.iter().all(|earlier| earlier.to != third.to));
    }
}

/// Starts twelve reads on server 1, which have server 2 as their alternative. The second extent is only on
/// server 1, and the third only on server 9.
fn many_reads() -> (Driver, HandleId, Vec<Sent>) {
    let mut plan = plan(&[&[1, 2], &[1], &[9]]);
    plan.extents[0].replicas[1].slow = true;
    let (mut d, handle) = Driver::reading(&plan);
    (0..12).for_each(|offset| _ = d.read(handle, offset, 1));
    let sent = d.take();
    assert!(sent.iter().all(|sent| sent.to == "s1"));
    d.pass(50);
    d.exactly::<8>();
    (d, handle, sent)
}

fn times(sent: &[Sent]) -> Vec<u64> {
    sent.iter().map(|sent| sent.at).collect()
}

#[test]
fn hedging_beyond_the_budget_waits_until_the_server_has_been_silent() {
    let (mut d, ..) = many_reads();
    d.pass(1_000);
    assert_eq!(times(&d.take()), [250; 4]);

    let (mut d, _, sent) = many_reads();
    d.pass(50);
    // The average latency is now 100 ms, so silence begins after 400 ms.
    d.serve(&sent[0]);
    d.pass(1_000);
    assert_eq!(times(&d.take()), [650; 4]);
}

#[test]
fn reads_on_a_suspect_server_are_hedged_without_a_budget() {
    let (mut d, handle, _) = many_reads();
    d.read(handle, EXTENT, 1);
    let failing = d.one();
    d.reject(&failing, not_ready());
    d.pass(50);
    let hedges: Vec<Sent> = d.take().into_iter().filter(|sent| sent.to == "s2").collect();
    assert_eq!(times(&hedges), [100; 4]);
}

#[test]
fn ten_successful_reads_earn_one_hedged_read() {
    for (successes, hedges) in [(9, 0), (10, 1), (29, 2)] {
        let (mut d, handle, _) = many_reads();
        for _ in 0..successes {
            d.read(handle, 2 * EXTENT, 1);
            let sent = d.one();
            d.serve(&sent);
        }
        d.pass(100);
        assert_eq!(d.take().len(), hedges, "after {successes} reads");
    }
}

#[test]
fn unused_budget_does_not_accumulate() {
    let (mut d, handle) = Driver::reading(&plan(&[&[1, 2]]));
    d.preferred(handle, 0);
    (0..12).for_each(|offset| _ = d.read(handle, offset, 1));
    d.exactly::<12>();
    d.pass(100);
    d.exactly::<8>();
}

#[test]
fn reads_without_an_alternative_do_not_use_the_budget() {
    let (mut d, handle) = Driver::reading(&plan(&[&[1, 2], &[9]]));
    (0..12).for_each(|offset| _ = d.read(handle, EXTENT + offset, 1));
    d.pass(100);
    d.exactly::<12>();
    d.read(handle, 0, 1);
    d.one();
    assert_eq!(d.wait().1, 50);
}
