//! Merges the master's view of a file's length and times with the state and buffered writes of its open
//! handles, so that all of them agree.

use super::{Known, Nodes};
use crate::id::FileId;
use crate::time::UnixNs;

/// A point-in-time view of an open file.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The stored content id and length.
    pub stored: (FileId, u64),
    /// When that version was written, if it was through this open file.
    pub stamp: Option<UnixNs>,
    /// The time of the last buffered write, and the length including all buffered writes.
    pub held: Option<(UnixNs, u64)>,
}

impl Nodes {
    /// Returns a file's attributes including local writes. `sight` informs an open file of a content id and
    /// length, so that its later reads do not end earlier, and returns its view.
    pub fn with_written<F>(
        &mut self,
        (number, seen): (u64, Known),
        open: &[F],
        sight: impl Fn(&F, (FileId, u64)) -> Sight,
    ) -> Known {
        for file in open {
            let sight = sight(file, seen.version());
            self.stored(number, sight.stored, sight.stamp);
        }
        let (stored, mut written, mut end) = (self.newest(number, seen).version(), None, 0);
        for file in open {
            // Buffered data may have been stored since the first pass.
            let sight = sight(file, stored);
            self.stored(number, sight.stored, sight.stamp);
            if let Some((at, reach)) = sight.held {
                (written, end) = (written.max(Some(at)), end.max(reach));
            }
        }
        let mut known = self.newest(number, seen);
        known.modified = written.unwrap_or(known.modified);
        known.changed = written.map_or(known.changed, |written| written.max(known.changed));
        known.length = known.length.max(end);
        known
    }
}

#[cfg(test)]
mod tests;
