//! Tests of granting delegations, and of applying the steps of their holders.

use super::*;
use cairn_core_types::message::{Changed, DelegatedChange, LockKind, MAX_STEPS, Numbers, SKEW_MS, Step};
use cairn_core_types::path::numbered;

fn step(number: u64, change: DelegatedChange) -> Step {
    Step { number: FileId(number), at: UnixMs(0), change, precise: None }
}

fn steps(client: u64, holder: FileId, first: u64, steps: Vec<Step>) -> Change {
    let identity = caller("ann");
    let client = ClientId(client);
    Change::Changes {
        identity,
        client,
        holder,
        pack: FileId(0),
        first,
        steps,
        options: OPTIONS,
        undelete_ms: DAY,
    }
}

fn send(fixture: &mut Fixture, change: Change) -> Changed {
    let MasterReply::Changed(changed) = fixture.ok(change) else { panic!() };
    *changed
}

fn request_tree(directory: FileId, holder: FileId) -> Change {
    steps(1, holder, 0, vec![step(0, DelegatedChange::BorrowTree { directory, host: "host".into() })])
}

/// Delegates `path` to a new holder. Returns the holder, the directory and the first reserved id.
fn delegate(fixture: &mut Fixture, path: &str) -> (FileId, FileId, u64) {
    let directory = fixture.id_of(path);
    let changed = send(fixture, request_tree(directory, FileId(0)));
    (changed.loan.unwrap().holder, directory, changed.numbers[0].from)
}

fn make(directory: FileId, number: u64) -> Step {
    let path = format!("{}/{number}", numbered(directory));
    step(number, DelegatedChange::Make { path, mode: 0o644, kind: FileKind::Regular, target: String::new() })
}

#[test]
fn a_holder_is_a_pack_and_its_delegations_end_with_it() {
    let mut fixture = Fixture::with_directories(&["/a", "/b", "/c"]);
    let [a, b] = ["/a", "/b"].map(|path| fixture.id_of(path));
    let begun = fixture.events(request_tree(a, FileId(0)));
    let holder = fixture.catalog.packs().next().unwrap();
    assert_eq!(begun, [Event::PackBegun(holder)]);
    assert_eq!(fixture.events(request_tree(b, holder)), []);
    let (other, c, _) = delegate(&mut fixture, "/c");
    assert_eq!(fixture.catalog.holder_names(holder), Some(("host", "ann")));
    assert!(fixture.catalog.may_block_others(holder));
    fixture.refused_for("gone", steps(2, holder, 0, vec![]));
    assert_eq!(fixture.catalog.active_holders(), 2);
    fixture.ok(end_pack(holder));
    assert_eq!(
        [a, b, c].map(|id| fixture.catalog.check(&request_tree(id, FileId(0))).is_ok()),
        [true, true, false]
    );
    fixture.ok(Change::RevokeDelegations { holder: other });
    assert_eq!(fixture.catalog.active_holders(), 0);
    assert!(fixture.catalog.holders().map(|status| (status.holder, status.is_revoked)).eq([(other, true)]));
    fixture.ok(end_pack(other));
    assert!(fixture.catalog.delegations.is_empty() && fixture.catalog.revoked.is_empty());
}

#[test]
fn steps_are_applied_once_and_in_order_with_reserved_ids() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let (holder, directory, from) = delegate(&mut fixture, "/d");
    let batch = |first: u64, end: u64| {
        steps(1, holder, first, (first..end).map(|n| make(directory, from + n)).collect())
    };
    fixture.refused_for("out of order", batch(1, 2));
    fixture.refused_for("at most", batch(0, MAX_STEPS as u64 + 1));
    send(&mut fixture, batch(0, 2));
    let changed = send(&mut fixture, batch(1, 3));
    assert_eq!((changed.done, changed.refusal, changed.recall), (3, None, false));
    assert_eq!(changed.numbers, [Numbers { from: from + 3, to: from + 256 }]);
    for number in [from + 2, from + 256] {
        let changed =
            send(&mut fixture, steps(1, holder, 3, vec![make(directory, number), make(directory, from + 3)]));
        assert!(changed.refusal.unwrap().to_string().contains("not reserved"));
        assert_eq!((changed.done, fixture.catalog.counts().files), (3, 3));
    }
}

