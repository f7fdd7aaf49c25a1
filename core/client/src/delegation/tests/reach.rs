//! Which calls are served from memory, and what the others wait for before they go to the master.

use super::Fate::*;
use super::*;

/// Directory 101 with the uncommitted `a` (1000), `sub` (1001), `sub/c` (1002) and the symbolic link `l` (1003).
fn populated(mut fixture: Fixture) -> Fixture {
    for request in [make("101/a"), make("101/sub/"), make("1001/c"), symlink("101/l", "a")] {
        fixture.call_ok(request);
    }
    fixture
}

fn busy() -> Fixture {
    populated(Fixture::holding())
}

fn symlink(at: &str, target: &str) -> ClientRequest {
    make_node(at, 0o777, FileKind::Link, target)
}

fn not_found(at: &str) -> Fate {
    Failed(MasterError::NotFound(path(at)).into())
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
        (stat("101/l/x"), AfterCommit),
        (stat("101/.snapshot"), AfterCommit),
        (stat("101/.."), AfterCommit),
        (stat("5/top/a/x"), AfterCommit),
        (stat(&format!("101/{}", "x".repeat(100))), AfterCommit),
        (stat("/ordinary"), AfterCommit),
        (stat("5/topmost"), AtOnce),
        (stat("6/top"), AtOnce),
        (stat("6/x/y"), AtOnce),
        (list("5"), AfterCommit),
        (list("5/top"), AfterCommit),
        (list("101/sub"), AfterCommit),
        (list("1000"), AfterCommit),
        (list("2/x/top"), AfterCommit),
        (list("6"), AtOnce),
        (stat_file(99), AtOnce),
        (stat_file(2000), AfterCommit),
        (open(1000), AfterCommit),
        (open(99), AtOnce),
        (locate(1000), AfterCommit),
        (locate(99), AtOnce),
        (master(MasterRequest::Xattrs { file: FileId(99) }), AtOnce),
        (master(MasterRequest::StatFileSystem { file: FileId(99) }), AtOnce),
        (hold(1000), AfterCommit),
        (hold(99), AtOnce),
        (master(MasterRequest::LocateSmallFiles { path: path("101"), after: None }), AtOnce),
        (master(test_lock), AtOnce),
        (master(MasterRequest::ClusterStatus), AtOnce),
        (master(MasterRequest::Masters), AtOnce),
        (master(MasterRequest::FeatureLevel), AtOnce),
        (ClientRequest::Read { handle: HandleId(1), offset: 0, length: 1 }, AtOnce),
        (ClientRequest::Release { handle: HandleId(1) }, AtOnce),
        (ClientRequest::Age, AtOnce),
        (as_bob(stat("101/a")), AfterCommit),
        (as_bob(stat("2/x/top/a")), AfterCommit),
    ];
    assert_fates(busy, rows);
}

