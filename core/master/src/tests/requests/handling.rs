//! The path of a client's request: retries, limits, defaults, feature levels and expiry.

use super::*;
use crate::caller::RequestKey;
use crate::requests::Clients;
use crate::requests::changes::to_change;
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::Change;
use cairn_core_types::message::routed::ChangeRequest;
use cairn_core_types::time::UnixNs;

#[test]
fn retries_of_a_change_in_flight_share_one_record_and_one_response_per_connection() {
    let mut rig = without_servers(config());
    let count = records(&mut rig, |rig| {
        rig.disk_held = true;
        for connection in [7, 7, 8] {
            rig.send(connection, request_key(1, 1), root(), mkdir("/d"));
        }
        assert_eq!((rig.take_messages(7), table_size(rig, "waiters")), (Vec::new(), 1));
        rig.release_disk();
    });
    let done = [Message::MasterReply { request: RequestId(1), result: Ok(MasterReply::Done) }];
    assert_eq!((rig.take_messages(7), rig.take_messages(8)), (done.to_vec(), done.to_vec()));
    assert_eq!((count, table_size(&rig, "waiters")), (1, 0));
}

#[test]
fn change_is_rejected_without_a_record_unless_one_in_flight_could_make_it_valid() {
    let mut rig = without_servers(config());
    rig.disk_held = true;
    assert!(matches!(rig.mkdir("/a/b"), Err(MasterError::NotFound(_))));
    let requests = ["/a", "/a/b", "/a"].map(|path| rig.send_request(mkdir(path)));
    let unknown = MasterRequest::Drain { server: ServerId(9), draining: true };
    assert!(matches!(rig.call(unknown), Err(MasterError::InvalidArgument(_))));
    assert!(rig.mkdir(&"/long".repeat(10_000)).is_err(), "no other change can make it valid");
    assert!(!rig.exists("/a"), "reads do not wait for the log");
    assert_eq!(requests.map(|request| rig.take_result(request)), [None, None, None]);
    rig.release_disk();
    assert_eq!(requests.map(|request| rig.take_result(request).unwrap().is_ok()), [true, true, false]);
}

#[test]
fn changes_are_busy_while_ten_thousand_wait_for_the_log() {
    let mut rig = without_servers(config());
    rig.disk_held = true;
    (1..10_000).for_each(|_| rig.master.propose(Change::RecordTime {}));
    let [last, excess] = ["/a", "/b"].map(|path| rig.send_request(mkdir(path)));
    assert!(is_busy(rig.take_result(excess)) && rig.exists("/"));
    rig.send_numbered(last, mkdir("/a"));
    assert_eq!(rig.take_result(last), None, "a retry adds nothing to the queue");
}

#[test]
fn change_gets_the_time_that_its_client_sent() {
    let mut rig = without_servers(config());
    let time = UnixNs { seconds: 1_001, nanos: 7 };
    let client = ClientId(5);
    let request = RequestId(1);
    let body = mkdir("/precise");
    let message = Message::MasterRequest {
        client,
        request,
        identity: root(),
        stale_ms: 0,
        age_ms: 0,
        writer_hosts: Vec::new(),
        time: Some(time),
        body,
    };
    rig.message(conn(7), message);
    rig.mkdir("/plain").unwrap();
    assert_eq!(rig.stat("/precise").modified_ns, Some(time));
    assert_eq!(rig.stat("/plain").modified, wall(&rig));
    assert_eq!(rig.master.clients.take_time(RequestKey { client, request }), None);
}

#[test]
fn only_the_latest_client_times_are_remembered() {
    let mut clients = Clients::new(1);
    let key = |n| request_key(1, n);
    let time = |seconds| Some(UnixNs { seconds, nanos: 0 });
    (0..256).for_each(|n| clients.remember_time(key(n), time(n as i64)));
    clients.remember_time(key(9), time(-9));
    clients.remember_time(key(300), None);
    let taken = [0, 1, 1, 9, 300].map(|n| clients.take_time(key(n)));
    assert_eq!(taken, [None, time(1), None, time(-9), None]);
}

