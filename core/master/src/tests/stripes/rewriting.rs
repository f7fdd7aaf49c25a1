//! Dissolving, merging and rewriting stripes: what delays them, what they cost, and what waits for them.

use alloc::collections::BTreeSet;

use super::health::WHOLE;
use super::repair::{SEVEN, TEN};
use super::*;
use crate::cluster::space_demand::Shortage;
use crate::stripes::env::ReplicaView;

const TWO_RACKS: &str = "abababa";

impl Fixture {
    fn dissolved_stripes(&self) -> usize {
        let catalog = self.rig.master.catalog();
        let is_encoded = |shard: &ChunkId| catalog.chunk(*shard).unwrap().is_encoded();
        self.stripes().iter().filter(|shards| !shards.iter().any(is_encoded)).count()
    }

    /// Records a writer whose chunk fits on no disk.
    fn demand_space(&mut self) {
        self.rig.master.cluster.record_space_demand(
            &self.rig.master.cx,
            1_000 * MIB,
            3,
            Shortage::FewerReplicas,
        );
    }
}

#[test]
fn stripe_that_is_too_wide_for_the_racks_waits_for_a_stable_layout_and_for_writers_that_lack_space() {
    let rows: &[(&str, Event, _)] = &[
        ("no change", |_| {}, Some(DEAD_AFTER - 1_000)),
        ("same racks reported again", |f| f.set_racks(TWO_RACKS), Some(DEAD_AFTER - 1_000)),
        ("two servers swap racks", |f| f.set_racks("baababa"), Some(DEAD_AFTER)),
        ("a writer lacks space", Fixture::demand_space, None),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::with_layout(SEVEN, WHOLE);
        f.set_racks(TWO_RACKS);
        f.run(1_000);
        event(&mut f);
        f.time_to_dissolve()
    });
}

#[test]
fn dissolving_charges_the_server_of_each_data_shard_for_two_copies() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    f.rig.master.cx.config.background_bytes_per_second = 2_000;
    f.held.push(Kind::Copy);
    f.set_racks(TWO_RACKS);
    f.time_to_dissolve().unwrap();
    for (ms, expected) in [(1_000 - 2 * STEP, &[1, 2, 3, 4][..]), (STEP, &[])] {
        f.run(ms);
        assert_eq!(Vec::from_iter((1..=7).filter(|server| f.is_throttled(*server))), expected);
    }
}

#[test]
fn stripe_is_dissolved_once_and_keeps_its_surplus_copies_while_the_record_is_in_the_log() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    let parity = f.stripes()[0][5];
    f.held.push(Kind::Copy);
    f.set_racks(TWO_RACKS);
    f.run(DEAD_AFTER - STEP);
    f.rig.disk_held = true;
    let is_surplus = |f: &mut Fixture| {
        f.add_replica(7, parity);
        let master = &f.rig.master;
        master.leader.stripes.is_shard_copy_surplus(
            ReplicaView { cx: &master.cx, cluster: &master.cluster, repair: &master.leader.repair },
            parity,
            ServerId(7),
        )
    };
    assert!(is_surplus(&mut f));
    f.lose_replica(7, parity);
    f.run(3 * STEP);
    assert_eq!(
        (f.table_size("changes waiting for the log"), f.table_size("stripes being encoded or ended")),
        (1, 1)
    );
    assert!(!is_surplus(&mut f));
}

#[test]
fn stripes_that_lost_data_are_dissolved_up_to_the_stream_limit() {
    let mut f = Fixture::encoded("aaaaa", 8, MasterConfig { repair_streams: 2, ..config() });
    f.held.extend([Kind::Copy, Kind::Derive]);
    (0..4).for_each(|stripe| f.set_layout(stripe, "- 2 - -"));
    f.run(3 * STEP);
    assert_eq!((f.dissolved_stripes(), f.take(Kind::Derive).len()), (2, 0));
}

