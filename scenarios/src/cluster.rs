//! A cluster in a simulated world: starts the nodes that a shape describes, resolves fault targets by role,
//! and offers queries for checkers and tests.

mod exemptions;
mod lasting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::config::ChunkserverConfig;
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::{Address, BootId, ChunkId, ChunkUuid, ClusterId};
use cairn_core::log::{FileHeader, HEADER_BYTES, Scan};
use cairn_core::master::{Master, segment_index};
use cairn_core::message::{Grant, Identity, Medium};
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, DiskFaults, Link, Members, Options, ProcessParams, World};

pub(crate) use self::exemptions::Exemptions;
use crate::checker::changes::Changes;
use crate::checker::classes::RequestedClasses;
use crate::checker::committed::Decided;
use crate::checker::grants::granted;
use crate::checker::health;
use crate::masters::{Records, found, is_master, master_name, read_segments};
use crate::nemesis::{Injected, Target};
use crate::shape::{ServerShape, Shape};

/// The first master's name and address.
pub const MASTER: &str = "master";

/// Timeout for a checker's requests.
pub(crate) const REQUEST_TIMEOUT: Span = Span::from_ms(30_000);

/// Maximum number of inputs in a run. It is far above what any run needs, so exceeding it indicates unbounded
/// growth.
const MAX_INPUTS: u64 = 20_000_000;

/// Maximum number of pending messages, disk operations and timers.
const EVENTS_MAX: usize = 1_000_000;

/// Maximum size of a recorded trace, in bytes.
const MAX_TRACE_BYTES: usize = 4 << 30;

/// The location of a file: server, volume and path.
pub(crate) type Place = (String, u16, String);

/// A running cluster.
#[derive(Clone)]
pub struct Cluster {
    pub world: World,
    /// The cluster's topology and settings.
    pub shape: Arc<Shape>,
    pub clients: Vec<ClientHandle>,
    pub(crate) link: Link,
    /// Change tracking for the chunkserver checkers.
    pub(crate) changes: Changes,
    /// What the Raft group has committed.
    pub(crate) decided: Decided,
    /// The storage classes that operators have requested.
    pub(crate) said: RequestedClasses,
    pub(crate) injected: Injected,
    pub(crate) exemptions: Exemptions,
    memory: Arc<Mutex<Memory>>,
}

#[derive(Default)]
struct Memory {
    last_grant: Option<Grant>,
    primaries: BTreeMap<ChunkId, String>,
    cued: Option<String>,
    cued_chunk: Option<ChunkId>,
    power_cuts: BTreeMap<String, Time>,
    disk_errors: BTreeSet<String>,
    /// When each node's clock last jumped ahead.
    jumps: BTreeMap<String, Time>,
    /// Each volume's latest journal and the boot in which it was created. The journal has no holes as long as
    /// that boot lasts.
    journal_boots: BTreeMap<(String, u16), (Arc<str>, BootId)>,
    /// When a bit near the end of a node's journal was flipped, and the boot during which that can be
    /// distinguished from a torn write.
    torn_journals: BTreeMap<String, (Time, Option<BootId>)>,
    struck: bool,
    /// The racks of the servers that joined later.
    joined: Vec<String>,
    /// Clients that serve mounts.
    hosts: Vec<String>,
    /// Operation log records that a master has removed because a checkpoint covers them.
    removed_log: Records,
    /// Masters that an operator has abandoned by forcing the cluster to continue without them.
    given_up: BTreeSet<String>,
    /// The runs of `--accept-backup` that the abandoned masters may still reject or overrule.
    undecided_restores: usize,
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
        members: shape.members.map(|members| Members { private: members.private }),
        ..Options::default()
    }
}

/// Returns the medium of every chunkserver volume.
fn media(shape: &Shape) -> BTreeMap<(String, u16), Medium> {
    let of = |(i, server): (usize, &ServerShape)| {
        let media: Vec<Medium> = server.media.clone();
        (0..).zip(media).map(move |(volume, medium)| ((server_name(i), volume), medium))
    };
    shape.servers.iter().enumerate().flat_map(of).collect()
}

/// Returns the behavior of a shape's disks while no fault is active.
pub(crate) fn disk(shape: &Shape) -> DiskFaults {
    DiskFaults { slow_factor: shape.disk_slow_factor, ..DiskFaults::default() }
}

