//! The locks' part of a [handover](crate::handover). The master knows only their holder, which any process
//! of the same user can keep alive.

use std::collections::HashSet;

use cairn_client::{ClientError, FileId, MasterError, Result};
use cairn_core_mount::SavedLocks;
use cairn_core_types::time::Time;

use super::{Locks, Owner};
use crate::locked;

/// Each handle that was used for locking: its file, its number and its owners.
type LockingHandles = Vec<(FileId, u64, Vec<Owner>)>;

impl Locks {
    /// Returns the state for a successor. No lock call may be running.
    pub(crate) async fn save(&self) -> (SavedLocks, LockingHandles) {
        let handles = std::mem::take(&mut *locked(&self.handles));
        let handles = handles
            .into_iter()
            .map(|((file, handle), handle_locks)| (file, handle, handle_locks.into_owners()))
            .collect();
        // That has withdrawn the close notices. The successor would not know about any that remained.
        drop(self.open_notices.write().await);
        (self.writes.state().locks().save(), handles)
    }

    /// Takes over a predecessor's locks. Returns the files whose locks have expired in between.
    pub(crate) async fn restore(
        &self,
        saved: SavedLocks,
        handles: LockingHandles,
    ) -> Result<HashSet<FileId>> {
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
        for (file, handle, owners) in handles {
            owners.into_iter().for_each(|owner| self.record_use(handle, owner));
            locked(&self.handles).entry((file, handle)).or_default();
        }
        Ok(lost)
    }
}
