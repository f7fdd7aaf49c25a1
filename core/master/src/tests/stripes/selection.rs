//! New stripes: which chunks are eligible, where their shards go, what they cost, and what aborts them.

use super::health::{THREE_RACKS, WHOLE};
use super::repair::SEVEN;
use super::*;
use cairn_core_types::erasure::Code;

const ENCODINGS: &str = "stripes being encoded or ended";

/// Cold files of 1,000 bytes with two replicas each, on these servers.
fn cold_on(racks: &'static str, holders: &[&[u64]]) -> Fixture {
    let mut f = Fixture::new(racks, config());
    for (n, holders) in holders.iter().enumerate() {
        f.file(&format!("/{n}"), 1_000, holders);
    }
    f.rig.set_class("/", Some(StorageClass::Cold), 2);
    f
}

/// The first order of this kind for a 2+2 stripe, and all others of its phase, none of them executed.
fn in_phase(kind: Kind) -> (Fixture, Vec<Order>) {
    let mut f = Fixture::cold("aaaaa", &[1_000; 2], config());
    f.held.push(kind);
    let orders = f.take_next(kind);
    (f, orders)
}

#[test]
fn parity_is_computed_from_all_data_and_verified_with_all_parity() {
    let mut f = Fixture::cold(SEVEN, &[900, 1_000, 950, 800], config());
    let parity = f.take_next(Kind::Derive);
    let verification = f.take(Kind::Try).remove(0);
    let shards = f.stripes().remove(0);
    let code = Code { data: 4, parity: 2 };
    let data = Vec::from_iter(shards[..4].iter().map(|shard| f.sealed(*shard)));
    for order in parity.iter().chain([&verification]) {
        let (ToServer::Derive { terms, .. } | ToServer::Try { terms, .. }) = &order.body else { panic!() };
        let index = |chunk| shards.iter().position(|shard| *shard == chunk).unwrap();
        let from = Vec::from_iter(terms.iter().map(|term| index(term.chunk.chunk)));
        assert_eq!(from, if order.kind == Kind::Try { [4, 5, 0, 2] } else { [0, 1, 2, 3] });
        let factors = Vec::from_iter(terms.iter().map(|term| term.factor));
        assert_eq!(Some(factors), code.factors(index(order.chunk), &from));
        if let ToServer::Derive { sealed, trailer, .. } = &order.body {
            assert_eq!(*trailer, code.trailer(shards[4], index(order.chunk) as u8 - 4, &data));
            assert_eq!(f.sealed(order.chunk), SealedChunk { crc: parity_crc(order.chunk), ..*sealed });
        }
        // A server reads other servers' replicas in preference to its own disk, which also has to write.
        let is_local = |term: &Term| server_at(&term.sources[0]) == order.server && term.sources.len() > 1;
        assert!(!terms.iter().any(is_local), "{order:?}");
    }
    assert_eq!((parity.len(), verification.chunk), (2, shards[1]));
}

#[test]
fn data_shards_are_copied_only_if_too_few_servers_have_them() {
    let rows: &[(&[&[u64]], _)] = &[
        (&[&[1, 2], &[1, 2], &[3, 4], &[3, 4]], 0),
        (&[&[1, 2], &[1, 2], &[1, 2], &[3, 4]], 1),
        (&[&[1, 2], &[1, 2], &[1, 2], &[1, 2]], 2),
    ];
    assert_table(rows, |holders| {
        let mut f = cold_on(SEVEN, holders);
        f.held.push(Kind::Copy);
        f.take_next(Kind::Derive);
        let copies = f.take(Kind::Copy);
        for copy in &copies {
            assert!(f.take_after(STEP, Kind::Try).is_empty(), "verification waits for all copies");
            f.execute(copy);
        }
        assert_eq!((f.take(Kind::Try).len(), f.widths()), (1, [6].into()));
        copies.len()
    });
}

