//! Reads from followers, and the fallback to the newest catalog while there is no leader.

use super::retries::{chmod, stat};
use super::*;

fn stale_client() -> Fixture {
    Fixture::with_masters(ClientConfig { stale_ms: 2_000, ..ClientConfig::default() }, &["m1", "m2", "m3"])
}

fn stale_ms(sent: &Sent) -> u64 {
    let Message::MasterRequest { stale_ms, .. } = sent.message else { panic!("{sent:?}") };
    stale_ms
}

/// Completes a call at the first attempt, and returns its request.
fn complete(fixture: &mut Fixture, request: ClientRequest) -> Sent {
    fixture.start(request);
    let sent = fixture.expect_one();
    fixture.reply(&sent, Ok(MasterReply::Done));
    sent
}

fn oldest_response(fixture: &mut Fixture) -> Option<u64> {
    let call = fixture.start(ClientRequest::Age);
    let Ok(ClientResponse::Age(age)) = fixture.results[&call] else { panic!("{:?}", fixture.results[&call]) };
    age
}

#[test]
fn permitted_staleness_never_reaches_back_before_the_clients_own_change() {
    let mut fixture = stale_client();
    assert_eq!(stale_ms(&complete(&mut fixture, stat())), 2_000);
    assert_eq!(stale_ms(&complete(&mut fixture, chmod())), 0);
    for (delay, expected) in [(0, 1), (700, 700), (700, 1_400), (700, 2_000)] {
        fixture.run_timers_for(delay);
        assert_eq!(stale_ms(&complete(&mut fixture, stat())), expected);
    }
    assert_eq!(oldest_response(&mut fixture), None);

    let mut strict = Fixture::with_masters(ClientConfig::default(), &["m1"]);
    assert_eq!(stale_ms(&complete(&mut strict, stat())), 0);
}

/// Runs a read while no master is the leader and `m2` has the newest catalog. Returns the request that
/// accepts any age.
fn find_fallback_master(fixture: &mut Fixture) -> Sent {
    let start_ms = fixture.elapsed_ms();
    fixture.start(stat());
    loop {
        let (sent, _) = fixture.wait_for_message();
        if stale_ms(&sent) == UNBOUNDED_STALENESS {
            assert!(
                (1_500..3_200).contains(&(sent.at - start_ms)),
                "the search took from {start_ms} until {}",
                sent.at
            );
            assert_eq!(sent.to, "m2");
            return sent;
        }
        assert!(fixture.elapsed_ms() < start_ms + 4_000);
        fixture
            .reply(&sent, Err(MasterError::Behind(sent.at + if sent.to == "m2" { 10_000 } else { 20_000 })));
    }
}

#[test]
fn newest_catalog_serves_for_thirty_seconds_and_its_age_is_reported() {
    let mut fixture = stale_client();
    let fallback = find_fallback_master(&mut fixture);
    fixture.reply(&fallback, Ok(MasterReply::Done));
    assert_eq!(oldest_response(&mut fixture).map(|age| age.abs_diff(10_000 + fallback.at) <= 1), Some(true));
    fixture.run_timers_for(31_498 - fixture.elapsed_ms());
    let last = complete(&mut fixture, stat());
    assert_eq!((&*last.to, stale_ms(&last)), ("m2", UNBOUNDED_STALENESS));
    assert!(oldest_response(&mut fixture) >= Some(41_497));
    fixture.run_timers_for(2);
    find_fallback_master(&mut fixture);
}

#[test]
fn fallback_ends_when_a_leader_responds_or_its_master_fails() {
    type Event = fn(&mut Fixture);
    let events: [Event; 3] = [
        |fixture| _ = complete(fixture, chmod()),
        |fixture| {
            fixture.start(stat());
            let sent = fixture.expect_one();
            fixture.reply(&sent, Err(MasterError::Unavailable("stopping".into())));
        },
        |fixture| {
            fixture.start(stat());
            fixture.run_timers_for(5_000);
            fixture.take_sent();
        },
    ];
    for event in events {
        let mut fixture = stale_client();
        let fallback = find_fallback_master(&mut fixture);
        fixture.reply(&fallback, Ok(MasterReply::Done));
        event(&mut fixture);
        fixture.start(stat());
        assert!(stale_ms(&fixture.expect_one()) <= 2_000);
    }
}

#[test]
fn read_that_another_master_rejects_during_the_fallback_is_resent_at_once() {
    let mut fixture = stale_client();
    find_fallback_master(&mut fixture);
    let (probe, _) = fixture.wait_for_message();
    assert_eq!((&*probe.to, stale_ms(&probe)), ("m3", 2_000));
    fixture.reply(&probe, Err(MasterError::Behind(50_000)));
    let retry = fixture.expect_one();
    assert_eq!((&*retry.to, stale_ms(&retry)), ("m2", UNBOUNDED_STALENESS));
}
