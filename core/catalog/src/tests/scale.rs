//! Tests that requests, checkpoints and garbage collection take steps that do not grow with unrelated state.

use alloc::collections::BTreeSet;
use proptest::prelude::*;

use super::*;
use crate::names::namespace::Mark;
use crate::tree::LOOKUPS;
use crate::tree::image::{Image, ImageReader, ImageWriter};
use cairn_core_types::message::{DelegatedChange, LockKind, MasterRequest, QuotaLimits, Step};

fn delegate(directory: FileId) -> Change {
    let change = DelegatedChange::BorrowTree { directory, host: "host".into() };
    let steps = vec![Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }];
    let identity = caller("ann");
    let client = ClientId(1);
    let none = FileId(0);
    Change::Changes {
        identity,
        client,
        holder: none,
        pack: none,
        first: 0,
        steps,
        options: OPTIONS,
        undelete_ms: DAY,
    }
}

/// Returns the tree lookups of some requests in `/work`, beside `homes` directories with all kinds of state.
fn lookups_beside(homes: usize) -> Vec<u64> {
    let mut fixture = Fixture::with_directories(&["/home", "/work", "/work/a", "/work/b"]);
    for number in 0..homes {
        let [home, delegated, revoked, log] =
            ["", "/d", "/r", "/log"].map(|name| format!("/home/{number}{name}"));
        fixture.directories(&[&home, &delegated, &revoked]);
        fixture.limit(&home, Some(1 << 40), None);
        fixture.ok(snapshot("ann", &home, "s"));
        let log = fixture.empty_file(&log);
        fixture.open_tail("ann", log);
        fixture.ok(delegate(fixture.id_of(&delegated)));
        fixture.ok(delegate(fixture.id_of(&revoked)));
        fixture.ok(Change::RevokeDelegations { holder: fixture.catalog.packs().last().unwrap() });
    }
    let limits = QuotaLimits { bytes: Some(1 << 40), inodes: None, snapshots: Some(9) };
    fixture.ok(set_quota("root", "/work", limits, false));
    let log = fixture.empty_file("/work/log");
    let reported = BTreeSet::from([fixture.open_tail("ann", log)]);
    let ann = caller("ann");
    let b = fixture.id_of("/work/b");
    let list = MasterRequest::List { path: "/work".into(), after: None, limit: 10 };
    let apply = |catalog: &mut Catalog, change| {
        catalog
            .apply(&Command { origin: None, at: UnixMs(fixture.now), change, client_time: None })
            .reply
            .unwrap();
    };
    let requests: [&dyn Fn(&mut Catalog); 9] = [
        &|catalog| apply(catalog, rename("ann", "/work/a", "/work/c", false)),
        &|catalog| apply(catalog, delete("ann", "/work/c", false)),
        &|catalog| apply(catalog, snapshot("ann", "/work/b", "s")),
        &|catalog| assert!(catalog.conflicting_holders_for_read(ClientId(2), &list).is_empty()),
        &|catalog| assert_eq!(catalog.usage(&ann, "/work", |_| 7).unwrap().bytes, 7),
        &|catalog| assert_eq!(catalog.tails_at("/work").len(), 1),
        &|catalog| assert_eq!(catalog.quotas_at(&ann, "/work").unwrap()[0].snapshots, 1),
        &|catalog| assert_eq!(catalog.tails_over_quota(&reported, |_| 1 << 40).len(), 1),
        &|catalog| apply(catalog, delegate(b)),
    ];
    let lookups = |request: &&dyn Fn(&mut Catalog)| {
        LOOKUPS.set(0);
        request(&mut fixture.catalog);
        LOOKUPS.get()
    };
    requests.iter().map(lookups).collect()
}

#[test]
fn requests_do_not_visit_the_snapshots_delegations_tails_and_quotas_of_other_directories() {
    let few = lookups_beside(3);
    assert!(few.iter().all(|lookups| *lookups > 0), "{few:?}");
    assert_eq!(few, lookups_beside(30));
}

fn all_pieces(image: Image, mut between: impl FnMut()) -> Vec<Vec<u8>> {
    let mut writer = ImageWriter::new(0, image);
    core::iter::from_fn(|| writer.next_piece(1_000)).inspect(|_| between()).collect()
}

