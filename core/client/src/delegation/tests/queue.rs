//! Batching, packs, retries and limits of the write-back queue.

use super::super::queue::Entry;
use super::*;
use cairn_core_types::message::{MAX_QUEUED_BYTES, MAX_STEPS, MAX_WEIGHT};

/// The offsets in the pack of the data of the steps in flight.
fn offsets(f: &Fixture) -> Vec<u64> {
    let edits = f.steps().into_iter().flat_map(|step| match step.change {
        DelegatedChange::Edits { edits } => edits,
        _ => Vec::new(),
    });
    edits.filter_map(|mut edit| Some(edit.piece_mut()?.at)).collect()
}

/// The file 1000 with an open pack, which holds its first three bytes.
fn with_pack() -> Fixture {
    let mut f = Fixture::with_file();
    f.local(write(1000, 0, "abc"));
    f.commit();
    f
}

#[test]
fn steps_are_batched_for_25_ms_and_one_request_is_in_flight() {
    let mut f = Fixture::holding();
    let first = f.clock();
    f.local(make("101/a"));
    f.pass(24);
    f.local(unlink("101/a"));
    f.expect(&[]);
    assert_eq!(f.time_to("steps"), Some(1));
    let step = |number, ms: u64, change| {
        let at = UnixMs(first.0 + ms);
        let precise = Some(cairn_core_types::message::StepTimes { at: at.into(), modified: None });
        Step { number: FileId(number), at, change, precise }
    };
    let (path, kind) = (path("101/a"), FileKind::Regular);
    let steps = vec![
        step(1000, 0, DelegatedChange::Make { path: path.clone(), mode: 0o644, kind, target: String::new() }),
        step(1001, 24, DelegatedChange::Unlink { path, directory: false, keep_ms: None }),
    ];
    let (holder, pack) = (FileId(100), FileId(0));
    assert_eq!(
        f.request("steps"),
        master(MasterRequest::Changes { holder, pack, first: 0, steps, options: STORED })
    );
    f.local(make("101/b"));
    f.pass(30);
    f.local(make("101/c"));
    f.expect(&["steps 0..2 in 0"]);
    f.succeed("steps");
    f.expect(&["steps 2..3 in 0"]);
    f.succeed("steps");
    assert_eq!(f.time_to("steps 3..4"), Some(25));
}

#[test]
fn steps_follow_in_order_once_their_data_is_in_a_durable_pack() {
    let mut f = Fixture::holding();
    f.local(make("101/a"));
    f.local(edit(1000, &[data_at(0, "abc"), data_at(3, "de")]));
    f.local(make("101/b"));
    f.expect(&["begin"]);
    let options = StorageOptions { durability: Durability::Sync, ..STORED };
    assert_eq!(f.request("begin"), master(MasterRequest::BeginPack { options }));
    f.succeed("begin");
    f.succeed("open");
    f.expect(&["open 200"]);
    f.pass(25);
    f.expect(&["append 3 to 200", "append 2 to 200", "steps 0..1 in 200"]);
    f.succeed("steps");
    f.respond("append 2", Ok(ClientResponse::Appended { offset: 70 }));
    f.expect(&[]);
    f.respond("append 3", Ok(ClientResponse::Appended { offset: 40 }));
    f.expect(&["steps 1..3 in 200"]);
    assert_eq!(offsets(&f), [40, 70]);
    f.local(write(1001, 0, "f"));
    f.pass(25);
    f.expect(&["append 1 to 200"]);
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
        let mut f = Fixture::with_file();
        f.local(write(1000, 0, "abc"));
        f.pass(26);
        before.iter().for_each(|request| f.succeed(request));
        f.sent();
        f.respond(failing, timed_out());
        f.expect(at_once);
        assert_eq!(f.time_to(retry), Some(200), "{failing}");
        f.expect(&[retry]);
        f.commit();
        assert_eq!(f.mount.holding.unwrap().queue.last_failure(), None);
    }
}

#[test]
fn data_is_written_again_when_its_pack_is_lost() {
    for is_expired in [false, true] {
        let mut f = with_pack();
        f.local(write(1000, 3, "d"));
        f.local(write(1000, 4, "ef"));
        f.local(write(1000, 6, "ghij"));
        f.pass(25);
        f.succeed("append 1");
        f.sent();
        match is_expired {
            true => f.changed("steps", |changed| (changed.done, changed.refusal) = (2, Some(gone()))),
            false => {
                f.respond("append 2", timed_out());
                f.respond("steps", timed_out());
            }
        }
        f.expect(&["close 200", "end 200"]);
        assert_eq!(f.time_to("begin"), Some(200));
        f.succeed("begin");
        f.succeed("open");
        // The old pack's responses say nothing about the new one.
        f.respond(
            "append 4 to 200",
            if is_expired { timed_out() } else { Ok(ClientResponse::Appended { offset: 9 }) },
        );
        f.expect(&["begin", "open 201", "append 1 to 201", "append 2 to 201", "append 4 to 201"]);
        for (append, offset) in [("append 4 to 201", 3), ("append 2 to 201", 1), ("append 1 to 201", 0)] {
            f.respond(append, Ok(ClientResponse::Appended { offset }));
        }
        f.expect(&["steps 2..5 in 201"]);
        assert_eq!(offsets(&f), [0, 1, 3]);
    }
}

