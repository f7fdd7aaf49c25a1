//! Tests of which requests recall a delegation, and which changes prevent the replay of a revoked one.

use super::*;
use cairn_core_types::message::{DelegatedChange, FileToDelete, MasterRequest, Step};

const HOLDER: ClientId = ClientId(1);
const OTHER: ClientId = ClientId(2);

/// A catalog in which `/top/d` is delegated. One of its files is in the trash.
fn delegated() -> (Fixture, FileId) {
    let mut fixture = Fixture::with_directories(&["/top", "/top/d", "/top/other"]);
    ["/top/d/old", "/top/d/deleted", "/top/other/f"]
        .into_iter()
        .for_each(|path| drop(fixture.put("ann", path, 10, false)));
    fixture.ok(delete("ann", "/top/d/deleted", false));
    let change = DelegatedChange::BorrowTree { directory: fixture.id_of("/top/d"), host: "host".into() };
    let reply = fixture.ok(Change::Changes {
        identity: caller("ann"),
        client: HOLDER,
        holder: FileId(0),
        pack: FileId(0),
        first: 0,
        steps: vec![Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }],
        options: OPTIONS,
        undelete_ms: DAY,
    });
    let MasterReply::Changed(changed) = reply else { panic!("{reply:?}") };
    (fixture, changed.loan.unwrap().holder)
}

fn single_edit(edit: Edit) -> Change {
    Change::Edit { identity: caller("ann"), pack: FileId(0), edits: vec![edit], undelete_ms: DAY }
}

fn make(path: &str) -> Change {
    single_edit(Edit::Make { path: path.into(), replace: true, mode: 0o644, modified: None, piece: None })
}

fn set_attributes(file: FileId, mode: Option<u16>) -> Change {
    let modified = Some(UnixMs(1));
    Change::SetAttributes { identity: caller("ann"), file, mode, owner: None, group: None, modified }
}

#[test]
fn changes_conflict_with_the_delegations_that_they_enter_or_contain() {
    let (fixture, holder) = delegated();
    let [top, directory, file] = ["/top", "/top/d", "/top/d/old"].map(|path| fixture.id_of(path));
    let piece = Piece { at: 0, length: 10, crc: 0 };
    // Whether the change conflicts if another client makes it, and if the holder does.
    let rows = [
        (mkdir("ann", "/top/d/new"), true, true),
        (mkdir("ann", "/top/new"), false, false),
        (chmod("ann", "/top", 0o700), true, true),
        (chmod("ann", "/top/other", 0o700), false, false),
        (chmod("ann", "/top/missing", 0o700), false, false),
        (chmod("ann", "/top/d/missing", 0o700), true, true),
        (rename("ann", "/top/other/f", "/top/d/f", false), true, true),
        (restore("ann", Some(1), "", None), true, true),
        (restore("ann", Some(1), "", Some("/top/back")), false, false),
        (restore("ann", None, "/top/d/deleted", None), true, true),
        (set_attributes(top, Some(0o700)), true, true),
        (set_attributes(top, None), false, false),
        (set_attributes(directory, None), true, true),
        (set_attributes(file, Some(0o600)), true, false),
        (single_edit(Edit::Cut { file, length: 0 }), true, false),
        (
            single_edit(Edit::Move { file, offset: 0, chunk: ChunkId(1), from: 0, piece, keep: false }),
            false,
            false,
        ),
        (make("/top/d/new"), true, true),
        (make("/top/new"), false, false),
    ];
    for (change, for_others, for_holder) in rows {
        let recalls = |client| fixture.catalog.conflicting_holders(Some(client), &change).contains(&holder);
        assert_eq!((recalls(OTHER), recalls(HOLDER)), (for_others, for_holder), "{change:?}");
    }
}

#[test]
fn reads_conflict_only_with_the_delegations_of_other_clients() {
    let (fixture, holder) = delegated();
    let stat = |path: &str| MasterRequest::Stat { path: path.into() };
    let locate = |path| MasterRequest::LocateFile { file: fixture.id_of(path), offset: 0, length: 1 };
    for (request, expected) in [
        (stat("/top/d"), true),
        (stat("/top/d/missing"), true),
        (stat("/top"), false),
        (locate("/top/d/old"), true),
        (locate("/top/other/f"), false),
    ] {
        let recalls =
            |client| fixture.catalog.conflicting_holders_for_read(client, &request).contains(&holder);
        assert_eq!((recalls(OTHER), recalls(HOLDER)), (expected, false), "{request:?}");
    }
}

#[test]
fn only_changes_to_what_existed_at_the_revocation_prevent_a_replay() {
    let (mut fixture, holder) = delegated();
    fixture.ok(Change::RevokeDelegations { holder });
    assert!(fixture.catalog.is_revoked(holder));
    fixture.put("ann", "/top/d/new", 10, false);
    for (path, is_old) in [("/top/d/old", true), ("/top/d/new", false)] {
        let file = fixture.id_of(path);
        let upload = fixture.begin("ann", path, true);
        let files =
            ["/top/d/missing", path].map(|path| FileToDelete { path: path.into(), only: None }).into();
        let changes = [
            delete("ann", path, false),
            chmod("ann", path, 0o600),
            copy_of("/top/other/f", path),
            rename("ann", path, "/top/d/free", false),
            rename("ann", "/top/d/new", path, true),
            complete("ann", upload, 0),
            set_attributes(file, None),
            grant_tail("ann", file),
            single_edit(Edit::Cut { file, length: 0 }),
            make(path),
            Change::DeleteFiles { identity: caller("ann"), files, undelete_ms: DAY },
        ];
        for change in changes {
            let prevents = |client| !fixture.catalog.replay_conflicts(Some(client), &change).is_empty();
            assert_eq!((prevents(OTHER), prevents(HOLDER)), (is_old, false), "{change:?}");
        }
    }
    for change in
        [mkdir("ann", "/top/d/sub"), snapshot("ann", "/top", "s"), delete("ann", "/top/other", true)]
    {
        assert!(fixture.catalog.replay_conflicts(Some(OTHER), &change).is_empty(), "{change:?}");
    }
}
