//! How long snapshots block appenders, when schedules run, and how long diffs are cached.

use super::*;

/// `/d` with this many open logs. The chunkservers do not vote until the test does.
fn with_logs(count: usize) -> (Fixture, Vec<(FileId, Grant)>) {
    let mut f = Fixture::new("aaa", MasterConfig { seal_timeout_ms: 60_000, ..config() });
    f.rig.mkdir("/d").unwrap();
    f.held.push(Kind::Fence);
    let logs = (0..count).map(|n| f.rig.open_log(&format!("/d/{n}"), 2)).collect();
    (f, logs)
}

fn snapshots(f: &mut Fixture) -> u64 {
    f.rig.master.catalog().snapshot_count()
}

#[test]
fn each_seal_extends_the_hold_on_appenders_by_a_second_up_to_four() {
    assert_table(&[(0, 1_000), (1, 1_900), (3, 3_700), (4, 4_000)], |seals| {
        let (mut f, logs) = with_logs(5);
        let [inside, outside] = ["/d/new", "/new"].map(|path| f.rig.create(path, options_with_quorum(2)));
        let began = f.rig.now;
        f.rig.send_request(snapshot("/d", "s"));
        assert_eq!(f.take(Kind::Fence).len(), 5 * 3, "all tails are sealed at the same time");
        f.rig.open_tail(outside);
        for (_, grant) in &logs[1..=seals] {
            f.run(900);
            f.rig.vote_on_three_servers(grant, prefix(5));
        }
        f.time_until(|f| f.rig.call(open_tail_request(inside)).is_ok());
        f.rig.now.since(began).as_ms()
    });
}

#[test]
fn appenders_resume_as_soon_as_the_snapshot_is_taken() {
    let (mut f, logs) = with_logs(2);
    let request = f.rig.send_request(snapshot("/d", "s"));
    logs.iter().for_each(|(_, grant)| f.rig.vote_on_three_servers(grant, prefix(5)));
    assert_eq!(f.rig.take_result(request), Some(Ok(MasterReply::Done)));
    assert_eq!(f.rig.open_tail(logs[0].0).1, 5);
}

#[test]
fn appenders_get_four_seconds_after_a_hold_that_timed_out() {
    let (mut f, logs) = with_logs(2);
    let request = f.rig.send_request(snapshot("/d", "s"));
    f.rig.vote_on_three_servers(&logs[1].1, prefix(5));
    f.run(1_000);
    f.rig.open_tail(logs[1].0);
    f.rig.vote_on_three_servers(&logs[0].1, prefix(5));
    assert!(is_busy(f.rig.take_result(request)));
    f.take(Kind::Fence);
    let elapsed = f.time_until(|f| {
        assert_eq!(f.take(Kind::Fence).len(), 0);
        let retry = f.rig.send_request(snapshot("/d", "s"));
        !is_busy(f.rig.take_result(retry))
    });
    assert_eq!((elapsed, f.take(Kind::Fence).len()), (Some(4_000), 3));
}

#[test]
fn snapshot_that_would_be_rejected_seals_no_tail() {
    let (mut f, _) = with_logs(1);
    f.rig.send(7, request_key(7, 1), identity_of("eve"), snapshot("/d", "s"));
    assert!(matches!(f.rig.last_result(7), Err(MasterError::PermissionDenied { .. })));
    assert_eq!(f.take(Kind::Fence).len(), 0);
}

#[test]
fn only_a_restore_waits_for_a_tail_that_is_being_opened_below_its_directory() {
    let rows = [(("/d/log", true), true), (("/log", true), false), (("/d/log", false), false)];
    assert_table(&rows, |(path, is_restore)| {
        let (mut f, _) = with_logs(0);
        let file = f.rig.create(path, options_with_quorum(2));
        f.rig.call(snapshot("/d", "s")).unwrap();
        f.rig.disk_held = true;
        f.rig.send_request(open_tail_request(file));
        let restore =
            MasterRequest::RestoreSnapshot { path: "/d".into(), name: "s".into(), keep_as: "t".into() };
        let request = f.rig.send_request(if is_restore { restore } else { snapshot("/d", "t") });
        is_busy(f.rig.take_result(request))
    });
}

#[test]
fn schedules_run_every_ten_seconds_and_create_a_hundred_snapshots_at_once() {
    let mut rig = without_servers(config());
    skip(&mut rig, STARTUP_GRACE);
    for path in (0..101).map(|n| format!("/{n}")) {
        rig.mkdir(&path).unwrap();
        schedule_hourly(&mut rig, &path);
    }
    let counts = [STEP, 10_000 - STEP, STEP].map(|ms| {
        skip(&mut rig, ms);
        rig.master.catalog().snapshot_count()
    });
    assert_eq!(counts, [100, 100, 101]);
}

