//! The master seals the tail of a file after a change of permissions, so that its appenders are checked
//! again, and when the tail lacks replicas. An exclusive writer keeps other appenders out until it releases
//! the tail.

use super::*;

const SERVERS: [u64; 3] = [1, 2, 3];

/// `/d/log` with an open tail, and an unrelated log beside `/d`.
fn with_logs() -> (Rig, FileId, ChunkId) {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    let (file, grant) = rig.open_log("/d/log", 2);
    rig.open_log("/unrelated", 2);
    rig.advance(3_000, &SERVERS);
    (rig, file, grant.chunk)
}

/// The chunks that the master starts to seal within the next few seconds.
fn fenced(rig: &mut Rig) -> Vec<ChunkId> {
    rig.advance(4_000, &SERVERS);
    let chunks = rig.orders(1).into_iter().filter_map(|order| match order {
        ToServer::Fence { chunk, .. } => Some(chunk),
        _ => None,
    });
    chunks.collect::<alloc::collections::BTreeSet<_>>().into_iter().collect()
}

fn set_attributes(
    file: FileId,
    mode: Option<u16>,
    owner: Option<&str>,
    group: Option<&str>,
) -> MasterRequest {
    let owner = owner.map(String::from);
    let group = group.map(String::from);
    MasterRequest::SetAttributes { file, mode, owner, group, modified: None }
}

#[test]
fn chmod_chown_and_chgrp_of_a_file_or_its_directory_seal_its_tail_by_path_and_by_id() {
    for (path, variant) in
        ["/d/log", "/d"].into_iter().flat_map(|path| (0..6).map(move |variant| (path, variant)))
    {
        let (mut rig, file, chunk) = with_logs();
        let id = if path == "/d" { rig.stat(path).node } else { file };
        let request = match variant {
            0 => MasterRequest::Chmod { path: path.into(), mode: 0o700 },
            1 => MasterRequest::Chown { path: path.into(), owner: Some("ann".into()), group: None },
            2 => MasterRequest::Chown { path: path.into(), owner: None, group: Some("staff".into()) },
            3 => set_attributes(id, Some(0o700), None, None),
            4 => set_attributes(id, None, Some("ann"), None),
            _ => set_attributes(id, None, None, Some("staff")),
        };
        rig.call(request.clone()).unwrap();
        assert_eq!(fenced(&mut rig), [chunk], "{request:?}");
    }
}

#[test]
fn changes_that_take_no_permission_away_leave_the_tail_open() {
    let (mut rig, file, _) = with_logs();
    let modified = Some(UnixMs(5));
    rig.call(MasterRequest::SetAttributes { file, mode: None, owner: None, group: None, modified }).unwrap();
    rig.call(MasterRequest::Chmod { path: "/d".into(), mode: 0o777 }).unwrap();
    assert_eq!(fenced(&mut rig), []);
}

#[test]
fn a_new_leader_seals_the_tail_that_the_previous_one_left_open() {
    let (mut rig, file, chunk) = with_logs();
    rig.call(set_attributes(file, Some(0o600), None, None)).unwrap();
    rig.restart_with(&SERVERS);
    assert_eq!(fenced(&mut rig), [chunk]);
}

#[test]
fn tail_with_too_few_members_is_reported_and_is_sealed_once_another_server_has_room() {
    let (mut rig, _, grant) = Rig::with_log(2);
    rig.advance(7_000, &[1, 2]);
    assert_eq!((grant.members.len(), rig.status().under_replicated), (2, 1));
    assert!(!rig.orders(1).iter().any(is_fence));
    rig.register(3, 3);
    assert_eq!(fenced(&mut rig), [grant.chunk]);
}

#[test]
fn only_the_current_exclusive_writer_can_release_a_tail() {
    let mut rig = Rig::with_servers(3);
    let file = rig.create("/log", options_with_quorum(2));
    let [replaced, current] = [(); 2].map(|()| match rig.call(MasterRequest::TakeTail { file }) {
        Ok(MasterReply::Taken(term)) => term,
        other => panic!("expected a term, got {other:?}"),
    });
    rig.call(MasterRequest::ReleaseTail { file, term: replaced }).unwrap();
    assert!(matches!(rig.call(open_tail_request(file)), Err(MasterError::Taken { .. })));
    rig.call(MasterRequest::ReleaseTail { file, term: current }).unwrap();
    rig.open_tail(file);
}