#[test]
fn change_of_names_that_memory_cannot_decide_waits_for_the_return() {
    let (kind, target, file) = (FileKind::Regular, String::new(), FileId(101));
    let other_options =
        MasterRequest::MakeNode { path: path("101/x"), mode: 0o644, kind, target, options: STORED };
    let moved = |replace, keep_ms| {
        master(MasterRequest::Move { from: path("101/a"), to: path("1001/c"), replace, keep_ms })
    };
    let link = |file, to| master(MasterRequest::Link { file: FileId(file), to: path(to) });
    let exchange =
        |first, second| master(MasterRequest::Exchange { first: path(first), second: path(second) });
    let named = |directory, bytes| make(&format!("{directory}/{}", "x".repeat(bytes)));
    let acl =
        MasterRequest::SetAcl { file, access: None, default: None, remove_default: true, expected: None };
    let rows = vec![
        (make("101/a"), Failed(MasterError::AlreadyExists(path("101/a")).into())),
        (rmdir("101/sub"), Failed(MasterError::NotEmpty(path("101/sub")).into())),
        (named(101, 99), Served),
        (named(101, 100), AfterReturn),
        (named(1001, 95), Served),
        (named(1001, 96), AfterReturn),
        (make(&format!("101/{}", cairn_core_types::name::escape(b"\xff"))), Served),
        (make("101/.snapshot"), AfterReturn),
        (make("101/sub/x"), AfterReturn),
        (make("1000/x"), AfterReturn),
        (make("5/top/"), AfterReturn),
        (master(other_options), AfterReturn),
        (make_node("101/x", 0o644, FileKind::Fifo, ""), AfterReturn),
        (make_node("101/x", 0o644, FileKind::Regular, "target"), AfterReturn),
        (make_node("101/x/", 0o755, FileKind::Regular, "target"), AfterReturn),
        (symlink("101/x", &"t".repeat(4_096)), Served),
        (symlink("101/x", &"t".repeat(4_097)), AfterReturn),
        (symlink("101/x", ""), AfterReturn),
        (symlink("101/x", "t\0"), AfterReturn),
        (symlink("101/x/", "t"), AfterReturn),
        (unlink_keeping("101/a", Some(60_000)), Served),
        (unlink_keeping("101/a", Some(60_001)), AfterReturn),
        (unlink("101/x"), AfterReturn),
        (unlink("101/sub"), AfterReturn),
        (rmdir("101/a"), AfterReturn),
        (rmdir("5/top"), AfterReturn),
        (moved(true, Some(60_000)), Served),
        (moved(true, Some(60_001)), AfterReturn),
        (moved(false, None), AfterReturn),
        (rename("101/a", "101/a"), AfterReturn),
        (rename("101/a", "101/sub"), AfterReturn),
        (rename("101/sub", "101/x"), AfterReturn),
        (rename("101/a", "6/x"), AfterReturn),
        (rename("6/x", "101/x"), AfterReturn),
        (rename("6/x", "6/y"), AfterCommit),
        (make("6/x"), AfterCommit),
        (link(1000, "6/x"), AfterReturn),
        (link(99, "101/x"), AfterReturn),
        (link(99, "6/x"), AfterCommit),
        (exchange("6/x", "101/a"), AfterReturn),
        (
            master(MasterRequest::MakeUnnamed { directory: path("101"), mode: 0, options: STORED }),
            AfterReturn,
        ),
        (master(acl), AfterReturn),
        (set_xattr(1001), AfterReturn),
        (as_bob(make("101/x")), AfterReturn),
    ];
    assert_fates(busy, rows);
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
        (write(1000, 1, "x"), AfterCommit),
        (write(1003, 0, "x"), AfterCommit),
        (write(1001, 0, "x"), AfterReturn),
        (write(99, 0, "x"), AfterCommit),
        (stored_as((4, 2)), AfterCommit),
        (stored_as((3, 3)), AfterCommit),
        (cuts(0), AfterCommit),
        (cuts(64), Served),
        (cuts(65), AfterCommit),
        (edit(1000, &[FileEdit::Hole { offset: 0, length: 1 }]), AfterCommit),
        (chmod(1000, 0o7777), Served),
        (chmod(1000, 0o10644), AfterCommit),
        (chmod(1000, 0o640), ServedAfterCommit),
        (set(1000, None, Some("bob"), None), AfterCommit),
        (set(1000, None, None, Some("audit")), AfterCommit),
        (set_xattr(1000), AfterCommit),
        (set_lock(99), AfterCommit),
    ];
    assert_fates(busy, rows);
}

#[test]
fn root_waits_for_the_commit_only_if_it_takes_permissions_away() {
    let root = |owner, mode| {
        move || {
            let mut fixture = populated(Fixture::of("root").with_top(levels::SAFETY, |_| {}));
            fixture.call(set(1000, Some(mode), Some(owner), None));
            fixture.commit();
            fixture.call_ok(make("101/queued"));
            fixture
        }
    };
    let chown = |owner| set(1000, None, Some(owner), None);
    let chgrp = |group| set(1000, None, None, Some(group));
    let rows = vec![
        (chown("bob"), Served),
        (chgrp("audit"), Served),
        (chown(""), AfterCommit),
        (chgrp("a\n"), AfterCommit),
    ];
    assert_fates(root("root", 0o644), rows);
    let rows = vec![
        (chown("bob"), ServedAfterCommit),
        (chgrp("audit"), ServedAfterCommit),
        (chown("ann"), Served),
        (chgrp("staff"), Served),
    ];
    assert_fates(root("ann", 0o640), rows);
}

#[test]
fn directory_without_full_permissions_is_left_to_the_master_except_for_root() {
    for user in ["ann", "root"] {
        let restricted = || {
            let mut fixture = populated(Fixture::of(user).with_top(levels::SAFETY, |_| {}));
            assert_eq!(fixture.fate(chmod(101, 0o555)), ServedAfterCommit);
            fixture
        };
        let unless_root = |fate| if user == "root" { Served } else { fate };
        let reads = [stat("101/a"), stat("1001"), stat_file(1002), list("101"), write(1002, 0, "x")];
        let mut rows = Vec::from(reads.map(|request| (request, unless_root(AtOnce))));
        rows.extend([(make("1001/x"), unless_root(AfterReturn)), (stat_file(101), Served)]);
        assert_fates(restricted, rows);
    }
}

