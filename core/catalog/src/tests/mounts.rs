//! Tests of the POSIX operations that mounts use.

mod numbered;
mod posix;
mod posix_rules;
mod privileges;
mod security_xattrs;
mod whiteouts;

use super::*;
use alloc::collections::BTreeMap;
use cairn_core_types::message::{Lock, LockKind, LockPlace};
use cairn_core_types::page::EntryPage;
use proptest::prelude::*;

fn set_attributes(user: &str, file: FileId, mode: Option<u16>, modified: Option<UnixMs>) -> Change {
    Change::SetAttributes { identity: caller(user), file, mode, owner: None, group: None, modified }
}

fn posix_rename(user: &str, from: &str, to: &str, replace: bool) -> Change {
    let identity = caller(user);
    let keep_ms = Some(MINUTE);
    Change::Move { identity, from: from.into(), to: to.into(), replace, keep_ms, undelete_ms: DAY }
}

fn zeros(file: FileId) -> Edit {
    Edit::Append { file, piece: Piece { at: 0, length: 9, crc: crc32fast::hash(&[0; 9]) } }
}

#[test]
fn link_response_flags_a_file_with_an_open_tail_as_growing() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(make_node("ann", "/f", 0o644, FileKind::Regular, "")).node;
    let link = |to: &str| Change::Link { identity: caller("ann"), file, to: to.into() };
    let without_tail = fixture.status_of(link("/g"));
    assert!(!without_tail.growing);
    fixture.open_tail("ann", file);
    let growing = fixture.status_of(link("/h"));
    assert!(growing.growing && growing.names == 3, "{growing:?}");
}

#[test]
fn unlinked_file_stays_usable_and_cannot_be_restored() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(make_node("ann", "/f", 0o444, FileKind::Regular, "")).node;
    let (pack, _) = fixture.open_pack("ann");
    let MasterReply::Trashed(entry) = fixture.ok(unlink("ann", "/f", false)) else { panic!() };
    // The file was created read-only, but its owner can still write to it.
    assert!(matches!(fixture.edit("ann", pack, vec![zeros(file)])[..], [Edited::Done { length: 9, .. }]));
    assert_eq!(fixture.catalog.stat_file(&caller("ann"), file).unwrap().length, 9);
    assert_eq!(fixture.catalog.plan_by_content_id(&caller("ann"), file, 0, 9, 9).unwrap().extents.len(), 1);
    let (bobs_pack, _) = fixture.open_pack("bob");
    assert!(matches!(fixture.edit("bob", bobs_pack, vec![zeros(file)])[..], [Edited::Refused(_)]));
    fixture.ok(set_attributes("ann", file, Some(0o600), Some(UnixMs(7))));
    assert_eq!(fixture.catalog.list_trash(&caller("ann"), None, 10, DAY).entries, []);
    let restore =
        |entry| Change::Restore { identity: caller("ann"), entry, path: "/f".into(), to: Some("/g".into()) };
    fixture.refused(restore(None));
    fixture.refused(restore(Some(entry)));
    // It does not expire early, even if the trash retention is zero.
    let now = UnixMs(fixture.now);
    assert_eq!(fixture.catalog.expired_trash(now, 0, 9), []);
    assert_eq!(fixture.catalog.expired_trash(UnixMs(now.0 + MINUTE), DAY, 9), [entry]);
    fixture.refused(Change::PurgeTrash { identity: caller("bob"), entries: vec![entry] });
    fixture.ok(Change::PurgeTrash { identity: caller("ann"), entries: vec![entry] });
    assert_eq!(fixture.catalog.expired_trash(now, DAY, 9), [entry]);
    assert!(matches!(fixture.edit("ann", pack, vec![zeros(file)])[..], [Edited::Refused(_)]));
    fixture.empty_trash();
    assert_eq!(fixture.catalog.stat_file(&caller("ann"), file).ok(), None);
    fixture.check_consistency();
}

