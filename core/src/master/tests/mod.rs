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
use crate::config::MasterConfig;
use crate::disk::{DiskError, DiskPath, DiskRequest};
use crate::error::MasterError;
use crate::id::*;
use crate::message::*;
use crate::testkit::MemoryDisk;
use crate::time::{Span, Time, UnixMs, WallClock};
