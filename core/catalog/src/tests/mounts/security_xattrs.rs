//! Tests of the extended attributes in the namespaces `security` and `trusted`.

use super::*;
use cairn_core_types::access::Privilege;
use cairn_core_types::message::{CreationMode, Xattr};

const LABEL: &str = "security.NTACL";

fn set(identity: Identity, file: FileId, name: &str) -> Change {
    Change::SetXattr { identity, file, name: name.into(), value: Some(vec![1]), exists: None }
}

fn names(fixture: &Fixture, user: &str, path: &str) -> Vec<String> {
    let xattrs = fixture.catalog.xattrs(&caller(user), fixture.id_of(path)).unwrap();
    xattrs.into_iter().map(|xattr| xattr.name).collect()
}

/// Ann's file `/f` has five bytes, capabilities and a label, and everybody may write it.
fn with_program() -> (Fixture, FileId) {
    let mut fixture = Fixture::at_latest_level();
    fixture.put("ann", "/f", 5, false);
    fixture.ok(chmod("ann", "/f", 0o777));
    let file = fixture.status_at("/f").node;
    for name in [LABEL, Xattr::CAPABILITY] {
        fixture.ok(set(caller("root"), file, name));
    }
    (fixture, file)
}

#[test]
fn only_root_sets_them_and_only_root_sees_trusted_ones() {
    let mut fixture = Fixture::at_level(levels::QUOTAS);
    let file = fixture.status_of(create("ann", "/f", 0o666)).node;
    fixture.refused_for("need a `user.` name", set(caller("root"), file, LABEL));
    fixture.ok(raise(levels::DURABILITY));
    for name in [LABEL, Xattr::CAPABILITY, "trusted.overlay.opaque"] {
        fixture.refused_for("root", set(caller("ann"), file, name));
        fixture.refused_for("root", set(Privilege::Access.grant(caller("ann")), file, name));
        fixture.ok(set(Privilege::Ownership.grant(caller("bob")), file, name));
    }
    for name in ["security.", "trusted.", "system.other"] {
        fixture.refused_for("name of at most", set(caller("root"), file, name));
    }
    assert_eq!(names(&fixture, "ann", "/f"), [LABEL, Xattr::CAPABILITY]);
    assert_eq!(names(&fixture, "root", "/f"), [LABEL, Xattr::CAPABILITY, "trusted.overlay.opaque"]);
    let remove = |name: &str| Change::SetXattr {
        identity: caller("bob"),
        file,
        name: name.into(),
        value: None,
        exists: None,
    };
    fixture.refused_for("root", remove(LABEL));
    fixture.ok(remove(Xattr::CAPABILITY));
}

#[test]
fn change_of_data_or_owner_removes_only_the_capabilities() {
    let changes: [fn(&mut Fixture, FileId); 7] = [
        |fixture, file| {
            let pack = fixture.pack("root");
            fixture.edit("root", pack, vec![Edit::Cut { file, length: 1 }]);
        },
        |fixture, file| {
            let (pack, _) = fixture.open_pack("bob");
            fixture.edit("bob", pack, vec![zeros(file)]);
        },
        |fixture, file| _ = fixture.open_tail("root", file),
        |fixture, _| _ = fixture.ok(chown("root", "/f", Some("ann"), None)),
        |fixture, _| _ = fixture.ok(chown("ann", "/f", None, Some("anns"))),
        |fixture, file| {
            let identity = caller("root");
            let owner = Some("bob".into());
            fixture.ok(Change::SetAttributes {
                identity,
                file,
                mode: None,
                owner,
                group: None,
                modified: None,
            });
        },
        // S3 replaces an object in this way.
        |fixture, _| {
            fixture.ok(create("bob", "/new", 0o644));
            let identity = caller("bob");
            let sources = vec!["/new".into()];
            let to = "/f".into();
            let mode = CreationMode::overwrite(0o644);
            fixture.ok(Change::Concat { identity, sources, to, replace: true, mode, undelete_ms: DAY });
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let (mut fixture, file) = with_program();
        fixture.ok(snapshot("root", "/", "before"));
        change(&mut fixture, file);
        assert_eq!(names(&fixture, "root", "/f"), [LABEL], "change {index}");
        let flags = |path| {
            fixture.status_at(path).has_security_xattrs.then(|| fixture.status_at(path).has_capability)
        };
        assert_eq!([flags("/f"), flags("/.snapshot/before/f"), flags("/")], [Some(false), Some(true), None]);
    }
}

#[test]
fn other_changes_keep_the_capabilities() {
    let (mut fixture, file) = with_program();
    fixture.ok(set_attributes("ann", file, Some(0o755), Some(UnixMs(7))));
    fixture.ok(posix_rename("ann", "/f", "/g", false));
    fixture.ok(mkdir("ann", "/d"));
    fixture.ok(set(caller("root"), fixture.id_of("/d"), Xattr::CAPABILITY));
    fixture.ok(chown("root", "/d", Some("bob"), None));
    assert!(fixture.status_at("/g").has_capability && fixture.status_at("/d").has_capability);
}

#[test]
fn setting_capabilities_ends_the_grant_of_a_running_appender() {
    let (mut fixture, file) = with_program();
    fixture.open_tail("bob", file);
    assert_eq!(fixture.events(set(caller("root"), file, LABEL)), []);
    assert_eq!(
        fixture.events(set(caller("root"), file, Xattr::CAPABILITY)),
        [Event::PermissionsChanged(file)]
    );
}
