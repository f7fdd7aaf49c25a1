//! When a mount requests a delegation, and what it does with the response.

use super::*;

fn delegation_request(holder: u64, change: DelegatedChange, options: StorageOptions) -> ClientRequest {
    let steps = vec![Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }];
    master(MasterRequest::Changes { holder: FileId(holder), pack: FileId(0), first: 0, steps, options })
}

/// Whether a new directory is requested as a delegation now.
fn requests_delegation(fixture: &mut Fixture) -> bool {
    fixture.call(create("6/next/"));
    fixture.is_in_flight("acquire")
}

#[test]
fn new_directory_is_created_by_one_request_for_a_delegation() {
    let mut fixture = Fixture::new();
    fixture
        .call_ok(delegation_call(DelegationCall::Begin { host: "other".into(), options: STORAGE_OPTIONS }));
    let call = fixture.call(create("5/top/"));
    fixture.expect(&["level", "acquire new for 0"]);
    let change = DelegatedChange::Borrow { path: path("5/top/"), mode: 0o755, host: "other".into() };
    assert_eq!(fixture.request("acquire"), delegation_request(0, change, STORAGE_OPTIONS));
    fixture.call(create("5/concurrent/"));
    fixture.expect(&["call"]);
    fixture.succeed("acquire");
    assert_eq!(fixture.result(call), Some(reply(MasterReply::Status(fixture.entry("top", 101, Some(0))))));
    fixture.expect(&[]);
}

#[test]
fn further_directories_join_the_holder_and_the_level_is_requested_until_it_suffices() {
    let rows: [(_, &[_]); 2] = [
        (levels::QUOTAS, &["acquire new for 100"]),
        (levels::ERASURE_CODING, &["level", "acquire new for 100"]),
    ];
    for (level, expected) in rows {
        let mut fixture = Fixture::new().with_new_directory(level, |_| {});
        fixture.advance_ms(4_000);
        fixture.call(create("6/next/"));
        fixture.expect(expected);
        fixture.succeed("acquire");
        fixture.status(stat("5/top"));
        assert_eq!(fixture.status(stat("6/next")).node, FileId(102));
        assert_eq!(fixture.ms_until_sent("end 100"), Some(5_000), "a new delegation counts as use");
    }
}

#[test]
fn other_calls_request_no_delegation() {
    let fifo = create_node("5/fifo/", 0o644, FileKind::Fifo, "");
    for request in [create("5/file"), create("/ordinary/"), fifo, unlink("5/a"), stat("5/a"), chmod(5, 0o700)]
    {
        let mut fixture = Fixture::new();
        let call = fixture.call(request.clone());
        fixture.expect(&["call"]);
        assert_eq!(fixture.request("call"), request);
        fixture.respond("call", DONE);
        assert_eq!((fixture.result(call), fixture.delegated.next_wake()), (Some(DONE), None));
    }
    assert_eq!(Fixture::holding().handling(as_bob(create("6/next/"))), Handling::ForwardedAtOnce);
}

#[test]
fn third_change_within_a_second_requests_the_existing_directory() {
    for (gap, expected) in [(999, true), (1_000, false)] {
        let mut fixture = Fixture::new();
        fixture.call(create("10/x"));
        fixture.call(unlink("10/y"));
        fixture.expect(&["call", "call"]);
        fixture.advance_ms(gap);
        let call = fixture.call(rename("12/b", "10/z"));
        assert_eq!(fixture.is_in_flight("acquire"), expected, "{gap}");
        if expected {
            let change = DelegatedChange::BorrowTree { directory: FileId(10), host: "host".into() };
            assert_eq!(fixture.request("acquire"), delegation_request(0, change, StorageOptions::default()));
            fixture.succeed("acquire");
            assert!(
                matches!(fixture.result(call), Some(Ok(_))),
                "the call that waited is served from memory"
            );
            assert_eq!(fixture.status(stat("10/z")).node, FileId(13));
        }
    }
}

#[test]
fn threshold_doubles_with_each_rejection_up_to_a_limit() {
    let mut fixture = Fixture::new();
    for expected in [3, 6, 12, 24, 48, 96, 96] {
        assert_eq!(fixture.changes_until_acquire(), Some(expected));
        fixture.respond("acquire", Err(denied().into()));
        fixture.expect(&["call"]);
        fixture.succeed("call");
    }
}

