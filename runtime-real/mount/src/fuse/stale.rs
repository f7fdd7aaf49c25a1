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
use super::errno::errno;
use crate::locked;

/// The kernel's retry arrives within this time.
const RETRY_WINDOW: Duration = Duration::from_secs(10);
/// The request that follows a retry's last lookup arrives within this time.
const LOOKUP_WINDOW: Duration = Duration::from_secs(1);

/// The threads that recently got `ESTALE`.
#[derive(Default)]
pub(super) struct Stale(Mutex<HashMap<Key, StaleAnswer>>);

/// A thread. Those of other PID namespaces all have the id 0, so they are told apart by their files.
type Key = (u32, Option<FileId>);

struct StaleAnswer {
    at: Instant,
    of: Option<FileId>,
    /// The thread's system call with its arguments, if this process may read it.
    call: Option<String>,
    /// For a missing name, the file that the retry is expected to find under it.
    successor: Option<FileId>,
    /// The thread's last lookup since. If its result is outdated again, it was still valid during this call, though not for later calls.
    lookup: Option<(Lookup, Instant)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Lookup {
    Found(FileId),
    MissedIn(FileId),
}

impl Stale {
    /// Returns whether this is the thread's retry. If not, records that it is getting `ESTALE` now.
    pub(super) fn is_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, None, None)
    }

    /// Like `is_again`, for a thread that is opening the file or following the link.
    pub(super) fn opens_again(&self, thread: u32, file: FileId) -> bool {
        self.tries(thread, file, Some(Lookup::Found(file)), None)
    }

    /// Like `is_again`, for a thread that is creating a name in the directory.
    pub(super) fn creates_again(&self, thread: u32, directory: FileId) -> bool {
        self.tries(thread, directory, Some(Lookup::MissedIn(directory)), None)
    }

    /// Like `is_again`, for a thread that has not found a name in the directory.
    pub(super) fn misses_again(&self, thread: u32, directory: FileId, successor: FileId) -> bool {
        self.tries(thread, directory, Some(Lookup::Found(directory)), Some(successor))
    }

    fn tries(&self, thread: u32, file: FileId, after: Option<Lookup>, successor: Option<FileId>) -> bool {
        let (call, key) = (system_call(thread), (thread, (thread == 0).then_some(file)));
        let mut all = locked(&self.0);
        all.retain(|_, told| told.at.elapsed() < RETRY_WINDOW);
        let is_again = all.get(&key).is_some_and(|told| {
            let is_same_call = told.call.as_ref().zip(call.as_ref()).map(|(before, now)| before == now);
            let is_fresh = told.lookup.is_some_and(|(lookup, at)| {
                Some(lookup) == after && (is_same_call.is_some() || at.elapsed() < LOOKUP_WINDOW)
            });
            is_same_call != Some(false) && (told.of == Some(file) || is_fresh)
        });
        if !is_again {
            all.insert(
                key,
                StaleAnswer { at: Instant::now(), of: Some(file), call, successor, lookup: None },
            );
        }
        is_again
    }

    /// Applies a change if the thread may still be in the call that got `ESTALE`. Otherwise forgets that call, because the mount does not learn
    /// of every call's end, and a later one can have the same arguments.
    fn update(&self, thread: u32, change: impl FnOnce(&mut StaleAnswer)) {
        let key = (thread, None);
        let Some(before) = locked(&self.0).get(&key).map(|told| told.call.clone()) else { return };
        if before.is_some_and(|before| system_call(thread).is_some_and(|now| now != before)) {
            return self.is_over(thread);
        }
        locked(&self.0).entry(key).and_modify(change);
    }

    /// Records that a thread's lookup has found a file.
    pub(super) fn has_found(&self, thread: u32, file: FileId) {
        // A missing name ends a path walk. That is the only sign of a new call if this process may not read the thread's calls.
        let has_ended =
            |told: &StaleAnswer| told.call.is_none() && matches!(told.lookup, Some((Lookup::MissedIn(_), _)));
        if locked(&self.0).get(&(thread, None)).is_some_and(has_ended) {
            return self.is_over(thread);
        }
        self.update(thread, |told| {
            told.of.take_if(|_| told.successor == Some(file));
            told.lookup = Some((Lookup::Found(file), Instant::now()));
        });
    }

    /// Records that a thread's lookup has found nothing in a directory.
    pub(super) fn has_missed(&self, thread: u32, directory: FileId) {
        self.update(thread, |told| told.lookup = Some((Lookup::MissedIn(directory), Instant::now())));
    }

    /// Records that a thread has read a link. That may end its call, or the walk may go on.
    pub(super) fn has_followed(&self, thread: u32, link: FileId) {
        self.update(thread, |told| {
            told.of.take_if(|of| *of == link);
            told.lookup = None;
        });
    }

    /// Records that the thread's call has finished, so that the next stale name starts afresh.
    pub(super) fn is_over(&self, thread: u32) {
        locked(&self.0).remove(&(thread, None));
    }
}

/// Returns the number and the arguments of the system call in which a thread waits. Reading them needs the right to trace it.
fn system_call(thread: u32) -> Option<String> {
    // The thread may not have gone to sleep yet.
    for _ in 0..100 {
        let line = std::fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
        if line.starts_with(|c: char| c.is_ascii_digit()) {
            return Some(line);
        }
        std::thread::yield_now();
    }
    None
}

/// Returns whether a thread is known to be creating something other than a regular file that it opens.
pub(super) fn is_creating_a_name(thread: u32) -> bool {
    const CALLS: &[libc::c_long] =
        &[libc::SYS_mkdirat, libc::SYS_mknodat, libc::SYS_symlinkat, libc::SYS_linkat, libc::SYS_bind];
    #[cfg(target_arch = "x86_64")]
    const OLDER_CALLS: &[libc::c_long] =
        &[libc::SYS_mkdir, libc::SYS_mknod, libc::SYS_symlink, libc::SYS_link];
    #[cfg(not(target_arch = "x86_64"))]
    const OLDER_CALLS: &[libc::c_long] = &[];
    let number = system_call(thread).and_then(|line| line.split(' ').next()?.parse().ok());
    number.is_some_and(|number| CALLS.contains(&number) || OLDER_CALLS.contains(&number))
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
