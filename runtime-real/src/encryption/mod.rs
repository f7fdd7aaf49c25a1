//! Encryption at rest. The kernel encrypts; this module supplies the key, and finds out what protects a
//! directory. Keys go from their source straight to the kernel, and the state machines see only
//! [`Encryption`] states. See `docs/guides/encryption.md`.

mod devices;
pub(crate) mod fscrypt;
mod keys;
mod monitor;
mod unlock;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

pub use cairn_core::message::{Encryption, EncryptionKind};
pub use devices::is_on_luks;
pub use keys::{KeyError, KeySource};
pub(crate) use monitor::KeyMonitor;
pub use unlock::{EncryptionSettings, IfBlank};

/// Returns what protects a directory. `key_lost` is never set, because that depends on a key source.
pub fn inspect(path: &Path) -> io::Result<Encryption> {
    inspect_open(&File::open(path)?)
}

/// Returns the nearest directory at or above `path`, which need not exist or be visible, and what protects it.
pub fn inspect_nearest(path: &Path) -> Option<(PathBuf, Encryption)> {
    let path = std::path::absolute(path).ok()?;
    let directory = path.ancestors().find(|ancestor| ancestor.is_dir())?;
    Some((directory.to_owned(), inspect(directory).ok()?))
}

/// Returns whether files that are created at or below `path` are encrypted.
pub fn protects(path: &Path) -> bool {
    inspect_nearest(path).is_some_and(|(_, state)| state.is_encrypted())
}

/// Explains that a directory is locked.
pub fn describe_lock(state: Encryption) -> String {
    format!(
        "is locked, because the kernel lacks its key ({state}); its data is intact. Supply that key with \
        `encryption_key_file` or `encryption_key_command`"
    )
}

fn inspect_open(directory: &File) -> io::Result<Encryption> {
    let policy = fscrypt::policy(directory.as_fd());
    let kind = if policy.is_some_and(|policy| policy.is_aes_256 && policy.key.is_some()) {
        EncryptionKind::Fscrypt
    } else if crate::directory::is_in_memory(directory.as_fd()) {
        EncryptionKind::Memory
    } else if is_on_luks(directory) {
        EncryptionKind::DmCrypt
    } else {
        EncryptionKind::None
    };
    let key = policy.and_then(|policy| policy.key);
    let locked = match key {
        Some(key) => !fscrypt::has_key(directory.as_fd(), key)?,
        None => false,
    };
    let mut state = Encryption::default();
    (state.kind, state.key, state.locked) = (kind, key, locked);
    Ok(state)
}
