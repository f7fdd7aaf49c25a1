//! Tests of a disk that stops completing operations. It is always that of volume 1, of two.

use super::*;
use crate::ChunkserverCall;

/// The disk timeout, and the time until the next two ticks.
const UNTIL_HUNG_MS: u64 = 4_100;
const BYTES: &[u8] = b"acknowledged";

fn server() -> Server {
    let mut server = Server::with_volumes(2, |config| config.disk_timeout_ms = 2_000);
    server.volume = 1;
    server
}

/// Returns a server with a sealed replica on the volume that hangs, and a read that has waited for it.
fn hung_with_sealed() -> Server {
    let mut server = server();
    server.store(5, BYTES);
    server.hangs_after = Some((1, 0));
    server.read(2, V2, 0..4);
    server.pass(UNTIL_HUNG_MS);
    server
}

fn respond(server: &mut Server) {
    server.release_if_any();
    server.pass(4_000);
    assert_eq!(server.status(1).condition, Some(VolumeCondition::Good));
}

fn last_report(server: &Server) -> Vec<(u64, ReplicaState)> {
    let report = server.to_master.iter().rev().find_map(|message| match message {
        FromServer::BlockReport { replicas, .. } => Some(replicas),
        _ => None,
    });
    report.expect("a block report").iter().map(|replica| (replica.chunk.0, replica.state)).collect()
}

fn read_errors(server: &mut Server) -> Vec<Option<ChunkError>> {
    let error = |(_, message)| match message {
        Message::Read(ReadMessage::Reply { result, .. }) => Some(result.err()),
        _ => None,
    };
    server.take_messages().into_iter().filter_map(error).collect()
}

fn copy_results(server: &mut Server) -> Vec<bool> {
    let is_success = |message| match message {
        FromServer::CopyDone { error, .. } => Some(error.is_none()),
        _ => None,
    };
    server.to_master.drain(..).filter_map(is_success).collect()
}

/// Returns the number of files in a directory of volume 1.
fn files_in(server: &mut Server, directory: &str) -> usize {
    match server.disk.perform(&DiskRequest::List(DiskPath::new(1, directory))) {
        Ok(cairn_core_types::disk::DiskOk::Entries(entries)) => entries.len(),
        _ => 0,
    }
}

#[test]
fn hung_volume_leaves_the_reports_and_returns_with_its_replicas() {
    let mut server = hung_with_sealed();
    assert_eq!(last_report(&server), []);
    server.read(3, V2, 0..4);
    assert!(matches!(
        read_errors(&mut server)[..],
        [Some(ChunkError::NotReady(_)), Some(ChunkError::NotReady(_))]
    ));
    let status = server.status(1);
    assert_eq!((status.condition, status.writable), (Some(VolumeCondition::Hung), false));
    assert!(server.status(0).writable);
    assert_eq!((server.metric("volume_hung"), server.metric("volume_ready")), (1, 0));
    assert!(server.machine.readiness().unwrap_err().contains("hangs"));
    respond(&mut server);
    assert_eq!(last_report(&server), [(5, ReplicaState::Sealed)]);
    server.read(3, V2, 0..4);
    assert_eq!(read_errors(&mut server), [None]);
    assert_eq!(server.machine.damage_found(), 0);
}

#[test]
fn hung_volume_gets_no_further_operations() {
    let mut server = hung_with_sealed();
    server.write(6, 4, Durability::Sync);
    assert_eq!(server.state(6), None);
    let in_flight = server.machine.cx.out.in_flight().count();
    server.pass(600_000);
    assert_eq!(server.machine.cx.out.in_flight().count(), in_flight);
}

#[test]
fn late_write_is_not_acknowledged_after_its_stream_has_failed() {
    let mut server = server();
    server.hangs_after = Some((1, 0));
    server.write(5, 4, Durability::Sync);
    server.pass(UNTIL_HUNG_MS);
    server.release();
    server.pass(4_000);
    let upstream: Vec<Message> = server
        .take_messages()
        .into_iter()
        .filter(|(to, _)| *to == conn(1))
        .map(|(_, message)| message)
        .collect();
    assert!(matches!(upstream[..], [Message::Append(AppendMessage::Failed { .. })]), "{upstream:?}");
}

