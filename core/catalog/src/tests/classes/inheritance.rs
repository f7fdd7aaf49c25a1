//! Tests of the classes, floors and pack keys that files take over, and of their removal.

use super::*;
use cairn_core_types::message::{DelegatedChange, PackKey, Step};

/// Returns a catalog in which Bob has moved Ann's `/a/f` out of a directory with five replicas to `/b/f`.
fn with_floor() -> Fixture {
    let mut fixture = Fixture::with_directories(&["/a", "/b"]);
    fixture.ok(chmod("ann", "/a", 0o777));
    fixture.ok(chmod("ann", "/b", 0o777));
    fixture.ok(set_class("ann", "/a", Some(standard(5))));
    fixture.empty_file("/a/f");
    fixture.ok(rename("bob", "/a/f", "/b/f", false));
    fixture
}

#[test]
fn a_floor_ends_when_the_owner_moves_the_file_sets_its_class_or_erases_it() {
    type Case = (fn(&mut Fixture), bool);
    let cases: [Case; 6] = [
        (|fixture| drop(fixture.ok(rename("ann", "/b/f", "/b/g", false))), false),
        (|fixture| drop(fixture.ok(rename("ann", "/b/f", "/f", false))), true),
        (|fixture| drop(fixture.ok(rename("root", "/b/f", "/f", false))), true),
        (|fixture| drop(fixture.ok(set_class("ann", "/b/f", None))), true),
        (|fixture| drop(fixture.erase("/b/f")), true),
        (
            |fixture| {
                fixture.discard("/b/f");
                fixture.ok(restore("ann", None, "/b/f", None));
            },
            true,
        ),
    ];
    for (case, (operation, ends)) in cases.into_iter().enumerate() {
        let mut fixture = with_floor();
        operation(&mut fixture);
        assert_eq!(fixture.catalog.classes.floors.is_empty(), ends, "case {case}");
    }
}

#[test]
fn a_floor_applies_after_the_last_class_was_removed() {
    let mut fixture = with_floor();
    fixture.ok(set_class("ann", "/a", None));
    let status = fixture.catalog.class_status(&caller("ann"), "/b/f", 3).unwrap();
    assert_eq!((status.from.as_str(), status.keeping), ("/b/f", standard(5)));
    assert_eq!(fixture.catalog.pack_key(fixture.id_of("/b/f")), PackKey::of_class(standard(5), 0));
}

#[test]
fn a_replacement_takes_over_the_class_and_its_age_unless_it_has_its_own() {
    for (own, age) in [(None, Some(DAY)), (Some(standard(2)), None)] {
        let mut fixture = Fixture::at_latest_level();
        for path in ["/old", "/new"] {
            fixture.empty_file(path);
        }
        fixture.ok(set_cold("/old", DAY, false));
        fixture.ok(set_class("ann", "/new", own));
        fixture.ok(rename("ann", "/new", "/old", true));
        let status = fixture.catalog.class_status(&caller("ann"), "/old", 3).unwrap();
        let cold = ClassSetting { class: StorageClass::Cold, replicas: 3 };
        assert_eq!((status.keeping, status.cold_after_ms), (own.unwrap_or(cold), age));
    }
}

#[test]
fn pack_keys_in_responses_distinguish_classes_and_ages() {
    let mut fixture = Fixture::with_directories(&["/a", "/b", "/c", "/d"]);
    for (path, age) in [("/a", DAY), ("/b", DAY), ("/c", 2 * DAY)] {
        fixture.ok(set_cold(path, age, false));
    }
    let keys = ["/a", "/b", "/c", "/d"].map(|path| {
        let mut reply = MasterReply::Status(fixture.catalog.stat(&caller("ann"), path).unwrap());
        fixture.catalog.fill_pack_keys(&mut reply);
        let MasterReply::Status(status) = reply else { panic!() };
        status.pack_key
    });
    assert_eq!(keys.map(|key| key == keys[0]), [true, true, false, false]);
    assert_eq!(keys[3], PackKey::default());

    fixture.directories(&["/a/sub", "/a/sub/inner"]);
    let directories = ["/a/sub", "/b", "/c", "/d"].map(|path| fixture.id_of(path));
    let request = |directory| DelegatedChange::BorrowTree { directory, host: "host".into() };
    let mut reply = fixture.ok(Change::Changes {
        identity: caller("ann"),
        client: ClientId(1),
        holder: FileId(0),
        pack: FileId(0),
        first: 0,
        steps: vec![Step {
            number: FileId(0),
            at: UnixMs(0),
            change: request(directories[0]),
            precise: None,
        }],
        options: StorageOptions { replication: 2, ..OPTIONS },
        undelete_ms: DAY,
    });
    fixture.catalog.fill_pack_keys(&mut reply);
    let MasterReply::Changed(changed) = reply else { panic!() };
    let delegation = changed.loan.unwrap();
    assert_eq!([delegation.status.pack_key, delegation.below[0].pack_key], [keys[0]; 2]);
    assert_eq!(delegation.options.replication, 3, "the class overrides the mount's options");
    let fits = |holder| directories.map(|id| fixture.catalog.has_class_of_holder(holder, &request(id)));
    assert_eq!([fits(delegation.holder), fits(FileId(0))], [[true, true, false, false], [true; 4]]);
}

