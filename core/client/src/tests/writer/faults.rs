//! How an upload recovers from failed chunks and rejected requests, and when it gives up.

use super::uploads::*;
use super::*;

const WARN: Out = Log(Level::Warn);

fn chunks_given_up(fixture: &Fixture) -> u64 {
    fixture.metric("cairn_client_chunks_given_up")
}

/// Fails a chunk with uncommitted data because of server 2, and seals it at `length`.
fn lose_chunk(fixture: &mut Fixture, chunk: u64, length: u64) -> Vec<Out> {
    assert_eq!(fixture.failed(chunk, ChunkError::NoSpace), [WARN, seal(chunk, None)]);
    fixture.respond(sealed(chunk, length))
}

fn refused(call: u64, reason: impl ToString) -> [Out; 2] {
    [error(call, ClientError::WriteRefused(reason.to_string())), ABORT_UPLOAD]
}

#[test]
fn failed_chunk_is_sealed_at_once_and_only_the_missing_bytes_are_resent() {
    type Fault = fn(&mut Fixture) -> Vec<Out>;
    let faults: [(Fault, u64); 4] = [
        (|fixture| fixture.failed(1, ChunkError::NoSpace), 2),
        (|fixture| fixture.failed(1, ChunkError::ReplicaLost { chunk: ChunkId(1), server: ServerId(3) }), 3),
        (|fixture| fixture.disconnect(PRIMARY), 1),
        (|fixture| fixture.after(4_000), 1),
    ];
    for ((fault, suspect), length) in faults.into_iter().zip([16, 20, 31, 16]) {
        let mut fixture = writing(32);
        commit(&mut fixture, 1, 16);
        assert_eq!(fault(&mut fixture), [WARN, seal(1, None)]);
        // The seal alone decides the length from here on.
        assert_eq!(commit(&mut fixture, 1, 32), []);
        assert_eq!(fixture.failed(1, ChunkError::NoSpace), []);
        assert_eq!(fixture.disconnect(PRIMARY), []);
        assert_eq!(fixture.call(2, CLOSE), []);
        assert_eq!(fixture.respond(sealed(1, length)), [open_chunk(1, &[suspect])]);
        assert_eq!(fixture.respond(granted(2, 100)), [Open(2), first_record(2, length as usize..32)]);
        assert_eq!(chunks_given_up(&fixture), 1);
        assert_eq!(commit(&mut fixture, 2, 32 - length), [complete(32)]);
        fixture.respond(MasterReply::Status(FileStatus::default()));
        assert_eq!(chunks_given_up(&fixture), 1);
    }
}

#[test]
fn no_chunk_is_opened_for_bytes_that_a_seal_may_retain() {
    let mut fixture = writing(10);
    fixture.failed(1, ChunkError::NoSpace);
    assert_eq!(fixture.call(2, write(10..20)), [done(2)]);
    assert_eq!(fixture.respond(sealed(1, 10)), [open_chunk(1, &[2])]);
    assert_eq!(fixture.respond(granted(2, 100)), [Open(2), first_record(2, 10..20)]);
    fixture.call(3, CLOSE);
    assert_eq!(lose_chunk(&mut fixture, 2, 10), [complete(20)]);
}

#[test]
fn lost_primary_ends_all_of_its_chunks() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..15));
    fixture.respond(granted(1, 10));
    fixture.respond(granted(2, 10));
    assert_eq!(fixture.disconnect(PRIMARY), [WARN, WARN, seal(1, None), seal(2, Some(0))]);
    assert_eq!(chunks_given_up(&fixture), 2);
}

#[test]
fn append_timeout_runs_from_the_oldest_record_or_the_last_commit() {
    type Event = fn(&mut Fixture) -> Vec<Out>;
    let events: [(Event, u64); 3] = [
        (|fixture| fixture.call(2, write(32..40)), 3_000),
        (|fixture| commit(fixture, 1, 0), 3_000),
        (|fixture| commit(fixture, 1, 16), 4_000),
    ];
    for (event, remaining_ms) in events {
        let mut fixture = writing(32);
        assert_eq!(fixture.run_timers_for(1_000), []);
        event(&mut fixture);
        assert_eq!(fixture.after(remaining_ms), [WARN, seal(1, None)]);
    }
    let mut fixture = writing(10);
    commit(&mut fixture, 1, 10);
    assert_eq!(fixture.run_timers_for(58_000), []);
    fixture.call(2, write(10..20));
    assert_eq!(fixture.after(2_000), [Request(MasterRequest::KeepUpload { upload: UPLOAD })]);
    assert_eq!(fixture.after(2_000), [WARN, seal(1, None)]);
}

