//! What `status` and `fsck` report about a stripe, for each placement of its shards.

use super::repair::{SEVEN, TEN};
use super::*;
use cairn_core_types::erasure::Code;

/// Servers 1, 4 and 7 are in rack a, 2 and 5 in rack b, and 3 and 6 in rack c.
pub(crate) const THREE_RACKS: &str = "abcabca";
/// The 4+2 stripe has one shard on each server but the last.
pub(crate) const WHOLE: &str = "1 2 3 4 5 6";

impl Fixture {
    /// One stripe with this layout, which has two parity shards unless it is nine shards wide.
    pub(crate) fn with_layout(racks: &'static str, layout: &str) -> Fixture {
        let data = layout.split(' ').count() - if racks.len() < 10 { 2 } else { 3 };
        let mut f = Fixture::encoded(racks, data, config());
        f.set_layout(0, layout);
        f
    }

    /// Puts the shards of a stripe on these servers. Each word has one digit per copy of a shard, or is `-`.
    pub(crate) fn set_layout(&mut self, stripe: usize, layout: &str) {
        for (shard, holders_text) in self.stripes().remove(stripe).into_iter().zip(layout.split(' ')) {
            let wanted: Vec<u64> =
                holders_text.chars().filter_map(|digit| digit.to_digit(16)).map(u64::from).collect();
            wanted.iter().for_each(|server| self.add_replica(*server, shard));
            for server in self.holders(shard).into_iter().filter(|server| !wanted.contains(server)) {
                self.lose_replica(server, shard);
            }
        }
    }

    /// The layout of the first stripe, in the notation of [`Fixture::set_layout`].
    pub(crate) fn layout(&self) -> String {
        let holders_text = |shard: &ChunkId| match self.holders(*shard) {
            holders if holders.is_empty() => "-".into(),
            holders => holders.iter().map(|server| format!("{server:x}")).collect::<String>(),
        };
        Vec::from_iter(self.stripes()[0].iter().map(holders_text)).join(" ")
    }

    pub(crate) fn make_unwritable(&mut self, servers: &[u64]) {
        servers.iter().for_each(|server| self.change_volume(*server, |disk| disk.writable = false));
    }

    fn tolerance(&mut self) -> Option<(u8, u8)> {
        self.cold_status().tolerance.map(|tolerance| (tolerance.servers, tolerance.racks))
    }

    /// One letter per shard: missing, lost but recoverable, sharing a server, in a crowded rack, or surplus.
    fn shard_findings(&mut self) -> String {
        let (findings, _) = self.rig.fsck(None, 500);
        let symbol = |shard: &ChunkId| match findings.iter().find(|finding| finding.chunk == *shard) {
            None => '.',
            Some(Finding { problem: Problem::Missing, .. }) => 'M',
            Some(Finding { in_group: Some(GroupProblem::Lost), .. }) => 'L',
            Some(Finding { in_group: Some(GroupProblem::SharedServer), .. }) => 'S',
            Some(Finding { lacks_racks: 1, .. }) => 'R',
            Some(Finding { problem: Problem::OverReplicated, .. }) => '+',
            Some(other) => panic!("{other:?}"),
        };
        self.stripes()[0].iter().map(symbol).collect()
    }
}

#[test]
fn lost_and_shared_shards_are_counted_and_listed_until_the_stripe_is_whole_again() {
    // The under-replicated and missing chunks, the degraded stripes, the tolerated server failures, and the
    // number of servers that the stripe needs.
    let rows = [
        ("- 2 3 4 5 6", ((1, 0, 1, 1, None), "L.....")),
        ("1 2 3 4 - -", ((2, 0, 1, 0, None), "....LL")),
        ("- 2 3 4 - -", ((3, 1, 1, 0, None), "M...LL")),
        ("- - - 4 5 6", ((3, 3, 1, 0, None), "MMM...")),
        ("1 1 3 4 5 6", ((1, 0, 1, 1, Some(6)), ".S....")),
        ("1 1 1 4 5 6", ((2, 0, 1, 0, Some(6)), ".SS...")),
        ("- 2 2 4 5 6", ((2, 0, 1, 0, Some(6)), "L.S...")),
        ("12 1 3 4 5 6", ((0, 0, 0, 2, None), "+.....")),
    ];
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    for (layout, (counts, findings)) in rows {
        f.set_layout(0, layout);
        let status = f.rig.status();
        let cold = f.cold_status();
        let tolerance = cold.tolerance.unwrap();
        let actual = (status.under_replicated, status.missing, cold.hurt, tolerance.servers, status.wanted);
        assert_eq!((actual, f.shard_findings().as_str()), (counts, findings), "{layout}");
        assert_eq!((cold.risk.is_some(), status.few_racks), (tolerance.servers < 2, 0), "{layout}");
        assert!(
            f.rig.fsck(None, 6).0.iter().take(1).all(|finding| finding.tolerance == Some(tolerance)),
            "{layout}"
        );
        f.set_layout(0, WHOLE);
        assert_eq!(f.rig.master.leader.stripes.problems(), Default::default(), "{layout}");
        assert_eq!(
            (f.table_size("stripes that need attention"), f.tolerance()),
            (0, Some((2, 0))),
            "{layout}"
        );
    }
}