#[test]
fn an_overwrite_needs_level_8_and_keeps_the_attributes() {
    let mut fixture = Fixture::at_level(levels::QUOTAS);
    let old = fixture.status_of(create("ann", "/shared", 0o4606)).node;
    fixture.catalog.commit_set_xattr(old, "user.origin", Some(b"camera"), UnixMs(1));
    fixture.ok(create("ann", "/source", 0o644));
    let overwrite = |to: &str| Change::Concat {
        identity: caller("bob"),
        sources: vec!["/source".into()],
        to: to.into(),
        replace: true,
        mode: cairn_core_types::message::CreationMode::overwrite(0o660),
        undelete_ms: DAY,
    };
    fixture.refused_for("exceeds 7777", overwrite("/shared"));
    fixture.ok(raise(levels::DURABILITY));
    fixture.refused_for("write permission", overwrite("/source"));
    for (path, expected) in [("/shared", ("ann", 0o606, 1)), ("/free", ("bob", 0o640, 0))] {
        let new = fixture.status_of(overwrite(path));
        let xattrs = fixture.catalog.xattrs(&caller("bob"), new.node).unwrap();
        assert_eq!((new.owner.as_str(), new.mode, xattrs.len()), expected);
    }
}

impl Fixture {
    fn class_at(&self, path: &str) -> ClassSetting {
        self.catalog.class_status(&caller("root"), path, 3).unwrap().keeping
    }
}

/// The scratch directory `/tmp` with the file `/tmp/keep`, whose own class has four replicas.
fn with_durable_file() -> Fixture {
    let mut fixture = Fixture::with_directories(&["/tmp"]);
    fixture.put("ann", "/tmp/keep", 10, false);
    fixture.ok(set_class("ann", "/tmp", Some(SCRATCH)));
    fixture.ok(set_class("ann", "/tmp/keep", Some(standard(4))));
    fixture
}

#[test]
fn upload_that_replaces_a_durable_file_is_not_written_to_memory() {
    let mut fixture = with_durable_file();
    let upload = fixture.begin("ann", "/tmp/keep", true);
    let chunk = fixture.grant(upload, 0);
    assert_eq!(fixture.target_of(chunk).class, StorageClass::Standard);
    fixture.seal(chunk, 10, 0);
    fixture.ok(complete("ann", upload, 10));
    assert_eq!(fixture.target_of(chunk), standard(4));
}

#[test]
fn small_file_gets_the_replicas_of_the_file_that_it_replaces() {
    let mut fixture = with_durable_file();
    let (pack, chunk) = fixture.open_pack("ann");
    let piece = Some(Piece { at: 0, length: 10, crc: 0 });
    let make = Edit::Make { path: "/tmp/keep".into(), replace: true, mode: 0o644, modified: None, piece };
    fixture.edit("ann", pack, vec![make]);
    assert_eq!(fixture.target_of(chunk), standard(4));
}

#[test]
fn class_of_a_hard_linked_file_passes_to_its_replacement() {
    let mut fixture = with_durable_file();
    fixture.link_to("/tmp/keep", "/tmp/keep.bak");
    fixture.put("ann", "/tmp/keep", 10, true);
    assert_eq!(fixture.class_at("/tmp/keep"), standard(4));
}

#[test]
fn class_that_a_hard_link_took_over_can_be_removed() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    for path in ["/d/old", "/d/new"] {
        fixture.put("ann", path, 10, false);
    }
    fixture.ok(set_class("ann", "/d/old", Some(SCRATCH)));
    fixture.link_to("/d/new", "/d/link");
    fixture.ok(rename("ann", "/d/link", "/d/old", true));
    fixture.ok(delete("ann", "/d/new", false));
    assert_eq!(fixture.class_at("/d/old"), SCRATCH);
    fixture.ok(set_class("ann", "/d/old", None));
    assert_eq!(fixture.class_at("/d/old"), standard(3));
}

#[test]
fn another_user_cannot_lower_a_tree_by_moving_it_over_an_empty_directory() {
    let mut fixture = Fixture::with_directories(&["/shared", "/shared/data"]);
    fixture.ok(chmod("ann", "/shared", 0o777));
    fixture.put("ann", "/shared/data/f", 10, false);
    fixture.ok(mkdir("bob", "/shared/weak"));
    fixture.ok(set_class("bob", "/shared/weak", Some(standard(1))));
    let identity = caller("bob");
    let from = "/shared/data".into();
    let to = "/shared/weak".into();
    fixture.ok(Change::Move { identity, from, to, replace: true, keep_ms: None, undelete_ms: DAY });
    assert_eq!(fixture.class_at("/shared/weak/f"), standard(3));
}

#[test]
fn class_with_more_replicas_reaches_an_open_tail() {
    let mut fixture = Fixture::at_latest_level();
    let log = fixture.status_of(create("ann", "/log", 0o644)).id;
    let tail = fixture.open_tail("ann", log);
    fixture.ok(set_class("ann", "/log", Some(standard(5))));
    fixture.ok(Change::SetTargets { files: vec![log], chunks: Vec::new() });
    assert_eq!(fixture.target_of(tail), standard(5));
    assert!(fixture.catalog.chunk(tail).unwrap().is_granted_below_target());
}

#[test]
fn check_for_lost_chunks_finds_files_in_snapshots() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let lost = fixture.put("ann", "/d/f", 10, false)[0];
    fixture.ok(snapshot("ann", "/d", "then"));
    fixture.put("ann", "/d/f", 10, true);
    let has_lost_chunk = |path| fixture.catalog.has_chunk_at(path, |chunk| chunk == lost);
    assert_eq!(["/d/.snapshot/then/f", "/d/f", "/d/none"].map(has_lost_chunk), [true, false, false]);
}
