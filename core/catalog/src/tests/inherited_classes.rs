//! Tests that a storage class reaches new files, replacements and open tails.

use super::*;
use cairn_core_types::message::{Edit, Keeping, Piece, StorageClass};

const SCRATCH: Keeping = Keeping { class: StorageClass::Scratch, replicas: 2 };

const fn standard(replicas: u8) -> Keeping {
    Keeping { class: StorageClass::Standard, replicas }
}

impl Fixture {
    fn set_class(&mut self, user: &str, path: &str, keeping: Option<Keeping>) {
        self.ok(Change::SetClass { identity: caller(user), path: path.into(), keeping });
    }

    fn class_at(&self, path: &str) -> Keeping {
        self.catalog.class_status(&caller("root"), path).unwrap().keeping
    }

    fn target_of(&self, chunk: ChunkId) -> Keeping {
        self.catalog.chunk(chunk).unwrap().keeping()
    }
}

/// The scratch directory `/tmp` with the file `/tmp/keep`, whose own class has four replicas.
fn with_kept_file() -> Fixture {
    let mut fixture = Fixture::with_directories(&["/tmp"]);
    fixture.put("ann", "/tmp/keep", 10, false);
    fixture.set_class("ann", "/tmp", Some(SCRATCH));
    fixture.set_class("ann", "/tmp/keep", Some(standard(4)));
    fixture
}

#[test]
fn upload_that_replaces_a_durable_file_is_not_written_to_memory() {
    let mut fixture = with_kept_file();
    let upload = fixture.begin("ann", "/tmp/keep", true);
    let chunk = fixture.grant(upload, 0);
    assert_eq!(fixture.target_of(chunk).class, StorageClass::Standard);
    fixture.seal(chunk, 10, 0);
    fixture.ok(complete("ann", upload, 10));
    assert_eq!(fixture.target_of(chunk), standard(4));
}

#[test]
fn small_file_gets_the_replicas_of_the_file_that_it_replaces() {
    let mut fixture = with_kept_file();
    let (pack, chunk) = fixture.open_pack("ann");
    let piece = Some(Piece { at: 0, length: 10, crc: 0 });
    let make = Edit::Make { path: "/tmp/keep".into(), replace: true, mode: 0o644, modified: None, piece };
    fixture.edit("ann", pack, vec![make]);
    assert_eq!(fixture.target_of(chunk), standard(4));
}

#[test]
fn class_of_a_hard_linked_file_passes_to_its_replacement() {
    let mut fixture = with_kept_file();
    fixture.link_to("/tmp/keep", "/tmp/keep.bak");
    fixture.put("ann", "/tmp/keep", 10, true);
    assert_eq!(fixture.class_at("/tmp/keep"), standard(4));
}

#[test]
fn class_that_a_hard_link_took_over_can_be_removed() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    for path in ["/d/old", "/d/new"] {
        fixture.put("ann", path, 10, false);
    }
    fixture.set_class("ann", "/d/old", Some(SCRATCH));
    fixture.link_to("/d/new", "/d/link");
    fixture.ok(rename("ann", "/d/link", "/d/old", true));
    fixture.ok(delete("ann", "/d/new", false));
    assert_eq!(fixture.class_at("/d/old"), SCRATCH);
    fixture.set_class("ann", "/d/old", None);
    assert_eq!(fixture.class_at("/d/old"), standard(3));
}

#[test]
fn another_user_cannot_lower_a_tree_by_moving_it_over_an_empty_directory() {
    let mut fixture = Fixture::with_directories(&["/shared", "/shared/data"]);
    fixture.ok(chmod("ann", "/shared", 0o777));
    fixture.put("ann", "/shared/data/f", 10, false);
    fixture.ok(mkdir("bob", "/shared/weak"));
    fixture.set_class("bob", "/shared/weak", Some(standard(1)));
    let (identity, from, to) = (caller("bob"), "/shared/data".into(), "/shared/weak".into());
    fixture.ok(Change::Move { identity, from, to, replace: true, keep_ms: None, undelete_ms: DAY });
    assert_eq!(fixture.class_at("/shared/weak/f"), standard(3));
}

#[test]
fn class_with_more_replicas_reaches_an_open_tail() {
    let mut fixture = Fixture::raised();
    let log = fixture.status_of(create("ann", "/log", 0o644)).id;
    let tail = fixture.open_tail("ann", log);
    fixture.set_class("ann", "/log", Some(standard(5)));
    fixture.ok(Change::SetGoals { files: vec![log], chunks: Vec::new() });
    assert_eq!(fixture.target_of(tail), standard(5));
    assert!(fixture.catalog.chunk(tail).unwrap().lacks_members());
}

#[test]
fn check_for_lost_chunks_finds_files_in_snapshots() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let lost = fixture.put("ann", "/d/f", 10, false)[0];
    fixture.ok(snapshots::snapshot("ann", "/d", "then"));
    fixture.put("ann", "/d/f", 10, true);
    let has_it = |path| fixture.catalog.has_chunk_at(path, |chunk| chunk == lost);
    assert_eq!(["/d/.snapshot/then/f", "/d/f", "/d/none"].map(has_it), [true, false, false]);
}
