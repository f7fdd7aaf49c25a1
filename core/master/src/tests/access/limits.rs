//! Limits and bookkeeping of access control: the audit log, unauthenticated peers, daemons and token keys.

use super::*;
use cairn_core_types::access::{Proof, Role};

/// Root's connection.
const ADMIN: u64 = 50;

fn with_root(is_secure: bool) -> Rig {
    let mut rig =
        Rig::with_authority(MemoryDisk::new(), is_secure, MasterConfig { token_key_ms: 4_000, ..config() });
    rig.invite_root(hash(1), UnixMs(u64::MAX));
    rig.join(ADMIN, 1, 1, None);
    rig.call_as(ADMIN, "", invite(2, Role::Server, "", &[])).unwrap();
    rig.audit.clear();
    rig
}

fn add_user(rig: &mut Rig, connection: u8, name: &str) {
    rig.call_as(ADMIN, "", invite(connection, Role::User, name, &[])).unwrap();
    rig.join(connection.into(), connection, connection, None);
}

fn add_server(rig: &mut Rig, server: u64) {
    rig.join(server, 2, 100 + server as u8, Some(server));
    rig.register(server, server);
}

fn unauthenticated(rig: &Rig) -> Vec<String> {
    rig.master.cx.access.status().unwrap().strangers.into_iter().map(|peer| peer.name).collect()
}

/// The number of audit lines that `action` causes.
fn audited(rig: &mut Rig, action: impl FnOnce(&mut Rig)) -> usize {
    rig.audit.clear();
    action(rig);
    rig.audit.len()
}

#[test]
fn audit_log_has_ten_rejections_per_principal_and_sixty_in_all_each_minute() {
    let mut rig = with_root(true);
    let reject = |rig: &mut Rig, user: u64| {
        audited(rig, |rig| {
            (0..11).for_each(|_| _ = rig.call_as(ADMIN, &format!("u{user}"), snapshot("/", "s")))
        })
    };
    assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|user| reject(&mut rig, user)), [10, 10, 10, 10, 10, 10, 0]);
    assert_eq!(audited(&mut rig, |rig| _ = rig.call_as(9, "", stat("/"))), 1);
    // The first period begins with the first wake-up.
    assert_eq!(audited(&mut rig, |rig| skip(rig, 60_000 - STEP)), 0);
    skip(&mut rig, STEP);
    assert_eq!(rig.audit, ["17 more refusals of members within a minute"]);
    assert_eq!(reject(&mut rig, 0), 10);
}

#[test]
fn audit_log_has_each_change_of_principals_and_only_errors_that_deny_access() {
    let mut rig = with_root(true);
    rig.call_as(ADMIN, "", invite(3, Role::Server, "", &[])).unwrap();
    add_user(&mut rig, 4, "ann");
    rig.call_as(4, "", stat("/none")).unwrap_err();
    rig.call_as(4, "", snapshot("/", "s")).unwrap_err();
    rig.call_as(ADMIN, "", MasterRequest::Revoke { name: "ann".into() }).unwrap();
    rig.message(conn(9), ToServer::RequestReport);
    rig.message(conn(8), Message::Masters(bytes::Bytes::new()));
    let expected = [
        "user \"root\" at conn-50 invited a ",
        "user \"root\" at conn-50 invited user \"ann\"",
        "a peer without a certificate at conn-4 joined as user \"ann\" by record ",
        "user \"ann\" at conn-4 was refused: ",
        "user \"root\" at conn-50 revoked \"ann\"",
        "a peer without a certificate at conn-9 was refused: its message is not meant for a master",
        "a peer without a certificate at conn-8 was refused a Raft message",
    ];
    assert_eq!(rig.audit.len(), expected.len(), "{:#?}", rig.audit);
    for (line, start) in rig.audit.iter().zip(expected) {
        assert!(line.starts_with(start), "{line}");
    }
    rig.call_as(9, "", stat(&"/long".repeat(300))).unwrap_err();
    assert_eq!(rig.audit.last().unwrap().chars().count(), 1_000);
}

#[test]
fn rejection_that_several_connections_wait_for_is_audited_once() {
    let mut rig = with_root(false);
    rig.disk_held = true;
    rig.send_request(mkdir("/d"));
    for connection in [7, 8] {
        rig.send(connection, request_key(7, 1), identity_of("eve"), snapshot("/", "s"));
    }
    assert_eq!(audited(&mut rig, Rig::release_disk), 1);
    assert!(rig.last_result(7).is_err() && rig.last_result(8).is_err());
}

#[test]
fn denials_are_audited_only_in_a_cluster_with_principals() {
    for (mut rig, expected) in [(with_root(false), 2), (without_servers(config()), 0)] {
        rig.register(1, 1);
        let denial =
            FromServer::TurnedAway { peer: "p".into(), chunk: ChunkId(1), reason: "r".into(), others: 0 };
        rig.message(conn(1), denial);
        rig.call_as(9, "eve", snapshot("/", "s")).unwrap_err();
        assert_eq!(rig.audit.len(), expected);
    }
}

