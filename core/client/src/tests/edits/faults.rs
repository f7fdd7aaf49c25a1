//! How edits are retried or failed after rejections, expired packs and timeouts.

use super::packs::*;
use super::*;

const PACK_GONE: MasterError = MasterError::UploadGone(UploadId(PACK));

fn busy() -> Edited {
    Edited::Refused(MasterError::Busy("fill".into()))
}

fn results(edits: impl Into<Vec<Edited>>) -> MasterReply {
    MasterReply::Edited { edits: edits.into() }
}

/// Returns a client whose calls 2, 3 and so on are at the master in one request.
fn batched(config: ClientConfig, calls: &[(u64, u64)]) -> Fixture {
    let mut fixture = editing(Fixture::with(config), 100);
    for (call, &(file, length)) in (2..).zip(calls) {
        assert_eq!(fixture.call(call, truncate(file, length)), []);
    }
    assert_eq!(fixture.respond(applied(1)), [edited(1), truncations(PACK, calls)]);
    fixture
}

#[test]
fn pack_that_cannot_be_opened_fails_its_calls() {
    let mut fixture = Fixture::new();
    fixture.call(1, truncate(1, 0));
    fixture.call(2, truncate(2, 0));
    assert_eq!(fixture.reject(denied()), [error(1, denied()), error(2, denied())]);
    fixture.assert_released();
    assert_eq!(fixture.call(3, truncate(1, 0)), [begin_pack()]);
    assert_protocol_error(&fixture.respond(MasterReply::Done), 3);
    fixture.assert_released();
}

#[test]
fn rejected_call_fails_alone_and_the_pack_stays_in_use() {
    let mut fixture = editing(Fixture::new(), 100);
    fixture.call(2, truncate(1, 5));
    assert_eq!(fixture.reject(denied()), [error(1, denied()), truncations(PACK, &[(1, 5)])]);
    assert_protocol_error(&fixture.respond(MasterReply::Done), 2);
    assert_eq!(fixture.call(3, truncate(1, 6)), [truncations(PACK, &[(1, 6)])]);
}

#[test]
fn rejected_batch_is_retried_call_by_call_and_later_calls_are_batched_again() {
    let mut fixture = batched(Cluster::config(), &[(2, 0), (3, 0), (4, 0)]);
    fixture.call(5, truncate(5, 0));
    fixture.call(6, truncate(6, 0));
    assert_eq!(fixture.reject(denied()), [truncations(PACK, &[(2, 0)])]);
    assert_eq!(fixture.respond(applied(1)), [edited(2), truncations(PACK, &[(3, 0)])]);
    assert_eq!(fixture.reject(denied()), [error(3, denied()), truncations(PACK, &[(4, 0)])]);
    assert_eq!(fixture.respond(applied(1)), [edited(4), truncations(PACK, &[(5, 0), (6, 0)])]);
}

#[test]
fn busy_edits_are_retried_after_growing_pauses_while_other_files_overtake_them() {
    let mut fixture = batched(Cluster::config(), &[(2, 0), (3, 0)]);
    for pause in [100, 200, 400] {
        assert_eq!(fixture.respond(results([busy(), busy()])), []);
        assert_eq!(fixture.after_pause(pause), [truncations(PACK, &[(2, 0), (3, 0)])]);
    }
    fixture.call(4, truncate(4, 0));
    assert_eq!(fixture.respond(results([APPLIED, busy()])), [edited(2), truncations(PACK, &[(4, 0)])]);
    fixture.call(5, truncate(3, 1));
    fixture.call(6, truncate(5, 0));
    assert_eq!(fixture.respond(applied(1)), [edited(4), truncations(PACK, &[(5, 0)])]);
    assert_eq!(fixture.respond(applied(1)), [edited(6)]);
    assert_eq!(fixture.after_pause(100), [truncations(PACK, &[(3, 0), (3, 1)])]);
    assert_eq!(fixture.respond(applied(2)), [3, 5].map(edited));
    assert_eq!(fixture.after(5_000), [end_pack(PACK)]);
}

#[test]
fn call_behind_a_rejected_edit_of_the_same_file_is_retried() {
    let mut fixture = batched(Cluster::config(), &[(1, 5), (1, 6), (1, 7), (2, 0), (0, 0), (0, 0)]);
    let mut edits = vec![Edited::Refused(denied()); 6];
    edits[0] = APPLIED;
    let failed = [3, 5, 6, 7].map(|call| error(call, denied()));
    assert_eq!(fixture.respond(results(edits)), [&[edited(2)][..], &failed].concat());
    assert_eq!(fixture.after_pause(100), [truncations(PACK, &[(1, 7)])]);
}

#[test]
fn calls_of_an_expired_pack_move_to_a_new_one_three_times() {
    for expiry_error in [PACK_GONE, MasterError::NotFound("pack".into())] {
        let mut fixture = batched(Cluster::config(), &[(2, 0), (3, 0)]);
        fixture.call(4, truncate(4, 0));
        assert_eq!(fixture.reject(expiry_error), [begin_pack(), end_pack(PACK)]);
        for id in 91..=93 {
            assert_eq!(
                fixture.respond_to(begin_pack(), Ok(pack(id, 100))),
                [truncations(id, &[(2, 0), (3, 0), (4, 0)])]
            );
            if id < 93 {
                assert_eq!(fixture.reject(PACK_GONE), [begin_pack(), end_pack(id)]);
            }
        }
        assert_eq!(
            fixture.reject(PACK_GONE),
            [error(2, PACK_GONE), error(3, PACK_GONE), error(4, PACK_GONE), end_pack(93)]
        );
        fixture.assert_released();
    }
}

