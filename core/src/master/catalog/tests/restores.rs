//! Tests of restoring a snapshot, comparing it with later states, and deleting it with its directory.

use super::snapshots::{copy_of, snapshot};
use super::*;
use crate::message::{DifferenceKind, FileKind, FileToDelete};
use alloc::vec::Vec;
use proptest::prelude::*;

pub(super) fn back(user: &str, path: &str, name: &str, keep_as: &str) -> Change {
    let (path, name, keep_as) = (path.into(), name.into(), keep_as.into());
    Change::RestoreSnapshot { identity: who(user), path, name, keep_as, undelete_ms: DAY }
}

fn delete_all(user: &str, path: &str, recursive: bool) -> Change {
    Change::DeleteWithSnapshots { identity: who(user), path: path.into(), recursive, undelete_ms: DAY }
}

impl Story {
    fn link_to(&mut self, from: &str, to: &str) {
        let file = self.catalog.file_at(from).unwrap_or_default();
        self.apply(Change::Link { identity: who("ann"), file, to: to.into() });
    }

    /// Returns the changes to `/d` since a snapshot, as readable lines.
    fn told(&self, user: &str, from: &str, to: Option<&str>) -> Result<Vec<String>, MasterError> {
        let mut diff = self.catalog.diff(&who(user), "/d", from, to)?;
        while !diff.step(1)? {}
        let line = |told: crate::message::Difference| match told.kind {
            DifferenceKind::Made => format!("+ {}", told.path),
            DifferenceKind::Changed => format!("M {}", told.path),
            DifferenceKind::Deleted => format!("- {}", told.path),
            DifferenceKind::Moved => format!("R {} -> {}", told.from.unwrap(), told.path),
        };
        Ok(diff.finish().into_iter().map(line).collect())
    }

    /// Describes everything visible at and below `top`. Each file is listed with the first name found for it,
    /// which exposes hard links.
    fn picture(&self, top: &str) -> Vec<String> {
        let (root, mut due, mut first, mut lines) =
            (who("root"), vec![String::new()], alloc::collections::BTreeMap::new(), Vec::new());
        while let Some(below) = due.pop() {
            let path = format!("{top}{below}");
            let status = self.catalog.stat(&root, &path).unwrap();
            let name = first.entry(status.node).or_insert_with(|| below.clone());
            let plan = self
                .catalog
                .plan(&root, &path, 0, u64::MAX, 100)
                .ok()
                .filter(|_| status.kind == FileKind::Regular);
            let chunks: Vec<_> =
                plan.into_iter().flat_map(|plan| plan.extents).map(|extent| extent.chunk).collect();
            let xattrs = self.catalog.xattrs(&root, status.node).unwrap();
            let all = (
                status.mode,
                &status.owner,
                status.modified,
                status.length,
                status.crc,
                &status.notes,
                chunks,
                xattrs,
            );
            lines.push(format!("{below} is {name}: {all:?}"));
            if status.directory {
                due.extend(self.names(&path).into_iter().map(|name| format!("{below}/{name}")));
            }
        }
        lines
    }
}

#[test]
fn changes_are_told_once() {
    let mut story = Story::with_directories(&["/d", "/d/d", "/d/gone", "/other"]);
    for name in ["a", "b", "d/x", "d/y", "gone/too", "linked", "log", "same", "stored"] {
        story.put("ann", &format!("/d/{name}"), 10, false);
    }
    story.link_to("/d/linked", "/d/twin");
    story.ok(snapshot("ann", "/d", "s"));
    assert_eq!(story.told("ann", "s", None), Ok(Vec::new()));
    story.ok(mkdir("ann", "/d/new"));
    for (from, to) in [("b", "new/b"), ("d", "e"), ("e/y", "e/z"), ("log", "log.1")] {
        story.ok(rename("ann", &format!("/d/{from}"), &format!("/d/{to}"), false));
    }
    for path in ["/d/log", "/d/new/below", "/d/stored", "/other/f"] {
        story.put("ann", path, 20, true);
    }
    story.ok(chmod("ann", "/d/a", 0o600));
    story.ok(delete("ann", "/d/gone", true));
    story.link_to("/d/same", "/d/same too");
    // With an open tail, only the primary knows how much was appended.
    let tail = story.open_tail("ann", story.catalog.file_at("/d/twin").unwrap());
    let expected = [
        "M a",
        "R b -> new/b",
        "R d -> e",
        "R d/y -> e/z",
        "- gone",
        "M linked",
        "R log -> log.1",
        "M stored",
        "M twin",
        "+ log",
        "+ new",
        "+ same too",
    ];
    assert_eq!(story.told("ann", "s", None).unwrap(), expected);
    story.seal_tail(tail, 5);
    story.ok(snapshot("ann", "/d", "t"));
    story.ok(delete("ann", "/d/e", true));
    assert_eq!(story.told("ann", "s", Some("t")).unwrap(), expected);
}

