//! Tests of quotas: each way in which a tree can grow, and the changes that must succeed at the limit.

use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{Capacity, QuotaLimits};

const BYTES: &str = "/q: quota exceeded (bytes";
const INODES: &str = "/q: quota exceeded (inodes";

fn small_file(path: &str, length: u32) -> Edit {
    let piece = Some(Piece { at: 0, length, crc: 0 });
    Edit::Make { path: path.into(), replace: true, mode: 0o644, modified: None, piece }
}

impl Fixture {
    /// Returns a fixture in which `/q/f` has 90 of the 100 bytes that `/q` may hold, and `/out/f` has 11
    /// bytes.
    fn limited() -> Fixture {
        let mut fixture = Fixture::with_directories(&["/q", "/q/sub", "/out"]);
        fixture.put("ann", "/q/f", 90, false);
        fixture.put("ann", "/out/f", 11, false);
        fixture.limit("/q", Some(100), None);
        fixture
    }

    /// Returns whether a quota allows an edit.
    fn fits(&mut self, edit: Edit) -> bool {
        let (pack, _) = self.open_pack("ann");
        match self.edit("ann", pack, vec![edit]).remove(0) {
            Edited::Refused(error) => {
                assert_eq!(error.reason(), Some(Reason::QuotaExceeded), "{error}");
                false
            }
            _ => true,
        }
    }

    fn sealed_upload(&mut self, path: &str, length: u64) -> UploadId {
        let upload = self.begin("ann", path, true);
        let chunk = self.grant(upload, 0);
        self.seal(chunk, length, 0);
        upload
    }
}

#[test]
fn only_root_sets_valid_limits_on_directories() {
    let mut fixture = Fixture::limited();
    let inodes = |inodes| QuotaLimits { inodes: Some(inodes), ..QuotaLimits::default() };
    fixture.refused_for("needs root", set_quota("ann", "/q", inodes(5), true));
    fixture.refused_for("not a directory", set_quota("root", "/q/f", inodes(5), true));
    fixture.refused_for("cannot exceed", set_quota("root", "/q", inodes(QuotaLimits::MAX + 1), true));
    fixture.ok(set_quota("root", "/q", inodes(2), true));
    fixture.catalog = fixture.checkpointed();
    let all: Vec<_> = fixture.catalog.quota_limits().collect();
    assert_eq!(all, [(fixture.id_of("/q"), QuotaLimits { bytes: Some(100), ..inodes(2) })]);
    fixture.refused_for(INODES, mkdir("root", "/q/d"));
    fixture.limit("/q", None, None);
    fixture.ok(mkdir("root", "/q/d"));
}

#[test]
fn of_two_uploads_that_each_fit_only_the_first_completes() {
    let mut fixture = Fixture::limited();
    let [first, second] = ["/q/a", "/q/sub/b"].map(|path| fixture.sealed_upload(path, 10));
    let early =
        |fixture: &Fixture| fixture.catalog.check_upload_quota(fixture.catalog.upload(second).unwrap());
    assert_eq!(early(&fixture), Ok(()));
    fixture.ok(complete("ann", first, 10));
    assert!(early(&fixture).is_err());
    fixture.refused_for(
        "/q: quota exceeded (bytes: used 100 of 100, needs 10 more)",
        complete("ann", second, 10),
    );
}

#[test]
fn a_retry_gets_the_remembered_rejection() {
    let mut fixture = Fixture::limited();
    let origin = Some((ClientId(1), RequestId(1)));
    let command =
        Command { origin, at: UnixMs(1), client_time: None, change: rename("ann", "/out/f", "/q/g", false) };
    let first = fixture.catalog.apply(&command).reply;
    assert!(first.as_ref().is_err_and(|error| error.quota_violation().is_some()));
    fixture.limit("/q", None, None);
    assert_eq!(fixture.catalog.apply(&command).reply, first);
}

