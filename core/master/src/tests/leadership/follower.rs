//! How a master that does not lead responds to clients and chunkservers.

use super::*;
use crate::raft::actions::Actions;
use cairn_core_catalog::command::Command;

/// Turns the leader into a follower of `leader`, in a group with the silent masters 2 and 3.
fn demote(f: &mut Fixture, leader: u64) {
    Control::install(&mut f.rig).set(&mut f.rig, Mode::Following(leader));
    let at = wall(&f.rig);
    let master = &mut f.rig.master;
    let seat =
        |n| Change::SetMaster { master: n, address: Address::new(&format!("m{n}")), role: Role::Votes };
    for change in [own_seat(), seat(2), seat(3)] {
        master.cx.catalog.apply(&Command { origin: None, at, client_time: None, change }).reply.unwrap();
    }
    master.raft.start_raft(master.log_authority.view(&master.cx), &mut Actions::default());
    f.rig.closed.clear();
}

fn call_stale(f: &mut Fixture, stale_ms: u64, body: MasterRequest) -> RequestResult {
    f.rig.requests += 1;
    let client = ClientId(1);
    let request = RequestId(f.rig.requests);
    let message = Message::MasterRequest {
        client,
        request,
        identity: root(),
        stale_ms,
        age_ms: 0,
        writer_hosts: Vec::new(),
        time: None,
        body,
    };
    f.rig.message(conn(CLIENT), message);
    f.rig.last_result(CLIENT)
}

fn locate(path: &str) -> MasterRequest {
    MasterRequest::Locate { path: path.into(), offset: 0, length: 1 << 40 }
}

fn plan_in(answer: RequestResult) -> FilePlan {
    let Ok(MasterReply::Located(plan)) = answer else { panic!("a plan, not {answer:?}") };
    plan
}

#[test]
fn follower_that_never_heard_from_a_leader_serves_only_reads_that_accept_any_age() {
    let mut f = Fixture::new("aaa", config());
    f.file("/f", 1_000, &[1, 2]);
    demote(&mut f, 0);
    f.rig.advance(300, &[]);
    assert_eq!(status_in(call_stale(&mut f, UNBOUNDED_STALENESS, stat("/f"))).length, 1_000);
    assert_eq!(call_stale(&mut f, 60_000, stat("/f")), Err(MasterError::Behind(300)));
    for (stale_ms, body) in [(0, stat("/f")), (UNBOUNDED_STALENESS, mkdir("/d"))] {
        assert!(matches!(call_stale(&mut f, stale_ms, body), Err(MasterError::Unavailable(_))));
    }
}

#[test]
fn stale_plan_names_every_chunkserver_for_the_requested_range() {
    let mut f = Fixture::new("abc", config());
    let chunk = f.file("/f", 1_000, &[1, 2]);
    let file = plan_in(f.rig.call(locate("/f"))).file;
    demote(&mut f, 0);
    for body in [locate("/f"), MasterRequest::LocateFile { file, offset: 0, length: 1_000 }] {
        let plan = plan_in(call_stale(&mut f, UNBOUNDED_STALENESS, body));
        let [extent] = &plan.extents[..] else { panic!("one extent, not {plan:?}") };
        let places = extent
            .replicas
            .iter()
            .map(|replica| (replica.server.0, server_at(&replica.address), replica.rack.as_str()));
        assert_eq!(Vec::from_iter(places), [(1, 1, "a"), (2, 2, "b"), (3, 3, "c")]);
        assert_eq!((extent.chunk, plan.length), (f.sealed(chunk), 1_000));
    }
}

#[test]
fn without_a_leader_only_the_sealed_part_of_a_growing_file_can_be_read() {
    let mut f = Fixture::new("aaa", config());
    f.rig.open_log("/new", 2);
    let (file, first) = f.rig.open_log("/log", 2);
    f.rig.send_request(seal_tail(file, &first));
    f.take(Kind::Seal);
    let (tail, _) = f.rig.open_tail(file);
    demote(&mut f, 0);
    let plan = plan_in(call_stale(&mut f, UNBOUNDED_STALENESS, locate("/log")));
    assert_eq!(Vec::from_iter(plan.extents.iter().map(|extent| extent.chunk.chunk)), [first.chunk]);
    // A reader must not take the end of the sealed part for the end of the file.
    assert_eq!(plan.length, 9 + tail.capacity);
    assert!(matches!(call_stale(&mut f, UNBOUNDED_STALENESS, locate("/new")), Err(MasterError::Outdated(_))));
    let status = status_in(call_stale(&mut f, UNBOUNDED_STALENESS, stat("/log")));
    assert_eq!((status.length, status.growing), (9, true));
}

#[test]
fn follower_redirects_clients_and_a_new_leader_asks_them_to_wait() {
    let mut f = Fixture::new("aaa", config());
    demote(&mut f, 2);
    let redirect = Err(MasterError::Unavailable(cairn_core_types::error::redirect(Address::new("m2"))));
    assert_eq!([f.rig.call(stat("/")), f.rig.mkdir("/d")], [redirect.clone(), redirect]);

    let master = &mut f.rig.master;
    assert_eq!(master.log_authority.election_error(&master.cx, &master.raft), None);
    master.raft.leader_term = Some(1);
    let error = master.log_authority.election_error(&master.cx, &master.raft);
    assert_eq!(error, Some(MasterError::Busy("this master is becoming the leader".into())));
}

#[test]
fn follower_admits_no_chunkserver_and_disconnects_those_of_other_clusters() {
    let mut f = Fixture::new("aaa", config());
    demote(&mut f, 2);
    (1..=3).for_each(|server| drop(f.rig.orders(server)));
    f.rig.register_restarted(1, None);
    f.rig.register_on(2, 2, 2, Some(ClusterId(5)));
    f.rig.register(3, 3);
    assert_eq!(f.rig.closed, [conn(2), conn(3)]);
    assert!((1..=3).all(|server| f.rig.orders(server).is_empty()));
    assert_eq!((f.table_size("servers"), f.table_size("early registrations")), (0, 0));
}
