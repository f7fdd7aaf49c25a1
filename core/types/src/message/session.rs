//! The chunkserver-master protocol: one bidirectional stream per session, opened by the chunkserver.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{Pace, RangeDigest, SealedChunk, Term, Traffic, VolumeStatus, WriterMark};
use crate::access::{TokenKey, Tokens};
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClusterId, Incarnation, ProcessId, ServerId, SessionId, VolumeId,
};
use crate::time::{Span, UnixMs};

/// A position in the history of a cluster's operation log. A *run* is one master's period of service. Once
/// two logs diverge, as a copy of the master's directory does from the original, they share no later run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The index of the record that began the run.
    pub run: u64,
    /// When the run began.
    pub began: UnixMs,
    /// The last record that was applied in that run.
    pub index: u64,
}

/// Identifies a history of the cluster across `--accept-backup`, and says how recently clients used it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// When an operator last ran `--accept-backup` on this log.
    pub accepted: Option<UnixMs>,
    /// When the last change that a client requested was proposed.
    pub changed: UnixMs,
}

/// A capability bit of `knows` in [`FromServer::Register`]: the chunkserver's heartbeats report which run it
/// has persisted as that of its last known leader.
pub const CONFIRMS_RUNS: u32 = 1;
/// A bit of `knows`: the chunkserver verifies tokens that are limited to a byte range.
pub const CHECKS_BYTE_RANGES: u32 = 4;
/// A bit of `knows`: the chunkserver accepts [`ToServer::Derive`], [`ToServer::Try`] and
/// [`ToServer::Confirm`].
pub const RECONSTRUCTS: u32 = 16;
/// A bit of `knows`: the message is a probe. It opens no session, and only shows that the chunkserver can
/// reach this master.
pub const PROBES: u32 = 128;
/// A bit of `knows`: the chunkserver accepts [`super::ReadMessage::Decode`].
pub const DECODES: u32 = 256;
/// A bit of `knows`: the chunkserver accepts [`ToServer::RequestPage`] and [`ToServer::FindReplicas`].
pub const PAGED_REPORTS: u32 = 512;

/// The maximum interval between heartbeats, which also serve to detect a silent master and a slow
/// chunkserver.
pub const MAX_HEARTBEAT_INTERVAL: Span = Span::from_ms(1_000);
/// The minimum duration at which a sync can count as slow, in thousandths of the heartbeat interval. It
/// counts as slow only if other chunkservers are faster.
pub const MIN_SLOW_SYNC_PERMILLE: u64 = 14;

