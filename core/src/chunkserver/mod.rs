//! The chunkserver state machine. It stores replicas on volumes, takes part in write pipelines, serves reads,
//! executes the master's orders, scrubs its data and sends block reports. It knows only chunks, never files.
//!
//! Comments cite the safety rules of `docs/internals/chunk-protocol.md` by number.

mod decode;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod journal;
mod machine;
mod master;
mod orders;
mod out;
mod replica;
mod start;
mod stream;
mod upkeep;
mod volume;

#[cfg(test)]
mod tests;

pub use self::replica::sidecar;
pub use self::upkeep::glance::Glance;
pub use self::volume::identity::server_of;
pub use self::volume::names::{IDENTITY as VOLUME_IDENTITY, chunk_path};

use alloc::string::String;
use alloc::vec::Vec;

use self::replica::{read, replicas, tables};
use crate::code::Adder;
use crate::config::ChunkserverConfig;
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClusterId, Durability, ProcessId, ServerId, VolumeId,
};
use crate::message::{Medium, ReplicaState};
use crate::rng::Rng;
use crate::stats::Metrics;
use crate::time::Time;

/// The parameters of a chunkserver. All other state is read from its volumes.
#[derive(Clone, Debug)]
pub struct ChunkserverSetup {
    pub config: ChunkserverConfig,
    /// Seeds all random choices: the ids of a new server and of blank volumes, and delays.
    pub seed: u64,
    /// Identifies the current boot of the machine.
    pub boot: BootId,
    /// Identifies the current process.
    pub process: ProcessId,
    /// The address at which other nodes reach this server.
    pub address: Address,
    pub rack: String,
    /// The configured master addresses.
    pub masters: Vec<Address>,
    /// Number of data directories.
    pub volumes: u16,
    /// The paths of the data directories, for display only. May be empty.
    pub paths: Vec<String>,
    /// The storage medium of each data directory, if known.
    pub media: Vec<Option<Medium>>,
    /// The server id in this server's certificate. Blank volumes are formatted with it.
    pub certified: Option<ServerId>,
    /// Require access tokens even if the master does not.
    pub closed: bool,
}

/// A call from the hosting process.
#[derive(Clone, Debug, PartialEq, Hash, serde::Serialize, serde::Deserialize)]
pub enum ChunkserverCall {
    /// Returns [`ChunkserverCallReply::Metrics`].
    Metrics,
    /// Syncs the journals and halts cleanly, without fencing any replica. Has no reply.
    Shutdown,
}

/// The reply to a [`ChunkserverCall`].
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum ChunkserverCallReply {
    Metrics {
        metrics: Metrics,
        /// `Ok` if the server is registered and serving, otherwise the reason why it is not.
        ready: Result<(), String>,
    },
}

/// The chunkserver state machine.
#[derive(Clone, Debug)]
pub struct Chunkserver {
    setup: ChunkserverSetup,
    rng: Rng,
    adder: Adder,
    /// The time of the input being handled.
    now: Time,
    started: bool,
    stopping: bool,
    next_housekeeping: Time,
    out: out::Out,
    /// 0 until the volumes' identities are read.
    server: ServerId,
    /// 0 until learned from a volume or from the master.
    cluster: ClusterId,
    volumes: Vec<volume::Volume>,
    replicas: replicas::Replicas,
    tables: tables::Tables,
    reads: read::Reads,
    decodes: decode::Decodes,
    openings: stream::Openings,
    orders: orders::Orders,
    upkeep: upkeep::Upkeep,
    master: master::Dealings,
    start: start::Starting,
    generation: u64,
    next_key: u64,
}

/// The state of one replica, for checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaView {
    pub chunk: ChunkId,
    pub version: ChunkVersion,
    pub state: ReplicaState,
    /// The number of bytes received.
    pub staged: u64,
    /// The acknowledged (READY) length, or the sealed length.
    pub ready: u64,
    /// The length known to be committed. For a sealed replica, its full length.
    pub committed: u64,
    /// The length that may have been reported to other nodes. For a sealed replica, its full length. It is 0
    /// for an unsealed replica without a stream while a job for the chunk is running.
    pub promised: u64,
    /// The fenced version at which the replica voted.
    pub fence: Option<ChunkVersion>,
    /// Whether the acknowledged bytes would survive a power loss.
    pub is_durable: bool,
    /// Whether the replica's files are being replaced or moved to the quarantine.
    pub is_moving: bool,
    /// CRC32 of a sealed replica.
    pub crc: u32,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The volume's index on this server.
    pub volume_index: u16,
}

/// A replica that has a stream, for checkers that run after every change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenReplica {
    pub chunk: ChunkId,
    pub version: ChunkVersion,
    pub state: ReplicaState,
    /// The length known to be committed.
    pub committed: u64,
}

impl Chunkserver {
    /// Creates a chunkserver, which starts recovering its volumes on its first input.
    pub fn new(setup: ChunkserverSetup) -> Chunkserver {
        let volumes = (0..setup.volumes).map(|_| volume::Volume::starting()).collect();
        // The seed may be the same after a restart, so mix in the process id to avoid generating the same ids
        // again.
        let rng = Rng::stream(setup.seed ^ setup.process.0.rotate_left(17), "chunkserver");
        Chunkserver {
            rng,
            adder: Adder::PLAIN,
            now: Time::ZERO,
            started: false,
            stopping: false,
            next_housekeeping: Time::ZERO,
            out: out::Out::default(),
            server: ServerId(0),
            cluster: ClusterId(0),
            volumes,
            replicas: replicas::Replicas::default(),
            tables: tables::Tables::default(),
            reads: read::Reads::default(),
            decodes: decode::Decodes::default(),
            openings: stream::Openings::default(),
            orders: orders::Orders::default(),
            upkeep: upkeep::Upkeep::new(setup.volumes),
            master: master::Dealings::new(setup.masters.clone()),
            start: start::Starting::default(),
            generation: 0,
            next_key: 0,
            setup,
        }
    }

