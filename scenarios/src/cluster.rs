//! A cluster in a simulated world: starts the nodes that a shape describes, and answers queries about its
//! topology.

pub(crate) mod changes;
mod chunk_history;
pub(crate) mod committed_log;
pub(crate) mod control;
mod cue_watcher;
mod exemptions;
mod fault_history;
mod files;
pub(crate) mod grants;
mod injected;
mod lasting;
mod master_history;
pub mod masters;
pub mod operator;
pub(crate) mod per_node;
pub(crate) mod requested_classes;
pub(crate) mod reread;
mod roles;
pub mod user;
pub(crate) mod write_path;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::client::Host;
use cairn_core::config::ChunkserverConfig;
use cairn_core::id::Address;
use cairn_core::message::{Identity, Medium};
use cairn_core::time::Span;
use runtime_sim::{ClientHandle, DiskFaults, Link, Options, ProcessParams, TokenOptions, World};

use self::changes::ServerChanges;
use self::committed_log::CommittedLog;
pub use self::cue_watcher::CueWatcher;
pub(crate) use self::exemptions::{Exemption, Exemptions};
pub use self::files::*;
pub(crate) use self::injected::Injected;
use self::masters::{is_master, master_name, start_masters};
use self::requested_classes::RequestedClasses;
use crate::plan::shape::{ServerShape, Shape};
use crate::workload::checker::health;

/// The first master's name and address.
pub const MASTER: &str = "master";

/// Begins the names of the directories that the file system's model uses.
pub(crate) const MODEL_HOME: &str = "/tree";

/// Timeout for a checker's requests.
pub(crate) const REQUEST_TIMEOUT: Span = Span::from_ms(30_000);

/// Maximum number of inputs in a run. It is far above what any run needs, so exceeding it indicates unbounded
/// growth.
const MAX_INPUTS: u64 = 20_000_000;

/// Maximum number of pending messages, disk operations and timers.
const EVENTS_MAX: usize = 1_000_000;

/// Maximum size of a recorded trace, in bytes.
const MAX_TRACE_BYTES: usize = 4 << 30;

/// A running cluster.
#[derive(Clone)]
pub struct Cluster {
    pub world: World,
    /// The cluster's topology and settings.
    pub shape: Arc<Shape>,
    pub clients: Vec<ClientHandle>,
    pub(crate) link: Link,
    /// Change tracking for the chunkserver checkers.
    pub(crate) changes: ServerChanges,
    /// What the Raft group has committed.
    pub(crate) committed_log: CommittedLog,
    /// The storage classes that operators have requested.
    pub(crate) requested_classes: RequestedClasses,
    pub(crate) injected: Injected,
    pub(crate) exemptions: Exemptions,
    /// The most records that a leader has had in its log without having applied them.
    pub(crate) max_in_flight: Arc<AtomicU64>,
    shared: Arc<Mutex<SharedState>>,
}

#[derive(Default)]
struct SharedState {
    /// The racks of the servers that joined later.
    joined: Vec<String>,
    /// Clients that serve mounts.
    hosts: Vec<String>,
    roles: roles::Roles,
    chunks: chunk_history::ChunkHistory,
    faults: fault_history::FaultHistory,
    masters: master_history::MasterHistory,
    lasting: lasting::Lasting,
}

/// Returns the simulation options for a shape.
pub fn options(shape: &Shape) -> Options {
    Options {
        link: link(shape),
        disk: disk(shape),
        clock_drift_ppm_max: shape.drift_ppm,
        simulated_limit: Span::from_ms(1_200_000),
        inputs_limit: MAX_INPUTS,
        events_limit: EVENTS_MAX,
        trace_limit: MAX_TRACE_BYTES,
        media: media(shape),
        members: shape.members.map(|members| TokenOptions {
            private: members.private,
            requires_encryption: members.requires_encryption,
        }),
        encrypted: shape.encrypted,
        lowered_limits: shape.limits.clone(),
        ..Options::default()
    }
}

/// Returns the medium of every chunkserver volume.
fn media(shape: &Shape) -> BTreeMap<(String, u16), Medium> {
    let volume_media = |(i, server): (usize, &ServerShape)| {
        let media: Vec<Medium> = server.media.clone();
        (0..).zip(media).map(move |(volume, medium)| ((server_name(i), volume), medium))
    };
    shape.servers.iter().enumerate().flat_map(volume_media).collect()
}

