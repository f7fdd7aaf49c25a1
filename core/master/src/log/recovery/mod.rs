//! Opens the operation log at startup: formats an empty directory, loads a checkpoint, replays the segments
//! and truncates a torn tail. Refuses to open a log that is damaged, incomplete or from another cluster.

mod anchor;
mod format;
mod received;
mod replay;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use self::anchor::Anchor;
use self::format::{Format, NEW_IDENTITY};
use super::checkpoint::CheckpointReader;
use super::oplog::{Segment, path, segment_name};
use super::{checkpoint, identity};
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry, VOLUME_IDENTITY};
use cairn_core_types::id::ClusterId;
use cairn_core_types::levels::LATEST;
use cairn_core_types::limits::LOG_PIECE;
use cairn_core_types::log::{FileHeader, HeaderError, LogKind, Scan, number_in};
use cairn_core_types::{reached, violation};

/// Names the cluster that a master's directory belongs to.
pub(crate) const IDENTITY: &str = "cairn-master";

/// What a master does if its directory is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfBlank {
    Join,
    Format,
}

/// The data read since the last step.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Found {
    /// The last log index of each checkpoint in the directory, once it has been listed.
    pub(crate) checkpoints: Vec<u64>,
    /// The catalog loaded from a checkpoint.
    pub(crate) catalog: Option<Box<Catalog>>,
    /// Records after the checkpoint: `(index, op, payload)`.
    pub(crate) records: Vec<(u64, u8, Vec<u8>)>,
    /// Problems that recovery worked around.
    pub(crate) warnings: Vec<String>,
    /// The length of an incomplete batch that is truncated from the end of the log.
    pub(crate) torn_bytes: u64,
    /// A checkpoint received from another master and not yet installed: its last log index, and its catalog
    /// if it is readable.
    pub(crate) received_checkpoint: Option<(u64, Option<Box<Catalog>>)>,
}

/// The result of one recovery step.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Step {
    /// Start this disk operation. `found` is the data read so far.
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
        /// Bytes of records after the checkpoint.
        bytes_since_checkpoint: u64,
        commit_index: u64,
    },
    /// The directory is empty, and waits for a checkpoint from another master.
    Blank,
    /// The log cannot be opened. The message names the file, the position and the remedy.
    Failed(String),
    /// A write has failed, or recovery has a bug. That does not show the log to be damaged, so the master
    /// keeps its vote, and the next start continues as after a crash.
    WriteFailed(String),
}

#[derive(Clone, Debug, Default, Hash)]
enum State {
    #[default]
    Start,
    List,
    Format(Format),
    /// Reading the header of a received checkpoint, which is to replace the files `old`.
    ReceivedHeader {
        index: u64,
        old: Vec<DiskPath>,
    },
    /// Installing a received checkpoint in place of the directory's contents.
    Copy {
        index: u64,
        steps: VecDeque<DiskRequest>,
    },
    /// Reading a received checkpoint, to compare it with the log.
    ReadingReceived {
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

impl State {
    fn only_reads(&self) -> bool {
        use State::{Identity, List, Read, ReceivedHeader, Reread};
        matches!(self, List | ReceivedHeader { .. } | Identity | Read { .. } | Reread { .. })
    }
}

/// The state machine that opens the log.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Recovery {
    cluster: ClusterId,
    first: (u8, Vec<u8>),
    /// Whether an empty directory waits to join a cluster instead of being formatted for a new one.
    joins: bool,
    /// Whether to install a received checkpoint in place of the log.
    replaces: bool,
    /// The last log index of a received checkpoint in the directory, if there is one.
    received_index: Option<u64>,
    /// Whether the identity file has been read.
    is_identified: bool,
    state: State,
    /// Segments not read yet: first index and length.
    segments: VecDeque<(u64, u64)>,
    segment: Segment,
    next_index: u64,
    /// Checkpoints that were not tried yet, the newest last.
    checkpoints: Vec<u64>,
    /// Errors from the checkpoints that could not be loaded.
    unusable: Vec<String>,
    /// The last log index in the loaded checkpoint.
    checkpoint_index: u64,
    anchor: Option<Anchor>,
    closed: Vec<(u64, u64)>,
    /// The offset in the last segment from which no later batch proves the data durable.
    unconfirmed_from: Option<u64>,
    found: Found,
    bytes: u64,
    bytes_read: u64,
    bytes_since_checkpoint: u64,
    commit_index: u64,
}

impl Recovery {
    pub(crate) fn new(cluster: ClusterId, first: (u8, Vec<u8>), if_blank: IfBlank) -> Recovery {
        Recovery { cluster, first, joins: if_blank == IfBlank::Join, next_index: 1, ..Recovery::default() }
    }

