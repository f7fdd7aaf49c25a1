//! Tests of the replication targets that storage classes give to chunks, and of the events that report them.

use alloc::collections::BTreeMap;

use super::*;
use crate::command::TargetChange;
use cairn_core_types::message::FileToDelete;

const fn cold(replicas: u8) -> ClassSetting {
    ClassSetting { class: StorageClass::Cold, replicas }
}

/// Returns whether a file matches its class, the entries examined, and the targets that await a snapshot
/// search.
fn examine(fixture: &Fixture, file: FileId) -> (bool, usize, Vec<ClassSetting>) {
    let now = UnixMs(fixture.now);
    let mut lowerable = Vec::new();
    let crate::ClassCheck { matches, cost } =
        fixture.catalog.matches_class(file, now, &mut BTreeMap::new(), |goal| lowerable.push(goal.keeping));
    (matches, cost, lowerable)
}

#[test]
fn a_class_needs_a_valid_replica_count() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    for replicas in [0, 9] {
        fixture.refused_for("is not between 1 and 8", set_class("ann", "/d", Some(standard(replicas))));
    }
    let identity = caller("ann");
    let path = String::from("/d");
    fixture.refused_for(
        "at least 2",
        Change::SetCold { identity, path, replicas: 1, after_ms: 0, at_once: false },
    );
    assert!(!fixture.catalog.has_classes());
    let directory = fixture.id_of("/d");
    assert_eq!(fixture.events(set_class("ann", "/d", Some(standard(8)))), [Event::ClassSet(directory)]);
    assert!(fixture.catalog.has_classes() && !fixture.catalog.has_cold());
}

#[test]
fn classes_are_listed_until_they_are_removed_or_their_node_is_deleted() {
    let mut fixture = Fixture::with_directories(&["/a", "/a/b", "/c"]);
    fixture.ok(chmod("ann", "/a", 0o700));
    fixture.ok(set_cold("/a/b", 50, false));
    fixture.ok(set_cold("/c", 60, false));
    fixture.ok(set_class("ann", "/c", Some(standard(2))));
    let listed = |fixture: &Fixture, user| -> Vec<_> {
        let all = fixture.catalog.all_classes(&caller(user));
        all.into_iter().map(|status| (status.from, status.keeping, status.cold_after_ms)).collect()
    };
    let all = [("/a/b".to_string(), cold(3), Some(50)), ("/c".to_string(), standard(2), None)];
    assert_eq!(listed(&fixture, "ann"), all);
    assert_eq!(listed(&fixture, "bob"), all[1..]);
    let inner = fixture.id_of("/a/b");
    let entry = fixture.discard("/a");
    fixture.ok(set_class("ann", "/c", None));
    assert_eq!(listed(&fixture, "ann"), []);
    fixture.ok(reclaim(entry));
    assert!(
        !fixture.catalog.classes.has_own_class(inner) && fixture.catalog.classes.ages.assigned.is_empty()
    );
}

#[test]
fn a_class_overrides_the_options_of_new_files_and_grants() {
    let requested = StorageOptions { quorum: 3, ..OPTIONS };
    let with = |replication, quorum| StorageOptions { replication, quorum, ..requested };
    for (class, stored, granted) in [
        (standard(3), requested, requested),
        (standard(6), with(6, 4), with(6, 4)),
        (SCRATCH, requested, StorageOptions { durability: Durability::Async, ..with(1, 1) }),
    ] {
        let mut fixture = Fixture::with_directories(&["/d"]);
        fixture.ok(set_class("ann", "/d", Some(class)));
        assert_eq!(fixture.catalog.options_at("/d/missing/f", requested), stored);
        assert_eq!(fixture.catalog.grant_options_at("/d/f", stored), (class.class, granted));
        assert_eq!(fixture.catalog.grant_options_at("/f", requested), (StorageClass::Standard, requested));
    }
}

#[test]
fn a_snapshot_allows_erasure_coding_but_no_lower_target() {
    let hot = ClassSetting { class: StorageClass::Hot, replicas: 2 };
    for (requested, current, expected) in [
        (standard(2), standard(3), standard(3)),
        (standard(4), standard(3), standard(4)),
        (SCRATCH, standard(2), standard(2)),
        (cold(2), standard(3), cold(3)),
        (cold(2), standard(4), standard(4)),
        (cold(2), hot, hot),
    ] {
        assert_eq!(target_if_in_snapshot(requested, current), expected, "{requested:?} {current:?}");
    }
}

