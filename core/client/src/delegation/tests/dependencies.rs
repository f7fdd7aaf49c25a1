//! Which calls are served from memory, and what the others wait for before they go to the master.

use super::Handling::*;
use super::*;

/// Directory 101 with the uncommitted `a` (1000), `sub` (1001), `sub/c` (1002) and the symbolic link `l`
/// (1003).
fn populated(mut fixture: Fixture) -> Fixture {
    for request in [create("101/a"), create("101/sub/"), create("1001/c"), symlink("101/l", "a")] {
        fixture.call_ok(request);
    }
    fixture
}

fn with_queued_changes() -> Fixture {
    populated(Fixture::holding())
}

fn symlink(path_text: &str, target: &str) -> ClientRequest {
    create_node(path_text, 0o777, FileKind::Link, target)
}

fn not_found(path_text: &str) -> Handling {
    Failed(MasterError::NotFound(path(path_text)).into())
}

#[test]
fn reads_wait_only_if_they_may_see_a_queued_change() {
    let test_lock = MasterRequest::TestLock { holder: FileId(1), file: FileId(1000), lock: Lock::default() };
    let locate = |file| master(MasterRequest::LocateFile { file: FileId(file), offset: 0, length: 1 });
    let rows = vec![
        (stat("101"), Served),
        (stat("101/a"), Served),
        (stat("101/sub/c"), Served),
        (stat("5/top"), Served),
        (stat("5/top/sub/c"), Served),
        (stat_file(1002), Served),
        (list("1001"), Served),
        (stat("101/x"), not_found("5/top/x")),
        (stat("1001/x/y"), not_found("5/top/sub/x/y")),
        (stat("5/top/x"), not_found("5/top/x")),
        (stat("101/l/x"), ForwardedAfterCommit),
        (stat("101/.snapshot"), ForwardedAfterCommit),
        (stat("101/.."), ForwardedAfterCommit),
        (stat("5/top/a/x"), ForwardedAfterCommit),
        (stat(&format!("101/{}", "x".repeat(100))), ForwardedAfterCommit),
        (stat("/ordinary"), ForwardedAfterCommit),
        (stat("5/topmost"), ForwardedAtOnce),
        (stat("6/top"), ForwardedAtOnce),
        (stat("6/x/y"), ForwardedAtOnce),
        (list("5"), ForwardedAfterCommit),
        (list("5/top"), ForwardedAfterCommit),
        (list("101/sub"), ForwardedAfterCommit),
        (list("1000"), ForwardedAfterCommit),
        (list("2/x/top"), ForwardedAfterCommit),
        (list("6"), ForwardedAtOnce),
        (stat_file(99), ForwardedAtOnce),
        (stat_file(2000), ForwardedAfterCommit),
        (open(1000), ForwardedAfterCommit),
        (open(99), ForwardedAtOnce),
        (locate(1000), ForwardedAfterCommit),
        (locate(99), ForwardedAtOnce),
        (master(MasterRequest::Xattrs { file: FileId(99) }), ForwardedAtOnce),
        (master(MasterRequest::StatFileSystem { file: FileId(99) }), ForwardedAtOnce),
        (hold(1000), ForwardedAfterCommit),
        (hold(99), ForwardedAtOnce),
        (master(MasterRequest::LocateSmallFiles { path: path("101"), after: None }), ForwardedAtOnce),
        (master(test_lock), ForwardedAtOnce),
        (master(MasterRequest::ClusterStatus), ForwardedAtOnce),
        (master(MasterRequest::Masters), ForwardedAtOnce),
        (master(MasterRequest::FeatureLevel), ForwardedAtOnce),
        (ClientRequest::Read { handle: HandleId(1), offset: 0, length: 1 }, ForwardedAtOnce),
        (ClientRequest::Release { handle: HandleId(1) }, ForwardedAtOnce),
        (ClientRequest::Age, ForwardedAtOnce),
        (as_bob(stat("101/a")), ForwardedAfterCommit),
        (as_bob(stat("2/x/top/a")), ForwardedAfterCommit),
    ];
    assert_handling(with_queued_changes, rows);
}

