//! Tests of the exact disk operations of the log, of checkpoints and of recovery, without a master around
//! them.

mod checkpoints;
mod recovery;
mod writer;

use alloc::vec;
use core::ops::Range;

use bytes::Bytes;

use super::*;
use crate::log::checkpoint as files;
use crate::log::oplog::{Oplog, Outcome, path, segment_name};
use crate::log::recovery::{IfBlank, segment_index};
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::consensus::Entry;

const CLUSTER: ClusterId = ClusterId(7);
/// The payload of each record. It is larger than a small segment, so that each batch fills one.
const RECORD_BYTES: usize = 300;
const SMALL_SEGMENTS: u64 = 200;
const ONE_SEGMENT: u64 = u64::MAX;
const NO_REQUESTS: [&str; 0] = [];

fn at(ms: u64) -> Time {
    Time::ZERO + Span::from_ms(ms)
}

/// Describes a request, with the leading zeros of file names removed.
fn describe(request: &DiskRequest) -> String {
    let name = |path: &DiskPath| match segment_index(&path.name) {
        Some(index) => format!("segment-{index}"),
        None => match path.name.strip_prefix("checkpoint-") {
            Some(rest) => rest.trim_start_matches('0').to_string(),
            None => path.name.to_string(),
        },
    };
    match request {
        DiskRequest::List(_) => "list".into(),
        DiskRequest::SyncDir(_) => "sync directory".into(),
        DiskRequest::Read { path, .. } => format!("read {}", name(path)),
        DiskRequest::Write { path, .. } => format!("write {}", name(path)),
        DiskRequest::Sync(path) => format!("sync {}", name(path)),
        DiskRequest::Truncate { path, .. } => format!("truncate {}", name(path)),
        DiskRequest::Remove(path) => format!("remove {}", name(path)),
        DiskRequest::Rename { from, to } => format!("rename {} {}", name(from), name(to)),
        other => panic!("{other:?}"),
    }
}

/// Returns a catalog that has applied `records` records.
fn catalog_at(records: u64) -> Catalog {
    let mut catalog = Catalog::default();
    for index in 1..=records {
        let change = if index == 1 { Change::Format { cluster: CLUSTER } } else { Change::RecordTime {} };
        catalog.apply(&Command { origin: None, at: UnixMs(index), change, client_time: None });
    }
    catalog
}

/// A log on a disk in memory.
struct Fixture {
    log: Oplog,
    disk: MemoryDisk,
    now: Time,
    /// The outcomes of the last run.
    outcomes: Vec<Outcome>,
    /// Requests whose description starts with this text fail with this error.
    fault: Option<(&'static str, DiskError)>,
}

impl Fixture {
    /// Returns a log whose recovery has not started.
    fn on(disk: MemoryDisk, segment_bytes: u64) -> Fixture {
        let log = Oplog::new(CLUSTER, (1, Vec::new()), segment_bytes, IfBlank::Format);
        Fixture { log, disk, now: at(0), outcomes: Vec::new(), fault: None }
    }

    /// Returns an idle log with the records 1 to `last`, each in its own batch.
    fn with_records(last: u64, segment_bytes: u64) -> Fixture {
        let mut fixture = Fixture::on(MemoryDisk::new(), segment_bytes);
        fixture.run();
        for index in 2..=last {
            fixture.write(index..index + 1);
        }
        fixture
    }

    fn restarted(&self) -> Fixture {
        Fixture::on(self.disk.clone(), ONE_SEGMENT)
    }

    fn perform(&mut self, request: &DiskRequest) -> cairn_core_types::disk::DiskResult {
        match &self.fault {
            Some((text, error)) if describe(request).starts_with(text) => Err(error.clone()),
            _ => self.disk.perform(request),
        }
    }

    /// Runs the log until it waits, and returns its requests.
    fn run(&mut self) -> Vec<String> {
        self.outcomes = vec![self.log.advance(self.now)];
        let mut requests = Vec::new();
        while let Some((op, request)) = self.outcome().disk.clone() {
            requests.push(describe(&request));
            let result = self.perform(&request);
            self.outcomes.push(self.log.on_disk(self.now, op, result));
        }
        requests
    }

    fn run_at(&mut self, ms: u64) -> Vec<String> {
        self.now = at(ms);
        self.run()
    }

    fn outcome(&self) -> &Outcome {
        self.outcomes.last().unwrap()
    }

    fn append(&mut self, indexes: Range<u64>, bytes: usize) {
        for index in indexes {
            self.log.append(Entry { index, term: 0, op: 1, payload: Bytes::from(vec![1; bytes]) });
        }
    }

    fn write(&mut self, indexes: Range<u64>) -> Vec<String> {
        self.append(indexes, RECORD_BYTES);
        self.run()
    }

    /// Returns the indexes of the records that the last run replayed.
    fn replayed(&self) -> Vec<u64> {
        self.outcomes.iter().flat_map(|outcome| &outcome.found.records).map(|record| record.0).collect()
    }

    fn bytes_in(&self, part: &str) -> u64 {
        self.disk.find(part).iter().map(|path| self.disk.contents(path).len() as u64).sum()
    }

    /// Stores a checkpoint of the first `index` records under the name that `name` gives it.
    fn store_checkpoint(&mut self, index: u64, name: fn(u64) -> String) {
        self.store_catalog(&catalog_at(index), name);
    }

    fn store_catalog(&mut self, catalog: &Catalog, name: fn(u64) -> String) {
        let index = catalog.applied();
        let (head, mut writer) = files::begin(catalog);
        let mut data = vec![head];
        data.extend(core::iter::from_fn(|| writer.next_piece(files::PIECE.get())).map(Bytes::from));
        self.disk
            .perform(&DiskRequest::Write { path: path(&name(index)), offset: 0, data, create: true })
            .unwrap();
    }
}
