//! Tests of holes as single extents, and of merging those of earlier feature levels.

use super::*;
use cairn_core_types::message::{ExtentPlan, LivePart};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// A pack's first bytes stand for zeros, and the rest for data.
const ZEROS: u32 = 16;
const TIB: u64 = 1 << 40;

struct Image {
    fixture: Fixture,
    file: FileId,
    pack: FileId,
    chunk: ChunkId,
}

impl Image {
    fn at_level(level: u32) -> Image {
        let mut fixture = Fixture::at_level(level);
        fixture.directories(&["/d"]);
        let file = fixture.empty_file("/d/f");
        let (pack, chunk) = fixture.open_pack("ann");
        Image { fixture, file, pack, chunk }
    }

    fn edit(&mut self, edit: Edit) {
        let done = self.fixture.edit("root", self.pack, vec![edit]);
        assert!(matches!(done[..], [Edited::Done { .. }]), "{done:?}");
    }

    fn grow(&mut self, length: u64, zeros: u32) {
        self.edit(Edit::Fill { file: self.file, length, piece: piece(0, zeros) });
    }

    fn extents(&self, path: &str) -> Vec<ExtentPlan> {
        let file = self.fixture.status_at(path).node;
        self.fixture.catalog.list_extents(&caller("root"), file, 0, usize::MAX).unwrap().extents
    }

    /// The offset and length of each extent.
    fn layout(&self, path: &str) -> Vec<(u64, u64)> {
        self.extents(path).iter().map(|extent| (extent.file_offset, extent.length)).collect()
    }

    /// Where in the pack a reader finds each byte, or `None` among the zeros.
    fn read(&self, path: &str) -> Vec<Option<u64>> {
        let mut bytes = Vec::new();
        for read in self.fixture.catalog.plan(&caller("root"), path, 0, u64::MAX, usize::MAX).unwrap().extents
        {
            assert_eq!(read.file_offset, bytes.len() as u64);
            let range = read.chunk_offset..read.chunk_offset + read.length;
            bytes.extend(range.map(|at| (at >= ZEROS.into()).then_some(at)));
        }
        bytes
    }

    /// Does what a compactor does, and returns the number of records.
    fn compact(&mut self) -> usize {
        let mut records = 0;
        let mut from = None;
        loop {
            let (runs, next) = self.fixture.catalog.fragmented_runs(from, UnixMs(0), u64::MAX, 4_096);
            for LivePart { place, chunk, at, length, .. } in runs {
                let identity = caller("root");
                self.fixture.ok(Change::MergeHoles {
                    identity,
                    file: place.file,
                    offset: place.offset,
                    chunk,
                    at,
                    length,
                });
                records += 1;
            }
            from = next;
            if from.is_none() {
                return records;
            }
        }
    }
}

#[test]
fn a_hole_is_one_extent_that_a_reader_gets_as_repeated_zeros() {
    let mut image = Image::at_level(levels::LATEST);
    let file = image.file;
    image.grow(TIB / 2, 4);
    image.grow(TIB + 3, ZEROS);
    assert_eq!(image.layout("/d/f"), [(0, TIB + 3)]);
    assert_eq!(image.fixture.catalog.chunk(image.chunk).unwrap().refs, u64::from(ZEROS));
    let plan = image.fixture.catalog.plan(&caller("ann"), "/d/f", TIB - 1, 100, 1_000).unwrap();
    let reads: Vec<_> =
        plan.extents.iter().map(|read| (read.file_offset, read.chunk_offset, read.length)).collect();
    assert_eq!(reads, [(TIB - 16, 0, 16), (TIB, 0, 3)]);

    image.edit(Edit::Write { file, offset: 1 << 33, piece: piece(100, 5) });
    assert_eq!(image.layout("/d/f"), [(0, 1 << 33), (1 << 33, 5), ((1 << 33) + 5, TIB - 2 - (1 << 33))]);
    assert_eq!(image.fixture.status_at("/d/f").holes, TIB - 2);
    image.edit(Edit::Hole { file, offset: 1 << 33, length: 5, piece: piece(0, 5) });
    image.fixture.ok(concat("root", &["/d/f", "/d/f"], "/twice", false));
    assert_eq!(image.layout("/twice"), [(0, 2 * TIB + 6)]);
    image.fixture.check_consistency();
}

