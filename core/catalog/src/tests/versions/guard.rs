//! What the guard rejects and allows.

use super::locks::locked_bucket;
use super::*;
use cairn_core_types::message::{Deletion, FileToDelete, Hold, StandbyAction};

fn demote(path: &str) -> Change {
    Change::Standby { identity: caller("root"), path: path.into(), action: StandbyAction::Demote }
}

#[test]
fn root_cannot_alter_or_hide_a_version() {
    let mut fixture = locked_bucket();
    fixture.ok(snapshot("root", "/b", "empty"));
    fixture.ok(snapshot("root", "/", "all"));
    fixture.directories(&["/b/d"]);
    let old = format!("/b/.cairn-versions/d/k/{}", fixture.put_version("d/k", 1).file_name());
    fixture.put_version("d/k", 2);
    fixture.empty_file("/staging/other");
    fixture.empty_file("/staging/deleted");
    fixture.discard("/staging/deleted");
    let root = || caller("root");
    let mut changes = vec![
        restore_snapshot("root", "/b", "empty", "kept"),
        restore_snapshot("root", "/", "all", "kept"),
        Change::DeleteWithSnapshots { identity: root(), path: "/b".into(), recursive: true, undelete_ms: 0 },
        restore("root", None, "/staging/deleted", Some("/b/new")),
        create("root", "/b/new", 0o644),
        make_symlink("/b/new", "d/k"),
        mkdir("root", "/b/.cairn-versions/x"),
        mkdir("root", "/b/d/.cairn-version-null"),
        chmod("root", "/b/.cairn-versions", 0o777),
        set_class("root", "/b/.cairn-versions", standard(1)),
        demote("/b/d"),
        demote("/b"),
    ];
    for path in ["/b", "/b/d", "/b/d/k", "/b/.cairn-versions", &old] {
        changes.extend([delete("root", path, true), rename("root", path, "/staging/out", false)]);
        changes.push(Change::Exchange { identity: root(), first: path.into(), second: "/staging".into() });
    }
    for path in ["/b/d/k", &old] {
        let file = fixture.id_of(path);
        changes.extend([
            unlink("root", path, false),
            begin("root", path, true),
            publish("root", path, path, Replaces::Anything, "other metadata"),
            rename("root", "/staging/other", path, true),
            publish("root", "/staging/other", path, Replaces::Anything, ""),
            concat("root", &["/staging/other"], path, true),
            link("root", file, "/staging/link"),
            grant_tail("root", file),
            Change::SetModified { identity: root(), path: path.into(), modified: UnixMs(1) },
            Change::SetXattr {
                identity: root(),
                file,
                name: "cairn.version".into(),
                value: None,
                exists: None,
            },
        ]);
        let make = Edit::Make { path: path.into(), replace: true, mode: 0o644, modified: None, piece: None };
        let pack = fixture.pack("root");
        for result in fixture.edit("root", pack, vec![Edit::Cut { file, length: 0 }, make]) {
            assert!(matches!(&result, Edited::Refused(error) if error.is_versioned()), "{result:?}");
        }
        let files = vec![FileToDelete { path: path.into(), only: None }];
        let reply = fixture.ok(Change::DeleteFiles { identity: root(), files, undelete_ms: 0 });
        let MasterReply::Deleted { files } = reply else { panic!("{reply:?}") };
        assert!(matches!(&files[0], Deletion::Refused(error) if error.is_versioned()), "{files:?}");
    }
    for change in changes {
        let reply = fixture.apply(change.clone()).reply;
        assert!(reply.as_ref().is_err_and(MasterError::is_versioned), "{change:?} gave {reply:?}");
    }
    assert_eq!(fixture.versions("d"), ["k 2 latest", "k 1"]);

    for path in ["/b/d/k", &old] {
        fixture.ok(chmod("root", path, 0o600));
        fixture.ok(publish("root", path, path, Replaces::Anything, "\ntags"));
        fixture.ok(concat("root", &[path], "/staging/copy", true));
    }
}

#[test]
fn root_sets_trusted_attributes_on_a_bucket_but_not_on_a_version() {
    let mut fixture = locked_bucket();
    fixture.put_version("k", 1);
    let [on_bucket, on_version] = ["/b", "/b/k"].map(|path| Change::SetXattr {
        identity: caller("root"),
        file: fixture.id_of(path),
        name: "trusted.a".into(),
        value: Some(Vec::new()),
        exists: None,
    });
    fixture.ok(on_bucket);
    fixture.refused_for("only S3 requests", on_version);
}

