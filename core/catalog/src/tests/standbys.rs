//! The transitions of a standby, and the rules that protect it.

mod bad_days;

use super::feeds::Consumer;
use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{FencingToken, QuotaLimits, StandbyAction};

fn standby(identity: &Identity, action: StandbyAction) -> Change {
    Change::Standby { identity: identity.clone(), path: "/d".into(), action }
}

fn begin_cycle(mirror: &Identity, base: Option<&str>, next: &str, rewind: bool) -> Change {
    standby(mirror, StandbyAction::Begin { base: base.map(String::from), next: next.into(), rewind })
}

fn make_directory(identity: &Identity, path: &str) -> Change {
    Change::Mkdir { identity: identity.clone(), path: path.into(), parents: false, mode: 0o777 }
}

fn commit(mirror: &Identity, directories: u64) -> Change {
    standby(mirror, StandbyAction::Commit { bytes: 0, files: 0, directories })
}

impl Fixture {
    fn act(&mut self, action: StandbyAction) -> MasterReply {
        self.ok(standby(&caller("root"), action))
    }

    fn claim(&mut self) -> Identity {
        let MasterReply::Standbys { standbys, .. } = self.act(StandbyAction::Claim) else { panic!() };
        FencingToken(standbys[0].token.unwrap()).identity()
    }

    #[track_caller]
    fn reason_against(&mut self, change: Change) -> Option<Reason> {
        self.apply(change).reply.unwrap_err().reason()
    }
}

/// Returns a standby `/d` that has published `a` as `.mirror-1`, and the mirror of an open cycle that has
/// added `b`.
fn updating() -> (Fixture, Identity) {
    let mut fixture = Fixture::with_directories(&["/other"]);
    fixture.act(StandbyAction::Create);
    let mirror = fixture.claim();
    fixture.ok(begin_cycle(&mirror, None, ".mirror-1", false));
    fixture.ok(make_directory(&mirror, "/d/a"));
    fixture.ok(commit(&mirror, 1));
    let mirror = fixture.claim();
    fixture.ok(begin_cycle(&mirror, Some(".mirror-1"), ".mirror-2", false));
    fixture.ok(make_directory(&mirror, "/d/b"));
    (fixture, mirror)
}

#[test]
fn readers_see_only_what_is_published() {
    let (mut fixture, mirror) = updating();
    let mut feed = Consumer::start(&mut fixture, "/", 1 << 20);
    let id = fixture.id_of("/d");
    let unpublished = fixture.catalog.stat(&mirror, "/d/b").unwrap().node;
    fixture.catalog = fixture.checkpointed();
    fixture.ok(make_directory(&mirror, "/d/c"));
    assert_eq!(fixture.names("/d"), ["a"]);
    assert_eq!(fixture.catalog.list(&caller("ann"), "/", None, 1).unwrap().entries[0].length, 1);
    assert_eq!(fixture.catalog.stat_file(&caller("ann"), id).unwrap().length, 1);
    assert!(fixture.catalog.stat_file(&caller("ann"), unpublished).is_err());
    fixture.refused_for("but its source has", commit(&mirror, 2));
    assert_eq!(feed.read(&fixture), [""; 0]);

    fixture.ok(commit(&mirror, 3));
    assert_eq!(fixture.names("/d"), ["a", "b", "c"]);
    assert_eq!(fixture.names("/d/.snapshot"), [".mirror-1", ".mirror-2"]);
    assert_eq!(fixture.id_of("/d"), id);
    assert_eq!(feed.read(&fixture), ["rescan d"]);
}

#[test]
fn only_the_newest_mirror_changes_a_standby_and_nothing_else() {
    let (mut fixture, first) = updating();
    fixture.empty_file("/other/f");
    for change in [
        mkdir("root", "/d/x"),
        chmod("root", "/d", 0o700),
        rename("root", "/other/f", "/d/f", false),
        rename("root", "/d", "/e", false),
        concat("root", &["/other/f"], "/d/f", false),
        restore_snapshot("root", "/d", ".mirror-1", "kept"),
    ] {
        assert_eq!(fixture.reason_against(change), Some(Reason::ReadOnlySnapshot));
    }
    assert_eq!(fixture.reason_against(make_directory(&first, "/other/x")), Some(Reason::MirrorFenced));
    let second = fixture.claim();
    assert_eq!(fixture.reason_against(make_directory(&first, "/d/x")), Some(Reason::MirrorFenced));
    assert_eq!(fixture.reason_against(commit(&first, 2)), Some(Reason::MirrorFenced));
    fixture.ok(begin_cycle(&second, Some(".mirror-1"), ".mirror-2", false));
    assert!(fixture.catalog.stat(&second, "/d/b").is_ok(), "the same cycle continues");
    fixture.ok(begin_cycle(&second, Some(".mirror-1"), ".mirror-3", false));
    assert!(fixture.catalog.stat(&second, "/d/b").is_err(), "another cycle starts from the base");
}

#[test]
fn promotion_discards_the_open_cycle_and_fences_its_mirror() {
    let (mut fixture, mirror) = updating();
    fixture.act(StandbyAction::Promote);
    assert_eq!(fixture.names("/d"), ["a"]);
    fixture.ok(mkdir("ann", "/d/a/new"));
    let late =
        Change::Delete { identity: mirror.clone(), path: "/d/a".into(), recursive: true, undelete_ms: 0 };
    assert_eq!(fixture.reason_against(late), Some(Reason::MirrorFenced));
    assert_eq!(fixture.reason_against(commit(&mirror, 2)), Some(Reason::MirrorFenced));
    fixture.check_consistency();
}

