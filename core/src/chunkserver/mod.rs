//! The chunkserver: replicas on volumes, the pipeline, copies, scrubbing, reports. It knows chunks, never files.
//!
//! Its folders are, from the ground up, `volume`, `replica` (what is kept, and reads of it), `stream` (bytes of an open chunk),
//! `journal`, `orders` (of the master, about one chunk each), `upkeep`, `master` (the conversation with it), `start`. Each rests on those
//! before it, and calls a later one where that has to go on. Rules are numbered as in `docs/internals/chunk-protocol.md`.
//! `decode` serves degraded reads on top of `replica`.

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

/// What a chunkserver is built from. The rest it reads from its volumes.
#[derive(Clone, Debug)]
pub struct ChunkserverSetup {
    /// Settings.
    pub config: ChunkserverConfig,
    /// For everything random: the ids of a blank server and of blank volumes, pauses.
    pub seed: u64,
    /// This boot of the machine.
    pub boot: BootId,
    /// This process.
    pub process: ProcessId,
    /// Where others can dial this server.
    pub address: Address,
    /// Its rack.
    pub rack: String,
    /// The masters.
    pub masters: Vec<Address>,
    /// Number of data directories.
    pub volumes: u16,
    /// Where these are, for people; empty if nobody needs to know.
    pub paths: Vec<String>,
    /// What each of them is made of, as far as that is known.
    pub media: Vec<Option<Medium>>,
    /// The id that the cluster's authority certified, for blank volumes to take on.
    pub certified: Option<ServerId>,
    /// Serve only who brings a token of the master, whatever that one says of others.
    pub closed: bool,
}

/// What the hosting process asks of a chunkserver.
#[derive(Clone, Debug, PartialEq, Hash, serde::Serialize, serde::Deserialize)]
pub enum ChunkserverCall {
    /// → [`ChunkserverCallReply::Metrics`]
    Metrics,
    /// Fence nothing, sync the journals, then halt without failure. → none
    Shutdown,
}

/// Its answers.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum ChunkserverCallReply {
    /// Figures.
    Metrics {
        /// Figures.
        metrics: Metrics,
        /// Whether it is registered and serves; else why not.
        ready: Result<(), String>,
    },
}

/// The machine.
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
    /// 0 until a volume or the master has told.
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

/// One replica, for checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaView {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// Its state.
    pub state: ReplicaState,
    /// Bytes that arrived.
    pub staged: u64,
    /// Bytes promised: READY, or sealed.
    pub ready: u64,
    /// Bytes known to be committed; of a sealed replica all.
    pub committed: u64,
    /// Bytes of which others may have been told that they are here; of a sealed replica all, of an unsealed one none while an
    /// order about it is being carried out.
    pub promised: u64,
    /// The fence under which it voted.
    pub fence: Option<ChunkVersion>,
    /// Whether a power cut takes nothing of what is promised.
    pub is_durable: bool,
    /// Whether its files are being replaced or moved away.
    pub is_moving: bool,
    /// CRC32 of a sealed replica.
    pub crc: u32,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The volume's number on this server.
    pub volume_index: u16,
}

/// A replica with a stream, for checkers that look at it after each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenReplica {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// Its state.
    pub state: ReplicaState,
    /// Bytes known to be committed.
    pub committed: u64,
}

impl Chunkserver {
    /// A chunkserver that will recover from its volumes, starting at its first wake.
    pub fn new(setup: ChunkserverSetup) -> Chunkserver {
        let volumes = (0..setup.volumes).map(|_| volume::Volume::starting()).collect();
        // A restarted process must not draw the ids of the one before it: the seed alone may be the same.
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

    /// The same, with a quicker way to add chunks up.
    pub fn with_adder(self, adder: Adder) -> Chunkserver {
        Chunkserver { adder, ..self }
    }

    /// Whether it recovered and is registered with a master.
    pub fn is_ready(&self) -> bool {
        self.volumes.iter().all(volume::Volume::is_ready) && self.master.session.id().is_some()
    }

    /// Whether all its volumes are recovered or failed.
    pub fn has_recovered(&self) -> bool {
        self.started && self.start.has_recovered()
    }

    /// The cluster that its volumes belong to; 0 before that is known.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Its id; 0 before the volumes' identities are read.
    pub fn server(&self) -> ServerId {
        self.server
    }

    /// Its replicas, in order of chunk ids.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> + '_ {
        self.replicas.iter().map(|(chunk, replica)| self.view(*chunk, replica))
    }

    /// Its replica of a chunk.
    pub fn replica(&self, chunk: ChunkId) -> Option<ReplicaView> {
        Some(self.view(chunk, self.replicas.get(&chunk)?))
    }

    /// Those with a stream: few, however many there are in all.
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
        // While an order is being carried out, what it took in last may not be promised yet.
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

    /// How often damage was found since the start.
    pub fn damage_found(&self) -> u64 {
        self.upkeep.damage_found
    }

    /// Which volumes are out of use, and why.
    pub fn failed_volumes(&self) -> impl Iterator<Item = (u16, &str)> {
        (0..).zip(&self.volumes).filter_map(|(index, volume)| match &volume.state {
            volume::VolumeState::Failed(why) => Some((index, why.as_str())),
            _ => None,
        })
    }

    /// How many journals were found damaged at the start of this process.
    pub fn damaged_journals(&self) -> u64 {
        self.upkeep.damaged_journals
    }

    /// How many replicas were made durable after they had been sealed in the page cache.
    pub fn flushed(&self) -> u64 {
        self.upkeep.flushed
    }

    /// How many replicas were moved away because a start found a better one, or an equal one, on another volume.
    pub fn second_replicas(&self) -> u64 {
        self.start.duplicates.found()
    }

    /// Whether nothing is on its way into its journals: what had to be on stable storage is.
    pub fn is_journaled(&self) -> bool {
        self.volumes.iter().all(|volume| volume.journal.is_quiet())
    }

    /// Entries of its tables: what must be bounded by what there is.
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

    /// The replica's files are about to change.
    fn renew(&mut self, chunk: ChunkId) {
        let generation = self.next_generation();
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            replica.generation = generation;
        }
        self.touch(chunk);
    }
}
