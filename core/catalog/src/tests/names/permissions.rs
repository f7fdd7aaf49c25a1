//! Tests of permissions and ownership.

use super::*;

#[test]
fn permissions_are_checked_on_every_component() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/a"));
    fixture.put("ann", "/a/f", 3, false);
    let eve = caller("eve");
    assert!(fixture.refused(begin("eve", "/a/g", false)).contains("needs write and search permission"));
    assert!(fixture.refused(mkdir("eve", "/a/d")).contains("/a: permission denied"));
    assert!(fixture.refused(delete("eve", "/a/f", false)).contains("permission denied"));
    assert_eq!(fixture.refused(delete("eve", "/a/none", false)), "/a/none: no such file or directory");
    assert!(fixture.refused(chmod("eve", "/a", 0o777)).contains("ownership"));
    assert!(fixture.catalog.plan(&eve, "/a/f", 0, 1, 1).unwrap_err().to_string().contains("read permission"));
    fixture.ok(chmod("ann", "/a/f", 0o644));
    assert!(fixture.catalog.plan(&eve, "/a/f", 0, 1, 1).is_ok());

    fixture.ok(chmod("ann", "/a", 0o711));
    assert!(fixture.catalog.list(&eve, "/a", None, 1).unwrap_err().to_string().contains("read permission"));
    assert!(fixture.catalog.stat(&eve, "/a/f").is_ok());
    fixture.ok(chmod("ann", "/a", 0o744));
    assert!(fixture.catalog.list(&eve, "/a", None, 1).is_ok());
    assert!(fixture.catalog.stat(&eve, "/a/f").unwrap_err().to_string().contains("search permission"));
    assert!(fixture.catalog.stat(&caller("root"), "/a/f").is_ok());
    assert!(fixture.refused(chmod("ann", "/a", 0o10000)).contains("7777"));
}

#[test]
fn changes_in_an_unsearchable_directory_do_not_reveal_which_names_exist() {
    let mut fixture = Fixture::with_directories(&["/private"]);
    fixture.put("ann", "/private/f", 3, false);
    fixture.ok(chmod("ann", "/private", 0o700));
    for path in ["/private/f", "/private/none"] {
        for change in
            [delete("eve", path, false), begin("eve", path, false), rename("eve", path, "/g", false)]
        {
            assert_eq!(fixture.refused(change), "/private: permission denied (needs search permission)");
        }
    }
}

#[test]
fn chown_requires_root_or_membership_of_the_group() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/f", 3, false);
    assert!(fixture.refused(chown("ann", "/f", Some("bob"), None)).contains("root"));
    assert!(fixture.refused(chown("eve", "/f", None, Some("eves"))).contains("ownership"));
    assert!(fixture.refused(chown("ann", "/f", None, Some("wheel"))).contains("membership"));
    assert!(fixture.refused(chown("root", "/f", Some(""), None)).contains("empty"));
    fixture.ok(chown("ann", "/f", Some("ann"), Some("anns")));
    fixture.ok(chown("root", "/f", Some("bob"), Some("wheel")));
    let status = fixture.catalog.stat(&caller("bob"), "/f").unwrap();
    assert_eq!((status.owner.as_str(), status.group.as_str()), ("bob", "wheel"));
}

#[test]
fn sticky_directories_protect_their_entries() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/f", 3, false);
    for change in [delete("eve", "/f", false), rename("eve", "/f", "/g", false), begin("eve", "/f", true)] {
        assert!(fixture.refused(change).contains("sticky"));
    }
    fixture.put("eve", "/g", 3, false);
    assert!(fixture.refused(rename("eve", "/g", "/f", true)).contains("sticky"));
    fixture.ok(chmod("root", "/", 0o777));
    fixture.ok(rename("eve", "/g", "/f", true));
    // Deleted by eve and owned by ann: both may restore it, and other users do not see it.
    assert_eq!(fixture.trash_of("eve"), ["trash-1 /f by eve"]);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /f by eve"]);
    assert_eq!(fixture.trash_of("root").len(), 1);
    assert_eq!(fixture.trash_of("bob"), Vec::<String>::new());
    assert!(fixture.refused(restore("bob", Some(1), "", Some("/x"))).contains("permission denied"));
    assert!(fixture.refused(restore("bob", None, "/f", Some("/x"))).contains("no such file"));
    fixture.ok(restore("ann", None, "/f", Some("/x")));
    assert_eq!(fixture.catalog.stat(&caller("eve"), "/x").unwrap().owner, "ann");
}

#[test]
fn recursive_delete_needs_permission_for_every_entry() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("eve", "/e"));
    fixture.ok(chmod("eve", "/e", 0o777));
    fixture.directories(&["/e/a", "/e/a/b", "/e/a/b/c"]);
    fixture.put("ann", "/e/a/b/f", 3, false);
    let denied = |path: &str, needs: &str| format!("{path}: permission denied (needs {needs})");
    let writing = "write and search permission";
    assert_eq!(fixture.refused(delete("eve", "/e", true)), denied("/e/a", writing));
    fixture.ok(chmod("ann", "/e/a", 0o777));
    assert_eq!(fixture.refused(delete("eve", "/e", true)), denied("/e/a/b", writing));
    assert_eq!(fixture.refused(delete("eve", "/e/a", true)), denied("/e/a/b", writing));
    fixture.ok(chmod("ann", "/e/a/b", 0o1777));
    assert!(fixture.refused(delete("eve", "/e", true)).contains("sticky"));
    assert_eq!(fixture.catalog.check(&delete("ann", "/e/a", true)), Ok(()), "ann owns the whole tree");
    assert_eq!(fixture.catalog.check(&delete("root", "/e", true)), Ok(()));
    fixture.ok(chmod("ann", "/e/a/b", 0o777));
    fixture.ok(chmod("ann", "/e/a/b/c", 0));
    assert_eq!(fixture.ok(delete("eve", "/e", true)), MasterReply::Trashed(TrashId(1)), "c is empty");
}

#[test]
fn a_chmod_under_a_delegation_reports_a_file_with_an_open_tail() {
    use cairn_core_types::message::{DelegatedChange, Step};

    let one_step = |holder, change| Change::Changes {
        identity: caller("ann"),
        client: ClientId(1),
        holder,
        pack: FileId(0),
        first: 0,
        steps: vec![Step { number: FileId(0), at: UnixMs(0), change, precise: None }],
        options: OPTIONS,
        undelete_ms: DAY,
    };
    let mut catalog = Fixture::at_latest_level().catalog;
    let mut events = Vec::new();
    // This skips the conflict check, which would recall the delegation before a tail is opened under it.
    let mut apply = |change: Change| catalog.execute(&change, UnixMs(1), &mut events).unwrap();
    let path = format!("{}/d/", cairn_core_types::path::numbered(FileId(1)));
    let borrow = DelegatedChange::Borrow { path, mode: 0o755, host: "host".into() };
    let MasterReply::Changed(changed) = apply(one_step(FileId(0), borrow)) else { panic!("no delegation") };
    let holder = changed.loan.expect("a delegation").holder;
    let MasterReply::Status(status) = apply(create("ann", "/d/log", 0o666)) else { panic!("no file") };
    let file = status.node;
    apply(grant_tail("ann", file));
    let change =
        DelegatedChange::Attributes { file, mode: Some(0o600), owner: None, group: None, modified: None };
    apply(one_step(holder, change));
    assert_eq!(events.last(), Some(&Event::PermissionsChanged(file)));
}
