//! Garbage collection, and the queries that scan all files: their queue, their pages and their counters.

use super::*;

const QUERIES: &str = "extents and queries of garbage collection";

pub(crate) type Page = (Vec<LivePart>, Option<PartPlace>);

impl Fixture {
    /// Applies edits whose pieces follow each other in a new pack, which stays open.
    pub(crate) fn write_pack(&mut self, mut edits: Vec<Edit>) -> (FileId, ChunkId) {
        let (pack, grant) = begin_pack(&mut self.rig);
        let mut length = 0;
        for piece in edits.iter_mut().filter_map(Edit::piece_mut) {
            (piece.at, length) = (length, length + u64::from(piece.length));
        }
        self.lengths.insert(grant.chunk, length);
        let answer = self.rig.call(MasterRequest::Edit { pack, edits });
        let Ok(MasterReply::Edited { edits }) = answer else { panic!("{answer:?}") };
        assert!(!edits.iter().any(|edit| matches!(edit, Edited::Refused(_))), "{edits:?}");
        (pack, grant.chunk)
    }

    /// Stores ten files, `{prefix}0` to `{prefix}9`, in one sealed chunk.
    pub(crate) fn packed_files(&mut self, prefix: &str, length: u32) -> ChunkId {
        let piece = Some(Piece { at: 0, length, crc: 0 });
        let make = |n| Edit::Make {
            path: format!("{prefix}{n}"),
            replace: false,
            mode: 0o644,
            modified: None,
            piece,
        };
        let (pack, chunk) = self.write_pack((0..10).map(make).collect());
        self.rig.call(MasterRequest::EndPack { pack }).unwrap();
        self.time_until(|f| f.rig.master.catalog().sealed(chunk).is_some()).expect("a sealed pack");
        chunk
    }

    /// Runs until a request is answered, and returns the response and how long it took.
    pub(crate) fn await_result(&mut self, request: u64) -> (RequestResult, u64) {
        let mut answer = None;
        let time = self.time_until(|f| {
            answer = f.rig.take_result(request);
            answer.is_some()
        });
        (answer.expect("a response"), time.unwrap())
    }

    pub(crate) fn list_extents(
        &mut self,
        after: Option<PartPlace>,
        limit: u32,
        dead_percent: u8,
    ) -> (Page, u64) {
        let request = self.rig.send_request(MasterRequest::ListParts { after, limit, dead_percent });
        match self.await_result(request) {
            (Ok(MasterReply::Parts { parts, next }), time) => ((parts, next), time),
            other => panic!("{other:?}"),
        }
    }

    fn send_as(&mut self, client: u64, request: u64, body: MasterRequest) {
        self.rig.send(CLIENT, request_key(client, request), root(), body);
    }

    fn snapshot(&mut self, name: &str) {
        self.rig.call(MasterRequest::CreateSnapshot { path: "/d".into(), name: name.into() }).unwrap();
    }
}

/// Two chunks of ten files of 100 bytes. Three files of the first and six of the second are deleted.
fn sparse_packs() -> (Fixture, [ChunkId; 2]) {
    let mut f = Fixture::new("aaa", config());
    let chunks = ["/a", "/b"].map(|prefix| f.packed_files(prefix, 100));
    (0..3).for_each(|n| f.purge(&format!("/a{n}")));
    (0..6).for_each(|n| f.purge(&format!("/b{n}")));
    f.run(1_000);
    (f, chunks)
}

#[test]
fn chunks_are_listed_from_the_requested_dead_percentage_on_and_the_emptiest_first() {
    let (mut f, [a, b]) = sparse_packs();
    assert_eq!(f.rig.status().dead_bytes, 3 * 900);
    for (percent, expected) in [(30, &[(b, 4), (a, 7)][..]), (31, &[(b, 4)]), (60, &[(b, 4)]), (61, &[])] {
        let ((parts, next), time) = f.list_extents(None, 100, percent);
        let runs = parts.chunk_by(|one, next| one.chunk == next.chunk).map(|run| (run[0].chunk, run.len()));
        assert_eq!((&Vec::from_iter(runs)[..], next), (expected, None), "{percent}");
        assert!(time <= STEP, "the last pass is current, so only the search runs");
    }
}

