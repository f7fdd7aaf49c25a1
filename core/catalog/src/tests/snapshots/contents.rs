//! Tests that snapshots never change, and that deleting them frees the chunks that only they need.

use super::*;
use crate::snapshots::{Finder, GcPass, Uses};
use alloc::collections::{BTreeMap, BTreeSet};
use proptest::prelude::*;

impl Fixture {
    fn listing(&self, user: &str, path: &str) -> Result<Vec<String>, String> {
        let found = self.catalog.list(&caller(user), path, None, 1_000);
        found.map(|page| page.entries.into_iter().map(|s| s.path).collect()).map_err(|e| e.to_string())
    }

    fn extents(&self, path: &str) -> Extents {
        let plan = self.catalog.plan(&caller("ann"), path, 0, u64::MAX, 1_000).ok()?;
        let extents: Vec<_> =
            plan.extents.iter().map(|e| (e.chunk.chunk, e.chunk_offset, e.length)).collect();
        assert_eq!(extents.iter().map(|(.., length)| length).sum::<u64>(), plan.length, "{path}");
        assert_eq!(
            self.catalog
                .plan_by_content_id(&caller("ann"), plan.file, 0, u64::MAX, 1_000)
                .map(|plan| plan.extents.len()),
            Ok(extents.len())
        );
        Some(extents)
    }
}

#[test]
fn snapshots_are_read_only_and_keep_their_permissions() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
    let chunks = fixture.put("ann", "/d/sub/f", 5_000, false);
    fixture.ok(chmod("ann", "/d", 0o755));
    fixture.ok(chmod("ann", "/d/sub", 0o755));
    assert!(fixture.refused(snapshot("eve", "/d", "now")).contains("ownership"));
    assert!(fixture.refused(snapshot("ann", "/d/sub/f", "now")).contains("not a directory"));
    fixture.ok(snapshot("ann", "/d", "now"));
    assert!(fixture.refused(snapshot("ann", "/d", "now")).contains("already exists"));
    let old = fixture.catalog.stat(&caller("ann"), "/d/sub/f").unwrap();

    fixture.ok(delete("ann", "/d/sub", true));
    fixture.empty_trash();
    assert_eq!(fixture.listing("ann", "/d"), Ok(vec![]));
    assert_eq!(fixture.listing("eve", "/d/.snapshot"), Ok(vec!["now".into()]));
    assert_eq!(fixture.listing("eve", "/d/.snapshot/now/sub"), Ok(vec!["f".into()]));
    let original = fixture.catalog.stat(&caller("ann"), "/d/.snapshot/now/sub/f").unwrap();
    assert_eq!((original.length, original.crc, original.node.of_present()), (old.length, old.crc, old.node));
    assert_eq!(fixture.catalog.stat_file(&caller("ann"), original.node).unwrap().length, 5_000);
    assert!(
        fixture.catalog.plan(&caller("eve"), "/d/.snapshot/now/sub/f", 0, 1, 1).is_err(),
        "the file keeps its old mode"
    );
    assert_eq!(fixture.catalog.space().snapshots, 15_000);
    fixture.ok(chmod("ann", "/d", 0o700));
    assert!(fixture.listing("eve", "/d/.snapshot/now").unwrap_err().contains("permission"));
    assert!(fixture.catalog.plan_by_content_id(&caller("eve"), original.id, 0, 1, 1).is_err());

    // A snapshot is read-only, and cannot be deleted by accident.
    assert!(fixture.refused(mkdir("ann", "/d/.snapshot")).contains("snapshots are read-only"));
    assert!(
        fixture.refused(delete("ann", "/d/.snapshot/now/sub/f", false)).contains("snapshots are read-only")
    );
    assert!(fixture.refused(delete("ann", "/d", true)).contains("--snapshots"));
    fixture.ok(rename("ann", "/d", "/moved", false));
    assert_eq!(fixture.listing("ann", "/moved/.snapshot/now"), Ok(vec!["sub".into()]));
    fixture.ok(copy_of("/moved/.snapshot/now/sub/f", "/back"));
    assert_eq!(fixture.catalog.chunk_path(chunks[0]).unwrap(), "/back");
    fixture.ok(drop_snapshot("ann", "/moved", "now"));
    assert!(fixture.listing("ann", "/moved/.snapshot").is_err());
    fixture.ok(delete("ann", "/moved", true));
    fixture.directories(&["/e", "/e/.snapshot"]);
    assert!(fixture.refused(snapshot("ann", "/e", "now")).contains("rename that first"));
}

