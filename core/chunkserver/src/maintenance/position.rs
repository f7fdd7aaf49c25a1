//! The position of a volume's scrubber, and the file that keeps it across restarts. A pass over a large disk
//! takes weeks, so a scrubber that started over would never reach the later chunks.
//!
//! `scrub-position`: `magic (8) | version (4) | cursor (8) | last (8) | crc32 (4)`, little-endian. It is
//! overwritten in place, because a torn or missing file only restarts the pass.

use alloc::vec::Vec;

use crate::context::Context;
use crate::out::Continuation;
use crate::volume::read_payload;
use crate::volume::script::Script;
use cairn_core_types::disk::{DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::ChunkId;
use cairn_core_types::time::{Span, Time};

const MAGIC: &[u8; 8] = b"CAIRNSCR";
const VERSION: u32 = 1;
const FILE_BYTES: u32 = 32;
/// The minimum time between two writes. A shorter pass writes nothing.
const WRITE_INTERVAL: Span = Span::from_ms(2_000);

/// What is left of a pass: the chunks above `cursor`, up to `last`. Both are 0 between two passes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// The chunk that was visited last.
    pub cursor: ChunkId,
    /// The newest chunk when the pass began. Without this limit, a pass would not end while writers are
    /// faster.
    pub last: ChunkId,
}

impl Position {
    /// The name of the file in the root of a volume.
    pub const FILE: &str = "scrub-position";

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&self.cursor.0.to_le_bytes());
        bytes.extend_from_slice(&self.last.0.to_le_bytes());
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Returns `None` for an invalid file.
    pub fn decode(bytes: &[u8]) -> Option<Position> {
        let chunk_at =
            |offset: usize| Some(ChunkId(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?)));
        let position = Position { cursor: chunk_at(12)?, last: chunk_at(20)? };
        (position.cursor <= position.last && position.encode() == bytes).then_some(position)
    }
}

/// One volume's file.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PositionFile {
    /// What the file holds, or is about to. `None` until it has been read.
    stored: Option<Position>,
    next_write: Time,
    writing: Option<Script>,
    is_name_durable: bool,
}

impl PositionFile {
    pub(super) fn is_loaded(&self) -> bool {
        self.stored.is_some()
    }

    pub(super) fn load(cx: &mut Context, volume: u16) {
        let read =
            DiskRequest::Read { path: DiskPath::new(volume, Position::FILE), offset: 0, length: FILE_BYTES };
        cx.out.disk(read, Continuation::ScrubPositionRead { volume });
    }

    pub(super) fn on_read(&mut self, now: Time, result: DiskResult) -> Position {
        self.postpone(now);
        let found = read_payload(result).ok().and_then(|payload| Position::decode(&payload.bytes));
        *self.stored.insert(found.unwrap_or_default())
    }

    /// Delays the next write by a whole interval.
    pub(super) fn postpone(&mut self, now: Time) {
        self.next_write = now + WRITE_INTERVAL;
    }

    /// Writes a new position, unless the last write is too recent. The end of a pass is always written.
    pub(super) fn store(&mut self, cx: &mut Context, volume: u16, position: Position) {
        let is_due = cx.now >= self.next_write || position == Position::default();
        if !is_due || self.stored == Some(position) || self.writing.is_some() {
            return;
        }
        self.stored = Some(position);
        self.postpone(cx.now);
        let path = DiskPath::new(volume, Position::FILE);
        let data = alloc::vec![position.encode().into()];
        let script = self.writing.insert(Script::default());
        script.step(DiskRequest::Write { path: path.clone(), offset: 0, data, create: true });
        script.step(DiskRequest::Sync(path));
        if !core::mem::replace(&mut self.is_name_durable, true) {
            script.step(DiskRequest::SyncDir(DiskPath::new(volume, "")));
        }
        self.write_step(cx, volume, None);
    }

    /// Runs the next step of a write. After an error, the next position is written as usual.
    pub(super) fn write_step(&mut self, cx: &mut Context, volume: u16, result: Option<DiskResult>) {
        let Some(script) = &mut self.writing else { return };
        if result.is_some_and(|result| script.check(&result).is_err()) {
            self.is_name_durable = false;
        } else if let Some(request) = script.next() {
            return cx.out.disk(request, Continuation::ScrubPositionWritten { volume });
        }
        self.writing = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn position_encodes_as_documented() {
        let bytes = Position { cursor: ChunkId(3), last: ChunkId(0x0104) }.encode();
        assert_eq!(&bytes[..28], b"CAIRNSCR\x01\0\0\0\x03\0\0\0\0\0\0\0\x04\x01\0\0\0\0\0\0");
        assert_eq!(bytes.len(), FILE_BYTES as usize);
    }

    proptest! {
        #[test]
        fn position_round_trips_and_any_damage_is_detected(a in any::<u64>(), b in any::<u64>(), bit in 0..256_usize) {
            let position = Position { cursor: ChunkId(a.min(b)), last: ChunkId(a.max(b)) };
            let mut bytes = position.encode();
            prop_assert_eq!(Position::decode(&bytes), Some(position));
            prop_assert_eq!(Position::decode(&bytes[..bit / 8]), None);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Position::decode(&bytes), None);
        }
    }
}
