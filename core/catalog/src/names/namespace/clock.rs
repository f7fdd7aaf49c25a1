//! The source of file timestamps while a record is applied.

use core::hash::{Hash, Hasher};

use super::Node;
use cairn_core_types::time::{UnixMs, UnixNs};

/// Set anew for each record, so it is not part of the replicated state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// The time of the client that requested the change.
    pub(crate) client: Option<UnixNs>,
    /// Whether renames, unlinks and changes of a directory's entries update the change time. Records of
    /// earlier feature levels did not.
    pub(crate) has_posix_ctime: bool,
}

impl Hash for Clock {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Clock {
    /// Returns the timestamp for a change that the leader proposed at `at`.
    pub(crate) fn time(self, at: UnixMs) -> UnixNs {
        self.client.unwrap_or(at.into())
    }

    /// Records that an entry was added to `directory` or removed from it.
    pub(super) fn on_entries_changed(self, directory: &mut Node, at: UnixMs) {
        directory.modified = self.time(at);
        if self.has_posix_ctime && directory.changed.is_some() {
            directory.changed = Some(directory.modified);
        }
    }
}
