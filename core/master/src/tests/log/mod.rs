//! The operation log: format, restart, torn tail, damage, missing parts, exactly once.

mod checkpoint;
mod disk_steps;
mod replaced;
mod salvage;

use proptest::prelude::{Just, Strategy, any, prop_assert, prop_oneof, proptest};

use super::*;
use crate::log::identity;
use cairn_core_types::log::{BatchWriter, HEADER_BYTES, Scan};

const FIRST_SEGMENT: &str = "master-00000000000000000001.log";

#[derive(Clone, Debug)]
enum Action {
    Mkdir,
    Disk(u8),
    Pass(u16),
    Crash(u8),
    PowerLoss(u8),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => Just(Action::Mkdir),
        6 => (1_u8..6).prop_map(Action::Disk),
        1 => (0_u16..1_500).prop_map(Action::Pass),
        1 => (0_u8..2).prop_map(Action::Crash),
        1 => any::<u8>().prop_map(Action::PowerLoss),
    ]
}

proptest! {
    /// Every acknowledged change survives any crash, and the log can always be reopened.
    #[test]
    fn acknowledged_changes_survive_crashes(actions in proptest::collection::vec(action(), 0..80)) {
        let config =
            MasterConfig { log_segment_bytes: 500, checkpoint_bytes: 700, ..MasterConfig::default() };
        let mut rig = Rig::started(MemoryDisk::new(), config);
        let mut pending = Vec::new();
let mut acknowledged = Vec::new();
        for (n, action) in actions.into_iter().enumerate() {
            rig.disk_held = true;
            match action {
                Action::Mkdir => {
                    let path = format!("/{n}");
                    pending.push((rig.send_request(mkdir(&path)), path));
                }
                Action::Disk(steps) => (0..steps).for_each(|_| rig.step_disk()),
                Action::Pass(ms) => rig.advance(ms.into(), &[]),
                Action::Crash(completed) => rig.crash(completed.into()),
                Action::PowerLoss(surviving) => rig.power_loss(surviving.into()),
            }
            pending.retain(|(request, path)| {
                let answer = rig.take_result(*request);
                if answer == Some(Ok(MasterReply::Done)) {
                    acknowledged.push(path.clone());
                }
                answer.is_none()
            });
            prop_assert!(rig.halted.is_none(), "{:?}", rig.halted);
        }
        rig.power_loss(0);
        prop_assert!(rig.master.is_ready(), "{:?}", rig.halted);
        for path in acknowledged {
            prop_assert!(rig.exists(&path), "{} was acknowledged", path);
        }
    }
}

#[test]
fn a_blank_directory_is_formatted_and_read_again() {
    let mut rig = Rig::new();
    assert!(rig.master.is_ready());
    assert!(rig.files("cairn-master").contains(&"cairn-master".into()));
    let cluster = rig.master.catalog().cluster();
    assert_eq!(rig.mkdir("/a"), Ok(MasterReply::Done));
    let applied = rig.master.applied_index();
    let epoch = rig.master.catalog().epoch();
    rig.restart();
    assert_eq!(rig.master.catalog().cluster(), cluster);
    assert_eq!(rig.master.catalog().epoch(), epoch + 1);
    assert_eq!(rig.master.applied_index(), applied + 1);
    assert!(rig.exists("/a"));
}

#[test]
fn formatting_survives_a_crash_after_every_operation() {
    for steps in 0..24 {
        let mut rig = Rig::on(MemoryDisk::new(), Default::default());
        rig.disk_held = true;
        rig.settle();
        for _ in 0..steps {
            rig.step_disk();
        }
        rig.crash(steps % 2);
        assert!(rig.master.is_ready(), "after {steps} operations: {:?}", rig.halted);
        assert_eq!(rig.mkdir("/a"), Ok(MasterReply::Done));
        rig.restart();
        assert!(rig.exists("/a"));
    }
}

#[test]
fn no_change_is_acknowledged_before_its_sync() {
    let mut rig = Rig::new();
    // The first change starts a new segment, whose batches carry the commit index.
    rig.mkdir("/first").unwrap();
    rig.disk_held = true;
    let request = rig.send_request(mkdir("/a"));
    assert_eq!(rig.take_result(request), None);
    rig.step_disk();
    assert_eq!(rig.take_result(request), None, "written, not synced");
    rig.step_disk();
    assert_eq!(rig.take_result(request), Some(Ok(MasterReply::Done)));
}

#[test]
fn concurrent_changes_share_a_sync() {
    let mut rig = Rig::new();
    // The first change starts a new segment, whose batches carry the commit index.
    rig.mkdir("/first").unwrap();
    rig.disk_held = true;
    let requests: Vec<u64> = (0..50).map(|n| rig.send_request(mkdir(&format!("/{n}")))).collect();
    for _ in 0..4 {
        rig.step_disk();
    }
    for request in requests {
        assert_eq!(rig.take_result(request), Some(Ok(MasterReply::Done)));
    }
}

