//! The scan that applies storage classes, and the progress that `class set --wait` polls.

use super::*;

fn progress(f: &mut Fixture, path: &str, after: Option<FileId>) -> ClassProgress {
    match f.rig.call(MasterRequest::CheckClass { path: path.into(), after }) {
        Ok(MasterReply::ClassProgress(progress)) => progress,
        other => panic!("{other:?}"),
    }
}

fn target(f: &Fixture, chunk: ChunkId) -> u8 {
    f.rig.master.catalog().chunk(chunk).unwrap().goal
}

fn copy(f: &mut Fixture, from: &str, to: &str) {
    let sources = Vec::from([from.into()]);
    f.rig.call(MasterRequest::Concat { sources, to: to.into(), replace: false, mode: 0o644 }).unwrap();
}

#[test]
fn scan_begins_with_the_changed_directory_and_covers_all_files_after_a_restart() {
    for restarts in [false, true] {
        let mut f = Fixture::new("aaa", MasterConfig { step_budget: 4, ..config() });
        f.files(9, &[&[1, 2][..]; 30]);
        f.rig.mkdir("/d").unwrap();
        let chunks = ["/d/a", "/d/b", "/d/c"].map(|path| f.file(path, 9, &[1, 2]));
        f.rig.set_class("/d", Some(StorageClass::Standard), 3);
        if restarts {
            f.restart_master();
        }
        let time = f.time_until(|f| chunks.iter().all(|chunk| target(f, *chunk) == 3)).unwrap();
        assert_eq!(time > 3 * STEP, restarts, "{time}");
        f.time_until(|f| !f.rig.status().classes_pending).expect("the scan becomes idle");
        let logged = f.rig.master.applied_index();
        assert_eq!((f.take_after(1_000, Kind::Copy).len(), f.rig.master.applied_index()), (3, logged));
    }
}

#[test]
fn shared_chunk_is_stored_as_its_most_demanding_file_requires() {
    let mut f = Fixture::new("aaaa", config());
    let chunk = f.file("/a", 9, &[1, 2, 3]);
    copy(&mut f, "/a", "/b");
    for (path, replicas, expected) in [("/a", 1, 3), ("/b", 4, 4), ("/b", 2, 2), ("/b", 1, 1)] {
        f.rig.set_class(path, Some(StorageClass::Standard), replicas);
        f.run(1_000);
        assert_eq!(target(&f, chunk), expected, "{path} with {replicas}");
    }
}

#[test]
fn chunk_is_pending_until_it_has_exactly_the_replicas_and_media_of_its_class() {
    let rows = [
        ((StorageClass::Standard, 3), Kind::Copy),
        ((StorageClass::Standard, 1), Kind::Drop),
        ((StorageClass::Hot, 2), Kind::Copy),
    ];
    for ((class, replicas), kind) in rows {
        let mut f = Fixture::new("aaa", config());
        f.files(9, &[&[1, 2]]);
        f.add_volume(1, Medium::Ssd, 0);
        f.held.push(kind);
        f.rig.set_class("/0", Some(class), replicas);
        let is_ordered = |f: &mut Fixture| {
            let is_ordered = f.orders.iter().any(|order| order.kind == kind);
            assert!(is_ordered || progress(f, "/", None).pending == 1, "{class:?} with {replicas}");
            is_ordered
        };
        f.time_until(is_ordered).expect("an order");
        let order = f.take(kind).remove(0);
        f.execute(&order);
        f.run(3 * STEP);
        assert_eq!(progress(&mut f, "/", None).pending, 0, "{class:?} with {replicas}");
    }
}

#[test]
fn progress_gives_the_reason_for_every_byte_that_is_not_encoded() {
    let mut f = Fixture::new("aaaaa", config());
    f.rig.mkdir("/d").unwrap();
    for (name, length) in
        [("a", 1_000), ("b", 1_000), ("short", 99), ("odd", 100), ("hot", 300), ("shared", 900)]
    {
        f.file(&format!("/d/{name}"), length, &[1, 2, 3]);
    }
    copy(&mut f, "/d/shared", "/copy");
    f.rig.set_class("/d/hot", Some(StorageClass::Hot), 0);
    f.rig.set_class("/d", Some(StorageClass::Cold), 0);
    f.file("/d/young", 700, &[1, 2, 3]);
    f.time_until(|f| progress(f, "/d", None).pending == 0).expect("the wait ends");
    let expected = ClassProgress {
        bytes: 4_099,
        coded_bytes: 2_000,
        other_class_bytes: 300,
        young_bytes: 700,
        shared_bytes: 900,
        short_bytes: 99,
        unmatched_bytes: 100,
        ..ClassProgress::default()
    };
    assert_eq!(progress(&mut f, "/d", None), expected);
}

