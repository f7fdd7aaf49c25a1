//! Tests of small records that are journaled while their chunk write is in flight.

use super::*;
use cairn_core_types::limits::JOURNAL_BATCH_BYTES;

const CHUNK_WRITE: &str = "write data5";
const JOURNAL_SYNC: &str = "sync journal";

/// Returns the only replica of chunk 5, with "first" acknowledged and " second" held up by the operations
/// `held`.
fn with_held_record(held: &[&'static str]) -> Server {
    let mut s = Server::with(|config| {
        config.small_write_bytes = 600;
        config.journal_bytes = 4_096;
    });
    s.write_alone(5, Durability::Sync, b"first");
    s.hold_only(held);
    s.append(5, 2, 5, b" second");
    s
}

/// Makes the volume sync and the journal rewrite run that could release the record too early.
fn write_back_and_rewrite(s: &mut Server) {
    s.pass(ChunkserverConfig::default().lazy_sync_ms + 1_000);
    s.machine.store.journals[0].request_rewrite();
    s.write_alone(6, Durability::Sync, b"other");
}

fn assert_recovers(mut s: Server, bytes: &[u8]) {
    s.power_cycle();
    assert_eq!(s.machine.replica(CHUNK).map(|view| view.ready), Some(bytes.len() as u64));
    assert_ne!(s.state(5), Some(ReplicaState::Damaged));
    let path = s.path("data5");
    assert_eq!(s.disk.contents(&path), bytes);
}

#[test]
fn ready_waits_for_the_chunk_write_and_the_journal_in_either_order() {
    for [first, second] in [[CHUNK_WRITE, JOURNAL_SYNC], [JOURNAL_SYNC, CHUNK_WRITE]] {
        let mut s = with_held_record(&[CHUNK_WRITE, JOURNAL_SYNC]);
        assert!(s.has_started(CHUNK_WRITE) && s.has_started(JOURNAL_SYNC));
        s.complete(first);
        assert_eq!(s.sent(), NONE, "after {first}");
        s.complete(second);
        assert_eq!(s.sent(), ["c1 committed 12 record 2 everywhere 12"]);
    }
}

#[test]
fn reads_do_not_depend_on_the_unwritten_record() {
    let mut s = with_held_record(&[CHUNK_WRITE]);
    s.read(2, V1, 0..5);
    s.read(3, V1, 0..12);
    let served = |(_, message): &(Peer, Message)| {
        matches!(message, Message::Read(ReadMessage::Reply { result: Ok(_), .. }))
    };
    assert_eq!(s.take_messages().iter().map(served).collect::<Vec<_>>(), [true, false]);
    assert_eq!(s.state(5), Some(ReplicaState::Open));
}

#[test]
fn journal_keeps_a_record_whose_write_ends_after_a_volume_sync_and_a_rewrite() {
    let mut s = with_held_record(&[CHUNK_WRITE]);
    write_back_and_rewrite(&mut s);
    s.release();
    assert_eq!(s.sent(), ["c1 committed 12 record 2 everywhere 12"]);
    assert_recovers(s, b"first second");
}

#[test]
fn replica_is_sealed_durably_without_a_record_whose_write_failed() {
    for error in [DiskError::NoSpace, io_error()] {
        let mut s = with_held_record(&[CHUNK_WRITE]);
        s.fail_held(CHUNK_WRITE, error);
        s.release_if_any();
        assert!(s.sent().iter().all(|message| !message.contains("committed")));
        s.fence(5);
        s.seal(5, b"first");
        assert_eq!(s.state(5), Some(ReplicaState::Sealed));
        assert_recovers(s, b"first");
    }
}

#[test]
fn restart_does_not_need_to_write_a_record_whose_write_failed() {
    let mut s = with_held_record(&[CHUNK_WRITE]);
    s.fail_held(CHUNK_WRITE, io_error());
    s.release_if_any();
    assert_recovers(s, b"first");
}

#[test]
fn failed_write_of_a_record_that_fills_a_journal_batch_leaves_the_replica_intact() {
    let mut s = Server::with(|config| config.small_write_bytes = 2 * JOURNAL_BATCH_BYTES.get() as u64);
    s.write_alone(5, Durability::Sync, b"first");
    s.hold_only(&[CHUNK_WRITE, JOURNAL_SYNC]);
    s.append(5, 2, 5, &vec![7; JOURNAL_BATCH_BYTES.get()]);
    s.fail_held(CHUNK_WRITE, io_error());
    s.release_if_any();
    assert_recovers(s, b"first");
}