#[test]
fn changes_since_the_common_snapshot_need_a_rewind_and_are_kept() {
    let (mut fixture, _) = updating();
    fixture.act(StandbyAction::Promote);
    fixture.ok(mkdir("root", "/d/unmirrored"));
    fixture.act(StandbyAction::Demote);
    let mirror = fixture.claim();
    fixture.refused_for("no snapshot in common", begin_cycle(&mirror, None, ".mirror-2", true));
    let plain = begin_cycle(&mirror, Some(".mirror-1"), ".mirror-2", false);
    assert_eq!(fixture.reason_against(plain), Some(Reason::StandbyDiverged));
    fixture.ok(begin_cycle(&mirror, Some(".mirror-1"), ".mirror-2", true));
    assert_eq!(fixture.names("/d"), ["a", "unmirrored"]);
    fixture.ok(commit(&mirror, 1));
    assert_eq!(fixture.names("/d"), ["a"]);
    assert_eq!(fixture.names("/d/.snapshot/diverged-1970-01-01T000001Z"), ["a", "unmirrored"]);
}

#[test]
fn unchanged_directory_becomes_a_standby_again_without_a_rewind() {
    let (mut fixture, _) = updating();
    fixture.act(StandbyAction::Promote);
    fixture.act(StandbyAction::Demote);
    let mirror = fixture.claim();
    fixture.ok(begin_cycle(&mirror, Some(".mirror-1"), ".mirror-2", false));
    fixture.ok(commit(&mirror, 1));
    assert_eq!(fixture.names("/d/.snapshot"), [".mirror-1", ".mirror-2"]);
}

#[test]
fn snapshots_of_mirrors_are_protected_and_free_of_quota() {
    let (mut fixture, mirror) = updating();
    fixture.refused_for("needs the snapshot", drop_snapshot("root", "/d", ".mirror-1"));
    fixture.ok(commit(&mirror, 2));
    fixture.refused_for("inside a standby", snapshot("root", "/d/a", "pin"));
    fixture.ok(drop_snapshot("root", "/d", ".mirror-1"));

    fixture.refused_for("root", snapshot("ann", "/other", ".mirror-9"));
    fixture.ok(set_quota(
        "root",
        "/other",
        QuotaLimits { snapshots: Some(1), ..QuotaLimits::default() },
        false,
    ));
    fixture.ok(snapshot("root", "/other", ".mirror-8"));
    fixture.ok(snapshot("ann", "/other", "own"));
    fixture.ok(snapshot("root", "/other", ".mirror-9"));
    fixture.refused_for("root", drop_snapshot("ann", "/other", ".mirror-9"));
    let identity = caller("ann");
    let path = "/other".into();
    fixture
        .refused_for("root", Change::DeleteWithSnapshots { identity, path, recursive: true, undelete_ms: 0 });
}

#[test]
fn changed_nodes_are_listed_with_their_paths_in_both_snapshots() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/moved", "/d/moved/child", "/other"]);
    let [grown, linked, _] = ["/d/grown", "/d/linked", "/d/same"].map(|path| fixture.empty_file(path));
    fixture.link_to("/d/linked", "/d/moved/link");
    fixture.link_to("/d/linked", "/other/link");
    fixture.empty_file("/other/outside");
    fixture.ok(snapshot("root", "/d", "old"));
    fixture.ok(rename("ann", "/other/outside", "/d/inside", false));
    fixture.ok(rename("ann", "/d/moved", "/d/here", false));
    fixture.directories(&["/d/new", "/d/new/below", "/other/elsewhere"]);
    let (pack, _) = fixture.open_pack("ann");
    fixture.edit("ann", pack, vec![append(grown, 5), append(linked, 5)]);
    fixture.ok(snapshot("root", "/d", "new"));

    let root = caller("root");
    let mut lines = Vec::new();
    let mut next = Some(Vec::new());
    while let Some(position) = next {
        let page = fixture.catalog.list_changed_nodes(&root, "/d", ["old", "new"], &position);
        let Ok(MasterReply::ChangedNodes { nodes, next: following }) = page else { panic!("{page:?}") };
        for node in nodes {
            let new = match node.linked_file.map(|file| fixture.catalog.list_hard_links(&root, file, None)) {
                Some(Ok(MasterReply::HardLinks { paths, .. })) => paths,
                _ => Vec::from_iter(node.new_path),
            };
            lines.push(format!(
                "{} > {} {}",
                node.old_path.unwrap_or("-".into()),
                new.join(","),
                node.keeps_content
            ));
        }
        next = following;
    }
    let expected = [
        " >  false",
        "/moved > /here false",
        "/grown > /grown true",
        "/linked > /linked,/here/link true",
        "- > /inside false",
        "- > /new false",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn the_end_of_a_copy_does_not_delete_what_it_has_named_in_a_standby() {
    let (mut fixture, mirror) = updating();
    let pack = fixture.pack("ann");
    let identity = caller("ann");
    fixture.ok(Change::BorrowSnapshot {
        identity,
        path: "/other".into(),
        name: "s".into(),
        pack,
        copy: "/d/b/c".into(),
    });
    fixture.ok(make_directory(&mirror, "/d/b/c"));
    fixture.ok(end_pack(pack));
    fixture.ok(commit(&mirror, 3));
}
