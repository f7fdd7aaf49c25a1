//! Tests of a master that starts on an outdated copy of its directory.

use super::*;

/// Sends a block report and a heartbeat for each server. Returns the log positions in the master's responses.
fn positions(rig: &mut Rig, servers: &[u64]) -> Vec<Option<LogPosition>> {
    for n in servers {
        rig.block_report(*n, 1, &[]);
        rig.message(conn(*n), heartbeat(9, 0, Vec::new()));
    }
    let sent_position = |rig: &mut Rig, n: u64| {
        rig.take_messages(n).into_iter().rev().find_map(|message| match message {
            Message::ToServer(ToServer::HeartbeatAck { position, .. }) => position,
            _ => None,
        })
    };
    servers.iter().map(|n| sent_position(rig, *n)).collect()
}

fn is_readmitted(rig: &mut Rig, n: u64, followed: Option<LogPosition>) -> bool {
    rig.register_restarted(n, followed);
    rig.orders(n).iter().any(|order| matches!(order, ToServer::Registered { .. }))
}

/// Returns a copy of a master from before its last `mkdir`, the master itself, and the log position that each
/// of three servers was sent.
fn backup_and_current() -> (Rig, Rig, Vec<Option<LogPosition>>) {
    let mut current = Rig::with_servers(3);
    current.mkdir("/old").unwrap();
    let mut backup = current.fork(Time(5_000_000_000));
    backup.settle();
    current.mkdir("/new").unwrap();
    let followed = positions(&mut current, &[1, 2, 3]);
    (backup, current, followed)
}

#[test]
fn outdated_log_serves_only_status_requests() {
    let (mut backup, _, followed) = backup_and_current();
    let early = backup.mkdir("/before-anybody-came");
    assert!(matches!(early, Err(MasterError::Unavailable(_))), "the log is not confirmed yet: {early:?}");
    assert!(!is_readmitted(&mut backup, 1, followed[0]), "the server followed a longer log");
    let refused = backup.mkdir("/too-late");
    assert!(
        matches!(&refused, Err(MasterError::Outdated(reason)) if reason.contains("older copy")),
        "{refused:?}"
    );
    assert!(matches!(backup.call(MasterRequest::ClusterStatus), Ok(MasterReply::Cluster(_))));
    assert!(!is_readmitted(&mut backup, 2, followed[1]));
}

#[test]
fn uploads_and_packs_expire_only_after_a_server_has_confirmed_the_log() {
    let mut rig = Rig::with_servers(3);
    rig.config.upload_expiry_ms = 5_000;
    let (upload, _) = rig.open_chunk("/f", 2);
    rig.call(MasterRequest::BeginPack { options: options_with_quorum(2) }).unwrap();
    let pending = |rig: &Rig| {
        let catalog = rig.master.catalog();
        (catalog.upload(upload).is_some(), catalog.packs().count())
    };
    rig.restart();
    (0..60).for_each(|_| rig.advance(1_000, &[]));
    assert_eq!(pending(&rig), (true, 1), "the log may be an older copy");
    rig.register(1, 1);
    rig.advance(2_000, &[1]);
    assert_eq!(pending(&rig), (true, 1), "the other servers may still object");
    rig.advance(5_000, &[1]);
    assert_eq!(pending(&rig), (false, 0));
}

#[test]
fn current_log_is_served_despite_a_server_from_a_cloned_cluster() {
    let (_, mut current, followed) = backup_and_current();
    current.restart();
    let foreign = LogPosition { run: 77, began: UnixMs(1), index: 99 };
    assert!(!is_readmitted(&mut current, 4, Some(foreign)), "no server has confirmed this log yet");
    assert!(current.mkdir("/d").is_err());
    assert!(is_readmitted(&mut current, 1, followed[0]));
    assert!(current.mkdir("/d").is_ok(), "one server for and one against: the master serves");
    assert!(is_readmitted(&mut current, 2, followed[1]) && is_readmitted(&mut current, 3, followed[2]));
    assert!(is_readmitted(&mut current, 4, Some(foreign)), "its replicas are compared with this log");
}

#[test]
fn accepted_backup_serves_and_reuses_no_id() {
    let (backup, _, followed) = backup_and_current();
    let mut restored = backup.run_accept_backup(7).fork(Time(9_000_000_000));
    restored.settle();
    for n in [1, 2, 3] {
        assert!(is_readmitted(&mut restored, n, followed[n as usize - 1]));
    }
    assert!(restored.exists("/old") && !restored.exists("/new"));
    let younger = SealedChunk { chunk: ChunkId(1), version: ChunkVersion(2), length: 3, crc: 4 };
    restored.block_report(1, 1, &[younger]);
    restored.advance(30_000, &[1, 2, 3]);
    assert_eq!(restored.drops(1), [], "data stored after the backup is not dropped");
    let (_, grant) = restored.open_chunk("/f", 2);
    assert!(
        grant.chunk > ChunkId(1_000_000),
        "{}: the longer log allocated some of the next ids",
        grant.chunk
    );
}

#[test]
fn chunk_that_the_log_never_allocated_is_not_dropped() {
    let mut rig = Rig::with_servers(3);
    let sent = positions(&mut rig, &[2, 3]);
    assert!(sent.iter().all(Option::is_some), "{sent:?}");
    let unknown = SealedChunk { chunk: ChunkId(4_711), version: ChunkVersion(2), length: 3, crc: 0 };
    rig.block_report(1, 1, &[unknown]);
    rig.advance(30_000, &[1, 2, 3]);
    assert!(rig.orders(1).is_empty());
    assert!(rig.mkdir("/d").is_ok(), "a single deviating server does not stop the master");
    let known = SealedChunk { chunk: ChunkId(4_712), ..unknown };
    for n in [2, 3] {
        rig.report_state(n, known, ReplicaState::Sealed);
    }
    assert!(
        matches!(rig.mkdir("/e"), Err(MasterError::Outdated(_))),
        "a majority of servers shows that the log is outdated"
    );
}

#[test]
fn upload_aborted_on_an_outdated_master_keeps_its_chunk_after_the_acceptance() {
    for backup_level in [cairn_core_types::levels::QUOTAS, cairn_core_types::levels::LATEST] {
        let config = MasterConfig { max_level: backup_level, ..fast_start_config() };
        let mut rig = Rig::started(MemoryDisk::new(), config);
        (1..=3).for_each(|n| rig.register(n, n));
        let (upload, grant) = rig.open_chunk("/f", 2);
        rig.config = fast_start_config();
        rig.restart();
        rig.advance(rig.config.dead_after_ms + 1_000, &[]);
        rig.call(MasterRequest::AbortUpload { upload }).unwrap();

        let mut restored = rig.run_accept_backup(7).fork(Time(9_000_000_000));
        restored.settle();
        let completed = SealedChunk { chunk: grant.chunk, version: ChunkVersion(2), length: 3, crc: 4 };
        for n in 1..=3 {
            assert!(is_readmitted(&mut restored, n, None));
            restored.block_report(n, 1, &[completed]);
        }
        restored.advance(30_000, &[1, 2, 3]);
        assert_eq!(restored.drops(1), []);
        restored.mkdir("/served").unwrap();
    }
}
