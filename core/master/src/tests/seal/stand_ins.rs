//! Servers that stand in for the lost replicas of a tail.

use super::*;

/// Returns the first fence order that a server received since its orders were last read.
fn fenced(rig: &mut Rig, server: u64) -> Option<(ChunkId, ChunkVersion, Incarnation)> {
    rig.orders(server).into_iter().find_map(|order| match order {
        ToServer::Fence { chunk, version, incarnation, .. } => Some((chunk, version, incarnation)),
        _ => None,
    })
}

#[test]
fn lost_stand_in_is_replaced() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let survivor = grant.members[0].server.0;
    let lost = grant.members[1].server.0;
    rig.disconnect(lost);
    for stand_in in 3..6 {
        rig.register(stand_in, stand_in);
        let mut fence = None;
        for _ in 0..100 {
            rig.advance(1_000, &[survivor, stand_in]);
            rig.vote(&grant, survivor, prefix(9));
            fence = fence.or(fenced(&mut rig, stand_in));
        }
        let (chunk, version, incarnation) = fence.expect("a stand-in");
        let vote = FromServer::Vote { chunk, version, incarnation, vote: Vote::Absent, marks: Vec::new() };
        rig.message(conn(stand_in), vote);
        assert!(
            rig.orders(stand_in).iter().any(|order| matches!(order, ToServer::Complete { length: 9, .. }))
        );
        rig.disconnect(stand_in);
    }
}

/// A restarted master does not know on which volume its predecessor's stand-in stored the bytes.
#[test]
fn stand_in_is_fenced_on_each_of_its_volumes() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let survivor = grant.members[0].server.0;
    let lost = grant.members[1].server.0;
    rig.register(3, 3);
    let two = [31, 32].map(|n| VolumeStatus { volume: VolumeId(n), ..volumes(3)[0] }).to_vec();
    rig.disconnect(lost);
    let mut fenced_volumes = std::collections::BTreeSet::new();
    for sequence in 1..=100 {
        let volumes = two.clone();
        rig.message(conn(3), heartbeat(sequence, 0, volumes));
        rig.advance(1_000, &[survivor]);
        rig.vote(&grant, survivor, prefix(9));
        for order in rig.orders(3) {
            let ToServer::Fence { chunk, version, incarnation, .. } = order else { continue };
            fenced_volumes.insert(incarnation.volume.0);
            let vote = Vote::OtherIncarnation;
            rig.message(conn(3), FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        }
    }
    assert_eq!(fenced_volumes, [31, 32].into());
}

#[test]
fn stand_in_is_recruited_for_a_tail_after_the_seal_timeout_and_for_an_upload_once_its_server_is_dead() {
    // Whether the chunk is a tail, and whether the lost server voted for a shorter length first.
    let rows = [
        ((true, false), Some(SEAL_TIMEOUT)),
        ((true, true), Some(SEAL_TIMEOUT)),
        ((false, false), Some(DEAD_AFTER)),
        ((false, true), Some(DEAD_AFTER)),
    ];
    assert_table(&rows, |(is_tail, has_voted)| {
        let mut f = Fixture::new("aa", config());
        f.held.extend([Kind::Fence, Kind::Complete]);
        let (file, tail) = f.rig.open_log("/log", 2);
        let (upload, chunk) = f.rig.open_chunk("/f", 2);
        f.add_servers("a");
        f.rig.send_request(if is_tail { seal_tail(file, &tail) } else { seal(upload, &chunk) });
        let grant = if is_tail { tail } else { chunk };
        f.rig.vote(&grant, 1, prefix(9));
        if has_voted {
            f.rig.vote(&grant, 2, prefix(5));
        }
        f.stop(2);
        f.time_until(|f| {
            f.take(Kind::Fence).iter().any(|order| (order.server, order.chunk) == (3, grant.chunk))
        })
    });
}

