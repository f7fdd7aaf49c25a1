//! Compaction of erasure-coded packs, with the test as the compactor.

use alloc::collections::BTreeMap;

use super::*;

const SERVERS: [u64; 5] = [1, 2, 3, 4, 5];
const FILE_BYTES: u32 = 100_000;

/// A master with five nearly full chunkservers, which carry out its orders.
struct CompactionFixture {
    rig: Rig,
    heartbeats: u64,
    /// The grant of each pack's chunk, and the bytes in it.
    written: BTreeMap<ChunkId, (Grant, u64)>,
    /// While set, no stripe can be made.
    refuses_encoding: bool,
}

impl CompactionFixture {
    fn new(step_budget: u32) -> CompactionFixture {
        let config = MasterConfig {
            cold_least_bytes: 4_096,
            chunk_bytes: 1 << 20,
            step_budget,
            ..fast_start_config()
        };
        let mut rig = Rig::started(MemoryDisk::new(), config);
        rig.knows = RECONSTRUCTS;
        for server in SERVERS {
            rig.register(server, server);
            rig.block_report(server, 1, &[]);
        }
        CompactionFixture { rig, heartbeats: 0, written: BTreeMap::new(), refuses_encoding: false }
    }

    /// Four packs of ten cold files in two stripes. Three files of each pack are deleted.
    fn with_sparse_stripes() -> CompactionFixture {
        let mut fixture = CompactionFixture::new(MasterConfig::default().step_budget);
        (0..4).for_each(|pack| fixture.store_files(pack, 10, FILE_BYTES));
        fixture.rig.set_class("/", Some(StorageClass::Cold), 0);
        (0..30).for_each(|_| fixture.pass_second());
        assert_eq!(fixture.encoded_files(), 40);
        fixture.purge((0..4).flat_map(|pack| [1, 4, 7].map(|n| format!("/{pack}-{n}"))));
        fixture
    }

    /// Stores the files `/{prefix}-0` and so on in a pack of their own, and ends it.
    fn store_files(&mut self, prefix: u32, count: u32, length: u32) {
        let make = |n| Edit::Make {
            path: format!("/{prefix}-{n}"),
            replace: false,
            mode: 0o644,
            modified: None,
            piece: Some(Piece { at: 0, length, crc: 0 }),
        };
        let pack = self.write_pack((0..count).map(make).collect());
        self.rig.call(MasterRequest::EndPack { pack }).unwrap();
    }

    /// Deletes files permanently, and waits until they are freed.
    fn purge(&mut self, paths: impl Iterator<Item = String>) {
        let entries = paths.map(|path| self.rig.delete(&path, false)).collect();
        self.rig.call(MasterRequest::PurgeTrash { entries }).unwrap();
        (0..10).for_each(|_| self.pass_second());
    }

    /// A pack with 300 live files and 100 dead ones, on a master that takes several seconds to search it.
    fn with_slow_search() -> CompactionFixture {
        let mut fixture = CompactionFixture::new(12);
        fixture.store_files(0, 400, 100);
        (0..10).for_each(|_| fixture.pass_second());
        fixture.purge((0..100).map(|n| format!("/0-{n}")));
        fixture
    }

    /// Requests a page, which must arrive within two seconds. Returns its number of extents and the cursor.
    fn list(&mut self, after: Option<PartPlace>) -> (usize, Option<PartPlace>) {
        let request =
            self.rig.send_request(MasterRequest::ListParts { after, limit: 1_000, dead_percent: 20 });
        (0..2).for_each(|_| self.pass_second());
        match self.rig.take_result(request) {
            Some(Ok(MasterReply::Parts { parts, next })) => (parts.len(), next),
            other => panic!("{other:?}"),
        }
    }

    /// Starts a search, and returns its first result and the number of empty pages, which must stay below
    /// `limit`.
    fn first_page_with_extents(&mut self, limit: u32) -> ((usize, Option<PartPlace>), u32) {
        let mut page = self.list(None);
        let mut empty_pages = 0;
        while let (0, Some(next)) = page {
            empty_pages += 1;
            assert!(empty_pages < limit, "the search takes too long");
            page = self.list(Some(next));
        }
        (page, empty_pages)
    }

