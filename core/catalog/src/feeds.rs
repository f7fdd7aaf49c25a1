//! Change feeds: for each enabled directory, the newest events below it. Events are part of the catalog, so
//! every master has the same ones, and a reader costs the master no state. [`events`] derives them from
//! changes.

pub(crate) mod events;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::Catalog;
use crate::apply::Plan;
use crate::names::namespace::journal::NodeChange;
use crate::names::path::Path;
use crate::names::permission;
use crate::tree::Tree;
use crate::tree::number::{key, put_each, take};
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{
    FeedCursor, FeedEvent, FeedEventKind, FeedPage, FeedSettings, FeedStart, FeedStatus, Identity,
};
use cairn_core_types::time::UnixMs;
use cairn_core_types::{invariant, levels};

const MAX_FEEDS: usize = 1_000;
/// The limit on the sizes of all feeds together.
const MAX_TOTAL_BYTES: u64 = 1 << 30;
const MAX_PAGE_EVENTS: Limit<u32> = Limit::new("feeds.page_events", 1_000, 1);
/// What an event costs besides its row: its key, and its share of a tree page.
const EVENT_OVERHEAD_BYTES: u64 = 16;
/// One new event drops at most this many old ones. It matters only after an operator has shrunk a feed.
const MAX_DROPPED_PER_EVENT: usize = 512;

/// The index of a kind is its code in a row.
const KINDS: [FeedEventKind; 6] = [
    FeedEventKind::Create,
    FeedEventKind::Write,
    FeedEventKind::Attributes,
    FeedEventKind::Rename,
    FeedEventKind::Delete,
    FeedEventKind::Rescan,
];

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Feed {
    settings: FeedSettings,
    generation: u64,
    /// The sequence numbers of the retained events are `oldest..next`.
    oldest: u64,
    next: u64,
    used_bytes: u64,
    /// Keyed by sequence number.
    #[serde(skip)]
    events: Tree,
}

impl Feed {
    fn cursor(&self, sequence: u64) -> FeedCursor {
        FeedCursor { generation: self.generation, sequence }
    }

    fn push(&mut self, at: UnixMs, kind: FeedEventKind, path: &str, old_path: &str) {
        let code = KINDS.iter().position(|other| *other == kind).unwrap_or(KINDS.len() - 1);
        let mut row = Vec::with_capacity(16 + path.len() + old_path.len());
        put_each(&mut row, [at.0, code as u64, path.len() as u64]);
        row.extend_from_slice(path.as_bytes());
        row.extend_from_slice(old_path.as_bytes());
        self.events.insert(&key(self.next), &row);
        self.next += 1;
        self.used_bytes += row.len() as u64 + EVENT_OVERHEAD_BYTES;
        self.trim();
    }

    fn trim(&mut self) {
        for _ in 0..MAX_DROPPED_PER_EVENT {
            if self.used_bytes <= self.settings.bytes {
                break;
            }
            let Some(row) = self.events.get(&key(self.oldest)) else { break };
            self.used_bytes -= row.len() as u64 + EVENT_OVERHEAD_BYTES;
            self.events.remove(&key(self.oldest));
            self.oldest += 1;
        }
        invariant!(self.events.len() == self.next - self.oldest, "a feed has a gap");
    }

    fn decode(&self, sequence: u64, mut row: &[u8]) -> Option<FeedEvent> {
        let at = UnixMs(take(&mut row)?);
        let kind = *KINDS.get(take(&mut row)? as usize)?;
        let path_bytes = take(&mut row)? as usize;
        let (path, old_path) = core::str::from_utf8(row).ok()?.split_at_checked(path_bytes)?;
        let old_path = (kind == FeedEventKind::Rename).then(|| old_path.into());
        Some(FeedEvent { cursor: self.cursor(sequence + 1), at, kind, path: path.into(), old_path })
    }

    fn reserved_bytes(&self) -> u64 {
        self.settings.bytes.max(self.used_bytes)
    }

    fn is_readable_by(&self, identity: &Identity) -> bool {
        permission::is_root(identity)
            || self.settings.group.as_ref().is_some_and(|group| identity.groups.contains(group))
    }
}

/// All feeds by directory, including those in the trash.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Feeds(BTreeMap<FileId, Feed>);

impl Feeds {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn directories(&self) -> impl Iterator<Item = FileId> {
        self.0.keys().copied()
    }

    pub(crate) fn erase(&mut self, directory: FileId) {
        self.0.remove(&directory);
    }

    /// Expires all cursors.
    pub(crate) fn renew_generations(&mut self, seed: u64) {
        for (directory, feed) in &mut self.0 {
            feed.generation = seed.wrapping_add(directory.0);
        }
    }

    /// Iterates over the event trees, for a checkpoint.
    pub(crate) fn trees(&self) -> impl Iterator<Item = Tree> + '_ {
        self.0.values().map(|feed| feed.events.clone())
    }

    /// Takes the event trees from the end of a checkpoint's `trees`. Returns `None` if they do not fit the
    /// feeds.
    pub(crate) fn take_trees(&mut self, trees: &mut Vec<Tree>) -> Option<()> {
        for feed in self.0.values_mut().rev() {
            feed.events =
                trees.pop().filter(|tree| Some(tree.len()) == feed.next.checked_sub(feed.oldest))?;
        }
        Some(())
    }
}