    /// Makes recovery install the received checkpoint in place of the log.
    pub(crate) fn replacing(self) -> Recovery {
        Recovery { replaces: true, ..self }
    }

    /// Returns the first step.
    pub(crate) fn start(&mut self) -> Step {
        self.request_disk(State::List, DiskRequest::List(path("")))
    }

    /// Returns whether the directory has a received checkpoint, which can replace an unreadable log.
    pub(crate) fn has_copy(&self) -> bool {
        self.received_index.is_some()
    }

    /// Returns whether the directory is being formatted for a new cluster.
    pub(crate) fn is_formatting(&self) -> bool {
        matches!(self.state, State::Format(_))
    }

    /// Returns the directory's cluster id, if the identity file was readable.
    pub(crate) fn owner(&self) -> Option<ClusterId> {
        self.is_identified.then_some(self.cluster)
    }

    /// Handles the completion of a disk operation and returns the next step.
    pub(crate) fn on_disk(&mut self, result: DiskResult) -> Step {
        let missing_is_fine = matches!(
            self.state,
            State::Format(Format::RemoveSegment) | State::ReceivedHeader { .. } | State::Copy { .. }
        );
        let done = match result {
            Ok(done) => done,
            Err(DiskError::NotFound) if missing_is_fine => DiskOk::Done,
            Err(_) if let State::ReadingReceived { index, .. } = self.state => {
                return self.on_received_read(index, None);
            }
            // Fall back to the previous checkpoint and the log.
            Err(error) if let State::Checkpoint { index, .. } = self.state => {
                return self.bad_checkpoint(index, &error.to_string());
            }
            Err(error) if self.state.only_reads() => return Step::Failed(self.describe(&error)),
            Err(error) => return Step::WriteFailed(self.describe(&error)),
        };
        match (core::mem::replace(&mut self.state, State::Start), done) {
            (State::List, DiskOk::Entries(entries)) => self.on_list(&entries),
            (State::Format(step), DiskOk::Done) => self.on_format(step),
            (State::ReceivedHeader { index, old }, DiskOk::Data(data)) => {
                self.on_received_header(index, old, &data.bytes)
            }
            (State::ReceivedHeader { .. }, DiskOk::Done) => self.start(),
            (State::Copy { index, steps }, _) => self.next_install_step(index, steps),
            (State::Identity, DiskOk::Data(data)) => self.on_identity(&data.bytes),
            (State::Checkpoint { index, reader, offset }, DiskOk::Data(data)) => {
                self.on_checkpoint(reader, index, offset, &data.bytes)
            }
            (State::ReadingReceived { index, reader, offset }, DiskOk::Data(data)) => {
                self.on_received_piece(index, reader, offset, &data.bytes)
            }
            (State::Read { scan, offset }, DiskOk::Data(data)) => self.on_read(scan, offset, &data.bytes),
            (State::RemoveTornSegment | State::Truncate, DiskOk::Done) => self.sync(),
            (State::Reread { from }, DiskOk::Data(data)) if !data.bytes.is_empty() => {
                let to = from + data.bytes.len() as u64;
                let path = self.segment.path.clone();
                let data = alloc::vec![data.bytes];
                let request = DiskRequest::Write { path, offset: from, data, create: false };
                self.request_disk(State::Rewrite { from: to }, request)
            }
            (State::Rewrite { from }, DiskOk::Done) => self.rewrite_tail(from),
            (State::Sync, DiskOk::Done) => self.request_disk(State::SyncDir, DiskRequest::SyncDir(path(""))),
            (State::SyncDir, DiskOk::Done) => self.end(),
            (state, done) => Step::Failed(format!("unexpected disk result {done:?} during {state:?}")),
        }
    }

