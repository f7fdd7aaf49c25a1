//! Where the shards of a damaged stripe are reconstructed or copied to, and which copies are dropped then.

use super::health::{THREE_RACKS, WHOLE};
use super::repair::{SEVEN, TEN};
use super::*;

impl Fixture {
    /// The kinds and targets of the copies and reconstructions so far, sorted by target.
    fn transfers(&mut self) -> Vec<(Kind, u64)> {
        let orders = self.take(Kind::Copy).into_iter().chain(self.take(Kind::Derive));
        let mut transfers: Vec<(Kind, u64)> = orders.map(|order| (order.kind, order.server)).collect();
        transfers.sort_by_key(|(_, server)| *server);
        transfers
    }

    pub(crate) fn is_throttled(&self, server: u64) -> bool {
        self.rig.master.leader.repair.is_throttled(&self.rig.master.cx, ServerId(server))
    }

    /// Uses up a server's background bandwidth for this long.
    pub(crate) fn throttle(&mut self, server: u64, ms: u64) {
        let master = &mut self.rig.master;
        let bytes = master.cx.config.background_bytes_per_second * ms / 1_000;
        master.leader.repair.charge_bandwidth(&master.cx, ServerId(server), bytes);
    }

    fn is_dissolved(&self) -> bool {
        !self.rig.master.catalog().chunk(ChunkId(2)).unwrap().is_encoded()
    }

    fn read_first_file(&mut self) {
        self.rig.call(MasterRequest::Locate { path: "/0".into(), offset: 0, length: 1 }).unwrap();
    }
}

#[test]
fn stripe_is_made_whole_with_one_transfer_per_misplaced_or_lost_shard() {
    use Kind::{Copy, Derive};
    let rows: &[(_, &[(Kind, u64)])] = &[
        ((SEVEN, "1 1 3 4 5 6"), &[(Copy, 2)]),
        ((SEVEN, "1 1 1 4 5 6"), &[(Copy, 2), (Copy, 3)]),
        ((SEVEN, "- - 3 4 5 6"), &[(Derive, 1), (Derive, 2)]),
        ((SEVEN, "12 1 3 4 5 6"), &[]),
        ((SEVEN, "1237 2 3 4 5 16"), &[]),
        ((THREE_RACKS, "1 2 3 4 5 7"), &[(Copy, 6)]),
        ((THREE_RACKS, "1 2 3 4 5 67"), &[]),
    ];
    for ((racks, layout), transfers) in rows {
        let mut f = Fixture::with_layout(racks, layout);
        f.make_unwritable(&[7]);
        f.held.extend([Copy, Derive]);
        f.run(STEP);
        let orders = f.orders.clone();
        f.run(2 * STEP);
        assert_eq!(f.transfers(), *transfers, "{layout}");
        orders.iter().filter(|order| order.kind != Kind::Drop).for_each(|order| f.execute(order));
        f.run(STEP);
        let mut servers: Vec<String> = f.layout().split(' ').map(String::from).collect();
        servers.sort();
        servers.dedup();
        assert_eq!(servers.concat().len(), 6, "{layout} became {}", f.layout());
        let cold = f.cold_status();
        assert_eq!((f.transfers(), cold.risk, f.table_size("copies")), (Vec::new(), None, 0), "{layout}");
        assert_eq!(
            cold.derived as usize,
            transfers.iter().filter(|transfer| transfer.0 == Derive).count(),
            "{layout}"
        );
    }
}

#[test]
fn lost_shard_goes_to_the_rack_with_the_fewest_shards() {
    for (layout, target) in [("1 2 3 4 5 -", 6), ("1 - 3 4 5 6", 2), ("7 2 - 4 5 6", 3)] {
        let mut f = Fixture::with_layout(THREE_RACKS, layout);
        f.run(STEP);
        assert_eq!(f.transfers(), [(Kind::Derive, target)], "{layout}");
    }
}

#[test]
fn reconstruction_needs_a_server_with_room_that_supports_it_and_reserves_that_room() {
    let rows: &[(&str, Event)] = &[
        ("no room", |f| f.change_volume(1, |disk| disk.free_bytes = 10 * MIB + 999)),
        ("draining", |f| f.drain(1)),
        ("disconnected", |f| f.stop(1)),
        ("earlier release", |f| {
            let volumes = f.node(1).volumes.clone();
            f.rig.knows = 0;
            f.rig.admit(Server { rack: "a", volumes, ..Server::new(1, 1) });
        }),
    ];
    for (name, event) in rows {
        let mut f = Fixture::with_layout(SEVEN, "- 2 3 4 5 6");
        // A random choice by free space would hardly fall on server 7.
        f.rig.master.cx.config.background_bytes_per_second = 0;
        f.fill(7, 980);
        event(&mut f);
        f.rig.advance(STEP, &[]);
        assert_eq!((f.reserved(7), f.transfers()), (1_000, [(Kind::Derive, 7)].into()), "{name}");
    }
}

