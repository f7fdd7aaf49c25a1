//! Tests of the POSIX operations that mounts use.

mod numbered;

use super::*;
use crate::message::{Edit, Edited, FileKind, Lock, LockKind, LockPlace, Piece};
use alloc::collections::BTreeMap;
use proptest::prelude::*;

const MINUTE: u64 = 60_000;

impl Story {
    fn node(&mut self, user: &str, path: &str, mode: u16, kind: FileKind, target: &str) -> FileId {
        self.status_of(make_node(user, path, mode, kind, target)).node
    }
}

fn make_node(user: &str, path: &str, mode: u16, kind: FileKind, target: &str) -> Change {
    let (identity, path, target) = (who(user), path.into(), target.into());
    Change::MakeNode { identity, path, mode, kind, target, options: OPTIONS }
}

fn set_attributes(user: &str, file: FileId, mode: Option<u16>, modified: Option<UnixMs>) -> Change {
    Change::SetAttributes { identity: who(user), file, mode, owner: None, group: None, modified }
}

fn unlink(user: &str, path: &str, directory: bool) -> Change {
    let keep_ms = Some(MINUTE);
    Change::Unlink { identity: who(user), path: path.into(), directory, keep_ms, undelete_ms: DAY }
}

fn renamed(user: &str, from: &str, to: &str, replace: bool) -> Change {
    let (identity, keep_ms) = (who(user), Some(MINUTE));
    Change::Move { identity, from: from.into(), to: to.into(), replace, keep_ms, undelete_ms: DAY }
}

fn zeros(file: FileId) -> Edit {
    Edit::Append { file, piece: Piece { at: 0, length: 9, crc: crc32fast::hash(&[0; 9]) } }
}

#[test]
fn what_is_told_of_a_growing_file_says_so() {
    let mut story = Story::raised();
    let file = story.node("ann", "/f", 0o644, FileKind::Regular, "");
    let link = |to: &str| Change::Link { identity: who("ann"), file, to: to.into() };
    let still = story.status_of(link("/g"));
    assert!(!still.growing);
    story.open_tail("ann", file);
    let growing = story.status_of(link("/h"));
    assert!(growing.growing && growing.names == 3, "{growing:?}");
}

#[test]
fn a_file_without_a_name_is_used_on_and_nobody_restores_it() {
    let mut story = Story::raised();
    let file = story.node("ann", "/f", 0o444, FileKind::Regular, "");
    let (pack, _) = story.open_pack("ann");
    let MasterReply::Trashed(entry) = story.ok(unlink("ann", "/f", false)) else { panic!() };
    // The file was created read-only, but its owner can still write to it.
    assert!(matches!(story.edit("ann", pack, vec![zeros(file)])[..], [Edited::Done { length: 9, .. }]));
    assert_eq!(story.catalog.stat_file(&who("ann"), file).unwrap().length, 9);
    assert_eq!(story.catalog.plan_of(&who("ann"), file, 0, 9, 9).unwrap().extents.len(), 1);
    let (others, _) = story.open_pack("bob");
    assert!(matches!(story.edit("bob", others, vec![zeros(file)])[..], [Edited::Refused(_)]));
    story.ok(set_attributes("ann", file, Some(0o600), Some(UnixMs(7))));
    assert_eq!(story.catalog.list_trash(&who("ann"), None, 10, DAY).0, []);
    let restore =
        |entry| Change::Restore { identity: who("ann"), entry, path: "/f".into(), to: Some("/g".into()) };
    story.refused(restore(None));
    story.refused(restore(Some(entry)));
    // It does not expire early, even if the trash retention is zero.
    let now = UnixMs(story.now);
    assert_eq!(story.catalog.expired_trash(now, 0, 9), []);
    assert_eq!(story.catalog.expired_trash(UnixMs(now.0 + MINUTE), DAY, 9), [entry]);
    story.refused(Change::PurgeTrash { identity: who("bob"), entries: vec![entry] });
    story.ok(Change::PurgeTrash { identity: who("ann"), entries: vec![entry] });
    assert_eq!(story.catalog.expired_trash(now, DAY, 9), [entry]);
    assert!(matches!(story.edit("ann", pack, vec![zeros(file)])[..], [Edited::Refused(_)]));
    story.empty_trash();
    assert_eq!(story.catalog.stat_file(&who("ann"), file).ok(), None);
    story.check_parts();
}

