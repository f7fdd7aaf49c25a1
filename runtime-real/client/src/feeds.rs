//! Change feeds: their settings, and reading their events.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::levels;
use cairn_core_types::message::{
    FeedCursor, FeedEvent, FeedPage, FeedSettings, FeedStart, FeedStatus, MasterReply, MasterRequest,
};
use tokio::time::Instant;

use super::{Cluster, Result};

/// The pause after a request that returned no events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PAGE_EVENTS: u32 = 1_000;

impl Cluster {
    /// Enables the change feed of a directory. If it has one, this replaces the settings, and cursors stay
    /// valid. Requires root.
    pub async fn enable_feed(&self, path: impl Into<String>, settings: FeedSettings) -> Result<()> {
        self.require_level(levels::MIRRORING, "a change feed").await?;
        self.execute(MasterRequest::SetFeed { path: path.into(), settings: Some(settings) }).await
    }

    /// Disables the change feed of a directory, and drops its events. Requires root.
    pub async fn disable_feed(&self, path: impl Into<String>) -> Result<()> {
        self.require_level(levels::MIRRORING, "a change feed").await?;
        self.execute(MasterRequest::SetFeed { path: path.into(), settings: None }).await
    }

    /// Lists the feeds that this user may read.
    pub async fn feeds(&self) -> Result<Vec<FeedStatus>> {
        self.require_level(levels::MIRRORING, "a change feed").await?;
        match self.master(MasterRequest::ListFeeds).await? {
            MasterReply::Feeds { feeds } => Ok(feeds),
            other => unreachable!("unexpected response to ListFeeds: {other:?}"),
        }
    }

    /// Starts reading the feed of a directory. Requires root, or membership of the feed's group.
    ///
    /// # Errors
    /// Fails with [`Reason::CursorExpired`](crate::Reason::CursorExpired) if the feed no longer has all
    /// events after `start`.
    pub async fn watch(&self, path: impl Into<String>, start: FeedStart) -> Result<Watch> {
        self.require_level(levels::MIRRORING, "a change feed").await?;
        let path = path.into();
        let cursor = self.read_feed(&path, start, 0).await?.next;
        Ok(Watch { cluster: self.clone(), path, cursor, ready: VecDeque::new(), next_poll: Instant::now() })
    }

    async fn read_feed(&self, path: &str, start: FeedStart, limit: u32) -> Result<FeedPage> {
        match self.master(MasterRequest::ReadFeed { path: path.into(), start, limit }).await? {
            MasterReply::FeedPage(page) => Ok(page),
            other => unreachable!("unexpected response to ReadFeed: {other:?}"),
        }
    }
}

/// The events of a change feed, each once and in order. Returned by [`Cluster::watch`].
#[derive(Debug)]
pub struct Watch {
    cluster: Cluster,
    path: String,
    cursor: FeedCursor,
    ready: VecDeque<FeedEvent>,
    next_poll: Instant,
}

impl Watch {
    /// Returns the position after the last event that was returned. Store it to resume from there.
    pub fn cursor(&self) -> FeedCursor {
        self.cursor
    }

    /// Returns the next event, waiting indefinitely for one, also through failovers and outages.
    ///
    /// This method is cancel safe: if the future is dropped, the next call returns the event.
    ///
    /// # Errors
    /// Fails with [`Reason::CursorExpired`](crate::Reason::CursorExpired) if the feed has dropped the next
    /// event. Also fails if the directory is moved or deleted, or its feed is disabled.
    pub async fn next_event(&mut self) -> Result<FeedEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.cursor = event.cursor;
                return Ok(event);
            }
            tokio::time::sleep_until(self.next_poll).await;
            match self.cluster.read_feed(&self.path, FeedStart::Cursor(self.cursor), PAGE_EVENTS).await {
                Ok(page) => self.ready = page.events.into(),
                Err(
                    ClientError::Timeout(_)
                    | ClientError::Master(
                        MasterError::Unavailable(_) | MasterError::Busy(_) | MasterError::Outdated(_),
                    ),
                ) => {}
                Err(error) => return Err(error),
            }
            if self.ready.is_empty() {
                self.next_poll = Instant::now() + POLL_INTERVAL;
            }
        }
    }
}
