//! Tests of the chunk table's counters under uploads, copies and snapshots.

use super::*;

#[test]
fn sealed_chunks_count_for_their_upload_until_it_ends() {
    for is_completed in [false, true] {
        let mut fixture = Fixture::at_latest_level();
        let upload = UploadId(1);
        assert_eq!(fixture.events(begin("ann", "/f", false)), [Event::UploadBegun(upload)]);
        let chunk = fixture.catalog.next_chunk();
        assert_eq!(fixture.events(grant(upload, 0)), [Event::ChunkGranted(chunk)]);
        assert_eq!(fixture.events(grant(upload, 0)), []);
        assert!(fixture.catalog.open_upload_chunks().eq([chunk]));
        fixture.seal(chunk, 100, 0);
        assert_eq!(fixture.checkpointed().space(), Space { uploads: 300, ..Space::default() });
        fixture.ok(if is_completed { complete("ann", upload, 100) } else { Change::ExpireUpload { upload } });
        let files = if is_completed { 300 } else { 0 };
        assert_eq!(
            (fixture.catalog.space(), fixture.catalog.counts().uploads),
            (Space { files, ..Space::default() }, 0)
        );
    }
}

#[test]
fn shared_bytes_follow_the_references_and_the_replication_target() {
    let mut fixture = Fixture::at_latest_level();
    let chunk = fixture.one_chunk("/a", 100);
    assert_eq!(fixture.events(concat("ann", &["/a", "/a"], "/b", true)), []);
    assert_eq!(fixture.catalog.space().shared, 600);
    fixture.ok(set_class("ann", "/b", Some(standard(5))));
    assert_eq!(fixture.scan(&["/a"]), [retargeted(&[chunk])], "the most demanding file decides");
    assert_eq!(fixture.catalog.space().shared, 1_000);
    assert_eq!(fixture.erase("/a"), []);
    assert_eq!(
        (fixture.catalog.space().shared, fixture.catalog.chunk_path(chunk).unwrap()),
        (500, "/b".into())
    );

    fixture.ok(concat("ann", &["/b"], "/c", true));
    let file = fixture.id_of("/c");
    fixture.ok(edit(FileId(0), &[Edit::Cut { file, length: 150 }]));
    assert_eq!((fixture.catalog.space().shared, fixture.catalog.chunk(chunk).unwrap().refs), (0, 350));
    assert_eq!(fixture.catalog.chunks.sharers_of(chunk).count(), 0);
    assert_eq!(fixture.erase("/b"), []);
    assert_eq!(fixture.erase("/c"), [removed(&[chunk])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn only_sealed_scratch_chunks_are_counted() {
    let mut fixture = Fixture::with_directories(&["/s"]);
    fixture.ok(set_class("ann", "/s", Some(SCRATCH)));
    let count = |fixture: &Fixture| fixture.checkpointed().counts().scratch_chunks;
    let upload = fixture.begin("ann", "/s/open", false);
    fixture.grant(upload, 0);
    for path in ["/s/a", "/s/b"] {
        fixture.one_chunk(path, 10);
    }
    fixture.ok(Change::ExpireUpload { upload });
    assert_eq!(count(&fixture), 2);
    fixture.ok(rename("ann", "/s/a", "/a", false));
    fixture.scan(&["/a", "/s/b"]);
    assert_eq!(count(&fixture), 1);
    fixture.erase("/s/b");
    assert_eq!(count(&fixture), 0);
}

#[test]
fn a_snapshot_only_chunk_is_freed_only_by_a_pass_that_began_after_its_release() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let old = fixture.one_chunk("/d/old", 100);
    fixture.ok(snapshot("ann", "/d", "s"));
    let new = fixture.one_chunk("/d/new", 10);
    assert_eq!(fixture.erase("/d/new"), [removed(&[new])]);
    assert_eq!(fixture.erase("/d/old"), []);
    let released = fixture.catalog.applied();
    assert_eq!(fixture.catalog.space(), Space { snapshots: 300, ..Space::default() });
    assert_eq!(fixture.catalog.chunk_path(old).unwrap(), "only snapshots");
    fixture.ok(Change::DropSnapshot { identity: caller("ann"), path: "/d".into(), name: "s".into() });
    let free = |since| Change::FreeSnapshotChunks { chunks: vec![old], since };
    assert_eq!(fixture.events(free(released - 1)), []);
    assert_eq!(fixture.events(free(released)), [removed(&[old])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn a_concatenation_takes_the_highest_replication_of_its_sources() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let chunk = fixture.one_chunk("/three", 100);
    let options = StorageOptions { replication: 4, ..OPTIONS };
    fixture.ok(Change::CreateFile { identity: caller("ann"), path: "/four".into(), mode: 0o644, options });
    fixture.refused_for(
        "/four has 4 replicas and /three has 3",
        concat("ann", &["/three", "/four"], "/all", true),
    );
    fixture.ok(set_class("ann", "/d", Some(standard(2))));
    assert_eq!(
        fixture.events(concat("ann", &["/three", "/four", "/three"], "/all", true)),
        [retargeted(&[chunk])]
    );
    assert_eq!(fixture.target_of(chunk), standard(4));
    fixture.ok(set_class("ann", "/all", Some(standard(6))));
    assert_eq!(fixture.events(concat("ann", &["/three"], "/all", true)), [retargeted(&[chunk])]);
    assert_eq!(fixture.target_of(chunk), standard(6), "the class of the replaced file applies");
}

#[test]
fn an_upload_is_raised_to_a_class_that_was_set_while_it_ran() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let upload = fixture.begin("ann", "/d/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.seal(chunk, 10, 0);
    fixture.ok(set_class("ann", "/d", Some(standard(4))));
    assert_eq!(
        fixture.events(complete("ann", upload, 10)),
        [retargeted(&[chunk]), Event::UploadGone(upload)]
    );
}

#[test]
fn invariant_check_finds_a_wrong_reference_count_and_a_missing_chunk() {
    let mut fixture = Fixture::new();
    let chunk = fixture.put("ann", "/f", 10, false)[0];
    let file = fixture.catalog.file_at("/f").unwrap();
    let mut leaked = fixture.catalog.clone();
    leaked.chunks.share(chunk, file, 10);
    assert!(leaked.check_invariants().unwrap_err().contains("but its entry is"));
    let mut freed = fixture.catalog;
    freed.chunks.release(chunk, Owner::File(file), 10);
    assert!(freed.check_invariants().unwrap_err().contains("is not in the chunk table"));
}
