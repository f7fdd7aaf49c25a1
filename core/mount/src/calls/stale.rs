//! Handles files that are gone while the kernel still caches a name for them. On `ESTALE`, the kernel looks
//! up the whole path again and retries once. If it comes back with the same inode, no cached name was at
//! fault: the file is a working directory or was already open.

use alloc::collections::BTreeMap;
use alloc::string::String;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

use super::{Call, Failure, Runtime, is_gone};

/// The kernel's retry arrives within this time.
const RETRY_WINDOW: Span = Span::from_ms(10_000);
/// The request that follows a retry's last lookup arrives within this time.
const LOOKUP_WINDOW: Span = Span::from_ms(1_000);

/// What the system call that has caused a request does. The request does not say that, but a stacked file
/// system opens and creates files in the middle of unrelated calls, which the kernel does not repeat after
/// `ESTALE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemCallKind {
    /// It opens or executes a path.
    OpensPath,
    /// It opens a file handle.
    OpensHandle,
    /// It creates something other than a regular file that it opens.
    CreatesName,
    /// It is a variant of `stat`.
    ReadsStatus,
    /// It does none of these.
    Other,
    /// The mount cannot find out.
    Unknown,
}

/// The threads that recently got `ESTALE`.
#[derive(Debug, Default)]
pub struct StaleReplies(BTreeMap<Key, StaleReply>);

/// A thread. Those of other PID namespaces all have the id 0, so they are told apart by their files.
type Key = (u32, Option<FileId>);

#[derive(Debug)]
struct StaleReply {
    at: Time,
    file: Option<FileId>,
    /// The thread's system call with its arguments, if the mount may read it.
    call: Option<String>,
    absence: Option<Absence>,
    /// The thread's last lookup since. If its result is outdated again, it was still valid during this call,
    /// though not for later calls.
    lookup: Option<(Lookup, Time)>,
    /// The kernel has since fetched the permissions of the file that this lookup found. If they deny the
    /// access, the call has ended.
    is_checked: bool,
}

/// A name that was missing in a directory whose path may be outdated.
#[derive(Clone, Copy, Debug)]
struct Absence {
    directory: FileId,
    /// The file that the retry is expected to find under the name.
    successor: FileId,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Lookup {
    Found(FileId),
    MissedIn(FileId),
}

impl StaleReply {
    fn has_missed(&self) -> bool {
        matches!(self.lookup, Some((Lookup::MissedIn(_), _)))
    }
}

impl<R: Runtime> Call<'_, R> {
    fn stale_reply<T>(&self, query: impl FnOnce(&StaleReply) -> T) -> Option<T> {
        self.runtime.stale_replies().0.get(&(self.thread(), None)).map(query)
    }

    /// Returns whether the thread may be in a retry, after which the kernel makes no other.
    pub(super) fn may_be_retrying(&self) -> bool {
        let now = self.runtime.now();
        let call = self.runtime.system_call(self.context);
        let is_current = |reply: &StaleReply| now.since(reply.at) < RETRY_WINDOW && reply.call == call;
        self.stale_reply(|reply| is_current(reply) && !reply.has_missed()) == Some(true)
    }

    /// Returns whether this is the thread's retry. If not, records that it is getting `ESTALE` now.
    pub fn is_retry(&self, file: FileId) -> bool {
        self.check_retry(file, None, None)
    }

    /// Like `is_retry`, for a thread that is opening the file or following the link.
    pub(super) fn is_open_retry(&self, file: FileId) -> bool {
        // A walk that has met a missing name opens nothing, so this is a later call with the same arguments.
        if self.stale_reply(StaleReply::has_missed) == Some(true) {
            reached!("mount.later_open_is_no_retry");
            self.on_call_finished();
        }
        self.check_retry(file, Some(Lookup::Found(file)), None)
    }

    /// Like `is_retry`, for a thread that is creating a name in the directory.
    pub(super) fn is_create_retry(&self, directory: FileId) -> bool {
        self.check_retry(directory, Some(Lookup::MissedIn(directory)), None)
    }

    /// Like `is_retry`, for a thread that has not found a name in the directory.
    pub(super) fn is_lookup_retry(&self, directory: FileId, successor: FileId) -> bool {
        self.check_retry(directory, Some(Lookup::Found(directory)), Some(Absence { directory, successor }))
    }

