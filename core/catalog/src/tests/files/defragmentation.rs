//! Tests of which runs of extents are worth rewriting.

use super::*;
use cairn_core_types::message::PartPlace;

const MIB: u64 = 1 << 20;
/// With this chunk size, a small extent has at most 64 KiB.
const CHUNK_BYTES: u64 = 64 * MIB;
const SMALL: u32 = 64 << 10;
const TINY: u32 = 8 << 10;

impl Fixture {
    /// Creates a file with extents of these lengths, none of which are adjacent in their pack.
    fn fragment(&mut self, path: &str, lengths: &[u32]) -> FileId {
        let options = StorageOptions { chunk_bytes: CHUNK_BYTES, ..OPTIONS };
        let file = self.status_of(create("ann", path, 0o640)).node;
        let MasterReply::Pack(pack) = self.ok(Change::BeginPack { identity: caller("ann"), options }) else {
            panic!("no pack")
        };
        let chunk = self.open_tail("ann", pack.file);
        let mut at = 0;
        for batch in lengths.chunks(500) {
            let append = |length: &u32| {
                let piece = Piece { at, length: *length, crc: 0 };
                at += u64::from(*length) + 1;
                Edit::Append { file, piece }
            };
            let edits = batch.iter().map(append).collect();
            assert!(
                self.edit("ann", pack.file, edits).iter().all(|result| matches!(result, Edited::Done { .. }))
            );
        }
        self.seal_tail(chunk, at);
        self.ok(Change::EndPack { identity: caller("ann"), pack: pack.file });
        file
    }

    /// Returns the offset and length of each run, as of `idle_ms` after the last change.
    fn runs(&self, idle_ms: u64, required_idle_ms: u64) -> Vec<(u64, u32)> {
        let (runs, _) =
            self.catalog.fragmented_runs(None, UnixMs(self.now + idle_ms), required_idle_ms, CHUNK_BYTES);
        runs.iter().map(|run| (run.place.offset, run.length)).collect()
    }
}

#[test]
fn run_needs_enough_extents_that_are_small_on_average() {
    let large = 4 * SMALL;
    let rows: [(&[u32], &[_]); 8] = [
        (&[10; 3], &[]),
        (&[10; 4], &[(0, 40)]),
        (&[SMALL; 4], &[(0, 4 * SMALL)]),
        (&[SMALL, SMALL, SMALL, SMALL + 4], &[]),
        // A long extent starts no run, but may lie inside one.
        (&[SMALL + 1, 10, 10, 10, 10], &[(u64::from(SMALL) + 1, 40)]),
        (&[10, 10, large, 10, 10], &[(0, large + 40)]),
        (&[10, 10, large + 1, 10, 10], &[]),
        (&[10, 10, 10, 10, large + 1, 5, 5, 5, 5], &[(0, 40), (u64::from(large) + 41, 20)]),
    ];
    for (lengths, expected) in rows {
        let mut fixture = Fixture::at_latest_level();
        fixture.fragment("/f", lengths);
        assert_eq!(fixture.runs(0, 0), expected, "{lengths:?}");
    }
}

#[test]
fn background_scan_waits_for_idle_files_unless_a_run_fills_a_record() {
    for (extents, idle_ms, expected) in
        [(15, DAY, 0), (16, DAY, 1), (16, 0, 0), (999, 0, 0), (1_000, 0, 1), (1_016, DAY, 2)]
    {
        let mut fixture = Fixture::at_latest_level();
        fixture.fragment("/f", &vec![10; extents]);
        assert_eq!(fixture.runs(idle_ms, 1_000).len(), expected, "{extents} extents after {idle_ms} ms");
    }
}

#[test]
fn run_has_at_most_eight_mebibytes() {
    let mut fixture = Fixture::at_latest_level();
    fixture.fragment("/f", &[SMALL; 132]);
    assert_eq!(fixture.runs(0, 0), [(0, 128 * SMALL), (8 * MIB, 4 * SMALL)]);
}

#[test]
fn data_that_a_snapshot_retains_is_rewritten_only_if_its_extents_are_tiny() {
    for (length, expected) in [(TINY, 1), (TINY + 1, 0)] {
        let mut fixture = Fixture::with_directories(&["/d"]);
        fixture.fragment("/d/f", &[length; 4]);
        fixture.ok(snapshot("ann", "/d", "s"));
        assert_eq!(fixture.runs(0, 0).len(), expected);
    }
}

#[test]
fn runs_neither_span_files_nor_include_deleted_ones() {
    let mut fixture = Fixture::at_latest_level();
    ["/a", "/b"].into_iter().for_each(|path| _ = fixture.fragment(path, &[10; 3]));
    fixture.fragment("/deleted", &[10; 4]);
    fixture.ok(delete("ann", "/deleted", false));
    assert_eq!(fixture.runs(0, 0), []);
}

#[test]
fn scan_returns_four_runs_at_a_time() {
    let mut fixture = Fixture::at_latest_level();
    let files: Vec<FileId> = (0..6).map(|n| fixture.fragment(&format!("/{n}"), &[10; 4])).collect();
    let page = |from| {
        let (runs, next) = fixture.catalog.fragmented_runs(from, UnixMs(fixture.now), 0, CHUNK_BYTES);
        (runs.iter().map(|run| run.place.file).collect::<Vec<_>>(), next)
    };
    let next = Some(PartPlace { file: files[4], offset: 0 });
    assert_eq!(page(None), (files[..4].to_vec(), next));
    assert_eq!(page(next), (files[4..].to_vec(), None));
}

#[test]
fn consecutive_small_extents_form_one_run_to_defragment() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.put("ann", "/d/a", 0, true);
    let file = fixture.catalog.file_at("/d/a").unwrap();
    let (pack, chunk) = fixture.open_pack("ann");
    for n in 0..6 {
        let piece = Piece { at: n * 20, length: 10, crc: 0 };
        fixture.edit("ann", pack, vec![Edit::Write { file, offset: n * 10, piece }]);
    }
    fixture.seal_tail(chunk, 120);
    fixture.ok(end_pack(pack));
    let (found, _) = fixture.catalog.fragmented_runs(None, UnixMs(fixture.now), 0, OPTIONS.chunk_bytes);
    assert_eq!(found.iter().map(|part| (part.place.offset, part.length)).collect::<Vec<_>>(), [(0, 60)]);
}
