//! Repair of stripes: delays, priorities, targets, retries, and the return to replication.

use super::*;

pub(crate) const SEVEN: &str = "aaaaaaa";
pub(crate) const TEN: &str = "aaaaaaaaaa";

impl Fixture {
    /// The server of a shard of the first stripe.
    pub(crate) fn shard_server(&self, shard: usize) -> u64 {
        self.holders(self.stripes()[0][shard])[0]
    }

    fn stop_shard_servers(&mut self, count: usize) {
        (0..count).for_each(|shard| self.stop(self.shard_server(shard)));
    }

    pub(crate) fn lose_shard(&mut self, chunk: ChunkId) {
        self.lose_replica(self.holders(chunk)[0], chunk);
    }

    /// The servers that have no shard of the first stripe.
    pub(crate) fn spare_servers(&self) -> Vec<u64> {
        let used: Vec<u64> = self.stripes()[0].iter().flat_map(|shard| self.holders(*shard)).collect();
        self.servers().into_iter().filter(|server| !used.contains(server)).collect()
    }

    pub(crate) fn set_racks(&mut self, racks: &'static str) {
        for (index, server) in self.servers().into_iter().enumerate() {
            self.node(server).rack = &racks[index..=index];
            self.start(server);
        }
    }

    /// The time until the last data shard of a 4+2 stripe returns to replication.
    pub(crate) fn time_to_dissolve(&mut self) -> Option<u64> {
        self.time_until(|f| !f.rig.master.catalog().chunk(ChunkId(4)).unwrap().is_encoded())
    }
}

#[test]
fn reconstruction_waits_for_an_absent_server_only_while_two_more_shards_can_be_lost() {
    let rows: &[(&str, Event, _)] = &[
        ("one server dead", |f| f.stop_shard_servers(1), Some(DEAD_AFTER + COLD_REPAIR_DELAY)),
        ("two servers dead", |f| f.stop_shard_servers(2), Some(DEAD_AFTER)),
        ("no server absent", |f| f.lose_shard(ChunkId(1)), Some(STEP)),
        (
            "an unrelated server has long been dead",
            |f| {
                f.stop(f.spare_servers()[0]);
                f.run(DEAD_AFTER + COLD_REPAIR_DELAY);
                f.lose_shard(ChunkId(1));
            },
            Some(STEP),
        ),
        (
            "absent after a master restart",
            |f| {
                f.stop_shard_servers(1);
                f.restart_master();
            },
            Some(STARTUP_GRACE + COLD_REPAIR_DELAY),
        ),
        (
            "a reader needs the shard",
            |f| {
                f.stop_shard_servers(1);
                f.rig.call(MasterRequest::Locate { path: "/0".into(), offset: 0, length: 1 }).unwrap();
            },
            Some(STEP),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::encoded(TEN, 6, config());
        event(&mut f);
        f.time_to(Kind::Derive)
    });
}

#[test]
fn stripes_and_replicated_chunks_are_repaired_in_the_order_of_their_fault_tolerance() {
    let mut f = Fixture::encoded(TEN, 12, MasterConfig { repair_streams: 1, ..config() });
    let replicated = f.file("/replicated", 9, &[1, 2, 3]);
    f.run(REPAIR_DELAY);
    let stripes = f.stripes();
    for chunk in [stripes[0][0], stripes[1][0], stripes[1][1], stripes[1][8], replicated] {
        f.lose_shard(chunk);
    }
    f.run(STEP);
    let stripe_of = |order: &Order| stripes.iter().position(|shards| shards.contains(&order.chunk));
    let repaired: Vec<Option<usize>> = f.orders.iter().map(stripe_of).collect();
    assert_eq!(repaired, [Some(1), Some(1), None, Some(0), Some(1)]);
    assert_eq!((f.cold_status().derived, f.table_size("stripes that need attention")), (4, 0));
}

#[test]
fn lost_shard_is_reconstructed_once_from_k_others_on_a_server_without_a_shard() {
    for shard in [0, 3, 4, 5] {
        let mut f = Fixture::encoded(SEVEN, 4, config());
        let shards = f.stripes().remove(0);
        let spare = f.spare_servers();
        f.held.push(Kind::Derive);
        f.stop(f.shard_server(shard));
        let orders = f.take_after(DEAD_AFTER + 3 * STEP, Kind::Derive);
        assert_eq!((servers_of(&orders), orders[0].chunk), (spare, shards[shard]));
        let ToServer::Derive { is_new: false, terms, trailer, .. } = &orders[0].body else {
            panic!("{orders:?}")
        };
        assert_eq!((terms.len(), trailer.is_empty()), (4, shard < 4));
        assert!(terms.iter().all(|term| term.chunk.chunk != shards[shard] && term.sources.len() == 1));
    }
}

#[test]
fn failed_reconstruction_is_retried_on_another_server_after_a_delay() {
    // Reconstruction reads k shards, so it may take k times as long as a copy.
    assert_table(&[(true, Some(RETRY_DELAY)), (false, Some(4 * 500 + RETRY_DELAY))], |reports_error| {
        let mut f = Fixture::encoded(SEVEN, 4, MasterConfig { repair_timeout_ms: 500, ..config() });
        f.held.push(Kind::Derive);
        f.lose_shard(ChunkId(1));
        let first = f.take_next(Kind::Derive).remove(0);
        if reports_error {
            f.fail(&first);
        }
        let time = f.time_to(Kind::Derive);
        assert_ne!(f.take(Kind::Derive)[0].server, first.server);
        assert_eq!(
            (f.rig.master.leader.stripes.errors(), f.cold_status().derived),
            (reports_error.into(), 0)
        );
        time
    });
}