#[test]
fn rack_with_more_shards_than_the_stripe_can_lose_is_reported() {
    // The tolerance, the stripes in too few racks, the stripes at risk by servers and by a rack, and the
    // fatal rack.
    let rows = [
        (WHOLE, ((2, 1), 0, None, "......")),
        ("1 2 3 4 5 7", ((2, 0), 1, Some((0, 1, 0, "a")), "R..R.R")),
        ("1 2 3 4 5 67", ((2, 1), 0, None, ".....+")),
        ("1 2 3 4 5 -", ((1, 0), 0, Some((1, 1, 2, "a")), ".....L")),
        ("1 2 2 4 5 6", ((1, 0), 0, Some((1, 1, 2, "b")), ".RS.R.")),
    ];
    let mut f = Fixture::with_layout(THREE_RACKS, WHOLE);
    for (layout, expected) in rows {
        f.set_layout(0, layout);
        let cold = f.cold_status();
        let findings = f.shard_findings();
        let risk = cold.risk.as_ref().map(|risk| {
            (risk.by_servers, risk.by_rack, risk.fatal_servers.len(), risk.fatal_rack.as_deref().unwrap())
        });
        let actual = (f.tolerance().unwrap(), f.rig.status().few_racks, risk, findings.as_str());
        assert_eq!(actual, expected, "{layout}");
        assert_eq!(cold.guaranteed, Some(FaultTolerance { servers: 2, racks: 1 }));
    }
}

#[test]
fn lost_shards_of_deleted_files_are_not_missing_and_their_bytes_are_not_at_risk() {
    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    f.purge("/0");
    f.run(2 * STEP);
    f.set_layout(0, "- - 3 4 5 -");
    let status = f.rig.status();
    let cold = f.cold_status();
    assert_eq!((status.missing, f.shard_findings().as_str()), (1, "LM...L"));
    assert_eq!((cold.coded_bytes, cold.dead_bytes, cold.risk.unwrap().bytes), (3_000, 1_000, 3_000));
}

#[test]
fn status_sums_the_stripes_at_risk_and_describes_the_weakest_one() {
    let mut f = Fixture::encoded(THREE_RACKS, 12, config());
    ["1 2 3 4 5 7", WHOLE, "1 2 3 4 5 -"].iter().enumerate().for_each(|(n, layout)| f.set_layout(n, layout));
    let cold = f.cold_status();
    let code = Code { data: 4, parity: 2 };
    assert_eq!((cold.code, cold.codes, cold.groups, cold.hurt), (Some(code), [code].into(), 3, 1));
    let parity: u64 =
        f.stripes().iter().flat_map(|shards| &shards[4..]).map(|shard| f.sealed(*shard).length).sum();
    assert_eq!((cold.coded_bytes, cold.parity_bytes, cold.too_wide), (12_000, parity, 0));
    let risk = cold.risk.unwrap();
    assert_eq!((risk.stripes, risk.bytes, risk.by_servers, risk.by_rack), (2, 8_000, 1, 2));
    assert_eq!((risk.fatal_servers.len(), risk.is_moving, f.tolerance()), (2, false, Some((1, 0))));
    let tolerance =
        |shards: &Vec<ChunkId>| f.rig.master.stripe_tolerance(shards[4]).map(|tolerance| tolerance.servers);
    assert_eq!(Vec::from_iter(f.stripes().iter().map(tolerance)), [Some(2), Some(2), Some(1)]);
}

#[test]
fn tolerance_discounts_disconnected_servers_that_hold_data_and_is_unknown_before_the_first_assessment() {
    let rows: &[(&str, Event, _)] = &[
        ("empty server", |f| f.stop(7), Some((2, 1))),
        ("one server", |f| f.stop(1), Some((1, 0))),
        ("two servers", |f| (1..=2).for_each(|server| f.stop(server)), Some((0, 0))),
        ("master restart", Fixture::restart_master, Some((2, 1))),
        (
            "absent after a master restart",
            |f| {
                f.stop(7);
                f.restart_master();
            },
            None,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::with_layout(THREE_RACKS, WHOLE);
        event(&mut f);
        f.run(3 * STEP);
        assert_eq!(f.cold_status().assessing, f.tolerance().is_none());
        f.tolerance()
    });
}

#[test]
fn status_predicts_the_next_repair_or_names_the_obstacle() {
    fn remove_bandwidth(f: &mut Fixture) {
        f.rig.master.cx.config.background_bytes_per_second = 0;
    }
    let crowded = "1 2 3 4 5 7";
    let rows: &[(&str, Event, _)] = &[
        (WHOLE, |_| {}, (None, None)),
        ("- 2 3 4 5 6", |_| {}, (Some(0), None)),
        ("- 2 3 4 5 6", remove_bandwidth, (Some(0), None)),
        ("- 2 3 4 5 6", |f| f.make_unwritable(&[1, 2, 3, 4, 5, 6, 7]), (None, Some("too few chunkservers"))),
        ("1 1 3 4 5 6", |_| {}, (Some(0), None)),
        (crowded, |_| {}, (Some(0), None)),
        (crowded, remove_bandwidth, (None, Some("`background_bytes_per_second` is 0"))),
    ];
    for (layout, event, (next, obstacle)) in rows {
        let mut f = Fixture::with_layout(THREE_RACKS, layout);
        event(&mut f);
        let actual = f.cold_status().risk.and_then(|risk| risk.obstacle);
        assert_eq!(
            (f.rig.status().next_repair_ms, actual.is_some()),
            (*next, obstacle.is_some()),
            "{layout}"
        );
        assert!(actual.unwrap_or_default().starts_with(obstacle.unwrap_or_default()), "{layout}");
    }
}

