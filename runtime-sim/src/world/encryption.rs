//! The encryption of the nodes' volumes. Locking one is a [disk fault](crate::DiskFaults::locked).

use cairn_core::message::{Encryption, EncryptionKind, KeyId};

use super::{State, World};

impl State {
    pub(super) fn encryption_of(&self, name: &str) -> Option<Encryption> {
        let mut fscrypt = Encryption::default();
        (fscrypt.kind, fscrypt.key) = (EncryptionKind::Fscrypt, Some(KeyId([1; 16])));
        self.encryption.get(name).copied().unwrap_or(self.options.encrypted.then_some(fscrypt))
    }
}

impl World {
    /// Sets what a node that has not started yet reports for its volumes. Earlier releases report `None`.
    pub fn set_encryption(&self, name: &str, encryption: Option<Encryption>) {
        self.lock().encryption.insert(name.to_owned(), encryption);
    }

    /// Makes the masters of a secure cluster refuse plain disks, from their next start on.
    pub fn require_encryption(&self) {
        self.lock().nodes.iter_mut().for_each(|node| node.requires_encryption = true);
    }
}
