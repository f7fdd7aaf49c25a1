//! Merges the master's view of a file's length and times with the state and buffered writes of its open
//! handles, so that all of them agree.

use super::{ContentVersion, Nodes, SeenAttributes};

use cairn_core_types::time::UnixNs;

/// A point-in-time view of an open file.
#[derive(Clone, Copy, Debug)]
pub struct OpenFileView {
    /// The stored content id and length.
    pub stored: ContentVersion,
    /// When that version was written, if it was through this open file.
    pub stamp: Option<UnixNs>,
    /// The time of the last buffered write, and the length including all buffered writes.
    pub held: Option<(UnixNs, u64)>,
}

impl Nodes {
    /// Returns a file's attributes including local writes. `view_of` informs the open file, if there is one,
    /// of a content id and length, so that its later reads do not end earlier, and returns its view.
    pub fn with_written(
        &mut self,
        number: u64,
        seen: SeenAttributes,
        view_of: impl FnOnce(ContentVersion) -> Option<OpenFileView>,
    ) -> SeenAttributes {
        let newest = self.newest(number, seen);
        let Some(view) = view_of(newest.version()) else { return newest };
        self.stored(number, view.stored, view.stamp);
        let mut known = self.newest(number, seen);
        if let Some((written, end)) = view.held {
            known.modified = written;
            known.changed = written.max(known.changed);
            known.length = known.length.max(end);
        }
        known
    }
}

#[cfg(test)]
mod tests;
