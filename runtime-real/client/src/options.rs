//! Options shared by the builders of writers, appenders and editable files.

use cairn_core_types::message::{CreationMode, StorageOptions};

use super::{ClientConfig, Cluster};

/// The default modes: 0644 and 0755, unless the parent has a default ACL.
pub(super) const DEFAULT_FILE_MODE: u16 = CreationMode::encode(0o666, 0o022);
pub(super) const DEFAULT_DIRECTORY_MODE: u16 = CreationMode::encode(0o777, 0o022);

/// A file's path, and its mode and storage options if it is created.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) cluster: Cluster,
    pub(super) path: String,
    pub(super) mode: u16,
    pub(super) storage: StorageOptions,
}

impl Cluster {
    /// Returns the default storage options for new files.
    #[doc(hidden)]
    pub fn storage(&self) -> StorageOptions {
        let &ClientConfig { replication, quorum, chunk_bytes, durability, .. } = self.tuning();
        StorageOptions { replication, quorum, chunk_bytes, durability }
    }

    pub(super) fn options(&self, path: String) -> Options {
        Options { cluster: self.clone(), path, mode: DEFAULT_FILE_MODE, storage: self.storage() }
    }
}
