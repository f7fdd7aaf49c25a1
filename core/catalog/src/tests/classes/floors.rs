//! Tests of hard links and moves: which users may make them, and which storage class applies afterwards.

use super::*;
use alloc::collections::BTreeMap;

const fn class(class: StorageClass, replicas: u8) -> ClassSetting {
    ClassSetting { class, replicas }
}

/// Ann's world-writable `/ann` with her file `/ann/f` of three replicas, and Bob's `/bob` with one replica.
struct TwoUsers {
    fixture: Fixture,
    file: FileId,
    chunk: ChunkId,
}

impl TwoUsers {
    fn at_level(level: u32) -> TwoUsers {
        let mut fixture = Fixture::at_level(level);
        for user in ["ann", "bob"] {
            fixture.ok(mkdir(user, &format!("/{user}")));
            fixture.ok(chmod(user, &format!("/{user}"), 0o777));
        }
        fixture.ok(set_class("bob", "/bob", standard(1)));
        let chunk = fixture.put("ann", "/ann/f", 100, false)[0];
        fixture.ok(chmod("ann", "/ann/f", 0o666));
        let file = fixture.catalog.file_at("/ann/f").unwrap();
        TwoUsers { fixture, file, chunk }
    }

    fn new() -> TwoUsers {
        TwoUsers::at_level(levels::CLASS_INHERITANCE)
    }

    fn link(&self, user: &str, to: &str) -> Change {
        Change::Link { identity: caller(user), file: self.file, to: to.into() }
    }

    /// Applies a change, restarts from a checkpoint, and returns the replication target that the class scan
    /// then gives the file's chunk.
    #[track_caller]
    fn target_after(&mut self, change: Change) -> ClassSetting {
        self.fixture.ok(change);
        self.fixture.catalog = self.fixture.checkpointed();
        let files =
            core::iter::successors(Some(FileId(1)), |id| self.fixture.catalog.node_after(FileId(id.0 + 1)));
        self.fixture.ok(Change::SetTargets { files: files.collect(), chunks: Vec::new() });
        let check = self.fixture.catalog.matches_class(
            self.file,
            UnixMs(self.fixture.now),
            &mut BTreeMap::new(),
            drop,
        );
        assert!(check.matches, "the scan would never finish");
        self.fixture.catalog.chunk(self.chunk).unwrap().keeping()
    }

    /// Deletes the file at `path`, restores the snapshot `then` of `top`, and returns the file's class.
    fn class_after_restore(&mut self, top: &str, path: &str) -> ClassSetting {
        self.fixture.ok(delete("root", path, false));
        self.fixture.ok(restore_snapshot("root", top, "then", "undo"));
        self.fixture.checkpointed().class_status(&caller("root"), path, 3).unwrap().keeping
    }
}

#[test]
fn linking_needs_ownership_or_read_and_write_permission_without_set_id() {
    let mut users = TwoUsers::new();
    let modes = [0o600, 0o604, 0o602, 0o4606, 0o2616].map(|mode| (mode, false));
    for (mode, is_allowed) in modes.into_iter().chain([(0o606, true), (0o2606, true)]) {
        users.fixture.ok(chmod("ann", "/ann/f", mode));
        let link = users.link("bob", &format!("/bob/{mode:o}"));
        if is_allowed { drop(users.fixture.ok(link)) } else { users.fixture.refused_for("ownership", link) }
    }
    users.fixture.ok(chmod("ann", "/ann/f", 0o4000));
    users.fixture.refused_for("already exists", users.link("bob", "/ann/f"));
    for user in ["ann", "root"] {
        users.fixture.ok(users.link(user, &format!("/bob/{user}")));
    }
    let identity = caller("ann");
    let path = "/ann/pipe".into();
    let target = String::new();
    let pipe =
        Change::MakeNode { identity, path, mode: 0o666, kind: FileKind::Fifo, target, options: OPTIONS };
    users.file = users.fixture.status_of(pipe).node;
    users.fixture.refused_for("ownership", users.link("bob", "/bob/pipe"));
}

#[test]
fn records_of_level_6_keep_their_meaning_and_raising_the_level_restores_the_replicas() {
    let mut users = TwoUsers::at_level(levels::ERASURE_CODING);
    users.fixture.ok(chmod("ann", "/ann/f", 0o600));
    let link = users.link("bob", "/bob/link");
    assert!(
        users.fixture.catalog.check_mount_change(&link).is_err(),
        "a new leader does not log such a link"
    );
    assert_eq!(users.target_after(link), standard(1));
    assert_eq!(users.target_after(raise(levels::CLASS_INHERITANCE)), standard(3));

    let mut users = TwoUsers::at_level(levels::ERASURE_CODING);
    assert_eq!(users.target_after(rename("bob", "/ann/f", "/bob/f", false)), standard(1));
    assert_eq!(users.fixture.catalog.image_version(), 7, "masters of level 6 can read the checkpoint");
}