#[test]
fn call_whose_packs_end_during_its_append_moves_on_three_times() {
    let mut fixture = with_pack(100);
    fixture.call(2, append_call(1, slice(0..10)));
    for next in 91..94 {
        assert!(fixture.reject(PACK_GONE).contains(&begin_pack()));
        fixture.respond_to(begin_pack(), Ok(pack(next, 100)));
    }
    assert!(fixture.reject(PACK_GONE).contains(&error(2, PACK_GONE)));
}

#[test]
fn call_that_moves_to_another_pack_stores_its_data_again() {
    let mut fixture = with_pack(100);
    let out = fixture.call(2, append_call(1, slice(0..10)));
    fixture.store(out);
    fixture.reject(PACK_GONE);
    let out = fixture.respond_to(begin_pack(), Ok(pack(91, 100)));
    assert!(matches!(out[..], [Request(MasterRequest::OpenTail { file: FileId(91), .. })]), "{out:?}");
    let append = Edit::Append { file: FileId(1), piece: piece(1_000, &bytes(10)) };
    assert_eq!(fixture.store(out), [apply(91, vec![append])]);
}

#[test]
fn call_that_moves_to_another_pack_goes_before_newer_calls_there() {
    let mut fixture = editing(Fixture::new(), 100);
    // The failed append closes the first pack to new calls.
    fixture.call(2, append_call(2, slice(0..10)));
    assert_eq!(fixture.reject(denied()), [error(2, denied())]);
    assert_eq!(fixture.call(3, truncate(3, 0)), [begin_pack()]);
    assert_eq!(fixture.respond(pack(91, 100)), [truncations(91, &[(3, 0)])]);
    assert_eq!(fixture.call(4, truncate(1, 5)), []);
    assert_eq!(fixture.respond_to(truncations(PACK, &[(1, 0)]), Err(PACK_GONE)), [end_pack(PACK)]);
    assert_eq!(
        fixture.respond_to(truncations(91, &[(3, 0)]), Ok(applied(1))),
        [edited(3), truncations(91, &[(1, 0), (1, 5)])]
    );
}

#[test]
fn failed_append_fails_only_the_calls_whose_data_is_missing() {
    let mut fixture = with_pack(100);
    fixture.call(2, append_call(1, slice(0..250)));
    fixture.call(3, truncate(2, 0));
    fixture.call(4, append_call(3, slice(0..10)));
    assert_eq!(
        fixture.reject(denied()),
        [error(2, denied()), error(4, denied()), truncations(PACK, &[(2, 0)])]
    );
    assert_eq!(fixture.respond(applied(1)), [edited(3), end_pack(PACK)]);
    fixture.assert_released();
}

#[test]
fn timeout_is_reported_only_after_the_pack_has_ended() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let ending = || {
        let mut fixture = batched(config.clone(), &[(1, 5), (2, 0)]);
        fixture.call(4, truncate(3, 0));
        assert_eq!(fixture.after(1_000), [end_pack(PACK)]);
        assert!(!fixture.has_timer());
        fixture
    };
    let timed_out = |call| error(call, no_response(1_000));

    let mut fixture = ending();
    assert_eq!(fixture.call(5, truncate(1, 6)), [begin_pack()]);
    assert_eq!(fixture.respond(pack(91, 100)), [], "an older edit of the file may still be applied");
    let mut out = fixture.respond_to(end_pack(PACK), Ok(MasterReply::Done));
    out.retain(|output| *output != end_pack(PACK));
    assert_eq!(out, [timed_out(2), timed_out(3), truncations(91, &[(3, 0), (1, 6)])]);

    // A master that is unreachable ends the pack itself after 30 seconds.
    let mut fixture = ending();
    let mut out = fixture.after(32_000);
    out.retain(|output| *output != end_pack(PACK));
    assert_eq!(out, [2, 3, 4].map(timed_out));
    fixture.assert_released();
}

#[test]
fn end_of_a_timed_out_pack_releases_edits_that_wait_in_other_packs() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let mut fixture = editing(Fixture::with(config), 100);
    fixture.call(2, in_other_class(truncate(1, 5)));
    assert_eq!(fixture.respond(pack(91, 100)), []);
    assert_eq!(fixture.after(1_000), [end_pack(PACK)]);
    let mut out = fixture.respond(MasterReply::Done);
    out.retain(|output| *output != end_pack(PACK));
    assert_eq!(out, [error(1, no_response(1_000)), truncations(91, &[(1, 5)])]);
}

#[test]
fn busy_edit_is_retried_only_until_its_deadline() {
    let config = ClientConfig { operation_deadline_ms: 1_000, ..Cluster::config() };
    let mut fixture = batched(config, &[(2, 0), (3, 0)]);
    assert_eq!(fixture.respond(results([busy(), busy()])), []);
    assert_eq!(fixture.after_pause(100), [truncations(PACK, &[(2, 0), (3, 0)])]);
    fixture.jump(1_000);
    let timeout = ClientError::Timeout(MasterError::Busy("fill".into()).to_string());
    assert_eq!(fixture.respond(results([APPLIED, busy()])), [edited(2), error(3, timeout)]);
}
