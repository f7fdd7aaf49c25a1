//! The frame format of the data plane, which carries chunk reads and writes over TCP.
//!
//! ```text
//! 0      4 magic "CRN1"
//! 4      1 format version
//! 5      1 kind
//! 6      2 reserved, zero
//! 8      4 header length   (little-endian, like all numbers)
//! 12     4 payload length
//! 16     4 CRC32 of bytes 0..16 and the header
//! 20       header, bincode
//! …        payload, raw
//! ```
//! The header consists of the access tokens, the fields of the message, and the payload's offset and
//! per-piece CRC32s. Every bit of a frame is therefore covered by a checksum. Both lengths are checked
//! against their limits before any memory is allocated.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::shape;
use crate::access::{Ticket, Token, Tokens};
use crate::codec;
use crate::message::{AppendMessage, Grant, Message, ReadMessage};
use crate::payload::{MAX_PAYLOAD, Payload};

/// Length of the fixed part in bytes.
pub const PREFIX_BYTES: usize = 20;
/// The largest header in bytes.
pub const MAX_HEADER: usize = 64 * 1024;

const MAGIC: [u8; 4] = *b"CRN1";
const VERSION: u8 = 1;
const CRC_AT: usize = 16;

/// An error from encoding or decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The peer does not speak this protocol, or the stream is out of sync.
    #[error("not a Cairn frame")]
    Magic,
    /// The peer uses another format version.
    #[error("frame of format version {0}, only version 1 is understood")]
    Version(u8),
    /// The frame kind is not defined in this version.
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// The header is larger than [`MAX_HEADER`].
    #[error("frame header of {0} bytes is too large")]
    HeaderTooLarge(u32),
    /// The payload is larger than [`MAX_PAYLOAD`].
    #[error("frame payload of {0} bytes is too large")]
    PayloadTooLarge(u32),
    /// Prefix or header were damaged.
    #[error("frame header does not match its checksum")]
    HeaderCrc,
    /// The payload was damaged.
    #[error("frame payload does not match its checksums")]
    PayloadCrc,
    /// The frame is structurally invalid.
    #[error("frame is malformed")]
    Malformed,
    /// The message belongs to the control plane.
    #[error("not a data-plane message")]
    WrongPlane,
}

/// The frame kind, one per message type. The numbers must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    AppendOpen = 1,
    AppendData = 2,
    AppendReady = 3,
    AppendCommitted = 4,
    AppendFailed = 5,
    AppendJoin = 6,
    AppendOpenTail = 7,
    AppendBatch = 8,
    AppendMerged = 9,
    AppendPlaced = 10,
    AppendDeclined = 11,
    ReadRequest = 16,
    ReadData = 17,
    ReadFailed = 18,
    ReadNext = 19,
    ReadDecode = 20,
}

impl Kind {
    fn parse(byte: u8) -> Result<Kind, FrameError> {
        const ALL: [Kind; 16] = [
            Kind::AppendOpen,
            Kind::AppendData,
            Kind::AppendReady,
            Kind::AppendCommitted,
            Kind::AppendFailed,
            Kind::AppendJoin,
            Kind::AppendOpenTail,
            Kind::AppendBatch,
            Kind::AppendMerged,
            Kind::AppendPlaced,
            Kind::AppendDeclined,
            Kind::ReadRequest,
            Kind::ReadData,
            Kind::ReadFailed,
            Kind::ReadNext,
            Kind::ReadDecode,
        ];
        ALL.into_iter().find(|kind| *kind as u8 == byte).ok_or(FrameError::UnknownKind(byte))
    }

    fn has_payload(self) -> bool {
        matches!(self, Kind::AppendData | Kind::AppendBatch | Kind::AppendMerged | Kind::ReadData)
    }
}

/// The fixed part of a frame, its bounds checked.
#[derive(Clone, Copy, Debug)]
pub struct Prefix {
    kind: Kind,
    header: u32,
    payload: u32,
    crc: u32,
    /// CRC32 of bytes 0..16, on which the header's continues.
    prefix_crc: u32,
}