#[test]
fn concatenation_cannot_exceed_the_greatest_length() {
    let mut image = Image::at_level(levels::LATEST);
    image.grow(1 << 50, ZEROS);
    image.fixture.ok(concat("root", &["/d/f"], "/copy", false));
    image.fixture.refused_for("longer than 1 PiB", concat("root", &["/d/f", "/copy"], "/both", false));
}

#[test]
#[ignore = "slow"]
fn a_single_file_can_be_copied_whatever_its_number_of_extents() {
    let mut image = Image::at_level(levels::MIRRORING);
    image.grow(200_000, 1);
    image.grow(200_001, 1);
    image.fixture.refused_for("at most 200000", copy_of("/d/f", "/copy"));
    image.fixture.ok(raise(levels::LATEST));
    image.fixture.refused_for("at most 200000", concat("root", &["/d/f", "/d/f"], "/twice", false));
    assert_eq!(image.fixture.status_of(concat("root", &["/d/f"], "/copy", false)).length, 200_001);
}

#[test]
fn old_holes_shrink_in_copies_restores_and_compaction() {
    let mut image = Image::at_level(levels::MIRRORING);
    image.grow(25_000, 1);
    image.fixture.ok(snapshot("root", "/d", "old"));
    let before = image.fixture.status_at("/d/f");
    assert_eq!(before.extents, 25_000, "the released level keeps its rule");
    assert_eq!(image.fixture.catalog.image_version(), 10);
    image.fixture.ok(raise(levels::LATEST));
    assert_eq!(image.fixture.catalog.image_version(), 12);
    image.fixture.ok(concat("root", &["/d/f"], "/copy", false));
    assert_eq!(image.layout("/copy"), [(0, 25_000)]);

    assert_eq!([image.compact(), image.compact()], [2, 0]);
    assert_eq!(image.fixture.status_at("/d/f"), FileStatus { extents: 1, ..before });

    image.fixture.discard("/d/f");
    image.fixture.ok(restore_snapshot("root", "/d", "old", "first"));
    assert_eq!(image.layout("/d/f"), [(0, 25_000)]);
    let restored = image.fixture.id_of("/d/f");
    image.fixture.ok(restore_snapshot("root", "/d", "old", "second"));
    assert_eq!(image.fixture.id_of("/d/f"), restored, "merged holes are no difference");
    image.fixture.check_consistency();
}

#[test]
fn unmarked_zeros_become_a_hole_once_the_compactor_has_verified_them() {
    let mut image = Image::at_level(levels::ERASURE_CODING);
    image.grow(10_000, 4_096);
    image.fixture.ok(raise(levels::LATEST));
    let Image { file, chunk, .. } = image;
    let merge =
        |user, length| Change::MergeHoles { identity: caller(user), file, offset: 0, chunk, at: 0, length };
    image.fixture.refused_for("root", merge("ann", 4_096));
    image.fixture.ok(merge("root", 4_095));
    assert_eq!((image.layout("/d/f").len(), image.fixture.status_at("/d/f").holes), (3, 0));
    image.compact();
    assert_eq!((image.layout("/d/f").len(), image.fixture.status_at("/d/f").holes), (1, 10_000));
}

