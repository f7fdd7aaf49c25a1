//! Tests that an accepted backup neither reuses the ids of the discarded log nor deletes the chunks that it
//! may have completed.

use super::*;

#[test]
fn chunks_of_uploads_unfinished_in_a_backup_are_disowned_on_expiry() {
    let mut fixture = Fixture::new();
    let first = fixture.begin("ann", "/f", false);
    let second = fixture.begin("ann", "/g", false);
    let chunks =
        [(first, 0), (second, 0), (first, 1), (second, 1)].map(|(upload, n)| fixture.grant(upload, n));
    fixture.ok(Change::Adopt {});
    fixture.ok(Change::ExpireUpload { upload: second });
    let allocated = chunks.map(|chunk| fixture.catalog.has_allocated(chunk));
    assert_eq!(allocated, [true, false, true, false]);
    assert!(chunks.iter().all(|chunk| fixture.catalog.predates_accepted_backup(*chunk)));
    let upload = fixture.begin("ann", "/h", false);
    let chunk = fixture.grant(upload, 0);
    fixture.ok(Change::ExpireUpload { upload });
    assert!(fixture.catalog.has_allocated(chunk) && !fixture.catalog.predates_accepted_backup(chunk));
    fixture.ok(Change::ExpireUpload { upload: first });
    assert!(chunks.iter().all(|chunk| !fixture.catalog.has_allocated(*chunk)));
}

/// Takes a snapshot of an unrelated directory, and accepts the log as a backup.
fn accept_with_snapshot(fixture: &mut Fixture) {
    fixture.directories(&["/other"]);
    fixture.ok(snapshot("ann", "/other", "hourly"));
    fixture.ok(Change::Accept { drawn: 1 });
}

#[track_caller]
fn assert_disowned(fixture: &Fixture, chunk: ChunkId) {
    let catalog = fixture.checkpointed();
    assert!(!catalog.has_allocated(chunk), "garbage collection may delete {chunk}");
    assert_eq!((catalog.snapshot_only_chunks().count(), catalog.snapshot_only_bytes()), (0, 0));
}

#[test]
fn snapshot_does_not_retain_the_sealed_chunk_of_an_unfinished_upload() {
    let mut fixture = Fixture::at_latest_level();
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.seal(chunk, 4096, 7);
    accept_with_snapshot(&mut fixture);
    fixture.ok(Change::ExpireUpload { upload });
    assert_disowned(&fixture, chunk);
}

#[test]
fn snapshot_does_not_retain_a_tail_that_is_sealed_as_empty() {
    let mut fixture = Fixture::at_latest_level();
    let log = fixture.status_of(create("ann", "/log", 0o644)).id;
    let chunk = fixture.open_tail("ann", log);
    accept_with_snapshot(&mut fixture);
    fixture.seal_tail(chunk, 0);
    assert_disowned(&fixture, chunk);
}

#[test]
fn pack_chunks_without_files_become_strays() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(create("ann", "/f", 0o644)).id;
    let (pack, used) = fixture.open_pack("ann");
    let piece = Piece { at: 0, length: 10, crc: 0 };
    fixture.edit("ann", pack, vec![Edit::Write { file, offset: 0, piece }]);
    fixture.seal_tail(used, 10);
    let sealed = fixture.open_tail("ann", pack);
    fixture.seal_tail(sealed, 20);
    let open = fixture.open_tail("ann", pack);
    accept_with_snapshot(&mut fixture);
    assert!(fixture.catalog.has_allocated(open), "the master must still seal it");
    fixture.seal_tail(open, 30);
    fixture.ok(delete("ann", "/f", false));
    fixture.empty_trash();
    let chunks = vec![used, sealed, open];
    fixture.ok(Change::FreeSnapshotChunks { chunks, since: fixture.catalog.applied() });
    assert_disowned(&fixture, sealed);
    assert_disowned(&fixture, open);
    assert!(fixture.catalog.has_allocated(used) && fixture.catalog.chunk(used).is_none());
}

#[test]
fn chunks_released_after_a_start_become_strays_unless_the_log_was_confirmed() {
    for is_confirmed in [false, true] {
        let mut fixture = Fixture::at_latest_level();
        let upload = fixture.begin("ann", "/f", false);
        let uploaded = fixture.grant(upload, 0);
        let (pack, packed) = fixture.open_pack("ann");
        fixture.seal_tail(packed, 20);
        fixture.ok(Change::Start {});
        fixture.ok(Change::ExpireUpload { upload });
        fixture.ok(Change::EndPack { identity: as_root(), pack });
        fixture.empty_trash();
        fixture.catalog = fixture.checkpointed();
        fixture.ok(Change::Start {});
        if is_confirmed {
            fixture.open_pack("ann");
        }
        fixture.ok(Change::Accept { drawn: 1 });
        assert_eq!([uploaded, packed].map(|chunk| fixture.catalog.has_allocated(chunk)), [is_confirmed; 2]);
    }
}

