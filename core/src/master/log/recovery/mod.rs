//! Opening the operation log at start: formats a blank directory, reads the segments back, cuts a torn tail, and refuses
//! what is damaged, missing or foreign.

mod format;
mod taken;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use self::format::{Format, NEW_IDENTITY};
use super::checkpoint::CheckpointReader;
use super::oplog::{Segment, path, segment_header, segment_name};
use super::{checkpoint, identity};
use crate::chunkserver::VOLUME_IDENTITY;
use crate::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use crate::id::ClusterId;
use crate::limits::LOG_PIECE;
use crate::log::{DECIDES, FileHeader, HEADER_BYTES, HeaderError, LogKind, Scan, number_in};
use crate::master::catalog::Catalog;
use crate::master::command::{Change, Command};
use crate::master::levels::LATEST;
use crate::reached;

/// Names the cluster that a master's directory belongs to.
pub(in crate::master) const IDENTITY: &str = "cairn-master";

/// What was read since the last step.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Found {
    /// The last records of all checkpoints, once they are known.
    pub(in crate::master) checkpoints: Vec<u64>,
    /// A checkpoint's.
    pub(in crate::master) catalog: Option<Box<Catalog>>,
    /// Records after it: `(index, op, payload)`.
    pub(in crate::master) records: Vec<(u64, u8, Vec<u8>)>,
    /// What was wrong and could be helped.
    pub(in crate::master) troubles: Vec<String>,
    /// The last record of another master's checkpoint that waits beside this log, and its catalog, if that can be read.
    pub(in crate::master) taken: Option<(u64, Option<Box<Catalog>>)>,
}

/// What recovery wants next.
#[derive(Clone, Debug, Hash)]
pub(in crate::master) enum Step {
    /// Start this operation; what was read so far.
    Disk { request: DiskRequest, found: Found },
    /// The log is open.
    Opened {
        cluster: ClusterId,
        segment: Segment,
        next_index: u64,
        found: Found,
        /// All segments before the open one: first index and length.
        closed: Vec<(u64, u64)>,
        bytes: u64,
        bytes_read: u64,
        /// Bytes of records that the checkpoint does not have.
        grown: u64,
        /// The last record that this log knows to be decided.
        decided: u64,
    },
    /// The directory is blank, and waits to be filled.
    Blank,
    /// The log can't be opened: one sentence that names file, place and remedy.
    Failed(String),
}

#[derive(Clone, Debug, Default, Hash)]
enum State {
    #[default]
    Start,
    List,
    Format(Format),
    /// Another master's checkpoint takes the place of what is there.
    Copy {
        index: u64,
        old: Vec<DiskPath>,
        steps: VecDeque<DiskRequest>,
    },
    /// Reading another master's checkpoint that waits beside this log.
    Waiting {
        index: u64,
        reader: Option<Box<CheckpointReader>>,
        offset: u64,
    },
    Identity,
    /// Reading the checkpoint `index`.
    Checkpoint {
        index: u64,
        reader: Box<CheckpointReader>,
        offset: u64,
    },
    Read {
        scan: Option<Scan>,
        offset: u64,
    },
    RemoveTornSegment,
    Truncate,
    /// Reading the end of the log again, to write it again.
    Reread {
        from: u64,
    },
    Rewrite {
        from: u64,
    },
    Sync,
    SyncDir,
}

/// The state of an opening log.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Recovery {
    cluster: ClusterId,
    first: (u8, Vec<u8>),
    /// Whether a blank directory waits to be filled, instead of becoming a new cluster's.
    joins: bool,
    /// Whether another master's checkpoint that waits is to take the place of what is there.
    replaces: bool,
    /// The last record of the one that waits, if one does.
    waiting: Option<u64>,
    /// Whether it is known whose directory it is.
    is_identified: bool,
    state: State,
    /// Segments not read yet: first index and length.
    segments: VecDeque<(u64, u64)>,
    segment: Segment,
    next_index: u64,
    /// Checkpoints that were not tried yet, the newest last.
    checkpoints: Vec<u64>,
    /// What was wrong with some of them.
    unusable: Vec<String>,
    /// The last record that the catalog of the checkpoint has.
    known: u64,
    closed: Vec<(u64, u64)>,
    /// Where the part of the last segment begins of which no later group says that it is durable.
    doubtful: Option<u64>,
    found: Found,
    bytes: u64,
    bytes_read: u64,
    grown: u64,
    decided: u64,
}

impl Recovery {
    pub(in crate::master) fn new(cluster: ClusterId, first: (u8, Vec<u8>), joins: bool) -> Recovery {
        Recovery { cluster, first, joins, next_index: 1, ..Recovery::default() }
    }

