//! The copy of the queue that a mount saves for the operator.

use super::*;

fn copy(fixture: &mut Fixture) -> Unsent {
    match fixture.poll(true) {
        QueueReport::Copy(unsent) => unsent,
        other => panic!("a copy, not {other:?}"),
    }
}

#[test]
fn operations_are_described_in_order_with_their_current_locations() {
    let mut fixture = Fixture::as_user("root").with_new_directory(levels::QUOTAS, |_| {});
    let masked = cairn_core_types::message::CreationMode::encode(0o666, 0o027);
    let file = FileId(1001);
    let modified = Some(UnixMs(2));
    let touch = master(MasterRequest::SetAttributes { file, mode: None, owner: None, group: None, modified });
    let rows = [
        (create("101/d/"), "create with mode 0755: 5/top/d/"),
        (create_node("101/a", masked, FileKind::Regular, ""), "create with mode 0640: 5/top/a"),
        (create_node("1000/l", 0o777, FileKind::Link, "../a"), "create symbolic link to \"../a\": 5/top/d/l"),
        (chmod(1002, 0o777), "set mode=0777: 1002"),
        (unlink("1000/l"), "delete: 5/top/d/l"),
        (
            edit(1001, &[data_at(0, "abc"), FileEdit::Cut { length: 2 }]),
            "write 3 bytes at offset 0, truncate to 2 bytes: 5/top/d/b",
        ),
        (edit(1001, &[FileEdit::Stamp { modified: fixture.clock() }]), "set mtime: 5/top/d/b"),
        (touch, "set mtime_ns=2000000: 5/top/d/b"),
        (set_mtime(1001, UnixNs::from_nanos(2_000_005)), "set mtime_ns=2000005: 5/top/d/b"),
        (
            set_attributes(1001, None, Some("bob"), Some("audit")),
            "set owner=\"bob\" group=\"audit\": 5/top/d/b",
        ),
        (rename("101/a", "1000/b"), "rename: 5/top/a 5/top/d/b"),
    ];
    let expected = rows.map(|(request, text)| {
        fixture.call(request);
        text
    });
    let describe = |operation: &Operation| {
        let locations = operation.locations.iter().map(|at| format!("{}{}", at.base.0, at.path));
        format!("{}: {}", operation.action, locations.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(copy(&mut fixture).operations.iter().map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn copy_holds_only_uncommitted_data_that_no_truncation_has_removed() {
    let mut fixture = Fixture::with_file();
    fixture.call_ok(write(1000, 0, "ab"));
    fixture.commit();
    assert_eq!(fixture.poll(true), QueueReport::Empty);
    for request in [write(1000, 2, "cde"), write(1000, 5, "fg"), truncate(1000, 4), write(1000, 1, "x")] {
        fixture.call_ok(request);
    }
    let location = Location { base: FileId(5), path: "/top/a".into() };
    let writes = vec![(Some(2), "cd".into()), (Some(1), "x".into())];
    assert_eq!(copy(&mut fixture).files, [UnsentFile { location, length: 4, writes }]);
}

#[test]
fn file_is_complete_if_its_writes_cover_every_byte() {
    let rows: [(&[_], _, _); 7] = [
        (&[], 0, true),
        (&[(Some(2), "cd"), (Some(0), "ab")], 4, true),
        (&[(Some(0), "abcd"), (Some(1), "x")], 4, true),
        (&[(Some(0), "ab"), (Some(3), "d")], 4, false),
        (&[(Some(1), "bcd")], 4, false),
        (&[(Some(0), "abc")], 4, false),
        (&[(Some(0), "abcd"), (None, "e")], 4, false),
    ];
    for (writes, length, expected) in rows {
        let location = Location { base: FileId(1), path: String::new() };
        let writes = writes.iter().map(|(offset, data)| (*offset, Bytes::from(*data))).collect();
        let file = UnsentFile { location, length, writes };
        assert_eq!(file.is_complete(), expected, "{file:?}");
    }
}

#[test]
fn lost_rename_affects_both_directories_and_the_replaced_file() {
    let mut fixture = Fixture::with_tree();
    fixture.call_ok(rename("10/a", "12/b"));
    fixture.ms_until_sent("steps");
    fixture.respond("steps", Err(holder_gone().into()));
    let QueueReport::Lost(loss) = fixture.poll(false) else { panic!("no loss") };
    assert_eq!(loss.affected, [10, 11, 12, 13].map(FileId).into());
}
