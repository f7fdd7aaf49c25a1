//! Less common requests on files: their rejections, their limits, and the replies to races between clients.

use super::*;

fn set_xattr(file: FileId, name: &str, length: usize, exists: Option<bool>) -> MasterRequest {
    MasterRequest::SetXattr { file, name: name.into(), value: Some(alloc::vec![0; length]), exists }
}

fn lock(holder: FileId, file: FileId, kind: LockKind) -> MasterRequest {
    let place = LockPlace { whole: false, from: 0, to: 5 };
    MasterRequest::SetLock { holder, file, lock: Lock { owner: 1, process: 1, kind, place } }
}

/// Sends one edit, and returns why it was rejected.
fn rejection(rig: &mut Rig, pack: FileId, edit: Edit) -> Option<MasterError> {
    match rig.call(MasterRequest::Edit { pack, edits: Vec::from([edit]) }) {
        Ok(MasterReply::Edited { mut edits }) => match edits.remove(0) {
            Edited::Refused(error) => Some(error),
            _ => None,
        },
        other => panic!("edits, not {other:?}"),
    }
}

#[test]
fn extended_attribute_is_created_or_replaced_only_as_requested_and_stays_in_a_snapshot() {
    let mut rig = without_servers(config());
    rig.mkdir("/d").unwrap();
    let file = rig.create("/d/f", options_with_quorum(2));
    assert!(matches!(rig.call(set_xattr(file, "user.a", 1, Some(true))), Err(MasterError::NotFound(_))));
    rig.call(set_xattr(file, "user.a", 2, Some(false))).unwrap();
    let again = rig.call(set_xattr(file, "user.a", 3, Some(false)));
    assert!(matches!(again, Err(MasterError::AlreadyExists(_))));
    rig.call(snapshot("/d", "s")).unwrap();
    rig.call(set_xattr(file, "user.a", 4, Some(true))).unwrap();
    for (path, lengths) in [("/d/f", &[4][..]), ("/d/.snapshot/s/f", &[2]), ("/d/.snapshot", &[])] {
        let file = rig.stat(path).node;
        let answer = rig.call(MasterRequest::Xattrs { file });
        let Ok(MasterReply::Xattrs { attributes }) = answer else { panic!("{path}: {answer:?}") };
        assert_eq!(
            attributes.iter().map(|attribute| attribute.value.len()).collect::<Vec<_>>(),
            lengths,
            "{path}"
        );
    }
}

#[test]
fn file_in_the_trash_gets_no_new_attributes_or_locks_but_can_be_unlocked() {
    let mut rig = without_servers(config());
    let file = rig.create("/f", options_with_quorum(2));
    let holder = new_pack(&mut rig);
    rig.call(lock(holder, file, LockKind::Exclusive)).unwrap();
    rig.delete("/f", false);
    let acl =
        MasterRequest::SetAcl { file, access: None, default: None, remove_default: true, expected: None };
    let requests = [
        set_xattr(file, "user.a", 1, None),
        MasterRequest::Xattrs { file },
        acl,
        lock(holder, file, LockKind::Shared),
    ];
    for request in requests {
        assert!(matches!(rig.call(request.clone()), Err(MasterError::NotFound(_))), "{request:?}");
    }
    rig.call(lock(holder, file, LockKind::Free)).unwrap();
}

#[test]
fn clients_that_open_a_tail_at_the_same_time_get_the_same_one() {
    let mut f = Fixture::new("aaaaa", config());
    let file = f.rig.create("/log", options_with_quorum(2));
    f.rig.disk_held = true;
    let requests = [(); 2].map(|()| f.rig.send_request(open_tail_request(file)));
    f.rig.release_disk();
    let [first, second] = requests.map(|request| f.rig.take_result(request).unwrap().unwrap());
    assert_eq!((first, f.rig.status().open_chunks), (second, 1));
}

#[test]
fn edit_is_rejected_while_its_file_has_another_writer() {
    let mut f = Fixture::new("aaa", config());
    let (pack, _) = begin_pack(&mut f.rig);
    let [taken, appended] = ["/taken", "/appended"].map(|path| f.rig.create(path, options_with_quorum(2)));
    f.rig.call(MasterRequest::TakeTail { file: taken }).unwrap();
    let error = rejection(&mut f.rig, pack, Edit::Cut { file: taken, length: 0 });
    assert!(matches!(error, Some(MasterError::Taken { .. })), "{error:?}");

    // The tail is opened after the master has looked for one to seal.
    f.rig.disk_held = true;
    f.rig.send_request(open_tail_request(appended));
    let edits = Vec::from([Edit::Cut { file: appended, length: 0 }]);
    let request = f.rig.send_request(MasterRequest::Edit { pack, edits });
    f.rig.release_disk();
    let Some(Ok(MasterReply::Edited { edits })) = f.rig.take_result(request) else { panic!("edits") };
    assert!(matches!(edits[..], [Edited::Refused(MasterError::Busy(_))]), "{edits:?}");
}

