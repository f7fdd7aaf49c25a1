//! The settings of the master, the chunkserver and the client, with production defaults. Times are in
//! milliseconds and sizes in bytes.

mod validate;

use serde::{Deserialize, Serialize};

use crate::id::Durability;
use crate::time::Span;

pub use validate::{CHUNK_UNIT, SettingError, is_chunk_size};

/// The default chunk size: 64 MiB.
pub const DEFAULT_CHUNK_BYTES: u64 = 64 * 1024 * 1024;
/// The maximum chunk size: 1 GiB.
pub const MAX_CHUNK_BYTES: u64 = 1024 * 1024 * 1024;
/// The highest replication factor.
pub const MAX_REPLICATION: u8 = 8;
/// The longest name of one file or directory in bytes.
pub const MAX_NAME_BYTES: usize = 255;
/// The longest path in bytes.
pub const MAX_PATH_BYTES: usize = 4096;
/// The number of extents that an edited file may have regardless of its length. It is bounded because
/// applying one log record may visit all of them.
pub const MAX_EDITED_EXTENTS: u64 = 1_000_000;
/// The maximum size of a file's object metadata, in bytes.
pub const MAX_OBJECT_METADATA_BYTES: usize = 8 * 1024;

/// The master's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MasterConfig {
    /// How often chunkservers send heartbeats.
    pub heartbeat_ms: u64,
    /// A chunkserver counts as dead after this time without a heartbeat.
    pub dead_after_ms: u64,
    /// The interval between block reports, for which a chunkserver scans its disks.
    pub block_report_ms: u64,
    /// How long a primary may commit writes after sending a heartbeat.
    pub lease_ms: u64,
    /// The longest time that a seal waits for further votes once it has the required ones.
    pub seal_grace_ms: u64,
    /// A seal fails if too few replicas vote within this time.
    pub seal_timeout_ms: u64,
    /// The master aborts an upload whose client has been silent for this long.
    pub upload_expiry_ms: u64,
    /// How long a deleted file can be restored.
    pub undelete_ms: u64,
    /// Whether the oldest trash entries are purged early if writes would otherwise fail for lack of space.
    pub trash_yields: bool,
    /// Whether the oldest scheduled snapshots and the history of standbys are deleted too if purging the
    /// trash is not enough.
    pub snapshots_yield: bool,
    /// How long a master waits for block reports after it starts, before any repair or garbage collection.
    /// Repair waits longer while reports are still arriving.
    pub startup_grace_ms: u64,
    /// The delay before repairing a chunk that lacks a replica on a chunkserver that does not count as dead
    /// yet.
    pub repair_delay_ms: u64,
    /// The maximum number of concurrent repair copies in the cluster. With 0, it is a quarter of
    /// `repair_streams_per_server` for each connected chunkserver, and at least 16.
    pub repair_streams: u32,
    /// The maximum number of concurrent repair copies to or from one chunkserver.
    pub repair_streams_per_server: u32,
    /// The master abandons a copy after this time without a response.
    pub repair_timeout_ms: u64,
    /// The bandwidth limit per chunkserver for rebalancing, storage class changes and erasure coding. 0 stops
    /// this work.
    pub background_bytes_per_second: u64,
    /// The default age at which chunks of the class `cold` are erasure-coded.
    pub cold_after_ms: u64,
    /// Chunks smaller than this stay replicated and are never erasure-coded.
    pub cold_least_bytes: u64,
    /// How long a stripe retains a deleted chunk while less than a third of the stripe is deleted.
    pub cold_dead_ms: u64,
    /// How long a stripe that can still lose two more shards waits for an absent chunkserver before it is
    /// repaired.
    pub cold_repair_delay_ms: u64,
    /// The size at which the master starts a new log segment.
    pub log_segment_bytes: u64,
    /// The amount of log after which the master writes a checkpoint and removes the older log. 0 disables
    /// checkpoints.
    pub checkpoint_bytes: u64,
    /// The number of clients whose recent responses the master retains, so that a retry gets the original
    /// response.
    pub remembered_clients: u32,
    /// The rotation interval of the keys that sign access tokens. A token is valid for one to two intervals.
    pub token_key_ms: u64,
    /// Default replication factor (N).
    pub replication: u8,
    /// Default quorum (W); 0 means the majority.
    pub quorum: u8,
    /// Default chunk size.
    pub chunk_bytes: u64,
    /// A volume with less free space than this receives no new chunks.
    pub min_free_bytes: u64,
    /// The number of namespace entries or chunks examined in one background step.
    pub step_budget: u32,
    /// The highest feature level that this master proposes. Only tests of upgrades lower it.
    #[doc(hidden)]
    #[serde(skip, default = "latest_level")]
    pub max_level: u32,
    /// How long after `--accept-backup` on one of several masters no replica of an older chunk is deleted:
    /// the other masters may still need it.
    pub accept_backup_hold_ms: u64,
    /// Garbage may exceed the live data by this much for each writing client, before replication.
    pub garbage_allowance_bytes: u64,
    /// The master reports its disk as hung when an operation has taken this long.
    pub disk_timeout_ms: u64,
}

