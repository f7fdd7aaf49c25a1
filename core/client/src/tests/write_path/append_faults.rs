//! How an appender recovers from rejections, timeouts and lost connections.

use super::appends::*;
use super::*;

fn sealing(chunk: u64) -> [Out; 2] {
    [Log(Level::Debug), seal_tail(chunk)]
}

/// Returns the seal of a tail at file offset 500, with the number and end of the writer's last batch in it.
fn tail_end(f: &Fixture, chunk: u64, last: Option<(u64, u64)>) -> MasterReply {
    let mark = last.map(|(number, end)| WriterMark { writer: f.writer(chunk), number, end });
    MasterReply::TailEnd { sealed: sealed_chunk(chunk, 50), offset: 500, mark }
}

/// Fails a tail because of server 2, and seals it without the batch.
fn lose_tail(f: &mut Fixture, chunk: u64) -> Vec<Out> {
    assert_eq!(f.failed(chunk, ChunkError::NoSpace), sealing(chunk));
    f.respond(tail_end(f, chunk, None))
}

fn uncertain(why: impl std::fmt::Display) -> ClientError {
    ClientError::Timeout(format!("the last records may or may not have been appended: {why}"))
}

#[test]
fn next_tail_avoids_only_a_server_that_is_at_fault() {
    let chunk = ChunkId(1);
    for (why, avoid) in [
        (ChunkError::NoSpace, &[2][..]),
        (ChunkError::ReplicaLost { chunk, server: ServerId(3) }, &[3]),
        (ChunkError::Fenced { chunk, version: VERSION }, &[]),
        (ChunkError::WrongVersion { chunk, asked: VERSION, have: VERSION.next() }, &[]),
    ] {
        let mut f = in_flight();
        assert_eq!(f.failed(1, why), sealing(1));
        assert!(!f.has_timer());
        assert_eq!(f.call(2, FLUSH), []);
        assert_eq!(f.respond(tail_end(&f, 1, None)), [open_tail(avoid)]);
        assert_eq!(f.respond(tail(2, 550)), [Join(2), batch(2, 1, 0..10)]);
        assert_eq!(f.placed(2, 1, 10), [appended(1, 550), done(2)]);
    }
}

#[test]
fn batch_is_resent_only_if_the_sealed_tail_lacks_it() {
    for (last, expected) in [((1, 10), open_tail(&[])), ((2, 45), appended(2, 540))] {
        let mut f = in_flight();
        f.placed(1, 1, 10);
        f.call(2, append(0..5));
        assert_eq!(decline(&mut f, 2, ChunkError::OutOfBounds(ChunkId(1))), sealing(1));
        assert_eq!(f.respond(tail_end(&f, 1, Some(last))), [expected]);
        assert!(!f.has_timer());
    }
}

#[test]
fn idle_appender_leaves_a_failed_tail_without_sealing_it() {
    for (is_disconnected, avoid) in [(true, &[][..]), (false, &[2])] {
        let mut f = in_flight();
        f.placed(1, 1, 10);
        let out = if is_disconnected { f.disconnect(PRIMARY) } else { f.failed(1, ChunkError::NoSpace) };
        assert_eq!(out, []);
        assert!(!f.has_timer());
        assert_eq!(f.call(2, append(0..5)), [open_tail(avoid)]);
    }
}

#[test]
fn lost_connection_is_reopened_once_per_batch_before_the_tail_is_sealed() {
    let mut f = in_flight();
    assert_eq!(f.disconnect(PRIMARY), [Join(1)]);
    assert_eq!(f.call(2, append(0..5)), []);
    assert_eq!(f.after(10), [batch(1, 1, 0..10)]);
    assert_eq!(f.placed(1, 1, 10), [appended(1, 500), batch(1, 2, 0..5)]);
    // The append timeout does not interrupt the pause.
    assert_eq!(f.advance(3_995), []);
    assert_eq!(f.disconnect(PRIMARY), [Join(1)]);
    assert_eq!(f.after(10), [batch(1, 2, 0..5)]);
    assert_eq!(f.disconnect(PRIMARY), sealing(1));
    assert_eq!(f.respond(tail_end(&f, 1, None)), [open_tail(&[1])]);
}

