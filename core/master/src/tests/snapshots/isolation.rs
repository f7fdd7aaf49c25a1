//! Tests that snapshots do not block writers for long, preserve the class of their chunks, and are compared
//! page by page.

use super::*;

const ALL: [u64; 3] = [1, 2, 3];

fn create(name: &str) -> MasterRequest {
    MasterRequest::CreateSnapshot { path: "/d".into(), name: name.into() }
}

#[test]
fn snapshot_blocked_by_one_tail_delays_other_appenders_only_once_for_a_second() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    rig.advance(3_000, &ALL);
    let (_, stuck) = rig.open_log("/d/stuck", 2);
    let (log, tail) = rig.open_log("/d/log", 2);
    let manual = rig.send_request(create("s"));
    rig.vote_on_three_servers(&tail, prefix(5));
    assert!(matches!(rig.call(open_tail_request(log)), Err(MasterError::Busy(_))));
    rig.advance(1_000, &ALL);
    let Ok(MasterReply::Tail { grant: tail, .. }) = rig.call(open_tail_request(log)) else {
        panic!("appends continue")
    };

    let schedule = Schedule { hourly: 1, ..Schedule::default() };
    rig.call(MasterRequest::KeepSnapshots { path: "/d".into(), schedule }).unwrap();
    let again = rig.send_request(create("t"));
    for _ in 0..30 {
        rig.advance(1_000, &ALL);
        assert!(
            matches!(rig.call(open_tail_request(log)), Ok(MasterReply::Tail { grant, .. }) if grant.chunk == tail.chunk)
        );
    }
    for request in [manual, again] {
        assert!(matches!(rig.take_result(request), Some(Err(MasterError::QuorumLost { .. }))));
    }
    let status = rig.status();
    assert!(status.snapshot_trouble.unwrap().contains("/d/stuck") && status.snapshot_trouble_since.is_some());

    rig.vote_on_three_servers(&stuck, prefix(5));
    rig.advance(800, &ALL);
    rig.vote_on_three_servers(&tail, prefix(5));
    let status = rig.status();
    assert_eq!((status.snapshots, status.snapshot_trouble), (1, None), "it is made with the last seal");
    rig.call(open_tail_request(log)).unwrap();
}

#[test]
fn chunks_in_a_snapshot_keep_their_storage_class() {
    let mut rig = Rig::with_servers(3);
    ["/d", "/less"].into_iter().for_each(|path| drop(rig.mkdir(path)));
    rig.block_report_on_three(&[]);
    let chunks = ["/d/moved", "/d/copied", "/less/other"].map(|path| file(&mut rig, path).chunk);
    rig.call(create("s")).unwrap();
    rig.call(MasterRequest::Rename { from: "/d/moved".into(), to: "/less/moved".into(), replace: false })
        .unwrap();
    let sources = Vec::from([String::from("/d/copied")]);
    rig.call(MasterRequest::Concat { sources, to: "/less/copy".into(), replace: false, mode: 0o644 })
        .unwrap();
    let entry = rig.delete("/d/copied", false);
    rig.call(MasterRequest::PurgeTrash { entries: Vec::from([entry]) }).unwrap();
    rig.set_class("/less", Some(StorageClass::Scratch), 1);
    let settled_classes = |rig: &mut Rig| {
        rig.advance(6_000, &ALL);
        assert!(!rig.status().classes_pending);
        chunks.map(|chunk| rig.master.catalog().chunk(chunk).unwrap().keeping())
    };
    let original = ClassSetting { class: StorageClass::Standard, replicas: 3 };
    let lowered = ClassSetting { class: StorageClass::Scratch, replicas: 1 };
    assert_eq!(settled_classes(&mut rig), [original, original, lowered]);
    let progress = rig.call(MasterRequest::CheckClass { path: "/less".into(), after: None });
    assert!(
        matches!(progress, Ok(MasterReply::ClassProgress(ClassProgress { held: 2, .. }))),
        "{progress:?}"
    );
    rig.call(MasterRequest::DeleteSnapshot { path: "/d".into(), name: "s".into() }).unwrap();
    assert_eq!(settled_classes(&mut rig), [lowered; 3]);
}

#[test]
fn all_pages_of_a_snapshot_diff_show_one_point_in_time() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    rig.call(create("s")).unwrap();
    let names: Vec<String> = (1_000..3_500).map(|n| format!("{n}")).collect();
    names.iter().for_each(|name| drop(rig.mkdir(&format!("/d/{name}"))));
    let page = |rig: &mut Rig, after| {
        rig.call(MasterRequest::DiffSnapshots { path: "/d".into(), from: "s".into(), to: None, after })
    };
    let mut paths = Vec::new();
    let mut after = None;
    loop {
        let Ok(MasterReply::Differences { differences, next }) = page(&mut rig, after) else {
            panic!("a page")
        };
        paths.extend(differences.into_iter().map(|difference| difference.path));
        let _ = rig.call(MasterRequest::Delete { path: "/d/3499".into(), recursive: false });
        let Some(next) = next else { break };
        after = Some(next);
    }
    assert_eq!(paths, names);
    assert!(page(&mut rig, after).is_ok(), "the last page may have been lost");
    rig.advance(21_000, &ALL);
    assert!(matches!(page(&mut rig, after), Err(MasterError::Changed(_))));
}
