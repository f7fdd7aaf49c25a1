//! Tests of a cluster with principals: admission, identities and revocation.

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::*;
use cairn_core_types::access::{Privilege, Proof, Role, Secret, through};

/// Root is on connection 1.
fn with_root(closed: bool) -> Rig {
    let mut rig = Rig::with_authority(MemoryDisk::new(), closed, fast_start_config());
    rig.invite_root(hash(1), UnixMs(u64::MAX));
    assert_eq!(rig.join(1, 1, 1, None).name, "root");
    rig
}

fn error_text(answer: RequestResult) -> String {
    answer.expect_err("a refusal").to_string()
}

#[test]
fn secure_cluster_tells_unauthenticated_clients_to_join() {
    let mut rig = with_root(true);
    for body in [mkdir("/d"), MasterRequest::ClusterStatus, invite(2, Role::User, "eve", &[])] {
        let refused = rig.call_as(9, "root", body);
        // Releases without authentication can decode this error, and do not retry it.
        assert!(matches!(refused, Err(MasterError::PermissionDenied { .. })), "{refused:?}");
        assert!(error_text(refused).contains("`cairn join`"));
    }
    assert_eq!(rig.call_as(1, "", mkdir("/d")), Ok(MasterReply::Done));
    assert_eq!(rig.audit.len(), 4, "{:?}", rig.audit);
    let expected = "a peer without a certificate at conn-9 was refused Mkdir path=\"/d\"";
    assert!(rig.audit[1].starts_with(expected), "{:?}", rig.audit);
}

#[test]
fn root_invitation_admits_only_one_key() {
    let mut rig = Rig::with_authority(MemoryDisk::new(), true, fast_start_config());
    assert!(error_text(rig.call_as(1, "", join(1, 1, None))).contains("cairn invite"));
    rig.invite_root(hash(1), UnixMs(u64::MAX));
    let first = rig.join(1, 1, 1, None);
    for _ in 0..2 {
        // The response may have been lost, so a retry with the same key gets it again. Another key does not.
        assert_eq!(rig.join(2, 1, 1, None), first);
        assert!(error_text(rig.call_as(3, "", join(1, 3, None))).contains("used already"));
        rig.restart();
        rig.invite_root(hash(1), UnixMs(u64::MAX));
    }
}