#[test]
fn pause_grows_with_each_failed_chunk_until_bytes_are_stored() {
    for is_committed in [true, false] {
        let mut fixture = writing(10);
        assert_eq!(lose_chunk(&mut fixture, 1, 0), [open_chunk(1, &[2])]);
        for (chunk, pause) in [(2, 100), (3, 200), (4, 400)] {
            assert_eq!(fixture.respond(granted(chunk, 100)), [Open(chunk), first_record(chunk, 0..10)]);
            assert_eq!(lose_chunk(&mut fixture, chunk, 0), []);
            assert_eq!(fixture.after_pause(pause), [open_chunk(chunk as u32, &[2])]);
        }
        fixture.respond(granted(5, 100));
        if is_committed {
            commit(&mut fixture, 5, 1);
        }
        assert_eq!(lose_chunk(&mut fixture, 5, 1), [open_chunk(5, &[2])]);
    }
}

#[test]
fn chunk_that_is_already_sealed_when_it_is_opened_is_skipped() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..10));
    assert_eq!(fixture.respond(sealed(1, 0)), [open_chunk(1, &[])]);
    assert_eq!(fixture.respond(granted(2, 100)), [Open(2), first_record(2, 0..10)]);
}

#[test]
fn temporary_rejection_is_logged_once_and_retried_after_growing_pauses() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..10));
    assert_eq!(fixture.reject(NO_SERVERS), [Log(Level::Info)]);
    assert_eq!(fixture.after_pause(100), [open_chunk(0, &[])]);
    assert_eq!(fixture.reject(NO_SERVERS), []);
    assert_eq!(fixture.after_pause(200), [open_chunk(0, &[])]);
    fixture.respond(granted(1, 10));

    // The commit resets the log message, and the seal has its own pauses.
    assert_eq!(commit(&mut fixture, 1, 10), [seal(1, Some(10))]);
    assert_eq!(fixture.reject(NO_QUORUM), [Log(Level::Info)]);
    assert_eq!(commit(&mut fixture, 1, 10), []);
    assert_eq!(fixture.disconnect(PRIMARY), []);
    assert_eq!(fixture.call(2, CLOSE), []);
    assert_eq!(fixture.after_pause(100), [seal(1, Some(10))]);
    assert_eq!(fixture.respond(sealed(1, 10)), [complete(10)]);
}

#[test]
fn upload_fails_at_the_first_fault_after_a_deadline_without_progress() {
    for is_late in [false, true] {
        let ms = 59_999 + u64::from(is_late);
        let mut fixture = created(Cluster::config());
        fixture.jump(30_000);
        fixture.call(1, write(0..10));
        fixture.jump(ms);
        // Neither is progress while data is waiting.
        fixture.call(2, write(10..20));
        fixture.call(3, CLOSE);
        let expected = if is_late { refused(3, NO_SERVERS).to_vec() } else { vec![Log(Level::Info)] };
        assert_eq!(fixture.reject(NO_SERVERS), expected);

        let mut fixture = writing(20);
        fixture.call(2, CLOSE);
        fixture.jump(3_000);
        commit(&mut fixture, 1, 16);
        fixture.jump(ms);
        let [reply, abort] = refused(2, ChunkError::NoSpace);
        let expected = if is_late { vec![reply, WARN, abort] } else { vec![WARN, seal(1, None)] };
        assert_eq!(fixture.failed(1, ChunkError::NoSpace), expected);
    }
}

#[test]
fn idle_time_does_not_count_towards_the_deadline() {
    let idle = || {
        let mut fixture = writing(10);
        commit(&mut fixture, 1, 10);
        fixture.jump(100_000);
        fixture
    };
    let mut fixture = idle();
    assert_eq!(fixture.disconnect(PRIMARY), [WARN, seal(1, Some(10))]);
    assert_eq!(fixture.respond(sealed(1, 10)), []);

    let mut fixture = idle();
    assert_eq!(fixture.call(2, CLOSE), [complete(10)]);
    assert_eq!(fixture.reject(NO_QUORUM), [seal(1, Some(10))]);
    assert_eq!(fixture.reject(NO_QUORUM), [Log(Level::Info)]);
}

#[test]
fn seal_of_committed_bytes_is_progress() {
    let mut fixture = writing(10);
    commit(&mut fixture, 1, 10);
    fixture.disconnect(PRIMARY);
    assert_eq!(fixture.call(2, write(10..20)), [done(2), open_chunk(1, &[1])]);
    fixture.jump(30_000);
    fixture.respond_to(seal(1, Some(10)), Ok(sealed(1, 10)));
    fixture.jump(30_000);
    assert_eq!(fixture.reject(NO_SERVERS), [Log(Level::Info)]);
}

#[test]
fn silent_master_fails_the_upload_with_the_last_known_reason() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..10));
    fixture.call(2, CLOSE);
    assert_eq!(fixture.after(60_000), [error(2, no_response(60_000)), ABORT_UPLOAD]);

    // A request just before the deadline still gets one request timeout.
    for (start, wait) in [(1_000, 59_000), (59_000, 5_000)] {
        let mut fixture = writing(10);
        fixture.call(2, CLOSE);
        fixture.jump(start);
        fixture.failed(1, ChunkError::NoSpace);
        let reason = format!("{}; {}", ChunkError::NoSpace, no_response(60_000));
        assert_eq!(fixture.after(wait), refused(2, reason));
    }
}