#[test]
fn upload_expires_a_full_timeout_after_its_last_use() {
    let rows: &[(&str, Event, _)] = &[
        ("unused", |_| {}, Some(600)),
        ("kept", |f| _ = f.rig.call(MasterRequest::KeepUpload { upload: UploadId(1) }).unwrap(), Some(1_000)),
        (
            "another one kept",
            |f| _ = f.rig.call(MasterRequest::KeepUpload { upload: UploadId(2) }),
            Some(600),
        ),
        ("chunk opened", |f| _ = f.rig.call(open_chunk_request(UploadId(1), 0)).unwrap(), Some(1_000)),
        ("master restarted", Fixture::restart_master, Some(1_000)),
        ("aborted", |f| _ = f.rig.call(MasterRequest::AbortUpload { upload: UploadId(1) }), Some(0)),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", MasterConfig { upload_expiry_ms: 1_000, ..config() });
        let (upload, _) = f.rig.begin_upload("/f", false, options_with_quorum(2));
        f.run(400);
        event(&mut f);
        f.time_until(|f| f.rig.master.catalog().upload(upload).is_none())
    });
}

#[test]
fn expiry_is_limited_by_the_step_budget_and_is_proposed_once() {
    let mut rig = without_servers(MasterConfig { upload_expiry_ms: 1_000, step_budget: 2, ..config() });
    ["/a", "/b", "/c"].into_iter().for_each(|path| _ = rig.begin_upload(path, false, options_with_quorum(2)));
    new_pack(&mut rig);
    rig.disk_held = true;
    let proposed = [900, STEP, STEP, STEP].map(|ms| {
        rig.advance(ms, &[]);
        rig.master.raft.backlog()
    });
    assert_eq!(proposed, [0, 3, 4, 4]);
    rig.release_disk();
    assert_eq!((rig.master.catalog().uploads().count(), rig.master.catalog().packs().count()), (0, 0));
}

#[test]
fn pack_expires_thirty_seconds_after_its_last_use() {
    let mut rig = without_servers(config());
    let [idle, used] = [(); 2].map(|()| new_pack(&mut rig));
    skip(&mut rig, 10_000);
    rig.call(MasterRequest::Edit { pack: used, edits: Vec::new() }).ok();
    let rows = [(19_900, &[idle, used][..]), (STEP, &[used]), (9_900, &[used]), (STEP, &[])];
    for (ms, expected) in rows {
        skip(&mut rig, ms);
        assert_eq!(rig.master.catalog().packs().collect::<Vec<_>>(), expected);
    }
}

#[test]
fn time_is_logged_every_half_hour_only_while_the_trash_is_not_empty() {
    const HALF_HOUR: u64 = 1_800_000;
    let mut rig = without_servers(config());
    assert_eq!(records(&mut rig, |rig| skip(rig, HALF_HOUR)), 0);
    rig.mkdir("/d").unwrap();
    rig.delete("/d", true);
    let counts = [HALF_HOUR - STEP, STEP, STEP].map(|ms| records(&mut rig, |rig| skip(rig, ms)));
    assert_eq!(counts, [0, 1, 0]);
    rig.disk_held = true;
    [HALF_HOUR, STEP].into_iter().for_each(|ms| skip(&mut rig, ms));
    assert_eq!(rig.master.raft.backlog(), 1);
}

#[test]
fn class_without_a_replica_count_gets_the_default_for_its_kind() {
    use StorageClass::*;
    let rows =
        [((Scratch, 0), 2), ((Scratch, 1), 1), ((Hot, 0), 3), ((Hot, 4), 4), ((Cold, 0), 3), ((Cold, 4), 4)];
    assert_table(&rows, |(class, replicas)| {
        let mut f = Fixture::new("aaaa", config());
        f.rig.set_class("/", Some(class), replicas);
        match f.rig.call(MasterRequest::ListClasses { path: Some("/".into()) }) {
            Ok(MasterReply::Classes { classes }) => classes[0].keeping.replicas,
            other => panic!("classes, not {other:?}"),
        }
    });
}