    /// Another master's checkpoint that waits takes the place of what is there.
    pub(in crate::master) fn replacing(self) -> Recovery {
        Recovery { replaces: true, ..self }
    }

    /// The first step.
    pub(in crate::master) fn start(&mut self) -> Step {
        self.go(State::List, DiskRequest::List(path("")))
    }

    /// Whether another master's checkpoint waits beside a log that can't be read.
    pub(in crate::master) fn has_copy(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether the directory is being made a new cluster's.
    pub(in crate::master) fn is_formatting(&self) -> bool {
        matches!(self.state, State::Format(_))
    }

    /// Whose directory it is, if that could be read.
    pub(in crate::master) fn owner(&self) -> Option<ClusterId> {
        self.is_identified.then_some(self.cluster)
    }

    /// The next step, after an operation ended.
    pub(in crate::master) fn on_disk(&mut self, result: DiskResult) -> Step {
        if let State::Copy { index, old, steps } = &mut self.state {
            let (index, old, steps) = (*index, core::mem::take(old), core::mem::take(steps));
            return self.on_copy(index, old, steps, result);
        }
        let missing_is_fine = matches!(self.state, State::Format(Format::RemoveSegment));
        let done = match result {
            Ok(done) => done,
            Err(DiskError::NotFound) if missing_is_fine => DiskOk::Done,
            Err(_) if let State::Waiting { index, .. } = self.state => return self.weighed(index, None),
            // The one before it and the log will do.
            Err(error) if let State::Checkpoint { index, .. } = self.state => {
                return self.bad_checkpoint(index, &error.to_string());
            }
            Err(error) => return self.unopened(&error),
        };
        match (core::mem::replace(&mut self.state, State::Start), done) {
            (State::List, DiskOk::Entries(entries)) => self.on_list(&entries),
            (State::Format(step), DiskOk::Done) => self.on_format(step),
            (State::Identity, DiskOk::Data(data)) => self.on_identity(&data.bytes),
            (State::Checkpoint { index, reader, offset }, DiskOk::Data(data)) => {
                self.on_checkpoint(reader, index, offset, &data.bytes)
            }
            (State::Waiting { index, reader, offset }, DiskOk::Data(data)) => {
                self.on_waiting(index, reader, offset, &data.bytes)
            }
            (State::Read { scan, offset }, DiskOk::Data(data)) => self.on_read(scan, offset, &data.bytes),
            (State::RemoveTornSegment | State::Truncate, DiskOk::Done) => self.sync(),
            (State::Reread { from }, DiskOk::Data(data)) if !data.bytes.is_empty() => {
                let to = from + data.bytes.len() as u64;
                let path = self.segment.path.clone();
                let data = alloc::vec![data.bytes];
                let request = DiskRequest::Write { path, offset: from, data, create: false };
                self.go(State::Rewrite { from: to }, request)
            }
            (State::Rewrite { from }, DiskOk::Done) => self.write_again(from),
            (State::Sync, DiskOk::Done) => self.go(State::SyncDir, DiskRequest::SyncDir(path(""))),
            (State::SyncDir, DiskOk::Done) => self.end(),
            (state, done) => Step::Failed(format!("unexpected disk answer {done:?} during {state:?}")),
        }
    }

    fn unopened(&self, error: &DiskError) -> Step {
        Step::Failed(format!(
            "the master's directory can't be opened: {error} (while {}); check the disk and the permissions, then start again",
            self.activity()
        ))
    }

    fn activity(&self) -> String {
        match &self.state {
            State::Format(_) => "formatting".to_string(),
            State::Copy { index, .. } | State::Waiting { index, .. } => {
                format!("taking {}", checkpoint::taken_name(*index))
            }
            State::Identity => format!("reading {IDENTITY}"),
            State::Checkpoint { index, .. } => format!("reading {}", checkpoint::name(*index)),
            State::Read { .. } => format!("reading {}", self.segment.path.name),
            State::RemoveTornSegment | State::Truncate => {
                format!("cutting the end of {}", self.segment.path.name)
            }
            State::Reread { .. } | State::Rewrite { .. } | State::Sync => {
                format!("making the end of {} durable", self.segment.path.name)
            }
            State::Start | State::List | State::SyncDir => "listing it".to_string(),
        }
    }

    fn go(&mut self, state: State, request: DiskRequest) -> Step {
        self.state = state;
        Step::Disk { request, found: core::mem::take(&mut self.found) }
    }

    fn on_list(&mut self, entries: &[Entry]) -> Step {
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        if let Some(index) = entries.iter().find_map(|entry| checkpoint::taken_index(&entry.name)) {
            if self.replaces || !has(IDENTITY) {
                return self.take_copy(index, entries);
            }
            self.waiting = Some(index);
        }
        let mut segments: Vec<(u64, u64)> =
            entries.iter().filter_map(|entry| Some((segment_index(&entry.name)?, entry.length))).collect();
        segments.sort_unstable();
        self.checkpoints = entries.iter().filter_map(|entry| checkpoint::index(&entry.name)).collect();
        self.checkpoints.sort_unstable();
        self.found.checkpoints = self.checkpoints.clone();
        if has(VOLUME_IDENTITY) {
            return Step::Failed(
                "the directory is a chunkserver's volume; give the master a directory of its own".into(),
            );
        }
        if has(IDENTITY) {
            return match segments.first() {
                Some((first, _)) if *first == 1 || !self.checkpoints.is_empty() => {
                    self.bytes = segments.iter().map(|(_, length)| length).sum();
                    self.segments = segments.into();
                    let request = DiskRequest::Read {
                        path: path(IDENTITY),
                        offset: 0,
                        length: identity::BYTES as u32 * 2,
                    };
                    self.go(State::Identity, request)
                }
                first => Step::Failed(format!(
                    "the operation log begins with {} but {} is missing: put the missing segments back (from a \
                     backup or another disk); starting without them would lose files",
                    first.map_or("nothing".to_string(), |(index, _)| segment_name(*index)),
                    segment_name(1)
                )),
            };
        }
        if !segments.is_empty() && !has(NEW_IDENTITY) {
            return Step::Failed(format!(
                "the directory has log segments but no {IDENTITY}: put that file back from a backup, or use an \
                 empty directory for a new cluster"
            ));
        }
        if self.joins {
            return Step::Blank;
        }
        self.format(Format::WriteNew)
    }

    fn on_identity(&mut self, bytes: &[u8]) -> Step {
        match identity::decode(bytes) {
            Ok(cluster) => {
                (self.cluster, self.is_identified) = (cluster, true);
                self.next_checkpoint()
            }
            Err(reason) => Step::Failed(format!(
                "{IDENTITY} {reason}: put it back from a backup, or run the release that wrote it"
            )),
        }
    }

    /// The newest checkpoint that can be read, then the records after it.
    fn next_checkpoint(&mut self) -> Step {
        match self.checkpoints.pop() {
            Some(index) => {
                let reader = Box::new(CheckpointReader::new(self.cluster, index));
                self.read_checkpoint(reader, index, 0)
            }
            None => self.first_segment(),
        }
    }

    fn read_checkpoint(&mut self, reader: Box<CheckpointReader>, index: u64, offset: u64) -> Step {
        let path = path(&checkpoint::name(index));
        let request = DiskRequest::Read { path, offset, length: LOG_PIECE };
        self.go(State::Checkpoint { index, reader, offset }, request)
    }

    fn on_checkpoint(
        &mut self,
        mut reader: Box<CheckpointReader>,
        index: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Step {
        self.bytes_read += bytes.len() as u64;
        if let Err(why) = reader.feed(bytes) {
            return self.bad_checkpoint(index, &why);
        }
        if bytes.len() as u64 == u64::from(LOG_PIECE) {
            return self.read_checkpoint(reader, index, offset + bytes.len() as u64);
        }
        match reader.finish() {
            Ok(catalog) => {
                reached!("checkpoint.loaded");
                self.found.catalog = Some(Box::new(catalog));
                self.known = index;
                self.first_segment()
            }
            Err(why) => self.bad_checkpoint(index, &why),
        }
    }

    fn bad_checkpoint(&mut self, index: u64, why: &str) -> Step {
        reached!("checkpoint.unusable");
        let name = checkpoint::name(index);
        let trouble = format!("{name} can't be used: {why}; the start goes on without it");
        self.unusable.push(trouble.clone());
        self.found.troubles.push(trouble);
        self.next_checkpoint()
    }

    /// Leaves out the segments of which the checkpoint has all.
    fn first_segment(&mut self) -> Step {
        while let Some((next, _)) = self.segments.get(1)
            && *next <= self.known + 1
        {
            self.closed.extend(self.segments.pop_front());
        }
        match self.segments.front() {
            Some((first, _)) if *first <= self.known + 1 => {
                self.next_index = *first;
                self.next_segment()
            }
            first => {
                let first = first.map_or("nothing".to_string(), |(index, _)| segment_name(*index));
                let troubles: String = self.unusable.iter().map(|text| format!(" {text}.")).collect();
                self.damaged(format!(
                    "the operation log begins with {first}, and record {} is needed first: put the missing files back (from a \
                     backup or another disk); starting without them would lose files.{troubles}",
                    self.known + 1
                ))
            }
        }
    }

    fn next_segment(&mut self) -> Step {
        let Some((first_index, _)) = self.segments.front() else { return self.sync() };
        // It may take the place of what another leader had decided on.
        if *first_index > self.next_index {
            return self.damaged(format!(
                "the operation log ends at record {} but the next segment is {}: a segment between them is missing \
                 or was cut short; put it back from a backup",
                self.next_index - 1,
                segment_name(*first_index)
            ));
        }
        self.segment = Segment::blank(*first_index);
        self.read(None, 0)
    }

    fn read(&mut self, scan: Option<Scan>, offset: u64) -> Step {
        let request = DiskRequest::Read { path: self.segment.path.clone(), offset, length: LOG_PIECE };
        self.go(State::Read { scan, offset }, request)
    }

    fn on_read(&mut self, scan: Option<Scan>, offset: u64, bytes: &[u8]) -> Step {
        self.bytes_read += bytes.len() as u64;
        let mut body = bytes;
        let mut scan = match scan {
            Some(scan) => scan,
            None => match check_segment(bytes, self.cluster, self.segment.first_index) {
                Ok(()) => {
                    body = &bytes[HEADER_BYTES as usize..];
                    self.segment.decides = FileHeader::version(bytes) == DECIDES;
                    Scan::new(self.segment.first_index)
                }
                Err(error) => return self.bad_header(&error, bytes.len() as u64),
            },
        };
        scan.feed(body);
        self.take_records(&mut scan);
        if bytes.len() as u64 == u64::from(LOG_PIECE) {
            return self.read(Some(scan), offset + bytes.len() as u64);
        }
        self.end_of_segment(scan)
    }

    fn take_records(&mut self, scan: &mut Scan) {
        while let Some(record) = scan.next_record() {
            // What takes the place of records that the checkpoint does not have may begin with some that it has.
            let replaces = record.0 < self.next_index && self.next_index > self.known + 1;
            self.next_index = record.0 + 1;
            self.grown += if record.0 > self.known { record.2.len() as u64 } else { 0 };
            if record.0 > self.known || replaces {
                self.found.records.push(record);
            }
        }
    }

    /// A header that can't be used. The newest segment may have been created just before a crash: nothing was in it.
    fn bad_header(&mut self, error: &SegmentError, length: u64) -> Step {
        let torn = matches!(error, SegmentError::Unreadable(_));
        if torn && self.segments.len() == 1 && self.segment.first_index > 1 && length <= HEADER_BYTES {
            reached!("oplog.torn_segment_header");
            let request = DiskRequest::Truncate { path: self.segment.path.clone(), length: 0 };
            self.segment.end = 0;
            return self.go(State::RemoveTornSegment, request);
        }
        Step::Failed(format!(
            "operation log {} at byte 0: {error}; if it is damaged, put it back from a backup. Nothing was changed",
            self.segment.path.name
        ))
    }

    fn end_of_segment(&mut self, mut scan: Scan) -> Step {
        let end = scan.finish();
        self.take_records(&mut scan);
        let name = self.segment.path.name.clone();
        let read = self.segments.pop_front();
        self.decided = self.decided.max(end.map_or(0, |end| end.decided));
        let (valid_end, torn, marked, durable) = match end {
            Ok(end) => (end.valid_end, end.torn, end.ends_with_mark, end.durable_end),
            Err(damage) => {
                return self.damaged(format!(
                    "operation log {name} is {damage}. Starting would lose what was acknowledged: put the file back \
                     from a backup or another disk. Nothing was changed"
                ));
            }
        };
        if !self.segments.is_empty() {
            if torn > 0 {
                return self.damaged(format!(
                    "operation log {name} is damaged at byte {valid_end}: later segments show that it was complete. \
                     Put the file back from a backup. Nothing was changed"
                ));
            }
            self.closed.extend(read);
            return self.next_segment();
        }
        self.segment.end = valid_end;
        self.segment.durable_end = valid_end;
        self.segment.marked = marked || valid_end == HEADER_BYTES;
        self.doubtful = Some(if durable <= HEADER_BYTES { 0 } else { durable });
        if torn == 0 {
            return self.sync();
        }
        reached!("oplog.torn_tail");
        self.bytes = self.bytes.saturating_sub(torn);
        let request = DiskRequest::Truncate { path: self.segment.path.clone(), length: valid_end };
        self.go(State::Truncate, request)
    }

    /// Writes the end of the log again, from `from` on, with the bytes that are there.
    fn write_again(&mut self, from: u64) -> Step {
        let left = self.segment.end.saturating_sub(from);
        if left == 0 {
            return self.sync();
        }
        reached!("oplog.written_again");
        let path = self.segment.path.clone();
        let length = left.min(u64::from(LOG_PIECE)) as u32;
        self.go(State::Reread { from }, DiskRequest::Read { path, offset: from, length })
    }

    /// What is valid may be only in the page cache, and the newest name too: both are made durable before they count. A
    /// sync that failed before may have marked the last group as clean, so that only writing it again saves it.
    fn sync(&mut self) -> Step {
        if self.segment.end == 0 {
            // The torn header was cut away; write it anew. The order does not matter: nothing else is in the file.
            self.segment.end = HEADER_BYTES;
            self.segment.durable_end = HEADER_BYTES;
            (self.segment.marked, self.segment.decides) = (true, false);
            let data = alloc::vec![segment_header(self.cluster, self.segment.first_index)];
            let request =
                DiskRequest::Write { path: self.segment.path.clone(), offset: 0, data, create: false };
            return self.go(State::Truncate, request);
        }
        if let Some(from) = self.doubtful.take() {
            return self.write_again(from);
        }
        let request = DiskRequest::Sync(self.segment.path.clone());
        self.go(State::Sync, request)
    }

    /// The log lacks what it once had: that can't be told from what was acknowledged.
    fn damaged(&self, text: String) -> Step {
        reached!("oplog.damage");
        Step::Failed(text)
    }

    /// All of the log was read and is durable.
    fn end(&mut self) -> Step {
        match self.waiting.take_if(|_| self.next_index > self.known) {
            Some(index) => self.weigh(index),
            None => self.opened(),
        }
    }

    fn opened(&mut self) -> Step {
        if self.next_index <= self.known {
            return self.damaged(format!(
                "the operation log ends at record {}, and {} was made at record {}: what came after that is lost; put the \
                 last segments back from a backup or another disk. Nothing was changed",
                self.next_index - 1,
                checkpoint::name(self.known),
                self.known
            ));
        }
        Step::Opened {
            cluster: self.cluster,
            segment: self.segment.clone(),
            next_index: self.next_index,
            found: core::mem::take(&mut self.found),
            closed: core::mem::take(&mut self.closed),
            bytes: self.bytes,
            bytes_read: self.bytes_read,
            grown: self.grown,
            decided: self.decided.max(self.known),
        }
    }
}

/// The command in the record `index` of the log, or why this release can't apply it.
pub fn read_record(index: u64, op: u8, payload: &[u8]) -> Result<Command, String> {
    let command = Command::decode(op, payload).map_err(|error| {
        format!("operation log, record {index}: {error}. Run the release that wrote it; nothing was changed")
    })?;
    if let Change::Raise { level, .. } = command.change
        && level > LATEST
    {
        return Err(format!(
            "operation log, record {index}: from here on it has rules of level {level}, and this release knows {LATEST}. Run the \
             release that wrote it; nothing was changed"
        ));
    }
    Ok(command)
}

/// What is wrong with the beginning of a file that should be a segment of the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// Another release wrote it.
    #[error("has format version {0}; run the release that wrote it")]
    Version(u32),
    /// It was cut short, or never written to its end.
    #[error("can't be read ({0})")]
    Unreadable(HeaderError),
    /// It is no part of this log.
    #[error("belongs to another cluster or volume ({kind:?} of {owner}); remove the foreign file")]
    Foreign {
        /// Of which kind of log it is,
        kind: LogKind,
        /// and whose.
        owner: u64,
    },
    /// Its name says another number.
    #[error("begins with record {0} and was renamed; undo that")]
    Renamed(u64),
}

/// Whether a file begins as the segment of `cluster` does that begins at `first_index`.
pub fn check_segment(bytes: &[u8], cluster: ClusterId, first_index: u64) -> Result<(), SegmentError> {
    let FileHeader { kind, owner, first_index: begins, .. } = match FileHeader::decode(bytes) {
        Ok(header) => header,
        // What a torn header can look like: cut short, or with zeros after a valid beginning.
        Err(HeaderError::Version(version)) if version != 0 => return Err(SegmentError::Version(version)),
        Err(error) => return Err(SegmentError::Unreadable(error)),
    };
    if kind != LogKind::Master || owner != cluster.0 {
        return Err(SegmentError::Foreign { kind, owner });
    }
    if begins != first_index {
        return Err(SegmentError::Renamed(begins));
    }
    Ok(())
}

/// The first index of the segment called `name`.
pub fn segment_index(name: &str) -> Option<u64> {
    number_in(name, "master-", ".log")
}
