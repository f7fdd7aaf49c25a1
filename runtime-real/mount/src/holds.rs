//! Keeps the mount's [holds](cairn_core_mount::Holds) up to date with its open files.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::{Cluster, FileId, Result};
use cairn_core_mount::calls::OpenHandle;
use cairn_core_mount::{HOLD_DELAY, HOLD_INTERVAL, OpenUse, SavedHolder};
use cairn_core_types::time::{Span, Time};

use crate::files::{Files, Handle};
use crate::locks::KEEPALIVE_INTERVAL;
use crate::{Ended, Masters};

#[derive(Debug)]
pub(crate) struct Holds {
    cluster: Cluster,
    files: Arc<Files>,
    started: Instant,
    holds: tokio::sync::Mutex<cairn_core_mount::Holds>,
}

impl Holds {
    pub(crate) fn new(cluster: Cluster, files: Arc<Files>) -> Holds {
        let holds = cairn_core_mount::Holds::new(Span(KEEPALIVE_INTERVAL.as_nanos() as u64));
        Holds { cluster, files, started: Instant::now(), holds: holds.into() }
    }

    fn now(&self) -> Time {
        Time(self.started.elapsed().as_nanos() as u64)
    }

    /// Keeps the holds up to date until the mount ends.
    pub(crate) async fn maintain(self: Arc<Self>, masters: Arc<Masters>, mut ended: Ended) {
        // The value of `Files::changes` at which all open files were held. Until it changes, renewals
        // suffice.
        let mut settled_at = None;
        let interval = Duration::from_nanos(HOLD_INTERVAL.0);
        while tokio::time::timeout(interval, ended.wait_for(Option::is_some)).await.is_err() {
            let changes = self.files.changes();
            if !masters.support_all_features() || settled_at == Some(changes) && self.renew().await.is_ok() {
                continue;
            }
            let updated = self.update(HOLD_DELAY).await;
            settled_at = matches!(updated, Ok(true)).then_some(changes);
            if let Err(error) = updated {
                tracing::warn!("cannot tell the master which files are open: {error}");
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        self.holds.lock().await.renew(&self.cluster, self.now()).await
    }

    /// Holds all open files now, before a change that could take away the right to do so.
    pub(crate) async fn hold_all(&self) -> Result<()> {
        self.update(Span(0)).await.map(drop)
    }

    /// Passes the holds on to a successor. With `should_hold_all`, first holds the files that were just
    /// opened.
    pub(crate) async fn save(&self, should_hold_all: bool) -> Vec<SavedHolder> {
        if should_hold_all && let Err(error) = self.hold_all().await {
            tracing::warn!("cannot tell the master which files are open: {error}");
        }
        self.holds.lock().await.save()
    }

    pub(crate) async fn restore(&self, saved: Vec<SavedHolder>) {
        self.holds.lock().await.restore(saved);
    }

    async fn update(&self, delay: Span) -> Result<bool> {
        let mut holds = self.holds.lock().await;
        let usage = |handle: Arc<Handle>| OpenUse {
            file: FileId(handle.file.number),
            identity: handle.file.cluster.identity(),
            is_writable: handle.open_mode.writes,
            is_due: handle.age() >= delay,
        };
        let open = self.files.handles().into_iter().map(usage).collect();
        holds.update(&self.cluster, self.now(), open).await
    }
}
