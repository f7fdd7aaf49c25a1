//! Directed tests of a single master, with an in-memory disk that completes operations in order, and
//! chunkservers that the tests script.

mod accepted;
mod appenders;
mod asking;
mod background;
mod classes;
mod compaction;
mod consistency;
mod delegations;
mod deletes;
mod drain;
mod evicted_clients;
mod folders;
mod growing;
mod log;
mod members;
mod packs;
mod pending_moves;
mod quotas;
mod races;
mod rig;
mod seal;
mod service;
mod snapshots;
mod space;
mod tokens;
mod witnesses;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use self::asking::*;
use self::rig::*;
use cairn_core_testkit::MemoryDisk;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::*;
use cairn_core_types::message::*;
use cairn_core_types::time::{Span, Time, UnixMs, WallClock};
