//! Gives the [file system's model](crate::workload::file_system) a simulated cluster: the users' clients as
//! its libraries, and mounts in both modes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;

use cairn_core::client::{Client, ClientRequest, ClientResult};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::BootId;
use cairn_core::message::{Keeping, StorageClass};
use cairn_core::mount::DelegationCall;
use cairn_core::time::{Span, Time, UnixMs};
use runtime_sim::{ClientHandle, WALL_START_MS};

use crate::checker::early_deletion::PurgedPaths;
use crate::cluster::masters::term_of;
use crate::cluster::{Cluster, Exemption, lock, root};
use crate::plan::{Fault, Feature, Plan};
use crate::workload::file_system::environment::{
    Accuracy, Environment, Failure, LagClock, NativeCall, NativeReply, Pending, Skip, WallTime,
};
use crate::workload::file_system::{Attempt, Interface};
use crate::workload::operation::Storage;
use crate::workloads::hosts::SharedMount;

/// The master revokes a delegation only after its holder has been silent for longer than this.
const MAY_BE_REVOKED_AFTER: Span = Span::from_ms(5_000);
const POLL_INTERVAL: Span = Span::from_ms(20);

pub(crate) struct SimEnvironment {
    cluster: Cluster,
    /// The plan's user whose attempts these are.
    user: usize,
    storage: Storage,
    keeps_trash: bool,
    purged: PurgedPaths,
    has_steady_clocks: bool,
    /// Whether monotonic clocks jump too, and not only wall clocks.
    has_jumps: bool,
    has_drift: bool,
    /// The libraries stamp their requests with nanoseconds, as a mount does.
    has_precise_clocks: bool,
    allows_write_back: bool,
    classes: Vec<Keeping>,
    hosts: Mutex<BTreeMap<String, Host>>,
}

/// Returns a number that changes when a master restarts or a new term begins.
fn leadership(cluster: &Cluster) -> u64 {
    let masters = cluster.masters();
    let processes = masters.iter().map(|name| cluster.world.process(name).0).fold(0, u64::wrapping_add);
    // Not their sum, which stays the same if the others' terms rise by that of a master that stops.
    let terms = masters.iter().filter_map(|name| cluster.inspect_master(name, |master| term_of(master).1));
    processes ^ (terms.max().unwrap_or(0) << 32)
}

/// The process of a mount.
struct Host {
    client: ClientHandle,
    boot: BootId,
    /// Absent during a call, and until the mount has connected.
    mount: Option<SharedMount>,
    /// Since when its write-back queue may have had changes.
    queued_since: Option<Time>,
}

impl SimEnvironment {
    pub(crate) fn new(cluster: &Cluster, plan: &Plan, user: usize, purged: &PurgedPaths) -> SimEnvironment {
        let disturbs_clocks = |fault: &Fault| matches!(fault, Fault::Jump { .. } | Fault::WrongTime { .. });
        // The classes that the plan's operator sets suit its servers and its faults.
        let class_of = |fault: &Fault| match *fault {
            Fault::SetClass { replicas, hot: true, .. } => {
                Some(Keeping { class: StorageClass::Hot, replicas })
            }
            Fault::SetClass { replicas, cold: true, .. } => {
                Some(Keeping { class: StorageClass::Cold, replicas })
            }
            Fault::SetClass { replicas, .. } => Some(Keeping { class: StorageClass::Standard, replicas }),
            _ => None,
        };
        let faults = || plan.injections.iter().map(|injection| &injection.fault);
        let has_steady_clocks = !faults().any(disturbs_clocks);
        SimEnvironment {
            cluster: cluster.clone(),
            user,
            storage: plan.shape.storages[user % plan.shape.storages.len()],
            keeps_trash: plan.keeps_trash() && !plan.features().contains(&Feature::NearlyFullDisks),
            purged: purged.clone(),
            has_steady_clocks,
            has_jumps: faults().any(|fault| matches!(fault, Fault::Jump { .. })),
            has_drift: faults().any(|fault| matches!(fault, Fault::Drift { .. })),
            has_precise_clocks: plan.seed.is_multiple_of(2),
            allows_write_back: plan.allows_write_back() && has_steady_clocks,
            classes: faults().filter_map(class_of).collect(),
            hosts: Mutex::default(),
        }
    }

    pub(crate) fn storage(&self) -> Storage {
        self.storage
    }

    async fn until_up(&self, client: &ClientHandle) {
        while !self.cluster.world.is_up(client.name()) {
            self.cluster.world.sleep(POLL_INTERVAL).await;
        }
    }

    fn library(&self, host: usize) -> &ClientHandle {
        &self.cluster.clients[(self.user + host) % self.cluster.clients.len()]
    }

    /// Gives the libraries their wall clocks, which a restarted one has forgotten.
    pub(crate) async fn set_clocks(&self) {
        for client in [self.library(0), self.library(1)].into_iter().filter(|_| self.has_precise_clocks) {
            let at_zero = self.cluster.world.wall_clock(client.name()).at_zero.into();
            // This fails only if the client is down.
            let _ = client.call(ClientRequest::SetClock { at_zero, is_precise: true }).await;
        }
    }

