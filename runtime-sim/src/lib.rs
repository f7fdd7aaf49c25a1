//! Runs Cairn's state machines in a simulated world. Time, the network, disks and clocks are modelled here;
//! madsim only runs the test's tasks.
//!
//! [`run`] creates a world from a seed on a fresh thread, and passes the [`World`] to a test, which starts
//! nodes, runs clients and injects faults. The same seed always produces the same trace, byte for byte.
//! `docs/internals/testing/fault-injection.md` lists the faults, and the headers of [`network`] and [`disk`]
//! specify the fault models.
#![forbid(unsafe_code)]

#[cfg(not(madsim))]
compile_error!(
    "runtime-sim needs `--cfg madsim`. The workspace's .cargo/config.toml sets it, but a RUSTFLAGS variable, even an \
     empty one, and `cargo install --git` replace that: unset RUSTFLAGS and build inside the workspace."
);

mod client;
mod clock;
mod conditions;
pub mod disk;
mod environment;
mod event;
mod fault_text;
pub mod network;
mod node;
mod options;
mod outcome;
mod packet;
mod pump;
pub mod record;
mod run;
mod shared_machine;
mod test_task;
mod trace;
mod world;

pub use client::ClientHandle;
pub use clock::Clock;
pub use disk::{Damage, DamageKind, IoError};
pub use node::{NodeState, ProcessParams, WALL_START_MS};
pub use options::{DiskFaults, Link, Options, REMEMBERED_CLIENTS, TokenOptions, TraceMode, small_limits};
pub use outcome::{Failure, FaultCounts, Outcome};
pub use run::run;
pub use trace::disk_result;
pub use world::{Crash, RecoveryCheck, SecondCrash, World};
