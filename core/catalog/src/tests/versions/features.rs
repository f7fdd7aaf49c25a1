//! Versioned buckets together with quotas, feeds, classes, snapshots and standbys.

use super::super::feeds::Consumer;
use super::locks::locked_bucket;
use super::*;
use cairn_core_types::message::{FencingToken, StandbyAction, Xattr};

#[test]
fn history_counts_towards_the_bucket_and_a_full_bucket_can_be_emptied() {
    let mut fixture = bucket();
    fixture.directories(&["/b/d"]);
    fixture.limit("/b", Some(20), None);
    fixture.limit("/b/d", Some(10), None);
    let versions = [10, 10].map(|length| fixture.put_version("d/k", length));
    let third = fixture.staged("d/k", 1, None);
    assert_eq!(fixture.apply(third).reply.unwrap_err().reason(), Some(Reason::QuotaExceeded));
    fixture.limit("/b", None, Some(fixture.used("/b").1));
    fixture.mark_deleted("d/k");
    let missing = fixture.change_key("ann", "other", VersionAction::Delete { only: None });
    assert_eq!(reason_of(missing), Some(Reason::QuotaExceeded));
    versions.into_iter().for_each(|version| _ = fixture.change_version_ok("d/k", removal(version)));
    assert_eq!(fixture.used("/b").0, 0);
}

#[test]
fn feeds_report_the_key_and_not_its_history() {
    let mut fixture = bucket();
    let mut feed = Consumer::start(&mut fixture, "/b", 1 << 20);
    let [first, second] = [1, 2].map(|length| fixture.put_version("k", length));
    let marker = fixture.mark_deleted("k");
    assert_eq!(feed.read(&fixture), ["create k", "delete k", "create k", "delete k"]);
    fixture.ok(change_versions("root", &[marker, second, first].map(|version| ("k", removal(version)))));
    assert_eq!(feed.read(&fixture), ["create k", "delete k", "create k", "delete k"]);
}

#[test]
fn feeds_do_not_report_the_history_when_versioning_is_turned_off() {
    let mut fixture = bucket();
    fixture.mark_deleted("k");
    let mut feed = Consumer::start(&mut fixture, "/", 1 << 20);
    fixture.ok(set_versioning("/b", VersioningAction::TurnOff));
    let events = feed.read(&fixture);
    assert!(events.len() == 1 && events[0].ends_with(" b"), "{events:?}");
}

#[test]
fn no_class_weakens_a_locked_version() {
    let mut fixture = locked_bucket();
    fixture.put_version("k", 1);
    let scratch = ClassSetting { class: StorageClass::Scratch, replicas: 2 };
    for (path, class, replicas) in
        [("/", standard(1), 3), ("/b", scratch, 3), ("/b/k", standard(2), 3), ("/b/k", standard(5), 5)]
    {
        fixture.ok(set_class("root", path, class));
        assert_eq!(
            fixture.catalog.class_status(&caller("root"), "/b/k", 3).unwrap().keeping,
            standard(replicas)
        );
    }
    fixture.ok(set_cold("/b/k", 0, true));
    assert_eq!(fixture.catalog.class_of(fixture.id_of("/b/k")), StorageClass::Cold);
}

#[test]
fn a_download_outlasts_an_overwrite_for_a_day() {
    let mut fixture = bucket();
    fixture.directories(&["/b/private"]);
    fixture.ok(chmod("ann", "/b/private", 0o700));
    let [open, private] = ["k", "private/k"].map(|key| {
        fixture.put_version(key, 1);
        let file = fixture.id_of(&format!("/b/{key}"));
        fixture.mark_deleted(key);
        file
    });
    let may_read =
        |fixture: &Fixture, file| fixture.catalog.plan_by_content_id(&caller("bob"), file, 0, 1, 1).is_ok();
    assert_eq!([may_read(&fixture, open), may_read(&fixture, private)], [true, false]);
    fixture.ok(chmod("ann", "/b/private", 0o755));
    assert!(!may_read(&fixture, private), "opening its directory does not expose it");
    fixture.now += DAY;
    fixture.ok(Change::RecordTime {});
    assert!(!may_read(&fixture, open));
}

