//! Finds the data connection that has been idle for longest, which gives way to a new one at the limit.
//!
//! Clients and chunkservers keep their connections, and reconnect when they need one that was closed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

/// A connection with a more recent message may be waiting for the disk or for the next replica.
const MIN_IDLE_TIME: Duration = Duration::from_secs(2);

/// When one connection last carried a message.
pub(super) struct Activity {
    opened: Instant,
    last_message_ms: AtomicU64,
    has_received: AtomicBool,
    /// Cancelled when the connection must close.
    pub(super) evicted: CancellationToken,
}

impl Activity {
    pub(super) fn on_sent(&self) {
        self.last_message_ms.store(self.opened.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    pub(super) fn on_received(&self) {
        self.has_received.store(true, Ordering::Relaxed);
        self.on_sent();
    }

    pub(super) fn has_received(&self) -> bool {
        self.has_received.load(Ordering::Relaxed)
    }

    fn idle_since(&self) -> Instant {
        self.opened + Duration::from_millis(self.last_message_ms.load(Ordering::Relaxed))
    }
}

/// The open connections, by the tasks that serve them.
#[derive(Default)]
pub(super) struct Connections {
    tasks: tokio::task::JoinSet<()>,
    activities: HashMap<tokio::task::Id, Weak<Activity>>,
}

impl Connections {
    /// Runs the task of a new connection on `runtime`.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        runtime: &tokio::runtime::Handle,
        serve: impl FnOnce(Arc<Activity>) -> F,
    ) {
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            self.activities.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
        let activity = Arc::new(Activity {
            opened: Instant::now(),
            last_message_ms: AtomicU64::new(0),
            has_received: AtomicBool::new(false),
            evicted: CancellationToken::new(),
        });
        let weak = Arc::downgrade(&activity);
        self.activities.insert(self.tasks.spawn_on(serve(activity), runtime).id(), weak);
    }

    /// Closes the connection that has been idle for longest. Returns false if all are in use.
    pub(super) fn evict_idle(&self) -> bool {
        let open = self.activities.values().filter_map(Weak::upgrade);
        let idlest = open
            .filter(|activity| !activity.evicted.is_cancelled())
            .min_by_key(|activity| activity.idle_since());
        let idle = idlest.filter(|activity| activity.idle_since().elapsed() >= MIN_IDLE_TIME);
        idle.inspect(|activity| activity.evicted.cancel()).is_some()
    }
}
