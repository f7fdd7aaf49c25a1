//! Directed tests of three chunkservers with a scripted master and writer.

mod data_path;
mod decode;
mod disks;
mod duplicates;
mod faults;
mod flushing;
mod guard;
mod journal;
mod journaled;
mod layers;
mod maintenance;
mod masters;
mod misreads;
mod quarantine;
mod reconstruct;
mod settling;
mod single;
mod steps;
mod world;
mod writing;

use alloc::string::String;
use alloc::vec::Vec;

use self::steps::*;
use self::world::*;
use cairn_core_testkit::{MemoryDisk, addresses, effects_of, is_due};
use cairn_core_types::config::ChunkserverConfig;
use cairn_core_types::disk::{DiskError, DiskHint, DiskPath, DiskRequest};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::*;
use cairn_core_types::machine::{Effect, Input, Level};
use cairn_core_types::message::*;
use cairn_core_types::time::{Span, Time, UnixMs};
