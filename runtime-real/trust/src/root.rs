//! The first invitation of a cluster. It is a file in a master's directory, because write access there
//! already implies full control.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::file::{self, FileError, base64_text};

/// Allows the holder of the secret to join as root, once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootInvitation {
    #[serde(with = "base64_text")]
    hash: Vec<u8>,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until: u64,
}

impl RootInvitation {
    /// Creates an invitation for the holder of `secret`.
    pub fn new(secret: &[u8; 32], until: u64) -> RootInvitation {
        RootInvitation { hash: crate::digest(secret).to_vec(), until }
    }

    /// SHA-256 of the secret.
    pub fn hash(&self) -> Option<[u8; 32]> {
        self.hash.as_slice().try_into().ok()
    }

    /// Reads the file, if there is one.
    pub fn load(path: &Path) -> Result<Option<RootInvitation>, FileError> {
        file::read(path, "remove it, and run `cairn-master secure` again")
    }

    /// Writes the file.
    pub fn save(&self, path: &Path) -> Result<(), FileError> {
        file::write(path, self)
    }
}