/// Returns the behavior of a shape's disks while no fault is active.
pub(crate) fn disk(shape: &Shape) -> DiskFaults {
    DiskFaults { slow_factor: shape.disk_slow_factor, ..DiskFaults::default() }
}

/// Returns the host of the client with this index.
fn client_host(shape: &Shape, index: usize) -> Host {
    shape.client_hosts.iter().cycle().nth(index).map_or_else(Host::default, |host| Host {
        names: host.servers.iter().copied().map(server_name).collect(),
        has_local_writes: host.local_writes,
    })
}

fn link(shape: &Shape) -> Link {
    Link { latency_us: shape.latency_us, jitter_us: shape.jitter_us, ..Link::default() }
}

impl Cluster {
    /// Starts the masters, chunkservers and clients, without waiting until they are ready.
    pub async fn start(world: &World, shape: &Shape) -> Cluster {
        start_masters(world, shape, &shape.master).await;
        let masters: Vec<String> = (0..shape.masters).map(master_name).collect();
        for (i, server) in shape.servers.iter().enumerate() {
            let config = shape.chunkserver.clone();
            world.start_chunkserver(&server_name(i), &server.rack, server.volumes, config, &masters);
        }
        let client = |i| {
            world.start_client_on(
                client_host(shape, i),
                &client_name(i),
                shape.client.clone(),
                root(),
                &masters,
            )
        };
        let clients = (0..shape.clients).map(client).collect();
        let shared = Arc::new(Mutex::new(SharedState::default()));
        roles::watch_grants(world, shared.clone());
        chunk_history::watch(world, shared.clone());
        master_history::watch_removed_segments(world, shared.clone());
        Cluster {
            world: world.clone(),
            shape: Arc::new(shape.clone()),
            clients,
            link: link(shape),
            changes: ServerChanges::watch(world),
            committed_log: CommittedLog::default(),
            requested_classes: RequestedClasses::default(),
            injected: Injected::default(),
            exemptions: Exemptions::default(),
            max_in_flight: Arc::default(),
            shared,
        }
    }

    /// Waits until the master is serving and all chunkservers are connected to it. Returns false on timeout.
    pub async fn until_ready(&self, within: Span) -> bool {
        let Some(client) = self.clients.first() else { return false };
        let start = self.world.now();
        while self.world.now().since(start) < within {
            if let Some(Ok(status)) = self.world.within(REQUEST_TIMEOUT, health::status(client)).await
                && !status.starting
                && status.servers.iter().filter(|s| s.live && s.connected).count() == self.server_count()
            {
                return true;
            }
            self.world.sleep(Span::from_ms(50)).await;
        }
        false
    }

    /// Names of the chunkservers, except those that are permanently lost.
    pub fn server_names(&self) -> Vec<String> {
        let mut names = self.all_server_names();
        names.retain(|name| !self.is_lost(name));
        names
    }

    /// Returns the number of chunkservers, including those that joined later and excluding lost ones.
    pub fn server_count(&self) -> usize {
        self.started_servers() - self.lost_servers()
    }

    /// Names of all chunkservers that were ever started.
    pub(crate) fn all_server_names(&self) -> Vec<String> {
        (0..self.started_servers()).map(server_name).collect()
    }

    /// Returns the number of chunkservers that were ever started.
    pub(crate) fn started_servers(&self) -> usize {
        self.shape.servers.len() + lock(&self.shared).joined.len()
    }

    /// Starts another chunkserver, with one blank volume.
    pub fn add_server(&self, rack: &str) {
        let i = self.started_servers();
        lock(&self.shared).joined.push(rack.to_owned());
        let config = self.shape.chunkserver.clone();
        self.world.start_chunkserver(&server_name(i), rack, 1, config, &self.masters());
    }

    /// Builds the state machine that a chunkserver would have if it started now with `config`.
    pub(crate) fn new_chunkserver(
        &self,
        name: &str,
        params: &ProcessParams,
        config: &ChunkserverConfig,
    ) -> Chunkserver {
        let masters = self.masters().iter().map(|name| Address::new(name)).collect();
        let config = config.clone();
        Chunkserver::new(params.chunkserver("", self.volumes(name), config, masters))
    }

