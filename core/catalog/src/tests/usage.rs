//! Tests of the directory totals, and of the count that adds file lengths to them after an upgrade.

use super::*;
use crate::names::namespace::ROOT;
use cairn_core_types::error::Reason;
use cairn_core_types::message::Usage;
use proptest::prelude::*;

impl Fixture {
    /// Asserts that the totals of the live tree and of the restorable trash equal those of a walk.
    fn check_totals(&self) {
        for top in self.catalog.restorable_trash().into_iter().chain([ROOT]) {
            if self.catalog.counters(top).is_some() {
                self.walk(top);
            }
        }
    }

    fn walk(&self, directory: FileId) -> (u64, u64, u64) {
        let mut bytes = 0;
        let mut files = 0;
        let mut directories = 0;
        for entry in self.catalog.children(directory) {
            let is_counted = self.catalog.recount_cursor().is_none_or(|cursor| entry.node < cursor);
            let below = if entry.directory {
                self.walk(entry.node)
            } else {
                (entry.length * u64::from(is_counted), 1, 0)
            };
            bytes += below.0;
            files += below.1;
            directories = directories + below.2 + u64::from(entry.directory);
        }
        let stored = self.catalog.counters(directory).unwrap();
        assert_eq!(
            (stored.bytes, stored.files, stored.directories),
            (bytes, files, directories),
            "{directory}"
        );
        (bytes, files, directories)
    }
}

#[test]
fn usage_needs_read_and_search_permission_on_the_directory_only() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/private"]);
    fixture.put("ann", "/d/private/f", 5_000, false);
    fixture.ok(chmod("ann", "/d/private", 0o700));
    let usage = |path| fixture.catalog.usage(&caller("eve"), path, |_| 0);
    assert_eq!(
        usage("/d"),
        Ok(Usage { bytes: 5_000, files: 1, directories: 1, replicated_bytes: 15_000, incomplete: false })
    );
    assert!(matches!(usage("/d/private"), Err(MasterError::PermissionDenied { .. })));
    assert_eq!(fixture.used("/d/private/f"), (5_000, 1));
    let largest = |user| {
        fixture
            .catalog
            .largest_directories(&caller(user))
            .into_iter()
            .map(|found| found.path)
            .collect::<Vec<_>>()
    };
    assert_eq!(largest("ann"), ["/d", "/d/private"]);
    assert_eq!(largest("eve"), ["/d"]);
}

#[test]
fn each_hard_link_carries_the_length_including_the_open_tail() {
    let mut fixture = Fixture::with_directories(&["/a", "/b"]);
    fixture.put("ann", "/a/f", 100, false);
    let file = fixture.id_of("/a/f");
    fixture.ok(link("ann", file, "/b/g"));
    fixture.ok(link("ann", file, "/b/h"));
    let tail = fixture.open_tail("ann", file);
    assert_eq!(fixture.catalog.usage(&caller("ann"), "/b", |_| 7).unwrap().bytes, 214);
    fixture.seal_tail(tail, 10);
    assert_eq!([fixture.used("/a"), fixture.used("/b")], [(110, 1), (220, 2)]);
    fixture.ok(delete("ann", "/a", true));
    assert_eq!(fixture.used("/"), (220, 3));
}

#[test]
fn totals_are_unknown_until_counted_and_stay_so_in_an_older_snapshot() {
    let mut fixture = Fixture::at_level(levels::ERASURE_CODING);
    fixture.directories(&["/d"]);
    fixture.put("ann", "/d/f", 10, false);
    fixture.ok(snapshot("ann", "/d", "old"));
    fixture.ok(raise(levels::QUOTAS));
    let reason = |catalog: &Catalog, path| catalog.usage(&caller("ann"), path, |_| 0).unwrap_err().reason();
    assert_eq!(reason(&fixture.catalog, "/d"), Some(Reason::UsageUnknown));
    fixture.ok(Change::Recount { nodes: 100 });
    fixture.ok(snapshot("ann", "/d", "new"));
    fixture.catalog = fixture.checkpointed();
    assert_eq!([fixture.used("/d"), fixture.used("/d/.snapshot/new")], [(10, 1); 2]);
    assert_eq!(reason(&fixture.catalog, "/d/.snapshot/old"), Some(Reason::UsageUnknown));
    // A restore from the older snapshot must measure it by a walk.
    fixture.ok(delete("ann", "/d/f", false));
    fixture.limit("/d", Some(9), None);
    fixture.refused_for("needs 10 more", restore_snapshot("ann", "/d", "old", "before"));
}