fn link(shape: &Shape) -> Link {
    Link { latency_us: shape.latency_us, jitter_us: shape.jitter_us, ..Link::default() }
}

impl Cluster {
    /// Starts the masters, chunkservers and clients, without waiting until they are ready.
    pub async fn start(world: &World, shape: &Shape) -> Cluster {
        found(world, shape, &shape.master).await;
        let masters: Vec<String> = (0..shape.masters).map(master_name).collect();
        for (i, server) in shape.servers.iter().enumerate() {
            let config = shape.chunkserver.clone();
            world.start_chunkserver(&server_name(i), &server.rack, server.volumes, config, &masters);
        }
        let client = |i| world.start_client(&client_name(i), shape.client.clone(), root(), &masters);
        let clients = (0..shape.clients).map(client).collect();
        let memory = Arc::new(Mutex::new(Memory::default()));
        let seen = memory.clone();
        world.observe_messages(move |_, _, _, message| {
            if let Some(grant) = granted(message) {
                let mut seen = lock(&seen);
                if let Some(primary) = grant.addresses.first() {
                    seen.primaries.insert(grant.chunk, primary.0.to_string());
                }
                seen.last_grant = Some(grant.clone());
            }
        });
        let (seen, disks) = (memory.clone(), world.clone());
        world.observe_disks(move |_, node, request| match request {
            DiskRequest::Remove(path) if is_master(node) && is_log_segment(&path.name) => {
                // A later leader may have replaced this segment's records in any later segment, and may still
                // replace those that are not applied.
                let applied = disks.inspect(node, Master::applied_index).unwrap_or(0);
                let mut segments = log_segments(&disks, node);
                segments.retain(|(name, _)| name.as_str() >= &*path.name);
                let later = segments.iter().find(|(name, _)| name.as_str() > &*path.name);
                let next = later.and_then(|(name, _)| segment_index(name)).unwrap_or(u64::MAX);
                let (mut records, complete_from) = read_segments(&disks, node, &segments);
                records.split_off(&next.min(applied + 1));
                let removed = &mut lock(&seen).removed_log;
                for (index, record) in records {
                    if index >= complete_from || !removed.contains_key(&index) {
                        removed.insert(index, record);
                    }
                }
            }
            _ => {}
        });
        Cluster {
            world: world.clone(),
            shape: Arc::new(shape.clone()),
            clients,
            link: link(shape),
            changes: Changes::watch(world),
            decided: Decided::default(),
            said: RequestedClasses::default(),
            injected: Injected::default(),
            exemptions: Exemptions::default(),
            memory,
        }
    }

    /// Returns the log records that may no longer be on any master's disk.
    pub(crate) fn removed_log(&self) -> Records {
        lock(&self.memory).removed_log.clone()
    }

    /// Records that an operator forced the cluster to continue without these masters.
    pub(crate) fn record_abandoned_masters(&self, masters: &[String]) {
        lock(&self.memory).given_up.extend(masters.iter().cloned());
    }

    /// Runs `decide`, which finds out which side of an `--accept-backup` survives, in the background.
    pub(crate) fn decide_restore(&self, decide: impl Future<Output = ()> + Send + 'static) {
        let memory = self.memory.clone();
        lock(&memory).undecided_restores += 1;
        self.world.spawn(async move {
            decide.await;
            lock(&memory).undecided_restores -= 1;
        });
    }

    pub(crate) fn is_restore_undecided(&self) -> bool {
        lock(&self.memory).undecided_restores > 0
    }

    pub(crate) fn is_abandoned(&self, master: &str) -> bool {
        lock(&self.memory).given_up.contains(master)
    }