    /// Puts the pieces of the edits into a new pack, one after the other, and has the edits applied.
    fn write_pack(&mut self, mut edits: Vec<Edit>) -> FileId {
        let (pack, grant) = begin_pack(&mut self.rig);
        let mut length = 0;
        for piece in edits.iter_mut().filter_map(Edit::piece_mut) {
            piece.at = length;
            length += u64::from(piece.length);
        }
        self.written.insert(grant.chunk, (grant, length));
        let Ok(MasterReply::Edited { edits }) = self.rig.call(MasterRequest::Edit { pack, edits }) else {
            panic!("the edits were rejected")
        };
        assert!(!edits.iter().any(|edit| matches!(edit, Edited::Refused(_))), "{edits:?}");
        pack
    }

    fn pass_second(&mut self) {
        for server in SERVERS {
            self.heartbeats += 1;
            let volume = VolumeStatus { free_bytes: 1 << 30, ..volumes(server)[0] };
            self.rig
                .message(conn(server), heartbeat(self.heartbeats, self.heartbeats - 1, Vec::from([volume])));
        }
        self.rig.advance(1_000, &[]);
        for server in SERVERS {
            self.rig.orders(server).into_iter().for_each(|order| self.execute_order(server, order));
        }
    }

    fn execute_order(&mut self, server: u64, order: ToServer) {
        match order {
            ToServer::Fence { chunk, .. } => {
                let (grant, length) = &self.written[&chunk];
                self.rig.vote(grant, server, prefix(*length));
            }
            ToServer::Seal { sealed, .. } => self.rig.report_sealed(server, sealed),
            ToServer::Confirm { group, sealed } | ToServer::Try { group, sealed, .. } => {
                let error = self.refuses_encoding.then(|| "not synced".into());
                self.rig.message(conn(server), FromServer::Checked { group, chunk: sealed.chunk, error });
            }
            ToServer::Derive { sealed, .. } | ToServer::Copy { sealed, .. } => {
                self.rig.report_copy(server, sealed)
            }
            ToServer::Drop { chunk, version, .. } => {
                self.rig.message(conn(server), FromServer::DropDone { chunk, version, dropped: true });
            }
            _ => {}
        }
    }

    fn encoded_files(&mut self) -> u64 {
        match self.rig.call(MasterRequest::CheckClass { path: "/".into(), after: None }) {
            Ok(MasterReply::ClassProgress(progress)) => progress.coded_bytes / u64::from(FILE_BYTES),
            other => panic!("{other:?}"),
        }
    }

    /// Requests a page and moves its extents, leaving the packs open. Returns how many bytes moved, and where
    /// to continue.
    fn compact_page(&mut self, after: Option<PartPlace>) -> (u64, Option<PartPlace>) {
        let request =
            self.rig.send_request(MasterRequest::ListParts { after, limit: 1_000, dead_percent: 20 });
        let answer = (0..10).find_map(|_| {
            self.pass_second();
            self.rig.take_result(request)
        });
        let Some(Ok(MasterReply::Parts { parts, next })) = answer else { panic!("{answer:?}") };
        for pack in parts.chunk_by(|one, next| one.pack_key == next.pack_key) {
            self.write_pack(pack.iter().map(move_edit).collect());
        }
        (parts.iter().map(|part| u64::from(part.length)).sum(), next)
    }

    /// Compacts until the list ends, for at most `pages` pages. Returns how many bytes moved, and where to
    /// continue.
    fn compact(&mut self, mut after: Option<PartPlace>, pages: usize) -> (u64, Option<PartPlace>) {
        let mut moved = 0;
        for _ in 0..pages {
            let (bytes, next) = self.compact_page(after);
            moved += bytes;
            after = next;
            if next.is_none() {
                break;
            }
        }
        (moved, after)
    }
}

