//! Tests of how the master signs chunk tokens and distributes their keys.

use super::*;
use cairn_core_catalog::command::Change;
use cairn_core_types::access::{Right, Role, derive_server_key};

const PERIOD_MS: u64 = 60_000;

/// Returns the number and remaining lifetime in seconds of each key that a server was sent since its orders
/// were last read.
fn keys(rig: &mut Rig, server: u64) -> Vec<(u64, u64)> {
    let sent = rig.orders(server).into_iter().filter_map(|order| match order {
        ToServer::Keys { keys, closed: false } => Some(keys),
        _ => None,
    });
    sent.flatten().map(|key| (key.number & 0xffff_ffff, key.left_ms / 1_000)).collect()
}

/// Registers three chunkservers, of which the first `members` have joined.
fn register(rig: &mut Rig, members: u64) {
    rig.invite_root(hash(1), UnixMs(u64::MAX));
    rig.join(101, 1, 1, None);
    rig.call_as(101, "", invite(2, Role::Server, "", &[])).unwrap();
    for n in 1..=3 {
        if n <= members {
            rig.join(n, 2, n as u8, Some(n));
        }
        rig.register(n, n);
    }
}

fn three_servers(members: u64) -> Rig {
    let config = MasterConfig { token_key_ms: PERIOD_MS, ..MasterConfig::default() };
    let mut rig = Rig::with_authority(MemoryDisk::new(), false, config);
    register(&mut rig, members);
    rig
}

fn signing_period(grant: &Grant, server: u64) -> Option<u64> {
    let replica_place = grant.members.iter().position(|member| member.server == ServerId(server)).unwrap();
    let token = grant.tokens.at(replica_place)?;
    let secret = derive_server_key(&SECRET, token.key()?, ServerId(server));
    assert!(token.allows(&secret, &Right::write(grant)));
    Some(token.key()? & 0xffff_ffff)
}

#[test]
fn keys_are_sent_a_period_early_and_only_to_authenticated_servers() {
    let mut rig = three_servers(2);
    assert_eq!(keys(&mut rig, 1), [(0, 120), (1, 180)]);
    assert_eq!(keys(&mut rig, 3), []);
    let (upload, grant) = rig.open_chunk("/f", 2);
    assert_eq!([1, 2, 3].map(|server| signing_period(&grant, server)), [Some(0), Some(0), None]);

    rig.advance(3_000, &[1, 2, 3]);
    assert_eq!(keys(&mut rig, 1).len(), 2, "the same keys are sent once more");
    rig.advance(PERIOD_MS - 1_000, &[1, 2, 3]);
    let rotated = keys(&mut rig, 1);
    assert_eq!(rotated.iter().map(|(period, _)| *period).collect::<Vec<_>>(), [0, 1, 2, 0, 1, 2]);
    let again = rig.call(open_chunk_request(upload, 0));
    let Ok(MasterReply::Grant(again)) = again else { panic!("the same grant, not {again:?}") };
    assert_eq!([1, 2, 3].map(|server| signing_period(&again, server)), [Some(1), Some(1), None]);
}

#[test]
fn stalled_master_does_not_revive_an_expired_key() {
    let mut rig = three_servers(2);
    assert_eq!(keys(&mut rig, 1), [(0, 120), (1, 180)]);
    rig.now = rig.now + Span::from_ms(3 * PERIOD_MS);
    rig.advance(100, &[1, 2, 3]);
    assert_eq!(keys(&mut rig, 1), [(1, 120), (2, 180)]);
}

