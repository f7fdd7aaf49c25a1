//! Tests of erasure coding: what the master waits for before it drops replicas, and which clients learn a
//! stripe's other shards.

use super::*;
use cairn_core_types::message::DECODES;

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

/// Two cold files on the first three of five servers.
fn cold(is_guarded: bool, knows: u32) -> (Rig, [SealedChunk; 2]) {
    let config = MasterConfig { cold_least_bytes: 1, ..fast_start_config() };
    let mut rig = if is_guarded {
        Rig::with_authority(MemoryDisk::new(), false, config)
    } else {
        Rig::started(MemoryDisk::new(), config)
    };
    rig.knows = knows;
    (1..=3).for_each(|n| rig.register(n, n));
    let chunks = ["/a", "/b"].map(|path| file(&mut rig, path));
    (4..=5).for_each(|n| rig.register(n, n));
    rig.set_class("/", Some(StorageClass::Cold), 0);
    (rig, chunks)
}

/// For `seconds`, servers execute every order successfully, except those for which `fails` is true. Returns
/// the orders.
fn execute_orders(rig: &mut Rig, seconds: u64, fails: impl Fn(&ToServer) -> bool) -> Vec<ToServer> {
    let mut all = Vec::new();
    let servers = Vec::from_iter(1..=rig.master.cluster.servers.iter().count() as u64);
    for _ in 0..seconds {
        rig.advance(1_000, &servers);
        let orders = servers.iter().flat_map(|n| rig.orders(*n).into_iter().map(move |order| (*n, order)));
        for (server, order) in Vec::from_iter(orders) {
            let error: Option<String> = fails(&order).then(|| "no".into());
            match order {
                ToServer::Confirm { group, sealed } | ToServer::Try { group, sealed, .. } => {
                    rig.message(conn(server), FromServer::Checked { group, chunk: sealed.chunk, error });
                }
                ToServer::Derive { sealed, .. } | ToServer::Copy { sealed, .. } => {
                    if error.is_none() {
                        rig.report_sealed(server, sealed);
                    }
                    rig.message(conn(server), FromServer::CopyDone { target: sealed, error });
                }
                ToServer::Drop { chunk, version, .. } => {
                    rig.message(conn(server), FromServer::DropDone { chunk, version, dropped: true })
                }
                _ => {}
            }
            all.push(order);
        }
    }
    all
}

fn status(rig: &mut Rig) -> (ClusterStatus, ColdStatus) {
    let status = rig.status();
    (status.clone(), *status.cold.expect("the status of cold data"))
}

fn dropped(orders: &[ToServer]) -> Vec<ChunkId> {
    orders
        .iter()
        .filter_map(|order| if let ToServer::Drop { chunk, .. } = order { Some(*chunk) } else { None })
        .collect()
}

#[test]
fn no_replica_is_dropped_until_data_is_synced_and_parity_is_verified() {
    let steps: [fn(&ToServer) -> bool; 3] = [
        |order| matches!(order, ToServer::Confirm { .. }),
        |order| matches!(order, ToServer::Derive { .. }),
        |order| matches!(order, ToServer::Try { .. }),
    ];
    for fails in steps {
        let (mut rig, chunks) = cold(false, RECONSTRUCTS);
        let orders = execute_orders(&mut rig, 30, fails);
        assert!(orders.iter().any(fails), "{orders:?}");
        assert_eq!(
            (chunks.map(|chunk| rig.master.good_replicas(chunk.chunk)), status(&mut rig).1.groups),
            ([3, 3], 0)
        );
        assert!(dropped(&orders).iter().all(|parity| *parity > chunks[1].chunk));

        let orders = execute_orders(&mut rig, 30, |_| false);
        let Some(ToServer::Try { terms, group, .. }) = orders.iter().rfind(|order| steps[2](order)) else {
            panic!("{orders:?}")
        };
        assert_eq!(Vec::from_iter(terms.iter().map(|term| term.chunk.chunk.0)), [group.0, group.0 + 1]);
        assert_eq!(chunks.map(|chunk| rig.master.good_replicas(chunk.chunk)), [1, 1]);
        let (all, cold) = status(&mut rig);
        assert_eq!(
            (all.chunks, all.over_replicated, cold.groups, cold.coded_bytes, cold.saved_bytes),
            (4, 0, 1, 10, 20)
        );
    }
}

