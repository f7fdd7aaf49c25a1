//! The sidecar of a sealed replica: the file that holds its version, length and checksum, and a checksum for
//! each block.
//!
//! A final sidecar is renamed into place only when the data is durable, so its presence means that the
//! replica is sealed. A provisional sidecar names the boot whose page cache holds the data until it is
//! flushed. A journaled sidecar names the boot too, but is as good as a final one while the journal is
//! intact.
//!
//! Format: `magic (8) | version (4) | bincode body | boot (8), unless final | crc32 (4)`. See
//! `docs/internals/on-disk-format.md#sidecars`.

use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::out::SyncMode;
use crate::volume::names;
use crate::volume::script::Script;
use cairn_core_types::codec;
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::{BootId, ClusterId};
use cairn_core_types::message::SealedChunk;
use cairn_core_types::payload::{BLOCK_BYTES, combine};

const MAGIC: &[u8; 8] = b"CAIRNSUM";
const VERSION: u32 = 1;
/// The format version of a provisional sidecar.
const PROVISIONAL: u32 = 2;
/// The format version of a journaled sidecar.
const JOURNALED: u32 = 3;
/// The decoding limit in bytes. It suffices for the largest chunk, which has 16,384 blocks.
const MAX_BODY_BYTES: usize = 256 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sidecar {
    pub cluster: ClusterId,
    /// The chunk's id and its sealed version, length and checksum.
    pub sealed: SealedChunk,
    /// The CRC32 of each 64 KiB block. The last block may be shorter.
    pub blocks: Vec<u32>,
    /// Unless the sidecar is final: the boot during which the data and the sidecar were written without a
    /// sync.
    #[serde(skip)]
    pub unsynced: Option<BootId>,
    /// The journal holds the replica until both files are synced, so `unsynced` matters only if the journal
    /// is damaged.
    #[serde(skip)]
    pub journaled: bool,
}

/// An error from decoding a sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SidecarError {
    #[error("not a sidecar (wrong magic)")]
    Magic,
    /// A newer release wrote it.
    #[error("sidecar format version {0} is not known to this release")]
    Version(u32),
    /// The file is truncated, malformed or fails a checksum.
    #[error("sidecar is damaged")]
    Damaged,
}

impl Sidecar {
    /// Returns the contents of the sidecar file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        let version = match (self.unsynced, self.journaled) {
            (None, _) => VERSION,
            (Some(_), false) => PROVISIONAL,
            (Some(_), true) => JOURNALED,
        };
        bytes.extend_from_slice(&version.to_le_bytes());
        bytes.extend_from_slice(&codec::encode(self));
        bytes.extend(self.unsynced.iter().flat_map(|boot| boot.0.to_le_bytes()));
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the boot whose page cache may hold the only copy of the data, assuming that the journal is
    /// intact.
    pub(crate) fn cached_by(&self) -> Option<BootId> {
        if self.journaled { None } else { self.unsynced }
    }

    /// Adds the steps that write the sidecar to staging, and sync it if `sync_mode` is `Sync`. Returns the
    /// staging path.
    pub(crate) fn stage(&self, script: &mut Script, volume: u16, sync_mode: SyncMode) -> DiskPath {
        let path = names::staged_meta(volume, self.cluster, self.sealed.chunk);
        let data = alloc::vec![Bytes::from(self.encode())];
        script.step_if_present(DiskRequest::Remove(path.clone()));
        script.step(DiskRequest::Write { path: path.clone(), offset: 0, data, create: true });
        if sync_mode == SyncMode::Sync {
            script.step(DiskRequest::Sync(path.clone()));
        }
        path
    }

    /// Decodes and validates the contents of a sidecar file.
    pub fn decode(bytes: &[u8]) -> Result<Sidecar, SidecarError> {
        if bytes.len() < 16 {
            return Err(SidecarError::Damaged);
        }
        if &bytes[..8] != MAGIC {
            return Err(SidecarError::Magic);
        }
        let (rest, crc) = bytes.split_at(bytes.len() - 4);
        if crc != crc32fast::hash(rest).to_le_bytes() {
            return Err(SidecarError::Damaged);
        }
        let version = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
        let (body, unsynced) = match (version, rest[12..].split_last_chunk()) {
            (VERSION, _) => (&rest[12..], None),
            (PROVISIONAL | JOURNALED, Some((body, boot))) => (body, Some(BootId(u64::from_le_bytes(*boot)))),
            (PROVISIONAL | JOURNALED, None) => return Err(SidecarError::Damaged),
            _ => return Err(SidecarError::Version(version)),
        };
        let sidecar = codec::decode::<Sidecar, MAX_BODY_BYTES>(body).map_err(|_| SidecarError::Damaged)?;
        let sidecar = Sidecar { unsynced, journaled: version == JOURNALED, ..sidecar };
        let computed_crc = whole_crc(&sidecar.blocks, sidecar.sealed.length);
        if computed_crc == Some(sidecar.sealed.crc) { Ok(sidecar) } else { Err(SidecarError::Damaged) }
    }
}

