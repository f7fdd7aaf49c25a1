//! Renewal, return and loss of delegations, and the calls that wait for them.

use super::*;

#[test]
fn one_renewal_is_in_flight_and_the_next_follows_100_ms_after_its_response() {
    let mut f = Fixture::holding();
    f.renewal = None;
    for response in [renewed(false), timed_out(), renewed(false)] {
        assert_eq!(f.time_to("renew"), Some(100));
        f.pass(300);
        f.status(stat("5/top"));
        f.respond("renew", response);
        f.expect(&["renew 100"]);
    }
}

#[test]
fn memory_is_served_until_8_seconds_after_the_last_successful_request_was_sent() {
    for (is_renewed, until) in [(false, 8_000), (true, 12_100)] {
        for (at, expected) in [(until - 1, true), (until, false)] {
            let mut f = Fixture::new();
            let end = f.now + Span::from_ms(at);
            f.renewal = None;
            f.call(make("5/top/"));
            f.pass(4_000);
            f.succeed("acquire");
            f.pass(3_000);
            f.local(make("101/a"));
            f.respond("renew", if is_renewed { renewed(false) } else { timed_out() });
            f.pass(500);
            f.local(make("101/b"));
            f.pass(end.since(f.now).as_ms());
            assert_eq!(f.ask(stat("101/a")).is_some(), expected, "{at}");
        }
    }
}

#[test]
fn delegations_are_returned_5_seconds_after_the_last_change() {
    let mut f = Fixture::holding();
    f.pass(3_000);
    f.local(make("101/a"));
    f.commit();
    f.pass(975);
    f.status(stat("101/a"));
    assert_eq!(f.time_to("end"), Some(4_000), "a read does not count as use");
    assert_eq!(f.mount.next_wake(), None);
    f.succeed("end");
    f.expect(&["end 100"]);
    assert!(f.mount.holding.is_none() && f.mount.own.is_empty());
}

#[test]
fn recall_flushes_the_queue_without_the_batch_delay_and_then_ends_holder_and_pack() {
    let mut f = Fixture::with_file();
    f.renewal = None;
    f.time_to("renew");
    f.local(write(1000, 0, "abc"));
    f.respond("renew", renewed(true));
    let late = f.call(make("101/b"));
    f.serve_queue();
    f.expect(&[
        "renew 100",
        "begin",
        "open 200",
        "append 3 to 200",
        "steps 1..2 in 200",
        "end 100",
        "close 200",
        "end 200",
    ]);
    f.succeed("end 100");
    f.expect(&["call"]);
    assert_eq!((f.request("call"), f.result(late)), (make("101/b"), None));
}

#[test]
fn return_is_repeated_after_a_timeout_unless_the_mount_is_stopping() {
    for (stops, response, is_repeated) in
        [(false, timed_out(), true), (true, timed_out(), false), (false, Err(gone().into()), false)]
    {
        let mut f = Fixture::holding();
        f.time_to("end");
        if stops {
            f.local(control(DelegationCall::Stop));
        }
        f.respond("end", response);
        assert_eq!((f.is_in_flight("end 100"), f.mount.holding.is_some()), (is_repeated, is_repeated));
    }
}

#[test]
fn late_responses_for_an_earlier_holder_are_ignored() {
    let mut f = Fixture::with_file();
    f.renewal = None;
    f.local(write(1000, 0, "abc"));
    f.time_to("renew");
    f.local(unlink("101/a"));
    f.call(rmdir("101/unknown"));
    f.serve_queue();
    f.succeed("end 100");
    f.holder = 150;
    f.pass(1_000);
    f.call(make("5/next/"));
    f.succeed("acquire");
    f.sent();
    f.respond("renew 100", Err(gone().into()));
    f.respond("close 200", timed_out());
    f.local(make("102/a"));
    f.expect(&[]);
}

#[test]
fn stop_returns_at_once_and_end_waits_for_the_return() {
    for (call, waits) in [(DelegationCall::Stop, false), (DelegationCall::End, true)] {
        let mut f = Fixture::holding();
        f.local(make("101/a"));
        let call = f.call(control(call));
        f.succeed("steps");
        f.expect(&["steps 0..1 in 0", "end 100"]);
        assert_eq!(f.result(call).is_none(), waits);
        f.succeed("end 100");
        assert_eq!(f.result(call), Some(DONE));
        f.call(make("5/next/"));
        f.expect(&["call"]);
    }
}

#[test]
fn settle_waits_only_for_earlier_changes_that_may_concern_the_file() {
    for (file, waits) in [(None, true), (Some(1000), true), (Some(100), true), (Some(99), false)] {
        let mut f = Fixture::holding();
        f.local(make("101/a"));
        let call = f.call(control(DelegationCall::Settle(file.map(FileId))));
        assert_eq!((f.result(call).is_none(), f.is_in_flight("steps")), (waits, waits), "{file:?}");
        f.local(make("101/b"));
        if waits {
            f.succeed("steps 0..1");
        }
        assert_eq!(f.result(call), Some(DONE));
    }
}

