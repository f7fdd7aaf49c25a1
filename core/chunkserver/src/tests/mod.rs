//! Tests, filed by component. They use one of two fixtures: [`Server`] scripts everything around one
//! chunkserver and traces its exact effects, and [`World`] connects three chunkservers.

mod server;
mod server_steps;
mod trace;
mod world;
mod world_steps;

mod decode;
mod journal;
mod layers;
mod maintenance;
mod master;
mod orders;
mod pipeline;
mod quarantine;
mod read;
mod recovery;
mod replica;
mod store;
mod volume;

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::Range;

use self::server::*;
use self::server_steps::*;
use self::world::*;
use self::world_steps::*;
use cairn_core_testkit::{MemoryDisk, addresses, effects_of, is_due};
use cairn_core_types::config::ChunkserverConfig;
use cairn_core_types::disk::{DiskError, DiskHint, DiskPath, DiskRequest};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::*;
use cairn_core_types::machine::{Effect, Input, Level};
use cairn_core_types::message::*;
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};
use cairn_core_types::time::{Span, Time, UnixMs};

const CHUNK: ChunkId = ChunkId(5);
const NONE: [&str; 0] = [];
const MIB: u64 = 1 << 20;

type Step = fn(&mut Server);
