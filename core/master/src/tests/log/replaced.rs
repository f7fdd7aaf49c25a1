//! Tests of a log in which a new leader has replaced uncommitted records.

use core::ops::Range;

use bytes::Bytes;

use super::*;
use crate::log::oplog::{Oplog, Outcome, path, segment_header, segment_name};
use crate::log::recovery::IfBlank;
use cairn_core_types::consensus::Entry;
use cairn_core_types::time::Time;

/// Small enough that a batch of three records fills a segment.
const SEGMENT_BYTES: u64 = 100;

/// Completes the log's disk operations, and returns the outcome of the last one.
fn complete(log: &mut Oplog, disk: &mut MemoryDisk) -> Outcome {
    let mut outcome = log.advance(Time::default());
    while let Some((op, request)) = outcome.disk.take() {
        outcome = log.on_disk(Time::default(), op, disk.perform(&request));
    }
    outcome
}

fn open(disk: &mut MemoryDisk) -> (Oplog, Outcome) {
    let mut log = Oplog::new(ClusterId(1), (1, Vec::new()), SEGMENT_BYTES, IfBlank::Format);
    let outcome = complete(&mut log, disk);
    (log, outcome)
}

fn write_batch(log: &mut Oplog, disk: &mut MemoryDisk, indexes: Range<u64>) {
    for index in indexes {
        log.append(Entry { index, term: 0, op: 1, payload: Bytes::from_static(b"a command") });
    }
    complete(log, disk);
    assert_eq!(log.written(), log.appended());
}

#[test]
fn uncommitted_records_do_not_hide_a_missing_segment() {
    for replaced in 2..20 {
        let mut disk = MemoryDisk::new();
        let (mut log, _) = open(&mut disk);
        write_batch(&mut log, &mut disk, 2..10);
        write_batch(&mut log, &mut disk, 10..20);
        for first in (replaced..).step_by(3).take(10) {
            write_batch(&mut log, &mut disk, first..first + 3);
        }
        let (reopened, outcome) = open(&mut disk.clone());
        assert!(outcome.opened, "{:?}", outcome.unreadable);
        assert_eq!(reopened.last(), replaced + 29);

        let segments = disk.find(".log");
        assert!(segments.len() >= 3, "{segments:?}");
        for missing in &segments[..segments.len() - 1] {
            let mut disk = disk.clone();
            disk.delete(missing);
            let (_, outcome) = open(&mut disk);
            assert!(outcome.unreadable.is_some(), "replaced from {replaced}, opened without {missing:?}");
        }
    }
}

#[test]
fn older_copy_of_a_closed_segment_is_rejected() {
    for (replaced, restarts) in (2..20).flat_map(|index| [(index, false), (index, true)]) {
        let mut disk = MemoryDisk::new();
        let (mut log, _) = open(&mut disk);
        write_batch(&mut log, &mut disk, 2..10);
        write_batch(&mut log, &mut disk, 10..20);
        let older = disk.edit(&segment_name(10)).clone();
        for index in replaced..25 {
            write_batch(&mut log, &mut disk, index..index + 1);
            if restarts {
                log = open(&mut disk).0;
            }
        }
        assert!(open(&mut disk).1.opened);
        *disk.edit(&segment_name(10)) = older;
        assert!(open(&mut disk).1.unreadable.is_some(), "replaced from {replaced}, restarts: {restarts}");
    }
}

/// Release 0.1.0 wrote such segments.
#[test]
fn segment_that_begins_with_replacements_is_replayed() {
    let mut disk = MemoryDisk::new();
    let (mut log, _) = open(&mut disk);
    write_batch(&mut log, &mut disk, 2..10);
    let mut batch = BatchWriter::new(HEADER_BYTES, HEADER_BYTES, 5);
    batch.push(1, b"a replacement");
    let data = alloc::vec![segment_header(ClusterId(1), 5), Bytes::from(batch.finish())];
    disk.perform(&DiskRequest::Write { path: path(&segment_name(5)), offset: 0, data, create: true })
        .unwrap();

    let (mut log, outcome) = open(&mut disk);
    assert!(outcome.opened, "{:?}", outcome.unreadable);
    assert_eq!(log.last(), 5);
    write_batch(&mut log, &mut disk, 6..9);
    write_batch(&mut log, &mut disk, 9..12);
    assert_eq!(open(&mut disk).0.last(), 11);
}