/// Combines block checksums into the CRC32 of `length` bytes. Returns `None` if the number of blocks does not
/// match the length.
pub(crate) fn whole_crc(blocks: &[u32], length: u64) -> Option<u32> {
    if blocks.len() as u64 != length.div_ceil(BLOCK_BYTES) {
        return None;
    }
    let mut remaining = length;
    Some(blocks.iter().fold(0, |crc, block| {
        let size = remaining.min(BLOCK_BYTES);
        remaining -= size;
        combine(crc, *block, size)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use cairn_core_types::id::{ChunkId, ChunkVersion};

    fn sample() -> Sidecar {
        let bytes = vec![7_u8; 70_000];
        let blocks = vec![crc32fast::hash(&bytes[..65_536]), crc32fast::hash(&bytes[65_536..])];
        let crc = crc32fast::hash(&bytes);
        let sealed = SealedChunk { chunk: ChunkId(3), version: ChunkVersion(2), length: 70_000, crc };
        Sidecar { cluster: ClusterId(9), sealed, blocks, unsynced: None, journaled: false }
    }

    #[test]
    fn sidecar_round_trips_and_any_bit_flip_or_truncation_is_detected() {
        let provisional = Sidecar { unsynced: Some(BootId(0x0d0c_0b0a)), ..sample() };
        let journaled = Sidecar { journaled: true, ..provisional.clone() };
        for sidecar in [sample(), provisional, journaled] {
            let bytes = sidecar.encode();
            assert_eq!(Sidecar::decode(&bytes), Ok(sidecar));
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(Sidecar::decode(&damaged).is_err(), "bit {bit}");
            }
            for cut in 0..bytes.len() {
                assert!(Sidecar::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
    }

    #[test]
    fn sidecar_of_the_largest_chunk_round_trips() {
        let length = cairn_core_types::config::MAX_CHUNK_BYTES;
        let blocks = vec![0x0102_0304; (length / BLOCK_BYTES) as usize];
        let crc = whole_crc(&blocks, length).unwrap();
        let sealed = SealedChunk { length, crc, ..sample().sealed };
        let sidecar = Sidecar { sealed, blocks, unsynced: Some(BootId(7)), ..sample() };
        assert_eq!(Sidecar::decode(&sidecar.encode()), Ok(sidecar));
    }

    #[test]
    fn a_sidecar_is_the_documented_bytes() {
        let sealed = SealedChunk { chunk: ChunkId(0x0102), version: ChunkVersion(2), length: 0, crc: 0 };
        let sidecar = Sidecar {
            cluster: ClusterId(0x0a0b),
            sealed,
            blocks: Vec::new(),
            unsynced: None,
            journaled: false,
        };
        let hex = |sidecar: &Sidecar| -> alloc::string::String {
            sidecar.encode().iter().map(|b| alloc::format!("{b:02x}")).collect()
        };
        insta::assert_snapshot!(hex(&sidecar));
        let provisional = Sidecar { unsynced: Some(BootId(0x0d0c_0b0a)), ..sidecar };
        let first = hex(&provisional);
        let second = hex(&Sidecar { unsynced: None, ..provisional });
        let body = &second[24..second.len() - 8];
        assert_eq!(
            first[..first.len() - 8],
            alloc::format!("434149524e53554d02000000{body}0a0b0c0d00000000")
        );
    }
}
