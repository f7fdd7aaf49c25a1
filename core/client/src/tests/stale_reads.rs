//! Reads from followers, and the fallback to the newest catalog while there is no leader.

use super::driver::*;
use super::master_requests::{chmod, stat};
use super::*;

fn stale_client() -> Driver {
    Driver::new(ClientConfig { stale_ms: 2_000, ..ClientConfig::default() }, &["m1", "m2", "m3"])
}

fn stale_ms(sent: &Sent) -> u64 {
    let Message::MasterRequest { stale_ms, .. } = sent.message else { panic!("{sent:?}") };
    stale_ms
}

/// Completes a call at the first attempt, and returns its request.
fn complete(d: &mut Driver, request: ClientRequest) -> Sent {
    d.call(request);
    let sent = d.one();
    d.reply(&sent, Ok(MasterReply::Done));
    sent
}

fn oldest_response(d: &mut Driver) -> Option<u64> {
    let call = d.call(ClientRequest::Age);
    let Ok(ClientResponse::Age(age)) = d.results[&call] else { panic!("{:?}", d.results[&call]) };
    age
}

#[test]
fn permitted_staleness_never_reaches_back_before_the_clients_own_change() {
    let mut d = stale_client();
    assert_eq!(stale_ms(&complete(&mut d, stat())), 2_000);
    assert_eq!(stale_ms(&complete(&mut d, chmod())), 0);
    for (delay, expected) in [(0, 1), (700, 700), (700, 1_400), (700, 2_000)] {
        d.pass(delay);
        assert_eq!(stale_ms(&complete(&mut d, stat())), expected);
    }
    assert_eq!(oldest_response(&mut d), None);

    let mut strict = Driver::new(ClientConfig::default(), &["m1"]);
    assert_eq!(stale_ms(&complete(&mut strict, stat())), 0);
}

/// Runs a read while no master is the leader and `m2` has the newest catalog. Returns the request that
/// accepts any age.
fn search(d: &mut Driver) -> Sent {
    let began = d.now();
    d.call(stat());
    loop {
        let (sent, _) = d.wait();
        if stale_ms(&sent) == UNBOUNDED_STALENESS {
            assert!(
                (1_500..3_200).contains(&(sent.at - began)),
                "the search took from {began} until {}",
                sent.at
            );
            assert_eq!(sent.to, "m2");
            return sent;
        }
        assert!(d.now() < began + 4_000);
        d.reply(&sent, Err(MasterError::Behind(sent.at + if sent.to == "m2" { 10_000 } else { 20_000 })));
    }
}

#[test]
fn newest_catalog_serves_for_thirty_seconds_and_its_age_is_reported() {
    let mut d = stale_client();
    let fallback = search(&mut d);
    d.reply(&fallback, Ok(MasterReply::Done));
    assert_eq!(oldest_response(&mut d).map(|age| age.abs_diff(10_000 + fallback.at) <= 1), Some(true));
    d.pass(31_498 - d.now());
    let last = complete(&mut d, stat());
    assert_eq!((&*last.to, stale_ms(&last)), ("m2", UNBOUNDED_STALENESS));
    assert!(oldest_response(&mut d) >= Some(41_497));
    d.pass(2);
    search(&mut d);
}

#[test]
fn fallback_ends_when_a_leader_responds_or_its_master_fails() {
    type Event = fn(&mut Driver);
    let events: [Event; 3] = [
        |d| _ = complete(d, chmod()),
        |d| {
            d.call(stat());
            let sent = d.one();
            d.reply(&sent, Err(MasterError::Unavailable("stopping".into())));
        },
        |d| {
            d.call(stat());
            d.pass(5_000);
            d.take();
        },
    ];
    for event in events {
        let mut d = stale_client();
        let fallback = search(&mut d);
        d.reply(&fallback, Ok(MasterReply::Done));
        event(&mut d);
        d.call(stat());
        assert!(stale_ms(&d.one()) <= 2_000);
    }
}

#[test]
fn read_that_another_master_rejects_during_the_fallback_is_resent_at_once() {
    let mut d = stale_client();
    search(&mut d);
    let (probe, _) = d.wait();
    assert_eq!((&*probe.to, stale_ms(&probe)), ("m3", 2_000));
    d.reply(&probe, Err(MasterError::Behind(50_000)));
    let again = d.one();
    assert_eq!((&*again.to, stale_ms(&again)), ("m2", UNBOUNDED_STALENESS));
}
