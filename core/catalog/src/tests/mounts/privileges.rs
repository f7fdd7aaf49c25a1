//! Tests of the requests that a mount's kernel has authorized.

use super::*;
use cairn_core_types::access::{Privilege, Role, Sha256Digest};
use cairn_core_types::message::QuotaLimits;

fn bob(privilege: Privilege) -> Identity {
    privilege.grant(caller("bob"))
}

/// Ann has a file in a sticky directory that only she can enter.
fn with_private_file() -> (Fixture, FileId) {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = fixture.status_of(create("ann", "/d/f", 0o600)).node;
    fixture.ok(chmod("ann", "/d", 0o1700));
    (fixture, file)
}

fn make(identity: Identity, path: &str) -> Change {
    let path = path.into();
    let kind = FileKind::CharDevice;
    let target = "1:3".into();
    Change::MakeNode { identity, path, mode: 0o600, kind, target, options: OPTIONS }
}

#[test]
fn access_privilege_passes_modes_and_sticky_bits_in_the_name_of_the_real_user() {
    let (mut fixture, file) = with_private_file();
    let changes = |identity: Identity| {
        [
            make(identity.clone(), "/d/null"),
            Change::Link { identity: identity.clone(), file, to: "/d/link".into() },
            Change::Unlink {
                identity,
                path: "/d/f".into(),
                directory: false,
                keep_ms: None,
                undelete_ms: DAY,
            },
        ]
    };
    for change in changes(caller("bob")) {
        fixture.refused(change);
    }
    for change in changes(bob(Privilege::Access)) {
        fixture.ok(change);
    }
    let created = fixture.status_at("/d/null");
    assert_eq!((&*created.owner, &*created.group), ("bob", "bobs"));
    assert_eq!(fixture.catalog.list_trash(&caller("root"), None, 9, DAY).entries[0].by, "bob");
    fixture.check_consistency();
}

#[test]
fn only_the_ownership_privilege_changes_the_attributes_of_others() {
    let (mut fixture, file) = with_private_file();
    let changes = |identity: Identity| {
        let owner = Some("eve".into());
        let group = Some("wheel".into());
        let chown = Change::SetAttributes {
            identity: identity.clone(),
            file,
            mode: None,
            owner,
            group,
            modified: None,
        };
        let mode = Some(0o2755);
        [chown, Change::SetAttributes { identity, file, mode, owner: None, group: None, modified: None }]
    };
    for change in changes(bob(Privilege::Access)) {
        fixture.refused_for("ownership", change);
    }
    for change in changes(bob(Privilege::Ownership)) {
        fixture.ok(change);
    }
    let status = fixture.status_at("/d/f");
    assert_eq!((&*status.owner, &*status.group, status.mode), ("eve", "wheel", 0o2755));
}

#[test]
fn privileges_neither_lift_nor_change_quotas() {
    let (mut fixture, _) = with_private_file();
    fixture.limit("/d", None, Some(1));
    fixture.refused_for("quota", make(bob(Privilege::Ownership), "/d/null"));
    let identity = bob(Privilege::Ownership);
    let limits = QuotaLimits::default();
    fixture.refused_for("root", Change::SetQuota { identity, path: "/d".into(), limits, merge: false });
}

#[test]
fn privilege_needs_level_8_and_cannot_be_a_group_of_a_principal() {
    let identity = bob(Privilege::Access);
    let earlier = Fixture::at_level(levels::QUOTAS).catalog;
    assert!(earlier.check_privilege(&identity).is_err() && earlier.check_privilege(&caller("bob")).is_ok());
    let mut fixture = Fixture::at_latest_level();
    assert_eq!(fixture.catalog.check_privilege(&identity), Ok(()));
    let hash = Sha256Digest([1; 32]);
    let role = Role::User;
    let name = identity.user;
    let groups = identity.groups;
    let invite = Change::Invite { identity: caller("root"), hash, role, name, groups, valid_ms: DAY };
    fixture.refused_for("control character", invite);
}