#[test]
fn change_of_names_that_memory_cannot_decide_waits_for_the_return() {
    let kind = FileKind::Regular;
    let target = String::new();
    let file = FileId(101);
    let other_options =
        MasterRequest::MakeNode { path: path("101/x"), mode: 0o644, kind, target, options: STORAGE_OPTIONS };
    let moved = |replace, keep_ms| {
        master(MasterRequest::Move { from: path("101/a"), to: path("1001/c"), replace, keep_ms })
    };
    let link = |file, to| master(MasterRequest::Link { file: FileId(file), to: path(to) });
    let exchange =
        |first, second| master(MasterRequest::Exchange { first: path(first), second: path(second) });
    let named = |directory, bytes| create(&format!("{directory}/{}", "x".repeat(bytes)));
    let acl =
        MasterRequest::SetAcl { file, access: None, default: None, remove_default: true, expected: None };
    let rows = vec![
        (create("101/a"), Failed(MasterError::AlreadyExists(path("101/a")).into())),
        (rmdir("101/sub"), Failed(MasterError::NotEmpty(path("101/sub")).into())),
        (named(101, 99), Served),
        (named(101, 100), ForwardedAfterReturn),
        (named(1001, 95), Served),
        (named(1001, 96), ForwardedAfterReturn),
        (create(&format!("101/{}", cairn_core_types::name::escape(b"\xff"))), Served),
        (create("101/.snapshot"), ForwardedAfterReturn),
        (create("101/sub/x"), ForwardedAfterReturn),
        (create("1000/x"), ForwardedAfterReturn),
        (create("5/top/"), ForwardedAfterReturn),
        (master(other_options), ForwardedAfterReturn),
        (create_node("101/x", 0o644, FileKind::Fifo, ""), ForwardedAfterReturn),
        (create_node("101/x", 0o644, FileKind::Regular, "target"), ForwardedAfterReturn),
        (create_node("101/x/", 0o755, FileKind::Regular, "target"), ForwardedAfterReturn),
        (symlink("101/x", &"t".repeat(4_096)), Served),
        (symlink("101/x", &"t".repeat(4_097)), ForwardedAfterReturn),
        (symlink("101/x", ""), ForwardedAfterReturn),
        (symlink("101/x", "t\0"), ForwardedAfterReturn),
        (symlink("101/x/", "t"), ForwardedAfterReturn),
        (unlink_keeping("101/a", Some(60_000)), Served),
        (unlink_keeping("101/a", Some(60_001)), ForwardedAfterReturn),
        (unlink("101/x"), ForwardedAfterReturn),
        (unlink("101/sub"), ForwardedAfterReturn),
        (rmdir("101/a"), ForwardedAfterReturn),
        (rmdir("5/top"), ForwardedAfterReturn),
        (moved(true, Some(60_000)), Served),
        (moved(true, Some(60_001)), ForwardedAfterReturn),
        (moved(false, None), ForwardedAfterReturn),
        (rename("101/a", "101/a"), ForwardedAfterReturn),
        (rename("101/a", "101/sub"), ForwardedAfterReturn),
        (rename("101/sub", "101/x"), ForwardedAfterReturn),
        (rename("101/a", "6/x"), ForwardedAfterReturn),
        (rename("6/x", "101/x"), ForwardedAfterReturn),
        (rename("6/x", "6/y"), ForwardedAfterCommit),
        (create("6/x"), ForwardedAfterCommit),
        (link(1000, "6/x"), ForwardedAfterReturn),
        (link(99, "101/x"), ForwardedAfterReturn),
        (link(99, "6/x"), ForwardedAfterCommit),
        (exchange("6/x", "101/a"), ForwardedAfterReturn),
        (
            master(MasterRequest::MakeUnnamed { directory: path("101"), mode: 0, options: STORAGE_OPTIONS }),
            ForwardedAfterReturn,
        ),
        (master(acl), ForwardedAfterReturn),
        (set_xattr(1001), ForwardedAfterReturn),
        (as_bob(create("101/x")), ForwardedAfterReturn),
    ];
    assert_handling(with_queued_changes, rows);
}

