//! Block reports that the leader fetches, their digests, and lookups for readers.

use core::ops::RangeInclusive;

use super::*;
use crate::reports::lookups::BATCH_INTERVAL;
use crate::reports::{MAX_PAGES_IN_FLIGHT, PAGE_TIMEOUT};
use cairn_core_types::limits::REPLICAS_PER_REPORT_PAGE;
use cairn_core_types::machine::Machine;

/// Returns a restarted master that has `files` chunks, and no reports yet from its `servers` chunkservers.
pub(crate) fn after_restart(files: usize, servers: u64) -> (Rig, Vec<SealedChunk>) {
    let mut rig = Rig::with_servers(3);
    let chunks = (0..files).map(|n| file(&mut rig, &format!("/{n}"))).collect();
    rig.restart();
    rig.knows = PAGED_REPORTS;
    (1..=servers).for_each(|server| rig.register(server, server));
    (1..=servers).for_each(|server| drop(rig.orders(server)));
    (rig, chunks)
}

pub(crate) fn sealed_on(server: u64, chunks: &[SealedChunk]) -> Vec<ReplicaReport> {
    chunks.iter().map(|sealed| replica(server, *sealed, ReplicaState::Sealed)).collect()
}

/// Takes a server's orders, and returns its response to the page request among them.
pub(crate) fn next_page(rig: &mut Rig, server: u64, held: &[ReplicaReport]) -> Option<FromServer> {
    let held_in = |ids: RangeInclusive<ChunkId>| held.iter().copied().filter(move |r| ids.contains(&r.chunk));
    rig.orders(server).into_iter().find_map(|order| match order {
        ToServer::RequestPage { report, first, ranges } => {
            Some(answer_page_request(report, first, &ranges, held_in))
        }
        _ => None,
    })
}

/// Runs one report of a server that has the replicas `held`. Returns how many of them it had to list.
pub(crate) fn report(rig: &mut Rig, server: u64, held: &[ReplicaReport]) -> usize {
    rig.message(conn(server), FromServer::ReportReady);
    let mut listed = 0;
    while let Some(page) = next_page(rig, server, held) {
        if let FromServer::ReportPage { replicas, .. } = &page {
            listed += replicas.len();
        }
        rig.message(conn(server), page);
    }
    assert_eq!(table_size(rig, "block reports being fetched"), 0);
    listed
}

pub(crate) fn has_reported(rig: &Rig, server: u64) -> bool {
    rig.master.cluster.locations.has_reported_all(ServerId(server))
}

#[test]
fn unchanged_replicas_are_listed_once_per_session() {
    let (mut rig, chunks) = after_restart(30, 3);
    let held = sealed_on(1, &chunks);
    assert_eq!([(); 3].map(|()| report(&mut rig, 1, &held)), [30, 0, 0]);
    assert!(has_reported(&rig, 1));
    assert_eq!(report(&mut rig, 2, &sealed_on(2, &chunks)), 30);
    assert_eq!(report(&mut rig, 1, &held), 0, "other servers' replicas are not in the digest");
    rig.register(1, 1);
    assert_eq!([(); 2].map(|()| report(&mut rig, 1, &held)), [30, 0]);
}

#[test]
fn next_report_reveals_a_replica_that_was_lost_or_rolled_back_silently() {
    let changes: [fn(&mut Vec<ReplicaReport>); 4] = [
        |held| _ = held.remove(10),
        |held| held[10].version.0 -= 1,
        |held| held[10].length -= 1,
        |held| held[10].state = ReplicaState::Damaged,
    ];
    for change in changes {
        let (mut rig, chunks) = after_restart(20, 3);
        let mut held = sealed_on(1, &chunks);
        report(&mut rig, 1, &held);
        change(&mut held);
        assert!(report(&mut rig, 1, &held) <= REPLICAS_PER_REPORT_PAGE.get());
        let without_replica = chunks.iter().filter(|sealed| rig.master.good_replicas(sealed.chunk) == 0);
        assert_eq!(without_replica.collect::<Vec<_>>(), [&chunks[10]]);
    }
}

