//! Decodes a recording piece by piece. Besides the piece that it was fed, it holds one frame and one record.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::de::DeserializeOwned;

use super::{
    BUILD_FRAME, CRC_BYTES, EFFECTS_RECORD, END_FRAME, Entry, FRAME_HEAD_BYTES, INPUT_RECORD, MAGIC,
    MAX_RECORD_BYTES, MESSAGE_RECORD, RECORD_HEAD_BYTES, RECORDS_FRAME, SETUP_RECORD, VERSION, frame_crc,
};
use crate::codec;
use crate::machine::Input;
use crate::wire::control::decode_control;

/// Why a file cannot be read as a recording. Each text follows the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    #[error("is not a recording; specify a file that `cairn-master --record` wrote")]
    NotARecording,
    #[error("has the format version {0}; replay it with the release that wrote it")]
    UnknownVersion(u8),
    #[error("is damaged at byte {0}; copy it from the master's machine again")]
    Damaged(u64),
    /// The checksums are correct.
    #[error("has an invalid record before byte {0}; replay it with the build that wrote it")]
    InvalidRecord(u64),
}

/// What a recording may continue with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expected {
    #[default]
    Magic,
    Build,
    Setup,
    Input,
    Effects,
    /// After the end, or an invalid frame. A power loss can leave zeros in place of the last writes, but any
    /// other byte proves damage.
    Zeros,
}

#[derive(Debug, Default)]
struct ByteQueue {
    bytes: Vec<u8>,
    consumed: usize,
}

impl ByteQueue {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..core::mem::take(&mut self.consumed));
        self.bytes.extend_from_slice(bytes);
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }
}

/// A streaming decoder. The file may end anywhere, because a crash can tear its last write.
#[derive(Debug, Default)]
pub struct Decoder {
    file: ByteQueue,
    /// The offset in the file of the first frame that has not been accepted.
    offset: u64,
    records: ByteQueue,
    expected: Expected,
}

impl Decoder {
    /// Adds the next bytes of the file.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.file.push(bytes);
    }

    /// Returns the next entry, or `None` if that needs more bytes.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, RecordingError> {
        loop {
            if self.expected == Expected::Magic && !self.read_magic()? {
                return Ok(None);
            }
            if self.expected == Expected::Zeros {
                return self.skip_zeros().map(|()| None);
            }
            if let Some(entry) = self.next_record()? {
                return Ok(Some(entry));
            }
            let Some(body) = self.next_frame()? else { return Ok(None) };
            if let Some(entry) = self.on_frame(&body)? {
                return Ok(Some(entry));
            }
        }
    }

    fn read_magic(&mut self) -> Result<bool, RecordingError> {
        let rest = self.file.rest();
        if !MAGIC.starts_with(&rest[..rest.len().min(MAGIC.len())]) {
            return Err(RecordingError::NotARecording);
        }
        if rest.len() < MAGIC.len() {
            return Ok(false);
        }
        self.accept(MAGIC.len());
        self.expected = Expected::Build;
        Ok(true)
    }

    fn accept(&mut self, length: usize) {
        self.file.consumed += length;
        self.offset += length as u64;
    }

    fn skip_zeros(&mut self) -> Result<(), RecordingError> {
        if self.file.rest().iter().any(|byte| *byte != 0) {
            return Err(RecordingError::Damaged(self.offset));
        }
        self.file = ByteQueue::default();
        Ok(())
    }

    /// Returns the body of the next frame, if it is complete and valid.
    fn next_frame(&mut self) -> Result<Option<Vec<u8>>, RecordingError> {
        let Some((head, rest)) = self.file.rest().split_first_chunk::<FRAME_HEAD_BYTES>() else {
            return Ok(None);
        };
        let length = u16::from_le_bytes([head[0], head[1]]);
        // An invalid frame is torn if zeros begin at the last byte of its head, or at its checksum.
        let zeros_from = if length == !u16::from_le_bytes([head[2], head[3]]) {
            let Some(frame) = rest.get(..usize::from(length) + CRC_BYTES) else { return Ok(None) };
            let (body, crc) = frame.split_at(usize::from(length));
            if crc == frame_crc(self.offset, body) {
                let body = body.to_vec();
                self.accept(FRAME_HEAD_BYTES + body.len() + CRC_BYTES);
                return Ok(Some(body));
            }
            FRAME_HEAD_BYTES + body.len()
        } else {
            FRAME_HEAD_BYTES - 1
        };
        self.file.consumed += zeros_from;
        self.expected = Expected::Zeros;
        self.skip_zeros().map(|()| None)
    }

    fn on_frame(&mut self, body: &[u8]) -> Result<Option<Entry>, RecordingError> {
        let invalid = RecordingError::InvalidRecord(self.offset);
        match (self.expected, body) {
            (Expected::Build, [BUILD_FRAME, VERSION, name @ ..]) => {
                self.expected = Expected::Setup;
                Ok(Some(Entry::Build(String::from_utf8_lossy(name).into_owned())))
            }
            (Expected::Build, [BUILD_FRAME, version, ..]) => Err(RecordingError::UnknownVersion(*version)),
            (Expected::Build, _) => Err(invalid),
            (_, [RECORDS_FRAME, piece @ ..]) => {
                self.records.push(piece);
                Ok(None)
            }
            (_, [END_FRAME, ending @ ..]) => {
                self.expected = Expected::Zeros;
                Ok(Some(Entry::End(decode(ending).ok_or(invalid)?)))
            }
            _ => Err(invalid),
        }
    }

    fn next_record(&mut self) -> Result<Option<Entry>, RecordingError> {
        let invalid = RecordingError::InvalidRecord(self.offset);
        let Some((&[kind, length @ ..], rest)) = self.records.rest().split_first_chunk::<RECORD_HEAD_BYTES>()
        else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(length) as usize;
        if length > MAX_RECORD_BYTES {
            return Err(invalid);
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        let entry = match (self.expected, kind) {
            (Expected::Setup, SETUP_RECORD) => decode(body).map(Entry::Setup),
            (Expected::Input, INPUT_RECORD) => decode(body).map(|(now, input)| Entry::Input(now, input)),
            (Expected::Input, MESSAGE_RECORD) => decode_message(body),
            (Expected::Effects, EFFECTS_RECORD) => decode(body).map(Entry::Effects),
            _ => None,
        };
        let entry = entry.ok_or(invalid)?;
        self.records.consumed += RECORD_HEAD_BYTES + length;
        self.expected = if matches!(entry, Entry::Input(..)) { Expected::Effects } else { Expected::Input };
        Ok(Some(entry))
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::decode::<T, MAX_RECORD_BYTES>(bytes).ok()
}

fn decode_message(body: &[u8]) -> Option<Entry> {
    let (length, rest) = body.split_first_chunk()?;
    let (protobuf, origin) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let (now, from) = decode(origin)?;
    Some(Entry::Input(now, Box::new(Input::Message { from, message: decode_control(protobuf).ok()? })))
}