    fn describe(&self, error: &DiskError) -> String {
        format!(
            "the master's directory can't be opened: {error} (while {}); check the disk and the permissions, then start again",
            self.activity()
        )
    }

    fn activity(&self) -> String {
        match &self.state {
            State::Format(_) => "formatting".to_string(),
            State::ReceivedHeader { index, .. }
            | State::Copy { index, .. }
            | State::ReadingReceived { index, .. } => {
                format!("installing {}", checkpoint::received_name(*index))
            }
            State::Identity => format!("reading {IDENTITY}"),
            State::Checkpoint { index, .. } => format!("reading {}", checkpoint::name(*index)),
            State::Read { .. } => format!("reading {}", self.segment.path.name),
            State::RemoveTornSegment | State::Truncate => {
                format!("truncating {}", self.segment.path.name)
            }
            State::Reread { .. } | State::Rewrite { .. } | State::Sync => {
                format!("making the end of {} durable", self.segment.path.name)
            }
            State::Start | State::List | State::SyncDir => "listing it".to_string(),
        }
    }

    fn request_disk(&mut self, state: State, request: DiskRequest) -> Step {
        self.state = state;
        Step::Disk { request, found: core::mem::take(&mut self.found) }
    }

    fn on_list(&mut self, entries: &[Entry]) -> Step {
        let has_file = |name: &str| entries.iter().any(|entry| entry.name == name);
        if let Some(index) = entries.iter().find_map(|entry| checkpoint::received_index(&entry.name)) {
            if self.replaces || !has_file(IDENTITY) {
                return self.install_received(index, entries);
            }
            self.received_index = Some(index);
        }
        let mut segments: Vec<(u64, u64)> =
            entries.iter().filter_map(|entry| Some((segment_index(&entry.name)?, entry.length))).collect();
        segments.sort_unstable();
        self.checkpoints = entries.iter().filter_map(|entry| checkpoint::index(&entry.name)).collect();
        self.checkpoints.sort_unstable();
        self.found.checkpoints = self.checkpoints.clone();
        if has_file(VOLUME_IDENTITY) {
            return Step::Failed(
                "the directory is a chunkserver's volume; give the master a directory of its own".into(),
            );
        }
        if has_file(IDENTITY) {
            return match segments.first() {
                Some((first, _)) if *first == 1 || !self.checkpoints.is_empty() => {
                    self.bytes = segments.iter().map(|(_, length)| length).sum();
                    self.segments = segments.into();
                    let request = DiskRequest::Read {
                        path: path(IDENTITY),
                        offset: 0,
                        length: identity::BYTES as u32 * 2,
                    };
                    self.request_disk(State::Identity, request)
                }
                first => Step::Failed(format!(
                    "the operation log begins with {} but {} is missing: put the missing segments back (from a \
                     backup or another disk); starting without them would lose files",
                    first.map_or("nothing".to_string(), |(index, _)| segment_name(*index)),
                    segment_name(1)
                )),
            };
        }
        if !segments.is_empty() && !has_file(NEW_IDENTITY) {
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
                self.cluster = cluster;
                self.is_identified = true;
                self.next_checkpoint()
            }
            Err(reason) => Step::Failed(format!(
                "{IDENTITY} {reason}: put it back from a backup, or run the release that wrote it"
            )),
        }
    }

