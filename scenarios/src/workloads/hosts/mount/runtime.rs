//! Runs the production [sequences](cairn_core::mount::calls) of a mount on a simulated client and kernel. It
//! decides nothing itself.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, ClientResponse, ClientResult};
use cairn_core::error::ClientError;
use cairn_core::id::{FileId, TrashId};
use cairn_core::message::{FileStatus, Identity, MasterReply, MasterRequest};
use cairn_core::mount::calls::{
    self, Caches, Failure, MountSettings, Notification, OpenHandle, OpenMode, Runtime, StaleReplies,
    SystemCallKind,
};
use cairn_core::mount::write_path::{FileCall, Reply, Target, WritePath};
use cairn_core::mount::{Batch, ContentVersion, Nodes, Prefetcher};
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, World};

use super::locks::LockState;
use super::unexpected;
use crate::cluster::lock;
use crate::cluster::write_path::SimWrites;
use crate::workload::perform::{RequestResult, master, status};
use crate::workloads::hosts::kernel::Kernel;
use crate::workloads::hosts::users::id_of;

const PREFETCH_POLL_INTERVAL: Span = Span::from_ms(5);

/// A thread in a system call.
pub(super) struct Process {
    /// The identity that the mount acts as for it.
    pub(super) identity: Identity,
    /// The call with its arguments.
    pub(super) call: String,
    pub(super) kind: SystemCallKind,
    /// When a signal interrupts its wait for a lock.
    pub(super) signal_at: Option<Time>,
}

/// A host's client under one identity.
#[derive(Clone)]
pub(super) struct UserClient {
    client: ClientHandle,
    /// `None` is the mount's own.
    identity: Option<Identity>,
}

impl Caller for UserClient {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        match self.identity.clone() {
            Some(identity) => {
                self.client.call(ClientRequest::As { identity, request: Box::new(request) }).await
            }
            None => self.client.call(request).await,
        }
    }
}

pub(super) struct SimHandle {
    pub(super) target: Target,
    pub(super) mode: OpenMode,
    pub(super) client: UserClient,
    pub(super) world: World,
    pub(super) opened: Time,
    pub(super) version: Mutex<ContentVersion>,
}

/// What the sequences have done, as far as the model needs it and no program can see it.
#[derive(Default)]
pub(super) struct Observed {
    /// The results of the flushes before new names.
    pub(super) published: BTreeMap<FileId, RequestResult<()>>,
    /// The error of the latest request to the master.
    pub(super) last_error: Option<ClientError>,
    pub(super) name_changes: u64,
    pub(super) queue_polls: u64,
}

pub(super) struct SimMount {
    pub(super) this: Weak<SimMount>,
    pub(super) world: World,
    pub(super) client: ClientHandle,
    pub(super) identity: Identity,
    pub(super) settings: Mutex<MountSettings>,
    pub(super) nodes: Mutex<Nodes>,
    pub(super) stale_replies: Mutex<StaleReplies>,
    pub(super) prefetcher: Mutex<Prefetcher>,
    pub(super) writes: Arc<SimWrites>,
    pub(super) handles: Mutex<BTreeMap<u64, Arc<SimHandle>>>,
    pub(super) kernel: Mutex<Kernel>,
    pub(super) observed: Mutex<Observed>,
    pub(super) locks: LockState,
}

async fn read_version(client: &UserClient, file: FileId, offset: u64, length: u32) -> RequestResult<Bytes> {
    let handle = match client.call(ClientRequest::OpenFile { file }).await? {
        ClientResponse::Opened { handle, .. } => handle,
        other => unexpected(other),
    };
    let read = client.call(ClientRequest::Read { handle, offset, length }).await;
    client.call(ClientRequest::Release { handle }).await?;
    match read? {
        ClientResponse::Data(parts) => Ok(parts.concat().into()),
        other => unexpected(other),
    }
}

impl SimHandle {
    fn observe(&self, version: ContentVersion) -> FileId {
        let mut latest = lock(&self.version);
        *latest = version.max(*latest);
        latest.0
    }

    async fn read_content(&self, content: FileId, offset: u64, length: usize) -> RequestResult<Bytes> {
        let client = self.client.clone();
        // A reader must be released even if the caller stops waiting.
        let reading =
            self.world.spawn(async move { read_version(&client, content, offset, length as u32).await });
        reading.await.unwrap_or(Err(ClientError::Closed))
    }
}

impl OpenHandle for SimHandle {
    fn target(&self, thread: u32) -> Target {
        Target { thread, ..self.target }
    }

    fn mode(&self) -> OpenMode {
        self.mode
    }

    fn age(&self) -> Span {
        self.world.now().since(self.opened)
    }

    fn version(&self) -> ContentVersion {
        *lock(&self.version)
    }

    async fn read_stored(&self, version: ContentVersion, offset: u64, length: usize) -> RequestResult<Bytes> {
        match self.read_content(self.observe(version), offset, length).await {
            // The file's content has changed meanwhile.
            Err(ClientError::Master(_) | ClientError::Stale(_)) => {
                let request = MasterRequest::StatFile { file: self.target.file };
                let current = status(&self.client, "StatFile", request).await?;
                self.observe((current.id, current.length));
                self.read_content(current.id, offset, length).await
            }
            read => read,
        }
    }

    fn recall(&self, _: ContentVersion, _: u64, _: usize) -> Option<Bytes> {
        None
    }
}

impl SimMount {
    pub(super) fn client_as(&self, identity: &Identity) -> UserClient {
        let identity = (*identity != self.identity).then(|| identity.clone());
        UserClient { client: self.client.clone(), identity }
    }

