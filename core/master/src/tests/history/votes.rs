//! The votes of chunkservers on whether the master's log is the authoritative one.

use super::*;

const OTHER_LOG: LogPosition = LogPosition { run: 77, began: UnixMs(1), index: 99 };

fn unknown(chunk: u64) -> SealedChunk {
    SealedChunk { chunk: ChunkId(chunk), version: ChunkVersion(2), length: 1, crc: 0 }
}

fn is_outdated(f: &mut Fixture) -> bool {
    f.rig.status().outdated.is_some()
}

/// Restarts the master from its own log as an accepted backup. No chunkserver has registered yet.
fn accept_backup(f: &mut Fixture) {
    f.rig = f.rig.run_accept_backup(7).fork(Time(9_000_000_000));
    f.rig.settle();
}

#[test]
fn log_is_outdated_only_while_more_servers_vote_against_it_than_for_it() {
    let mut f = Fixture::new("aaaa", config());
    let outdated = [1, 1, 2, 3, 4].map(|server| {
        f.rig.report_sealed(server, unknown(99));
        // A later report does not change a vote.
        f.rig.block_report(server, 2, &[]);
        is_outdated(&mut f)
    });
    assert_eq!(outdated, [false, false, false, true, true]);
    assert_eq!(logged(&f.rig, "which this log does not know"), [Level::Alarm; 4]);
    assert_eq!(logged(&f.rig, "is an older copy"), [Level::Alarm]);
    let position = f.rig.master.catalog().position();
    let outdated = [1, 2, 3].map(|server| {
        f.stop(server);
        f.rig.register_restarted(server, position);
        is_outdated(&mut f)
    });
    assert_eq!(outdated, [true, false, false]);
    assert_eq!(logged(&f.rig, "it is served after all"), [Level::Info]);
}

#[test]
fn server_from_another_log_is_admitted_with_an_alarm_while_it_is_a_minority() {
    let mut f = Fixture::new("a", config());
    f.rig.register_restarted(2, Some(OTHER_LOG));
    f.rig.register_restarted(3, Some(OTHER_LOG));
    assert!(matches!(f.rig.orders(2)[..], [ToServer::Registered { .. }]));
    assert!(matches!(f.rig.orders(3)[..], [ToServer::Declined { .. }]));
    assert_eq!(logged(&f.rig, "followed a master with another log"), [Level::Alarm]);
    // Its vote stays when the master forgets the servers that are gone.
    f.add_servers("a");
    f.stop(1);
    f.rig.advance(DEAD_AFTER, &[]);
    assert!(f.rig.master.log_authority.votes_against(ServerId(3)));
}

#[test]
fn replica_of_an_open_chunk_is_evidence_of_another_log_only_if_it_is_sealed_or_newer() {
    use ReplicaState::*;
    let rows = [((Open, 1), false), ((Fenced, 1), false), ((Sealed, 1), true), ((Fenced, 2), true)];
    assert_table(&rows, |(state, version)| {
        let mut f = Fixture::new("aaa", config());
        let (_, grant) = f.rig.open_chunk("/f", 2);
        f.rig.report_state(
            1,
            SealedChunk { version: ChunkVersion(version), ..unknown(grant.chunk.0) },
            state,
        );
        f.rig.master.log_authority.votes_against(ServerId(1))
    });
}

#[test]
fn outdated_master_starts_no_background_work() {
    let mut f = Fixture::new("aaa", MasterConfig { upload_expiry_ms: 500, ..config() });
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.rig.begin_upload("/idle", false, options_with_quorum(2));
    schedule_hourly(&mut f.rig, "/");
    f.rig.open_log("/log", 2);
    f.drain(3);
    f.lose_replica(1, chunk);
    (1..=2).for_each(|server| f.rig.report_sealed(server, unknown(99)));
    f.orders.clear();
    let before = f.rig.master.applied_index();
    f.run(2_000);
    assert_eq!((f.rig.master.applied_index(), servers_of(&f.orders)), (before, Vec::new()));
}

#[test]
fn server_of_another_cluster_may_retry_only_while_this_one_has_no_server() {
    let mut rig = Rig::on(MemoryDisk::new(), config());
    rig.awaits_first = true;
    rig.settle();
    assert_eq!(rig.status().outdated, None);
    rig.register_on(1, 1, 1, Some(ClusterId(5)));
    assert!(matches!(rig.orders(1)[..], [ToServer::Declined { .. }]));
    assert!(rig.status().outdated.unwrap().contains("is this master's disk not mounted?"));
    rig.register(2, 2);
    rig.register_on(1, 1, 1, Some(ClusterId(5)));
    assert!(matches!(rig.orders(1)[..], [ToServer::Refused { .. }]));
    assert_eq!(
        (rig.status().outdated, logged(&rig, "server-1 at cs1 refused")),
        (None, [Level::Warn].into())
    );
}

#[test]
fn acceptance_of_a_backup_ends_once_a_majority_has_reported_or_the_others_count_as_dead() {
    assert_table(&[(2, Some(DEAD_AFTER)), (3, Some(STEP))], |running| {
        let mut f = Fixture::new("aaaa", config());
        (running + 1..=4).for_each(|server| f.stop(server));
        accept_backup(&mut f);
        (1..=running).for_each(|server| f.start(server));
        f.time_until(|f| !f.rig.master.catalog().is_newly_accepted())
    });
}

#[test]
fn accepted_backup_skips_the_highest_reported_id_with_one_record_at_a_time() {
    let mut f = Fixture::new("aaa", config());
    accept_backup(&mut f);
    f.start(1);
    let next = f.rig.master.catalog().next_chunk().0;
    let highest = next + (1 << 43);
    f.rig.disk_held = true;
    [next, highest, next + 1].into_iter().for_each(|chunk| f.rig.report_sealed(1, unknown(chunk)));
    assert_eq!(f.rig.master.raft.backlog(), 1);
    f.rig.release_disk();
    assert!(f.rig.master.catalog().next_chunk().0 > highest && !is_outdated(&mut f));
}
