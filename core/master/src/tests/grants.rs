//! Grants of chunks and tails: the space that they need, and when they are repeated, delayed or rejected.

use super::*;

fn width(answer: RequestResult) -> Result<usize, MasterError> {
    match answer? {
        MasterReply::Grant(grant) | MasterReply::Tail { grant, .. } => {
            let addresses = members(&grant).into_iter().map(|n| Address::new(&format!("cs{n}")));
            assert_eq!(grant.addresses, addresses.collect::<Vec<_>>());
            Ok(grant.members.len())
        }
        other => panic!("a grant, not {other:?}"),
    }
}

#[test]
fn grant_needs_room_for_a_chunk_above_the_reserve_on_a_quorum_of_servers() {
    let too_few = |live| Err(MasterError::NotEnoughServers { needed: 2, live });
    let rows = [(0, Ok(3)), (1, Ok(2)), (2, too_few(1)), (3, too_few(0))];
    for is_tail in [false, true] {
        assert_table(&rows, |short| {
            let mut f = Fixture::new("aaa", config());
            for server in 1..=3 {
                f.change_volume(server, |disk| disk.free_bytes = 26 * MIB - u64::from(server <= short));
            }
            let request = if is_tail {
                open_tail_request(f.rig.create("/f", options_with_quorum(2)))
            } else {
                open_chunk_request(f.rig.begin_upload("/f", false, options_with_quorum(2)).0, 0)
            };
            width(f.rig.call(request))
        });
    }
}

#[test]
fn reservations_are_released_only_where_they_would_make_a_grant_narrower() {
    let mut f = Fixture::new("aaa", config());
    f.fill(1, 974);
    let free = |f: &mut Fixture| -> Vec<u64> {
        f.rig.status().servers.iter().map(|server| server.free_bytes / MIB).collect()
    };
    for (path, expected) in [("/a", [10, 984, 984]), ("/b", [10, 968, 968]), ("/c", [10, 952, 952])] {
        assert_eq!(f.rig.open_chunk(path, 2).1.members.len(), 3);
        assert_eq!(free(&mut f), expected);
    }
    let load = |f: &Fixture| f.rig.master.cluster.servers.by_id(ServerId(1)).unwrap().load;
    assert_eq!(load(&f), 3);
    f.add_servers("a");
    assert!(!members(&f.rig.open_chunk("/d", 2).1).contains(&1));
    assert_eq!(free(&mut f), [10, 936, 936, 984]);
    // A heartbeat replaces the estimates, so that no older reservation is left to release.
    f.fill(1, 990);
    f.stop(4);
    assert_eq!((f.rig.open_chunk("/e", 2).1.members.len(), load(&f)), (2, 0));
}

#[test]
fn repeated_open_gets_the_same_grant_or_the_sealed_chunk_without_a_record() {
    let mut f = Fixture::new("aaa", config());
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    let (file, tail) = f.rig.open_log("/log", 2);
    f.rig.disk_held = true;
    assert_eq!(f.rig.call(open_chunk_request(upload, 0)), Ok(MasterReply::Grant(grant.clone())));
    assert_eq!(f.rig.open_tail(file), (tail, 0));
    f.rig.release_disk();
    f.rig.send_request(seal(upload, &grant));
    f.take(Kind::Seal);
    f.rig.disk_held = true;
    assert_eq!(f.rig.call(open_chunk_request(upload, 0)), Ok(MasterReply::Sealed(f.sealed(grant.chunk))));
    assert_eq!(f.rig.call(open_chunk_request(UploadId(99), 0)), Err(MasterError::UploadGone(UploadId(99))));
    assert!(matches!(f.rig.call(open_chunk_request(upload, 2)), Err(MasterError::InvalidArgument(_))));
    assert!(f.rig.call(open_tail_request(FileId(99))).is_err());
}

#[test]
fn exclusive_writer_gets_a_tail_of_its_own_and_then_keeps_it() {
    let mut f = Fixture::new("aaa", config());
    let (file, _) = f.rig.open_log("/log", 2);
    let Ok(MasterReply::Taken(term)) = f.rig.call(MasterRequest::TakeTail { file }) else { panic!("a term") };
    for fences in [3, 0] {
        let request = f.rig.send_request(MasterRequest::OpenTail { file, term, avoid: Vec::new() });
        assert_eq!(f.take(Kind::Fence).len(), fences);
        let Some(Ok(MasterReply::Tail { grant, offset })) = f.rig.take_result(request) else {
            panic!("a tail")
        };
        assert_eq!((grant.chunk, offset), (ChunkId(2), 9));
    }
}