    /// Starts a client for an unprivileged user. No fault targets it.
    pub fn start_unprivileged_client(&self, identity: Identity) -> ClientHandle {
        self.world.start_client("stranger", self.shape.client.clone(), identity, &self.masters())
    }

    /// Starts a client for readers that follow growing files. No fault targets it.
    pub fn start_follower(&self) -> ClientHandle {
        let identity = Identity { user: "root".into(), groups: Vec::new() };
        self.world.start_client_on(
            client_host(&self.shape, 0),
            "follower",
            self.shape.client.clone(),
            identity,
            &self.masters(),
        )
    }

    /// Starts a client for a mount. Partitions and faults that affect all nodes affect it too.
    pub(crate) fn start_host(&self, name: &str, identity: Identity) -> ClientHandle {
        let host = client_host(&self.shape, self.shape.clients + lock(&self.shared).hosts.len());
        lock(&self.shared).hosts.push(name.to_owned());
        self.world.start_client_on(host, name, self.shape.client.clone(), identity, &self.masters())
    }

    /// Names of the chunkservers in a rack.
    pub fn servers_of_rack(&self, rack: &str) -> Vec<String> {
        let servers = self.server_racks().into_iter();
        servers.filter(|(_, server_rack)| server_rack == rack).map(|(server, _)| server).collect()
    }

    /// The racks that have chunkservers now.
    pub(crate) fn racks(&self) -> BTreeSet<String> {
        self.server_racks().into_iter().map(|(_, rack)| rack).collect()
    }

    /// Each chunkserver that is not lost, with its current rack.
    pub(crate) fn server_racks(&self) -> Vec<(String, String)> {
        let shape_racks = self.shape.servers.iter().map(|server| server.rack.clone());
        let initial: Vec<String> = shape_racks.chain(lock(&self.shared).joined.iter().cloned()).collect();
        let servers =
            self.all_server_names().into_iter().zip(initial).filter(|(name, _)| !self.is_lost(name));
        let current = |(name, rack): (String, String)| {
            let rack = self.changed_rack(&name).unwrap_or(rack);
            (name, rack)
        };
        servers.map(current).collect()
    }

    /// Returns the rack that one of the initial servers started in.
    pub(crate) fn rack_of(&self, server: &str) -> Option<&str> {
        let entry = self.shape.servers.iter().enumerate().find(|(i, _)| server_name(*i) == server);
        entry.map(|(_, shape)| shape.rack.as_str())
    }

    /// Names of all nodes: the masters, then chunkservers, then clients.
    pub fn node_names(&self) -> Vec<String> {
        let clients = (0..self.shape.clients).map(client_name).chain(lock(&self.shared).hosts.clone());
        self.masters().into_iter().chain(self.server_names()).chain(clients).collect()
    }

    /// Returns the medium of a node's volume.
    pub(crate) fn medium(&self, node: &str, volume: u16) -> Medium {
        let server = server_number(node).and_then(|number| self.shape.servers.get(number));
        server.and_then(|server| server.media.get(usize::from(volume)).copied()).unwrap_or(Medium::Hdd)
    }

    /// Returns a node's volumes that survive a power loss.
    pub(crate) fn disks(&self, node: &str) -> impl Iterator<Item = u16> {
        (0..self.volumes(node)).filter(move |volume| self.medium(node, *volume) != Medium::Ram)
    }

    /// Returns the number of a node's volumes.
    pub fn volumes(&self, node: &str) -> u16 {
        match server_number(node) {
            Some(i) if i >= self.started_servers() => 0,
            Some(i) => self.shape.servers.get(i).map_or(1, |s| s.volumes),
            None => u16::from(is_master(node)),
        }
    }
}

/// Locks a mutex and ignores poisoning, because the panic that caused it already fails the run.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the superuser's identity.
pub fn root() -> Identity {
    Identity { user: "root".into(), groups: vec!["root".into()] }
}

/// The name of chunkserver `i`.
pub fn server_name(i: usize) -> String {
    format!("cs{i}")
}

/// The name of client `i`.
pub fn client_name(i: usize) -> String {
    format!("client{i}")
}

/// Returns whether a chunkserver has just started and has not yet read its server id from its volumes.
pub(crate) fn is_new(server: &Chunkserver) -> bool {
    server.server().0 == 0
}

fn server_number(node: &str) -> Option<usize> {
    node.strip_prefix("cs")?.parse().ok()
}