    fn check_retry(&self, file: FileId, expected_lookup: Option<Lookup>, absence: Option<Absence>) -> bool {
        let call = self.runtime.system_call(self.context);
        let now = self.runtime.now();
        let key = (self.thread(), (self.thread() == 0).then_some(file));
        let replies = &mut self.runtime.stale_replies().0;
        replies.retain(|_, reply| now.since(reply.at) < RETRY_WINDOW);
        let is_retry = replies.get(&key).is_some_and(|reply| {
            let is_same_call =
                reply.call.as_ref().zip(call.as_ref()).map(|(earlier, current)| earlier == current);
            let is_fresh = reply.lookup.is_some_and(|(lookup, at)| {
                Some(lookup) == expected_lookup && (is_same_call.is_some() || now.since(at) < LOOKUP_WINDOW)
            });
            is_same_call != Some(false) && (reply.file == Some(file) || is_fresh)
        });
        if !is_retry {
            replies.insert(
                key,
                StaleReply { at: now, file: Some(file), call, absence, lookup: None, is_checked: false },
            );
        }
        is_retry
    }

    /// Applies a change if the thread may still be in the call that got `ESTALE`. Otherwise forgets that
    /// call, because the mount does not learn of every call's end, and a later one can have the same
    /// arguments.
    fn update_stale_reply(&self, change: impl FnOnce(&mut StaleReply)) {
        let key = (self.thread(), None);
        let Some(earlier) = self.stale_reply(|reply| reply.call.clone()) else { return };
        let is_other_call =
            |earlier| self.runtime.system_call(self.context).is_some_and(|call| call != earlier);
        if earlier.is_some_and(is_other_call) {
            return self.on_call_finished();
        }
        self.runtime.stale_replies().0.entry(key).and_modify(change);
    }

    pub(super) fn record_found(&self, file: FileId) {
        // A missing name ends a path walk. That is the only sign of a new call if the mount may not read the
        // thread's calls.
        if self.stale_reply(|reply| reply.call.is_none() && reply.has_missed()) == Some(true) {
            return self.on_call_finished();
        }
        self.update_stale_reply(|reply| {
            // A rename has two paths, so it can find both files. It goes on if one path still leads to the
            // directory.
            if reply.absence.take_if(|absence| absence.directory == file).is_some() {
                reply.file = Some(file);
            }
            reply.file.take_if(|_| reply.absence.is_some_and(|absence| absence.successor == file));
            reply.lookup = Some((Lookup::Found(file), self.runtime.now()));
            reply.is_checked = false;
        });
    }

    /// Records that the kernel is fetching a file's permissions. Returns whether it has done so before, since
    /// a retry found the file.
    pub(super) fn record_permission_check(&self, file: FileId) -> bool {
        let mut is_repeated = false;
        self.update_stale_reply(|reply| {
            if reply.lookup.is_some_and(|(lookup, _)| lookup == Lookup::Found(file)) {
                is_repeated = core::mem::replace(&mut reply.is_checked, true);
            }
        });
        is_repeated
    }

    pub(super) fn record_missing(&self, directory: FileId) {
        self.update_stale_reply(|reply| {
            reply.lookup = Some((Lookup::MissedIn(directory), self.runtime.now()))
        });
    }

    /// Records that the thread has read a link. That may end its call, or the walk may go on.
    pub(super) fn record_followed(&self, link: FileId) {
        let directory = self.runtime.nodes().place(link.0).map(|(directory, _)| self.file(directory));
        self.update_stale_reply(|reply| {
            reply.file.take_if(|file| *file == link);
            // A relative target continues in the link's directory, which is as fresh as the link.
            let found = reply.lookup.filter(|(lookup, _)| *lookup == Lookup::Found(link));
            reply.lookup = found.zip(directory).map(|((_, at), directory)| (Lookup::Found(directory), at));
        });
    }

    /// Records that the thread's call has finished, so that the next stale name starts afresh.
    pub fn on_call_finished(&self) {
        self.runtime.stale_replies().0.remove(&(self.thread(), None));
    }

    pub(super) fn is_in(&self, kind: SystemCallKind) -> bool {
        self.runtime.system_call_kind(self.context) == kind
    }

    /// Returns the failure for a rejected request that named these files by id.
    pub fn failure_for(&self, error: ClientError, files: &[FileId]) -> Failure {
        match files.iter().find(|file| is_gone(&error, **file)) {
            Some(deleted) if !self.is_retry(*deleted) => Failure::Stale,
            // A request about names needs no chunkserver, unless it waits behind a write-back queue in a full
            // cluster.
            _ if matches!(error, ClientError::Master(MasterError::NotEnoughServers { .. })) => {
                Failure::NoSpace
            }
            _ => Failure::Cluster(error),
        }
    }
}
