//! The master: the catalog, and the volatile state of who has what.
//!
//! Changes go one way: check → propose → durable → apply → reply. What is volatile is rebuilt from registrations and
//! reports after a start. Read `machine.rs` first.

mod access;
pub mod catalog;
mod chunks;
mod classes;
mod clock;
pub mod command;
mod compaction;
mod deletes;
mod diffs;
mod fingerprint;
pub mod levels;
mod loans;
mod log;
mod machine;
mod outlook;
mod raft;
mod requests;
mod roles;
mod servers;
mod snapshots;
mod stale;
mod status;
mod survey;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use self::access::Access;
use self::catalog::Catalog;
use self::chunks::Chunks;
pub use self::chunks::groups::homes::{code_for, fits_racks};
use self::chunks::locations::{Expected, Goal};
pub use self::chunks::repair::CopyPlaces;
use self::clock::Wall;
use self::command::{Change, Command};
use self::log::checkpoint::Checkpoints;
use self::log::oplog::Oplog;
pub use self::log::recovery::{SegmentError, check_segment, read_record, segment_index};
pub use self::log::{checkpoint, identity};
use self::machine::Phase;
pub use self::raft::letters;
use self::raft::{Group, Membership};
use self::requests::Clients;
use self::servers::witnesses::Witnesses;
use self::servers::{Registration, Servers};
use self::snapshots::SnapshotJobs;
use self::survey::Surveyor;
use crate::config::MasterConfig;
use crate::consensus::Consensus;
use crate::id::{Address, ChunkId, ChunkVersion, ClusterId};
use crate::rng::Rng;
use crate::stats::Metrics;
use crate::time::{Time, UnixMs, WallClock};

/// What a master is built from. The rest it reads from data directory 0.
#[derive(Clone, Debug)]
pub struct MasterSetup {
    /// Settings.
    pub config: MasterConfig,
    /// For everything random: the cluster id of a blank directory, placement.
    pub seed: u64,
    /// For times that users see.
    pub wall: WallClock,
    /// Have the log go on though chunkservers obeyed a longer one, then halt: see [`Change::Accept`].
    pub adopt: bool,
    /// Who decides what the log has.
    pub group: Box<dyn Consensus>,
    /// Where other masters dial this one.
    pub address: Address,
    /// Whether a directory without a usable log waits to be filled by the masters of a cluster that exists. Else a blank one becomes a
    /// new cluster.
    pub joins: bool,
    /// Where the cluster's masters are, as the settings name them: this one may be among them.
    pub masters: Vec<Address>,
    /// What the cluster's authority says; without one everybody may do everything.
    pub access: Option<crate::access::Access>,
}

/// What the hosting process asks of a master.
#[derive(Clone, Debug, PartialEq, Hash, serde::Serialize, serde::Deserialize)]
pub enum MasterCall {
    /// → [`MasterCallReply::Metrics`]
    Metrics,
    /// Make the log durable, then halt without failure. → none
    Shutdown,
    /// The wall clock was set: this is what turns the node's time into it from now on. → none
    Clock(WallClock),
    /// Whoever shows this secret joins as root, once. It lies in the master's directory: who can write there is root anyway. → none
    InviteRoot {
        /// SHA-256 of the secret.
        hash: [u8; 32],
        /// When it ends, the same at each start: the log remembers for so long that it was used.
        until: UnixMs,
    },
}

/// Its answers.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum MasterCallReply {
    /// Figures.
    Metrics {
        /// Figures.
        metrics: Metrics,
        /// Whether requests are served; else why not.
        ready: Result<(), String>,
    },
}

/// The machine.
#[derive(Clone, Debug)]
pub struct Master {
    config: MasterConfig,
    wall: Wall,
    rng: Rng,
    phase: Phase,
    started: Option<Time>,
    log: Oplog,
    checkpoints: Checkpoints,
    group: Group,
    catalog: Catalog,
    access: Access,
    clients: Clients,
    servers: Servers,
    /// Registrations that came before the log was read.
    early: Vec<Registration>,
    witnesses: Witnesses,
    chunks: Chunks,
    snapshot_jobs: SnapshotJobs,
    surveyor: Surveyor,
    /// When the next background step is due.
    next_tick: Time,
}

