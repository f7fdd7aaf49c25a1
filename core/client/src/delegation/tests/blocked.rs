//! Calls while the queue is blocked because the cluster is full.

use super::Fate::*;
use super::*;

/// The committed `a` (1000), and `b` (1001), whose data has just been queued and finds no space.
fn short_of_space() -> Fixture {
    let mut f = Fixture::with_file();
    f.local(make("101/b"));
    f.commit();
    f.pass(50);
    f.local(write(1001, 0, "abc"));
    f.renewal = Some(Err(FULL.into()));
    f
}

fn block(f: &mut Fixture) {
    f.pass(5_000);
    f.local(control(DelegationCall::Saved));
    f.sent();
}

fn blocked() -> Fixture {
    let mut f = short_of_space();
    block(&mut f);
    f
}

fn names(f: &mut Fixture) -> Vec<String> {
    match f.local(list("101")) {
        ClientResponse::Master(MasterReply::Entries { entries, .. }) => {
            entries.into_iter().map(|entry| entry.path).collect()
        }
        other => panic!("a listing, not {other:?}"),
    }
}

#[test]
fn calls_overtake_the_queue_only_once_it_is_late_and_saved() {
    let mut f = short_of_space();
    f.pass(100);
    let read = f.call(open(1000));
    f.pass(4_899);
    assert_eq!(f.poll(false), QueueReport::Pending);
    f.pass(1);
    assert!(matches!(f.poll(false), QueueReport::Copy(_)));
    f.expect(&["begin"]);
    f.local(control(DelegationCall::Saved));
    assert_eq!((f.request("call"), f.result(read)), (open(1000), None));
    assert_eq!(f.poll(false), QueueReport::Pending);
}

#[test]
fn copy_that_was_saved_while_changes_were_still_queued_does_not_count() {
    let mut f = short_of_space();
    f.local(control(DelegationCall::Saved));
    f.pass(5_000);
    assert!(matches!(f.poll(false), QueueReport::Copy(_)));
}

#[test]
fn late_queue_is_not_blocked_while_the_cluster_has_space() {
    let mut f = blocked();
    f.renewal = Some(renewed(false));
    f.pass(100);
    assert_eq!(f.fate(open(1000)), AfterCommit);
    let mut f = short_of_space();
    f.renewal = Some(renewed(false));
    f.pass(6_000);
    assert_eq!(f.poll(false), QueueReport::Pending);
}

#[test]
fn reads_and_calls_that_free_space_overtake_and_other_changes_fail() {
    let frees = [
        FileEdit::Guard { holder: FileId(1) },
        FileEdit::Hole { offset: 0, length: 1 },
        FileEdit::Stamp { modified: UnixMs(1) },
        FileEdit::StampNs { modified: UnixNs::EPOCH },
    ];
    let full = || Failed(FULL.into());
    let rows = vec![
        (stat("101/b"), Served),
        (list("101"), Served),
        (stat("6/x"), AtOnce),
        (open(99), AtOnce),
        (open(1000), AtOnce),
        (as_bob(stat("101/a")), AtOnce),
        (unlink("101/a"), AtOnce),
        (unlink("6/x"), AtOnce),
        (unlink("101/b"), Served),
        (unlink_keeping("101/b", Some(60_001)), AfterReturn),
        (as_bob(unlink("101/b")), AfterReturn),
        (master(MasterRequest::PurgeTrash { entries: Vec::new() }), AtOnce),
        (hold(1001), AtOnce),
        (cut(1000, 0), AtOnce),
        (edit(1000, &frees), AtOnce),
        (cut(1001, 0), full()),
        (edit(1000, &[FileEdit::Cut { length: 0 }, data_at(0, "x")]), full()),
        (make("101/c"), full()),
        (chmod(99, 0o600), full()),
    ];
    assert_fates(blocked, rows);
    for request in [open(1001), open(2000), as_bob(stat("101/b")), set_lock(1000)] {
        assert!(matches!(blocked().fate(request.clone()), AfterCommit | AfterReturn), "{request:?}");
    }
}

#[test]
fn lookup_that_goes_to_the_master_names_the_file_by_id() {
    let mut f = blocked();
    f.call(cut(1000, 0));
    f.succeed("call");
    assert_eq!(names(&mut f), ["a", "b"], "the master's listing would lack queued names");
    f.call(stat("101/a"));
    assert_eq!(f.request("call"), stat_file(1000));
}

#[test]
fn file_whose_change_never_left_is_served_from_memory_again() {
    let mut f = short_of_space();
    let change = f.call(set_xattr(1001));
    block(&mut f);
    assert_eq!(f.result(change), Some(Err(FULL.into())));
    assert_eq!(f.status(stat("101/b")).length, 3);
}

#[test]
fn deletion_that_overtook_the_queue_removes_the_name_only_if_it_succeeded() {
    let rows: [(_, &[_]); 2] = [(DONE, &["b"]), (Err(denied().into()), &["a", "b"])];
    for (result, expected) in rows {
        let mut f = blocked();
        f.call(unlink("101/a"));
        f.respond("call", result);
        assert_eq!(names(&mut f), expected);
        assert_eq!(f.status(stat_file(101)).length, expected.len() as u64);
        assert_eq!(f.ask(stat_file(1000)).is_some(), expected.len() == 2);
        assert!(f.mount.deleting.is_empty());
    }
    let mut f = blocked();
    f.call(rmdir("5/top"));
    f.succeed("call");
    assert_eq!(f.fate(stat("5/top")), AtOnce);
}

#[test]
fn permanent_deletion_drops_the_queued_data_and_so_unblocks_the_queue() {
    let mut f = blocked();
    f.local(unlink("101/b"));
    f.expect(&[]);
    let mut f = short_of_space();
    let written = f.clock();
    block(&mut f);
    f.local(unlink_keeping("101/b", Some(0)));
    f.expect(&["steps 2..4 in 0"]);
    let edits = vec![Edit::Stamp { file: FileId(1001), modified: written }];
    assert_eq!(f.steps()[0].change, DelegatedChange::Edits { edits });
    assert_eq!(f.steps()[1].number, FileId(1002));
    f.respond("begin", Err(FULL.into()));
    f.pass(1_000);
    f.expect(&[]);
}

#[test]
fn emptied_file_is_not_committed_while_its_deletion_waits_behind_other_data() {
    let mut f = short_of_space();
    f.local(write(1000, 0, "de"));
    block(&mut f);
    f.local(unlink_keeping("101/b", Some(0)));
    f.expect(&[]);
    f.serve_queue();
    assert_eq!(f.sent()[..3], ["open 200", "append 2 to 200", "steps 2..5 in 200"]);
}

#[test]
fn queue_stays_blocked_when_its_oldest_step_is_committed() {
    let mut f = Fixture::with_file();
    f.pass(75);
    f.local(make("101/b"));
    f.pass(4_000);
    f.local(write(1001, 0, "abc"));
    f.renewal = Some(Err(FULL.into()));
    f.pass(1_000);
    f.local(control(DelegationCall::Saved));
    f.succeed("steps 1..2");
    assert_eq!(f.fate(open(1000)), AtOnce);
}
