//! Validates settings. The state machines rely on these ranges, so a runtime must validate the settings
//! before it starts one.

use core::fmt;
use core::ops::RangeInclusive;

use super::{ChunkserverConfig, ClientConfig, MAX_CHUNK_BYTES, MAX_REPLICATION, MasterConfig};
use crate::payload::MAX_PAYLOAD;

/// Chunk sizes are multiples of this.
pub const CHUNK_UNIT: u64 = 4096;
/// One day, the upper limit of most time settings.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The minimum size of a log file. A smaller one would be rotated after every batch.
const MIN_LOG_BYTES: u64 = 1024;

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// The value is out of range.
    #[error("{setting} is {value}; it must be {}", PermittedRange(*min, *max))]
    Range {
        /// The name of the setting.
        setting: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum allowed value.
        min: u64,
        /// The maximum allowed value, or `u64::MAX` if there is no limit.
        max: u64,
    },
    /// The value is not a valid chunk size.
    #[error("{setting} is {value}; it must be a multiple of {CHUNK_UNIT} up to {MAX_CHUNK_BYTES}")]
    ChunkBytes {
        /// The name of the setting.
        setting: &'static str,
        /// The configured value.
        value: u64,
    },
    /// The value conflicts with another setting.
    #[error("{setting} is {value}; it must be {relation} {other}, which is {limit}")]
    Relation {
        /// The name of the setting.
        setting: &'static str,
        /// The configured value.
        value: u64,
        /// The required relation, such as "at least twice".
        relation: &'static str,
        /// The name of the other setting.
        other: &'static str,
        /// The value of the other setting.
        limit: u64,
    },
}

struct PermittedRange(u64, u64);

impl fmt::Display for PermittedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PermittedRange(min, u64::MAX) => write!(f, "at least {min}"),
            PermittedRange(min, max) => write!(f, "between {min} and {max}"),
        }
    }
}

type CheckResult = Result<(), SettingError>;

fn check_range(setting: &'static str, value: impl Into<u64>, permitted: RangeInclusive<u64>) -> CheckResult {
    let value = value.into();
    if permitted.contains(&value) {
        return Ok(());
    }
    Err(SettingError::Range { setting, value, min: *permitted.start(), max: *permitted.end() })
}

/// One side of a relation between two settings.
#[derive(Clone, Copy)]
struct Setting {
    name: &'static str,
    value: u64,
}

fn check_relation(setting: Setting, relation: &'static str, other: Setting, holds: bool) -> CheckResult {
    if holds {
        return Ok(());
    }
    let Setting { name: setting, value } = setting;
    Err(SettingError::Relation { setting, value, relation, other: other.name, limit: other.value })
}

fn check_chunk_size(setting: &'static str, value: u64) -> CheckResult {
    if is_chunk_size(value) { Ok(()) } else { Err(SettingError::ChunkBytes { setting, value }) }
}

/// Returns whether `bytes` is a valid chunk size.
pub fn is_chunk_size(bytes: u64) -> bool {
    (1..=MAX_CHUNK_BYTES).contains(&bytes) && bytes.is_multiple_of(CHUNK_UNIT)
}

fn check_quorum(quorum: u8, replication: u8) -> CheckResult {
    let quorum = Setting { name: "quorum", value: quorum.into() };
    let replication = Setting { name: "replication", value: replication.into() };
    check_relation(quorum, "at most", replication, quorum.value <= replication.value)
}

