//! The master: the logged catalog, and volatile state such as replica locations.
//!
//! Every change takes the same path: check → propose → commit → apply → reply. Volatile state is rebuilt from
//! registrations and block reports after a start. The entry point is the `Machine` implementation of
//! [`Master`].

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

/// The parameters of a master. It reads everything else from data directory 0.
#[derive(Clone, Debug)]
pub struct MasterSetup {
    pub config: MasterConfig,
    /// Seeds all randomness, such as a new cluster's id and replica placement.
    pub seed: u64,
    /// The clock for user-visible timestamps.
    pub wall: WallClock,
    /// Whether to accept this log although chunkservers have followed a longer one, and then halt: see
    /// [`Change::Accept`].
    pub adopt: bool,
    /// The consensus implementation that commits log records.
    pub group: Box<dyn Consensus>,
    /// The address at which other masters reach this one.
    pub address: Address,
    /// Whether a directory without a usable log waits to be filled by an existing cluster's masters.
    /// Otherwise a blank directory starts a new cluster.
    pub joins: bool,
    /// The configured addresses of the cluster's masters, possibly including this one.
    pub masters: Vec<Address>,
    /// The access settings from the cluster's certificate authority. Without them, every caller has full
    /// access.
    pub access: Option<crate::access::Access>,
}

/// A call from the hosting process to the master.
#[derive(Clone, Debug, PartialEq, Hash, serde::Serialize, serde::Deserialize)]
pub enum MasterCall {
    /// Requests [`MasterCallReply::Metrics`].
    Metrics,
    /// Makes the log durable, then halts without failure. No reply.
    Shutdown,
    /// The wall clock was set: from now on, this converts node time to wall time. No reply.
    Clock(WallClock),
    /// Lets the holder of a secret join as root, once. The secret is stored in the master's directory, and
    /// write access there already amounts to root. No reply.
    InviteRoot {
        /// SHA-256 of the secret.
        hash: [u8; 32],
        /// The expiry time, which is the same at each start. Until then, the log remembers that the secret
        /// was used.
        until: UnixMs,
    },
}

/// The reply to a [`MasterCall`].
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum MasterCallReply {
    /// The master's metrics and readiness.
    Metrics {
        metrics: Metrics,
        /// `Ok` if requests are being served, otherwise the reason why not.
        ready: Result<(), String>,
    },
}

/// The master's state machine.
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
    /// Registrations that arrived before the log was recovered.
    early: Vec<Registration>,
    witnesses: Witnesses,
    chunks: Chunks,
    snapshot_jobs: SnapshotJobs,
    surveyor: Surveyor,
    /// When the next background step is due.
    next_tick: Time,
}

impl Master {
    /// Creates a master that starts recovering from its directory at its first wake-up.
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

    /// Returns the catalog as applied so far.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns whether the master has recovered its log and is serving requests.
    pub fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. })
    }

    /// Returns the index of the last applied log record.
    pub fn applied_index(&self) -> u64 {
        self.catalog.applied()
    }

    /// Returns the number of servers with a replica that matches a sealed chunk's log entry.
    pub fn good_replicas(&self, chunk: ChunkId) -> u8 {
        self.chunks.locations.good(chunk, self.expected(chunk))
    }

    /// Returns the chunks whose seal is proposed but not yet applied.
    pub fn decided_seals(&self) -> impl Iterator<Item = (ChunkId, ChunkVersion)> {
        self.chunks
            .seals
            .iter()
            .filter(|(_, task)| task.is_decided())
            .map(|(chunk, task)| (*chunk, task.version()))
    }

    /// Returns the sizes of the volatile tables, so that tests can check that they stay bounded.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = Vec::from([
            ("servers", self.servers.iter().count()),
            ("locations", self.chunks.locations.len()),
            ("unacknowledged drops", self.chunks.locations.leaving()),
            ("seals", self.chunks.seals.len()),
            ("uploads", self.clients.uploads.len()),
            ("waiters", self.clients.waiters.len()),
            ("early registrations", self.early.len()),
            ("witnesses", self.witnesses.len()),
            ("changes waiting for the log", self.backlog()),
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

    /// Returns the number of changes that are proposed but not yet applied.
    fn backlog(&self) -> usize {
        self.group.proposals.len() + self.group.put_off.len()
    }

    fn expected(&self, chunk: ChunkId) -> Expected {
        expected(&self.catalog, chunk)
    }
}

/// Returns the catalog's identity and replication target of a sealed chunk.
fn expected(catalog: &Catalog, chunk: ChunkId) -> Expected {
    let entry = catalog.chunk(chunk)?;
    Some((entry.sealed(chunk)?, Goal::of(&entry)))
}