#[test]
fn threshold_resets_only_after_a_delegation_that_paid_for_its_listing() {
    for (names, steps, expected) in [(0, 7, 12), (0, 8, 3), (94, 8, 3), (95, 8, 12), (95, 9, 3)] {
        let mut fixture = Fixture::new();
        fixture.changes_until_acquire();
        fixture.respond("acquire", Err(denied().into()));
        fixture.changes_until_acquire();
        let more: Vec<_> = (0..names).map(|n| fixture.entry(&format!("old{n}"), 300 + n, None)).collect();
        fixture.respond_with_changed("acquire", |changed| {
            let below = &mut changed.loan.as_mut().unwrap().below;
            below[1].length += names;
            below.extend(more);
        });
        (0..steps).for_each(|n| drop(fixture.call_ok(create(&format!("10/new{n}")))));
        fixture.commit();
        fixture.ms_until_sent("end 100");
        fixture.succeed("end 100");
        assert_eq!(fixture.changes_until_acquire(), Some(expected), "{names} names, {steps} steps");
    }
    let mut fixture = Fixture::holding();
    fixture.ms_until_sent("end 100");
    fixture.succeed("end 100");
    assert_eq!(fixture.changes_until_acquire(), Some(3), "a new directory costs no listing");
}

#[test]
fn burst_in_the_parent_returns_the_delegations_and_then_requests_the_parent() {
    let mut fixture = Fixture::holding();
    fixture.advance_ms(1_000);
    ["5/a", "5/b", "5/c"].into_iter().for_each(|path_text| _ = fixture.call(create(path_text)));
    fixture.expect(&["call", "call", "end 100"]);
    fixture.advance_ms(1_000);
    fixture.succeed("end 100");
    fixture.expect(&["acquire 5 for 0"]);
    fixture.respond("acquire", Err(denied().into()));
    fixture.call(create("5/d"));
    fixture.expect(&["call", "call"]);
}

#[test]
fn removal_of_a_well_used_directory_requests_its_parent() {
    for (steps, removed, next) in
        [(8, "5/top", "acquire 5 for 0"), (7, "5/top", "call"), (8, "101/x", "call")]
    {
        let mut fixture = Fixture::holding();
        (0..steps).for_each(|_| drop(fixture.call_ok(chmod(101, 0o755))));
        fixture.commit();
        fixture.call(rmdir(removed));
        fixture.succeed("end 100");
        fixture.expect(&["end 100", next]);
    }
}

#[test]
fn rejection_returns_the_delegations_only_if_the_program_has_left_them() {
    for (uses_old, next) in [(false, "end 100"), (true, "call")] {
        let mut fixture = Fixture::holding();
        fixture.advance_ms(1_000);
        fixture.call(create("10/x"));
        fixture.call(create("10/y"));
        if uses_old {
            fixture.call_ok(create("101/a"));
        }
        fixture.call(create("10/z"));
        fixture.serve_queue();
        assert_eq!(fixture.take_sent().last().unwrap(), "acquire 10 for 100");
        fixture.respond("acquire", Err(denied().into()));
        fixture.expect(&[next]);
        if !uses_old {
            fixture.succeed("end 100");
            fixture.expect(&["acquire 10 for 0"]);
        }
    }
}

#[test]
fn failed_request_fails_the_call_unless_the_master_can_still_execute_it() {
    let no_delegation =
        MasterError::Protocol("the master neither granted nor rejected the delegation".into());
    let rows = [
        (Err(denied().into()), Err(denied().into())),
        (timed_out(), timed_out()),
        (reply(MasterReply::Changed(Box::default())), Err(no_delegation.into())),
    ];
    for (response, expected) in rows {
        let mut fixture = Fixture::new();
        let call = fixture.call(create("5/top/"));
        fixture.take_sent();
        fixture.respond("acquire", response);
        fixture.expect(&[]);
        assert_eq!(fixture.result(call), Some(expected));
        assert!(requests_delegation(&mut fixture));
    }
}

#[test]
fn delegation_without_a_holder_is_a_protocol_error() {
    let mut fixture = Fixture::new();
    fixture.holder = 0;
    let call = fixture.call(create("5/top/"));
    fixture.succeed("acquire");
    assert!(matches!(fixture.result(call), Some(Err(ClientError::Master(MasterError::Protocol(_))))));
    assert!(fixture.delegated.holding.is_none());
}

#[test]
fn master_without_delegations_is_not_asked_again_for_64_seconds() {
    for (wait, expected) in [(63_999, false), (64_000, true)] {
        let mut fixture = Fixture::new();
        fixture.call(create("5/top/"));
        fixture.respond("acquire", Err(MasterError::Protocol("unknown request".into()).into()));
        assert_eq!(fixture.request("call"), create("5/top/"));
        fixture.advance_ms(wait);
        assert_eq!(requests_delegation(&mut fixture), expected);
    }
}

#[test]
fn change_with_an_unknown_outcome_suspends_requests_for_existing_directories() {
    let unavailable = Err(MasterError::Unavailable("no leader".into()).into());
    for (request, result, wait, expected) in [
        (write(11, 0, "x"), timed_out(), 63_999, None),
        (write(11, 0, "x"), timed_out(), 64_000, Some(3)),
        (set_xattr(11), unavailable, 0, None),
        (chmod(11, 0o600), Err(denied().into()), 0, Some(3)),
        (stat_file(11), timed_out(), 0, Some(3)),
    ] {
        let mut fixture = Fixture::new();
        fixture.call(request.clone());
        fixture.respond("call", result);
        fixture.advance_ms(wait);
        assert_eq!(fixture.changes_until_acquire(), expected, "{request:?} {wait}");
    }
}

