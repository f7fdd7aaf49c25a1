//! Fuzz targets: one entry point per decoder, with the invariants that must hold for any input.
//!
//! The coverage-guided fuzzer in `fuzz/` calls these, and an ordinary test replays its corpus. A target
//! panics if the decoder panics or if an accepted value does not round-trip. Checksums would stop the fuzzer
//! from reaching the code behind them, so the first byte of an input also selects whether the correct
//! checksum is filled in first.

use alloc::vec::Vec;

use crate::access::Tokens;
use crate::log::{BatchWriter, FileHeader, HEADER_BYTES, LogDamage, Scan, ScanEnd};
use crate::master::{command::Command, identity};
use crate::wire::{control, frame};

/// The name and entry point of a fuzz target.
pub type Target = (&'static str, fn(&[u8]));

/// Every decoder of bytes that come from a network or a disk.
pub const TARGETS: [Target; 17] = [
    ("frame", frame),
    ("control", control),
    ("log_scan", log_scan),
    ("log_damage", log_damage),
    ("journal", journal),
    ("volume_files", volume_files),
    ("master_identity", master_identity),
    ("command", command),
    ("checkpoint", checkpoint),
    ("master_letter", master_message),
    ("tokens", tokens),
    ("acl_text", acl_text),
    ("acl_xattr", acl_xattr),
    ("name", crate::name::fuzz),
    ("saved_mount", crate::mount::fuzz_saved_mount),
    ("recording", recording),
    ("versions", versions),
];

pub use crate::access::acl::fuzz::{acl_text, acl_xattr};
pub use crate::chunkserver::fuzz::{journal, volume_files};
pub use crate::master::peer_messages::fuzz as master_message;
pub use crate::recording::fuzz::recording;
pub use crate::tree::fuzz::checkpoint;

/// Fuzzes the decoder of data-plane frames.
pub fn frame(input: &[u8]) {
    let Some((&mode, bytes)) = input.split_first() else { return };
    let mut bytes = bytes.to_vec();
    if mode & 1 == 1 && bytes.len() >= frame::PREFIX_BYTES {
        let start = [b'C', b'R', b'N', b'1', 1, bytes[5] % 21, 0, 0];
        bytes[..8].copy_from_slice(&start);
        let header = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]) as usize;
        let header = header.min(bytes.len() - frame::PREFIX_BYTES);
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[..16]);
        crc.update(&bytes[frame::PREFIX_BYTES..frame::PREFIX_BYTES + header]);
        bytes[16..20].copy_from_slice(&crc.finalize().to_le_bytes());
    }
    if let Ok(message) = frame::decode(&bytes) {
        let (head, payload) = frame::encode(&message).expect("a decoded frame can be encoded");
        assert_eq!(frame::decode_parts(&head, payload), Ok(message));
    }
}

/// Fuzzes the decoder of access tokens, which both planes use.
pub fn tokens(input: &[u8]) {
    if let Some(tokens) = Tokens::from_bytes(input) {
        let bytes = tokens.to_bytes();
        assert!(bytes == input || tokens.is_empty(), "tokens have a unique encoding");
        assert_eq!(Tokens::from_bytes(&bytes), Some(tokens));
    }
}

/// Fuzzes the decoders of version ids, and of the attributes of buckets and versions.
pub fn versions(input: &[u8]) {
    use crate::message::{ObjectVersion, VersionId, Versioning};
    assert!(ObjectVersion::decode(input).is_none_or(|version| version.encode() == input));
    assert!(Versioning::decode(input).is_none_or(|bucket| bucket.encode() == input));
    let id = core::str::from_utf8(input).ok().and_then(VersionId::of_file_name);
    assert!(id.is_none_or(|id| id.file_name().as_bytes() == input), "an id has one name");
}

