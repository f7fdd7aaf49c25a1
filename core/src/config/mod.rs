//! What can be set in each machine, with defaults for production. Times are in milliseconds, sizes in bytes.

mod validate;

use serde::{Deserialize, Serialize};

use crate::id::Durability;
use crate::time::Span;

pub use validate::{CHUNK_UNIT, SettingError, is_chunk_size};

/// Chunk size unless a file asks otherwise: 64 MiB.
pub const DEFAULT_CHUNK_BYTES: u64 = 64 * 1024 * 1024;
/// The largest chunk size that can be asked for: 1 GiB.
pub const MAX_CHUNK_BYTES: u64 = 1024 * 1024 * 1024;
/// The highest replication factor.
pub const MAX_REPLICATION: u8 = 8;
/// The longest name of one file or directory in bytes.
pub const MAX_NAME_BYTES: usize = 255;
/// The longest path in bytes.
pub const MAX_PATH_BYTES: usize = 4096;
/// The parts that a file which is changed may have however short it is: a record of the log may have to go through all of them.
pub const MAX_PARTS: u64 = 1_000_000;
/// The most that a program can note with a file, in bytes.
pub const MAX_NOTES_BYTES: usize = 8 * 1024;

/// The master's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MasterConfig {
    /// How often chunkservers send heartbeats.
    pub heartbeat_ms: u64,
    /// A server silent for so long is dead.
    pub dead_after_ms: u64,
    /// How often chunkservers scan their disks and report.
    pub block_report_ms: u64,
    /// How long a primary may commit after a heartbeat was sent.
    pub lease_ms: u64,
    /// The longest that a seal waits for votes beyond the needed ones.
    pub seal_grace_ms: u64,
    /// When a seal without enough votes is answered with an error.
    pub seal_timeout_ms: u64,
    /// An upload whose client is silent for so long is given up.
    pub upload_expiry_ms: u64,
    /// How long a deleted file can be restored.
    pub undelete_ms: u64,
    /// Whether the oldest of the trash is given up when writes would otherwise be refused for lack of space.
    pub trash_yields: bool,
    /// Whether the oldest snapshots that were made by themselves are given up after the trash.
    pub snapshots_yield: bool,
    /// After a start, how long the master waits for reports before it repairs or collects anything.
    pub startup_grace_ms: u64,
    /// How long a chunk may miss a replica of a server that is not yet dead before repair.
    pub repair_delay_ms: u64,
    /// Copies under way at once, in all.
    pub repair_streams: u32,
    /// Copies under way at once to or from one server.
    pub repair_streams_per_server: u32,
    /// A copy without an answer for so long is given up.
    pub repair_timeout_ms: u64,
    /// How many bytes a second each chunkserver reads or writes so that data moves to other disks; 0: none moves.
    pub background_bytes_per_second: u64,
    /// How old chunks of the class `cold` are when they are coded, unless something else is said.
    pub cold_after_ms: u64,
    /// Shorter chunks keep their replicas.
    pub cold_least_bytes: u64,
    /// How long a group keeps a chunk that was deleted, if less than a third of it is.
    pub cold_dead_ms: u64,
    /// How long a group that survives two more losses waits for a chunkserver that is away.
    pub cold_repair_delay_ms: u64,
    /// A log segment is closed beyond this size.
    pub log_segment_bytes: u64,
    /// The whole catalog is written to a checkpoint after so many bytes of the operation log, and the log before it removed. 0: never.
    pub checkpoint_bytes: u64,
    /// Of so many clients the outcomes of the last requests are remembered, so that one that comes again gets its first answer.
    pub remembered_clients: u32,
    /// Of a cluster with members: how long a key signs chunk tokens. Each token is good for one to two times as long.
    pub token_key_ms: u64,
    /// Default replication factor (N).
    pub replication: u8,
    /// Default quorum (W); 0 means the majority.
    pub quorum: u8,
    /// Default chunk size.
    pub chunk_bytes: u64,
    /// Free space below which a volume is given no new chunks.
    pub min_free_bytes: u64,
    /// Namespace entries or chunks looked at in one background step.
    pub step_budget: u32,
    /// How long after `--accept-backup` on one of several masters no replica of an older chunk is deleted: the other masters may still need it.
    pub accept_backup_hold_ms: u64,
}

impl Default for MasterConfig {
    fn default() -> Self {
        MasterConfig {
            heartbeat_ms: 3_000,
            dead_after_ms: 15_000,
            block_report_ms: 30_000,
            lease_ms: 10_000,
            seal_grace_ms: 500,
            seal_timeout_ms: 10_000,
            upload_expiry_ms: 60 * 60 * 1000,
            undelete_ms: 24 * 60 * 60 * 1000,
            trash_yields: true,
            snapshots_yield: true,
            startup_grace_ms: 20_000,
            repair_delay_ms: 5_000,
            repair_streams: 16,
            repair_streams_per_server: 4,
            repair_timeout_ms: 120_000,
            background_bytes_per_second: 64 * 1024 * 1024,
            cold_after_ms: 24 * 60 * 60 * 1000,
            cold_least_bytes: 1024 * 1024,
            cold_dead_ms: 7 * 24 * 60 * 60 * 1000,
            cold_repair_delay_ms: 15 * 60 * 1000,
            log_segment_bytes: 64 * 1024 * 1024,
            checkpoint_bytes: 64 * 1024 * 1024,
            remembered_clients: 4_096,
            token_key_ms: 24 * 60 * 60 * 1000,
            replication: 3,
            quorum: 0,
            chunk_bytes: DEFAULT_CHUNK_BYTES,
            min_free_bytes: 256 * 1024 * 1024,
            step_budget: 1_000,
            accept_backup_hold_ms: 7 * 24 * 60 * 60 * 1000,
        }
    }
}

