//! The operation log on disk. Writes each batch of records with one write and one sync, rotates segments, and
//! protects the last batch of an idle log with an end marker. One disk operation is in flight at a time.
//! Format: `docs/internals/on-disk-format.md`.
//!
//! Invariants: a record is reported as durable only after its sync has succeeded. A new segment is created
//! only when the previous one is fully durable, so only the last segment can have a torn tail.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::recovery::{Found, IfBlank, Recovery, Step};
use cairn_core_types::consensus::Entry;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::{ClusterId, OpId};
use cairn_core_types::limits::LOG_BATCH_BYTES;
use cairn_core_types::log::{
    BatchWriter, COMMIT_INDEX_VERSION, FileHeader, HEADER_BYTES, LogKind, RECORD_OVERHEAD, VERSION,
};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant, reached, violation};

/// Idle time after which the end marker is written.
const END_MARKER_DELAY: Span = Span::from_ms(1_000);
/// Delay before retrying a write that failed because the disk was full.
const RETRY_AFTER: Span = Span::from_ms(1_000);

/// Returns the file name of the segment that begins at `first_index`.
pub(crate) fn segment_name(first_index: u64) -> String {
    format!("master-{first_index:020}.log")
}

/// Returns a path in the master's directory. An empty name means the directory itself.
pub(crate) fn path(name: &str) -> DiskPath {
    DiskPath::new(0, name)
}

/// Returns the header of a segment whose batches carry no commit index. Every release can read this format.
pub(crate) fn segment_header(cluster: ClusterId, first_index: u64) -> Bytes {
    header_of(cluster, first_index, VERSION)
}

fn header_of(cluster: ClusterId, first_index: u64, version: u32) -> Bytes {
    let header = FileHeader { kind: LogKind::Master, owner: cluster.0, first_index };
    Bytes::copy_from_slice(&header.encode_as(version))
}

/// The result of one step of the log, for the master to act on.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Outcome {
    /// A disk operation to start. Its result goes to [`Oplog::on_disk`].
    pub(crate) disk: Option<(OpId, DiskRequest)>,
    /// The data that recovery read in this step.
    pub(crate) found: Found,
    /// Recovery ended with this step: records may be proposed.
    pub(crate) opened: bool,
    /// The commit index found in the log when it was opened.
    pub(crate) commit_index: u64,
    /// More records are durable now.
    pub(crate) written: bool,
    /// The disk has just become full. Nothing is committed until space is freed.
    pub(crate) blocked: bool,
    /// The directory is empty, and waits for a checkpoint from another master.
    pub(crate) blank: bool,
    /// Why the log could not be read.
    pub(crate) unreadable: Option<String>,
    /// A checkpoint received from another master is available to replace the unreadable log.
    pub(crate) has_copy: bool,
    /// Why the log has failed permanently.
    pub(crate) failed: Option<String>,
    /// The name of the active segment, if that has disappeared. Nothing is written any more.
    pub(crate) lost_segment: Option<String>,
    /// After [`Oplog::close`]: the last batch is durable and followed by the end marker.
    pub(crate) closed: bool,
}

/// The active segment.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Segment {
    pub(crate) path: DiskPath,
    pub(crate) first_index: u64,
    /// The next segment must start above this index: the first index of this one, or the highest index at
    /// which it ended before records were replaced. An older copy of this segment then leaves a gap, which
    /// recovery detects.
    pub(crate) rotation_floor: u64,
    /// The offset of the next batch.
    pub(crate) end: u64,
    /// Everything below is on stable storage.
    pub(crate) durable_end: u64,
    /// Whether the last batch is empty. That is the end marker, which proves that the batch before it was
    /// durable.
    pub(crate) has_end_marker: bool,
    pub(crate) has_commit_index: bool,
}

impl Segment {
    /// Returns a segment that contains only its header.
    pub(super) fn blank(first_index: u64) -> Segment {
        let path = path(&segment_name(first_index));
        let end = HEADER_BYTES;
        let rotation_floor = first_index;
        Segment {
            path,
            first_index,
            rotation_floor,
            end,
            durable_end: end,
            has_end_marker: true,
            has_commit_index: false,
        }
    }

