//! Retries, redirects and limits of requests to the masters.

use super::driver::*;
use super::*;
use cairn_core_types::time::UnixNs;

pub(super) fn stat() -> ClientRequest {
    ClientRequest::Master(MasterRequest::Stat { path: "/".into() })
}

pub(super) fn chmod() -> ClientRequest {
    ClientRequest::Master(MasterRequest::Chmod { path: "/".into(), mode: 0o700 })
}

/// Returns a client of three masters, a call, and the request that it sent to `m1`.
fn started() -> (Driver, CallId, Sent) {
    let mut d = Driver::new(ClientConfig::default(), &["m1", "m2", "m3"]);
    let call = d.call(stat());
    let request = d.one();
    assert_eq!(request.to, "m1");
    (d, call, request)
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
    let mut d =
        Driver::new(ClientConfig { operation_deadline_ms: 12_000, ..ClientConfig::default() }, &["m1"]);
    let call = d.call(stat());
    d.run_until(|d| d.results.contains_key(&call));
    let sent = d.take();
    assert_eq!(schedule(&sent), [(0, "m1"), (5_000, "m1"), (10_000, "m1")]);
    assert!(sent.iter().all(|other| other.request() == sent[0].request()));
    assert_eq!((d.now(), d.metric("cairn_client_requests_resent")), (12_000, 2));
    assert!(matches!(d.error(call), ClientError::Timeout(text) if text.ends_with("no response")));
    d.reply(&sent[0], Ok(MasterReply::Done));
    d.assert_idle();
}

#[test]
fn backoff_ends_at_the_deadline_and_the_timeout_reports_the_last_error() {
    let config = ClientConfig { operation_deadline_ms: 30, ..ClientConfig::default() };
    let mut d = Driver::new(config, &["m1"]);
    let call = d.call(stat());
    let request = d.one();
    d.reply(&request, Err(unavailable()));
    d.run_until(|d| d.results.contains_key(&call));
    assert!(matches!(d.error(call), ClientError::Timeout(text) if text.contains("no leader")));
    assert_eq!(d.now(), 30);
    d.assert_idle();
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
    for (error, to, longest) in rows {
        let (mut d, call, request) = started();
        match error.clone() {
            Some(error) => d.reply(&request, Err(error)),
            None => d.disconnect("m1"),
        }
        let (again, waited) = d.wait();
        assert_eq!((&*again.to, again.request()), (to, request.request()), "{error:?}");
        assert_backoff(waited, longest);
        d.reply(&again, Ok(MasterReply::Done));
        assert!(d.results[&call].is_ok());
        assert_eq!(d.metric("cairn_client_requests_resent"), 1);
        d.assert_idle();
    }
}

#[test]
fn backoff_grows_with_each_round_through_the_masters() {
    let (mut d, _, mut request) = started();
    for attempt in 0..12 {
        // The duplicate arrives during the backoff.
        (0..2).for_each(|_| d.reply(&request, Err(unavailable())));
        let (again, waited) = d.wait();
        assert_eq!(again.to, ["m2", "m3", "m1"][attempt % 3]);
        assert_backoff(waited, 100 << (attempt / 3));
        request = again;
    }
}

#[test]
fn concurrent_rejections_advance_by_one_master() {
    let (mut d, _, first) = started();
    d.call(stat());
    let second = d.one();
    d.reply(&first, Err(unavailable()));
    let (again, _) = d.wait();
    d.reply(&again, Err(redirect("m3")));
    d.one();
    d.reply(&second, Err(unavailable()));
    assert_eq!(d.wait().0.to, "m3");
}

#[test]
fn masters_that_redirect_to_each_other_cause_a_backoff_after_every_second_attempt() {
    let (mut d, _, mut request) = started();
    for _ in 0..3 {
        d.reply(&request, Err(redirect("m3")));
        let redirected = d.one();
        d.reply(&redirected, Err(redirect("m1")));
        let (again, waited) = d.wait();
        assert_backoff(waited, 100);
        request = again;
    }
}

#[test]
fn master_learned_from_a_redirect_joins_the_rotation() {
    let (mut d, _, request) = started();
    d.reply(&request, Err(redirect("m9")));
    let rotation = [(); 5].map(|()| {
        let (sent, _) = d.wait();
        d.reply(&sent, Err(unavailable()));
        sent.to
    });
    assert_eq!(rotation, ["m9", "m1", "m2", "m3", "m9"]);
}

#[test]
fn outdated_is_returned_only_when_every_master_has_been_tried() {
    let (mut d, call, mut request) = started();
    let outdated = MasterError::Outdated("removed".into());
    for _ in 0..2 {
        d.reply(&request, Err(outdated.clone()));
        request = d.wait().0;
    }
    d.reply(&request, Err(outdated.clone()));
    assert_eq!(d.error(call), ClientError::Master(outdated));
    d.assert_idle();
}

#[test]
fn other_masters_are_probed_in_turn_while_one_is_silent() {
    let (mut d, ..) = started();
    d.pass(500);
    d.call(stat());
    d.pass(1_250);
    assert_eq!(
        schedule(&d.take()),
        [(500, "m1"), (1_000, "m2"), (1_250, "m3"), (1_500, "m2"), (1_750, "m3")]
    );
    assert_eq!(d.metric("cairn_client_requests_resent"), 4);
    d.pass(3_249);
    d.take();
    d.pass(1);
    assert_eq!(schedule(&d.take())[0], (5_000, "m2"), "the timeout moves the request");
    d.call(stat());
    assert_eq!(d.one().to, "m2");
}

