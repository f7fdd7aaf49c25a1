//! Encodes the records of a recording, and cuts them into frames.

use alloc::vec::Vec;

use super::{
    BUILD_FRAME, EFFECTS_RECORD, END_FRAME, Ending, INPUT_RECORD, MAGIC, MESSAGE_RECORD, RECORDS_FRAME,
    SETUP_RECORD, Setup, VERSION, frame_crc,
};
use crate::codec;
use crate::machine::Input;
use crate::master::MasterCall;
use crate::message::Message;
use crate::time::Time;
use crate::wire::control::encode_control;

/// Appends the first record to `records`.
pub fn put_setup(records: &mut Vec<u8>, setup: &Setup) {
    put_record(records, SETUP_RECORD, &[&codec::encode(setup)]);
}

/// Appends an input to `records`.
pub fn put_input(records: &mut Vec<u8>, now: Time, input: &Input<MasterCall>) {
    // Serde skips the fields that released log records lack, so only Protobuf preserves a whole message.
    if let Input::Message { from, message } = input
        && !matches!(message, Message::Masters(_))
        && let Ok(protobuf) = encode_control(message)
    {
        let length = (protobuf.len() as u32).to_le_bytes();
        put_record(records, MESSAGE_RECORD, &[&length, &protobuf, &codec::encode(&(now, from))]);
    } else {
        put_record(records, INPUT_RECORD, &[&codec::encode(&(now, input))]);
    }
}

/// Appends the hash of the last input's effects to `records`.
pub fn put_effects(records: &mut Vec<u8>, hash: u64) {
    put_record(records, EFFECTS_RECORD, &[&hash.to_le_bytes()]);
}

fn put_record(records: &mut Vec<u8>, kind: u8, body: &[&[u8]]) {
    let length: usize = body.iter().map(|part| part.len()).sum();
    records.push(kind);
    records.extend_from_slice(&(length as u32).to_le_bytes());
    body.iter().for_each(|part| records.extend_from_slice(part));
}

/// Produces the bytes of a recording's file, in order.
#[derive(Debug)]
pub struct Framer {
    length: u64,
}

impl Framer {
    /// The most bytes of records that one frame holds.
    pub const MAX_PIECE_BYTES: usize = u16::MAX as usize - 1;

    /// Returns a framer, and the first bytes of the file.
    pub fn start(build_name: &str) -> (Framer, Vec<u8>) {
        let mut framer = Framer { length: MAGIC.len() as u64 };
        let frame = framer.frame(BUILD_FRAME, &[&[VERSION], build_name.as_bytes()].concat());
        (framer, [&MAGIC, frame.as_slice()].concat())
    }

    /// Returns the number of bytes produced so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the frame for the next piece of the records, of at most [`Framer::MAX_PIECE_BYTES`].
    pub fn records(&mut self, piece: &[u8]) -> Vec<u8> {
        self.frame(RECORDS_FRAME, piece)
    }

    /// Returns the last frame. It may follow an incomplete record.
    pub fn end(&mut self, ending: Ending) -> Vec<u8> {
        self.frame(END_FRAME, &codec::encode(&ending))
    }

    fn frame(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(1 + content.len()).expect("a piece fits into a frame");
        let body = [&[kind], content].concat();
        let crc = frame_crc(self.length, &body);
        let frame = [&length.to_le_bytes()[..], &(!length).to_le_bytes(), &body, &crc].concat();
        self.length += frame.len() as u64;
        frame
    }
}
