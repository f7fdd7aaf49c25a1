//! Reads of an erasure-coded chunk whose server fails. Shard `shard` is chunk `shard` on server `shard`, and
//! the file is shard 1.

use std::boxed::Box;

use super::*;
use cairn_core_types::access::{Secret, Ticket};

/// A plan with which the client decodes. The servers in `slow` are its last choice.
fn stripe(slow: &[u64]) -> FilePlan {
    let replica_on = |server| ReplicaPlace { slow: slow.contains(&server), ..replica(server) };
    let members = (1..=5)
        .map(|shard| GroupMember { chunk: sealed(shard), replicas: Vec::from([replica_on(shard)]) })
        .collect();
    let mut plan = plan(&[&[1]]);
    plan.extents[0].chunk = sealed(1);
    plan.extents[0].group = Some(Box::new(GroupPlan { code: CODE, place: 0, there: 5, members }));
    plan
}

/// A plan with which one of the servers 2 to 5 decodes.
fn with_decoders(is_located: bool) -> FilePlan {
    let decoders =
        (2..=5).map(|shard| Decoder { place: replica(shard), key: Secret([shard as u8; 32]) }).collect();
    let ticket = Ticket { code: CODE, wanted: 0, shards: Vec::new(), servers: Vec::new(), is_located };
    let mut plan = stripe(&[]);
    plan.extents[0].group = None;
    plan.extents[0].decode = Some(Box::new(DecodePlan { ticket, decoders }));
    plan
}

/// Starts a read of 16 bytes, which the server of the shard rejects.
fn degraded(plan: &FilePlan, offset: u64) -> (Fixture, HandleId, CallId) {
    let (mut fixture, handle) = Fixture::reading(plan);
    let call = fixture.read(handle, offset, 16);
    let direct = fixture.expect_one();
    fixture.reject_read(&direct, not_ready());
    (fixture, handle, call)
}

fn ranges(sent: &[Sent]) -> Vec<(u64, u64, u32)> {
    let mut ranges: Vec<_> = sent.iter().map(Sent::range).collect();
    ranges.sort_unstable();
    ranges
}

#[test]
fn client_reads_k_shards_and_only_the_bytes_that_a_short_shard_has() {
    let rows: [(u64, &[_]); 3] = [
        (0, &[(2, 0, 16), (3, 0, 16), (4, 0, 16)]),
        (32, &[(2, 32, 16), (3, 32, 8), (4, 32, 16)]),
        (48, &[(2, 48, 16), (4, 48, 16)]),
    ];
    for (offset, expected) in rows {
        let (mut fixture, _, call) = degraded(&stripe(&[5]), offset);
        let sent = fixture.take_sent();
        assert_eq!(ranges(&sent), expected);
        sent.iter().for_each(|sent| fixture.serve_read(sent));
        assert_eq!(fixture.data(call), contents(1)[offset as usize..][..16]);
        fixture.assert_idle();
    }
}

#[test]
fn shard_that_ends_where_the_range_begins_is_not_read() {
    let (mut fixture, handle) = Fixture::reading(&stripe(&[5]));
    let call = fixture.read(handle, 40, 8);
    fixture.expect_one();
    fixture.disconnect("s1");
    let sent = fixture.take_sent();
    assert_eq!(ranges(&sent), [(2, 40, 8), (4, 40, 8)]);
    sent.iter().for_each(|sent| fixture.serve_read(sent));
    assert_eq!(fixture.data(call), contents(1)[40..48]);
}

