//! The events that changes produce, and the cursors that read them.

use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{FeedCursor, FeedEvent, FeedEventKind, FeedSettings, FeedStart};

pub(super) fn set_feed(path: &str, bytes: Option<u64>) -> Change {
    let settings = bytes.map(|bytes| FeedSettings { bytes, group: Some("anns".into()) });
    Change::SetFeed { identity: caller("root"), path: path.into(), settings }
}

pub(super) struct Consumer {
    path: &'static str,
    cursor: FeedCursor,
}

impl Consumer {
    pub(super) fn start(fixture: &mut Fixture, path: &'static str, bytes: u64) -> Consumer {
        fixture.ok(set_feed(path, Some(bytes)));
        Consumer {
            path,
            cursor: fixture.catalog.read_feed(&caller("ann"), path, FeedStart::Now, 0).unwrap().next,
        }
    }

    fn try_read(&mut self, catalog: &Catalog) -> Result<Vec<String>, MasterError> {
        let page = catalog.read_feed(&caller("ann"), self.path, FeedStart::Cursor(self.cursor), 1_000)?;
        self.cursor = page.next;
        let line = |FeedEvent { kind, path, old_path, .. }| match old_path {
            Some(old_path) => format!("{} {old_path} {path}", FeedEventKind::name(kind)),
            None => format!("{} {path}", FeedEventKind::name(kind)),
        };
        Ok(page.events.into_iter().map(line).collect())
    }

    pub(super) fn read(&mut self, fixture: &Fixture) -> Vec<String> {
        self.try_read(&fixture.checkpointed()).unwrap()
    }

    fn is_expired(&mut self, fixture: &Fixture) -> bool {
        self.try_read(&fixture.catalog).is_err_and(|error| error.reason() == Some(Reason::CursorExpired))
    }
}

fn watched() -> (Fixture, Consumer) {
    let mut fixture = Fixture::with_directories(&["/d", "/other"]);
    let consumer = Consumer::start(&mut fixture, "/d", 1 << 20);
    (fixture, consumer)
}

#[test]
fn names_report_their_creation_changes_and_deletion() {
    let (mut fixture, mut feed) = watched();
    fixture.ok(Change::Mkdir { identity: caller("ann"), path: "/d/a/b".into(), parents: true, mode: 0o755 });
    fixture.put("ann", "/d/a/f", 10, false);
    fixture.ok(chmod("ann", "/d/a/f", 0o600));
    fixture.refused(chmod("bob", "/d/a/f", 0o666));
    fixture.empty_file("/other/unwatched");
    fixture.ok(chmod("ann", "/d", 0o750));
    assert_eq!(
        feed.read(&fixture),
        ["create a", "create a/b", "create a/f", "attributes a/f", "attributes "]
    );
    fixture.ok(rename("ann", "/d/a", "/d/z", false));
    fixture.empty_file("/d/g");
    fixture.ok(rename("ann", "/d/g", "/d/z/f", true));
    fixture.discard("/d/z");
    fixture.empty_trash();
    assert_eq!(feed.read(&fixture), ["rename a z", "create g", "delete z/f", "rename g z/f", "delete z"]);
}

#[test]
fn move_across_the_edge_of_a_feed_is_a_deletion_or_a_creation() {
    let (mut fixture, mut outer) = watched();
    fixture.directories(&["/d/inner", "/d/tree", "/d/tree/leaf"]);
    let mut inner = Consumer::start(&mut fixture, "/d/inner", 1 << 20);
    outer.read(&fixture);
    fixture.ok(rename("ann", "/d/tree", "/d/inner/tree", false));
    fixture.ok(rename("ann", "/d/inner/tree", "/other/tree", false));
    assert_eq!(outer.read(&fixture), ["rename tree inner/tree", "delete inner/tree"]);
    assert_eq!(inner.read(&fixture), ["create tree", "rescan tree", "delete tree"]);
}

#[test]
fn record_of_edits_reports_one_write_for_each_name() {
    let (mut fixture, mut feed) = watched();
    let file = fixture.empty_file("/d/f");
    fixture.link_to("/d/f", "/d/g");
    fixture.link_to("/d/f", "/other/h");
    let (pack, _) = fixture.open_pack("ann");
    fixture.edit("ann", pack, vec![append(file, 5), append(file, 5)]);
    assert_eq!(feed.read(&fixture), ["create f", "create g", "write f", "write g"]);
    let log = fixture.empty_file("/d/log");
    let tail = fixture.open_tail("ann", log);
    fixture.seal_tail(tail, 3);
    assert_eq!(feed.read(&fixture), ["create log", "write log", "write log"]);
}

