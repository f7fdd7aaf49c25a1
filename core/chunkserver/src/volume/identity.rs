//! A volume's identity file, which holds the ids of its cluster, its server and the volume itself. Each
//! formatting generates a new volume id.
//!
//! `magic (8) | version (4) | cluster (8) | server (8) | volume (8) | crc32 (4)`, little-endian. It is
//! replaced by write, sync, rename and directory sync, so a crash leaves either the old file or the new one.

use alloc::vec::Vec;

use super::names;
use super::script::Script;
use cairn_core_types::id::{ClusterId, ServerId, VolumeId};

const MAGIC: &[u8; 8] = b"CAIRNVOL";
const VERSION: u32 = 1;
/// Length of the file in bytes.
const BYTES: usize = 40;

/// The contents of an identity file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    /// 0 until the server has learned its cluster from a master.
    pub(crate) cluster: ClusterId,
    pub(crate) server: ServerId,
    pub(crate) volume: VolumeId,
}

/// An error from decoding an identity file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("is not a Cairn volume's identity (wrong magic)")]
    Magic,
    #[error("has format version {0}, which this release does not know")]
    Version(u32),
    #[error("is damaged")]
    Damaged,
}

/// Returns the server id in an identity file, or `None` if the file is invalid.
pub fn server_of(identity: &[u8]) -> Option<ServerId> {
    Identity::decode(identity).ok().map(|identity| identity.server)
}

impl Identity {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        for part in [self.cluster.0, self.server.0, self.volume.0] {
            bytes.extend_from_slice(&part.to_le_bytes());
        }
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Identity, IdentityError> {
        if bytes.len() != BYTES {
            return Err(IdentityError::Damaged);
        }
        if &bytes[..8] != MAGIC {
            return Err(IdentityError::Magic);
        }
        if bytes[36..] != crc32fast::hash(&bytes[..36]).to_le_bytes() {
            return Err(IdentityError::Damaged);
        }
        let version = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
        if version != VERSION {
            return Err(IdentityError::Version(version));
        }
        let part = |at: usize| bytes[at..at + 8].iter().rev().fold(0_u64, |n, b| n << 8 | u64::from(*b));
        Ok(Identity { cluster: ClusterId(part(12)), server: ServerId(part(20)), volume: VolumeId(part(28)) })
    }

    /// Returns the steps that atomically write this identity to a volume.
    pub(crate) fn write(&self, index: u16) -> Script {
        let mut script = Script::default();
        script.replace(index, names::IDENTITY_NEW, names::IDENTITY, self.encode());
        script
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_encodes_as_documented_and_any_bit_flip_is_detected() {
        let identity = Identity { cluster: ClusterId(0x0102), server: ServerId(3), volume: VolumeId(4) };
        let bytes = identity.encode();
        let hex: alloc::string::String = bytes.iter().map(|b| alloc::format!("{b:02x}")).collect();
        assert!(hex.starts_with("434149524e564f4c01000000020100000000000003000000000000000400000000000000"));
        assert_eq!(Identity::decode(&bytes), Ok(identity));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(&damaged).is_err(), "bit {bit}");
        }
    }
}