#[test]
fn unlink_and_rename_follow_posix() {
    let mut fixture = Fixture::with_directories(&["/d", "/e", "/full", "/full/x"]);
    fixture.ok(make_node("ann", "/f", 0o644, FileKind::Regular, ""));
    let file = fixture.status_of(make_node("ann", "/g", 0o644, FileKind::Regular, "")).node;
    for (change, reason) in [
        (make_node("ann", "/f", 0o644, FileKind::Regular, ""), "exists"),
        (unlink("ann", "/d", false), "directory"),
        (unlink("ann", "/f", true), "not a directory"),
        (unlink("ann", "/full", true), "not empty"),
        (unlink("bob", "/f", false), "denied"),
        (posix_rename("ann", "/d", "/full", true), "not empty"),
        (posix_rename("ann", "/d", "/f", true), "not a directory"),
        (posix_rename("ann", "/f", "/d", true), "directory"),
        (posix_rename("ann", "/f", "/g", false), "exists"),
        (posix_rename("ann", "/full", "/full/x/y", true), "into itself"),
    ] {
        fixture.refused_for(reason, change);
    }
    assert_eq!(fixture.ok(posix_rename("ann", "/f", "/h", true)), MasterReply::Trashed(TrashId(0)));
    assert!(matches!(fixture.ok(posix_rename("ann", "/h", "/g", true)), MasterReply::Trashed(TrashId(1..))));
    assert!(fixture.catalog.stat_file(&caller("ann"), file).is_ok(), "the replaced file stays usable by id");
    // Nodes created in a set-group-ID directory inherit its group.
    fixture.ok(chown("root", "/e", None, Some("team")));
    fixture.ok(Change::Chmod { identity: caller("root"), path: "/e".into(), mode: 0o2775 });
    fixture.ok(mkdir("ann", "/e/sub"));
    fixture.ok(make_node("ann", "/e/sub/file", 0o644, FileKind::Regular, ""));
    let [sub, file] =
        ["/e/sub", "/e/sub/file"].map(|path| fixture.catalog.stat(&caller("ann"), path).unwrap());
    assert_eq!((&*sub.group, sub.mode, &*file.group, file.mode), ("team", 0o2755, "team", 0o644));
    fixture.ok(posix_rename("ann", "/full", "/d", true));
    assert!(fixture.catalog.stat(&caller("ann"), "/d/x").is_ok());
    fixture.ok(unlink("ann", "/d/x", true));
    fixture.empty_trash();
    assert_eq!(fixture.catalog.counts().trash, 0);
}

#[test]
fn symbolic_links_report_their_target_and_have_no_data() {
    let mut fixture = Fixture::at_latest_level();
    let link = fixture.status_of(make_node("ann", "/l", 0o777, FileKind::Link, "../somewhere else")).node;
    fixture.ok(make_node("ann", "/p", 0o600, FileKind::Fifo, ""));
    let status = fixture.catalog.stat(&caller("bob"), "/l").unwrap();
    assert_eq!((status.kind, &*status.notes, status.directory), (FileKind::Link, "../somewhere else", false));
    let read = fixture.catalog.plan(&caller("ann"), "/l", 0, 1, 1).unwrap_err();
    assert!(read.to_string().contains("/somewhere else"), "{read}");
    // A read by path follows symbolic links, unless they form a loop.
    let file = fixture.status_of(make_node("ann", "/f", 0o644, FileKind::Regular, "")).node;
    fixture.ok(make_node("ann", "/to", 0o777, FileKind::Link, "./f"));
    fixture.ok(make_node("ann", "/around", 0o777, FileKind::Link, "around"));
    assert_eq!(fixture.catalog.plan(&caller("ann"), "/to", 0, 1, 1).unwrap().file, file);
    let read = fixture.catalog.plan(&caller("ann"), "/around", 0, 1, 1).unwrap_err();
    assert!(read.to_string().contains("too many links"), "{read}");
    let (pack, _) = fixture.open_pack("ann");
    assert!(matches!(fixture.edit("ann", pack, vec![zeros(link)])[..], [Edited::Refused(_)]));
    fixture.check_consistency();
    fixture.ok(unlink("ann", "/l", false));
    fixture.empty_trash();
}

