//! Keeps the shared-memory file of a database on one mount at a time.
//!
//! Each process of SQLite or LMDB holds a shared lock on one byte of that file. The first one gets it
//! exclusively and rebuilds the file, and the others trust its contents. Those are current only in the page
//! cache of the first one's mount. The locks of a killed mount last until its session expires, so a process
//! on the next mount would trust an outdated file, and overwrite committed transactions.

use std::sync::atomic::Ordering;

use cairn_client::FileId;
use cairn_core_types::message::{Lock, LockKind, LockPlace};

use super::Locks;

/// The suffixes of such files' names, each with the locked byte.
const LIVENESS_BYTES: [(&str, u64); 3] = [("-shm", 128), ("lock.mdb", 0), ("mdb-lock", 0)];

pub(crate) fn is_liveness_lock(name: &str, lock: &Lock) -> bool {
    LIVENESS_BYTES.iter().any(|&(suffix, byte)| {
        lock.place == LockPlace { whole: false, from: byte, to: byte } && name.ends_with(suffix)
    })
}

impl Locks {
    /// Returns whether a liveness lock would join processes that are not on this mount. The caller must hold
    /// the file's turn until its request has ended, because a request in flight counts as a lock.
    pub(crate) fn joins_another_mount(&self, file: FileId, name: &str, lock: &Lock) -> bool {
        let joins = lock.kind == LockKind::Shared && self.writes.state().locks().guard(file).is_none();
        if joins && self.last_refused.swap(file.0, Ordering::Relaxed) != file.0 {
            tracing::warn!(
                "{name:?} is the shared memory of a database that is open on another mount; \
                 close it there, or retry in 30 seconds if that mount has crashed"
            );
        }
        joins
    }
}