#[test]
fn what_a_directory_lacks_that_took_the_place_of_another_is_told() {
    let mut story = Story::with_directories(&["/d", "/d/sub"]);
    story.put("ann", "/d/sub/lost", 10, false);
    story.ok(snapshot("ann", "/d", "s"));
    story.ok(delete("ann", "/d/sub", true));
    story.directories(&["/d/sub"]);
    let told = story.told("ann", "s", None).unwrap();
    assert!(told.contains(&"- sub/lost".into()), "{told:?}");
}

#[test]
fn nobody_is_told_of_names_that_they_could_not_list() {
    let mut story = Story::with_directories(&["/d", "/d/private"]);
    story.ok(chmod("ann", "/d", 0o755));
    story.ok(chmod("ann", "/d/private", 0o711));
    story.ok(snapshot("ann", "/d", "s"));
    story.put("ann", "/d/f", 1, false);
    assert_eq!(story.told("eve", "s", None).unwrap(), ["+ f"]);
    story.put("ann", "/d/private/secret", 1, false);
    let refusal = story.told("eve", "s", None).unwrap_err().to_string();
    assert!(refusal.starts_with("/d/private: permission denied"), "{refusal}");
    assert!(story.told("ann", "none", None).unwrap_err().to_string().contains("/d/.snapshot/none"));
}

#[test]
fn what_is_the_same_stays_and_what_is_not_ones_own_is_left_to_root() {
    let mut story = Story::with_directories(&["/d"]);
    story.ok(chmod("ann", "/d", 0o777));
    story.put("ann", "/d/same", 10, false);
    story.put("bob", "/d/bobs", 10, false);
    story.ok(snapshot("ann", "/d", "s"));
    story.ok(delete("bob", "/d/bobs", false));
    story.ok(mkdir("ann", "/d/new"));
    story.ok(snapshot("ann", "/d/new", "own"));
    assert!(story.refused(back("bob", "/d", "s", "t")).contains("ownership"));
    assert!(story.refused(back("ann", "/d", "s", "s")).contains("already exists"));
    assert!(story.refused(back("ann", "/d", "s", "t")).contains("needs root"));
    assert!(story.refused(back("root", "/d", "s", "t")).contains("/d/new would be deleted"));
    story.ok(rename("ann", "/d/new", "/new", false));
    let same = story.catalog.file_at("/d/same");
    story.ok(back("root", "/d", "s", "t"));
    assert_eq!(story.picture("/d"), story.picture("/d/.snapshot/s"));
    assert_eq!((story.catalog.file_at("/d/same"), story.names("/new/.snapshot")), (same, vec!["own".into()]));
}

#[test]
fn directories_that_have_changed_places_are_not_told_as_moved_after_a_restore() {
    let mut story = Story::with_directories(&["/d", "/d/a", "/d/b"]);
    story.ok(snapshot("ann", "/d", "s"));
    for (from, to) in [("/d/a", "/d/c"), ("/d/b", "/d/a"), ("/d/c", "/d/b")] {
        story.ok(rename("ann", from, to, false));
    }
    assert_eq!(story.told("ann", "s", None).unwrap(), ["R a -> b", "R b -> a"]);
    story.ok(back("ann", "/d", "s", "t"));
    assert_eq!(story.told("ann", "s", None), Ok(Vec::new()));
}

#[test]
fn nor_is_a_name_that_has_taken_the_place_of_another_of_the_same_file() {
    let mut story = Story::with_directories(&["/d"]);
    story.put("ann", "/d/c", 10, false);
    story.link_to("/d/c", "/d/b");
    story.ok(snapshot("ann", "/d", "s"));
    story.ok(rename("ann", "/d/b", "/d/c", true));
    story.ok(back("ann", "/d", "s", "t"));
    assert_eq!(story.picture("/d"), story.picture("/d/.snapshot/s"));
    assert_eq!(story.told("ann", "s", None), Ok(Vec::new()));
}