#[test]
fn only_root_can_act_as_another_user() {
    let mut rig = with_root(true);
    rig.call_as(1, "", invite(2, Role::User, "ann", &["staff"])).unwrap();
    rig.join(2, 2, 2, None);
    rig.call_as(1, "", MasterRequest::Chmod { path: "/".into(), mode: 0o777 }).unwrap();
    rig.call_as(2, "", mkdir("/hers")).unwrap();
    rig.call_as(2, "ann", mkdir("/too")).unwrap();
    rig.call_as(1, "ann", mkdir("/for-her")).unwrap();
    for path in ["/hers", "/too", "/for-her"] {
        let status = status_in(rig.call_as(2, "", stat(path)));
        assert_eq!((&*status.owner, &*status.group), ("ann", "staff"), "{path}");
    }
    for other in ["root", "bob"] {
        assert!(
            error_text(rig.call_as(2, other, mkdir("/no"))).contains("only root can act as another user")
        );
    }
    // Only root may manage principals, finish a restore, or make requests that reveal all users' files.
    for body in [
        MasterRequest::Fsck { after: None, limit: 9 },
        MasterRequest::ListStrays { after: None, limit: 9 },
        MasterRequest::FinishRestore,
        invite(3, Role::User, "eve", &[]),
        MasterRequest::Revoke { name: "root".into() },
    ] {
        assert!(error_text(rig.call_as(2, "", body)).contains("root"));
    }
    let list = MasterRequest::ListMembers { after: None, limit: 9 };
    let names = |answer: RequestResult| match answer {
        Ok(MasterReply::Members { members, .. }) => {
            members.into_iter().map(|member| member.name).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(names(rig.call_as(2, "", list.clone())), ["ann"]);
    assert_eq!(names(rig.call_as(1, "", list)), ["ann", "root"]);
}

#[test]
fn only_root_can_claim_a_privilege_for_a_user() {
    let mut rig = with_root(true);
    rig.call_as(1, "", invite(2, Role::User, "ann", &["staff"])).unwrap();
    rig.join(2, 2, 2, None);
    rig.call_as(1, "", MasterRequest::Chmod { path: "/".into(), mode: 0o700 }).unwrap();
    let ann = Privilege::Ownership.grant(Identity { user: "ann".into(), groups: ["staff".into()].into() });
    for (connection, is_allowed) in [(2, false), (1, true)] {
        rig.send(connection, request_key(connection, 1_000), ann.clone(), mkdir("/hers"));
        assert_eq!(rig.last_result(connection).is_ok(), is_allowed);
    }
    let status = status_in(rig.call_as(1, "", stat("/hers")));
    assert_eq!((&*status.owner, &*status.group), ("ann", "staff"));
}

#[test]
fn revocation_is_immediate_and_old_keys_stay_invalid() {
    let mut rig = with_root(false);
    rig.call_as(1, "", invite(2, Role::User, "ann", &[])).unwrap();
    let old = rig.join(2, 2, 2, None);
    rig.call_as(2, "", stat("/")).unwrap();
    rig.call_as(1, "", MasterRequest::Revoke { name: "ann".into() }).unwrap();
    assert!(error_text(rig.call_as(2, "", stat("/"))).contains("was revoked"));
    assert!(error_text(rig.call_as(2, "", join(2, 2, None))).contains("used already"));
    rig.call_as(1, "", invite(3, Role::User, "ann", &[])).unwrap();
    rig.join(3, 3, 3, None);
    rig.restart();
    rig.authenticate(2, old);
    assert!(error_text(rig.call_as(2, "", stat("/"))).contains("was revoked"));
}

#[test]
fn last_key_of_root_cannot_be_revoked() {
    let mut rig = with_root(true);
    let revoke = || MasterRequest::Revoke { name: "root".into() };
    assert!(error_text(rig.call_as(1, "", revoke())).contains("last key of root"));
    // The laptop with the old key was lost.
    rig.invite_root(hash(2), UnixMs(u64::MAX));
    rig.join(2, 2, 2, None);
    rig.call_as(2, "", revoke()).unwrap();
    assert!(error_text(rig.call_as(1, "", MasterRequest::ClusterStatus)).contains("was revoked"));
    rig.call_as(2, "", MasterRequest::ClusterStatus).unwrap();
}

#[test]
fn a_chunkserver_registers_as_itself_until_it_is_revoked() {
    let mut rig = with_root(true);
    rig.call_as(1, "", invite(2, Role::Server, "", &[])).unwrap();
    let declined = |rig: &mut Rig, n: u64| match rig.orders(n).pop() {
        Some(ToServer::Declined { reason }) => reason,
        other => panic!("declined, not {other:?}"),
    };
    rig.register(11, 1);
    assert!(declined(&mut rig, 11).contains("--join"));
    // One invitation admits many servers.
    rig.join(11, 2, 11, Some(11));
    rig.join(12, 2, 12, Some(12));
    rig.register_on(12, 11, 1, None);
    assert!(declined(&mut rig, 12).contains("can't register as server-11"));
    rig.register(11, 1);
    assert!(matches!(rig.orders(11)[..], [ToServer::Registered { .. }, ToServer::Keys { .. }]));
    assert!(error_text(rig.call_as(11, "root", mkdir("/d"))).contains("is not a user"));
    // A chunkserver needs the cluster status for its readiness probe.
    rig.call_as(11, "root", MasterRequest::ClusterStatus).unwrap();

    rig.call_as(1, "", MasterRequest::Revoke { name: "server-11".into() }).unwrap();
    assert_eq!(rig.closed, [conn(11)]);
    let joined = rig.master.catalog().applied();
    rig.authenticate(13, Proof { role: Role::Server, name: "server-11".into(), joined: joined - 2 });
    rig.register_on(13, 11, 1, None);
    assert!(declined(&mut rig, 13).contains("revoked"));
    assert!(
        error_text(rig.call_as(14, "", join(2, 11, Some(11)))).contains("no invitation"),
        "the revoked server knew this secret"
    );
}

#[test]
fn insecure_cluster_lists_the_peers_that_have_not_joined() {
    let mut rig = with_root(false);
    rig.call_as(9, "bob", MasterRequest::ClusterStatus).unwrap();
    rig.register(11, 1);
    assert!(matches!(rig.orders(11)[..], [ToServer::Registered { .. }]));
    let mut strangers = |connection, user| match rig.call_as(connection, user, MasterRequest::ClusterStatus) {
        Ok(MasterReply::Cluster(ClusterStatus { access: Some(access), .. })) => {
            assert!(!access.closed);
            access.strangers.into_iter().map(|outsider| outsider.name).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(strangers(9, "bob"), <[String; 0]>::default());
    let mut names = strangers(1, "");
    names.sort();
    assert_eq!(names, ["bob", "cs11"]);
    // Changes that stay in effect once the cluster is secure require authentication.
    assert!(
        error_text(rig.call_as(9, "root", invite(3, Role::User, "eve", &[])))
            .contains("run `cairn join` first")
    );
    let mut open = Rig::new();
    assert!(
        error_text(open.call_as(1, "root", invite(3, Role::User, "eve", &[]))).contains("has no members")
    );
}

#[test]
fn stolen_client_id_does_not_affect_another_users_requests() {
    let mut rig = with_root(true);
    for (n, name) in [(2, "ann"), (3, "eve")] {
        rig.call_as(1, "", invite(n, Role::User, name, &[])).unwrap();
        rig.join(n.into(), n, n, None);
    }
    rig.call_as(1, "", MasterRequest::Chmod { path: "/".into(), mode: 0o777 }).unwrap();
    // Eve has learned the id of Ann's client, and uses its next request number first.
    let key = request_key(77, 1);
    rig.call_with_key(key, 3, "", mkdir("/eves")).unwrap();
    rig.call_with_key(key, 2, "", mkdir("/anns")).unwrap();
    for path in ["/eves", "/anns"] {
        rig.call_as(1, "", stat(path)).unwrap();
    }
    // A retry is still executed only once.
    rig.call_with_key(key, 2, "", mkdir("/anns")).unwrap();
}

#[test]
fn audit_log_records_when_root_acts_for_a_user() {
    let mut rig = with_root(true);
    let options = StorageOptions::default();
    let create = |path: &str| MasterRequest::CreateFile { path: path.into(), mode: 0o600, options };
    rig.call_as(1, "", create("/roots")).unwrap();
    let locate = || MasterRequest::Locate { path: "/roots".into(), offset: 0, length: 1 };
    assert!(error_text(rig.call_as(1, "ann", locate())).contains("read permission"));
    let expected =
        "user \"ann\" through root at conn-1 was refused: /roots: permission denied (needs read permission)";
    assert_eq!(rig.audit.pop().unwrap(), expected);
    // The operation log records it too, and a retried change is still applied only once.
    let mut origins = Vec::new();
    for user in ["", "ann"] {
        rig.disk_held = true;
        let key = request_key(77, 1 + user.len() as u64);
        let body = create(&format!("/of-{user}"));
        rig.send(1, key, identity_of(user), body.clone());
        origins.push(rig.master.raft.proposals.back().unwrap().2.command.origin);
        rig.release_disk();
        let before = rig.master.applied_index();
        rig.send(1, key, identity_of(user), body);
        assert_eq!(rig.master.applied_index(), before);
        assert_eq!(rig.take_messages(1).len(), 2);
    }
    assert_eq!(origins.into_iter().map(through).collect::<Vec<_>>(), [None, Some("root")]);
    let pending = rig.master.table_sizes().into_iter().find(|(name, _)| *name == "requests for others");
    assert_eq!(pending, Some(("requests for others", 0)));
}

#[test]
fn group_changes_apply_immediately_and_a_reinvited_name_is_a_new_principal() {
    let mut rig = with_root(true);
    let entry_of_ann = |rig: &mut Rig| {
        let list = MasterRequest::ListMembers { after: None, limit: 9 };
        // Root acts as the user, and sees only that user's entry.
        match rig.call_as(1, "ann", list) {
            Ok(MasterReply::Members { mut members, more: false, .. }) if members.len() < 2 => members.pop(),
            other => panic!("{other:?}"),
        }
    };
    rig.call_as(1, "", invite(2, Role::User, "ann", &["staff"])).unwrap();
    assert_eq!(entry_of_ann(&mut rig), None);
    rig.join(2, 2, 2, None);
    let first = entry_of_ann(&mut rig).unwrap();
    rig.call_as(1, "", MasterRequest::Mkdir { path: "/d".into(), parents: false, mode: 0o750 }).unwrap();
    rig.call_as(1, "", MasterRequest::Chown { path: "/d".into(), owner: None, group: Some("audit".into()) })
        .unwrap();
    let list = || MasterRequest::List { path: "/d".into(), after: None, limit: 9 };
    rig.call_as(2, "", list()).unwrap_err();
    rig.call_as(1, "", invite(3, Role::User, "ann", &["audit"])).unwrap();
    rig.call_as(2, "", list()).unwrap();
    let second = entry_of_ann(&mut rig).unwrap();
    assert_eq!((&*second.groups, second.since), (&["audit".to_string()][..], first.since));
    rig.call_as(1, "", MasterRequest::Revoke { name: "ann".into() }).unwrap();
    assert_eq!(entry_of_ann(&mut rig), None);
    rig.call_as(1, "", invite(4, Role::User, "ann", &[])).unwrap();
    rig.join(4, 4, 4, None);
    assert_ne!(entry_of_ann(&mut rig).unwrap().since, first.since);
}

#[test]
fn unauthenticated_peers_cannot_flood_the_audit_log() {
    let mut rig = with_root(true);
    let before = rig.audit.len();
    for _ in 0..500 {
        rig.call_as(9, "x\nroot joined", mkdir("/a\nb")).unwrap_err();
    }
    assert_eq!(rig.audit.len() - before, 60);
    assert!(rig.audit.iter().all(|line| !line.contains('\n')));
    rig.call_as(1, "", invite(2, Role::User, "ann", &[])).unwrap();
    assert_eq!(rig.audit.pop().unwrap(), "user \"root\" at conn-1 invited user \"ann\", groups []");
    rig.advance(61_000, &[]);
    assert_eq!(rig.audit.pop().unwrap(), "440 more refusals of unauthenticated peers within a minute");
}

#[test]
fn peer_messages_are_accepted_only_from_masters() {
    let mut rig = with_root(true);
    rig.authenticate(8, Proof { role: Role::Master, name: "closed master".into(), joined: 0 });
    for connection in [8, 9, 1] {
        rig.message(conn(connection), Message::Masters(Bytes::new()));
    }
    assert_eq!(rig.closed, [conn(9), conn(1)]);
    // A master needs the cluster status for its status page.
    rig.call_as(8, "root", MasterRequest::ClusterStatus).unwrap();
    rig.call_as(8, "root", mkdir("/d")).unwrap_err();
}

#[test]
fn join_rejects_a_public_key_that_does_not_match_its_hash() {
    let mut rig = with_root(true);
    rig.call_as(1, "", invite(2, Role::User, "ann", &[])).unwrap();
    let public_key = Vec::from(*b"ann's");
    let join_with = |key| MasterRequest::Join {
        secret: Secret([2; 32]),
        key,
        server: None,
        public_key: public_key.clone(),
    };
    assert!(matches!(rig.call_as(2, "", join_with([2; 32])), Err(MasterError::Protocol(_))));
    let joined = rig.call_as(2, "", join_with(Sha256::digest(b"ann's").into()));
    assert!(matches!(joined, Ok(MasterReply::Joined { .. })), "{joined:?}");
}

#[test]
fn bad_replica_reports_are_rate_limited() {
    let mut rig = with_root(false);
    rig.register(11, 1);
    rig.orders(11);
    let report = || MasterRequest::ReportBadReplica {
        chunk: ChunkId(1),
        version: ChunkVersion(2),
        server: ServerId(11),
    };
    let verification_orders = |rig: &mut Rig| {
        for _ in 0..5 {
            rig.call_as(1, "", report()).unwrap();
        }
        rig.orders(11).len()
    };
    assert_eq!(verification_orders(&mut rig), 1);
    rig.advance(61_000, &[11]);
    rig.orders(11);
    assert_eq!(verification_orders(&mut rig), 1);
}
