//! Batching, packs, retries and limits of the write-back queue.

use super::super::queue::Entry;
use super::*;
use cairn_core_types::message::{MAX_QUEUED_BYTES, MAX_STEPS, MAX_WEIGHT};

/// The offsets in the pack of the data of the steps in flight.
fn offsets(fixture: &Fixture) -> Vec<u64> {
    let edits = fixture.steps().into_iter().flat_map(|step| match step.change {
        DelegatedChange::Edits { edits } => edits,
        _ => Vec::new(),
    });
    edits.filter_map(|mut edit| Some(edit.piece_mut()?.at)).collect()
}

/// The file 1000 with an open pack, which holds its first three bytes.
fn with_pack() -> Fixture {
    let mut fixture = Fixture::with_file();
    fixture.call_ok(write(1000, 0, "abc"));
    fixture.commit();
    fixture
}

#[test]
fn steps_are_batched_for_25_ms_and_one_request_is_in_flight() {
    let mut fixture = Fixture::holding();
    let first = fixture.clock();
    fixture.call_ok(create("101/a"));
    fixture.advance_ms(24);
    fixture.call_ok(unlink("101/a"));
    fixture.expect(&[]);
    assert_eq!(fixture.ms_until_sent("steps"), Some(1));
    let step = |number, ms: u64, change| {
        let at = UnixMs(first.0 + ms);
        let precise = Some(cairn_core_types::message::StepTimes { at: at.into(), modified: None });
        Step { number: FileId(number), at, change, precise }
    };
    let path = path("101/a");
    let kind = FileKind::Regular;
    let steps = vec![
        step(1000, 0, DelegatedChange::Make { path: path.clone(), mode: 0o644, kind, target: String::new() }),
        step(1001, 24, DelegatedChange::Unlink { path, directory: false, keep_ms: None }),
    ];
    let holder = FileId(100);
    let pack = FileId(0);
    assert_eq!(
        fixture.request("steps"),
        master(MasterRequest::Changes { holder, pack, first: 0, steps, options: STORAGE_OPTIONS })
    );
    fixture.call_ok(create("101/b"));
    fixture.advance_ms(30);
    fixture.call_ok(create("101/c"));
    fixture.expect(&["steps 0..2 in 0"]);
    fixture.succeed("steps");
    fixture.expect(&["steps 2..3 in 0"]);
    fixture.succeed("steps");
    assert_eq!(fixture.ms_until_sent("steps 3..4"), Some(25));
}

#[test]
fn steps_follow_in_order_once_their_data_is_in_a_durable_pack() {
    let mut fixture = Fixture::holding();
    fixture.call_ok(create("101/a"));
    fixture.call_ok(edit(1000, &[data_at(0, "abc"), data_at(3, "de")]));
    fixture.call_ok(create("101/b"));
    fixture.expect(&["begin"]);
    let options = StorageOptions { durability: Durability::Sync, ..STORAGE_OPTIONS };
    assert_eq!(fixture.request("begin"), master(MasterRequest::BeginPack { options }));
    fixture.succeed("begin");
    fixture.succeed("open");
    fixture.expect(&["open 200"]);
    fixture.advance_ms(25);
    fixture.expect(&["append 3 to 200", "append 2 to 200", "steps 0..1 in 200"]);
    fixture.succeed("steps");
    fixture.respond("append 2", Ok(ClientResponse::Appended { offset: 70 }));
    fixture.expect(&[]);
    fixture.respond("append 3", Ok(ClientResponse::Appended { offset: 40 }));
    fixture.expect(&["steps 1..3 in 200"]);
    assert_eq!(offsets(&fixture), [40, 70]);
    fixture.call_ok(write(1001, 0, "f"));
    fixture.advance_ms(25);
    fixture.expect(&["append 1 to 200"]);
}

