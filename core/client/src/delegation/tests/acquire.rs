//! When a mount requests a delegation, and what it does with the response.

use super::*;

fn borrow_request(holder: u64, change: DelegatedChange, options: StorageOptions) -> ClientRequest {
    let steps = vec![Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }];
    master(MasterRequest::Changes { holder: FileId(holder), pack: FileId(0), first: 0, steps, options })
}

/// Whether a new directory is requested as a delegation now.
fn requests_delegation(f: &mut Fixture) -> bool {
    f.call(make("6/next/"));
    f.is_in_flight("acquire")
}

#[test]
fn new_directory_is_created_by_one_request_for_a_delegation() {
    let mut f = Fixture::new();
    f.local(control(DelegationCall::Begin { host: "other".into(), options: STORED }));
    let call = f.call(make("5/top/"));
    f.expect(&["level", "acquire new for 0"]);
    let change = DelegatedChange::Borrow { path: path("5/top/"), mode: 0o755, host: "other".into() };
    assert_eq!(f.request("acquire"), borrow_request(0, change, STORED));
    f.call(make("5/concurrent/"));
    f.expect(&["call"]);
    f.succeed("acquire");
    assert_eq!(f.result(call), Some(reply(MasterReply::Status(f.entry("top", 101, Some(0))))));
    f.expect(&[]);
}

#[test]
fn further_directories_join_the_holder_and_the_level_is_requested_until_it_suffices() {
    let rows: [(_, &[_]); 2] =
        [(levels::SAFETY, &["acquire new for 100"]), (levels::JOINED, &["level", "acquire new for 100"])];
    for (level, expected) in rows {
        let mut f = Fixture::new().with_top(level, |_| {});
        f.pass(4_000);
        f.call(make("6/next/"));
        f.expect(expected);
        f.succeed("acquire");
        f.status(stat("5/top"));
        assert_eq!(f.status(stat("6/next")).node, FileId(102));
        assert_eq!(f.time_to("end 100"), Some(5_000), "a new delegation counts as use");
    }
}

#[test]
fn other_calls_request_no_delegation() {
    let fifo = make_node("5/fifo/", 0o644, FileKind::Fifo, "");
    for request in [make("5/file"), make("/ordinary/"), fifo, unlink("5/a"), stat("5/a"), chmod(5, 0o700)] {
        let mut f = Fixture::new();
        let call = f.call(request.clone());
        f.expect(&["call"]);
        assert_eq!(f.request("call"), request);
        f.respond("call", DONE);
        assert_eq!((f.result(call), f.mount.next_wake()), (Some(DONE), None));
    }
    assert_eq!(Fixture::holding().fate(as_bob(make("6/next/"))), Fate::AtOnce);
}

#[test]
fn third_change_within_a_second_requests_the_existing_directory() {
    for (gap, expected) in [(999, true), (1_000, false)] {
        let mut f = Fixture::new();
        f.call(make("10/x"));
        f.call(unlink("10/y"));
        f.expect(&["call", "call"]);
        f.pass(gap);
        let call = f.call(rename("12/b", "10/z"));
        assert_eq!(f.is_in_flight("acquire"), expected, "{gap}");
        if expected {
            let change = DelegatedChange::BorrowTree { directory: FileId(10), host: "host".into() };
            assert_eq!(f.request("acquire"), borrow_request(0, change, StorageOptions::default()));
            f.succeed("acquire");
            assert!(matches!(f.result(call), Some(Ok(_))), "the call that waited is served from memory");
            assert_eq!(f.status(stat("10/z")).node, FileId(13));
        }
    }
}

#[test]
fn threshold_doubles_with_each_rejection_up_to_a_limit() {
    let mut f = Fixture::new();
    for expected in [3, 6, 12, 24, 48, 96, 96] {
        assert_eq!(f.burst(), Some(expected));
        f.respond("acquire", Err(denied().into()));
        f.expect(&["call"]);
        f.succeed("call");
    }
}

#[test]
fn threshold_resets_only_after_a_delegation_that_paid_for_its_listing() {
    for (names, steps, expected) in [(0, 7, 12), (0, 8, 3), (94, 8, 3), (95, 8, 12), (95, 9, 3)] {
        let mut f = Fixture::new();
        f.burst();
        f.respond("acquire", Err(denied().into()));
        f.burst();
        let more: Vec<_> = (0..names).map(|n| f.entry(&format!("old{n}"), 300 + n, None)).collect();
        f.changed("acquire", |changed| {
            let below = &mut changed.loan.as_mut().unwrap().below;
            below[1].length += names;
            below.extend(more);
        });
        (0..steps).for_each(|n| drop(f.local(make(&format!("10/new{n}")))));
        f.commit();
        f.time_to("end 100");
        f.succeed("end 100");
        assert_eq!(f.burst(), Some(expected), "{names} names, {steps} steps");
    }
    let mut f = Fixture::holding();
    f.time_to("end 100");
    f.succeed("end 100");
    assert_eq!(f.burst(), Some(3), "a new directory costs no listing");
}

#[test]
fn burst_in_the_parent_returns_the_delegations_and_then_requests_the_parent() {
    let mut f = Fixture::holding();
    f.pass(1_000);
    ["5/a", "5/b", "5/c"].into_iter().for_each(|at| _ = f.call(make(at)));
    f.expect(&["call", "call", "end 100"]);
    f.pass(1_000);
    f.succeed("end 100");
    f.expect(&["acquire 5 for 0"]);
    f.respond("acquire", Err(denied().into()));
    f.call(make("5/d"));
    f.expect(&["call", "call"]);
}

