//! Tests of precise timestamps, exchanges, holes, unnamed and held files, and files with many hard links.

use super::*;
use cairn_core_types::message::Hold;
use cairn_core_types::time::UnixNs;

const ZEROS: Piece = Piece { at: 0, length: 10, crc: 0 };

impl Fixture {
    fn at_time(&mut self, nanos: i128, change: Change) {
        let time = Some(UnixNs::from_nanos(nanos));
        self.catalog
            .apply(&Command { origin: None, at: UnixMs(self.now), client_time: time, change })
            .reply
            .unwrap();
    }

    /// Returns the modification time and the change time in nanoseconds.
    fn times(&self, path: &str) -> (i128, i128) {
        let status = self.status_at(path);
        (status.modified_at().as_nanos(), status.changed_at().as_nanos())
    }

    /// Returns whether the hold was granted.
    fn hold(&mut self, user: &str, holder: FileId, file: FileId, is_writable: bool) -> bool {
        let identity = caller(user);
        let hold = vec![Hold { file, is_writable }];
        self.ok(Change::HoldFiles { identity, holder, hold, release: Vec::new() })
            == MasterReply::Held { refused: Vec::new() }
    }

    fn may_read(&self, user: &str, file: FileId) -> bool {
        self.catalog
            .plan_by_content_id(&caller(user), file, 0, 9, 9)
            .is_ok_and(|plan| !plan.extents.is_empty())
    }
}

fn move_replacing(from: &str, to: &str) -> Change {
    Change::Move {
        identity: caller("ann"),
        from: from.into(),
        to: to.into(),
        replace: true,
        keep_ms: None,
        undelete_ms: DAY,
    }
}

fn exchange(user: &str, first: &str, second: &str) -> Change {
    Change::Exchange { identity: caller(user), first: first.into(), second: second.into() }
}

#[test]
fn the_clients_clock_sets_every_timestamp() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.at_time(11, create("ann", "/d/f", 0o644));
    assert_eq!((fixture.times("/d"), fixture.times("/d/f")), ((11, 11), (11, 11)));
    let set = |file, nanos| Change::SetAttributesNs {
        identity: caller("ann"),
        file,
        mode: None,
        owner: None,
        group: None,
        modified: UnixNs::from_nanos(nanos),
    };
    let directory = fixture.status_at("/d").node;
    let file = fixture.status_at("/d/f").node;
    fixture.at_time(12, set(file, -1_500_000_001));
    fixture.at_time(13, set(directory, 1 << 62));
    assert_eq!((fixture.times("/d"), fixture.times("/d/f")), ((1 << 62, 13), (-1_500_000_001, 12)));
    assert_eq!(fixture.status_at("/d/f").modified, UnixMs(0), "released clients see a rounded time");
    fixture.at_time(14, move_replacing("/d/f", "/d/g"));
    assert_eq!((fixture.times("/d"), fixture.times("/d/g")), ((14, 14), (-1_500_000_001, 14)));
    fixture.at_time(15, Change::Link { identity: caller("ann"), file, to: "/h".into() });
    assert_eq!(fixture.times("/d/g"), (-1_500_000_001, 15));
    assert_eq!(fixture.times("/d"), (14, 14), "a link elsewhere does not change the first name's directory");
    fixture.at_time(16, set(file, 1 << 62));
    fixture.at_time(17_000_000, move_replacing("/h", "/i"));
    assert_eq!(
        fixture.times("/i"),
        (1 << 62, 17_000_000),
        "a whole millisecond, before the modification time"
    );
    fixture.checkpointed();
}