#[derive(Clone, Debug)]
enum Step {
    Put(usize, u64),
    Write(usize, u64, u32),
    Cut(usize, u64),
    Copy(usize, usize),
    CopyFromSnapshot(usize, usize, usize),
    Move(usize, usize),
    Delete(usize),
    EmptyTrash,
    Pack,
    Snapshot(usize),
    Drop(usize),
    RestoreSnapshot(usize, usize),
    CollectGarbage,
    Compact(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let file = || 0..NAMES.len();
    let name = || 0..3_usize;
    prop_oneof![
        3 => (file(), 0..9_000_u64).prop_map(|(file, length)| Step::Put(file, length)),
        4 => (file(), 0..5_000_u64, 1..300_u32).prop_map(|(file, at, length)| Step::Write(file, at, length)),
        1 => (file(), 0..5_000_u64).prop_map(|(file, length)| Step::Cut(file, length)),
        1 => (file(), file()).prop_map(|(from, to)| Step::Copy(from, to)),
        2 => (name(), file(), file()).prop_map(|(name, from, to)| Step::CopyFromSnapshot(name, from, to)),
        1 => (file(), file()).prop_map(|(from, to)| Step::Move(from, to)),
        3 => file().prop_map(Step::Delete),
        3 => Just(Step::EmptyTrash),
        1 => Just(Step::Pack),
        3 => name().prop_map(Step::Snapshot),
        2 => name().prop_map(Step::Drop),
        3 => (name(), name()).prop_map(|(name, keep_as)| Step::RestoreSnapshot(name, keep_as)),
        6 => Just(Step::CollectGarbage),
        2 => any::<bool>().prop_map(Step::Compact),
    ]
}

/// The capacity of a pack's chunk.
const CAPACITY: u64 = 4_096;

/// A pack, its open chunk, and the bytes written to that.
struct Packing {
    pack: FileId,
    chunk: ChunkId,
    used: u64,
}

const NAMES: [&str; 4] = ["/d/a", "/d/b", "/d/sub/c", "/e"];

/// A file's extents, as chunk, offset and length.
type Extents = Option<Vec<(ChunkId, u64, u64)>>;

/// For each snapshot, the locations at which the data of its files was first written.
type SnapshotContents = BTreeMap<String, Vec<Extents>>;

/// The ranges that compaction has moved, keyed by new location, with their length and previous location.
#[derive(Default)]
struct MovedRanges(BTreeMap<(ChunkId, u64), (u64, ChunkId, u64)>);

impl MovedRanges {
    /// Maps extents back to the locations at which their data was first written.
    fn original(&self, extents: &Extents) -> Extents {
        let mut pending: Vec<_> = extents.as_ref()?.iter().rev().copied().collect();
        let mut original: Vec<(ChunkId, u64, u64)> = Vec::new();
        while let Some((chunk, at, mut length)) = pending.pop() {
            // Contiguous extents are merged, even if only some of them were moved.
            if let Some((&(_, next), _)) = self.0.range((chunk, at + 1)..(chunk, at + length)).next() {
                pending.push((chunk, next, at + length - next));
                length = next - at;
            }
            let moved = self.0.range(..=(chunk, at)).next_back();
            let moved = moved.filter(|((to, begins), (moved, ..))| *to == chunk && at < begins + moved);
            if let Some(((_, begins), (moved, from, from_at))) = moved {
                let overlap = length.min(begins + moved - at);
                if overlap < length {
                    pending.push((chunk, at + overlap, length - overlap));
                }
                pending.push((*from, from_at + at - begins, overlap));
            } else if let Some(last) =
                original.last_mut().filter(|last| (last.0, last.1 + last.2) == (chunk, at))
            {
                last.2 += length;
            } else {
                original.push((chunk, at, length));
            }
        }
        Some(original)
    }