#[test]
fn a_nearly_full_cluster_gets_the_next_stripe_only_when_the_last_one_is_encoded() {
    let mut fixture = CompactionFixture::with_sparse_stripes();
    fixture.refuses_encoding = true;
    let (moved, next) = fixture.compact(None, 15);
    assert_eq!((moved, next.is_some(), fixture.encoded_files()), (1_400_000, true, 14));

    fixture.refuses_encoding = false;
    assert_eq!(fixture.compact(next, 40), (1_400_000, None));
    // `cold_after_ms` is a day, and the files are a minute old.
    assert_eq!(fixture.encoded_files(), 28);
    let cold = fixture.rig.status().cold.expect("the status of cold data");
    assert_eq!((cold.groups, cold.coded_bytes, cold.dead_bytes), (2, 2_800_000, 0));
}

#[test]
fn encoded_data_is_not_compacted_while_a_chunkserver_is_away() {
    let mut fixture = CompactionFixture::with_sparse_stripes();
    fixture.rig.disconnect(5);
    let request =
        fixture.rig.send_request(MasterRequest::ListParts { after: None, limit: 1_000, dead_percent: 20 });
    fixture.rig.advance(1_000, &[]);
    assert_eq!(
        fixture.rig.take_result(request),
        Some(Ok(MasterReply::Parts { parts: Vec::new(), next: None }))
    );
}

#[test]
fn leftover_chunk_does_not_displace_a_compacted_shard_from_its_stripe() {
    let mut fixture = CompactionFixture::with_sparse_stripes();
    // Too short for the old shards of ten files, but long enough for the new ones of seven.
    fixture.store_files(4, 6, FILE_BYTES);
    fixture.rig.set_class("/", Some(StorageClass::Cold), 0);
    (0..30).for_each(|_| fixture.pass_second());
    assert_eq!(fixture.encoded_files(), 28);

    assert_eq!(fixture.compact(None, 55), (2_800_000, None));
    assert_eq!(fixture.encoded_files(), 28);
}

#[test]
fn compactor_gets_empty_pages_until_a_slow_search_has_finished() {
    let mut fixture = CompactionFixture::with_slow_search();
    let (page, empty_pages) = fixture.first_page_with_extents(20);
    assert!(empty_pages > 0);
    assert_eq!(page, (300, None));
}

#[test]
fn abandoned_searches_do_not_delay_a_compactor() {
    let mut fixture = CompactionFixture::with_slow_search();
    for dead_percent in 1..20 {
        fixture.rig.send_request(MasterRequest::ListParts { after: None, limit: 1_000, dead_percent });
    }
    let (page, _) = fixture.first_page_with_extents(12);
    assert_eq!(page, (300, None));
}

#[test]
fn compactor_whose_search_was_skipped_does_not_get_its_previous_list() {
    let mut fixture = CompactionFixture::with_slow_search();
    let (_, searching) = fixture.list(None);
    (0..30).for_each(|_| fixture.pass_second());
    assert_eq!(fixture.list(searching), (300, None));
    // These searches leave the list in place, and keep the next one queued until it counts as abandoned.
    let chunk = *fixture.written.keys().next().unwrap();
    for client in 100..105 {
        fixture.rig.send(CLIENT, request_key(client, 0), root(), MasterRequest::FindUsers { chunk });
    }
    assert_eq!(fixture.list(None), (0, searching));
    (0..45).for_each(|_| fixture.pass_second());
    assert_eq!(fixture.list(searching), (0, searching));
}

#[test]
fn search_that_finishes_between_two_requests_is_not_repeated() {
    let mut fixture = CompactionFixture::with_slow_search();
    let (extents, next) = fixture.list(None);
    assert_eq!(extents, 0);
    (0..30).for_each(|_| fixture.pass_second());
    assert_eq!(fixture.list(next), (300, None));
    // A new compaction needs a new search.
    assert_eq!(fixture.list(None), (0, next));
}