#[test]
fn rejected_server_is_audited_every_ten_minutes_and_is_listed_until_it_joins() {
    let mut rig = with_root(true);
    let lines = [(0, 1), (0, 1), (0, 2), (600_000 - 1, 1), (1, 1)].map(|(ms, server)| {
        skip(&mut rig, ms);
        audited(&mut rig, |rig| rig.register(server, server))
    });
    assert_eq!(lines, [1, 0, 1, 0, 1]);
    skip(&mut rig, 1);
    rig.call_as(9, "cs1", stat("/")).unwrap_err();
    assert_eq!(unauthenticated(&rig), ["cs1", "cs1", "cs2"]);
    add_server(&mut rig, 1);
    assert_eq!(unauthenticated(&rig), ["cs1", "cs2"], "the user of that name has not joined");
}

#[test]
fn only_the_hundred_latest_unauthenticated_peers_are_listed() {
    let mut rig = with_root(false);
    let longest = "n".repeat(255);
    let names =
        (0..99).chain([0]).map(|n| n.to_string()).chain([longest.clone(), "n".repeat(256), "new".into()]);
    for name in names {
        skip(&mut rig, 1);
        rig.call_as(9, &name, stat("/")).ok();
    }
    let listed = unauthenticated(&rig);
    assert_eq!((listed.len(), &*listed[99]), (100, "2"));
    assert_eq!(listed[..4], ["new", &longest, "0", "98"]);
}

#[test]
fn clients_can_have_each_replica_verified_once_a_minute_and_250_in_all() {
    let mut access = with_root(false).master.cx.access;
    let mut may = |ms, chunk, server| {
        access.may_verify(Time::ZERO + Span::from_ms(ms), ChunkId(chunk), ServerId(server))
    };
    assert_eq!([may(0, 1, 1), may(0, 1, 2), may(59_999, 1, 1), may(60_000, 1, 1)], [true, true, false, true]);
    assert_eq!((2..300).filter(|chunk| may(60_000, *chunk, 1)).count(), 249);
    let mut unrestricted = without_servers(config()).master.cx.access;
    assert!((0..2).all(|_| unrestricted.may_verify(Time::ZERO, ChunkId(1), ServerId(1))));
}

#[test]
fn closed_connection_forgets_only_its_own_principal_and_impersonations() {
    let mut rig = with_root(true);
    rig.join(51, 1, 1, None);
    rig.disk_held = true;
    for (connection, request) in [(ADMIN, 1), (ADMIN, 2), (51, 3)] {
        rig.send(connection, request_key(7, request), identity_of("ann"), mkdir(&format!("/{request}")));
    }
    let sizes =
        |rig: &Rig| ["callers known by name", "requests for others"].map(|name| table_size(rig, name));
    assert_eq!(sizes(&rig), [2, 3]);
    rig.disconnect(ADMIN);
    assert_eq!(sizes(&rig), [1, 1]);
    rig.message(conn(51), ToServer::RequestReport);
    assert_eq!(sizes(&rig), [0, 0]);
}

#[test]
fn master_may_make_only_the_requests_of_its_compactor() {
    let mut rig = with_root(true);
    rig.authenticate(8, Proof { role: Role::Master, name: "closed master".into(), joined: 0 });
    let file = FileId(9);
    let piece = Piece { at: 0, length: 1, crc: 0 };
    let moved = Edit::Move { file, offset: 0, chunk: ChunkId(1), from: 0, piece, keep: false };
    let edit = |edits: &[Edit]| MasterRequest::Edit { pack: file, edits: edits.to_vec() };
    let rows = [
        (MasterRequest::Masters, true),
        (MasterRequest::ListScattered { from: None, rest_ms: 0 }, true),
        (MasterRequest::StatFile { file }, true),
        (MasterRequest::LocateFile { file, offset: 0, length: 1 }, true),
        (MasterRequest::BeginPack { options: options_with_quorum(2) }, true),
        (open_tail_request(file), true),
        (MasterRequest::KeepUpload { upload: UploadId(9) }, true),
        (MasterRequest::EndPack { pack: file }, true),
        (edit(core::slice::from_ref(&moved)), true),
        (edit(&[moved, Edit::Cut { file, length: 0 }]), false),
        (stat("/"), false),
    ];
    for (request, is_admitted) in rows {
        let answer = rig.call_as(8, "", request.clone());
        let is_denied =
            matches!(answer, Err(MasterError::NotAdmitted(_) | MasterError::PermissionDenied { .. }));
        assert_eq!(!is_denied, is_admitted, "{request:?}: {answer:?}");
    }
}

