//! Tests that an accepted backup never deletes the chunks that the discarded log may have completed.

use super::snapshots::snapshot;
use super::*;
use cairn_core_types::message::{Edit, Piece};

#[test]
fn chunks_of_uploads_unfinished_in_a_backup_are_disowned_on_expiry() {
    let mut fixture = Fixture::new();
    let (one, two) = (fixture.begin("ann", "/f", false), fixture.begin("ann", "/g", false));
    let chunks = [(one, 0), (two, 0), (one, 1), (two, 1)].map(|(upload, n)| fixture.grant(upload, n));
    fixture.ok(Change::Adopt {});
    fixture.ok(Change::ExpireUpload { upload: two });
    let known = chunks.map(|chunk| fixture.catalog.has_allocated(chunk));
    assert_eq!(known, [true, false, true, false]);
    assert!(chunks.iter().all(|chunk| fixture.catalog.predates_accepted_backup(*chunk)));
    let upload = fixture.begin("ann", "/h", false);
    let chunk = fixture.grant(upload, 0);
    fixture.ok(Change::ExpireUpload { upload });
    assert!(fixture.catalog.has_allocated(chunk) && !fixture.catalog.predates_accepted_backup(chunk));
    fixture.ok(Change::ExpireUpload { upload: one });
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
    let mut fixture = Fixture::raised();
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.seal(chunk, 4096, 7);
    accept_with_snapshot(&mut fixture);
    fixture.ok(Change::ExpireUpload { upload });
    assert_disowned(&fixture, chunk);
}

#[test]
fn snapshot_does_not_retain_a_tail_that_is_sealed_as_empty() {
    let mut fixture = Fixture::raised();
    let log = fixture.status_of(create("ann", "/log", 0o644)).id;
    let chunk = fixture.open_tail("ann", log);
    accept_with_snapshot(&mut fixture);
    fixture.seal_tail(chunk, 0);
    assert_disowned(&fixture, chunk);
}

#[test]
fn pack_chunks_without_files_become_strays() {
    let mut fixture = Fixture::raised();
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
    fixture.ok(Change::FreeKept { chunks, since: fixture.catalog.applied() });
    assert_disowned(&fixture, sealed);
    assert_disowned(&fixture, open);
    assert!(fixture.catalog.has_allocated(used) && fixture.catalog.chunk(used).is_none());
}

#[test]
fn chunks_released_after_a_start_become_strays_unless_the_log_was_confirmed() {
    for is_confirmed in [false, true] {
        let mut fixture = Fixture::raised();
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
