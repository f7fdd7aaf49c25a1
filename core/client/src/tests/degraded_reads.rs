//! Reads of an erasure-coded chunk whose server fails. Shard `n` is chunk `n` on server `n`, and the file is
//! shard 1.

use std::boxed::Box;
use std::string::ToString;

use super::driver::*;
use super::*;
use cairn_core_types::access::{Secret, Ticket};

/// A plan with which the client decodes. The servers in `slow` are its last choice.
fn stripe(slow: &[u64]) -> FilePlan {
    let place = |server| ReplicaPlace { slow: slow.contains(&server), ..replica(server) };
    let members =
        (1..=5).map(|n| GroupMember { chunk: sealed(n), replicas: Vec::from([place(n)]) }).collect();
    let mut plan = plan(&[&[1]]);
    plan.extents[0].chunk = sealed(1);
    plan.extents[0].group = Some(Box::new(GroupPlan { code: CODE, place: 0, there: 5, members }));
    plan
}

/// A plan with which one of the servers 2 to 5 decodes.
fn with_decoders(is_located: bool) -> FilePlan {
    let decoders = (2..=5).map(|n| Decoder { place: replica(n), key: Secret([n as u8; 32]) }).collect();
    let ticket = Ticket { code: CODE, wanted: 0, shards: Vec::new(), servers: Vec::new(), is_located };
    let mut plan = stripe(&[]);
    plan.extents[0].group = None;
    plan.extents[0].decode = Some(Box::new(DecodePlan { ticket, decoders }));
    plan
}

/// Starts a read of 16 bytes, which the server of the shard rejects.
fn degraded(plan: &FilePlan, offset: u64) -> (Driver, HandleId, CallId) {
    let (mut d, handle) = Driver::reading(plan);
    let call = d.read(handle, offset, 16);
    let direct = d.one();
    d.reject(&direct, not_ready());
    (d, handle, call)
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
        let (mut d, _, call) = degraded(&stripe(&[5]), offset);
        let sent = d.take();
        assert_eq!(ranges(&sent), expected);
        sent.iter().for_each(|sent| d.serve(sent));
        assert_eq!(d.data(call), contents(1)[offset as usize..][..16]);
        d.assert_idle();
    }
}

#[test]
fn shard_that_ends_where_the_range_begins_is_not_read() {
    let (mut d, handle) = Driver::reading(&stripe(&[5]));
    let call = d.read(handle, 40, 8);
    d.one();
    d.disconnect("s1");
    let sent = d.take();
    assert_eq!(ranges(&sent), [(2, 40, 8), (4, 40, 8)]);
    sent.iter().for_each(|sent| d.serve(sent));
    assert_eq!(d.data(call), contents(1)[40..48]);
}

#[test]
fn failed_shard_is_replaced_by_one_other() {
    type Failure = fn(&mut Driver, &Sent);
    let rows: [(&str, Failure, usize); 5] = [
        ("not ready", |d, sent| d.reject(sent, not_ready()), 2),
        ("connection lost", |d, sent| d.disconnect(&sent.to), 2),
        ("wrong length", |d, sent| d.deliver(sent, 0, bytes(15)), 2),
        ("busy", |d, sent| d.reject(sent, busy()), 1),
        ("corrupt", |d, sent| d.reject(sent, corrupt()), 1),
    ];
    for (name, fail, suspects) in rows {
        let (mut d, _, call) = degraded(&stripe(&[5]), 0);
        let [a, b, c] = d.exactly();
        d.serve(&a);
        fail(&mut d, &b);
        let spare = d.one();
        assert_eq!((spare.range(), d.table("suspect servers")), ((5, 0, 16), suspects), "{name}");
        [c, spare].iter().for_each(|sent| d.serve(sent));
        assert_eq!(d.data(call), contents(1)[..16], "{name}");
        d.assert_idle();
    }
}

#[test]
fn late_shard_is_hedged_with_another_at_the_measured_latency() {
    let (mut d, _, call) = degraded(&stripe(&[5]), 0);
    let [a, b, _] = d.exactly();
    d.pass(10);
    [a, b].iter().for_each(|sent| d.serve(sent));
    let (spare, _) = d.wait();
    assert_eq!((spare.at, spare.range()), (50, (5, 0, 16)));
    d.serve(&spare);
    assert_eq!((d.data(call), d.table("suspect servers")), (contents(1)[..16].into(), 2));
    d.assert_idle();
}

#[test]
fn shards_are_not_read_if_too_few_are_available() {
    let mut plan = stripe(&[]);
    plan.extents[0].group.as_mut().unwrap().members[3..].iter_mut().for_each(|shard| shard.replicas.clear());
    let (mut d, ..) = degraded(&plan, 0);
    assert!(matches!(d.wait().0.body(), MasterRequest::LocateFile { .. }));
}