#[test]
fn reconstructions_count_against_the_stream_limits_of_the_cluster_and_of_their_sources() {
    // Two reconstructions need twelve sources, and only seven shards are left.
    assert_table(
        &[((16, 4), 2), ((1, 4), 1), ((16, 1), 1)],
        |(repair_streams, repair_streams_per_server)| {
            let mut f = Fixture::encoded(
                TEN,
                6,
                MasterConfig { repair_streams, repair_streams_per_server, ..config() },
            );
            f.held.push(Kind::Derive);
            (1..=2).for_each(|n| f.lose_shard(ChunkId(n)));
            f.take_after(3 * STEP, Kind::Derive).len()
        },
    );
}

#[test]
fn shard_on_a_draining_or_full_server_is_copied_to_the_server_without_a_shard() {
    let rows: &[(&str, Event, _)] =
        &[("draining", |f| f.drain(f.shard_server(0)), 2), ("full", |f| f.fill(f.shard_server(0), 500), 1)];
    assert_events(rows, |event| {
        let mut f = Fixture::encoded(SEVEN, 4, config());
        let spare = f.spare_servers();
        f.fill(spare[0], 50);
        event(&mut f);
        assert_eq!(servers_of(&f.take_after(STEP, Kind::Copy)), spare);
        assert!(f.take_after(5 * STEP, Kind::Copy).is_empty() && f.take(Kind::Derive).is_empty());
        f.holders(ChunkId(1)).len()
    });
}

#[test]
fn stripe_that_no_longer_fits_is_dissolved_after_the_delay_for_its_cause() {
    fn fill_all(f: &mut Fixture, used_mib: u64) {
        f.servers().into_iter().for_each(|server| f.fill(server, used_mib));
    }
    let after_loss = Some(DEAD_AFTER + COLD_REPAIR_DELAY);
    let rows: &[(&str, Event, _)] = &[
        ("one server dead", |f| f.stop_shard_servers(1), None),
        ("two servers dead", |f| f.stop_shard_servers(2), after_loss),
        ("data lost", |f| f.stop_shard_servers(3), after_loss),
        (
            "data lost while only a quarter of the space is free",
            |f| {
                fill_all(f, 750);
                f.stop_shard_servers(3);
            },
            None,
        ),
        ("two servers draining", |f| (0..2).for_each(|shard| f.drain(f.shard_server(shard))), Some(STEP)),
        ("two racks", |f| f.set_racks("abababa"), Some(DEAD_AFTER)),
        (
            "two racks without bandwidth",
            |f| {
                f.rig.master.cx.config.background_bytes_per_second = 0;
                f.set_racks("abababa");
            },
            None,
        ),
        (
            "two racks that are nearly full",
            |f| {
                fill_all(f, 901);
                f.set_racks("abababa");
            },
            None,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::encoded(SEVEN, 4, config());
        event(&mut f);
        f.time_to_dissolve()
    });
}

#[test]
fn dissolving_obeys_the_stream_limit_and_unless_it_is_urgent_the_bandwidth_limit() {
    // The stream limit, the bandwidth, and whether servers are drained instead of assigned to two racks.
    let rows = [((2, MIB, true), 2), ((2, MIB, false), 2), ((4, 100, true), 4), ((4, 100, false), 1)];
    assert_table(&rows, |(repair_streams, rate, drains)| {
        let mut f = Fixture::encoded(SEVEN, 16, MasterConfig { repair_streams, ..config() });
        f.rig.master.cx.config.background_bytes_per_second = rate;
        f.held.push(Kind::Copy);
        if drains {
            (1..=2).for_each(|server| f.drain(server))
        } else {
            f.set_racks("abababa")
        }
        f.run(DEAD_AFTER + 3 * STEP);
        let catalog = f.rig.master.catalog();
        f.stripes().iter().filter(|shards| !catalog.chunk(shards[0]).unwrap().is_encoded()).count()
    });
}

#[test]
fn all_stripes_are_assessed_in_small_steps_after_the_racks_change() {
    let mut f = Fixture::encoded(SEVEN, 12, config());
    f.rig.master.cx.config.step_budget = 1;
    f.set_racks("abababa");
    assert!(f.cold_status().assessing);
    (0..20).for_each(|_| f.rig.advance(2, &[]));
    let cold = f.cold_status();
    assert_eq!((cold.assessing, cold.too_wide), (false, 3));
    let risk = cold.risk.unwrap();
    assert_eq!(
        (risk.by_rack, risk.by_servers, risk.fatal_rack.is_some(), risk.is_moving),
        (3, 0, true, false)
    );
}

#[test]
fn status_describes_a_degraded_stripe_until_its_server_returns() {
    let mut f = Fixture::encoded(SEVEN, 4, config());
    let server = f.shard_server(0);
    f.held.push(Kind::Derive);
    f.stop(server);
    f.run(DEAD_AFTER);
    let status = f.rig.status();
    let cold = f.cold_status();
    assert_eq!((status.under_replicated, status.missing, cold.hurt, cold.widest), (1, 0, 1, 6));
    let risk = cold.risk.unwrap();
    assert_eq!((risk.stripes, risk.bytes, risk.by_servers, risk.by_rack), (1, 4_000, 1, 0));
    assert_eq!(
        (risk.fatal_servers.len(), risk.fatal_rack, risk.is_moving, risk.obstacle),
        (2, None, true, None)
    );
    f.start(server);
    let cold = f.cold_status();
    assert_eq!((cold.hurt, cold.risk, cold.tolerance), (0, None, cold.guaranteed));
}
