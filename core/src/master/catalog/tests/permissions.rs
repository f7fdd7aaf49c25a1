//! Tests of permissions and ownership.

use super::*;

#[test]
fn permissions_are_checked_on_every_component() {
    let mut story = Story::new();
    story.ok(mkdir("ann", "/a"));
    story.put("ann", "/a/f", 3, false);
    let eve = who("eve");
    assert!(story.refused(begin("eve", "/a/g", false)).contains("needs write and search permission"));
    assert!(story.refused(mkdir("eve", "/a/d")).contains("/a: permission denied"));
    assert!(story.refused(delete("eve", "/a/f", false)).contains("permission denied"));
    assert_eq!(story.refused(delete("eve", "/a/none", false)), "/a/none: no such file or directory");
    assert!(story.refused(chmod("eve", "/a", 0o777)).contains("ownership"));
    assert!(story.catalog.plan(&eve, "/a/f", 0, 1, 1).unwrap_err().to_string().contains("read permission"));
    story.ok(chmod("ann", "/a/f", 0o644));
    assert!(story.catalog.plan(&eve, "/a/f", 0, 1, 1).is_ok());

    story.ok(chmod("ann", "/a", 0o711));
    assert!(story.catalog.list(&eve, "/a", None, 1).unwrap_err().to_string().contains("read permission"));
    assert!(story.catalog.stat(&eve, "/a/f").is_ok());
    story.ok(chmod("ann", "/a", 0o744));
    assert!(story.catalog.list(&eve, "/a", None, 1).is_ok());
    assert!(story.catalog.stat(&eve, "/a/f").unwrap_err().to_string().contains("search permission"));
    assert!(story.catalog.stat(&who("root"), "/a/f").is_ok());
    assert!(story.refused(chmod("ann", "/a", 0o10000)).contains("7777"));
}

#[test]
fn owners_and_groups_change_by_the_rules() {
    let mut story = Story::new();
    story.put("ann", "/f", 3, false);
    assert!(story.refused(chown("ann", "/f", Some("bob"), None)).contains("root"));
    assert!(story.refused(chown("eve", "/f", None, Some("eves"))).contains("ownership"));
    assert!(story.refused(chown("ann", "/f", None, Some("wheel"))).contains("membership"));
    assert!(story.refused(chown("root", "/f", Some(""), None)).contains("empty"));
    story.ok(chown("ann", "/f", Some("ann"), Some("anns")));
    story.ok(chown("root", "/f", Some("bob"), Some("wheel")));
    let status = story.catalog.stat(&who("bob"), "/f").unwrap();
    assert_eq!((status.owner.as_str(), status.group.as_str()), ("bob", "wheel"));
}

#[test]
fn sticky_directories_protect_their_entries() {
    let mut story = Story::new();
    story.put("ann", "/f", 3, false);
    for change in [delete("eve", "/f", false), rename("eve", "/f", "/g", false), begin("eve", "/f", true)] {
        assert!(story.refused(change).contains("sticky"));
    }
    story.put("eve", "/g", 3, false);
    assert!(story.refused(rename("eve", "/g", "/f", true)).contains("sticky"));
    story.ok(chmod("root", "/", 0o777));
    story.ok(rename("eve", "/g", "/f", true));
    // Deleted by eve and owned by ann: both may restore it, and other users do not see it.
    assert_eq!(story.trash_of("eve"), ["trash-1 /f by eve"]);
    assert_eq!(story.trash_of("ann"), ["trash-1 /f by eve"]);
    assert_eq!(story.trash_of("root").len(), 1);
    assert_eq!(story.trash_of("bob"), Vec::<String>::new());
    assert!(story.refused(restore("bob", Some(1), "", Some("/x"))).contains("permission denied"));
    assert!(story.refused(restore("bob", None, "/f", Some("/x"))).contains("no such file"));
    story.ok(restore("ann", None, "/f", Some("/x")));
    assert_eq!(story.catalog.stat(&who("eve"), "/x").unwrap().owner, "ann");
}

#[test]
fn a_tree_is_deleted_by_who_may_delete_all_that_is_in_it() {
    let mut story = Story::new();
    story.ok(mkdir("eve", "/e"));
    story.ok(chmod("eve", "/e", 0o777));
    story.directories(&["/e/a", "/e/a/b", "/e/a/b/c"]);
    story.put("ann", "/e/a/b/f", 3, false);
    let denied = |path: &str, needs: &str| format!("{path}: permission denied (needs {needs})");
    let writing = "write and search permission";
    assert_eq!(story.refused(delete("eve", "/e", true)), denied("/e/a", writing));
    story.ok(chmod("ann", "/e/a", 0o777));
    assert_eq!(story.refused(delete("eve", "/e", true)), denied("/e/a/b", writing));
    assert_eq!(story.refused(delete("eve", "/e/a", true)), denied("/e/a/b", writing));
    story.ok(chmod("ann", "/e/a/b", 0o1777));
    assert!(story.refused(delete("eve", "/e", true)).contains("sticky"));
    assert_eq!(story.catalog.check(&delete("ann", "/e/a", true)), Ok(()), "ann owns the whole tree");
    assert_eq!(story.catalog.check(&delete("root", "/e", true)), Ok(()));
    story.ok(chmod("ann", "/e/a/b", 0o777));
    story.ok(chmod("ann", "/e/a/b/c", 0));
    assert_eq!(story.ok(delete("eve", "/e", true)), MasterReply::Trashed(TrashId(1)), "c is empty");
}

#[test]
fn a_chmod_under_a_delegation_reports_a_file_with_an_open_tail() {
    use crate::message::{LentChange, Step};

    let one_step = |holder, change| Change::Changes {
        identity: who("ann"),
        client: ClientId(1),
        holder,
        pack: FileId(0),
        first: 0,
        steps: vec![Step { number: FileId(0), at: UnixMs(0), change }],
        options: OPTIONS,
        undelete_ms: DAY,
    };
    let (mut catalog, mut events) = (Story::raised().catalog, Vec::new());
    // This skips the conflict check, which would recall the delegation before a tail is opened under it.
    let mut apply = |change: Change| catalog.carry_out(&change, UnixMs(1), &mut events).unwrap();
    let path = format!("{}/d/", crate::mount::numbered(FileId(1)));
    let borrow = LentChange::Borrow { path, mode: 0o755, host: "host".into() };
    let MasterReply::Changed(changed) = apply(one_step(FileId(0), borrow)) else { panic!("no delegation") };
    let holder = changed.loan.expect("a delegation").holder;
    let MasterReply::Status(status) = apply(create("ann", "/d/log", 0o666)) else { panic!("no file") };
    let file = status.node;
    apply(grant_tail("ann", file));
    let change = LentChange::Attributes { file, mode: Some(0o600), owner: None, group: None, modified: None };
    apply(one_step(holder, change));
    assert_eq!(events.last(), Some(&Event::PermissionsChanged(file)));
}