    /// Records that the segment continues with record `index`, where `next_index` would have followed.
    pub(super) fn continue_at(&mut self, index: u64, next_index: u64) {
        if index < next_index {
            self.rotation_floor = self.rotation_floor.max(next_index);
        }
    }
}

impl Default for Segment {
    /// Returns the first segment of a new log.
    fn default() -> Segment {
        Segment::blank(1)
    }
}

#[derive(Clone, Debug, Default, Hash)]
enum State {
    Recovering(Box<Recovery>),
    #[default]
    Idle,
    Writing,
    Syncing,
    RotateWrite(Segment),
    RotateSync(Segment),
    RotateSyncDir(Segment),
    /// The disk is full. At the given time the request is retried, and the log resumes in the boxed state.
    Full(Time, DiskRequest, Box<State>),
    /// Failed or closed: nothing is written any more.
    Ended,
}

/// Counters for status and metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OplogStats {
    pub(crate) groups: u64,
    pub(crate) records: u64,
    pub(crate) bytes_written: u64,
    pub(crate) bytes_read: u64,
    pub(crate) syncs: u64,
    /// Bytes of all segments on disk.
    pub(crate) bytes: u64,
}

/// The operation log's writer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oplog {
    segment_bytes: u64,
    state: State,
    cluster: ClusterId,
    /// The cluster id from the identity file, if that was readable but the log was not.
    owner: Option<ClusterId>,
    segment: Segment,
    /// First index and length of each segment before the active one.
    closed: Vec<(u64, u64)>,
    /// Bytes written or replayed since the last checkpoint.
    bytes_since_checkpoint: u64,
    next_index: u64,
    next_op: u64,
    pending_op: Option<OpId>,
    /// The latest write. Repeating it at the same offset is safe, because none of it is acknowledged before
    /// its sync.
    write: Option<DiskRequest>,
    /// The latest write failed because the disk was full, and this has been reported.
    full: bool,
    queue: VecDeque<Entry>,
    /// The number of records in the batch being written.
    in_flight: u64,
    /// The number of records appended, and how many of them are durable.
    appended: u64,
    written: u64,
    batch_end: u64,
    batch_empty: bool,
    idle_since: Time,
    closing: bool,
    /// Whether new segments carry the commit index, and that index.
    has_commit_index: bool,
    commit_index: u64,
    /// The commit index in the last batch written.
    written_commit_index: u64,
    stats: OplogStats,
}

impl Oplog {
    /// Creates a log that starts by recovering from disk. An empty directory is formatted for `cluster`, with
    /// `first` as the first record.
    pub(crate) fn new(
        cluster: ClusterId,
        first: (u8, Vec<u8>),
        segment_bytes: u64,
        if_blank: IfBlank,
    ) -> Self {
        Oplog {
            segment_bytes,
            state: State::Recovering(Box::new(Recovery::new(cluster, first, if_blank))),
            cluster,
            next_index: 1,
            next_op: 1,
            batch_empty: true,
            ..Oplog::default()
        }
    }

    /// Returns the cluster that the log belongs to. The value is final once recovery has ended.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the cluster id of an unreadable log, if it is known.
    pub(crate) fn owner(&self) -> Option<ClusterId> {
        self.owner
    }

    /// Returns whether no disk operation is in flight.
    pub(crate) fn is_quiet(&self) -> bool {
        self.pending_op.is_none()
    }

    /// Restarts recovery. If `replaces` is set, the checkpoint received from another master replaces the log.
    pub(crate) fn reopen(&mut self, replaces: bool) {
        let Oplog { next_op, stats, .. } = *self;
        // The directory is not empty, so no first record is needed.
        let recovery = Recovery::new(self.cluster, (0, Vec::new()), IfBlank::Join);
        let recovery = if replaces { recovery.replacing() } else { recovery };
        let new = Oplog::new(self.cluster, (0, Vec::new()), self.segment_bytes, IfBlank::Join);
        *self = Oplog { next_op, stats, state: State::Recovering(Box::new(recovery)), ..new };
    }

    /// Returns the index of the last record written.
    pub(crate) fn last(&self) -> u64 {
        self.next_index - 1
    }