#[test]
fn paused_process_does_not_blame_its_disk() {
    let mut server = server();
    server.hangs_after = Some((1, 0));
    server.write(5, 4, Durability::Sync);
    server.now = server.now + Span::from_ms(600_000);
    server.input(Input::Wake);
    assert!(!server.machine.is_volume_hung(1));
}

#[test]
fn hung_volume_does_not_hold_up_a_shutdown() {
    let mut server = hung_with_sealed();
    server.call(ChunkserverCall::Shutdown);
    assert_eq!(server.count("exit"), 1);
}

#[test]
fn volume_that_hangs_at_startup_does_not_keep_the_other_from_serving() {
    for completed in [0, 1, 4, 9] {
        let mut server = server();
        server.hangs_after = Some((1, completed));
        server.restart();
        server.pass(25_000);
        assert!(!server.machine.has_recovered(), "{completed}");
        server.pass(10_000);
        assert!(server.status(0).writable, "{completed}");
        server.release();
        server.pass(2_000);
        assert_eq!(server.status(1).condition, Some(VolumeCondition::Failed), "{completed}");
    }
}

/// Returns a server for each point at which the disk can hang during `work`.
fn hung_at_each_step(prepare: Step, work: Step) -> impl Iterator<Item = Server> {
    (0..).map_while(move |completed| {
        let mut server = server();
        prepare(&mut server);
        server.hangs_after = Some((1, completed));
        work(&mut server);
        if server.machine.cx.out.watch.is_idle() {
            assert!(completed > 3);
            return None;
        }
        server.pass(UNTIL_HUNG_MS);
        Some(server)
    })
}

fn fence_and_seal(server: &mut Server) {
    server.fence(5);
    server.seal(5, BYTES);
}

fn write_alone(server: &mut Server) {
    server.write_alone(5, Durability::Sync, BYTES);
}

#[test]
fn copy_to_the_other_volume_overtakes_a_job_at_any_step() {
    let stuck_copy = |server: &mut Server| {
        server.copy_to(1, sealed(5, BYTES), false);
        server.serve_all(BYTES);
    };
    let write_and_seal = |server: &mut Server| {
        write_alone(server);
        fence_and_seal(server);
    };
    // Later steps of a copy change the replica's files, and are not overtaken.
    let copies = hung_at_each_step(|_| {}, stuck_copy).take(7);
    for (step, mut server) in hung_at_each_step(|_| {}, write_and_seal).chain(copies).enumerate() {
        assert!(!copy_results(&mut server).contains(&true), "{step}");
        server.copy_to(0, sealed(5, BYTES), false);
        server.serve_all(BYTES);
        assert_eq!(copy_results(&mut server), [true], "{step}");
        let mut crashed = server.clone();
        respond(&mut server);
        assert_eq!([files_in(&mut server, "chunks/05"), files_in(&mut server, "staging")], [0, 0], "{step}");
        crashed.hangs_after = None;
        for mut server in [server, crashed] {
            server.power_cycle();
            server.read(2, V2, 0..4);
            assert_eq!(read_errors(&mut server), [None], "{step}");
        }
    }
}

#[test]
fn parked_job_continues_if_the_copy_fails() {
    for (step, mut server) in hung_at_each_step(write_alone, fence_and_seal).enumerate() {
        server.copy_to(0, sealed(5, BYTES), false);
        // The job's result arrives while it is parked.
        server.release();
        server.serve_all(b"other bytes!");
        assert_eq!(copy_results(&mut server), [false], "{step}");
        respond(&mut server);
        assert_eq!(last_report(&server), [(5, ReplicaState::Sealed)], "{step}");
        assert_eq!(server.table_size("orders"), 0, "{step}");
    }
}
