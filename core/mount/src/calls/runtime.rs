//! What the sequences need from the program that runs them: shared state, the cluster, the kernel and a
//! clock. An implementation decides nothing itself.

use alloc::string::String;
use alloc::sync::Arc;
use core::ops::DerefMut;

use bytes::Bytes;
use cairn_core_types::error::ClientError;
use cairn_core_types::id::TrashId;
use cairn_core_types::levels;
use cairn_core_types::message::{FileStatus, Identity, MasterReply, MasterRequest};
use cairn_core_types::time::{Span, Time};

use super::{Failure, Response, Result, StaleReplies, SystemCallKind};
use crate::write_path::{FileCall, Reply, Target, WritePath};
use crate::{Addressing, Batch, ContentVersion, Nodes, Prefetcher};

/// How a mount was started, and what its masters support.
#[derive(Clone, Copy, Debug)]
pub struct MountSettings {
    /// How requests refer to files.
    pub addressing: Addressing,
    /// The masters' feature level.
    pub level: u32,
    /// The mount serves all users, so the kernel checks permissions and caches ACLs.
    pub is_shared: bool,
    /// The mount has root's identity, and reads and writes all data under it.
    pub acts_as_root: bool,
    /// Deleted files go to the trash.
    pub uses_trash: bool,
    /// How long the master retains an unlinked file for hosts that have it open and do not hold it yet.
    pub unlink_grace: Span,
}

impl MountSettings {
    /// Returns whether the masters support precise times, holes, held and unnamed files, quotas and ACLs.
    pub fn has_all_features(&self) -> bool {
        self.level >= levels::QUOTAS
    }

    /// Returns whether the masters support privileges, whiteouts, and `security` and `trusted` attributes.
    pub fn supports_containers(&self) -> bool {
        self.level >= levels::DURABILITY
    }
}

/// The access mode of a handle.
#[derive(Clone, Copy, Debug)]
pub struct OpenMode {
    /// It was opened for reading.
    pub reads: bool,
    /// It was opened for writing.
    pub writes: bool,
    /// It bypasses the page cache.
    pub is_direct: bool,
}

/// A change of what the kernel caches for an inode. The kernel then ignores the attributes in the replies to
/// all requests in flight.
#[derive(Clone, Debug)]
pub enum Notification {
    /// Drops the attributes and the ACLs.
    InvalidateAttributes,
    /// Also drops the pages of a range, after writing back the dirty ones.
    InvalidatePages {
        /// The first byte.
        offset: u64,
        /// `None` reaches to the end of the file.
        length: Option<u64>,
    },
    /// Like `InvalidatePages` up to the end, and raises the kernel's length. It briefly caches a wrong last
    /// byte, so no program may have the file open.
    Extend {
        /// The first byte to drop.
        offset: u64,
        /// The new length.
        length: u64,
    },
    /// Caches data, which raises the kernel's length to its end.
    Store {
        /// The first byte.
        offset: u64,
        /// The file's content there.
        data: Bytes,
    },
}

/// The result of one `open`.
pub trait OpenHandle: Send + Sync {
    /// Returns the target of a call that `thread` makes through this handle.
    fn target(&self, thread: u32) -> Target;
    /// Returns the access mode.
    fn mode(&self) -> OpenMode;
    /// Returns how long it has been open.
    fn age(&self) -> Span;
    /// Returns the latest version that its reader has found.
    fn version(&self) -> ContentVersion;
    /// Reads stored bytes of this version or a later one.
    fn read_stored(
        &self,
        version: ContentVersion,
        offset: u64,
        length: usize,
    ) -> impl Future<Output = Response<Bytes>> + Send;
    /// Like `read_stored`, if this mount has just written the bytes and still has them.
    fn recall(&self, version: ContentVersion, offset: u64, length: usize) -> Option<Bytes>;
}

/// A running mount. No guard that a method returns may be held across an `await`.
pub trait Runtime: Sync {
    /// The calling thread of a request.
    type Context: Sync;
    /// A connection to the cluster under one identity.
    type Client: Send + Sync;
    /// An open file.
    type Handle: OpenHandle;