#[test]
fn partners_on_distinct_servers_are_preferred_to_neighbours_that_would_have_to_move() {
    let first: &[u64] = &[1, 2];
    let second: &[u64] = &[3, 4];
    let third: &[u64] = &[5, 6];
    let mut f = cold_on(SEVEN, &[first, first, first, second, third]);
    f.take_next(Kind::Try);
    assert_eq!(f.stripes()[0][..4], [2, 3, 4, 5].map(ChunkId));
    assert!(f.take(Kind::Copy).is_empty());
}

#[test]
fn new_stripes_survive_a_rack_without_further_moves() {
    let mut f = Fixture::cold(THREE_RACKS, &[1_000; 4], config());
    f.take_next(Kind::Try);
    f.take(Kind::Copy);
    assert!(f.take_after(5 * STEP, Kind::Copy).is_empty());
    assert_eq!(f.cold_status().tolerance, Some(FaultTolerance { servers: 2, racks: 1 }));
}

#[test]
fn encoding_reserves_space_for_parity_and_charges_each_server_for_what_it_reads() {
    let mut f = Fixture::cold(SEVEN, &[1_000, 900, 900, 900], config());
    f.rig.master.cx.config.background_bytes_per_second = 2_000;
    f.rig.advance(2 * STEP, &[]);
    let reserved = Vec::from_iter(f.servers().into_iter().map(|server| f.reserved(server)));
    let parity = servers_of(&f.take(Kind::Derive));
    assert_eq!(reserved, Vec::from_iter((1..=7).map(|n| if parity.contains(&n) { 1_000 } else { 0 })));
    // A data shard is read three times, and a parity shard is computed from four.
    let throttled = |f: &Fixture| Vec::from_iter((1..=7).filter(|server| f.is_throttled(*server)));
    for (ms, count) in [(1_300, 6), (STEP, 2), (400, 2), (STEP, 0)] {
        f.run(ms);
        assert!(throttled(&f).len() == count && (count != 2 || throttled(&f) == parity), "{ms}: {count}");
    }
}

#[test]
fn parity_needs_room_for_two_shards_above_the_reserve_unless_a_writer_lacks_space() {
    let rows = [
        ((10 * MIB + 2_000, false), true),
        ((10 * MIB + 1_999, false), false),
        ((2_000, true), true),
        ((1_999, true), false),
    ];
    assert_table(&rows, |(free, is_needed)| {
        let mut f = Fixture::cold("aaaaa", &[1_000; 2], config());
        f.held.push(Kind::Confirm);
        if is_needed {
            reject_write(&mut f);
        }
        (1..=5).for_each(|server| f.change_volume(server, |disk| disk.free_bytes = free));
        !f.take_after(5 * STEP, Kind::Confirm).is_empty()
    });
}

#[test]
fn chunk_is_encoded_only_while_all_its_replicas_are_confirmed_and_the_log_has_space() {
    let rows: &[(&str, Event, _)] = &[
        ("eligible", |_| {}, true),
        ("not reported in the new session", |f| f.register(1), false),
        ("full log", Fixture::fill_log, false),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::cold("aaaaa", &[1_000; 2], config());
        f.held.push(Kind::Confirm);
        f.run(STEP);
        event(&mut f);
        f.run(5 * STEP);
        f.cold_status().making > 0
    });
}

#[test]
fn responses_for_another_stripe_server_or_phase_are_ignored() {
    for (kind, next) in [(Kind::Confirm, Kind::Derive), (Kind::Derive, Kind::Try), (Kind::Try, Kind::Drop)] {
        let (mut f, mut orders) = in_phase(kind);
        let last = orders.pop().unwrap();
        orders.iter().for_each(|order| f.execute(order));
        let stripe_id = *f.rig.master.catalog().pending_stripes().keys().next().unwrap();
        let chunk = last.chunk;
        let error = Some(String::from("late"));
        let checked = |group| FromServer::Checked { group, chunk, error: error.clone() };
        let target = SealedChunk { chunk, ..f.sealed(ChunkId(1)) };
        let other_phase = match kind {
            Kind::Derive => checked(stripe_id),
            _ => FromServer::CopyDone { target, error: error.clone() },
        };
        f.rig.message(conn(last.server), other_phase);
        f.rig.message(conn(last.server), checked(ChunkId(99)));
        let other = (1..=5).find(|server| *server != last.server).unwrap();
        f.fail(&Order { server: other, ..last.clone() });
        assert!(f.take_after(STEP, next).is_empty(), "{kind:?}");
        f.execute(&last);
        assert!(!f.take_after(STEP, next).is_empty(), "{kind:?}");
        assert_eq!((f.stripes()[0][2], f.rig.master.leader.stripes.errors()), (stripe_id, 0), "{kind:?}");
    }
}