#[test]
fn chunkservers_of_earlier_releases_get_no_new_order() {
    let (mut rig, _) = cold(false, 0);
    let orders = execute_orders(&mut rig, 20, |_| false);
    assert!(
        orders.iter().all(|order| matches!(
            order,
            ToServer::Registered { .. } | ToServer::Fence { .. } | ToServer::Seal { .. }
        )),
        "{orders:?}"
    );
    assert_eq!(status(&mut rig).1.why_not, "5 chunkservers run a release without erasure coding");
}

#[test]
fn chunk_is_missing_only_when_fewer_than_k_shards_are_left() {
    let (mut rig, _) = cold(false, RECONSTRUCTS);
    execute_orders(&mut rig, 30, |_| false);
    let holders: Vec<u64> = status(&mut rig)
        .0
        .servers
        .iter()
        .filter(|server| server.replicas > 0)
        .map(|server| server.server.0)
        .collect();
    // The data is on the first two of them.
    for (lost, missing) in [(1, 0), (2, 0), (3, 2)] {
        let alive: Vec<u64> = ALL.into_iter().filter(|n| !holders[..lost].contains(n)).collect();
        rig.advance(20_000, &alive);
        let (all, cold) = status(&mut rig);
        let data = holders[..lost].iter().filter(|n| **n <= 3).count().min(missing) as u64;
        assert_eq!((all.under_replicated, cold.hurt), (lost as u64, 1));
        assert!(all.missing <= data && (all.missing > 0) == (missing > 0), "{lost}: {all:?}");
    }
}

#[test]
fn with_authentication_only_root_sees_the_other_shards_of_a_stripe() {
    for (is_guarded, user, members) in [(false, "ann", 4), (true, "root", 4), (true, "ann", 0)] {
        let (mut rig, _) = cold(is_guarded, RECONSTRUCTS);
        execute_orders(&mut rig, 30, |_| false);
        let body = MasterRequest::Locate { path: "/a".into(), offset: 0, length: 5 };
        rig.send(CLIENT, request_key(2, 999), identity_of(user), body);
        let Some(Ok(MasterReply::Located(plan))) = rig.take_result(999) else { panic!("a plan") };
        let group = plan.extents[0].group.as_ref().expect("a stripe");
        assert_eq!((group.there, group.members.len()), (4, members), "{user}");
    }
}

#[test]
fn only_chunkservers_that_support_decoding_are_offered_as_decoders() {
    for (knows, user, decoders) in
        [(RECONSTRUCTS, "ann", 0), (RECONSTRUCTS | DECODES, "ann", 3), (RECONSTRUCTS | DECODES, "root", 0)]
    {
        let (mut rig, _) = cold(true, knows);
        execute_orders(&mut rig, 30, |_| false);
        let body = MasterRequest::Locate { path: "/a".into(), offset: 0, length: 5 };
        rig.send(CLIENT, request_key(2, 999), identity_of(user), body);
        let Some(Ok(MasterReply::Located(plan))) = rig.take_result(999) else { panic!("a plan") };
        assert_eq!(plan.extents[0].decode.as_ref().map_or(0, |plan| plan.decoders.len()), decoders, "{user}");
    }
}

#[test]
fn stripe_is_not_abandoned_while_its_chunks_move_off_busy_servers() {
    let config = MasterConfig { cold_least_bytes: 1, repair_streams_per_server: 1, ..fast_start_config() };
    let mut rig = Rig::started(MemoryDisk::new(), config);
    rig.knows = RECONSTRUCTS;
    (1..=3).for_each(|n| rig.register(n, n));
    (0..12).for_each(|n| _ = file(&mut rig, &format!("/{n}")));
    (4..=10).for_each(|n| rig.register(n, n));
    rig.set_class("/", Some(StorageClass::Cold), 0);
    execute_orders(&mut rig, 30, |_| false);
    assert_eq!((status(&mut rig).1.groups, rig.master.leader.stripes.errors()), (2, 0));
}
