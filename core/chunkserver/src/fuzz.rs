//! Fuzz targets (`cairn_core::fuzz`) for the files on a volume.

use alloc::vec::Vec;

use super::journal::{Record, Replay};
use super::master::{addresses, last_leader};
use super::replica::sidecar::{Sidecar, whole_crc};
use super::volume::identity::Identity;
use cairn_core_types::codec;
use cairn_core_types::id::BootId;
use cairn_core_types::payload::BLOCK_BYTES;

/// Replays journal records, each encoded as `length (2) | payload`, and checks that a snapshot of the result
/// replays to the same state.
pub fn journal(mut input: &[u8]) {
    let mut replay = Replay::default();
    while let Some((length, rest)) = input.split_first_chunk::<2>() {
        let (payload, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        input = rest;
        if let Ok(record) = Record::decode(payload) {
            assert_eq!(record.encode().1, payload, "record encoding is not canonical");
            replay.apply(record);
        }
    }
    let records = replay.records();
    let mut second_replay = Replay::default();
    for record in records.iter().chain(&records).cloned() {
        second_replay.apply(record);
    }
    assert_eq!(
        second_replay.records(),
        records,
        "replaying a snapshot twice must reproduce the state it was taken from"
    );
}

/// Decodes the input as a sidecar, a volume identity, a master log position and a list of master addresses.
/// The first byte selects whether the input is used as is, gets a valid header and checksum, or is turned
/// into a consistent sidecar.
pub fn volume_files(input: &[u8]) {
    let Some((&mode, bytes)) = input.split_first() else { return };
    let mut bytes = bytes.to_vec();
    match mode % 5 {
        0 => {}
        1 if bytes.len() >= 16 => fix_header_and_crc(&mut bytes, b"CAIRNSUM", 1),
        2 if bytes.len() == 40 && mode >= 128 => fix_header_and_crc(&mut bytes, b"CAIRNPOS", 1),
        2 if bytes.len() == 56 && mode >= 128 => fix_header_and_crc(&mut bytes, b"CAIRNPOS", 2),
        2 if bytes.len() == 32 && mode >= 128 => fix_header_and_crc(&mut bytes, b"CAIRNSCR", 1),
        2 if bytes.len() == 40 => fix_header_and_crc(&mut bytes, b"CAIRNVOL", 1),
        2 if bytes.len() >= 24 => fix_header_and_crc(&mut bytes, b"CAIRNMAS", 1),
        3 if bytes.len() >= 16 => {
            fix_header_and_crc(&mut bytes, b"CAIRNSUM", 1);
            let body = bytes[12..bytes.len() - 4].to_vec();
            if let Ok(sidecar) = codec::decode::<Sidecar, 65_536>(&body) {
                let unsynced = (mode >= 128).then_some(BootId(u64::from(mode)));
                bytes = Sidecar { unsynced, ..consistent(sidecar) }.encode();
                assert!(Sidecar::decode(&bytes).is_ok(), "a consistent sidecar must be accepted");
            }
        }
        4 if bytes.len() >= 24 => fix_header_and_crc(&mut bytes, b"CAIRNSUM", 2),
        _ => return,
    }
    if let Ok(sidecar) = Sidecar::decode(&bytes) {
        assert_eq!(sidecar.encode(), bytes, "sidecar encoding is not canonical");
    }
    if let Ok(identity) = Identity::decode(&bytes) {
        assert_eq!(identity.encode(), bytes, "identity encoding is not canonical");
    }
    if let Some(position) = crate::maintenance::position::Position::decode(&bytes) {
        assert_eq!(position.encode(), bytes, "scrub position encoding is not canonical");
    }
    if let Some((number, masters)) = addresses::decode(&bytes) {
        assert_eq!(addresses::encode(number, &masters), bytes, "master list encoding is not canonical");
    }
    if let Some((position, lineage)) = last_leader::decode(&bytes) {
        assert_eq!(last_leader::encode(position, lineage), bytes, "log position encoding is not canonical");
    }
}

fn fix_header_and_crc(bytes: &mut [u8], magic: &[u8; 8], version: u32) {
    bytes[..8].copy_from_slice(magic);
    bytes[8..12].copy_from_slice(&version.to_le_bytes());
    let end = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..end]);
    bytes[end..].copy_from_slice(&crc.to_le_bytes());
}

/// Adjusts the sidecar's length and checksum to match its blocks.
fn consistent(sidecar: Sidecar) -> Sidecar {
    let mut consistent = sidecar;
    let blocks: Vec<u32> = consistent.blocks.iter().copied().take(64).collect();
    let last = if blocks.is_empty() { 0 } else { consistent.sealed.length % BLOCK_BYTES + 1 };
    consistent.sealed.length = (blocks.len() as u64).saturating_sub(1) * BLOCK_BYTES + last;
    consistent.sealed.crc = whole_crc(&blocks, consistent.sealed.length).unwrap_or(0);
    consistent.blocks = blocks;
    consistent
}