#[test]
fn edits_and_small_files_fit_to_the_byte() {
    let mut fixture = Fixture::limited();
    let file = fixture.id_of("/q/f");
    let piece = Piece { at: 0, length: 20, crc: 0 };
    assert!(!fixture.fits(append(file, 11)));
    assert!(!fixture.fits(Edit::Write { file, offset: 81, piece }));
    assert!(!fixture.fits(Edit::Fill { file, length: 101, piece }));
    assert!(!fixture.fits(Edit::Hole { file, offset: 0, length: 101, piece }));
    assert!(!fixture.fits(small_file("/q/g", 11)));
    assert!(fixture.fits(Edit::Write { file, offset: 79, piece }));
    assert!(fixture.fits(small_file("/q/g", 1)));
    assert_eq!(fixture.used("/q"), (100, 3));
}

#[test]
fn changes_without_net_growth_succeed_above_the_limit() {
    let mut fixture = Fixture::limited();
    fixture.limit("/q", Some(1), Some(0));
    let file = fixture.id_of("/q/f");
    assert!(fixture.fits(Edit::Write { file, offset: 80, piece: Piece { at: 0, length: 10, crc: 0 } }));
    assert!(fixture.fits(Edit::Cut { file, length: 80 }));
    assert!(fixture.fits(small_file("/q/f", 80)));
    fixture.put("ann", "/q/f", 70, true);
    fixture.ok(rename("ann", "/q/f", "/q/sub/f", false));
    fixture.ok(rename("ann", "/out/f", "/q/sub/f", true));
    fixture.ok(delete("ann", "/q/sub", true));
    assert_eq!(fixture.used("/q"), (0, 0));
}

#[test]
fn every_new_name_needs_an_inode() {
    let mut fixture = Fixture::limited();
    fixture.limit("/q", None, Some(3));
    fixture.refused_for(
        "needs 2 more",
        Change::Mkdir { identity: caller("ann"), path: "/q/a/b".into(), parents: true, mode: 0o755 },
    );
    fixture.ok(mkdir("ann", "/q/a"));
    let identity = caller("ann");
    let path = "/q/n".into();
    let target = "t".into();
    for change in [
        mkdir("ann", "/q/n"),
        create("ann", "/q/n", 0o644),
        begin("ann", "/q/n", false),
        copy_of("/out/f", "/q/n"),
        link("ann", fixture.id_of("/q/f"), "/q/n"),
        Change::MakeNode { identity, path, mode: 0o777, kind: FileKind::Link, target, options: OPTIONS },
    ] {
        fixture.refused_for(INODES, change);
    }
    assert!(!fixture.fits(small_file("/q/n", 1)));
    assert!(fixture.catalog.check_create(&caller("ann"), "/q/n", false, 0o644).is_err());
    fixture.ok(create("ann", "/q/f", 0o644));
}

#[test]
fn data_from_elsewhere_counts_in_full() {
    let mut fixture = Fixture::limited();
    let identity = caller("ann");
    let from = "/out/f".into();
    let to = "/q/n".into();
    for change in [
        rename("ann", "/out", "/q/sub/n", false),
        copy_of("/out/f", "/q/n"),
        link("ann", fixture.id_of("/out/f"), "/q/n"),
        Change::Exchange { identity: caller("ann"), first: "/q/sub".into(), second: "/out".into() },
        Change::Publish {
            identity,
            from,
            to,
            replaces: Replaces::Anything,
            notes: String::new(),
            undelete_ms: DAY,
        },
    ] {
        fixture.refused_for(BYTES, change);
    }
    fixture.ok(delete("ann", "/out", true));
    fixture.refused_for(BYTES, restore("ann", None, "/out", Some("/q/n")));
}