#[test]
fn removing_a_class_restores_the_original_replication() {
    for level in [levels::ERASURE_CODING, levels::QUOTAS] {
        let mut fixture = Fixture::at_level(level);
        let chunks = fixture.put("ann", "/f", 5_000, false);
        let file = fixture.id_of("/f");
        for (class, replicas) in [(Some(standard(5)), 5), (Some(standard(1)), 1), (None, 3)] {
            fixture.ok(set_class("ann", "/f", class));
            assert_eq!(examine(&fixture, file), (false, 3, vec![]));
            assert_eq!(fixture.scan(&["/f"]), [retargeted(&chunks)]);
            assert_eq!((examine(&fixture, file).0, fixture.scan(&["/f"])), (true, vec![]));
            assert_eq!(fixture.catalog.space().files, 5_000 * replicas);
        }
        assert!(fixture.catalog.classes.stored.is_empty());
    }
}

#[test]
fn the_target_of_an_open_tail_is_only_raised() {
    for (replicas, is_raised) in [(2, false), (3, false), (4, true)] {
        let mut fixture = Fixture::at_latest_level();
        let file = fixture.empty_file("/f");
        let tail = fixture.open_tail("ann", file);
        fixture.ok(set_class("ann", "/f", Some(standard(replicas))));
        assert_eq!(fixture.catalog.must_raise_tail(file), is_raised);
        assert_eq!(fixture.scan(&["/f"]), Vec::from_iter(is_raised.then(|| retargeted(&[tail]))));
        assert_eq!(fixture.target_of(tail), standard(replicas.max(3)));
        assert!(!fixture.catalog.must_raise_tail(file));
    }
}

#[test]
fn a_copy_in_the_trash_keeps_the_target_of_its_chunks() {
    let mut fixture = Fixture::at_latest_level();
    let chunk = fixture.one_chunk("/f", 10);
    fixture.ok(concat("ann", &["/f"], "/copy", true));
    let copy = fixture.id_of("/copy");
    let entry = fixture.discard("/copy");
    fixture.ok(set_class("ann", "/f", Some(standard(1))));
    assert_eq!(fixture.scan(&["/f"]), []);
    assert_eq!(examine(&fixture, copy), (true, 2, vec![]));
    assert!(fixture.catalog.chunk_targets_of(copy, UnixMs(fixture.now)).is_empty());
    fixture.ok(reclaim(entry));
    assert_eq!(fixture.scan(&["/f"]), [retargeted(&[chunk])]);
}

#[test]
fn a_chunk_from_before_a_snapshot_is_lowered_only_after_a_search_of_all_snapshots() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let [held, chunk] = ["/d/f", "/f"].map(|path| fixture.one_chunk(path, 10));
    fixture.ok(snapshot("ann", "/d", "s"));
    let taken = fixture.catalog.applied();
    fixture.ok(set_class("ann", "/f", Some(standard(1))));
    assert_eq!(fixture.scan(&["/f"]), []);
    assert_eq!(examine(&fixture, fixture.id_of("/f")), (true, 2, vec![standard(1)]));

    let goal = |chunk| TargetChange { chunk, refs: 1, keeping: standard(1) };
    let mut search = Holders::new(&fixture.catalog, [held, chunk].map(|id| (id, goal(id))).into());
    assert!(!search.step(0));
    assert!((0..100).any(|_| search.step(1)));
    assert!(search.held.iter().eq([&held]) && search.free.keys().eq([&chunk]));

    let lower = |since| Change::LowerTargets { chunks: vec![goal(chunk)], since };
    assert_eq!(fixture.events(lower(taken - 1)), []);
    assert_eq!(fixture.events(lower(taken)), [retargeted(&[chunk])]);
    assert_eq!(fixture.target_of(chunk), standard(1));
    assert_eq!(fixture.events(lower(taken)), []);
}

#[test]
fn a_shared_chunk_is_lowered_only_if_it_is_sealed_and_its_references_are_unchanged() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let whole = fixture.one_chunk("/f", 10);
    let (_, chunk) = fixture.open_pack("ann");
    let goals = |chunk, refs, keeping| vec![TargetChange { chunk, refs, keeping }];
    let set =
        |chunk, refs, keeping| Change::SetTargets { files: vec![], chunks: goals(chunk, refs, keeping) };
    assert_eq!(fixture.events(set(chunk, 0, standard(2))), []);
    fixture.seal_tail(chunk, 100);
    assert_eq!(fixture.events(set(chunk, 99, standard(2))), []);
    assert_eq!(fixture.events(set(whole, 1, standard(2))), []);
    assert_eq!(fixture.events(set(chunk, 100, standard(2))), [retargeted(&[chunk])]);

    fixture.ok(snapshot("ann", "/d", "s"));
    assert_eq!(fixture.events(set(chunk, 100, standard(1))), []);
    assert_eq!(fixture.events(set(chunk, 100, cold(4))), []);
    assert_eq!(fixture.events(set(chunk, 100, cold(2))), [retargeted(&[chunk])]);
    let lower =
        Change::LowerTargets { chunks: goals(chunk, 100, standard(1)), since: fixture.catalog.applied() };
    assert_eq!(fixture.events(lower), [retargeted(&[chunk])]);
}