#[test]
fn listing_is_not_trusted_for_a_file_that_changed_while_it_was_requested() {
    for (sent_before, done_before, expected) in [
        (true, true, Handling::Served),
        (true, false, Handling::ForwardedAtOnce),
        (false, false, Handling::ForwardedAtOnce),
    ] {
        let mut fixture = Fixture::new();
        let change = sent_before.then(|| fixture.call(write(11, 0, "x")));
        if done_before {
            fixture.succeed("call");
        }
        fixture.call(create("10/x"));
        fixture.call(create("10/y"));
        fixture.call(create("10/a"));
        let change = change.unwrap_or_else(|| fixture.call(write(11, 0, "x")));
        while fixture.result(change).is_none() {
            fixture.succeed("call");
        }
        fixture.succeed("acquire");
        assert_eq!(
            (fixture.handling(stat_file(11)), fixture.handling(stat_file(13))),
            (expected, Handling::Served)
        );
    }
}

#[test]
fn unusable_delegation_is_returned_at_once() {
    type Flaw = fn(&mut Changed);
    let rows: [(&str, Flaw); 4] = [
        ("recalled", |changed| changed.recall = true),
        ("incomplete listing", |changed| changed.loan.as_mut().unwrap().status.length = 1),
        ("other options", |changed| changed.loan.as_mut().unwrap().options.replication = 2),
        ("other group", |changed| changed.loan.as_mut().unwrap().group = "audit".into()),
    ];
    for (name, flaw) in rows {
        let mut fixture = Fixture::holding();
        let call = fixture.call(create("6/next/"));
        fixture.respond_with_changed("acquire", flaw);
        assert_eq!(fixture.take_sent(), ["acquire new for 100", "end 100"], "{name}");
        assert!(matches!(fixture.result(call), Some(Ok(_))), "{name}");
    }
}

#[test]
fn delegations_are_returned_when_there_are_256() {
    let mut fixture = Fixture::holding();
    for count in 2..=256 {
        // Not a burst, which would request an existing directory.
        fixture.delegated.burst = Burst::default();
        fixture.call(create(&format!("6/d{count}/")));
        fixture.succeed("acquire");
        assert_eq!(fixture.is_in_flight("end 100"), count == 256, "{count}");
    }
}

/// Recalls the delegations, by a renewal or by the response to steps, and lets the mount return them.
fn recall(fixture: &mut Fixture, by_steps: bool) {
    fixture.call_ok(chmod(101, 0o755));
    fixture.renewal = None;
    fixture.ms_until_sent("renew");
    if !by_steps {
        fixture.respond("renew", renewed(true));
        // The master repeats the recall until the delegations are returned.
        fixture.ms_until_sent("renew");
    }
    fixture.respond_with_changed("steps", |changed| changed.recall = true);
    fixture.respond("renew", renewed(true));
    fixture.succeed("end 100");
}

#[test]
fn recall_pauses_requests_for_a_second() {
    for (by_steps, pause) in [(false, 900), (true, 1_000)] {
        for (wait, expected) in [(pause - 1, false), (pause, true)] {
            let mut fixture = Fixture::holding();
            recall(&mut fixture, by_steps);
            fixture.advance_ms(wait);
            assert_eq!(requests_delegation(&mut fixture), expected, "{by_steps} {wait}");
        }
    }
}

#[test]
fn pause_doubles_unless_a_delegation_was_returned_undisturbed() {
    for (is_undisturbed, expected) in [(false, false), (true, true)] {
        let mut fixture = Fixture::holding();
        recall(&mut fixture, true);
        fixture.advance_ms(1_000);
        fixture.renewal = Some(renewed(false));
        if is_undisturbed {
            fixture.call(create("5/idle/"));
            fixture.succeed("acquire");
            fixture.ms_until_sent("end 100");
            fixture.succeed("end 100");
        }
        fixture.call(create("5/again/"));
        fixture.respond_with_changed("acquire", |changed| {
            changed.loan.as_mut().unwrap().status.node = FileId(101)
        });
        recall(&mut fixture, true);
        fixture.advance_ms(1_000);
        assert_eq!(requests_delegation(&mut fixture), expected);
    }
}

#[test]
fn recall_that_a_change_of_the_mount_waits_for_causes_no_pause() {
    for (request, is_done, expected) in [
        (chmod(5, 0o700), false, true),
        (set_mtime(5, UnixNs::EPOCH), false, true),
        (rename("/a", "/b"), false, true),
        (chmod(5, 0o700), true, false),
        (stat_file(5), false, false),
    ] {
        let mut fixture = Fixture::holding();
        fixture.call(request.clone());
        if is_done {
            fixture.succeed("call");
        }
        recall(&mut fixture, false);
        assert_eq!(requests_delegation(&mut fixture), expected, "{request:?}");
    }
}
