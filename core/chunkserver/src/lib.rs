//! The chunkserver state machine. It stores replicas on volumes, takes part in write pipelines, serves reads,
//! executes the master's orders, scrubs its data and sends block reports. It knows only chunks, never files.
//!
//! [`Chunkserver`] only routes: `machine` passes inputs to components, and `routing` passes events between
//! them. A component owns its state. Its methods take the `Context` and the lower components that they need,
//! and they reach higher ones only by emitting an `Event`.
//!
//! | Layer | Folders |
//! |---|---|
//! | Data structures | `volume`, `stream`, `journal`, `replica` |
//! | Local storage | `store`, which keeps those consistent with each other |
//! | Services on the store | `read`, `quarantine`, `maintenance`, `master` |
//! | Users of those services | `pipeline`, `decode`, `orders`, `recovery` |
//!
//! `tests/layers.rs` enforces the layering. Rules are numbered as in `docs/internals/chunk-protocol.md`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod context;
mod decode;
mod event;
mod fingerprint;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod hangs;
mod inspect;
mod invariants;
mod journal;
mod machine;
mod maintenance;
mod master;
mod metrics;
mod orders;
mod out;
mod pipeline;
#[doc(hidden)]
pub mod promises;
mod quarantine;
mod read;
mod recovery;
mod replica;
mod request;
mod routing;
mod store;
mod stream;
mod volume;

#[cfg(test)]
mod tests;

pub use self::inspect::{OpenReplica, ReplicaView, StateSummary};
pub use self::replica::sidecar;
pub use self::volume::identity::server_of;
pub use self::volume::names::{IDENTITY as VOLUME_IDENTITY, chunk_path};

use alloc::string::String;
use alloc::vec::Vec;

use self::context::Context;
use self::decode::Decodes;
pub use self::maintenance::position::Position as ScrubPosition;
use self::maintenance::report::Reports;
use self::maintenance::scrub::Scrubs;
use self::master::guard::Guard;
use self::master::session::Session;
use self::orders::{Jobs, Pulls};
use self::pipeline::Pipelines;
use self::quarantine::Quarantine;
use self::read::Reads;
use self::recovery::Recoveries;
use self::store::Store;
use cairn_core_types::config::ChunkserverConfig;
use cairn_core_types::erasure::GfKernel;
use cairn_core_types::id::{Address, BootId, ProcessId, ServerId};
use cairn_core_types::message::{Encryption, Medium};
use cairn_core_types::stats::Metrics;
use cairn_core_types::time::Time;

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
    /// The encryption of each data directory, if known.
    pub encryption: Vec<Option<Encryption>>,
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
    /// Writes a volume's journal again from memory, because its file was overwritten. No reply.
    RewriteJournal {
        /// The index of the data directory.
        volume: u16,
    },
    /// The state of a volume's key has changed. No reply.
    Encryption {
        /// The index of the data directory.
        volume: u16,
        state: Encryption,
    },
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
    cx: Context,
    started: bool,
    next_housekeeping: Time,
    store: Store,
    reads: Reads,
    quarantine: Quarantine,
    pipelines: Pipelines,
    jobs: Jobs,
    pulls: Pulls,
    decodes: Decodes,
    scrubs: Scrubs,
    reports: Reports,
    guard: Guard,
    session: Session,
    recoveries: Recoveries,
}

impl Chunkserver {
    /// Creates a chunkserver, which starts recovering its volumes on its first input.
    pub fn new(setup: ChunkserverSetup) -> Chunkserver {
        Chunkserver {
            started: false,
            next_housekeeping: Time::ZERO,
            store: Store::new(setup.volumes),
            reads: Reads::default(),
            quarantine: Quarantine::default(),
            pipelines: Pipelines::default(),
            jobs: Jobs::default(),
            pulls: Pulls::default(),
            decodes: Decodes::default(),
            scrubs: Scrubs::new(setup.volumes),
            reports: Reports::default(),
            guard: Guard::default(),
            session: Session::new(setup.masters.clone()),
            recoveries: Recoveries::default(),
            cx: Context::new(setup),
        }
    }

    /// Sends whole block reports unasked, as chunkservers up to 0.2.0 do. For tests of mixed clusters.
    pub fn without_paged_reports(mut self) -> Chunkserver {
        self.session.disable_paged_reports();
        self
    }

    /// Uses a faster Galois field kernel for degraded reads.
    pub fn with_gf_kernel(mut self, gf_kernel: GfKernel) -> Chunkserver {
        self.cx.gf_kernel = gf_kernel;
        self
    }
}
