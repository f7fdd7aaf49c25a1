//! Tests that requests by id reveal nothing about files that the caller may not reach or read.

use super::notes::publish;
use super::*;
use crate::id::WriterId;
use crate::message::Replaces;

/// Creates an empty file that all users may read and write.
fn open_to_all(story: &mut Story, path: &str) -> FileId {
    story.status_of(create("ann", path, 0o666)).id
}

/// Returns the results for `user` of all requests that name a file by id.
fn by_number(story: &Story, user: &str, file: FileId) -> Vec<Result<(), MasterError>> {
    let identity = who(user);
    vec![
        story.catalog.plan_of(&identity, file, 0, 1, 1).map(drop),
        story.catalog.appendable(&identity, file, ExclusiveWriter::NONE).map(drop),
        story.catalog.may_seal(&identity, file),
        story.catalog.check(&grant_tail(user, file)),
        story.catalog.check(&Change::TakeTail { identity: identity.clone(), file }),
        story.catalog.check(&Change::ReleaseTail { identity, file, term: ExclusiveWriter::NONE }),
    ]
}

#[test]
fn a_number_opens_no_file_whose_path_would_not() {
    let mut story = Story::with_directories(&["/private", "/private/below", "/public"]);
    let file = open_to_all(&mut story, "/private/below/f");
    assert!(by_number(&story, "eve", file).into_iter().all(|told| told.is_ok()));
    story.ok(chmod("ann", "/private", 0o700));
    let denied =
        || MasterError::PermissionDenied { path: file.to_string(), needs: "search permission".into() };
    assert!(by_number(&story, "eve", file).into_iter().all(|told| told == Err(denied())));
    for user in ["ann", "root"] {
        assert!(by_number(&story, user, file).into_iter().all(|told| told.is_ok()), "{user}");
    }
    // An open file stays usable after a move to an accessible directory, but not after a move to an
    // inaccessible one.
    story.ok(rename("ann", "/private/below/f", "/public/g", false));
    assert!(by_number(&story, "eve", file).into_iter().all(|told| told.is_ok()));
    story.ok(rename("ann", "/public", "/private/public", false));
    assert!(by_number(&story, "eve", file).into_iter().all(|told| told == Err(denied())));
    assert!(by_number(&story, "ann", file).into_iter().all(|told| told.is_ok()));
}

#[test]
fn a_deleted_file_stays_behind_a_directory_that_was_deleted_after_it() {
    let mut story = Story::with_directories(&["/private", "/private/below"]);
    let file = open_to_all(&mut story, "/private/below/f");
    let read = |story: &Story, user| story.catalog.plan_of(&who(user), file, 0, 1, 1).map(drop);
    story.ok(delete("ann", "/private/below/f", false));
    assert_eq!(read(&story, "eve"), Ok(()), "an open file stays readable after deletion");
    story.ok(chmod("ann", "/private", 0o700));
    assert!(read(&story, "eve").is_err());
    story.ok(delete("ann", "/private", true));
    assert!(read(&story, "eve").is_err());
    assert_eq!(read(&story, "ann"), Ok(()));
}

#[test]
fn records_of_earlier_releases_are_applied_as_they_were() {
    let mut story = Story::new();
    story.ok(mkdir("ann", "/private"));
    let file = open_to_all(&mut story, "/private/f");
    story.ok(chmod("ann", "/private", 0o700));
    story.ok(Change::TakeTail { identity: who("eve"), file });
    story.ok(Change::Raise { level: 3, clients: 9 });
    story.refused_for("search", Change::ReleaseTail { identity: who("eve"), file, term: ExclusiveWriter(1) });
}

