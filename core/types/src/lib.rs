//! The messages, formats and interfaces that Cairn's state machines share. Start reading at [`machine`].
//!
//! The client library exports many of these types. Methods that only the state machines need are
//! `#[doc(hidden)]`, and are not part of its API.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(any(test, feature = "std"))]
extern crate std;

pub mod access;
pub mod blocks;
pub mod codec;
pub mod config;
pub mod consensus;
pub mod coverage;
pub mod disk;
pub mod disk_lock;
pub mod disk_watch;
pub mod driver;
pub mod erasure;
pub mod error;
#[cfg(any(test, feature = "std"))]
mod foreign;
pub mod hash;
pub mod health;
pub mod id;
pub mod invariant;
pub mod levels;
pub mod limits;
pub mod log;
pub mod machine;
pub mod masters;
pub mod message;
pub mod name;
pub mod page;
pub mod path;
pub mod payload;
pub mod requests;
pub mod rng;
pub mod stats;
pub mod time;
pub mod trace;
pub mod wire;
