//! Maintains an index of a directory from its change feed, as the manual describes (invariant 92).

use cairn_core::error::{MasterError, Reason};
use cairn_core::message::{
    FeedCursor, FeedEvent, FeedEventKind, FeedPage, FeedSettings, FeedStart, MasterReply, MasterRequest,
};

use super::changes::MARKER_PREFIX;
use super::tree::{self, Detail, Tree};
use super::{CheckResult, Context};
use crate::workload::perform::{RequestResult, master};

pub(super) struct Consumer {
    context: Context,
    top: &'static str,
    cursor: FeedCursor,
    index: Tree,
    /// The markers whose creation the feed has reported, in order.
    markers: Vec<String>,
    has_expired: bool,
}

impl Consumer {
    /// Enables a feed of `bytes`, and scans the directory.
    pub(super) async fn start(context: Context, top: &'static str, bytes: u64) -> CheckResult<Consumer> {
        let settings = Some(FeedSettings { bytes, group: None });
        context.request(MasterRequest::SetFeed { path: top.into(), settings }).await?;
        let (cursor, index, markers) = Default::default();
        let mut consumer = Consumer { context, top, cursor, index, markers, has_expired: false };
        consumer.scan().await.map(|()| consumer)
    }

    pub(super) fn follows(&self, path: &str) -> bool {
        path.starts_with(self.top)
    }

    async fn scan(&mut self) -> CheckResult {
        let page = self.context.retry("taking a cursor", || self.read(FeedStart::Now, 0)).await?;
        self.cursor = page.ok_or("the newest cursor has expired")?.next;
        self.refresh("", Detail::Statuses).await
    }

    /// Returns `None` if the cursor has expired.
    async fn read(&self, start: FeedStart, limit: u32) -> RequestResult<Option<FeedPage>> {
        match master(&self.context.reader, MasterRequest::ReadFeed { path: self.top.into(), start, limit })
            .await
        {
            Ok(MasterReply::FeedPage(page)) => Ok(Some(page)),
            Ok(other) => Err(MasterError::Protocol(other.to_string()).into()),
            Err(error) if error.reason() == Some(Reason::CursorExpired) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Applies all events. Returns whether there were any.
    async fn catch_up(&mut self) -> CheckResult<bool> {
        let start = self.cursor;
        loop {
            let page = self
                .context
                .retry("reading the feed", || self.read(FeedStart::Cursor(self.cursor), 7))
                .await?;
            match page {
                Some(page) if page.events.is_empty() => return Ok(self.cursor != start),
                Some(page) => {
                    for event in page.events {
                        self.apply(event).await?;
                    }
                }
                None => {
                    let oldest = self.oldest_sequence().await?;
                    if oldest <= self.cursor.sequence {
                        return Err(format!(
                            "cursor {} has expired, but event {oldest} is retained",
                            self.cursor
                        ));
                    }
                    self.has_expired = true;
                    self.scan().await?;
                }
            }
        }
    }

    async fn oldest_sequence(&self) -> CheckResult<u64> {
        let MasterReply::Feeds { feeds } = self.context.request(MasterRequest::ListFeeds).await? else {
            return Err("ListFeeds returns no feeds".into());
        };
        match &feeds[..] {
            [feed] if feed.used_bytes <= feed.settings.bytes => Ok(feed.oldest.sequence),
            _ => Err(format!("expected one feed within its size, but found {feeds:?}")),
        }
    }

    async fn apply(&mut self, event: FeedEvent) -> CheckResult {
        if event.cursor != (FeedCursor { sequence: self.cursor.sequence + 1, ..self.cursor }) {
            return Err(format!("{event:?} follows cursor {}", self.cursor));
        }
        self.cursor = event.cursor;
        let path = if event.path.is_empty() { String::new() } else { format!("/{}", event.path) };
        let name = path.rsplit('/').next().unwrap_or_default();
        if event.kind == FeedEventKind::Create && name.starts_with(MARKER_PREFIX) {
            self.markers.push(name.into());
        }
        if let Some(old_path) = &event.old_path {
            self.forget(&format!("/{old_path}"));
        }
        match event.kind {
            FeedEventKind::Delete => self.forget(&path),
            FeedEventKind::Rename | FeedEventKind::Rescan => self.refresh(&path, Detail::Statuses).await?,
            _ => self.refresh(&path, Detail::OneStatus).await?,
        }
        Ok(())
    }

    fn forget(&mut self, top: &str) {
        self.index.retain(|path, _| {
            !path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
    }

    async fn refresh(&mut self, path: &str, detail: Detail) -> CheckResult {
        let found = self.context.read(&format!("{}{path}", self.top), detail).await?;
        if detail == Detail::Statuses {
            self.forget(path);
        }
        self.index.extend(found.into_iter().map(|(below, node)| (format!("{path}{below}"), node)));
        Ok(())
    }

    /// Applies all events, and compares the index with the tree at a moment when no further event has arrived.
    pub(super) async fn check_index(&mut self) -> CheckResult {
        self.catch_up().await?;
        loop {
            let actual = self.context.read(self.top, Detail::Statuses).await?;
            if !self.catch_up().await? {
                return tree::compare("the index", &self.index, &actual);
            }
        }
    }

    /// Checks that the feed has reported each of the `created` markers once and in order.
    pub(super) fn check_markers(&self, created: &[String]) -> CheckResult {
        let reported: Vec<_> = self.markers.iter().filter(|name| created.contains(name)).collect();
        let expected: Vec<_> =
            created.iter().filter(|name| !self.has_expired || reported.contains(name)).collect();
        match reported == expected {
            true => Ok(()),
            false => {
                Err(format!("the feed has reported the creation of {reported:?}, instead of {expected:?}"))
            }
        }
    }

    /// Disables the feed. A later feed of the same directory must not accept its cursors.
    pub(super) async fn disable(&self) -> CheckResult {
        self.oldest_sequence().await?;
        let set = |settings| MasterRequest::SetFeed { path: self.top.into(), settings };
        self.context.request_once(set(None)).await?;
        self.context.request(set(Some(FeedSettings { bytes: 400, group: None }))).await?;
        let first = FeedStart::Cursor(FeedCursor { sequence: 0, ..self.cursor });
        match self.context.retry("reading the new feed", || self.read(first, 1)).await? {
            Some(page) => Err(format!("a new feed responds to a cursor of the old one with {page:?}")),
            None => self.context.request_once(set(None)).await,
        }
    }
}
