//! Checkpoints: the whole catalog in one file, so that startup replays only the end of the log. The master
//! keeps serving while it writes one.
//!
//! The steps are: write and sync the new file; rename it and sync the directory, which makes it valid; remove
//! all older checkpoints except the previous one; remove the log segments that the previous one covers. So if
//! either checkpoint is unreadable, the other one and the log still hold everything.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::identity;
use super::oplog::{Oplog, path, segment_header, segment_name};
use super::recovery::IDENTITY;
use crate::MasterEffects;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::tree::image::{ImageReader, ImageWriter};
use cairn_core_types::config::MasterConfig;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::{ClusterId, OpId};
use cairn_core_types::limits::Limit;
use cairn_core_types::log::number_in;
use cairn_core_types::machine::Level;
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, reached};

const MAGIC: &[u8; 8] = b"CAIRNCKP";
/// The newest supported format version. New checkpoints use [`Catalog::image_version`].
const VERSION: u32 = 12;
/// Magic, version, cluster id, last log index, checksum.
pub(crate) const HEADER_BYTES: usize = 32;
/// Temporary name of the checkpoint being written.
pub(super) const NEW_FILE_NAME: &str = "checkpoint.new";
/// Temporary name of the checkpoint being received from another master.
pub const COPY: &str = "checkpoint.copy";
/// Bytes serialized and written per step. This bounds how long requests are delayed.
pub(crate) const PIECE: Limit<usize> = Limit::new("checkpoint.piece_bytes", 256 * 1024, 512);
/// Delay before the next attempt after an error.
pub(crate) const RETRY_AFTER: Span = Span::from_ms(60_000);
/// Disk operation ids below this belong to other components, such as the log.
const FIRST_OP: u64 = 1 << 63;

/// Returns the file name of the checkpoint whose last record is `index`.
pub(crate) fn name(index: u64) -> String {
    format!("checkpoint-{index:020}.tree")
}

/// Parses the last log index from a checkpoint's file name.
pub fn index(name: &str) -> Option<u64> {
    number_in(name, "checkpoint-", ".tree")
}

/// Returns the file name of a checkpoint that was completely received from another master and is waiting to
/// be installed.
pub(crate) fn received_name(index: u64) -> String {
    format!("checkpoint-{index:020}.taken")
}

/// Parses the last log index from the file name of a received checkpoint.
pub fn received_index(name: &str) -> Option<u64> {
    number_in(name, "checkpoint-", ".taken")
}

/// Returns the cluster id in the header of checkpoint `index`, or `None` if the header is damaged.
pub(crate) fn owner(found: &[u8], index: u64) -> Option<ClusterId> {
    let found = found.first_chunk::<HEADER_BYTES>()?;
    let cluster = ClusterId(u64::from_le_bytes(*found[12..].first_chunk()?));
    check_header(found, cluster, index).is_ok().then_some(cluster)
}

/// Starts a checkpoint of the current catalog. Returns its header and the writer for the rest.
pub(crate) fn begin(catalog: &Catalog) -> (Bytes, ImageWriter) {
    let head = header(catalog.image_version(), catalog.cluster(), catalog.applied());
    (head.into(), ImageWriter::new(HEADER_BYTES as u64, catalog.image()))
}

fn header(version: u32, cluster: ClusterId, index: u64) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend_from_slice(MAGIC);
    header.extend_from_slice(&version.to_le_bytes());
    header.extend_from_slice(&cluster.0.to_le_bytes());
    header.extend_from_slice(&index.to_le_bytes());
    header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
    header
}

/// Validates the header of checkpoint `index` of `cluster`, and returns its format version.
fn check_header(found: &[u8; HEADER_BYTES], cluster: ClusterId, index: u64) -> Result<u32, String> {
    let version = u32::from_le_bytes([found[8], found[9], found[10], found[11]]);
    if (1..=VERSION).contains(&version) && found[..] == header(version, cluster, index) {
        return Ok(version);
    }
    let (body, crc) = found.split_at(HEADER_BYTES - 4);
    let is_intact = crc == crc32fast::hash(body).to_le_bytes() && found.starts_with(MAGIC);
    Err(if !is_intact {
        "its header is damaged".into()
    } else if (1..=VERSION).contains(&version) {
        "it belongs to another cluster, or was renamed".into()
    } else {
        format!("it has format version {version}")
    })
}

/// Incrementally decodes a checkpoint from pieces of any size.
#[derive(Clone, Debug, Hash)]
pub struct CheckpointReader {
    cluster: ClusterId,
    index: u64,
    /// Buffers the header until it is complete.
    head: Vec<u8>,
    version: u32,
    image: Option<ImageReader>,
}

impl CheckpointReader {
    /// Creates a reader for checkpoint `index` of `cluster`.
    pub fn new(cluster: ClusterId, index: u64) -> CheckpointReader {
        CheckpointReader { cluster, index, head: Vec::new(), version: 0, image: None }
    }