#[test]
fn one_record_visits_a_bounded_number_of_hard_links() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let [first, second] = ["/f", "/g"].map(|path| fixture.status_of(create("ann", path, 0o644)).node);
    let slot = |name: String, parent| crate::names::namespace::EntrySlot {
        parent,
        name: name.into(),
        existing: None,
    };
    let directory = fixture.id_of("/d");
    for number in 0..20_000 {
        fixture.catalog.namespace.add_link(first, slot(number.to_string(), directory), UnixMs(1));
    }
    fixture.ok(link("ann", second, "/h"));
    fixture.limit("/d", Some(20_000 * 300), None);
    let (pack, _) = fixture.open_pack("ann");
    let mut edits = vec![append(first, 1); 301];
    edits.push(append(second, 1));
    let done = fixture.edit("ann", pack, edits);
    assert!(matches!(done[299], Edited::Done { length: 300, .. }), "{:?}", done[299]);
    assert!(
        matches!(&done[300], Edited::Refused(error) if error.quota_violation().is_some_and(|found| found.needs == 20_000))
    );
    assert!(matches!(done[301], Edited::Refused(MasterError::Busy(_))));
    assert!(matches!(fixture.edit("ann", pack, vec![append(second, 1)])[0], Edited::Done { .. }));
    assert_eq!(fixture.used("/").0, 20_001 * 300 + 2);
}

const PATHS: [&str; 9] = ["/a", "/b", "/a/a", "/a/b", "/b/a", "/a/a/a", "/a/a/b", "/b/a/a", "/c"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn totals_equal_a_walk_after_every_record_of_an_upgrade(
        steps in proptest::collection::vec((0..15_u8, 0..PATHS.len(), 0..PATHS.len(), 1..100_u32), 1..120),
        upgrade_at in 0..60_usize,
    ) {
        let mut fixture = Fixture::at_level(levels::ERASURE_CODING);
        fixture.directories(&["/a", "/b", "/a/a"]);
        let (pack, _) = fixture.open_pack("root");
        for (index, (kind, path, other, number)) in steps.into_iter().enumerate() {
            let path = PATHS[path];
let other = PATHS[other];
let identity = caller("root");
            let node = |path| fixture.catalog.stat(&identity, path).map_or(FileId(0), |status| status.node);
            let file = node(path);
let second = node(other);
            let edit = |edits| Change::Edit { identity: identity.clone(), pack, edits, undelete_ms: DAY };
            let piece = Some(Piece { at: 0, length: number, crc: 0 });
            let make = Edit::Make { path: other.into(), replace: true, mode: 0o644, modified: None, piece };
            let change = match kind {
                _ if index == upgrade_at => raise(levels::QUOTAS),
                0 => mkdir("root", path),
                1 | 2 => edit(vec![append(file, number), make, append(file, 1)]),
                3 => edit(vec![append(file, number), append(file, 3), append(second, 5), Edit::Cut { file, length: 40 }]),
                4 | 5 => link("root", file, other),
                6 => rename("root", path, other, true),
                7 => delete("root", path, true),
                8 => restore("root", None, path, Some(other)),
                9 => copy_of(path, other),
                10 => Change::ReclaimTrash { entry: TrashId(u64::from(number % 8)), budget: number % 3 },
                11 => snapshot("root", "/", "s"),
                12 => restore_snapshot("root", "/", "s", &index.to_string()),
                _ if index > upgrade_at => Change::Recount { nodes: number % 3 },
                _ => Change::RecordTime {},
            };
            fixture.apply(change);
            fixture.check_totals();
            if index % 16 == 0 {
                fixture.catalog = fixture.checkpointed();
            }
        }
        fixture.ok(raise(levels::QUOTAS));
        fixture.ok(Change::Recount { nodes: u32::MAX });
        prop_assert_eq!(fixture.catalog.recount_cursor(), None);
        fixture.check_totals();
    }
}
