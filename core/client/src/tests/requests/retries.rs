//! Retries, redirects and limits of requests to the masters.

use super::*;
use crate::tests::fixture::START;
use cairn_core_types::time::UnixNs;

pub(super) fn stat() -> ClientRequest {
    ClientRequest::Master(MasterRequest::Stat { path: "/".into() })
}

pub(super) fn chmod() -> ClientRequest {
    ClientRequest::Master(MasterRequest::Chmod { path: "/".into(), mode: 0o700 })
}

/// Returns a client of three masters, a call, and the request that it sent to `m1`.
fn started() -> (Fixture, CallId, Sent) {
    let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1", "m2", "m3"]);
    let call = fixture.start(stat());
    let request = fixture.expect_one();
    assert_eq!(request.to, "m1");
    (fixture, call, request)
}

fn redirect(leader: &str) -> MasterError {
    MasterError::Unavailable(std::format!("the master at {leader} leads"))
}

fn unavailable() -> MasterError {
    MasterError::Unavailable("no leader".into())
}

fn schedule(sent: &[Sent]) -> Vec<(u64, &str)> {
    sent.iter().map(|sent| (sent.at, &*sent.to)).collect()
}

#[test]
fn request_is_resent_under_its_number_after_each_timeout_until_the_deadline() {
    let mut fixture = Fixture::with_masters(
        ClientConfig { operation_deadline_ms: 12_000, ..ClientConfig::default() },
        &["m1"],
    );
    let call = fixture.start(stat());
    fixture.run_until(|fixture| fixture.results.contains_key(&call));
    let sent = fixture.take_sent();
    assert_eq!(schedule(&sent), [(0, "m1"), (5_000, "m1"), (10_000, "m1")]);
    assert!(sent.iter().all(|other| other.request() == sent[0].request()));
    assert_eq!((fixture.elapsed_ms(), fixture.metric("cairn_client_requests_resent")), (12_000, 2));
    assert!(matches!(fixture.error(call), ClientError::Timeout(text) if text.ends_with("no response")));
    fixture.reply(&sent[0], Ok(MasterReply::Done));
    fixture.assert_idle();
}

#[test]
fn backoff_ends_at_the_deadline_and_the_timeout_reports_the_last_error() {
    let config = ClientConfig { operation_deadline_ms: 30, ..ClientConfig::default() };
    let mut fixture = Fixture::with_masters(config, &["m1"]);
    let call = fixture.start(stat());
    let request = fixture.expect_one();
    fixture.reply(&request, Err(unavailable()));
    fixture.run_until(|fixture| fixture.results.contains_key(&call));
    assert!(matches!(fixture.error(call), ClientError::Timeout(text) if text.contains("no leader")));
    assert_eq!(fixture.elapsed_ms(), 30);
    fixture.assert_idle();
}

#[test]
fn kind_of_rejection_decides_where_and_when_the_request_goes_next() {
    let rows = [
        (Some(MasterError::Busy("queue full".into())), "m1", 100),
        (Some(unavailable()), "m2", 100),
        (Some(MasterError::Outdated("removed".into())), "m2", 100),
        (Some(MasterError::Behind(9)), "m2", 100),
        (Some(redirect("m1")), "m1", 100),
        (Some(redirect("m3")), "m3", 0),
        (Some(redirect("m9")), "m9", 0),
        (None, "m2", 100),
    ];
    for (error, to, max_ms) in rows {
        let (mut fixture, call, request) = started();
        match error.clone() {
            Some(error) => fixture.reply(&request, Err(error)),
            None => _ = fixture.disconnect("m1"),
        }
        let (retry, waited) = fixture.wait_for_message();
        assert_eq!((&*retry.to, retry.request()), (to, request.request()), "{error:?}");
        assert_backoff(waited, max_ms);
        fixture.reply(&retry, Ok(MasterReply::Done));
        assert!(fixture.results[&call].is_ok());
        assert_eq!(fixture.metric("cairn_client_requests_resent"), 1);
        fixture.assert_idle();
    }
}

#[test]
fn backoff_grows_with_each_round_through_the_masters() {
    let (mut fixture, _, mut request) = started();
    for attempt in 0..12 {
        // The duplicate arrives during the backoff.
        (0..2).for_each(|_| fixture.reply(&request, Err(unavailable())));
        let (retry, waited) = fixture.wait_for_message();
        assert_eq!(retry.to, ["m2", "m3", "m1"][attempt % 3]);
        assert_backoff(waited, 100 << (attempt / 3));
        request = retry;
    }
}

#[test]
fn concurrent_rejections_advance_by_one_master() {
    let (mut fixture, _, first) = started();
    fixture.start(stat());
    let second = fixture.expect_one();
    fixture.reply(&first, Err(unavailable()));
    let (retry, _) = fixture.wait_for_message();
    fixture.reply(&retry, Err(redirect("m3")));
    fixture.expect_one();
    fixture.reply(&second, Err(unavailable()));
    assert_eq!(fixture.wait_for_message().0.to, "m3");
}