    /// Sets the commit index. Batches carry it once every master can read that format.
    pub(crate) fn set_commit_index(&mut self, index: u64, is_format_supported: bool) {
        self.commit_index = index;
        self.has_commit_index = is_format_supported;
        // The last end marker has an older commit index, so write a new one.
        self.segment.has_end_marker &= !self.segment.has_commit_index || index <= self.written_commit_index;
    }

    pub(crate) fn stats(&self) -> OplogStats {
        self.stats
    }

    /// Returns the number of bytes that startup would replay after the last checkpoint.
    pub(crate) fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    /// Records that a new checkpoint covers `bytes` of the log.
    pub(crate) fn on_checkpoint(&mut self, bytes: u64) {
        self.bytes_since_checkpoint -= bytes;
    }

    /// Forgets the segments that have no record after `index`, and returns their paths for removal.
    pub(crate) fn remove_segments_through(&mut self, index: u64) -> Vec<DiskPath> {
        let next_starts =
            self.closed.iter().skip(1).map(|(first, _)| *first).chain([self.segment.first_index]);
        let next_starts = next_starts.take(self.closed.len());
        let count = next_starts.take_while(|next| *next <= index + 1).count();
        let removed = self.closed.drain(..count);
        self.stats.bytes =
            self.stats.bytes.saturating_sub(removed.as_slice().iter().map(|(_, length)| length).sum());
        removed.map(|(first, _)| path(&segment_name(first))).collect()
    }

