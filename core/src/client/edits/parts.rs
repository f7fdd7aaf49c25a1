//! What a change of a file is in a pack: edits, each with the bytes that it names.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use crate::client::FileEdit;
use crate::config::MAX_PARTS;
use crate::id::{ChunkId, FileId};
use crate::message::{Edit, Piece};

/// What a file lacks is filled with pieces of at least so many zeros, and at the most so many pieces as long as records allow it.
const LEAST_ZEROS: u64 = 4_096;
const MOST_FILLS: u64 = 4_096;
/// One record of the master's takes no more than twice so many. It has the others wait, and the steps that are done cost nothing again.
const FILLS_AT_ONCE: u64 = 100_000;

/// One edit, whose piece may be on its way.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) edit: Edit,
    pub(super) bytes: Bytes,
}

impl Part {
    /// Without its bytes, if they were moved into the pack already for another file.
    pub(super) fn shared(mut self, moved: &BTreeMap<(ChunkId, u32, u32), Piece>) -> Part {
        if let Edit::Move { chunk, from, piece, .. } = &mut self.edit
            && let Some(((of, first, length), there)) = moved.range(..=(*chunk, *from, u32::MAX)).next_back()
            && of == chunk
            && *from + piece.length <= first + length
        {
            let crc = crc32fast::hash(&self.bytes);
            if piece.length == *length && there.crc != crc {
                // One of them was read wrong: each stands for itself.
                return self;
            }
            *piece = Piece { at: there.at + u64::from(*from - first), length: piece.length, crc };
            self.bytes = Bytes::new();
        }
        self
    }
}

/// The edits of which a change consists: no record is longer than `record_bytes`. All of them are in one record of the master's log.
pub(super) fn parts_of(file: FileId, change: &FileEdit, record_bytes: u64) -> Vec<Part> {
    let cut = |data: &Bytes| {
        let data = data.clone();
        let starts = (0..data.len()).step_by(record_bytes as usize);
        starts
            .map(move |at| (at as u64, data.slice(at..data.len().min(at + record_bytes as usize))))
            .collect::<Vec<_>>()
    };
    let piece = |bytes: &Bytes| Piece { at: 0, length: bytes.len() as u32, crc: 0 };
    match change {
        FileEdit::Write { offset, data } => {
            let parts = cut(data).into_iter().map(|(at, bytes)| {
                let edit = Edit::Write { file, offset: offset + at, piece: piece(&bytes) };
                Part { edit, bytes }
            });
            parts.collect()
        }
        FileEdit::Append { data } => {
            let parts = cut(data).into_iter().map(|(_, bytes)| {
                let edit = Edit::Append { file, piece: piece(&bytes) };
                Part { edit, bytes }
            });
            parts.collect()
        }
        FileEdit::Grow { from, length } => {
            let missing = length.saturating_sub(*from);
            let zeros = (missing / MOST_FILLS).next_power_of_two().max(LEAST_ZEROS).min(missing.max(1));
            let bytes = Bytes::from(alloc::vec![0; zeros.min(record_bytes) as usize]);
            // What no file can take is refused as a whole.
            let step = FILLS_AT_ONCE * bytes.len() as u64;
            let steps = if missing / bytes.len() as u64 > MAX_PARTS { 1 } else { missing.div_ceil(step) };
            let fill = |length| Part {
                edit: Edit::Fill { file, length, piece: piece(&bytes) },
                bytes: bytes.clone(),
            };
            (1..steps).map(|done| from + done * step).chain([*length]).map(fill).collect()
        }
        FileEdit::Move { offset, chunk, at, data, keep, .. } => {
            let parts = cut(data).into_iter().map(|(skip, bytes)| {
                let (offset, from) = (offset + skip, at + skip as u32);
                let edit =
                    Edit::Move { file, offset, chunk: *chunk, from, piece: piece(&bytes), keep: *keep };
                Part { edit, bytes }
            });
            parts.collect()
        }
        FileEdit::Make { path, replace, mode, data } => {
            let (path, replace, mode, modified) = (path.clone(), *replace, *mode, None);
            let piece = Some(piece(data)).filter(|_| !data.is_empty());
            Vec::from([Part {
                edit: Edit::Make { path, replace, mode, modified, piece },
                bytes: data.clone(),
            }])
        }
        FileEdit::Guard { holder } => {
            Vec::from([Part { edit: Edit::Guard { file, holder: *holder }, bytes: Bytes::new() }])
        }
        FileEdit::Stamp { modified } => {
            Vec::from([Part { edit: Edit::Stamp { file, modified: *modified }, bytes: Bytes::new() }])
        }
        FileEdit::Cut { length } => {
            Vec::from([Part { edit: Edit::Cut { file, length: *length }, bytes: Bytes::new() }])
        }
    }
}
