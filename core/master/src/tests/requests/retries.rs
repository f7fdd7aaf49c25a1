//! Retries of requests whose first attempt is parked, rejected or forgotten.

use super::*;

#[test]
fn open_and_seal_retries_succeed_after_their_outcomes_are_evicted() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let seals = rig.send_request(seal(upload, &grant));
    let open = open_chunk_request(upload, 1);
    let opens = rig.send_request(open.clone());
    let opened = rig.take_result(opens);
    assert!(matches!(opened, Some(Ok(MasterReply::Grant(_)))), "{opened:?}");
    // Enough requests to evict all older outcomes from the deduplication table.
    for n in 0..66 {
        rig.mkdir(&format!("/{n}")).unwrap();
    }
    rig.send_numbered(opens, open);
    assert_eq!(rig.take_result(opens), opened);
    rig.send_numbered(seals, seal(upload, &grant));
    assert_eq!(rig.take_result(seals), None, "it waits for votes");
    rig.vote_on_three_servers(&grant, prefix(9));
    assert!(matches!(rig.take_result(seals), Some(Ok(MasterReply::Sealed(SealedChunk { length: 9, .. })))));
}

#[test]
fn only_a_new_request_to_open_a_tail_clears_set_id_bits() {
    let (mut rig, ..) = Rig::with_open_chunk();
    let file = rig.create("/log", options_with_quorum(2));
    let open = |rig: &mut Rig, id| rig.call_with_key(request_key(77, id), 77, "ann", open_tail_request(file));
    let has_set_id = |rig: &Rig| rig.master.catalog().mode_after_append(&identity_of("ann"), file).is_some();
    assert!(matches!(open(&mut rig, 1), Err(MasterError::PermissionDenied { .. })));
    rig.call(MasterRequest::Chmod { path: "/log".into(), mode: 0o6777 }).unwrap();
    assert!(matches!(open(&mut rig, 1), Err(MasterError::NotEnoughServers { .. })));
    assert!(has_set_id(&rig));
    assert!(matches!(open(&mut rig, 2), Ok(MasterReply::Tail { .. })));
    assert!(!has_set_id(&rig));
}

#[test]
fn retry_of_a_rejected_request_is_rejected_again() {
    let mut rig = Rig::new();
    rig.settle();
    let delete = MasterRequest::Delete { path: "/d".into(), recursive: true };
    let refused = rig.send_request(delete.clone());
    let first = rig.take_result(refused).expect("an immediate response");
    assert!(matches!(first, Err(MasterError::NotFound(_))), "{first:?}");
    rig.mkdir("/d").unwrap();
    rig.send_numbered(refused, delete.clone());
    assert_eq!(rig.take_result(refused), Some(first));
    assert!(rig.exists("/d"), "its client was told that nothing was removed");
    // After 64 more rejections the outcome is forgotten, but the request is still not executed.
    for n in 0..65 {
        assert!(rig.call(MasterRequest::Delete { path: format!("/no{n}"), recursive: false }).is_err());
    }
    rig.send_numbered(refused, delete);
    assert!(matches!(rig.take_result(refused), Some(Err(MasterError::Unavailable(_)))));
    assert!(rig.exists("/d"));
}

/// Parks two attempts of one request behind the seals of different tails. The first attempt has the earlier
/// deadline. Returns the id of the request, and the tails in the order of the attempts.
fn park_two_attempts(rig: &mut Rig) -> (u64, [Grant; 2]) {
    let file = rig.create("/a", options_with_quorum(2));
    let (_, first) = rig.open_log("/b", 2);
    let sources = ["/a", "/b"].map(String::from).to_vec();
    let concat = MasterRequest::Concat { sources, to: "/both".into(), replace: false, mode: 0o644 };
    let request = 1_000;
    rig.send(CLIENT + 1, request_key(1, request), root(), concat.clone());
    rig.advance(rig.config.seal_timeout_ms / 2, &[1, 2, 3]);
    let (second, _) = rig.open_tail(file);
    rig.send_numbered(request, concat);
    (request, [first, second])
}

#[test]
fn parked_retry_gets_the_result_of_the_attempt_that_was_executed() {
    let mut rig = Rig::with_servers(3);
    let (request, [first, second]) = park_two_attempts(&mut rig);
    rig.vote_on_three_servers(&first, prefix(5));
    assert_eq!(rig.stat("/both").length, 5);
    rig.vote_on_three_servers(&second, prefix(7));
    assert_eq!(status_in(rig.take_result(request).expect("a response")).length, 5);
}

#[test]
fn parked_retry_is_not_rejected_after_another_attempt_was_executed() {
    let mut rig = Rig::with_servers(3);
    let (request, [first, _]) = park_two_attempts(&mut rig);
    rig.vote_on_three_servers(&first, prefix(5));
    rig.advance(rig.config.seal_timeout_ms + 1_000, &[1, 2, 3]);
    assert_eq!(status_in(rig.take_result(request).expect("a response")).length, 5);
}

#[test]
fn parked_retry_is_not_executed_after_another_attempt_was_rejected() {
    let mut rig = Rig::with_servers(3);
    let (request, tails) = park_two_attempts(&mut rig);
    rig.advance(rig.config.seal_timeout_ms / 2 + 1_000, &[1, 2, 3]);
    assert!(matches!(rig.last_result(CLIENT + 1), Err(MasterError::QuorumLost { .. })));
    tails.iter().for_each(|tail| rig.vote_on_three_servers(tail, prefix(5)));
    assert!(matches!(rig.take_result(request), Some(Err(MasterError::QuorumLost { .. }))));
    assert!(rig.master.catalog().file_at("/both").is_none());
}