    /// Sets a faster implementation of the erasure-coding arithmetic.
    pub fn with_adder(self, adder: Adder) -> Chunkserver {
        Chunkserver { adder, ..self }
    }

    /// Returns whether all volumes are ready and the server is registered with a master.
    pub fn is_ready(&self) -> bool {
        self.volumes.iter().all(volume::Volume::is_ready) && self.master.session.id().is_some()
    }

    /// Returns whether every volume has either recovered or failed.
    pub fn has_recovered(&self) -> bool {
        self.started && self.start.has_recovered()
    }

    /// Returns the cluster that the volumes belong to, or 0 if that is not known yet.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the server id, or 0 before the volumes' identities are read.
    pub fn server(&self) -> ServerId {
        self.server
    }

    /// Returns all replicas, ordered by chunk id.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> + '_ {
        self.replicas.iter().map(|(chunk, replica)| self.view(*chunk, replica))
    }

    /// Returns this server's replica of a chunk.
    pub fn replica(&self, chunk: ChunkId) -> Option<ReplicaView> {
        Some(self.view(chunk, self.replicas.get(&chunk)?))
    }

    /// Returns the replicas that have a stream. The cost does not depend on the total number of replicas.
    pub fn open_replicas(&self) -> impl Iterator<Item = OpenReplica> + '_ {
        self.openings.open.iter().filter_map(|chunk| {
            let replica = self.replicas.get(chunk)?;
            let stream = replica.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
            let committed = stream.map_or(0, |stream| stream.committed);
            Some(OpenReplica { chunk: *chunk, version: replica.version, state: replica.state, committed })
        })
    }

    fn view(&self, chunk: ChunkId, r: &replica::Replica) -> ReplicaView {
        let stream = r.unsealed.as_ref().and_then(|u| u.stream.as_ref());
        let committed = if r.unsealed.is_none() { r.length } else { stream.map_or(0, |s| s.committed) };
        let fence = r.unsealed.as_ref().filter(|u| u.fence_logged).and_then(|u| u.fence);
        // While a job is running, the latest bytes that it added may not be acknowledged yet.
        let settling = r.unsealed.is_some() && self.orders.jobs.is_running(chunk);
        let promised = match (stream, &r.unsealed) {
            (Some(stream), Some(unsealed)) => stream.ends[usize::from(unsealed.position)],
            _ if settling => 0,
            _ => r.length,
        };
        ReplicaView {
            chunk,
            version: r.version,
            state: r.state,
            staged: r.staged(),
            ready: r.length,
            committed,
            promised,
            fence,
            is_durable: match &r.unsealed {
                Some(unsealed) => unsealed.grant.durability == Durability::Sync,
                None => !r.stored.is_at_risk(),
            },
            is_moving: self.orders.jobs.get(chunk).is_some_and(|task| task.is_moving()),
            crc: r.crc,
            volume: self.volume(r.volume).identity.volume,
            volume_index: r.volume,
        }
    }

    /// Returns how often damage was found since startup.
    pub fn damage_found(&self) -> u64 {
        self.upkeep.damage_found
    }

    /// Returns the index of each failed volume and the reason for its failure.
    pub fn failed_volumes(&self) -> impl Iterator<Item = (u16, &str)> {
        (0..).zip(&self.volumes).filter_map(|(index, volume)| match &volume.state {
            volume::VolumeState::Failed(why) => Some((index, why.as_str())),
            _ => None,
        })
    }

    /// Returns the number of journals found damaged at startup.
    pub fn damaged_journals(&self) -> u64 {
        self.upkeep.damaged_journals
    }

    /// Returns the number of replicas made durable after being sealed in the page cache.
    pub fn flushed(&self) -> u64 {
        self.upkeep.flushed
    }

    /// Returns the number of replicas quarantined because another volume held an equal or better one.
    pub fn second_replicas(&self) -> u64 {
        self.start.duplicates.found()
    }

    /// Returns whether no journal has queued or in-flight records, so that every requested sync has
    /// completed.
    pub fn is_journaled(&self) -> bool {
        self.volumes.iter().all(|volume| volume.journal.is_quiet())
    }

    /// Returns the size of each in-memory table, so that tests can check that none grows without bound.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = Vec::from([
            ("replicas", self.replicas.len()),
            ("open replicas", self.openings.open.len()),
            ("tombstones", self.openings.tombstones.len()),
            ("tails", self.openings.tails.len()),
            ("orders", self.orders.jobs.len()),
            ("reads of other servers", self.orders.pulls.len()),
            ("reads", self.reads.len()),
            ("readers", self.reads.readers()),
            ("block checksums", self.tables.len()),
            ("checks", self.upkeep.scrubs.checks()),
            ("scrubs that have ended", self.ended_scrubs()),
            ("changes", self.upkeep.reports.changed()),
            ("quarantine", self.orders.purges.len()),
            ("lesser replicas", self.start.duplicates.len()),
        ]);
        sizes.extend(self.master.guard.table_sizes());
        sizes.extend(self.decodes.table_sizes());
        sizes
    }

    fn next_generation(&mut self) -> u64 {
        self.generation += 1;
        self.generation
    }

    /// Gives a replica a new generation before its files change, which invalidates in-flight disk operations
    /// on it.
    fn renew(&mut self, chunk: ChunkId) {
        let generation = self.next_generation();
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            replica.generation = generation;
        }
        self.touch(chunk);
    }
}