    /// Returns the masters that were abandoned since the last call.
    pub(crate) fn take_abandoned_masters(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.memory).given_up)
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
        self.shape.servers.len() + lock(&self.memory).joined.len()
    }

    /// Starts another chunkserver, with one blank volume.
    pub fn add_server(&self, rack: &str) {
        let i = self.started_servers();
        lock(&self.memory).joined.push(rack.to_owned());
        let config = self.shape.chunkserver.clone();
        self.world.start_chunkserver(&server_name(i), rack, 1, config, &self.masters());
    }

    /// Builds the state machine that a chunkserver would have if it started now with `config`.
    pub(crate) fn process(
        &self,
        name: &str,
        birth: &ProcessParams,
        config: &ChunkserverConfig,
    ) -> Chunkserver {
        let masters = self.masters().iter().map(|name| Address::new(name)).collect();
        let config = config.clone();
        Chunkserver::new(birth.chunkserver("", self.volumes(name), config, masters))
    }

    /// Starts a client for an unprivileged user. No fault targets it.
    pub fn start_unprivileged_client(&self, identity: Identity) -> ClientHandle {
        self.world.start_client("stranger", self.shape.client.clone(), identity, &self.masters())
    }

    /// Starts a client for readers that follow growing files. No fault targets it.
    pub fn start_follower(&self) -> ClientHandle {
        let identity = Identity { user: "root".into(), groups: Vec::new() };
        self.world.start_client("follower", self.shape.client.clone(), identity, &self.masters())
    }

    /// Starts a client for a mount. Partitions and faults that affect all nodes affect it too.
    pub(crate) fn start_host(&self, name: &str, identity: Identity) -> ClientHandle {
        lock(&self.memory).hosts.push(name.to_owned());
        self.world.start_client(name, self.shape.client.clone(), identity, &self.masters())
    }

    /// Names of the chunkservers in a rack.
    pub fn servers_of_rack(&self, rack: &str) -> Vec<String> {
        let servers = self.server_racks().into_iter();
        servers.filter(|(_, its)| its == rack).map(|(server, _)| server).collect()
    }

    /// The racks that have chunkservers now.
    pub(crate) fn racks(&self) -> BTreeSet<String> {
        self.server_racks().into_iter().map(|(_, rack)| rack).collect()
    }

    /// Each chunkserver that is not lost, with its current rack.
    pub(crate) fn server_racks(&self) -> Vec<(String, String)> {
        let first = self.shape.servers.iter().map(|server| server.rack.clone());
        let initial: Vec<String> = first.chain(lock(&self.memory).joined.iter().cloned()).collect();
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
        let place = self.shape.servers.iter().enumerate().find(|(i, _)| server_name(*i) == server);
        place.map(|(_, shape)| shape.rack.as_str())
    }

    /// Names of all nodes: the masters, then chunkservers, then clients.
    pub fn node_names(&self) -> Vec<String> {
        let clients = (0..self.shape.clients).map(client_name).chain(lock(&self.memory).hosts.clone());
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

    /// Returns the grant that was most recently sent to a client.
    pub fn last_grant(&self) -> Option<Grant> {
        lock(&self.memory).last_grant.clone()
    }

    /// Returns the node that currently has the role, or the first chunkserver if none has.
    pub fn resolve(&self, target: &Target) -> String {
        self.find(target).unwrap_or_else(|| server_name(0))
    }

    /// Returns the chunks of the file at `path` and of uploads to that path, in the order they were granted.
    fn chunks_at(&self, path: &str) -> Vec<ChunkId> {
        let is_it = |found: Option<String>| {
            found.is_some_and(|found| {
                found == path || found.strip_prefix(path).is_some_and(|rest| rest.starts_with(" ("))
            })
        };
        let chunks = self.catalog(|catalog| {
            let all = catalog.chunks_after(None).map(|(chunk, _)| chunk);
            all.filter(|chunk| is_it(catalog.chunk_path(*chunk))).collect()
        });
        chunks.unwrap_or_default()
    }

    /// Returns the node that currently has the role, or `None` if the file or replica that defines the role
    /// does not exist.
    pub fn find(&self, target: &Target) -> Option<String> {
        let member = |place: usize| {
            let grant = self.last_grant();
            let mut addresses = grant.map(|g| g.addresses).unwrap_or_default();
            // A master that has just started may not know a replica's address yet.
            addresses.retain(|a| self.volumes(&a.0) > 0);
            let place = place.min(addresses.len().saturating_sub(1));
            addresses.get(place).map_or_else(|| server_name(0), |a| a.0.to_string())
        };
        Some(match target {
            Target::Master => self.leader(),
            Target::MasterAt(i) => master_name(i % self.shape.masters),
            Target::Server(i) => server_name(i % self.shape.servers.len().max(1)),
            Target::Client(i) => client_name(i % self.shape.clients.max(1)),
            Target::Primary => member(0),
            Target::Cued => lock(&self.memory).cued.clone().unwrap_or_else(|| server_name(0)),
            Target::Member(place) => member(*place),
            Target::PrimaryOf(path) => {
                let chunks = self.chunks_at(path);
                let memory = lock(&self.memory);
                chunks.iter().rev().find_map(|chunk| memory.primaries.get(chunk).cloned())?
            }
            Target::Holder { path, chunk, place } => {
                let chunks = self.chunks_at(path);
                let wanted = chunk.map_or_else(|| chunks.last(), |i| chunks.get(i)).copied()?;
                let holds = |server: &String| self.chunks_on(server).contains(&wanted);
                let holders: Vec<String> = self.server_names().into_iter().filter(holds).collect();
                holders.get((*place).min(holders.len().checked_sub(1)?)).cloned()?
            }
        })
    }

    /// All chunk files in use on a server: `(volume, path, length, chunk)`.
    pub fn chunk_files(&self, server: &str) -> Vec<(u16, String, u64, ChunkId)> {
        let mut found = Vec::new();
        for volume in 0..self.volumes(server) {
            for (path, length) in self.world.files_where(server, volume, |path| !path.ends_with(SIDECAR)) {
                if let Some(chunk) = chunk_of(&path) {
                    found.push((volume, path, length, chunk));
                }
            }
        }
        found
    }

    /// The chunks of which a server has files in use.
    pub(crate) fn chunks_on(&self, server: &str) -> BTreeSet<ChunkId> {
        self.chunk_files(server).into_iter().map(|(.., chunk)| chunk).collect()
    }

    /// Where each chunk has files in use: `(server, volume, path)`.
    pub(crate) fn places(&self) -> BTreeMap<ChunkId, Vec<Place>> {
        let mut places: BTreeMap<ChunkId, Vec<Place>> = BTreeMap::new();
        for server in self.server_names() {
            for (volume, path, _, chunk) in self.chunk_files(&server) {
                places.entry(chunk).or_default().push((server.clone(), volume, path));
            }
        }
        places
    }

    pub(crate) fn record_power_cut(&self, node: &str) {
        lock(&self.memory).power_cuts.insert(node.to_owned(), self.world.now());
    }

    /// Returns the time of a node's last injected power loss.
    pub(crate) fn power_cut_at(&self, node: &str) -> Option<Time> {
        lock(&self.memory).power_cuts.get(node).copied()
    }

    /// Records the node and chunk of a cue. A cue without a chunk leaves the previous chunk in place.
    pub(crate) fn record_cue(&self, node: String, chunk: Option<ChunkId>) {
        let mut memory = lock(&self.memory);
        memory.cued = Some(node);
        memory.cued_chunk = chunk.or(memory.cued_chunk);
    }

    /// Returns the chunk of the last cue that a fault waited for.
    pub(crate) fn cued_chunk(&self) -> Option<ChunkId> {
        lock(&self.memory).cued_chunk
    }

    pub(crate) fn record_disk_errors(&self, node: &str) {
        lock(&self.memory).disk_errors.insert(node.to_owned());
    }

    pub(crate) fn record_clock_jump(&self, node: &str) {
        lock(&self.memory).jumps.insert(node.to_owned(), self.world.now());
    }

    /// Returns when a fault last set any master's clock ahead.
    pub(crate) fn masters_jumped_at(&self) -> Option<Time> {
        lock(&self.memory).jumps.iter().filter(|(node, _)| is_master(node)).map(|(_, at)| *at).max()
    }

    /// Records that a node has given a new journal its final name.
    pub(crate) fn record_new_journal(&self, node: &str, path: &DiskPath) {
        let boot = self.world.boot(node);
        let begun = (path.name.clone(), boot);
        lock(&self.memory).journal_boots.insert((node.to_owned(), path.volume), begun);
    }

    /// Returns the boot in which a journal was created, if it is its volume's latest.
    pub(crate) fn journal_boot(&self, node: &str, volume: u16, path: &str) -> Option<BootId> {
        let memory = lock(&self.memory);
        let (latest, boot) = memory.journal_boots.get(&(node.to_owned(), volume))?;
        (**latest == *path).then_some(*boot)
    }

    /// Records a bit flip near the end of a node's journal. `holed` means that the result differs from
    /// anything that a process crash can leave.
    pub(crate) fn record_torn_journal(&self, node: &str, volume: u16, path: &str, holed: bool) {
        let boot = self.journal_boot(node, volume, path).filter(|_| holed);
        let now = self.world.now();
        let torn = &mut lock(&self.memory).torn_journals;
        let boot = if torn.get(node).is_some_and(|(_, boot)| boot.is_none()) { None } else { boot };
        torn.insert(node.to_owned(), (now, boot));
    }

    pub(crate) fn record_injection(&self) {
        lock(&self.memory).struck = true;
    }

    /// Returns whether any fault has been injected yet.
    pub(crate) fn any_fault_injected(&self) -> bool {
        lock(&self.memory).struck
    }

    pub(crate) fn disk_errors(&self) -> BTreeSet<String> {
        lock(&self.memory).disk_errors.clone()
    }
}