#[test]
fn hard_linked_file_gets_the_highest_class_and_replica_count() {
    let mut users = TwoUsers::new();
    assert_eq!(users.target_after(users.link("bob", "/bob/link")), standard(3));
    assert_eq!(users.target_after(set_class("bob", "/bob", class(StorageClass::Scratch, 1))), standard(3));
    assert_eq!(users.fixture.catalog.class_of(users.file), StorageClass::Standard);
    assert_eq!(
        users.target_after(set_class("bob", "/bob", class(StorageClass::Hot, 1))),
        class(StorageClass::Hot, 3)
    );
    assert_eq!(users.target_after(set_class("ann", "/ann", standard(5))), class(StorageClass::Hot, 5));
    assert_eq!(users.target_after(rename("ann", "/ann/f", "/f", false)), class(StorageClass::Hot, 3));
    assert_eq!(users.target_after(delete("ann", "/f", false)), class(StorageClass::Hot, 1));
    assert_eq!(users.target_after(restore("ann", None, "/f", None)), class(StorageClass::Hot, 3));
    assert_eq!(users.target_after(delete("bob", "/bob/link", false)), standard(3));
}

#[test]
fn file_with_two_cold_names_is_encoded_at_the_later_age() {
    let cold = |user: &str, at_once| Change::SetCold {
        identity: caller(user),
        path: format!("/{user}"),
        replicas: 3,
        after_ms: DAY,
        at_once,
    };
    let mut users = TwoUsers::new();
    users.fixture.ok(cold("ann", false));
    users.fixture.ok(cold("bob", true));
    assert_eq!(users.target_after(users.link("bob", "/bob/link")), standard(3));
    assert_eq!(users.target_after(cold("ann", true)), class(StorageClass::Cold, 3));
}

#[test]
fn a_move_by_another_user_does_not_lower_the_class() {
    let identity = || caller("bob");
    let from = || String::from("/ann/f");
    let to = || String::from("/bob/f");
    let replaces = Replaces::Anything;
    let notes = String::new();
    let move_sequences = [
        vec![rename("bob", "/ann/f", "/bob/f", false)],
        vec![Change::Move {
            identity: identity(),
            from: from(),
            to: to(),
            replace: true,
            keep_ms: None,
            undelete_ms: DAY,
        }],
        vec![Change::Publish {
            identity: identity(),
            from: from(),
            to: to(),
            replaces,
            notes,
            undelete_ms: DAY,
        }],
        vec![delete("bob", "/ann/f", false), restore("bob", None, "/ann/f", Some("/bob/f"))],
        vec![TwoUsers::new().link("bob", "/bob/f"), delete("bob", "/ann/f", false)],
        vec![
            mkdir("bob", "/d"),
            rename("bob", "/ann/f", "/d/f", false),
            rename("bob", "/d/f", "/bob/f", false),
        ],
    ];
    for (moves, former) in move_sequences.iter().flat_map(|moves| [(moves, None), (moves, Some(standard(5)))])
    {
        let mut users = TwoUsers::new();
        let expected =
            former.map_or(standard(3), |former| users.target_after(set_class("ann", "/ann", former)));
        for change in moves {
            assert_eq!(users.target_after(change.clone()), expected, "{moves:?}");
        }
        assert_eq!(
            users.target_after(set_class("bob", "/bob", class(StorageClass::Scratch, 1))),
            expected,
            "{moves:?}"
        );
        assert_eq!(users.target_after(set_class("bob", "/bob", standard(6))), standard(6), "{moves:?}");
        users.fixture.ok(set_class("bob", "/bob", standard(1)));
        let unset = Change::SetClass { identity: caller("ann"), path: to(), keeping: None };
        assert_eq!(users.target_after(unset), standard(1), "the owner ends the floor: {moves:?}");
    }
}

#[test]
fn the_floor_of_a_directory_covers_its_files_and_follows_the_class_of_the_root() {
    let mut users = TwoUsers::new();
    users.fixture.ok(mkdir("ann", "/ann/private"));
    users.fixture.ok(rename("ann", "/ann/f", "/ann/private/f", false));
    assert_eq!(users.target_after(rename("bob", "/ann/private", "/bob/private", false)), standard(3));
    assert_eq!(users.fixture.catalog.options_at("/bob/private/new", OPTIONS), OPTIONS);
    assert_eq!(users.target_after(set_class("root", "/", standard(2))), standard(2));
    assert_eq!(users.target_after(rename("ann", "/bob/private/f", "/bob/f", false)), standard(1));
    users.fixture.ok(delete("ann", "/bob/private", true));
    users.fixture.empty_trash();
    assert!(users.fixture.catalog.classes.floors.is_empty());
}

