//! What a leader discards when it steps down, and how it resumes its work in a later term.

use alloc::collections::BTreeSet;

use super::*;
use crate::Master;
use crate::compaction::StepRequest;
use crate::compaction::plan::Step;
use crate::context::outbox::Outbox;

/// The components of which a follower must keep nothing, and which differ from their initial state.
fn used_components(master: &Master) -> Vec<&'static str> {
    fn is_used<T: Debug + Default>(component: &T) -> bool {
        format!("{component:?}") != format!("{:?}", T::default())
    }
    let components = [
        ("servers", is_used(&master.cluster.servers)),
        ("locations", (1..=5).any(|server| master.cluster.locations.held_by(ServerId(server)) > 0)),
        ("restore", master.is_restore_finished()),
        ("seals", is_used(&master.leader.seals)),
        ("tails", is_used(&master.leader.tails)),
        ("repair", is_used(&master.leader.repair)),
        ("stripes", is_used(&master.leader.stripes)),
        ("balancer", is_used(&master.leader.balancer)),
        ("deletion", is_used(&master.leader.deletion)),
        ("scan", is_used(&master.leader.class_scan)),
        ("gc", is_used(&master.leader.gc)),
        ("space", is_used(&master.leader.space)),
        ("meters", is_used(&master.leader.meters)),
        ("delegations", is_used(&master.leader.delegations)),
        ("votes", master.log_authority.len() > 0),
        ("clients", master.clients.table_sizes().iter().any(|table| table.1 > 0)),
        ("snapshots", is_used(&master.leader.snapshots)),
        ("compaction", is_used(&master.leader.compaction)),
        ("awaited tails", is_used(&master.leader.awaited_tails)),
        ("clock", !master.cx.wall.is_settled()),
    ];
    components.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name).collect()
}

#[test]
fn deposed_leader_discards_its_work_and_disconnects_all_waiting_peers() {
    let mut f = Fixture::new("aaaa", config());
    let control = Control::install(&mut f.rig);
    let chunks = f.files(1_000, &[&[1, 2, 3], &[1, 2, 3]]);
    f.rig.call(MasterRequest::FinishRestore).unwrap();
    f.rig.set_class("/0", Some(StorageClass::Hot), 3);
    f.held.extend([Kind::Copy, Kind::Fence, Kind::Measure]);
    f.add_replica(4, chunks[1]);
    f.lose_replica(1, chunks[0]);
    f.take_next(Kind::Copy);
    let (upload, grant) = f.rig.open_chunk("/upload", 2);
    f.rig.open_log("/log", 2);
    f.rig.mkdir("/logs").unwrap();
    f.rig.open_log("/logs/open", 2);
    f.rig.send(204, request_key(204, 1), root(), snapshot("/logs", "s"));
    reject_write(&mut f);
    f.run(2 * STEP);
    // A step of compaction needs enough servers for a stripe.
    f.add_servers("a");
    let step = StepRequest {
        compactor: ClientId(1),
        next_step: Some(Step { end: 0, bytes: 1 }),
        has_list_request: false,
    };
    let master = &mut f.rig.master;
    master.leader.compaction.pace_compaction(&master.cx, &master.cluster, step, &mut Outbox::default());
    f.rig.disk_held = true;
    for (n, body) in [(201, seal(upload, &grant)), (202, stat("/log")), (203, mkdir("/d"))] {
        f.rig.send(n, request_key(n, 1), root(), body);
    }
    f.rig.clock(WallClock { at_zero: UnixMs(2_000_000) });
    assert_eq!(used_components(&f.rig.master).len(), 20, "{:?}", used_components(&f.rig.master));

    control.set(&mut f.rig, Mode::Following(0));
    assert_eq!(used_components(&f.rig.master), [""; 0]);
    let closed = BTreeSet::from_iter(f.rig.closed.clone());
    assert_eq!(closed, [1, 2, 3, 4, 5, 201, 202, 203, 204].map(conn).into());
    assert!((201..=204).all(|n| f.rig.take_messages(n).is_empty()), "the outcomes are unknown");
    assert!(!f.rig.master.is_ready());
}

#[test]
fn reelected_leader_serves_at_once_but_repairs_only_after_a_new_grace_period() {
    let mut f = Fixture::new("aaaa", config());
    let control = Control::install(&mut f.rig);
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.rig.call(MasterRequest::AskCleaning).unwrap();
    f.held.push(Kind::Copy);
    f.lose_replica(1, chunk);
    f.take_next(Kind::Copy);
    control.set(&mut f.rig, Mode::Following(0));
    assert!(matches!(f.rig.mkdir("/d"), Err(MasterError::Unavailable(_))));
    control.elect(&mut f.rig);
    f.rig.mkdir("/d").unwrap();
    (1..=4).for_each(|server| f.start(server));
    assert_eq!(f.time_to(Kind::Copy), Some(STARTUP_GRACE));
    assert_eq!(f.rig.status().cleanings_asked, 1);
}

#[test]
fn new_leader_reports_a_chunkserver_as_dead_only_after_it_has_had_time_to_connect() {
    let mut f = Fixture::new("aaa", config());
    let control = Control::install(&mut f.rig);
    f.run(DEAD_AFTER);
    control.set(&mut f.rig, Mode::Following(0));
    control.elect(&mut f.rig);
    let live = |f: &mut Fixture| f.rig.status().servers.iter().filter(|server| server.live).count();
    assert_eq!(live(&mut f), 3);
    f.stop(3);
    (1..=2).for_each(|server| f.start(server));
    f.run(crate::context::RECONNECT_TIMEOUT.as_ms());
    assert_eq!(live(&mut f), 2);
}

#[test]
fn change_fails_at_once_during_a_transfer_and_its_retry_succeeds_if_the_leader_stays() {
    let mut f = Fixture::new("aaa", config());
    let control = Control::install(&mut f.rig);
    control.set(&mut f.rig, Mode::Transferring);
    let error = MasterError::Unavailable("the masters are electing a leader".into());
    assert_eq!((f.rig.mkdir("/d"), f.table_size("waiters")), (Err(error), 0));
    control.set(&mut f.rig, Mode::Leading);
    f.rig.send_numbered(f.rig.requests, mkdir("/d"));
    f.rig.last_result(CLIENT).unwrap();
    assert!(f.rig.exists("/d") && f.rig.closed.is_empty());
}