impl Prefix {
    /// Reads the first [`PREFIX_BYTES`] of a frame.
    pub fn parse(bytes: &[u8; PREFIX_BYTES]) -> Result<Prefix, FrameError> {
        let read_u32 =
            |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        if bytes[..4] != MAGIC {
            return Err(FrameError::Magic);
        }
        if bytes[4] != VERSION {
            return Err(FrameError::Version(bytes[4]));
        }
        let kind = Kind::parse(bytes[5])?;
        let header = read_u32(8);
        let payload = read_u32(12);
        if header as usize > MAX_HEADER {
            return Err(FrameError::HeaderTooLarge(header));
        }
        if payload > MAX_PAYLOAD {
            return Err(FrameError::PayloadTooLarge(payload));
        }
        if bytes[6..8] != [0, 0] || (payload > 0 && !kind.has_payload()) {
            return Err(FrameError::Malformed);
        }
        Ok(Prefix {
            kind,
            header,
            payload,
            crc: read_u32(CRC_AT),
            prefix_crc: crc32fast::hash(&bytes[..CRC_AT]),
        })
    }

    /// Bytes of the header that follows.
    pub fn header_length(&self) -> usize {
        self.header as usize
    }

    /// Bytes of the payload that follows the header.
    pub fn payload_length(&self) -> usize {
        self.payload as usize
    }
}

/// Encodes a message as `(prefix and header, payload)`. The payload is not copied, and its checksums are not
/// recomputed.
pub fn encode(message: &Message) -> Result<(Bytes, Bytes), FrameError> {
    match message {
        Message::Append(message) => encode_append(message),
        Message::Read(message) => encode_read(message),
        _ => Err(FrameError::WrongPlane),
    }
}

fn encode_append(message: &AppendMessage) -> Result<(Bytes, Bytes), FrameError> {
    match message {
        AppendMessage::Open { grant, position, writer } => {
            encode_with_tokens(Kind::AppendOpen, &grant.tokens, (grant, position, writer))
        }
        AppendMessage::Data { chunk, version, writer, record, committed, payload } => {
            encode_with_payload(Kind::AppendData, (chunk, version, writer, record, committed), payload)
        }
        AppendMessage::Ready { chunk, version, ends } => {
            encode_plain(Kind::AppendReady, (chunk, version, ends))
        }
        AppendMessage::Committed { chunk, version, end, record, everywhere } => {
            encode_plain(Kind::AppendCommitted, (chunk, version, end, record, everywhere))
        }
        AppendMessage::Failed { chunk, version, server, error } => {
            encode_plain(Kind::AppendFailed, (chunk, version, server, error))
        }
        AppendMessage::Join { grant, writer } => {
            encode_with_tokens(Kind::AppendJoin, &grant.tokens, (grant, writer))
        }
        AppendMessage::OpenTail { grant, position } => {
            encode_with_tokens(Kind::AppendOpenTail, &grant.tokens, (grant, position))
        }
        AppendMessage::Batch { chunk, version, writer, number, length, expected, payload } => {
            encode_with_payload(
                Kind::AppendBatch,
                (chunk, version, writer, number, length, expected),
                payload,
            )
        }
        AppendMessage::Merged { chunk, version, record, committed, marks, payload } => {
            encode_with_payload(Kind::AppendMerged, (chunk, version, record, committed, marks), payload)
        }
        AppendMessage::Placed { chunk, version, mark } => {
            encode_plain(Kind::AppendPlaced, (chunk, version, mark))
        }
        AppendMessage::Declined { chunk, version, writer, number, error } => {
            encode_plain(Kind::AppendDeclined, (chunk, version, writer, number, error))
        }
    }
}

fn encode_read(message: &ReadMessage) -> Result<(Bytes, Bytes), FrameError> {
    match message {
        ReadMessage::Request { read, chunk, version, offset, length, token } => encode_with_tokens(
            Kind::ReadRequest,
            &Tokens::from(*token),
            (read, chunk, version, offset, length),
        ),
        ReadMessage::Next { read, chunk, version, offset, length, token } => {
            encode_with_tokens(Kind::ReadNext, &Tokens::from(*token), (read, chunk, version, offset, length))
        }
        ReadMessage::Decode { read, offset, length, token, key, ticket } => {
            encode_with_tokens(Kind::ReadDecode, &Tokens::from(*token), (read, offset, length, key, ticket))
        }
        ReadMessage::Reply { read, result: Ok(payload) } => {
            encode_with_payload(Kind::ReadData, read, payload)
        }
        ReadMessage::Reply { read, result: Err(error) } => encode_plain(Kind::ReadFailed, (read, error)),
    }
}