#[test]
fn failed_request_is_retried_after_200_ms() {
    let rows: [(&[_], _, &[_], _); 4] = [
        (&[], "begin", &[], "begin"),
        (&["begin"], "open", &[], "begin"),
        (&["begin", "open"], "append", &["close 200", "end 200"], "begin"),
        (&["begin", "open", "append"], "steps", &[], "steps 1..2 in 200"),
    ];
    for (before, failing, at_once, retry) in rows {
        let mut fixture = Fixture::with_file();
        fixture.call_ok(write(1000, 0, "abc"));
        fixture.advance_ms(26);
        before.iter().for_each(|request| fixture.succeed(request));
        fixture.take_sent();
        fixture.respond(failing, timed_out());
        fixture.expect(at_once);
        assert_eq!(fixture.ms_until_sent(retry), Some(200), "{failing}");
        fixture.expect(&[retry]);
        fixture.commit();
        assert_eq!(fixture.delegated.holding.unwrap().queue.last_failure(), None);
    }
}

#[test]
fn data_is_written_again_when_its_pack_is_lost() {
    for is_expired in [false, true] {
        let mut fixture = with_pack();
        fixture.call_ok(write(1000, 3, "d"));
        fixture.call_ok(write(1000, 4, "ef"));
        fixture.call_ok(write(1000, 6, "ghij"));
        fixture.advance_ms(25);
        fixture.succeed("append 1");
        fixture.take_sent();
        if is_expired {
            fixture.respond_with_changed("steps", |changed| {
                (changed.done, changed.refusal) = (2, Some(holder_gone()))
            })
        } else {
            fixture.respond("append 2", timed_out());
            fixture.respond("steps", timed_out());
        }
        fixture.expect(&["close 200", "end 200"]);
        assert_eq!(fixture.ms_until_sent("begin"), Some(200));
        fixture.succeed("begin");
        fixture.succeed("open");
        // The old pack's responses say nothing about the new one.
        fixture.respond(
            "append 4 to 200",
            if is_expired { timed_out() } else { Ok(ClientResponse::Appended { offset: 9 }) },
        );
        fixture.expect(&["begin", "open 201", "append 1 to 201", "append 2 to 201", "append 4 to 201"]);
        for (append, offset) in [("append 4 to 201", 3), ("append 2 to 201", 1), ("append 1 to 201", 0)] {
            fixture.respond(append, Ok(ClientResponse::Appended { offset }));
        }
        fixture.expect(&["steps 2..5 in 201"]);
        assert_eq!(offsets(&fixture), [0, 1, 3]);
    }
}

#[test]
fn step_that_was_committed_with_the_old_pack_ignores_its_second_append() {
    let mut fixture = with_pack();
    fixture.call_ok(write(1000, 3, "d"));
    fixture.call_ok(write(1000, 4, "ef"));
    fixture.advance_ms(25);
    fixture.succeed("append 1");
    fixture.respond("append 2", timed_out());
    fixture.ms_until_sent("begin");
    fixture.succeed("begin");
    fixture.succeed("open");
    fixture.succeed("steps 2..3 in 200");
    fixture.take_sent();
    fixture.succeed("append 1 to 201");
    fixture.expect(&[]);
    fixture.succeed("append 2 to 201");
    fixture.expect(&["steps 3..4 in 201"]);
    assert_eq!(offsets(&fixture), [1]);
}

#[test]
fn changes_wait_while_the_oldest_step_is_5_seconds_old() {
    let mut fixture = Fixture::holding();
    fixture.call_ok(create("101/a"));
    fixture.advance_ms(4_999);
    fixture.call_ok(create("101/b"));
    fixture.advance_ms(1);
    let call = fixture.call(create("101/c"));
    fixture.status(stat("101/a"));
    assert_eq!(fixture.result(call), None);
    fixture.serve_queue();
    assert!(matches!(fixture.result(call), Some(Ok(_))));
    assert!(!fixture.is_in_flight("call") && !fixture.is_in_flight("end"));
}