#[test]
fn nested_limits_all_apply_and_follow_their_directory() {
    let mut fixture = Fixture::limited();
    fixture.limit("/q/sub", Some(50), Some(7));
    assert!(!fixture.fits(small_file("/q/sub/g", 11)));
    fixture.refused_for("/q/sub: quota", rename("ann", "/q/f", "/q/sub/f", false));
    let tightest = fixture.catalog.capacities_for(&caller("eve"), fixture.id_of("/q/sub"));
    assert_eq!(tightest, Ok([Some(Capacity { limit: 100, used: 90 }), Some(Capacity { limit: 7, used: 0 })]));
    let paths = |all: Vec<cairn_core_types::message::QuotaStatus>| {
        all.into_iter().map(|status| status.path).collect::<Vec<_>>()
    };
    assert_eq!(
        paths(fixture.catalog.quotas_at(&caller("eve"), "/q/sub/absent/x").unwrap()),
        ["/q/sub", "/q"]
    );
    assert_eq!(paths(fixture.catalog.usage_summary(&caller("eve")).nearly_full), ["/q"]);
    fixture.ok(rename("ann", "/q/sub", "/moved", false));
    fixture.ok(chmod("ann", "/q", 0o700));
    assert_eq!(paths(fixture.catalog.list_quotas(&caller("eve"), None).0), ["/moved"]);
    let MasterReply::Trashed(entry) = fixture.ok(delete("ann", "/moved", true)) else { panic!() };
    assert_eq!(paths(fixture.catalog.list_quotas(&caller("root"), None).0), ["/q"]);
    fixture.ok(Change::ReclaimTrash { entry, budget: 10 });
    assert_eq!(fixture.catalog.quota_limits().count(), 1);
}

#[test]
fn a_seal_is_never_rejected_but_a_full_tree_gets_no_new_tail() {
    let mut fixture = Fixture::limited();
    let file = fixture.id_of("/q/f");
    let tail = fixture.open_tail("ann", file);
    assert_eq!(
        [9, 10].map(|length| fixture.catalog.tails_over_quota(&[tail].into(), |_| length)),
        [vec![], vec![tail]]
    );
    fixture.seal_tail(tail, 4_096);
    assert_eq!(fixture.used("/q").0, 4_186);
    fixture.refused_for(BYTES, grant_tail("ann", file));
}

#[test]
fn a_tail_cannot_be_brought_into_a_full_tree() {
    let mut fixture = Fixture::limited();
    fixture.directories(&["/logs"]);
    let [outside, inside] =
        ["/logs/log", "/q/log"].map(|path| fixture.status_of(create("ann", path, 0o644)).node);
    fixture.open_tail("ann", outside);
    fixture.open_tail("ann", inside);
    fixture.limit("/q", Some(90), None);
    fixture.refused_for(BYTES, rename("ann", "/logs", "/q/logs", false));
    fixture.refused_for(BYTES, link("ann", outside, "/q/n"));
    fixture.refused_for(BYTES, link("ann", inside, "/q/n"));
    fixture.ok(delete("ann", "/logs", true));
    fixture.refused_for(BYTES, restore("ann", None, "/logs", Some("/q/logs")));
    fixture.ok(rename("ann", "/q/log", "/q/sub/log", false));
}

#[test]
fn a_reader_cannot_block_a_writer_by_linking_its_file_into_a_full_tree() {
    let mut fixture = Fixture::limited();
    let file = fixture.status_of(create("bob", "/log", 0o644)).node;
    fixture.refused_for("ownership", link("ann", file, "/q/n"));
}

#[test]
fn an_unlinked_file_must_fit_where_it_was() {
    let mut fixture = Fixture::limited();
    let file = fixture.status_of(create("ann", "/q/sub/g", 0o644)).node;
    let identity = caller("ann");
    let path = "/q/sub/g".into();
    fixture.ok(Change::Unlink { identity, path, directory: false, keep_ms: Some(DAY), undelete_ms: DAY });
    assert!(fixture.fits(append(file, 10)));
    assert!(!fixture.fits(append(file, 1)));
    assert_eq!(fixture.used("/q").0, 90);
}