#[test]
fn busy_primary_gets_the_batch_again_after_growing_pauses() {
    let mut f = in_flight();
    for pause in [100, 200, 400] {
        assert_eq!(decline(&mut f, 1, ChunkError::Busy("queue".into())), []);
        assert_eq!(f.after_pause(pause), [batch(1, 1, 0..10)]);
    }
    assert_eq!(f.after(4_000), sealing(1), "the timeout runs from the last attempt");
}

#[test]
fn busy_primary_is_retried_only_until_the_deadline() {
    let busy = ChunkError::Busy("queue".into());
    let refused = ClientError::WriteRefused(std::format!("no chunkserver accepts the append: {busy}"));
    for (mark, outcome) in [(None, error(1, refused)), (Some((1, 10)), appended(1, 500))] {
        let mut f = in_flight();
        f.jump(60_000);
        assert_eq!(decline(&mut f, 1, busy.clone()), sealing(1));
        assert_eq!(f.respond(tail_end(&f, 1, mark)), [outcome]);
    }
}

#[test]
fn stored_batch_resets_the_pause_for_a_busy_primary() {
    let mut f = in_flight();
    for number in 1..=3 {
        assert_eq!(decline(&mut f, number, ChunkError::Busy("queue".into())), []);
        assert_eq!(f.after_pause(100), [batch(1, number, 0..10)]);
        f.placed(1, number, number * 10);
        f.call(number + 1, append(0..10));
    }
}

#[test]
fn unacknowledged_batch_ends_the_tail_after_the_append_timeout() {
    for (quorum, avoid) in [(2, &[1][..]), (3, &[1, 2, 3])] {
        let mut f = opened(status());
        f.call(1, append(0..10));
        assert_eq!(f.advance(1_000), []);
        f.respond(MasterReply::Tail { grant: Grant { quorum, ..grant(1, 100) }, offset: 500 });
        assert_eq!(f.advance(1_000), []);
        assert_eq!(f.call(2, append(0..5)), []);
        assert_eq!(f.after(3_000), sealing(1));
        assert_eq!(f.respond(tail_end(&f, 1, None)), [open_tail(avoid)]);
    }
}

#[test]
fn pause_grows_with_each_empty_tail_until_a_batch_is_stored() {
    let mut f = in_flight();
    assert_eq!(lose_tail(&mut f, 1), [open_tail(&[2])]);
    for (chunk, pause) in [(2, 100), (3, 200), (4, 400)] {
        assert_eq!(f.respond(tail(chunk, 500)), [Join(chunk), batch(chunk, 1, 0..10)]);
        assert_eq!(lose_tail(&mut f, chunk), []);
        assert_eq!(f.after_pause(pause), [open_tail(&[2])]);
    }
    f.respond(tail(5, 500));
    f.placed(5, 1, 10);
    f.call(2, append(0..5));
    assert_eq!(lose_tail(&mut f, 5), [open_tail(&[2])]);
}

#[test]
fn temporary_rejection_is_logged_once_and_retried_after_growing_pauses() {
    let mut f = opened(status());
    f.call(1, append(0..10));
    assert_eq!(f.reject(NO_SERVERS), [Log(Level::Info)]);
    assert_eq!(f.call(2, FLUSH), []);
    assert_eq!(f.after_pause(100), [open_tail(&[])]);
    assert_eq!(f.reject(NO_SERVERS), []);
    assert_eq!(f.after_pause(200), [open_tail(&[])]);
    f.respond(tail(1, 500));
    assert_eq!(f.failed(1, ChunkError::NoSpace), sealing(1));
    assert_eq!(f.respond(tail_end(&f, 1, Some((1, 10)))), [appended(1, 500), done(2)]);

    // The stored batch and the seal reset the log message and the pause.
    f.call(3, append(0..5));
    assert_eq!(f.reject(NO_SERVERS), [Log(Level::Info)]);
    assert_eq!(f.after_pause(100), [open_tail(&[2])]);
}

#[test]
fn rejected_seal_is_retried_until_the_deadline_and_leaves_the_outcome_unknown() {
    let mut f = in_flight();
    f.failed(1, ChunkError::NoSpace);
    for pause in [100, 200] {
        assert_eq!(f.reject(NO_QUORUM), []);
        assert_eq!(f.call(pause, FLUSH), []);
        assert_eq!(f.after_pause(pause), [seal_tail(1)]);
    }
    f.jump(60_000);
    assert_eq!(f.reject(NO_QUORUM), [1, 100, 200].map(|call| error(call, uncertain(NO_QUORUM))));
}

