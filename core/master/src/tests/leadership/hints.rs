//! How hints reach a follower, and what a new leader makes of them.

use alloc::vec;

use super::*;
use crate::context::RECONNECT_TIMEOUT;
use crate::locations::Locations;
use crate::locations::hints::{HintBatch, HintMessage};
use crate::reports::hint_feed::{CHUNKS_PER_BATCH, HintRequest, STREAM_TTL};
use crate::reports::hint_receiver::{HintReceiver, REQUEST_INTERVAL, on_catalog_event};
use crate::tests::servers::paged_reports::{after_restart, has_reported, next_page, report, sealed_on};
use cairn_core_catalog::Event;
use cairn_core_types::limits::REPLICAS_PER_REPORT_PAGE;
use proptest::prelude::*;

/// Returns a leader to which three servers have reported `files` chunks.
fn leader_with(files: usize) -> (Rig, Vec<SealedChunk>) {
    let (mut rig, chunks) = after_restart(files, 3);
    (1..=3).for_each(|server| _ = report(&mut rig, server, &sealed_on(server, &chunks)));
    (rig, chunks)
}

/// Makes the leader step down and win again, with `hints` in place of its own. `servers` then register.
fn fail_over(rig: &mut Rig, hints: Option<Locations>, servers: &[u64]) {
    let control = Control::install(rig);
    control.set(rig, Mode::Following(0));
    hints.into_iter().for_each(|hints| rig.master.cluster.locations = hints);
    control.elect(rig);
    for server in servers {
        rig.register(*server, *server);
        rig.orders(*server);
    }
}

fn good(rig: &Rig, chunks: &[SealedChunk]) -> Vec<u8> {
    chunks.iter().map(|sealed| rig.master.good_replicas(sealed.chunk)).collect()
}

/// A follower that shares the leader's catalog.
#[derive(Default)]
struct Follower {
    receiver: HintReceiver,
    locations: Locations,
    now: Time,
}

impl Follower {
    /// Waits for the follower's next request, and returns the response.
    fn request(&mut self, rig: &mut Rig) -> Option<HintBatch> {
        let master = &mut rig.master;
        self.now = self.now.max(master.cx.now) + REQUEST_INTERVAL;
        master.cx.now = self.now;
        let Some(HintMessage::Request { received }) = self.receiver.advance(&master.cx, &mut self.locations)
        else {
            panic!("a request")
        };
        let request = HintRequest { follower: 2, received };
        master.leader.hint_feed.on_request(&master.cx, &mut master.cluster.locations, request)
    }

    /// Returns the number of chunks that the leader had to send.
    fn catch_up(&mut self, rig: &mut Rig) -> usize {
        let mut sent = 0;
        while let Some(batch) = self.request(rig) {
            assert!(batch.chunks.len() <= CHUNKS_PER_BATCH.get());
            sent += batch.chunks.len();
            self.receiver.on_batch(batch);
        }
        sent
    }
}

#[test]
fn hint_counts_only_once_its_range_is_confirmed() {
    let (mut rig, chunks) = leader_with(3);
    fail_over(&mut rig, None, &[1, 2, 3]);
    let status = rig.status();
    assert_eq!((good(&rig, &chunks), status.missing, status.under_replicated), (vec![0; 3], 3, 3));
    assert!(status.servers.iter().all(|server| server.replicas == 0 && !server.reported));
    for server in 1..=3 {
        assert_eq!(report(&mut rig, server, &sealed_on(server, &chunks)), 0, "nothing is listed");
        assert_eq!(good(&rig, &chunks), [server as u8; 3]);
    }
    let status = rig.status();
    assert_eq!((status.missing, status.under_replicated), (0, 0));
    assert!(status.servers.iter().all(|server| server.replicas == 3 && server.reported));
}

