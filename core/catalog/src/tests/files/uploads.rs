//! Tests of uploads, from their options and grants to their completion.

use super::*;
use cairn_core_types::config::{MAX_CHUNK_BYTES, MasterConfig};

#[test]
fn a_file_is_written_found_replaced_deleted_restored_and_reclaimed() {
    let mut fixture = Fixture::new();
    let first = fixture.put("ann", "/f", 10_000, false);
    let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((status.length, status.extents, status.owner.as_str()), (10_000, 3, "ann"));
    let bytes = [vec![0; 4096], vec![1; 4096], vec![2; 1808]].concat();
    assert_eq!(status.crc, crc32fast::hash(&bytes));

    let plan = fixture.catalog.plan(&caller("ann"), "/f", 4095, 2, 10).unwrap();
    let extents: Vec<_> = plan.extents.iter().map(|e| (e.index, e.file_offset, e.chunk.chunk)).collect();
    assert_eq!(extents, [(0, 0, first[0]), (1, 4096, first[1])]);
    assert!(fixture.catalog.plan(&caller("ann"), "/f", 10_000, 5, 10).unwrap().extents.is_empty());
    assert_eq!(fixture.catalog.plan(&caller("ann"), "/f", 0, u64::MAX, 2).unwrap().extents.len(), 2);

    assert_eq!(fixture.refused(begin("ann", "/f", false)), "/f: already exists");
    let second = fixture.put("ann", "/f", 5, true);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().length, 5);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /f by ann"]);
    assert_eq!(fixture.catalog.chunk_path(first[0]).unwrap(), "/f (trash-1)");
    assert_eq!(fixture.catalog.chunk_path(second[0]).unwrap(), "/f");

    assert_eq!(fixture.refused(restore("ann", Some(1), "", None)), "/f: already exists");
    assert_eq!(fixture.ok(restore("ann", Some(1), "", Some("/old"))), MasterReply::Restored("/old".into()));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/old").unwrap().length, 10_000);
    assert_eq!(fixture.trash_of("ann"), Vec::<String>::new());

    assert_eq!(fixture.ok(delete("ann", "/old", false)), MasterReply::Trashed(TrashId(2)));
    let expiry = fixture.catalog.next_trash_expiry().unwrap();
    assert_eq!(fixture.catalog.expired_trash(UnixMs(expiry.0 - 1), u64::MAX, 1).pop(), None);
    assert_eq!(fixture.catalog.expired_trash(expiry, u64::MAX, 1).pop(), Some(TrashId(2)));
    let mut removed = Vec::new();
    let mut steps = 0;
    while let Some(entry) = fixture.catalog.expired_trash(expiry, u64::MAX, 1).pop() {
        for event in fixture.apply(Change::ReclaimTrash { entry, budget: 1 }).events {
            match event {
                Event::ChunksRemoved { chunks, at_once: false } => removed.extend(chunks),
                other => panic!("{other:?}"),
            }
        }
        steps += 1;
        if steps == 1 {
            assert_eq!(
                fixture.refused(restore("ann", Some(2), "", None)),
                "trash-2: no such file or directory"
            );
            assert!(fixture.refused(restore("ann", None, "/old", None)).contains("no such file"));
        }
    }
    removed.sort();
    assert_eq!((removed, steps), (first, 4));
    assert_eq!(fixture.catalog.counts(), Counts { files: 1, chunks: 1, ..Counts::default() });
}

#[test]
fn upload_is_invisible_until_sealed_and_completed() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    assert_eq!(
        fixture.refused(grant(upload, 1)).split(" can't").next(),
        Some("invalid argument: chunk number 1 of upload-1")
    );
    let a = fixture.grant(upload, 0);
    assert_eq!(fixture.grant(upload, 0), a, "the same grant again (rule 17)");
    assert!(fixture.refused(complete("ann", upload, 0)).contains("still open"));
    fixture.seal(a, 7, 1);
    assert!(matches!(fixture.ok(grant(upload, 0)), MasterReply::Sealed(SealedChunk { length: 7, .. })));
    let empty = fixture.grant(upload, 1);
    fixture.seal(empty, 0, 0);
    assert!(fixture.catalog.stat(&caller("ann"), "/f").is_err());
    assert!(fixture.refused(complete("ann", upload, 8)).contains("7 bytes in its chunks, not 8"));
    assert!(fixture.refused(complete("eve", upload, 7)).contains("who began the upload"));
    assert_eq!(fixture.catalog.chunk_path(a).unwrap(), "/f (upload-1)");

    let applied = fixture.apply(complete("ann", upload, 7));
    assert_eq!(
        applied.events,
        [Event::ChunksRemoved { chunks: vec![empty], at_once: false }, Event::UploadGone(upload)]
    );
    assert!(
        matches!(applied.reply, Ok(MasterReply::Status(status)) if status.extents == 1 && status.path == "/f")
    );
    assert!(fixture.refused(complete("ann", upload, 7)).contains("gone"));
    assert!(fixture.refused(grant(upload, 2)).contains("gone"));
}