#[test]
fn snapshots_go_with_their_directory_or_not_at_all() {
    let mut story = Story::with_directories(&["/d", "/d/sub"]);
    story.put("ann", "/d/f", 10, false);
    story.ok(snapshot("ann", "/d", "s"));
    story.ok(snapshot("ann", "/d/sub", "t"));
    assert!(story.refused(delete_all("ann", "/d", false)).contains("not empty"));
    story.ok(chown("root", "/d/sub", Some("bob"), None));
    assert!(story.refused(delete_all("ann", "/d", true)).contains("/d/sub: permission denied"));
    let files = vec![FileToDelete { path: "/d/.snapshot/s/f".into(), only: None }];
    let answer = story.ok(Change::DeleteFiles { identity: who("ann"), files, undelete_ms: DAY });
    assert!(format!("{answer:?}").contains("Refused"), "{answer:?}");
    assert_eq!(story.catalog.snapshot_count(), 2);
    story.ok(delete_all("root", "/d", true));
    assert_eq!((story.catalog.snapshot_count(), story.names("/")), (0, vec![]));
}

#[test]
fn a_borrowed_snapshot_ends_with_its_pack_and_takes_the_half_copy_along() {
    let mut story = Story::with_directories(&["/d", "/older"]);
    story.put("ann", "/d/f", 10, false);
    for (copy, left) in [("/half", ["d", "older"].as_slice()), ("/older", &["d", "half", "older"])] {
        let (identity, pack) = (who("ann"), story.pack("ann"));
        story.ok(Change::BorrowSnapshot {
            identity,
            path: "/d".into(),
            name: "s".into(),
            pack,
            copy: copy.into(),
        });
        story.ok(mkdir("ann", "/half"));
        story.ok(copy_of("/d/.snapshot/s/f", "/half/f"));
        story.catalog = Catalog::from_image(story.catalog.image(), story.catalog.image_version()).unwrap();
        story.ok(Change::EndPack { identity: who("root"), pack });
        assert_eq!(story.names("/"), left);
        assert_eq!((story.catalog.snapshot_count(), story.trash_of("ann")), (0, vec![]));
    }
}

const PLACES: [&str; 9] =
    ["/d/a", "/d/b", "/d/c", "/d/a/a", "/d/a/b", "/d/b/a", "/d/a/a/a", "/out", "/out/a"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn a_directory_is_as_it_was_whatever_was_done_to_it(
        steps in proptest::collection::vec((0_u8..16, 0..PLACES.len(), 0..PLACES.len()), 1..70),
    ) {
        let (mut story, mut made) = (Story::with_directories(&["/d"]), 0);
        story.put("ann", "/form", 5_000, false);
        for (step, one, other) in steps {
            let (path, to) = (PLACES[one], PLACES[other]);
            let (identity, file) = (who("ann"), story.catalog.file_at(path).unwrap_or_default());
            let change = match step {
                0..3 => mkdir("ann", path),
                3..5 => copy_of("/form", path),
                5 | 6 => rename("ann", path, to, true),
                7 => delete("ann", path, true),
                8 => Change::Link { identity, file, to: to.into() },
                9 => chmod("ann", path, 0o700 + other as u16),
                10 => Change::SetXattr { identity, file, name: "user.a".into(), value: Some(vec![other as u8]), exists: None },
                11 => Change::MakeNode { identity, path: path.into(), mode: 0o777, kind: FileKind::Link, target: to.into(), options: OPTIONS },
                12 => {
                    story.empty_trash();
                    continue;
                }
                _ if step == 13 || made == 0 => {
                    made += 1;
                    snapshot("ann", "/d", &made.to_string())
                }
                _ => {
                    let name = (1 + one % made).to_string();
                    let outside = |story: &Story| story.catalog.file_at("/out").map(|_| story.picture("/out"));
                    let (before, others) = (story.picture("/d"), outside(&story));
                    made += 1;
                    story.ok(back("ann", "/d", &name, &made.to_string()));
                    prop_assert_eq!(story.picture("/d"), story.picture(&format!("/d/.snapshot/{name}")));
                    prop_assert_eq!(story.picture(&format!("/d/.snapshot/{made}")), before);
                    prop_assert_eq!(outside(&story), others);
                    prop_assert_eq!(story.told("ann", &name, None), Ok(Vec::new()));
                    continue;
                }
            };
            story.apply(change);
        }
        story.check_parts();
    }
}