#[test]
fn failed_shard_is_replaced_by_one_other() {
    type Failure = fn(&mut Fixture, &Sent);
    let rows: [(&str, Failure, usize); 5] = [
        ("not ready", |fixture, sent| fixture.reject_read(sent, not_ready()), 2),
        ("connection lost", |fixture, sent| _ = fixture.disconnect(&sent.to), 2),
        ("wrong length", |fixture, sent| fixture.deliver(sent, 0, bytes(15)), 2),
        ("busy", |fixture, sent| fixture.reject_read(sent, busy()), 1),
        ("corrupt", |fixture, sent| fixture.reject_read(sent, corrupt()), 1),
    ];
    for (name, fail, suspects) in rows {
        let (mut fixture, _, call) = degraded(&stripe(&[5]), 0);
        let [first_shard, second_shard, third_shard] = fixture.expect_sent();
        fixture.serve_read(&first_shard);
        fail(&mut fixture, &second_shard);
        let spare = fixture.expect_one();
        assert_eq!((spare.range(), fixture.table_size("suspect servers")), ((5, 0, 16), suspects), "{name}");
        [third_shard, spare].iter().for_each(|sent| fixture.serve_read(sent));
        assert_eq!(fixture.data(call), contents(1)[..16], "{name}");
        fixture.assert_idle();
    }
}

#[test]
fn late_shard_is_hedged_with_another_at_the_measured_latency() {
    let (mut fixture, _, call) = degraded(&stripe(&[5]), 0);
    let [first_shard, second_shard, _] = fixture.expect_sent();
    fixture.run_timers_for(10);
    [first_shard, second_shard].iter().for_each(|sent| fixture.serve_read(sent));
    let (spare, _) = fixture.wait_for_message();
    assert_eq!((spare.at, spare.range()), (50, (5, 0, 16)));
    fixture.serve_read(&spare);
    assert_eq!((fixture.data(call), fixture.table_size("suspect servers")), (contents(1)[..16].into(), 2));
    fixture.assert_idle();
}

#[test]
fn shards_are_not_read_if_too_few_are_available() {
    let mut plan = stripe(&[]);
    plan.extents[0].group.as_mut().unwrap().members[3..].iter_mut().for_each(|shard| shard.replicas.clear());
    let (mut fixture, ..) = degraded(&plan, 0);
    assert!(matches!(fixture.wait_for_message().0.body(), MasterRequest::LocateFile { .. }));
}

#[test]
fn shards_that_arrived_are_kept_and_failed_ones_are_retried_with_new_locations() {
    let plan = stripe(&[5]);
    let (mut fixture, _, call) = degraded(&plan, 0);
    let [first_shard, second_shard, third_shard] = fixture.expect_sent();
    [first_shard, second_shard].iter().for_each(|sent| fixture.serve_read(sent));
    fixture.reject_read(&third_shard, busy());
    let spare = fixture.expect_one();
    fixture.reject_read(&spare, busy());
    let (request, _) = fixture.wait_for_message();
    fixture.locate(&request, &plan);
    let retry = fixture.expect_one();
    assert_eq!(retry.range(), third_shard.range());
    fixture.serve_read(&retry);
    assert_eq!(fixture.data(call), contents(1)[..16]);
}

#[test]
fn overloaded_server_gets_three_attempts_before_a_degraded_read() {
    let plan = stripe(&[5]);
    let (mut fixture, handle) = Fixture::reading(&plan);
    fixture.read(handle, 0, 16);
    for _ in 0..2 {
        let direct = fixture.expect_one();
        fixture.reject_read(&direct, busy());
        let (request, _) = fixture.wait_for_message();
        fixture.locate(&request, &plan);
    }
    let direct = fixture.expect_one();
    fixture.reject_read(&direct, busy());
    assert_eq!(ranges(&fixture.take_sent()), [(2, 0, 16), (3, 0, 16), (4, 0, 16)]);
}

#[test]
fn server_that_was_overtaken_is_avoided_until_it_delivers() {
    for (delivers, expected) in [(true, &["s1"][..]), (false, &["s2", "s3", "s4"])] {
        let (mut fixture, handle) = Fixture::reading(&stripe(&[5]));
        let call = fixture.read(handle, 0, 16);
        let direct = fixture.expect_one();
        fixture.run_timers_for(49);
        fixture.expect_none();
        fixture.run_timers_for(1);
        fixture.expect_sent::<3>().iter().for_each(|sent| fixture.serve_read(sent));
        assert_eq!(fixture.data(call), contents(1)[..16]);
        fixture.assert_idle();
        assert_eq!(fixture.preferred_servers(handle, 0), ["s2", "s3", "s4"]);
        if delivers {
            fixture.serve_read(&direct)
        } else {
            fixture.reject_read(&direct, busy())
        }
        assert_eq!(fixture.preferred_servers(handle, 0), expected);
    }
}

