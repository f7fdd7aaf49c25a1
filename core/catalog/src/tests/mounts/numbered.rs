//! Tests of paths relative to a directory id, and of write timestamps.

use super::*;
use cairn_core_types::path::numbered;
use cairn_core_types::time::NOW;

fn at(directory: FileId, name: &str) -> String {
    format!("{}/{name}", numbered(directory))
}

fn make(user: &str, path: &str) -> Change {
    make_node(user, path, 0o777, FileKind::Regular, "")
}

impl Fixture {
    fn directory_in(&mut self, parent: FileId, name: &str) -> FileId {
        self.status_of(make_node("ann", &at(parent, &format!("{name}/")), 0o777, FileKind::Regular, "")).node
    }
}

#[test]
fn directory_id_survives_renames_until_deletion() {
    let mut fixture = Fixture::at_latest_level();
    let top = fixture.directory_in(FileId(1), "top");
    let site = fixture.directory_in(top, "site");
    let file = fixture.status_of(make_node("ann", &at(site, "f"), 0o644, FileKind::Regular, "")).node;
    fixture.ok(posix_rename("ann", "/top", "/aside", false));
    let other = fixture.directory_in(FileId(1), "top");
    fixture.directory_in(other, "site");
    fixture.ok(Change::Link { identity: caller("ann"), file, to: at(site, "g") });
    fixture.ok(posix_rename("ann", &at(site, "f"), &at(top, "h"), false));
    assert_eq!(fixture.names(&numbered(site)), ["g"]);
    assert_eq!(
        (fixture.names("/aside"), fixture.names("/top/site")),
        (vec!["h".into(), "site".into()], vec![])
    );
    assert!(
        fixture
            .refused(posix_rename("ann", &at(FileId(1), "aside"), &at(site, "x"), false))
            .contains("itself")
    );
    assert!(fixture.refused(make("ann", &at(file, "x"))).contains("not a directory"));
    assert!(fixture.refused(make("ann", &at(site, "../x"))).contains("not a valid path"));

    let identity = caller("ann");
    let path = at(site, "g");
    fixture.ok(Change::Unlink { identity, path, directory: false, keep_ms: None, undelete_ms: DAY });
    assert!(fixture.trash_of("ann")[0].contains(" /aside/site/g "), "{:?}", fixture.trash_of("ann"));
    fixture.ok(delete("ann", "/aside", true));
    for deleted in [site, top, FileId(9_999)] {
        let missing = MasterError::NotFound(deleted.to_string());
        assert_eq!(fixture.apply(make("ann", &at(deleted, "x"))).reply, Err(missing.clone()));
        assert_eq!(fixture.catalog.stat(&caller("ann"), &at(deleted, "h")), Err(missing));
    }
    fixture.ok(Change::Restore { identity: caller("ann"), entry: None, path: "/aside".into(), to: None });
    fixture.ok(make("ann", &at(site, "x")));
}

#[test]
fn directory_id_bypasses_no_permission_and_reveals_no_path() {
    let mut fixture = Fixture::at_latest_level();
    let top = fixture.directory_in(FileId(1), "top");
    let secret = fixture.directory_in(top, "secret");
    fixture.ok(make("ann", &at(secret, "f")));
    fixture.ok(chmod("ann", "/top", 0o711));
    assert_eq!(fixture.refused(make("bob", &at(secret, "f"))), format!("{secret}/f: already exists"));
    assert_eq!(fixture.refused(make("ann", &at(secret, "f"))), "/top/secret/f: already exists");
    assert_eq!(fixture.catalog.stat(&caller("bob"), &at(secret, "f")).unwrap().path, at(secret, "f"));
    fixture.ok(chmod("ann", "/top", 0o700));
    let listed = fixture.catalog.list(&caller("bob"), &numbered(secret), None, 9).unwrap_err().to_string();
    for refusal in [listed, fixture.refused(unlink("bob", &at(secret, "f"), false))] {
        assert!(refusal.contains("denied") && !refusal.contains("top"), "{refusal}");
    }
}