#[test]
fn set_group_id_bit_in_a_foreign_group_is_left_to_the_master() {
    for (user, group, is_known) in [("ann", "audit", false), ("ann", "staff", true), ("root", "audit", true)]
    {
        let shared = || {
            let inherits =
                |top: &mut Delegation| (top.status.mode, top.status.group) = (0o2775, group.into());
            let mut fixture = Fixture::of(user).with_top(levels::SAFETY, inherits);
            assert_eq!(fixture.status(make("101/a")).group, group);
            fixture
        };
        let rows = vec![
            (make_node("101/x", 0o2755, FileKind::Regular, ""), if is_known { Served } else { AfterReturn }),
            (make_node("101/x/", 0o2755, FileKind::Regular, ""), Served),
            (chmod(1000, 0o2755), if is_known { Served } else { AfterCommit }),
            (chmod(1000, 0o755), Served),
        ];
        assert_fates(shared, rows);
    }
}

#[test]
fn older_log_gets_no_escaped_names_or_precise_times_from_memory() {
    let escaped = format!("101/{}", cairn_core_types::name::escape(b"\xff"));
    let rows = vec![
        (make(&escaped), AfterReturn),
        (rename("101/a", &escaped), AfterReturn),
        (set_mtime(1000, UnixNs::EPOCH), AfterCommit),
        (edit(1000, &[FileEdit::StampNs { modified: UnixNs::EPOCH }]), AfterCommit),
    ];
    assert_fates(|| populated(Fixture::new().with_top(levels::JOINED, |_| {})), rows);
}

#[test]
fn existing_tree_is_served_except_for_the_data_of_its_files() {
    let tree = || {
        let mut fixture = Fixture::with_tree();
        fixture.call_ok(make("10/queued"));
        fixture
    };
    let rows = vec![
        (stat("5/old/sub/b"), Served),
        (unlink("12/b"), Served),
        (chmod(11, 0o777), Served),
        (make(&format!("12/{}", "x".repeat(95))), Served),
        (make(&format!("12/{}", "x".repeat(96))), AfterReturn),
        (write(11, 0, "x"), AfterCommit),
        (open(11), AfterCommit),
        (open(21), AfterCommit),
        (open(22), AtOnce),
    ];
    assert_fates(tree, rows);
}

#[test]
fn file_that_was_changed_through_the_master_keeps_only_its_name_in_memory() {
    let forgotten = || {
        let mut fixture = busy();
        // The change has not even been sent yet.
        fixture.call(set_xattr(1000));
        fixture
    };
    let reads = [stat("101/a"), stat_file(1000), list("101"), write(1000, 0, "x"), chmod(1000, 0o777)];
    let mut rows = Vec::from(reads.map(|request| (request, AfterCommit)));
    rows.extend([(rename("101/a", "101/b"), Served), (unlink("101/a"), Served), (list("1001"), Served)]);
    assert_fates(forgotten, rows);
}

fn found(fixture: &Fixture, node: u64) -> ClientResult {
    reply(MasterReply::Status(fixture.entry("top", node, Some(0))))
}

#[test]
fn path_from_an_ancestor_is_checked_once_and_then_served_from_memory() {
    let mut fixture = busy();
    let call = fixture.call(stat("2/top/x/top/sub/c"));
    fixture.respond("route", found(&fixture, 3));
    fixture.respond("route", found(&fixture, 101));
    assert!(matches!(fixture.result(call), Some(Ok(_))));
    assert_eq!(fixture.status(stat("2/top/x/top/a")).node, FileId(1000));
    assert_eq!(fixture.fate(stat("1001/x")), not_found("2/top/x/top/sub/x"));
    fixture.expect(&["route 2/top", "route 2/top/x/top"]);
}

#[test]
fn path_that_is_not_confirmed_goes_to_the_master_or_fails_with_its_beginning() {
    let mut fixture = busy();
    let failed = fixture.call(stat("2/top/a"));
    fixture.respond("route", Err(denied().into()));
    assert_eq!(fixture.result(failed), Some(Err(denied().into())));
    fixture.call(stat("2/top/a"));
    fixture.respond("route", found(&fixture, 3));
    fixture.serve_queue();
    fixture.expect(&["route 2/top", "route 2/top", "steps 0..4 in 0", "call"]);
}

#[test]
fn route_is_neither_checked_nor_recorded_for_a_returned_delegation() {
    let mut fixture = Fixture::holding();
    let call = fixture.call(stat("2/top/a"));
    fixture.time_to("end");
    fixture.call(stat("2/top/b"));
    fixture.succeed("end");
    fixture.holder = 150;
    fixture.call(make("6/next/"));
    fixture.succeed("acquire");
    fixture.respond("route", found(&fixture, 101));
    fixture.expect(&["route 2/top", "end 100", "call", "acquire new for 0", "call"]);
    assert_eq!(fixture.result(call), None);
}