impl Master {
    /// A master that will recover from its directory, starting at its first wake.
    pub fn new(setup: MasterSetup) -> Master {
        let MasterSetup { config, seed, wall, adopt, group, address, joins, masters, access } = setup;
        let cluster = ClusterId(Rng::stream(seed, "cluster id").u64() >> 6);
        let format = Command { origin: None, at: wall.at(Time::ZERO), change: Change::Format { cluster } };
        Master {
            log: Oplog::new(cluster, format.encode(), config.log_segment_bytes, joins),
            checkpoints: Checkpoints::default(),
            group: Group::new(seed, group, Membership::new(seed, address, masters, joins), adopt),
            catalog: Catalog::default(),
            access: Access::new(access),
            clients: Clients::new(config.remembered_clients),
            servers: Servers::default(),
            early: Vec::new(),
            witnesses: Witnesses::default(),
            chunks: Chunks::default(),
            snapshot_jobs: SnapshotJobs::default(),
            surveyor: Surveyor::default(),
            rng: Rng::stream(seed, "master"),
            config,
            wall: Wall::new(wall),
            phase: Phase::Starting,
            started: None,
            next_tick: Time::ZERO,
        }
    }

    /// The catalog as applied so far.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Whether the log was read and requests are served.
    pub fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. })
    }

    /// How many log records were applied.
    pub fn applied_index(&self) -> u64 {
        self.catalog.applied()
    }

    /// Servers that have a replica of a sealed chunk as it was logged.
    pub fn good_replicas(&self, chunk: ChunkId) -> u8 {
        self.chunks.locations.good(chunk, self.expected(chunk))
    }

    /// Chunks whose length is decided and on its way into the log.
    pub fn decided_seals(&self) -> impl Iterator<Item = (ChunkId, ChunkVersion)> {
        self.chunks
            .seals
            .iter()
            .filter(|(_, task)| task.is_decided())
            .map(|(chunk, task)| (*chunk, task.version()))
    }

    /// Entries of its volatile tables: what must be bounded by what there is.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = Vec::from([
            ("servers", self.servers.iter().count()),
            ("locations", self.chunks.locations.len()),
            ("drops without an answer", self.chunks.locations.leaving()),
            ("seals", self.chunks.seals.len()),
            ("uploads", self.clients.uploads.len()),
            ("waiters", self.clients.waiters.len()),
            ("early registrations", self.early.len()),
            ("witnesses", self.witnesses.len()),
            ("changes on their way into the log", self.backlog()),
            ("chunks with replicas to drop", self.chunks.locations.index().untidy_after(ChunkId(0)).count()),
        ]);
        sizes.extend(self.access.table_sizes());
        sizes.extend(self.chunks.growing.table_sizes());
        sizes.extend(self.chunks.repair.table_sizes());
        sizes.extend(self.chunks.drops.table_sizes());
        sizes.extend(self.chunks.mover.table_sizes());
        sizes.extend(self.chunks.walk.table_sizes());
        sizes.extend(self.chunks.coder.table_sizes());
        sizes.extend(self.chunks.health.table_sizes());
        sizes.extend(self.surveyor.table_sizes());
        sizes.extend(self.catalog.outcomes().table_sizes());
        sizes.extend(self.clients.refused.table_sizes());
        sizes
    }

    /// Changes that were proposed and don't count yet.
    fn backlog(&self) -> usize {
        self.group.proposals.len() + self.group.put_off.len()
    }

    fn expected(&self, chunk: ChunkId) -> Expected {
        expected(&self.catalog, chunk)
    }
}

/// What the catalog says of a sealed chunk.
fn expected(catalog: &Catalog, chunk: ChunkId) -> Expected {
    let entry = catalog.chunk(chunk)?;
    Some((entry.sealed(chunk)?, Goal::of(&entry)))
}
