//! File ids of a deleted snapshot never resolve to the files of a later snapshot with the same number.

use super::*;
use cairn_core_mount::{Nodes, ROOT, SeenAttributes};
use cairn_core_types::path::numbered;

const PATHS: [&str; 2] = ["/d/.snapshot/s", "/d/.snapshot/s/f"];

fn with_file(level: u32) -> Fixture {
    let mut fixture = Fixture::at_level(level);
    fixture.directories(&["/d"]);
    fixture.put("ann", "/d/f", 100, false);
    fixture
}

/// Takes the snapshot `s`, and returns the ids of its directory and file.
fn take_snapshot(fixture: &mut Fixture) -> [FileId; 2] {
    fixture.ok(snapshot("ann", "/d", "s"));
    PATHS.map(|path| fixture.catalog.stat(&caller("ann"), path).unwrap().node)
}

/// Deletes `s`, and uses up `count` snapshot numbers.
fn use_numbers(fixture: &mut Fixture, count: usize) {
    fixture.ok(drop_snapshot("ann", "/d", "s"));
    for _ in 0..count {
        fixture.ok(snapshot("ann", "/d", "other"));
        fixture.ok(drop_snapshot("ann", "/d", "other"));
    }
}

#[track_caller]
fn assert_only_new_ids_resolve(fixture: &Fixture, old: [FileId; 2], new: [FileId; 2]) {
    assert_eq!(old[0].0 >> FileId::SNAPSHOT_BIT, new[0].0 >> FileId::SNAPSHOT_BIT, "the number was reused");
    let catalog = fixture.checkpointed();
    let ann = caller("ann");
    let resolves = |[directory, file]: [FileId; 2]| {
        [
            catalog.stat_file(&ann, directory).is_ok(),
            catalog.list(&ann, &numbered(directory), None, 10).is_ok(),
            catalog.stat(&ann, &format!("{}/f", numbered(directory))).is_ok(),
            catalog.stat_file(&ann, file).is_ok(),
            catalog.plan_by_content_id(&ann, file, 0, 100, 10).is_ok_and(|plan| plan.file == file),
            catalog.xattrs(&ann, file).is_ok(),
        ]
    };
    assert_eq!((resolves(old), resolves(new)), ([false; 6], [true; 6]));
}

/// The inode numbers that a new mount shows for the directory and the file of `s`.
fn inode_numbers(fixture: &Fixture) -> [u64; 2] {
    let status = |path| fixture.catalog.stat(&caller("ann"), path).unwrap();
    let mut nodes = Nodes::new("/d", SeenAttributes::of(&status("/d"), (0, 0)));
    let mut parent = ROOT;
    let [_, directory, file] = ["/d/.snapshot", PATHS[0], PATHS[1]].map(|path| {
        let number = status(path).node.0;
        let name = path.rsplit('/').next().unwrap();
        let known = nodes.found(number, parent, name, SeenAttributes::of(&status(path), (0, 0)));
        parent = number;
        nodes.visible_inode_number(number, &known)
    });
    [directory, file]
}

#[test]
fn a_reused_snapshot_number_gets_new_file_ids_and_the_same_inode_numbers() {
    let mut fixture = with_file(levels::SNAPSHOT_GENERATIONS);
    let first = take_snapshot(&mut fixture);
    let inodes = inode_numbers(&fixture);
    let mut earlier = vec![first];
    for _ in 0..2 {
        use_numbers(&mut fixture, 4_093);
        let new = take_snapshot(&mut fixture);
        earlier.iter().for_each(|old| assert_only_new_ids_resolve(&fixture, *old, new));
        assert_eq!(inode_numbers(&fixture), inodes);
        earlier.push(new);
    }
    assert_eq!(fixture.status_of(concat("ann", &[PATHS[1]], "/d/copy", false)).length, 100);
}

#[test]
fn level_6_reuses_ids_and_raising_the_level_ends_that() {
    let mut fixture = with_file(levels::ERASURE_CODING);
    let first = take_snapshot(&mut fixture);
    use_numbers(&mut fixture, 0);
    let second = take_snapshot(&mut fixture);
    use_numbers(&mut fixture, 4_092);
    assert_eq!(take_snapshot(&mut fixture), first);
    fixture.ok(raise(levels::SNAPSHOT_GENERATIONS));
    assert!(fixture.catalog.stat_file(&caller("ann"), first[1]).is_ok(), "open files survive the upgrade");
    use_numbers(&mut fixture, 0);
    let new = take_snapshot(&mut fixture);
    assert_only_new_ids_resolve(&fixture, second, new);
}

#[test]
fn an_accepted_backup_does_not_reuse_the_ids_of_snapshots_that_it_lacks() {
    let mut fixture = with_file(levels::SNAPSHOT_GENERATIONS);
    let backup = fixture.checkpointed();
    let lost = take_snapshot(&mut fixture);
    fixture.catalog = backup;
    fixture.ok(Change::Accept { drawn: 5 });
    let new = take_snapshot(&mut fixture);
    assert_only_new_ids_resolve(&fixture, lost, new);
}