#[test]
fn keys_are_sent_again_after_a_heartbeat_that_is_newer_than_they_are() {
    let mut rig = three_servers(2);
    rig.now = rig.now + Span::from_ms(2 * PERIOD_MS);
    // These heartbeats were sent before the stall.
    for sequence in 1..=2 {
        rig.message(conn(1), heartbeat(sequence, 0, volumes(1)));
    }
    assert_eq!(keys(&mut rig, 1), [(0, 120), (1, 180), (1, 120), (2, 180)]);

    rig.message(conn(1), heartbeat(3, 2, volumes(1)));
    let sent = rig.take_messages(1);
    let [
        Message::ToServer(ToServer::HeartbeatAck { .. }),
        Message::ToServer(ToServer::Keys { keys: again, .. }),
        ..,
    ] = &sent[..]
    else {
        panic!("expected an acknowledgement and then keys, not {sent:?}")
    };
    assert_eq!(again.iter().map(|key| key.left_ms / 1_000).collect::<Vec<_>>(), [120, 180]);

    rig.message(conn(1), heartbeat(4, 3, volumes(1)));
    assert_eq!(keys(&mut rig, 1), []);
}

#[test]
fn two_starts_of_a_master_share_no_key() {
    let mut rig = three_servers(2);
    let (_, before) = rig.open_chunk("/f", 2);
    rig.restart();
    register(&mut rig, 2);
    let (_, after) = rig.open_chunk("/g", 2);
    let numbers = |grant: &Grant| (0..3).filter_map(|at| grant.tokens.at(at)?.key()).collect::<Vec<_>>();
    assert!(numbers(&before).iter().all(|number| !numbers(&after).contains(number)));
}

#[test]
fn revoked_user_gets_no_new_token_and_old_tokens_expire() {
    let mut rig = three_servers(3);
    rig.call_as(101, "", invite(3, Role::User, "ann", &[])).unwrap();
    rig.join(102, 3, 9, None);
    rig.master.propose(Change::EnableRangeTokens {});
    rig.advance(2_000, &[1, 2, 3]);
    let (pack, grant) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b"]);
    let by_path = || MasterRequest::Locate { path: "/b".into(), offset: 0, length: 10 };
    let Ok(MasterReply::Located(plan)) = rig.call_as(102, "", by_path()) else { panic!("no plan") };
    let replica_place = &plan.extents[0].replicas[0];
    let token = replica_place.token.unwrap();
    let right = Right::read_within(grant.chunk, grant.version, 10..20);
    let is_token_valid = |rig: &mut Rig| {
        let last = rig.orders(replica_place.server.0).into_iter().rev().find_map(|order| match order {
            ToServer::Keys { keys, .. } => Some(keys),
            _ => None,
        });
        last.expect("keys").iter().any(|key| token.allows(&key.secret, &right))
    };
    assert!(is_token_valid(&mut rig));

    rig.call_as(101, "", MasterRequest::Revoke { name: "ann".into() }).unwrap();
    for request in [by_path(), MasterRequest::LocateFile { file: plan.file, offset: 0, length: 10 }] {
        let refusal = rig.call_as(102, "", request).unwrap_err();
        assert!(format!("{refusal}").contains("was revoked"), "{refusal}");
    }
    rig.advance(2 * PERIOD_MS + 2_000, &[1, 2, 3]);
    assert!(!is_token_valid(&mut rig));
}

#[test]
fn byte_ranges_are_enforced_once_every_server_of_a_secure_cluster_checks_them() {
    let mut rig = Rig::with_authority(MemoryDisk::new(), false, config());
    let register = |rig: &mut Rig, server, knows| {
        rig.knows = knows;
        rig.register(server, server);
        let is_declined = rig.orders(server).iter().any(|order| matches!(order, ToServer::Declined { .. }));
        rig.advance(3 * STEP, &[]);
        (is_declined, rig.master.catalog().has_range_tokens())
    };
    rig.advance(3 * STEP, &[]);
    assert_eq!(register(&mut rig, 1, 0), (false, false));
    assert_eq!(register(&mut rig, 2, CHECKS_BYTE_RANGES), (false, false));
    rig.restart();
    assert_eq!(register(&mut rig, 2, CHECKS_BYTE_RANGES), (false, false), "server 1 is absent");
    assert_eq!(register(&mut rig, 1, CHECKS_BYTE_RANGES), (false, true));
    let logged = rig.master.applied_index();
    assert_eq!((register(&mut rig, 3, 0), rig.master.applied_index()), ((true, true), logged));
}
