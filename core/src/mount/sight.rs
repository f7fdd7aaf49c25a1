//! A file's length and time have one memory: what the master has told, what open files know and what they hold come together here.

use super::{Known, Nodes};
use crate::id::FileId;
use crate::time::UnixMs;

/// What an open file knows, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The content and the length that are stored.
    pub stored: (FileId, u64),
    /// When they were written, if through it.
    pub stamp: Option<UnixMs>,
    /// When the last was written of what it holds, and the length with that.
    pub held: Option<(UnixMs, u64)>,
}

impl Nodes {
    /// What was seen of a file, with what was written here since. `sight` tells an open file of a content and a length, before which none of its reads
    /// ends from then on.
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
            // It may have been sent just now.
            let sight = sight(file, stored);
            self.stored(number, sight.stored, sight.stamp);
            if let Some((at, reach)) = sight.held {
                (written, end) = (written.max(Some(at)), end.max(reach));
            }
        }
        let mut known = self.newest(number, seen);
        known.modified = written.unwrap_or(known.modified);
        known.changed = known.changed.max(known.modified);
        known.length = known.length.max(end);
        known
    }
}