#[test]
fn each_phase_has_its_own_timeout() {
    let (mut f, confirmations) = in_phase(Kind::Confirm);
    f.held.push(Kind::Derive);
    f.run(2 * REPAIR_TIMEOUT - STEP);
    confirmations.iter().for_each(|order| f.execute(order));
    assert_eq!(f.time_until(|f| f.rig.master.leader.stripes.errors() == 1), Some(2 * REPAIR_TIMEOUT));
}

#[test]
fn encoding_is_aborted_before_its_next_phase_if_a_shard_or_its_server_has_gone() {
    // The phase whose last response is late, and what happens meanwhile.
    let rows: &[(Kind, Event)] = &[
        (Kind::Confirm, |f| f.holders(ChunkId(1)).into_iter().for_each(|n| f.lose_replica(n, ChunkId(1)))),
        (Kind::Derive, |f| {
            let parity = (3..=4).map(ChunkId).find(|chunk| !f.holders(*chunk).is_empty()).unwrap();
            f.stop(f.holders(parity)[0]);
        }),
        (Kind::Try, |f| f.drain(f.holders(ChunkId(3))[0])),
    ];
    for (kind, event) in rows {
        let (mut f, mut orders) = in_phase(*kind);
        let last = orders.pop().unwrap();
        orders.iter().for_each(|order| f.execute(order));
        event(&mut f);
        assert_eq!(f.table_size(ENCODINGS), 1, "{kind:?}");
        f.execute(&last);
        let pending = f.rig.master.catalog().pending_stripes().len();
        assert_eq!(
            (f.table_size(ENCODINGS), pending, f.rig.master.leader.stripes.errors()),
            (0, 0, 1),
            "{kind:?}"
        );
        assert!(f.stripes().is_empty() && f.take(Kind::Try).is_empty(), "{kind:?}");
    }
}

#[test]
fn deleting_a_file_while_its_stripe_is_being_logged_or_encoded_leaves_nothing_behind() {
    for is_begun in [false, true] {
        let mut f = Fixture::cold("aaaaa", &[1_000; 2], config());
        f.held.push(Kind::Try);
        f.run(if is_begun { 2 * STEP } else { STEP });
        let entries = Vec::from([f.rig.delete("/0", false)]);
        f.rig.disk_held = !is_begun;
        f.rig.send_request(MasterRequest::PurgeTrash { entries });
        f.run(2 * STEP);
        f.rig.release_disk();
        f.run(2 * STEP);
        f.take(Kind::Try).iter().for_each(|order| f.execute(order));
        f.run(1_000);
        assert_eq!(
            (f.table_size(ENCODINGS), f.stripes().len(), f.table_size("locations")),
            (0, 0, 1),
            "{is_begun}"
        );
        assert_eq!(f.holders(ChunkId(2)).len(), 3);
    }
}

#[test]
fn replicas_of_a_chunk_that_is_being_encoded_are_neither_moved_nor_dropped() {
    let rows: &[(&str, Event, _)] =
        &[("full disk", |f| f.fill(1, 500), 0), ("surplus", |f| f.add_replica(5, ChunkId(1)), 0)];
    assert_events(rows, |event| {
        let (mut f, _) = in_phase(Kind::Confirm);
        event(&mut f);
        f.take_after(DEAD_AFTER + 3 * STEP, Kind::Copy).len() + f.take(Kind::Drop).len()
    });
}