#[test]
fn lost_chunk_is_pending_while_it_can_be_reconstructed_and_missing_afterwards() {
    let mut f = Fixture::encoded("aaaaa", 2, config());
    for (shard, expected) in f.stripes().remove(0).into_iter().zip([(1, 0), (2, 0), (0, 2)]) {
        f.lose_replica(f.holders(shard)[0], shard);
        let progress = progress(&mut f, "/", None);
        assert_eq!((progress.pending, progress.missing), expected);
    }
}

#[test]
fn waiting_for_encoding_seals_only_tails_that_were_open_when_the_class_was_set() {
    let mut f = Fixture::new("aaaaa", config());
    let (file, first) = f.rig.open_log("/log", 2);
    f.rig.set_class("/log", Some(StorageClass::Cold), 0);
    assert_eq!(progress(&mut f, "/", None).pending, 1);
    assert_eq!(f.take_after(STEP, Kind::Fence).len(), 3);
    assert_ne!(f.rig.open_tail(file).0.chunk, first.chunk);
    f.time_until(|f| progress(f, "/", None).pending == 0).expect("the wait ends");
    assert!(f.take_after(3 * STEP, Kind::Fence).is_empty());
}

#[test]
fn pages_of_progress_count_each_file_once() {
    let mut f = Fixture::new("aaa", config());
    let (pack, _) = begin_pack(&mut f.rig);
    for batch in 0..11 {
        let paths: Vec<String> = (0..100).map(|n| format!("/{batch}-{n}")).collect();
        make(&mut f.rig, pack, &Vec::from_iter(paths.iter().map(String::as_str)));
    }
    let first = progress(&mut f, "/", None);
    let second = progress(&mut f, "/", first.next);
    assert_eq!((first.bytes, second.bytes, second.next), (10_000, 1_000, None));
}

#[test]
fn chunk_of_small_files_is_downgraded_only_when_all_of_them_allow_it() {
    let mut f = Fixture::new("aaa", MasterConfig { step_budget: 2, ..config() });
    let (pack, grant) = begin_pack(&mut f.rig);
    make(&mut f.rig, pack, &["/a", "/b"]);
    f.rig.send_request(seal_tail(pack, &grant));
    f.rig.vote_on_three_servers(&grant, prefix(20));
    f.rig.call(MasterRequest::EndPack { pack }).unwrap();
    for (path, replicas, expected) in [("/a", 1, (3, 1)), ("/b", 2, (2, 1)), ("/b", 1, (1, 0))] {
        f.rig.set_class(path, Some(StorageClass::Standard), replicas);
        f.run(2_000);
        let mixed = f.rig.master.leader.class_scan.mixed_class_chunks().count();
        assert_eq!((target(&f, grant.chunk), mixed), expected, "{path} with {replicas}");
        assert!(!f.rig.status().classes_pending);
    }
}

#[test]
fn class_with_more_replicas_seals_an_open_tail_as_soon_as_its_target_rises() {
    let mut f = Fixture::new("aaaaa", config());
    let (_, grant) = f.rig.open_log("/log", 2);
    f.rig.set_class("/log", Some(StorageClass::Standard), 5);
    f.time_until(|f| f.rig.master.catalog().chunk(grant.chunk).is_none_or(|chunk| chunk.goal == 5))
        .expect("the target rises");
    assert_eq!(f.time_to(Kind::Fence), Some(0));
}

#[test]
fn end_of_a_round_takes_several_steps_and_finds_all_conflicts_and_downgrades() {
    let mut f = Fixture::new("aaa", MasterConfig { step_budget: 2, ..config() });
    let write_pack = |n: u32| {
        let (pack, grant) = begin_pack(&mut f.rig);
        make(&mut f.rig, pack, &[&format!("/a{n}"), &format!("/b{n}")]);
        f.rig.send_request(seal_tail(pack, &grant));
        f.rig.vote_on_three_servers(&grant, prefix(20));
        f.rig.call(MasterRequest::EndPack { pack }).unwrap();
        f.rig.set_class(&format!("/a{n}"), Some(StorageClass::Standard), 1);
        f.rig.set_class(&format!("/b{n}"), Some(StorageClass::Standard), 2);
        grant.chunk
    };
    let chunks: Vec<ChunkId> = (0..7).map(write_pack).collect();
    let mut demands = 0;
    for _ in 0..500 {
        f.rig.advance(20, &[1, 2, 3]);
        let before = core::mem::replace(&mut demands, f.table_size("demands on shared chunks"));
        // A background step can coincide with a step of the scan. The first round is discarded as a whole.
        let is_first_round = f.rig.master.leader.class_scan.mixed_class_chunks().next().is_none();
        assert!(is_first_round || before.saturating_sub(demands) <= 4, "{before} to {demands}");
    }
    assert_eq!(Vec::from_iter(f.rig.master.leader.class_scan.mixed_class_chunks()), chunks);
    assert!(chunks.iter().all(|chunk| target(&f, *chunk) == 2) && f.rig.master.leader.class_scan.is_idle());
}
