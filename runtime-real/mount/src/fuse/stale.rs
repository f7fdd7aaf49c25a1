//! Handles files that are gone while the kernel still caches a name for them. On `ESTALE`, the kernel looks
//! up the whole path again and retries once. If it comes back with the same inode, no cached name was at
//! fault: the file is a working directory or was already open.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, FileId, MasterError};
use fuser::Errno;
use fuser::asynchronous::RequestContext;

use super::Kernel;
use super::errno::{ATTR_TTL, errno};
use crate::locked;

/// The kernel's retry arrives within this time.
const RETRY_WINDOW: Duration = Duration::from_secs(10);

/// The threads that recently got `ESTALE`.
#[derive(Default)]
pub(super) struct Stale(Mutex<HashMap<u32, StaleAnswer>>);

struct StaleAnswer {
    at: Instant,
    of: FileId,
    /// During the retry of an `open`, the file that it last looked up. If that is deleted again, it still
    /// existed during this call, though not for later calls.
    opens: Option<FileId>,
}

impl Stale {
    /// Returns whether this is the thread's retry. If not, records that it is getting `ESTALE` now.
    pub(super) fn is_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, None)
    }

    /// Like `is_again`, for a thread that is opening the file.
    pub(super) fn opens_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, Some(file))
    }

    fn tries(&self, thread: u32, file: FileId, opens: Option<FileId>) -> bool {
        let mut all = locked(&self.0);
        all.retain(|_, told| told.at.elapsed() < RETRY_WINDOW);
        let is_found =
            |told: &StaleAnswer| opens.is_some() && told.opens == opens && told.at.elapsed() < ATTR_TTL;
        let is_again = all.get(&thread).is_some_and(|told| told.of == file || is_found(told));
        if !is_again {
            all.insert(thread, StaleAnswer { at: Instant::now(), of: file, opens });
        }
        is_again
    }

    /// Records the result of a thread's lookup.
    pub(super) fn has_found(&self, thread: u32, file: Option<FileId>) {
        locked(&self.0).entry(thread).and_modify(|told| told.opens = told.opens.and(file));
    }

    /// Records that the thread's call has finished, so that the next stale name starts afresh.
    pub(super) fn is_over(&self, thread: u32) {
        locked(&self.0).remove(&thread);
    }
}

/// Returns whether the error says that the file with this id no longer exists.
pub(super) fn is_gone(error: &ClientError, file: FileId) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(what)) if *what == file.to_string())
}

impl Kernel {
    /// Returns the errno for a rejected request that named these files by id.
    pub(super) fn refusal(&self, context: &RequestContext, error: &ClientError, named: &[FileId]) -> Errno {
        match named.iter().find(|file| is_gone(error, **file)) {
            Some(gone) if !self.stale.is_again(context.pid(), *gone) => Errno::ESTALE,
            // A request about names needs no chunkserver, unless it waits behind a write-back queue in a full cluster.
            _ if matches!(error, ClientError::Master(MasterError::NotEnoughServers { .. })) => Errno::ENOSPC,
            _ => errno(error),
        }
    }
}
