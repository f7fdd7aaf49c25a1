//! Classifies a replica's state as durable or volatile: see the crate's `promises.rs`.

use alloc::vec::Vec;

use super::{Replica, Unsealed};
use cairn_core_types::access::Tokens;
use cairn_core_types::id::{ChunkVersion, WriterId};
use cairn_core_types::message::{Grant, ReplicaState, WriterMark};

/// What a chunkserver has acknowledged or reported of one replica.
#[derive(Clone, Debug)]
pub struct ReplicaPromises {
    /// The volume's index.
    pub volume: u16,
    pub version: ChunkVersion,
    pub contents: Contents,
}

#[derive(Clone, Debug)]
pub enum Contents {
    Unsealed(Prefix),
    Sealed {
        length: u64,
        crc: u32,
    },
    Damaged {
        /// Whether the journal has the damage, if it needs to. Otherwise the next process may check the
        /// replica again.
        is_recorded: bool,
    },
}

/// The bytes of an unsealed replica.
#[derive(Clone, Debug)]
pub struct Prefix {
    /// Without its tokens.
    pub grant: Grant,
    pub position: u8,
    pub writer: WriterId,
    /// The length that other nodes may rely on. The journal records of the rest of `length` may still be in
    /// flight.
    pub acknowledged: u64,
    pub length: u64,
    /// The last record, the block checksums and each writer's last batch, as of `length`.
    pub record: u64,
    pub crcs: Vec<u32>,
    pub sequences: Vec<WriterMark>,
    /// The version at which the replica has voted.
    pub fence: Option<ChunkVersion>,
}

impl Replica {
    /// Returns the length that may have been reported to other nodes. The latest bytes that a job has added
    /// to an unsealed replica may not be acknowledged yet, so such a replica reports 0.
    pub(crate) fn reported_length(&self, has_job: bool) -> u64 {
        match self.unsealed.as_deref() {
            Some(Unsealed { stream: Some(stream), position, .. }) => {
                stream.ready_lengths[usize::from(*position)]
            }
            Some(_) if has_job => 0,
            _ => self.length,
        }
    }

    /// `is_journaled` means that no journal record is in flight.
    pub(crate) fn promises(&self, has_job: bool, is_journaled: bool) -> ReplicaPromises {
        let Replica {
            volume,
            version,
            state,
            length,
            crc,
            unsealed,
            damage_is_transient,
            // These say where the bytes are, and so which kinds of crash they survive.
            stored: _,
            logged: _,
            // Volatile: these have a meaning only within one process.
            generation: _,
            may_be_intact: _,
        } = self;
        let contents = match unsealed {
            _ if *state == ReplicaState::Damaged => {
                Contents::Damaged { is_recorded: is_journaled && !damage_is_transient }
            }
            Some(unsealed) => Contents::Unsealed(unsealed.prefix(*length, self.reported_length(has_job))),
            None => Contents::Sealed { length: *length, crc: *crc },
        };
        ReplicaPromises { volume: *volume, version: *version, contents }
    }
}

impl Unsealed {
    fn prefix(&self, length: u64, acknowledged: u64) -> Prefix {
        let Unsealed {
            grant,
            position,
            writer,
            fence,
            fence_logged,
            crcs,
            record,
            marks,
            // Volatile: recovery derives these from the journal and the files.
            opened_logged: _,
            has_surplus: _,
            is_journal_ahead: _,
            may_have_sidecar: _,
            // Volatile: a restart fences the replica.
            stream: _,
        } = self;
        Prefix {
            grant: Grant { tokens: Tokens::default(), ..grant.clone() },
            position: *position,
            writer: *writer,
            acknowledged,
            length,
            record: *record,
            crcs: crcs.clone(),
            sequences: marks.all(),
            fence: fence.filter(|_| *fence_logged),
        }
    }
}