#[test]
fn a_retry_gets_the_first_outcome_even_after_a_restart() {
    let mut rig = Rig::new();
    let body = mkdir("/a");
    rig.disk_held = true;
    rig.send_numbered(50, body.clone());
    rig.send_numbered(50, body.clone());
    rig.release_disk();
    assert_eq!(rig.take_result(50), Some(Ok(MasterReply::Done)));
    rig.send_numbered(50, body.clone());
    assert_eq!(rig.take_result(50), Some(Ok(MasterReply::Done)));
    rig.restart();
    rig.send_numbered(50, body.clone());
    assert_eq!(rig.take_result(50), Some(Ok(MasterReply::Done)));
    rig.send_numbered(51, body);
    assert!(matches!(rig.take_result(51), Some(Err(MasterError::AlreadyExists(_)))));
}

#[test]
fn torn_tail_is_truncated_and_acknowledged_changes_survive() {
    let mut rig = Rig::new();
    rig.mkdir("/kept").unwrap();
    let durable = rig.disk.edit(FIRST_SEGMENT).len();
    rig.disk_held = true;
    rig.send_request(mkdir("/torn"));
    rig.step_disk();
    let whole = rig.disk.edit(FIRST_SEGMENT).len();
    for cut in durable..whole {
        let mut disk = rig.disk.clone();
        disk.edit(FIRST_SEGMENT).truncate(cut);
        let mut restarted = Rig::started(disk, rig.config.clone());
        assert!(restarted.master.is_ready(), "cut at {cut}: {:?}", restarted.halted);
        assert!(restarted.exists("/kept"));
        assert!(!restarted.exists("/torn"));
        assert!(
            cut + 1 < whole || logged(&restarted, "invalid bytes at the end of the log") == [Level::Warn]
        );
        restarted.mkdir("/later").unwrap();
        restarted.restart();
        assert!(restarted.exists("/later"));
    }
}

fn all_files(disk: &MemoryDisk) -> Vec<(Vec<u8>, DiskPath)> {
    disk.find("").into_iter().map(|path| (disk.contents(&path), path)).collect()
}

#[test]
fn flipped_bit_before_the_end_marker_halts_and_names_the_file() {
    let mut rig = Rig::new();
    rig.mkdir("/a").unwrap();
    rig.advance(1_500, &[]);
    let mark = rig.disk.edit(FIRST_SEGMENT).len() - 25;
    for at in (0..mark).step_by(7) {
        let mut disk = rig.disk.clone();
        disk.edit(FIRST_SEGMENT)[at] ^= 0x10;
        let restarted = Rig::started(disk.clone(), rig.config.clone());
        let (reason, failed) = restarted.halted.clone().expect("a refusal to start");
        assert!(failed && reason.contains(FIRST_SEGMENT), "{reason}");
        assert_eq!(all_files(&restarted.disk), all_files(&disk), "nothing may be changed");
    }
}

#[test]
fn missing_damaged_or_foreign_log_files_prevent_startup() {
    let config = MasterConfig { log_segment_bytes: 300, ..Default::default() };
    let mut rig = Rig::started(MemoryDisk::new(), config.clone());
    for n in 0..12 {
        rig.mkdir(&format!("/{n}")).unwrap();
    }
    let segments = rig.files(".log");
    assert!(segments.len() >= 3, "{segments:?}");
    rig.restart();
    assert!(rig.master.is_ready() && rig.exists("/11"));
    let assert_startup_fails = |disk: MemoryDisk| {
        let restarted = Rig::started(disk, config.clone());
        assert!(restarted.halted.as_ref().is_some_and(|(_, failed)| *failed), "must refuse");
    };
    for missing in segments[..segments.len() - 1].iter().chain([&"cairn-master".into()]) {
        let mut disk = rig.disk.clone();
        disk.delete(&DiskPath::new(0, missing));
        assert_startup_fails(disk);
    }
    let mut cut = rig.disk.clone();
    let first = cut.edit(FIRST_SEGMENT).len();
    cut.edit(FIRST_SEGMENT).truncate(first - 1);
    assert_startup_fails(cut);
    let mut foreign = rig.disk.clone();
    foreign.edit(FIRST_SEGMENT)[8] = 9;
    assert_startup_fails(foreign);
    let mut mixed = rig.disk.clone();
    *mixed.edit("cairn-master") = identity::encode(ClusterId(4_711));
    assert_startup_fails(mixed);
    let index = rig.master.applied_index();
    let last = &segments[segments.len() - 1];
    let mut corrupt = rig.disk.clone();
    corrupt.edit(last)[3] ^= 1;
    assert_startup_fails(corrupt);
    let mut newer = rig.disk.clone();
    let log = newer.edit(last);
    let mut batch = BatchWriter::new(log.len() as u64, log.len() as u64, index + 1);
    batch.push(250, b"of a later release");
    log.extend_from_slice(&batch.finish());
    assert_startup_fails(newer);
    let mut volume = MemoryDisk::new();
    volume.write(&DiskPath::new(0, "cairn-volume"), 0, &[]);
    assert_startup_fails(volume);
    let mut torn = rig.disk.clone();
    torn.write(&DiskPath::new(0, &format!("master-{:020}.log", index + 1)), 0, &[b'C'; 5]);
    assert!(torn.edit(last).len() as u64 > HEADER_BYTES);
    let mut restarted = Rig::on(torn, config.clone());
    restarted.requests = 1_000;
    restarted.settle();
    assert!(restarted.master.is_ready() && restarted.exists("/11"), "{:?}", restarted.halted);
    restarted.mkdir("/after").unwrap();
    restarted.restart();
    assert!(restarted.exists("/after"), "{:?}", restarted.halted);
}