#[test]
fn deadline_runs_from_the_creation_of_the_batch() {
    let refused = ClientError::WriteRefused(NO_SERVERS.to_string());
    for (ms, expected) in [(59_999, Log(Level::Info)), (60_000, error(1, refused))] {
        let mut f = opened(status());
        f.jump(100_000);
        f.call(1, append(0..10));
        f.jump(ms);
        assert_eq!(f.reject(NO_SERVERS), [expected]);
    }
    let text = format!("no chunkserver accepts the append: {}", ChunkError::NoSpace);
    for (ms, expected) in [(59_999, open_tail(&[2])), (60_000, error(1, ClientError::WriteRefused(text)))] {
        let mut f = in_flight();
        f.jump(ms);
        assert_eq!(lose_tail(&mut f, 1), [expected]);
    }
}

#[test]
fn silent_master_fails_the_append_with_the_last_known_reason() {
    let mut f = opened(status());
    f.call(1, append(0..10));
    assert_eq!(f.after(60_000), [error(1, no_response(60_000))]);

    // A request just before the deadline still gets one request timeout.
    for (start, wait) in [(1_000, 59_000), (59_000, 5_000)] {
        let mut f = in_flight();
        f.jump(start);
        f.failed(1, ChunkError::NoSpace);
        assert_eq!(f.after(wait), [error(1, uncertain(ChunkError::NoSpace))]);
    }

    // The seal has shown that the batch was not stored.
    let mut f = in_flight();
    lose_tail(&mut f, 1);
    assert_eq!(f.after(60_000), [error(1, ClientError::WriteRefused(ChunkError::NoSpace.to_string()))]);
}

#[test]
fn fatal_error_fails_all_waiting_and_later_calls() {
    let not_open = MasterError::ChunkNotOpen(ChunkId(1));
    for (is_sealing, rejection, expected) in [
        (true, denied(), denied().into()),
        (true, not_open.clone(), uncertain("the tail was sealed too long ago")),
        (false, not_open.clone(), not_open.into()),
    ] {
        let mut f = in_flight();
        f.call(2, append(0..5));
        f.call(3, FLUSH);
        f.failed(1, ChunkError::NoSpace);
        if !is_sealing {
            f.respond(tail_end(&f, 1, None));
        }
        assert_eq!(f.reject(rejection), [1, 2, 3].map(|call| error(call, expected.clone())));
        assert!(!f.has_timer());
        for (call, request) in [(4, append(0..5)), (5, FLUSH), (6, CLOSE)] {
            assert_eq!(f.call(call, request), [error(call, expected.clone())]);
        }
        f.assert_released();
    }
}

#[test]
fn unusable_response_about_the_tail_is_a_protocol_error() {
    let no_address = MasterReply::Tail { grant: Grant { addresses: Vec::new(), ..grant(1, 100) }, offset: 0 };
    let end_of = |chunk| MasterReply::TailEnd { sealed: sealed_chunk(chunk, 0), offset: 0, mark: None };
    for reply in [no_address, end_of(1)] {
        let mut f = opened(status());
        f.call(1, append(0..10));
        assert_protocol_error(&f.respond(reply), 1);
    }
    for reply in [tail(2, 0), end_of(2)] {
        let mut f = in_flight();
        f.failed(1, ChunkError::NoSpace);
        assert_protocol_error(&f.respond(reply), 1);
    }
}

#[test]
fn suspect_is_listed_once_until_a_timeout_after_its_last_failure() {
    use crate::action::Context;
    use crate::suspects::Suspects;

    let at = |ms| Time::ZERO + Span::from_ms(ms);
    let (config, mut rng) = (Cluster::config(), cairn_core_types::rng::Rng::new(1));
    let mut suspects = Suspects::default();
    let mut add = |suspects: &mut Suspects, ms, ids: &[u64]| {
        suspects.add(&Context::new(at(ms), &config, &mut rng, &<_>::default()), servers(ids));
    };
    add(&mut suspects, 0, &[1, 2]);
    add(&mut suspects, 10, &[1]);
    for (ms, expected) in [(59_999, &[2, 1][..]), (60_000, &[1]), (60_009, &[1]), (60_010, &[])] {
        assert_eq!(suspects.at(at(ms)), servers(expected), "at {ms} ms");
    }
    add(&mut suspects, 60_000, &[3]);
    assert_eq!(suspects.at(Time::ZERO), servers(&[1, 3]), "expired entries are removed");
}
