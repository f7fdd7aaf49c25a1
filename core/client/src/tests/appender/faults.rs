//! How an appender recovers from rejections, timeouts and lost connections.

use super::appends::*;
use super::*;

fn sealing(chunk: u64) -> [Out; 2] {
    [Log(Level::Debug), seal_tail(chunk)]
}

/// Returns the seal of a tail at file offset 500, with the number and end of the writer's last batch in it.
fn tail_end(fixture: &Fixture, chunk: u64, last: Option<(u64, u64)>) -> MasterReply {
    let mark = last.map(|(number, end)| WriterMark { writer: fixture.writer(chunk), number, end });
    MasterReply::TailEnd { sealed: sealed_chunk(chunk, 50), offset: 500, mark }
}

/// Fails a tail because of server 2, and seals it without the batch.
fn lose_tail(fixture: &mut Fixture, chunk: u64) -> Vec<Out> {
    assert_eq!(fixture.failed(chunk, ChunkError::NoSpace), sealing(chunk));
    fixture.respond(tail_end(fixture, chunk, None))
}

fn uncertain(reason: impl std::fmt::Display) -> ClientError {
    ClientError::Timeout(format!("the last records may or may not have been appended: {reason}"))
}

#[test]
fn next_tail_avoids_only_a_server_that_is_at_fault() {
    let chunk = ChunkId(1);
    for (reason, avoid) in [
        (ChunkError::NoSpace, &[2][..]),
        (ChunkError::ReplicaLost { chunk, server: ServerId(3) }, &[3]),
        (ChunkError::Fenced { chunk, version: VERSION }, &[]),
        (ChunkError::WrongVersion { chunk, asked: VERSION, have: VERSION.next() }, &[]),
    ] {
        let mut fixture = in_flight();
        assert_eq!(fixture.failed(1, reason), sealing(1));
        assert!(!fixture.has_timer());
        assert_eq!(fixture.call(2, FLUSH), []);
        assert_eq!(fixture.respond(tail_end(&fixture, 1, None)), [open_tail(avoid)]);
        assert_eq!(fixture.respond(tail(2, 550)), [Join(2), batch(2, 1, 0..10)]);
        assert_eq!(fixture.placed(2, 1, 10), [appended(1, 550), done(2)]);
    }
}

#[test]
fn batch_is_resent_only_if_the_sealed_tail_lacks_it() {
    for (last, expected) in [((1, 10), open_tail(&[])), ((2, 45), appended(2, 540))] {
        let mut fixture = in_flight();
        fixture.placed(1, 1, 10);
        fixture.call(2, append(0..5));
        assert_eq!(decline(&mut fixture, 2, ChunkError::OutOfBounds(ChunkId(1))), sealing(1));
        assert_eq!(fixture.respond(tail_end(&fixture, 1, Some(last))), [expected]);
        assert!(!fixture.has_timer());
    }
}

#[test]
fn idle_appender_leaves_a_failed_tail_without_sealing_it() {
    for (is_disconnected, avoid) in [(true, &[][..]), (false, &[2])] {
        let mut fixture = in_flight();
        fixture.placed(1, 1, 10);
        let out = if is_disconnected {
            fixture.disconnect(PRIMARY)
        } else {
            fixture.failed(1, ChunkError::NoSpace)
        };
        assert_eq!(out, []);
        assert!(!fixture.has_timer());
        assert_eq!(fixture.call(2, append(0..5)), [open_tail(avoid)]);
    }
}

#[test]
fn lost_connection_is_reopened_once_per_batch_before_the_tail_is_sealed() {
    let mut fixture = in_flight();
    assert_eq!(fixture.disconnect(PRIMARY), [Join(1)]);
    assert_eq!(fixture.call(2, append(0..5)), []);
    assert_eq!(fixture.after(10), [batch(1, 1, 0..10)]);
    assert_eq!(fixture.placed(1, 1, 10), [appended(1, 500), batch(1, 2, 0..5)]);
    // The append timeout does not interrupt the pause.
    assert_eq!(fixture.run_timers_for(3_995), []);
    assert_eq!(fixture.disconnect(PRIMARY), [Join(1)]);
    assert_eq!(fixture.after(10), [batch(1, 2, 0..5)]);
    assert_eq!(fixture.disconnect(PRIMARY), sealing(1));
    assert_eq!(fixture.respond(tail_end(&fixture, 1, None)), [open_tail(&[1])]);
}

#[test]
fn busy_primary_gets_the_batch_again_after_growing_pauses() {
    let mut fixture = in_flight();
    for pause in [100, 200, 400] {
        assert_eq!(decline(&mut fixture, 1, ChunkError::Busy("queue".into())), []);
        assert_eq!(fixture.after_pause(pause), [batch(1, 1, 0..10)]);
    }
    assert_eq!(fixture.after(4_000), sealing(1), "the timeout runs from the last attempt");
}