#[test]
fn suspect_server_is_read_when_the_degraded_read_has_no_alternative_left() {
    let (mut fixture, handle, _) = degraded(&stripe(&[5]), 0);
    fixture.take_sent().iter().for_each(|sent| fixture.serve_read(sent));
    let call = fixture.read(handle, 0, 16);
    let [first_shard, second_shard, _] = fixture.expect_sent();
    [first_shard, second_shard].iter().for_each(|sent| fixture.serve_read(sent));
    let (spare, waited) = fixture.wait_for_message();
    assert_eq!((&*spare.to, waited), ("s5", 5));
    let (direct, waited) = fixture.wait_for_message();
    assert_eq!((&*direct.to, waited), ("s1", 5));
    fixture.serve_read(&direct);
    assert_eq!(fixture.data(call), contents(1)[..16]);
    fixture.assert_idle();
}

#[test]
fn one_decoder_serves_a_range_with_its_own_key() {
    let (mut fixture, _, call) = degraded(&with_decoders(true), 16);
    let sent = fixture.expect_one();
    let Message::Read(ReadMessage::Decode { key, .. }) = &sent.message else { panic!("{sent:?}") };
    assert_eq!((std::format!("s{}", key.0[0]), sent.range()), (sent.to.clone(), (1, 16, 16)));
    fixture.serve_read(&sent);
    assert_eq!(fixture.data(call), contents(1)[16..32]);
    fixture.assert_idle();
}

#[test]
fn decode_requests_are_hedged_by_their_own_average_latency() {
    for (latency, expected) in [(None, 100), (Some(0), 10), (Some(30), 120), (Some(90), 250)] {
        let (mut fixture, handle, _) = degraded(&with_decoders(true), 0);
        if let Some(latency) = latency {
            fixture.run_timers_for(latency);
            let sent = fixture.expect_one();
            fixture.serve_read(&sent);
            fixture.read(handle, 0, 16);
        }
        let first = fixture.expect_one();
        let (second, waited) = fixture.wait_for_message();
        assert_eq!(waited, expected, "after {latency:?}");
        assert!(second.to != first.to && second.to != "s1");
    }
}

#[test]
fn three_rejections_by_decoders_cause_a_request_for_a_new_ticket() {
    let plan = with_decoders(true);
    let (mut fixture, _, call) = degraded(&plan, 0);
    let mut decoders = Vec::new();
    for _ in 0..3 {
        let sent = fixture.expect_one();
        assert!(!decoders.contains(&sent.to));
        fixture.reject_read(&sent, ChunkError::NoSpace);
        decoders.push(sent.to);
    }
    assert_eq!(fixture.table_size("suspect servers"), 1, "the decoders themselves work");
    let (request, _) = fixture.wait_for_message();
    fixture.locate(&request, &plan);
    let sent = fixture.expect_one();
    assert_ne!(sent.to, "s1");
    fixture.reject_read(&sent, ChunkError::NoSpace);
    fixture.run_until(|fixture| fixture.results.contains_key(&call));
    let ClientError::Unreadable { last, .. } = fixture.error(call) else {
        panic!("{:?}", fixture.error(call))
    };
    assert_ne!(last, ChunkError::NoSpace.to_string(), "the error describes the shard, not a decoder");
}

#[test]
fn suspect_server_is_still_tried_while_the_shard_is_searched_for() {
    for (is_located, is_direct) in [(true, false), (false, true)] {
        let (mut fixture, handle, _) = degraded(&with_decoders(is_located), 0);
        fixture.expect_one();
        fixture.read(handle, 16, 16);
        assert_eq!(fixture.expect_one().to == "s1", is_direct);
    }
}
