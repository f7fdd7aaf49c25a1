//! Tests of creating, listing and renaming directory entries.

use super::*;
use cairn_core_types::page::EntryPage;

#[test]
fn directories_are_made_listed_in_pages_moved_and_counted() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.refused(mkdir("ann", "/a/b/c")), "/a: no such file or directory");
    let deep = Change::Mkdir { identity: caller("ann"), path: "/a/b/c".into(), parents: true, mode: 0o500 };
    fixture.ok(deep.clone());
    fixture.ok(deep);
    let mode = |path: &str| fixture.catalog.stat(&caller("ann"), path).unwrap().mode;
    assert_eq!((mode("/a"), mode("/a/b"), mode("/a/b/c")), (0o700, 0o700, 0o500));
    assert_eq!(fixture.refused(mkdir("ann", "/a")), "/a: already exists");
    assert_eq!(fixture.refused(mkdir("ann", "/")), "/: already exists");
    for n in 0..25 {
        fixture.put("ann", &format!("/a/b/f{n:02}"), 0, false);
    }
    assert_eq!(fixture.refused(mkdir("ann", "/a/b/f01/x")), "/a/b/f01: not a directory");
    let EntryPage { entries: page, more } =
        fixture.catalog.list(&caller("ann"), "/a/b", Some("c"), 10).unwrap();
    assert_eq!((page.len(), page[0].path.as_str(), page[9].path.as_str(), more), (10, "f00", "f09", true));
    let EntryPage { entries: page, more } =
        fixture.catalog.list(&caller("ann"), "/a/b", Some("f14"), 10).unwrap();
    assert_eq!((page.len(), more), (10, false));
    let EntryPage { entries: itself, more } =
        fixture.catalog.list(&caller("ann"), "/a/b/f03", None, 10).unwrap();
    assert_eq!((itself[0].path.as_str(), more), ("f03", false));
    assert!(fixture.catalog.list(&caller("ann"), "/a/b/f03", Some("f03"), 10).unwrap().entries.is_empty());

    assert!(fixture.refused(rename("ann", "/a", "/a/b/d", false)).contains("into itself"));
    fixture.ok(rename("ann", "/a", "/a", false));
    fixture.ok(mkdir("ann", "/z"));
    fixture.ok(rename("ann", "/a/b", "/z/y", false));
    let all = Counts { files: 25, directories: 4, ..Counts::default() };
    assert_eq!(fixture.catalog.counts(), all);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/z/y").unwrap().length, 26);
    let id = fixture.catalog.stat(&caller("ann"), "/z/y/f07").unwrap().id;
    assert_eq!(fixture.catalog.path_of(id).unwrap(), "/z/y/f07");
    assert_eq!(fixture.catalog.path_of(FileId(1)).unwrap(), "/");

    assert!(fixture.refused(delete("ann", "/z", false)).contains("not empty"));
    fixture.ok(delete("ann", "/z", true));
    assert_eq!(fixture.catalog.counts(), Counts { directories: 1, trash: 1, ..Counts::default() });
    assert_eq!(fixture.catalog.path_of(id).unwrap(), "/z/y/f07 (trash-1)");
    fixture.ok(restore("ann", None, "/z", None));
    assert_eq!(fixture.catalog.counts(), all);
    fixture.ok(delete("ann", "/z", true));
    let mut steps = 0;
    while let Some(entry) = fixture.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 1).pop() {
        fixture.ok(Change::ReclaimTrash { entry, budget: 5 });
        steps += 1;
    }
    // 25 files and 3 directories to free, and the way down to the first leaf of each directory.
    assert!((6..20).contains(&steps), "{steps}");
    assert_eq!(fixture.catalog.path_of(id), None);
    assert_eq!(fixture.catalog.counts(), Counts { directories: 1, ..Counts::default() });
}

#[test]
fn renames_replace_only_files_by_files() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/f", 1, false);
    fixture.put("ann", "/g", 2, false);
    fixture.ok(mkdir("ann", "/d"));
    assert_eq!(fixture.refused(rename("ann", "/f", "/g", false)), "/g: already exists");
    assert_eq!(fixture.refused(rename("ann", "/f", "/d", false)), "/d: already exists");
    assert_eq!(fixture.refused(rename("ann", "/f", "/d", true)), "/d: is a directory");
    assert_eq!(fixture.refused(rename("ann", "/d", "/f", true)), "/f: not a directory");
    assert_eq!(fixture.refused(rename("ann", "/x", "/y", true)), "/x: no such file or directory");
    assert_eq!(fixture.refused(rename("ann", "/f", "/x/y", true)), "/x: no such file or directory");
    assert!(fixture.refused(rename("root", "/", "/x", true)).contains("root directory"));
    assert!(fixture.refused(delete("root", "/", true)).contains("root directory"));
    fixture.ok(rename("ann", "/f", "/g", true));
    assert_eq!(fixture.names("/"), ["d", "g"]);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/g").unwrap().length, 1);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /g by ann"]);
}

#[test]
fn a_listing_flags_growing_files_and_has_at_least_one_entry() {
    let mut fixture = Fixture::at_latest_level();
    let [_, growing] = ["/a", "/b"].map(|path| fixture.empty_file(path));
    fixture.open_tail("ann", growing);
    for (limit, flags, more) in [(0, &[false][..], true), (2, &[false, true][..], false)] {
        let EntryPage { entries: page, more: has_more } =
            fixture.catalog.list(&caller("ann"), "/", None, limit).unwrap();
        assert_eq!((page.iter().map(|status| status.growing).collect(), has_more), (flags.to_vec(), more));
    }
}