#[test]
fn removal_of_a_well_used_directory_requests_its_parent() {
    for (steps, removed, next) in
        [(8, "5/top", "acquire 5 for 0"), (7, "5/top", "call"), (8, "101/x", "call")]
    {
        let mut f = Fixture::holding();
        (0..steps).for_each(|_| drop(f.local(chmod(101, 0o755))));
        f.commit();
        f.call(rmdir(removed));
        f.succeed("end 100");
        f.expect(&["end 100", next]);
    }
}

#[test]
fn rejection_returns_the_delegations_only_if_the_program_has_left_them() {
    for (uses_old, next) in [(false, "end 100"), (true, "call")] {
        let mut f = Fixture::holding();
        f.pass(1_000);
        f.call(make("10/x"));
        f.call(make("10/y"));
        if uses_old {
            f.local(make("101/a"));
        }
        f.call(make("10/z"));
        f.serve_queue();
        assert_eq!(f.sent().last().unwrap(), "acquire 10 for 100");
        f.respond("acquire", Err(denied().into()));
        f.expect(&[next]);
        if !uses_old {
            f.succeed("end 100");
            f.expect(&["acquire 10 for 0"]);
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
        let mut f = Fixture::new();
        let call = f.call(make("5/top/"));
        f.sent();
        f.respond("acquire", response);
        f.expect(&[]);
        assert_eq!(f.result(call), Some(expected));
        assert!(requests_delegation(&mut f));
    }
}

#[test]
fn master_without_delegations_is_not_asked_again_for_64_seconds() {
    for (wait, expected) in [(63_999, false), (64_000, true)] {
        let mut f = Fixture::new();
        f.call(make("5/top/"));
        f.respond("acquire", Err(MasterError::Protocol("unknown request".into()).into()));
        assert_eq!(f.request("call"), make("5/top/"));
        f.pass(wait);
        assert_eq!(requests_delegation(&mut f), expected);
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
        let mut f = Fixture::new();
        f.call(request.clone());
        f.respond("call", result);
        f.pass(wait);
        assert_eq!(f.burst(), expected, "{request:?} {wait}");
    }
}

#[test]
fn listing_is_not_trusted_for_a_file_that_changed_while_it_was_requested() {
    for (sent_before, done_before, expected) in
        [(true, true, Fate::Served), (true, false, Fate::AtOnce), (false, false, Fate::AtOnce)]
    {
        let mut f = Fixture::new();
        let change = sent_before.then(|| f.call(write(11, 0, "x")));
        if done_before {
            f.succeed("call");
        }
        f.call(make("10/x"));
        f.call(make("10/y"));
        f.call(make("10/a"));
        let change = change.unwrap_or_else(|| f.call(write(11, 0, "x")));
        while f.result(change).is_none() {
            f.succeed("call");
        }
        f.succeed("acquire");
        assert_eq!((f.fate(stat_file(11)), f.fate(stat_file(13))), (expected, Fate::Served));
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
        let mut f = Fixture::holding();
        let call = f.call(make("6/next/"));
        f.changed("acquire", flaw);
        assert_eq!(f.sent(), ["acquire new for 100", "end 100"], "{name}");
        assert!(matches!(f.result(call), Some(Ok(_))), "{name}");
    }
}

#[test]
fn delegations_are_returned_when_there_are_256() {
    let mut f = Fixture::holding();
    for count in 2..=256 {
        // Not a burst, which would request an existing directory.
        f.mount.streak = Streak::default();
        f.call(make(&format!("6/d{count}/")));
        f.succeed("acquire");
        assert_eq!(f.is_in_flight("end 100"), count == 256, "{count}");
    }
}

/// Recalls the delegations, by a renewal or by the response to steps, and lets the mount return them.
fn recall(f: &mut Fixture, by_steps: bool) {
    f.local(chmod(101, 0o755));
    f.renewal = None;
    f.time_to("renew");
    if !by_steps {
        f.respond("renew", renewed(true));
        // The master repeats the recall until the delegations are returned.
        f.time_to("renew");
    }
    f.changed("steps", |changed| changed.recall = true);
    f.respond("renew", renewed(true));
    f.succeed("end 100");
}

#[test]
fn recall_pauses_requests_for_a_second() {
    for (by_steps, pause) in [(false, 900), (true, 1_000)] {
        for (wait, expected) in [(pause - 1, false), (pause, true)] {
            let mut f = Fixture::holding();
            recall(&mut f, by_steps);
            f.pass(wait);
            assert_eq!(requests_delegation(&mut f), expected, "{by_steps} {wait}");
        }
    }
}

#[test]
fn pause_doubles_unless_a_delegation_was_returned_undisturbed() {
    for (is_undisturbed, expected) in [(false, false), (true, true)] {
        let mut f = Fixture::holding();
        recall(&mut f, true);
        f.pass(1_000);
        f.renewal = Some(renewed(false));
        if is_undisturbed {
            f.call(make("5/idle/"));
            f.succeed("acquire");
            f.time_to("end 100");
            f.succeed("end 100");
        }
        f.call(make("5/again/"));
        f.changed("acquire", |changed| changed.loan.as_mut().unwrap().status.node = FileId(101));
        recall(&mut f, true);
        f.pass(1_000);
        assert_eq!(requests_delegation(&mut f), expected);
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
        let mut f = Fixture::holding();
        f.call(request.clone());
        if is_done {
            f.succeed("call");
        }
        recall(&mut f, false);
        assert_eq!(requests_delegation(&mut f), expected, "{request:?}");
    }
}
