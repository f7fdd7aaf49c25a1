//! Follows the change feeds of the workload's directories (invariant 92).
//!
//! Each consumer keeps an index as the manual describes, and refreshes it from the model instead of the
//! cluster. Once it has read all events, the index must equal the model.

use cairn_core::error::Reason;
use cairn_core::message::{
    FeedCursor, FeedEvent, FeedEventKind, FeedPage, FeedStart, MasterReply, MasterRequest,
};

use super::queries::answered;
use super::{Checked, Library, Workspace, expect, violation};
use crate::file_system::Attempt;
use crate::file_system::model::rights::is_root;
use crate::file_system::model::{Entry, NodeId, Refusal, Tree, is_reserved, is_within};
use crate::perform::{RequestResult, master, unexpected};

/// Events per request.
const PAGE: u32 = 5;
/// A feed that is too small to keep many events is read only after this many attempts, so that some cursors
/// expire.
const SMALL_FEED_BYTES: u64 = 1_000;
const SMALL_FEED_EVERY: u32 = 4;

#[derive(Debug)]
pub(super) struct Consumer {
    /// `None` while the feed is disabled.
    bytes: Option<u64>,
    group: Option<String>,
    cursor: FeedCursor,
    index: Tree,
}

/// A feed reports neither that a new entry has changed its directory's time, nor each record in an open tail.
fn is_current(indexed: &Entry, actual: &Entry) -> bool {
    if actual.node.may_have_tail() || indexed.node.may_have_tail() {
        return indexed.node.rights == actual.node.rights && indexed.node.xattrs == actual.node.xattrs;
    }
    indexed.looks_like(actual)
}

impl Consumer {
    fn apply(&mut self, event: &FeedEvent, tree: &Tree, history: &Tree) -> Result<(), String> {
        if event.cursor != (FeedCursor { sequence: self.cursor.sequence + 1, ..self.cursor }) {
            return Err(format!("{event:?} follows cursor {}", self.cursor));
        }
        self.cursor = event.cursor;
        let path = if event.path.is_empty() { String::new() } else { format!("/{}", event.path) };
        if history.contains_key(&path) {
            return Err(format!("{event:?} is in the history of a bucket"));
        }
        if let Some(old_path) = &event.old_path {
            self.index.retain(|other, _| !is_within(other, &format!("/{old_path}")));
        }
        let is_affected = |other: &str| match event.kind {
            FeedEventKind::Delete | FeedEventKind::Rename | FeedEventKind::Rescan => is_within(other, &path),
            _ => other == path,
        };
        self.index.retain(|other, _| !is_affected(other));
        if event.kind != FeedEventKind::Delete {
            self.index.extend(
                tree.iter()
                    .filter(|(other, _)| is_affected(other))
                    .map(|(path, entry)| (path.clone(), entry.clone())),
            );
        }
        Ok(())
    }
}

