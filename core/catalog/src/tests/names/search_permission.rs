//! Tests that requests by id reveal nothing about files that the caller may not reach or read.

use super::*;
use cairn_core_types::id::WriterId;
use cairn_core_types::page::EntryPage;

/// Creates an empty file that all users may read and write.
fn open_to_all(fixture: &mut Fixture, path: &str) -> FileId {
    fixture.status_of(create("ann", path, 0o666)).id
}

/// Returns the results for `user` of all requests that name a file by id.
fn requests_by_id(fixture: &Fixture, user: &str, file: FileId) -> Vec<Result<(), MasterError>> {
    let identity = caller(user);
    vec![
        fixture.catalog.plan_by_content_id(&identity, file, 0, 1, 1).map(drop),
        fixture.catalog.appendable(&identity, file, ExclusiveWriter::NONE).map(drop),
        fixture.catalog.may_seal(&identity, file),
        fixture.catalog.check(&grant_tail(user, file)),
        fixture.catalog.check(&Change::TakeTail { identity: identity.clone(), file }),
        fixture.catalog.check(&Change::ReleaseTail { identity, file, term: ExclusiveWriter::NONE }),
    ]
}

#[test]
fn access_by_id_needs_search_permission_on_the_path() {
    let mut fixture = Fixture::with_directories(&["/private", "/private/below", "/public"]);
    let file = open_to_all(&mut fixture, "/private/below/f");
    assert!(requests_by_id(&fixture, "eve", file).into_iter().all(|result| result.is_ok()));
    fixture.ok(chmod("ann", "/private", 0o700));
    let denied =
        || MasterError::PermissionDenied { path: file.to_string(), needs: "search permission".into() };
    assert!(requests_by_id(&fixture, "eve", file).into_iter().all(|result| result == Err(denied())));
    for user in ["ann", "root"] {
        assert!(requests_by_id(&fixture, user, file).into_iter().all(|result| result.is_ok()), "{user}");
    }
    // An open file stays usable after a move to an accessible directory, but not after a move to an
    // inaccessible one.
    fixture.ok(rename("ann", "/private/below/f", "/public/g", false));
    assert!(requests_by_id(&fixture, "eve", file).into_iter().all(|result| result.is_ok()));
    fixture.ok(rename("ann", "/public", "/private/public", false));
    assert!(requests_by_id(&fixture, "eve", file).into_iter().all(|result| result == Err(denied())));
    assert!(requests_by_id(&fixture, "ann", file).into_iter().all(|result| result.is_ok()));
}

#[test]
fn deleted_ancestor_still_restricts_access_to_a_deleted_file() {
    let mut fixture = Fixture::with_directories(&["/private", "/private/below"]);
    let file = open_to_all(&mut fixture, "/private/below/f");
    let read =
        |fixture: &Fixture, user| fixture.catalog.plan_by_content_id(&caller(user), file, 0, 1, 1).map(drop);
    fixture.ok(delete("ann", "/private/below/f", false));
    assert_eq!(read(&fixture, "eve"), Ok(()), "an open file stays readable after deletion");
    fixture.ok(chmod("ann", "/private", 0o700));
    assert!(read(&fixture, "eve").is_err());
    fixture.ok(delete("ann", "/private", true));
    assert!(read(&fixture, "eve").is_err());
    assert_eq!(read(&fixture, "ann"), Ok(()));
}

#[test]
fn deleted_file_stays_private_whatever_becomes_of_its_directory() {
    let deletions = [delete("ann", "/private/below/f", false), delete("ann", "/private/below", true)];
    let afterwards = [
        vec![chmod("ann", "/private", 0o755)],
        vec![rename("ann", "/private", "/other", false)],
        vec![rename("ann", "/private", "/other", false), mkdir("eve", "/private")],
        vec![delete("ann", "/private", true), purge(TrashId(2))],
    ];
    for deletion in &deletions {
        for changes in &afterwards {
            let mut fixture = Fixture::with_directories(&["/private", "/private/below"]);
            let file = open_to_all(&mut fixture, "/private/below/f");
            fixture.ok(chmod("ann", "/private", 0o700));
            fixture.ok(deletion.clone());
            changes.iter().for_each(|change| drop(fixture.ok(change.clone())));
            let may_read =
                |user| fixture.checkpointed().plan_by_content_id(&caller(user), file, 0, 1, 1).is_ok();
            assert_eq!(["eve", "ann", "root"].map(may_read), [false, true, true], "{deletion:?} {changes:?}");
            fixture.empty_trash();
            assert!(fixture.catalog.restrictions.is_empty());
        }
    }
}

#[test]
fn restored_file_is_protected_only_by_its_new_directories() {
    let mut fixture = Fixture::with_directories(&["/private"]);
    let file = open_to_all(&mut fixture, "/private/f");
    let may_read =
        |fixture: &Fixture| fixture.catalog.plan_by_content_id(&caller("eve"), file, 0, 1, 1).is_ok();
    fixture.ok(chmod("ann", "/private", 0o700));
    fixture.ok(delete("ann", "/private/f", false));
    fixture.ok(restore("ann", Some(1), "", Some("/public")));
    assert!(may_read(&fixture) && fixture.catalog.restrictions.is_empty());
    fixture.ok(delete("ann", "/public", false));
    assert!(may_read(&fixture));
}

#[test]
fn records_of_earlier_levels_skip_the_search_permission_check() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/private"));
    let file = open_to_all(&mut fixture, "/private/f");
    fixture.ok(chmod("ann", "/private", 0o700));
    fixture.ok(Change::TakeTail { identity: caller("eve"), file });
    fixture.ok(raise(3));
    fixture.refused_for(
        "search",
        Change::ReleaseTail { identity: caller("eve"), file, term: ExclusiveWriter(1) },
    );
}

