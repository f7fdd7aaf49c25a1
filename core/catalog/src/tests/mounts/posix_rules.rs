//! Tests of the rules that the master shares with the Linux kernel. Records of the previous level ignore
//! them.

use super::*;

/// Runs `test` at the last level without the rules and at the first with them.
fn at_both_levels(test: impl Fn(Fixture, bool)) {
    for level in [levels::QUOTAS, levels::DURABILITY] {
        test(Fixture::at_level(level), level == levels::DURABILITY);
    }
}

fn is_denied(fixture: &Fixture, change: &Change) -> bool {
    match fixture.catalog.check(change) {
        Ok(()) => false,
        Err(MasterError::PermissionDenied { .. }) => true,
        Err(other) => panic!("{other}"),
    }
}

fn set_attributes(user: &str, file: FileId, mode: Option<u16>, owner: Option<&str>) -> Change {
    let identity = caller(user);
    let owner = owner.map(Into::into);
    Change::SetAttributes { identity, file, mode, owner, group: None, modified: None }
}

#[test]
fn writes_clear_set_id_bits_unless_root_writes() {
    let writes: [fn(&mut Fixture, &str, FileId); 3] = [
        |fixture, user, file| {
            let pack = fixture.pack(user);
            fixture.edit(user, pack, vec![Edit::Cut { file, length: 1 }]);
        },
        |fixture, user, file| {
            fixture.open_tail(user, file);
        },
        |fixture, user, file| assert_eq!(fixture.open_tail("root", file), fixture.open_tail(user, file)),
    ];
    for (user, before, after) in [
        ("bob", 0o6777, 0o777),
        ("ann", 0o6777, 0o777),
        ("root", 0o6777, 0o6777),
        ("ann", 0o6666, 0o2666),
        ("bob", 0o6666, 0o666),
    ] {
        for write in writes {
            at_both_levels(|mut fixture, has_rules| {
                fixture.put("ann", "/f", 5, false);
                fixture.ok(chmod("ann", "/f", before));
                let file = fixture.status_at("/f").node;
                write(&mut fixture, user, file);
                assert_eq!(fixture.status_at("/f").mode, if has_rules { after } else { before }, "{user}");
                // A mount sends this after it has truncated the file.
                fixture.ok(set_attributes(user, file, Some(after), None));
            });
        }
    }
}

#[test]
fn change_of_owner_clears_set_id_bits_of_files_only() {
    at_both_levels(|mut fixture, has_rules| {
        let file = fixture.status_of(create("ann", "/f", 0o755)).node;
        fixture.ok(mkdir("ann", "/d"));
        for (path, change, after) in [
            ("/f", chown("root", "/f", Some("root"), None), 0o755),
            ("/f", chown("root", "/f", None, Some("wheel")), 0o755),
            ("/f", set_attributes("root", file, None, Some("bob")), 0o755),
            ("/f", set_attributes("root", file, Some(0o6755), Some("eve")), 0o6755),
            ("/d", chown("root", "/d", Some("bob"), Some("bobs")), 0o6755),
        ] {
            fixture.ok(chmod("root", path, 0o6755));
            fixture.ok(change);
            assert_eq!(fixture.status_at(path).mode, if has_rules { after } else { 0o6755 });
        }
    });
}

#[test]
fn only_root_creates_devices() {
    at_both_levels(|fixture, has_rules| {
        for (user, kind, target, is_allowed) in [
            ("ann", FileKind::BlockDevice, "8:0", false),
            ("ann", FileKind::CharDevice, "1:3", false),
            ("ann", FileKind::CharDevice, "0:0", true),
            ("ann", FileKind::Fifo, "", true),
            ("root", FileKind::BlockDevice, "8:0", true),
        ] {
            let identity = caller(user);
            let path = "/n".into();
            let target = target.into();
            let make = Change::MakeNode { identity, path, mode: 0o600, kind, target, options: OPTIONS };
            assert_eq!(is_denied(&fixture, &make), has_rules && !is_allowed, "{make:?}");
        }
    });
}

#[test]
fn directory_needs_write_permission_to_change_its_parent() {
    at_both_levels(|mut fixture, has_rules| {
        for (user, path) in [("ann", "/a"), ("ann", "/b"), ("root", "/a/d")] {
            fixture.ok(mkdir(user, path));
        }
        let exchange = |first: &str, second: &str| Change::Exchange {
            identity: caller("ann"),
            first: first.into(),
            second: second.into(),
        };
        let identity = caller("ann");
        let from = "/a/d".into();
        let to = "/b/d".into();
        for change in [
            rename("ann", "/a/d", "/b/d", false),
            Change::Move { identity, from, to, replace: true, keep_ms: None, undelete_ms: DAY },
            exchange("/a/d", "/b"),
            exchange("/b", "/a/d"),
        ] {
            assert_eq!(is_denied(&fixture, &change), has_rules, "{change:?}");
        }
        fixture.ok(rename("ann", "/a/d", "/a/e", false));
    });
}

#[test]
fn only_the_owner_sets_attributes_of_links_and_sticky_directories() {
    at_both_levels(|mut fixture, has_rules| {
        fixture.ok(make_symlink("/link", "target"));
        for (path, mode) in [("/sticky", 0o1777), ("/open", 0o777)] {
            fixture.ok(mkdir("ann", path));
            fixture.ok(chmod("ann", path, mode));
        }
        for (user, path, is_allowed) in [
            ("bob", "/link", false),
            ("bob", "/sticky", false),
            ("ann", "/sticky", true),
            ("bob", "/open", true),
        ] {
            let identity = caller(user);
            let file = fixture.status_at(path).node;
            let name = "user.a".into();
            let set = Change::SetXattr { identity, file, name, value: Some(vec![1]), exists: None };
            assert_eq!(is_denied(&fixture, &set), has_rules && !is_allowed, "{user} {path}");
        }
    });
}