impl Workspace {
    /// Returns `None` if the cursor has expired.
    async fn read_feed(
        &self,
        user: &Library,
        path: &str,
        start: FeedStart,
        limit: u32,
    ) -> RequestResult<Option<FeedPage>> {
        match master(user, MasterRequest::ReadFeed { path: self.absolute(path), start, limit }).await {
            Ok(MasterReply::FeedPage(page)) => Ok(Some(page)),
            Ok(other) => Err(unexpected("ReadFeed", &other)),
            Err(error) if error.reason() == Some(Reason::CursorExpired) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn on_feed_set(
        &mut self,
        directory: &str,
        bytes: Option<u64>,
        group: Option<String>,
    ) -> Checked {
        let Some(id) = self.state.id(directory) else { return Ok(()) };
        match self.consumers.remove(&id) {
            // A change of the settings keeps the cursors valid.
            Some(consumer) if consumer.bytes.is_some() || bytes.is_none() => {
                self.consumers.insert(id, Consumer { bytes, group, ..consumer });
                return Ok(());
            }
            Some(disabled) => {
                let start = FeedStart::Cursor(FeedCursor { sequence: 0, ..disabled.cursor });
                if let Some(page) =
                    expect(directory, self.read_feed(&self.root(), directory, start, 1).await)?
                {
                    return violation(
                        directory,
                        format!("its new feed responds to a cursor of the old one with {page:?}"),
                    );
                }
            }
            None if bytes.is_none() => return Ok(()),
            None => {}
        }
        let cursor = self.newest_cursor(directory).await?;
        self.consumers.insert(id, Consumer { bytes, group, cursor, index: self.state.tree(directory) });
        Ok(())
    }

    async fn newest_cursor(&self, directory: &str) -> Checked<FeedCursor> {
        match expect(directory, self.read_feed(&self.root(), directory, FeedStart::Now, 0).await)? {
            Some(page) => Ok(page.next),
            None => violation(directory, "the newest cursor of its feed has expired"),
        }
    }

    pub(super) async fn follow_feeds(&mut self) -> Checked {
        for id in Vec::from_iter(self.consumers.keys().copied()) {
            let path = self.state.names_of(id).next().cloned();
            let consumer = self.consumers.remove(&id).expect("it was just listed");
            // The consumer of a deleted directory stops, and so does one that a failed request interrupts.
            let Some(path) =
                path.filter(|path| self.state.standby_above(path).is_none_or(|standby| standby == path))
            else {
                continue;
            };
            let is_due = consumer.bytes.is_some_and(|bytes| {
                bytes > SMALL_FEED_BYTES || self.attempts.is_multiple_of(SMALL_FEED_EVERY)
            });
            let consumer = if is_due { self.catch_up(id, &path, consumer).await? } else { consumer };
            self.consumers.insert(id, consumer);
        }
        Ok(())
    }

    async fn catch_up(&self, id: NodeId, directory: &str, mut consumer: Consumer) -> Checked<Consumer> {
        let is_history =
            |(path, _): &(String, Entry)| self.state.is_in_history(&format!("{directory}{path}"));
        let (history, tree): (Tree, Tree) = self.state.tree(directory).into_iter().partition(is_history);
        let mut events = Vec::new();
        loop {
            let start = FeedStart::Cursor(consumer.cursor);
            let Some(page) = expect(directory, self.read_feed(&self.root(), directory, start, PAGE).await)?
            else {
                self.check_expiry(id, directory, &consumer).await?;
                return Ok(Consumer {
                    cursor: self.newest_cursor(directory).await?,
                    index: tree,
                    ..consumer
                });
            };
            page.events
                .iter()
                .try_for_each(|event| consumer.apply(event, &tree, &history))
                .or_else(|text| violation(directory, text))?;
            if page.next != consumer.cursor {
                return violation(
                    directory,
                    format!("its feed continues at {}, after the event {}", page.next, consumer.cursor),
                );
            }
            if page.events.is_empty() {
                break;
            }
            events.extend(page.events);
        }
        // A file can replace another one, but a directory cannot.
        if let [.., earlier, last] = &events[..]
            && [earlier, last]
                .iter()
                .all(|event| event.kind == FeedEventKind::Create && event.path == last.path)
            && tree.get(&format!("/{}", last.path)).is_some_and(|entry| entry.node.is_directory())
        {
            return violation(directory, format!("its feed repeats {last:?}"));
        }
        let index = &consumer.index;
        let is_wrong = |path: &&String| {
            !index
                .get(*path)
                .zip(tree.get(*path))
                .is_some_and(|(indexed, actual)| is_current(indexed, actual))
        };
        match index.keys().chain(tree.keys()).filter(|path| !is_reserved(path)).find(is_wrong) {
            Some(path) => {
                violation(directory, format!("its feed has not reported the change of {path:?}: {events:?}"))
            }
            None => Ok(Consumer { index: tree, ..consumer }),
        }
    }

    /// A cursor expires only when the feed has dropped the next event to stay within its size.
    async fn check_expiry(&self, id: NodeId, directory: &str, consumer: &Consumer) -> Checked {
        let reply = expect(directory, master(&self.root(), MasterRequest::ListFeeds).await)?;
        let MasterReply::Feeds { feeds } = reply else { return violation(directory, reply) };
        match feeds
            .iter()
            .find(|feed| self.relative(&feed.path).and_then(|path| self.state.id(path)) == Some(id))
        {
            Some(feed)
                if feed.oldest.sequence > consumer.cursor.sequence
                    && feed.oldest.generation == consumer.cursor.generation =>
            {
                Ok(())
            }
            feed => violation(
                directory,
                format!("cursor {} has expired, but the feed is {feed:?}", consumer.cursor),
            ),
        }
    }

    /// Only root and the feed's group may read it, because it shows every name.
    pub(super) async fn check_feed_access(&self, attempt: &Attempt) -> Checked {
        let user = &attempt.identity();
        for (id, consumer) in &self.consumers {
            let Some(path) =
                self.state.names_of(*id).next().filter(|path| self.state.standby_above(path).is_none())
            else {
                continue;
            };
            let is_reader =
                is_root(user) || consumer.group.as_ref().is_some_and(|group| user.groups.contains(group));
            let allowed = self
                .state
                .check_search(user, path)
                .and((is_reader && consumer.bytes.is_some()).then_some(()).ok_or(Refusal::Denied));
            answered(
                path,
                self.read_feed(&self.library(attempt), path, FeedStart::Oldest, 1).await,
                allowed,
            )?;
        }
        Ok(())
    }
}