#[test]
fn pack_has_at_least_the_default_replicas_once_there_are_classes() {
    let rows =
        [((false, 1, 1), (1, 1)), ((true, 1, 1), (3, 2)), ((true, 3, 3), (3, 3)), ((true, 4, 5), (4, 4))];
    assert_table(&rows, |(has_classes, replication, quorum)| {
        let mut rig = without_servers(config());
        if has_classes {
            rig.set_class("/", Some(StorageClass::Hot), 0);
        }
        let options = StorageOptions { replication, quorum, ..StorageOptions::default() };
        match to_change(rig.master.catalog(), &config(), &as_root(), ChangeRequest::BeginPack { options }) {
            Change::BeginPack { options, .. } => (options.replication, options.quorum),
            other => panic!("a pack, not {other:?}"),
        }
    });
}

#[test]
fn new_file_must_be_stored_outside_packs_if_they_do_not_suit_its_class() {
    use StorageClass::*;
    let rows = [
        ((Standard, 3), None),
        ((Hot, 2), None),
        ((Scratch, 1), Some((Scratch, 1))),
        ((Hot, 4), Some((Hot, 4))),
        ((Cold, 4), Some((Standard, 4))),
    ];
    assert_table(&rows, |(class, replicas)| {
        let mut f = Fixture::new("aaaa", config());
        f.rig.set_class("/", Some(class), replicas);
        let check =
            |path: &str| MasterRequest::CheckCreate { path: path.into(), replace: false, mode: 0o644 };
        assert!(f.rig.call(check("/")).is_err());
        match f.rig.call(check("/f")) {
            Ok(MasterReply::Done) => None,
            Ok(MasterReply::Classes { classes }) => {
                Some((classes[0].keeping.class, classes[0].keeping.replicas))
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn earlier_feature_level_gets_the_older_form_of_a_change_or_a_busy_error() {
    for (level, is_new) in [(levels::ERASURE_CODING, false), (levels::QUOTAS, true)] {
        let mut rig = without_servers(MasterConfig { max_level: level, ..config() });
        assert_eq!(rig.call(MasterRequest::FeatureLevel), Ok(MasterReply::FeatureLevel { level }));
        let mode = CreationMode::encode(0o777, 0o027);
        rig.call(MasterRequest::Mkdir { path: "/d".into(), parents: false, mode }).unwrap();
        assert_eq!(rig.stat("/d").mode, 0o750);

        let file = rig.create("/a", StorageOptions::default());
        let modified = UnixNs { seconds: 5, nanos: 1_000_007 };
        let set = MasterRequest::SetAttributesNs { file, mode: None, owner: None, group: None, modified };
        let status = status_in(rig.call(set));
        assert_eq!((status.modified, status.modified_ns == Some(modified)), (UnixMs(5_001), is_new));

        let from = "/a".into();
        let to = "/b".into();
        let replaces = Replaces::Nothing;
        let publish = MasterRequest::PublishNew { from, to, replaces, notes: String::new(), mode: 0o600 };
        assert_eq!(status_in(rig.call(publish)).mode, if is_new { 0o600 } else { 0o644 });

        let exchange = rig.send_request(MasterRequest::Exchange { first: "/b".into(), second: "/d".into() });
        assert_eq!(is_busy(rig.take_result(exchange)), !is_new);
    }
}

#[test]
fn dry_run_of_a_deletion_checks_it_and_changes_nothing() {
    let mut rig = without_servers(config());
    rig.mkdir("/d").unwrap();
    rig.call(snapshot("/d", "s")).unwrap();
    for (path, dry_run, expected) in
        [("/none", true, (false, 0)), ("/d", true, (true, 0)), ("/d", false, (true, 1))]
    {
        let before = rig.master.applied_index();
        let answer =
            rig.call(MasterRequest::DeleteWithSnapshots { path: path.into(), recursive: true, dry_run });
        assert_eq!((answer.is_ok(), rig.master.applied_index() - before), expected);
        assert_eq!(rig.exists("/d"), dry_run);
    }
}

#[test]
fn listings_return_at_least_one_entry_and_at_most_a_thousand() {
    let mut rig = without_servers(config());
    rig.disk_held = true;
    (0..1_003).for_each(|n| _ = rig.send_request(mkdir(&format!("/{n}"))));
    rig.release_disk();
    rig.take_messages(CLIENT);
    ["/0", "/1"].into_iter().for_each(|path| _ = rig.delete(path, true));
    for (limit, expected) in [(0, 1), (u32::MAX, 1_000)] {
        let page = rig.call(MasterRequest::List { path: "/".into(), after: None, limit });
        assert!(
            matches!(page, Ok(MasterReply::Entries { entries, more: true }) if entries.len() == expected)
        );
    }
    let page = rig.call(MasterRequest::ListTrash { after: None, limit: 0 });
    assert!(matches!(page, Ok(MasterReply::Trash { entries, more: true }) if entries.len() == 1));
}

#[test]
fn lock_test_returns_the_conflicting_lock_or_the_free_range() {
    let mut rig = without_servers(config());
    let file = rig.create("/f", StorageOptions::default());
    let [first, second] = [(); 2].map(|()| new_pack(&mut rig));
    let lock = |kind, from| Lock {
        owner: 1,
        process: 2,
        kind,
        place: LockPlace { whole: false, from, to: from + 5 },
    };
    rig.call(MasterRequest::SetLock { holder: first, file, lock: lock(LockKind::Exclusive, 0) }).unwrap();
    for (from, expected) in [(2, (LockKind::Exclusive, 0)), (10, (LockKind::Free, 10))] {
        let answer =
            rig.call(MasterRequest::TestLock { holder: second, file, lock: lock(LockKind::Shared, from) });
        let Ok(MasterReply::Lock(found)) = answer else { panic!("a lock, not {answer:?}") };
        assert_eq!((found.kind, found.place.from), expected);
    }
}

#[test]
fn copy_waits_only_for_the_tails_that_were_open_when_it_arrived() {
    let mut f = Fixture::new("aaa", config());
    let [(first, _), (_, second)] = ["/a", "/b"].map(|path| f.rig.open_log(path, 2));
    f.held.push(Kind::Fence);
    let sources = Vec::from(["/a".into(), "/b".into()]);
    let request =
        f.rig.send_request(MasterRequest::Concat { sources, to: "/c".into(), replace: false, mode: 0o644 });
    f.take(Kind::Fence).iter().for_each(|fence| f.execute(fence));
    let (reopened, _) = f.rig.open_tail(first);
    assert_eq!(f.rig.take_result(request), None);
    f.rig.vote_on_three_servers(&second, prefix(5));
    assert_eq!(status_in(f.rig.take_result(request).expect("a response")).length, 9 + 5);
    assert!(f.take(Kind::Fence).iter().all(|fence| fence.chunk != reopened.chunk));
}

#[test]
fn edit_seals_the_tail_of_its_file_first() {
    let mut f = Fixture::new("aaa", config());
    let (file, _) = f.rig.open_log("/log", 2);
    let pack = new_pack(&mut f.rig);
    let request =
        f.rig.send_request(MasterRequest::Edit { pack, edits: Vec::from([Edit::Cut { file, length: 0 }]) });
    assert_eq!((f.rig.take_result(request), f.take(Kind::Fence).len()), (None, 3));
    assert!(matches!(f.rig.take_result(request), Some(Ok(MasterReply::Edited { .. }))));
    assert_eq!(f.rig.stat("/log").length, 0);
}

#[test]
fn slow_seal_delays_the_edits_of_other_files_only_briefly_and_once() {
    let mut rig = Rig::with_servers(3);
    let logs = ["/a", "/b"].map(|path| rig.open_log(path, 2).0);
    let other = rig.create("/other", options_with_quorum(2));
    let pack = new_pack(&mut rig);
    let edits = [logs[0], logs[1], other].map(|file| Edit::Cut { file, length: 0 }).to_vec();
    let request = rig.send_request(MasterRequest::Edit { pack, edits: edits.clone() });
    rig.advance(rig.config.seal_timeout_ms / 10, &[1, 2, 3]);
    for result in
        [rig.take_result(request).expect("a response"), rig.call(MasterRequest::Edit { pack, edits })]
    {
        use cairn_core_types::message::Edited::{Done, Refused};
        let Ok(MasterReply::Edited { edits }) = result else { panic!("{result:?}") };
        assert!(matches!(
            edits[..],
            [Refused(MasterError::Busy(_)), Refused(MasterError::Busy(_)), Done { .. }]
        ));
    }
}

#[test]
fn requests_that_need_lost_scratch_data_fail() {
    for is_lost in [false, true] {
        let mut f = Fixture::new("aaa", config());
        f.rig.set_class("/", Some(StorageClass::Scratch), 3);
        let stored = f.file("/f", 1_000, &[1, 2, 3]);
        let (upload, grant) = f.rig.open_chunk("/upload", 2);
        f.rig.send_request(seal(upload, &grant));
        f.take(Kind::Seal);
        for server in 1..=2 + u64::from(is_lost) {
            [stored, grant.chunk].into_iter().for_each(|chunk| f.lose_replica(server, chunk));
        }
        let locate = MasterRequest::Locate { path: "/f".into(), offset: 0, length: 1 };
        for request in [locate, copy("/f", "/g"), MasterRequest::CompleteUpload { upload, length: 9 }] {
            assert_eq!(f.rig.call(request.clone()).is_err(), is_lost, "{request:?}");
        }
    }
}

#[test]
fn idle_uploads_expire_and_their_chunks_are_freed() {
    let mut rig = Rig::with_servers(3);
    rig.config.upload_expiry_ms = 5_000;
    rig.restart_with(&[1, 2, 3]);
    let (upload, _) = rig.open_chunk("/f", 2);
    for _ in 0..4 {
        rig.advance(3_000, &[1, 2, 3]);
        assert_eq!(rig.call(MasterRequest::KeepUpload { upload }), Ok(MasterReply::Done));
    }
    rig.advance(6_000, &[1, 2, 3]);
    assert_eq!(rig.call(MasterRequest::KeepUpload { upload }), Err(MasterError::UploadGone(upload)));
    assert_eq!(rig.status().chunks, 0);
}

#[test]
fn upload_with_the_same_id_keeps_a_pack_alive_but_not_its_locks() {
    for (has_lock, survives) in [(false, true), (true, false)] {
        // Later levels keep file ids far from upload ids.
        let max_level = cairn_core_types::levels::DURABILITY;
        let mut rig = Rig::started(MemoryDisk::new(), MasterConfig { max_level, ..fast_start_config() });
        for server in 1..=3 {
            rig.register(server, server);
            rig.orders(server);
        }
        let pack = match rig.call(MasterRequest::BeginPack { options: options_with_quorum(2) }) {
            Ok(MasterReply::Pack(pack)) => pack.file,
            other => panic!("a pack, not {other:?}"),
        };
        let mut uploads = core::iter::repeat_with(|| rig.begin_upload("/f", false, options_with_quorum(2)).0);
        let upload = uploads.find(|upload| upload.0 >= pack.0).unwrap();
        assert_eq!(upload.0, pack.0);
        if has_lock {
            let file = rig.open_log("/log", 2).0;
            let lock = Lock { kind: LockKind::Exclusive, ..Lock::default() };
            rig.call(MasterRequest::SetLock { holder: pack, file, lock }).unwrap();
        }
        for _ in 0..PACK_TIMEOUT.as_ms() / 1_000 + 5 {
            rig.advance(1_000, &[1, 2, 3]);
            rig.call(MasterRequest::KeepUpload { upload }).unwrap();
        }
        assert_eq!(rig.master.catalog().packs().any(|other| other == pack), survives);
    }
}
