//! Gives the [sequences of `core`](cairn_core_mount::calls) the cluster, the kernel and the mount's shared
//! state.

use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::{ClientError, Cluster, FileStatus, Identity, MasterReply, MasterRequest, Reason, TrashId};
use cairn_core_mount::calls::{
    self, Caches, Call, Failure, MountSettings, Notification, REMOTE_UNLINK_GRACE, Response, Runtime,
    StaleReplies, SystemCallKind,
};
use cairn_core_mount::write_path::{FileCall, Reply, Target, WritePath};
use cairn_core_mount::{Batch, Nodes, Prefetcher};
use cairn_core_types::time::{Span, Time};
use fuser::Errno;
use fuser::asynchronous::RequestContext;

use super::requests::FAST_FAIL_TIMEOUT;
use super::{FileSystem, system_calls};
use crate::files::Handle;
use crate::locked;

impl FileSystem {
    /// Returns the operations on the mount's caches.
    pub(super) fn caches(&self) -> Caches<'_, FileSystem> {
        Caches(self)
    }

    /// Begins to serve a request.
    pub(super) fn call<'a>(&'a self, context: &'a RequestContext) -> Call<'a, FileSystem> {
        Call::new(self, context)
    }

    /// Returns whether the error was caused by a full cluster.
    async fn is_full(&self, error: &ClientError) -> bool {
        if error.reason() != Some(Reason::NotEnoughServers) {
            return false;
        }
        let Ok(Ok(status)) = tokio::time::timeout(FAST_FAIL_TIMEOUT, self.masters.cluster.status()).await
        else {
            return false;
        };
        let live = status.servers.iter().filter(|server| server.live && !server.draining).count();
        live > 0 && live >= usize::from(status.quorum)
    }
}

impl Runtime for FileSystem {
    type Context = RequestContext;
    type Client = Cluster;
    type Handle = Handle;

    fn settings(&self) -> MountSettings {
        MountSettings {
            addressing: self.masters.naming(),
            level: self.masters.level.load(Ordering::Relaxed),
            is_shared: self.is_shared(),
            acts_as_root: self.acts_as_root,
            uses_trash: self.uses_trash,
            unlink_grace: REMOTE_UNLINK_GRACE,
        }
    }

    fn now(&self) -> Time {
        Time(self.started.elapsed().as_nanos() as u64)
    }

    async fn sleep(&self, duration: Span) {
        tokio::time::sleep(Duration::from_nanos(duration.0)).await;
    }

    fn nodes(&self) -> impl DerefMut<Target = Nodes> {
        locked(&self.nodes)
    }

    fn stale_replies(&self) -> impl DerefMut<Target = StaleReplies> {
        locked(&self.stale)
    }

    fn prefetcher(&self) -> impl DerefMut<Target = Prefetcher> {
        locked(&self.prefetching.prefetcher)
    }

    fn query_write_path<T>(&self, query: impl FnOnce(&mut WritePath) -> T) -> T {
        query(&mut self.writes.state())
    }

    fn step_write_path<T>(&self, input: impl FnOnce(&mut WritePath) -> T) -> T {
        self.writes.step(input)
    }

    fn call_write_path(
        &self,
        target: Target,
        call: FileCall,
    ) -> impl Future<Output = Response<Reply>> + Send {
        self.writes.call(target, call)
    }

    fn find_handle(&self, number: u64, predicate: impl Fn(&Handle) -> bool) -> Option<Arc<Handle>> {
        self.files.find(number, predicate)
    }

    fn on_names_changed(&self) {
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    fn thread(&self, context: &RequestContext) -> u32 {
        context.pid()
    }

    fn system_call(&self, context: &RequestContext) -> Option<String> {
        system_calls::identify_call(context.pid())
    }

    fn system_call_kind(&self, context: &RequestContext) -> SystemCallKind {
        system_calls::kind_of(context.pid())
    }

    fn owner_ids(&self, status: &FileStatus) -> impl Future<Output = (u32, u32)> + Send {
        self.owners.of(status)
    }

    fn caller(&self, context: &RequestContext) -> impl Future<Output = Cluster> + Send {
        self.cluster(context)
    }

    fn client_of(&self, handle: &Handle) -> Cluster {
        handle.file.cluster.clone()
    }

    fn identity(&self, client: &Cluster) -> Identity {
        client.identity()
    }

    fn master(
        &self,
        client: &Cluster,
        request: MasterRequest,
    ) -> impl Future<Output = Response<MasterReply>> + Send {
        client.master(request)
    }

    async fn wait<T: Send>(
        &self,
        context: &RequestContext,
        work: impl Future<Output = Response<T>> + Send,
    ) -> calls::Result<Response<T>> {
        match self.await_result(context, work).await {
            Ok(response) => Ok(response),
            Err(Errno::EINTR) => Err(Failure::Interrupted),
            Err(_) => Err(Failure::Unavailable),
        }
    }

    async fn explain_data_error(&self, error: ClientError) -> Failure {
        // A program that learns of a loss must find the data in the rescue directory.
        self.rescuer.save_losses().await;
        if self.is_full(&error).await { Failure::NoSpace } else { Failure::Cluster(error) }
    }

    fn purge_after_close(&self, number: u64, client: &Cluster, entry: TrashId) {
        self.files.unlink(number, client, entry);
    }

    fn start_prefetch(&self, client: Cluster, batch: Batch) {
        tokio::spawn(self.prefetching.clone().fetch(client, batch, self.started));
    }

    fn await_prefetch(&self, directory: u64) -> impl Future<Output = ()> + Send {
        self.prefetching.await_batch(directory)
    }

    fn notify(&self, number: u64, notification: Notification) -> impl Future<Output = ()> + Send {
        self.send_notification(number, notification)
    }

    fn await_idle_pages(&self, number: u64) -> impl Future<Output = ()> + Send {
        self.pages.await_idle(number)
    }

    fn lock_pages(&self, number: u64) -> impl Future<Output = impl Send> + Send {
        self.pages.mutexes.take(number)
    }
}
