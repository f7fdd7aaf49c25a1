//! Tests of paths relative to a directory id, and of write timestamps.

use super::super::snapshots::snapshot;
use super::*;
use crate::master::levels;
use crate::message::{Keeping, StorageClass};
use crate::mount::{NOW, numbered};

fn at(directory: FileId, name: &str) -> String {
    format!("{}/{name}", numbered(directory))
}

fn make(user: &str, path: &str) -> Change {
    make_node(user, path, 0o777, FileKind::Regular, "")
}

impl Story {
    fn directory_in(&mut self, parent: FileId, name: &str) -> FileId {
        self.node("ann", &at(parent, &format!("{name}/")), 0o777, FileKind::Regular, "")
    }
}

#[test]
fn a_directory_is_itself_under_any_name_until_it_is_deleted() {
    let mut story = Story::raised();
    let top = story.directory_in(FileId(1), "top");
    let site = story.directory_in(top, "site");
    let file = story.node("ann", &at(site, "f"), 0o644, FileKind::Regular, "");
    story.ok(renamed("ann", "/top", "/aside", false));
    let other = story.directory_in(FileId(1), "top");
    story.directory_in(other, "site");
    story.ok(Change::Link { identity: who("ann"), file, to: at(site, "g") });
    story.ok(renamed("ann", &at(site, "f"), &at(top, "h"), false));
    assert_eq!(story.names(&numbered(site)), ["g"]);
    assert_eq!((story.names("/aside"), story.names("/top/site")), (vec!["h".into(), "site".into()], vec![]));
    assert!(story.refused(renamed("ann", &at(FileId(1), "aside"), &at(site, "x"), false)).contains("itself"));
    assert!(story.refused(make("ann", &at(file, "x"))).contains("not a directory"));
    assert!(story.refused(make("ann", &at(site, "../x"))).contains("not resolved"));

    let (identity, path) = (who("ann"), at(site, "g"));
    story.ok(Change::Unlink { identity, path, directory: false, keep_ms: None, undelete_ms: DAY });
    assert!(story.trash_of("ann")[0].contains(" /aside/site/g "), "{:?}", story.trash_of("ann"));
    story.ok(delete("ann", "/aside", true));
    for gone in [site, top, FileId(9_999)] {
        let missing = MasterError::NotFound(gone.to_string());
        assert_eq!(story.apply(make("ann", &at(gone, "x"))).reply, Err(missing.clone()));
        assert_eq!(story.catalog.stat(&who("ann"), &at(gone, "h")), Err(missing));
    }
    story.ok(Change::Restore { identity: who("ann"), entry: None, path: "/aside".into(), to: None });
    story.ok(make("ann", &at(site, "x")));
}

#[test]
fn a_number_opens_no_way_and_tells_no_name() {
    let mut story = Story::raised();
    let top = story.directory_in(FileId(1), "top");
    let secret = story.directory_in(top, "secret");
    story.ok(make("ann", &at(secret, "f")));
    story.ok(chmod("ann", "/top", 0o711));
    assert_eq!(story.refused(make("bob", &at(secret, "f"))), format!("{secret}/f: already exists"));
    assert_eq!(story.refused(make("ann", &at(secret, "f"))), "/top/secret/f: already exists");
    assert_eq!(story.catalog.stat(&who("bob"), &at(secret, "f")).unwrap().path, at(secret, "f"));
    story.ok(chmod("ann", "/top", 0o700));
    let listed = story.catalog.list(&who("bob"), &numbered(secret), None, 9).unwrap_err().to_string();
    for refusal in [listed, story.refused(unlink("bob", &at(secret, "f"), false))] {
        assert!(refusal.contains("denied") && !refusal.contains("top"), "{refusal}");
    }
}

