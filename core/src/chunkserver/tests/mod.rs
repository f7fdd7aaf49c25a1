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
use crate::config::ChunkserverConfig;
use crate::disk::{DiskError, DiskHint, DiskPath, DiskRequest};
use crate::error::ChunkError;
use crate::id::*;
use crate::machine::{Effect, Input, Level};
use crate::message::*;
use crate::testkit::{MemoryDisk, addresses, effects_of, is_due};
use crate::time::{Span, Time, UnixMs};
