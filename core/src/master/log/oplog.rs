//! The operation log on disk: commits groups of records with one write and one sync, rotates segments, and protects an
//! idle log's last group with a mark. One disk operation is under way at a time. Format: `docs/internals/on-disk-format.md`.
//!
//! Invariants: a record is handed back as committed only after its sync succeeded; a segment's successor is created
//! only when all of it is durable, so only the last segment can have a torn tail.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::{Hash, Hasher};

use super::recovery::{Found, Recovery, Step};
use crate::consensus::Entry;
use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use crate::id::{ClusterId, OpId};
use crate::limits::LOG_GROUP;
use crate::log::{DECIDES, FileHeader, GroupWriter, HEADER_BYTES, LogKind, RECORD_OVERHEAD, VERSION};
use crate::reached;
use crate::time::{Span, Time};

/// An idle log is marked after so long.
const MARK_AFTER: Span = Span::from_ms(1_000);
/// A write that found no space is tried again after so long.
const RETRY_AFTER: Span = Span::from_ms(1_000);

/// The name of the segment that begins at `first_index`.
pub(in crate::master) fn segment_name(first_index: u64) -> String {
    format!("master-{first_index:020}.log")
}

/// A path in the master's directory; empty for the directory itself.
pub(in crate::master) fn path(name: &str) -> DiskPath {
    DiskPath::new(0, name)
}

/// The header that starts a segment whose groups don't say what was decided: every release reads it.
pub(in crate::master) fn segment_header(cluster: ClusterId, first_index: u64) -> Bytes {
    header_of(cluster, first_index, VERSION)
}

fn header_of(cluster: ClusterId, first_index: u64, version: u32) -> Bytes {
    let header = FileHeader { kind: LogKind::Master, owner: cluster.0, first_index };
    Bytes::copy_from_slice(&header.encode_as(version))
}

/// What the log asks of its owner after a step.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Outcome {
    /// Start this operation and bring its result to [`Oplog::on_disk`].
    pub(in crate::master) disk: Option<(OpId, DiskRequest)>,
    /// What recovery has read.
    pub(in crate::master) found: Found,
    /// Recovery ended with this step: records may be proposed.
    pub(in crate::master) opened: bool,
    /// The last record that the log knew to be decided when it was opened.
    pub(in crate::master) decided: u64,
    /// More records are durable now.
    pub(in crate::master) written: bool,
    /// There is no space any more: nothing is committed until there is some.
    pub(in crate::master) blocked: bool,
    /// The directory is blank, and waits to be filled.
    pub(in crate::master) blank: bool,
    /// The log could not be read, and why.
    pub(in crate::master) unreadable: Option<String>,
    /// Another master's checkpoint is there already, to take its place.
    pub(in crate::master) has_copy: bool,
    /// The log can't go on, and why.
    pub(in crate::master) failed: Option<String>,
    /// The last group is durable and marked after [`Oplog::close`].
    pub(in crate::master) closed: bool,
}

/// The segment that is written to.
#[derive(Clone, Debug, Hash)]
pub(in crate::master) struct Segment {
    pub(in crate::master) path: DiskPath,
    pub(in crate::master) first_index: u64,
    /// Where the next group goes.
    pub(in crate::master) end: u64,
    /// Everything below is on stable storage.
    pub(in crate::master) durable_end: u64,
    /// Whether the last group is empty, so that the one before it is protected.
    pub(in crate::master) marked: bool,
    /// Whether its groups say which records were decided.
    pub(in crate::master) decides: bool,
}

impl Segment {
    /// One that has its header and nothing else.
    pub(super) fn blank(first_index: u64) -> Segment {
        let (path, end) = (path(&segment_name(first_index)), HEADER_BYTES);
        Segment { path, first_index, end, durable_end: end, marked: true, decides: false }
    }
}

impl Default for Segment {
    /// The first one of a new log.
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
    /// The disk is full: at this time the request is made again, and the log goes on as the state within.
    Full(Time, DiskRequest, Box<State>),
    /// Failed or closed: nothing is written any more.
    Ended,
}

/// What was done so far, for status and metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::master) struct OplogStats {
    pub(in crate::master) groups: u64,
    pub(in crate::master) records: u64,
    pub(in crate::master) bytes_written: u64,
    pub(in crate::master) bytes_read: u64,
    pub(in crate::master) syncs: u64,
    /// Bytes of all segments on disk.
    pub(in crate::master) bytes: u64,
}