#[test]
fn busy_primary_is_retried_only_until_the_deadline() {
    let busy = ChunkError::Busy("queue".into());
    let refused = ClientError::WriteRefused(std::format!("no chunkserver accepts the append: {busy}"));
    for (mark, outcome) in [(None, error(1, refused)), (Some((1, 10)), appended(1, 500))] {
        let mut fixture = in_flight();
        fixture.jump(60_000);
        assert_eq!(decline(&mut fixture, 1, busy.clone()), sealing(1));
        assert_eq!(fixture.respond(tail_end(&fixture, 1, mark)), [outcome]);
    }
}

#[test]
fn stored_batch_resets_the_pause_for_a_busy_primary() {
    let mut fixture = in_flight();
    for number in 1..=3 {
        assert_eq!(decline(&mut fixture, number, ChunkError::Busy("queue".into())), []);
        assert_eq!(fixture.after_pause(100), [batch(1, number, 0..10)]);
        fixture.placed(1, number, number * 10);
        fixture.call(number + 1, append(0..10));
    }
}

#[test]
fn unacknowledged_batch_ends_the_tail_after_the_append_timeout() {
    for (quorum, avoid) in [(2, &[1][..]), (3, &[1, 2, 3])] {
        let mut fixture = opened(status());
        fixture.call(1, append(0..10));
        assert_eq!(fixture.run_timers_for(1_000), []);
        fixture.respond(MasterReply::Tail { grant: Grant { quorum, ..grant(1, 100) }, offset: 500 });
        assert_eq!(fixture.run_timers_for(1_000), []);
        assert_eq!(fixture.call(2, append(0..5)), []);
        assert_eq!(fixture.after(3_000), sealing(1));
        assert_eq!(fixture.respond(tail_end(&fixture, 1, None)), [open_tail(avoid)]);
    }
}

#[test]
fn pause_grows_with_each_empty_tail_until_a_batch_is_stored() {
    let mut fixture = in_flight();
    assert_eq!(lose_tail(&mut fixture, 1), [open_tail(&[2])]);
    for (chunk, pause) in [(2, 100), (3, 200), (4, 400)] {
        assert_eq!(fixture.respond(tail(chunk, 500)), [Join(chunk), batch(chunk, 1, 0..10)]);
        assert_eq!(lose_tail(&mut fixture, chunk), []);
        assert_eq!(fixture.after_pause(pause), [open_tail(&[2])]);
    }
    fixture.respond(tail(5, 500));
    fixture.placed(5, 1, 10);
    fixture.call(2, append(0..5));
    assert_eq!(lose_tail(&mut fixture, 5), [open_tail(&[2])]);
}

#[test]
fn temporary_rejection_is_logged_once_and_retried_after_growing_pauses() {
    let mut fixture = opened(status());
    fixture.call(1, append(0..10));
    assert_eq!(fixture.reject(NO_SERVERS), [Log(Level::Info)]);
    assert_eq!(fixture.call(2, FLUSH), []);
    assert_eq!(fixture.after_pause(100), [open_tail(&[])]);
    assert_eq!(fixture.reject(NO_SERVERS), []);
    assert_eq!(fixture.after_pause(200), [open_tail(&[])]);
    fixture.respond(tail(1, 500));
    assert_eq!(fixture.failed(1, ChunkError::NoSpace), sealing(1));
    assert_eq!(fixture.respond(tail_end(&fixture, 1, Some((1, 10)))), [appended(1, 500), done(2)]);

    // The stored batch and the seal reset the log message and the pause.
    fixture.call(3, append(0..5));
    assert_eq!(fixture.reject(NO_SERVERS), [Log(Level::Info)]);
    assert_eq!(fixture.after_pause(100), [open_tail(&[2])]);
}

#[test]
fn rejected_seal_is_retried_until_the_deadline_and_leaves_the_outcome_unknown() {
    let mut fixture = in_flight();
    fixture.failed(1, ChunkError::NoSpace);
    for pause in [100, 200] {
        assert_eq!(fixture.reject(NO_QUORUM), []);
        assert_eq!(fixture.call(pause, FLUSH), []);
        assert_eq!(fixture.after_pause(pause), [seal_tail(1)]);
    }
    fixture.jump(60_000);
    assert_eq!(fixture.reject(NO_QUORUM), [1, 100, 200].map(|call| error(call, uncertain(NO_QUORUM))));
}

#[test]
fn deadline_runs_from_the_creation_of_the_batch() {
    let refused = ClientError::WriteRefused(NO_SERVERS.to_string());
    for (ms, expected) in [(59_999, Log(Level::Info)), (60_000, error(1, refused))] {
        let mut fixture = opened(status());
        fixture.jump(100_000);
        fixture.call(1, append(0..10));
        fixture.jump(ms);
        assert_eq!(fixture.reject(NO_SERVERS), [expected]);
    }
    let text = format!("no chunkserver accepts the append: {}", ChunkError::NoSpace);
    for (ms, expected) in [(59_999, open_tail(&[2])), (60_000, error(1, ClientError::WriteRefused(text)))] {
        let mut fixture = in_flight();
        fixture.jump(ms);
        assert_eq!(lose_tail(&mut fixture, 1), [expected]);
    }
}

