//! Tests of the classes, floors and pack keys that files take over, and of their removal.

use super::*;
use cairn_core_types::message::{DelegatedChange, PackKey, Step};

/// Returns a catalog in which Bob has moved Ann's `/a/f` out of a directory with five replicas to `/b/f`.
fn with_floor() -> Fixture {
    let mut fixture = Fixture::with_directories(&["/a", "/b"]);
    fixture.ok(chmod("ann", "/a", 0o777));
    fixture.ok(chmod("ann", "/b", 0o777));
    fixture.ok(set_class("/a", Some(standard(5))));
    empty_file(&mut fixture, "/a/f");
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
        (|fixture| drop(fixture.ok(set_class("/b/f", None))), true),
        (|fixture| drop(erase(fixture, "/b/f")), true),
        (
            |fixture| {
                discard(fixture, "/b/f");
                fixture.ok(restore("ann", None, "/b/f", None));
            },
            true,
        ),
    ];
    for (case, (act, ends)) in cases.into_iter().enumerate() {
        let mut fixture = with_floor();
        act(&mut fixture);
        assert_eq!(fixture.catalog.classes.floors.is_empty(), ends, "case {case}");
    }
}

#[test]
fn a_floor_applies_after_the_last_class_was_removed() {
    let mut fixture = with_floor();
    fixture.ok(set_class("/a", None));
    let status = fixture.catalog.class_status(&caller("ann"), "/b/f").unwrap();
    assert_eq!((status.from.as_str(), status.keeping), ("/b/f", standard(5)));
    assert_eq!(fixture.catalog.pack_key(id_of(&fixture, "/b/f")), PackKey::of_class(standard(5), 0));
}

#[test]
fn a_replacement_takes_over_the_class_and_its_age_unless_it_has_its_own() {
    for (own, age) in [(None, Some(DAY)), (Some(standard(2)), None)] {
        let mut fixture = Fixture::raised();
        for path in ["/old", "/new"] {
            empty_file(&mut fixture, path);
        }
        fixture.ok(set_cold("/old", DAY, false));
        fixture.ok(set_class("/new", own));
        fixture.ok(rename("ann", "/new", "/old", true));
        let status = fixture.catalog.class_status(&caller("ann"), "/old").unwrap();
        let cold = Keeping { class: StorageClass::Cold, replicas: 3 };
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
    let directories = ["/a/sub", "/b", "/c", "/d"].map(|path| id_of(&fixture, path));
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
    let mut fixture = Fixture::new();
    fixture.ok(Change::Raise { level: levels::SAFETY, clients: 10 });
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
    fixture.ok(Change::Raise { level: levels::DURABILITY, clients: 10 });
    fixture.refused_for("write permission", overwrite("/source"));
    for (path, expected) in [("/shared", ("ann", 0o606, 1)), ("/free", ("bob", 0o640, 0))] {
        let new = fixture.status_of(overwrite(path));
        let xattrs = fixture.catalog.xattrs(&caller("bob"), new.node).unwrap();
        assert_eq!((new.owner.as_str(), new.mode, xattrs.len()), expected);
    }
}