#[test]
fn shard_is_reconstructed_for_a_reader_only_while_no_connected_server_has_it() {
    for (returns, expected) in [(false, &[(Kind::Derive, 7)][..]), (true, &[])] {
        let mut f = Fixture::with_layout(SEVEN, WHOLE);
        f.held.push(Kind::Derive);
        f.stop(1);
        for _ in 0..2 {
            f.read_first_file();
        }
        assert_eq!(f.table_size("shards that readers wait for"), 1);
        if returns {
            f.start(1);
        }
        f.run(STEP);
        assert_eq!(f.table_size("shards that readers wait for"), 0);
        f.read_first_file();
        f.run(STEP);
        assert_eq!(f.transfers(), expected);
    }
    let mut f = Fixture::new("a", config());
    (0..300).for_each(|n| f.rig.master.leader.stripes.request_reconstruction(ChunkId(n)));
    assert_eq!(f.table_size("shards that readers wait for"), 256);
}

#[test]
fn reconstruction_waits_for_a_block_report_only_if_the_stripe_is_safe() {
    let rows = [("- 2 3 4 5 6 7 8 9", Some(COLD_REPAIR_DELAY)), ("- - 3 4 5 6 7 8 9", Some(STEP))];
    assert_table(&rows, |layout| {
        let mut f = Fixture::with_layout(TEN, layout);
        f.node(10).process += 10;
        f.register(10);
        f.time_to(Kind::Derive)
    });
}

#[test]
fn only_moves_between_racks_wait_for_bandwidth_but_all_moves_are_charged() {
    assert_table(
        &[((SEVEN, "1 2 3 4 5 5"), STEP), ((THREE_RACKS, "1 2 3 4 5 7"), 900)],
        |(racks, layout)| {
            let mut f = Fixture::with_layout(racks, layout);
            f.rig.master.cx.config.background_bytes_per_second = 1_000;
            f.make_unwritable(&[7]);
            f.throttle(6, 1_000);
            let time = f.time_to(Kind::Copy).unwrap();
            f.run(1_900 - time);
            assert!(f.is_throttled(6));
            f.run(2 * STEP);
            assert!(!f.is_throttled(6));
            time
        },
    );
}

#[test]
fn failed_copy_of_a_shard_is_retried_on_another_server_after_a_delay() {
    let mut f = Fixture::with_layout(SEVEN, "1 1 3 4 5 6");
    f.held.push(Kind::Copy);
    let first = f.take_next(Kind::Copy).remove(0);
    f.fail(&first);
    assert_eq!(f.time_to(Kind::Copy), Some(RETRY_DELAY));
    assert_eq!(f.transfers(), [(Kind::Copy, 2 + 7 - first.server)]);
    assert_eq!((f.rig.master.leader.stripes.errors(), f.rig.master.leader.repair.errors()), (0, 1));
}

#[test]
fn shards_that_must_share_servers_are_spread_one_at_a_time_until_no_server_has_two_more_than_another() {
    // Only server 2 has room, so the stripe can be neither completed nor dissolved.
    let rows = [("1 1 1 1 1 2", 2), ("1 1 1 1 2 3", 1), ("1 1 1 2 2 3", 0), ("1 1 2 3 4 5", 0)];
    assert_table(&rows, |layout| {
        let mut f = Fixture::with_layout(SEVEN, layout);
        f.rig.master.cx.config.background_bytes_per_second = 1_000;
        f.make_unwritable(&[1, 3, 4, 5, 6, 7]);
        f.held.push(Kind::Copy);
        let mut copies = 0;
        while let [copy] = &f.take_after(2 * STEP, Kind::Copy)[..] {
            assert!(copy.server == 2 && f.is_throttled(2) && copies < 6);
            f.execute(copy);
            copies += 1;
        }
        assert!(f.take(Kind::Drop).is_empty() && f.table_size("copies") == 0 && !f.is_dissolved());
        copies
    });
}

#[test]
fn surplus_copy_of_a_shard_is_dropped_only_while_the_stripe_is_known_to_be_whole() {
    let rows: &[(&str, Event, &[u64])] = &[
        ("whole", |f| f.fill(7, 5), &[7]),
        ("original on the fuller server", |f| f.fill(1, 5), &[1]),
        ("two surplus copies", |f| f.set_layout(0, "123 2 3 4 5 6"), &[2, 3]),
        ("another shard lost", |f| f.set_layout(0, "17 - 3 4 5 6"), &[]),
        ("another shard disconnected", |f| f.stop(2), &[]),
        ("another shard not reported in the new session", |f| f.register(2), &[]),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::with_layout(SEVEN, "17 2 3 4 5 6");
        f.held.push(Kind::Derive);
        event(&mut f);
        &*servers_of(&f.take_after(STEP, Kind::Drop)).leak()
    });
}

#[test]
fn balancing_moves_no_shard_to_a_server_with_another_shard_or_into_a_full_rack() {
    // Server 7 is in the rack of servers 1 and 4.
    let rows = [((1, true), "7 2 3 4 5 6"), ((2, true), WHOLE), ((1, false), WHOLE)];
    for ((full, has_spare), expected) in rows {
        let mut f = Fixture::with_layout(THREE_RACKS, WHOLE);
        f.change_volume(7, |disk| disk.writable = has_spare);
        f.fill(full, 500);
        let copies = f.take_after(5 * STEP, Kind::Copy).len();
        assert_eq!((f.layout().as_str(), copies), (expected, usize::from(expected != WHOLE)), "{full}");
    }
}

