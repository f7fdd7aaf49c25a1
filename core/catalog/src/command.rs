//! The commands of the master's operation log: every change of the catalog, with its byte format.
//!
//! A command is one log record: the op code names the [`Change`], the payload is the bincode of origin, time
//! and the change's fields in order. Op codes and field orders are frozen by golden tests; a new shape gets a
//! new op code.

mod change;
mod expand;
mod properties;
mod timed;

use serde::{Deserialize, Serialize};

pub use self::change::Change;
pub use self::properties::{Limit, Touch};
use cairn_core_types::codec::{self, DecodeError};
use cairn_core_types::consensus::MembershipChange;
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, ClientId, RequestId, ServerId, VolumeId};
pub use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::{ClassSetting, DropReason};
use cairn_core_types::time::{UnixMs, UnixNs};

/// Maximum entries in one [`Change::DropReplicas`]. Keeps the record far below the log's size limit.
pub const MAX_DROPS: usize = 10_000;

/// Maximum sources in one [`Change::Concat`]. Keeps the record within the log's size limit, even with the
/// longest paths.
pub const MAX_SOURCES: usize = 1_000;

/// Maximum files in one [`Change::DeleteFiles`], for the same reason.
pub const MAX_DELETED: usize = 1_000;

/// Maximum edits in one [`Change::Edit`].
pub const MAX_EDITS: usize = 1_000;

/// Maximum files to hold, and maximum files to release, in one [`Change::HoldFiles`].
pub const MAX_HOLDS: usize = 1_000;

/// Maximum entries in one [`Change::PurgeTrash`].
pub const MAX_PURGED: usize = 1_000;

/// Maximum chunks in one [`Change::FreeSnapshotChunks`].
pub const MAX_FREED: usize = 10_000;

/// Maximum files, and maximum chunks, in one [`Change::SetTargets`].
pub const MAX_TARGET_CHANGES: usize = 1_000;

/// One entry of the operation log.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Command {
    /// The client request that caused the command. Its outcome is remembered, so that a retry gets the same
    /// response.
    pub origin: Option<(ClientId, RequestId)>,
    /// The wall clock of the master that proposed it.
    pub at: UnixMs,
    /// The clock of the client that requested it, which then replaces `at` in the timestamps of files.
    /// Requires [`PRECISE_TIMES`](cairn_core_types::levels::PRECISE_TIMES).
    #[serde(rename = "time")]
    pub client_time: Option<UnixNs>,
    pub change: Change,
}

impl Command {
    /// Returns whether a client requested this command. Only a master that serves clients proposes such a
    /// command.
    pub fn is_from_client(&self) -> bool {
        self.origin.is_some() || matches!(self.change, Change::GrantChunk { .. } | Change::GrantTail { .. })
    }
}

/// Returns when a record was proposed, if it names a client's request as its origin. The change itself is not
/// decoded.
pub fn requested_at(payload: &[u8]) -> Option<UnixMs> {
    type Head = (Option<(ClientId, RequestId)>, UnixMs);
    const HEAD_BYTES: usize = 25;
    let (origin, at) = codec::decode::<Head, HEAD_BYTES>(payload.get(..HEAD_BYTES)?).ok()?;
    origin.map(|_| at)
}

/// A master's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A permanent learner: it receives all records but does not count towards a quorum.
    Learns,
    /// A learner that becomes a voter once it has caught up.
    Joins,
    /// A voter. A record is committed once a majority of the voters have it.
    Votes,
}

/// Returns the Raft membership change in a record, if it has one.
pub fn membership_change(op: u8, payload: &[u8]) -> Option<MembershipChange> {
    if !MEMBERSHIP_OPS.contains(&op) {
        return None;
    }
    match Command::decode(op, payload).ok()?.change {
        Change::SetMaster { master, role, .. } => {
            Some(MembershipChange::RoleAssigned { master, votes: role == Role::Votes })
        }
        Change::RemoveMaster { master } => Some(MembershipChange::Gone { master }),
        _ => None,
    }
}

/// Returns the master and the address in a record, if it is a [`Change::SetMaster`].
pub fn master_address(op: u8, payload: &[u8]) -> Option<(u64, Address)> {
    if !MEMBERSHIP_OPS.contains(&op) {
        return None;
    }
    match Command::decode(op, payload).ok()?.change {
        Change::SetMaster { master, address, .. } => Some((master, address)),
        _ => None,
    }
}

/// Returns the time of a record if it is a [`Change::Start`], which begins a leader's run.
pub fn run_start_time(op: u8, payload: &[u8]) -> Option<UnixMs> {
    // Avoid decoding the other records, which are the vast majority.
    let command = if op == START { Command::decode(op, payload).ok() } else { None };
    command.filter(|command| matches!(command.change, Change::Start {})).map(|command| command.at)
}

/// Returns the chunkserver in a record, if it is a [`Change::SetServer`].
pub fn registered_server(op: u8, payload: &[u8]) -> Option<cairn_core_types::id::ServerId> {
    const SET_SERVER: u8 = 23;
    if op != SET_SERVER {
        return None;
    }
    match Command::decode(op, payload).ok()?.change {
        Change::SetServer { server, .. } => Some(server),
        _ => None,
    }
}

/// The op code of [`Change::Start`].
const START: u8 = 2;

/// The op codes of the records that change the Raft membership.
const MEMBERSHIP_OPS: [u8; 2] = [33, 34];

/// An error in decoding a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Written by a newer release.
    #[error("log record has op code {0}, which this release does not know")]
    UnknownOp(u8),
    /// The payload does not fit the op code.
    #[error("log record with op code {op} can't be read: {error}")]
    Malformed { op: u8, error: DecodeError },
}

/// A replica that the master orders to be dropped, as logged before the order (chunk protocol, rule 14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaDrop {
    pub chunk: ChunkId,
    /// The highest version that may be dropped.
    pub version: ChunkVersion,
    pub server: ServerId,
    pub volume: VolumeId,
    pub reason: DropReason,
}

/// The new replication target of a chunk that several files share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetChange {
    pub chunk: ChunkId,
    /// The change applies only if files still reference exactly this many bytes of the chunk.
    pub refs: u64,
    /// The chunk's new storage class and replication target.
    pub keeping: ClassSetting,
}

#[cfg(test)]
mod tests;
