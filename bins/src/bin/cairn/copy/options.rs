//! The options that `put`, `get`, `cp` and `sync` share.

use cairn_common::storage::StorageArgs;

/// Options of a copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// Replace existing files.
    pub(super) force: bool,
    /// Preserve owners and all permission bits.
    pub(super) preserve: bool,
    /// Preserve modification times.
    pub(super) times: bool,
    /// Give each entry the mode of its source, even where a default ACL would narrow it.
    pub(super) exact_modes: bool,
    /// Storage options for files created in the cluster.
    pub(super) storage: StorageArgs,
}