#[test]
fn the_root_has_an_implicit_limit() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(create("ann", "/f", 0o644)).node;
    let node = fixture.catalog.namespace.existing_node(file);
    fixture
        .catalog
        .namespace
        .change(file, node, UnixMs(1).into(), |_, file| file.length = QuotaLimits::MAX / 2);
    fixture.ok(link("ann", file, "/g"));
    fixture.refused_for("/: quota exceeded", link("ann", file, "/h"));
    assert!(!fixture.fits(append(file, 1)));
}

#[test]
fn the_snapshot_limit_counts_those_of_subdirectories() {
    let mut fixture = Fixture::limited();
    fixture.ok(set_quota("root", "/q", QuotaLimits { snapshots: Some(1), ..QuotaLimits::default() }, true));
    fixture.ok(snapshot("ann", "/q/sub", "one"));
    fixture.refused_for("(snapshots: used 1 of 1", snapshot("ann", "/q", "two"));
    fixture.ok(snapshot("root", "/", "above"));
    assert_eq!(fixture.catalog.all_quotas()[0].snapshots, 1);
    fixture.ok(drop_snapshot("ann", "/q/sub", "one"));
    fixture.ok(snapshot("ann", "/q", "two"));
}

#[test]
fn a_snapshot_restore_is_checked_as_a_whole_and_keeps_limited_directories() {
    let mut fixture = Fixture::limited();
    fixture.ok(snapshot("root", "/", "s"));
    fixture.ok(delete("ann", "/q/f", false));
    fixture.put("ann", "/q/g", 50, false);
    fixture.limit("/q", Some(89), None);
    fixture.refused_for("used 50 of 89, needs 40 more", restore_snapshot("root", "/", "s", "before"));
    fixture.limit("/q", Some(90), None);
    fixture.directories(&["/new"]);
    fixture.limit("/new", Some(1), None);
    fixture.refused_for("has a quota", restore_snapshot("root", "/", "s", "before"));
    fixture.limit("/new", None, None);
    fixture.ok(restore_snapshot("root", "/", "s", "before"));
    assert!(!fixture.fits(small_file("/q/g", 1)));
}

#[test]
fn only_a_buffered_batch_may_exceed_the_limit_and_only_by_68_mib() {
    let mut fixture = Fixture::limited();
    let file = fixture.catalog.stat(&caller("ann"), "/q/f").unwrap().node;
    for (is_buffered, room) in [(false, 10), (true, 10 + (68 << 20))] {
        assert!(fixture.fits(Edit::Admit { file, end: 0, appended: room, is_buffered }));
        assert!(!fixture.fits(Edit::Admit { file, end: 91, appended: room, is_buffered }));
    }
    let (pack, _) = fixture.open_pack("ann");
    let admit = Edit::Admit { file, end: 0, appended: 20, is_buffered: true };
    let append = Edit::Append { file, piece: Piece { at: 0, length: 20, crc: 0 } };
    assert!(matches!(
        fixture.edit("ann", pack, vec![admit, append.clone()])[1],
        Edited::Done { length: 110, .. }
    ));
    assert!(!fixture.fits(append));
}

#[test]
fn status_has_the_room_under_the_tightest_quota_and_names_the_outermost() {
    let mut fixture = Fixture::limited();
    fixture.put("ann", "/q/sub/f", 2, false);
    fixture.limit("/q/sub", Some(5), None);
    let stat = |path| fixture.catalog.stat(&caller("ann"), path).unwrap();
    let outer = stat("/q").node;
    for (path, expected) in [("/q/sub/f", (outer, 3)), ("/q/f", (outer, 8)), ("/out/f", (FileId(0), 0))] {
        let mut reply = MasterReply::Status(stat(path));
        fixture.catalog.fill_write_access(&mut reply, false);
        let MasterReply::Status(status) = reply else { panic!("{reply:?}") };
        assert_eq!((status.write_access.quota, status.write_access.room), expected, "{path}");
    }
}
