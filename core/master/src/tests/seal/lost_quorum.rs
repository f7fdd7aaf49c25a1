//! Seals that lack votes or holders: packs, stand-ins of last resort, and recovery by an operator.

use super::*;
use cairn_core_types::message::LogRecovery;

/// Long enough for the master to do everything that it can.
const SETTLE: u64 = 3 * SEAL_TIMEOUT;

/// A pack whose files need 20 bytes, of which its surviving server has `length`.
fn pack_with_one_survivor(length: u64) -> (Fixture, FileId, Grant) {
    let mut f = Fixture::new("aaa", config());
    f.run(DEAD_AFTER);
    let (pack, grant) = begin_pack(&mut f.rig);
    make(&mut f.rig, pack, &["/a", "/b"]);
    f.lengths.insert(grant.chunk, length);
    f.add_servers("aa");
    (1..=2).for_each(|server| f.stop(server));
    (f, pack, grant)
}

fn recover(f: &mut Fixture, accept: Option<u64>) -> LogRecovery {
    match f.rig.call(MasterRequest::RecoverLog { path: "/log".into(), chunk: None, accept }) {
        Ok(MasterReply::LogRecovery(state)) => state,
        other => panic!("{other:?}"),
    }
}

#[test]
fn pack_is_sealed_on_one_vote_only_if_that_covers_all_edits() {
    assert_table(&[(19, None), (20, Some(20)), (30, Some(30))], |length| {
        let (mut f, _, grant) = pack_with_one_survivor(length);
        f.run(SETTLE);
        sealed_length(&f, &grant)
    });
}

#[test]
fn writer_of_a_blocked_pack_is_released_after_the_grace_period_and_its_late_edit_is_rejected() {
    let (mut f, pack, grant) = pack_with_one_survivor(20);
    let gone = Err(MasterError::UploadGone(UploadId(pack.0)));
    let request = f.rig.send_request(seal_tail(pack, &grant));
    assert_eq!(f.await_result(request), (gone.clone(), 500));
    let file = f.rig.master.catalog().file_at("/a").unwrap();
    let edits = [Edit::Append { file, piece: Piece { at: 20, length: 10, crc: 0 } }].into();
    assert_eq!(f.rig.call(MasterRequest::Edit { pack, edits }), gone);
}

#[test]
fn deleted_files_keep_a_short_pack_open_only_if_a_snapshot_may_have_them() {
    assert_table(&[(false, false), (true, true)], |has_snapshot| {
        let (mut f, _, grant) = pack_with_one_survivor(10);
        if has_snapshot {
            f.rig.call(MasterRequest::CreateSnapshot { path: "/".into(), name: "s".into() }).unwrap();
        }
        ["/a", "/b"].into_iter().for_each(|path| f.purge(path));
        f.run(SETTLE);
        f.rig.master.catalog().open_chunk(grant.chunk).is_some()
    });
}

#[test]
fn new_incarnations_are_examined_but_do_not_attest_the_length() {
    let mut f = Fixture::new("aaa", config());
    let (_, grant) = f.rig.open_log("/log", 2);
    (1..=2).for_each(|server| f.change_volume(server, |disk| disk.volume = VolumeId(90 + server)));
    recover(&mut f, None);
    f.run(SETTLE);
    let state = recover(&mut f, None);
    assert_eq!(Vec::from_iter(state.replicas.iter().map(|replica| replica.length)), [Some(9); 3]);
    assert_eq!((state.longest, sealed_length(&f, &grant)), (Some(9), None));
}

#[test]
fn edit_of_a_stuck_log_fails_at_once_unless_its_request_has_other_files() {
    let mut f = Fixture::new("aaa", config());
    f.run(DEAD_AFTER);
    let (log, _) = f.rig.open_log("/log", 2);
    let other = f.rig.create("/other", options_with_quorum(2));
    (1..=2).for_each(|server| f.stop(server));
    recover(&mut f, None);
    f.run(SETTLE);
    let mut truncate = |files: &[FileId]| {
        let edits = files.iter().map(|&file| Edit::Cut { file, length: 0 }).collect();
        f.rig.call(MasterRequest::Edit { pack: FileId(0), edits })
    };
    assert!(matches!(truncate(&[log]), Err(MasterError::QuorumLost { .. })));
    assert!(matches!(truncate(&[log, other]), Ok(MasterReply::Edited { .. })));
}

#[test]
fn recovery_needs_root_dead_servers_and_the_longest_length() {
    let mut f = Fixture::new("aaa", config());
    f.run(DEAD_AFTER);
    let (_, grant) = f.rig.open_log("/log", 2);
    (1..=2).for_each(|server| f.stop(server));
    recover(&mut f, None);
    f.run(DEAD_AFTER / 2);
    assert_eq!(recover(&mut f, Some(9)).longest, None, "the servers may be restarting");
    f.run(DEAD_AFTER);
    assert_eq!(f.rig.status().stuck_tails[0].path.as_deref(), Some("/log"));
    let request = MasterRequest::RecoverLog { path: "/log".into(), chunk: None, accept: Some(9) };
    f.rig.send(CLIENT, request_key(2, 900), identity_of("ann"), request);
    assert!(matches!(f.rig.take_result(900), Some(Err(MasterError::PermissionDenied { .. }))));
    assert_eq!((recover(&mut f, Some(5)).longest, sealed_length(&f, &grant)), (Some(9), None));
    recover(&mut f, Some(9));
    assert_eq!((sealed_length(&f, &grant), recover(&mut f, None).chunk), (Some(9), None));
}