#[test]
fn search_is_busy_until_a_round_after_the_last_encoding_finds_nothing() {
    let (mut f, confirmations) = in_phase(Kind::Confirm);
    f.run(5 * STEP);
    assert!(!f.rig.master.leader.stripes.is_idle());
    confirmations.iter().for_each(|order| f.execute(order));
    assert_eq!(f.time_until(|f| f.rig.master.leader.stripes.is_idle()), Some(2 * STEP));
    assert_eq!(f.rig.master.leader.stripes.next_encoding_step(&f.rig.master.cx), None);
    // Chunks that compaction no longer reserves may join any stripe.
    for (reserved, is_idle) in [(&[1][..], true), (&[1, 2], true), (&[2], false)] {
        f.rig.master.leader.stripes.set_reserved_chunks(reserved.iter().copied().map(ChunkId).collect());
        assert_eq!(f.rig.master.leader.stripes.is_idle(), is_idle, "{reserved:?}");
    }
}

#[test]
fn search_examines_its_budget_of_chunks_every_20_ms() {
    let mut f = Fixture::cold("aaaaa", &[1_000; 4], config());
    f.held.push(Kind::Confirm);
    f.run(STEP);
    f.rig.master.cx.config.step_budget = 16;
    f.rig.advance(STEP, &[]);
    let encodings_in_flight = [19, 1, 20, 19, 1].map(|ms| {
        f.rig.advance(ms, &[]);
        f.cold_status().making
    });
    assert_eq!(encodings_in_flight, [0, 1, 1, 1, 2]);
}

#[test]
fn stripe_is_rewritten_only_when_its_other_chunks_no_longer_depend_on_it() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    let old = f.stripes().remove(0);
    f.held.push(Kind::Copy);
    f.make_unwritable(&[1, 2, 3, 4, 5, 6, 7]);
    ["/0", "/1"].into_iter().for_each(|path| f.rig.set_class(path, Some(StorageClass::Standard), 2));
    f.run(5 * STEP);
    (1..=7).for_each(|server| f.change_volume(server, |disk| disk.writable = true));
    for copy in f.take_next(Kind::Copy) {
        assert!(f.take_after(3 * STEP, Kind::Confirm).is_empty());
        f.execute(&copy);
    }
    f.run(3 * STEP);
    assert_eq!((f.widths(), &f.stripes()[0][..2]), ([4].into(), &old[2..4]));
    assert_eq!(Vec::from_iter(old.iter().map(|shard| f.holders(*shard).len())), [2, 2, 1, 1, 0, 0]);
}

#[test]
fn live_shards_of_sparse_stripes_are_combined_into_one_full_stripe() {
    let mut f = Fixture::encoded(SEVEN, 8, config());
    let old = f.stripes();
    for shard in old.iter().flat_map(|shards| &shards[..2]) {
        f.purge(&format!("/{}", shard.0 - 1));
    }
    let encodings = f.take_after(1_500, Kind::Try).len();
    assert_eq!((encodings, f.widths(), f.cold_status().dead_bytes), (1, [6].into(), 0));
}

#[test]
fn trash_is_retained_in_a_full_cluster_while_a_stripe_with_dead_shards_is_being_rewritten() {
    assert_table(&[(true, 1), (false, 0)], |can_rewrite| {
        let mut f = Fixture::cold(SEVEN, &[15 * MIB; 4], config());
        f.time_until(|f| f.holders(ChunkId(1)).len() == 1).unwrap();
        f.run(1_500);
        f.file("/trash", 6 * MIB, &[1, 2, 3]);
        f.rig.delete("/trash", false);
        f.purge("/0");
        f.run(2 * STEP);
        f.held.push(Kind::Confirm);
        reject_write(&mut f);
        if can_rewrite {
            // Parity may use the reserve, and the writer may not.
            f.rig.master.cx.config.min_free_bytes = 100 * MIB;
            (1..=7).for_each(|server| f.fill(server, 890));
        }
        f.run(5 * HEARTBEAT);
        assert_eq!(f.cold_status().making, u64::from(can_rewrite));
        f.rig.status().trash
    });
}