#[test]
fn scheduled_snapshot_is_reported_once_when_it_has_waited_two_seconds_for_a_tail() {
    let (mut f, logs) = with_logs(1);
    schedule_hourly(&mut f.rig, "/d");
    let due = UnixMs(wall(&f.rig).0 + STEP);
    assert_eq!(f.time_until(|f| f.rig.status().snapshot_trouble.is_some()), Some(STEP + 2_000));
    f.run(1_000);
    assert_eq!(f.rig.status().snapshot_trouble_since, Some(due));
    assert_eq!(logged(&f.rig, "cannot create a scheduled snapshot: the end of /d/0"), [Level::Warn]);
    f.rig.vote_on_three_servers(&logs[0].1, prefix(5));
    assert_eq!(f.time_until(|f| snapshots(f) == 1), Some(STEP));
    assert_eq!(f.rig.status().snapshot_trouble, None);
}

#[test]
fn scheduled_snapshot_that_is_rejected_is_reported_at_once() {
    let (mut f, _) = with_logs(0);
    f.rig.call(snapshot("/d", "manual")).unwrap();
    schedule_hourly(&mut f.rig, "/d");
    let limits = QuotaLimits { bytes: None, inodes: None, snapshots: Some(1) };
    f.rig.call(MasterRequest::SetQuota { path: "/d".into(), limits, merge: false }).unwrap();
    assert_eq!(records(&mut f.rig, |rig| rig.advance(STEP, &[])), 0);
    assert!(f.rig.status().snapshot_trouble.is_some());
    assert_eq!(logged(&f.rig, "cannot create a scheduled snapshot"), [Level::Warn]);
}

#[test]
fn scheduled_snapshot_is_retried_in_the_next_step_after_a_log_was_moved() {
    let (mut f, _) = with_logs(0);
    f.held.clear();
    f.rig.open_log("/log", 2);
    schedule_hourly(&mut f.rig, "/d");
    f.rig.disk_held = true;
    f.rig.send_request(rename("/log", "/d/log"));
    f.run(STEP);
    f.rig.release_disk();
    assert_eq!(f.time_until(|f| snapshots(f) == 1), Some(STEP));
    assert_eq!(f.rig.stat("/d/log").length, 9);
}

/// A master on which `/d` has this many more entries than its snapshot.
fn with_differences(count: usize) -> Rig {
    let mut rig = without_servers(config());
    skip(&mut rig, STARTUP_GRACE);
    rig.mkdir("/d").unwrap();
    rig.call(snapshot("/d", "s")).unwrap();
    rig.disk_held = true;
    (0..count).for_each(|n| _ = rig.send_request(mkdir(&format!("/d/{n}"))));
    rig.release_disk();
    rig.take_messages(CLIENT);
    rig
}

fn diff(after: Option<DiffPlace>) -> MasterRequest {
    MasterRequest::DiffSnapshots { path: "/d".into(), from: "s".into(), to: None, after }
}

fn page(rig: &mut Rig, after: Option<DiffPlace>) -> Result<(usize, Option<DiffPlace>), MasterError> {
    match rig.call(diff(after))? {
        MasterReply::Differences { differences, next } => Ok((differences.len(), next)),
        other => panic!("differences, not {other:?}"),
    }
}

#[test]
fn diff_is_cached_for_its_caller_for_ten_minutes_and_for_twenty_seconds_after_its_last_page() {
    let mut rig = with_differences(1_001);
    let [(count, second), (_, abandoned)] = [(); 2].map(|()| page(&mut rig, None).unwrap());
    assert_eq!((count, second.unwrap().line), (1_000, 1_000));
    rig.send(7, request_key(7, 1), identity_of("eve"), diff(second));
    assert!(matches!(rig.last_result(7), Err(MasterError::Changed(_))));
    skip(&mut rig, 600_000 - STEP);
    assert_eq!(page(&mut rig, second), Ok((1, None)));
    skip(&mut rig, STEP);
    assert!(matches!(page(&mut rig, abandoned), Err(MasterError::Changed(_))));
    skip(&mut rig, 20_000 - 2 * STEP);
    assert_eq!(page(&mut rig, second), Ok((1, None)));
    skip(&mut rig, 20_000);
    assert!(matches!(page(&mut rig, second), Err(MasterError::Changed(_))));
}

#[test]
fn full_diff_cache_evicts_only_finished_and_idle_comparisons() {
    let mut rig = with_differences(1_001);
    let cursors: Vec<_> = (0..32).map(|_| page(&mut rig, None).unwrap().1).collect();
    assert!(matches!(page(&mut rig, None), Err(MasterError::Busy(_))));
    skip(&mut rig, 20_000 - 1);
    assert!(matches!(page(&mut rig, None), Err(MasterError::Busy(_))));
    page(&mut rig, cursors[0]).unwrap();
    let recent = page(&mut rig, None).unwrap().1;
    assert!(matches!(page(&mut rig, cursors[0]), Err(MasterError::Changed(_))));
    skip(&mut rig, 1);
    page(&mut rig, None).unwrap();
    assert!(matches!(page(&mut rig, cursors[1]), Err(MasterError::Changed(_))));
    assert_eq!(page(&mut rig, recent), Ok((1, None)));
}

#[test]
fn diff_of_one_page_is_not_cached() {
    let mut rig = with_differences(2);
    assert_eq!(page(&mut rig, None), Ok((2, None)));
    let first = DiffPlace { diff: u64::from(rig.master.catalog().epoch()) << 32 | 1, line: 0 };
    assert!(matches!(page(&mut rig, Some(first)), Err(MasterError::Changed(_))));
}
