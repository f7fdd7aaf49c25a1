//! Calls while the queue is blocked because the cluster is full.

use super::Handling::*;
use super::*;

/// The committed `a` (1000), and `b` (1001), whose data has just been queued and finds no space.
fn short_of_space() -> Fixture {
    let mut fixture = Fixture::with_file();
    fixture.call_ok(create("101/b"));
    fixture.commit();
    fixture.advance_ms(50);
    fixture.call_ok(write(1001, 0, "abc"));
    fixture.renewal = Some(Err(NO_SPACE.into()));
    fixture
}

fn block(fixture: &mut Fixture) {
    fixture.advance_ms(5_000);
    fixture.call_ok(delegation_call(DelegationCall::Saved));
    fixture.take_sent();
}

fn blocked() -> Fixture {
    let mut fixture = short_of_space();
    block(&mut fixture);
    fixture
}

fn names(fixture: &mut Fixture) -> Vec<String> {
    match fixture.call_ok(list("101")) {
        ClientResponse::Master(MasterReply::Entries { entries, .. }) => {
            entries.into_iter().map(|entry| entry.path).collect()
        }
        other => panic!("a listing, not {other:?}"),
    }
}

#[test]
fn calls_overtake_the_queue_only_once_it_is_late_and_saved() {
    let mut fixture = short_of_space();
    fixture.advance_ms(100);
    let read = fixture.call(open(1000));
    fixture.advance_ms(4_899);
    assert_eq!(fixture.poll(false), QueueReport::Pending);
    fixture.advance_ms(1);
    assert!(matches!(fixture.poll(false), QueueReport::Copy(_)));
    fixture.expect(&["begin"]);
    fixture.call_ok(delegation_call(DelegationCall::Saved));
    assert_eq!((fixture.request("call"), fixture.result(read)), (open(1000), None));
    assert_eq!(fixture.poll(false), QueueReport::Pending);
}

#[test]
fn copy_that_was_saved_while_changes_were_still_queued_does_not_count() {
    let mut fixture = short_of_space();
    fixture.call_ok(delegation_call(DelegationCall::Saved));
    fixture.advance_ms(5_000);
    assert!(matches!(fixture.poll(false), QueueReport::Copy(_)));
}

#[test]
fn late_queue_is_not_blocked_while_the_cluster_has_space() {
    let mut fixture = blocked();
    fixture.renewal = Some(renewed(false));
    fixture.advance_ms(100);
    assert_eq!(fixture.handling(open(1000)), ForwardedAfterCommit);
    let mut fixture = short_of_space();
    fixture.renewal = Some(renewed(false));
    fixture.advance_ms(6_000);
    assert_eq!(fixture.poll(false), QueueReport::Pending);
}

#[test]
fn reads_and_calls_that_free_space_overtake_and_other_changes_fail() {
    let freeing_edits = [
        FileEdit::Guard { holder: FileId(1) },
        FileEdit::Hole { offset: 0, length: 1 },
        FileEdit::Stamp { modified: UnixMs(1) },
        FileEdit::StampNs { modified: UnixNs::EPOCH },
    ];
    let no_space = || Failed(NO_SPACE.into());
    let rows = vec![
        (stat("101/b"), Served),
        (list("101"), Served),
        (stat("6/x"), ForwardedAtOnce),
        (open(99), ForwardedAtOnce),
        (open(1000), ForwardedAtOnce),
        (as_bob(stat("101/a")), ForwardedAtOnce),
        (unlink("101/a"), ForwardedAtOnce),
        (unlink("6/x"), ForwardedAtOnce),
        (unlink("101/b"), Served),
        (unlink_keeping("101/b", Some(60_001)), ForwardedAfterReturn),
        (as_bob(unlink("101/b")), ForwardedAfterReturn),
        (master(MasterRequest::PurgeTrash { entries: Vec::new() }), ForwardedAtOnce),
        (hold(1001), ForwardedAtOnce),
        (truncate(1000, 0), ForwardedAtOnce),
        (edit(1000, &freeing_edits), ForwardedAtOnce),
        (truncate(1001, 0), no_space()),
        (edit(1000, &[FileEdit::Cut { length: 0 }, data_at(0, "x")]), no_space()),
        (create("101/c"), no_space()),
        (chmod(99, 0o600), no_space()),
    ];
    assert_handling(blocked, rows);
    for request in [open(1001), open(2000), as_bob(stat("101/b")), set_lock(1000)] {
        assert!(
            matches!(blocked().handling(request.clone()), ForwardedAfterCommit | ForwardedAfterReturn),
            "{request:?}"
        );
    }
}