/// Locks a mutex and ignores poisoning, because the panic that caused it already fails the run.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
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

/// Returns the path of a chunk's data file within a volume.
pub fn chunk_path(cluster: ClusterId, chunk: ChunkId) -> String {
    let mut text = [0; 36];
    let uuid = ChunkUuid::new(cluster, chunk).encode(&mut text);
    ["chunks/", &uuid[34..], "/chunk-", uuid].concat()
}

/// Scans the records of a journal or an operation log segment. Returns `None` if the file is still being
/// created or its header is corrupt.
pub(crate) fn scan(file: &[u8]) -> Option<Scan> {
    let mut scan = Scan::new(FileHeader::decode(file).ok()?.first_index);
    scan.feed(file.get(HEADER_BYTES as usize..).unwrap_or_default());
    Some(scan)
}

/// Paths and lengths of the segments of a master's operation log, the oldest first: their names sort by their first index.
pub(crate) fn log_segments(world: &World, master: &str) -> Vec<(String, u64)> {
    let mut segments = world.files(master, 0);
    segments.retain(|(path, _)| is_log_segment(path));
    segments.sort();
    segments
}

/// Returns whether a chunkserver has just started and has not yet read its server id from its volumes.
pub(crate) fn is_new(server: &Chunkserver) -> bool {
    server.server().0 == 0
}

