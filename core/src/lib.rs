//! Cairn's master, chunkserver and client as pure, deterministic state machines.
//!
//! This crate never opens a file, reads a clock, starts a thread or uses system randomness. Time is an
//! argument, randomness comes from a seed, and I/O is returned as values. The crate is `no_std`, so the
//! compiler enforces this. Start reading at [`machine`].
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(any(test, feature = "std"))]
extern crate std;

pub mod access;
pub mod chunkserver;
pub mod client;
pub mod codec;
pub mod config;
pub mod consensus;
pub mod coverage;
pub mod disk;
pub mod driver;
pub mod erasure;
pub mod error;
#[cfg(any(test, feature = "std"))]
mod foreign;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod id;
pub mod limits;
pub mod log;
pub mod machine;
pub mod master;
pub mod masters;
pub mod message;
pub mod mount;
pub mod name;
pub mod payload;
pub mod requests;
pub mod rng;
pub mod stats;
#[cfg(test)]
mod testkit;
pub mod time;
pub mod trace;
pub mod tree;
pub mod wire;

// The released name.
#[doc(hidden)]
pub use erasure as code;