#[test]
fn a_lock_has_one_holder_and_ends_with_its_pack() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(make_node("ann", "/db", 0o644, FileKind::Regular, "")).node;
    let first_pack = fixture.pack("ann");
    let second_pack = fixture.pack("ann");
    let lock = |holder, owner, kind, from, to| Change::SetLock {
        identity: caller("ann"),
        holder,
        file,
        lock: Lock { owner, process: 1, kind, place: LockPlace { whole: false, from, to } },
    };
    fixture.ok(lock(first_pack, 1, LockKind::Exclusive, 0, u64::MAX));
    let whole = LockPlace { whole: true, from: 0, to: u64::MAX };
    let flock = Lock { owner: 2, process: 1, kind: LockKind::Exclusive, place: whole };
    fixture.ok(Change::SetLock { identity: caller("ann"), holder: second_pack, file, lock: flock });
    // An unlocked range in the middle is free for others, including another process on the same host.
    fixture.ok(lock(first_pack, 1, LockKind::Free, 10, 19));
    fixture.ok(lock(first_pack, 2, LockKind::Shared, 10, 14));
    fixture.ok(lock(second_pack, 1, LockKind::Shared, 10, 19));
    for (holder, owner, kind, from, to) in [
        (second_pack, 1, LockKind::Shared, 9, 9),
        (second_pack, 1, LockKind::Shared, 15, 20),
        (second_pack, 1, LockKind::Exclusive, 12, 12),
        (first_pack, 1, LockKind::Exclusive, 19, 19),
    ] {
        fixture.refused_for("lock", lock(holder, owner, kind, from, to));
    }
    fixture.checkpointed();
    fixture.ok(Change::EndPack { identity: caller("ann"), pack: first_pack });
    fixture.refused(lock(first_pack, 1, LockKind::Exclusive, 30, 40));
    fixture.ok(lock(second_pack, 1, LockKind::Exclusive, 0, u64::MAX));
    fixture.ok(Change::EndPack { identity: caller("ann"), pack: second_pack });
    assert!(fixture.catalog.locks.is_empty());
    // A former lock holder can no longer write, since another client may hold the lock now.
    let (data_pack, _) = fixture.open_pack("ann");
    let guarded = |holder| vec![Edit::Guard { file, holder }, zeros(file)];
    assert!(matches!(
        fixture.edit("ann", data_pack, guarded(first_pack))[..],
        [Edited::Refused(_), Edited::Refused(_)]
    ));
    let done = fixture.edit("ann", data_pack, guarded(data_pack));
    assert!(matches!(done[..], [Edited::Done { offset: 0, .. }, Edited::Done { length: 9, .. }]), "{done:?}");
}

#[test]
fn a_file_lives_as_long_as_its_last_name() {
    let mut fixture = Fixture::with_directories(&["/d", "/e"]);
    let chunks = fixture.put("ann", "/d/f", 100, false);
    let status = |fixture: &Fixture, path: &str| fixture.catalog.stat(&caller("ann"), path);
    let file = status(&fixture, "/d/f").unwrap().node;
    let link = |user: &str, to: &str| Change::Link { identity: caller(user), file, to: to.into() };
    fixture.ok(link("ann", "/e/g"));
    fixture.ok(link("ann", "/h"));
    assert!(fixture.refused(link("ann", "/h")).contains("exists"));
    for path in ["/d/f", "/e/g", "/h"] {
        let status = status(&fixture, path).unwrap();
        assert_eq!((status.node, status.length, status.names), (file, 100, 3), "{path}");
    }
    let EntryPage { entries: listed, .. } = fixture.catalog.list(&caller("ann"), "/e", None, 10).unwrap();
    assert_eq!((&*listed[0].path, listed[0].node, listed[0].length), ("g", file, 100));
    // A hard link is not replaced by another link to the same file.
    assert_eq!(fixture.ok(posix_rename("ann", "/h", "/e/g", true)), MasterReply::Trashed(TrashId(0)));
    assert!(status(&fixture, "/h").is_ok());
    // Delete and restore a tree that contains one of the links.
    fixture.ok(delete("ann", "/d", true));
    assert_eq!(status(&fixture, "/h").unwrap().names, 2);
    fixture.ok(restore("ann", None, "/d", None));
    assert_eq!(status(&fixture, "/d/f").unwrap().node, file);
    fixture.ok(unlink("ann", "/e/g", false));
    fixture.ok(unlink("ann", "/h", false));
    fixture.empty_trash();
    assert_eq!(status(&fixture, "/d/f").map(|status| (status.names, status.length)), Ok((1, 100)));
    assert_eq!(
        fixture.catalog.plan(&caller("ann"), "/d/f", 0, 9, 9).unwrap().extents[0].chunk.chunk,
        chunks[0]
    );
    fixture.ok(unlink("ann", "/d/f", false));
    assert_eq!(
        fixture.catalog.stat_file(&caller("ann"), file).unwrap().length,
        100,
        "a client may have it open"
    );
    fixture.empty_trash();
    assert!(
        fixture.catalog.chunk(chunks[0]).is_none()
            && fixture.catalog.stat_file(&caller("ann"), file).is_err()
    );
    assert_eq!(fixture.catalog.counts().trash, 0);
}

