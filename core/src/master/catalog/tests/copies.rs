//! Tests of copies and concatenations, which share chunks.

use super::*;
use crate::master::catalog::names::node::Kind;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use proptest::prelude::*;

pub(super) fn concat(user: &str, sources: &[&str], to: &str, replace: bool) -> Change {
    let sources = sources.iter().map(|path| path.to_string()).collect();
    Change::Concat { identity: who(user), sources, to: to.into(), replace, mode: 0o640, undelete_ms: DAY }
}

impl Story {
    /// Reclaims all trash entries, and returns the chunks that were removed.
    pub(super) fn empty_trash(&mut self) -> Vec<ChunkId> {
        let mut gone = Vec::new();
        while let Some(entry) = self.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 1).pop() {
            let applied = self.apply(Change::ReclaimTrash { entry, budget: 3 });
            applied.reply.unwrap();
            for event in applied.events {
                if let Event::ChunksRemoved { chunks, .. } = event {
                    gone.extend(chunks);
                }
            }
        }
        gone
    }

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
fn a_copy_outlives_what_it_was_made_of() {
    let mut story = Story::new();
    let chunks = story.put("ann", "/f", 10_000, false);
    let copy = story.status_of(concat("ann", &["/f"], "/g", false));
    let original = story.catalog.stat(&who("ann"), "/f").unwrap();
    assert_eq!((copy.length, copy.crc, copy.extents), (original.length, original.crc, original.extents));
    assert_ne!(copy.id, original.id);
    assert_eq!(story.catalog.space().shared, 30_000);
    story.ok(delete("ann", "/f", false));
    assert_eq!(story.empty_trash(), []);
    assert_eq!(story.catalog.chunk_path(chunks[0]).unwrap(), "/g");
    assert_eq!(story.catalog.space(), Space { files: 30_000, ..Space::default() });
    story.ok(delete("ann", "/g", false));
    let mut gone = story.empty_trash();
    gone.sort();
    assert_eq!(gone, chunks);
}

#[test]
fn joined_files_are_one_after_the_other() {
    let mut story = Story::new();
    story.put("ann", "/a", 5_000, false);
    story.put("ann", "/empty", 0, false);
    story.put("ann", "/b", 100, false);
    let joined = concat("ann", &["/a", "/empty", "/b", "/a"], "/a", true);
    let status = story.status_of(joined);
    let a = [vec![0; 4096], vec![1; 904]].concat();
    let bytes = [a.clone(), vec![0; 100], a].concat();
    assert_eq!((status.length, status.crc), (10_100, crc32fast::hash(&bytes)));
    story.check_references();
    assert_eq!(story.trash_of("ann"), ["trash-1 /a by ann"]);
    story.empty_trash();
    story.check_references();
}

#[test]
fn what_can_not_be_copied_is_refused() {
    let mut story = Story::new();
    story.put("ann", "/f", 10, false);
    story.ok(mkdir("ann", "/d"));
    for (change, said) in [
        (concat("ann", &[], "/g", false), "no source file was given"),
        (concat("ann", &["/d"], "/g", false), "/d: is a directory"),
        (concat("ann", &["/x"], "/g", false), "/x: no such file"),
        (concat("ann", &["/f"], "/f", false), "/f: already exists"),
        (concat("ann", &["/f"], "/d", true), "/d: is a directory"),
        (concat("eve", &["/f"], "/g", false), "read permission"),
        (concat("eve", &["/f"], "/d/g", false), "read permission"),
        (concat("ann", &["/f"; 1_001], "/g", false), "at most 1000"),
    ] {
        story.refused_for(said, change);
    }
    let begin = begin_with("ann", "/two", false, StorageOptions { replication: 2, ..OPTIONS });
    let MasterReply::Upload { upload, .. } = story.ok(begin) else { panic!() };
    story.ok(complete("ann", upload, 0));
    assert!(story.refused(concat("ann", &["/f", "/two"], "/g", false)).contains("has 2 replicas"));
}

#[test]
fn a_file_is_found_by_its_number_wherever_it_is() {
    let mut story = Story::new();
    story.ok(mkdir("ann", "/d"));
    story.put("ann", "/d/f", 10_000, false);
    let file = story.catalog.stat(&who("ann"), "/d/f").unwrap().id;
    let find = |story: &Story, user: &str| {
        let plan = story.catalog.plan_of(&who(user), file, 5_000, 1, 10);
        plan.map(|plan| (plan.file, plan.extents.len())).map_err(|error| error.to_string())
    };
    assert_eq!(find(&story, "ann"), Ok((file, 1)));
    assert!(find(&story, "eve").unwrap_err().contains("read permission"));
    story.ok(chmod("ann", "/d/f", 0o644));
    assert_eq!(find(&story, "eve"), Ok((file, 1)));
    story.ok(rename("ann", "/d/f", "/d/g", false));
    assert_eq!(find(&story, "eve"), Ok((file, 1)));
    story.ok(chmod("ann", "/d", 0o700));
    assert!(find(&story, "eve").unwrap_err().contains("search permission"));
    story.ok(delete("ann", "/d/g", false));
    assert_eq!(find(&story, "ann"), Ok((file, 1)));
    // The permissions of its former directory still apply.
    assert!(find(&story, "eve").unwrap_err().contains("search permission"));
    story.empty_trash();
    assert!(find(&story, "ann").unwrap_err().contains("no such file"));
    assert!(story.catalog.plan_of(&who("root"), FileId(1), 0, 1, 1).is_err());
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
        let mut story = Story::new();
        for step in steps {
            match step {
                Step::Put(file, length) => drop(story.put("ann", NAMES[file], length, true)),
                Step::Concat(from, to) => {
                    let from: Vec<&str> = from.into_iter().map(|file| NAMES[file]).collect();
                    drop(story.apply(concat("ann", &from, NAMES[to], true)));
                }
                Step::Delete(file) => drop(story.apply(delete("ann", NAMES[file], false))),
                Step::Restore(file) => drop(story.apply(restore("ann", None, NAMES[file], None))),
                Step::EmptyTrash => drop(story.empty_trash()),
            }
            story.check_references();
        }
    }
}