/// Fuzzes the decoder of control-plane messages.
pub fn control(input: &[u8]) {
    if let Ok(reply) = control::decode_reply(input) {
        let bytes = control::encode_control(&reply).expect("a decoded reply can be encoded");
        assert_eq!(control::decode_reply(&bytes), Ok(reply));
    }
    if let Ok(message) = control::decode_control(input) {
        let bytes = control::encode_control(&message).expect("a decoded message can be encoded");
        assert_eq!(control::decode_control(&bytes), Ok(message));
    }
}

/// Fuzzes the log scanner. Feeding the bytes after the header at once or in pieces must give the same result.
pub fn log_scan(input: &[u8]) {
    let _ = FileHeader::decode(input).map(|header| assert_eq!(header.encode()[..], input[..36]));
    let Some((&piece, bytes)) = input.split_first() else { return };
    let bytes = with_checksums(bytes);
    let whole = scan_pieces([bytes.as_slice()].into_iter());
    let pieces = scan_pieces(bytes.chunks(usize::from(piece) + 1));
    assert_eq!(whole, pieces, "pieces of {} bytes", usize::from(piece) + 1);
}

type Records = Vec<(u64, u8, Vec<u8>)>;

fn scan_pieces<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Records, Result<ScanEnd, LogDamage>) {
    let mut scan = Scan::new(0);
    let mut records = Vec::new();
    for piece in pieces {
        scan.feed(piece);
        records.extend(core::iter::from_fn(|| scan.next_record()));
    }
    let end = scan.finish();
    records.extend(core::iter::from_fn(|| scan.next_record()));
    (records, end)
}

/// Interprets `input` as records without checksums and inserts the checksums. The unparsable remainder is
/// copied unchanged.
fn with_checksums(mut input: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(head) = input.get(..5) {
        let length = usize::from(head[1]);
        let Some(payload) = input.get(5..5 + length) else { break };
        let offset = HEADER_BYTES + bytes.len() as u64;
        bytes.extend_from_slice(&[head[0], head[1], 0, 0, 0]);
        bytes.extend_from_slice(payload);
        // Corrupt about one checksum in five.
        let crc_error = u32::from(head[2] % 5 == 1);
        bytes
            .extend_from_slice(&(crate::log::record_crc(offset, head[0], payload) ^ crc_error).to_le_bytes());
        input = &input[5 + length..];
    }
    bytes.extend_from_slice(input);
    bytes
}

/// Writes a valid log, then truncates it or corrupts one byte. The scan must not invent or alter a record. It
/// must distinguish corruption of durable data from a torn tail, and a hole from the truncation that a
/// process crash leaves.
pub fn log_damage(input: &[u8]) {
    let Some((fault, script)) = input.split_first_chunk::<4>() else { return };
    let log = GeneratedLog::new(script);
    let whole = scan_pieces([log.bytes.as_slice()].into_iter());
    assert_eq!(whole.0, log.records, "an intact log is read completely");
    assert!(whole.1.is_ok_and(|end| end.torn == 0), "an intact log is not torn: {:?}", whole.1);

    let at = usize::from(u16::from_le_bytes([fault[1], fault[2]])) % log.bytes.len();
    let mut bytes = log.bytes.clone();
    let is_truncated = fault[0] & 1 == 0;
    if is_truncated {
        bytes.truncate(at);
    } else {
        bytes[at] ^= fault[3].max(1);
    }
    let (records, end) = scan_pieces([bytes.as_slice()].into_iter());
    let intact_entries = log.ends.iter().take_while(|(end, _)| *end <= at).count();
    let damage_offset =
        HEADER_BYTES + intact_entries.checked_sub(1).map_or(0, |last| log.ends[last].0) as u64;
    let intact_records =
        log.ends[..intact_entries].iter().filter(|(_, durable_end)| durable_end.is_none()).count();
    assert_eq!(records[..], log.records[..intact_records], "exactly the records before byte {at} are read");
    let later = &log.ends[intact_entries + 1..];
    let is_proven_durable =
        later.iter().any(|(_, durable_end)| durable_end.is_some_and(|durable| durable > damage_offset));
    match end {
        Err(damage) => {
            assert!(
                !is_truncated && is_proven_durable,
                "{damage} was reported, but nothing shows that it was durable"
            );
            assert_eq!(damage.offset, damage_offset);
        }
        Ok(end) => {
            assert!(
                is_truncated || !is_proven_durable,
                "damage at {damage_offset} was mistaken for a torn tail: {end:?}"
            );
            assert_eq!(end.valid_end, damage_offset);
            // A process crash truncates the log. A corrupt length field that points past the end of the file
            // looks the same.
            let is_length_damaged = (1..5).contains(&(HEADER_BYTES + at as u64 - damage_offset));
            assert!(
                if is_truncated { !end.holed } else { end.holed || is_length_damaged },
                "byte {at}, cut: {is_truncated}: {end:?}"
            );
        }
    }
}