#[test]
fn list_includes_files_that_were_deleted_since_the_last_pass() {
    let (mut f, [a, _]) = sparse_packs();
    (3..9).for_each(|n| f.purge(&format!("/a{n}")));
    f.run(STEP);
    let ((parts, _), _) = f.list_extents(None, 100, 90);
    assert_eq!(Vec::from_iter(parts.iter().map(|part| (part.chunk, part.at))), [(a, 900)]);
}

#[test]
fn later_pages_come_at_once_and_reduce_the_backlog() {
    let (mut f, _) = sparse_packs();
    let mut after = None;
    let mut offsets = Vec::new();
    for (limit, count, left) in [(4, 4, 700), (0, 1, 600), (5, 5, 100), (1, 1, 0)] {
        let ((parts, next), time) = f.list_extents(after, limit, 30);
        assert!(after.is_none() || time == 0);
        assert_eq!((parts.len(), next.is_some()), (count, left > 0));
        assert_eq!(f.rig.master.leader.gc.compaction_bytes(), (left, 1_100 - left));
        offsets.extend(parts.iter().map(|part| part.at / 100));
        after = next;
    }
    assert_eq!(offsets, [6, 7, 8, 9, 3, 4, 5, 6, 7, 8, 9]);
}

#[test]
fn list_ends_when_it_is_replaced_or_has_been_unused_for_a_minute() {
    let rows: &[(&str, Event, _)] = &[
        ("a minute", |f| f.skip(60_000 - STEP), (7, 11)),
        ("more than a minute", |f| f.skip(60_000), (0, 0)),
        (
            "replaced",
            |f| {
                f.rig.mkdir("/new").unwrap();
                f.list_extents(None, 1, 60);
            },
            (0, 4),
        ),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = sparse_packs();
        let ((_, after), time) = f.list_extents(None, 4, 30);
        f.run(STEP - time);
        event(&mut f);
        let entries = f.table_size(QUERIES);
        let ((parts, next), _) = f.list_extents(after, 100, 30);
        assert_eq!(next, None);
        (parts.len(), entries)
    });
}

#[test]
fn only_root_may_list_extents_and_may_then_write_into_the_reserve_for_three_minutes() {
    let (mut f, _) = sparse_packs();
    let uses_reserve = |f: &Fixture, n| f.rig.master.cluster.is_compactor(&f.rig.master.cx, ClientId(n));
    let list = || MasterRequest::ListParts { after: None, limit: 1, dead_percent: 30 };
    f.rig.send(CLIENT, request_key(2, 900), identity_of("ann"), list());
    assert!(matches!(f.rig.take_result(900), Some(Err(MasterError::PermissionDenied { .. }))));
    f.send_as(3, 901, list());
    f.skip(180_000 - STEP);
    f.send_as(4, 902, list());
    assert_eq!([2, 3, 4].map(|client| uses_reserve(&f, client)), [false, true, true]);
    f.run(STEP);
    assert_eq!([3, 4].map(|client| uses_reserve(&f, client)), [false, true]);
}

#[test]
fn queries_are_answered_in_order_one_every_10_ms_and_a_retry_takes_the_place_of_its_original() {
    let (mut f, [a, b]) = sparse_packs();
    f.run(STEP);
    // The second and the third are one query. The others differ from it in their client or their chunk.
    for (request, (client, chunk)) in (900..).zip([(5, a), (6, a), (6, a), (6, b)]) {
        f.send_as(client, request, MasterRequest::FindUsers { chunk });
    }
    assert_eq!(f.table_size(QUERIES), 3);
    for (request, files) in [(900, 7), (902, 7), (903, 4)] {
        f.rig.advance(9, &[]);
        assert_eq!(f.rig.take_result(request), None);
        f.rig.advance(1, &[]);
        let Some(Ok(MasterReply::Users(users))) = f.rig.take_result(request) else { panic!("{request}") };
        assert_eq!((users.count, users.needed, users.length, users.group), (files, files * 100, 1_000, None));
    }
    assert_eq!(
        (f.rig.take_result(901), f.table_size(QUERIES), f.rig.master.leader.gc.next_gc_step()),
        (None, 0, None)
    );
}

#[test]
fn at_most_100_queries_wait() {
    let (mut f, [chunk, _]) = sparse_packs();
    (0..101).for_each(|n| f.send_as(10 + n, 900 + n, MasterRequest::FindUsers { chunk }));
    assert!(matches!(f.rig.take_result(1_000), Some(Err(MasterError::Busy(_)))));
    assert_eq!((f.rig.take_result(999), f.table_size(QUERIES)), (None, 100));
}