#[test]
fn disk_error_halts_the_master_without_a_response() {
    let mut rig = Rig::new();
    rig.disk_held = true;
    let request = rig.send_request(mkdir("/a"));
    rig.step_disk();
    rig.fail_disk(DiskError::Io("gone".into()));
    assert_eq!(rig.take_result(request), None);
    assert!(rig.halted.is_some_and(|(_, failed)| failed));
}

#[test]
fn full_disk_blocks_changes_but_not_reads() {
    let config = MasterConfig { log_segment_bytes: 500, ..MasterConfig::default() };
    let mut rig = Rig::started(MemoryDisk::new(), config);
    rig.mkdir("/before").unwrap();
    rig.disk_held = true;
    for round in 0..8 {
        let path = format!("/{round}");
        let blocked = rig.send_request(mkdir(&path));
        rig.fail_disk(DiskError::NoSpace);
        assert_eq!(rig.take_result(blocked), None);
        let refused = rig.send_request(mkdir("/refused"));
        assert!(matches!(rig.take_result(refused), Some(Err(MasterError::Busy(_)))));
        let read = rig.send_request(stat("/before"));
        assert!(matches!(rig.take_result(read), Some(Ok(_))), "reads continue");
        rig.advance(1_100, &[]);
        rig.fail_disk(DiskError::NoSpace);
        rig.advance(1_100, &[]);
        while rig.take_result(blocked).is_none() {
            rig.step_disk();
        }
        rig.advance(1_100, &[]);
        while !rig.held.is_empty() {
            rig.step_disk();
        }
    }
    rig.disk_held = false;
    rig.power_loss(0);
    assert!(rig.halted.is_none() && !rig.exists("/refused"));
    assert!(
        (0..8).all(|round| rig.exists(&format!("/{round}"))),
        "the delayed changes were eventually written"
    );
}

#[test]
fn full_disk_does_not_block_copy_or_seal_orders() {
    let (mut rig, sealed) = file_on_three(4);
    rig.disk_held = true;
    rig.send_request(mkdir("/waits"));
    rig.fail_disk(DiskError::NoSpace);
    let fenced = SealedChunk { version: ChunkVersion(1), crc: 0, ..sealed };
    rig.report_state(2, fenced, ReplicaState::Fenced);
    let seal = ToServer::Seal { base: fenced.version, sealed };
    assert_eq!(rig.orders(2), core::slice::from_ref(&seal));
    // Server 3 dies meanwhile.
    for _ in 0..18 {
        rig.advance(1_100, &[1, 2, 4]);
        rig.fail_disk(DiskError::NoSpace);
    }
    let refused = rig.send_request(mkdir("/refused"));
    assert!(matches!(rig.take_result(refused), Some(Err(MasterError::Busy(_)))), "it is still full");
    assert!(rig.orders(2).contains(&seal), "the first order may be lost");
    let copies = rig.orders(4);
    assert!(matches!(copies[..], [ToServer::Copy { sealed: s, .. }] if s == sealed), "{copies:?}");
}