#[test]
fn completion_fails_and_keeps_the_upload_if_its_name_was_taken() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/d"));
    let upload = fixture.begin("ann", "/d/f", false);
    fixture.put("ann", "/d/f", 1, false);
    assert_eq!(fixture.refused(complete("ann", upload, 0)), "/d/f: already exists");
    fixture.ok(delete("ann", "/d", true));
    assert_eq!(fixture.refused(complete("ann", upload, 0)), "/d: no such file or directory");
    fixture.ok(mkdir("ann", "/d"));
    fixture.ok(complete("ann", upload, 0));
    assert_eq!(fixture.names("/d"), ["f"]);
}

#[test]
fn a_seal_applies_only_to_the_open_version() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    let seal = |version, length| Change::SealChunk { chunk, version: ChunkVersion(version), length, crc: 9 };
    assert!(fixture.refused(seal(2, 1)).contains("not open"));
    assert!(fixture.refused(seal(1, 4097)).contains("capacity"));
    assert_eq!(fixture.catalog.counts().open_chunks, 1);
    let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 10, crc: 9 };
    assert_eq!(fixture.apply(seal(1, 10)).events, [Event::ChunkSealed(sealed)]);
    // A second seal of the same version returns the length of the first (rule 8).
    let again = fixture.apply(seal(1, 3));
    assert_eq!((again.reply, again.events), (Ok(MasterReply::Sealed(sealed)), vec![]));
    assert!(fixture.refused(seal(2, 3)).contains("not open"));
    assert!(fixture.refused(seal(u32::MAX, 3)).contains("not open"));
    assert_eq!(fixture.catalog.grant(chunk), None);
}

#[test]
fn aborted_upload_releases_its_chunks() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    let a = fixture.grant(upload, 0);
    let b = fixture.grant(upload, 1);
    fixture.seal(a, 5, 0);
    let abort = |user: &str| Change::AbortUpload { identity: caller(user), upload };
    assert!(fixture.refused(abort("eve")).contains("permission denied"));
    let applied = fixture.apply(abort("ann"));
    assert_eq!(
        applied.events,
        [Event::ChunksRemoved { chunks: vec![a, b], at_once: false }, Event::UploadGone(upload)]
    );
    assert!(fixture.refused(Change::ExpireUpload { upload }).contains("gone"));
    let seal = Change::SealChunk { chunk: b, version: ChunkVersion(1), length: 0, crc: 0 };
    fixture.refused_for("not open", seal);
    assert_eq!(fixture.catalog.counts(), Counts::default());
    assert_eq!(fixture.catalog.next_chunk(), ChunkId(3), "ids are never reused");
}

#[test]
fn storage_options_are_validated() {
    let mut fixture = Fixture::new();
    for (replication, quorum, chunk_bytes) in
        [(0, 1, 4096), (9, 1, 4096), (3, 0, 4096), (3, 4, 4096), (3, 2, 0), (3, 2, 5000), (3, 2, 1 << 31)]
    {
        let options = StorageOptions { replication, quorum, chunk_bytes, durability: Durability::Sync };
        let change = Change::BeginUpload {
            identity: caller("a"),
            path: "/f".into(),
            replace: false,
            mode: 0,
            options,
        };
        assert!(fixture.refused(change).contains("invalid argument"));
        fixture.refused_for("invalid argument", Change::BeginPack { identity: caller("a"), options });
    }
}

#[test]
fn a_grant_needs_distinct_servers_a_reachable_quorum_and_a_valid_capacity() {
    let mut fixture = Fixture::at_latest_level();
    let cases: [(&[u64], u8, u8, u64, bool); 10] = [
        (&[], 1, 3, 1, false),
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
        let upload = fixture.begin("ann", "/f", false);
        let durability = Durability::Sync;
        let members = servers.iter().copied().map(member).collect();
        let change =
            Change::GrantChunk { upload, ordinal: 0, members, replication, quorum, durability, capacity };
        assert_eq!(fixture.apply(change.clone()).reply.is_ok(), is_valid, "{change:?}");
    }
}

#[test]
fn unset_options_take_the_clusters_defaults() {
    // The requested replication and quorum, the default quorum, and the result.
    for (requested, quorum, resolved) in [
        ((0, 0), 0, (5, 3)),
        ((4, 0), 0, (4, 3)),
        ((0, 0), 4, (5, 4)),
        ((4, 0), 4, (4, 4)),
        ((3, 0), 4, (3, 2)),
        ((0, 1), 4, (5, 1)),
        ((2, 0), 0, (2, 2)),
        ((1, 0), 2, (1, 1)),
    ] {
        let config = MasterConfig { replication: 5, quorum, ..MasterConfig::default() };
        let requested =
            StorageOptions { replication: requested.0, quorum: requested.1, chunk_bytes: 0, ..OPTIONS };
        let (replication, quorum) = resolved;
        let expected = StorageOptions { replication, quorum, chunk_bytes: config.chunk_bytes, ..OPTIONS };
        assert_eq!(resolve_options(requested, &config), expected);
    }
}