/// A message from a chunkserver to the master.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum FromServer {
    /// The first message of a session.
    Register {
        /// The id of the chunkserver.
        server: ServerId,
        /// The cluster that its volumes belong to; `None` while all are blank.
        cluster: Option<ClusterId>,
        /// The id of the current boot.
        boot: BootId,
        /// The id of the current process.
        process: ProcessId,
        /// The address at which clients and other chunkservers reach it.
        address: Address,
        /// The rack of the chunkserver.
        rack: String,
        /// The state of each volume.
        volumes: Vec<VolumeStatus>,
        /// The log position of its last known leader.
        obeyed: Option<LogPosition>,
        /// Capability bits for features that not every release has, such as [`CONFIRMS_RUNS`],
        /// [`CHECKS_BYTE_RANGES`] and [`RECONSTRUCTS`].
        knows: u32,
        /// The directory of each volume, for display. Empty if the chunkserver does not report them.
        paths: Vec<String>,
        /// The history that `obeyed` belongs to, if its master reported that.
        lineage: Option<Lineage>,
    },
    /// A periodic liveness and load report.
    Heartbeat {
        /// Counts upwards within the session.
        sequence: u64,
        /// The latest heartbeat whose response has arrived, or 0 if none has. It proves that this heartbeat
        /// was sent after that response.
        acked: u64,
        /// The state and free space of each volume.
        volumes: Vec<VolumeStatus>,
        /// The number of open chunks plus the number of reads in flight.
        load: u32,
        /// Traffic counters, or `None` if the chunkserver does not report them.
        traffic: Option<Traffic>,
        /// The [`LogPosition::run`] that the chunkserver has persisted as that of its last known leader, or
        /// `None` if no volume records one yet.
        written: Option<u64>,
        /// The latencies that the chunkserver measured, or `None` if it does not report them.
        pace: Option<Pace>,
        /// The progress of each volume that must be scrubbed. Earlier releases report none.
        scrubs: Vec<super::ScrubProgress>,
    },
    /// One page of a block report, in a session without paged reports.
    BlockReport {
        /// Counts upwards within the session. All pages of one report have the same number.
        report: u64,
        /// The replicas, ordered by chunk id across all pages.
        replicas: Vec<ReplicaReport>,
        /// Whether this is the last page. A replica that no page lists is absent.
        last: bool,
    },
    /// A replica changed between reports (sealed, copied, dropped, found damaged): its state now.
    ReplicaChanged(ReplicaReport),
    /// The response to [`ToServer::Fence`] and [`ToServer::Complete`].
    Vote {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version that is now fenced here.
        version: ChunkVersion,
        /// The chunkserver's incarnation.
        incarnation: Incarnation,
        /// The state of the fenced replica.
        vote: Vote,
        /// For a file's tail, the last batch of each writer within that prefix.
        marks: Vec<WriterMark>,
    },
    /// The response to [`ToServer::Measure`].
    Measured {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version from the request.
        version: ChunkVersion,
        /// The id from the request.
        question: u64,
        /// The committed length, or `None` if this chunkserver is no longer the primary.
        committed: Option<u64>,
        /// The time since the last append, in milliseconds.
        idle_ms: u64,
    },
    /// The primary of a file's tail requests a seal, because a replica is lost or lagging, or the tail is
    /// idle. So does any chunkserver whose open replica has failed its scrub.
    Retire {
        /// The open chunk.
        chunk: ChunkId,
        /// The version under which the tail is open.
        version: ChunkVersion,
    },
    /// The response to [`ToServer::Copy`] and [`ToServer::Derive`]. A [`FromServer::ReplicaChanged`] with the
    /// new replica's state precedes it.
    CopyDone {
        /// The chunk from the order. For new parity, it carries the computed checksum.
        target: SealedChunk,
        /// The error, if the order failed. On success, the replica was synced, read back and verified.
        error: Option<String>,
    },
    /// The response to [`ToServer::Drop`].
    DropDone {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version named in the order.
        version: ChunkVersion,
        /// True if the replica is now in quarantine or did not exist. False if the order was rejected because
        /// the replica has a newer version.
        dropped: bool,
    },
    /// Reports that the chunkserver denied access to a chunk. Sent only to masters that have sent
    /// [`ToServer::Keys`].
    TurnedAway {
        /// The rejected peer.
        peer: String,
        /// The requested chunk.
        chunk: ChunkId,
        /// The reason for the denial.
        reason: String,
        /// The number of other denials since the last report.
        others: u64,
    },
    /// The response to [`ToServer::Try`] and [`ToServer::Confirm`].
    Checked {
        /// The stripe from the order.
        group: ChunkId,
        /// The id of the chunk.
        chunk: ChunkId,
        /// The error, if the check failed.
        error: Option<String>,
    },
    /// The chunkserver has checked its disks, and the leader is to fetch a block report with
    /// [`ToServer::RequestPage`].
    ReportReady,
    /// The response to [`ToServer::RequestPage`]. The ranges before `first` have the digests from the
    /// request.
    ReportPage {
        /// The number from the request.
        report: u64,
        /// The start of the listed range, or `None` if all ranges have the digests from the request.
        first: Option<ChunkId>,
        /// The last chunk id that the response covers.
        last: ChunkId,
        /// All replicas from `first` to `last`, ordered by chunk id.
        replicas: Vec<ReplicaReport>,
    },
}

/// A replica as found on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The id of the chunk.
    pub chunk: ChunkId,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// The length in bytes: exact for a sealed replica, otherwise the staged length.
    pub length: u64,
    /// CRC32 of the whole content of a sealed replica, else 0.
    pub crc: u32,
    /// The state of the replica.
    pub state: ReplicaState,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Accepts appends under its version.
    Open,
    /// Accepts no more appends under its version; waits to be sealed or dropped.
    Fenced,
    /// Sealed and, as far as known, good.
    Sealed,
    /// Known to be bad: never counts, is repaired by copy.
    Damaged,
    /// No longer here (in `ReplicaChanged` only).
    Gone,
}