#[test]
fn replacing_a_file_does_not_pass_a_lower_class_to_another_users_data() {
    // Bob moves Ann's file over one of his own.
    let mut users = TwoUsers::new();
    users.fixture.put("bob", "/ann/weak", 1, false);
    users.fixture.ok(set_class("bob", "/ann/weak", standard(1)));
    assert_eq!(users.target_after(rename("bob", "/ann/f", "/ann/weak", true)), standard(3));

    // Ann replaces a file that Bob has prepared, and then one of her own.
    for (owner, expected) in [("bob", standard(3)), ("ann", standard(1))] {
        let mut users = TwoUsers::new();
        users.fixture.put(owner, "/ann/weak", 1, false);
        users.fixture.ok(set_class(owner, "/ann/weak", standard(1)));
        users.chunk = users.fixture.put("ann", "/ann/weak", 100, true)[0];
        assert_eq!(users.target_after(Change::RecordTime {}), expected, "{owner}");
    }
}

#[test]
fn a_copy_in_a_lower_class_does_not_lower_the_chunks_that_it_shares() {
    let mut users = TwoUsers::new();
    assert_eq!(users.target_after(concat("bob", &["/ann/f", "/ann/f"], "/bob/copy", false)), standard(3));
    users.fixture.ok(snapshot("ann", "/ann", "then"));
    assert_eq!(users.target_after(delete("ann", "/ann/f", false)), standard(3));
    users.fixture.empty_trash();
    assert_eq!(users.target_after(Change::RecordTime {}), standard(3), "Ann's snapshot still has the chunk");
}

#[test]
fn a_restored_snapshot_does_not_bring_back_the_replica_count_of_a_removed_class() {
    let mut users = TwoUsers::new();
    assert_eq!(users.target_after(set_class("ann", "/ann", standard(1))), standard(1));
    users.fixture.ok(snapshot("ann", "/ann", "then"));
    let unset = Change::SetClass { identity: caller("ann"), path: "/ann".into(), keeping: None };
    assert_eq!(users.target_after(unset), standard(3));
    assert_eq!(users.class_after_restore("/ann", "/ann/f"), standard(3));
}

#[test]
fn a_restored_snapshot_keeps_the_floor_of_a_file() {
    let mut users = TwoUsers::new();
    assert_eq!(users.target_after(rename("bob", "/ann/f", "/bob/f", false)), standard(3));
    users.fixture.ok(snapshot("bob", "/bob", "then"));
    assert_eq!(users.class_after_restore("/bob", "/bob/f"), standard(3));
}

#[test]
fn compaction_keeps_the_redundancy_of_a_deleted_file() {
    let mut users = TwoUsers::new();
    let hot = class(StorageClass::Hot, 4);
    assert_eq!(users.target_after(set_class("ann", "/ann", hot)), hot);
    let TwoUsers { mut fixture, file, chunk } = users;
    let piece = Piece { at: 0, length: 100, crc: fixture.catalog.sealed(chunk).unwrap().crc };
    fixture.ok(delete("ann", "/ann/f", false));
    let (pack, packed) = fixture.open_pack("root");
    let moved =
        fixture.edit("root", pack, vec![Edit::Move { file, offset: 0, chunk, from: 0, piece, keep: false }]);
    assert!(matches!(moved[..], [Edited::Done { .. }]), "{moved:?}");
    assert_eq!(fixture.catalog.chunk(packed).unwrap().keeping(), hot);
}

#[test]
fn a_snapshot_knows_the_original_replica_count_of_a_file_that_has_left_the_trash() {
    let mut users = TwoUsers::new();
    assert_eq!(users.target_after(set_class("ann", "/ann", standard(1))), standard(1));
    let fixture = &mut users.fixture;
    fixture.ok(snapshot("ann", "/ann", "then"));
    fixture.ok(delete("ann", "/ann/f", false));
    fixture.empty_trash();
    fixture.ok(Change::SetClass { identity: caller("ann"), path: "/ann".into(), keeping: None });
    fixture.catalog = fixture.checkpointed();
    assert_eq!(users.target_after(restore_snapshot("root", "/ann", "then", "undo")), standard(3));
}

#[test]
fn original_replica_count_survives_the_upgrade_from_level_6() {
    let mut users = TwoUsers::at_level(levels::ERASURE_CODING);
    assert_eq!(users.target_after(set_class("ann", "/ann", standard(1))), standard(1));
    users.fixture.ok(snapshot("ann", "/ann", "then"));
    assert_eq!(users.target_after(raise(levels::CLASS_INHERITANCE)), standard(1));
    let unset = Change::SetClass { identity: caller("ann"), path: "/ann".into(), keeping: None };
    assert_eq!(users.target_after(unset), standard(3));
    assert_eq!(users.class_after_restore("/ann", "/ann/f"), standard(3));
}
