//! When the master grants, recalls and revokes directory delegations.

use super::*;
use cairn_core_catalog::{not_delegated, recall_pending};
use cairn_core_types::path::numbered;

const ALL: [u64; 3] = [1, 2, 3];
/// The client id and the connection of the mount.
const MOUNT: u64 = 77;

fn from_mount(f: &mut Fixture, body: MasterRequest) -> RequestResult {
    f.rig.requests += 1;
    f.rig.send(MOUNT, request_key(MOUNT, f.rig.requests), root(), body);
    f.rig.last_result(MOUNT)
}

fn send_step(f: &mut Fixture, change: DelegatedChange) -> RequestResult {
    let steps = Vec::from([Step { number: FileId(0), at: wall(&f.rig), change, precise: None }]);
    let holder = FileId(0);
    let pack = FileId(0);
    let options = StorageOptions::default();
    from_mount(f, MasterRequest::Changes { holder, pack, first: 0, steps, options })
}

/// Creates a directory in the root. Returns its new holder, if it is delegated.
fn delegate(f: &mut Fixture, name: &str) -> Option<FileId> {
    let path = format!("{}/{name}/", numbered(f.rig.master.catalog().file_at("/").unwrap()));
    match send_step(f, DelegatedChange::Borrow { path, mode: 0o755, host: "laptop".into() }) {
        Ok(MasterReply::Changed(changed)) => Some(changed.loan.unwrap().holder),
        Ok(MasterReply::Status(_)) => None,
        other => panic!("a directory, not {other:?}"),
    }
}

fn with_holder(config: MasterConfig) -> (Fixture, FileId) {
    let mut f = Fixture::new("aaa", config);
    let holder = delegate(&mut f, "d").unwrap();
    (f, holder)
}

/// Renews a holder. Returns whether it must return its delegations.
fn renew(f: &mut Fixture, holder: FileId) -> Result<bool, MasterError> {
    match from_mount(f, MasterRequest::Renew { holder })? {
        MasterReply::Renewed { back, clock } => {
            assert_eq!(clock, wall(&f.rig));
            Ok(back)
        }
        other => panic!("a renewal, not {other:?}"),
    }
}

/// Sends another client's request for the delegated directory.
fn waits(f: &mut Fixture) -> bool {
    f.rig.call(MasterRequest::List { path: "/d".into(), after: None, limit: 1 }) == Err(recall_pending())
}

fn leave_free(f: &mut Fixture, bytes: u64) {
    ALL.into_iter().for_each(|server| f.change_volume(server, |disk| disk.free_bytes = bytes));
}

#[test]
fn holder_is_revoked_at_the_first_deadline_that_applies() {
    // The holder has its last lease at the start, and is recalled after the given time.
    let rows = [
        (("does not respond", 0, false, false), 10_000),
        (("has not flushed", 1_000, true, false), 26_000),
        (("the cluster is full", 1_000, true, true), 10_000),
        (("the cluster is full", 9_000, true, true), 12_000),
    ];
    assert_table(&rows, |(reason, recalled_after, renews, is_full)| {
        let (mut f, holder) = with_holder(config());
        f.run(1_000);
        assert_eq!(renew(&mut f, holder), Ok(false));
        set_full(&mut f, &ALL, is_full);
        f.run(recalled_after);
        let mut elapsed = recalled_after;
        while waits(&mut f) && !f.rig.master.catalog().is_revoked(holder) && elapsed < 30_000 {
            assert!(!renews || renew(&mut f, holder) != Ok(false));
            f.run(500);
            elapsed += 500;
        }
        assert_eq!(logged(&f.rig, reason), [Level::Warn]);
        assert_eq!(f.rig.status().recalls, []);
        elapsed
    });
}

#[test]
fn revocation_is_proposed_once_and_ends_the_holder_at_an_earlier_level() {
    for (max_level, remains) in [(levels::DELEGATION_REPLAY, true), (levels::DELEGATIONS, false)] {
        let (mut f, holder) = with_holder(MasterConfig { max_level, ..config() });
        f.run(10_000);
        f.rig.disk_held = true;
        assert!(waits(&mut f) && waits(&mut f));
        assert_eq!(f.rig.master.raft.backlog(), 1);
        f.rig.release_disk();
        assert_eq!((waits(&mut f), f.rig.master.catalog().is_holder(holder)), (false, remains));
        assert_eq!(renew(&mut f, holder).ok(), remains.then_some(true));
    }
}

