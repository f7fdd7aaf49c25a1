//! Runs the [write path](cairn_core_mount::write_path) on tokio. It decides nothing itself.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, FileId, Result};
use cairn_core_client::Caller;
use cairn_core_mount::write_path::{FileCall, Output, Reply, Settings, TICK_INTERVAL, Target, WritePath};
use cairn_core_types::id::CallId;
use cairn_core_types::time::{Span, Time};
use tokio::sync::oneshot;

use crate::locked;
use crate::locks::KEEPALIVE_INTERVAL;
use crate::spill::Spill;

#[derive(Debug)]
pub(crate) struct Writes {
    cluster: Cluster,
    runtime: tokio::runtime::Handle,
    started: Instant,
    path: Mutex<WritePath>,
    spill: Spill,
    /// The last attempt to spill has failed, and the log says so.
    cannot_spill: AtomicBool,
    callers: Mutex<HashMap<CallId, oneshot::Sender<Result<Reply>>>>,
}

/// Cancels a call whose future is dropped.
struct CallGuard(Arc<Writes>, FileId, CallId);

impl Drop for CallGuard {
    fn drop(&mut self) {
        let CallGuard(writes, file, call) = self;
        let is_unanswered = locked(&writes.callers).remove(call).is_some();
        if is_unanswered {
            writes.step(|path| path.cancel(*file, *call));
        }
    }
}

impl Writes {
    /// Starts the write path. It keeps retrying for as long as it exists, also after the mount has left the
    /// mount table.
    pub(crate) fn start(cluster: Cluster, is_write_back: bool, spill_parents: Vec<PathBuf>) -> Arc<Writes> {
        let settings = Settings::new(Span::from_ms(cluster.tuning().operation_deadline_ms), is_write_back);
        let writes = Arc::new(Writes {
            cluster,
            runtime: tokio::runtime::Handle::current(),
            started: Instant::now(),
            path: Mutex::new(WritePath::new(settings, 0)),
            spill: Spill::new(spill_parents),
            cannot_spill: AtomicBool::new(false),
            callers: Mutex::default(),
        });
        writes.repeat(Duration::from_nanos(TICK_INTERVAL.0), WritePath::on_tick);
        writes.repeat(KEEPALIVE_INTERVAL, WritePath::renew_locks);
        writes
    }

    fn repeat(self: &Arc<Self>, interval: Duration, input: fn(&mut WritePath)) {
        let weak = Arc::downgrade(self);
        self.runtime.spawn(async move {
            while weak.upgrade().map(|writes| writes.step(input)).is_some() {
                tokio::time::sleep(interval).await;
            }
        });
    }

    /// Locks the state machine for a query. The inode table must not be locked after it.
    pub(crate) fn state(&self) -> MutexGuard<'_, WritePath> {
        locked(&self.path)
    }

    /// Passes an input to the state machine, and carries out what it asks for.
    pub(crate) fn step<T>(self: &Arc<Self>, input: impl FnOnce(&mut WritePath) -> T) -> T {
        let (result, outputs) = self.state().step(Time(self.started.elapsed().as_nanos() as u64), input);
        outputs.into_iter().for_each(|output| self.perform(output));
        result
    }

    fn perform(self: &Arc<Self>, output: Output) {
        match output {
            Output::Request(id, request) => {
                let writes = self.clone();
                self.runtime.spawn(async move {
                    let result = writes.cluster.call(request).await;
                    writes.step(|path| path.on_response(id, result));
                });
            }
            Output::Reply(call, result) => {
                if let Some(caller) = locked(&self.callers).remove(&call) {
                    let _ = caller.send(result);
                }
            }
            Output::Spill(file, call, data) => {
                let writes = self.clone();
                self.runtime.spawn_blocking(move || {
                    let copy = writes.spill.put(&data);
                    let had_failed = writes.cannot_spill.swap(copy.is_err(), Ordering::Relaxed);
                    if let (Err(error), false) = (&copy, had_failed) {
                        tracing::warn!("cannot keep mapped pages on a local disk, so programs with shared mappings may wait: {error}");
                    }
                    writes.step(|path| path.on_spilled(file, call, copy.ok()));
                });
            }
            Output::Stored(stored) => self.cluster.cache_written(&stored),
            Output::Retrying(file, error) => {
                tracing::warn!(
                    "cannot store the writes to inode {} yet, and will keep trying: {error}",
                    file.0
                );
            }
        }
    }

    /// Starts a call at once, and returns its result.
    pub(crate) fn call(
        self: &Arc<Self>,
        target: Target,
        call: FileCall,
    ) -> impl Future<Output = Result<Reply>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let guard = self.step(|path| {
            let id = path.call(target, call);
            locked(&self.callers).insert(id, sender);
            CallGuard(self.clone(), target.file, id)
        });
        async move {
            let _guard = guard;
            receiver.await.unwrap_or(Err(ClientError::Closed))
        }
    }

    /// Stores the changes of all files, in parallel.
    pub(crate) async fn flush_all(self: &Arc<Self>) -> Result<()> {
        let files = self.state().dirty_files();
        let flushes: Vec<_> = files.into_iter().map(|file| self.call(file.into(), FileCall::Flush)).collect();
        let mut result = Ok(());
        for flush in flushes {
            result = result.and(flush.await.map(drop));
        }
        result
    }
}