#[test]
fn two_stand_ins_are_recruited_for_a_tail_whose_completions_fail() {
    // Whether the short replicas respond to completion orders with their old length, or are still copying.
    assert_table(&[(true, 2), (false, 0)], |do_fail| {
        let mut f = Fixture::new("aa", config());
        f.held.extend([Kind::Fence, Kind::Complete]);
        let (file, grant) = f.rig.open_log("/log", 2);
        f.add_servers("aaaa");
        f.rig.send_request(seal_tail(file, &grant));
        let mut fenced = alloc::collections::BTreeSet::new();
        for _ in 0..4 * SEAL_TIMEOUT.max(DEAD_AFTER) / STEP {
            let fences = f.take(Kind::Fence);
            let completions = f.take(Kind::Complete);
            for order in fences.into_iter().chain(completions.into_iter().filter(|_| do_fail)) {
                let (ToServer::Fence { chunk, version, incarnation, .. }
                | ToServer::Complete { chunk, version, incarnation, .. }) = order.body
                else {
                    panic!("{:?}", order.body)
                };
                fenced.insert(order.server);
                let vote = if order.server == 1 { prefix(9) } else { Vote::Absent };
                let vote = FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() };
                f.rig.message(conn(order.server), vote);
            }
            f.run(STEP);
        }
        fenced.len() - grant.members.len()
    });
}

#[test]
fn stand_in_whose_disk_fails_moves_to_another_disk_but_not_into_memory() {
    let mut f = Fixture::new("aa", config());
    f.held.extend([Kind::Fence, Kind::Complete]);
    let (file, grant) = f.rig.open_log("/log", 2);
    f.add_servers("a");
    for medium in [Medium::Ram, Medium::Hdd, Medium::Ram] {
        f.add_volume(3, medium, 0);
    }
    f.rig.send_request(seal_tail(file, &grant));
    f.rig.vote(&grant, 1, prefix(9));
    f.stop(2);
    let mut volumes = alloc::collections::BTreeSet::new();
    for _ in 0..(SEAL_TIMEOUT + 10_000) / STEP {
        for order in f.take(Kind::Fence).into_iter().filter(|order| order.server == 3) {
            let ToServer::Fence { incarnation, .. } = order.body else { panic!("{:?}", order.body) };
            volumes.insert(incarnation.volume.0);
            f.rig.vote_as(3, &grant, incarnation, Vote::OtherIncarnation);
        }
        f.run(STEP);
    }
    assert_eq!(volumes, [30, 32].into());
}

#[test]
fn stand_in_comes_from_another_rack_and_receives_the_data_and_the_seal() {
    let mut f = Fixture::new("aa", config());
    let (file, grant) = f.rig.open_log("/log", 2);
    f.add_servers("aaab");
    f.stop(2);
    f.held.extend([Kind::Fence, Kind::Complete]);
    f.rig.send_request(seal_tail(file, &grant));
    f.rig.vote(&grant, 1, prefix(9));
    f.take(Kind::Fence);
    let fences = f.take_next(Kind::Fence);
    let [Order { server: 6, body: ToServer::Fence { incarnation, .. }, .. }] = fences[..] else {
        panic!("{fences:?}")
    };
    f.rig.vote_as(6, &grant, incarnation, Vote::Absent);
    let completion = f.take(Kind::Complete).remove(0);
    assert_eq!(
        (completion.server, completion.sources(), sealed_length(&f, &grant).is_some()),
        (6, [1].into(), false)
    );
    f.execute(&completion);
    assert_eq!((servers_of(&f.take(Kind::Seal)), f.holders(grant.chunk)), ([1, 6].into(), [1, 6].into()));
}

#[test]
fn draining_server_stands_in_only_if_no_other_can() {
    assert_table(&[("a", true), ("aa", false)], |spares| {
        let mut f = Fixture::new("aa", config());
        let (_, grant) = f.rig.open_log("/log", 2);
        f.add_servers(spares);
        f.drain(3);
        f.stop(2);
        f.run(3 * SEAL_TIMEOUT);
        assert_eq!(sealed_length(&f, &grant), Some(9));
        f.holders(grant.chunk).contains(&3)
    });
}