    fn all(&self, extents: &[Extents]) -> Vec<Extents> {
        extents.iter().map(|extents| self.original(extents)).collect()
    }
}

impl Fixture {
    fn snapshot_contents(&self, name: &str) -> Vec<Extents> {
        let at = |file: &&str| file.strip_prefix("/d").map(|rest| format!("/d/.snapshot/{name}{rest}"));
        NAMES.iter().filter_map(at).map(|path| self.extents(&path)).collect()
    }

    /// Begins a pack with an open chunk, so that files refer to the chunk before it is sealed.
    fn begin_packing(&mut self) -> Packing {
        let (pack, chunk) = self.open_pack("ann");
        Packing { pack, chunk, used: 0 }
    }

    fn end_packing(&mut self, Packing { pack, chunk, used }: Packing) {
        self.seal_tail(chunk, used);
        self.ok(Change::EndPack { identity: caller("ann"), pack });
    }

    fn step_gc(&mut self, pass: &mut Option<GcPass>) {
        let mut running = pass.take().unwrap_or_else(|| GcPass::new(&self.catalog));
        if running.step(&self.catalog, 2) {
            let chunks = running.results.unneeded;
            let since = running.since;
            self.ok(Change::FreeSnapshotChunks { chunks, since });
        } else {
            *pass = Some(running);
        }
    }

    /// Runs a garbage collection pass, and asserts that it agrees with a byte-by-byte count over all files.
    fn gc_pass(&self, expected: &SnapshotContents) -> Uses {
        let mut gc_pass = GcPass::new(&self.catalog);
        while !gc_pass.step(&self.catalog, 3) {}
        let uses = gc_pass.results.uses;
        let mut needed: BTreeMap<ChunkId, BTreeSet<u64>> = BTreeMap::new();
        let mut need = |chunk, at, length| needed.entry(chunk).or_default().extend(at..at + length);
        let mut next = FileId(1);
        while let Some((id, node)) = self.catalog.namespace.node_from(next) {
            next = FileId(id.0 + 1);
            let extents = node.file().map(|file| self.catalog.namespace.extents.from(id, file, 0));
            extents.into_iter().flatten().for_each(|(.., e)| need(e.chunk, e.offset.into(), e.length.into()));
        }
        let of_snapshots = expected.keys().flat_map(|name| self.snapshot_contents(name)).flatten().flatten();
        of_snapshots.for_each(|(chunk, at, length)| need(chunk, at, length));
        for (chunk, bytes) in uses.needed() {
            assert_eq!(bytes, needed.get(&chunk).map_or(0, |bytes| bytes.len() as u64), "{chunk}");
        }
        uses
    }

