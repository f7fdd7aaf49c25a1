//! Tests of publishing files with object metadata.

use super::*;
use cairn_core_types::config::MAX_OBJECT_METADATA_BYTES;
use cairn_core_types::page::EntryPage;

#[test]
fn publish_sets_path_and_metadata_atomically_if_its_condition_holds() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/tmp-1", 5, false);
    fixture.put("ann", "/tmp-2", 6, false);
    let [first, second] = ["/tmp-1", "/tmp-2"].map(|path| fixture.catalog.file_at(path).unwrap());
    let mut status = |change| match fixture.apply(change).reply {
        Ok(MasterReply::Status(status)) => Ok(status),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error),
    };
    let published = status(publish("ann", "/tmp-1", "/f", Replaces::Nothing, "one")).unwrap();
    assert_eq!((published.id, &*published.path, &*published.notes), (first, "/f", "one"));
    // None of these conditions matches the destination.
    let refused = status(publish("ann", "/tmp-2", "/f", Replaces::Nothing, "two")).unwrap_err();
    assert_eq!(refused, MasterError::AlreadyExists("/f".into()));
    for (to, expected) in [("/f", second), ("/g", first)] {
        let refused = status(publish("ann", "/tmp-2", to, Replaces::File(expected), "two")).unwrap_err();
        assert_eq!(refused, MasterError::Changed(to.into()));
    }
    let published = status(publish("ann", "/tmp-2", "/f", Replaces::File(first), "two")).unwrap();
    assert_eq!((published.id, &*published.notes), (second, "two"));

    // Publishing in place changes only the metadata, and needs write permission.
    assert!(status(publish("bob", "/f", "/f", Replaces::Anything, "bob's")).is_err());
    let updated = status(publish("ann", "/f", "/f", Replaces::Anything, "three")).unwrap();
    assert_eq!((updated.id, &*updated.notes), (second, "three"));
    let long = "x".repeat(MAX_OBJECT_METADATA_BYTES + 1);
    assert!(status(publish("ann", "/f", "/f", Replaces::Anything, &long)).is_err());

    // The metadata moves with the file, appears in listings, and is freed with the file.
    fixture.apply(rename("ann", "/f", "/moved", false)).reply.unwrap();
    let EntryPage { entries, .. } = fixture.catalog.list(&caller("ann"), "/", None, 10).unwrap();
    assert_eq!(entries.iter().map(|entry| &*entry.notes).collect::<alloc::vec::Vec<_>>(), ["three"]);
    let before = fixture.catalog.namespace.metadata.len();
    fixture.apply(delete("ann", "/moved", false)).reply.unwrap();
    while let Some(entry) = fixture.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 1).pop() {
        fixture.apply(Change::ReclaimTrash { entry, budget: 100 });
    }
    assert_eq!((before, fixture.catalog.namespace.metadata.len()), (2, 0));
}

#[test]
fn publishing_as_a_new_file_needs_a_finished_file_at_another_path() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let [_, growing, linked] = ["/f", "/growing", "/linked"].map(|path| fixture.empty_file(path));
    fixture.open_tail("ann", growing);
    fixture.ok(Change::Link { identity: caller("ann"), file: linked, to: "/second".into() });
    let publish = |from: &str, to: &str, bytes| Change::PublishNew {
        identity: caller("ann"),
        from: from.into(),
        to: to.into(),
        replaces: Replaces::Anything,
        notes: "x".repeat(bytes),
        mode: 0o600,
        undelete_ms: DAY,
    };
    for (from, to) in [("/f", "/f"), ("/d", "/new"), ("/growing", "/new"), ("/linked", "/new")] {
        fixture.refused_for("the source must be another path", publish(from, to, 0));
    }
    fixture.refused_for("object metadata", publish("/f", "/new", MAX_OBJECT_METADATA_BYTES + 1));
    let status = fixture.status_of(publish("/f", "/new", MAX_OBJECT_METADATA_BYTES));
    assert_eq!((status.mode, status.notes.len()), (0o600, MAX_OBJECT_METADATA_BYTES));
}