impl MasterConfig {
    /// Validates the master's settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self) -> Result<(), SettingError> {
        check_range("heartbeat_ms", self.heartbeat_ms, 1..=DAY_MS)?;
        check_range("dead_after_ms", self.dead_after_ms, 1..=DAY_MS)?;
        check_range("lease_ms", self.lease_ms, 1..=DAY_MS)?;
        let heartbeat = Setting { name: "heartbeat_ms", value: self.heartbeat_ms };
        let dead_after = Setting { name: "dead_after_ms", value: self.dead_after_ms };
        let lease = Setting { name: "lease_ms", value: self.lease_ms };
        check_relation(dead_after, "more than", heartbeat, dead_after.value > heartbeat.value)?;
        // A tenth of the lease is deducted for clock drift, and the rest must outlast the next heartbeat.
        check_relation(lease, "at least twice", heartbeat, lease.value >= heartbeat.value * 2)?;
        // Safety does not depend on this, but a primary that counts as dead should not keep committing for
        // long.
        check_relation(lease, "at most twice", dead_after, lease.value <= dead_after.value * 2)?;
        check_range("block_report_ms", self.block_report_ms, 1..=DAY_MS)?;
        check_range("seal_timeout_ms", self.seal_timeout_ms, 1..=DAY_MS)?;
        check_range("upload_expiry_ms", self.upload_expiry_ms, 1..=u64::MAX)?;
        check_range("repair_streams_per_server", self.repair_streams_per_server, 1..=u64::from(u32::MAX))?;
        check_range("repair_timeout_ms", self.repair_timeout_ms, 1..=DAY_MS)?;
        check_range(
            "disk_timeout_ms",
            self.disk_timeout_ms,
            crate::disk_watch::TICK_INTERVAL.as_ms()..=DAY_MS,
        )?;
        check_range("cold_least_bytes", self.cold_least_bytes, CHUNK_UNIT..=MAX_CHUNK_BYTES)?;
        check_range("cold_repair_delay_ms", self.cold_repair_delay_ms, 0..=DAY_MS)?;
        check_range("log_segment_bytes", self.log_segment_bytes, MIN_LOG_BYTES..=u64::MAX)?;
        check_range("remembered_clients", self.remembered_clients, 1..=1_000_000)?;
        check_range("token_key_ms", self.token_key_ms, 1_000..=30 * DAY_MS)?;
        check_range("replication", self.replication, 1..=u64::from(MAX_REPLICATION))?;
        check_quorum(self.quorum, self.replication)?;
        check_chunk_size("chunk_bytes", self.chunk_bytes)?;
        check_range("step_budget", self.step_budget, 1..=u64::from(u32::MAX))
    }
}

impl ChunkserverConfig {
    /// Validates the settings of a chunkserver whose clients send frames of up to `frame_bytes`.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self, frame_bytes: u32) -> Result<(), SettingError> {
        check_range("journal_bytes", self.journal_bytes, MIN_LOG_BYTES..=u64::MAX)?;
        check_range("reads_per_connection", self.reads_per_connection, 1..=u64::from(u32::MAX))?;
        // When a replica lags, the writer may use only half of the window, and a frame must fit into that
        // half.
        let window = Setting { name: "append_window_bytes", value: self.append_window_bytes };
        let frame = Setting { name: "the largest frame of a client", value: u64::from(frame_bytes) };
        check_relation(window, "at least twice", frame, window.value / 2 >= frame.value)?;
        check_range("reconnect_ms", self.reconnect_ms, 1..=DAY_MS)?;
        check_range("copy_read_bytes", self.copy_read_bytes, 1..=u64::from(MAX_PAYLOAD))?;
        check_range(
            "disk_timeout_ms",
            self.disk_timeout_ms,
            crate::disk_watch::TICK_INTERVAL.as_ms()..=DAY_MS,
        )?;
        check_range("copy_reads", self.copy_reads, 1..=u64::from(u32::MAX))?;
        check_range("copy_timeout_ms", self.copy_timeout_ms, 1..=DAY_MS)
    }
}

