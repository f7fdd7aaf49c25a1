//! Erasure coding: which chunks are encoded and when, the limits and retries, and when stripes are rewritten.

use super::*;

impl Fixture {
    /// Replicated files of these lengths, spread over the servers, whose class has just become `cold`.
    pub(crate) fn cold(racks: &'static str, lengths: &[u64], config: MasterConfig) -> Fixture {
        let mut f = Fixture::new(racks, config);
        for (n, length) in (0..).zip(lengths) {
            f.file(&format!("/{n}"), *length, &[0, 1, 2].map(|next| (n + next) % racks.len() as u64 + 1));
        }
        f.rig.set_class("/", Some(StorageClass::Cold), 0);
        f
    }

    /// Like [`Fixture::cold`], once all files are encoded.
    pub(crate) fn encoded(racks: &'static str, files: usize, config: MasterConfig) -> Fixture {
        let mut f = Fixture::cold(racks, &[1_000].repeat(files), config);
        let has_one_copy = |f: &Fixture, n: usize| f.holders(ChunkId(n as u64)).len() == 1;
        f.time_until(|f| (1..=files).all(|n| has_one_copy(f, n))).expect("all files are encoded");
        f.run(REPAIR_DELAY);
        f.orders.clear();
        f
    }

    /// The shards of each stripe, data first.
    pub(crate) fn stripes(&self) -> Vec<Vec<ChunkId>> {
        let catalog = self.rig.master.catalog();
        let shards = |stripe_id| Some(catalog.group(stripe_id)?.members(stripe_id).collect());
        catalog.stripes_after(ChunkId(0)).filter_map(shards).collect()
    }

    pub(crate) fn widths(&self) -> Vec<usize> {
        self.stripes().iter().map(Vec::len).collect()
    }

    pub(crate) fn cold_status(&mut self) -> ColdStatus {
        *self.rig.status().cold.expect("the status of cold data")
    }
}

#[test]
fn only_chunks_of_sufficient_and_similar_length_share_a_stripe() {
    let rows: &[(&[u64], &[u64])] = &[
        (&[1_000, 750], &[1, 2]),
        (&[1_000, 749], &[]),
        (&[100, 100], &[1, 2]),
        (&[99, 99], &[]),
        (&[1_000, 5_000, 200, 1_000], &[1, 4]),
        (&[1_000, 1_000, 1_000], &[1, 2]),
    ];
    let rows: Vec<_> = rows.iter().map(|(lengths, data)| (*lengths, data.to_vec())).collect();
    assert_table(&rows, |lengths| {
        let mut f = Fixture::cold("aaaaa", lengths, config());
        f.time_until(|f| !f.rig.status().classes_pending).expect("the scan becomes idle");
        f.stripes().iter().flat_map(|shards| &shards[..2]).map(|chunk| chunk.0).collect()
    });
}

#[test]
fn each_phase_of_an_encoding_waits_for_all_responses_and_nothing_is_repeated() {
    let mut f = Fixture::cold("aaaaa", &[900, 1_000], config());
    let phases = [(Kind::Confirm, 6), (Kind::Derive, 2), (Kind::Try, 1), (Kind::Drop, 4)];
    f.held.extend(phases.map(|(kind, _)| kind));
    for (kind, count) in phases {
        let orders = f.take_next(kind);
        assert_eq!(orders.len(), count, "{kind:?}");
        assert!(kind != Kind::Try || orders[0].chunk == ChunkId(2), "the longest shard is verified");
        for order in orders {
            f.run(STEP);
            assert!(f.orders.iter().all(|other| other.kind == Kind::Other), "{kind:?}: {:?}", f.orders);
            f.execute(&order);
        }
    }
    assert_eq!((f.widths(), f.table_size("stripes being encoded or ended")), ([4].into(), 0));
    f.restart_master();
    f.run(STARTUP_GRACE + DEAD_AFTER);
    assert!(f.orders.iter().all(|order| order.kind == Kind::Other), "{:?}", f.orders);
}

#[test]
fn encoding_waits_for_unreachable_servers_repairs_and_the_startup_grace() {
    let rows: &[(&str, Event, _)] = &[
        // The class scan takes the first step.
        ("nothing", |_| {}, Some(2 * STEP)),
        ("unreachable server", |f| f.stop(6), Some(DEAD_AFTER)),
        ("master restart", Fixture::restart_master, Some(STARTUP_GRACE + STEP)),
        ("no bandwidth", |f| f.rig.master.cx.config.background_bytes_per_second = 0, None),
        (
            "unfinished repair",
            |f| {
                let chunk = f.file("/lacking", 9, &[1, 2, 3]);
                f.held.push(Kind::Copy);
                f.lose_replica(3, chunk);
            },
            None,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::cold("aaaaaa", &[1_000; 3], config());
        event(&mut f);
        f.time_to(Kind::Confirm)
    });
}

#[test]
fn stripes_are_encoded_up_to_the_stream_limit_and_within_the_bandwidth() {
    let mut f = Fixture::cold("aaaaa", &[1_000; 8], MasterConfig { repair_streams: 3, ..config() });
    f.held.push(Kind::Confirm);
    f.run(1_000);
    assert_eq!(f.cold_status().making, 3);

    // Each data shard is read three times, which takes a second. The next stripe may begin one step early.
    let mut f =
        Fixture::cold("aaaaa", &[1_000; 4], MasterConfig { background_bytes_per_second: 3_000, ..config() });
    assert_eq!(f.take_next(Kind::Try).len(), 1);
    assert_eq!(f.time_to(Kind::Try), Some(1_000 - STEP));
}