/// A generated log of a few batches.
struct GeneratedLog {
    bytes: Vec<u8>,
    records: Records,
    /// The end offset of each record and, for a batch header, its `durable_end`.
    ends: Vec<(usize, Option<u64>)>,
}

impl GeneratedLog {
    fn new(script: &[u8]) -> GeneratedLog {
        let mut log = GeneratedLog { bytes: Vec::new(), records: Vec::new(), ends: Vec::new() };
        let mut durable = HEADER_BYTES;
        for batch in script.chunks(7).take(20) {
            let start = HEADER_BYTES + log.bytes.len() as u64;
            // The input selects whether the previous batch was already synced.
            durable = if batch[0] & 1 == 1 { start } else { durable };
            let mut writer = BatchWriter::new(start, durable, log.records.len() as u64);
            log.ends.push((log.bytes.len() + writer.len(), Some(durable)));
            for &byte in &batch[1..] {
                let payload = alloc::vec![byte; usize::from(byte % 40)];
                let index = writer.push(byte | 1, &payload);
                log.ends.push((log.bytes.len() + writer.len(), None));
                log.records.push((index, byte | 1, payload));
            }
            log.bytes.extend_from_slice(&writer.finish());
        }
        if log.ends.is_empty() {
            let end_marker = BatchWriter::new(HEADER_BYTES, HEADER_BYTES, 0);
            log.ends.push((end_marker.len(), Some(HEADER_BYTES)));
            log.bytes = end_marker.finish();
        }
        log
    }
}

/// Fuzzes the decoder of the master's identity file, optionally with a corrected checksum.
pub fn master_identity(input: &[u8]) {
    let Some((&mode, bytes)) = input.split_first() else { return };
    let mut bytes = bytes.to_vec();
    if mode & 1 == 1 && bytes.len() == identity::BYTES {
        let (content, crc) = bytes.split_at_mut(identity::BYTES - 4);
        crc.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
    }
    if let Ok(cluster) = identity::decode(&bytes) {
        assert_eq!(identity::encode(cluster), bytes, "one identity has one encoding");
    }
}

/// Fuzzes the decoder of operation log records.
pub fn command(input: &[u8]) {
    let Some((&op, payload)) = input.split_first() else { return };
    let op = if op & 0x80 == 0 { op } else { Command::OPS[usize::from(op) % Command::OPS.len()] };
    if let Ok(command) = Command::decode(op, payload) {
        assert_eq!(command.encode(), (op, payload.to_vec()), "one change has one encoding");
    }
}

#[cfg(test)]
mod tests {
    use super::TARGETS;

    #[test]
    fn fuzz_corpus_passes_every_target() {
        let corpus = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
        for (name, target) in TARGETS {
            let folder = corpus.join(name);
            let files: alloc::vec::Vec<_> = std::fs::read_dir(&folder).expect(name).collect();
            assert!(files.len() >= 5, "{name} has a corpus");
            for file in files {
                let path = file.expect(name).path();
                let bytes = std::fs::read(&path).expect("a corpus file can be read");
                let outcome = std::panic::catch_unwind(|| target(&bytes));
                assert!(outcome.is_ok(), "{} breaks {name}", path.display());
            }
        }
    }
}