/// The log.
#[derive(Clone, Debug, Default)]
pub(in crate::master) struct Oplog {
    segment_bytes: u64,
    state: State,
    cluster: ClusterId,
    /// Whose directory it is, if the log can't be read and that could.
    owner: Option<ClusterId>,
    segment: Segment,
    /// Those before it: first index and length.
    closed: Vec<(u64, u64)>,
    /// Bytes that were written, or read back, since the last checkpoint.
    grown: u64,
    next_index: u64,
    next_op: u64,
    pending_op: Option<OpId>,
    /// The latest write. Making it again at the same place is safe: nothing of it counts before its sync.
    write: Option<DiskRequest>,
    /// The latest write found no space, and its owner was told.
    full: bool,
    queue: VecDeque<Entry>,
    /// Records of the group that is being written.
    in_flight: u64,
    /// How many records were taken, and how many of them are durable.
    taken: u64,
    written: u64,
    group_end: u64,
    group_empty: bool,
    idle_since: Time,
    closing: bool,
    /// Whether new segments say which records were decided, and the last one that is.
    decides: bool,
    decided: u64,
    /// The last one that a group calls decided.
    told: u64,
    stats: OplogStats,
}

impl Oplog {
    /// A log to be recovered from disk. A blank directory is formatted as `cluster`, with `first` as the first record.
    pub(in crate::master) fn new(
        cluster: ClusterId,
        first: (u8, Vec<u8>),
        segment_bytes: u64,
        joins: bool,
    ) -> Self {
        Oplog {
            segment_bytes,
            state: State::Recovering(Box::new(Recovery::new(cluster, first, joins))),
            cluster,
            next_index: 1,
            next_op: 1,
            group_empty: true,
            ..Oplog::default()
        }
    }

    /// The cluster that the log belongs to. Final once recovery ended.
    pub(in crate::master) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Whose log it is that could not be read, as far as that is known.
    pub(in crate::master) fn owner(&self) -> Option<ClusterId> {
        self.owner
    }

    /// Whether nothing is on its way to the disk.
    pub(in crate::master) fn is_quiet(&self) -> bool {
        self.pending_op.is_none()
    }

    /// Reads the directory from the beginning. `replaces`: another master's checkpoint, which waits there, takes the place of the log.
    pub(in crate::master) fn open_again(&mut self, replaces: bool) {
        let (next_op, stats) = (self.next_op, self.stats);
        // It is not blank.
        let recovery = Recovery::new(self.cluster, (0, Vec::new()), true);
        let recovery = if replaces { recovery.replacing() } else { recovery };
        let new = Oplog::new(self.cluster, (0, Vec::new()), self.segment_bytes, true);
        *self = Oplog { next_op, stats, state: State::Recovering(Box::new(recovery)), ..new };
    }

    /// The last record that was written.
    pub(in crate::master) fn last(&self) -> u64 {
        self.next_index - 1
    }

    /// Records up to this one are decided: the next group says so, once `all_know` how to read that.
    pub(in crate::master) fn on_decided(&mut self, index: u64, all_know: bool) {
        (self.decided, self.decides) = (index, all_know);
        // The last mark said less.
        self.segment.marked &= !self.segment.decides || index <= self.told;
    }

    /// Figures.
    pub(in crate::master) fn stats(&self) -> OplogStats {
        self.stats
    }

    /// How many bytes a start would have to read behind the last checkpoint.
    pub(in crate::master) fn grown(&self) -> u64 {
        self.grown
    }

    /// A checkpoint has so many of them.
    pub(in crate::master) fn on_checkpoint(&mut self, bytes: u64) {
        self.grown -= bytes;
    }

    /// Takes off segments that have no record after `index`.
    pub(in crate::master) fn cut_behind(&mut self, index: u64) -> Vec<DiskPath> {
        let nexts = self.closed.iter().skip(1).map(|(first, _)| *first).chain([self.segment.first_index]);
        let nexts = nexts.take(self.closed.len());
        let count = nexts.take_while(|next| *next <= index + 1).count();
        let gone = self.closed.drain(..count);
        self.stats.bytes =
            self.stats.bytes.saturating_sub(gone.as_slice().iter().map(|(_, length)| length).sum());
        gone.map(|(first, _)| path(&segment_name(first))).collect()
    }