    /// Compacts all chunks that have any dead bytes.
    fn compact(
        &mut self,
        packing: &mut Packing,
        expected: &SnapshotContents,
        keep: bool,
        moved: &mut MovedRanges,
    ) {
        let uses = self.gc_pass(expected);
        let mut finder = Finder::new(&self.catalog, self.catalog.mostly_dead(&uses, 1), 1_000);
        while !finder.step(3) {}
        for part in self.catalog.movable(finder, &Default::default()) {
            if u64::from(part.length) > CAPACITY {
                continue;
            }
            if packing.used + u64::from(part.length) > CAPACITY {
                let full = core::mem::replace(packing, self.begin_packing());
                self.end_packing(full);
            }
            let (namespace, id, _) = self.catalog.namespace_of(part.place.file).unwrap();
            let crc = namespace.node(id).unwrap().file().unwrap().crc;
            let piece = Piece { at: packing.used, length: part.length, crc };
            let file = part.place.file;
            let offset = part.place.offset;
            let chunk = part.chunk;
            let from = part.at;
            let edited =
                self.edit("root", packing.pack, vec![Edit::Move { file, offset, chunk, from, piece, keep }]);
            assert!(matches!(edited[..], [Edited::Done { .. }]), "{part:?}: {edited:?}");
            moved.0.insert((packing.chunk, packing.used), (part.length.into(), chunk, from.into()));
            packing.used += u64::from(part.length);
        }
    }
}

#[test]
fn extent_overwritten_since_the_search_is_not_moved() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let files = ["/d/a", "/d/b"].map(|path| {
        fixture.put("ann", path, 100, true);
        fixture.catalog.stat(&caller("ann"), path).unwrap().node
    });
    let write = |fixture: &mut Fixture, file: FileId, offset: u64, length: u32| {
        let mut packing = fixture.begin_packing();
        let piece = Piece { at: 0, length, crc: 0 };
        fixture.edit("ann", packing.pack, vec![Edit::Write { file, offset, piece }]);
        packing.used = length.into();
        fixture.end_packing(packing);
    };
    files.into_iter().for_each(|file| write(&mut fixture, file, 10, 50));
    let uses = fixture.gc_pass(&SnapshotContents::new());
    let search = |fixture: &Fixture| {
        let mut finder = Finder::new(&fixture.catalog, fixture.catalog.mostly_dead(&uses, 1), 1_000);
        while !finder.step(3) {}
        finder
    };
    let positions = |fixture: &Fixture, finder| -> Vec<(FileId, u64)> {
        let extents = fixture.catalog.movable(finder, &Default::default());
        extents.iter().map(|part| (part.place.file, part.place.offset)).collect()
    };
    let before = positions(&fixture, search(&fixture));
    let finder = search(&fixture);
    assert!(files.iter().all(|file| before.contains(&(*file, 60))), "{before:?}");
    write(&mut fixture, files[0], 60, 40);
    let left: Vec<(FileId, u64)> = before.into_iter().filter(|place| *place != (files[0], 60)).collect();
    assert_eq!(positions(&fixture, finder), left);
}

#[test]
fn extent_overwritten_from_the_same_chunk_is_not_moved() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.put("ann", "/d/a", 100, true);
    let file = fixture.catalog.file_at("/d/a").unwrap();
    let Packing { pack, chunk, .. } = fixture.begin_packing();
    let piece = |at| Piece { at, length: 50, crc: 0 };
    for at in [0, 50] {
        fixture.edit("ann", pack, vec![Edit::Write { file, offset: 10, piece: piece(at) }]);
    }
    fixture.end_packing(Packing { pack, chunk, used: 100 });
    let Packing { pack, .. } = fixture.begin_packing();
    let mut is_moved = |from| {
        let edit = Edit::Move { file, offset: 10, chunk, from, piece: piece(0), keep: false };
        matches!(fixture.edit("root", pack, vec![edit])[..], [Edited::Done { .. }])
    };
    assert!(!is_moved(0), "the move would restore the overwritten data");
    assert!(is_moved(50));
}

#[test]
fn chunk_written_after_a_snapshot_is_not_retained_for_it() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.ok(snapshot("ann", "/d", "s"));
    fixture.put("ann", "/d/a", 100, true);
    fixture.ok(delete("ann", "/d/a", false));
    fixture.empty_trash();
    assert_eq!(fixture.catalog.space().snapshots, 0);
}