#[test]
fn principals_are_listed_in_pages_and_invitations_on_the_first() {
    let mut rig = with_root(true);
    add_user(&mut rig, 3, "ann");
    add_user(&mut rig, 4, "bob");
    let rows = [
        ((ADMIN, None, 0), ("ann", true, true)),
        ((ADMIN, Some("ann"), 2), ("bob root", false, false)),
        ((4, Some("ann"), 9), ("bob", false, false)),
        ((4, Some("bob"), 9), ("", false, false)),
    ];
    for ((connection, after, limit), expected) in rows {
        let answer =
            rig.call_as(connection, "", MasterRequest::ListMembers { after: after.map(Into::into), limit });
        let Ok(MasterReply::Members { members, more, invitations }) = answer else { panic!("{answer:?}") };
        let names: Vec<String> = members.into_iter().map(|member| member.name).collect();
        assert_eq!((&*names.join(" "), more, !invitations.is_empty()), expected);
    }
}

#[test]
fn only_its_owner_keeps_an_upload_or_a_pack_alive_or_has_a_tail_sealed() {
    let mut rig = with_root(true);
    (1..=3).for_each(|server| add_server(&mut rig, server));
    add_user(&mut rig, 9, "eve");
    let options = options_with_quorum(2);
    let begin = MasterRequest::BeginUpload { path: "/f".into(), replace: false, mode: 0o600, options };
    let Ok(MasterReply::Upload { upload, .. }) = rig.call_as(ADMIN, "", begin) else { panic!("an upload") };
    let Ok(MasterReply::Pack(pack)) = rig.call_as(ADMIN, "", MasterRequest::BeginPack { options }) else {
        panic!("a pack")
    };
    let create = MasterRequest::CreateFile { path: "/log".into(), mode: 0o600, options };
    let file = status_in(rig.call_as(ADMIN, "", create)).id;
    rig.call_as(ADMIN, "", open_tail_request(file)).unwrap();
    skip(&mut rig, 1);
    for (connection, is_owner) in [(9, false), (ADMIN, true)] {
        rig.call_as(connection, "", MasterRequest::KeepUpload { upload }).ok();
        rig.call_as(connection, "", MasterRequest::KeepUpload { upload: UploadId(pack.file.0) }).ok();
        let clients = &rig.master.clients;
        assert_eq!(
            [clients.uploads()[&upload], clients.packs()[&pack.file]].map(|at| at == rig.now),
            [is_owner; 2]
        );
        let cut = MasterRequest::Edit { pack: pack.file, edits: Vec::from([Edit::Cut { file, length: 0 }]) };
        for (number, request) in (1_000..).zip([copy("/log", "/copy"), cut]) {
            rig.send(connection, request_key(1, number), identity_of(""), request);
        }
        assert_eq!(rig.orders(1).iter().any(is_fence), is_owner);
    }
}

/// The period and the lifetime of each key that a server was sent.
fn keys(rig: &mut Rig, server: u64) -> Vec<(u32, u64)> {
    let sent = rig.orders(server).into_iter().filter_map(|order| match order {
        ToServer::Keys { keys, .. } => Some(keys),
        _ => None,
    });
    sent.flatten().map(|key| (key.number as u32, key.left_ms)).collect()
}

#[test]
fn keys_rotate_at_the_end_of_their_period_and_are_kept_one_more_for_an_absent_server() {
    let mut rig = with_root(true);
    (1..=2).for_each(|server| add_server(&mut rig, server));
    rig.disconnect(2);
    let signing = |rig: &Rig| rig.master.raft.leaders_key.as_ref().unwrap().0 as u32;
    skip(&mut rig, 4_000 - STEP);
    assert_eq!((keys(&mut rig, 1), signing(&rig)), (Vec::from([(0, 8_000), (1, 12_000)]), 0));
    skip(&mut rig, STEP);
    assert_eq!(keys(&mut rig, 1), [(0, 4_000), (1, 8_000), (2, 12_000)]);
    assert_eq!((table_size(&rig, "servers with keys"), signing(&rig)), (2, 1));
    // A late rotation does not extend the life of the previous key.
    skip(&mut rig, 4_500);
    assert_eq!(keys(&mut rig, 1), [(1, 3_500), (2, 8_000), (3, 12_000)]);
    assert_eq!(table_size(&rig, "servers with keys"), 1);
}

#[test]
fn request_rotates_the_keys_itself_once_that_is_a_quarter_of_a_period_late() {
    assert_table(&[(5_000, false), (5_001, true)], |ms| {
        let rig = with_root(true);
        rig.master.cx.access.is_rotation_overdue(rig.now + Span::from_ms(ms))
    });
}

#[test]
fn keys_are_forgotten_for_a_server_that_is_replaced_or_returns_without_a_certificate() {
    let mut rig = with_root(false);
    (1..=2).for_each(|server| add_server(&mut rig, server));
    assert_eq!(rig.master.cx.access.signing_key(), None, "peer messages are not encrypted");
    rig.register_on(8, 1, 1, None);
    assert_eq!((keys(&mut rig, 8), table_size(&rig, "servers with keys")), (Vec::new(), 1));
    rig.advance(DEAD_AFTER, &[]);
    rig.admit(Server { address: Address::new("cs2"), ..Server::new(9, 9) });
    assert_eq!(table_size(&rig, "servers with keys"), 0);
}