/// Returns the first chunk id, upload id and file id, and the epoch, of a log that an operator accepted at
/// `now`.
fn ids_after_accepting(now: u64, level: u32, change: Change) -> [u64; 4] {
    let mut fixture = Fixture::new();
    if level > 2 {
        fixture.ok(raise(level));
    }
    fixture.now = now;
    fixture.ok(change);
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.ok(mkdir("ann", "/d"));
    let file = fixture.catalog.stat(&caller("ann"), "/d").unwrap().id;
    [chunk.0, upload.0, file.0, fixture.catalog.epoch().into()]
}

#[test]
fn logs_from_one_backup_allocate_different_ids_regardless_of_the_clock() {
    let day = 1_766_000_000_000;
    for (now, other) in [(day, day), (day, day + 1_000), (day, 5_000), (5_000, 5_000), (0, u64::MAX / 2)] {
        let one = ids_after_accepting(now, 4, Change::Accept { drawn: 0x0012_3456_0078_9abc });
        let other = ids_after_accepting(other, 4, Change::Accept { drawn: 0x0034_5678_0056_7812 });
        for (one, other) in one.iter().zip(&other).take(3) {
            assert!(one.abs_diff(*other) >= 1 << 20, "{one} {other}");
        }
        assert_ne!(one[3], other[3]);
    }
    let last = ids_after_accepting(day, 4, Change::Accept { drawn: u64::MAX });
    assert!(last[0] < 1 << 53, "ids must be exact as floating-point numbers");
}

/// Records of earlier releases contain no random value.
#[test]
fn adopt_records_of_earlier_releases_keep_their_meaning() {
    let day = 1_766_000_000_000;
    let second = 1_000;
    let by_time = (day / second) << 20;
    assert_eq!(ids_after_accepting(day, 3, Change::Adopt {}), [by_time, by_time + 1, by_time, day / second]);
    let skipped = 1 << 40;
    for now in [day, day + second] {
        assert_eq!(
            ids_after_accepting(now, 2, Change::Adopt {}),
            [skipped + 1, skipped + 1, skipped + 2, 1 + (1 << 16)]
        );
    }
}

#[test]
fn only_ids_outside_the_gap_of_an_accepted_backup_count_as_allocated() {
    let mut fixture = Fixture::at_latest_level();
    let old = fixture.one_chunk("/old", 10);
    let upload = fixture.begin("ann", "/open", false);
    let open = fixture.grant(upload, 0);
    fixture.ok(Change::Accept { drawn: 5 });
    let new = fixture.one_chunk("/new", 10);
    let ids = [old.0, open.0, open.0 + 1, new.0 - 1, new.0, new.0 + 1].map(ChunkId);
    assert_eq!(ids.map(|id| fixture.catalog.has_allocated(id)), [true, true, false, false, true, false]);
    fixture.ok(Change::ExpireUpload { upload });
    fixture.erase("/old");
    assert_eq!(ids.map(|id| fixture.catalog.has_allocated(id)), [true, false, false, false, true, false]);
    assert_eq!(
        ids.map(|id| fixture.catalog.predates_accepted_backup(id)),
        [true, true, false, false, false, false]
    );
}

/// Creates some directories, and returns their ids.
fn new_ids(fixture: &mut Fixture, prefix: &str) -> core::ops::Range<FileId> {
    let first = fixture.catalog.namespace.reserve(0);
    (0..20).for_each(|number| fixture.directories(&[&format!("/{prefix}{number}")]));
    first..fixture.catalog.namespace.reserve(0)
}

#[test]
fn clusters_and_copies_of_a_log_share_file_ids_only_below_level_9() {
    for (level, is_shared) in [(levels::DURABILITY, true), (levels::DISTINCT_FILE_IDS, false)] {
        let mut original = Fixture::at_level(level);
        let mut other = Fixture { catalog: Catalog::default(), now: 1_000 };
        other.ok(Change::Format { cluster: ClusterId(0x0123_4567_89ab_cdef) });
        other.ok(Change::Start {});
        other.ok(raise(level));
        let mut copy = Fixture { catalog: original.checkpointed(), now: original.now + 100 };
        copy.ok(Change::Start {});
        let ids = new_ids(&mut original, "a");
        for fixture in [&mut other, &mut copy] {
            let others = new_ids(fixture, "b");
            assert_eq!(ids.start < others.end && others.start < ids.end, is_shared, "level {level}");
        }
    }
}

#[test]
fn file_ids_stay_in_order_and_in_range_whatever_the_clock_shows() {
    let mut fixture = Fixture::at_latest_level();
    let mut previous = FileId(0);
    for now in [1_800_000_000_000, 5_000, (1 << 31) * 1_000 - 2, 1 << 50] {
        fixture.now = now;
        fixture.ok(Change::Start {});
        let ids = new_ids(&mut fixture, &format!("at{now}-"));
        assert!(previous <= ids.start && ids.end.of_present() == ids.end, "{ids:?} at {now}");
        previous = ids.end;
    }
}