/// The suffix that turns a chunk file's path into its sidecar's path.
pub(crate) const SIDECAR: &str = ".meta";

/// The path of the sidecar of the chunk file at `path`.
pub(crate) fn sidecar(path: &str) -> String {
    format!("{path}{SIDECAR}")
}

/// Whether a path on the master's volume is a segment of its log.
pub(crate) fn is_log_segment(path: &str) -> bool {
    path.ends_with(".log")
}

/// Whether a path on a volume is a journal.
pub(crate) fn is_journal(path: &str) -> bool {
    path.starts_with("journal-")
}

/// Returns the chunk whose data file or sidecar is at `path`.
pub(crate) fn chunk_of_data_or_sidecar(path: &str) -> Option<ChunkId> {
    chunk_of(path.strip_suffix(SIDECAR).unwrap_or(path))
}

/// Returns the chunk that a file belongs to, in any directory: a rename may so far exist only in the page
/// cache.
pub(crate) fn chunk_of_any(path: &str) -> Option<ChunkId> {
    let (_, name) = path.rsplit_once('/')?;
    chunk_named(name.split_once('.').map_or(name, |(name, _)| name))
}

/// Returns whether a fault at `path` can harm a replica of `chunk`, as all but another chunk's files can.
pub(crate) fn may_affect(path: &str, chunk: ChunkId) -> bool {
    chunk_of_any(path).is_none_or(|other| other == chunk)
}

/// Returns whether `path` is in the quarantine directory.
pub(crate) fn is_quarantined(path: &str) -> bool {
    path.starts_with("quarantine/")
}

/// Returns whether `path` is a quarantined file that will be purged.
pub(crate) fn is_purged(path: &str) -> bool {
    is_quarantined(path) && !path.ends_with(".keep")
}

/// Returns the chunk whose sidecar is at `path`, if that sidecar will be purged.
pub(crate) fn purged_sidecar(path: &str) -> Option<ChunkId> {
    let is_sidecar = is_purged(path) && path.contains(SIDECAR);
    if is_sidecar { chunk_of_any(path) } else { None }
}

/// The chunk whose bytes are at `path` on a volume.
pub fn chunk_of(path: &str) -> Option<ChunkId> {
    let (_, name) = path.strip_prefix("chunks/")?.rsplit_once('/')?;
    chunk_named(name)
}

fn server_number(node: &str) -> Option<usize> {
    node.strip_prefix("cs")?.parse().ok()
}

fn chunk_named(name: &str) -> Option<ChunkId> {
    ChunkUuid::parse(name.strip_prefix("chunk-")?)?.parts().map(|(_, chunk)| chunk)
}