#[test]
fn a_version_that_a_mirror_has_put_into_the_history_is_not_read_by_id() {
    let mut fixture = bucket();
    let version = fixture.put_version("k", 1);
    fixture.mark_deleted("k");
    let path = format!("/b/.cairn-versions/k/{}", version.file_name());
    let root = caller("root");
    let act = |identity: &Identity, action| Change::Standby {
        identity: identity.clone(),
        path: "/b".into(),
        action,
    };
    fixture.ok(act(&root, StandbyAction::Demote));
    let MasterReply::Standbys { standbys, .. } = fixture.ok(act(&root, StandbyAction::Claim)) else {
        panic!()
    };
    let mirror = FencingToken(standbys[0].token.unwrap()).identity();
    let base = Some(cairn_core_types::message::RESYNC_BASE.into());
    fixture.ok(act(&mirror, StandbyAction::Begin { base, next: ".mirror-1".into(), rewind: true }));
    let identity = || mirror.clone();
    fixture.ok(Change::Delete { identity: identity(), path: path.clone(), recursive: false, undelete_ms: 0 });
    fixture.ok(Change::CreateFile {
        identity: identity(),
        path: path.clone(),
        mode: 0o600,
        options: OPTIONS,
    });
    fixture.ok(Change::Chmod { identity: identity(), path: path.clone(), mode: 0o644 });
    let usage = fixture.catalog.usage(&mirror, "/b", |_| 0).unwrap();
    let commit =
        StandbyAction::Commit { bytes: usage.bytes, files: usage.files, directories: usage.directories };
    fixture.ok(act(&mirror, commit));
    fixture.ok(act(&root, StandbyAction::Promote));

    let file = fixture.catalog.stat(&root, &path).unwrap().id;
    let readers = |fixture: &Fixture| {
        ["bob", "root"].map(|user| fixture.catalog.plan_by_content_id(&caller(user), file, 0, 1, 1).is_ok())
    };
    assert_eq!(readers(&fixture), [false, true]);
    fixture.change_version_ok("k", removal(version));
    assert_eq!(readers(&fixture), [false, true], "in the trash, it is listed under its key");
}

#[test]
fn restoring_a_snapshot_brings_back_a_deleted_bucket() {
    let mut fixture = bucket();
    let version = fixture.put_version("k", 1);
    fixture.ok(snapshot("root", "/", "s"));
    fixture.change_version_ok("k", removal(version));
    let kept = fixture.catalog.stat_version(&caller("root"), "/.snapshot/s/b", "k", Some(version)).unwrap();
    assert_eq!(describe(&kept), "/.snapshot/s/b/k 1 latest");
    fixture.discard("/b");
    fixture.ok(restore_snapshot("root", "/", "s", "kept"));
    assert!(fixture.put_version("k", 2) > version);
    assert_eq!(fixture.versions(""), ["k 2 latest", "k 1"]);
}

#[test]
fn a_standby_takes_the_attributes_and_its_locks_bind_from_promotion() {
    let mut source = locked_bucket();
    source.now += 1_000_000;
    let version = source.put_version("k", 1);
    let mut target = Fixture::with_directories(&["/staging"]);
    let act = |identity: &Identity, action| Change::Standby {
        identity: identity.clone(),
        path: "/b".into(),
        action,
    };
    let root = caller("root");
    target.ok(act(&root, StandbyAction::Create));
    let MasterReply::Standbys { standbys, .. } = target.ok(act(&root, StandbyAction::Claim)) else {
        panic!()
    };
    let mirror = FencingToken(standbys[0].token.unwrap()).identity();
    target.ok(act(&mirror, StandbyAction::Begin { base: None, next: ".mirror-1".into(), rewind: false }));
    for path in ["/b", "/b/k"] {
        if path == "/b/k" {
            target.ok(Change::CreateFile {
                identity: mirror.clone(),
                path: path.into(),
                mode: 0o644,
                options: OPTIONS,
            });
        }
        let file = target.catalog.stat(&mirror, path).unwrap().node;
        assert_eq!(source.catalog.xattrs(&caller("ann"), source.id_of(path)), Ok(Vec::new()));
        for Xattr { name, value } in source.catalog.xattrs(&root, source.id_of(path)).unwrap() {
            let set = |value| Change::SetXattr {
                identity: mirror.clone(),
                file,
                name: name.clone(),
                value: Some(value),
                exists: None,
            };
            target.refused_for("cannot store", set(vec![9]));
            target.ok(set(value));
        }
    }
    target.ok(act(&mirror, StandbyAction::Commit { bytes: 0, files: 1, directories: 0 }));
    assert_eq!(target.versions(""), ["k 0 latest"]);
    target.ok(act(&root, StandbyAction::Promote));
    target.ok(chmod("root", "/b", 0o777));
    assert_eq!(reason_of(target.change_key("root", "k", removal(version))), Some(Reason::VersionLocked));
    assert!(target.put_version("k", 2) > version, "although this cluster's clock is behind");
}

#[test]
fn the_owner_compares_snapshots_without_the_history() {
    let mut fixture = bucket();
    fixture.put_version("k", 1);
    fixture.ok(snapshot("ann", "/b", "s"));
    fixture.put_version("k", 2);
    let mut diff = fixture.catalog.diff(&caller("ann"), "/b", "s", None).unwrap();
    assert_eq!(diff.step(100_000), Ok(true));
    assert_eq!(Vec::from_iter(diff.finish().into_iter().map(|difference| difference.path)), ["k"]);
}