#[test]
fn fatal_error_fails_all_calls_and_the_upload_is_aborted_once() {
    for (last, expected) in [(CLOSE, error(4, denied())), (ABORT, done(4))] {
        let mut fixture = created(Cluster::config());
        fixture.call(1, write(0..64));
        fixture.call(2, write(64..70));
        assert_eq!(fixture.reject(denied()), [error(2, denied())]);
        assert!(!fixture.has_timer());
        assert_eq!(fixture.call(3, write(70..80)), [error(3, denied())]);
        assert_eq!(fixture.call(4, last), [expected, ABORT_UPLOAD]);
        fixture.assert_released();
    }
    let mut fixture = writing(10);
    fixture.call(2, CLOSE);
    assert_eq!(fixture.call(3, ABORT), [error(2, ClientError::BadHandle), done(3), ABORT_UPLOAD]);
    fixture.assert_released();
}

#[test]
fn unusable_grant_is_a_protocol_error() {
    for reply in [
        granted(1, 0),
        MasterReply::Grant(Grant { members: Vec::new(), ..grant(1, 100) }),
        MasterReply::Grant(Grant { members: Vec::new(), addresses: Vec::new(), ..grant(1, 100) }),
        MasterReply::Done,
    ] {
        let mut fixture = created(Cluster::config());
        fixture.call(1, write(0..64));
        fixture.call(2, write(64..70));
        assert_protocol_error(&fixture.respond(reply), 2);
    }
}

#[test]
fn impossible_seal_raises_an_alarm_and_fails_the_upload() {
    for reply in [sealed(1, 15), sealed(1, 33), sealed(2, 20)] {
        let mut fixture = writing(32);
        commit(&mut fixture, 1, 16);
        fixture.call(2, CLOSE);
        fixture.failed(1, ChunkError::NoSpace);
        let out = fixture.respond(reply);
        assert!(matches!(out[0], Reply(2, Err(ClientError::WriteRefused(_)))), "{out:?}");
        assert_eq!(out[1..], [Log(Level::Alarm), ABORT_UPLOAD]);
    }
}

#[test]
fn rejected_completion_is_retried_once_after_a_separate_seal() {
    let sealing = || {
        let mut fixture = writing(10);
        commit(&mut fixture, 1, 10);
        assert_eq!(fixture.call(2, CLOSE), [complete(10)]);
        assert_eq!(fixture.reject(denied()), [seal(1, Some(10))]);
        fixture
    };
    let mut fixture = sealing();
    assert_eq!(fixture.respond(sealed(1, 10)), [complete(10)]);
    assert_eq!(fixture.reject(denied()), [error(2, denied()), ABORT_UPLOAD]);
    fixture.assert_released();

    // A delayed copy of the first request could still create the file.
    let uncertain = |reason: ClientError| {
        let text = format!("the file may or may not have been created: {reason}");
        [error(2, ClientError::Timeout(text)), ABORT_UPLOAD]
    };
    assert_eq!(sealing().reject(denied()), uncertain(denied().into()));
    let mut fixture = sealing();
    fixture.jump(60_000);
    assert_eq!(fixture.reject(NO_QUORUM), uncertain(ClientError::WriteRefused(NO_QUORUM.to_string())));
}

#[test]
fn upload_is_not_aborted_if_the_outcome_of_its_completion_is_unknown() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, CLOSE);
    assert_protocol_error(&fixture.respond(MasterReply::Done), 1);
    let mut fixture = created(Cluster::config());
    fixture.call(1, CLOSE);
    assert_eq!(fixture.after(60_000), [error(1, no_response(60_000))]);
    let mut fixture = writing(10);
    commit(&mut fixture, 1, 10);
    fixture.call(2, CLOSE);
    assert_eq!(fixture.after(60_000), [error(2, no_response(60_000))]);
    fixture.assert_released();
}

#[test]
fn server_that_is_cut_off_is_avoided_in_place_of_its_neighbors_and_then_tolerated() {
    let lose = |fixture: &mut Fixture, chunk: u64, server: u64| {
        fixture.failed(chunk, ChunkError::ReplicaLost { chunk: ChunkId(chunk), server: ServerId(server) })
    };
    let granted_on = |chunk: u64, servers: [u64; 3]| {
        let mut grant = grant(chunk, 100);
        grant.members.iter_mut().zip(servers).for_each(|(member, server)| member.server = ServerId(server));
        MasterReply::Grant(grant)
    };
    let mut fixture = writing(10);
    lose(&mut fixture, 1, 2);
    assert_eq!(fixture.respond(sealed(1, 0)), [open_chunk(1, &[2])]);
    fixture.respond(granted_on(2, [1, 3, 2]));
    lose(&mut fixture, 2, 3);
    fixture.respond(sealed(2, 0));
    assert_eq!(fixture.after_pause(100), [open_chunk(2, &[1])]);
    fixture.respond(granted_on(3, [2, 3, 1]));
    assert_eq!(lose(&mut fixture, 3, 1), []);
    fixture.call(2, CLOSE);
    assert_eq!(commit(&mut fixture, 3, 10), [complete(10)]);
}