/// Starts a master on a disk where each write first fails for lack of space, until it is ready or halts.
/// Returns the number of failed writes.
fn start_on_a_full_disk(disk: MemoryDisk) -> (Rig, usize) {
    let mut rig = Rig::on(disk, MasterConfig::default());
    rig.requests = 1_000;
    rig.disk_held = true;
    rig.settle();
    let mut full = 0;
    let mut tried = false;
    while !rig.master.is_ready() && rig.halted.is_none() {
        let writes = matches!(rig.held.front(), Some((_, DiskRequest::Write { .. })));
        if !writes || tried {
            tried = false;
            rig.step_disk();
            continue;
        }
        full += 1;
        tried = true;
        rig.fail_disk(DiskError::NoSpace);
        let request = rig.send_request(stat("/kept"));
        let answer = rig.take_result(request);
        assert!(
            matches!(&answer, Some(Err(MasterError::Unavailable(reason))) if reason.contains("no space"))
                || rig.halted.is_some(),
            "{answer:?}"
        );
        rig.advance(1_100, &[]);
    }
    rig.release_disk();
    (rig, full)
}

#[test]
fn a_master_that_starts_on_a_full_disk_waits_for_space() {
    let mut rig = Rig::new();
    rig.mkdir("/kept").unwrap();
    let mut torn = rig.disk.clone();
    let index = rig.master.applied_index();
    torn.write(&DiskPath::new(0, &format!("master-{:020}.log", index + 1)), 0, &[b'C'; 5]);
    for disk in [rig.disk.clone(), torn] {
        let (mut restarted, full) = start_on_a_full_disk(disk);
        assert!(full >= 2, "the end of the log is rewritten, and the start record is appended");
        assert!(restarted.exists("/kept"), "{:?}", restarted.halted);
        restarted.mkdir("/after").unwrap();
        restarted.restart();
        assert!(restarted.exists("/kept") && restarted.exists("/after"), "{:?}", restarted.halted);
    }
    let (blank, _) = start_on_a_full_disk(MemoryDisk::new());
    assert!(blank.halted.is_some_and(|(reason, failed)| failed && reason.contains("no space")));
}

#[test]
fn a_master_whose_disk_is_full_can_be_stopped() {
    let mut rig = Rig::new();
    rig.disk_held = true;
    rig.send_request(mkdir("/a"));
    rig.fail_disk(DiskError::NoSpace);
    rig.shutdown();
    assert!(rig.halted.as_ref().is_some_and(|(_, failed)| !failed));
    rig.restart();
    assert!(rig.master.is_ready() && !rig.exists("/a"));
}

#[test]
fn restart_makes_records_of_a_failed_sync_durable() {
    let mut rig = Rig::new();
    rig.mkdir("/before").unwrap();
    rig.disk_held = true;
    rig.send_request(mkdir("/doubtful"));
    rig.step_disk();
    rig.disk.fail_sync();
    rig.fail_disk(DiskError::Io("gone".into()));
    rig.restart();
    assert!(rig.exists("/doubtful"), "the record was written, and is visible from now on: {:?}", rig.halted);
    rig.mkdir("/after").unwrap();
    rig.power_loss(0);
    for path in ["/before", "/doubtful", "/after"] {
        assert!(rig.exists(path), "{path}: {:?}", rig.halted);
    }
}

#[test]
fn master_that_is_closing_its_log_admits_no_chunkserver() {
    let mut rig = Rig::new();
    rig.disk_held = true;
    rig.send_request(mkdir("/a"));
    rig.shutdown();
    assert!(rig.halted.is_none());
    rig.register(1, 1);
    assert!(rig.closed.contains(&conn(1)) && rig.take_messages(1).is_empty());
}

#[test]
fn shutdown_completes_writes_in_flight() {
    let mut rig = Rig::new();
    // The first change starts a new segment, whose batches carry the commit index.
    rig.mkdir("/first").unwrap();
    rig.disk_held = true;
    let request = rig.send_request(mkdir("/a"));
    rig.shutdown();
    assert!(rig.halted.is_none());
    let late = rig.send_request(mkdir("/b"));
    assert!(matches!(rig.take_result(late), Some(Err(MasterError::Unavailable(_)))));
    rig.release_disk();
    assert_eq!(rig.take_result(request), Some(Ok(MasterReply::Done)));
    assert_eq!(rig.halted.as_ref().map(|(_, failed)| *failed), Some(false));
    let mut scan = Scan::new(1);
    let last = rig.files("master-0").pop().expect("a segment");
    scan.feed(&rig.disk.edit(&last)[HEADER_BYTES as usize..]);
    assert!(
        scan.finish().is_ok_and(|end| end.ends_with_end_marker),
        "corruption of the last batch can be distinguished from a torn write"
    );
    rig.restart();
    assert!(rig.exists("/a") && !rig.exists("/b"));
}

#[test]
fn requests_during_recovery_are_told_to_wait() {
    let mut rig = Rig::on(MemoryDisk::new(), Default::default());
    rig.disk_held = true;
    rig.settle();
    assert!(matches!(rig.mkdir("/a"), Err(MasterError::Unavailable(_))));
}
