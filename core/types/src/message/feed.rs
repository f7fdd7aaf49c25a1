//! Messages for change feeds, which record the changes below a directory in log order.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Display, Formatter};
use core::str::FromStr;
use serde::{Deserialize, Serialize};

use crate::time::UnixMs;

/// The size of a feed unless the operator chooses another.
pub const DEFAULT_FEED_BYTES: u64 = 64 << 20;

/// A position between two events of a feed. Its text form is stable, so a consumer can store it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FeedCursor {
    /// Identifies the feed and its history. It changes when the feed is enabled anew, or a backup is
    /// restored.
    pub generation: u64,
    /// The number of events before this position.
    pub sequence: u64,
}

impl Display for FeedCursor {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.generation, self.sequence)
    }
}

/// The text is not a [`FeedCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a feed cursor; a cursor looks like 1f0c55d2a9e37b41-1024")]
pub struct InvalidFeedCursor;

impl FromStr for FeedCursor {
    type Err = InvalidFeedCursor;

    fn from_str(text: &str) -> Result<FeedCursor, InvalidFeedCursor> {
        let (generation, sequence) =
            text.split_once('-').filter(|(generation, _)| generation.len() == 16).ok_or(InvalidFeedCursor)?;
        Ok(FeedCursor {
            generation: u64::from_str_radix(generation, 16).map_err(|_| InvalidFeedCursor)?,
            sequence: sequence.parse().map_err(|_| InvalidFeedCursor)?,
        })
    }
}

/// Where reading a feed begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FeedStart {
    /// Before the oldest event that the feed still has.
    Oldest,
    /// After the newest event.
    Now,
    /// At a cursor that the feed returned earlier.
    Cursor(FeedCursor),
}

/// What happened at the path of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub enum FeedEventKind {
    /// The name was created, restored, or moved in from outside the feed.
    Create,
    /// The file's data changed, or an appender opened or sealed its last chunk.
    Write,
    /// The owner, mode, times, ACLs, extended attributes or object metadata changed.
    Attributes,
    /// The name, with everything below it, was moved here from [`FeedEvent::old_path`].
    Rename,
    /// The name, with everything below it, was deleted, replaced, or moved out of the feed.
    Delete,
    /// Anything at or below the path may have changed, so the consumer must list it again.
    Rescan,
}

impl FeedEventKind {
    /// The name in `cairn watch` and in Python.
    pub fn name(self) -> &'static str {
        match self {
            FeedEventKind::Create => "create",
            FeedEventKind::Write => "write",
            FeedEventKind::Attributes => "attributes",
            FeedEventKind::Rename => "rename",
            FeedEventKind::Delete => "delete",
            FeedEventKind::Rescan => "rescan",
        }
    }
}

/// One change below the directory of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FeedEvent {
    /// The position after this event.
    pub cursor: FeedCursor,
    /// When the master logged the change.
    pub at: UnixMs,
    /// What happened.
    pub kind: FeedEventKind,
    /// The path at the time of the change, relative to the directory. It is empty for the directory itself.
    pub path: String,
    /// The former path, for a rename.
    pub old_path: Option<String>,
}

/// Consecutive events of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FeedPage {
    /// The events, oldest first.
    pub events: Vec<FeedEvent>,
    /// Where to continue.
    pub next: FeedCursor,
}

/// The settings of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FeedSettings {
    /// The master drops the oldest events beyond this size.
    pub bytes: u64,
    /// The group that may read the feed, besides root. Readers see every name below the directory.
    pub group: Option<String>,
}

/// The state of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FeedStatus {
    /// The path of the directory.
    pub path: String,
    /// The settings.
    pub settings: FeedSettings,
    /// The size of the retained events.
    pub used_bytes: u64,
    /// The position before the oldest retained event.
    pub oldest: FeedCursor,
    /// The position after the newest event.
    pub newest: FeedCursor,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn cursor_round_trips_as_text(generation: u64, sequence: u64) {
            let cursor = FeedCursor { generation, sequence };
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
            prop_assert_eq!(cursor.to_string()[1..].parse::<FeedCursor>(), Err(InvalidFeedCursor));
        }
    }
}
