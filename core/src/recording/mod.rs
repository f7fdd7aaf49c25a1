//! The format of a master's recording: its setup, then each input and a hash of the input's effects.
//!
//! These records form one stream, which the writer cuts into checksummed frames at arbitrary places, so the
//! master's thread computes no checksums. Only the frames and the build's name are stable between builds.
//! See `docs/internals/on-disk-format.md`.

mod decoder;
mod encoder;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::access::{Access, Secret};
use crate::config::MasterConfig;
use crate::consensus::Consensus;
use crate::id::Address;
use crate::limits::SIMULATED;
use crate::machine::Input;
use crate::master::{MasterCall, MasterSetup};
use crate::message::Encryption;
use crate::time::{Time, WallClock};

pub use decoder::{Decoder, RecordingError};
pub use encoder::{Framer, put_effects, put_input, put_setup};

const MAGIC: [u8; 8] = *b"CAIRNREC";
const VERSION: u8 = 1;

/// The length of a frame's body, and its complement, which tells a damaged length from a torn frame.
const FRAME_HEAD_BYTES: usize = 4;
const CRC_BYTES: usize = 4;
const BUILD_FRAME: u8 = 1;
const RECORDS_FRAME: u8 = 2;
const END_FRAME: u8 = 3;

/// A record's kind and the length of its body.
const RECORD_HEAD_BYTES: usize = 5;
const MAX_RECORD_BYTES: usize = 2 * crate::wire::control::MAX_CONTROL_BYTES;
const SETUP_RECORD: u8 = 1;
const INPUT_RECORD: u8 = 2;
const MESSAGE_RECORD: u8 = 3;
const EFFECTS_RECORD: u8 = 4;

/// Names everything that the behavior of this program's state machines and their hashes depend on. Programs
/// that were built from the same sources have the same name, whatever their optimization level.
pub fn build_name() -> String {
    let simulator = if SIMULATED { ", with the simulator's assertions" } else { "" };
    format!("{} ({}{simulator})", env!("CARGO_PKG_VERSION"), env!("CAIRN_BUILD"))
}

/// An item of a recording. The decoder returns them in this order, with `Input` and `Effects` alternating.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    /// The [`build_name`] of the program that wrote the recording.
    Build(String),
    Setup(Box<Setup>),
    Input(Time, Box<Input<MasterCall>>),
    /// The hash of the effects of the preceding input.
    Effects(u64),
    /// A process that is killed writes none.
    End(Ending),
}

/// Why a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The state machine halted in the last step.
    Halted,
    /// The daemon stopped the state machine.
    Stopped,
    Panicked,
    SizeLimit,
    DiskFull,
    /// The master produced records faster than the disk accepted them.
    DiskTooSlow,
}

/// A [`MasterSetup`] without its consensus implementation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    config: MasterConfig,
    /// The encoding of `config` omits it.
    max_level: u32,
    pub seed: u64,
    pub wall: WallClock,
    adopt: bool,
    pub address: Address,
    joins: bool,
    masters: Vec<Address>,
    access: Option<AccessSetup>,
    encryption: Option<Encryption>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct AccessSetup {
    closed: bool,
    private: bool,
    requires_encryption: bool,
    secret: Secret,
}

impl Setup {
    pub fn of(setup: &MasterSetup) -> Setup {
        let MasterSetup { config, seed, wall, adopt, group: _, address, joins, masters, access, encryption } =
            setup.clone();
        let access = access.map(|Access { closed, private, requires_encryption, secret }| AccessSetup {
            closed,
            private,
            requires_encryption,
            secret,
        });
        Setup {
            max_level: config.max_level,
            config,
            seed,
            wall,
            adopt,
            address,
            joins,
            masters,
            access,
            encryption,
        }
    }

    pub fn with_consensus(self, group: Box<dyn Consensus>) -> MasterSetup {
        let Setup { config, max_level, seed, wall, adopt, address, joins, masters, access, encryption } =
            self;
        let config = MasterConfig { max_level, ..config };
        let access = access.map(|AccessSetup { closed, private, requires_encryption, secret }| Access {
            closed,
            private,
            requires_encryption,
            secret,
        });
        MasterSetup { config, seed, wall, adopt, group, address, joins, masters, access, encryption }
    }
}

/// The checksum covers the frame's offset in the file, so that a lost or repeated frame is noticed.
fn frame_crc(offset: u64, body: &[u8]) -> [u8; CRC_BYTES] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&offset.to_le_bytes());
    crc.update(body);
    crc.finalize().to_le_bytes()
}
