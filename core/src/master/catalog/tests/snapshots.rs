//! Tests that snapshots never change, and that deleting them frees the chunks that only they need.

use super::*;
use crate::master::catalog::snapshots::{Finder, Survey, Uses};
use crate::message::{Edit, Edited, Piece, Schedule};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use proptest::prelude::*;

pub(super) fn snapshot(user: &str, path: &str, name: &str) -> Change {
    Change::Snapshot { identity: who(user), path: path.into(), name: name.into(), by_schedule: false }
}

pub(super) fn drop_snapshot(user: &str, path: &str, name: &str) -> Change {
    Change::DropSnapshot { identity: who(user), path: path.into(), name: name.into() }
}

pub(super) fn copy_of(from: &str, to: &str) -> Change {
    super::copies::concat("ann", &[from], to, true)
}

impl Story {
    fn seen(&self, user: &str, path: &str) -> Result<Vec<String>, String> {
        let found = self.catalog.list(&who(user), path, None, 1_000);
        found.map(|(page, _)| page.into_iter().map(|s| s.path).collect()).map_err(|e| e.to_string())
    }

    /// Returns a file's extents.
    fn parts(&self, path: &str) -> Parts {
        let plan = self.catalog.plan(&who("ann"), path, 0, u64::MAX, 1_000).ok()?;
        let parts: Vec<_> = plan.extents.iter().map(|e| (e.chunk.chunk, e.chunk_offset, e.length)).collect();
        assert_eq!(parts.iter().map(|(.., length)| length).sum::<u64>(), plan.length, "{path}");
        assert_eq!(
            self.catalog.plan_of(&who("ann"), plan.file, 0, u64::MAX, 1_000).map(|plan| plan.extents.len()),
            Ok(parts.len())
        );
        Some(parts)
    }
}

#[test]
fn what_was_can_be_read_by_whom_it_was_for() {
    let mut story = Story::with_directories(&["/d", "/d/sub"]);
    let chunks = story.put("ann", "/d/sub/f", 5_000, false);
    story.ok(chmod("ann", "/d", 0o755));
    story.ok(chmod("ann", "/d/sub", 0o755));
    assert!(story.refused(snapshot("eve", "/d", "now")).contains("ownership"));
    assert!(story.refused(snapshot("ann", "/d/sub/f", "now")).contains("not a directory"));
    story.ok(snapshot("ann", "/d", "now"));
    assert!(story.refused(snapshot("ann", "/d", "now")).contains("already exists"));
    let old = story.catalog.stat(&who("ann"), "/d/sub/f").unwrap();

    story.ok(delete("ann", "/d/sub", true));
    story.empty_trash();
    assert_eq!(story.seen("ann", "/d"), Ok(vec![]));
    assert_eq!(story.seen("eve", "/d/.snapshot"), Ok(vec!["now".into()]));
    assert_eq!(story.seen("eve", "/d/.snapshot/now/sub"), Ok(vec!["f".into()]));
    let was = story.catalog.stat(&who("ann"), "/d/.snapshot/now/sub/f").unwrap();
    assert_eq!((was.length, was.crc, was.node.of_present()), (old.length, old.crc, old.node));
    assert_eq!(story.catalog.stat_file(&who("ann"), was.node).unwrap().length, 5_000);
    assert!(
        story.catalog.plan(&who("eve"), "/d/.snapshot/now/sub/f", 0, 1, 1).is_err(),
        "the file keeps its old mode"
    );
    assert_eq!(story.catalog.space().snapshots, 15_000);
    story.ok(chmod("ann", "/d", 0o700));
    assert!(story.seen("eve", "/d/.snapshot/now").unwrap_err().contains("permission"));
    assert!(story.catalog.plan_of(&who("eve"), was.id, 0, 1, 1).is_err());

    // A snapshot is read-only, and cannot be deleted by accident.
    assert!(story.refused(mkdir("ann", "/d/.snapshot")).contains("nobody changes"));
    assert!(story.refused(delete("ann", "/d/.snapshot/now/sub/f", false)).contains("nobody changes"));
    assert!(story.refused(delete("ann", "/d", true)).contains("--snapshots"));
    story.ok(rename("ann", "/d", "/moved", false));
    assert_eq!(story.seen("ann", "/moved/.snapshot/now"), Ok(vec!["sub".into()]));
    story.ok(copy_of("/moved/.snapshot/now/sub/f", "/back"));
    assert_eq!(story.catalog.chunk_path(chunks[0]).unwrap(), "/back");
    story.ok(drop_snapshot("ann", "/moved", "now"));
    assert!(story.seen("ann", "/moved/.snapshot").is_err());
    story.ok(delete("ann", "/moved", true));
    story.directories(&["/e", "/e/.snapshot"]);
    assert!(story.refused(snapshot("ann", "/e", "now")).contains("rename that first"));
}

