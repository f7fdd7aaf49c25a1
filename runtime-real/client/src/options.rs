//! What the builders of writers, appenders and edits have in common.

use cairn_core::message::StorageOptions;

use super::{ClientConfig, Cluster};

/// Which file, and how it is stored if it is a new one.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) cluster: Cluster,
    pub(super) path: String,
    pub(super) mode: u16,
    pub(super) storage: StorageOptions,
}

impl Cluster {
    /// How new files are stored unless something else is said.
    #[doc(hidden)]
    pub fn storage(&self) -> StorageOptions {
        let &ClientConfig { replication, quorum, chunk_bytes, durability, .. } = self.tuning();
        StorageOptions { replication, quorum, chunk_bytes, durability }
    }

    pub(super) fn options(&self, path: String) -> Options {
        Options { cluster: self.clone(), path, mode: 0o644, storage: self.storage() }
    }
}
