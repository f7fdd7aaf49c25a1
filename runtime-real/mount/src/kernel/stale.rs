//! Files that are gone, though the kernel still believes a name that led to them. Told so (`ESTALE`), it looks all names of the path up again and tries
//! once more. If it comes back with the same file, no name was to blame: that is a working directory, or was opened before.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, FileId, MasterError};
use fuser::Errno;
use fuser::asynchronous::RequestContext;

use super::Kernel;
use super::words::{BELIEVED, errno};
use crate::locked;

/// The second try comes within this time.
const AGAIN: Duration = Duration::from_secs(10);

/// Threads that were told so.
#[derive(Default)]
pub(super) struct Stale(Mutex<HashMap<u32, StaleAnswer>>);

struct StaleAnswer {
    at: Instant,
    of: FileId,
    /// While an `open` is tried again: what it has looked up last. If that is gone again, it was there all the same. For any later call it was not.
    opens: Option<FileId>,
}

impl Stale {
    /// Whether a thread tries for the second time. Else it is to be told now.
    pub(super) fn is_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, None)
    }

    /// The same for one that opens the file.
    pub(super) fn opens_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, Some(file))
    }

    fn tries(&self, thread: u32, file: FileId, opens: Option<FileId>) -> bool {
        let mut all = locked(&self.0);
        all.retain(|_, told| told.at.elapsed() < AGAIN);
        let is_found =
            |told: &StaleAnswer| opens.is_some() && told.opens == opens && told.at.elapsed() < BELIEVED;
        let is_again = all.get(&thread).is_some_and(|told| told.of == file || is_found(told));
        if !is_again {
            all.insert(thread, StaleAnswer { at: Instant::now(), of: file, opens });
        }
        is_again
    }

    /// A thread has looked a name up, and this file had it, or none.
    pub(super) fn has_found(&self, thread: u32, file: Option<FileId>) {
        locked(&self.0).entry(thread).and_modify(|told| told.opens = told.opens.and(file));
    }

    /// Its call is over, and the next name that is out of date is another story.
    pub(super) fn is_over(&self, thread: u32) {
        locked(&self.0).remove(&thread);
    }
}

/// Whether it says that the file is gone which was named by this number.
pub(super) fn is_gone(error: &ClientError, file: FileId) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(what)) if *what == file.to_string())
}

impl Kernel {
    /// What programs are told of the refusal of a request that named these files by number.
    pub(super) fn refusal(&self, context: &RequestContext, error: &ClientError, named: &[FileId]) -> Errno {
        match named.iter().find(|file| is_gone(error, **file)) {
            Some(gone) if !self.stale.is_again(context.pid(), *gone) => Errno::ESTALE,
            // A request about names needs no chunkserver, unless it waits behind a write-back queue in a full cluster.
            _ if matches!(error, ClientError::Master(MasterError::NotEnoughServers { .. })) => Errno::ENOSPC,
            _ => errno(error),
        }
    }
}