    /// Tries the newest remaining checkpoint, or starts replaying the log if none is left.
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
        let request = DiskRequest::Read { path, offset, length: LOG_PIECE.get() };
        self.request_disk(State::Checkpoint { index, reader, offset }, request)
    }

    fn on_checkpoint(
        &mut self,
        mut reader: Box<CheckpointReader>,
        index: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Step {
        self.bytes_read += bytes.len() as u64;
        if let Err(reason) = reader.feed(bytes) {
            return self.bad_checkpoint(index, &reason);
        }
        if bytes.len() as u64 == u64::from(LOG_PIECE.get()) {
            return self.read_checkpoint(reader, index, offset + bytes.len() as u64);
        }
        match reader.finish() {
            Ok(catalog) => {
                reached!("checkpoint.loaded");
                self.anchor = Anchor::of(&catalog);
                self.found.catalog = Some(Box::new(catalog));
                self.checkpoint_index = index;
                self.first_segment()
            }
            Err(reason) => self.bad_checkpoint(index, &reason),
        }
    }

    fn bad_checkpoint(&mut self, index: u64, reason: &str) -> Step {
        reached!("checkpoint.unusable");
        let name = checkpoint::name(index);
        let warning = format!("{name} can't be used: {reason}; starting without it");
        self.unusable.push(warning.clone());
        self.found.warnings.push(warning);
        self.next_checkpoint()
    }

    /// Fails recovery because the log has lost data, which may include acknowledged changes.
    fn damaged(&self, text: String) -> Step {
        reached!("oplog.damage");
        Step::Failed(text)
    }

    /// Finishes recovery once the whole log has been read and is durable.
    fn end(&mut self) -> Step {
        if self.anchor.as_ref().is_some_and(Anchor::is_contradicted) {
            return self.damaged(format!(
                "record {} of the operation log is not the one at which {} was made: a segment is an older \
                 copy; put the current one back, or restore a backup",
                self.checkpoint_index,
                checkpoint::name(self.checkpoint_index)
            ));
        }
        match self.received_index.take_if(|_| self.next_index > self.checkpoint_index) {
            Some(index) => self.read_received(index),
            None => self.opened(),
        }
    }

    fn opened(&mut self) -> Step {
        if self.next_index <= self.checkpoint_index {
            return self.damaged(format!(
                "the operation log ends at record {}, and {} was made at record {}: later records are lost; \
            put the last segments back from a backup or another disk. Nothing was changed",
                self.next_index - 1,
                checkpoint::name(self.checkpoint_index),
                self.checkpoint_index
            ));
        }
        if self.unconfirmed_from.is_some() || self.segment.durable_end != self.segment.end {
            return Step::WriteFailed(violation!("the log would be opened before its end is durable").0);
        }
        Step::Opened {
            cluster: self.cluster,
            segment: self.segment.clone(),
            next_index: self.next_index,
            found: core::mem::take(&mut self.found),
            closed: core::mem::take(&mut self.closed),
            bytes: self.bytes,
            bytes_read: self.bytes_read,
            bytes_since_checkpoint: self.bytes_since_checkpoint,
            commit_index: self.commit_index.max(self.checkpoint_index),
        }
    }
}

/// Decodes record `index` of the log. Fails if this release cannot apply it.
pub fn read_record(index: u64, op: u8, payload: &[u8]) -> Result<Command, String> {
    let command = Command::decode(op, payload).map_err(|error| {
        format!("operation log, record {index}: {error}. Run the release that wrote it; nothing was changed")
    })?;
    if let Change::Raise { level, .. } = command.change
        && level > LATEST
    {
        return Err(format!(
            "operation log, record {index}: the log needs feature level {level}, and this release \
            supports {LATEST}. Run the release that wrote it; nothing was changed"
        ));
    }
    Ok(command)
}

/// An error in the header of a log segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// Another release wrote it.
    #[error("has format version {0}; run the release that wrote it")]
    Version(u32),
    /// The header is truncated, incompletely written or corrupt.
    #[error("can't be read ({0})")]
    Unreadable(HeaderError),
    /// The file belongs to another log.
    #[error("belongs to another cluster or volume ({kind:?} of {owner}); remove the foreign file")]
    Foreign { kind: LogKind, owner: u64 },
    /// The first index in the header differs from the one in the file name.
    #[error("begins with record {0} and was renamed; restore its original name")]
    Renamed(u64),
}

/// Checks that `bytes` start with the header of the segment of `cluster` that begins at `first_index`.
pub fn check_segment(bytes: &[u8], cluster: ClusterId, first_index: u64) -> Result<(), SegmentError> {
    let FileHeader { kind, owner, first_index: begins, .. } = match FileHeader::decode(bytes) {
        Ok(header) => header,
        // Version 0 counts as unreadable: a torn header can be truncated, or have zeros after a valid prefix.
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

/// Parses the first log index from a segment's file name.
pub fn segment_index(name: &str) -> Option<u64> {
    number_in(name, "master-", ".log")
}