#[test]
fn snapshot_directory_has_the_time_of_the_newest_snapshot() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let mut snapshot_time = |name| {
        fixture.now += 1_000;
        fixture.ok(snapshot("ann", "/d", name));
        fixture.catalog.stat(&caller("ann"), "/d/.snapshot").unwrap().modified
    };
    assert!(snapshot_time("first") < snapshot_time("second"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn snapshot_contents_survive_random_operations(steps in proptest::collection::vec(step(), 1..80)) {
        let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
        let mut expected = SnapshotContents::new();
let mut pass = None;
let mut packing = fixture.begin_packing();
        let mut moved = MovedRanges::default();
        for step in steps {
            let node = |fixture: &Fixture, file: usize| {
                fixture.catalog.stat(&caller("ann"), NAMES[file]).map(|status| (status.node, status.length))
            };
            match step {
                Step::Put(file, length) => drop(fixture.put("ann", NAMES[file], length, true)),
                Step::Write(file, at, length) => {
                    let Ok((file, end)) = node(&fixture, file) else { continue };
                    if packing.used + u64::from(length) > CAPACITY {
                        let full = core::mem::replace(&mut packing, fixture.begin_packing());
                        fixture.end_packing(full);
                    }
                    let piece = Piece { at: packing.used, length, crc: 0 };
                    packing.used += u64::from(length);
                    fixture.edit("ann", packing.pack, vec![Edit::Write { file, offset: at.min(end), piece }]);
                }
                Step::Cut(file, length) => {
                    let Ok((file, end)) = node(&fixture, file) else { continue };
                    let length = length.min(end);
                    fixture.edit("ann", packing.pack, vec![Edit::Cut { file, length }]);
                }
                Step::Copy(from, to) => drop(fixture.apply(copy_of(NAMES[from], NAMES[to]))),
                Step::CopyFromSnapshot(name, from, to) => {
                    let from = NAMES[from].replace("/d/", &format!("/d/.snapshot/{name}/"));
                    drop(fixture.apply(copy_of(&from, NAMES[to])));
                }
                Step::Move(from, to) => drop(fixture.apply(rename("ann", NAMES[from], NAMES[to], true))),
                Step::Delete(file) => drop(fixture.apply(delete("ann", NAMES[file], false))),
                Step::EmptyTrash => drop(fixture.empty_trash()),
                Step::Pack => {
                    let full = core::mem::replace(&mut packing, fixture.begin_packing());
                    fixture.end_packing(full);
                }
                Step::Snapshot(name) => {
                    let name = name.to_string();
                    if fixture.apply(snapshot("ann", "/d", &name)).reply.is_ok() {
                        let live_extents: Vec<_> =
                            NAMES.iter().filter(|f| f.starts_with("/d")).map(|f| fixture.extents(f)).collect();
                        prop_assert_eq!(&fixture.snapshot_contents(&name), &live_extents);
                        expected.insert(name, moved.all(&live_extents));
                    }
                }
                Step::Drop(name) => {
                    let name = name.to_string();
                    let existed = expected.remove(&name).is_some();
                    prop_assert_eq!(fixture.apply(drop_snapshot("ann", "/d", &name)).reply.is_ok(), existed);
                }
                Step::RestoreSnapshot(name, keep_as) => {
                    let name = name.to_string();
let keep_as = keep_as.to_string();
                    let live_extents = |fixture: &Fixture| moved.all(&NAMES.map(|file| fixture.extents(file)));
                    let before = live_extents(&fixture);
                    let is_done = fixture.apply(restore_snapshot("ann", "/d", &name, &keep_as)).reply.is_ok();
                    prop_assert_eq!(is_done, expected.contains_key(&name) && !expected.contains_key(&keep_as));
                    if is_done {
                        prop_assert_eq!(live_extents(&fixture), [&expected[&name][..], &before[3..]].concat());
                        expected.insert(keep_as, before[..3].to_vec());
                    }
                }
                Step::CollectGarbage => fixture.step_gc(&mut pass),
                Step::Compact(keep) => {
                    let live_extents = |fixture: &Fixture| NAMES.map(|file| fixture.extents(file));
                    let before = moved.all(&live_extents(&fixture));
                    fixture.compact(&mut packing, &expected, keep, &mut moved);
                    prop_assert_eq!(moved.all(&live_extents(&fixture)), before);
                }
            }
            for (name, original) in &expected {
                prop_assert_eq!(&moved.all(&fixture.snapshot_contents(name)), original, "snapshot {}", name);
            }
        }
        let restored = Fixture { catalog: fixture.checkpointed(), now: fixture.now };
        for (name, original) in &expected {
            prop_assert_eq!(&moved.all(&restored.snapshot_contents(name)), original, "snapshot {} after a checkpoint", name);
        }
        // Deleting the last snapshot frees all snapshot-only chunks.
        for name in expected.keys() {
            fixture.ok(drop_snapshot("ann", "/d", name));
        }
        fixture.end_packing(packing);
        fixture.empty_trash();
        pass = None;
        while fixture.catalog.snapshot_only_chunks().next().is_some() {
            fixture.step_gc(&mut pass);
        }
        prop_assert_eq!(fixture.catalog.space().snapshots, 0);
        fixture.check_consistency();
    }
}