#[test]
fn announced_changes_update_the_digests() {
    let (mut rig, chunks) = after_restart(4, 3);
    report(&mut rig, 1, &sealed_on(1, &chunks[..3]));
    rig.report_sealed(1, chunks[3]);
    rig.report_state(1, chunks[0], ReplicaState::Gone);
    assert_eq!(report(&mut rig, 1, &sealed_on(1, &chunks[1..])), 0);
    // The server is back in the state of its first report.
    assert_eq!(report(&mut rig, 1, &sealed_on(1, &chunks[..3])), 3);
    assert_eq!(
        chunks.iter().map(|sealed| rig.master.good_replicas(sealed.chunk)).collect::<Vec<_>>(),
        [1, 1, 1, 0]
    );
}

#[test]
fn replica_that_needs_action_is_listed_in_every_report() {
    let (mut rig, chunks) = after_restart(1, 3);
    report(&mut rig, 2, &sealed_on(2, &chunks));
    let sealed = replica(1, chunks[0], ReplicaState::Sealed);
    let unsealed = ReplicaReport { version: ChunkVersion(1), crc: 0, state: ReplicaState::Fenced, ..sealed };
    let not_in_catalog = ReplicaReport { chunk: ChunkId(0), ..sealed };
    for held in [unsealed, not_in_catalog] {
        assert_eq!([(); 4].map(|()| report(&mut rig, 1, &[held])), [1; 4], "{held:?}");
    }
}

#[test]
fn few_pages_are_requested_at_once_and_a_stalled_server_loses_its_place() {
    let servers = 3 * MAX_PAGES_IN_FLIGHT.get() as u64;
    let (mut rig, _) = after_restart(0, servers);
    (1..=servers).for_each(|server| rig.message(conn(server), FromServer::ReportReady));
    let requested = |rig: &mut Rig| -> Vec<(u64, FromServer)> {
        (1..=servers).filter_map(|server| Some((server, next_page(rig, server, &[])?))).collect()
    };
    let mut first = requested(&mut rig);
    assert_eq!(first.len(), MAX_PAGES_IN_FLIGHT.get());
    let (server, page) = first.remove(0);
    rig.message(conn(server), page);
    assert_eq!(requested(&mut rig).len(), 1);
    assert!(rig.master.next_wake().is_some_and(|(at, _)| at <= rig.now + PAGE_TIMEOUT));
    rig.advance(PAGE_TIMEOUT.as_ms(), &[]);
    assert_eq!(requested(&mut rig).len(), MAX_PAGES_IN_FLIGHT.get());
    let (late, page) = first.remove(0);
    rig.message(conn(late), page);
    assert!(has_reported(&rig, late));
}

#[test]
fn digests_that_matched_before_a_death_do_not_complete_a_later_report() {
    let (mut rig, chunks) = after_restart(1, 3);
    let held = sealed_on(1, &chunks);
    report(&mut rig, 1, &held);
    rig.message(conn(1), FromServer::ReportReady);
    let unchanged = next_page(&mut rig, 1, &held).unwrap();
    rig.advance(rig.master.cx.config.dead_after_ms + 100, &[2, 3]);
    rig.message(conn(1), FromServer::ReportReady);
    rig.message(conn(1), unchanged);
    assert_eq!((has_reported(&rig, 1), rig.master.good_replicas(chunks[0].chunk)), (false, 0));
    let page = next_page(&mut rig, 1, &held).unwrap();
    rig.message(conn(1), page);
    assert_eq!((has_reported(&rig, 1), rig.master.good_replicas(chunks[0].chunk)), (true, 1));
}