/// A fenced replica's vote on a chunk's length (chunk protocol, rules 3 to 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Vote {
    /// It holds a valid prefix that ends on a record boundary, durable as the grant demands.
    Prefix {
        /// Length in bytes.
        length: u64,
        /// CRC32 of the prefix.
        crc: u32,
    },
    /// The chunkserver never had the chunk, and a tombstone now blocks it. Counts as an empty prefix.
    Absent,
    /// The replica is unreadable or shorter than its acknowledged length. The vote does not count.
    Damaged,
    /// The replica is sealed or fenced at a higher version, so the request is outdated.
    Superseded {
        /// The higher version.
        version: ChunkVersion,
    },
    /// The granted incarnation no longer exists. The vote does not count.
    OtherIncarnation,
}

/// A message from the master to a chunkserver.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ToServer {
    /// The response to `Register`.
    Registered {
        /// The cluster id, which blank volumes adopt.
        cluster: ClusterId,
        /// Names this registration.
        session: SessionId,
        /// The longest interval between heartbeats; [`MAX_HEARTBEAT_INTERVAL`] also applies.
        heartbeat_ms: u64,
        /// How often to scan and report.
        block_report_ms: u64,
        /// Whether the chunkserver is to send [`FromServer::ReportReady`] instead of
        /// [`FromServer::BlockReport`].
        paged_reports: bool,
    },
    /// The token keys, sent after `Registered` and on each key rotation. Only authenticated chunkservers
    /// receive them.
    Keys {
        /// The currently valid keys and the next signing key.
        keys: Vec<TokenKey>,
        /// Whether every chunk access requires a token.
        closed: bool,
    },
    /// The registration is permanently rejected, for example for another cluster's volumes or a duplicate
    /// server id. The daemon exits with this reason.
    Refused {
        /// A message that tells the operator what to do.
        reason: String,
    },
    /// The registration is rejected for now. The chunkserver should retry later or try another master.
    Declined {
        /// A message that tells the operator what to do.
        reason: String,
    },
    /// The response to `Heartbeat`. It renews the lease: primaries may commit for `lease_ms` from the time
    /// the heartbeat was *sent*.
    HeartbeatAck {
        /// The sequence number of the heartbeat.
        sequence: u64,
        /// The lease duration, measured from sending the heartbeat. The receiver deducts a margin for clock
        /// drift.
        lease_ms: u64,
        /// The log position, for the chunkserver to persist. Omitted until the master knows all of the
        /// chunkserver's replicas.
        position: Option<LogPosition>,
        /// The addresses of all masters, for the chunkserver to persist. Empty if the cluster never had more
        /// than one.
        masters: Vec<Address>,
        /// The history that `position` belongs to.
        lineage: Option<Lineage>,
        /// The leader reaches too few chunkservers: the receiver is to probe the other masters (see
        /// [`PROBES`]).
        probe: bool,
    },
    /// Scan now and report.
    RequestReport,
    /// Accept no more appends to this version, persist that, then vote.
    Fence {
        /// The id of the chunk.
        chunk: ChunkId,
        /// Fence this version and all below.
        version: ChunkVersion,
        /// The incarnation that was granted.
        incarnation: Incarnation,
        /// The durability that was granted.
        durability: crate::id::Durability,
        /// The committed length according to the writer, or 0 if unknown. A replica that is shorter accepts
        /// data still in flight before it votes.
        awaits: u64,
    },
    /// Orders a fenced replica that is too short to copy the missing bytes from a longer one, verify and
    /// persist them, and vote again. A damaged replica instead restores its acknowledged bytes, from
    /// `sources` if there are any, and otherwise from its own file.
    Complete {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The fenced version; ignored by a replica with a higher one (rule 9).
        version: ChunkVersion,
        /// The incarnation that was granted.
        incarnation: Incarnation,
        /// The length to reach.
        length: u64,
        /// CRC32 of that prefix.
        crc: u32,
        /// The chunkservers that hold the prefix.
        sources: Vec<Address>,
        /// The access token for each source.
        tokens: Tokens,
        /// As in [`FromServer::Vote`], of the prefix to reach.
        marks: Vec<WriterMark>,
    },
    /// Requests the committed length of a file's tail.
    Measure {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version under which the tail is open.
        version: ChunkVersion,
        /// An id that the response repeats.
        question: u64,
    },
    /// Announces a logged seal. A replica that was fenced at `base` is truncated to the sealed length,
    /// verified against the checksum, and sealed. The response is `ReplicaChanged`, with `Damaged` if the
    /// replica is shorter or differs.
    Seal {
        /// The version that was open; ignored by a replica with a higher one (rule 9).
        base: ChunkVersion,
        /// The sealed version, length and checksum.
        sealed: SealedChunk,
    },
    /// Make a replica of a sealed chunk from another server's: stage, sync, read back, adopt. Replaces a
    /// damaged, stale or unsealed one, which goes to quarantine.
    Copy {
        /// The chunk to copy. The copy is adopted only if its version, length and checksum match (rule 16).
        sealed: SealedChunk,
        /// The chunkservers that hold the chunk, best first.
        sources: Vec<Address>,
        /// The access token for each source.
        tokens: Tokens,
        /// The volume to put it on; any if it is gone.
        volume: VolumeId,
        /// Move the chunkserver's existing replica to exactly this volume, and remove it from the old one.
        moves: bool,
    },
    /// Space is needed: delete all quarantined replicas immediately.
    EmptyQuarantine,
    /// Re-read the replica and verify its checksums. The response is `ReplicaChanged`.
    Verify {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version to verify.
        version: ChunkVersion,
    },
    /// Move a replica to quarantine. The master logs the order with its reason. It is rejected if the replica
    /// has a newer version (rule 14).
    Drop {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The highest version that may be dropped.
        version: ChunkVersion,
        /// The volume that holds the replica.
        volume: VolumeId,
        /// Why, for the server's log.
        reason: DropReason,
    },
    /// Like `Copy`, but computes the bytes from other shards: encodes new parity or reconstructs a lost
    /// shard.
    Derive {
        /// The chunk to produce.
        sealed: SealedChunk,
        /// Whether this is new parity, whose checksum is not known yet.
        is_new: bool,
        /// The input shards and their coefficients.
        terms: Vec<Term>,
        /// The trailer to append after the computed bytes.
        trailer: Vec<u8>,
        /// The volume to put it on; any if it is gone.
        volume: VolumeId,
    },
    /// Parity verification: decode a chunk from other shards without storing it, and report whether its
    /// checksum matches.
    Try {
        /// The stripe, repeated in the response.
        group: ChunkId,
        /// The expected result.
        sealed: SealedChunk,
        /// The input shards and their coefficients.
        terms: Vec<Term>,
    },
    /// Confirm that the replica would survive a power loss, because it may soon be the only one.
    Confirm {
        /// The stripe, repeated in the response.
        group: ChunkId,
        /// The chunk to confirm.
        sealed: SealedChunk,
    },
    /// Compare the ranges with their digests, and list one page of the first one that differs.
    RequestPage {
        /// Counts upwards within the session. All requests for one report have the same number.
        report: u64,
        /// The start of the first range.
        first: ChunkId,
        /// Consecutive ranges of chunk ids.
        ranges: Vec<RangeDigest>,
    },
    /// Send `ReplicaChanged` for each sealed or fenced replica of these chunks. Readers are waiting for them.
    FindReplicas {
        /// The ids of the chunks.
        chunks: Vec<ChunkId>,
    },
}

/// Why a replica is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DropReason {
    /// Its chunk was reclaimed: no file refers to it any more.
    Reclaimed,
    /// Its version, length or checksum differs from the logged one, and the chunk meets its replication
    /// target without it.
    Stale,
    /// The chunk has more replicas than its replication target.
    Excess,
    /// This cluster's log never assigned the chunk id. Only masters of earlier releases send this.
    Unknown,
    /// Its chunk was reclaimed and the space is needed, so the replica bypasses the quarantine.
    SpaceNeeded,
}
