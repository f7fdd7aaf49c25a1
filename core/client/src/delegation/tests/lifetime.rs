//! Renewal, return and loss of delegations, and the calls that wait for them.

use super::*;

#[test]
fn one_renewal_is_in_flight_and_the_next_follows_100_ms_after_its_response() {
    let mut fixture = Fixture::holding();
    fixture.renewal = None;
    for response in [renewed(false), timed_out(), renewed(false)] {
        assert_eq!(fixture.ms_until_sent("renew"), Some(100));
        fixture.advance_ms(300);
        fixture.status(stat("5/top"));
        fixture.respond("renew", response);
        fixture.expect(&["renew 100"]);
    }
}

#[test]
fn memory_is_served_until_8_seconds_after_the_last_successful_request_was_sent() {
    for (is_renewed, until) in [(false, 8_000), (true, 12_100)] {
        for (at, expected) in [(until - 1, true), (until, false)] {
            let mut fixture = Fixture::new();
            let end = fixture.now + Span::from_ms(at);
            fixture.renewal = None;
            fixture.call(create("5/top/"));
            fixture.advance_ms(4_000);
            fixture.succeed("acquire");
            fixture.advance_ms(3_000);
            fixture.call_ok(create("101/a"));
            fixture.respond("renew", if is_renewed { renewed(false) } else { timed_out() });
            fixture.advance_ms(500);
            fixture.call_ok(create("101/b"));
            fixture.advance_ms(end.since(fixture.now).as_ms());
            assert_eq!(fixture.call_now(stat("101/a")).is_some(), expected, "{at}");
        }
    }
}

#[test]
fn delegations_are_returned_5_seconds_after_the_last_change() {
    let mut fixture = Fixture::holding();
    fixture.advance_ms(3_000);
    fixture.call_ok(create("101/a"));
    fixture.commit();
    fixture.advance_ms(975);
    fixture.status(stat("101/a"));
    assert_eq!(fixture.ms_until_sent("end"), Some(4_000), "a read does not count as use");
    assert_eq!(fixture.delegated.next_wake(), None);
    fixture.succeed("end");
    fixture.expect(&["end 100"]);
    assert!(fixture.delegated.holding.is_none() && fixture.delegated.internal_calls.is_empty());
}

#[test]
fn recall_flushes_the_queue_without_the_batch_delay_and_then_ends_holder_and_pack() {
    let mut fixture = Fixture::with_file();
    fixture.renewal = None;
    fixture.ms_until_sent("renew");
    fixture.call_ok(write(1000, 0, "abc"));
    fixture.respond("renew", renewed(true));
    let late = fixture.call(create("101/b"));
    fixture.serve_queue();
    fixture.expect(&[
        "renew 100",
        "begin",
        "open 200",
        "append 3 to 200",
        "steps 1..2 in 200",
        "end 100",
        "close 200",
        "end 200",
    ]);
    fixture.succeed("end 100");
    fixture.expect(&["call"]);
    assert_eq!((fixture.request("call"), fixture.result(late)), (create("101/b"), None));
}

#[test]
fn return_is_repeated_after_a_timeout_unless_the_mount_is_stopping() {
    for (stops, response, is_repeated) in
        [(false, timed_out(), true), (true, timed_out(), false), (false, Err(holder_gone().into()), false)]
    {
        let mut fixture = Fixture::holding();
        fixture.ms_until_sent("end");
        if stops {
            fixture.call_ok(delegation_call(DelegationCall::Stop));
        }
        fixture.respond("end", response);
        assert_eq!(
            (fixture.is_in_flight("end 100"), fixture.delegated.holding.is_some()),
            (is_repeated, is_repeated)
        );
    }
}