impl Catalog {
    pub(crate) fn prepare_set_feed<'a>(
        &self,
        identity: &Identity,
        path: &str,
        settings: Option<&'a FeedSettings>,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(MasterError::denied(path, Denial::Root));
        }
        let directory = self.live_directory(identity, path)?;
        let Some(FeedSettings { bytes, .. }) = settings else {
            return self.feed_at(identity, path).map(|_| Plan::SetFeed(directory, None));
        };
        let others =
            self.feeds.0.iter().filter(|(other, _)| **other != directory && !self.feed_yields(**other));
        let reserved: u64 = others.clone().map(|(_, feed)| feed.reserved_bytes()).sum();
        let available = MAX_TOTAL_BYTES.saturating_sub(reserved);
        if !(1..=available).contains(bytes) {
            return Err(MasterError::InvalidArgument(format!(
                "this feed can have 1 to {available} bytes, because all feeds together are limited to 1 GiB"
            )));
        }
        if others.count() >= MAX_FEEDS {
            return Err(MasterError::InvalidArgument(format!(
                "{MAX_FEEDS} directories have a feed, which is the maximum; disable one first"
            )));
        }
        Ok(Plan::SetFeed(directory, settings))
    }

    pub(crate) fn commit_set_feed(&mut self, directory: FileId, settings: Option<&FeedSettings>, at: UnixMs) {
        let Some(settings) = settings else { return self.feeds.erase(directory) };
        let generation = self.unique_to_record(at);
        let feed = self.feeds.0.entry(directory).or_insert_with(|| Feed {
            settings: settings.clone(),
            generation,
            oldest: 0,
            next: 0,
            used_bytes: 0,
            events: Tree::default(),
        });
        feed.settings = settings.clone();
        feed.trim();
        let mut reserved: u64 = self.feeds.0.values().map(Feed::reserved_bytes).sum();
        let deleted = Vec::from_iter(self.feeds.0.keys().copied().filter(|other| self.feed_yields(*other)));
        for other in deleted {
            if reserved > MAX_TOTAL_BYTES || self.feeds.0.len() > MAX_FEEDS {
                reserved -= self.feeds.0.remove(&other).map_or(0, |feed| feed.reserved_bytes());
            }
        }
    }

    /// Whether a feed ends when another one needs its share. Nobody can read or disable a feed in the trash.
    fn feed_yields(&self, directory: FileId) -> bool {
        self.has_level(levels::STANDBY_REPAIR) && self.is_discarded(directory)
    }

    /// Whether a feed must be told when the tail of a file grows.
    pub fn is_in_feed(&self, file: FileId) -> bool {
        !self.feeds.is_empty()
            && self.has_level(levels::STANDBY_REPAIR)
            && self.feeds_above(file).next().is_some()
    }

    pub(crate) fn commit_report_growth(&mut self, files: &[FileId]) {
        // The seal of a tail has reported its data already.
        for file in files.iter().filter(|file| self.tails.chunk(**file).is_some()) {
            self.namespace.journal.note(*file, NodeChange::Written);
        }
    }

    /// Resolves the path of a directory outside snapshots.
    pub(crate) fn live_directory(&self, identity: &Identity, path: &str) -> Result<FileId, MasterError> {
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        node.directory().map(|_| id).ok_or_else(|| MasterError::NotADirectory(path.into()))
    }

    fn feed_at(&self, identity: &Identity, path: &str) -> Result<&Feed, MasterError> {
        let feed = self.feeds.0.get(&self.live_directory(identity, path)?).ok_or_else(|| {
            MasterError::InvalidArgument(format!("{path} has no feed; root can run `cairn feed enable`"))
        })?;
        if feed.is_readable_by(identity) {
            Ok(feed)
        } else {
            Err(MasterError::denied(path, Denial::ReadFeed))
        }
    }

    /// Returns up to `limit` events of the feed at `path`.
    pub fn read_feed(
        &self,
        identity: &Identity,
        path: &str,
        start: FeedStart,
        limit: u32,
    ) -> Result<FeedPage, MasterError> {
        let feed = self.feed_at(identity, path)?;
        let expired =
            |why: &str| MasterError::invalid(Reason::CursorExpired, format!("the feed of {path} {why}"));
        let first = match start {
            FeedStart::Oldest => feed.oldest,
            FeedStart::Now => feed.next,
            FeedStart::Cursor(cursor)
                if cursor.generation != feed.generation || cursor.sequence > feed.next =>
            {
                return Err(expired("did not issue this cursor, or was enabled anew or restored since"));
            }
            FeedStart::Cursor(cursor) if cursor.sequence < feed.oldest => {
                return Err(expired(&format!("has dropped {} unread events", feed.oldest - cursor.sequence)));
            }
            FeedStart::Cursor(cursor) => cursor.sequence,
        };
        let end = feed.next.min(first + u64::from(limit.min(MAX_PAGE_EVENTS.get())));
        let mut rows = feed.events.from(&key(first));
        let events = (first..end).map(|sequence| feed.decode(sequence, rows.next()?.1));
        let events = events.collect::<Option<_>>().ok_or_else(|| expired("has an unreadable event"))?;
        Ok(FeedPage { events, next: feed.cursor(end) })
    }

    /// Lists the feeds that `identity` may read.
    pub fn list_feeds(&self, identity: &Identity) -> Vec<FeedStatus> {
        let readable = self.feeds.0.iter().filter(|(_, feed)| feed.is_readable_by(identity));
        let status = |(directory, feed): (&FileId, &Feed)| {
            let path: String = self.visible_name_of(identity, *directory);
            let oldest = feed.cursor(feed.oldest);
            let newest = feed.cursor(feed.next);
            FeedStatus { path, settings: feed.settings.clone(), used_bytes: feed.used_bytes, oldest, newest }
        };
        readable.map(status).collect()
    }
}