#[test]
fn classes_snapshots_and_path_limits_apply_to_relative_paths() {
    let mut fixture = Fixture::at_latest_level();
    let top = fixture.directory_in(FileId(1), "top");
    let keeping = Some(ClassSetting { class: StorageClass::Standard, replicas: 5 });
    fixture.ok(Change::SetClass { identity: caller("root"), path: "/top".into(), keeping });
    fixture.ok(make("ann", &at(top, "f")));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/top/f").unwrap().replication, 5);

    fixture.ok(snapshot("ann", "/top", "then"));
    let mut ids = Vec::from([top]);
    for name in [".snapshot", "then", "f"] {
        let status = fixture.catalog.stat(&caller("bob"), &at(ids[ids.len() - 1], name)).unwrap();
        assert_eq!(fixture.catalog.stat_file(&caller("bob"), status.node).unwrap().node, status.node);
        ids.push(status.node);
    }
    assert_eq!([ids[1], ids[2]].map(|id| fixture.names(&numbered(id))), [["then"], ["f"]]);
    for change in [make("ann", &at(top, ".snapshot")), unlink("ann", &at(ids[2], "f"), false)] {
        assert!(fixture.refused(change).contains("snapshots are read-only"));
    }
    fixture.ok(chmod("ann", "/top", 0o711));
    assert!(
        ids[1..3].iter().all(|id| fixture.catalog.list(&caller("bob"), &numbered(*id), None, 9).is_err())
    );

    let long = "n".repeat(250);
    let first = fixture.directory_in(FileId(1), &long);
    let deepest = (0..15).fold(first, |above, _| fixture.directory_in(above, &long));
    assert!(fixture.refused(make("ann", &at(deepest, &long))).contains("longer"));
    let destination = fixture.directory_in(top, &long);
    let deeper = posix_rename("ann", &at(FileId(1), &long), &at(destination, &long), false);
    assert!(
        fixture
            .catalog
            .check_mount_change(&deeper)
            .unwrap_err()
            .to_string()
            .contains("choose a shorter destination")
    );
}

#[test]
fn earlier_levels_reject_relative_paths_and_write_timestamps() {
    let mut fixture = Fixture::at_level(levels::MOUNTS);
    assert!(fixture.refused(make("ann", &at(FileId(1), "f"))).contains("must begin with /"));
    let stat = fixture.catalog.stat(&caller("ann"), &numbered(FileId(1)));
    assert!(matches!(stat, Err(MasterError::InvalidPath { .. })), "{stat:?}");
    let file = fixture.status_of(make_node("ann", "/f", 0o666, FileKind::Regular, "")).node;
    let edits = vec![Edit::Stamp { file, modified: UnixMs(1) }];
    let stamp = Change::Edit { identity: caller("ann"), pack: FileId(0), edits, undelete_ms: DAY };
    assert!(fixture.catalog.check_mount_change(&stamp).is_err());
    assert!(fixture.refused(set_attributes("bob", file, None, Some(NOW))).contains("ownership"));
}

#[test]
fn writers_can_set_only_the_time_of_their_writes() {
    let mut fixture = Fixture::at_latest_level();
    fixture.now = 10 * DAY;
    let file = fixture.status_of(make_node("ann", "/f", 0o4666, FileKind::Regular, "")).node;
    let (pack, _) = fixture.open_pack("bob");
    let written = UnixMs(fixture.now);
    fixture.ok(set_attributes("bob", file, Some(0o666), None));
    let changed = UnixMs(fixture.now);
    let times = |fixture: &Fixture| {
        fixture.catalog.stat(&caller("ann"), "/f").map(|status| (status.modified, status.changed))
    };
    fixture.edit("bob", pack, vec![zeros(file), Edit::Stamp { file, modified: written }]);
    assert_eq!(times(&fixture), Ok((written, changed)));
    fixture.edit("bob", pack, vec![zeros(file), Edit::Stamp { file, modified: UnixMs(DAY) }]);
    assert_eq!(times(&fixture).unwrap().0, UnixMs(fixture.now));
    fixture.ok(set_attributes("bob", file, None, Some(NOW)));
    assert_eq!(times(&fixture).unwrap().0, UnixMs(fixture.now));
    for (mode, modified) in [(None, Some(written)), (Some(0o4666), None), (Some(0o644), None)] {
        assert!(fixture.refused(set_attributes("bob", file, mode, modified)).contains("ownership"));
    }
    fixture.ok(set_attributes("ann", file, Some(0o644), None));
    assert!(fixture.refused(set_attributes("bob", file, None, Some(NOW))).contains("write permission"));
    assert!(matches!(
        fixture.edit("bob", pack, vec![Edit::Stamp { file, modified: written }])[..],
        [Edited::Refused(_)]
    ));
}