#[test]
fn users_of_a_shard_come_with_its_stripe_but_without_the_other_shards() {
    let mut f = Fixture::encoded("aaaaa", 2, config());
    let request = f.rig.send_request(MasterRequest::FindUsers { chunk: ChunkId(2) });
    let (Ok(MasterReply::Users(users)), _) = f.await_result(request) else { panic!("users") };
    let stripe = users.group.unwrap();
    assert_eq!(
        (users.users[0].path.as_str(), stripe.place, stripe.there, stripe.members.len()),
        ("/1", 1, 4, 0)
    );
}

#[test]
fn space_of_snapshots_is_estimated_and_is_freed_with_the_last_one_that_needs_it() {
    let mut f = Fixture::new("aaa", config());
    f.rig.mkdir("/d").unwrap();
    let [early, both] = [("/d/early", 300), ("/d/both", 500)].map(|(path, n)| f.file(path, n, &[1, 2, 3]));
    f.snapshot("one");
    f.purge("/d/early");
    f.snapshot("two");
    f.purge("/d/both");
    f.run(1_000);
    assert_eq!(f.rig.status().snapshot_bytes, 3 * 800);
    assert_eq!(f.rig.master.leader.gc.reclaimable_by_snapshot().values().sum::<u64>(), 3 * 300);
    for (names, bytes) in [(&["one"][..], 3 * 300), (&["two"], 0), (&["one", "two"], 3 * 800)] {
        let names = names.iter().map(|name| String::from(*name)).collect();
        let request = f.rig.send_request(MasterRequest::WeighSnapshots { path: "/d".into(), names });
        assert_eq!(f.await_result(request), (Ok(MasterReply::Weight { bytes }), STEP));
    }
    for (name, expected) in [("one", [0, 3]), ("two", [0, 0])] {
        f.rig.call(MasterRequest::DeleteSnapshot { path: "/d".into(), name: name.into() }).unwrap();
        f.run(2 * STEP);
        assert_eq!([early, both].map(|chunk| f.holders(chunk).len()), expected, "{name}");
    }
    let logged = f.rig.master.applied_index();
    f.run(1_000);
    assert_eq!((f.rig.status().snapshot_bytes, f.rig.master.applied_index()), (0, logged));
}

#[test]
fn statistics_of_shared_and_dead_bytes_are_refreshed_at_most_twice_a_second() {
    let (mut f, _) = sparse_packs();
    let copy = |f: &mut Fixture, from: &str, to: &str| {
        let sources = Vec::from([from.into()]);
        f.rig.call(MasterRequest::Concat { sources, to: to.into(), replace: false, mode: 0o644 }).unwrap();
    };
    // Only a pass finds that two files refer to the same bytes.
    for (from, to, shared, time) in [("/a9", "/x", 100, STEP), ("/b9", "/y", 200, 500)] {
        copy(&mut f, from, to);
        assert_eq!(f.time_until(|f| f.rig.status().shared_bytes == 3 * shared), Some(time));
        assert_eq!(f.rig.status().dead_bytes, 3 * 900);
    }
}

#[test]
fn chunk_that_predates_a_snapshot_is_downgraded_once_no_snapshot_has_it() {
    let mut f = Fixture::new("aaa", config());
    f.rig.mkdir("/d").unwrap();
    let chunks = ["/d/inside", "/outside"].map(|path| f.file(path, 9, &[1, 2, 3]));
    f.snapshot("s");
    f.rig.set_class("/", Some(StorageClass::Standard), 1);
    let state = |f: &mut Fixture| {
        f.run(1_000);
        let answer = f.rig.call(MasterRequest::CheckClass { path: "/".into(), after: None });
        let Ok(MasterReply::ClassProgress(progress)) = answer else { panic!("{answer:?}") };
        assert_eq!(
            (f.table_size("chunks to look for in snapshots"), f.rig.status().classes_pending),
            (0, false)
        );
        assert_eq!(f.table_size("chunks that snapshots hold") as u64, progress.held);
        (chunks.map(|chunk| f.rig.master.catalog().chunk(chunk).unwrap().goal), progress.held)
    };
    assert_eq!(state(&mut f), ([3, 1], 1));
    f.rig.call(MasterRequest::DeleteSnapshot { path: "/d".into(), name: "s".into() }).unwrap();
    assert_eq!(state(&mut f), ([1, 1], 0));
}
