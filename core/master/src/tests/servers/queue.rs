//! The order in which chunkservers' messages enter the master's mailbox.

use super::*;
use crate::SessionQueue;

fn page(report: u64, replicas: usize) -> FromServer {
    let sealed = SealedChunk { chunk: ChunkId(1), version: ChunkVersion(2), length: 0, crc: 0 };
    FromServer::BlockReport {
        report,
        replicas: alloc::vec![replica(1, sealed, ReplicaState::Sealed); replicas],
        last: true,
    }
}

#[test]
fn one_page_is_admitted_at_a_time_and_only_heartbeats_overtake_it() {
    let mut queue = SessionQueue::default();
    let beat = heartbeat(1, 0, Vec::new());
    let other = FromServer::ReportReady;
    assert_eq!(queue.push('a', page(1, 0)), Some(page(1, 0)));
    for (connection, message) in
        [('a', page(2, 0)), ('a', other.clone()), ('a', page(3, 0)), ('b', page(4, 0))]
    {
        assert_eq!(queue.push(connection, message), None);
    }
    assert_eq!(queue.push('a', beat.clone()), Some(beat));
    assert_eq!(queue.push('c', other.clone()), Some(other.clone()));
    assert_eq!(queue.release(), Some(('a', Vec::from([page(2, 0), other]))));
    assert_eq!(queue.release(), Some(('b', Vec::from([page(4, 0)]))));
    assert_eq!(queue.release(), Some(('a', Vec::from([page(3, 0)]))));
    assert!(queue.is_busy());
    assert_eq!((queue.release(), queue.is_busy()), (None, false));
}

#[test]
fn registrations_go_before_pages() {
    let mut queue = SessionQueue::default();
    let register = super::sessions::registration(1, 0, Vec::new());
    queue.push('a', page(1, 0));
    queue.push('a', page(2, 0));
    assert_eq!(queue.push('b', register.clone()), None);
    assert_eq!(queue.release(), Some(('b', Vec::from([register]))));
}

#[test]
fn full_queue_stops_only_the_sessions_with_a_backlog_until_one_ends() {
    let mut queue = SessionQueue::default();
    queue.push('a', page(1, 0));
    queue.push('b', page(2, 0));
    assert!(!queue.is_full(&'b'));
    queue.push('a', page(3, 4_000_000));
    assert_eq!(['a', 'b', 'c'].map(|connection| queue.is_full(&connection)), [true, true, false]);
    queue.remove(&'a');
    assert!(!queue.is_full(&'b'));
    assert_eq!([queue.release(), queue.release()], [Some(('b', Vec::from([page(2, 0)]))), None]);
}