fn encode_plain(kind: Kind, body: impl Serialize) -> Result<(Bytes, Bytes), FrameError> {
    encode_with_tokens(kind, &Tokens::default(), body)
}

fn encode_with_tokens(
    kind: Kind,
    tokens: &Tokens,
    body: impl Serialize,
) -> Result<(Bytes, Bytes), FrameError> {
    assemble(kind, &codec::encode(&(tokens.to_bytes(), body)), Bytes::new())
}

fn encode_with_payload(
    kind: Kind,
    body: impl Serialize,
    payload: &Payload,
) -> Result<(Bytes, Bytes), FrameError> {
    let header = (Tokens::default().to_bytes(), body, payload.offset, &payload.crcs);
    assemble(kind, &codec::encode(&header), payload.bytes.clone())
}

fn assemble(kind: Kind, header: &[u8], payload: Bytes) -> Result<(Bytes, Bytes), FrameError> {
    let header_length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    let payload_length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    if header.len() > MAX_HEADER {
        return Err(FrameError::HeaderTooLarge(header_length));
    }
    if payload_length > MAX_PAYLOAD {
        return Err(FrameError::PayloadTooLarge(payload_length));
    }
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + header.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&[VERSION, kind as u8, 0, 0]);
    bytes.extend_from_slice(&header_length.to_le_bytes());
    bytes.extend_from_slice(&payload_length.to_le_bytes());
    let crc = checksum(crc32fast::hash(&bytes), header);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(header);
    Ok((Bytes::from(bytes), payload))
}

/// CRC32 of the prefix's first bytes (whose own CRC is `prefix_crc`) and the header.
fn checksum(prefix_crc: u32, header: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(prefix_crc);
    hasher.update(header);
    hasher.finalize()
}

/// Decodes a frame from its received parts. Verifies the payload's checksums in one pass.
pub fn finish(prefix: Prefix, header: &[u8], payload: Bytes) -> Result<Message, FrameError> {
    if header.len() != prefix.header_length() || payload.len() != prefix.payload_length() {
        return Err(FrameError::Malformed);
    }
    if checksum(prefix.prefix_crc, header) != prefix.crc {
        return Err(FrameError::HeaderCrc);
    }
    let message = match prefix.kind {
        Kind::AppendOpen => {
            let (tokens, (grant, position, writer)) = decode_with_tokens(header)?;
            AppendMessage::Open { grant: validated_grant(grant, tokens, position)?, position, writer }.into()
        }
        Kind::AppendData => {
            let ((chunk, version, writer, record, committed), payload) =
                decode_with_payload(header, payload)?;
            AppendMessage::Data { chunk, version, writer, record, committed, payload }.into()
        }
        Kind::AppendReady => {
            let (chunk, version, ends) = decode_body(header)?;
            AppendMessage::Ready { chunk, version, ends }.into()
        }
        Kind::AppendCommitted => {
            let (chunk, version, end, record, everywhere) = decode_body(header)?;
            AppendMessage::Committed { chunk, version, end, record, everywhere }.into()
        }
        Kind::AppendFailed => {
            let (chunk, version, server, error) = decode_body(header)?;
            AppendMessage::Failed { chunk, version, server, error }.into()
        }
        Kind::AppendJoin => {
            let (tokens, (grant, writer)) = decode_with_tokens(header)?;
            AppendMessage::Join { grant: validated_grant(grant, tokens, 0)?, writer }.into()
        }
        Kind::AppendOpenTail => {
            let (tokens, (grant, position)) = decode_with_tokens(header)?;
            AppendMessage::OpenTail { grant: validated_grant(grant, tokens, position)?, position }.into()
        }
        Kind::AppendBatch => {
            let ((chunk, version, writer, number, length, expected), payload) =
                decode_with_payload(header, payload)?;
            AppendMessage::Batch { chunk, version, writer, number, length, expected, payload }.into()
        }
        Kind::AppendMerged => {
            let ((chunk, version, record, committed, marks), payload) = decode_with_payload(header, payload)?;
            AppendMessage::Merged { chunk, version, record, committed, marks, payload }.into()
        }
        Kind::AppendPlaced => {
            let (chunk, version, mark) = decode_body(header)?;
            AppendMessage::Placed { chunk, version, mark }.into()
        }
        Kind::AppendDeclined => {
            let (chunk, version, writer, number, error) = decode_body(header)?;
            AppendMessage::Declined { chunk, version, writer, number, error }.into()
        }
        Kind::ReadRequest | Kind::ReadNext => {
            let (tokens, (read, chunk, version, offset, length)) =
                decode_with_tokens::<(_, _, _, u64, u32)>(header)?;
            let token = read_token(&tokens, offset, length)?;
            match prefix.kind {
                Kind::ReadNext => ReadMessage::Next { read, chunk, version, offset, length, token }.into(),
                _ => ReadMessage::Request { read, chunk, version, offset, length, token }.into(),
            }
        }
        Kind::ReadDecode => {
            let (tokens, (read, offset, length, key, ticket)) =
                decode_with_tokens::<(_, _, _, _, Box<Ticket>)>(header)?;
            let token = read_token(&tokens, offset, length)?;
            if !ticket.is_valid() {
                return Err(FrameError::Malformed);
            }
            ReadMessage::Decode { read, offset, length, token, key, ticket }.into()
        }
        Kind::ReadData => {
            let (read, payload) = decode_with_payload(header, payload)?;
            ReadMessage::Reply { read, result: Ok(payload) }.into()
        }
        Kind::ReadFailed => {
            let (read, error) = decode_body(header)?;
            ReadMessage::Reply { read, result: Err(error) }.into()
        }
    };
    Ok(message)
}