    /// Passes a file's dirty pages to the mount, as the kernel does before it drops them and on `msync` or
    /// `close`.
    pub(super) async fn write_back(&self, number: u64) -> RequestResult<()> {
        let dirty = lock(&self.kernel).inode(number).pages.take_dirty();
        for (offset, bytes, modified) in dirty {
            let handle =
                self.find_handle(number, |handle| handle.mode.writes).ok_or(ClientError::BadHandle)?;
            let offset = offset.unwrap_or_default();
            Caches(self).write_mapped(handle.target, offset, &bytes, modified).await?;
            Caches(self).update_cached(number, |cached| cached.written(offset..offset + bytes.len() as u64));
        }
        Ok(())
    }
}

impl Runtime for SimMount {
    type Context = Process;
    type Client = UserClient;
    type Handle = SimHandle;

    fn settings(&self) -> MountSettings {
        *lock(&self.settings)
    }

    fn now(&self) -> Time {
        self.world.clock(self.client.name())
    }

    async fn sleep(&self, duration: Span) {
        self.world.sleep(duration).await;
    }

    fn nodes(&self) -> impl DerefMut<Target = Nodes> {
        lock(&self.nodes)
    }

    fn stale_replies(&self) -> impl DerefMut<Target = StaleReplies> {
        lock(&self.stale_replies)
    }

    fn prefetcher(&self) -> impl DerefMut<Target = Prefetcher> {
        lock(&self.prefetcher)
    }

    fn query_write_path<T>(&self, query: impl FnOnce(&mut WritePath) -> T) -> T {
        self.writes.step(query)
    }

    fn step_write_path<T>(&self, input: impl FnOnce(&mut WritePath) -> T) -> T {
        self.writes.step(input)
    }

    fn call_write_path(
        &self,
        target: Target,
        call: FileCall,
    ) -> impl Future<Output = RequestResult<Reply>> + Send {
        let is_publish = matches!(call, FileCall::Publish);
        let calling = self.writes.call(target, call);
        async move {
            let reply = calling.await;
            if is_publish {
                lock(&self.observed).published.insert(target.file, reply.clone().map(drop));
            }
            reply
        }
    }

    fn find_handle(&self, number: u64, predicate: impl Fn(&SimHandle) -> bool) -> Option<Arc<SimHandle>> {
        lock(&self.handles)
            .values()
            .find(|handle| handle.target.file.0 == number && predicate(handle))
            .cloned()
    }

    fn on_names_changed(&self) {
        lock(&self.observed).name_changes += 1;
    }

    fn thread(&self, process: &Process) -> u32 {
        id_of(&process.identity.user) + 1
    }

    fn system_call(&self, process: &Process) -> Option<String> {
        Some(process.call.clone())
    }

    fn system_call_kind(&self, process: &Process) -> SystemCallKind {
        process.kind
    }

    async fn owner_ids(&self, status: &FileStatus) -> (u32, u32) {
        (id_of(&status.owner), id_of(&status.group))
    }

    async fn caller(&self, process: &Process) -> UserClient {
        self.client_as(&process.identity)
    }

    fn client_of(&self, handle: &SimHandle) -> UserClient {
        handle.client.clone()
    }

    fn identity(&self, client: &UserClient) -> Identity {
        client.identity.as_ref().unwrap_or(&self.identity).clone()
    }

    async fn master(&self, client: &UserClient, request: MasterRequest) -> RequestResult<MasterReply> {
        lock(&self.observed).queue_polls += u64::from(matches!(request, MasterRequest::AwaitLock { .. }));
        // Close notices are withdrawn in the background.
        let is_of_call = !matches!(request, MasterRequest::SetLock { .. });
        let reply = master(client, request).await;
        if is_of_call {
            lock(&self.observed).last_error = reply.as_ref().err().cloned();
        }
        reply
    }

    async fn wait<T: Send>(
        &self,
        _: &Process,
        work: impl Future<Output = RequestResult<T>> + Send,
    ) -> calls::Result<RequestResult<T>> {
        Ok(work.await)
    }

    async fn explain_data_error(&self, error: ClientError) -> Failure {
        Failure::Cluster(error)
    }

    /// The trash entry stays, which only keeps the file for longer.
    fn purge_after_close(&self, _: u64, _: &UserClient, _: TrashId) {}

    fn start_prefetch(&self, client: UserClient, batch: Batch) {
        if let Some(mount) = self.this.upgrade() {
            self.world
                .spawn(async move { batch.fetch(&client, || lock(&mount.prefetcher), || mount.now()).await });
        }
    }

    async fn await_prefetch(&self, directory: u64) {
        while lock(&self.prefetcher).is_fetching(directory) {
            self.world.sleep(PREFETCH_POLL_INTERVAL).await;
        }
    }

    async fn notify(&self, number: u64, notification: Notification) {
        let (offset, length) = match notification {
            Notification::InvalidateAttributes => return lock(&self.kernel).invalidate(number),
            Notification::Store { offset, data } => {
                return lock(&self.kernel).inode(number).pages.written(offset, &data);
            }
            Notification::InvalidatePages { offset, .. } => (offset, 0),
            Notification::Extend { offset, length } => (offset, length),
        };
        // An error makes the file's next flush fail too.
        let _ = self.write_back(number).await;
        let mut kernel = lock(&self.kernel);
        kernel.invalidate(number);
        let pages = &mut kernel.inode(number).pages;
        pages.drop_from(offset);
        pages.extend(length);
    }

    /// A host's programs take turns, so no two requests overlap.
    async fn await_idle_pages(&self, _: u64) {}

    async fn lock_pages(&self, _: u64) -> impl Send {}
}