    /// Returns the current settings.
    fn settings(&self) -> MountSettings;
    /// Returns the time on the mount's monotonic clock.
    fn now(&self) -> Time;
    /// Waits for this long.
    fn sleep(&self, duration: Span) -> impl Future<Output = ()> + Send;

    /// Locks the inode table.
    fn nodes(&self) -> impl DerefMut<Target = Nodes>;
    /// Locks the record of calls that the kernel is about to repeat.
    fn stale_replies(&self) -> impl DerefMut<Target = StaleReplies>;
    /// Locks the prefetched files.
    fn prefetcher(&self) -> impl DerefMut<Target = Prefetcher>;
    /// Runs a query on the write path. The query must not lock the inode table.
    fn query_write_path<T>(&self, query: impl FnOnce(&mut WritePath) -> T) -> T;
    /// Passes an input to the write path, and carries out its outputs.
    fn step_write_path<T>(&self, input: impl FnOnce(&mut WritePath) -> T) -> T;
    /// Starts a call to the write path at once. Dropping the future cancels it.
    fn call_write_path(&self, target: Target, call: FileCall)
    -> impl Future<Output = Response<Reply>> + Send;
    /// Returns an open handle of an inode that matches the predicate.
    fn find_handle(
        &self,
        number: u64,
        predicate: impl Fn(&Self::Handle) -> bool,
    ) -> Option<Arc<Self::Handle>>;
    /// Records that this mount has changed a name, so that earlier listings may be outdated.
    fn on_names_changed(&self);

    /// Returns the calling thread's id, or 0 if it is in another PID namespace.
    fn thread(&self, context: &Self::Context) -> u32;
    /// Returns a text that identifies the thread's system call with its arguments, if the mount may read
    /// them.
    fn system_call(&self, context: &Self::Context) -> Option<String>;
    /// Returns what that system call does.
    fn system_call_kind(&self, context: &Self::Context) -> SystemCallKind;
    /// Returns the local uid and gid of a file's owner and group.
    fn owner_ids(&self, status: &FileStatus) -> impl Future<Output = (u32, u32)> + Send;

    /// Returns the client that acts as the calling thread.
    fn caller(&self, context: &Self::Context) -> impl Future<Output = Self::Client> + Send;
    /// Returns the client through which a handle reads and writes.
    fn client_of(&self, handle: &Self::Handle) -> Self::Client;
    /// Returns the identity that a client acts as.
    fn identity(&self, client: &Self::Client) -> Identity;
    /// Sends a request to the master.
    fn master(
        &self,
        client: &Self::Client,
        request: MasterRequest,
    ) -> impl Future<Output = Response<MasterReply>> + Send;
    /// Waits for work that involves the cluster, unless the calling thread is killed or an outage lasts too
    /// long.
    fn wait<T: Send>(
        &self,
        context: &Self::Context,
        work: impl Future<Output = Response<T>> + Send,
    ) -> impl Future<Output = Result<Response<T>>> + Send;
    /// Prepares to report an error of reading or storing data to a program.
    fn explain_data_error(&self, error: ClientError) -> impl Future<Output = Failure> + Send;
    /// Purges a trash entry once its file has no handles, and the grace time for other hosts has passed.
    fn purge_after_close(&self, number: u64, client: &Self::Client, entry: TrashId);
    /// Runs [`Batch::fetch`] in the background.
    fn start_prefetch(&self, client: Self::Client, batch: Batch);
    /// Waits until no batch of this directory is in flight.
    fn await_prefetch(&self, directory: u64) -> impl Future<Output = ()> + Send;

    /// Notifies the kernel, and waits until it has made the change.
    fn notify(&self, number: u64, notification: Notification) -> impl Future<Output = ()> + Send;
    /// Waits until the kernel has unlocked the pages of an inode that are being read or written now.
    fn await_idle_pages(&self, number: u64) -> impl Future<Output = ()> + Send;
    /// Waits until no other call is updating an inode's cached pages, and returns a guard that excludes them.
    fn lock_pages(&self, number: u64) -> impl Future<Output = impl Send> + Send;
}