    /// Whether recovery has not ended yet.
    pub(in crate::master) fn is_recovering(&self) -> bool {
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

    /// Takes a record; it is written with the next group. It may take the place of an earlier one, and of all behind that.
    pub(in crate::master) fn append(&mut self, entry: Entry) {
        self.taken += 1;
        self.queue.push_back(entry);
    }

    /// How many records were taken since the start.
    pub(in crate::master) fn taken(&self) -> u64 {
        self.taken
    }

    /// How many of these are durable.
    pub(in crate::master) fn written(&self) -> u64 {
        self.written
    }

    /// No more records will come: commit what is queued, mark the log, then say closed.
    pub(in crate::master) fn close(&mut self) {
        self.closing = true;
    }

    /// When [`Oplog::advance`] has something to do by itself.
    pub(in crate::master) fn next_wake(&self) -> Option<Time> {
        match &self.state {
            State::Full(at, ..) => Some(*at),
            State::Idle => (!self.segment.marked).then(|| self.idle_since + MARK_AFTER),
            _ => None,
        }
    }

    /// Whether nothing is committed because the disk is full.
    pub(in crate::master) fn is_full(&self) -> bool {
        self.full
    }

    /// Starts what can be started. To be called after proposals, and when [`Oplog::next_wake`] is due.
    pub(in crate::master) fn advance(&mut self, now: Time) -> Outcome {
        let mut outcome = Outcome::default();
        if self.pending_op.is_some() {
            return outcome;
        }
        match &mut self.state {
            State::Recovering(recovery) => {
                let step = recovery.start();
                self.take_recovery_step(now, step, &mut outcome);
            }
            State::Idle => self.begin(now, &mut outcome),
            // What is not written nobody was told of.
            State::Full(..) if self.closing => {
                self.state = State::Ended;
                outcome.closed = true;
            }
            State::Full(at, request, state) if now >= *at => {
                let (request, state) = (request.clone(), core::mem::replace(&mut **state, State::Idle));
                self.state = state;
                self.start(request, &mut outcome);
            }
            _ => {}
        }
        outcome
    }

    /// Takes the end of a disk operation.
    pub(in crate::master) fn on_disk(&mut self, now: Time, op: OpId, result: DiskResult) -> Outcome {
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
        if let Err(error) = result {
            reached!("oplog.disk_error");
            self.state = State::Ended;
            outcome.failed = Some(format!(
                "operation log {}: {error}; what was not acknowledged may or may not be kept. Free space or replace \
                 the disk, then start the master again",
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
                self.segment.end = self.group_end;
                self.segment.durable_end = self.group_end;
                self.segment.marked = self.group_empty;
                outcome.written = self.end_group();
                self.idle_since = now;
                self.begin(now, &mut outcome);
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
                self.begin(now, &mut outcome);
            }
            State::Idle | State::Full(..) | State::Ended | State::Recovering(_) => {}
        }
        outcome
    }

    /// Whoever starts a new cluster is there to choose another disk.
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

    /// The log is idle: rotate, write the next group or a mark, or close.
    fn begin(&mut self, now: Time, outcome: &mut Outcome) {
        let next = self.queue.front().map_or(0, |entry| entry.index);
        let is_over = self.segment.end >= self.segment_bytes || self.decides && !self.segment.decides;
        // Segments are in the order of their first records.
        if is_over && next > self.segment.first_index {
            reached!("oplog.rotate");
            self.rotate(outcome);
        } else if !self.queue.is_empty() {
            self.write_group(outcome);
        } else if !self.segment.marked && (self.closing || now >= self.idle_since + MARK_AFTER) {
            reached!("oplog.mark");
            self.write_group(outcome);
        } else if self.closing {
            self.state = State::Ended;
            outcome.closed = true;
        }
    }

    fn end_group(&mut self) -> bool {
        let count = core::mem::take(&mut self.in_flight);
        self.written += count;
        count > 0
    }

    fn rotate(&mut self, outcome: &mut Outcome) {
        let first_index = self.queue.front().map_or(self.next_index, |entry| entry.index);
        let segment = Segment { decides: self.decides, ..Segment::blank(first_index) };
        let version = if segment.decides { DECIDES } else { VERSION };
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

    fn write_group(&mut self, outcome: &mut Outcome) {
        let first = self.queue.front().map_or(self.next_index, |entry| entry.index);
        let Segment { end, durable_end, decides, .. } = self.segment;
        let mut group = match decides {
            true => {
                self.told = self.decided;
                GroupWriter::deciding(end, durable_end, first, self.decided)
            }
            false => GroupWriter::new(end, durable_end, first),
        };
        while let Some(record) = self.queue.front() {
            let more = record.payload.len() + RECORD_OVERHEAD;
            let follows = record.index == first + group.records();
            if !group.is_empty() && group.len() + more > LOG_GROUP || !follows {
                break;
            }
            let Some(record) = self.queue.pop_front() else { break };
            group.push(record.op, &record.payload);
        }
        self.in_flight = group.records();
        self.next_index = first + group.records();
        self.group_empty = group.is_empty();
        self.group_end = self.segment.end + group.len() as u64;
        self.stats.groups += 1;
        self.stats.records += group.records();
        self.stats.bytes_written += group.len() as u64;
        self.stats.bytes += group.len() as u64;
        self.grown += group.len() as u64;
        let request = DiskRequest::Write {
            path: self.segment.path.clone(),
            offset: self.segment.end,
            data: alloc::vec![Bytes::from(group.finish())],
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
                grown,
                decided,
            } => {
                outcome.found = found;
                outcome.decided = decided;
                self.told = decided;
                (self.closed, self.grown) = (closed, grown);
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
            Step::Failed(reason) => {
                self.owner = self.recovery().and_then(Recovery::owner);
                outcome.has_copy = self.recovery().is_some_and(Recovery::has_copy);
                self.state = State::Ended;
                outcome.unreadable = Some(reason);
            }
        }
    }
}

/// Neither figures nor the names of operations decide anything.
impl Hash for Oplog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.state, self.cluster, &self.segment, self.next_index, self.pending_op.is_some()).hash(state);
        (&self.queue, &self.in_flight, self.group_end, self.group_empty).hash(state);
        (self.idle_since, self.closing, self.full).hash(state);
    }
}
