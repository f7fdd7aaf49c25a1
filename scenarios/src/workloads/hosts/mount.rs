//! A host's kernel and mount. This module plays the kernel: it turns system calls into requests, and caches
//! the replies. The production code in [`cairn_core::mount`] serves the requests.

mod files;
mod locks;
mod names;
mod programs;
mod runtime;
mod walk;

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use cairn_core::access::Privilege;
use cairn_core::client::ClientRequest;
use cairn_core::error::{ClientError, Denial, MasterError, Reason};
use cairn_core::master::levels;
use cairn_core::message::{FileStatus, Identity, MasterReply, MasterRequest};
use cairn_core::mount::calls::{
    self, Caches, Call, Failure, MountSettings, OpenHandle, Runtime, SystemCallKind,
};
use cairn_core::mount::write_path::Settings;
use cairn_core::mount::{Addressing, HOLD_DELAY, HOLD_INTERVAL, Holds, Nodes, OpenUse, SeenAttributes};
use cairn_core::time::{Span, Time, UnixNs};
use runtime_sim::ClientHandle;

pub(super) use self::names::Page;
pub(crate) use self::programs::SharedMount;
use self::runtime::{Process, SimHandle, SimMount};
pub(super) use self::walk::Opened;
use super::kernel::Kernel;
use super::users::{id_of, identity};
use crate::cluster::write_path::SimWrites;
use crate::cluster::{Cluster, lock};
use crate::workload::perform::{RequestResult, master};

/// The options with which all hosts of a run mount.
#[derive(Clone, Debug)]
pub(super) struct MountOptions {
    pub(super) identity: Identity,
    /// Other users may use the mount too.
    pub(super) is_shared: bool,
    /// The timeout of cached names and attributes.
    pub(super) timeout: Span,
    pub(super) unlink_grace: Span,
    /// When the mount stops its background work.
    pub(super) until: Time,
}

pub(super) struct Mount {
    runtime: Arc<SimMount>,
    /// The user whose programs make the calls.
    user: Identity,
    /// The wall-clock time at which the client's clock started.
    at_zero: UnixNs,
    /// The client has been given that time.
    has_clock: bool,
    /// The number of delegation losses that the mount has processed.
    pub(super) losses: u64,
}

/// Returns the masters' feature level, or the lowest one that a run uses if they do not respond.
pub(super) async fn feature_level(client: &ClientHandle) -> u32 {
    match master(client, MasterRequest::FeatureLevel).await {
        Ok(MasterReply::FeatureLevel { level }) => level,
        _ => levels::ERASURE_CODING,
    }
}

fn unexpected<T>(response: impl std::fmt::Debug) -> T {
    panic!("a mount received the unexpected response {response:?}")
}

/// Returns the error by which the programs judge a failure.
fn error_of(failure: Failure) -> ClientError {
    match failure {
        Failure::Cluster(error) => error,
        Failure::NotFound => MasterError::NotFound(String::new()).into(),
        Failure::Denied => MasterError::denied(String::new(), Denial::OpenReadOnlyFile).into(),
        Failure::ReadOnly | Failure::CrossDevice => MasterError::invalid(Reason::ReadOnlySnapshot, "").into(),
        Failure::Stale => ClientError::Stale("the kernel's retry got ESTALE too".into()),
        other => ClientError::Timeout(format!("{other:?}")),
    }
}

/// Makes a request, and repeats it once after `ESTALE`, as the kernel does for a call by path.
async fn with_retry<T, F: Future<Output = calls::Result<T>>>(request: impl Fn() -> F) -> RequestResult<T> {
    match request().await {
        Err(Failure::Stale) => request().await,
        result => result,
    }
    .map_err(error_of)
}

/// Keeps the holds of a mount up to date.
async fn maintain_holds(mount: Weak<SimMount>, keepalive_interval: Span, until: Time) {
    let mut holds = Holds::new(keepalive_interval);
    while let Some(mount) = mount.upgrade().filter(|mount| mount.world.now() < until) {
        let usage = |handle: &Arc<SimHandle>| OpenUse {
            file: handle.target.file,
            identity: mount.identity(&handle.client),
            is_writable: handle.mode.writes,
            is_due: handle.age() >= HOLD_DELAY,
        };
        let open = lock(&mount.handles).values().map(usage).collect();
        let is_supported = mount.settings().has_all_features();
        let client = mount.client.clone();
        let world = mount.world.clone();
        let now = mount.now();
        drop(mount);
        if is_supported && holds.update(&client, now, open).await == Err(ClientError::Closed) {
            return;
        }
        world.sleep(HOLD_INTERVAL).await;
    }
}

