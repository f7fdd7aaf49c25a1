//! Snapshots hold nobody up, keep the class of their chunks, and are compared page by page.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::growing::open_tail;
use super::rig::{Rig, conn, prefix};
use super::space::file;
use crate::error::MasterError;
use crate::id::*;
use crate::message::*;

const ALL: [u64; 3] = [1, 2, 3];

fn create(name: &str) -> MasterRequest {
    MasterRequest::CreateSnapshot { path: "/d".into(), name: name.into() }
}

fn status(rig: &mut Rig) -> ClusterStatus {
    let Ok(MasterReply::Cluster(status)) = rig.call(MasterRequest::ClusterStatus) else { panic!("a status") };
    status
}

fn vote(rig: &mut Rig, grant: &Grant) {
    ALL.iter().for_each(|server| rig.vote(grant, *server, prefix(5)));
}

fn append(rig: &mut Rig, file: FileId) -> Result<MasterReply, MasterError> {
    rig.call(MasterRequest::OpenTail { file, term: ExclusiveWriter::NONE, avoid: Vec::new() })
}

#[test]
fn a_log_that_is_not_sealed_holds_others_up_for_a_second_and_once() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    rig.pass(3_000, &ALL);
    let ((_, stuck), (log, tail)) = (open_tail(&mut rig, "/d/stuck", 2), open_tail(&mut rig, "/d/log", 2));
    let by_hand = rig.ask(create("s"));
    vote(&mut rig, &tail);
    assert!(matches!(append(&mut rig, log), Err(MasterError::Busy(_))));
    rig.pass(1_000, &ALL);
    let Ok(MasterReply::Tail { grant: tail, .. }) = append(&mut rig, log) else { panic!("it goes on") };

    let schedule = Schedule { hourly: 1, ..Schedule::default() };
    rig.call(MasterRequest::KeepSnapshots { path: "/d".into(), schedule }).unwrap();
    let again = rig.ask(create("t"));
    for _ in 0..30 {
        rig.pass(1_000, &ALL);
        assert!(
            matches!(append(&mut rig, log), Ok(MasterReply::Tail { grant, .. }) if grant.chunk == tail.chunk)
        );
    }
    for request in [by_hand, again] {
        assert!(matches!(rig.answer(request), Some(Err(MasterError::QuorumLost { .. }))));
    }
    let told = status(&mut rig);
    assert!(told.snapshot_trouble.unwrap().contains("/d/stuck") && told.snapshot_trouble_since.is_some());

    vote(&mut rig, &stuck);
    rig.pass(800, &ALL);
    vote(&mut rig, &tail);
    let told = status(&mut rig);
    assert_eq!((told.snapshots, told.snapshot_trouble), (1, None), "it is made with the last seal");
    append(&mut rig, log).unwrap();
}

#[test]
fn what_a_snapshot_has_is_kept_as_well_as_it_was() {
    let mut rig = Rig::with_servers(3);
    ["/d", "/less"].into_iter().for_each(|path| drop(rig.mkdir(path)));
    for server in ALL {
        rig.message(conn(server), FromServer::BlockReport { report: 1, replicas: Vec::new(), last: true });
    }
    let chunks = ["/d/moved", "/d/copied", "/less/other"].map(|path| file(&mut rig, path).chunk);
    rig.call(create("s")).unwrap();
    rig.call(MasterRequest::Rename { from: "/d/moved".into(), to: "/less/moved".into(), replace: false })
        .unwrap();
    let sources = Vec::from([String::from("/d/copied")]);
    rig.call(MasterRequest::Concat { sources, to: "/less/copy".into(), replace: false, mode: 0o644 })
        .unwrap();
    let Ok(MasterReply::Trashed(entry)) =
        rig.call(MasterRequest::Delete { path: "/d/copied".into(), recursive: false })
    else {
        panic!("it is there")
    };
    rig.call(MasterRequest::PurgeTrash { entries: Vec::from([entry]) }).unwrap();
    rig.call(MasterRequest::SetClass {
        path: "/less".into(),
        class: Some(StorageClass::Scratch),
        replicas: 1,
    })
    .unwrap();
    let kept = |rig: &mut Rig| {
        rig.pass(6_000, &ALL);
        assert!(!status(rig).classes_pending);
        chunks.map(|chunk| rig.master.catalog().chunk(chunk).unwrap().keeping())
    };
    let was = Keeping { class: StorageClass::Standard, replicas: 3 };
    let less = Keeping { class: StorageClass::Scratch, replicas: 1 };
    assert_eq!(kept(&mut rig), [was, was, less]);
    let progress = rig.call(MasterRequest::CheckClass { path: "/less".into(), after: None });
    assert!(
        matches!(progress, Ok(MasterReply::ClassProgress(ClassProgress { held: 2, .. }))),
        "{progress:?}"
    );
    rig.call(MasterRequest::DeleteSnapshot { path: "/d".into(), name: "s".into() }).unwrap();
    assert_eq!(kept(&mut rig), [less; 3]);
}

#[test]
fn all_pages_of_a_comparison_are_of_one_moment() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    rig.call(create("s")).unwrap();
    let names: Vec<String> = (1_000..3_500).map(|n| format!("{n}")).collect();
    names.iter().for_each(|name| drop(rig.mkdir(&format!("/d/{name}"))));
    let page = |rig: &mut Rig, after| {
        rig.call(MasterRequest::DiffSnapshots { path: "/d".into(), from: "s".into(), to: None, after })
    };
    let (mut told, mut after) = (Vec::new(), None);
    loop {
        let Ok(MasterReply::Differences { differences, next }) = page(&mut rig, after) else {
            panic!("a page")
        };
        told.extend(differences.into_iter().map(|difference| difference.path));
        let _ = rig.call(MasterRequest::Delete { path: "/d/3499".into(), recursive: false });
        let Some(next) = next else { break };
        after = Some(next);
    }
    assert_eq!(told, names);
    assert!(page(&mut rig, after).is_ok(), "the last page may have been lost");
    rig.pass(21_000, &ALL);
    assert!(matches!(page(&mut rig, after), Err(MasterError::Changed(_))));
}
