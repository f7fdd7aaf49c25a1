//! Events: how a component hands work to a component that it must not call. `routing.rs` delivers them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

use super::out::StreamId;
use cairn_core_types::disk::DiskError;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, SessionId};
use cairn_core_types::message::ToServer;
use cairn_core_types::payload::Payload;

/// Something that happened in one component and that others act on.
///
/// A component emits events as its last action, because their handlers run only after it returns.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A disk error makes a volume unusable or read-only.
    VolumeFailed { volume: u16, operation: &'static str, error: DiskError },
    /// A journal batch was written or synced, so these waiters can continue.
    JournalAdvanced { volume: u16, waiters: Vec<Waiter> },
    /// A journal rewrite has ended, so queued records can be written.
    JournalIdle { volume: u16 },
    /// The chunk write of a record has ended after its journal records became durable.
    RecordWritten { stream: StreamId, end: u64 },
    /// More bytes of an open replica are READY.
    StreamAdvanced { chunk: ChunkId },
    /// A stopped write stream has no disk operation in flight.
    StreamQuiesced { chunk: ChunkId },
    /// The read of a local shard for a degraded read has ended.
    ShardRead { read: u64, result: Result<Payload, ChunkError> },
    /// A read failed because the replica is corrupt or unreadable.
    ReadFoundDamage { chunk: ChunkId, reason: String },
    /// Recovery read a file with the masters' addresses or the last known log position.
    MasterFileRead(Bytes),
    /// Recovery has ended on all volumes, and at least one of them is usable.
    Recovered,
    /// The leader opened a session.
    Registered { session: SessionId, paged_reports: bool },
    /// A heartbeat is to be sent now.
    HeartbeatDue,
    /// The periodic block report is to be started.
    ReportDue,
    /// The session is to try another master if the current one is silent. This follows the heartbeat and the
    /// report that are due.
    FailoverCheckDue,
    /// The leader's log position is durable. A newer one may be waiting to be written.
    PositionWritten,
    /// The leader sent a request that the session does not handle itself.
    Order(Box<ToServer>),
}

/// The action to resume once a record is written or synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Waiter {
    None,
    /// Report READY for the bytes below `end`.
    Ready {
        stream: StreamId,
        end: u64,
    },
    /// Resume the chunk's job.
    Job {
        chunk: ChunkId,
        job: u64,
    },
    /// Move the files of the first queued duplicate replica to the quarantine.
    Duplicate,
}