#[test]
fn schedules_keep_so_many() {
    let mut story = Story::with_directories(&["/d"]);
    let schedule = Schedule { hourly: 2, daily: 1, weekly: 0 };
    story.ok(Change::KeepSnapshots { identity: who("ann"), path: "/d".into(), schedule });
    let hour = 3_600_000;
    for n in 0..5 {
        story.now = 24 * 20_810 * hour + n * hour;
        for _ in 0..2 {
            let due = story.catalog.due_snapshots(UnixMs(story.now));
            due.into_iter().for_each(|change| drop(story.ok(change)));
        }
        assert_eq!(story.catalog.due_snapshots(UnixMs(story.now)), []);
    }
    assert_eq!(story.made_names(), ["daily-2026-12-23", "hourly-2026-12-23T03Z", "hourly-2026-12-23T04Z"]);
    assert!(
        matches!(story.catalog.oldest_scheduled(), Some(Change::DropSnapshot { name, .. }) if name.starts_with("daily"))
    );
}

#[derive(Clone, Debug)]
enum Step {
    Put(usize, u64),
    Write(usize, u64, u32),
    Cut(usize, u64),
    Copy(usize, usize),
    Restore(usize, usize, usize),
    Move(usize, usize),
    Delete(usize),
    EmptyTrash,
    Pack,
    Snapshot(usize),
    Drop(usize),
    Back(usize, usize),
    Search,
    Clean(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let (file, name) = (|| 0..NAMES.len(), || 0..3_usize);
    prop_oneof![
        3 => (file(), 0..9_000_u64).prop_map(|(file, length)| Step::Put(file, length)),
        4 => (file(), 0..5_000_u64, 1..300_u32).prop_map(|(file, at, length)| Step::Write(file, at, length)),
        1 => (file(), 0..5_000_u64).prop_map(|(file, length)| Step::Cut(file, length)),
        1 => (file(), file()).prop_map(|(from, to)| Step::Copy(from, to)),
        2 => (name(), file(), file()).prop_map(|(name, from, to)| Step::Restore(name, from, to)),
        1 => (file(), file()).prop_map(|(from, to)| Step::Move(from, to)),
        3 => file().prop_map(Step::Delete),
        3 => Just(Step::EmptyTrash),
        1 => Just(Step::Pack),
        3 => name().prop_map(Step::Snapshot),
        2 => name().prop_map(Step::Drop),
        3 => (name(), name()).prop_map(|(name, keep_as)| Step::Back(name, keep_as)),
        6 => Just(Step::Search),
        2 => any::<bool>().prop_map(Step::Clean),
    ]
}

/// The capacity of a pack's chunk.
const CAPACITY: u64 = 4_096;

const NAMES: [&str; 4] = ["/d/a", "/d/b", "/d/sub/c", "/e"];

/// A file's extents, as chunk, offset and length.
type Parts = Option<Vec<(ChunkId, u64, u64)>>;

/// For each snapshot, the locations at which the data of its files was first written.
type Past = BTreeMap<String, Vec<Parts>>;

/// The ranges that compaction has moved, keyed by new location, with their length and previous location.
#[derive(Default)]
struct Moved(BTreeMap<(ChunkId, u64), (u64, ChunkId, u64)>);

impl Moved {
    /// Maps extents back to the locations at which their data was first written.
    fn first(&self, parts: &Parts) -> Parts {
        let mut due: Vec<_> = parts.as_ref()?.iter().rev().copied().collect();
        let mut first: Vec<(ChunkId, u64, u64)> = Vec::new();
        while let Some((chunk, at, mut length)) = due.pop() {
            // Contiguous extents are merged, even if only some of them were moved.
            if let Some((&(_, next), _)) = self.0.range((chunk, at + 1)..(chunk, at + length)).next() {
                due.push((chunk, next, at + length - next));
                length = next - at;
            }
            let moved = self.0.range(..=(chunk, at)).next_back();
            let moved = moved.filter(|((to, begins), (moved, ..))| *to == chunk && at < begins + moved);
            if let Some(((_, begins), (moved, from, from_at))) = moved {
                let here = length.min(begins + moved - at);
                if here < length {
                    due.push((chunk, at + here, length - here));
                }
                due.push((*from, from_at + at - begins, here));
            } else if let Some(last) =
                first.last_mut().filter(|last| (last.0, last.1 + last.2) == (chunk, at))
            {
                last.2 += length;
            } else {
                first.push((chunk, at, length));
            }
        }
        Some(first)
    }