#[test]
fn late_responses_for_an_earlier_holder_are_ignored() {
    let mut fixture = Fixture::with_file();
    fixture.renewal = None;
    fixture.call_ok(write(1000, 0, "abc"));
    fixture.ms_until_sent("renew");
    fixture.call_ok(unlink("101/a"));
    fixture.call(rmdir("101/unknown"));
    fixture.serve_queue();
    fixture.succeed("end 100");
    fixture.holder = 150;
    fixture.advance_ms(1_000);
    fixture.call(create("5/next/"));
    fixture.succeed("acquire");
    fixture.take_sent();
    fixture.respond("renew 100", Err(holder_gone().into()));
    fixture.respond("close 200", timed_out());
    fixture.call_ok(create("102/a"));
    fixture.expect(&[]);
}

#[test]
fn stop_returns_at_once_and_end_waits_for_the_return() {
    for (call, waits) in [(DelegationCall::Stop, false), (DelegationCall::End, true)] {
        let mut fixture = Fixture::holding();
        fixture.call_ok(create("101/a"));
        let call = fixture.call(delegation_call(call));
        fixture.succeed("steps");
        fixture.expect(&["steps 0..1 in 0", "end 100"]);
        assert_eq!(fixture.result(call).is_none(), waits);
        fixture.succeed("end 100");
        assert_eq!(fixture.result(call), Some(DONE));
        fixture.call(create("5/next/"));
        fixture.expect(&["call"]);
    }
}

#[test]
fn settle_waits_only_for_earlier_changes_that_may_concern_the_file() {
    for (file, waits) in [(None, true), (Some(1000), true), (Some(100), true), (Some(99), false)] {
        let mut fixture = Fixture::holding();
        fixture.call_ok(create("101/a"));
        let call = fixture.call(delegation_call(DelegationCall::Settle(file.map(FileId))));
        assert_eq!(
            (fixture.result(call).is_none(), fixture.is_in_flight("steps")),
            (waits, waits),
            "{file:?}"
        );
        fixture.call_ok(create("101/b"));
        if waits {
            fixture.succeed("steps 0..1");
        }
        assert_eq!(fixture.result(call), Some(DONE));
    }
}

#[test]
fn waiting_call_times_out_with_the_last_failure_of_the_queue() {
    let timeout =
        |reason| ClientError::Timeout(format!("earlier changes of this mount are not stored yet: {reason}"));
    for (failure, renewal, expected) in [
        (None, None, timeout("the cluster has not responded")),
        (Some(timed_out()), None, timeout("timed out: no master")),
        (Some(timed_out()), Some(Err(NO_SPACE.into())), NO_SPACE.into()),
    ] {
        let mut fixture = Fixture::holding();
        fixture.renewal = renewal;
        fixture.call_ok(create("101/a"));
        fixture.advance_ms(7);
        let first = fixture.call(open(1000));
        failure.into_iter().for_each(|failure| fixture.respond("steps", failure));
        fixture.advance_ms(10);
        let second = fixture.call(rmdir("5/top"));
        assert_eq!(fixture.ms_until_result(first), Some(TIMEOUT_MS - 10));
        assert_eq!(fixture.ms_until_result(second), Some(10));
        assert_eq!(
            [fixture.result(first), fixture.result(second)],
            [Some(Err(expected.clone())), Some(Err(expected))]
        );
    }
}

fn loss(fixture: &mut Fixture) -> Loss {
    match fixture.poll(false) {
        QueueReport::Lost(loss) => loss,
        other => panic!("a loss, not {other:?}"),
    }
}