#[test]
fn change_waits_for_ids_and_skips_a_range_that_is_too_short() {
    let mut fixture = Fixture::new();
    fixture.call(create("5/top/"));
    fixture.respond_with_changed("acquire", |changed| {
        changed.numbers = vec![Numbers { from: 1_000, to: 1_065 }]
    });
    assert_eq!(["101/a", "101/b"].map(|at| fixture.status(create(at)).node.0), [1000, 1001]);
    let call = fixture.call(create("101/c"));
    assert_eq!(fixture.result(call), None);
    fixture.respond_with_changed("steps 0..2", |changed| {
        changed.numbers = vec![Numbers { from: 1_000, to: 1_065 }, Numbers { from: 5_000, to: 6_000 }];
    });
    assert_eq!(fixture.status(stat("101/c")).node, FileId(5000));
}

fn entry(name_bytes: usize, data: Option<Bytes>) -> Entry {
    let change = DelegatedChange::Unlink { path: "x".repeat(name_bytes), directory: false, keep_ms: None };
    let step = Step { number: FileId(1_000), at: UnixMs(0), change, precise: None };
    Entry { step, bytes: data.into_iter().collect(), numbers: 0, files: Vec::new() }
}

fn empty_queue() -> Queue {
    Queue::new(FileId(100), vec![Numbers { from: 1_000, to: 2_000 }], STORAGE_OPTIONS)
}

fn commit_up_to(queue: &mut Queue, done: u64) {
    let changed = Changed { done, numbers: vec![Numbers { from: 1_000, to: 2_000 }], ..Changed::default() };
    let response = reply(MasterReply::Changed(Box::new(changed)));
    queue.on_reply(Time::ZERO, QueueCall::Send(FileId(0)), response).unwrap();
}

#[test]
fn queue_is_limited_in_steps_and_bytes() {
    let data = Bytes::from(vec![0; MAX_QUEUED_BYTES / 16]);
    for (data, limit) in [(None, 10_000), (Some(data), 16)] {
        let mut queue = empty_queue();
        while queue.next_free_id().is_some() && queue.total_steps() <= limit {
            queue.push(Time::ZERO, entry(1, data.clone()));
        }
        assert_eq!(queue.total_steps(), limit);
        commit_up_to(&mut queue, 1);
        assert_eq!(queue.next_free_id(), Some(FileId(1_000)));
    }
}

#[test]
fn request_is_limited_in_steps_and_weight() {
    let eighth = MAX_WEIGHT / 8 - entry(0, None).step.weight();
    for (name_bytes, count, expected) in [(1, MAX_STEPS + 1, MAX_STEPS), (eighth, 9, 8), (eighth + 1, 9, 7)] {
        let mut queue = empty_queue();
        (0..count).for_each(|_| queue.push(Time::ZERO, entry(name_bytes, None)));
        let actions = queue.actions(Time::ZERO, true);
        let [(_, QueueRequest::Call(ClientRequest::Master(MasterRequest::Changes { steps, .. })))] =
            &actions[..]
        else {
            panic!("one request, not {}", actions.len())
        };
        assert_eq!(steps.len(), expected);
    }
}

#[test]
fn full_pack_takes_no_more_changes_and_ends_once_its_steps_are_committed() {
    let mut queue = empty_queue();
    let data = Bytes::from(vec![0; 32 << 20]);
    let opened = ClientResponse::Appending { handle: HandleId(7), file: FileId(200), length: 0, term: 0 };
    queue.on_reply(Time::ZERO, QueueCall::Open, Ok(opened)).unwrap();
    for step in 1..=8 {
        assert!(queue.actions(Time::ZERO, true).is_empty());
        queue.push(Time::ZERO, entry(1, Some(data.clone())));
        assert_eq!(queue.actions(Time::ZERO, true).len(), 1);
        assert_eq!(queue.next_free_id().is_some(), step < 8);
        assert!(queue.actions(Time::ZERO, true).is_empty());
        commit_up_to(&mut queue, step);
    }
    let calls: Vec<_> = queue
        .actions(Time::ZERO, false)
        .into_iter()
        .map(|(_, request)| match request {
            QueueRequest::Call(call) => call,
            QueueRequest::OpenPack(pack) => panic!("{pack:?}"),
        })
        .collect();
    let end = master(MasterRequest::EndPack { pack: FileId(200) });
    assert_eq!(calls, [ClientRequest::Close { handle: HandleId(7) }, end]);
    assert!(queue.next_free_id().is_some());
}