impl Mount {
    pub(super) fn new(
        cluster: &Cluster,
        client: ClientHandle,
        options: &MountOptions,
        root: &FileStatus,
    ) -> Mount {
        let world = cluster.world.clone();
        let mut nodes =
            Nodes::new(&root.path, SeenAttributes::of(root, (id_of(&root.owner), id_of(&root.group))));
        nodes.set_entry_timeout(options.timeout);
        // The model must know when data leaves the buffer, so only calls flush it. Delegations may be enabled
        // later.
        let timeout = Span::from_ms(cluster.shape.client.operation_deadline_ms);
        let write_settings = Settings { flush_delay: Span(u64::MAX / 4), ..Settings::new(timeout, true) };
        let settings = MountSettings {
            addressing: Addressing { root: root.node, by_number: true },
            level: levels::ERASURE_CODING,
            is_shared: options.is_shared,
            acts_as_root: options.identity.user == "root",
            uses_trash: false,
            unlink_grace: options.unlink_grace,
        };
        let at_zero = world.wall_clock(client.name()).at_zero.into();
        let runtime = Arc::new_cyclic(|this| SimMount {
            this: this.clone(),
            writes: SimWrites::new(world.clone(), client.clone(), write_settings, settings.level),
            world,
            client,
            identity: options.identity.clone(),
            settings: Mutex::new(settings),
            nodes: Mutex::new(nodes),
            stale_replies: Mutex::default(),
            prefetcher: Mutex::default(),
            handles: Mutex::default(),
            kernel: Mutex::new(Kernel::new(options.timeout)),
            observed: Mutex::default(),
            locks: Default::default(),
        });
        let keepalive_interval = Span::from_ms((cluster.shape.master.upload_expiry_ms / 4).min(5_000));
        cluster.world.spawn(maintain_holds(Arc::downgrade(&runtime), keepalive_interval, options.until));
        Mount { runtime, user: options.identity.clone(), at_zero, has_clock: false, losses: 0 }
    }

    /// Sets the client's clock, and finds out whether the masters have been upgraded.
    pub(super) async fn connect(&mut self) {
        if !std::mem::replace(&mut self.has_clock, true) {
            let client = &self.runtime.client;
            let _ = client.call(ClientRequest::SetClock { at_zero: self.at_zero, is_precise: true }).await;
            let level = feature_level(client).await;
            self.runtime.writes.step(|path| path.set_level(level));
            lock(&self.runtime.settings).level = level;
        }
    }

    /// Returns whether the log is known to accept precise times, exchanges, holds and ACLs.
    pub(super) fn is_upgraded(&self) -> bool {
        self.runtime.settings().has_all_features()
    }

    /// Returns whether the master leaves the permission checks of other users to this host's kernel.
    pub(super) fn trusts_kernel(&self) -> bool {
        let settings = self.runtime.settings();
        settings.is_shared && settings.acts_as_root && settings.supports_containers()
    }

    /// Returns this host's wall-clock time, as precisely as the log can store it.
    pub(super) fn wall(&self) -> UnixNs {
        self.storable(self.at_zero.as_nanos() + i128::from(self.runtime.now().0))
    }

    /// Rounds nanoseconds since the epoch to a time that the log can store.
    pub(super) fn storable(&self, nanos: i128) -> UnixNs {
        let time = UnixNs::from_nanos(nanos);
        if self.is_upgraded() { time } else { time.to_ms().into() }
    }

    fn kernel(&self) -> MutexGuard<'_, Kernel> {
        lock(&self.runtime.kernel)
    }

    fn caches(&self) -> Caches<'_, SimMount> {
        Caches(&self.runtime)
    }

    fn request<'a>(&'a self, process: &'a Process) -> Call<'a, SimMount> {
        Call::new(&self.runtime, process)
    }

    /// Returns a thread of the current user, in a system call with these arguments.
    fn process(&self, kind: SystemCallKind, arguments: impl std::fmt::Debug) -> Process {
        Process {
            identity: self.user.clone(),
            call: format!("{kind:?} {arguments:?}"),
            kind,
            signal_at: None,
        }
    }

    /// Returns a guest's thread in the same call.
    fn guest_process(&self, guest: &str, process: Process) -> Process {
        let guest = identity(guest);
        let identity = if self.trusts_kernel() { Privilege::Access.grant(guest) } else { guest };
        Process { identity, ..process }
    }

    /// Lets the kernel complete its deferred invalidations.
    pub(super) fn catch_up(&self) {
        self.kernel().catch_up();
    }

    /// Evicts a file, as the kernel does under memory pressure.
    pub(super) fn forget(&self, number: u64) {
        let mut nodes = self.runtime.nodes();
        if nodes.handles(number) == 0 {
            nodes.forget(number, u64::MAX);
            self.kernel().evict(number);
        }
    }
}