#[test]
fn change_of_a_file_that_memory_cannot_decide_waits_for_the_commit() {
    let stored_as = |storage| ClientRequest::Edit {
        file: FileId(1000),
        storage,
        pack_key: <_>::default(),
        edits: vec![data_at(0, "x")],
    };
    let cuts = |count| edit(1000, &vec![FileEdit::Cut { length: 0 }; count]);
    let rows = vec![
        (write(1000, 0, "x"), Served),
        (write(1000, 1, "x"), ForwardedAfterCommit),
        (write(1003, 0, "x"), ForwardedAfterCommit),
        (write(1001, 0, "x"), ForwardedAfterReturn),
        (write(99, 0, "x"), ForwardedAfterCommit),
        (stored_as((4, 2)), ForwardedAfterCommit),
        (stored_as((3, 3)), ForwardedAfterCommit),
        (cuts(0), ForwardedAfterCommit),
        (cuts(64), Served),
        (cuts(65), ForwardedAfterCommit),
        (edit(1000, &[FileEdit::Hole { offset: 0, length: 1 }]), ForwardedAfterCommit),
        (chmod(1000, 0o7777), Served),
        (chmod(1000, 0o10644), ForwardedAfterCommit),
        (chmod(1000, 0o640), ServedAfterCommit),
        (set_attributes(1000, None, Some("bob"), None), ForwardedAfterCommit),
        (set_attributes(1000, None, None, Some("audit")), ForwardedAfterCommit),
        (set_xattr(1000), ForwardedAfterCommit),
        (set_lock(99), ForwardedAfterCommit),
    ];
    assert_handling(with_queued_changes, rows);
}

#[test]
fn root_waits_for_the_commit_only_if_it_takes_permissions_away() {
    let root = |owner, mode| {
        move || {
            let mut fixture = populated(Fixture::as_user("root").with_new_directory(levels::QUOTAS, |_| {}));
            fixture.call(set_attributes(1000, Some(mode), Some(owner), None));
            fixture.commit();
            fixture.call_ok(create("101/queued"));
            fixture
        }
    };
    let chown = |owner| set_attributes(1000, None, Some(owner), None);
    let chgrp = |group| set_attributes(1000, None, None, Some(group));
    let rows = vec![
        (chown("bob"), Served),
        (chgrp("audit"), Served),
        (chown(""), ForwardedAfterCommit),
        (chgrp("a\n"), ForwardedAfterCommit),
    ];
    assert_handling(root("root", 0o644), rows);
    let rows = vec![
        (chown("bob"), ServedAfterCommit),
        (chgrp("audit"), ServedAfterCommit),
        (chown("ann"), Served),
        (chgrp("staff"), Served),
    ];
    assert_handling(root("ann", 0o640), rows);
}

#[test]
fn directory_without_full_permissions_is_left_to_the_master_except_for_root() {
    for user in ["ann", "root"] {
        let restricted = || {
            let mut fixture = populated(Fixture::as_user(user).with_new_directory(levels::QUOTAS, |_| {}));
            assert_eq!(fixture.handling(chmod(101, 0o555)), ServedAfterCommit);
            fixture
        };
        let unless_root = |handling| if user == "root" { Served } else { handling };
        let reads = [stat("101/a"), stat("1001"), stat_file(1002), list("101"), write(1002, 0, "x")];
        let mut rows = Vec::from(reads.map(|request| (request, unless_root(ForwardedAtOnce))));
        rows.extend([(create("1001/x"), unless_root(ForwardedAfterReturn)), (stat_file(101), Served)]);
        assert_handling(restricted, rows);
    }
}

#[test]
fn set_group_id_bit_in_a_foreign_group_is_left_to_the_master() {
    for (user, group, is_known) in [("ann", "audit", false), ("ann", "staff", true), ("root", "audit", true)]
    {
        let shared = || {
            let inherits = |delegation: &mut Delegation| {
                (delegation.status.mode, delegation.status.group) = (0o2775, group.into())
            };
            let mut fixture = Fixture::as_user(user).with_new_directory(levels::QUOTAS, inherits);
            assert_eq!(fixture.status(create("101/a")).group, group);
            fixture
        };
        let rows = vec![
            (
                create_node("101/x", 0o2755, FileKind::Regular, ""),
                if is_known { Served } else { ForwardedAfterReturn },
            ),
            (create_node("101/x/", 0o2755, FileKind::Regular, ""), Served),
            (chmod(1000, 0o2755), if is_known { Served } else { ForwardedAfterCommit }),
            (chmod(1000, 0o755), Served),
        ];
        assert_handling(shared, rows);
    }
}