#[test]
fn a_clients_time_is_logged_only_if_it_is_plausible_and_all_masters_can_read_it() {
    let is_logged = |fixture: &Fixture, seconds| {
        let time = Some(UnixNs { seconds, nanos: 1 });
        let mut command =
            Command { origin: None, at: UnixMs(9_000_000), client_time: time, change: Change::Start {} };
        fixture.catalog.drop_unusable_times(&mut command);
        command.client_time.is_some()
    };
    assert_eq!(
        [5_000, 8_000, 12_000, 13_000].map(|seconds| is_logged(&Fixture::at_latest_level(), seconds)),
        [false, true, true, false]
    );
    let mut old = Fixture::at_level(levels::ERASURE_CODING);
    assert!(!is_logged(&old, 9_000));
    old.ok(create("ann", "/f", 0o644));
    old.ok(move_replacing("/f", "/g"));
    assert_eq!(old.status_at("/g").changed, UnixMs(0), "released records keep their meaning");
}

#[test]
fn exchange_swaps_entries_of_any_type() {
    let mut fixture = Fixture::with_directories(&["/a", "/a/d", "/a/d/e", "/b"]);
    fixture.put("ann", "/b/f", 9, false);
    let directory = fixture.status_at("/a/d").node;
    let file = fixture.status_at("/b/f").node;
    fixture.refused_for("itself", exchange("ann", "/a/d/e", "/a"));
    fixture.refused_for("itself", exchange("ann", "/a", "/a/d/e"));
    fixture.refused(exchange("ann", "/a/d", "/b/missing"));
    fixture.refused(exchange("bob", "/a/d", "/b/f"));
    let counts = fixture.catalog.counts();
    fixture.ok(exchange("ann", "/a/d", "/b/f"));
    assert_eq!((fixture.status_at("/b/f").node, fixture.status_at("/a/d").node), (directory, file));
    assert!(fixture.status_at("/b/f/e").directory);
    assert_eq!(fixture.catalog.counts(), counts);
}

#[test]
fn holes_are_counted_until_they_are_overwritten() {
    let mut fixture = Fixture::at_latest_level();
    let chunks = fixture.put("ann", "/f", 5_000, false);
    let file = fixture.status_at("/f").node;
    let (pack, _) = fixture.open_pack("ann");
    let mut edit = |edit| {
        assert!(matches!(fixture.edit("ann", pack, vec![edit])[..], [Edited::Done { .. }]));
        let status = fixture.status_at("/f");
        (status.length, status.holes)
    };
    assert_eq!(edit(Edit::Hole { file, offset: 4_000, length: 1_005, piece: ZEROS }), (5_005, 1_005));
    assert_eq!(edit(Edit::Fill { file, length: 5_100, piece: ZEROS }), (5_100, 1_100));
    assert_eq!(edit(Edit::Write { file, offset: 3_996, piece: Piece { at: 10, ..ZEROS } }), (5_100, 1_094));
    assert_eq!(edit(Edit::Cut { file, length: 4_010 }), (4_010, 4));
    assert_eq!(fixture.catalog.chunk(chunks[1]), None, "the punched chunk is freed");
    fixture.check_consistency();
}

