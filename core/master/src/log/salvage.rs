//! Saves the catalog before the master halts, when its files no longer hold what it has acknowledged.
//!
//! The checkpoint gets the name of a received one. The next start therefore installs it if the log is
//! unreadable or ends before it, and removes it otherwise.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::checkpoint::{self, NEW_FILE_NAME, PIECE};
use super::oplog::path;
use crate::MasterEffects;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::tree::image::ImageWriter;
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::OpId;
use cairn_core_types::machine::Effect;

/// The id of every disk operation, of which one is in flight. No other component uses it.
const OP: OpId = OpId(1 << 60);

/// A checkpoint that is being written by a master that serves nothing any more.
#[derive(Clone, Debug)]
pub(crate) struct Salvage {
    reason: String,
    /// The start of the file, until it is written.
    header: Option<Bytes>,
    writer: Box<ImageWriter>,
    /// The steps after the last write.
    last_steps: VecDeque<DiskRequest>,
}

impl Salvage {
    /// Takes a copy of the catalog. `reason` says what has happened to the master's files.
    pub(crate) fn new(catalog: &Catalog, reason: String) -> Salvage {
        let (header, writer) = checkpoint::begin(catalog);
        let to = path(&checkpoint::received_name(catalog.applied()));
        let last_steps = VecDeque::from([
            DiskRequest::Sync(path(NEW_FILE_NAME)),
            DiskRequest::Rename { from: path(NEW_FILE_NAME), to },
            DiskRequest::SyncDir(path("")),
        ]);
        Salvage { reason, header: Some(header), writer: Box::new(writer), last_steps }
    }

    /// Starts writing. An ordinary checkpoint uses the same file, so it must have no disk operation in
    /// flight.
    pub(crate) fn start(&self, effects: &mut MasterEffects) {
        effects.disk(OP, DiskRequest::Remove(path(NEW_FILE_NAME)));
    }

    /// Handles the result of any disk operation, and halts the master after the last of its own.
    pub(crate) fn on_disk(&mut self, op: OpId, result: DiskResult, effects: &mut MasterEffects) {
        if op != OP {
            return;
        }
        let is_first_step = self.header.is_some();
        let outcome = match result.err().filter(|error| !(is_first_step && *error == DiskError::NotFound)) {
            Some(error) => format!(
                "the metadata could not be saved ({error}). Put the original file back or restore a backup"
            ),
            None => match self.next_step() {
                Some(request) => return effects.disk(OP, request),
                None => "all acknowledged changes were saved in a checkpoint. Start the master again".into(),
            },
        };
        effects.push(Effect::Halt { reason: format!("{}; {outcome}", self.reason), failed: true });
    }

    fn next_step(&mut self) -> Option<DiskRequest> {
        let create = self.header.is_some();
        let (offset, bytes) = match self.header.take() {
            Some(header) => (0, header),
            None => {
                let offset = self.writer.offset();
                let Some(piece) = self.writer.next_piece(PIECE.get()) else {
                    return self.last_steps.pop_front();
                };
                (offset, piece.into())
            }
        };
        Some(DiskRequest::Write { path: path(NEW_FILE_NAME), offset, data: Vec::from([bytes]), create })
    }
}
