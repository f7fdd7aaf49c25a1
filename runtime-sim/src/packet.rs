//! Messages in transit. They are encoded with the production codecs, so that the simulator exercises the real
//! wire format.

use bytes::Bytes;
use cairn_core::message::Message;
use cairn_core::wire::control::{decode_control, encode_control};
use cairn_core::wire::frame;

/// Bytes on the wire, or the end of the stream.
#[derive(Clone, Debug)]
pub(crate) enum WirePacket {
    /// A control message. It is never corrupted, because gRPC's transport is trusted.
    Control(Vec<u8>),
    /// A data frame, and whether a bit of it was flipped.
    Frame { head: Bytes, payload: Bytes, corrupt: bool },
    /// The sender closed the connection.
    End,
}

impl WirePacket {
    /// Encodes a message.
    ///
    /// # Panics
    /// If encoding fails: state machines must not produce messages that cannot be sent.
    pub(crate) fn encode(message: &Message) -> WirePacket {
        match message {
            Message::Append(_) | Message::Read(_) => {
                let (head, payload) =
                    frame::encode(message).unwrap_or_else(|error| panic!("{error}, encoding {message}"));
                WirePacket::Frame { head, payload, corrupt: false }
            }
            _ => {
                let bytes =
                    encode_control(message).unwrap_or_else(|error| panic!("{error}, encoding {message}"));
                WirePacket::Control(bytes)
            }
        }
    }

    /// Flips one bit of a data frame. Returns false for other packets.
    pub(crate) fn corrupt(&mut self, random: u64) -> bool {
        let WirePacket::Frame { head, payload, corrupt } = self else { return false };
        let bit = random % ((head.len() + payload.len()) as u64 * 8);
        let (part, at) = match (bit / 8) as usize {
            at if at < head.len() => (head, at),
            at => {
                let at = at - head.len();
                (payload, at)
            }
        };
        let mut bytes = part.to_vec();
        bytes[at] ^= 1 << (bit % 8);
        *part = Bytes::from(bytes);
        *corrupt = true;
        true
    }

    /// Decodes the message. Returns `None` if the receiver must close the connection.
    ///
    /// # Panics
    /// If a corrupted frame decodes successfully, or an intact message fails to decode.
    pub(crate) fn decode(self) -> Option<Message> {
        match self {
            WirePacket::Control(bytes) => Some(
                decode_control(&bytes).unwrap_or_else(|error| panic!("{error}, decoding our own message")),
            ),
            WirePacket::Frame { head, payload, corrupt } => match frame::decode_parts(&head, payload) {
                Ok(message) => {
                    assert!(!corrupt, "a frame with a flipped bit was accepted: {message}");
                    Some(message)
                }
                Err(error) => {
                    assert!(corrupt, "{error}, decoding our own frame");
                    None
                }
            },
            WirePacket::End => None,
        }
    }
}