#[test]
fn masters_that_redirect_to_each_other_cause_a_backoff_after_every_second_attempt() {
    let (mut fixture, _, mut request) = started();
    for _ in 0..3 {
        fixture.reply(&request, Err(redirect("m3")));
        let redirected = fixture.expect_one();
        fixture.reply(&redirected, Err(redirect("m1")));
        let (retry, waited) = fixture.wait_for_message();
        assert_backoff(waited, 100);
        request = retry;
    }
}

#[test]
fn master_learned_from_a_redirect_joins_the_rotation() {
    let (mut fixture, _, request) = started();
    fixture.reply(&request, Err(redirect("m9")));
    let rotation = [(); 5].map(|()| {
        let (sent, _) = fixture.wait_for_message();
        fixture.reply(&sent, Err(unavailable()));
        sent.to
    });
    assert_eq!(rotation, ["m9", "m1", "m2", "m3", "m9"]);
}

#[test]
fn outdated_is_returned_only_when_every_master_has_been_tried() {
    let (mut fixture, call, mut request) = started();
    let outdated = MasterError::Outdated("removed".into());
    for _ in 0..2 {
        fixture.reply(&request, Err(outdated.clone()));
        request = fixture.wait_for_message().0;
    }
    fixture.reply(&request, Err(outdated.clone()));
    assert_eq!(fixture.error(call), ClientError::Master(outdated));
    fixture.assert_idle();
}

#[test]
fn other_masters_are_probed_in_turn_while_one_is_silent() {
    let (mut fixture, ..) = started();
    fixture.run_timers_for(500);
    fixture.start(stat());
    fixture.run_timers_for(1_250);
    assert_eq!(
        schedule(&fixture.take_sent()),
        [(500, "m1"), (1_000, "m2"), (1_250, "m3"), (1_500, "m2"), (1_750, "m3")]
    );
    assert_eq!(fixture.metric("cairn_client_requests_resent"), 4);
    fixture.run_timers_for(3_249);
    fixture.take_sent();
    fixture.run_timers_for(1);
    assert_eq!(schedule(&fixture.take_sent())[0], (5_000, "m2"), "the timeout moves the request");
    fixture.start(stat());
    assert_eq!(fixture.expect_one().to, "m2");
}

#[test]
fn master_is_silent_only_from_its_last_response_or_first_unanswered_request() {
    let (mut fixture, _, first) = started();
    fixture.start(stat());
    let second = fixture.expect_one();
    fixture.run_timers_for(800);
    fixture.reply(&second, Ok(MasterReply::Done));
    assert_eq!(fixture.wait_for_message().0.at, 1_800);
    fixture.reply(&first, Ok(MasterReply::Done));
    fixture.run_timers_for(2_000);
    fixture.start(stat());
    assert_eq!(fixture.expect_one().to, "m1");
    assert_eq!(fixture.wait_for_message().1, 1_000);
}

#[test]
fn rejection_by_a_probed_master_does_not_disturb_the_request() {
    let errors = [
        unavailable(),
        redirect("m1"),
        MasterError::Outdated("removed".into()),
        MasterError::Protocol("old".into()),
    ];
    for error in errors {
        let (mut fixture, call, request) = started();
        let (probe, _) = fixture.wait_for_message();
        fixture.reply(&probe, Err(error.clone()));
        fixture.disconnect("m2");
        assert_eq!(fixture.wait_for_message().1, 250, "{error:?}");
        fixture.reply(&request, Ok(MasterReply::Done));
        assert!(fixture.results[&call].is_ok());
        fixture.assert_idle();
    }
}

#[test]
fn redirect_to_a_silent_master_is_not_followed() {
    let (mut fixture, _, _) = started();
    fixture.run_timers_for(5_000);
    let moved = fixture.take_sent().pop().unwrap();
    fixture.reply(&moved, Err(redirect("m1")));
    let (retry, waited) = fixture.wait_for_message();
    assert_eq!(retry.to, "m3");
    assert_backoff(waited, 100);
}

#[test]
fn response_to_a_probe_moves_the_other_requests_to_that_master() {
    let (mut fixture, ..) = started();
    let other = fixture.start(stat());
    fixture.expect_one();
    let (probe, _) = fixture.wait_for_message();
    fixture.reply(&probe, Ok(MasterReply::Done));
    let (moved, waited) = fixture.wait_for_message();
    assert_eq!(moved.to, "m2");
    assert_backoff(waited, 100);
    fixture.reply(&moved, Ok(MasterReply::Done));
    assert!(fixture.results[&other].is_ok());
    fixture.assert_idle();
}

#[test]
fn changes_stay_within_the_window_that_a_master_deduplicates() {
    let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1"]);
    (0..51).for_each(|_| _ = fixture.start(chmod()));
    let sent: [Sent; 48] = fixture.expect_sent();
    assert_eq!(fixture.metric("cairn_client_requests"), 51);
    fixture.start(stat());
    let read = fixture.expect_one();
    [&read, &sent[1], &sent[3]].into_iter().for_each(|sent| fixture.reply(sent, Ok(MasterReply::Done)));
    fixture.expect_none();
    fixture.reply(&sent[0], Ok(MasterReply::Done));
    fixture.expect_sent::<2>();
    fixture.reply(&sent[2], Ok(MasterReply::Done));
    fixture.expect_one();
}

