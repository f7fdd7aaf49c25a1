//! Tests of the concatenation that deletes its sources.

use super::*;

fn concat_into(user: &str, files: &[&str]) -> Change {
    let files = files.iter().map(|path| path.to_string()).collect();
    Change::ConcatInto { identity: caller(user), files, undelete_ms: DAY }
}

#[test]
fn the_target_keeps_its_identity_and_the_data_outlives_the_sources_even_at_a_quota() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let chunks =
        [("/d/a", 10), ("/d/b", 20), ("/d/c", 30)].map(|(path, length)| fixture.one_chunk(path, length));
    let copy = fixture.status_of(concat("ann", &["/d/a", "/d/c", "/d/b"], "/copy", false));
    fixture.erase("/copy");
    fixture.limit("/d", Some(60), Some(3));
    let before = fixture.status_at("/d/a");
    let after = fixture.status_of(concat_into("ann", &["/d/a", "/d/c", "/d/b"]));
    assert_eq!((after.node, after.id, after.length, after.crc), (before.node, before.id, 60, copy.crc));
    assert_eq!((fixture.names("/d"), fixture.used("/d")), (vec!["a".to_string()], (60, 1)));
    assert_eq!(fixture.empty_trash(), []);
    assert!(chunks.iter().all(|chunk| fixture.catalog.chunk(*chunk).is_some()));
    fixture.check_consistency();
}

#[test]
fn one_unsuitable_file_rejects_the_whole_request() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
    for path in ["/d/a", "/d/b", "/d/log", "/d/linked", "/elsewhere"] {
        fixture.one_chunk(path, 10);
    }
    fixture.link_to("/d/linked", "/link");
    fixture.open_tail("ann", fixture.id_of("/d/log"));
    let cases: [(&str, &[&str]); 8] = [
        ("no source", &["/d/a"]),
        ("twice", &["/d/a", "/d/b", "/d/a"]),
        ("not in the directory", &["/d/a", "/d/b", "/elsewhere"]),
        ("directory", &["/d/a", "/d/b", "/d/sub"]),
        ("/d/missing", &["/d/a", "/d/b", "/d/missing"]),
        ("being written", &["/d/a", "/d/b", "/d/log"]),
        ("being written", &["/d/log", "/d/b"]),
        ("hard links", &["/d/linked", "/d/b"]),
    ];
    for (reason, files) in cases {
        fixture.refused_for(reason, concat_into("ann", files));
    }
    fixture.refused_for("permission denied", concat_into("bob", &["/d/a", "/d/b"]));
}