#[test]
fn errors_have_no_names_that_could_not_be_listed() {
    let mut story = Story::with_directories(&["/d"]);
    let file = open_to_all(&mut story, "/d/name");
    story.ok(Change::TakeTail { identity: who("ann"), file });
    story.ok(chmod("ann", "/d/name", 0o600));
    let told = |story: &Story| {
        let taken =
            story.catalog.appendable(&who("ann"), file, ExclusiveWriter::NONE).unwrap_err().to_string();
        let refused = by_number(story, "eve", file).into_iter().map(|told| told.unwrap_err().to_string());
        (taken, refused.collect::<Vec<_>>())
    };
    let (taken, refused) = told(&story);
    assert!(taken.starts_with("/d/name is taken"), "{taken}");
    assert!(refused.iter().all(|text| text.starts_with("/d/name: permission denied")), "{refused:?}");
    // A directory that can be searched but not listed.
    story.ok(chmod("ann", "/d", 0o711));
    let (taken, refused) = told(&story);
    assert!(taken.starts_with("/d/name is taken"), "{taken}");
    assert!(
        refused.iter().all(|text| text.starts_with(&format!("{file}: permission denied"))),
        "{refused:?}"
    );

    // Trash entries and uploads are also named by id.
    let upload = story.begin("ann", "/d/secret", false);
    story.ok(delete("ann", "/d/name", false));
    for change in [
        Change::AbortUpload { identity: who("eve"), upload },
        Change::PurgeTrash { identity: who("eve"), entries: vec![TrashId(1)] },
        restore("eve", Some(1), "", None),
    ] {
        let refused = story.refused(change);
        assert!(refused.contains("permission denied") && !refused.contains("/d"), "{refused}");
    }

    // Another user's directory inside the caller's own, which is writable but not listable.
    story.ok(mkdir("eve", "/e"));
    story.ok(chmod("eve", "/e", 0o777));
    story.directories(&["/e/box", "/e/box/hidden", "/e/box/hidden/deep"]);
    story.ok(chmod("ann", "/e/box", 0o733));
    assert!(story.refused(delete("eve", "/e", true)).starts_with("/e/box: permission denied"));
    story.ok(chmod("ann", "/e/box", 0o777));
    assert!(story.refused(delete("eve", "/e", true)).starts_with("/e/box/hidden: permission denied"));
}

#[test]
fn who_may_not_read_a_file_learns_nothing_of_its_content() {
    let mut story = Story::raised();
    story.put("ann", "/f", 10, false);
    story.ok(publish("ann", "/f", "/f", Replaces::Anything, "md5"));
    let seen = |story: &Story, user: &str| {
        let user = who(user);
        let stat = story.catalog.stat(&user, "/f").unwrap();
        let (listed, _) = story.catalog.list(&user, "/", None, 9).unwrap();
        let (itself, _) = story.catalog.list(&user, "/f", None, 9).unwrap();
        let create = Change::CreateFile { identity: user, path: "/f".into(), mode: 0o644, options: OPTIONS };
        let mut copy = story.catalog.clone();
        let created = copy.apply(&Command { origin: None, at: UnixMs(1), change: create }).reply;
        let Ok(MasterReply::Status(created)) = created else { panic!("{created:?}") };
        let all = [stat, listed[0].clone(), itself[0].clone(), created];
        assert!(all.iter().all(|status| status.length == 10 && status.owner == "ann"));
        all.map(|status| (status.crc != 0, status.notes == "md5"))
    };
    assert_eq!(seen(&story, "ann"), [(true, true); 4]);
    assert_eq!(seen(&story, "eve"), [(false, false); 4]);
    story.ok(chmod("ann", "/f", 0o644));
    assert_eq!(seen(&story, "eve"), [(true, true); 4]);
}

#[test]
fn who_may_only_append_is_not_told_the_checksum_of_what_others_did() {
    let mut story = Story::raised();
    let file = open_to_all(&mut story, "/log");
    let MasterReply::Tail { grant, .. } = story.ok(grant_tail("ann", file)) else { panic!("a tail") };
    let (chunk, version) = (grant.chunk, grant.version);
    let seal = Change::SealTail { chunk, version, length: 5, crc: 77, marks: vec![], modified: UnixMs(1) };
    story.ok(seal);
    story.ok(chmod("ann", "/log", 0o622));
    for (user, expected) in [("ann", 77), ("eve", 0)] {
        match story.catalog.tail_end(&who(user), (chunk, version), WriterId(1)) {
            Some(MasterReply::TailEnd { sealed, .. }) => {
                assert_eq!((sealed.length, sealed.crc), (5, expected), "{user}");
            }
            other => panic!("{other:?}"),
        }
    }
    // Creating a hard link does not reveal it either.
    story.ok(mkdir("ann", "/open"));
    story.ok(chmod("ann", "/open", 0o777));
    let link = |user| Change::Link { identity: who(user), file, to: alloc::format!("/open/{user}") };
    assert_eq!(story.status_of(link("ann")).crc, 77);
    story.refused_for("ownership", link("eve"));
}
