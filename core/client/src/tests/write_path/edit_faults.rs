//! How edits are retried or failed after rejections, expired packs and timeouts.

use super::edits::*;
use super::*;

const GONE: MasterError = MasterError::UploadGone(UploadId(PACK));

fn busy() -> Edited {
    Edited::Refused(MasterError::Busy("fill".into()))
}

fn results(edits: impl Into<Vec<Edited>>) -> MasterReply {
    MasterReply::Edited { edits: edits.into() }
}

/// Returns a client whose calls 2, 3 and so on are at the master in one request.
fn batched(config: ClientConfig, calls: &[(u64, u64)]) -> Fixture {
    let mut f = editing(Fixture::with(config), 100);
    for (call, &(file, length)) in (2..).zip(calls) {
        assert_eq!(f.call(call, cut(file, length)), []);
    }
    assert_eq!(f.respond(applied(1)), [edited(1), cuts(PACK, calls)]);
    f
}

#[test]
fn pack_that_cannot_be_opened_fails_its_calls() {
    let mut f = Fixture::new();
    f.call(1, cut(1, 0));
    f.call(2, cut(2, 0));
    assert_eq!(f.reject(denied()), [error(1, denied()), error(2, denied())]);
    f.assert_released();
    assert_eq!(f.call(3, cut(1, 0)), [begin_pack()]);
    assert_protocol_error(&f.respond(MasterReply::Done), 3);
    f.assert_released();
}

#[test]
fn rejected_call_fails_alone_and_the_pack_stays_in_use() {
    let mut f = editing(Fixture::new(), 100);
    f.call(2, cut(1, 5));
    assert_eq!(f.reject(denied()), [error(1, denied()), cuts(PACK, &[(1, 5)])]);
    assert_protocol_error(&f.respond(MasterReply::Done), 2);
    assert_eq!(f.call(3, cut(1, 6)), [cuts(PACK, &[(1, 6)])]);
}

#[test]
fn rejected_batch_is_retried_call_by_call_and_later_calls_are_batched_again() {
    let mut f = batched(Cluster::config(), &[(2, 0), (3, 0), (4, 0)]);
    f.call(5, cut(5, 0));
    f.call(6, cut(6, 0));
    assert_eq!(f.reject(denied()), [cuts(PACK, &[(2, 0)])]);
    assert_eq!(f.respond(applied(1)), [edited(2), cuts(PACK, &[(3, 0)])]);
    assert_eq!(f.reject(denied()), [error(3, denied()), cuts(PACK, &[(4, 0)])]);
    assert_eq!(f.respond(applied(1)), [edited(4), cuts(PACK, &[(5, 0), (6, 0)])]);
}

#[test]
fn busy_edits_are_retried_first_after_pauses_that_grow_until_a_call_completes() {
    let mut f = batched(Cluster::config(), &[(2, 0), (3, 0)]);
    for pause in [100, 200, 400] {
        assert_eq!(f.respond(results([busy(), busy()])), []);
        assert_eq!(f.after_pause(pause), [cuts(PACK, &[(2, 0), (3, 0)])]);
    }
    f.call(4, cut(4, 0));
    assert_eq!(f.respond(results([APPLIED, busy()])), [edited(2)]);
    assert_eq!(f.call(5, cut(5, 0)), []);
    assert_eq!(f.after_pause(100), [cuts(PACK, &[(3, 0), (4, 0), (5, 0)])]);
    assert_eq!(f.respond(applied(3)), [3, 4, 5].map(edited));
    assert_eq!(f.after(5_000), [end_pack(PACK)]);
}

#[test]
fn call_behind_a_rejected_edit_of_the_same_file_is_retried() {
    let mut f = batched(Cluster::config(), &[(1, 5), (1, 6), (1, 7), (2, 0), (0, 0), (0, 0)]);
    let mut edits = vec![Edited::Refused(denied()); 6];
    edits[0] = APPLIED;
    let failed = [3, 5, 6, 7].map(|call| error(call, denied()));
    assert_eq!(f.respond(results(edits)), [&[edited(2)][..], &failed].concat());
    assert_eq!(f.after_pause(100), [cuts(PACK, &[(1, 7)])]);
}

#[test]
fn calls_of_an_expired_pack_move_to_a_new_one_three_times() {
    for gone in [GONE, MasterError::NotFound("pack".into())] {
        let mut f = batched(Cluster::config(), &[(2, 0), (3, 0)]);
        f.call(4, cut(4, 0));
        assert_eq!(f.reject(gone), [begin_pack(), end_pack(PACK)]);
        for id in 91..=93 {
            assert_eq!(f.respond_to(begin_pack(), Ok(pack(id, 100))), [cuts(id, &[(2, 0), (3, 0), (4, 0)])]);
            if id < 93 {
                assert_eq!(f.reject(GONE), [begin_pack(), end_pack(id)]);
            }
        }
        assert_eq!(f.reject(GONE), [error(2, GONE), error(3, GONE), error(4, GONE), end_pack(93)]);
        f.assert_released();
    }
}