#[test]
fn the_demand_on_a_shared_chunk_combines_live_and_deleted_files() {
    let mut fixture = Fixture::at_latest_level();
    let files = ["/a", "/b"].map(|path| fixture.empty_file(path));
    let (pack, chunk) = fixture.open_pack("ann");
    fixture.ok(edit(pack, &files.map(|file| Edit::Append { file, piece: piece(0, 10) })));
    let demand = |fixture: &Fixture| {
        let mut shared = BTreeMap::new();
        for file in files {
            fixture.catalog.matches_class(file, UnixMs(fixture.now), &mut shared, drop);
        }
        (shared[&chunk].keeping().unwrap(), shared[&chunk].is_mixed(), shared[&chunk].is_stale)
    };
    assert_eq!(demand(&fixture), (standard(3), false, true));
    fixture.seal_tail(chunk, 10);
    fixture.ok(set_class("ann", "/a", Some(standard(1))));
    fixture.ok(set_class("ann", "/b", Some(standard(2))));
    assert_eq!(fixture.scan(&["/a", "/b"]), [], "one file cannot lower a shared chunk");
    assert_eq!(demand(&fixture), (standard(2), true, false));
    fixture.discard("/b");
    assert_eq!(demand(&fixture), (standard(3), false, false));
}

#[test]
fn data_becomes_cold_at_its_age_and_stays_cold_if_the_clock_is_set_back() {
    let mut fixture = Fixture::with_directories(&["/c"]);
    fixture.ok(set_cold("/c", DAY, false));
    let chunk = fixture.one_chunk("/c/f", 10);
    let file = fixture.id_of("/c/f");
    // The last chunk was allocated by the grant, two records before the completion.
    let granted = fixture.now - 2;
    let first_young = |at| fixture.catalog.first_young_chunk(file, UnixMs(at + DAY)).unwrap();
    assert_eq!([granted - 1, granted, fixture.now].map(first_young), [0, chunk.0 + 1, u64::MAX].map(ChunkId));
    assert_eq!(fixture.scan(&["/c/f"]), []);
    fixture.now += DAY;
    assert_eq!(fixture.scan(&["/c/f"]), [retargeted(&[chunk])]);
    fixture.now -= DAY;
    assert_eq!((fixture.scan(&["/c/f"]), fixture.target_of(chunk)), (vec![], cold(3)));
}

#[test]
fn immediate_encoding_applies_only_to_existing_chunks() {
    let mut fixture = Fixture::with_directories(&["/c"]);
    let old = fixture.one_chunk("/c/old", 10);
    fixture.ok(set_cold("/c", DAY, true));
    fixture.one_chunk("/c/new", 10);
    assert_eq!(fixture.scan(&["/c/old", "/c/new"]), [retargeted(&[old])]);
}

#[test]
fn only_visible_scratch_files_are_deleted_after_a_loss() {
    let mut fixture = Fixture::with_directories(&["/s"]);
    fixture.ok(set_class("ann", "/s", Some(SCRATCH)));
    let [live, deleted, durable] = ["/s/a", "/s/b", "/f"].map(|path| fixture.empty_file(path));
    fixture.ok(set_class("ann", "/s/b", Some(SCRATCH)));
    fixture.discard("/s/b");
    let expected = FileToDelete { path: "/s/a".into(), only: Some(live) };
    assert_eq!(
        [live, deleted, durable].map(|id| fixture.catalog.scratch_to_delete(id)),
        [Some(expected), None, None]
    );
}

#[test]
fn a_traversal_visits_one_tree_in_pre_order() {
    let inside = ["/a", "/a/b", "/a/b/c", "/a/b/d", "/a/b0", "/a/e"];
    let mut fixture = Fixture::with_directories(&inside);
    fixture.directories(&["/z"]);
    let top = fixture.id_of("/a");
    let visited = core::iter::successors(Some(top), |at| fixture.catalog.next_below(top, *at)).take(10);
    assert_eq!(visited.map(|id| fixture.catalog.path_of(id).unwrap()).collect::<Vec<_>>(), inside);
}
