//! Tests of read-only queries and of the deduplication table at their boundaries.

use super::*;

#[test]
fn a_read_plan_has_only_the_extents_that_overlap_the_range() {
    let mut fixture = Fixture::raised();
    fixture.put("ann", "/f", 10_000, false);
    let file = id_of(&fixture, "/f");
    let cases: [(u64, u64, &[u64]); 4] =
        [(0, 4_096, &[0]), (0, 4_097, &[0, 4_096]), (4_096, 1, &[4_096]), (9_999, u64::MAX, &[8_192])];
    for (offset, length, starts) in cases {
        let plan = fixture.catalog.plan_by_content_id(&caller("ann"), file, offset, length, 9).unwrap();
        assert_eq!(plan.extents.iter().map(|extent| extent.file_offset).collect::<Vec<_>>(), starts);
    }
    assert!(fixture.catalog.plan_by_content_id(&caller("bob"), file, 0, 1, 9).is_err());
}

#[test]
fn a_read_plan_follows_symbolic_links_but_not_a_loop() {
    let mut fixture = Fixture::raised();
    let file = empty_file(&mut fixture, "/f");
    for (path, target) in [("/one", "f"), ("/two", "one"), ("/loop", "loop")] {
        fixture.ok(make_symlink(path, target));
    }
    let plan = |path| fixture.catalog.plan(&caller("ann"), path, 0, 1, 9);
    assert_eq!(plan("/two").unwrap().file, file);
    assert!(plan("/loop").unwrap_err().to_string().contains("too many links"));
}

#[test]
fn a_listing_flags_growing_files_and_has_at_least_one_entry() {
    let mut fixture = Fixture::raised();
    let [_, growing] = ["/a", "/b"].map(|path| empty_file(&mut fixture, path));
    fixture.open_tail("ann", growing);
    for (limit, flags, more) in [(0, &[false][..], true), (2, &[false, true][..], false)] {
        let (page, has_more) = fixture.catalog.list(&caller("ann"), "/", None, limit).unwrap();
        assert_eq!((page.iter().map(|status| status.growing).collect(), has_more), (flags.to_vec(), more));
    }
}

#[test]
fn a_trash_entry_is_listed_for_its_owner_and_for_the_user_who_deleted_it() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
    fixture.ok(chmod("ann", "/d", 0o777));
    fixture.ok(mkdir("eve", "/e"));
    fixture.ok(delete("bob", "/d/sub", false));
    let list = |user, after| fixture.catalog.list_trash(&caller(user), after, 9, DAY).0;
    assert_eq!(["ann", "bob", "root", "eve", "unknown"].map(|user| list(user, None).len()), [1, 1, 1, 0, 0]);
    assert!(list("ann", None)[0].directory && list("ann", Some(TrashId(1))).is_empty());
}

#[test]
fn a_partly_overwritten_chunk_is_still_described_by_its_file() {
    let mut fixture = Fixture::raised();
    let chunk = one_chunk(&mut fixture, "/f", 100);
    let file = id_of(&fixture, "/f");
    fixture.ok(edit(FileId(0), &[Edit::Cut { file, length: 50 }]));
    assert_eq!(fixture.catalog.chunk_path(chunk).unwrap(), "/f");
}

#[test]
fn only_ids_outside_the_gap_of_an_accepted_backup_count_as_allocated() {
    let mut fixture = Fixture::raised();
    let old = one_chunk(&mut fixture, "/old", 10);
    let upload = fixture.begin("ann", "/open", false);
    let open = fixture.grant(upload, 0);
    fixture.ok(Change::Accept { drawn: 5 });
    let new = one_chunk(&mut fixture, "/new", 10);
    let ids = [old.0, open.0, open.0 + 1, new.0 - 1, new.0, new.0 + 1].map(ChunkId);
    assert_eq!(ids.map(|id| fixture.catalog.has_allocated(id)), [true, true, false, false, true, false]);
    fixture.ok(Change::ExpireUpload { upload });
    erase(&mut fixture, "/old");
    assert_eq!(ids.map(|id| fixture.catalog.has_allocated(id)), [true, false, false, false, true, false]);
    assert_eq!(
        ids.map(|id| fixture.catalog.predates_accepted_backup(id)),
        [true, true, false, false, false, false]
    );
}

#[test]
fn a_late_old_request_does_not_lower_the_deduplication_floor() {
    let mut table = dedup::Dedup::new(1);
    for (index, request) in (1..).zip((10..75).chain([5])) {
        table.remember(ClientId(1), RequestId(request), Ok(MasterReply::Done), index);
    }
    let outcome = |request| table.outcome_of(ClientId(1), RequestId(request)).map(|outcome| outcome.is_ok());
    assert_eq!([10, 11].map(outcome), [Some(false), Some(true)]);
    assert_eq!(table.table_sizes().map(|(_, size)| size), [1, 1]);
}