#[test]
fn reserved_ids_are_topped_up_to_cover_four_requests_like_the_last() {
    // The number of steps, the ids skipped before them, and the sizes of the reserved ranges afterwards.
    let cases: [(u64, u64, &[u64]); 5] =
        [(1, 127, &[128]), (1, 128, &[127, 256]), (1, 255, &[256]), (51, 0, &[205]), (52, 0, &[204, 416])];
    for (count, skipped, sizes) in cases {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (holder, directory, from) = delegate(&mut fixture, "/d");
        let batch = (0..count).map(|n| make(directory, from + skipped + n)).collect();
        let changed = send(&mut fixture, steps(1, holder, 0, batch));
        assert_eq!(changed.numbers.iter().map(|own| own.to - own.from).collect::<Vec<_>>(), sizes);
    }
}

#[test]
fn the_time_of_a_step_is_used_only_within_the_allowed_clock_skew() {
    for (skew, is_used) in [(SKEW_MS, true), (SKEW_MS + 1, false)] {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (holder, directory, from) = delegate(&mut fixture, "/d");
        let at = UnixMs(fixture.now + 1 + skew);
        send(&mut fixture, steps(1, holder, 0, vec![Step { at, ..make(directory, from) }]));
        let status = fixture.catalog.stat_file(&caller("ann"), FileId(from)).unwrap();
        assert_eq!(status.modified, if is_used { at } else { UnixMs(fixture.now) });
    }
}

#[test]
fn steps_outside_the_holders_directories_are_rejected() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub", "/other"]);
    let [inside, outside] = ["/d/f", "/other/f"].map(|path| fixture.empty_file(path));
    let (_, other, _) = delegate(&mut fixture, "/other");
    let (holder, directory, from) = delegate(&mut fixture, "/d");
    let path = |directory, name: &str| format!("{}/{name}", numbered(directory));
    let rename = |from, to| DelegatedChange::Move { from, to, keep_ms: None };
    let cut = |file| Edit::Cut { file, length: 0 };
    for change in [
        make(other, from).change,
        DelegatedChange::Unlink { path: path(other, "f"), directory: false, keep_ms: None },
        rename(path(other, "f"), path(directory, "g")),
        rename(path(directory, "f"), path(other, "g")),
        rename(path(directory, "sub"), path(directory, "g")),
        DelegatedChange::Attributes {
            file: outside,
            mode: Some(0),
            owner: None,
            group: None,
            modified: None,
        },
        DelegatedChange::Edits { edits: vec![cut(inside), cut(outside)] },
        DelegatedChange::Edits { edits: vec![Edit::Guard { file: inside, holder }] },
    ] {
        let changed = send(&mut fixture, steps(1, holder, 0, vec![step(from, change.clone())]));
        assert!(
            changed.refusal.is_some_and(|error| error.to_string().contains("outside the holder's")),
            "{change:?}"
        );
    }
}

#[test]
fn a_tree_is_delegated_only_if_the_holder_can_handle_every_node_alone() {
    let obstacles: [fn(&mut Fixture, FileId) -> Change; 9] = [
        |_, _| chown("root", "/d", Some("bob"), None),
        |_, _| chown("root", "/d/sub/f", Some("bob"), None),
        |_, _| chmod("ann", "/d/sub", 0o300),
        |_, _| set_class("ann", "/d/sub/f", Some(standard(2))),
        |_, _| snapshot("ann", "/d/sub", "s"),
        |_, file| grant_tail("ann", file),
        |_, file| Change::Link { identity: caller("ann"), file, to: "/link".into() },
        |fixture, file| set_lock(fixture.pack("ann"), file, range_lock(LockKind::Shared, 0, 0)),
        |fixture, _| request_tree(fixture.id_of("/d/sub"), FileId(0)),
    ];
    for obstacle in obstacles {
        let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
        let file = fixture.empty_file("/d/sub/f");
        let top = fixture.id_of("/d");
        assert_eq!(fixture.catalog.check(&request_tree(top, FileId(0))), Ok(()));
        let change = obstacle(&mut fixture, file);
        fixture.ok(change.clone());
        assert_eq!(fixture.catalog.check(&request_tree(top, FileId(0))), Err(not_delegated()), "{change:?}");
    }
}