const DEFAULT_DISK_TIMEOUT_MS: u64 = 20_000;

fn latest_level() -> u32 {
    crate::levels::LATEST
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
            repair_streams: 0,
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
            max_level: latest_level(),
            accept_backup_hold_ms: 7 * 24 * 60 * 60 * 1000,
            garbage_allowance_bytes: 512 * 1024 * 1024,
            disk_timeout_ms: DEFAULT_DISK_TIMEOUT_MS,
        }
    }
}

/// A chunkserver's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChunkserverConfig {
    /// Space that the chunkserver always leaves free on each volume.
    pub reserve_bytes: u64,
    /// How long dropped replicas are kept in quarantine.
    pub quarantine_ms: u64,
    /// The scrub rate per volume. 0 disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// A volume's journal is rewritten beyond this size.
    pub journal_bytes: u64,
    /// The maximum number of concurrent reads per connection. Further reads are rejected with `Busy`.
    pub reads_per_connection: u32,
    /// The limit on bytes that are staged but not yet READY, per open chunk. Flow control lets a writer fill
    /// at most half of it, plus the writer's own window, so keep it at least twice
    /// [`ClientConfig::write_window_bytes`].
    pub append_window_bytes: u64,
    /// The delay before reconnecting to a master.
    pub reconnect_ms: u64,
    /// The size of one read when copying or scrubbing a replica.
    pub copy_read_bytes: u32,
    /// The number of concurrent reads when copying a replica.
    pub copy_reads: u32,
    /// A copy switches to another source after this time without a response.
    pub copy_timeout_ms: u64,
    /// The delay between sealing a chunk of an `async` file and syncing it. 0 syncs the chunk as it is
    /// sealed.
    pub lazy_sync_ms: u64,
    /// The limit on sealed but unsynced bytes per volume. After a power loss, this data is verified before
    /// the volume is used. Beyond the limit, chunks are synced as they are sealed.
    pub lazy_sync_bytes: u64,
    /// Writes up to this size are made durable in the journal, and the chunk file is synced after
    /// `lazy_sync_ms`. 0 syncs the chunk file for every write.
    pub small_write_bytes: u64,
    /// A file's tail chunk is sealed after this time without an append.
    pub tail_idle_ms: u64,
    /// A volume goes out of service when one of its operations has taken this long, until it responds again.
    pub disk_timeout_ms: u64,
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
            // The append after a seal starts a new chunk. With a short timeout, appending one line an hour
            // would create thousands of chunks.
            tail_idle_ms: 24 * 60 * 60 * 1000,
            disk_timeout_ms: DEFAULT_DISK_TIMEOUT_MS,
        }
    }
}

/// A client's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientConfig {
    /// The client resends a request to the master after this time without a response.
    pub request_timeout_ms: u64,
    /// An operation fails after this time without success.
    pub operation_deadline_ms: u64,
    /// The delay before the first retry. It doubles with each retry, with jitter, up to 16 times this value.
    pub retry_ms: u64,
    /// Allows stale reads of names and attributes from any master, up to this far out of date. While there is
    /// no leader, results may be older. 0 disables stale reads.
    pub stale_ms: u64,
    /// The client tries another replica after this time without a response to a read.
    pub read_timeout_ms: u64,
    /// A writer seals its chunk and continues in a new one when its oldest record has been unacknowledged for
    /// this long.
    pub append_timeout_ms: u64,
    /// The client renews an upload after this time without a request for it. Keep it well below the master's
    /// `upload_expiry_ms`.
    pub keep_upload_ms: u64,
    /// How long a writer waits for the slowest replica before sealing a chunk without it.
    pub settle_ms: u64,
    /// The limit on unacknowledged bytes per open file.
    pub write_window_bytes: u64,
    /// The payload size of one append frame.
    pub frame_bytes: u32,
    /// The size of one read from a replica.
    pub read_bytes: u32,
    /// The number of concurrent replica reads per call.
    pub parallel_reads: u32,
    /// The capacity of the location cache, in chunks.
    pub cache_entries: u32,
    /// The replication factor of new files. 0 uses the master's default.
    pub replication: u8,
    /// The write quorum of new files. 0 uses the master's default.
    pub quorum: u8,
    /// The chunk size of new files. 0 uses the master's default.
    pub chunk_bytes: u64,
    /// The default durability mode of new files. The library sends it with each request that creates a file.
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

/// Converts a setting in milliseconds to a [`Span`].
pub const fn ms(value: u64) -> Span {
    Span::from_ms(value)
}