#[test]
fn waiting_call_times_out_with_the_last_failure_of_the_queue() {
    let timeout =
        |why| ClientError::Timeout(format!("earlier changes of this mount are not stored yet: {why}"));
    for (failure, renewal, expected) in [
        (None, None, timeout("the cluster has not responded")),
        (Some(timed_out()), None, timeout("timed out: no master")),
        (Some(timed_out()), Some(Err(FULL.into())), FULL.into()),
    ] {
        let mut f = Fixture::holding();
        f.renewal = renewal;
        f.local(make("101/a"));
        f.pass(7);
        let first = f.call(open(1000));
        failure.into_iter().for_each(|failure| f.respond("steps", failure));
        f.pass(10);
        let second = f.call(rmdir("5/top"));
        assert_eq!(f.time_to_result(first), Some(TIMEOUT_MS - 10));
        assert_eq!(f.time_to_result(second), Some(10));
        assert_eq!([f.result(first), f.result(second)], [Some(Err(expected.clone())), Some(Err(expected))]);
    }
}

fn loss(f: &mut Fixture) -> Loss {
    match f.poll(false) {
        QueueReport::Lost(loss) => loss,
        other => panic!("a loss, not {other:?}"),
    }
}

#[test]
fn rejected_steps_are_reported_once_with_the_reason() {
    let refusal = Changed { refusal: Some(denied()), ..Changed::default() };
    for (response, reason) in [
        (Err(gone().into()), "the master has ended the delegation".to_string()),
        (Err(MasterError::InvalidArgument("bad step".into()).into()), "bad step".into()),
        (Err(MasterError::NotAdmitted("revoked".into()).into()), "revoked".into()),
        (Err(denied().into()), denied().to_string()),
        (reply(MasterReply::Changed(Box::new(refusal))), denied().to_string()),
    ] {
        let mut f = Fixture::with_file();
        f.local(make("101/b"));
        f.time_to("steps");
        f.respond("steps", timed_out());
        f.time_to("steps");
        f.sent();
        assert_eq!((f.poll(false), f.mount.unsent()), (QueueReport::Pending, (1, 0)));
        f.respond("steps", response);
        f.expect(&["end 100"]);
        let loss = loss(&mut f);
        assert_eq!((loss.reason, loss.affected), (reason, [101, 1001].map(FileId).into()));
        assert_eq!(loss.unsent.operations.len(), 1);
        assert_eq!((f.poll(true), f.mount.unsent()), (QueueReport::Empty, (0, 1)));
    }
}

#[test]
fn ended_holder_loses_only_what_the_request_in_flight_does_not_commit() {
    for (is_committed, losses) in [(true, 0), (false, 1)] {
        let mut f = Fixture::holding();
        f.local(make("101/a"));
        f.renewal = Some(Err(gone().into()));
        f.pass(1_000);
        f.expect(&["steps 0..1 in 0"]);
        assert_eq!((f.mount.unsent(), f.mount.next_wake()), ((1, 0), None));
        match is_committed {
            true => f.succeed("steps"),
            false => f.respond("steps", timed_out()),
        }
        f.expect(&["end 100"]);
        assert_eq!(f.mount.unsent(), (0, losses));
    }
}

#[test]
fn loss_fails_the_waiting_calls_that_depend_on_it() {
    let mut f = Fixture::with_file();
    f.local(make("101/b"));
    let committed = f.call(chmod(1000, 0o600));
    let failing = [chmod(1001, 0o600), set_xattr(1000), control(DelegationCall::Settle(None))];
    let failing = failing.map(|request| f.call(request));
    let others = [open(1000), set_lock(1000)].map(|request| f.call(request));
    let removal = f.call(rmdir("5/top"));
    f.changed("steps 1..3", |changed| changed.refusal = Some(denied()));
    assert!(matches!(f.result(committed), Some(Ok(_))));
    for call in failing.into_iter().chain([removal]) {
        assert_eq!(f.result(call), Some(Err(lost())), "{call}");
    }
    f.expect(&["steps 1..3 in 0", "call", "call", "end 100"]);
    assert_eq!(others.map(|call| f.result(call)), [None, None]);
}

#[test]
fn changes_fail_after_a_loss_until_it_is_reported_and_acknowledged() {
    let mut f = Fixture::holding();
    f.local(make("101/a"));
    f.time_to("steps");
    f.respond("steps", Err(gone().into()));
    f.succeed("end 100");
    let [acknowledge, settle, end] =
        [DelegationCall::Acknowledge, DelegationCall::Settle(None), DelegationCall::End].map(control);
    for request in [acknowledge.clone(), make("7/a"), write(8, 0, "x"), settle.clone(), end.clone()] {
        assert_eq!(f.ask(request), Some(Err(lost())));
    }
    let begin_pack = master(MasterRequest::BeginPack { options: STORED });
    let end_pack = master(MasterRequest::EndPack { pack: FileId(1) });
    for request in [stat("7/a"), set_lock(8), hold(8), begin_pack, end_pack] {
        assert_eq!(f.fate(request), Fate::AtOnce);
    }
    loss(&mut f);
    assert_eq!(f.ask(make("7/a")), Some(Err(lost())));
    assert_eq!([acknowledge, settle, end].map(|request| f.ask(request)), [const { Some(DONE) }; 3]);
    assert_eq!(f.fate(make("7/a")), Fate::AtOnce);
}