#[test]
fn master_is_silent_only_from_its_last_response_or_first_unanswered_request() {
    let (mut d, _, first) = started();
    d.call(stat());
    let second = d.one();
    d.pass(800);
    d.reply(&second, Ok(MasterReply::Done));
    assert_eq!(d.wait().0.at, 1_800);
    d.reply(&first, Ok(MasterReply::Done));
    d.pass(2_000);
    d.call(stat());
    assert_eq!(d.one().to, "m1");
    assert_eq!(d.wait().1, 1_000);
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
        let (mut d, call, request) = started();
        let (probe, _) = d.wait();
        d.reply(&probe, Err(error.clone()));
        d.disconnect("m2");
        assert_eq!(d.wait().1, 250, "{error:?}");
        d.reply(&request, Ok(MasterReply::Done));
        assert!(d.results[&call].is_ok());
        d.assert_idle();
    }
}

#[test]
fn redirect_to_a_silent_master_is_not_followed() {
    let (mut d, _, _) = started();
    d.pass(5_000);
    let moved = d.take().pop().unwrap();
    d.reply(&moved, Err(redirect("m1")));
    let (again, waited) = d.wait();
    assert_eq!(again.to, "m3");
    assert_backoff(waited, 100);
}

#[test]
fn response_to_a_probe_moves_the_other_requests_to_that_master() {
    let (mut d, ..) = started();
    let other = d.call(stat());
    d.one();
    let (probe, _) = d.wait();
    d.reply(&probe, Ok(MasterReply::Done));
    let (moved, waited) = d.wait();
    assert_eq!(moved.to, "m2");
    assert_backoff(waited, 100);
    d.reply(&moved, Ok(MasterReply::Done));
    assert!(d.results[&other].is_ok());
    d.assert_idle();
}

#[test]
fn changes_stay_within_the_window_that_a_master_deduplicates() {
    let mut d = Driver::new(ClientConfig::default(), &["m1"]);
    (0..51).for_each(|_| _ = d.call(chmod()));
    let sent: [Sent; 48] = d.exactly();
    assert_eq!(d.metric("cairn_client_requests"), 51);
    d.call(stat());
    let read = d.one();
    [&read, &sent[1], &sent[3]].into_iter().for_each(|sent| d.reply(sent, Ok(MasterReply::Done)));
    d.none();
    d.reply(&sent[0], Ok(MasterReply::Done));
    d.exactly::<2>();
    d.reply(&sent[2], Ok(MasterReply::Done));
    d.one();
}

#[test]
fn queued_change_times_out_unsent_or_takes_the_place_of_one_that_timed_out() {
    let mut d =
        Driver::new(ClientConfig { operation_deadline_ms: 1_000, ..ClientConfig::default() }, &["m1"]);
    let calls: Vec<CallId> = (0..49).map(|_| d.call(chmod())).collect();
    d.exactly::<48>();
    d.pass(1);
    let later = d.call(chmod());
    let (sent, _) = d.wait();
    assert_eq!(sent.at, 1_000);
    assert!(matches!(d.error(calls[48]), ClientError::Timeout(text) if text.starts_with("not started")));
    d.reply(&sent, Ok(MasterReply::Done));
    assert!(d.results[&later].is_ok());
    d.assert_idle();
}

#[test]
fn list_of_masters_is_refreshed_every_minute_or_hourly_if_the_master_does_not_support_it() {
    let supported = Ok(MasterReply::Masters { masters: addresses(&["m1"]) });
    for (response, interval) in
        [(supported, 60_000), (Err(MasterError::Protocol("unknown".into())), 3_600_000)]
    {
        let mut d = Driver::new(ClientConfig::default(), &["m1"]);
        d.sees_refreshes = true;
        for (delay, refreshes) in [(0, 0), (4_999, 0), (1, 1), (interval - 1, 0), (1, 1)] {
            d.pass(delay);
            d.call(stat());
            let request = d.one();
            d.reply(&request, Ok(MasterReply::Done));
            let sent = d.take();
            assert_eq!(sent.len(), refreshes, "at {} ms", d.now());
            sent.iter().for_each(|refresh| d.reply(refresh, response.clone()));
        }
    }
}

#[test]
fn changes_carry_the_time_of_a_client_that_has_a_clock() {
    for (is_precise, nanos) in [(true, 1_002_000_007), (false, 1_002_000_000)] {
        let mut d = Driver::new(ClientConfig::default(), &["m1"]);
        d.call(chmod());
        d.call(ClientRequest::SetClock { at_zero: UnixNs::from_nanos(1_000_000_007), is_precise });
        d.pass(2);
        d.call(chmod());
        d.call(stat());
        let times = d.exactly().map(|sent| match sent.message {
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
    let mut d = Driver::new(ClientConfig::default(), &["m1"]);
    d.pass(7);
    let call = d.call(chmod());
    assert!(matches!(d.one().message, Message::MasterRequest { age_ms: 0, .. }));
    let (retry, waited) = d.wait();
    assert!(matches!(retry.message, Message::MasterRequest { age_ms, .. } if age_ms == waited));
    d.reply(&retry, Err(MasterError::outcome_unknown()));
    assert!(matches!(d.error(call), ClientError::Timeout(_)));
    assert_eq!(d.error(call).reason(), Some(cairn_core_types::error::Reason::OutcomeUnknown));
}