#[test]
fn older_log_gets_no_escaped_names_or_precise_times_from_memory() {
    let escaped = format!("101/{}", cairn_core_types::name::escape(b"\xff"));
    let rows = vec![
        (create(&escaped), ForwardedAfterReturn),
        (rename("101/a", &escaped), ForwardedAfterReturn),
        (set_mtime(1000, UnixNs::EPOCH), ForwardedAfterCommit),
        (edit(1000, &[FileEdit::StampNs { modified: UnixNs::EPOCH }]), ForwardedAfterCommit),
    ];
    assert_handling(|| populated(Fixture::new().with_new_directory(levels::ERASURE_CODING, |_| {})), rows);
}

#[test]
fn existing_tree_is_served_except_for_the_data_of_its_files() {
    let tree = || {
        let mut fixture = Fixture::with_tree();
        fixture.call_ok(create("10/queued"));
        fixture
    };
    let rows = vec![
        (stat("5/old/sub/b"), Served),
        (unlink("12/b"), Served),
        (chmod(11, 0o777), Served),
        (create(&format!("12/{}", "x".repeat(95))), Served),
        (create(&format!("12/{}", "x".repeat(96))), ForwardedAfterReturn),
        (write(11, 0, "x"), ForwardedAfterCommit),
        (open(11), ForwardedAfterCommit),
        (open(21), ForwardedAfterCommit),
        (open(22), ForwardedAtOnce),
    ];
    assert_handling(tree, rows);
}

#[test]
fn file_that_was_changed_through_the_master_keeps_only_its_name_in_memory() {
    let forgotten = || {
        let mut fixture = with_queued_changes();
        // The change has not even been sent yet.
        fixture.call(set_xattr(1000));
        fixture
    };
    let reads = [stat("101/a"), stat_file(1000), list("101"), write(1000, 0, "x"), chmod(1000, 0o777)];
    let mut rows = Vec::from(reads.map(|request| (request, ForwardedAfterCommit)));
    rows.extend([(rename("101/a", "101/b"), Served), (unlink("101/a"), Served), (list("1001"), Served)]);
    assert_handling(forgotten, rows);
}

fn status_reply(fixture: &Fixture, node: u64) -> ClientResult {
    reply(MasterReply::Status(fixture.entry("top", node, Some(0))))
}

#[test]
fn path_from_an_ancestor_is_checked_once_and_then_served_from_memory() {
    let mut fixture = with_queued_changes();
    let call = fixture.call(stat("2/top/x/top/sub/c"));
    fixture.respond("route", status_reply(&fixture, 3));
    fixture.respond("route", status_reply(&fixture, 101));
    assert!(matches!(fixture.result(call), Some(Ok(_))));
    assert_eq!(fixture.status(stat("2/top/x/top/a")).node, FileId(1000));
    assert_eq!(fixture.handling(stat("1001/x")), not_found("2/top/x/top/sub/x"));
    fixture.expect(&["route 2/top", "route 2/top/x/top"]);
}

#[test]
fn path_that_is_not_confirmed_goes_to_the_master_or_fails_with_its_beginning() {
    let mut fixture = with_queued_changes();
    let failed = fixture.call(stat("2/top/a"));
    fixture.respond("route", Err(denied().into()));
    assert_eq!(fixture.result(failed), Some(Err(denied().into())));
    fixture.call(stat("2/top/a"));
    fixture.respond("route", status_reply(&fixture, 3));
    fixture.serve_queue();
    fixture.expect(&["route 2/top", "route 2/top", "steps 0..4 in 0", "call"]);
}

#[test]
fn route_is_neither_checked_nor_recorded_for_a_returned_delegation() {
    let mut fixture = Fixture::holding();
    let call = fixture.call(stat("2/top/a"));
    fixture.ms_until_sent("end");
    fixture.call(stat("2/top/b"));
    fixture.succeed("end");
    fixture.holder = 150;
    fixture.call(create("6/next/"));
    fixture.succeed("acquire");
    fixture.respond("route", status_reply(&fixture, 101));
    fixture.expect(&["route 2/top", "end 100", "call", "acquire new for 0", "call"]);
    assert_eq!(fixture.result(call), None);
}
