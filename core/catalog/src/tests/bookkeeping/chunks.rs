//! Tests of the chunk table's counters under uploads, copies and snapshots.

use super::*;
use cairn_core_types::config::{MAX_CHUNK_BYTES, MAX_OBJECT_METADATA_BYTES, MasterConfig};
use cairn_core_types::message::Replaces;

#[test]
fn sealed_chunks_count_for_their_upload_until_it_ends() {
    for is_completed in [false, true] {
        let mut fixture = Fixture::raised();
        let upload = UploadId(1);
        assert_eq!(events(&mut fixture, begin("ann", "/f", false)), [Event::UploadBegun(upload)]);
        let chunk = fixture.catalog.next_chunk();
        assert_eq!(events(&mut fixture, grant(upload, 0)), [Event::ChunkGranted(chunk)]);
        assert_eq!(events(&mut fixture, grant(upload, 0)), []);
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
fn a_grant_needs_distinct_servers_a_reachable_quorum_and_a_valid_capacity() {
    let mut fixture = Fixture::raised();
    let cases: [(&[u64], u8, u8, u64, bool); 9] = [
        (&[1], 1, 1, 1, true),
        (&[1, 2], 2, 8, MAX_CHUNK_BYTES, true),
        (&[1, 2, 1], 2, 3, 1, false),
        (&[1, 2], 0, 3, 1, false),
        (&[1, 2], 3, 3, 1, false),
        (&[1, 2], 1, 1, 1, false),
        (&[1, 2], 2, 9, 1, false),
        (&[1, 2], 2, 3, 0, false),
        (&[1, 2], 2, 3, MAX_CHUNK_BYTES + 1, false),
    ];
    for (servers, quorum, replication, capacity, is_valid) in cases {
        let (upload, durability) = (fixture.begin("ann", "/f", false), Durability::Sync);
        let members = servers.iter().copied().map(member).collect();
        let change =
            Change::GrantChunk { upload, ordinal: 0, members, replication, quorum, durability, capacity };
        assert_eq!(fixture.apply(change.clone()).reply.is_ok(), is_valid, "{change:?}");
    }
}

#[test]
fn unset_options_take_the_clusters_defaults() {
    // The requested replication and quorum, the default quorum, and the result.
    for (asked, quorum, resolved) in [
        ((0, 0), 0, (5, 3)),
        ((4, 0), 0, (4, 3)),
        ((0, 0), 4, (5, 4)),
        ((4, 0), 4, (4, 4)),
        ((3, 0), 4, (3, 2)),
        ((0, 1), 4, (5, 1)),
    ] {
        let config = MasterConfig { replication: 5, quorum, ..MasterConfig::default() };
        let asked = StorageOptions { replication: asked.0, quorum: asked.1, chunk_bytes: 0, ..OPTIONS };
        let (replication, quorum) = resolved;
        let expected = StorageOptions { replication, quorum, chunk_bytes: config.chunk_bytes, ..OPTIONS };
        assert_eq!(resolve_options(asked, &config), expected);
    }
}

#[test]
fn shared_bytes_follow_the_references_and_the_replication_target() {
    let mut fixture = Fixture::raised();
    let chunk = one_chunk(&mut fixture, "/a", 100);
    assert_eq!(events(&mut fixture, concat(&["/a", "/a"], "/b")), []);
    assert_eq!(fixture.catalog.space().shared, 600);
    fixture.ok(set_class("/b", Some(standard(5))));
    assert_eq!(scan(&mut fixture, &["/a"]), [retargeted(&[chunk])], "the most demanding file decides");
    assert_eq!(fixture.catalog.space().shared, 1_000);
    assert_eq!(erase(&mut fixture, "/a"), []);
    assert_eq!(
        (fixture.catalog.space().shared, fixture.catalog.chunk_path(chunk).unwrap()),
        (500, "/b".into())
    );

    fixture.ok(concat(&["/b"], "/c"));
    let file = id_of(&fixture, "/c");
    fixture.ok(edit(FileId(0), &[Edit::Cut { file, length: 150 }]));
    assert_eq!((fixture.catalog.space().shared, fixture.catalog.chunk(chunk).unwrap().refs), (0, 350));
    assert_eq!(fixture.catalog.chunks.sharers_of(chunk).count(), 0);
    assert_eq!(erase(&mut fixture, "/b"), []);
    assert_eq!(erase(&mut fixture, "/c"), [removed(&[chunk])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn only_sealed_scratch_chunks_are_counted() {
    let mut fixture = Fixture::with_directories(&["/s"]);
    fixture.ok(set_class("/s", Some(SCRATCH)));
    let count = |fixture: &Fixture| fixture.checkpointed().counts().scratch_chunks;
    let upload = fixture.begin("ann", "/s/open", false);
    fixture.grant(upload, 0);
    for path in ["/s/a", "/s/b"] {
        one_chunk(&mut fixture, path, 10);
    }
    fixture.ok(Change::ExpireUpload { upload });
    assert_eq!(count(&fixture), 2);
    fixture.ok(rename("ann", "/s/a", "/a", false));
    scan(&mut fixture, &["/a", "/s/b"]);
    assert_eq!(count(&fixture), 1);
    erase(&mut fixture, "/s/b");
    assert_eq!(count(&fixture), 0);
}

#[test]
fn a_snapshot_only_chunk_is_freed_only_by_a_pass_that_began_after_its_release() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let old = one_chunk(&mut fixture, "/d/old", 100);
    fixture.ok(snapshot("/d"));
    let new = one_chunk(&mut fixture, "/d/new", 10);
    assert_eq!(erase(&mut fixture, "/d/new"), [removed(&[new])]);
    assert_eq!(erase(&mut fixture, "/d/old"), []);
    let released = fixture.catalog.applied();
    assert_eq!(fixture.catalog.space(), Space { snapshots: 300, ..Space::default() });
    assert_eq!(fixture.catalog.chunk_path(old).unwrap(), "only snapshots");
    fixture.ok(Change::DropSnapshot { identity: caller("ann"), path: "/d".into(), name: "s".into() });
    let free = |since| Change::FreeKept { chunks: vec![old], since };
    assert_eq!(events(&mut fixture, free(released - 1)), []);
    assert_eq!(events(&mut fixture, free(released)), [removed(&[old])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn a_concatenation_takes_the_highest_replication_of_its_sources() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let chunk = one_chunk(&mut fixture, "/three", 100);
    let options = StorageOptions { replication: 4, ..OPTIONS };
    fixture.ok(Change::CreateFile { identity: caller("ann"), path: "/four".into(), mode: 0o644, options });
    fixture.refused_for("/four has 4 replicas and /three has 3", concat(&["/three", "/four"], "/all"));
    fixture.ok(set_class("/d", Some(standard(2))));
    assert_eq!(events(&mut fixture, concat(&["/three", "/four", "/three"], "/all")), [retargeted(&[chunk])]);
    assert_eq!(target(&fixture, chunk), standard(4));
    fixture.ok(set_class("/all", Some(standard(6))));
    assert_eq!(events(&mut fixture, concat(&["/three"], "/all")), [retargeted(&[chunk])]);
    assert_eq!(target(&fixture, chunk), standard(6), "the class of the replaced file applies");
}

#[test]
fn an_upload_is_raised_to_a_class_that_was_set_while_it_ran() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let upload = fixture.begin("ann", "/d/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.seal(chunk, 10, 0);
    fixture.ok(set_class("/d", Some(standard(4))));
    assert_eq!(
        events(&mut fixture, complete("ann", upload, 10)),
        [retargeted(&[chunk]), Event::UploadGone(upload)]
    );
}

#[test]
fn publishing_as_a_new_file_needs_a_finished_file_at_another_path() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let [_, growing, linked] = ["/f", "/growing", "/linked"].map(|path| empty_file(&mut fixture, path));
    fixture.open_tail("ann", growing);
    fixture.ok(Change::Link { identity: caller("ann"), file: linked, to: "/second".into() });
    let publish = |from: &str, to: &str, bytes| Change::PublishNew {
        identity: caller("ann"),
        from: from.into(),
        to: to.into(),
        replaces: Replaces::Anything,
        notes: "x".repeat(bytes),
        mode: 0o600,
        undelete_ms: DAY,
    };
    for (from, to) in [("/f", "/f"), ("/d", "/new"), ("/growing", "/new"), ("/linked", "/new")] {
        fixture.refused_for("the source must be another path", publish(from, to, 0));
    }
    fixture.refused_for("object metadata", publish("/f", "/new", MAX_OBJECT_METADATA_BYTES + 1));
    let status = fixture.status_of(publish("/f", "/new", MAX_OBJECT_METADATA_BYTES));
    assert_eq!((status.mode, status.notes.len()), (0o600, MAX_OBJECT_METADATA_BYTES));
}