#[test]
fn a_held_file_outlives_its_tree_until_the_last_hold_ends() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let held = fixture.put("ann", "/d/f", 9, false);
    let other = fixture.put("ann", "/d/g", 9, false);
    let file = fixture.status_at("/d/f").node;
    let anns_pack = fixture.pack("ann");
    let bobs_pack = fixture.pack("bob");
    fixture.ok(Change::Chmod { identity: caller("ann"), path: "/d/f".into(), mode: 0o644 });
    assert!(!fixture.hold("bob", bobs_pack, file, true));
    assert!(fixture.hold("bob", bobs_pack, file, false) && fixture.hold("ann", anns_pack, file, true));
    fixture.ok(Change::Chmod { identity: caller("ann"), path: "/d/f".into(), mode: 0 });
    fixture.ok(Change::Delete {
        identity: caller("ann"),
        path: "/d".into(),
        recursive: true,
        undelete_ms: 0,
    });
    assert_eq!(fixture.catalog.stat_file(&caller("bob"), file).unwrap().names, 0, "while in the trash");
    assert_eq!(fixture.empty_trash(), other);
    assert_eq!(["ann", "bob", "eve"].map(|user| fixture.may_read(user, file)), [true, true, false]);
    assert_eq!(fixture.catalog.stat_file(&caller("bob"), file).unwrap().names, 0);
    assert!(matches!(
        fixture.edit("bob", bobs_pack, vec![Edit::Cut { file, length: 1 }])[..],
        [Edited::Refused(_)]
    ));
    fixture.refused(Change::Link { identity: caller("ann"), file, to: "/again".into() });
    fixture.checkpointed();

    fixture.ok(Change::HoldFiles {
        identity: caller("ann"),
        holder: anns_pack,
        hold: Vec::new(),
        release: vec![file],
    });
    assert_eq!(fixture.empty_trash(), []);
    assert_eq!(["ann", "bob"].map(|user| fixture.may_read(user, file)), [false, true]);
    fixture.ok(Change::EndPack { identity: caller("bob"), pack: bobs_pack });
    assert_eq!(fixture.empty_trash(), held);
    assert_eq!(fixture.catalog.counts().trash, 0);
}

#[test]
fn a_writable_hold_survives_a_change_of_owner() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.put("ann", "/d/f", 9, false);
    let file = fixture.status_at("/d/f").node;
    let pack = fixture.pack("ann");
    assert!(fixture.hold("ann", pack, file, true));
    for path in ["/d", "/d/f"] {
        fixture.ok(Change::Chown {
            identity: caller("root"),
            path: path.into(),
            owner: Some("root".into()),
            group: None,
        });
        fixture.ok(Change::Chmod { identity: caller("root"), path: path.into(), mode: 0o700 });
    }
    assert!(matches!(
        fixture.edit("ann", pack, vec![Edit::Cut { file, length: 1 }])[..],
        [Edited::Done { .. }]
    ));
}

#[test]
fn an_unnamed_file_can_be_linked_by_its_owner() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let before = fixture.status_at("/d");
    let make = |user| Change::MakeUnnamed {
        identity: caller(user),
        directory: "/d".into(),
        mode: 0o666,
        options: OPTIONS,
    };
    fixture.refused(make("bob"));
    let linked = fixture.status_of(make("ann"));
    let dropped = fixture.status_of(make("ann"));
    assert_eq!((linked.names, fixture.status_at("/d")), (0, before));
    let file = linked.node;
    let pack = fixture.pack("ann");
    assert!(fixture.hold("ann", pack, file, true));
    fixture.empty_trash();
    assert!(fixture.catalog.stat_file(&caller("ann"), dropped.node).is_err());
    fixture.refused(Change::Link { identity: caller("bob"), file, to: "/f".into() });
    assert_eq!(fixture.status_of(Change::Link { identity: caller("ann"), file, to: "/d/f".into() }).names, 1);
    fixture.ok(Change::EndPack { identity: caller("ann"), pack });
    fixture.empty_trash();
    assert_eq!((fixture.status_at("/d/f").node, fixture.catalog.counts().trash), (file, 0));
}

#[test]
fn the_link_count_stays_exact_beyond_a_thousand_names() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = fixture.status_of(create("ann", "/f", 0o644)).node;
    let link = |n: u32| Change::Link { identity: caller("ann"), file, to: format!("/d/{n}") };
    for n in 2..=1_100 {
        assert_eq!(fixture.status_of(link(n)).names, n);
    }
    fixture.ok(move_replacing("/d/2", "/g"));
    fixture.ok(unlink("ann", "/d/3", false));
    assert_eq!(fixture.status_at("/f").names, 1_099);
    fixture.ok(Change::Delete {
        identity: caller("ann"),
        path: "/d".into(),
        recursive: true,
        undelete_ms: 0,
    });
    fixture.empty_trash();
    assert_eq!(fixture.status_at("/f").names, 2);
}