#[test]
fn call_whose_packs_end_during_its_append_moves_on_three_times() {
    let mut f = with_pack(100);
    f.call(2, add(1, slice(0..10)));
    for next in 91..94 {
        assert!(f.reject(GONE).contains(&begin_pack()));
        f.respond_to(begin_pack(), Ok(pack(next, 100)));
    }
    assert!(f.reject(GONE).contains(&error(2, GONE)));
}

#[test]
fn call_that_moves_to_another_pack_stores_its_data_again() {
    let mut f = with_pack(100);
    let out = f.call(2, add(1, slice(0..10)));
    f.store(out);
    f.reject(GONE);
    let out = f.respond_to(begin_pack(), Ok(pack(91, 100)));
    assert!(matches!(out[..], [Request(MasterRequest::OpenTail { file: FileId(91), .. })]), "{out:?}");
    let append = Edit::Append { file: FileId(1), piece: piece(1_000, &bytes(10)) };
    assert_eq!(f.store(out), [apply(91, vec![append])]);
}

#[test]
fn call_that_moves_to_another_pack_goes_before_newer_calls_there() {
    let mut f = editing(Fixture::new(), 100);
    // The failed append closes the first pack to new calls.
    f.call(2, add(2, slice(0..10)));
    assert_eq!(f.reject(denied()), [error(2, denied())]);
    assert_eq!(f.call(3, cut(3, 0)), [begin_pack()]);
    assert_eq!(f.respond(pack(91, 100)), [cuts(91, &[(3, 0)])]);
    assert_eq!(f.call(4, cut(1, 5)), []);
    assert_eq!(f.respond_to(cuts(PACK, &[(1, 0)]), Err(GONE)), [end_pack(PACK)]);
    assert_eq!(f.respond_to(cuts(91, &[(3, 0)]), Ok(applied(1))), [edited(3), cuts(91, &[(1, 0), (1, 5)])]);
}

#[test]
fn failed_append_fails_only_the_calls_whose_data_is_missing() {
    let mut f = with_pack(100);
    f.call(2, add(1, slice(0..250)));
    f.call(3, cut(2, 0));
    f.call(4, add(3, slice(0..10)));
    assert_eq!(f.reject(denied()), [error(2, denied()), error(4, denied()), cuts(PACK, &[(2, 0)])]);
    assert_eq!(f.respond(applied(1)), [edited(3), end_pack(PACK)]);
    f.assert_released();
}

#[test]
fn timeout_is_reported_only_after_the_pack_has_ended() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let ending = || {
        let mut f = batched(config.clone(), &[(1, 5), (2, 0)]);
        f.call(4, cut(3, 0));
        assert_eq!(f.after(1_000), [end_pack(PACK)]);
        assert!(!f.has_timer());
        f
    };
    let timed_out = |call| error(call, no_response(1_000));

    let mut f = ending();
    assert_eq!(f.call(5, cut(1, 6)), [begin_pack()]);
    assert_eq!(f.respond(pack(91, 100)), [], "an older edit of the file may still be applied");
    let mut out = f.respond_to(end_pack(PACK), Ok(MasterReply::Done));
    out.retain(|one| *one != end_pack(PACK));
    assert_eq!(out, [timed_out(2), timed_out(3), cuts(91, &[(3, 0), (1, 6)])]);

    // A master that is unreachable ends the pack itself after 30 seconds.
    let mut f = ending();
    let mut out = f.after(32_000);
    out.retain(|one| *one != end_pack(PACK));
    assert_eq!(out, [2, 3, 4].map(timed_out));
    f.assert_released();
}

#[test]
fn end_of_a_timed_out_pack_releases_edits_that_wait_in_other_packs() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let mut f = editing(Fixture::with(config), 100);
    f.call(2, in_other_class(cut(1, 5)));
    assert_eq!(f.respond(pack(91, 100)), []);
    assert_eq!(f.after(1_000), [end_pack(PACK)]);
    let mut out = f.respond(MasterReply::Done);
    out.retain(|one| *one != end_pack(PACK));
    assert_eq!(out, [error(1, no_response(1_000)), cuts(91, &[(1, 5)])]);
}

#[test]
fn busy_edit_is_retried_only_until_its_deadline() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let mut f = batched(config, &[(2, 0), (3, 0)]);
    assert_eq!(f.respond(results([busy(), busy()])), []);
    assert_eq!(f.after_pause(100), [cuts(PACK, &[(2, 0), (3, 0)])]);
    f.jump(1_000);
    let timeout = ClientError::Timeout(MasterError::Busy("fill".into()).to_string());
    assert_eq!(f.respond(results([APPLIED, busy()])), [edited(2), error(3, timeout)]);
}
