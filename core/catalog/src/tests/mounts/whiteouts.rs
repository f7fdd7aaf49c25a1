//! Tests of moves that leave a whiteout.

use super::*;

fn move_with_whiteout(from: &str, to: &str, replace: bool) -> Change {
    let identity = caller("ann");
    let from = from.into();
    let to = to.into();
    Change::MoveWithWhiteout { identity, from, to, replace, keep_ms: Some(MINUTE), undelete_ms: DAY }
}

#[test]
fn whiteout_takes_the_old_name_only_if_something_moves() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = fixture.empty_file("/f");
    fixture.empty_file("/taken");
    fixture.link_to("/f", "/link");
    fixture.refused(move_with_whiteout("/f", "/taken", false));
    fixture.ok(move_with_whiteout("/f", "/f", true));
    fixture.ok(move_with_whiteout("/f", "/link", true));
    assert_eq!(fixture.status_at("/f").node, file);

    for (from, to) in [("/f", "/taken"), ("/d", "/e")] {
        let moved = fixture.status_at(from).node;
        fixture.ok(move_with_whiteout(from, to, true));
        assert_eq!(fixture.status_at(to).node, moved);
        let FileStatus { kind, notes, mode, owner, .. } = fixture.status_at(from);
        assert_eq!((kind, &*notes, mode, &*owner), (FileKind::CharDevice, "0:0", 0, "ann"));
    }
    fixture.check_consistency();
}

#[test]
fn whiteout_counts_against_the_quota() {
    let mut fixture = Fixture::with_directories(&["/q"]);
    fixture.empty_file("/q/f");
    let (_, inodes) = fixture.used("/q");
    fixture.limit("/q", None, Some(inodes));
    fixture.refused_for("quota", move_with_whiteout("/q/f", "/q/g", false));
    fixture.ok(move_with_whiteout("/q/f", "/out", false));
    assert_eq!(fixture.used("/q").1, inodes);
}