    async fn call_mount(&self, attempt: &Attempt, call: &NativeCall) -> Result<NativeReply, Failure> {
        let world = &self.cluster.world;
        let is_write_back = attempt.interface == Interface::WriteBackMount;
        let name =
            format!("{}{}-{}", if is_write_back { "write-back" } else { "mount" }, self.user, attempt.host);
        let start = || {
            let client = self.cluster.start_host(&name, root());
            Host { client, boot: world.boot(&name), mount: None, queued_since: None }
        };
        let client = lock(&self.hosts).entry(name.clone()).or_insert_with(start).client.clone();
        self.until_up(&client).await;
        let boot = world.boot(&name);
        let mount = lock(&self.hosts).get_mut(&name).and_then(|host| {
            // A queue that has died with its process must be noticed first.
            let is_same_process = host.boot == boot;
            if host.queued_since.is_none() {
                host.boot = boot;
            }
            host.mount.take().filter(|_| is_same_process)
        });
        let mut mount = match mount {
            Some(mount) => mount,
            None => SharedMount::new(&self.cluster, client, is_write_back, self.storage.options())
                .await
                .map_err(Failure::NoEffect)?,
        };
        let began = world.now();
        let result = mount.call(attempt.identity(), call).await;
        if let Some(host) = lock(&self.hosts).get_mut(&name) {
            host.mount = Some(mount);
            host.queued_since = host.queued_since.or(is_write_back.then_some(began));
        }
        result.map_err(|error| match (error, call) {
            // Each lookup was fresh, so the kernel's retry had to succeed.
            (ClientError::Stale(text), _) => Failure::Refused(MasterError::InvalidArgument(text)),
            (error, NativeCall::Stat { .. } | NativeCall::List { .. } | NativeCall::Read { .. }) => {
                Failure::of_read(error)
            }
            (error @ ClientError::WriteRefused(_), _) => Failure::Unknown(error),
            (error, _) => Failure::of_change(error),
        })
    }

    /// Stops the mounts cleanly, after the faults have ended.
    pub(crate) async fn stop_mounts(&self) {
        let clients: Vec<ClientHandle> = lock(&self.hosts).values().map(|host| host.client.clone()).collect();
        for client in &clients {
            // If this fails, the queue is lost, and the session notices that.
            let _ = client.call(ClientRequest::Delegations(DelegationCall::Settle(None))).await;
        }
    }

    /// Ends the mounts' processes, and so their packs.
    pub(crate) fn end_mounts(&self) {
        for (name, _) in std::mem::take(&mut *lock(&self.hosts)) {
            self.cluster.world.kill_and_restart(&name);
        }
    }
}

impl Environment for SimEnvironment {
    fn call(&self, host: u8, request: ClientRequest) -> Pending<'_, ClientResult> {
        let client = self.library(host.into());
        Box::pin(async move {
            self.until_up(client).await;
            client.call(request).await
        })
    }

    fn supports(&self, attempt: &Attempt) -> bool {
        match attempt.interface {
            Interface::Mount => true,
            Interface::WriteBackMount => self.allows_write_back,
            Interface::Library | Interface::S3 => false,
        }
    }

    fn native_call<'a>(
        &'a self,
        attempt: &'a Attempt,
        call: &'a NativeCall,
    ) -> Pending<'a, Result<NativeReply, Failure>> {
        Box::pin(self.call_mount(attempt, call))
    }

    fn take_queue_loss(&self) -> bool {
        let world = &self.cluster.world;
        let mut is_lost = false;
        for (name, host) in lock(&self.hosts).iter_mut() {
            let Some(since) = host.queued_since else { continue };
            let unsent = world.inspect(name, Client::unsent).filter(|_| world.boot(name) == host.boot);
            if unsent.is_none() || world.now().since(since) > MAY_BE_REVOKED_AFTER {
                is_lost = true;
                host.queued_since = None;
                host.mount = None;
                if world.is_up(name) {
                    world.kill_and_restart(name);
                }
            } else if unsent == Some((0, 0)) {
                host.queued_since = None;
            }
        }
        is_lost
    }

    fn keeps_trash(&self) -> bool {
        self.keeps_trash && self.purged.count() == 0
    }

    fn now(&self) -> Option<Time> {
        self.has_steady_clocks.then(|| self.cluster.world.now())
    }

    fn lag_clock(&self) -> Option<LagClock> {
        // A new leader takes a clock that is ahead for downtime.
        let epoch = if self.has_steady_clocks { 0 } else { leadership(&self.cluster) };
        (!self.has_jumps).then(|| LagClock { epoch, now: self.cluster.world.now() })
    }

    fn wall_time(&self) -> WallTime {
        let accuracy = match () {
            () if self.cluster.has_stepped_wall_clocks() => Accuracy::Stepped,
            () if self.has_drift || !self.has_steady_clocks => Accuracy::Close,
            () => Accuracy::Exact,
        };
        WallTime { now: UnixMs(WALL_START_MS + self.cluster.world.now().since(Time(0)).as_ms()), accuracy }
    }

    fn sleep(&self, span: Span) -> Pending<'_, ()> {
        Box::pin(self.cluster.world.sleep(span))
    }

    fn request_class(&self, number: u8) -> Option<Keeping> {
        let class = self.classes[usize::from(number).checked_rem(self.classes.len())?];
        self.cluster.requested_classes.record_elsewhere(class, self.cluster.world.now());
        Some(class)
    }

    fn count(&self, skip: Skip) {
        match skip {
            // No check is skipped: the call is made another way, or not at all.
            Skip::Inexpressible | Skip::Unpredictable => {}
            Skip::UnknownOutcome => self.cluster.count_exemption(Exemption::FailedRequest),
            Skip::LostQueue => self.cluster.count_exemption(Exemption::LostQueue),
            Skip::ExpiredLease => self.cluster.count_exemption(Exemption::ExpiredHold),
        }
    }

    fn note(&self, line: &dyn Display) {
        self.cluster.world.note(line);
    }
}