#[test]
fn names_change_as_posix_says() {
    let mut story = Story::with_directories(&["/d", "/e", "/full", "/full/x"]);
    story.node("ann", "/f", 0o644, FileKind::Regular, "");
    let file = story.node("ann", "/g", 0o644, FileKind::Regular, "");
    for (change, reason) in [
        (make_node("ann", "/f", 0o644, FileKind::Regular, ""), "exists"),
        (unlink("ann", "/d", false), "directory"),
        (unlink("ann", "/f", true), "not a directory"),
        (unlink("ann", "/full", true), "not empty"),
        (unlink("bob", "/f", false), "denied"),
        (renamed("ann", "/d", "/full", true), "not empty"),
        (renamed("ann", "/d", "/f", true), "not a directory"),
        (renamed("ann", "/f", "/d", true), "directory"),
        (renamed("ann", "/f", "/g", false), "exists"),
        (renamed("ann", "/full", "/full/x/y", true), "into itself"),
    ] {
        story.refused_for(reason, change);
    }
    assert_eq!(story.ok(renamed("ann", "/f", "/h", true)), MasterReply::Trashed(TrashId(0)));
    assert!(matches!(story.ok(renamed("ann", "/h", "/g", true)), MasterReply::Trashed(TrashId(1..))));
    assert!(story.catalog.stat_file(&who("ann"), file).is_ok(), "the replaced file stays usable by id");
    // Nodes created in a set-group-ID directory inherit its group.
    story.ok(chown("root", "/e", None, Some("team")));
    story.ok(Change::Chmod { identity: who("ann"), path: "/e".into(), mode: 0o2775 });
    story.ok(mkdir("ann", "/e/sub"));
    story.node("ann", "/e/sub/file", 0o644, FileKind::Regular, "");
    let [sub, file] = ["/e/sub", "/e/sub/file"].map(|path| story.catalog.stat(&who("ann"), path).unwrap());
    assert_eq!((&*sub.group, sub.mode, &*file.group, file.mode), ("team", 0o2755, "team", 0o644));
    story.ok(renamed("ann", "/full", "/d", true));
    assert!(story.catalog.stat(&who("ann"), "/d/x").is_ok());
    story.ok(unlink("ann", "/d/x", true));
    story.empty_trash();
    assert_eq!(story.catalog.counts().trash, 0);
}

#[test]
fn links_say_where_they_lead_and_have_no_bytes() {
    let mut story = Story::raised();
    let link = story.node("ann", "/l", 0o777, FileKind::Link, "../somewhere else");
    story.node("ann", "/p", 0o600, FileKind::Fifo, "");
    let status = story.catalog.stat(&who("bob"), "/l").unwrap();
    assert_eq!((status.kind, &*status.notes, status.directory), (FileKind::Link, "../somewhere else", false));
    let read = story.catalog.plan(&who("ann"), "/l", 0, 1, 1).unwrap_err();
    assert!(read.to_string().contains("/somewhere else"), "{read}");
    // A read by path follows symbolic links, unless they form a loop.
    let file = story.node("ann", "/f", 0o644, FileKind::Regular, "");
    story.node("ann", "/to", 0o777, FileKind::Link, "./f");
    story.node("ann", "/around", 0o777, FileKind::Link, "around");
    assert_eq!(story.catalog.plan(&who("ann"), "/to", 0, 1, 1).unwrap().file, file);
    let read = story.catalog.plan(&who("ann"), "/around", 0, 1, 1).unwrap_err();
    assert!(read.to_string().contains("too many links"), "{read}");
    let (pack, _) = story.open_pack("ann");
    assert!(matches!(story.edit("ann", pack, vec![zeros(link)])[..], [Edited::Refused(_)]));
    story.check_parts();
    story.ok(unlink("ann", "/l", false));
    story.empty_trash();
}