    /// Returns whether recovery is still running.
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovery().is_some()
    }

    fn recovery(&self) -> Option<&Recovery> {
        match &self.state {
            State::Recovering(recovery) => Some(recovery),
            State::Full(_, _, state) => match &**state {
                State::Recovering(recovery) => Some(recovery),
                _ => None,
            },
            _ => None,
        }
    }

    /// Queues a record for the next batch. If its index is already in the log, it replaces that record and
    /// all later ones.
    pub(crate) fn append(&mut self, entry: Entry) {
        self.appended += 1;
        self.queue.push_back(entry);
    }

    /// Returns the number of records appended since the log was opened.
    pub(crate) fn appended(&self) -> u64 {
        self.appended
    }

    /// Returns how many of the appended records are durable.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// Returns the index up to which the records are durable, and are not being replaced.
    pub(crate) fn durable_index(&self) -> u64 {
        let first_in_flight = self.next_index - self.in_flight;
        self.queue.iter().map(|entry| entry.index).fold(first_in_flight, u64::min) - 1
    }

    /// Starts closing the log: writes the queued records and the end marker, then reports
    /// [`Outcome::closed`].
    pub(crate) fn close(&mut self) {
        self.closing = true;
    }

    /// Returns when [`Oplog::advance`] must be called next.
    pub(crate) fn next_wake(&self) -> Option<Time> {
        match &self.state {
            State::Full(at, ..) => Some(*at),
            State::Idle => (!self.segment.has_end_marker).then(|| self.idle_since + END_MARKER_DELAY),
            _ => None,
        }
    }

    /// Returns whether the log is blocked by a full disk.
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// Starts the next disk operation, if there is one. Call this after appending, and when
    /// [`Oplog::next_wake`] is due.
    pub(crate) fn advance(&mut self, now: Time) -> Outcome {
        let mut outcome = Outcome::default();
        if self.pending_op.is_some() {
            return outcome;
        }
        match &mut self.state {
            State::Recovering(recovery) => {
                let step = recovery.start();
                self.take_recovery_step(now, step, &mut outcome);
            }
            State::Idle => self.start_next_operation(now, &mut outcome),
            // The unwritten records were never acknowledged, so they can be dropped.
            State::Full(..) if self.closing => {
                self.state = State::Ended;
                outcome.closed = true;
            }
            State::Full(at, request, state) if now >= *at => {
                let request = request.clone();
                let state = core::mem::replace(&mut **state, State::Idle);
                self.state = state;
                self.start(request, &mut outcome);
            }
            _ => {}
        }
        outcome
    }

    /// Handles the completion of a disk operation.
    pub(crate) fn on_disk(&mut self, now: Time, op: OpId, result: DiskResult) -> Outcome {
        let mut outcome = Outcome::default();
        if self.pending_op != Some(op) {
            return outcome;
        }
        self.pending_op = None;
        if result == Err(DiskError::NoSpace)
            && self.waits_for_space()
            && let Some(request) = self.write.take()
        {
            reached!("oplog.full");
            let state = Box::new(core::mem::replace(&mut self.state, State::Idle));
            self.state = State::Full(now + RETRY_AFTER, request, state);
            outcome.blocked = !core::mem::replace(&mut self.full, true);
            return outcome;
        }
        self.full &= result.is_err();
        if let State::Recovering(recovery) = &mut self.state {
            let step = recovery.on_disk(result);
            self.take_recovery_step(now, step, &mut outcome);
            return outcome;
        }
        if result == Err(DiskError::NotFound) {
            self.state = State::Ended;
            outcome.lost_segment = Some(String::from(&*self.segment.path.name));
            return outcome;
        }
        if let Err(error) = result {
            reached!("oplog.disk_error");
            self.state = State::Ended;
            outcome.failed = Some(format!(
                "operation log {}: {error}; unacknowledged changes may or may not have been stored. Free \
            space or replace the disk, then start the master again",
                self.segment.path.name
            ));
            return outcome;
        }
        match core::mem::replace(&mut self.state, State::Idle) {
            State::Writing => {
                self.state = State::Syncing;
                self.start(DiskRequest::Sync(self.segment.path.clone()), &mut outcome);
            }
            State::Syncing => {
                self.stats.syncs += 1;
                self.segment.end = self.batch_end;
                self.segment.durable_end = self.batch_end;
                self.segment.has_end_marker = self.batch_empty;
                outcome.written = self.end_batch();
                self.idle_since = now;
                self.start_next_operation(now, &mut outcome);
            }
            State::RotateWrite(segment) => {
                let request = DiskRequest::Sync(segment.path.clone());
                self.state = State::RotateSync(segment);
                self.start(request, &mut outcome);
            }
            State::RotateSync(segment) => {
                self.state = State::RotateSyncDir(segment);
                self.start(DiskRequest::SyncDir(path("")), &mut outcome);
            }
            State::RotateSyncDir(segment) => {
                self.stats.syncs += 1;
                self.closed.push((self.segment.first_index, self.segment.end));
                self.segment = segment;
                self.start_next_operation(now, &mut outcome);
            }
            State::Idle | State::Full(..) | State::Ended | State::Recovering(_) => {
                self.state = State::Ended;
                outcome.failed =
                    Some(violation!("a disk operation of the log completed while it expected none").0);
            }
        }
        outcome
    }

    /// Returns whether to retry when the disk is full. Formatting fails instead, because an operator is
    /// present when a cluster is created, and can choose another disk.
    fn waits_for_space(&self) -> bool {
        !self.recovery().is_some_and(Recovery::is_formatting)
    }

    fn start(&mut self, request: DiskRequest, outcome: &mut Outcome) {
        let op = OpId(self.next_op);
        self.next_op += 1;
        self.pending_op = Some(op);
        self.write = matches!(request, DiskRequest::Write { .. }).then(|| request.clone());
        outcome.disk = Some((op, request));
    }

    /// Starts the next operation of an idle log: rotates, writes a batch or the end marker, or closes.
    fn start_next_operation(&mut self, now: Time, outcome: &mut Outcome) {
        let next = self.queue.front().map_or(0, |entry| entry.index);
        let needs_rotation =
            self.segment.end >= self.segment_bytes || self.has_commit_index && !self.segment.has_commit_index;
        // Segments are ordered by their first index, so a new one must start at a higher index. It must also
        // continue the log: if it replaced records, they could hide its loss from recovery.
        if needs_rotation && next > self.segment.rotation_floor && next == self.next_index {
            reached!("oplog.rotate");
            self.rotate(outcome);
        } else if !self.queue.is_empty() {
            self.write_batch(outcome);
        } else if !self.segment.has_end_marker && (self.closing || now >= self.idle_since + END_MARKER_DELAY)
        {
            reached!("oplog.mark");
            self.write_batch(outcome);
        } else if self.closing {
            self.state = State::Ended;
            outcome.closed = true;
        }
    }

    fn end_batch(&mut self) -> bool {
        let count = core::mem::take(&mut self.in_flight);
        self.written += count;
        invariant!(self.written <= self.appended, "more records are durable than were appended");
        count > 0
    }

    fn rotate(&mut self, outcome: &mut Outcome) {
        let segment = Segment { has_commit_index: self.has_commit_index, ..Segment::blank(self.next_index) };
        let version = if segment.has_commit_index { COMMIT_INDEX_VERSION } else { VERSION };
        let request = DiskRequest::Write {
            path: segment.path.clone(),
            offset: 0,
            data: alloc::vec![header_of(self.cluster, segment.first_index, version)],
            create: true,
        };
        self.stats.bytes += HEADER_BYTES;
        self.stats.bytes_written += HEADER_BYTES;
        self.state = State::RotateWrite(segment);
        self.start(request, outcome);
    }

    fn write_batch(&mut self, outcome: &mut Outcome) {
        let first = self.queue.front().map_or(self.next_index, |entry| entry.index);
        invariant!(first <= self.next_index, "record {first} would leave a gap in the log");
        self.segment.continue_at(first, self.next_index);
        let Segment { end, durable_end, has_commit_index, .. } = self.segment;
        let mut batch = if has_commit_index {
            self.written_commit_index = self.commit_index;
            BatchWriter::with_commit_index(end, durable_end, first, self.commit_index)
        } else {
            BatchWriter::new(end, durable_end, first)
        };
        while let Some(record) = self.queue.front() {
            let more = record.payload.len() + RECORD_OVERHEAD;
            let follows = record.index == first + batch.records();
            if !batch.is_empty() && batch.len() + more > LOG_BATCH_BYTES.get() || !follows {
                break;
            }
            let Some(record) = self.queue.pop_front() else { break };
            batch.push(record.op, &record.payload);
        }
        self.in_flight = batch.records();
        self.next_index = first + batch.records();
        self.batch_empty = batch.is_empty();
        self.batch_end = self.segment.end + batch.len() as u64;
        self.stats.groups += 1;
        self.stats.records += batch.records();
        self.stats.bytes_written += batch.len() as u64;
        self.stats.bytes += batch.len() as u64;
        self.bytes_since_checkpoint += batch.len() as u64;
        let request = DiskRequest::Write {
            path: self.segment.path.clone(),
            offset: self.segment.end,
            data: alloc::vec![Bytes::from(batch.finish())],
            create: false,
        };
        self.state = State::Writing;
        self.start(request, outcome);
    }

    fn take_recovery_step(&mut self, now: Time, step: Step, outcome: &mut Outcome) {
        match step {
            Step::Disk { request, found } => {
                outcome.found = found;
                self.start(request, outcome);
            }
            Step::Opened {
                cluster,
                segment,
                next_index,
                found,
                closed,
                bytes,
                bytes_read,
                bytes_since_checkpoint,
                commit_index,
            } => {
                outcome.found = found;
                outcome.commit_index = commit_index;
                self.written_commit_index = commit_index;
                self.closed = closed;
                self.bytes_since_checkpoint = bytes_since_checkpoint;
                outcome.opened = true;
                self.cluster = cluster;
                self.segment = segment;
                self.next_index = next_index;
                self.stats.bytes = bytes;
                self.stats.bytes_read = bytes_read;
                self.idle_since = now;
                self.state = State::Idle;
            }
            Step::Blank => {
                self.state = State::Ended;
                outcome.blank = true;
            }
            Step::WriteFailed(reason) => {
                self.state = State::Ended;
                outcome.failed = Some(reason);
            }
            Step::Failed(reason) => {
                self.owner = self.recovery().and_then(Recovery::owner);
                outcome.has_copy = self.recovery().is_some_and(Recovery::has_copy);
                self.state = State::Ended;
                outcome.unreadable = Some(reason);
            }
        }
    }
}

/// Leaves out counters and operation ids, which do not affect behaviour.
impl Hash for Oplog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.state, self.cluster, &self.segment, self.next_index, self.pending_op.is_some()).hash(state);
        (&self.queue, &self.in_flight, self.batch_end, self.batch_empty).hash(state);
        (self.idle_since, self.closing, self.full).hash(state);
    }
}
