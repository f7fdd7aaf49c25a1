//! The chunkserver: replicas on volumes, the pipeline, copies, scrubbing, reports. It knows chunks, never files.
//!
//! [`Chunkserver`] only routes: `machine` passes inputs to components, and `routing` passes events between them. A component owns its
//! state. Its methods take the `Context` and the lower components that they need, and they reach higher ones only by emitting an
//! `Event`.
//!
//! | Layer | Folders |
//! |---|---|
//! | Data structures | `volume`, `stream`, `journal`, `replica` |
//! | Local storage | `store`, which keeps those consistent with each other |
//! | Services on the store | `read`, `quarantine`, `maintenance`, `master` |
//! | Users of those services | `pipeline`, `decode`, `orders`, `recovery` |
//!
//! `tests/layers.rs` enforces the layering. Rules are numbered as in `docs/internals/chunk-protocol.md`.

mod context;
mod decode;
mod event;
mod fingerprint;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod inspect;
mod journal;
mod machine;
mod maintenance;
mod master;
mod metrics;
mod orders;
mod out;
mod pipeline;
mod quarantine;
mod read;
mod recovery;
mod replica;
mod routing;
mod store;
mod stream;
mod volume;

#[cfg(test)]
mod tests;

pub use self::inspect::{Glance, OpenReplica, ReplicaView};
pub use self::replica::sidecar;
pub use self::volume::identity::server_of;
pub use self::volume::names::{IDENTITY as VOLUME_IDENTITY, chunk_path};

use alloc::string::String;
use alloc::vec::Vec;

use self::context::Context;
use self::decode::Decodes;
use self::maintenance::report::Reports;
use self::maintenance::scrub::Scrubs;
use self::master::guard::Guard;
use self::master::session::Session;
use self::orders::Jobs;
use self::pipeline::Pipelines;
use self::quarantine::Quarantine;
use self::read::Reads;
use self::recovery::Recoveries;
use self::store::Store;
use crate::code::Adder;
use crate::config::ChunkserverConfig;
use crate::id::{Address, BootId, ProcessId, ServerId};
use crate::message::Medium;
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
    cx: Context,
    started: bool,
    next_housekeeping: Time,
    store: Store,
    reads: Reads,
    quarantine: Quarantine,
    pipelines: Pipelines,
    jobs: Jobs,
    decodes: Decodes,
    scrubs: Scrubs,
    reports: Reports,
    guard: Guard,
    session: Session,
    recoveries: Recoveries,
}

impl Chunkserver {
    /// A chunkserver that will recover from its volumes, starting at its first wake.
    pub fn new(setup: ChunkserverSetup) -> Chunkserver {
        Chunkserver {
            started: false,
            next_housekeeping: Time::ZERO,
            store: Store::new(setup.volumes),
            reads: Reads::default(),
            quarantine: Quarantine::default(),
            pipelines: Pipelines::default(),
            jobs: Jobs::default(),
            decodes: Decodes::default(),
            scrubs: Scrubs::new(setup.volumes),
            reports: Reports::default(),
            guard: Guard::default(),
            session: Session::new(setup.masters.clone()),
            recoveries: Recoveries::default(),
            cx: Context::new(setup),
        }
    }

    /// The same, with a quicker way to add chunks up.
    pub fn with_adder(mut self, adder: Adder) -> Chunkserver {
        self.cx.adder = adder;
        self
    }
}
