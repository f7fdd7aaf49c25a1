//! The sequences of requests, cache updates and kernel notifications with which a mount serves a call. The
//! FUSE mount and the simulator both run them, each through its [`Runtime`]. Design:
//! `docs/internals/mount-calls.md`.

mod access;
mod attributes;
mod failure;
mod locks;
mod lookup;
mod names;
mod pages;
mod paths;
mod read;
mod runtime;
mod stale;

use alloc::string::String;
use core::future::poll_fn;
use core::ops::DerefMut;
use core::pin::pin;
use core::task::Poll;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest};
use cairn_core_types::time::Span;

pub use self::access::{Opening, allows, is_privileged, surely_allows};
pub use self::attributes::Attributes;
pub use self::failure::{Failure, is_gone, is_missing};
pub use self::locks::{CloseNotice, LockHandles, LockJob, LockOutcome, LockRuntime};
pub use self::lookup::{Entry, EntryName, PageAge};
pub use self::names::{NewNode, REMOTE_UNLINK_GRACE, RenameOptions};
pub use self::pages::Occasion;
pub use self::read::ReadKind;
pub use self::runtime::{MountSettings, Notification, OpenHandle, OpenMode, Runtime};
pub use self::stale::{StaleReplies, SystemCallKind};
use crate::Nodes;
use crate::write_path::{FileCall, Reply, Target};

/// The timeout for the root's attributes and for `statfs`: `df` queries all mounts and must not hang.
pub const FAST_FAIL_TIMEOUT: Span = Span::from_ms(3_000);

/// The result of a call.
pub type Result<T> = core::result::Result<T, Failure>;
/// The cluster's response to a request for which the caller has waited to the end.
pub type Response<T> = core::result::Result<T, ClientError>;

/// The operations on a mount's caches, which need no caller.
pub struct Caches<'a, R>(pub &'a R);

/// One request of the kernel.
pub struct Call<'a, R: Runtime> {
    runtime: &'a R,
    context: &'a R::Context,
    /// The inode table's count of invalidations when the request arrived.
    began: u64,
}

/// Returns whether a file is in a snapshot, or is a list of snapshots.
pub fn is_in_snapshot(file: FileId) -> bool {
    file.of_present() != file
}

impl<'a, R: Runtime> Caches<'a, R> {
    /// Locks the inode table for a use that depends on the age of cached names.
    pub fn names(&self) -> impl DerefMut<Target = Nodes> + use<'a, R> {
        let mut nodes = self.0.nodes();
        nodes.set_time(self.0.now());
        nodes
    }

    /// Returns the path by which to refer to a directory in a request.
    pub fn path(&self, directory: u64) -> Result<String> {
        self.0.settings().addressing.directory(&self.0.nodes(), directory).ok_or(Failure::Stale)
    }

    /// Returns the path by which to refer to a name in a request.
    pub fn child(&self, name: EntryName<'_>) -> Result<String> {
        self.0.settings().addressing.child(&self.0.nodes(), name.parent, name.name).ok_or(Failure::Stale)
    }

    /// Returns the result of `work`, or cancels it after `limit`.
    pub async fn within<T>(&self, limit: Span, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut timer = pin!(self.0.sleep(limit));
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => timer.as_mut().poll(context).map(|()| None),
        })
        .await
    }
}

impl<'a, R: Runtime> Call<'a, R> {
    /// Begins to serve a request.
    pub fn new(runtime: &'a R, context: &'a R::Context) -> Call<'a, R> {
        Call { runtime, context, began: runtime.nodes().invalidations() }
    }

    fn caches(&self) -> Caches<'a, R> {
        Caches(self.runtime)
    }

    fn thread(&self) -> u32 {
        self.runtime.thread(self.context)
    }

    /// Returns the cluster's id for an inode number.
    fn file(&self, number: u64) -> FileId {
        self.runtime.settings().addressing.file(number)
    }

    async fn request_as(&self, client: &R::Client, request: MasterRequest) -> Result<Response<MasterReply>> {
        self.runtime.wait(self.context, self.runtime.master(client, request)).await
    }

    /// Sends a request to the master under the caller's identity.
    async fn request(&self, request: MasterRequest) -> Result<Response<MasterReply>> {
        self.request_as(&self.runtime.caller(self.context).await, request).await
    }

    /// Like `request`, for one that returns a file's status.
    async fn status(&self, request: MasterRequest) -> Result<Response<FileStatus>> {
        Ok(self.request(request).await?.and_then(status_in))
    }

    /// Fetches a file's status by id, under the caller's identity.
    pub async fn status_of(&self, number: u64) -> Result<FileStatus> {
        let file = self.file(number);
        self.status(MasterRequest::StatFile { file }).await?.map_err(|error| self.failure_for(error, &[file]))
    }

    /// Waits for work on a file's data.
    async fn wait_for_data<T: Send>(&self, work: impl Future<Output = Response<T>> + Send) -> Result<T> {
        match self.runtime.wait(self.context, work).await? {
            Ok(value) => Ok(value),
            Err(error) => Err(self.runtime.explain_data_error(error).await),
        }
    }

    /// Makes a call to the write path, which is cancelled if the program stops waiting.
    pub async fn file_call(&self, target: Target, call: FileCall) -> Result<Reply> {
        self.wait_for_data(self.runtime.call_write_path(target, call)).await
    }
}

pub(crate) fn unexpected() -> ClientError {
    ClientError::Master(MasterError::Protocol("the master's response does not match the request".into()))
}

fn status_in(reply: MasterReply) -> Response<FileStatus> {
    match reply {
        MasterReply::Status(status) => Ok(status),
        _ => Err(unexpected()),
    }
}