    /// Consumes the next bytes of the file. An error describes the damage and its position.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        if let Some(image) = &mut self.image {
            return image.feed(bytes).map_err(|error| error.to_string());
        }
        self.head.extend_from_slice(bytes);
        let head = core::mem::take(&mut self.head);
        let Some((found, rest)) = head.split_first_chunk() else {
            self.head = head;
            return Ok(());
        };
        self.version = check_header(found, self.cluster, self.index)?;
        self.image.insert(ImageReader::new(HEADER_BYTES as u64)).feed(rest).map_err(|error| error.to_string())
    }

    /// Returns the catalog, once the whole file has been fed.
    pub fn finish(self) -> Result<Catalog, String> {
        let image = self.image.ok_or("it is cut short")?.finish().map_err(|error| error.to_string())?;
        let catalog =
            Catalog::from_image(image, self.version).filter(|catalog| catalog.applied() == self.index);
        catalog.ok_or_else(|| "its catalog was written by another release".into())
    }
}

/// Produces the files of a master directory that starts from `catalog`. Calls `write` with each file's name
/// and successive pieces of its content.
pub fn write_directory<E>(
    catalog: &Catalog,
    mut write: impl FnMut(&str, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let cluster = catalog.cluster();
    let index = catalog.applied();
    let name = name(index);
    write(&name, &header(catalog.image_version(), cluster, index))?;
    let mut writer = ImageWriter::new(HEADER_BYTES as u64, catalog.image());
    while let Some(piece) = writer.next_piece(PIECE.get()) {
        write(&name, &piece)?;
    }
    write(&segment_name(index + 1), &segment_header(cluster, index + 1))?;
    write(IDENTITY, &identity::encode(cluster))
}

#[derive(Clone, Debug, Default, Hash)]
enum State {
    #[default]
    Idle,
    /// Removing a partial checkpoint that a crashed process may have left.
    Clearing(Box<ImageWriter>),
    Writing(Box<ImageWriter>),
    Syncing,
    Renaming,
    SyncingDirectory,
    /// Removing obsolete checkpoints and log segments.
    RemovingObsolete(VecDeque<DiskPath>),
    /// Removing the partial checkpoint after an error.
    RemovingPartial,
}

/// Tracks the checkpoints on disk and the one being written.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Checkpoints {
    state: State,
    /// The last log index of the checkpoint being written, and the number of log bytes that it covers.
    index: u64,
    covered_log_bytes: u64,
    /// The format version of the checkpoint being written.
    version: u32,
    cluster: ClusterId,
    /// The checkpoints on disk, oldest first, and the newest one that is known to be valid.
    on_disk_indexes: Vec<u64>,
    newest: Option<u64>,
    /// The size of the last checkpoint that this process wrote.
    bytes: u64,
    retry_at: Option<Time>,
    operations: u64,
    /// Counts complete checkpoints, and the steps of first attempts. An attempt that is repeated may fail
    /// again.
    progress: u64,
}

/// What decides whether a checkpoint is due, and what it holds.
pub(crate) struct CheckpointSource<'a> {
    pub(crate) config: &'a MasterConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) log: &'a Oplog,
}

impl Checkpoints {
    /// Returns whether this component started the disk operation.
    pub(crate) fn owns(&self, op: OpId) -> bool {
        op.0 >= FIRST_OP
    }

