//! The encryption of data directories. The kernel encrypts and the runtime supplies the key, so the state
//! machines see only these states.

use core::fmt;
use serde::{Deserialize, Serialize};

/// How a data directory is encrypted at rest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Encryption {
    /// What protects the directory.
    pub kind: EncryptionKind,
    /// The identifier of its fscrypt key.
    pub key: Option<KeyId>,
    /// Whether the kernel lacks that key. The directory is intact, but unusable until the key returns.
    pub locked: bool,
    /// Whether the daemon's key file or command does not supply that key, so that the directory would stay
    /// locked after a reboot.
    pub key_lost: bool,
}

impl Encryption {
    /// Returns whether a disk that is taken away reveals nothing of the directory.
    pub fn is_encrypted(self) -> bool {
        self.kind != EncryptionKind::None
    }
}

/// What protects a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EncryptionKind {
    /// Nothing that the daemon knows of.
    #[default]
    None,
    /// The directory is in memory, so nothing is at rest.
    Memory,
    /// The operator has declared the disk encrypted.
    Declared,
    /// Every device below the file system is a LUKS mapping.
    DmCrypt,
    /// The file system encrypts the directory's names and contents.
    Fscrypt,
}

impl EncryptionKind {
    /// Returns the lowercase name that output uses.
    pub fn name(self) -> &'static str {
        match self {
            EncryptionKind::None => "none",
            EncryptionKind::Memory => "memory",
            EncryptionKind::Declared => "declared",
            EncryptionKind::DmCrypt => "dm-crypt",
            EncryptionKind::Fscrypt => "fscrypt",
        }
    }
}

/// The identifier that the kernel derives from an fscrypt key. It is not secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(pub [u8; 16]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Shows the kind, followed by the key identifier if there is one.
impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.name())?;
        self.key.map_or(Ok(()), |key| write!(f, " {key}"))
    }
}
