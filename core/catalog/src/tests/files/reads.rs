//! Tests of read plans, and of how chunks are described.

use super::*;

#[test]
fn a_read_plan_has_only_the_extents_that_overlap_the_range() {
    let mut fixture = Fixture::at_latest_level();
    fixture.put("ann", "/f", 10_000, false);
    let file = fixture.id_of("/f");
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
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    for (path, target) in [("/one", "f"), ("/two", "one"), ("/loop", "loop")] {
        fixture.ok(make_symlink(path, target));
    }
    let plan = |path| fixture.catalog.plan(&caller("ann"), path, 0, 1, 9);
    assert_eq!(plan("/two").unwrap().file, file);
    assert!(plan("/loop").unwrap_err().to_string().contains("too many links"));
}

#[test]
fn a_partly_overwritten_chunk_is_still_described_by_its_file() {
    let mut fixture = Fixture::at_latest_level();
    let chunk = fixture.one_chunk("/f", 100);
    let file = fixture.id_of("/f");
    fixture.ok(edit(FileId(0), &[Edit::Cut { file, length: 50 }]));
    assert_eq!(fixture.catalog.chunk_path(chunk).unwrap(), "/f");
}