    /// Returns whether no checkpoint is being written.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    fn start(&mut self, state: State, request: DiskRequest, effects: &mut MasterEffects) {
        self.state = state;
        self.operations += 1;
        effects.disk(OpId(FIRST_OP + self.operations), request);
    }

    /// Writes the next piece, or syncs the file after the last one.
    fn write_next_piece(
        &mut self,
        mut writer: Box<ImageWriter>,
        mut data: Vec<Bytes>,
        effects: &mut MasterEffects,
    ) {
        let offset = if data.is_empty() { writer.offset() } else { 0 };
        match writer.next_piece(PIECE.get()) {
            Some(piece) => {
                data.push(Bytes::from(piece));
                let write = DiskRequest::Write { path: path(NEW_FILE_NAME), offset, data, create: true };
                self.start(State::Writing(writer), write, effects);
            }
            None => {
                self.bytes = writer.offset();
                self.start(State::Syncing, DiskRequest::Sync(path(NEW_FILE_NAME)), effects);
            }
        }
    }

    /// Records the checkpoints that recovery found on disk.
    pub(crate) fn on_found(&mut self, indexes: impl IntoIterator<Item = u64>) {
        self.on_disk_indexes.extend(indexes);
    }

    /// Records that recovery loaded this checkpoint, which is therefore intact.
    pub(crate) fn on_loaded(&mut self, index: u64) {
        self.newest = Some(index);
    }

    /// Returns whether startup would have to replay too much of the log.
    fn is_due(&self, source: &CheckpointSource<'_>) -> bool {
        let CheckpointSource { config, catalog, log } = source;
        // Checkpoint a large catalog less often, so that it does not keep the disk busy.
        let threshold = config.checkpoint_bytes.max(self.bytes / 8);
        // Records that are not applied yet also grow the log. A second checkpoint of the same record would
        // count as its own predecessor, and leave no fallback.
        let is_repeated = self.newest == Some(catalog.applied());
        config.checkpoint_bytes > 0 && log.bytes_since_checkpoint() >= threshold && !is_repeated
    }

    /// Returns whether a checkpoint is due or being written.
    pub(crate) fn has_work(&self, source: &CheckpointSource<'_>) -> bool {
        !self.is_idle() || self.is_due(source)
    }

    /// Returns a number that grows whenever a checkpoint gets closer to completion.
    pub(crate) fn progress(&self) -> u64 {
        self.progress
    }

    pub(crate) fn start_if_due(
        &mut self,
        now: Time,
        source: CheckpointSource<'_>,
        effects: &mut MasterEffects,
    ) {
        let CheckpointSource { catalog, log, .. } = source;
        let may_start = self.is_idle() && self.retry_at.is_none_or(|at| now >= at) && !log.is_full();
        if !may_start || !self.is_due(&source) {
            return;
        }
        reached!("checkpoint.begun");
        self.index = catalog.applied();
        self.covered_log_bytes = log.bytes_since_checkpoint();
        self.version = catalog.image_version();
        self.cluster = catalog.cluster();
        let writer = Box::new(ImageWriter::new(HEADER_BYTES as u64, catalog.image()));
        self.start(State::Clearing(writer), DiskRequest::Remove(path(NEW_FILE_NAME)), effects);
    }

    /// Handles the result of a disk operation. When a checkpoint is complete, returns the index of the
    /// previous one: log records up to that index are no longer needed.
    pub(crate) fn on_disk(
        &mut self,
        now: Time,
        result: DiskResult,
        log: &mut Oplog,
        effects: &mut MasterEffects,
    ) -> Option<u64> {
        self.progress += u64::from(result.is_ok() && self.retry_at.is_none());
        match (core::mem::take(&mut self.state), result) {
            (State::RemovingPartial, _) | (State::Idle, _) => {}
            (State::RemovingObsolete(remaining), Ok(_) | Err(DiskError::NotFound)) => {
                self.remove_next_obsolete(remaining, effects)
            }
            (State::RemovingObsolete(_), Err(error)) => {
                // The leftover files only waste space.
                effects.note(
                    Level::Warn,
                    format!("cannot remove an obsolete checkpoint or log segment: {error}"),
                );
            }
            (State::Clearing(writer), Ok(_) | Err(DiskError::NotFound)) => {
                let head = Bytes::from(header(self.version, self.cluster, self.index));
                self.write_next_piece(writer, Vec::from([head]), effects);
            }
            (_, Err(error)) => {
                reached!("checkpoint.failed");
                let text =
                    format!("no checkpoint could be written: {error}; the log grows until the next one");
                effects.note(Level::Warn, text);
                self.retry_at = Some(now + RETRY_AFTER);
                self.start(State::RemovingPartial, DiskRequest::Remove(path(NEW_FILE_NAME)), effects);
            }
            (State::Writing(writer), Ok(_)) => self.write_next_piece(writer, Vec::new(), effects),
            (State::Syncing, Ok(_)) => {
                let to = path(&name(self.index));
                self.start(State::Renaming, DiskRequest::Rename { from: path(NEW_FILE_NAME), to }, effects);
            }
            (State::Renaming, Ok(_)) => {
                self.start(State::SyncingDirectory, DiskRequest::SyncDir(path("")), effects);
            }
            (State::SyncingDirectory, Ok(_)) => {
                reached!("checkpoint.made");
                self.retry_at = None;
                self.progress += 1;
                log.on_checkpoint(self.covered_log_bytes);
                if self.newest > Some(self.index) {
                    invariant_violated!(effects, "checkpoint {} is older than the one before it", self.index);
                    return None;
                }
                let previous = self.newest.replace(self.index);
                let is_old = |index: &mut u64| Some(*index) != previous;
                let mut old: VecDeque<_> =
                    self.on_disk_indexes.extract_if(.., is_old).map(|old| path(&name(old))).collect();
                self.on_disk_indexes.push(self.index);
                old.extend(previous.map_or_else(Vec::new, |previous| log.remove_segments_through(previous)));
                self.remove_next_obsolete(old, effects);
                return previous;
            }
        }
        None
    }

    fn remove_next_obsolete(&mut self, mut remaining: VecDeque<DiskPath>, effects: &mut MasterEffects) {
        if let Some(path) = remaining.pop_front() {
            reached!("checkpoint.log_cut");
            self.start(State::RemovingObsolete(remaining), DiskRequest::Remove(path), effects);
        }
    }
}