/// A chunkserver's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChunkserverConfig {
    /// Free space on each volume that is never used.
    pub reserve_bytes: u64,
    /// How long dropped replicas are kept in quarantine.
    pub quarantine_ms: u64,
    /// Scrubbing speed of each volume in bytes a second; 0 switches scrubbing off.
    pub scrub_bytes_per_second: u64,
    /// A volume's journal is rewritten beyond this size.
    pub journal_bytes: u64,
    /// Reads under way at once for one connection; more are answered `Busy`.
    pub reads_per_connection: u32,
    /// Bytes staged but not yet READY, for one open chunk. Writers are paced to fill no more than half of it beyond their
    /// own window's size: at least twice [`ClientConfig::write_window_bytes`].
    pub append_window_bytes: u64,
    /// How long to wait before dialling the master again.
    pub reconnect_ms: u64,
    /// Bytes of one read while copying or scrubbing.
    pub copy_read_bytes: u32,
    /// Reads under way at once for one copy.
    pub copy_reads: u32,
    /// A copy read without an answer for so long is tried at another source.
    pub copy_timeout_ms: u64,
    /// A chunk of an `async` file is synced so long after it was sealed; 0 syncs it as it is sealed.
    pub lazy_sync_ms: u64,
    /// Sealed bytes of each volume that may wait to be synced: after a power cut so much is read before the volume is used.
    /// More are synced as they are sealed.
    pub lazy_sync_bytes: u64,
    /// Writes of up to so many bytes are durable as soon as the journal has them; the chunk file is synced after
    /// `lazy_sync_ms`. 0 syncs the chunk file for every write.
    pub small_write_bytes: u64,
    /// The last chunk of a file that is appended to is sealed when nobody has written to it for so long.
    pub tail_idle_ms: u64,
}

impl Default for ChunkserverConfig {
    fn default() -> Self {
        ChunkserverConfig {
            reserve_bytes: 1024 * 1024 * 1024,
            quarantine_ms: 60 * 60 * 1000,
            scrub_bytes_per_second: 8 * 1024 * 1024,
            journal_bytes: 64 * 1024 * 1024,
            reads_per_connection: 64,
            append_window_bytes: 32 * 1024 * 1024,
            reconnect_ms: 1_000,
            copy_read_bytes: 1024 * 1024,
            copy_reads: 4,
            copy_timeout_ms: 10_000,
            lazy_sync_ms: 5_000,
            lazy_sync_bytes: 2 * 1024 * 1024 * 1024,
            small_write_bytes: 64 * 1024,
            // Every seal begins a chunk, and who appends a line an hour would leave thousands of them.
            tail_idle_ms: 24 * 60 * 60 * 1000,
        }
    }
}

/// A client's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientConfig {
    /// A request to the master without an answer for so long is sent again.
    pub request_timeout_ms: u64,
    /// An operation that did not succeed for so long fails.
    pub operation_deadline_ms: u64,
    /// First pause before a retry; doubles up to sixteen times as long, with jitter.
    pub retry_ms: u64,
    /// Names and attributes may be so old, and then masters answer that don't lead; while none leads they may be older. 0: always the newest.
    pub stale_ms: u64,
    /// A read of one replica without an answer for so long is tried at another.
    pub read_timeout_ms: u64,
    /// A writer whose oldest record is unacknowledged for so long seals the chunk and goes on in a new one.
    pub append_timeout_ms: u64,
    /// An upload that no request named for so long is kept alive by one; well below the master's `upload_expiry_ms`.
    pub keep_upload_ms: u64,
    /// How long a chunk that is written waits for its slowest replica before it is sealed without it.
    pub settle_ms: u64,
    /// Bytes sent and not yet acknowledged, for one open file.
    pub write_window_bytes: u64,
    /// Bytes in one append frame.
    pub frame_bytes: u32,
    /// Bytes asked for in one read of a replica.
    pub read_bytes: u32,
    /// Reads of replicas under way at once, for one call.
    pub parallel_reads: u32,
    /// Locations kept, in chunks.
    pub cache_entries: u32,
    /// Replication factor of new files; 0 takes the master's.
    pub replication: u8,
    /// Quorum of new files; 0 takes the master's.
    pub quorum: u8,
    /// Chunk size of new files; 0 takes the master's.
    pub chunk_bytes: u64,
    /// Durability of new files whose creator does not choose: the library passes it with each creation.
    pub durability: Durability,
}

impl Default for ClientConfig {
    fn default() -> Self {
        ClientConfig {
            request_timeout_ms: 5_000,
            operation_deadline_ms: 60_000,
            retry_ms: 100,
            stale_ms: 0,
            read_timeout_ms: 5_000,
            append_timeout_ms: 4_000,
            settle_ms: 0,
            keep_upload_ms: 60_000,
            write_window_bytes: 16 * 1024 * 1024,
            frame_bytes: 1024 * 1024,
            read_bytes: 1024 * 1024,
            parallel_reads: 8,
            cache_entries: 65_536,
            replication: 0,
            quorum: 0,
            chunk_bytes: 0,
            durability: Durability::Sync,
        }
    }
}

/// A configured time as a span.
pub const fn ms(value: u64) -> Span {
    Span::from_ms(value)
}