#[test]
fn other_names_of_a_file_can_move_but_cannot_change_it() {
    let mut fixture = Fixture::with_directories(&["/b", "/staging"]);
    fixture.put("ann", "/staging/shared", 1, false);
    fixture.link_to("/staging/shared", "/b/k");
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    fixture.ok(set_versioning("/b", VersioningAction::SetObjectLock { default_retention: None }));
    let hold = fixture.change_key("root", "k", VersionAction::SetLegalHold { version: NULL, is_on: true });
    assert!(matches!(hold, VersionOutcome::Refused(MasterError::InvalidArgument(_))), "{hold:?}");
    fixture.put_version("k", 2);
    let file = fixture.id_of("/staging/shared");
    fixture.refused_for("only S3 requests", grant_tail("ann", file));
    fixture.ok(rename("ann", "/staging/shared", "/staging/moved", false));
    fixture.discard("/staging/moved");
    fixture.empty_trash();
    assert_eq!(fixture.versions(""), ["k 2 latest", "k 1 null"]);
}

#[test]
fn buckets_do_not_nest_and_only_an_empty_one_moves() {
    let mut fixture = Fixture::with_directories(&["/top", "/top/new", "/top/new/d", "/staging"]);
    fixture.ok(set_versioning("/top/new", VersioningAction::Enable));
    for path in ["/top", "/top/new/d"] {
        fixture.refused_for("or is inside one", set_versioning(path, VersioningAction::Enable));
    }
    fixture.ok(rename("ann", "/top/new", "/b", false));
    fixture.ok(snapshot("ann", "/b", "empty"));
    fixture.refused_for("only S3 requests", restore_snapshot("ann", "/b", "empty", "kept"));
    fixture.put_version("k", 1);
    fixture.refused_for("only S3 requests", rename("ann", "/b", "/top/new", false));
    fixture.ok(demote("/b"));
}

#[test]
fn versioning_is_not_enabled_under_a_writer() {
    let mut fixture = Fixture::with_directories(&["/b"]);
    let file = fixture.empty_file("/b/log");
    // The fixture expects that `check` finds every rejection.
    let enable = |fixture: &mut Fixture| {
        let change = set_versioning("/b", VersioningAction::Enable);
        let command = Command { origin: None, at: UnixMs(fixture.now), change, client_time: None };
        fixture.catalog.apply(&command).reply.map(drop).map_err(|error| error.reason())
    };
    let tail = fixture.open_tail("ann", file);
    assert_eq!(enable(&mut fixture), Err(Some(Reason::VersioningState)));
    fixture.seal_tail(tail, 1);
    let holder = fixture.pack("ann");
    let hold = vec![Hold { file, is_writable: true }];
    fixture.ok(Change::HoldFiles { identity: caller("ann"), holder, hold, release: Vec::new() });
    assert_eq!(enable(&mut fixture), Err(Some(Reason::VersioningState)));
    fixture.ok(end_pack(holder));
    assert_eq!(enable(&mut fixture), Ok(()));
}

#[test]
fn the_end_of_a_copy_does_not_delete_the_version_that_it_has_named() {
    for copy in ["/b/k", "/b/.cairn-versions"] {
        let mut fixture = locked_bucket();
        let pack = fixture.pack("root");
        let identity = caller("root");
        fixture.ok(Change::BorrowSnapshot {
            identity,
            path: "/staging".into(),
            name: "s".into(),
            pack,
            copy: copy.into(),
        });
        fixture.put_version("k", 1);
        fixture.put_version("k", 2);
        fixture.ok(Change::EndPack { identity: caller("root"), pack });
        assert_eq!(fixture.versions(""), ["k 2 latest", "k 1"]);
    }
}

#[test]
fn a_private_directory_stays_while_its_keys_have_a_history() {
    let mut fixture = bucket();
    fixture.directories(&["/b/d", "/b/d/private"]);
    fixture.ok(chmod("ann", "/b/d/private", 0o700));
    let versions = [fixture.put_version("d/private/k", 1), fixture.mark_deleted("d/private/k")];
    for change in [delete("ann", "/b/d/private", false), delete("ann", "/b/d", true)] {
        fixture.refused_for("not empty", change);
    }
    versions.into_iter().for_each(|version| _ = fixture.change_version_ok("d/private/k", removal(version)));
    fixture.ok(delete("ann", "/b/d", true));
}