#[test]
fn moving_its_zeros_keeps_a_hole_whole_in_files_and_snapshots() {
    let mut image = Image::at_level(levels::LATEST);
    image.grow(TIB, ZEROS);
    image.fixture.ok(snapshot("root", "/d", "s"));
    let chunk = image.chunk;
    (image.pack, image.chunk) = image.fixture.open_pack("ann");
    for path in ["/d/f", "/d/.snapshot/s/f"] {
        let file = image.fixture.status_at(path).node;
        image.edit(Edit::Move { file, offset: 0, chunk, from: 0, piece: piece(7, ZEROS), keep: true });
        let [hole] = &image.extents(path)[..] else { panic!("{path} has several extents") };
        assert_eq!(
            (hole.chunk.chunk, hole.chunk_offset, hole.length, hole.is_hole),
            (image.chunk, 7, TIB, true)
        );
    }
    image.fixture.check_consistency();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn edits_before_and_after_an_upgrade_keep_every_byte(
        steps in proptest::collection::vec((0..4_u8, 0..300_u64, 1..120_u64, 1..=ZEROS), 1..24),
        upgrade in 0..12_usize,
    ) {
        let mut image = Image::at_level(levels::MIRRORING);
        let file = image.file;
        let mut model: Vec<Option<u64>> = Vec::new();
        for (index, (kind, offset, length, zeros)) in steps.into_iter().enumerate() {
            if index == upgrade {
                image.fixture.ok(raise(levels::LATEST));
            }
            let offset = offset.min(model.len() as u64);
            let start = offset as usize;
let end = (offset + length) as usize;
            match kind {
                0 => {
                    image.edit(Edit::Cut { file, length: offset });
                    model.truncate(start);
                }
                1 => {
                    let at = 100 + 130 * index as u64;
                    image.edit(Edit::Write { file, offset, piece: piece(at, length as u32) });
                    model.splice(start..end.min(model.len()), (at..at + length).map(Some));
                }
                _ => {
                    image.edit(Edit::Hole { file, offset, length, piece: piece(0, zeros) });
                    model.splice(start..end.min(model.len()), (0..length).map(|_| None));
                }
            }
            prop_assert_eq!(&image.read("/d/f"), &model);
            prop_assert_eq!(image.fixture.catalog.check_invariants(), Ok(()));
        }
        image.fixture.ok(raise(levels::LATEST));
        image.compact();
        prop_assert_eq!(&image.read("/d/f"), &model);
        prop_assert!(!image.extents("/d/f").windows(2).any(|pair| pair[0].is_hole && pair[1].is_hole));
        prop_assert_eq!(image.fixture.status_at("/d/f").holes, model.iter().filter(|byte| byte.is_none()).count() as u64);
        image.fixture.check_consistency();
    }
}

#[test]
fn space_in_use_leaves_out_holes_and_counts_a_hard_linked_file_once() {
    let mut image = Image::at_level(levels::LATEST);
    let scan = |fixture: &Fixture| {
        let mut pass = crate::GcPass::new(&fixture.catalog);
        while !pass.step(&fixture.catalog, 1) {}
        pass.results.uses
    };
    let stored = |fixture: &Fixture| {
        fixture.check_consistency();
        let space = fixture.catalog.space();
        space.files + space.trash - scan(fixture).holes_in(&space)
    };
    image.grow(TIB, ZEROS);
    assert_eq!(stored(&image.fixture), 3 * u64::from(ZEROS));
    image.fixture.link_to("/d/f", "/second");
    assert_eq!(stored(&image.fixture), 3 * u64::from(ZEROS));
    image.edit(Edit::Write { file: image.file, offset: TIB, piece: piece(100, 50) });
    image.fixture.ok(delete("ann", "/d", true));
    image.fixture.empty_trash();
    assert_eq!(stored(&image.fixture), 3 * u64::from(ZEROS + 50));
    let outdated = scan(&image.fixture);
    image.fixture.ok(delete("ann", "/second", false));
    image.fixture.empty_trash();
    assert_eq!((stored(&image.fixture), outdated.holes_in(&image.fixture.catalog.space())), (0, 0));
}
