//! Tests of the exact messages, disk operations and timing of one chunkserver's data path.

mod appends;
mod commits;
mod degraded_reads;
mod journal_writes;
mod opening;
mod reads;
mod server;
mod status;
mod structures;
mod summary;
mod tails;
mod write_back;

use alloc::{format, vec};
use core::ops::Range;

use self::server::*;
use super::*;
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};

const CHUNK: ChunkId = ChunkId(5);
const NONE: [&str; 0] = [];
const MIB: u64 = 1 << 20;

type Step = fn(&mut Server);