#[test]
fn checkpoint_keeps_the_state_at_its_start_and_encodes_a_large_trash_in_small_pieces() {
    let bytes_encoded_at_once = [30, 300].map(|entries| {
        let mut fixture = Fixture::with_directories(&["/d"]);
        for number in 0..entries {
            let path = format!("/d/{number}");
            fixture.empty_file(&path);
            fixture.discard(&path);
        }
        let image = fixture.catalog.image();
        let before = fixture.catalog.digest();
        let at_once = image.rest.len();
        let mut purged = (1..=entries).map(TrashId);
        let pieces = all_pieces(image, || {
            purged.next().into_iter().for_each(|entry| drop(fixture.ok(reclaim(entry))))
        });
        assert!(pieces.iter().all(|piece| (1..1_500).contains(&piece.len())));

        let mut reader = ImageReader::new(0);
        pieces.iter().for_each(|piece| reader.feed(piece).unwrap());
        let image = reader.finish().unwrap();
        assert!(image.rest.len() > 100 * entries as usize);
        assert_eq!(Catalog::from_image(image, fixture.catalog.image_version()).unwrap().digest(), before);
        assert_ne!(fixture.catalog.digest(), before);
        at_once
    });
    assert_eq!(bytes_encoded_at_once[0], bytes_encoded_at_once[1]);
}

#[test]
fn garbage_collection_finds_unneeded_chunks_in_bounded_steps() {
    let mut fixture = Fixture::with_directories(&["/d", "/e"]);
    let chunks = fixture.put("ann", "/e/f", 50 * 4_096, false);
    fixture.ok(snapshot("ann", "/d", "s"));
    fixture.discard("/e/f");
    fixture.empty_trash();
    let mut pass = GcPass::new(&fixture.catalog);
    let mut unneeded = Vec::new();
    let mut is_finished = false;
    while !is_finished {
        is_finished = pass.step(&fixture.catalog, 64);
        assert!(pass.results.unneeded.len() <= 4);
        unneeded.append(&mut pass.results.unneeded);
    }
    assert_eq!(unneeded, chunks);
}

impl Fixture {
    /// Applies one of the changes that can affect an index. Many of them are rejected.
    fn apply_kind(&mut self, kind: u8, path: &str, other: &str) {
        let node = self.catalog.file_at(path).unwrap_or(FileId(1));
        let pack = self.catalog.packs().nth(other.len() / 2 - 1).unwrap_or_default();
        let change = match kind {
            0..3 => mkdir("ann", path),
            3 | 4 => create("ann", path, 0o644),
            5 | 6 => rename("ann", path, other, true),
            7 => Change::Exchange { identity: caller("ann"), first: path.into(), second: other.into() },
            8 => delete("ann", path, true),
            9 => restore("ann", None, path, Some(other)),
            10 => link("ann", node, other),
            11 | 12 => grant_tail("ann", node),
            13 => snapshot("ann", path, &other[1..2]),
            14 => drop_snapshot("ann", path, &other[1..2]),
            15 => delegate(node),
            16 => Change::RevokeDelegations { holder: pack },
            17 => end_pack(pack),
            18 => set_lock(pack, node, range_lock(LockKind::Shared, 0, 9)),
            19 => set_lock(pack, node, range_lock(LockKind::Free, 0, 3 * other.len() as u64)),
            20 => return self.catalog.tail(node).into_iter().for_each(|(tail, ..)| self.seal_tail(tail, 1)),
            _ => reclaim(self.catalog.trash.by_expiry().next().unwrap_or_default().1),
        };
        self.catalog.apply(&Command { origin: None, at: UnixMs(self.now), change, client_time: None });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn index_of_marked_nodes_agrees_with_a_scan(
        steps in proptest::collection::vec((0_u8..22, "(/[ab]){1,3}", "(/[ab]){1,3}"), 50..150),
    ) {
        let mut fixture = Fixture::with_directories(&["/a", "/a/a"]);
        for (kind, path, other) in steps {
            fixture.apply_kind(kind, &path, &other);
            let catalog = &fixture.catalog;
            prop_assert_eq!(catalog.check_invariants(), Ok(()));
            for top in ["/", &path, &other].into_iter().filter_map(|path| catalog.file_at(path)) {
                let tails = catalog.open_tails().filter(|(file, _)| catalog.is_below(*file, top));
                prop_assert_eq!(catalog.tails_below(top), tails.map(|(_, tail)| tail).collect::<Vec<_>>());
                let scanned = catalog.snapshots.directories().filter(|directory| catalog.is_below(*directory, top));
                let indexed: BTreeSet<FileId> = catalog.namespace.marked_below(top, Mark::Snapshots).collect();
                prop_assert_eq!(indexed, scanned.collect::<BTreeSet<_>>());
            }
        }
        fixture.check_consistency();
    }
}