#[test]
fn step_that_was_committed_with_the_old_pack_ignores_its_second_append() {
    let mut f = with_pack();
    f.local(write(1000, 3, "d"));
    f.local(write(1000, 4, "ef"));
    f.pass(25);
    f.succeed("append 1");
    f.respond("append 2", timed_out());
    f.time_to("begin");
    f.succeed("begin");
    f.succeed("open");
    f.succeed("steps 2..3 in 200");
    f.sent();
    f.succeed("append 1 to 201");
    f.expect(&[]);
    f.succeed("append 2 to 201");
    f.expect(&["steps 3..4 in 201"]);
    assert_eq!(offsets(&f), [1]);
}

#[test]
fn changes_wait_while_the_oldest_step_is_5_seconds_old() {
    let mut f = Fixture::holding();
    f.local(make("101/a"));
    f.pass(4_999);
    f.local(make("101/b"));
    f.pass(1);
    let call = f.call(make("101/c"));
    f.status(stat("101/a"));
    assert_eq!(f.result(call), None);
    f.serve_queue();
    assert!(matches!(f.result(call), Some(Ok(_))));
    assert!(!f.is_in_flight("call") && !f.is_in_flight("end"));
}

#[test]
fn change_waits_for_ids_and_skips_a_range_that_is_too_short() {
    let mut f = Fixture::new();
    f.call(make("5/top/"));
    f.changed("acquire", |changed| changed.numbers = vec![Numbers { from: 1_000, to: 1_065 }]);
    assert_eq!(["101/a", "101/b"].map(|at| f.status(make(at)).node.0), [1000, 1001]);
    let call = f.call(make("101/c"));
    assert_eq!(f.result(call), None);
    f.changed("steps 0..2", |changed| {
        changed.numbers = vec![Numbers { from: 1_000, to: 1_065 }, Numbers { from: 5_000, to: 6_000 }];
    });
    assert_eq!(f.status(stat("101/c")).node, FileId(5000));
}

fn entry(name_bytes: usize, data: Option<Bytes>) -> Entry {
    let change = DelegatedChange::Unlink { path: "x".repeat(name_bytes), directory: false, keep_ms: None };
    let step = Step { number: FileId(1_000), at: UnixMs(0), change, precise: None };
    Entry { step, bytes: data.into_iter().collect(), numbers: 0, files: Vec::new() }
}

fn empty_queue() -> Queue {
    Queue::new(FileId(100), vec![Numbers { from: 1_000, to: 2_000 }], STORED)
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
        while queue.room().is_some() && queue.end() <= limit {
            queue.push(Time::ZERO, entry(1, data.clone()));
        }
        assert_eq!(queue.end(), limit);
        commit_up_to(&mut queue, 1);
        assert_eq!(queue.room(), Some(FileId(1_000)));
    }
}

#[test]
fn request_is_limited_in_steps_and_weight() {
    let eighth = MAX_WEIGHT / 8 - entry(0, None).step.weight();
    for (name_bytes, count, expected) in [(1, MAX_STEPS + 1, MAX_STEPS), (eighth, 9, 8), (eighth + 1, 9, 7)] {
        let mut queue = empty_queue();
        (0..count).for_each(|_| queue.push(Time::ZERO, entry(name_bytes, None)));
        let actions = queue.actions(Time::ZERO, true);
        let [(_, Ok(ClientRequest::Master(MasterRequest::Changes { steps, .. })))] = &actions[..] else {
            panic!("one request, not {}", actions.len())
        };
        assert_eq!(steps.len(), expected);
    }
}

#[test]
fn full_pack_takes_no_more_changes_and_ends_once_its_steps_are_committed() {
    let (mut queue, data) = (empty_queue(), Bytes::from(vec![0; 32 << 20]));
    let opened = ClientResponse::Appending { handle: HandleId(7), file: FileId(200), length: 0, term: 0 };
    queue.on_reply(Time::ZERO, QueueCall::Open, Ok(opened)).unwrap();
    for step in 1..=8 {
        assert!(queue.actions(Time::ZERO, true).is_empty());
        queue.push(Time::ZERO, entry(1, Some(data.clone())));
        assert_eq!(queue.actions(Time::ZERO, true).len(), 1);
        assert_eq!(queue.room().is_some(), step < 8);
        assert!(queue.actions(Time::ZERO, true).is_empty());
        commit_up_to(&mut queue, step);
    }
    let calls: Vec<_> = queue.actions(Time::ZERO, false).into_iter().map(|(_, call)| call.unwrap()).collect();
    let end = master(MasterRequest::EndPack { pack: FileId(200) });
    assert_eq!(calls, [ClientRequest::Close { handle: HandleId(7) }, end]);
    assert!(queue.room().is_some());
}