#[test]
fn edit_needs_a_piece_inside_a_pack_with_enough_replicas() {
    let mut f = Fixture::new("aaaa", config());
    let (pack, grant) = begin_pack(&mut f.rig);
    let file = f.rig.create("/f", options_with_quorum(2));
    let wider = f.rig.create("/wider", StorageOptions { replication: 4, ..StorageOptions::default() });
    let end = grant.capacity;
    let rows = [
        ((file, 0, 0), false),
        ((file, end - 5, 6), false),
        ((file, end - 5, 5), true),
        ((wider, 0, 5), false),
    ];
    for ((file, at, length), is_accepted) in rows {
        let error = rejection(&mut f.rig, pack, Edit::Append { file, piece: Piece { at, length, crc: 0 } });
        assert_eq!(error.is_none(), is_accepted, "{file} {at} {length}: {error:?}");
    }
}

#[test]
fn concatenation_gets_the_highest_replication_of_its_sources() {
    for sources in [["/0", "/1"], ["/1", "/0"]] {
        let mut f = Fixture::new("aaa", config());
        f.files(1_000, &[&[1, 2], &[1, 2, 3]]);
        f.rig.mkdir("/other").unwrap();
        f.rig.set_class("/other", Some(StorageClass::Hot), 0);
        let sources = sources.map(String::from).into();
        let concat = MasterRequest::Concat { sources, to: "/both".into(), replace: false, mode: 0o644 };
        let status = status_in(f.rig.call(concat));
        assert_eq!((status.length, status.replication), (2_000, 3));
    }
}

#[test]
fn exchange_of_a_name_with_itself_succeeds_and_with_its_parent_fails() {
    let mut rig = without_servers(config());
    ["/d", "/d/e"].into_iter().for_each(|path| _ = rig.mkdir(path).unwrap());
    for (first, second, is_accepted) in [("/d", "/d", true), ("/d", "/d/e", false), ("/d/e", "/d", false)] {
        let answer = rig.call(MasterRequest::Exchange { first: first.into(), second: second.into() });
        assert_eq!((answer.is_ok(), rig.exists("/d/e")), (is_accepted, true), "{first} {second}");
    }
}

#[test]
fn pack_has_only_one_temporary_snapshot_even_after_that_is_deleted() {
    let mut rig = without_servers(config());
    rig.mkdir("/d").unwrap();
    let pack = new_pack(&mut rig);
    let borrow =
        || MasterRequest::BorrowSnapshot { path: "/d".into(), name: "s".into(), pack, copy: "/c".into() };
    rig.call(borrow()).unwrap();
    rig.call(MasterRequest::DeleteSnapshot { path: "/d".into(), name: "s".into() }).unwrap();
    assert!(matches!(rig.call(borrow()), Err(MasterError::InvalidArgument(_))));
    rig.call(snapshot("/d", "s")).unwrap();
    rig.call(MasterRequest::EndPack { pack }).unwrap();
    assert!(rig.exists("/d/.snapshot/s"), "a later snapshot of that name is not the pack's");
}

#[test]
fn directory_is_opened_only_by_a_path_that_still_leads_to_it() {
    let mut rig = without_servers(config());
    ["/d", "/d/inside", "/other"].into_iter().for_each(|path| _ = rig.mkdir(path).unwrap());
    let file = rig.create("/f", options_with_quorum(2));
    let directory = rig.stat("/d").node;
    let mut open = |path: &str, directory| {
        rig.call(MasterRequest::OpenDirectory { path: path.into(), directory, limit: 10 })
    };
    let Ok(MasterReply::Entries { entries, more: false }) = open("/d", directory) else { panic!() };
    assert_eq!(entries.iter().map(|entry| &*entry.path).collect::<Vec<_>>(), ["inside"]);
    for (path, directory) in [("/other", directory), ("/gone", directory), ("/f", file)] {
        assert!(matches!(open(path, directory), Err(MasterError::NotFound(_))), "{path}");
    }
}