#[test]
fn errors_reveal_no_names_that_the_caller_cannot_list() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = open_to_all(&mut fixture, "/d/name");
    fixture.ok(Change::TakeTail { identity: caller("ann"), file });
    fixture.ok(chmod("ann", "/d/name", 0o600));
    let errors = |fixture: &Fixture| {
        let taken =
            fixture.catalog.appendable(&caller("ann"), file, ExclusiveWriter::NONE).unwrap_err().to_string();
        let refused =
            requests_by_id(fixture, "eve", file).into_iter().map(|result| result.unwrap_err().to_string());
        (taken, refused.collect::<Vec<_>>())
    };
    let (taken, refused) = errors(&fixture);
    assert!(taken.starts_with("/d/name is taken"), "{taken}");
    assert!(refused.iter().all(|text| text.starts_with("/d/name: permission denied")), "{refused:?}");
    // A directory that can be searched but not listed.
    fixture.ok(chmod("ann", "/d", 0o711));
    let (taken, refused) = errors(&fixture);
    assert!(taken.starts_with("/d/name is taken"), "{taken}");
    assert!(
        refused.iter().all(|text| text.starts_with(&format!("{file}: permission denied"))),
        "{refused:?}"
    );

    // Trash entries and uploads are also named by id.
    let upload = fixture.begin("ann", "/d/secret", false);
    fixture.ok(delete("ann", "/d/name", false));
    for change in [
        Change::AbortUpload { identity: caller("eve"), upload },
        Change::PurgeTrash { identity: caller("eve"), entries: vec![TrashId(1)] },
        restore("eve", Some(1), "", None),
    ] {
        let refused = fixture.refused(change);
        assert!(refused.contains("permission denied") && !refused.contains("/d"), "{refused}");
    }

    // Another user's directory inside the caller's own, which is writable but not listable.
    fixture.ok(mkdir("eve", "/e"));
    fixture.ok(chmod("eve", "/e", 0o777));
    fixture.directories(&["/e/box", "/e/box/hidden", "/e/box/hidden/deep"]);
    fixture.ok(chmod("ann", "/e/box", 0o733));
    assert!(fixture.refused(delete("eve", "/e", true)).starts_with("/e/box: permission denied"));
    fixture.ok(chmod("ann", "/e/box", 0o777));
    assert!(fixture.refused(delete("eve", "/e", true)).starts_with("/e/box/hidden: permission denied"));
}

#[test]
fn checksum_and_metadata_are_hidden_without_read_permission() {
    let mut fixture = Fixture::at_latest_level();
    fixture.put("ann", "/f", 10, false);
    fixture.ok(publish("ann", "/f", "/f", Replaces::Anything, "md5"));
    let revealed = |fixture: &Fixture, user: &str| {
        let user = caller(user);
        let stat = fixture.catalog.stat(&user, "/f").unwrap();
        let EntryPage { entries: listed, .. } = fixture.catalog.list(&user, "/", None, 9).unwrap();
        let EntryPage { entries: itself, .. } = fixture.catalog.list(&user, "/f", None, 9).unwrap();
        let create = Change::CreateFile { identity: user, path: "/f".into(), mode: 0o644, options: OPTIONS };
        let mut copy = fixture.catalog.clone();
        let created =
            copy.apply(&Command { origin: None, at: UnixMs(1), change: create, client_time: None }).reply;
        let Ok(MasterReply::Status(created)) = created else { panic!("{created:?}") };
        let all = [stat, listed[0].clone(), itself[0].clone(), created];
        assert!(all.iter().all(|status| status.length == 10 && status.owner == "ann"));
        all.map(|status| (status.crc != 0, status.notes == "md5"))
    };
    assert_eq!(revealed(&fixture, "ann"), [(true, true); 4]);
    assert_eq!(revealed(&fixture, "eve"), [(false, false); 4]);
    fixture.ok(chmod("ann", "/f", 0o644));
    assert_eq!(revealed(&fixture, "eve"), [(true, true); 4]);
}

#[test]
fn tail_checksum_is_hidden_from_a_write_only_appender() {
    let mut fixture = Fixture::at_latest_level();
    let file = open_to_all(&mut fixture, "/log");
    let MasterReply::Tail { grant, .. } = fixture.ok(grant_tail("ann", file)) else { panic!("a tail") };
    let chunk = grant.chunk;
    let version = grant.version;
    let seal = Change::SealTail { chunk, version, length: 5, crc: 77, marks: vec![], modified: UnixMs(1) };
    fixture.ok(seal);
    fixture.ok(chmod("ann", "/log", 0o622));
    for (user, expected) in [("ann", 77), ("eve", 0)] {
        match fixture.catalog.tail_end(&caller(user), chunk, version, WriterId(1)) {
            Some(MasterReply::TailEnd { sealed, .. }) => {
                assert_eq!((sealed.length, sealed.crc), (5, expected), "{user}");
            }
            other => panic!("{other:?}"),
        }
    }
    // Creating a hard link does not reveal it either.
    fixture.ok(mkdir("ann", "/open"));
    fixture.ok(chmod("ann", "/open", 0o777));
    let link = |user| Change::Link { identity: caller(user), file, to: alloc::format!("/open/{user}") };
    assert_eq!(fixture.status_of(link("ann")).crc, 77);
    fixture.refused_for("ownership", link("eve"));
}