#[test]
fn extended_attributes_are_validated_and_freed_with_their_file() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(make_node("ann", "/f", 0o640, FileKind::Regular, "")).node;
    let set = |user: &str, name: &str, value: Option<&[u8]>, exists| Change::SetXattr {
        identity: caller(user),
        file,
        name: name.into(),
        value: value.map(<[u8]>::to_vec),
        exists,
    };
    fixture.ok(set("ann", "user.b", Some(b"2"), Some(false)));
    fixture.ok(set("ann", "user.a", Some(b"1"), None));
    fixture.ok(set("ann", "user.a", Some(b"one"), Some(true)));
    for (change, reason) in [
        (set("bob", "user.a", Some(b""), None), "denied"),
        (set("ann", "user.a", Some(b""), Some(false)), "exists"),
        (set("ann", "user.c", None, Some(true)), "no such"),
        (set("ann", "trusted.a", Some(b""), None), "needs root"),
        (set("ann", "other.a", Some(b""), None), "user."),
        (set("ann", "user.big", Some(&[0; 20_000]), None), "16 KiB"),
    ] {
        fixture.refused_for(reason, change);
    }
    let all = fixture.catalog.xattrs(&caller("ann"), file).unwrap();
    let all: Vec<_> = all.iter().map(|xattr| (&*xattr.name, &*xattr.value)).collect();
    assert_eq!(all, [("user.a", &b"one"[..]), ("user.b", b"2")]);
    assert!(fixture.catalog.xattrs(&caller("bob"), file).is_err());
    fixture.ok(set("ann", "user.b", None, Some(true)));
    fixture.ok(unlink("ann", "/f", false));
    assert_eq!(fixture.catalog.xattrs(&caller("ann"), file).unwrap().len(), 1);
    fixture.empty_trash();
    assert!(fixture.catalog.namespace.metadata.from(&[]).next().is_none());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// Compares with a model that maps paths to files.
    #[test]
    fn hard_links_match_the_model(steps in proptest::collection::vec((0_u8..6, 0_usize..6, 0_usize..6), 1..60)) {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (pack, _) = fixture.open_pack("ann");
        let paths = ["/a", "/b", "/c", "/d/a", "/d/b", "/d/c"];
        let mut names: BTreeMap<&str, FileId> = BTreeMap::new();
        let mut at = 0;
        for (step, from, to) in steps {
            let from = paths[from];
let to = paths[to];
            match (step, names.get(from).copied(), names.get(to).copied()) {
                (0, None, _) => {
                    let file = fixture.status_of(make_node("ann", from, 0o644, FileKind::Regular, "")).node;
                    let piece = Piece { at, length: 7, crc: 1 };
                    fixture.edit("ann", pack, vec![Edit::Append { file, piece }]);
                    at += 7;
                    names.insert(from, file);
                }
                (1 | 2, Some(file), None) => {
                    fixture.ok(Change::Link { identity: caller("ann"), file, to: to.into() });
                    names.insert(to, file);
                }
                (3, Some(_), _) => {
                    fixture.ok(unlink("ann", from, false));
                    names.remove(from);
                }
                (4, Some(file), replaced) => {
                    fixture.ok(posix_rename("ann", from, to, true));
                    if replaced != Some(file) {
                        names.remove(from);
                        names.insert(to, file);
                    }
                }
                (5, ..) => drop(fixture.empty_trash()),
                _ => {}
            }
            for path in paths {
                let status = fixture.catalog.stat(&caller("ann"), path).ok();
                prop_assert_eq!(status.as_ref().map(|status| status.node), names.get(path).copied());
                if let Some(status) = status {
                    let link_count = names.values().filter(|file| **file == status.node).count();
                    prop_assert_eq!((status.length, status.names as usize), (7, link_count));
                }
            }
            fixture.check_consistency();
        }
        names.keys().for_each(|path| drop(fixture.ok(unlink("ann", path, false))));
        fixture.empty_trash();
        prop_assert_eq!(fixture.catalog.counts().files, 0);
        fixture.check_consistency();
    }
}