#[test]
fn stripe_without_enough_servers_is_dissolved_at_once_only_if_one_more_failure_loses_data() {
    // Server 7 has just disconnected, and at most five servers can hold a shard.
    assert_table(&[("1 1 1 4 5 6", true), ("1 1 3 4 5 6", false)], |layout| {
        let mut f = Fixture::with_layout(SEVEN, layout);
        f.make_unwritable(&[2, 3, 7]);
        f.stop(7);
        f.held.push(Kind::Copy);
        f.run(STEP);
        f.is_dissolved()
    });
}

#[test]
fn stripe_is_dissolved_only_if_its_replicas_and_the_parity_of_its_successor_fit() {
    // Servers 1 and 3 already have data shards. Each server needs room for two parity shards besides.
    assert_table(&[(1_999, false), (4_000, true)], |spare| {
        let mut f = Fixture::with_layout(SEVEN, "1 1 1 3 4 5");
        f.rig.master.cx.config.background_bytes_per_second = 1;
        let parity = f.sealed(f.stripes()[0][5]).length;
        f.make_unwritable(&[2, 7]);
        for server in [1, 3, 4, 5, 6] {
            f.change_volume(server, |disk| disk.free_bytes = 10 * MIB + 2 * parity + spare);
        }
        f.rig.advance(STEP, &[]);
        f.is_dissolved()
    });
}

#[test]
fn chunks_of_a_dissolved_stripe_are_replicated_before_its_parity_goes_and_are_then_encoded_again() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    let old = f.stripes().remove(0);
    f.held.extend([Kind::Copy, Kind::Confirm]);
    [5, 7].into_iter().for_each(|server| f.drain(server));
    for _ in 0..8 {
        f.run(STEP);
        assert_eq!(f.stripes(), core::slice::from_ref(&old));
        assert!(f.take(Kind::Drop).is_empty() && f.take(Kind::Confirm).is_empty());
    }
    f.held.retain(|kind| *kind != Kind::Copy);
    f.take(Kind::Copy).iter().for_each(|copy| f.execute(copy));
    f.run(2 * STEP);
    assert_eq!((f.stripes().len(), f.holders(old[5]), f.cold_status().making), (0, Vec::new(), 2));
    f.held.clear();
    f.take(Kind::Confirm).iter().for_each(|confirmation| f.execute(confirmation));
    assert_eq!(f.take(Kind::Try).len(), 2);
    assert_eq!((f.widths(), f.table_size("stripes being encoded or ended")), ([4, 4].into(), 0));
}

#[test]
fn last_replica_of_a_chunk_that_leaves_its_stripe_waits_for_a_busy_server_in_another_rack() {
    // Whether the only server of the other rack could take the replica once it is no longer busy.
    assert_table(&[(true, 1), (false, 2)], |has_room| {
        let mut f = Fixture::with_layout("aaaaa", "1 2 3 4");
        f.rig.mkdir("/d").unwrap();
        f.rig.set_class("/d", Some(StorageClass::Standard), 2);
        let others = ["/d/a", "/d/b"].map(|path| f.file(path, 9, &[3, 4]));
        f.run(REPAIR_DELAY);
        let config = &mut f.rig.master.cx.config;
        config.background_bytes_per_second = 0;
        config.repair_streams_per_server = 2;
        f.add_servers("b");
        f.held.push(Kind::Copy);
        others.into_iter().for_each(|chunk| f.lose_replica(3, chunk));
        assert_eq!(servers_of(&f.take_after(STEP, Kind::Copy)), [6, 6]);
        f.change_volume(6, |disk| disk.writable = has_room);
        f.rig.set_class("/0", Some(StorageClass::Standard), 3);
        f.take_after(5 * STEP, Kind::Copy).len()
    });
}

#[test]
fn full_log_delays_dissolving_but_not_reconstruction() {
    let mut f = Fixture::with_layout(SEVEN, "- 2 3 4 5 6");
    f.make_unwritable(&[1, 7]);
    f.fill_log();
    assert_eq!(f.take_after(3 * STEP, Kind::Derive).len(), 1);
    assert_eq!(
        (f.table_size("changes waiting for the log"), f.table_size("stripes being encoded or ended")),
        (1, 0)
    );
}

#[test]
fn stripes_that_cannot_be_repaired_do_not_starve_the_others() {
    let mut f = Fixture::encoded("aaaaa", 68, config());
    // The first 33 stripes stay ahead in the repair order, because their reconstructions do not finish.
    f.rig.master.cx.config.repair_streams = 99;
    f.rig.master.cx.config.repair_streams_per_server = 99;
    f.held.push(Kind::Derive);
    (0..33).for_each(|stripe| f.set_layout(stripe, "- - 3 4"));
    f.set_layout(33, "- 2 3 4");
    assert_eq!(f.take_after(STEP, Kind::Derive).len(), 2 * 32);
    assert_eq!(f.take_after(STEP, Kind::Derive).len(), 2 + 1);
}