#[test]
fn a_lock_has_one_holder_and_ends_with_its_pack() {
    let mut story = Story::raised();
    let file = story.node("ann", "/db", 0o644, FileKind::Regular, "");
    let (here, there) = (story.pack("ann"), story.pack("ann"));
    let lock = |holder, owner, kind, from, to| Change::SetLock {
        identity: who("ann"),
        holder,
        file,
        lock: Lock { owner, process: 1, kind, place: LockPlace { whole: false, from, to } },
    };
    story.ok(lock(here, 1, LockKind::Exclusive, 0, u64::MAX));
    let whole = LockPlace { whole: true, from: 0, to: u64::MAX };
    let flock = Lock { owner: 2, process: 1, kind: LockKind::Exclusive, place: whole };
    story.ok(Change::SetLock { identity: who("ann"), holder: there, file, lock: flock });
    // An unlocked range in the middle is free for others, including another process on the same host.
    story.ok(lock(here, 1, LockKind::Free, 10, 19));
    story.ok(lock(here, 2, LockKind::Shared, 10, 14));
    story.ok(lock(there, 1, LockKind::Shared, 10, 19));
    for (holder, owner, kind, from, to) in [
        (there, 1, LockKind::Shared, 9, 9),
        (there, 1, LockKind::Shared, 15, 20),
        (there, 1, LockKind::Exclusive, 12, 12),
        (here, 1, LockKind::Exclusive, 19, 19),
    ] {
        story.refused_for("lock", lock(holder, owner, kind, from, to));
    }
    story.checkpointed();
    story.ok(Change::EndPack { identity: who("ann"), pack: here });
    story.refused(lock(here, 1, LockKind::Exclusive, 30, 40));
    story.ok(lock(there, 1, LockKind::Exclusive, 0, u64::MAX));
    story.ok(Change::EndPack { identity: who("ann"), pack: there });
    assert!(story.catalog.locks.is_empty());
    // A former lock holder can no longer write, since another client may hold the lock now.
    let (data, _) = story.open_pack("ann");
    let guarded = |holder| vec![Edit::Guard { file, holder }, zeros(file)];
    assert!(matches!(story.edit("ann", data, guarded(here))[..], [Edited::Refused(_), Edited::Refused(_)]));
    let done = story.edit("ann", data, guarded(data));
    assert!(matches!(done[..], [Edited::Done { offset: 0, .. }, Edited::Done { length: 9, .. }]), "{done:?}");
}

#[test]
fn a_file_lives_as_long_as_its_last_name() {
    let mut story = Story::with_directories(&["/d", "/e"]);
    let chunks = story.put("ann", "/d/f", 100, false);
    let status = |story: &Story, path: &str| story.catalog.stat(&who("ann"), path);
    let file = status(&story, "/d/f").unwrap().node;
    let link = |user: &str, to: &str| Change::Link { identity: who(user), file, to: to.into() };
    story.ok(link("ann", "/e/g"));
    story.ok(link("ann", "/h"));
    assert!(story.refused(link("ann", "/h")).contains("exists"));
    for path in ["/d/f", "/e/g", "/h"] {
        let status = status(&story, path).unwrap();
        assert_eq!((status.node, status.length, status.names), (file, 100, 3), "{path}");
    }
    let (listed, _) = story.catalog.list(&who("ann"), "/e", None, 10).unwrap();
    assert_eq!((&*listed[0].path, listed[0].node, listed[0].length), ("g", file, 100));
    // A hard link is not replaced by another link to the same file.
    assert_eq!(story.ok(renamed("ann", "/h", "/e/g", true)), MasterReply::Trashed(TrashId(0)));
    assert!(status(&story, "/h").is_ok());
    // Delete and restore a tree that contains one of the links.
    story.ok(delete("ann", "/d", true));
    assert_eq!(status(&story, "/h").unwrap().names, 2);
    story.ok(restore("ann", None, "/d", None));
    assert_eq!(status(&story, "/d/f").unwrap().node, file);
    story.ok(unlink("ann", "/e/g", false));
    story.ok(unlink("ann", "/h", false));
    story.empty_trash();
    assert_eq!(status(&story, "/d/f").map(|status| (status.names, status.length)), Ok((1, 100)));
    assert_eq!(story.catalog.plan(&who("ann"), "/d/f", 0, 9, 9).unwrap().extents[0].chunk.chunk, chunks[0]);
    story.ok(unlink("ann", "/d/f", false));
    assert_eq!(story.catalog.stat_file(&who("ann"), file).unwrap().length, 100, "a client may have it open");
    story.empty_trash();
    assert!(story.catalog.chunk(chunks[0]).is_none() && story.catalog.stat_file(&who("ann"), file).is_err());
    assert_eq!(story.catalog.counts().trash, 0);
}