#[test]
fn silent_master_fails_the_append_with_the_last_known_reason() {
    let mut fixture = opened(status());
    fixture.call(1, append(0..10));
    assert_eq!(fixture.after(60_000), [error(1, no_response(60_000))]);

    // A request just before the deadline still gets one request timeout.
    for (start, wait) in [(1_000, 59_000), (59_000, 5_000)] {
        let mut fixture = in_flight();
        fixture.jump(start);
        fixture.failed(1, ChunkError::NoSpace);
        let reason = format!("{}; {}", ChunkError::NoSpace, no_response(60_000));
        assert_eq!(fixture.after(wait), [error(1, uncertain(reason))]);
    }

    // The seal has shown that the batch was not stored.
    let mut fixture = in_flight();
    lose_tail(&mut fixture, 1);
    let reason = format!("{}; {}", ChunkError::NoSpace, no_response(60_000));
    assert_eq!(fixture.after(60_000), [error(1, ClientError::WriteRefused(reason))]);
}

#[test]
fn fatal_error_fails_all_waiting_and_later_calls() {
    let not_open = MasterError::ChunkNotOpen(ChunkId(1));
    for (is_sealing, rejection, expected) in [
        (true, denied(), denied().into()),
        (true, not_open.clone(), uncertain("the tail was sealed too long ago")),
        (false, not_open.clone(), not_open.into()),
    ] {
        let mut fixture = in_flight();
        fixture.call(2, append(0..5));
        fixture.call(3, FLUSH);
        fixture.failed(1, ChunkError::NoSpace);
        if !is_sealing {
            fixture.respond(tail_end(&fixture, 1, None));
        }
        assert_eq!(fixture.reject(rejection), [1, 2, 3].map(|call| error(call, expected.clone())));
        assert!(!fixture.has_timer());
        for (call, request) in [(4, append(0..5)), (5, FLUSH), (6, CLOSE)] {
            assert_eq!(fixture.call(call, request), [error(call, expected.clone())]);
        }
        fixture.assert_released();
    }
}

#[test]
fn unusable_response_about_the_tail_is_a_protocol_error() {
    let no_address = MasterReply::Tail { grant: Grant { addresses: Vec::new(), ..grant(1, 100) }, offset: 0 };
    let end_of = |chunk| MasterReply::TailEnd { sealed: sealed_chunk(chunk, 0), offset: 0, mark: None };
    for reply in [no_address, end_of(1)] {
        let mut fixture = opened(status());
        fixture.call(1, append(0..10));
        assert_protocol_error(&fixture.respond(reply), 1);
    }
    for reply in [tail(2, 0), end_of(2)] {
        let mut fixture = in_flight();
        fixture.failed(1, ChunkError::NoSpace);
        assert_protocol_error(&fixture.respond(reply), 1);
    }
}

#[test]
fn suspect_is_listed_once_until_a_timeout_after_its_last_failure() {
    use crate::action::Context;
    use crate::suspects::Suspects;

    let at = |ms| Time::ZERO + Span::from_ms(ms);
    let config = Cluster::config();
    let mut rng = cairn_core_types::rng::Rng::new(1);
    let mut suspects = Suspects::default();
    let mut add = |suspects: &mut Suspects, ms, ids: &[u64]| {
        suspects.add(&Context::new(at(ms), &config, &mut rng, &<_>::default()), servers(ids));
    };
    add(&mut suspects, 0, &[1, 2]);
    add(&mut suspects, 10, &[1]);
    for (ms, expected) in [(59_999, &[2, 1][..]), (60_000, &[1]), (60_009, &[1]), (60_010, &[])] {
        assert_eq!(suspects.active(at(ms)), servers(expected), "at {ms} ms");
    }
    add(&mut suspects, 60_000, &[3]);
    assert_eq!(suspects.active(Time::ZERO), servers(&[1, 3]), "expired entries are removed");
}

#[test]
fn append_is_rejected_when_chunkservers_do_not_support_it() {
    // A release without record append closes the connection on such a message.
    let mut cluster = Cluster::scripted(|_, message| match message {
        Message::Append(_) => Delivery::Broken,
        _ => Delivery::Delivered,
    });
    let mode = crate::AppendMode { create: Some((0o644, StorageOptions::default())), exclusive: false };
    let opened = cluster.call_and_wait(ClientRequest::OpenAppend { path: "/log".into(), mode });
    let Ok(ClientResponse::Appending { handle, .. }) = opened else { panic!("{opened:?}") };
    let record = Bytes::from_static(b"a line");
    let refused = cluster.call_and_wait(ClientRequest::Append { handle, record, expected: None });
    assert!(matches!(refused, Err(ClientError::WriteRefused(_))), "{refused:?}");
    let tails = cluster.count(|message| matches!(body(message), Some(MasterRequest::OpenTail { .. })));
    assert!(tails < 200, "{tails} tails were opened in vain");
}