#[test]
fn interrupted_encoding_is_abandoned_and_begun_again() {
    // The phase, what interrupts it, and the results: the time until it is abandoned, and the errors counted.
    let rows = [
        ((Kind::Confirm, "error"), (0, 0)),
        ((Kind::Derive, "error"), (0, 1)),
        ((Kind::Try, "timeout"), (3 * 1_000, 1)),
        ((Kind::Derive, "server restart"), (0, 1)),
        ((Kind::Confirm, "server silent"), (DEAD_AFTER, 0)),
        ((Kind::Try, "master restart"), (0, 0)),
    ];
    assert_table(&rows, |(kind, cause)| {
        let mut f =
            Fixture::cold("aaaaaa", &[1_000; 3], MasterConfig { repair_timeout_ms: 1_000, ..config() });
        f.held.push(kind);
        let order = f.take_next(kind).remove(0);
        let stripe_id = *f.rig.master.catalog().pending_stripes().keys().next().unwrap();
        f.held.clear();
        match cause {
            "error" => f.fail(&order),
            "server restart" => f.start(order.server),
            "server silent" => f.node(order.server).is_running = false,
            "master restart" => f.restart_master(),
            _ => {}
        }
        let time =
            f.time_until(|f| !f.rig.master.catalog().pending_stripes().contains_key(&stripe_id)).unwrap();
        f.run(STARTUP_GRACE + 3 * STEP);
        assert_eq!((f.stripes().len(), f.holders(stripe_id)), (1, Vec::new()), "{cause}");
        (time, f.rig.master.leader.stripes.errors())
    });
}

#[test]
fn chunks_are_encoded_when_they_reach_the_age_of_their_class() {
    let mut f = Fixture::new("aaaaa", config());
    f.rig.call(MasterRequest::SetColdAfter { path: "/".into(), replicas: 0, after_ms: 2_000 }).unwrap();
    f.file("/a", 1_000, &[1, 2, 3]);
    f.file("/b", 1_000, &[1, 2, 3]);
    assert!(f.time_to(Kind::Confirm).is_some_and(|time| (2_000..=2_000 + 2 * STEP).contains(&time)));
}

#[test]
fn stripe_is_rewritten_when_a_third_is_dead_space_is_short_or_the_retention_has_passed() {
    // The number of deleted data shards of four, and whether a writer lacks space. The results are the time
    // until the stripe is gone, and the width of its successor.
    let rows = [
        ((1_usize, false), (3_000, Some(5))),
        ((1, true), (STEP, Some(5))),
        ((2, false), (HEARTBEAT, Some(4))),
        ((3, false), (HEARTBEAT + STEP, None)),
        ((4, false), (0, None)),
    ];
    assert_table(&rows, |(deleted, is_full)| {
        let mut f = Fixture::encoded("aaaaaaa", 4, MasterConfig { cold_dead_ms: 3_000, ..config() });
        let old = f.stripes().remove(0);
        (0..deleted).for_each(|n| f.purge(&format!("/{n}")));
        f.time_until(|f| f.rig.status().trash == 0 && f.rig.master.catalog().stripe_bytes().encoded < 4_000);
        if is_full {
            reject_write(&mut f);
        }
        let time = f.time_until(|f| !f.stripes().contains(&old)).unwrap();
        f.run(3 * STEP);
        let copies = |shards: &[ChunkId]| Vec::from_iter(shards.iter().map(|shard| f.holders(*shard).len()));
        assert_eq!(copies(&old[deleted..4]), [if deleted < 3 { 1 } else { 3 }].repeat(4 - deleted));
        assert!(copies(&old[..deleted]).iter().chain(&copies(&old[4..])).all(|count| *count == 0));
        (time, f.widths().pop())
    });
}

#[test]
fn narrow_stripes_are_merged_when_the_cluster_grows() {
    let rows = [
        (("aaaaa", 4, "aa"), [6].to_vec()),
        (("aaaaa", 2, "aa"), [4].into()),
        (("aaaaaa", 12, "a"), [6; 3].into()),
    ];
    assert_table(&rows, |(racks, files, added)| {
        let mut f = Fixture::encoded(racks, files, config());
        f.add_servers(added);
        f.run(2_000);
        assert_eq!(f.rig.status().under_replicated, 0);
        f.widths()
    });
}

#[test]
fn parity_is_deleted_only_after_the_replicas_of_a_former_cold_file_are_restored() {
    let mut f = Fixture::encoded("aaaaa", 2, config());
    let shards = f.stripes().remove(0);
    f.held.push(Kind::Copy);
    f.rig.set_class("/", Some(StorageClass::Standard), 0);
    for copy in f.take_after(5 * STEP, Kind::Copy) {
        assert!(f.take_after(2 * STEP, Kind::Drop).is_empty());
        f.execute(&copy);
    }
    f.run(2 * STEP);
    assert_eq!(Vec::from_iter(shards.iter().map(|shard| f.holders(*shard).len())), [3, 3, 0, 0]);
    assert_eq!(
        (f.table_size("stripes that need attention"), f.table_size("stripes being encoded or ended")),
        (0, 0)
    );
}