#[test]
fn gap_between_messages_restarts_the_timeout_if_it_exceeds_a_heartbeat_by_two_seconds() {
    let rows = [((400, 2_400), true), ((400, 2_401), false), ((4_000, 5_000), true), ((4_000, 5_001), false)];
    assert_table(&rows, |(heartbeat_ms, gap)| {
        let (mut f, holder) = with_holder(MasterConfig { heartbeat_ms, dead_after_ms: 60_000, ..config() });
        f.run(9_000);
        skip(&mut f.rig, gap);
        assert!(waits(&mut f));
        f.rig.master.catalog().is_revoked(holder)
    });
}

#[test]
fn status_lists_a_recall_until_five_seconds_after_the_last_request() {
    let (mut f, _) = with_holder(config());
    f.run(500);
    assert!(waits(&mut f));
    f.run(1_000);
    f.rig.send(7, request_key(7, 1), identity_of("ann"), stat("/d/f"));
    f.run(4_900);
    let recall =
        Recall { host: "laptop".into(), user: "root".into(), waiter: "ann".into(), waited_ms: 5_900 };
    assert_eq!(f.rig.status().recalls, [recall]);
    f.run(STEP);
    assert_eq!(f.rig.status().recalls, []);
}

#[test]
fn delegation_needs_room_for_four_chunks_and_the_queues_of_all_holders() {
    // The reserve is 10 MiB, a chunk has 16, and a queue 64.
    let rows = [
        ((0, 138 * MIB), true),
        ((0, 138 * MIB - 1), false),
        ((2, 202 * MIB), true),
        ((2, 202 * MIB - 1), false),
    ];
    assert_table(&rows, |(holders, free)| {
        let mut f = Fixture::new("aaa", config());
        (0..holders).for_each(|n| _ = delegate(&mut f, &format!("{n}")).unwrap());
        leave_free(&mut f, free);
        let is_delegated = delegate(&mut f, "new").is_some();
        assert!(f.rig.master.catalog().file_at("/new").is_some());
        is_delegated
    });
}

#[test]
fn existing_tree_is_delegated_only_with_room_and_at_a_level_that_has_delegations() {
    let rows = [
        ((levels::DELEGATIONS, 500), true),
        ((levels::DELEGATIONS, 100), false),
        ((levels::MOUNTS, 500), false),
    ];
    assert_table(&rows, |(max_level, free_mib)| {
        let mut f = Fixture::new("aaa", MasterConfig { max_level, ..config() });
        f.rig.mkdir("/d").unwrap();
        leave_free(&mut f, free_mib * MIB);
        let directory = f.rig.stat("/d").node;
        let answer = send_step(&mut f, DelegatedChange::BorrowTree { directory, host: "laptop".into() });
        assert!(answer.is_ok() || answer == Err(not_delegated()), "{answer:?}");
        answer.is_ok()
    });
}

#[test]
fn renewal_asks_for_the_delegations_when_a_client_waits_or_space_is_scarce() {
    let rows: &[(&str, Event, _)] = &[
        ("nothing happens", |_| {}, Some(false)),
        ("a client waits", |f| assert!(waits(f)), Some(true)),
        ("room for one chunk", |f| leave_free(f, 26 * MIB), Some(true)),
        ("no room", |f| leave_free(f, 26 * MIB - 1), None),
        ("one server full", |f| set_full(f, &[1], true), Some(false)),
        ("two servers down", |f| (1..=2).for_each(|server| f.stop(server)), Some(true)),
        (
            "one server down and one full",
            |f| {
                f.stop(1);
                set_full(f, &[2], true);
            },
            None,
        ),
        (
            "no room during the startup grace period",
            |f| {
                leave_free(f, 0);
                f.restart_master();
            },
            Some(false),
        ),
    ];
    assert_events(rows, |event| {
        let (mut f, holder) = with_holder(config());
        assert!(f.rig.call(MasterRequest::Renew { holder }).is_err(), "it is another client's");
        event(&mut f);
        let full = MasterError::NotEnoughServers { needed: 2, live: 0 };
        renew(&mut f, holder).map_err(|error| assert_eq!(error, full)).ok()
    });
}

#[test]
fn scheduled_snapshot_recalls_a_delegation_and_follows_its_return_in_the_next_step() {
    let mut f = Fixture::new("aaa", config());
    schedule_hourly(&mut f.rig, "/");
    let holder = delegate(&mut f, "d").unwrap();
    f.run(3 * STEP);
    let status = f.rig.status();
    assert_eq!((status.snapshots, &*status.recalls[0].waiter), (0, "a snapshot schedule"));
    from_mount(&mut f, MasterRequest::EndPack { pack: holder }).unwrap();
    assert_eq!(f.time_until(|f| f.rig.status().snapshots == 1), Some(STEP));
}