#[test]
fn lookup_that_goes_to_the_master_names_the_file_by_id() {
    let mut fixture = blocked();
    fixture.call(truncate(1000, 0));
    fixture.succeed("call");
    assert_eq!(names(&mut fixture), ["a", "b"], "the master's listing would lack queued names");
    fixture.call(stat("101/a"));
    assert_eq!(fixture.request("call"), stat_file(1000));
}

#[test]
fn file_whose_change_never_left_is_served_from_memory_again() {
    let mut fixture = short_of_space();
    let change = fixture.call(set_xattr(1001));
    block(&mut fixture);
    assert_eq!(fixture.result(change), Some(Err(NO_SPACE.into())));
    assert_eq!(fixture.status(stat("101/b")).length, 3);
}

#[test]
fn deletion_that_overtook_the_queue_removes_the_name_only_if_it_succeeded() {
    let rows: [(_, &[_]); 2] = [(DONE, &["b"]), (Err(denied().into()), &["a", "b"])];
    for (result, expected) in rows {
        let mut fixture = blocked();
        fixture.call(unlink("101/a"));
        fixture.respond("call", result);
        assert_eq!(names(&mut fixture), expected);
        assert_eq!(fixture.status(stat_file(101)).length, expected.len() as u64);
        assert_eq!(fixture.call_now(stat_file(1000)).is_some(), expected.len() == 2);
        assert!(fixture.delegated.deletions_in_flight.is_empty());
    }
    let mut fixture = blocked();
    fixture.call(rmdir("5/top"));
    fixture.succeed("call");
    assert_eq!(fixture.handling(stat("5/top")), ForwardedAtOnce);
}

#[test]
fn permanent_deletion_drops_the_queued_data_and_so_unblocks_the_queue() {
    let mut fixture = blocked();
    fixture.call_ok(unlink("101/b"));
    fixture.expect(&[]);
    let mut fixture = short_of_space();
    let written = fixture.clock();
    block(&mut fixture);
    fixture.call_ok(unlink_keeping("101/b", Some(0)));
    fixture.expect(&["steps 2..4 in 0"]);
    let edits = vec![Edit::Stamp { file: FileId(1001), modified: written }];
    assert_eq!(fixture.steps()[0].change, DelegatedChange::Edits { edits });
    assert_eq!(fixture.steps()[1].number, FileId(1002));
    fixture.respond("begin", Err(NO_SPACE.into()));
    fixture.advance_ms(1_000);
    fixture.expect(&[]);
}

#[test]
fn emptied_file_is_not_committed_while_its_deletion_waits_behind_other_data() {
    let mut fixture = short_of_space();
    fixture.call_ok(write(1000, 0, "de"));
    block(&mut fixture);
    fixture.call_ok(unlink_keeping("101/b", Some(0)));
    fixture.expect(&[]);
    fixture.serve_queue();
    assert_eq!(fixture.take_sent()[..3], ["open 200", "append 2 to 200", "steps 2..5 in 200"]);
}

#[test]
fn queue_stays_blocked_when_its_oldest_step_is_committed() {
    let mut fixture = Fixture::with_file();
    fixture.advance_ms(75);
    fixture.call_ok(create("101/b"));
    fixture.advance_ms(4_000);
    fixture.call_ok(write(1001, 0, "abc"));
    fixture.renewal = Some(Err(NO_SPACE.into()));
    fixture.advance_ms(1_000);
    fixture.call_ok(delegation_call(DelegationCall::Saved));
    fixture.succeed("steps 1..2");
    assert_eq!(fixture.handling(open(1000)), ForwardedAtOnce);
}