#[test]
fn shards_that_arrived_are_kept_and_failed_ones_are_retried_with_new_locations() {
    let plan = stripe(&[5]);
    let (mut d, _, call) = degraded(&plan, 0);
    let [a, b, c] = d.exactly();
    [a, b].iter().for_each(|sent| d.serve(sent));
    d.reject(&c, busy());
    let spare = d.one();
    d.reject(&spare, busy());
    let (request, _) = d.wait();
    d.locate(&request, &plan);
    let again = d.one();
    assert_eq!(again.range(), c.range());
    d.serve(&again);
    assert_eq!(d.data(call), contents(1)[..16]);
}

#[test]
fn overloaded_server_gets_three_attempts_before_a_degraded_read() {
    let plan = stripe(&[5]);
    let (mut d, handle) = Driver::reading(&plan);
    d.read(handle, 0, 16);
    for _ in 0..2 {
        let direct = d.one();
        d.reject(&direct, busy());
        let (request, _) = d.wait();
        d.locate(&request, &plan);
    }
    let direct = d.one();
    d.reject(&direct, busy());
    assert_eq!(ranges(&d.take()), [(2, 0, 16), (3, 0, 16), (4, 0, 16)]);
}

#[test]
fn server_that_was_overtaken_is_avoided_until_it_delivers() {
    for (delivers, expected) in [(true, &["s1"][..]), (false, &["s2", "s3", "s4"])] {
        let (mut d, handle) = Driver::reading(&stripe(&[5]));
        let call = d.read(handle, 0, 16);
        let direct = d.one();
        d.pass(49);
        d.none();
        d.pass(1);
        d.exactly::<3>().iter().for_each(|sent| d.serve(sent));
        assert_eq!(d.data(call), contents(1)[..16]);
        d.assert_idle();
        assert_eq!(d.preferred(handle, 0), ["s2", "s3", "s4"]);
        match delivers {
            true => d.serve(&direct),
            false => d.reject(&direct, busy()),
        }
        assert_eq!(d.preferred(handle, 0), expected);
    }
}

#[test]
fn suspect_server_is_read_when_the_degraded_read_has_no_alternative_left() {
    let (mut d, handle, _) = degraded(&stripe(&[5]), 0);
    d.take().iter().for_each(|sent| d.serve(sent));
    let call = d.read(handle, 0, 16);
    let [a, b, _] = d.exactly();
    [a, b].iter().for_each(|sent| d.serve(sent));
    let (spare, waited) = d.wait();
    assert_eq!((&*spare.to, waited), ("s5", 5));
    let (direct, waited) = d.wait();
    assert_eq!((&*direct.to, waited), ("s1", 5));
    d.serve(&direct);
    assert_eq!(d.data(call), contents(1)[..16]);
    d.assert_idle();
}

#[test]
fn one_decoder_serves_a_range_with_its_own_key() {
    let (mut d, _, call) = degraded(&with_decoders(true), 16);
    let sent = d.one();
    let Message::Read(ReadMessage::Decode { key, .. }) = &sent.message else { panic!("{sent:?}") };
    assert_eq!((std::format!("s{}", key.0[0]), sent.range()), (sent.to.clone(), (1, 16, 16)));
    d.serve(&sent);
    assert_eq!(d.data(call), contents(1)[16..32]);
    d.assert_idle();
}

#[test]
fn decode_requests_are_hedged_by_their_own_average_latency() {
    for (latency, expected) in [(None, 100), (Some(0), 10), (Some(30), 120), (Some(90), 250)] {
        let (mut d, handle, _) = degraded(&with_decoders(true), 0);
        if let Some(latency) = latency {
            d.pass(latency);
            let sent = d.one();
            d.serve(&sent);
            d.read(handle, 0, 16);
        }
        let first = d.one();
        let (second, waited) = d.wait();
        assert_eq!(waited, expected, "after {latency:?}");
        assert!(second.to != first.to && second.to != "s1");
    }
}

#[test]
fn three_rejections_by_decoders_cause_a_request_for_a_new_ticket() {
    let plan = with_decoders(true);
    let (mut d, _, call) = degraded(&plan, 0);
    let mut decoders = Vec::new();
    for _ in 0..3 {
        let sent = d.one();
        assert!(!decoders.contains(&sent.to));
        d.reject(&sent, ChunkError::NoSpace);
        decoders.push(sent.to);
    }
    assert_eq!(d.table("suspect servers"), 1, "the decoders themselves work");
    let (request, _) = d.wait();
    d.locate(&request, &plan);
    let sent = d.one();
    assert_ne!(sent.to, "s1");
    d.reject(&sent, ChunkError::NoSpace);
    d.run_until(|d| d.results.contains_key(&call));
    let ClientError::Unreadable { last, .. } = d.error(call) else { panic!("{:?}", d.error(call)) };
    assert_ne!(last, ChunkError::NoSpace.to_string(), "the error describes the shard, not a decoder");
}

#[test]
fn suspect_server_is_still_tried_while_the_shard_is_searched_for() {
    for (is_located, is_direct) in [(true, false), (false, true)] {
        let (mut d, handle, _) = degraded(&with_decoders(is_located), 0);
        d.one();
        d.read(handle, 16, 16);
        assert_eq!(d.one().to == "s1", is_direct);
    }
}
