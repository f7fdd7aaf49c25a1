//! The commands of the master's operation log: every change of the catalog, with its byte format.
//!
//! A command is one log record: the op code names the [`Change`], the payload is the bincode of origin, time and the
//! change's fields in order. Op codes and field orders are frozen by golden tests; a new shape gets a new op code.

mod change;
mod expand;
mod properties;

use serde::{Deserialize, Serialize};

pub use self::change::Change;
pub(in crate::master) use self::properties::{Limit, Touch};
use crate::codec::{self, DecodeError};
use crate::consensus::Seating;
use crate::id::{ChunkId, ChunkVersion, ClientId, RequestId, ServerId, VolumeId};
use crate::message::{DropReason, Keeping};
use crate::time::UnixMs;

/// The most entries of one [`Change::DropReplicas`]: keeps the record far below the log's limit.
pub const MAX_DROPS: usize = 10_000;

/// The most sources of one [`Change::Concat`]: with the longest paths, the record is within the log's limit.
pub const MAX_SOURCES: usize = 1_000;

/// The most files of one [`Change::DeleteFiles`], for the same reason.
pub const MAX_DELETED: usize = 1_000;

/// The most edits of one [`Change::Edit`].
pub const MAX_EDITS: usize = 1_000;

/// The most entries of one [`Change::PurgeTrash`].
pub const MAX_PURGED: usize = 1_000;

/// The most chunks of one [`Change::FreeKept`].
pub const MAX_FREED: usize = 10_000;

/// The most files, and the most chunks, of one [`Change::SetGoals`].
pub const MAX_GOALS: usize = 1_000;

/// The most writers that a [`Change::SealTail`] tells of: the latest ones.
pub const MAX_MARKS: usize = 1_024;

/// One entry of the operation log.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Command {
    /// Whose request it is; its outcome is remembered, so that a retry gets the same answer.
    pub origin: Option<(ClientId, RequestId)>,
    /// The wall clock of the master that proposed it.
    pub at: UnixMs,
    /// What is to change.
    pub change: Change,
}

impl Command {
    /// Whether a client asked for this command. Only a master that serves clients proposes such a command.
    pub(super) fn is_from_client(&self) -> bool {
        self.origin.is_some() || matches!(self.change, Change::GrantChunk { .. } | Change::GrantTail { .. })
    }
}

/// When a record was proposed, if it names a client's request as its origin. The change itself is not decoded.
pub(super) fn requested_at(payload: &[u8]) -> Option<UnixMs> {
    type Head = (Option<(ClientId, RequestId)>, UnixMs);
    const HEAD_BYTES: usize = 25;
    let (origin, at) = codec::decode::<Head, HEAD_BYTES>(payload.get(..HEAD_BYTES)?).ok()?;
    origin.map(|_| at)
}

/// What a master has a say in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// It hears of all records, and nothing waits for it.
    Learns,
    /// The same, until it has all that the others have: then it gets a vote.
    Joins,
    /// What counts is what most of these have.
    Votes,
}

/// What a record changes among those who agree on the log, if it does.
pub fn seating(op: u8, payload: &[u8]) -> Option<Seating> {
    if !SEATINGS.contains(&op) {
        return None;
    }
    match Command::decode(op, payload).ok()?.change {
        Change::SeatMaster { master, role, .. } => {
            Some(Seating::Seated { master, votes: role == Role::Votes })
        }
        Change::UnseatMaster { master } => Some(Seating::Gone { master }),
        _ => None,
    }
}

/// When a record begins a run of a master, if it does.
pub fn begun(op: u8, payload: &[u8]) -> Option<UnixMs> {
    // Most records are others: they are not decoded.
    let command = if op == START { Command::decode(op, payload).ok() } else { None };
    command.filter(|command| matches!(command.change, Change::Start {})).map(|command| command.at)
}

/// The op code of [`Change::Start`].
const START: u8 = 2;

/// The op codes of [`seating`]'s records.
const SEATINGS: [u8; 2] = [33, 34];

/// Why a log record is not a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Written by a newer release.
    #[error("log record has op code {0}, which this release does not know")]
    UnknownOp(u8),
    /// The payload does not fit the op code.
    #[error("log record with op code {op} can't be read: {error}")]
    Malformed {
        /// The op code.
        op: u8,
        /// What is wrong with the payload.
        error: DecodeError,
    },
}

/// A replica that the master orders to be dropped, as logged before the order (chunk protocol, rule 14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaDrop {
    /// The chunk.
    pub chunk: ChunkId,
    /// The highest version that may be dropped.
    pub version: ChunkVersion,
    /// Whose replica.
    pub server: ServerId,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// Why.
    pub reason: DropReason,
}

/// What a chunk is to be like that files share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkGoal {
    /// The chunk.
    pub chunk: ChunkId,
    /// Only if files still have so many bytes of it.
    pub refs: u64,
    /// How it is to be kept.
    pub keeping: Keeping,
}

#[cfg(test)]
mod tests;