#[test]
fn predicted_time_of_a_delayed_repair_is_when_it_starts() {
    // A wide stripe is reconstructed, and a stripe without enough servers is dissolved.
    let mut f = Fixture::with_layout(TEN, "1 2 3 4 5 6 7 8 9");
    f.stop(1);
    f.run(DEAD_AFTER + 2 * STEP);
    // Further changes to a degraded stripe do not restart the delay.
    f.add_replica(10, ChunkId(2));
    let expected = Some(COLD_REPAIR_DELAY - 2 * STEP);
    assert_eq!((f.rig.status().next_repair_ms, f.time_to(Kind::Derive)), (expected, expected));

    let mut f = Fixture::with_layout(SEVEN, WHOLE);
    [1, 7].into_iter().for_each(|server| f.stop(server));
    f.run(DEAD_AFTER + 2 * STEP);
    assert_eq!((f.rig.status().next_repair_ms, f.time_to_dissolve()), (expected, expected));
}

#[test]
fn status_says_why_no_stripe_can_be_encoded() {
    let rows: &[(&str, Event, &str)] = &[
        ("aaaaa", |_| {}, ""),
        ("aaaa", |_| {}, "erasure coding needs 5 chunkservers with disks, but there are 4"),
        ("aaaaa", |f| f.drain(1), "but there are 4"),
        ("aaaaa", |f| f.change_volume(1, |disk| disk.medium = Some(Medium::Ram)), "but there are 4"),
        ("aaaab", |_| {}, "the other racks have too few chunkservers"),
        ("aaaaa", |f| f.rig.master.cx.config.background_bytes_per_second = 0, "_per_second` is 0"),
    ];
    for (racks, event, reason) in rows {
        let mut f = Fixture::new(racks, config());
        event(&mut f);
        let cold = f.cold_status();
        assert!(
            cold.why_not.ends_with(reason) && cold.code.is_some() == reason.is_empty(),
            "{racks}: {cold:?}"
        );
        assert_eq!((cold.assessing, cold.tolerance, cold.guaranteed, cold.widest), (false, None, None, 0));
    }
}

#[test]
fn read_plan_lists_only_the_shards_on_connected_servers() {
    let mut f = Fixture::with_layout(SEVEN, "1 2 3 47 5 -");
    [2, 7].into_iter().for_each(|server| f.stop(server));
    let answer = f.rig.call(MasterRequest::Locate { path: "/2".into(), offset: 0, length: 1 });
    let Ok(MasterReply::Located(mut plan)) = answer else { panic!("{answer:?}") };
    let stripe = plan.extents.remove(0).group.unwrap();
    let servers = |shard: &GroupMember| Vec::from_iter(shard.replicas.iter().map(|replica| replica.server.0));
    assert_eq!(Vec::from_iter(stripe.members.iter().map(servers)), [&[1][..], &[], &[3], &[4], &[5], &[]]);
    assert_eq!((stripe.place, stripe.there, f.table_size("shards that readers wait for")), (2, 4, 0));
}

#[test]
fn ended_stripe_leaves_the_index_of_problems_and_tolerances() {
    let mut f = Fixture::with_layout(SEVEN, "- 2 3 4 5 6");
    f.held.push(Kind::Derive);
    f.run(STEP);
    (0..4).for_each(|n| f.purge(&format!("/{n}")));
    f.run(5 * STEP);
    let cold = f.cold_status();
    assert_eq!((cold.groups, cold.hurt, cold.tolerance, cold.risk), (0, 0, None, None));
    assert_eq!((f.table_size("stripes that need attention"), f.table_size("locations")), (0, 0));
}

#[test]
fn draining_server_is_needed_while_the_only_other_copy_of_its_shard_adds_no_tolerance() {
    let rows = [
        ((SEVEN, "17 2 3 4 5 6"), Some(0)),
        ((SEVEN, "12 2 3 4 5 6"), Some(1)),
        ((SEVEN, WHOLE), Some(1)),
        ((THREE_RACKS, "17 2 3 4 5 6"), Some(0)),
        ((THREE_RACKS, "13 2 7 4 5 6"), Some(0)),
    ];
    assert_table(&rows, |(racks, layout)| {
        let mut f = Fixture::with_layout(racks, layout);
        f.drain(1);
        (0..10).for_each(|_| f.rig.advance(2, &[]));
        f.rig.status().servers[0].needed_for
    });
}