    fn all(&self, parts: &[Parts]) -> Vec<Parts> {
        parts.iter().map(|parts| self.first(parts)).collect()
    }
}

impl Story {
    fn past(&self, name: &str) -> Vec<Parts> {
        let at = |file: &&str| file.strip_prefix("/d").map(|rest| format!("/d/.snapshot/{name}{rest}"));
        NAMES.iter().filter_map(at).map(|path| self.parts(&path)).collect()
    }

    /// Begins a pack with an open chunk, so that files refer to the chunk before it is sealed.
    fn begin_packing(&mut self) -> (FileId, ChunkId, u64) {
        let (pack, chunk) = self.open_pack("ann");
        (pack, chunk, 0)
    }

    fn end_packing(&mut self, (pack, chunk, used): (FileId, ChunkId, u64)) {
        self.seal_tail(chunk, used);
        self.ok(Change::EndPack { identity: who("ann"), pack });
    }

    fn search(&mut self, search: &mut Option<Survey>) {
        let mut found = search.take().unwrap_or_else(|| Survey::new(&self.catalog));
        if found.step(&self.catalog, 2) {
            let (chunks, since) = (found.unneeded(&self.catalog), found.since);
            self.ok(Change::FreeKept { chunks, since });
        } else {
            *search = Some(found);
        }
    }

    /// Runs a garbage collection pass, and asserts that it agrees with a byte-by-byte count over all files.
    fn survey(&self, past: &Past) -> Uses {
        let mut survey = Survey::new(&self.catalog);
        while !survey.step(&self.catalog, 3) {}
        let uses = survey.uses(&self.catalog);
        let mut needed: BTreeMap<ChunkId, BTreeSet<u64>> = BTreeMap::new();
        let mut need = |chunk, at, length| needed.entry(chunk).or_default().extend(at..at + length);
        let mut next = FileId(1);
        while let Some((id, node)) = self.catalog.namespace.node_from(next) {
            next = FileId(id.0 + 1);
            let extents = node.file().map(|file| self.catalog.namespace.extents.from(id, file, 0));
            extents.into_iter().flatten().for_each(|(.., e)| need(e.chunk, e.offset.into(), e.length.into()));
        }
        let of_snapshots = past.keys().flat_map(|name| self.past(name)).flatten().flatten();
        of_snapshots.for_each(|(chunk, at, length)| need(chunk, at, length));
        for (chunk, bytes) in uses.needed() {
            assert_eq!(bytes, needed.get(&chunk).map_or(0, |bytes| bytes.len() as u64), "{chunk}");
        }
        uses
    }