#[test]
fn page_that_omits_very_many_replicas_discards_all_and_requests_a_new_report() {
    let (mut rig, chunks) = after_restart(1, 3);
    let kept = replica(1, chunks[0], ReplicaState::Sealed);
    report(&mut rig, 1, &[kept]);
    for id in 1_000..=11_000 {
        rig.master.cluster.locations.set_reported(
            ServerId(1),
            ReplicaReport { chunk: ChunkId(id), ..kept },
            None,
        );
    }
    rig.message(conn(1), FromServer::ReportReady);
    let page = next_page(&mut rig, 1, &[kept]).unwrap();
    rig.message(conn(1), page);
    assert_eq!(rig.orders(1), [ToServer::RequestReport]);
    let locations = &rig.master.cluster.locations;
    assert_eq!(
        (locations.held_by(ServerId(1)), locations.is_indexed(), has_reported(&rig, 1)),
        (1, false, false)
    );
    report(&mut rig, 1, &[kept]);
    assert_eq!((has_reported(&rig, 1), rig.master.good_replicas(kept.chunk)), (true, 1));
}

#[test]
fn reader_is_served_before_the_reports_by_asking_the_servers_that_have_not_reported() {
    let (mut rig, chunks) = after_restart(2, 5);
    report(&mut rig, 1, &[]);
    let locate = |rig: &mut Rig, path: &str| {
        rig.call(MasterRequest::Locate { path: path.into(), offset: 0, length: 5 })
    };
    let asked = |rig: &mut Rig, sealed: SealedChunk| {
        let lookup = ToServer::FindReplicas { chunks: Vec::from([sealed.chunk]) };
        (1..=5).filter(|server| rig.orders(*server).contains(&lookup)).collect::<Vec<u64>>()
    };
    assert!(matches!(locate(&mut rig, "/0"), Err(MasterError::Unavailable(_))));
    rig.advance(1, &[]);
    assert_eq!(asked(&mut rig, chunks[0]), [2, 3, 4, 5]);
    (2..=4).for_each(|server| rig.report_sealed(server, chunks[0]));
    let Ok(MasterReply::Located(plan)) = locate(&mut rig, "/0") else { panic!("a plan") };
    assert_eq!(plan.extents[0].replicas.len(), 3);

    assert!(locate(&mut rig, "/1").is_err());
    rig.advance(1, &[]);
    assert_eq!(asked(&mut rig, chunks[1]), [0_u64; 0]);
    rig.advance(BATCH_INTERVAL.as_ms(), &[]);
    // The batch goes out in two steps.
    rig.advance(1, &[]);
    assert_eq!(asked(&mut rig, chunks[1]), [2, 3, 4, 5]);
}

#[test]
fn unchanged_page_of_an_earlier_release_is_skipped_but_a_changed_one_is_not() {
    let mut rig = Rig::with_servers(3);
    let chunks = [file(&mut rig, "/a"), file(&mut rig, "/b")];
    (1..=4).for_each(|number| rig.block_report(1, number, &chunks));
    let ranges = rig.master.cluster.locations.known_ranges(ServerId(1), ChunkId(0));
    assert_eq!(
        ranges,
        [RangeDigest { last: END_OF_REPORT, digest: Some(digest_of(sealed_on(1, &chunks).into_iter())) }]
    );
    rig.report_state(1, chunks[0], ReplicaState::Gone);
    rig.block_report(1, 5, &chunks);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 3);
    rig.block_report(1, 6, &chunks[1..]);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 2);
}

#[test]
fn first_report_retracts_a_replica_that_was_reported_before_it() {
    let (mut rig, chunks) = after_restart(1, 1);
    rig.report_sealed(1, chunks[0]);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 1);
    report(&mut rig, 1, &[]);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 0);
}

#[test]
fn first_report_after_a_false_death_retracts_a_replica_that_was_reported_before_it() {
    let (mut rig, chunks) = after_restart(1, 3);
    report(&mut rig, 1, &[]);
    rig.advance(rig.master.cx.config.dead_after_ms + 100, &[2, 3]);
    rig.advance(100, &[1, 2, 3]);
    rig.report_sealed(1, chunks[0]);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 1);
    report(&mut rig, 1, &[]);
    assert_eq!(rig.master.good_replicas(chunks[0].chunk), 0);
}