#[test]
fn holder_that_no_client_recalls_is_ended_once_after_a_day() {
    let (mut f, holder) = with_holder(config());
    skip(&mut f.rig, 24 * 3_600_000 - STEP);
    f.rig.disk_held = true;
    let proposed = [0, STEP, STEP].map(|ms| {
        skip(&mut f.rig, ms);
        f.rig.master.raft.backlog()
    });
    assert_eq!(proposed, [0, 1, 1]);
    f.rig.release_disk();
    assert!(!f.rig.master.catalog().is_holder(holder));
    assert_eq!(logged(&f.rig, "the mount of root on laptop: it has not responded for a day"), [Level::Info]);
}

#[test]
fn revoked_holder_may_replay_until_another_client_changes_an_older_file() {
    type Request = fn(&mut Rig, &str) -> MasterRequest;
    let requests: &[Request] = &[
        |_, path| MasterRequest::Delete { path: path.into(), recursive: false },
        |_, path| MasterRequest::Chmod { path: path.into(), mode: 0o600 },
        |_, path| MasterRequest::SetModified { path: path.into(), modified: UnixMs(5) },
        |_, path| MasterRequest::DeleteFiles {
            files: [FileToDelete { path: path.into(), only: None }].into(),
        },
        |_, path| rename(path, "/d/free"),
        |_, path| MasterRequest::Rename { from: "/d/spare".into(), to: path.into(), replace: true },
        |rig, path| MasterRequest::CompleteUpload {
            upload: rig.begin_upload(path, true, options_with_quorum(2)).0,
            length: 0,
        },
        |rig, path| open_tail_request(rig.stat(path).id),
        |rig, path| {
            let edits = Vec::from([Edit::Stamp { file: rig.stat(path).id, modified: UnixMs(5) }]);
            MasterRequest::Edit { pack: new_pack(rig), edits }
        },
        |rig, path| {
            let make =
                Edit::Make { path: path.into(), replace: true, mode: 0o644, modified: None, piece: None };
            MasterRequest::Edit { pack: new_pack(rig), edits: Vec::from([make]) }
        },
    ];
    for (request, path) in requests.iter().flat_map(|request| [(request, "/d/old"), (request, "/d/new")]) {
        let mut f =
            Fixture::new("aaa", MasterConfig { heartbeat_ms: 3_000, dead_after_ms: 60_000, ..config() });
        f.rig.mkdir("/d").unwrap();
        f.rig.create("/d/old", options_with_quorum(2));
        let directory = f.rig.stat("/d").node;
        send_step(&mut f, DelegatedChange::BorrowTree { directory, host: "laptop".into() }).unwrap();
        let holder = f.rig.master.catalog().packs().next().unwrap();
        (0..2).for_each(|_| {
            skip(&mut f.rig, 5_000);
            waits(&mut f);
        });
        ["/d/new", "/d/spare"].into_iter().for_each(|path| _ = f.rig.create(path, options_with_quorum(2)));
        let request = request(&mut f.rig, path);
        f.rig.call(request.clone()).unwrap();
        let file = directory;
        let change =
            DelegatedChange::Attributes { file, mode: Some(0o750), owner: None, group: None, modified: None };
        let steps = Vec::from([Step { number: FileId(0), at: wall(&f.rig), change, precise: None }]);
        let replay =
            MasterRequest::Changes { holder, pack: holder, first: 0, steps, options: options_with_quorum(2) };
        let Ok(MasterReply::Changed(changed)) = from_mount(&mut f, replay) else { panic!("{request:?}") };
        assert_eq!(changed.done, u64::from(path == "/d/new"), "{request:?}");
    }
}

#[test]
fn change_that_ends_in_a_delegated_directory_waits_for_its_recall() {
    type Request = fn(&mut Rig, &str) -> MasterRequest;
    let requests: &[Request] = &[
        |rig, path| {
            let make =
                Edit::Make { path: path.into(), replace: true, mode: 0o644, modified: None, piece: None };
            MasterRequest::Edit { pack: new_pack(rig), edits: Vec::from([make]) }
        },
        |rig, path| {
            rig.create("/deleted", options_with_quorum(2));
            let entry = Some(rig.delete("/deleted", false));
            MasterRequest::Restore { entry, path: String::new(), to: Some(path.into()) }
        },
        |_, path| MasterRequest::DeleteFiles {
            files: [FileToDelete { path: path.into(), only: None }].into(),
        },
        |_, path| MasterRequest::Usage { path: path.into() },
    ];
    for (request, path) in requests.iter().flat_map(|request| [(request, "/d/f"), (request, "/f")]) {
        let (mut f, _) = with_holder(config());
        let request = request(&mut f.rig, path);
        let is_recalled = f.rig.call(request.clone()) == Err(recall_pending());
        assert_eq!(
            (is_recalled, f.rig.status().recalls.len() == 1),
            (path == "/d/f", is_recalled),
            "{request:?}"
        );
    }
}