#[test]
fn restarted_single_master_grants_without_waiting_for_servers_that_are_not_needed() {
    let mut f = Fixture::new("aaa", config());
    let (upload, _) = f.rig.open_chunk("/f", 2);
    f.restart_master();
    assert_eq!(width(f.rig.call(open_chunk_request(upload, 0))), Ok(3));
    f.stop(3);
    f.restart_master();
    assert_eq!(width(f.rig.call(open_chunk_request(upload, 1))), Ok(2));
}

#[test]
fn grant_names_distinct_servers_and_is_idempotent() {
    let mut rig = Rig::with_servers(4);
    let (upload, grant) = rig.open_chunk("/f", 2);
    let mut servers: Vec<ServerId> = grant.members.iter().map(|master| master.server).collect();
    servers.sort_unstable();
    servers.dedup();
    assert_eq!(servers.len(), 3);
    for (member, address) in grant.members.iter().zip(&grant.addresses) {
        assert_eq!(*address, Address::new(&format!("cs{}", member.server.0)));
    }
    let again = rig.call(open_chunk_request(upload, 0));
    assert_eq!(again, Ok(MasterReply::Grant(grant.clone())));
    let next = rig.call(open_chunk_request(upload, 1));
    assert!(matches!(next, Ok(MasterReply::Grant(other)) if other.chunk != grant.chunk));
    let gap = rig.call(open_chunk_request(upload, 5));
    assert!(matches!(gap, Err(MasterError::InvalidArgument(_))));
}

#[test]
fn grant_fails_with_too_few_servers() {
    let mut rig = Rig::with_servers(2);
    rig.disconnect(2);
    let (upload, _) = rig.begin_upload("/f", false, options_with_quorum(2));
    let refused = rig.call(open_chunk_request(upload, 0));
    assert_eq!(refused, Err(MasterError::NotEnoughServers { needed: 2, live: 1 }));
}

#[test]
fn two_servers_at_one_address_are_no_quorum() {
    let mut rig = Rig::with_servers(1);
    rig.admit(Server { address: Server::new(1, 1).address, ..Server::new(2, 2) });
    let (upload, _) = rig.begin_upload("/f", false, options_with_quorum(2));
    assert_eq!(
        rig.call(open_chunk_request(upload, 0)),
        Err(MasterError::NotEnoughServers { needed: 2, live: 1 })
    );
}

#[test]
fn grant_retried_after_a_restart_waits_for_its_servers_to_register() {
    let mut rig = Rig::with_servers(3);
    let (upload, grant) = rig.open_chunk("/a", 2);
    let again = || open_chunk_request(upload, 0);
    rig.restart();
    assert!(matches!(rig.call(again()), Err(MasterError::Unavailable(_))));
    rig.register(1, 1);
    rig.register(2, 1);
    assert!(matches!(rig.call(again()), Err(MasterError::Unavailable(_))), "the third may come yet");
    rig.advance(rig.config.startup_grace_ms, &[1, 2]);
    let Ok(MasterReply::Grant(late)) = rig.call(again()) else {
        panic!("the grace period for the third is over")
    };
    assert_eq!(late.members, grant.members);
    let known = |g: &Grant| g.addresses.iter().filter(|a| grant.addresses.contains(a)).count();
    assert_eq!(known(&late), 2);
    rig.register(3, 1);
    let Ok(MasterReply::Grant(whole)) = rig.call(again()) else { panic!("all are there") };
    assert_eq!(whole.addresses, grant.addresses);
}

#[test]
fn a_log_needs_two_holders_even_if_one_is_enough_for_its_file() {
    let mut rig = Rig::with_servers(3);
    assert_eq!(rig.open_log("/log", 1).1.quorum, 2);
    let mut alone = Rig::with_servers(1);
    assert_eq!(alone.open_log("/log", 1).1.quorum, 1);
}
