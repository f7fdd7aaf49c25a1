//! The state of the [lock sequences](cairn_core_mount::calls::LockRuntime), and its part in a
//! [handover](crate::handover). The master knows only the holder of the locks, which any process of the same
//! user can keep alive.

use std::collections::HashSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::{ClientError, Cluster, FileId, MasterError, Result};
use cairn_core_mount::calls::LockHandles;
use cairn_core_mount::{Owner, SavedLocks};
use cairn_core_types::time::Time;

use crate::file_mutex::FileMutexes;
use crate::locked;
use crate::write_path::Writes;

/// How often the mount sends a keep-alive for its locks.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Each handle that was used for locking: its file, its number and its owners.
type SavedHandles = Vec<(FileId, u64, Vec<Owner>)>;

#[derive(Debug)]
pub(crate) struct Locks {
    cluster: Cluster,
    writes: Arc<Writes>,
    pub(crate) mutexes: FileMutexes,
    pub(crate) handles: Mutex<LockHandles>,
    /// The last file that was refused as shared memory. Retries are not logged.
    pub(crate) last_refused: AtomicU64,
}

impl Locks {
    pub(crate) fn new(cluster: Cluster, writes: Arc<Writes>) -> Locks {
        let (mutexes, handles, last_refused) = Default::default();
        Locks { cluster, writes, mutexes, handles, last_refused }
    }

    /// Returns whether any open handle of the file was used for locking.
    pub(crate) fn is_used(&self, file: FileId) -> bool {
        locked(&self.handles).is_used(file)
    }

    /// Returns the state for a successor. No lock call may be running.
    pub(crate) async fn save(&self) -> (SavedLocks, SavedHandles) {
        let handles = locked(&self.handles).save();
        // The successor would not know about a close notice that remained.
        while locked(&self.handles).has_open_notices() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        (self.writes.state().locks().save(), handles)
    }

    /// Takes over a predecessor's locks. Returns the files whose locks have expired in between.
    pub(crate) async fn restore(&self, saved: SavedLocks, handles: SavedHandles) -> Result<HashSet<FileId>> {
        let mut held = cairn_core_mount::Locks::restore(saved, Time(0));
        let mut lost = HashSet::new();
        // The ids of packs are never reused, so a holder that still exists has had its locks all along.
        if let Some((request, _)) = held.keep_alive_request() {
            match self.cluster.master(request).await {
                Ok(_) => {}
                Err(ClientError::Master(MasterError::UploadGone(_))) => lost.extend(held.end()),
                Err(error) => return Err(error),
            }
        }
        self.writes.step(|path| path.restore_locks(held.save()));
        locked(&self.handles).restore(handles);
        Ok(lost)
    }
}
