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
    let piece = |bytes: &Bytes| Piece { at: 0, length: bytes.len() as u32, crc: 0 };
    let cut = |data: &Bytes, edit: &dyn Fn(u64, Piece) -> Edit| {
        let part = |at: usize| {
            let bytes = data.slice(at..data.len().min(at + record_bytes as usize));
            Part { edit: edit(at as u64, piece(&bytes)), bytes }
        };
        (0..data.len()).step_by(record_bytes as usize).map(part).collect::<Vec<Part>>()
    };
    let bare = |edit| Vec::from([Part { edit, bytes: Bytes::new() }]);
    match change {
        FileEdit::Write { offset, data } => {
            cut(data, &|at, piece| Edit::Write { file, offset: offset + at, piece })
        }
        FileEdit::Append { data } => cut(data, &|_, piece| Edit::Append { file, piece }),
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
        FileEdit::Move { offset, chunk, at, data, keep, .. } => cut(data, &|skip, piece| {
            let (offset, from) = (offset + skip, at + skip as u32);
            Edit::Move { file, offset, chunk: *chunk, from, piece, keep: *keep }
        }),
        FileEdit::Make { path, replace, mode, data } => {
            let (path, replace, mode, modified) = (path.clone(), *replace, *mode, None);
            let piece = Some(piece(data)).filter(|_| !data.is_empty());
            Vec::from([Part {
                edit: Edit::Make { path, replace, mode, modified, piece },
                bytes: data.clone(),
            }])
        }
        FileEdit::Guard { holder } => bare(Edit::Guard { file, holder: *holder }),
        FileEdit::Stamp { modified } => bare(Edit::Stamp { file, modified: *modified }),
        FileEdit::Cut { length } => bare(Edit::Cut { file, length: *length }),
    }
}