/// The token of a read, if the read has at most one and its range is possible.
fn read_token(tokens: &Tokens, offset: u64, length: u32) -> Result<Option<Token>, FrameError> {
    if tokens.len() > 1 || length > MAX_PAYLOAD || offset.checked_add(u64::from(length)).is_none() {
        return Err(FrameError::Malformed);
    }
    Ok(tokens.at(0))
}

/// Decodes the header of a message that needs no token.
fn decode_body<B: DeserializeOwned>(header: &[u8]) -> Result<B, FrameError> {
    Ok(decode_header(header)?.1)
}

/// Decodes the header and tokens of a message that opens a chunk. The chunkserver verifies the tokens.
fn decode_with_tokens<B: DeserializeOwned>(header: &[u8]) -> Result<(Tokens, B), FrameError> {
    let (tokens, body) = decode_header(header)?;
    Ok((Tokens::from_bytes(&tokens).ok_or(FrameError::Malformed)?, body))
}

fn decode_header<B: DeserializeOwned>(header: &[u8]) -> Result<(Vec<u8>, B), FrameError> {
    codec::decode::<_, MAX_HEADER>(header).map_err(|_| FrameError::Malformed)
}

/// Decodes the header of a message with a payload, and verifies the payload against the checksums in the
/// header.
fn decode_with_payload<B: DeserializeOwned>(header: &[u8], bytes: Bytes) -> Result<(B, Payload), FrameError> {
    let (body, offset, crcs): (B, u64, Vec<u32>) = decode_body(header)?;
    if offset.checked_add(bytes.len() as u64 + 1).is_none() {
        return Err(FrameError::Malformed);
    }
    let payload = Payload::new(offset, bytes);
    if payload.crcs == crcs { Ok((body, payload)) } else { Err(FrameError::PayloadCrc) }
}

/// Attaches the tokens to a grant, and checks that the grant is consistent and has a replica at `position`.
fn validated_grant(grant: Grant, tokens: Tokens, position: u8) -> Result<Grant, FrameError> {
    let grant = Grant { tokens, ..grant };
    let is_valid = shape::is_valid_grant(&grant) && usize::from(position) < grant.members.len();
    if is_valid { Ok(grant) } else { Err(FrameError::Malformed) }
}

/// Decodes a frame in the form that [`encode`] returns. The payload is not copied.
pub fn decode_parts(head: &[u8], payload: Bytes) -> Result<Message, FrameError> {
    let (prefix, header) = head.split_first_chunk().ok_or(FrameError::Malformed)?;
    finish(Prefix::parse(prefix)?, header, payload)
}

/// Decodes one contiguous frame, copying its payload.
pub fn decode(frame: &[u8]) -> Result<Message, FrameError> {
    let (prefix, rest) = frame.split_first_chunk().ok_or(FrameError::Malformed)?;
    let prefix = Prefix::parse(prefix)?;
    let (header, payload) = rest.split_at_checked(prefix.header_length()).ok_or(FrameError::Malformed)?;
    if payload.len() != prefix.payload_length() {
        return Err(FrameError::Malformed);
    }
    finish(prefix, header, Bytes::copy_from_slice(payload))
}
