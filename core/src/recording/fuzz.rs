//! The fuzz target of the recording's decoder.

use alloc::vec::Vec;

use super::{Decoder, Entry, Framer, RecordingError, put_effects, put_input, put_setup};

/// The entries of a file, up to its first error.
pub(super) type Decoded = (Vec<Entry>, Option<RecordingError>);

/// Fuzzes the decoder of a master's recording. An odd first byte makes the rest the records of valid frames.
/// The result must not depend on the size of the pieces, and what was decoded must round-trip.
pub fn recording(input: &[u8]) {
    let Some((&mode, bytes)) = input.split_first() else { return };
    let mut file = bytes.to_vec();
    if mode & 1 == 1 {
        let (mut framer, start) = Framer::start("fuzz");
        file = start;
        bytes.chunks(usize::from(mode)).for_each(|piece| file.extend(framer.records(piece)));
    }
    let decoded = decode_in_pieces(&file, usize::MAX);
    assert_eq!(decode_in_pieces(&file, usize::from(mode) + 1), decoded);
    let entries = decoded.0;
    let file = encode(&entries, Framer::MAX_PIECE_BYTES);
    assert_eq!(decode_in_pieces(&file, usize::MAX), (entries, None));
}

pub(super) fn decode_in_pieces(file: &[u8], piece_bytes: usize) -> Decoded {
    let mut decoder = Decoder::default();
    let mut entries = Vec::new();
    for piece in file.chunks(piece_bytes) {
        decoder.feed(piece);
        while let Some(entry) = decoder.next_entry().transpose() {
            match entry {
                Ok(entry) => entries.push(entry),
                Err(error) => return (entries, Some(error)),
            }
        }
    }
    (entries, None)
}

pub(super) fn encode(entries: &[Entry], piece_bytes: usize) -> Vec<u8> {
    let Some(Entry::Build(name)) = entries.first() else { return Vec::new() };
    let (mut framer, mut file) = Framer::start(name);
    let mut records = Vec::new();
    for entry in entries {
        match entry {
            Entry::Setup(setup) => put_setup(&mut records, setup),
            Entry::Input(now, input) => put_input(&mut records, *now, input),
            Entry::Effects(hash) => put_effects(&mut records, *hash),
            Entry::Build(_) | Entry::End(_) => {}
        }
    }
    records.chunks(piece_bytes).for_each(|piece| file.extend(framer.records(piece)));
    if let Some(Entry::End(ending)) = entries.last() {
        file.extend(framer.end(*ending));
    }
    file
}