#[test]
fn rejected_steps_are_reported_once_with_the_reason() {
    let refusal = Changed { refusal: Some(denied()), ..Changed::default() };
    for (response, reason) in [
        (Err(holder_gone().into()), "the master has ended the delegation".to_string()),
        (Err(MasterError::InvalidArgument("bad step".into()).into()), "bad step".into()),
        (Err(MasterError::NotAdmitted("revoked".into()).into()), "revoked".into()),
        (Err(denied().into()), denied().to_string()),
        (reply(MasterReply::Changed(Box::new(refusal))), denied().to_string()),
    ] {
        let mut fixture = Fixture::with_file();
        fixture.call_ok(create("101/b"));
        fixture.ms_until_sent("steps");
        fixture.respond("steps", timed_out());
        fixture.ms_until_sent("steps");
        fixture.take_sent();
        assert_eq!((fixture.poll(false), fixture.delegated.unsent()), (QueueReport::Pending, (1, 0)));
        fixture.respond("steps", response);
        fixture.expect(&["end 100"]);
        let loss = loss(&mut fixture);
        assert_eq!((loss.reason, loss.affected), (reason, [101, 1001].map(FileId).into()));
        assert_eq!(loss.unsent.operations.len(), 1);
        assert_eq!((fixture.poll(true), fixture.delegated.unsent()), (QueueReport::Empty, (0, 1)));
    }
}

#[test]
fn ended_holder_loses_only_what_the_request_in_flight_does_not_commit() {
    for (is_committed, losses) in [(true, 0), (false, 1)] {
        let mut fixture = Fixture::holding();
        fixture.call_ok(create("101/a"));
        fixture.renewal = Some(Err(holder_gone().into()));
        fixture.advance_ms(1_000);
        fixture.expect(&["steps 0..1 in 0"]);
        assert_eq!((fixture.delegated.unsent(), fixture.delegated.next_wake()), ((1, 0), None));
        if is_committed {
            fixture.succeed("steps")
        } else {
            fixture.respond("steps", timed_out())
        }
        fixture.expect(&["end 100"]);
        assert_eq!(fixture.delegated.unsent(), (0, losses));
    }
}

#[test]
fn loss_fails_the_waiting_calls_that_depend_on_it() {
    let mut fixture = Fixture::with_file();
    fixture.call_ok(create("101/b"));
    let committed = fixture.call(chmod(1000, 0o600));
    let failing = [chmod(1001, 0o600), set_xattr(1000), delegation_call(DelegationCall::Settle(None))];
    let failing = failing.map(|request| fixture.call(request));
    let others = [open(1000), set_lock(1000)].map(|request| fixture.call(request));
    let removal = fixture.call(rmdir("5/top"));
    fixture.respond_with_changed("steps 1..3", |changed| changed.refusal = Some(denied()));
    assert!(matches!(fixture.result(committed), Some(Ok(_))));
    for call in failing.into_iter().chain([removal]) {
        assert_eq!(fixture.result(call), Some(Err(loss_error())), "{call}");
    }
    fixture.expect(&["steps 1..3 in 0", "call", "call", "end 100"]);
    assert_eq!(others.map(|call| fixture.result(call)), [None, None]);
}

#[test]
fn changes_fail_after_a_loss_until_it_is_reported_and_acknowledged() {
    let mut fixture = Fixture::holding();
    fixture.call_ok(create("101/a"));
    fixture.ms_until_sent("steps");
    fixture.respond("steps", Err(holder_gone().into()));
    fixture.succeed("end 100");
    let [acknowledge, settle, end] =
        [DelegationCall::Acknowledge, DelegationCall::Settle(None), DelegationCall::End].map(delegation_call);
    for request in [acknowledge.clone(), create("7/a"), write(8, 0, "x"), settle.clone(), end.clone()] {
        assert_eq!(fixture.call_now(request), Some(Err(loss_error())));
    }
    let begin_pack = master(MasterRequest::BeginPack { options: STORAGE_OPTIONS });
    let end_pack = master(MasterRequest::EndPack { pack: FileId(1) });
    for request in [stat("7/a"), set_lock(8), hold(8), begin_pack, end_pack] {
        assert_eq!(fixture.handling(request), Handling::ForwardedAtOnce);
    }
    loss(&mut fixture);
    assert_eq!(fixture.call_now(create("7/a")), Some(Err(loss_error())));
    assert_eq!(
        [acknowledge, settle, end].map(|request| fixture.call_now(request)),
        [const { Some(DONE) }; 3]
    );
    assert_eq!(fixture.handling(create("7/a")), Handling::ForwardedAtOnce);
}