    /// Compacts all chunks that have any dead bytes.
    fn clean(&mut self, packing: &mut (FileId, ChunkId, u64), past: &Past, keep: bool, moved: &mut Moved) {
        let uses = self.survey(past);
        let mut finder = Finder::new(&self.catalog, self.catalog.mostly_dead(&uses, 1), 1_000);
        while !finder.step(3) {}
        for part in self.catalog.movable(finder, &Default::default()) {
            if u64::from(part.length) > CAPACITY {
                continue;
            }
            if packing.2 + u64::from(part.length) > CAPACITY {
                let full = core::mem::replace(packing, self.begin_packing());
                self.end_packing(full);
            }
            let (names, id, _) = self.catalog.names_with(part.place.file).unwrap();
            let crc = names.node(id).unwrap().file().unwrap().crc;
            let piece = Piece { at: packing.2, length: part.length, crc };
            let (file, offset, chunk, from) = (part.place.file, part.place.offset, part.chunk, part.at);
            let edited =
                self.edit("root", packing.0, vec![Edit::Move { file, offset, chunk, from, piece, keep }]);
            assert!(matches!(edited[..], [Edited::Done { .. }]), "{part:?}: {edited:?}");
            moved.0.insert((packing.1, packing.2), (part.length.into(), chunk, from.into()));
            packing.2 += u64::from(part.length);
        }
    }
}

#[test]
fn what_was_changed_since_somebody_looked_for_it_is_not_moved() {
    let mut story = Story::with_directories(&["/d"]);
    let files = ["/d/a", "/d/b"].map(|path| {
        story.put("ann", path, 100, true);
        story.catalog.stat(&who("ann"), path).unwrap().node
    });
    let write = |story: &mut Story, file: FileId, offset: u64, length: u32| {
        let mut packing = story.begin_packing();
        let piece = Piece { at: 0, length, crc: 0 };
        story.edit("ann", packing.0, vec![Edit::Write { file, offset, piece }]);
        packing.2 = length.into();
        story.end_packing(packing);
    };
    files.into_iter().for_each(|file| write(&mut story, file, 10, 50));
    let uses = story.survey(&Past::new());
    let found = |story: &Story| {
        let mut finder = Finder::new(&story.catalog, story.catalog.mostly_dead(&uses, 1), 1_000);
        while !finder.step(3) {}
        finder
    };
    let places = |story: &Story, finder| -> Vec<(FileId, u64)> {
        let parts = story.catalog.movable(finder, &Default::default());
        parts.iter().map(|part| (part.place.file, part.place.offset)).collect()
    };
    let (before, finder) = (places(&story, found(&story)), found(&story));
    assert!(files.iter().all(|file| before.contains(&(*file, 60))), "{before:?}");
    write(&mut story, files[0], 60, 40);
    let left: Vec<(FileId, u64)> = before.into_iter().filter(|place| *place != (files[0], 60)).collect();
    assert_eq!(places(&story, finder), left);
}

#[test]
fn a_part_that_was_written_over_from_the_same_chunk_is_not_moved() {
    let mut story = Story::with_directories(&["/d"]);
    story.put("ann", "/d/a", 100, true);
    let file = story.catalog.file_at("/d/a").unwrap();
    let (pack, chunk, _) = story.begin_packing();
    let piece = |at| Piece { at, length: 50, crc: 0 };
    for at in [0, 50] {
        story.edit("ann", pack, vec![Edit::Write { file, offset: 10, piece: piece(at) }]);
    }
    story.end_packing((pack, chunk, 100));
    let (pack, ..) = story.begin_packing();
    let mut is_moved = |from| {
        let edit = Edit::Move { file, offset: 10, chunk, from, piece: piece(0), keep: false };
        matches!(story.edit("root", pack, vec![edit])[..], [Edited::Done { .. }])
    };
    assert!(!is_moved(0), "the move would restore the overwritten data");
    assert!(is_moved(50));
}

#[test]
fn small_parts_in_a_row_are_one_stretch_to_gather() {
    let mut story = Story::with_directories(&["/d"]);
    story.put("ann", "/d/a", 0, true);
    let file = story.catalog.file_at("/d/a").unwrap();
    let (pack, chunk, _) = story.begin_packing();
    for n in 0..6 {
        let piece = Piece { at: n * 20, length: 10, crc: 0 };
        story.edit("ann", pack, vec![Edit::Write { file, offset: n * 10, piece }]);
    }
    story.end_packing((pack, chunk, 120));
    let (found, _) = story.catalog.scattered(None, (UnixMs(story.now), 0), CAPACITY);
    assert_eq!(found.iter().map(|part| (part.place.offset, part.length)).collect::<Vec<_>>(), [(0, 60)]);
}

#[test]
fn what_was_stored_right_after_a_snapshot_is_not_kept_for_it() {
    let mut story = Story::with_directories(&["/d"]);
    story.ok(snapshot("ann", "/d", "s"));
    story.put("ann", "/d/a", 100, true);
    story.ok(delete("ann", "/d/a", false));
    story.empty_trash();
    assert_eq!(story.catalog.space().snapshots, 0);
}

#[test]
fn the_list_of_snapshots_is_as_new_as_the_last_one() {
    let mut story = Story::with_directories(&["/d"]);
    let mut made = |name| {
        story.now += 1_000;
        story.ok(snapshot("ann", "/d", name));
        story.catalog.stat(&who("ann"), "/d/.snapshot").unwrap().modified
    };
    assert!(made("first") < made("second"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn snapshots_read_the_same_whatever_happens(steps in proptest::collection::vec(step(), 1..80)) {
        let mut story = Story::with_directories(&["/d", "/d/sub"]);
        let (mut past, mut search, mut packing) = (Past::new(), None, story.begin_packing());
        let mut moved = Moved::default();
        for step in steps {
            let node = |story: &Story, file: usize| {
                story.catalog.stat(&who("ann"), NAMES[file]).map(|status| (status.node, status.length))
            };
            match step {
                Step::Put(file, length) => drop(story.put("ann", NAMES[file], length, true)),
                Step::Write(file, at, length) => {
                    let Ok((file, end)) = node(&story, file) else { continue };
                    if packing.2 + u64::from(length) > CAPACITY {
                        let full = core::mem::replace(&mut packing, story.begin_packing());
                        story.end_packing(full);
                    }
                    let piece = Piece { at: packing.2, length, crc: 0 };
                    packing.2 += u64::from(length);
                    story.edit("ann", packing.0, vec![Edit::Write { file, offset: at.min(end), piece }]);
                }
                Step::Cut(file, length) => {
                    let Ok((file, end)) = node(&story, file) else { continue };
                    let length = length.min(end);
                    story.edit("ann", packing.0, vec![Edit::Cut { file, length }]);
                }
                Step::Copy(from, to) => drop(story.apply(copy_of(NAMES[from], NAMES[to]))),
                Step::Restore(name, from, to) => {
                    let from = NAMES[from].replace("/d/", &format!("/d/.snapshot/{name}/"));
                    drop(story.apply(copy_of(&from, NAMES[to])));
                }
                Step::Move(from, to) => drop(story.apply(rename("ann", NAMES[from], NAMES[to], true))),
                Step::Delete(file) => drop(story.apply(delete("ann", NAMES[file], false))),
                Step::EmptyTrash => drop(story.empty_trash()),
                Step::Pack => {
                    let full = core::mem::replace(&mut packing, story.begin_packing());
                    story.end_packing(full);
                }
                Step::Snapshot(name) => {
                    let name = name.to_string();
                    if story.apply(snapshot("ann", "/d", &name)).reply.is_ok() {
                        let now: Vec<_> =
                            NAMES.iter().filter(|f| f.starts_with("/d")).map(|f| story.parts(f)).collect();
                        prop_assert_eq!(&story.past(&name), &now);
                        past.insert(name, moved.all(&now));
                    }
                }
                Step::Drop(name) => {
                    let name = name.to_string();
                    let is_there = past.remove(&name).is_some();
                    prop_assert_eq!(story.apply(drop_snapshot("ann", "/d", &name)).reply.is_ok(), is_there);
                }
                Step::Back(name, keep_as) => {
                    let (name, keep_as) = (name.to_string(), keep_as.to_string());
                    let now = |story: &Story| moved.all(&NAMES.map(|file| story.parts(file)));
                    let before = now(&story);
                    let is_done = story.apply(super::restores::back("ann", "/d", &name, &keep_as)).reply.is_ok();
                    prop_assert_eq!(is_done, past.contains_key(&name) && !past.contains_key(&keep_as));
                    if is_done {
                        prop_assert_eq!(now(&story), [&past[&name][..], &before[3..]].concat());
                        past.insert(keep_as, before[..3].to_vec());
                    }
                }
                Step::Search => story.search(&mut search),
                Step::Clean(keep) => {
                    let now = |story: &Story| NAMES.map(|file| story.parts(file));
                    let before = moved.all(&now(&story));
                    story.clean(&mut packing, &past, keep, &mut moved);
                    prop_assert_eq!(moved.all(&now(&story)), before);
                }
            }
            for (name, was) in &past {
                prop_assert_eq!(&moved.all(&story.past(name)), was, "snapshot {}", name);
            }
        }
        let again = Story { catalog: story.checkpointed(), now: story.now };
        for (name, was) in &past {
            prop_assert_eq!(&moved.all(&again.past(name)), was, "snapshot {} after a checkpoint", name);
        }
        // Deleting the last snapshot frees all snapshot-only chunks.
        for name in past.keys() {
            story.ok(drop_snapshot("ann", "/d", name));
        }
        story.end_packing(packing);
        story.empty_trash();
        search = None;
        while story.catalog.kept_chunks().next().is_some() {
            story.search(&mut search);
        }
        prop_assert_eq!(story.catalog.space().snapshots, 0);
        story.check_parts();
    }
}