#[test]
fn write_to_a_file_with_thousands_of_names_is_a_rescan_of_the_feeds_above_it() {
    let (mut fixture, mut unaffected) = watched();
    let file = fixture.empty_file("/other/f");
    (0..2_000).for_each(|n| fixture.link_to("/other/f", &format!("/other/{n}")));
    let mut affected = Consumer::start(&mut fixture, "/other", 1 << 20);
    let (pack, _) = fixture.open_pack("ann");
    fixture.edit("ann", pack, vec![append(file, 5)]);
    assert_eq!(affected.read(&fixture), ["rescan "]);
    assert_eq!(unaffected.read(&fixture), [""; 0]);
}

#[test]
fn unnamed_file_is_reported_when_it_is_linked() {
    let (mut fixture, mut feed) = watched();
    let make = Change::MakeUnnamed {
        identity: caller("ann"),
        directory: "/d".into(),
        mode: 0o600,
        options: OPTIONS,
    };
    let file = fixture.status_of(make).node;
    assert_eq!(feed.read(&fixture), [""; 0]);
    fixture.ok(link("ann", file, "/d/named"));
    assert_eq!(feed.read(&fixture), ["create named"]);
}

#[test]
fn exchange_and_restore_ask_for_a_rescan() {
    let (mut fixture, mut outer) = watched();
    fixture.directories(&["/d/a", "/d/b", "/d/inner"]);
    let mut inner = Consumer::start(&mut fixture, "/d/inner", 1 << 20);
    fixture.ok(snapshot("ann", "/d", "before"));
    outer.read(&fixture);
    fixture.ok(Change::Exchange { identity: caller("ann"), first: "/d/a".into(), second: "/d/b".into() });
    assert_eq!(outer.read(&fixture), ["rescan b", "rescan a"]);
    fixture.ok(restore_snapshot("ann", "/d", "before", "after"));
    assert_eq!(outer.read(&fixture), ["rescan "]);
    assert_eq!(inner.read(&fixture), ["rescan "]);
}

#[test]
fn cursor_expires_rather_than_skip_an_event() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let mut slow = Consumer::start(&mut fixture, "/d", 100);
    let mut fast = Consumer { ..slow };
    for index in 0..10 {
        fixture.empty_file(&format!("/d/{index}"));
        assert_eq!(fast.read(&fixture), [format!("create {index}")]);
    }
    assert!(slow.is_expired(&fixture));
    assert!(fixture.catalog.list_feeds(&caller("root"))[0].used_bytes <= 100);

    fixture.ok(Change::Accept { drawn: 7 });
    assert!(fast.is_expired(&fixture));
    let mut earlier = Consumer::start(&mut fixture, "/d", 100);
    fixture.ok(set_feed("/d", None));
    assert!(fixture.catalog.list_feeds(&caller("root")).is_empty());
    fixture.ok(set_feed("/d", Some(100)));
    assert!(earlier.is_expired(&fixture));
}

#[test]
fn feeds_are_limited_to_their_readers_their_memory_and_their_directory() {
    let (mut fixture, _) = watched();
    let denied = fixture.catalog.read_feed(&caller("bob"), "/d", FeedStart::Oldest, 1);
    assert!(matches!(denied, Err(MasterError::PermissionDenied { .. })));
    assert_eq!(fixture.catalog.list_feeds(&caller("bob")), []);
    fixture
        .refused_for("root", Change::SetFeed { identity: caller("ann"), path: "/d".into(), settings: None });
    fixture.refused_for("1 GiB", set_feed("/other", Some(1 << 30)));
    fixture.erase("/d");
    fixture.ok(set_feed("/other", Some(1 << 30)));
}

#[test]
fn feed_in_the_trash_ends_only_when_another_needs_its_share() {
    let mut fixture = Fixture::with_directories(&["/a", "/b", "/c"]);
    let has_feed =
        |fixture: &Fixture, directory| fixture.catalog.feeds.directories().any(|id| id == directory);
    let deleted = fixture.id_of("/a");
    fixture.ok(set_feed("/a", Some(1 << 29)));
    fixture.discard("/a");
    fixture.ok(set_feed("/b", Some(1 << 29)));
    assert!(has_feed(&fixture, deleted));
    fixture.ok(set_feed("/c", Some(1 << 29)));
    assert!(!has_feed(&fixture, deleted));
    fixture.refused(set_feed("/", Some(1)));
}