#[test]
fn follower_gets_each_chunk_once_and_then_only_changes() {
    let (mut rig, chunks) = leader_with(5);
    let mut follower = Follower::default();
    assert_eq!([(); 2].map(|()| follower.catch_up(&mut rig)), [5, 0]);
    rig.report_state(1, chunks[0], ReplicaState::Gone);
    let lost = follower.request(&mut rig);
    assert_eq!((follower.catch_up(&mut rig), lost.is_some(), follower.locations.hint_count()), (1, true, 14));

    let mut restarted = Follower::default();
    assert_eq!(restarted.catch_up(&mut rig), 5);
    let master = &mut rig.master;
    master.leader.hint_feed.expire(master.cx.now + STREAM_TTL, &mut master.cluster.locations);
    assert_eq!(restarted.catch_up(&mut rig), 5, "the leader has forgotten a silent follower");

    fail_over(&mut rig, Some(restarted.locations), &[1, 2]);
    assert_eq!(report(&mut rig, 1, &sealed_on(1, &chunks[1..])), 0);
    assert_eq!(report(&mut rig, 2, &sealed_on(2, &chunks)), 0);
    assert_eq!(good(&rig, &chunks), [1, 2, 2, 2, 2]);
}

#[test]
fn batch_waits_for_the_log_and_hints_leave_with_their_chunk() {
    let (mut rig, chunks) = leader_with(1);
    let mut follower = Follower::default();
    let batch = follower.request(&mut rig).unwrap();
    follower.receiver.on_batch(HintBatch { applied: batch.applied + 1, ..batch });
    assert_eq!(follower.receiver.advance(&rig.master.cx, &mut follower.locations), None);
    assert_eq!(follower.locations.len(), 0);
    rig.mkdir("/d").unwrap();
    follower.catch_up(&mut rig);
    assert_eq!(follower.locations.len(), 1);

    let removed = Event::ChunksRemoved { chunks: vec![chunks[0].chunk], at_once: false };
    on_catalog_event(&Rig::new().master.cx, &mut follower.locations, removed);
    assert_eq!((follower.locations.len(), follower.locations.has_hints()), (0, false));
}

#[test]
fn wrong_hint_costs_one_range_and_later_ranges_stay_hints_meanwhile() {
    let page = REPLICAS_PER_REPORT_PAGE.get();
    let (mut rig, chunks) = leader_with(page + 2);
    let mut follower = Follower::default();
    follower.catch_up(&mut rig);
    fail_over(&mut rig, Some(follower.locations), &[1]);
    let held = sealed_on(1, &chunks[1..]);
    rig.message(conn(1), FromServer::ReportReady);
    let first = next_page(&mut rig, 1, &held).unwrap();
    assert!(matches!(&first, FromServer::ReportPage { replicas, .. } if replicas.len() == page - 1));
    rig.message(conn(1), first);
    assert_eq!(good(&rig, &[chunks[0], chunks[page - 1], chunks[page]]), [0, 1, 0]);
    let second = next_page(&mut rig, 1, &held).unwrap();
    assert!(matches!(second, FromServer::ReportPage { first: None, .. }));
    rig.message(conn(1), second);
    assert_eq!((good(&rig, &chunks[page..]), has_reported(&rig, 1)), (vec![1, 1], true));
}

#[test]
fn hints_are_discarded_unless_the_session_can_confirm_all_of_them() {
    let (mut rig, chunks) = leader_with(2);
    fail_over(&mut rig, None, &[1, 2]);
    rig.register(1, 1);
    assert_eq!(report(&mut rig, 1, &sealed_on(1, &chunks)), 0, "a second session changes nothing");
    rig.master.cluster.locations.new_session(ServerId(2), |_| false);
    assert_eq!(report(&mut rig, 2, &sealed_on(2, &chunks)), 2, "its volume came back");
    rig.knows = 0;
    rig.register(3, 3);
    rig.block_report(3, 1, &chunks[1..]);
    assert_eq!((good(&rig, &chunks), rig.master.cluster.locations.has_hints()), (vec![2, 3], false));
}