#[test]
fn chunks_of_a_dissolved_stripe_are_encoded_without_waiting_for_repairs() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    let other = f.file("/other", 9, &[1, 2, 3]);
    f.held.extend([Kind::Copy, Kind::Confirm]);
    f.lose_replica(3, other);
    f.take_next(Kind::Copy);
    [5, 7].into_iter().for_each(|server| f.drain(server));
    f.held.retain(|kind| *kind != Kind::Copy);
    f.time_until(|f| f.stripes().is_empty()).unwrap();
    f.run(STEP);
    assert!(f.rig.status().repairs == 1 && f.cold_status().making == 2);
}

#[test]
fn one_narrow_stripe_is_dissolved_to_fill_the_others_unless_a_writer_lacks_space() {
    assert_table(&[(false, 1), (true, 0)], |is_space_needed| {
        let mut f = Fixture::encoded("aaaaaa", 15, config());
        assert_eq!(f.widths(), [5; 5]);
        f.held.push(Kind::Copy);
        if is_space_needed {
            f.demand_space();
        }
        f.add_servers("a");
        f.run(1_500);
        f.dissolved_stripes()
    });
}

#[test]
fn narrow_stripe_takes_new_chunks_instead_of_being_dissolved() {
    let mut f = Fixture::encoded("aaaaaa", 3, config());
    f.add_servers("a");
    f.file("/new", 1_000, &[4, 5, 6]);
    f.rig.set_class("/", Some(StorageClass::Cold), 0);
    f.run(1_500);
    assert_eq!((f.widths(), f.take(Kind::Try).len(), f.table_size("locations")), ([6].into(), 1, 6));
}

#[test]
fn sparse_stripe_is_not_rewritten_while_a_live_shard_is_unreachable() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    f.held.push(Kind::Derive);
    ["/0", "/1"].into_iter().for_each(|path| f.purge(path));
    f.lose_replica(3, ChunkId(3));
    let reconstruction = f.take_next(Kind::Derive).remove(0);
    assert!(f.take_after(1_000, Kind::Confirm).is_empty());
    f.execute(&reconstruction);
    assert_eq!(f.take_next(Kind::Confirm).len(), 2);
}

#[test]
fn dead_shards_promise_space_until_a_round_of_rewriting_has_freed_none() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    let may_free =
        |f: &Fixture, bytes| f.rig.master.leader.stripes.may_free_dead_shards(&f.rig.master.cx, bytes);
    f.purge("/0");
    f.run(1_000);
    assert_eq!([1_000, 1_001].map(|bytes| may_free(&f, bytes)), [true, false]);
    reject_write(&mut f);
    f.make_unwritable(&[1, 2, 3, 4, 5, 6, 7]);
    f.run(1_000);
    assert_eq!((may_free(&f, 1), f.dissolved_stripes(), f.widths()), (false, 0, [6].into()));
    // Another dead shard is a reason to try again.
    f.purge("/1");
    f.run(STEP);
    assert!(may_free(&f, 2_000));
}

#[test]
fn retries_of_a_reconstruction_draw_different_sources() {
    let mut f = Fixture::with_layout(TEN, "- 2 3 4 5 6 7 8 9");
    f.held.push(Kind::Derive);
    let mut used = BTreeSet::new();
    for _ in 0..5 {
        let order = f.take_next(Kind::Derive).remove(0);
        let ToServer::Derive { terms, .. } = &order.body else { panic!("{order:?}") };
        used.extend(terms.iter().map(|term| term.chunk.chunk));
        f.fail(&order);
    }
    assert_eq!((used.len(), f.rig.master.leader.stripes.errors()), (8, 5));
}

#[test]
fn reconstructed_parity_gets_its_original_trailer() {
    let mut f = Fixture::with_layout(SEVEN, "1 2 3 4 - -");
    let shards = f.stripes().remove(0);
    let data = Vec::from_iter(shards[..4].iter().map(|shard| f.sealed(*shard)));
    let code = f.cold_status().codes[0];
    let orders = f.take_next(Kind::Derive);
    for order in &orders {
        let expected = code.trailer(shards[4], u8::from(order.chunk == shards[5]), &data);
        assert!(matches!(&order.body, ToServer::Derive { trailer, .. } if *trailer == expected), "{order:?}");
    }
    assert_eq!(orders.len(), 2);
}
