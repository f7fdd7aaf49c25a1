//! Splits a file edit into the master's edits, each with the bytes that it refers to in the pack.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use crate::{FileEdit, SmallFile};
use cairn_core_types::config::MAX_EDITED_EXTENTS;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{Edit, Piece};

/// A hole is filled with blocks of at least `MIN_ZEROS` zeros, and with at most `MAX_FILLS` blocks if the
/// record size allows it.
const MIN_ZEROS: u64 = 4_096;
const MAX_FILLS: u64 = 4_096;
/// Blocks per fill step. The master applies at most twice this many in one log record and rejects the
/// remaining steps as busy. Completed steps cost nothing on the retry.
const FILLS_PER_STEP: u64 = 100_000;

/// One edit, with the bytes that still have to be appended to the pack.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) edit: Edit,
    pub(super) bytes: Bytes,
}

impl Part {
    /// Drops the bytes and refers to the existing copy if they were already moved into the pack for another
    /// file.
    pub(super) fn reuse_moved_copy(mut self, moved: &BTreeMap<(ChunkId, u32, u32), Piece>) -> Part {
        if let Edit::Move { chunk, from, piece, .. } = &mut self.edit
            && let Some(((source_chunk, source_offset, length), copy)) =
                moved.range(..=(*chunk, *from, u32::MAX)).next_back()
            && source_chunk == chunk
            && *from + piece.length <= source_offset + length
        {
            let crc = crc32fast::hash(&self.bytes);
            if piece.length == *length && copy.crc != crc {
                // One of the two reads returned wrong data, so do not share.
                return self;
            }
            *piece = Piece { at: copy.at + u64::from(*from - source_offset), length: piece.length, crc };
            self.bytes = Bytes::new();
        }
        self
    }
}

/// Splits an edit into pieces of at most `record_bytes`. All of them go into one record of the master's log.
pub(super) fn parts_of(file: FileId, change: &FileEdit, record_bytes: u64) -> Vec<Part> {
    let piece = |bytes: &Bytes| Piece { at: 0, length: bytes.len() as u32, crc: 0 };
    let split = |data: &Bytes, edit: &dyn Fn(u64, Piece) -> Edit| {
        let part = |at: usize| {
            let bytes = data.slice(at..data.len().min(at + record_bytes as usize));
            Part { edit: edit(at as u64, piece(&bytes)), bytes }
        };
        (0..data.len()).step_by(record_bytes as usize).map(part).collect::<Vec<Part>>()
    };
    let without_data = |edit| Vec::from([Part { edit, bytes: Bytes::new() }]);
    let zeros = |length: u64| {
        let block = (length / MAX_FILLS).next_power_of_two().max(MIN_ZEROS).min(length.max(1));
        Bytes::from(alloc::vec![0; block.min(record_bytes) as usize])
    };
    match change {
        FileEdit::Write { offset, data } => {
            split(data, &|at, piece| Edit::Write { file, offset: offset + at, piece })
        }
        FileEdit::Append { data } => split(data, &|_, piece| Edit::Append { file, piece }),
        FileEdit::Grow { from, length } => {
            let missing_bytes = length.saturating_sub(*from);
            let bytes = zeros(missing_bytes);
            // A size that no file can reach is sent as one step, so that it is rejected as a whole.
            let step = FILLS_PER_STEP * bytes.len() as u64;
            let steps = if missing_bytes / bytes.len() as u64 > MAX_EDITED_EXTENTS {
                1
            } else {
                missing_bytes.div_ceil(step)
            };
            let fill = |length| Part {
                edit: Edit::Fill { file, length, piece: piece(&bytes) },
                bytes: bytes.clone(),
            };
            (1..steps).map(|done| from + done * step).chain([*length]).map(fill).collect()
        }
        FileEdit::Move { offset, chunk, at, data, keep, .. } => split(data, &|part_offset, piece| {
            let offset = offset + part_offset;
            let from = at + part_offset as u32;
            Edit::Move { file, offset, chunk: *chunk, from, piece, keep: *keep }
        }),
        FileEdit::Make { path, replace, mode, data } => {
            let path = path.clone();
            let replace = *replace;
            let mode = *mode;
            let modified = None;
            let piece = (!data.is_empty()).then(|| piece(data));
            Vec::from([Part {
                edit: Edit::Make { path, replace, mode, modified, piece },
                bytes: data.clone(),
            }])
        }
        FileEdit::Publish(file) => {
            let SmallFile { path, replaces, mode, notes, data } = file.clone();
            let piece = (!data.is_empty()).then(|| piece(&data));
            Vec::from([Part { edit: Edit::Publish { path, replaces, mode, notes, piece }, bytes: data }])
        }
        FileEdit::SetAttributes { mode, owner, group, modified } => {
            let mode = *mode;
            let owner = owner.clone();
            let group = group.clone();
            let modified = *modified;
            without_data(Edit::SetAttributes { file, mode, owner, group, modified })
        }
        FileEdit::Batch { admit: None, .. } => Vec::new(),
        &FileEdit::Batch { is_buffered, admit: Some((end, appended)) } => {
            without_data(Edit::Admit { file, end, appended, is_buffered })
        }
        FileEdit::Guard { holder } => without_data(Edit::Guard { file, holder: *holder }),
        &FileEdit::CloseStream { term } => without_data(Edit::CloseStream { file, term }),
        FileEdit::Stamp { modified } => without_data(Edit::Stamp { file, modified: *modified }),
        FileEdit::StampNs { modified } => without_data(Edit::StampNs { file, modified: *modified }),
        &FileEdit::Hole { offset, length } => {
            let bytes = zeros(length);
            Vec::from([Part { edit: Edit::Hole { file, offset, length, piece: piece(&bytes) }, bytes }])
        }
        FileEdit::Cut { length } => without_data(Edit::Cut { file, length: *length }),
    }
}