impl ClientConfig {
    /// Validates the client's settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self) -> Result<(), SettingError> {
        check_range("request_timeout_ms", self.request_timeout_ms, 1..=DAY_MS)?;
        check_range("operation_deadline_ms", self.operation_deadline_ms, 1..=u64::MAX)?;
        check_range("retry_ms", self.retry_ms, 1..=DAY_MS)?;
        check_range("stale_ms", self.stale_ms, 0..=365 * DAY_MS)?;
        check_range("read_timeout_ms", self.read_timeout_ms, 1..=DAY_MS)?;
        check_range("append_timeout_ms", self.append_timeout_ms, 1..=DAY_MS)?;
        check_range("keep_upload_ms", self.keep_upload_ms, 1..=DAY_MS)?;
        check_range("frame_bytes", self.frame_bytes, 1..=u64::from(MAX_PAYLOAD))?;
        let window = Setting { name: "write_window_bytes", value: self.write_window_bytes };
        let frame = Setting { name: "frame_bytes", value: u64::from(self.frame_bytes) };
        check_relation(window, "at least", frame, window.value >= frame.value)?;
        check_range("read_bytes", self.read_bytes, 1..=u64::from(MAX_PAYLOAD))?;
        check_range("parallel_reads", self.parallel_reads, 1..=u64::from(u32::MAX))?;
        check_range("cache_entries", self.cache_entries, 1..=u64::from(u32::MAX))?;
        check_range("replication", self.replication, 0..=u64::from(MAX_REPLICATION))?;
        check_range("quorum", self.quorum, 0..=u64::from(MAX_REPLICATION))?;
        if self.replication != 0 {
            check_quorum(self.quorum, self.replication)?;
        }
        if self.chunk_bytes == 0 { Ok(()) } else { check_chunk_size("chunk_bytes", self.chunk_bytes) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    /// Asserts that the settings are rejected with the expected message.
    macro_rules! assert_rejected {
        ($config:ident, $validate:expr, $($setting:ident: $value:expr),+ => $expected:literal) => {
            let config = $config { $($setting: $value,)+ ..$config::default() };
            let result = $validate(&config).map_err(|error| error.to_string());
            assert_eq!(result, Err($expected.to_string()));
        };
    }

    fn validate_chunkserver(config: &ChunkserverConfig) -> CheckResult {
        config.validate(MAX_PAYLOAD)
    }

    #[test]
    fn defaults_are_permitted() {
        assert_eq!(MasterConfig::default().validate(), Ok(()));
        assert_eq!(validate_chunkserver(&ChunkserverConfig::default()), Ok(()));
        assert_eq!(ClientConfig::default().validate(), Ok(()));
    }

    #[test]
    fn zero_is_accepted_where_it_disables_a_feature() {
        let master = MasterConfig {
            seal_grace_ms: 0,
            undelete_ms: 0,
            startup_grace_ms: 0,
            repair_delay_ms: 0,
            min_free_bytes: 0,
            ..MasterConfig::default()
        };
        assert_eq!(master.validate(), Ok(()));
        let server = ChunkserverConfig {
            reserve_bytes: 0,
            quarantine_ms: 0,
            scrub_bytes_per_second: 0,
            lazy_sync_ms: 0,
            lazy_sync_bytes: 0,
            ..ChunkserverConfig::default()
        };
        assert_eq!(validate_chunkserver(&server), Ok(()));
        assert_eq!(ClientConfig { settle_ms: 0, ..ClientConfig::default() }.validate(), Ok(()));
    }

    #[test]
    fn invalid_master_settings_are_rejected() {
        use MasterConfig as M;
        let check = M::validate;
        assert_rejected!(M, check, heartbeat_ms: 0 => "heartbeat_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, heartbeat_ms: u64::MAX =>
            "heartbeat_ms is 18446744073709551615; it must be between 1 and 86400000");
        assert_rejected!(M, check, dead_after_ms: 0 => "dead_after_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, lease_ms: 0 => "lease_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, heartbeat_ms: 15_000 =>
            "dead_after_ms is 15000; it must be more than heartbeat_ms, which is 15000");
        assert_rejected!(M, check, lease_ms: 5_999 => "lease_ms is 5999; it must be at least twice heartbeat_ms, which is 3000");
        assert_rejected!(M, check, lease_ms: 30_001 =>
            "lease_ms is 30001; it must be at most twice dead_after_ms, which is 15000");
        assert_rejected!(M, check, block_report_ms: 0 => "block_report_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, seal_timeout_ms: 0 => "seal_timeout_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, upload_expiry_ms: 0 => "upload_expiry_ms is 0; it must be at least 1");
        assert_rejected!(M, check, repair_streams_per_server: 0 =>
            "repair_streams_per_server is 0; it must be between 1 and 4294967295");
        assert_rejected!(M, check, repair_timeout_ms: 0 => "repair_timeout_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(M, check, log_segment_bytes: 0 => "log_segment_bytes is 0; it must be at least 1024");
        assert_rejected!(M, check, token_key_ms: 999 => "token_key_ms is 999; it must be between 1000 and 2592000000");
        assert_rejected!(M, check, replication: 0 => "replication is 0; it must be between 1 and 8");
        assert_rejected!(M, check, replication: 9 => "replication is 9; it must be between 1 and 8");
        assert_rejected!(M, check, quorum: 4 => "quorum is 4; it must be at most replication, which is 3");
        assert_rejected!(M, check, chunk_bytes: 0 => "chunk_bytes is 0; it must be a multiple of 4096 up to 1073741824");
        assert_rejected!(M, check, chunk_bytes: 5_000 =>
            "chunk_bytes is 5000; it must be a multiple of 4096 up to 1073741824");
        assert_rejected!(M, check, chunk_bytes: 1 << 31 =>
            "chunk_bytes is 2147483648; it must be a multiple of 4096 up to 1073741824");
        assert_rejected!(M, check, step_budget: 0 => "step_budget is 0; it must be between 1 and 4294967295");
    }

    #[test]
    fn invalid_chunkserver_settings_are_rejected() {
        use ChunkserverConfig as S;
        assert_rejected!(S, validate_chunkserver, journal_bytes: 0 => "journal_bytes is 0; it must be at least 1024");
        assert_rejected!(S, validate_chunkserver, reads_per_connection: 0 =>
            "reads_per_connection is 0; it must be between 1 and 4294967295");
        assert_rejected!(S, validate_chunkserver, append_window_bytes: 2_097_151 =>
            "append_window_bytes is 2097151; it must be at least twice the largest frame of a client, which is 1048576");
        assert_rejected!(S, validate_chunkserver, reconnect_ms: 0 => "reconnect_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(S, validate_chunkserver, copy_read_bytes: 0 => "copy_read_bytes is 0; it must be between 1 and 1048576");
        assert_rejected!(S, validate_chunkserver, copy_read_bytes: 1 << 21 =>
            "copy_read_bytes is 2097152; it must be between 1 and 1048576");
        assert_rejected!(S, validate_chunkserver, copy_reads: 0 => "copy_reads is 0; it must be between 1 and 4294967295");
        assert_rejected!(S, validate_chunkserver, copy_timeout_ms: 0 => "copy_timeout_ms is 0; it must be between 1 and 86400000");
    }

    #[test]
    fn invalid_client_settings_are_rejected() {
        use ClientConfig as C;
        let check = C::validate;
        assert_rejected!(C, check, request_timeout_ms: 0 => "request_timeout_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(C, check, operation_deadline_ms: 0 => "operation_deadline_ms is 0; it must be at least 1");
        assert_rejected!(C, check, retry_ms: 0 => "retry_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(C, check, read_timeout_ms: 0 => "read_timeout_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(C, check, append_timeout_ms: 0 => "append_timeout_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(C, check, keep_upload_ms: 0 => "keep_upload_ms is 0; it must be between 1 and 86400000");
        assert_rejected!(C, check, frame_bytes: 0 => "frame_bytes is 0; it must be between 1 and 1048576");
        assert_rejected!(C, check, frame_bytes: 1 << 21 => "frame_bytes is 2097152; it must be between 1 and 1048576");
        assert_rejected!(C, check, write_window_bytes: 1_000 =>
            "write_window_bytes is 1000; it must be at least frame_bytes, which is 1048576");
        assert_rejected!(C, check, read_bytes: 0 => "read_bytes is 0; it must be between 1 and 1048576");
        assert_rejected!(C, check, parallel_reads: 0 => "parallel_reads is 0; it must be between 1 and 4294967295");
        assert_rejected!(C, check, cache_entries: 0 => "cache_entries is 0; it must be between 1 and 4294967295");
        assert_rejected!(C, check, replication: 9 => "replication is 9; it must be between 0 and 8");
        assert_rejected!(C, check, quorum: 9 => "quorum is 9; it must be between 0 and 8");
        assert_rejected!(C, check, replication: 2, quorum: 3 =>
            "quorum is 3; it must be at most replication, which is 2");
        assert_rejected!(C, check, chunk_bytes: 5_000 =>
            "chunk_bytes is 5000; it must be a multiple of 4096 up to 1073741824");
    }
}
