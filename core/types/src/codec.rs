//! The only entry point to bincode. It uses the frozen 1.x layout, always decodes with a size limit, and
//! rejects trailing bytes.

use alloc::vec::Vec;
use bincode::config;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError as BincodeError, EncodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An error from decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends before the record does.
    #[error("record is truncated")]
    Short,
    /// The input continues after the end of the record.
    #[error("{0} bytes after the record's end")]
    Trailing(usize),
    /// The record, or a length inside it, exceeds the limit for its type.
    #[error("record is larger than allowed")]
    TooLarge,
    /// The bytes are not a valid value of the type.
    #[error("record is malformed")]
    Malformed,
}

/// Encodes a record: little-endian, fixed-width integers, lengths as u64 (bincode 1.x).
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    // Most records are short. Preallocating avoids several reallocations.
    let mut record = VecWriter(Vec::with_capacity(INITIAL_CAPACITY));
    bincode::serde::encode_into_writer(value, &mut record, config::legacy())
        .expect("records contain only encodable types");
    record.0
}

/// An initial capacity that fits most records.
const INITIAL_CAPACITY: usize = 128;

/// A record being written.
struct VecWriter(Vec<u8>);

impl Writer for VecWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a record of at most `LIMIT` bytes. No allocation exceeds `LIMIT`.
pub fn decode<T: DeserializeOwned, const LIMIT: usize>(bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.len() > LIMIT {
        return Err(DecodeError::TooLarge);
    }
    let config = config::legacy().with_limit::<LIMIT>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        Ok((_, used)) => Err(DecodeError::Trailing(bytes.len() - used)),
        Err(BincodeError::UnexpectedEnd { .. }) => Err(DecodeError::Short),
        Err(BincodeError::LimitExceeded) => Err(DecodeError::TooLarge),
        Err(_) => Err(DecodeError::Malformed),
    }
}