#[test]
fn classes_snapshots_and_the_longest_path_hold_by_number_too() {
    let mut story = Story::raised();
    let top = story.directory_in(FileId(1), "top");
    let keeping = Some(Keeping { class: StorageClass::Standard, replicas: 5 });
    story.ok(Change::SetClass { identity: who("root"), path: "/top".into(), keeping });
    story.ok(make("ann", &at(top, "f")));
    assert_eq!(story.catalog.stat(&who("ann"), "/top/f").unwrap().replication, 5);

    story.ok(snapshot("ann", "/top", "then"));
    let mut found = Vec::from([top]);
    for name in [".snapshot", "then", "f"] {
        let status = story.catalog.stat(&who("bob"), &at(found[found.len() - 1], name)).unwrap();
        assert_eq!(story.catalog.stat_file(&who("bob"), status.node).unwrap().node, status.node);
        found.push(status.node);
    }
    assert_eq!([found[1], found[2]].map(|id| story.names(&numbered(id))), [["then"], ["f"]]);
    for change in [make("ann", &at(top, ".snapshot")), unlink("ann", &at(found[2], "f"), false)] {
        assert!(story.refused(change).contains("nobody changes"));
    }
    story.ok(chmod("ann", "/top", 0o711));
    assert!(found[1..3].iter().all(|id| story.catalog.list(&who("bob"), &numbered(*id), None, 9).is_err()));

    let long = "n".repeat(250);
    let first = story.directory_in(FileId(1), &long);
    let deepest = (0..15).fold(first, |above, _| story.directory_in(above, &long));
    assert!(story.refused(make("ann", &at(deepest, &long))).contains("longer"));
    let room = story.directory_in(top, &long);
    let deeper = renamed("ann", &at(FileId(1), &long), &at(room, &long), false);
    assert!(story.catalog.check_of_mount(&deeper).unwrap_err().to_string().contains("nobody could name"));
}

#[test]
fn earlier_levels_know_neither_numbers_nor_times() {
    let mut story = Story::new();
    story.ok(Change::Raise { level: levels::MOUNTS, clients: 9 });
    assert!(story.refused(make("ann", &at(FileId(1), "f"))).contains("must begin with /"));
    let stat = story.catalog.stat(&who("ann"), &numbered(FileId(1)));
    assert!(matches!(stat, Err(MasterError::InvalidPath { .. })), "{stat:?}");
    let file = story.node("ann", "/f", 0o666, FileKind::Regular, "");
    let edits = vec![Edit::Stamp { file, modified: UnixMs(1) }];
    let stamp = Change::Edit { identity: who("ann"), pack: FileId(0), edits, undelete_ms: DAY };
    assert!(story.catalog.check_of_mount(&stamp).is_err());
    assert!(story.refused(set_attributes("bob", file, None, Some(NOW))).contains("ownership"));
}

#[test]
fn writers_set_the_time_of_their_writes_and_no_other() {
    let mut story = Story::raised();
    story.now = 10 * DAY;
    let file = story.node("ann", "/f", 0o4666, FileKind::Regular, "");
    let (pack, _) = story.open_pack("bob");
    let written = UnixMs(story.now);
    story.ok(set_attributes("bob", file, Some(0o666), None));
    let changed = UnixMs(story.now);
    let times =
        |story: &Story| story.catalog.stat(&who("ann"), "/f").map(|seen| (seen.modified, seen.changed));
    story.edit("bob", pack, vec![zeros(file), Edit::Stamp { file, modified: written }]);
    assert_eq!(times(&story), Ok((written, changed)));
    story.edit("bob", pack, vec![zeros(file), Edit::Stamp { file, modified: UnixMs(DAY) }]);
    assert_eq!(times(&story).unwrap().0, UnixMs(story.now));
    story.ok(set_attributes("bob", file, None, Some(NOW)));
    assert_eq!(times(&story).unwrap().0, UnixMs(story.now));
    for (mode, modified) in [(None, Some(written)), (Some(0o4666), None), (Some(0o644), None)] {
        assert!(story.refused(set_attributes("bob", file, mode, modified)).contains("ownership"));
    }
    story.ok(set_attributes("ann", file, Some(0o644), None));
    assert!(story.refused(set_attributes("bob", file, None, Some(NOW))).contains("write permission"));
    assert!(matches!(
        story.edit("bob", pack, vec![Edit::Stamp { file, modified: written }])[..],
        [Edited::Refused(_)]
    ));
}