#[test]
fn queued_change_times_out_unsent_or_takes_the_place_of_one_that_timed_out() {
    let mut fixture = Fixture::with_masters(
        ClientConfig { operation_deadline_ms: 1_000, ..ClientConfig::default() },
        &["m1"],
    );
    let calls: Vec<CallId> = (0..49).map(|_| fixture.start(chmod())).collect();
    fixture.expect_sent::<48>();
    fixture.run_timers_for(1);
    let later = fixture.start(chmod());
    let (sent, _) = fixture.wait_for_message();
    assert_eq!(sent.at, 1_000);
    assert!(
        matches!(fixture.error(calls[48]), ClientError::Timeout(text) if text.starts_with("not started"))
    );
    fixture.reply(&sent, Ok(MasterReply::Done));
    assert!(fixture.results[&later].is_ok());
    fixture.assert_idle();
}

#[test]
fn list_of_masters_is_refreshed_every_minute_or_hourly_if_the_master_does_not_support_it() {
    let supported = Ok(MasterReply::Masters { masters: addresses(&["m1"]) });
    for (response, interval) in
        [(supported, 60_000), (Err(MasterError::Protocol("unknown".into())), 3_600_000)]
    {
        let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1"]);
        fixture.sees_refreshes = true;
        for (delay, refreshes) in [(0, 0), (4_999, 0), (1, 1), (interval - 1, 0), (1, 1)] {
            fixture.run_timers_for(delay);
            fixture.start(stat());
            let request = fixture.expect_one();
            fixture.reply(&request, Ok(MasterReply::Done));
            let sent = fixture.take_sent();
            assert_eq!(sent.len(), refreshes, "at {} ms", fixture.elapsed_ms());
            sent.iter().for_each(|refresh| fixture.reply(refresh, response.clone()));
        }
    }
}

#[test]
fn changes_carry_the_time_of_a_client_that_has_a_clock() {
    for (is_precise, nanos) in [(true, 1_002_000_007), (false, 1_002_000_000)] {
        let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1"]);
        fixture.start(chmod());
        fixture.start(ClientRequest::SetClock {
            at_zero: UnixNs::from_nanos(1_000_000_007 - i128::from(START.0)),
            is_precise,
        });
        fixture.run_timers_for(2);
        fixture.start(chmod());
        fixture.start(stat());
        let times = fixture.expect_sent().map(|sent| match sent.message {
            Message::MasterRequest { time, .. } => time.map(UnixNs::as_nanos),
            other => panic!("{other:?}"),
        });
        assert_eq!(times, [None, Some(nanos), None]);
    }
}

#[test]
fn unset_storage_options_come_from_the_configuration() {
    let config = ClientConfig { replication: 5, quorum: 4, chunk_bytes: 1 << 20, ..ClientConfig::default() };
    let client = client(config, 1, &["m1"]);
    let set = StorageOptions { replication: 2, quorum: 1, chunk_bytes: 9, ..StorageOptions::default() };
    assert_eq!(client.options(set), set);
    let filled = StorageOptions { replication: 5, quorum: 4, chunk_bytes: 1 << 20, ..set };
    assert_eq!(client.options(StorageOptions::default()), filled);
}

#[test]
fn retry_carries_its_age_and_ends_when_the_master_has_forgotten_the_outcome() {
    let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1"]);
    fixture.run_timers_for(7);
    let call = fixture.start(chmod());
    assert!(matches!(fixture.expect_one().message, Message::MasterRequest { age_ms: 0, .. }));
    let (retry, waited) = fixture.wait_for_message();
    assert!(matches!(retry.message, Message::MasterRequest { age_ms, .. } if age_ms == waited));
    fixture.reply(&retry, Err(MasterError::outcome_unknown()));
    assert!(matches!(fixture.error(call), ClientError::Timeout(_)));
    assert_eq!(fixture.error(call).reason(), Some(cairn_core_types::error::Reason::OutcomeUnknown));
}

/// A master remembers the outcomes of a client's latest 64 changes, so it could not deduplicate more than
/// that in flight.
#[test]
fn changes_in_flight_stay_within_the_deduplication_window() {
    let mkdir = |n: u64| {
        let path = std::format!("/{n}");
        ClientRequest::Master(MasterRequest::Mkdir { path, parents: false, mode: 0o755 })
    };
    let mut seen = 0;
    let mut cluster = Cluster::scripted(move |_, _| {
        seen += 1;
        if seen <= 48 { Delivery::Lost } else { Delivery::Delivered }
    });
    let calls: Vec<_> = (0..200).map(|n| cluster.call(mkdir(n))).collect();
    let is_mkdir = |message: &Message| matches!(body(message), Some(MasterRequest::Mkdir { .. }));
    cluster.drain();
    assert_eq!(cluster.count(is_mkdir), 48, "while none of them has completed");
    for call in calls {
        let result = cluster.wait_for(call);
        assert!(matches!(result, Ok(ClientResponse::Master(_))), "{result:?}");
    }
}