#[test]
fn hints_of_an_absent_server_direct_no_reader_and_expire() {
    let (mut rig, chunks) = leader_with(1);
    rig.master.cx.config.startup_grace_ms = 60_000;
    fail_over(&mut rig, None, &[1, 2]);
    let located = rig.call(MasterRequest::Locate { path: "/0".into(), offset: 0, length: 5 });
    let Ok(MasterReply::Located(plan)) = located else { panic!("a plan, not {located:?}") };
    assert_eq!(plan.extents[0].replicas.len(), 2);
    (1..=2).for_each(|server| _ = report(&mut rig, server, &sealed_on(server, &chunks)));
    assert_eq!(Background(&rig.master).endangered_count(), 0);
    (0..8).for_each(|_| rig.advance(RECONNECT_TIMEOUT.as_ms() / 4, &[1, 2]));
    let status = rig.status();
    assert_eq!(
        (Background(&rig.master).endangered_count(), status.under_replicated, status.missing),
        (1, 1, 0)
    );
}

#[test]
fn status_is_starting_while_hints_outlast_the_grace_period() {
    let (mut rig, chunks) = leader_with(1);
    rig.master.cx.config.startup_grace_ms = 1_000;
    fail_over(&mut rig, None, &[1]);
    rig.advance(900, &[1]);
    report(&mut rig, 1, &sealed_on(1, &chunks));
    rig.advance(200, &[1]);
    assert!(rig.master.cluster.locations.has_hints() && rig.status().starting);
    (0..8).for_each(|_| rig.advance(500, &[1]));
    let status = rig.status();
    assert_eq!((status.starting, status.missing, status.under_replicated), (false, 0, 1));
}

#[test]
fn former_leader_forgets_the_replicas_of_chunks_that_are_not_in_the_catalog() {
    let (mut rig, chunks) = leader_with(1);
    rig.report_sealed(1, SealedChunk { chunk: ChunkId(77), ..chunks[0] });
    Control::install(&mut rig).set(&mut rig, Mode::Following(0));
    let master = &mut rig.master;
    assert_eq!(master.cluster.locations.len(), 2);
    master.hint_receiver.advance(&master.cx, &mut master.cluster.locations);
    assert_eq!(master.cluster.locations.len(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn any_hints_end_in_what_the_servers_hold(
        hints in proptest::collection::vec((0..6_u64, proptest::collection::vec((1..4_u64, any::<bool>()), 0..5)), 0..12),
        held in any::<[[bool; 4]; 3]>(),
    ) {
        let (mut rig, chunks) = leader_with(4);
        let mut locations = Locations::default();
        for (chunk, places) in hints {
            let volume = |server, is_own| replica(if is_own { server } else { 9 }, chunks[0], ReplicaState::Sealed).volume;
            let places = places.into_iter().map(|(server, is_own)| (ServerId(server), volume(server, is_own)));
            locations.set_hints(ChunkId(chunk), places, rig.master.cx.expected(ChunkId(chunk)));
        }
        fail_over(&mut rig, Some(locations), &[1, 2, 3]);
        let mut expected = vec![0; 4];
        for (server, held) in (1..).zip(held) {
            prop_assert_eq!(good(&rig, &chunks), expected.clone());
            let own: Vec<SealedChunk> = chunks.iter().zip(held).filter(|(_, is_held)| *is_held).map(|(c, _)| *c).collect();
            report(&mut rig, server, &sealed_on(server, &own));
            expected.iter_mut().zip(held).for_each(|(count, is_held)| *count += u8::from(is_held));
        }
        prop_assert_eq!(good(&rig, &chunks), expected.clone());
        rig.advance(100, &[1, 2, 3]);
        rig.advance(100, &[1, 2, 3]);
        rig.advance(100, &[1, 2, 3]);
        let endangered = expected.iter().filter(|count| (1..3).contains(*count)).count();
        prop_assert_eq!(Background(&rig.master).endangered_count(), endangered as u64);
    }
}
