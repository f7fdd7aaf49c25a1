//! Directed tests of a single master, with an in-memory disk that completes operations in order, and
//! chunkservers that the tests script.

mod access;
mod classes;
mod compaction;
mod delegations;
mod fixture;
mod grants;
mod history;
mod layers;
mod leadership;
mod locality;
mod log;
mod reads;
mod replicas;
mod requests;
mod seal;
mod servers;
mod snapshots;
mod space;
mod status;
mod stripes;
mod tails;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;

use self::fixture::*;
use cairn_core_testkit::MemoryDisk;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::*;
use cairn_core_types::levels;
use cairn_core_types::machine::Level;
use cairn_core_types::message::*;
use cairn_core_types::time::{Span, Time, UnixMs, WallClock};
