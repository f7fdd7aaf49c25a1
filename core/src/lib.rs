//! Cairn's master, chunkserver and client as pure, deterministic state machines.
//!
//! They never open a file, read a clock, start a thread or use system randomness. Time is an argument,
//! randomness comes from a seed, and I/O is returned as values. Their crates are `no_std`, so the compiler
//! enforces this. Start reading at [`machine`].
//!
//! This crate re-exports the `cairn-core-*` crates. Code that needs only some of them depends on those
//! directly. It adds the format of a master's [`recording`].
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod coverage;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod recording;

pub use cairn_core_catalog::tree;
pub use cairn_core_chunkserver as chunkserver;
pub use cairn_core_client as client;
pub use cairn_core_types::*;

/// The name and the minimum of every [`limits::Limit`], sorted by name. `build.rs` collects them.
pub const LIMITS: &[(&str, u64)] = &include!(concat!(env!("OUT_DIR"), "/limits.rs"));

/// The master, with its catalog and the commands of its log.
pub mod master {
    pub use cairn_core_catalog::{self as catalog, command};
    pub use cairn_core_master::*;
    pub use cairn_core_types::levels;
}

/// A mount's caches and write path, with the delegations and the paths that it uses.
pub mod mount {
    pub use cairn_core_client::delegation::{
        Delegated, DelegationCall, Location, Loss, Operation, QueueReport, Unsent, UnsentFile,
    };
    pub use cairn_core_mount::*;
    pub use cairn_core_types::path::*;
    pub use cairn_core_types::time::NOW;
}

// The released name.
#[doc(hidden)]
pub use cairn_core_types::erasure as code;
