//! Tests of deleting many files in one command.

use super::*;
use crate::command::MAX_DELETED;
use cairn_core_types::message::{Deletion, FileToDelete};

fn delete_files(fixture: &mut Fixture, user: &str, files: &[(&str, Option<FileId>)]) -> Vec<Deletion> {
    let files = files.iter().map(|(path, only)| FileToDelete { path: (*path).into(), only: *only }).collect();
    match fixture.ok(Change::DeleteFiles { identity: caller(user), files, undelete_ms: DAY }) {
        MasterReply::Deleted { files } => files,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_file_is_deleted_on_its_own_condition_and_can_be_restored() {
    let mut fixture = Fixture::new();
    for path in ["/a", "/b", "/c"] {
        fixture.put("ann", path, 5, false);
    }
    fixture.ok(mkdir("ann", "/d"));
    let [a, b] = ["/a", "/b"].map(|path| fixture.catalog.file_at(path).unwrap());
    let deletions = delete_files(
        &mut fixture,
        "ann",
        &[
            ("/a", Some(a)),
            ("/a", None),
            ("/b", Some(a)),
            ("/none", Some(b)),
            ("/c/below", None),
            ("/d", None),
            ("no path", None),
            ("/c", None),
        ],
    );
    let trashed = |entry| Deletion::Trashed(TrashId(entry));
    assert_eq!(
        deletions[..5],
        [trashed(1), Deletion::NotThere, Deletion::Changed, Deletion::NotThere, Deletion::NotThere]
    );
    assert_eq!(deletions[5], Deletion::Refused(MasterError::IsADirectory(String::new())));
    assert!(matches!(&deletions[6], Deletion::Refused(MasterError::InvalidPath { .. })));
    assert_eq!(deletions[7], trashed(2));
    assert_eq!(fixture.names("/"), ["b", "d"]);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /a by ann", "trash-2 /c by ann"]);
    fixture.ok(restore("ann", Some(1), "", None));
    assert_eq!(fixture.catalog.file_at("/a"), Some(a));
}

#[test]
fn batch_delete_needs_the_permissions_of_a_single_delete() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/hers"));
    fixture.put("ann", "/hers/f", 5, false);
    fixture.put("ann", "/sticky", 5, false);
    let deletions =
        delete_files(&mut fixture, "eve", &[("/hers/f", None), ("/sticky", None), ("/hers/none", None)]);
    for (deletion, path) in deletions.into_iter().zip(["/hers/f", "/sticky"]) {
        let error = deletion.at(path).unwrap_err();
        assert!(error.to_string().starts_with(&format!("{path}: permission denied")), "{error}");
    }
    assert_eq!(fixture.catalog.counts().trash, 0);
}

#[test]
fn largest_batch_delete_fits_in_one_record() {
    let longest = format!("/{}", vec!["n".repeat(255); 15].join("/"));
    let file = || FileToDelete { path: longest.clone(), only: Some(FileId(u64::MAX)) };
    let change = |count| {
        let groups = vec!["g".repeat(255); 64];
        let identity = Identity { user: "u".repeat(255), groups };
        Change::DeleteFiles { identity, files: (0..count).map(|_| file()).collect(), undelete_ms: DAY }
    };
    let fixture = Fixture::new();
    assert_eq!(fixture.catalog.check(&change(MAX_DELETED)), Ok(()));
    let command = Command { origin: None, at: UnixMs(1), change: change(MAX_DELETED), client_time: None };
    // Allow for paths of the maximum length.
    let rest = (cairn_core_types::config::MAX_PATH_BYTES - longest.len()) * MAX_DELETED;
    assert!(command.encode().1.len() + rest <= cairn_core_types::log::MAX_RECORD);
    assert!(
        fixture.catalog.check(&change(MAX_DELETED + 1)).unwrap_err().to_string().contains("at most 1000")
    );
}