#[test]
fn extended_attributes_go_with_their_file() {
    let mut story = Story::raised();
    let file = story.node("ann", "/f", 0o640, FileKind::Regular, "");
    let set = |user: &str, name: &str, value: Option<&[u8]>, exists| Change::SetXattr {
        identity: who(user),
        file,
        name: name.into(),
        value: value.map(<[u8]>::to_vec),
        exists,
    };
    story.ok(set("ann", "user.b", Some(b"2"), Some(false)));
    story.ok(set("ann", "user.a", Some(b"1"), None));
    story.ok(set("ann", "user.a", Some(b"one"), Some(true)));
    for (change, reason) in [
        (set("bob", "user.a", Some(b""), None), "denied"),
        (set("ann", "user.a", Some(b""), Some(false)), "exists"),
        (set("ann", "user.c", None, Some(true)), "no such"),
        (set("ann", "trusted.a", Some(b""), None), "user."),
        (set("ann", "user.big", Some(&[0; 20_000]), None), "16 KiB"),
    ] {
        story.refused_for(reason, change);
    }
    let all = story.catalog.xattrs(&who("ann"), file).unwrap();
    let all: Vec<_> = all.iter().map(|one| (&*one.name, &*one.value)).collect();
    assert_eq!(all, [("user.a", &b"one"[..]), ("user.b", b"2")]);
    assert!(story.catalog.xattrs(&who("bob"), file).is_err());
    story.ok(set("ann", "user.b", None, Some(true)));
    story.ok(unlink("ann", "/f", false));
    assert_eq!(story.catalog.xattrs(&who("ann"), file).unwrap().len(), 1);
    story.empty_trash();
    assert!(story.catalog.namespace.notes.from(&[]).next().is_none());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// Compares with a model that maps paths to files.
    #[test]
    fn names_lead_where_they_should(steps in proptest::collection::vec((0_u8..6, 0_usize..6, 0_usize..6), 1..60)) {
        let mut story = Story::with_directories(&["/d"]);
        let (pack, _) = story.open_pack("ann");
        let paths = ["/a", "/b", "/c", "/d/a", "/d/b", "/d/c"];
        let mut names: BTreeMap<&str, FileId> = BTreeMap::new();
        let mut at = 0;
        for (step, one, other) in steps {
            let (one, other) = (paths[one], paths[other]);
            match (step, names.get(one).copied(), names.get(other).copied()) {
                (0, None, _) => {
                    let file = story.node("ann", one, 0o644, FileKind::Regular, "");
                    let piece = Piece { at, length: 7, crc: 1 };
                    story.edit("ann", pack, vec![Edit::Append { file, piece }]);
                    at += 7;
                    names.insert(one, file);
                }
                (1 | 2, Some(file), None) => {
                    story.ok(Change::Link { identity: who("ann"), file, to: other.into() });
                    names.insert(other, file);
                }
                (3, Some(_), _) => {
                    story.ok(unlink("ann", one, false));
                    names.remove(one);
                }
                (4, Some(file), there) => {
                    story.ok(renamed("ann", one, other, true));
                    if there != Some(file) {
                        names.remove(one);
                        names.insert(other, file);
                    }
                }
                (5, ..) => drop(story.empty_trash()),
                _ => {}
            }
            for path in paths {
                let found = story.catalog.stat(&who("ann"), path).ok();
                prop_assert_eq!(found.as_ref().map(|found| found.node), names.get(path).copied());
                if let Some(found) = found {
                    let others = names.values().filter(|file| **file == found.node).count();
                    prop_assert_eq!((found.length, found.names as usize), (7, others));
                }
            }
            story.check_parts();
        }
        names.keys().for_each(|path| drop(story.ok(unlink("ann", path, false))));
        story.empty_trash();
        prop_assert_eq!(story.catalog.counts().files, 0);
        story.check_parts();
    }
}
