//! Tests of copies and concatenations, which share chunks.

use super::*;
use crate::names::node::Kind;
use alloc::collections::BTreeMap;
use proptest::prelude::*;

impl Fixture {
    /// Returns the files that refer to each chunk, including those in the trash, once per reference.
    fn references(&self) -> BTreeMap<ChunkId, Vec<FileId>> {
        let mut found: BTreeMap<ChunkId, Vec<FileId>> = BTreeMap::new();
        for id in (1..10_000).map(FileId) {
            if let Some(Kind::File(file)) = self.catalog.namespace.node(id).map(|node| node.kind) {
                let extents = &self.catalog.namespace.extents;
                extents
                    .from(id, &file, 0)
                    .for_each(|(_, _, extent)| found.entry(extent.chunk).or_default().push(id));
            }
        }
        found
    }

    /// Asserts that the chunk table agrees with the files' extents.
    fn check_references(&self) {
        let found = self.references();
        let table: Vec<ChunkId> = self.catalog.chunks_after(None).map(|(id, _)| id).collect();
        assert_eq!(table, found.keys().copied().collect::<Vec<_>>());
        let mut shared = 0;
        for (id, files) in found {
            let chunk = self.catalog.chunk(id).unwrap();
            assert_eq!(chunk.refs as usize, files.len(), "{id}");
            assert!(
                files.iter().any(|file| chunk.owner == Owner::File(*file)),
                "{id} has the wrong owner {:?}",
                chunk.owner
            );
            let length = self.catalog.sealed(id).unwrap().length;
            shared += length * u64::from(chunk.goal) * (files.len() as u64 - 1);
        }
        assert_eq!(self.catalog.space().shared, shared);
    }
}

#[test]
fn copy_keeps_its_chunks_after_the_source_is_deleted() {
    let mut fixture = Fixture::new();
    let chunks = fixture.put("ann", "/f", 10_000, false);
    let copy = fixture.status_of(concat("ann", &["/f"], "/g", false));
    let original = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((copy.length, copy.crc, copy.extents), (original.length, original.crc, original.extents));
    assert_ne!(copy.id, original.id);
    assert_eq!(fixture.catalog.space().shared, 30_000);
    fixture.ok(delete("ann", "/f", false));
    assert_eq!(fixture.empty_trash(), []);
    assert_eq!(fixture.catalog.chunk_path(chunks[0]).unwrap(), "/g");
    assert_eq!(fixture.catalog.space(), Space { files: 30_000, ..Space::default() });
    fixture.ok(delete("ann", "/g", false));
    let mut removed = fixture.empty_trash();
    removed.sort();
    assert_eq!(removed, chunks);
}

#[test]
fn concatenation_joins_its_sources_in_order() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/a", 5_000, false);
    fixture.put("ann", "/empty", 0, false);
    fixture.put("ann", "/b", 100, false);
    let joined = concat("ann", &["/a", "/empty", "/b", "/a"], "/a", true);
    let status = fixture.status_of(joined);
    let a = [vec![0; 4096], vec![1; 904]].concat();
    let bytes = [a.clone(), vec![0; 100], a].concat();
    assert_eq!((status.length, status.crc), (10_100, crc32fast::hash(&bytes)));
    fixture.check_references();
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /a by ann"]);
    fixture.empty_trash();
    fixture.check_references();
}

#[test]
fn invalid_copies_are_rejected() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/f", 10, false);
    fixture.ok(mkdir("ann", "/d"));
    for (change, message) in [
        (concat("ann", &[], "/g", false), "no source file was given"),
        (concat("ann", &["/d"], "/g", false), "/d: is a directory"),
        (concat("ann", &["/x"], "/g", false), "/x: no such file"),
        (concat("ann", &["/f"], "/f", false), "/f: already exists"),
        (concat("ann", &["/f"], "/d", true), "/d: is a directory"),
        (concat("eve", &["/f"], "/g", false), "read permission"),
        (concat("eve", &["/f"], "/d/g", false), "read permission"),
        (concat("ann", &["/f"; 1_001], "/g", false), "at most 1000"),
    ] {
        fixture.refused_for(message, change);
    }
    let begin = begin_with("ann", "/two", false, StorageOptions { replication: 2, ..OPTIONS });
    let MasterReply::Upload { upload, .. } = fixture.ok(begin) else { panic!() };
    fixture.ok(complete("ann", upload, 0));
    assert!(fixture.refused(concat("ann", &["/f", "/two"], "/g", false)).contains("has 2 replicas"));
}

#[test]
fn file_is_readable_by_id_after_a_move_or_delete() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/d"));
    fixture.put("ann", "/d/f", 10_000, false);
    let file = fixture.catalog.stat(&caller("ann"), "/d/f").unwrap().id;
    let find = |fixture: &Fixture, user: &str| {
        let plan = fixture.catalog.plan_by_content_id(&caller(user), file, 5_000, 1, 10);
        plan.map(|plan| (plan.file, plan.extents.len())).map_err(|error| error.to_string())
    };
    assert_eq!(find(&fixture, "ann"), Ok((file, 1)));
    assert!(find(&fixture, "eve").unwrap_err().contains("read permission"));
    fixture.ok(chmod("ann", "/d/f", 0o644));
    assert_eq!(find(&fixture, "eve"), Ok((file, 1)));
    fixture.ok(rename("ann", "/d/f", "/d/g", false));
    assert_eq!(find(&fixture, "eve"), Ok((file, 1)));
    fixture.ok(chmod("ann", "/d", 0o700));
    assert!(find(&fixture, "eve").unwrap_err().contains("search permission"));
    fixture.ok(delete("ann", "/d/g", false));
    assert_eq!(find(&fixture, "ann"), Ok((file, 1)));
    // The permissions of its former directory still apply.
    assert!(find(&fixture, "eve").unwrap_err().contains("search permission"));
    fixture.empty_trash();
    assert!(find(&fixture, "ann").unwrap_err().contains("no such file"));
    assert!(fixture.catalog.plan_by_content_id(&caller("root"), FileId(1), 0, 1, 1).is_err());
}

#[derive(Clone, Debug)]
enum Step {
    Put(usize, u64),
    Concat(Vec<usize>, usize),
    Delete(usize),
    Restore(usize),
    EmptyTrash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..5_usize, 0..9_000_u64).prop_map(|(file, length)| Step::Put(file, length)),
        4 => (proptest::collection::vec(0..5_usize, 1..4), 0..5_usize).prop_map(|(from, to)| Step::Concat(from, to)),
        3 => (0..5_usize).prop_map(Step::Delete),
        1 => (0..5_usize).prop_map(Step::Restore),
        1 => Just(Step::EmptyTrash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn chunks_live_as_long_as_anything_refers_to_them(steps in proptest::collection::vec(step(), 1..40)) {
        const NAMES: [&str; 5] = ["/a", "/b", "/c", "/d", "/e"];
        let mut fixture = Fixture::new();
        for step in steps {
            match step {
                Step::Put(file, length) => drop(fixture.put("ann", NAMES[file], length, true)),
                Step::Concat(from, to) => {
                    let from: Vec<&str> = from.into_iter().map(|file| NAMES[file]).collect();
                    drop(fixture.apply(concat("ann", &from, NAMES[to], true)));
                }
                Step::Delete(file) => drop(fixture.apply(delete("ann", NAMES[file], false))),
                Step::Restore(file) => drop(fixture.apply(restore("ann", None, NAMES[file], None))),
                Step::EmptyTrash => drop(fixture.empty_trash()),
            }
            fixture.check_references();
        }
    }
}
