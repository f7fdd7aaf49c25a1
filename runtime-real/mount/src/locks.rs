//! Lock queries, and the order of a file's lock calls and close notices. The [write path](crate::write_path) takes and releases the locks.

mod close_notices;
mod saved;
mod shared_memory;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::{Cluster, FileId, MasterReply, MasterRequest, Result};
pub(crate) use cairn_core_mount::Owner;
use cairn_core_mount::write_path::{FileCall, Reply};
use cairn_core_types::message::Lock;
use tokio::sync::OwnedMutexGuard;

use crate::file_mutex::FileMutexes;
use crate::write_path::Writes;
use close_notices::HandleLocks;
pub(crate) use shared_memory::is_liveness_lock;

/// How often the mount sends a keep-alive for its locks.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Locks {
    cluster: Cluster,
    writes: Arc<Writes>,
    mutexes: FileMutexes,
    /// The open handles that were used for locking, by file.
    handles: Mutex<BTreeMap<(FileId, u64), HandleLocks>>,
    /// The number of close notices so far.
    notices: AtomicU64,
    /// Held for reading until a close notice is removed from the master.
    open_notices: Arc<tokio::sync::RwLock<()>>,
    /// The file of the last refused liveness lock, whose retries are not logged.
    last_refused: AtomicU64,
}

impl Locks {
    pub(crate) fn new(cluster: Cluster, writes: Arc<Writes>) -> Locks {
        let (mutexes, handles, notices, open_notices, last_refused) = Default::default();
        Locks { cluster, writes, mutexes, handles, notices, open_notices, last_refused }
    }

    fn holder(&self) -> Option<FileId> {
        self.writes.state().locks().holder()
    }

    /// Returns the conflicting lock, or one of kind `Free` if there is none.
    async fn test(&self, file: FileId, lock: Lock) -> Result<Lock> {
        if let Reply::LockFailed(error) = self.writes.call(file.into(), FileCall::BeginSession).await? {
            return Err(error);
        }
        let holder = self.holder().unwrap_or_default();
        match self.cluster.master(MasterRequest::TestLock { holder, file, lock }).await? {
            MasterReply::Lock(lock) => Ok(lock),
            other => unreachable!("unexpected response to TestLock: {other:?}"),
        }
    }

    /// Serializes the lock calls on a file with its close notices.
    pub(crate) async fn lock_file(&self, file: FileId) -> OwnedMutexGuard<()> {
        self.mutexes.take(file.0).await
    }
}
