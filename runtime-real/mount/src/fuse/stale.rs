//! Handles files that are gone while the kernel still caches a name for them. On `ESTALE`, the kernel looks
//! up the whole path again and retries once. If it comes back with the same inode, no cached name was at
//! fault: the file is a working directory or was already open.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, FileId, MasterError};
use fuser::Errno;
use fuser::asynchronous::RequestContext;

use super::FileSystem;
use super::errno::errno;
use crate::locked;

/// The kernel's retry arrives within this time.
const RETRY_WINDOW: Duration = Duration::from_secs(10);
/// The request that follows a retry's last lookup arrives within this time.
const LOOKUP_WINDOW: Duration = Duration::from_secs(1);

/// The threads that recently got `ESTALE`.
#[derive(Default)]
pub(super) struct StaleReplies(Mutex<HashMap<Key, StaleReply>>);

/// A thread. Those of other PID namespaces all have the id 0, so they are told apart by their files.
type Key = (u32, Option<FileId>);

struct StaleReply {
    at: Instant,
    file: Option<FileId>,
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

impl StaleReplies {
    /// Returns whether this is the thread's retry. If not, records that it is getting `ESTALE` now.
    pub(super) fn is_retry(&self, thread: u32, file: FileId) -> bool {
        self.check_retry(thread, file, None, None)
    }

    /// Like `is_retry`, for a thread that is opening the file or following the link.
    pub(super) fn is_open_retry(&self, thread: u32, file: FileId) -> bool {
        self.check_retry(thread, file, Some(Lookup::Found(file)), None)
    }

    /// Like `is_retry`, for a thread that is creating a name in the directory.
    pub(super) fn is_create_retry(&self, thread: u32, directory: FileId) -> bool {
        self.check_retry(thread, directory, Some(Lookup::MissedIn(directory)), None)
    }

    /// Like `is_retry`, for a thread that has not found a name in the directory.
    pub(super) fn is_lookup_retry(&self, thread: u32, directory: FileId, successor: FileId) -> bool {
        self.check_retry(thread, directory, Some(Lookup::Found(directory)), Some(successor))
    }

    fn check_retry(
        &self,
        thread: u32,
        file: FileId,
        expected_lookup: Option<Lookup>,
        successor: Option<FileId>,
    ) -> bool {
        let call = system_call(thread);
        let key = (thread, (thread == 0).then_some(file));
        let mut replies = locked(&self.0);
        replies.retain(|_, reply| reply.at.elapsed() < RETRY_WINDOW);
        let is_retry = replies.get(&key).is_some_and(|reply| {
            let is_same_call = reply
                .call
                .as_ref()
                .zip(call.as_ref())
                .map(|(earlier_call, current_call)| earlier_call == current_call);
            let is_fresh = reply.lookup.is_some_and(|(lookup, at)| {
                Some(lookup) == expected_lookup && (is_same_call.is_some() || at.elapsed() < LOOKUP_WINDOW)
            });
            is_same_call != Some(false) && (reply.file == Some(file) || is_fresh)
        });
        if !is_retry {
            replies.insert(
                key,
                StaleReply { at: Instant::now(), file: Some(file), call, successor, lookup: None },
            );
        }
        is_retry
    }

    /// Applies a change if the thread may still be in the call that got `ESTALE`. Otherwise forgets that call, because the mount does not learn
    /// of every call's end, and a later one can have the same arguments.
    fn update(&self, thread: u32, change: impl FnOnce(&mut StaleReply)) {
        let key = (thread, None);
        let Some(earlier_call) = locked(&self.0).get(&key).map(|reply| reply.call.clone()) else { return };
        if earlier_call.is_some_and(|earlier_call| {
            system_call(thread).is_some_and(|current_call| current_call != earlier_call)
        }) {
            return self.clear(thread);
        }
        locked(&self.0).entry(key).and_modify(change);
    }

    pub(super) fn record_found(&self, thread: u32, file: FileId) {
        // A missing name ends a path walk. That is the only sign of a new call if this process may not read the thread's calls.
        let has_ended = |reply: &StaleReply| {
            reply.call.is_none() && matches!(reply.lookup, Some((Lookup::MissedIn(_), _)))
        };
        if locked(&self.0).get(&(thread, None)).is_some_and(has_ended) {
            return self.clear(thread);
        }
        self.update(thread, |reply| {
            reply.file.take_if(|_| reply.successor == Some(file));
            reply.lookup = Some((Lookup::Found(file), Instant::now()));
        });
    }

    pub(super) fn record_missing(&self, thread: u32, directory: FileId) {
        self.update(thread, |reply| reply.lookup = Some((Lookup::MissedIn(directory), Instant::now())));
    }

    /// Records that a thread has read a link. That may end its call, or the walk may go on.
    pub(super) fn record_followed(&self, thread: u32, link: FileId) {
        self.update(thread, |reply| {
            reply.file.take_if(|file| *file == link);
            reply.lookup = None;
        });
    }

    /// Records that the thread's call has finished, so that the next stale name starts afresh.
    pub(super) fn clear(&self, thread: u32) {
        locked(&self.0).remove(&(thread, None));
    }
}

/// Returns the number and the arguments of the system call in which a thread waits. Reading them needs the right to trace it.
pub(super) fn system_call(thread: u32) -> Option<String> {
    // The thread may not have gone to sleep yet. On a busy machine, it first has to wait for a processor.
    for attempt in 0..200 {
        let line = std::fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
        if !line.starts_with("running") {
            // A thread that waits in a page fault has the number -1.
            return line.starts_with(|c: char| c.is_ascii_digit()).then_some(line);
        }
        if attempt < 100 { std::thread::yield_now() } else { std::thread::sleep(Duration::from_millis(1)) }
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
    system_call_number(thread).is_some_and(|number| CALLS.contains(&number) || OLDER_CALLS.contains(&number))
}

/// Returns whether a thread is known to be opening a file handle.
pub(super) fn is_opening_by_handle(thread: u32) -> bool {
    system_call_number(thread) == Some(libc::SYS_open_by_handle_at)
}

fn system_call_number(thread: u32) -> Option<libc::c_long> {
    system_call(thread)?.split(' ').next()?.parse().ok()
}

/// Returns whether the error says that the file with this id no longer exists.
pub(super) fn is_gone(error: &ClientError, file: FileId) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(name)) if *name == file.to_string())
}

impl FileSystem {
    /// Returns the errno for a rejected request that named these files by id.
    pub(super) fn errno_for(&self, context: &RequestContext, error: &ClientError, files: &[FileId]) -> Errno {
        match files.iter().find(|file| is_gone(error, **file)) {
            Some(deleted) if !self.stale.is_retry(context.pid(), *deleted) => Errno::ESTALE,
            // A request about names needs no chunkserver, unless it waits behind a write-back queue in a full cluster.
            _ if matches!(error, ClientError::Master(MasterError::NotEnoughServers { .. })) => Errno::ENOSPC,
            _ => errno(error),
        }
    }
}
