//! Tests of restores that take several records.

use super::*;
use crate::restores::{ENTRIES_AT_ONCE, restore_pending};
use cairn_core_types::levels;
use cairn_core_types::message::MasterRequest;

const REQUEST: (ClientId, RequestId) = (ClientId(5), RequestId(1));

impl Fixture {
    /// Returns a catalog whose directory `/p/d` differs from its snapshot `s` in every way, and in too many
    /// entries for one record.
    fn with_large_difference(level: u32) -> Fixture {
        let mut fixture = Fixture::at_level(level);
        fixture.directories(&["/p", "/p/d", "/p/d/gone", "/p/d/gone/below", "/p/d/stays", "/other"]);
        for number in 0..ENTRIES_AT_ONCE.get() {
            fixture.ok(create("ann", &format!("/p/d/gone/below/{number}"), 0o644));
        }
        for name in ["gone/linked", "stays/replaced", "stays/same", "moved"] {
            fixture.put("ann", &format!("/p/d/{name}"), 10, false);
        }
        fixture.link_to("/p/d/gone/linked", "/p/d/gone/twin");
        fixture.link_to("/p/d/stays/same", "/other/twin");
        fixture.ok(snapshot("ann", "/p/d", "s"));
        fixture.ok(delete("ann", "/p/d/gone", true));
        fixture.put("ann", "/p/d/stays/replaced", 20, true);
        fixture.ok(rename("ann", "/p/d/moved", "/p/d/stays/arrived", false));
        fixture.directories(&["/p/d/new", "/p/d/new/below"]);
        fixture
    }

    fn request(&mut self, change: Change) -> Result<MasterReply, MasterError> {
        self.now += 1;
        self.catalog
            .apply(&Command { origin: Some(REQUEST), at: UnixMs(self.now), change, client_time: None })
            .reply
    }

    /// Applies one step to the catalog as a checkpoint restores it.
    fn continue_restore(&mut self) {
        self.catalog = self.checkpointed();
        self.ok(Change::ContinueRestore { entries: 100 });
    }

    fn finish_restore(&mut self) -> usize {
        let mut steps = 0;
        while self.catalog.is_restoring() {
            self.continue_restore();
            steps += 1;
        }
        self.check_consistency();
        steps
    }
}

fn roll_back() -> Change {
    restore_snapshot("ann", "/p/d", "s", "before")
}

#[test]
fn large_restore_takes_steps_and_ends_like_one_record_of_the_previous_level() {
    let mut previous = Fixture::with_large_difference(levels::DURABILITY);
    assert_eq!(
        (previous.request(roll_back()), previous.catalog.is_restoring()),
        (Ok(MasterReply::Done), false)
    );

    let mut fixture = Fixture::with_large_difference(levels::LARGE_RESTORES);
    assert_eq!([(); 2].map(|()| fixture.request(roll_back())), [(); 2].map(|()| Err(restore_pending())));
    assert!(fixture.finish_restore() > ENTRIES_AT_ONCE.get() / 100);
    assert_eq!(fixture.request(roll_back()), Ok(MasterReply::Done));
    assert_eq!(fixture.describe_tree("/p/d"), previous.describe_tree("/p/d"));
    assert_eq!(fixture.describe_tree("/p/d").len(), ENTRIES_AT_ONCE.get() + 9);
    assert_eq!(
        (fixture.trash_of("ann"), fixture.used("/p")),
        (previous.trash_of("ann"), previous.used("/p"))
    );
}

#[test]
fn large_restore_that_fails_late_changes_nothing() {
    type Setup = fn(&mut Fixture);
    let obstacles: [(&str, Setup); 2] = [
        ("quota", |fixture| fixture.limit("/p", None, Some(100))),
        ("denied", |fixture| {
            fixture.ok(drop_snapshot("ann", "/p/d", "s"));
            fixture.ok(restore("ann", None, "/p/d/gone", None));
            fixture.finish_restore();
            fixture.ok(chown("root", "/p/d/gone/twin", Some("bob"), None));
            fixture.ok(snapshot("ann", "/p/d", "s"));
            fixture.ok(delete("ann", "/p/d/gone", true));
        }),
    ];
    for (reason, obstacle) in obstacles {
        let mut fixture = Fixture::with_large_difference(levels::LARGE_RESTORES);
        obstacle(&mut fixture);
        let before = fixture.catalog.namespace_digest();
        assert_eq!(fixture.request(roll_back()), Err(restore_pending()));
        fixture.finish_restore();
        let error = fixture.request(roll_back()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(fixture.catalog.namespace_digest(), before);
    }
}

#[test]
fn requests_that_could_observe_a_large_restore_wait_for_it() {
    let mut fixture = Fixture::with_large_difference(levels::LARGE_RESTORES);
    fixture.limit("/p", None, Some(10_000));
    assert_eq!(fixture.request(roll_back()), Err(restore_pending()));
    while fixture.catalog.stat(&caller("ann"), "/p/d/gone").is_err() {
        fixture.continue_restore();
    }
    let stat = |path: &str| MasterRequest::Stat { path: path.into() };
    let list = |path: &str| MasterRequest::List { path: path.into(), after: None, limit: 9 };
    for (read, must_wait) in [
        (stat("/p/d/gone/twin"), true),
        (stat("/other/twin"), true),
        (list("/p"), true),
        (MasterRequest::Usage { path: "/".into() }, true),
        (stat("/p"), false),
        (list("/"), false),
    ] {
        assert_eq!(fixture.catalog.check_read_against_restore(&read).is_err(), must_wait, "{read}");
    }
    for change in [
        mkdir("ann", "/p/d/x"),
        mkdir("ann", "/p/under-the-same-quota"),
        rename("ann", "/p", "/q", false),
        snapshot("root", "/", "all"),
        drop_snapshot("ann", "/p/d", "s"),
        restore("ann", None, "/p/d/new", Some("/other/new")),
    ] {
        let command = Command { origin: None, at: UnixMs(fixture.now), change, client_time: None };
        assert_eq!(fixture.catalog.apply(&command).reply, Err(restore_pending()), "{command:?}");
    }
    fixture.directories(&["/other/free"]);
    fixture.finish_restore();
    fixture.directories(&["/p/d/x"]);
}

#[test]
fn large_tree_from_the_trash_is_inaccessible_until_all_its_change_times_are_set() {
    let mut fixture = Fixture::with_large_difference(levels::LARGE_RESTORES);
    fixture.ok(restore("ann", None, "/p/d/gone", None));
    let restored_at = fixture.status_at("/p/d/gone").changed;
    assert!(fixture.status_at("/p/d/gone/twin").changed < restored_at);
    let stat = MasterRequest::Stat { path: "/p/d/gone/twin".into() };
    assert_eq!(fixture.catalog.check_read_against_restore(&stat), Err(restore_pending()));
    fixture.finish_restore();
    for path in ["/p/d/gone/twin", "/p/d/gone/below/99"] {
        assert_eq!(fixture.status_at(path).changed, restored_at);
    }
}
